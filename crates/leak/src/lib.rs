//! Finds the values that may be secrets in text and in the reports of secret scanners.
//!
//! The crate does not know which values are secrets. It lists every *candidate*: each piece of the input that could be
//! one, also after decoding. The cluster then looks up their digests. The crate does no I/O, and takes linear time.

mod candidates;
mod decode;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod report;
mod scanner;
mod scrub;
#[cfg(test)]
mod tests;

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
pub use report::Report;
pub use scrub::{Locations, Scrubber};
use sha2::{Digest as _, Sha256};

/// Most bytes in all inputs of a report together.
pub const MAX_INPUT_BYTES: usize = 256 << 20;
/// Most findings of scanners in one report.
pub const MAX_FINDINGS: usize = 200_000;
/// Most distinct candidates in one report.
pub const MAX_CANDIDATES: usize = 1_000_000;

/// Why an input cannot be checked. No message quotes the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReportError {
    #[error("the input is empty")]
    Empty,
    #[error("the input is compressed")]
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
    #[error("the input has too many different strings to look up (the limit is {MAX_CANDIDATES})")]
    TooManyCandidates,
}

impl ReportError {
    #[must_use]
    pub const fn is_too_large(&self) -> bool {
        matches!(self, Self::TooManyBytes | Self::TooManyFindings | Self::TooManyCandidates)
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
            Self::TooManyBytes | Self::TooManyFindings | Self::TooManyCandidates => {
                "split it, and check each part separately"
            }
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
    Some(Sha256::digest(&*zeroize::Zeroizing::new(bytes)).into())
}
