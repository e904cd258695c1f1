//! Finds the values that may be secrets in text and in the reports of secret scanners.
//!
//! The crate never sees the cluster's values, only their shapes. It decodes the input, and lists as a *candidate* each
//! piece that has a generated value's checksum, a private key's structure or one of those shapes. The cluster then looks
//! up their digests. What cannot be read becomes a warning. The crate does no I/O, and takes linear time.

mod archive;
mod base64_runs;
mod candidates;
mod coverage;
mod decode;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod gap;
mod guess;
mod joined;
mod line_breaks;
mod masked;
mod private_key;
mod report;
mod scanner;
mod scrub;
mod search;
mod shape;
#[cfg(test)]
mod tests;
mod unescape;

use std::ops::ControlFlow;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
pub use coverage::{LookupCoverage, NEVER_SEARCHED};
use decode::{DecodedPart, InputDecoder, WorkBudget};
pub use report::Report;
pub use scrub::{Locations, Scrubber};
use sha2::{Digest as _, Sha256};
pub use shape::{MIN_SHAPE_BYTES, ValueShape};
use zeroize::Zeroizing;

/// The maximum number of bytes in all inputs of a report together.
pub const MAX_INPUT_BYTES: usize = 256 << 20;
/// The maximum number of findings of scanners in one report.
pub const MAX_FINDINGS: usize = 200_000;
/// The maximum number of distinct candidates in one report.
pub const MAX_CANDIDATES: usize = 1_000_000;

/// Replaces the first bytes of a private key's digest, because the cluster has to look such a digest up in another way.
const KEY_DIGEST_MARKER: &[u8] = b"privkey\0";

/// What to search for, besides generated values, tokens and private keys.
#[derive(Clone, Debug, Default)]
pub struct KnownValues {
    pub shapes: Vec<ValueShape>,
    /// Whether a value that may work has no known shape.
    pub has_unknown_shapes: bool,
    /// Recognizes the keys of other systems.
    pub is_foreign_key: Option<fn(&str) -> bool>,
}

/// Why an input cannot be checked. No message quotes the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReportError {
    #[error("the input is empty")]
    Empty,
    #[error("the input is a key store, or compressed in a format that cannot be read")]
    Compressed,
    #[error("the report is cut off at line {line}")]
    Truncated { line: usize },
    #[error("the report is not valid JSON at line {line}")]
    Malformed { line: usize },
    #[error("the secrets in the input are redacted or missing")]
    Redacted,
    #[error("the input is larger than the limit of {} MiB", MAX_INPUT_BYTES >> 20)]
    TooManyBytes,
    #[error("the report has more than the limit of {MAX_FINDINGS} findings")]
    TooManyFindings,
}

impl ReportError {
    #[must_use]
    pub const fn is_too_large(&self) -> bool {
        matches!(self, Self::TooManyBytes | Self::TooManyFindings)
    }

    /// What the user can do about it.
    #[must_use]
    pub const fn next_step(&self) -> &'static str {
        match self {
            Self::Empty => "provide the value, the text that contains it, or a scanner's report",
            Self::Compressed => "unpack it first",
            Self::Truncated { .. } | Self::Malformed { .. } => {
                "run the scanner again, and keep its log messages out of the report"
            }
            Self::Redacted => "run the scanner without --redact, or check the file that holds the value",
            Self::TooManyBytes | Self::TooManyFindings => "split it, and check each part separately",
        }
    }
}

/// Returns what the cluster needs to look up a value. A digest confirms guesses, so treat it as a secret.
#[must_use]
pub fn digest(value: &str) -> [u8; 32] {
    Sha256::digest(value).into()
}

/// The cluster knows a Revolve token only by the hash of its 32 random bytes, which follow the dot in base64.
fn token_digest(secret: &str) -> Option<[u8; 32]> {
    const ENCODED_BYTES: usize = 43;
    let bytes = (secret.len() == ENCODED_BYTES).then(|| URL_SAFE_NO_PAD.decode(secret).ok())??;
    Some(Sha256::digest(&*Zeroizing::new(bytes)).into())
}

/// Returns the digests of the private keys in a value. They are the same in every format of a key.
#[must_use]
pub fn private_key_digests(value: &str) -> Vec<[u8; 32]> {
    let mut digests = Vec::new();
    let mut visit = |decoded: DecodedPart<'_>| {
        if let DecodedPart::PrivateKey(number, _) = decoded {
            digests.push(key_digest(&Zeroizing::new(hex::encode(number))));
        }
        ControlFlow::Continue(())
    };
    // Running out of budget is ignored, because the budget is far larger than decoding a key needs.
    let _ = InputDecoder::for_short_text(&WorkBudget::for_input(value.len()), &mut visit).run(value);
    digests.sort_unstable();
    digests.dedup();
    digests
}

#[must_use]
pub fn is_private_key_digest(digest: &[u8; 32]) -> bool {
    digest.starts_with(KEY_DIGEST_MARKER)
}

/// Ignores the leading zeros of the number, because only some key formats keep them.
fn key_digest(hex_number: &str) -> [u8; 32] {
    let mut digest = digest(hex_number.trim_start_matches('0'));
    digest[..KEY_DIGEST_MARKER.len()].copy_from_slice(KEY_DIGEST_MARKER);
    digest
}
