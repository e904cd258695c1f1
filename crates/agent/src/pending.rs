//! Tracks the pending work for one credential, derived from the feed.

use std::{collections::BTreeSet, time::Duration};

use revolve_client::v1::{Event, EventKind, Snapshot};
use tokio::time::Instant;

use super::value::CredentialValue;

/// Bounds of the retry backoff.
const RETRY_MIN: Duration = Duration::from_secs(2);
pub const RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Clone, Default)]
pub struct PendingWork {
    /// Events to acknowledge.
    pub revisions: BTreeSet<u64>,
    /// The newest version seen in the feed.
    pub current: Option<u32>,
    /// Versions that are revoked or on hold.
    pub invalid_versions: BTreeSet<u32>,
    /// The invalid versions that a revocation has ended, as opposed to an ordinary rotation.
    pub revoked_keys: BTreeSet<u32>,
    /// The installed version, if it is newer than all in the last snapshot. It was revoked, or a restore has lost it.
    pub unlisted_version: Option<u32>,
    /// The `credential-staged` events among `revisions`.
    pub staged_revisions: BTreeSet<u64>,
    /// Whether the key ring was read and installed after the last event.
    pub is_ring_current: bool,
    pub awaits_turn: bool,
    /// The version that `current` has replaced.
    pub previous: Option<u32>,
    /// The version previously in use, either here or, if this instance has just started, at the other instances.
    pub replaced_version: Option<u32>,
    /// A version that this instance was asked to leave and that still works, so other instances may be using it.
    /// It outlasts the acknowledgement.
    pub overlapping_version: Option<u32>,
    /// Whether this instance started with a version that has no predecessor.
    pub has_no_predecessor: bool,
    /// Whether one of the events lifts a hold.
    pub is_hold_lifted: bool,
    /// Whether the last event has not been processed yet.
    pub has_new_event: bool,
    /// Whether the installed version must be compared with the cluster's.
    pub needs_refetch: bool,
    /// A value whose installation failed.
    pub failed_value: Option<CredentialValue>,
    pub failures: u32,
    pub retry_at: Option<Instant>,
    /// Whether the value is installed, but the grace period for the previous one is still running.
    pub in_grace_period: bool,
    /// The failure that was acknowledged.
    pub acknowledged_failure: Option<String>,
}

impl PendingWork {
    pub fn new() -> Self {
        Self { has_new_event: true, ..Self::default() }
    }

    /// Applies an event. `installed` is the installed version.
    pub fn observe(&mut self, event: &Event, installed: Option<u32>) {
        self.reset_retries();
        self.revisions.insert(event.revision);
        let version = event.version;
        match event.kind() {
            EventKind::CredentialRotated | EventKind::CredentialRestored => {
                self.invalid_versions.remove(&version);
                self.previous = self.current.replace(version);
                let left = installed.filter(|old| *old < version && !self.invalid_versions.contains(old));
                self.overlapping_version = left.or(self.overlapping_version).filter(|old| *old != version);
            }
            EventKind::CredentialRevoked => {
                self.invalid_versions.insert(version);
                self.revoked_keys.extend((!event.revocation.is_empty()).then_some(version));
                self.current = self.current.filter(|current| *current != version);
                self.overlapping_version.take_if(|old| *old == version);
            }
            EventKind::HoldLifted => {
                self.invalid_versions.remove(&version);
                self.is_hold_lifted = true;
            }
            EventKind::Unspecified if event.is_staged() => drop(self.staged_revisions.insert(event.revision)),
            EventKind::GrantEnded | EventKind::Unspecified => self.needs_refetch = true,
        }
        self.revoked_keys.retain(|version| self.invalid_versions.contains(version));
    }

    /// Applies a snapshot. `installed` is the installed version.
    pub fn observe_snapshot(&mut self, credential: &str, snapshot: &Snapshot, installed: Option<u32>) {
        self.reset_retries();
        let versions = || snapshot.versions.iter().filter(|entry| entry.credential == credential);
        self.current =
            versions().filter(|entry| entry.state == "active").map(|entry| entry.version).next_back();
        // A tainted version has been superseded but still works.
        self.previous =
            versions().filter(|entry| entry.state == "tainted").map(|entry| entry.version).next_back();
        // Snapshots omit revoked versions.
        let is_valid =
            |installed: &u32| versions().any(|entry| entry.version == *installed && entry.state != "held");
        self.invalid_versions = installed.into_iter().filter(|installed| !is_valid(installed)).collect();
        self.overlapping_version = self.overlapping_version.filter(is_valid);
        self.unlisted_version =
            installed.filter(|installed| versions().all(|entry| entry.version < *installed));
    }

    /// A snapshot does not say why a key has left the installed `ring`. The ring counts as revoked if a key is on hold,
    /// or if none is left.
    pub fn observe_ring_snapshot(&mut self, credential: &str, snapshot: &Snapshot, ring: &[u32]) {
        let listed = || {
            snapshot
                .versions
                .iter()
                .filter(|entry| entry.credential == credential && ring.contains(&entry.version))
        };
        if listed().next().is_none() {
            self.revoked_keys.extend(ring);
        }
        self.revoked_keys.retain(|version| listed().all(|entry| entry.version != *version));
        self.revoked_keys.extend(listed().filter(|entry| entry.state == "held").map(|entry| entry.version));
        self.invalid_versions.extend(&self.revoked_keys);
    }

    fn reset_retries(&mut self) {
        (self.is_ring_current, self.awaits_turn) = (false, false);
        (self.has_new_event, self.failed_value, self.failures, self.acknowledged_failure) =
            (true, None, 0, None);
    }

