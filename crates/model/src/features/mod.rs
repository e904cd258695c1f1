//! The features around the core.

pub mod breakglass;
pub mod gates;
pub mod leaks;
pub mod leases;
pub mod misuse;
pub mod people;
pub mod usage;
