//! Tests in one process that need the full build, mostly because they go through every kind of target and store. They are
//! here so that the other tests of their crates are compiled only once, in the slim build.

mod forms;
mod linear;
mod restart_budget;
mod routes;

use provider_registry as _;