    /// Records the switch from the `installed` version to `version`.
    pub fn record_switch(&mut self, installed: Option<u32>, version: u32) {
        if installed != Some(version) {
            self.replaced_version = installed.or(self.previous);
            // A hold has withdrawn the predecessor here, but a version is announced again only during an overlap.
            let resumes_rotation = self.is_hold_lifted && self.current.is_some();
            self.has_no_predecessor = self.replaced_version.is_none() && !resumes_rotation;
        }
    }

    /// Whether the previous version is invalid or never existed, so that nothing can still be using it.
    pub fn is_previous_invalid(&self) -> bool {
        let is_invalid =
            self.replaced_version.is_some_and(|version| self.invalid_versions.contains(&version));
        self.overlapping_version.is_none() && (self.has_no_predecessor || is_invalid)
    }

    pub fn is_waiting(&self) -> bool {
        !self.has_new_event && self.retry_at.is_none_or(|at| at > Instant::now())
    }

    pub fn schedule_retry(&mut self) {
        self.failures += 1;
        self.retry_at = Some(Instant::now() + backoff(self.failures));
    }
}

pub fn backoff(failures: u32) -> Duration {
    RETRY_MIN.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1))).min(RETRY_MAX)
}

/// Merges consecutive revisions into inclusive ranges.
pub fn to_ranges(revisions: &BTreeSet<u64>) -> Vec<(u64, u64)> {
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
    use revolve_client::v1::VersionStanding;

    use super::*;

    fn pending_after(events: &[(EventKind, u32)]) -> PendingWork {
        let mut pending = PendingWork::new();
        for (revision, (kind, version)) in (1..).zip(events) {
            let event = Event { revision, kind: (*kind).into(), version: *version, ..Event::default() };
            pending.observe(&event, None);
        }
        pending
    }

    #[test]
    fn only_the_newest_valid_version_counts() {
        use EventKind::{
            CredentialRestored as Restored, CredentialRevoked as Revoked, CredentialRotated as Rotated,
        };
        let pending = pending_after(&[(Rotated, 2), (Revoked, 1), (Rotated, 3), (Revoked, 2)]);
        assert_eq!((pending.current, to_ranges(&pending.revisions)), (Some(3), vec![(1, 4)]));
        let pending = pending_after(&[(Rotated, 2), (Revoked, 2), (Restored, 1)]);
        assert_eq!((pending.current, pending.invalid_versions.contains(&2)), (Some(1), true));
        let pending = pending_after(&[(Rotated, 2), (Revoked, 2)]);
        assert_eq!(pending.current, None, "no valid version is left");
        let mut pending = pending_after(&[(Revoked, 1), (Rotated, 3)]);
        pending.replaced_version = Some(2);
        assert!(!pending.is_previous_invalid(), "only an older version was revoked");
        pending.replaced_version = Some(1);
        assert!(pending.is_previous_invalid());
        let pending = pending_after(&[(Revoked, 2), (EventKind::HoldLifted, 2)]);
        assert!(pending.invalid_versions.is_empty());
    }

    #[test]
    fn a_lifted_hold_has_a_grace_period_only_if_it_resumes_a_rotation() {
        let events = [(EventKind::HoldLifted, 2), (EventKind::CredentialRotated, 2)];
        for (count, skips_grace) in [(1, true), (2, false)] {
            let mut pending = pending_after(&events[..count]);
            pending.record_switch(None, 2);
            assert_eq!(pending.is_previous_invalid(), skips_grace);
        }
    }

    #[test]
    fn a_new_instance_has_a_grace_period_only_while_two_versions_overlap() {
        use EventKind::{CredentialRevoked as Revoked, CredentialRotated as Rotated};
        let events = [(Rotated, 1), (Rotated, 2), (Revoked, 1)];
        for (event_count, version, overlaps) in [(1, 1, false), (2, 2, true), (3, 2, false)] {
            let mut pending = pending_after(&events[..event_count]);
            pending.record_switch(None, version);
            assert_eq!(pending.is_previous_invalid(), !overlaps, "after {event_count} events");
        }
    }

    #[test]
    fn the_replacement_of_a_revoked_new_version_has_a_grace_period_while_the_old_one_works() {
        use EventKind::{CredentialRevoked as Revoked, CredentialRotated as Rotated};
        let events = [(Rotated, 2, 1), (Revoked, 2, 2), (Rotated, 3, 2), (Revoked, 1, 2)];
        for (count, skips_grace) in [(3, false), (4, true)] {
            let mut pending = PendingWork::new();
            for &(kind, version, installed) in &events[..count] {
                pending.observe(&Event { kind: kind.into(), version, ..Event::default() }, Some(installed));
            }
            pending.record_switch(Some(2), 3);
            assert_eq!(pending.is_previous_invalid(), skips_grace);
        }
    }

    #[test]
    fn versions_missing_from_a_snapshot_are_invalid() {
        let row =
            |version, state: &str| VersionStanding { credential: "a".into(), version, state: state.into() };
        let snapshot =
            Snapshot { revision: 9, versions: vec![row(2, "tainted"), row(3, "active"), row(4, "held")] };
        for (installed, is_invalid) in [(1, true), (2, false), (3, false), (4, true)] {
            let mut pending = PendingWork::new();
            pending.observe_snapshot("a", &snapshot, Some(installed));
            assert_eq!(
                (pending.current, pending.invalid_versions.contains(&installed)),
                (Some(3), is_invalid),
                "{installed}"
            );
        }
    }

    #[test]
    fn consecutive_revisions_merge_and_backoff_is_capped() {
        assert_eq!(to_ranges(&[1, 2, 3, 7, 9, 10].into()), [(1, 3), (7, 7), (9, 10)]);
        assert_eq!((backoff(1), backoff(60)), (RETRY_MIN, RETRY_MAX));
    }
}
