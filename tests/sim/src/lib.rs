//! Deterministic simulation of whole clusters in virtual time. It runs the real model, state machine, Raft core and
//! reconcilers against simulated disks, network, clocks, target, store and consumers, and injects faults drawn from a
//! seed. The seed is the only source of ordering, so the same seed gives the same trace, byte for byte.

mod backup;
mod bootstrap;
mod calendar;
mod check;
mod client;
mod clock;
mod consumer;
#[cfg(test)]
mod disaster;
mod executor;
mod faults;
mod jobs;
mod key_rings;
mod member;
mod mishaps;
mod provider;
mod remote;
mod rng;
mod secrets;
mod setup;
mod simulation;
mod takeover;
mod target;
mod target_state;
mod trace;
mod turnover;
mod worker_faults;
mod world;

pub use check::{Invariant, Violation};
use provider_registry as _;
pub use simulation::{SimReport, run};
pub use trace::TraceRecord;
pub use world::{BACKUP_FROM, EXTENDED_FROM, KEY_RINGS_FROM, MISHAPS_FROM, SimStats};
