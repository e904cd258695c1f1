//! Leaks: looking up reported values, and their incidents.

pub(crate) mod leak_incident;
pub(crate) mod lookup_budget;
mod revival;
