//! Deterministic simulation of whole clusters in virtual time. It runs the real model, state machine, Raft core and
//! reconcilers against simulated disks, network, clocks, target, store and consumers, and injects faults drawn from a
//! seed. The seed is the only source of ordering, so the same seed gives the same trace, byte for byte.

mod bootstrap;
mod calendar;
mod check;
mod client;
mod clock;
mod consumer;
mod executor;
mod faults;
mod jobs;
mod member;
mod provider;
mod remote;
mod rng;
mod secrets;
mod setup;
mod takeover;
mod target;
mod trace;
mod turnover;
mod world;

pub use check::{Invariant, Violation};
use providers as _;
pub use trace::TraceRecord;
pub use world::{EXTENDED_FROM, SimReport, SimStats, run};
