//! Constants that the agent shares with the cluster. A test in the CLI compares them with the model's.

/// The maximum number of revision ranges in one acknowledgement.
pub const ACK_RANGES: usize = 1_024;
/// The maximum size of the detail of a failure.
pub const TEXT_BYTES: usize = 1_024;
/// Set in the program number of an agent, whose application keeps running without it.
pub const SIDECAR_BIT: u32 = 1 << 31;
