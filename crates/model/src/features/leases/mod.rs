//! Leases and tasks: temporary logins for workloads, and the records from which their receipts are built.

pub mod lease;
pub mod origin;
pub mod task;
pub mod task_receipt;
mod template;
