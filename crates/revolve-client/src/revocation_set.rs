//! The revocations received from the feed, so that a consumer can check each request without a call.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Update,
    v1::{Event, EventKind, Snapshot},
};

/// The reason code of a revocation that can be lifted.
const HOLD: &str = "hold";

/// The state of one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Valid.
    Active,
    /// Still accepted, but replaced: holders must switch to its successor. A staged key has this state too: it is
    /// accepted, but not yet used for signing.
    Tainted,
    /// Temporarily revoked; the hold can be lifted.
    Held,
    /// Revoked.
    Revoked,
    /// The feed has not mentioned it.
    Unknown,
}

/// The revoked versions and ended grants, built from the updates of a [`crate::Subscriber`].
///
/// It is complete up to [`RevocationSet::complete_up_to`]; [`crate::Progress::staleness`] tells how old that is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevocationSet {
    complete_up_to: u64,
    /// After a snapshot, a version that the feed never mentioned counts as revoked.
    has_snapshot: bool,
    versions: BTreeMap<String, BTreeMap<u32, Standing>>,
    /// The versions that are known to be revoked. Snapshots omit them, and a restored cluster may list them again.
    permanently_revoked: BTreeSet<(String, u32)>,
    ended_grants: BTreeSet<String>,
}

impl RevocationSet {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies an update. Duplicates and late updates change nothing.
    pub fn observe(&mut self, update: &Update) {
        match update {
            Update::Snapshot(snapshot) if snapshot.revision >= self.complete_up_to => {
                self.apply_snapshot(snapshot)
            }
            Update::Event(event) if event.revision > self.complete_up_to => self.apply(event),
            Update::CaughtUp { revision, .. } => self.complete_up_to = self.complete_up_to.max(*revision),
            Update::Snapshot(_) | Update::Event(_) => {}
        }
    }

    /// Returns the revision up to which all updates were received.
    #[must_use]
    pub const fn complete_up_to(&self) -> u64 {
        self.complete_up_to
    }

    /// Returns whether `version` of `credential` must be rejected: it is revoked, held, or not in the last snapshot.
    #[must_use]
    pub fn is_revoked(&self, credential: &str, version: u32) -> bool {
        match self.standing(credential, version) {
            Standing::Held | Standing::Revoked => true,
            Standing::Active | Standing::Tainted => false,
            Standing::Unknown => self.has_snapshot,
        }
    }

    /// Returns the state of `version` of `credential`.
    #[must_use]
    pub fn standing(&self, credential: &str, version: u32) -> Standing {
        let standing = self.versions.get(credential).and_then(|versions| versions.get(&version));
        standing.copied().unwrap_or(Standing::Unknown)
    }

    /// Returns whether the grant, such as `bg-7`, has ended.
    #[must_use]
    pub fn has_ended(&self, grant: &str) -> bool {
        self.ended_grants.contains(grant)
    }

    /// Returns all versions that are revoked or held, in order.
    pub fn revoked(&self) -> impl Iterator<Item = (&str, u32)> {
        self.versions.iter().flat_map(|(credential, versions)| {
            versions
                .iter()
                .filter(|(_, standing)| matches!(standing, Standing::Held | Standing::Revoked))
                .map(move |(&version, _)| (credential.as_str(), version))
        })
    }

    fn apply_snapshot(&mut self, snapshot: &Snapshot) {
        self.complete_up_to = snapshot.revision;
        let (had_snapshot, before) = (self.has_snapshot, std::mem::take(&mut self.versions));
        self.has_snapshot = true;
        for listed in &snapshot.versions {
            // Revocations are permanent, but a restored cluster may have lost one. An earlier snapshot shows
            // a revocation by omitting the version although it lists a newer one.
            let mut known =
                before.get(&listed.credential).into_iter().flat_map(|it| it.range(listed.version..));
            let was_omitted =
                had_snapshot && known.next().is_some_and(|(version, _)| *version > listed.version);
            let was_revoked = was_omitted || self.is_permanently_revoked(&listed.credential, listed.version);
            if was_revoked {
                tracing::warn!(
                    credential = %listed.credential,
                    version = listed.version,
                    "the cluster lists a revoked version as valid, so a restore has lost its revocation: revoke it again"
                );
            }
            let standing = match listed.state.as_str() {
                _ if was_revoked => Standing::Revoked,
                "active" => Standing::Active,
                "tainted" => Standing::Tainted,
                "held" => Standing::Held,
                // A state from a later protocol version counts as revoked, to be safe.
                _ => Standing::Revoked,
            };
            self.store(&listed.credential, listed.version, standing);
        }
        self.remember_ended_aborts(&before);
    }

