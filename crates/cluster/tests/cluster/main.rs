//! Tests of the public interface with real files, real connections over loopback, and real kills.

#![allow(clippy::unwrap_used)]

mod admission;
mod cut_off;
mod diverged;
mod kill;
mod membership;
#[cfg(debug_assertions)]
mod mutations;
mod nodes;
mod repair;
mod resume;
mod three_nodes;
mod trim;
