//! Whole clusters in virtual time: the real model, state machine, raft core and reconcilers, with simulated disks,
//! network, clocks, target, store and consumers, under faults drawn from a seed. It refuses every source of order but
//! the seed: a seed gives the same trace, byte for byte.

mod beginning;
mod calendar;
mod chance;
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
mod secrets;
mod setup;
mod takeover;
mod target;
mod trace;
mod turnover;
mod world;

pub use check::{Invariant, Violation};
use providers as _;
pub use trace::Record;
pub use world::{EXTENDED_FROM, Report, Tally, run};
