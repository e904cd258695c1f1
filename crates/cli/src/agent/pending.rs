//! Tracks the pending work for one credential, derived from the feed.

use std::{collections::BTreeSet, time::Duration};

use client::v1::{Event, EventKind, Snapshot};
use tokio::time::Instant;

use super::value::Value;

/// Shortest and longest wait before what has failed is tried again.
const RETRY_MIN: Duration = Duration::from_secs(2);
pub const RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Default)]
pub struct PendingWork {
    /// Events to acknowledge.
    pub revisions: BTreeSet<u64>,
    /// The newest version seen in the feed.
    pub current: Option<u32>,
    /// Versions that are not valid.
    pub gone: BTreeSet<u32>,
    /// The version that `current` has replaced.
    pub previous: Option<u32>,
    /// The version that was in use before: here, or at the other instances if this one has just started.
    pub left: Option<u32>,
    /// Whether this instance has started with a version that replaces no other.
    pub replaces_nothing: bool,
    /// Whether nothing has been done since the last event.
    pub is_new: bool,
    /// Whether the version in use must be compared with that of the cluster.
    pub is_unsure: bool,
    /// A value whose installation failed.
    pub value: Option<Value>,
    pub failures: u32,
    pub retry_at: Option<Instant>,
    /// Whether the value is in use here, while some may still use the one before.
    pub has_grace: bool,
    /// The failure that was acknowledged.
    pub acknowledged_failure: Option<String>,
}

impl PendingWork {
    pub fn new() -> Self {
        Self { is_new: true, ..Self::default() }
    }

    pub fn observe(&mut self, event: &Event) {
        self.renew();
        self.revisions.insert(event.revision);
        let version = event.version;
        match event.kind() {
            EventKind::CredentialRotated | EventKind::CredentialRestored => {
                self.gone.remove(&version);
                self.previous = self.current.replace(version);
            }
            EventKind::CredentialRevoked => {
                self.gone.insert(version);
                self.current = self.current.filter(|current| *current != version);
            }
            EventKind::HoldLifted => drop(self.gone.remove(&version)),
            EventKind::GrantEnded | EventKind::Unspecified => self.is_unsure = true,
        }
    }

    /// Applies a snapshot. `held` is the installed version.
    pub fn observe_snapshot(&mut self, credential: &str, snapshot: &Snapshot, held: Option<u32>) {
        self.renew();
        let own = || snapshot.versions.iter().filter(|row| row.credential == credential);
        self.current = own().filter(|row| row.state == "active").map(|row| row.version).next_back();
        self.previous = own().filter(|row| row.state == "tainted").map(|row| row.version).next_back();
        // One that is not listed is not valid.
        let is_valid = |held: &u32| own().any(|row| row.version == *held && row.state != "held");
        self.gone = held.into_iter().filter(|held| !is_valid(held)).collect();
    }

    fn renew(&mut self) {
        (self.is_new, self.value, self.failures, self.acknowledged_failure) = (true, None, 0, None);
    }

    /// Records the switch from the `held` version to `version`.
    pub fn note_switch(&mut self, held: Option<u32>, version: u32) {
        if held != Some(version) {
            self.left = held.or(self.previous);
            self.replaces_nothing = self.left.is_none();
        }
    }

    /// Whether the version before has ended, so that nobody can still use it.
    pub fn has_ended_behind(&self) -> bool {
        self.replaces_nothing || self.left.is_some_and(|left| self.gone.contains(&left))
    }

    pub fn is_waiting(&self) -> bool {
        !self.is_new && self.retry_at.is_none_or(|at| at > Instant::now())
    }

    pub fn try_later(&mut self) {
        self.failures += 1;
        self.retry_at = Some(Instant::now() + backoff(self.failures));
    }
}

pub fn backoff(failures: u32) -> Duration {
    workers::retry::doubled(RETRY_MIN, RETRY_MAX, failures.saturating_sub(1))
}

/// Revisions in a row as one range.
pub fn ranges(revisions: &BTreeSet<u64>) -> Vec<(u64, u64)> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for revision in revisions {
        match ranges.last_mut() {
            Some((_, last)) if *last + 1 == *revision => *last = *revision,
            Some(_) | None => ranges.push((*revision, *revision)),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use client::v1::VersionStanding;

    use super::*;

    fn after(events: &[(EventKind, u32)]) -> PendingWork {
        let mut due = PendingWork::new();
        for (revision, (kind, version)) in (1..).zip(events) {
            let event = Event { revision, kind: (*kind).into(), version: *version, ..Event::default() };
            due.observe(&event);
        }
        due
    }

    #[test]
    fn only_the_newest_valid_version_counts() {
        use EventKind::{
            CredentialRestored as Restored, CredentialRevoked as Revoked, CredentialRotated as Rotated,
        };
        let due = after(&[(Rotated, 2), (Revoked, 1), (Rotated, 3), (Revoked, 2)]);
        assert_eq!((due.current, ranges(&due.revisions)), (Some(3), vec![(1, 4)]));
        let due = after(&[(Rotated, 2), (Revoked, 2), (Restored, 1)]);
        assert_eq!((due.current, due.gone.contains(&2)), (Some(1), true));
        let due = after(&[(Rotated, 2), (Revoked, 2)]);
        assert_eq!(due.current, None, "it waits for another");
        let mut due = after(&[(Revoked, 1), (Rotated, 3)]);
        due.left = Some(2);
        assert!(!due.has_ended_behind(), "an older one has ended");
        due.left = Some(1);
        assert!(due.has_ended_behind());
        let due = after(&[(Revoked, 2), (EventKind::HoldLifted, 2)]);
        assert!(due.gone.is_empty());
    }

    #[test]
    fn a_new_instance_has_a_grace_period_only_while_two_versions_overlap() {
        use EventKind::{CredentialRevoked as Revoked, CredentialRotated as Rotated};
        let events = [(Rotated, 1), (Rotated, 2), (Revoked, 1)];
        for (seen, version, overlaps) in [(1, 1, false), (2, 2, true), (3, 2, false)] {
            let mut due = after(&events[..seen]);
            due.note_switch(None, version);
            assert_eq!(due.has_ended_behind(), !overlaps, "after {seen} events");
        }
    }

    #[test]
    fn a_snapshot_says_what_is_valid_by_leaving_out_what_is_not() {
        let row =
            |version, state: &str| VersionStanding { credential: "a".into(), version, state: state.into() };
        let snapshot =
            Snapshot { revision: 9, versions: vec![row(2, "tainted"), row(3, "active"), row(4, "held")] };
        for (held, is_gone) in [(1, true), (2, false), (3, false), (4, true)] {
            let mut due = PendingWork::new();
            due.observe_snapshot("a", &snapshot, Some(held));
            assert_eq!((due.current, due.gone.contains(&held)), (Some(3), is_gone), "{held}");
        }
    }

    #[test]
    fn revisions_in_a_row_are_one_range_and_waits_have_a_limit() {
        assert_eq!(ranges(&[1, 2, 3, 7, 9, 10].into()), [(1, 3), (7, 7), (9, 10)]);
        assert_eq!((backoff(1), backoff(60)), (RETRY_MIN, RETRY_MAX));
    }
}
