//! Every kind of store, held against what all of them promise. What consumers read, and what somebody else writes, goes through
//! clients that are not ours.

mod exam;
mod exec;
mod kubernetes;
mod vault;
