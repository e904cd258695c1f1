//! The document of `revolve status`.

use model::{process::attempt::Liveness, resource::credential::VersionState};

use crate::{
    ContinuousBackup, Finding, Grant, Resource, Rotation, Severity, Timestamp, field::document, names::names,
};
use api::v1;

document! {
    /// What needs attention
    struct Status shows v1::GetStatusResponse {
        now: Timestamp = now_ms,
        leader: Option<u64>,
        voters: u32,
        reachable: u32,
        revision: u64,
        identities: u32,
        credentials: u32,
        schedules: u32,
        open_rotations: u32,
        overdue_schedules: Vec<String>,
        failing: Vec<Rotation>,
        quarantined: Vec<Rotation>,
        /// Rotations that wait for a manual step
        by_hand: Vec<Rotation>,
        /// Consumers with unacknowledged events
        unacknowledged: Vec<Resource> = (unacknowledged),
        /// Grants that await a decision
        waiting_grants: Vec<Grant>,
        live_grants: Vec<Grant>,
        awaiting_review: Vec<Grant>,
        overdue_reviews: Vec<String>,
        observing: Option<UnconfirmedRestore>,
        #[serde(skip_serializing_if = "Option::is_none")]
        continuous_backup: Option<ContinuousBackup>,
        /// Credentials whose current secret was not in the restored backup
        lost_secrets: Vec<String>,
        /// Versions in use whose last test login failed
        refused_logins: Vec<String>,
        /// Stores that do not have the version in use, or that Revolve cannot write to
        outdated_stores: Vec<String>,
        /// Notifications whose messages are not delivered
        failing_notifications: Vec<String>,
        /// The problems that need a person, most severe first; of each cause only the newest 50
        findings: Vec<Finding>,
        /// False from older nodes, which omit the findings that the other lists imply
        has_all_findings: bool,
    }
}

document! {
    /// A restore that awaits confirmation; no schedule fires until then
    struct UnconfirmedRestore shows v1::Restoration {
        at: Timestamp = at_ms,
        by: String,
        backup_at: Timestamp = backup_at_ms,
        backup_entry: u64,
        ledger_entry: u64,
        /// Why a loss was accepted
        accepted_loss: Option<String>,
        /// How many versions get a test login
        to_look_at: u32,
        // How many of those test logins succeeded, were refused, or could not be made.
        log_in: u32,
        refused: u32,
        not_asked: u32,
        // The versions whose result was not the expected one.
        odd: Vec<OddVersion>,
        /// Whether it is a rehearsal, which cannot be confirmed
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        rehearsal: bool,
    }
}

document! {
    /// A version whose test login had an unexpected result
    struct OddVersion shows v1::OddVersion {
        credential: String,
        version: u32,
        #[schemars(extend("enum" = names!(VersionState)))]
        state: String,
        #[schemars(extend("enum" = names!(Liveness)))]
        found: String = (|wire| probe(wire).found),
        at: Timestamp = (|wire| Timestamp(probe(wire).at_ms)),
        note: String = (|wire| probe(wire).note),
    }
}

fn probe(wire: &v1::OddVersion) -> v1::Look {
    wire.look.clone().unwrap_or_default()
}

fn unacknowledged(wire: &v1::GetStatusResponse) -> Vec<Resource> {
    wire.unacknowledged.iter().filter_map(|consumer| Resource::of(&consumer.clone().into())).collect()
}

impl Status {
    #[must_use]
    pub fn needs_attention(&self) -> bool {
        self.reachable < self.voters
            || !self.overdue_schedules.is_empty()
            || !self.failing.is_empty()
            || !self.quarantined.is_empty()
            || !self.by_hand.is_empty()
            || !self.unacknowledged.is_empty()
            || !self.waiting_grants.is_empty()
            || !self.awaiting_review.is_empty()
            || !self.overdue_reviews.is_empty()
            || self.observing.is_some()
            || !self.lost_secrets.is_empty()
            || !self.refused_logins.is_empty()
            || !self.outdated_stores.is_empty()
            || !self.failing_notifications.is_empty()
            || self.findings.iter().any(|finding| finding.severity != Severity::Notice)
    }
}
