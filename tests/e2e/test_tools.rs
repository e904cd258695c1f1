//! The harness and the simulated disk themselves, on which the other tests rely.

mod servers;
mod volatile;
