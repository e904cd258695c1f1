//! Tests of the harness and the simulated disk, on which the other tests rely.

mod servers;
mod volatile;
