//! The suite `kubernetes`: the chart and the operator in a cluster with running pods.
#![expect(clippy::unwrap_used, reason = "test helpers may unwrap, like the tests themselves")]

mod bindings;
mod chart;
mod fixture;
mod resources;
mod test_cluster;
mod tutorial;
