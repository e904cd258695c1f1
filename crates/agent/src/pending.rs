//! Tracks the pending work for one credential, derived from the feed.

use std::{collections::BTreeSet, time::Duration};

use revolve_client::v1::{Event, EventKind, Snapshot};
use tokio::time::Instant;

use super::value::CredentialValue;

/// Bounds of the retry backoff.
const RETRY_MIN: Duration = Duration::from_secs(2);
pub const RETRY_MAX: Duration = Duration::from_secs(300);
/// An application without a value is down, and no event says when a restored cluster stops withholding it.
const RETRY_MAX_WITHOUT_VALUE: Duration = Duration::from_secs(4);
/// Stands for the predecessor of the first version that the feed announces.
const UNKNOWN_VERSION: u32 = 0;

#[derive(Clone, Default)]
pub struct PendingWork {
    /// Events to acknowledge.
    pub revisions: BTreeSet<u64>,
    /// The newest version seen in the feed.
    pub current: Option<u32>,
    /// Versions that are revoked or on hold.
    pub invalid_versions: BTreeSet<u32>,
    /// The invalid versions that were revoked, as opposed to retired by an ordinary rotation.
    pub revoked_keys: BTreeSet<u32>,
    /// The keys that the last snapshot lists although they have left the installed ring, as after a restore.
    pub dropped_keys: BTreeSet<u32>,
    /// The installed version, if it is newer than all in the last snapshot. It was revoked, or a restore has lost it.
    pub unlisted_version: Option<u32>,
    /// Whether the last snapshot does not list the installed version, or is older than the installed ring. The cluster must
    /// then be asked whether a restore has lost that version.
    pub is_missing_from_snapshot: bool,
    /// Whether the cluster has said, since the last event, that a restore has lost the installed version.
    pub is_lost: bool,
    /// The `credential-staged` events among `revisions`.
    pub staged_revisions: BTreeSet<u64>,
    /// Whether the key ring was read and installed after the last event.
    pub is_ring_current: bool,
    /// Whether the cluster has refused the restart that a new value needs.
    pub awaits_restart: bool,
    /// The version that was fetched for the application's start, if the cluster chose one that is older than `current`.
    pub start_version: Option<u32>,
    /// The versions that some instance may be using, or `None` before the first update. An acknowledgement does not reset it.
    pub live_versions: Option<BTreeSet<u32>>,
    /// Whether the last event has not been processed yet.
    pub has_new_event: bool,
    /// Whether the installed version must be compared with the cluster's.
    pub needs_refetch: bool,
    /// A value whose installation failed.
    pub failed_value: Option<CredentialValue>,
    /// Why the last installation failed.
    pub failure: Option<String>,
    /// Whether the application has passed its check with the installed version, but failed it before the acknowledgement.
    pub fails_confirmation: bool,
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

    /// The lowest version that is installed or about to be. An abort returns to a lower one.
    pub fn lowest_version_in_use(&self, installed: Option<u32>) -> u32 {
        installed.map_or(0, |installed| self.current.map_or(installed, |current| current.min(installed)))
    }

