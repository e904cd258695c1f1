//! What a gate and the cluster agree on about records.

/// Longest texts of a summary, in bytes: a request, a reason or an approver, and a listener or a protocol.
pub const TEXT_BYTES: usize = 256;
pub const NAME_BYTES: usize = 63;

/// What a chain's key signs of each segment. All but the number are in hex.
#[must_use]
pub fn signed_text(chain: &str, number: u64, previous: &str, hash: &str) -> String {
    format!("revolve-records 1\n{chain}\n{number}\n{previous}\n{hash}\n")
}
