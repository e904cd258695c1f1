//! Gates: their callers, fixed passwords, limits, approvals and recorded calls.

pub mod approval;
pub mod calls;
pub mod gate_caller;
pub mod gate_password;
pub mod limits;
