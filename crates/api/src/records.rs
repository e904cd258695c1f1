//! Limits and formats of gate records, shared by gates and the cluster.

/// The maximum length in bytes of a request, a reason or an approver in a summary.
pub const TEXT_BYTES: usize = 256;
/// The maximum length in bytes of a listener or a protocol in a summary.
pub const NAME_BYTES: usize = 63;

/// Returns the text that a chain's key signs for each segment. All arguments except `number` are in hex.
#[must_use]
pub fn signed_text(chain: &str, number: u64, previous: &str, hash: &str) -> String {
    format!("revolve-records 1\n{chain}\n{number}\n{previous}\n{hash}\n")
}