    /// A version above the active one was aborted or only staged, so it has ended if the snapshot omits it. An active
    /// version that is omitted may instead have been lost by a restore, and still be in use.
    fn remember_ended_aborts(&mut self, before: &BTreeMap<String, BTreeMap<u32, Standing>>) {
        for (credential, known) in before {
            let active = known.iter().rfind(|(_, standing)| **standing == Standing::Active);
            let (Some((active, _)), Some(listed)) = (active, self.versions.get(credential)) else { continue };
            let ended = known.keys().filter(|version| **version > *active && !listed.contains_key(*version));
            self.permanently_revoked.extend(ended.map(|version| (credential.clone(), *version)));
        }
    }

    fn apply(&mut self, event: &Event) {
        self.complete_up_to = event.revision;
        match event.kind() {
            EventKind::CredentialRotated => {
                self.taint_active_versions(&event.credential);
                self.set(event, Standing::Active);
            }
            EventKind::CredentialRestored => {
                self.taint_active_versions(&event.credential);
                self.set_unless_revoked(event, Standing::Active);
            }
            EventKind::HoldLifted => self.set_unless_revoked(event, Standing::Active),
            EventKind::CredentialRevoked if event.reason_code == HOLD => {
                self.set_unless_revoked(event, Standing::Held);
            }
            EventKind::CredentialRevoked => self.set(event, Standing::Revoked),
            EventKind::GrantEnded => {
                self.ended_grants.insert(event.grant.clone());
            }
            EventKind::Unspecified if event.is_staged() => self.set(event, Standing::Tainted),
            // An event kind from a later protocol version revokes the version it names, to be safe.
            EventKind::Unspecified if event.version > 0 => self.set(event, Standing::Revoked),
            EventKind::Unspecified => {}
        }
    }

    fn taint_active_versions(&mut self, credential: &str) {
        let standings = self.versions.get_mut(credential).into_iter().flat_map(BTreeMap::values_mut);
        for standing in standings.filter(|standing| **standing == Standing::Active) {
            *standing = Standing::Tainted;
        }
    }

    fn set(&mut self, event: &Event, standing: Standing) {
        self.store(&event.credential, event.version, standing);
    }

    /// Only a new value makes a revoked number valid again. A restore from a backup file may reuse the number.
    fn set_unless_revoked(&mut self, event: &Event, standing: Standing) {
        if !self.is_permanently_revoked(&event.credential, event.version) {
            self.set(event, standing);
        }
    }

    fn is_permanently_revoked(&self, credential: &str, version: u32) -> bool {
        self.permanently_revoked.contains(&(credential.to_owned(), version))
    }