    /// Applies an event. `installed` is the installed version.
    pub fn observe(&mut self, event: &Event, installed: Option<u32>) {
        self.reset_retries();
        self.revisions.insert(event.revision);
        let version = event.version;
        let live = self.live_versions.get_or_insert_with(|| {
            let is_announced = event.kind() != EventKind::CredentialRevoked;
            let has_predecessor =
                is_announced && version > 1 || event.kind() == EventKind::CredentialRestored;
            installed
                .filter(|it| *it != version)
                .or(has_predecessor.then_some(UNKNOWN_VERSION))
                .into_iter()
                .collect()
        });
        match event.kind() {
            EventKind::CredentialRotated | EventKind::CredentialRestored => {
                self.invalid_versions.remove(&version);
                self.current = Some(version);
                live.insert(version);
            }
            EventKind::CredentialRevoked => {
                self.invalid_versions.insert(version);
                self.revoked_keys.extend((!event.revocation.is_empty()).then_some(version));
                self.current = self.current.filter(|current| *current != version);
                // A revoked version that we never saw, and that is older than a live one, is the unknown predecessor.
                if !live.remove(&version) && live.last().is_some_and(|newest| *newest > version) {
                    live.remove(&UNKNOWN_VERSION);
                }
            }
            EventKind::HoldLifted => {
                self.invalid_versions.remove(&version);
                live.insert(version);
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
        let live = versions().filter(|entry| entry.state == "active" || entry.state == "tainted");
        self.live_versions = Some(live.map(|entry| entry.version).collect());
        // Snapshots omit revoked versions.
        let is_valid =
            |installed: &u32| versions().any(|entry| entry.version == *installed && entry.state != "held");
        self.invalid_versions = installed.into_iter().filter(|installed| !is_valid(installed)).collect();
        self.is_missing_from_snapshot =
            installed.is_some_and(|it| versions().all(|entry| entry.version != it));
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
        self.is_missing_from_snapshot |= listed().all(|entry| Some(&entry.version) != ring.iter().max());
        let live = self.live_versions.iter().flatten().copied();
        self.dropped_keys =
            live.filter(|version| Some(version) < ring.iter().max() && !ring.contains(version)).collect();
        self.is_missing_from_snapshot |= !self.dropped_keys.is_empty();
        self.revoked_keys.retain(|version| listed().all(|entry| entry.version != *version));
        self.revoked_keys.extend(listed().filter(|entry| entry.state == "held").map(|entry| entry.version));
        self.invalid_versions.extend(&self.revoked_keys);
    }

    fn reset_retries(&mut self) {
        (self.is_ring_current, self.awaits_restart, self.is_lost, self.failure) = (false, false, false, None);
        (self.has_new_event, self.failed_value, self.failures, self.acknowledged_failure) =
            (true, None, 0, None);
    }

    /// Whether a version other than the `installed` one may work, which an acknowledgement could end.
    pub fn has_other_live_version(&self, installed: Option<u32>) -> bool {
        self.live_versions.as_ref().is_none_or(|live| live.iter().any(|version| Some(*version) != installed))
    }

    /// Whether `version` may work.
    pub fn may_be_live(&self, version: u32) -> bool {
        self.live_versions
            .as_ref()
            .is_none_or(|live| live.contains(&version) || live.contains(&UNKNOWN_VERSION))
    }

    /// Whether the application has started with a replaced version, so that it says nothing about the current one.
    pub fn has_started_behind(&self) -> bool {
        self.start_version.is_some_and(|version| Some(version) < self.current)
    }

    /// Whether there is nothing to do until the next event or retry.
    pub fn is_idle(&self) -> bool {
        !self.has_new_event && !self.awaits_restart && self.retry_at.is_none_or(|at| at > Instant::now())
    }

    pub fn schedule_retry(&mut self) {
        self.failures += 1;
        self.retry_at = Some(Instant::now() + backoff(self.failures));
    }

    pub fn schedule_refetch(&mut self, has_value: bool) {
        self.schedule_retry();
        if !has_value {
            self.retry_at = self.retry_at.min(Some(Instant::now() + RETRY_MAX_WITHOUT_VALUE));
        }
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
        let pending = pending_after(&[(Revoked, 2), (EventKind::HoldLifted, 2)]);
        assert!(pending.invalid_versions.is_empty());
    }

    #[test]
    fn an_acknowledgement_skips_the_grace_period_only_if_no_other_version_can_work() {
        use EventKind::{
            CredentialRestored as Restored, CredentialRevoked as Revoked, CredentialRotated as Rotated,
            HoldLifted,
        };
        for (events, installed, has_other) in [
            (&[(Rotated, 1)][..], 1, false),
            (&[(Rotated, 2)], 2, true),
            (&[(Restored, 1)], 1, true),
            (&[(Rotated, 2), (Revoked, 1)], 2, false),
            (&[(Revoked, 1), (Rotated, 2)], 2, false),
            (&[(Rotated, 1), (Rotated, 2)], 2, true),
            (&[(Revoked, 2), (HoldLifted, 2)], 2, false),
            (&[(Rotated, 2), (Revoked, 2), (HoldLifted, 2), (Rotated, 2)], 2, true),
            (&[(Rotated, 2), (Revoked, 2), (Revoked, 2), (Rotated, 3)], 3, true),
            (&[(Rotated, 2), (Revoked, 2), (Rotated, 3), (Revoked, 1)], 3, false),
        ] {
            assert_eq!(
                pending_after(events).has_other_live_version(Some(installed)),
                has_other,
                "{events:?}"
            );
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
    fn only_an_application_that_has_a_value_waits_long_for_the_next_fetch() {
        for has_value in [false, true] {
            let mut pending = PendingWork { failures: 10, ..PendingWork::new() };
            pending.schedule_refetch(has_value);
            assert_eq!(pending.retry_at.unwrap() > Instant::now() + RETRY_MAX_WITHOUT_VALUE, has_value);
        }
    }

    #[test]
    fn consecutive_revisions_merge_and_backoff_is_capped() {
        assert_eq!(to_ranges(&[1, 2, 3, 7, 9, 10].into()), [(1, 3), (7, 7), (9, 10)]);
        assert_eq!((backoff(1), backoff(60)), (RETRY_MIN, RETRY_MAX));
    }

    #[test]
    fn the_version_that_an_abort_returns_to_counts_as_in_use() {
        let aborted = pending_after(&[(EventKind::CredentialRotated, 2), (EventKind::CredentialRestored, 1)]);
        assert_eq!(aborted.lowest_version_in_use(Some(2)), 1);
        assert_eq!(pending_after(&[(EventKind::CredentialRotated, 2)]).lowest_version_in_use(Some(1)), 1);
    }
}
