//! Gates: the services that they call, and the calls with which people approve and inspect their requests.

pub(crate) mod approval;
pub mod approval_service;
pub mod gate_service;
pub mod records;
pub mod task_calls;
