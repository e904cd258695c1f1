//! The cluster and its nodes.

use schemars::JsonSchema;
use serde::Serialize;

use crate::{ContinuousBackup, Timestamp, field::document};
use api::v1;

/// The highest level that `featureLevel` reports.
const MAX_LEGACY_FEATURE_LEVEL: u32 = 2;

/// A file of a debug bundle
#[derive(Debug, Serialize, JsonSchema)]
pub struct DebugFile {
    pub name: String,
    pub content: String,
}

document! {
    /// The cluster as one node sees it
    struct Cluster shows v1::GetClusterResponse {
        node: u64,
        leader: Option<u64>,
        term: u64,
        last_log: u64,
        applied: u64,
        digest: String,
        /// How far the node's wall clock is ahead of its trusted time
        clock_off_ms: Option<i64>,
        /// Whether the node's disk is full, so that it refuses writes
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        disk_full: bool,
        /// Whether a change of the voter set is in progress
        changing: bool,
        /// The cluster's feature level
        level: u32 = feature_level,
        /// Capped at 2, because scripts wait for exactly that value
        feature_level: u32 = (|cluster: &v1::GetClusterResponse| cluster.feature_level.min(MAX_LEGACY_FEATURE_LEVEL)),
        peer_certificate_expires: Timestamp = peer_certificate_expires_ms,
        client_certificate_expires: Timestamp = client_certificate_expires_ms,
        last_backup: Option<LastBackup>,
        #[serde(skip_serializing_if = "Option::is_none")]
        continuous_backup: Option<ContinuousBackup>,
        members: Vec<Member>,
    }
}

api::restate! {
    /// The last backup that was downloaded completely
    LastBackup = LastBackup
}

document! {
    /// A node
    struct Member shows v1::Member {
        id: u64,
        client_address: String,
        peer_address: String,
        voter: bool,
        leader: bool,
        reachable: bool,
        version: String,
        storage: String,
        /// How many log entries the node is behind
        lag: Option<u64>,
        silent_ms: Option<u64>,
        /// Whether the node was admitted but has not connected yet
        awaited: bool,
        stays_learner: bool,
        /// The highest feature level that the node's binary supports
        known_level: Option<u32> = known_feature_level,
        /// Capped at 2, like the cluster's `featureLevel`
        known_feature_level: Option<u32> =
            (|member: &v1::Member| member.known_feature_level.map(|level| level.min(MAX_LEGACY_FEATURE_LEVEL))),
    }
}

impl Cluster {
    /// Returns whether there is a leader, every node is reachable, all intended voters vote, and the responding
    /// node has the right time and free disk space.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let is_member_healthy = |member: &Member| member.reachable && (member.voter || member.stays_learner);
        self.clock_off_ms.is_none()
            && !self.disk_full
            && self.leader.is_some()
            && self.members.iter().all(is_member_healthy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_with_a_full_disk_is_not_healthy() {
        for disk_full in [false, true] {
            let response = v1::GetClusterResponse { leader: 1, disk_full, ..Default::default() };
            assert_eq!(Cluster::from(&response).is_healthy(), !disk_full);
        }
    }
}