    fn store(&mut self, credential: &str, version: u32, standing: Standing) {
        self.versions.entry(credential.to_owned()).or_default().insert(version, standing);
        let key = (credential.to_owned(), version);
        if standing == Standing::Revoked {
            self.permanently_revoked.insert(key);
        } else {
            self.permanently_revoked.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::VersionStanding;

    fn event(revision: u64, kind: EventKind, version: u32, reason_code: &str) -> Update {
        Update::Event(Event {
            revision,
            kind: kind.into(),
            credential: "orders-db".into(),
            version,
            reason_code: reason_code.into(),
            ..Event::default()
        })
    }

    #[test]
    fn a_rotation_leaves_the_old_version_honoured_until_it_is_revoked() {
        let mut set = RevocationSet::new();
        set.observe(&event(1, EventKind::CredentialRotated, 1, ""));
        set.observe(&event(2, EventKind::CredentialRotated, 2, ""));
        assert_eq!(set.standing("orders-db", 1), Standing::Tainted);
        assert!(!set.is_revoked("orders-db", 1));
        set.observe(&event(3, EventKind::CredentialRevoked, 1, "superseded"));
        assert!(set.is_revoked("orders-db", 1) && !set.is_revoked("orders-db", 2));
        assert_eq!(set.complete_up_to(), 3);
        assert_eq!(set.revoked().collect::<Vec<_>>(), [("orders-db", 1)]);
    }

    #[test]
    fn a_staged_key_is_accepted_beside_the_current_one() {
        let mut set = RevocationSet::new();
        set.observe(&event(1, EventKind::CredentialRotated, 1, ""));
        let staged = Event {
            revision: 2,
            kind: Event::STAGED_KIND,
            credential: "orders-db".into(),
            version: 2,
            ..Event::default()
        };
        set.observe(&Update::Event(staged));
        assert_eq!(
            [1, 2].map(|version| set.standing("orders-db", version)),
            [Standing::Active, Standing::Tainted]
        );
    }

    #[test]
    fn a_hold_can_be_lifted_and_a_late_repeat_does_not_bring_it_back() {
        let mut set = RevocationSet::new();
        let hold = event(1, EventKind::CredentialRevoked, 1, "hold");
        set.observe(&hold);
        assert_eq!(set.standing("orders-db", 1), Standing::Held);
        set.observe(&event(2, EventKind::HoldLifted, 1, "hold"));
        set.observe(&hold);
        assert!(!set.is_revoked("orders-db", 1));
    }

    #[test]
    fn a_version_missing_from_a_snapshot_counts_as_revoked() {
        let mut set = RevocationSet::new();
        assert!(!set.is_revoked("orders-db", 1), "the feed has not mentioned it");
        let versions =
            vec![VersionStanding { credential: "orders-db".into(), version: 2, state: "active".into() }];
        set.observe(&Update::Snapshot(Snapshot { revision: 9, versions }));
        assert!(set.is_revoked("orders-db", 1) && !set.is_revoked("orders-db", 2));
        assert_eq!(set.complete_up_to(), 9);
    }

    #[test]
    fn a_snapshot_does_not_bring_back_a_revoked_version() {
        let snapshot = |revision, version| {
            let listed = VersionStanding { credential: "orders-db".into(), version, state: "active".into() };
            Update::Snapshot(Snapshot { revision, versions: vec![listed] })
        };
        for revocation in [event(1, EventKind::CredentialRevoked, 1, "key-compromise"), snapshot(1, 2)] {
            let mut set = RevocationSet::new();
            set.observe(&revocation);
            set.observe(&snapshot(9, 1));
            assert!(set.is_revoked("orders-db", 1));
            set.observe(&snapshot(10, 3));
            assert!(!set.is_revoked("orders-db", 3));
        }
    }

    #[test]
    fn a_snapshot_does_not_bring_back_an_aborted_version_but_one_that_was_lost() {
        let snapshot = |revision, version| {
            let listed = VersionStanding { credential: "orders-db".into(), version, state: "active".into() };
            Update::Snapshot(Snapshot { revision, versions: vec![listed] })
        };
        for is_aborted in [true, false] {
            let mut set = RevocationSet::new();
            set.observe(&event(1, EventKind::CredentialRotated, 2, ""));
            if is_aborted {
                set.observe(&event(2, EventKind::CredentialRestored, 1, ""));
            }
            set.observe(&snapshot(9, 1));
            set.observe(&snapshot(10, 2));
            assert_eq!(set.is_revoked("orders-db", 2), is_aborted);
        }
    }

    #[test]
    fn only_a_new_value_makes_a_revoked_number_valid_again() {
        let listed = VersionStanding { credential: "orders-db".into(), version: 1, state: "active".into() };
        let mut set = RevocationSet::new();
        for update in [
            event(1, EventKind::CredentialRevoked, 1, "key-compromise"),
            Update::Snapshot(Snapshot { revision: 2, versions: Vec::new() }),
            Update::Snapshot(Snapshot { revision: 3, versions: vec![listed.clone()] }),
            event(4, EventKind::CredentialRestored, 1, ""),
            event(5, EventKind::CredentialRevoked, 1, "hold"),
            event(6, EventKind::HoldLifted, 1, "hold"),
        ] {
            set.observe(&update);
            assert!(set.is_revoked("orders-db", 1), "after {update:?}");
        }
        set.observe(&event(7, EventKind::CredentialRotated, 1, ""));
        set.observe(&Update::Snapshot(Snapshot { revision: 8, versions: vec![listed] }));
        assert!(!set.is_revoked("orders-db", 1));
    }

    #[test]
    fn heartbeats_move_completeness_but_never_back() {
        let mut set = RevocationSet::new();
        set.observe(&Update::CaughtUp { revision: 5, at_ms: 0 });
        set.observe(&Update::CaughtUp { revision: 4, at_ms: 0 });
        assert_eq!(set.complete_up_to(), 5);
    }

    #[test]
    fn an_abort_taints_the_version_that_it_replaces() {
        let mut set = RevocationSet::new();
        set.observe(&event(1, EventKind::CredentialRotated, 2, ""));
        set.observe(&event(2, EventKind::CredentialRestored, 1, ""));
        assert_eq!([1, 2].map(|it| set.standing("orders-db", it)), [Standing::Active, Standing::Tainted]);
    }
}
