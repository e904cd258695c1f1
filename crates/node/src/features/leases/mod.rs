//! Leases and tasks: their calls, the re-evaluation of open leases, and task receipts.

pub(crate) mod lease;
pub mod receipt;
pub(super) mod reevaluation;
pub(crate) mod task;
pub(crate) mod task_receipt;
