//! The cluster's limits for acknowledgements. A test in the CLI compares them with the model's.

/// The maximum number of revision ranges in one acknowledgement.
pub const ACK_RANGES: usize = 1_024;
/// The maximum size of the detail of a failure.
pub const TEXT_BYTES: usize = 1_024;
