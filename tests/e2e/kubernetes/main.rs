//! The suite `kubernetes`: the chart and the operator in a cluster with running pods.

mod bindings;
mod chart;
mod fixture;
mod resources;
mod test_cluster;
mod tutorial;
