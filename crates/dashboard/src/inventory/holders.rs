//! Works out which version of a credential each application, instance and store holds.
//!
//! Revolve cannot look inside an application. It therefore assumes that the application holds the version of the newest
//! announcement that it has enforced. That counts as confirmed only if the rotation has recorded the acknowledgement.

use std::collections::BTreeMap;

use document::{Tone, instance::instance_conditions, kind::Kind};
use model::{
    State, caps,
    feed::event::{EventKind, EventSubject},
    feed::instance::RunningInstance,
    feed::rollout::HaltCause,
    process::rotation::{Rotation, RotationStage},
    resource::{
        consumer::Consumer,
        credential::{Credential, SecretPlacement},
    },
    time::Time,
};

pub(super) struct VersionHolder<'a> {
    pub(super) kind: Kind,
    pub(super) name: &'a str,
    /// Its instances, its job, or the path in its store.
    pub(super) parts: Vec<&'a str>,
    pub(super) status: HolderStatus,
}

#[derive(PartialEq)]
pub(super) struct HolderStatus {
    /// `None` if it is not known.
    pub(super) version: Option<u32>,
    pub(super) tone: Tone,
    pub(super) note: String,
    pub(super) confirmed_at: Option<Time>,
}

impl HolderStatus {
    fn new(version: Option<u32>, tone: Tone, note: impl Into<String>) -> Self {
        Self { version, tone, note: note.into(), confirmed_at: None }
    }
}

struct HolderSearch<'a> {
    state: &'a State,
    credential: &'a Credential,
    rotations: &'a [&'a Rotation],
    /// The version that each event announced, by its revision.
    announcements: BTreeMap<u64, u32>,
    /// The consumer and name of each instance that halts the current rotation.
    failed_instances: Vec<(&'a str, &'a str)>,
    /// The consumers that have yet to add or drop a key of the ring.
    awaited_verifiers: Vec<&'a str>,
}

/// Returns the holders with problems first. `rotations` are those of the credential.
pub(super) fn find_holders<'a>(
    state: &'a State,
    credential: &'a Credential,
    rotations: &'a [&'a Rotation],
    now: Time,
) -> Vec<VersionHolder<'a>> {
    let open = credential.rotation.and_then(|id| state.rotations().get(&id));
    let halting = open.into_iter().flat_map(|rotation| state.halting_instances(rotation, now));
    let failed_instances = halting
        .filter(|it| {
            !matches!(
                it.cause,
                HaltCause::Gone(_)
                    | HaltCause::Disconnected
                    | HaltCause::Unseen
                    | HaltCause::NewLoginFailed(_)
            )
        })
        .map(|instance| (instance.consumer.name.as_str(), instance.name))
        .collect();
    let announcements = find_announcements(state, credential, rotations);
    let ring_change =
        open.filter(|rotation| rotation.ring.is_some() && rotation.stage != RotationStage::Drain);
    let awaited = ring_change.into_iter().flat_map(|rotation| state.awaited_consumers(rotation));
    let awaited_verifiers = awaited.map(|consumer| consumer.name.as_str()).collect();
    let search =
        HolderSearch { state, credential, rotations, announcements, failed_instances, awaited_verifiers };
    let consumers = state.consumers().values().filter(|consumer| {
        !consumer.settings.listen_only
            && consumer.subscription.covers_credential(&credential.name, &credential.target)
    });
    let mut holders: Vec<_> = consumers.flat_map(|consumer| search.group_instances(consumer, now)).collect();
    holders.extend(state.jobs_of(&credential.name).map(|job| VersionHolder {
        kind: Kind::Consumer,
        name: job.consumer.as_str(),
        parts: vec![job.name.as_str()],
        status: HolderStatus::new(Some(job.version), Tone::Plain, "this job holds it"),
    }));
    holders.extend(credential.stores.iter().map(|placement| VersionHolder {
        kind: Kind::Store,
        name: placement.store.as_str(),
        parts: vec![placement.path.as_str()],
        status: store_status(state, credential, open, has_received(placement, credential.current, rotations)),
    }));
    holders.sort_by_key(|holder| (holder.status.tone != Tone::Bad, holder.status.tone != Tone::Warn));
    holders
}

fn find_announcements(state: &State, credential: &Credential, rotations: &[&Rotation]) -> BTreeMap<u64, u32> {
    // Old events are pruned, so the rotations are read too. An aborted one does not say which version it announced last.
    let rotations = rotations.iter().filter(|rotation| rotation.stage != RotationStage::Aborted);
    let mut found: BTreeMap<_, _> = rotations.filter_map(|row| row.published_revision.zip(row.to)).collect();
    for event in state.events().values() {
        if let EventSubject::Version { credential: name, version } = &event.about
            && *name == credential.name
            && matches!(event.kind, EventKind::CredentialRotated | EventKind::CredentialRestored)
        {
            found.insert(event.revision, *version);
        }
    }
    found
}

/// Whether a rotation has recorded that it wrote `version` to the placement. `None` stands for any version.
fn has_received(placement: &SecretPlacement, version: Option<u32>, rotations: &[&Rotation]) -> bool {
    let mut rotations = rotations.iter().filter(|rotation| version.is_none() || rotation.to == version);
    rotations.any(|rotation| rotation.has_published_to(placement))
}

fn store_status(
    state: &State,
    credential: &Credential,
    open: Option<&Rotation>,
    is_written: bool,
) -> HolderStatus {
    // The stores switch to the new version between `Verify` and the end of `Publish`, and back during a rollback.
    let is_changing = open.map(|rotation| rotation.completed_stages).is_some_and(|done| {
        done.contains(RotationStage::Verify)
            && (!done.contains(RotationStage::Publish) || done.contains(RotationStage::Rollback))
    });
    let check =
        credential.current.and_then(|number| state.login_checks().get(&(credential.name.clone(), number)));
    match check.filter(|check| !check.stores.is_empty()) {
        _ if is_changing => HolderStatus::new(None, Tone::Warn, "its update has not finished"),
        Some(check) => HolderStatus::new(
            None,
            Tone::Bad,
            format!("the last check of the stores found: {}", check.stores),
        ),
        None if !is_written => {
            HolderStatus::new(None, Tone::Plain, "no write of the current version is on record")
        }
        None if credential.current.is_none() => {
            HolderStatus::new(None, Tone::Warn, "may still hold a revoked version")
        }
        None => HolderStatus::new(credential.current, Tone::Plain, "Revolve has written this version there"),
    }
}

impl<'a> HolderSearch<'a> {
    /// Returns one holder for each group of the consumer's instances that have the same status.
    fn group_instances(&self, consumer: &'a Consumer, now: Time) -> Vec<VersionHolder<'a>> {
        let follows = |name: &&str| {
            let instance = self.state.instances().get(&(consumer.name.clone(), (*name).to_owned()));
            instance.is_none_or(|row| row.follows(&self.credential.name))
        };
        let holder = |parts, status| VersionHolder {
            kind: Kind::Consumer,
            name: consumer.name.as_str(),
            parts,
            status,
        };
        let mut groups: Vec<VersionHolder<'a>> = Vec::new();
        let conditions = instance_conditions(self.state, consumer, now);
        for instance in self.state.running_instances(&consumer.name).filter(follows) {
            let mut status = self.status(consumer, instance);
            let condition = conditions.iter().find(|condition| condition.name == instance);
            let has_missed_reports = |row: &RunningInstance| {
                // The last report was `INSTANCE_TTL` before `expires`.
                row.expires.plus(caps::INSTANCE_GONE_AFTER) <= now.plus(caps::INSTANCE_TTL)
            };
            if condition.is_some_and(|it| it.tone == Tone::Bad) && status.tone != Tone::Bad {
                status = HolderStatus::new(status.version, Tone::Bad, "is down");
            } else if condition.is_some_and(|it| it.tone == Tone::Warn || has_missed_reports(it.row)) {
                status.note.insert_str(0, "appears to be disconnected, and ");
                if status.tone != Tone::Bad {
                    status.tone = Tone::Warn;
                }
            }
            match groups.iter_mut().find(|group| group.status == status) {
                Some(group) => group.parts.push(instance),
                None => groups.push(holder(vec![instance], status)),
            }
        }
        let crashed = conditions.iter().filter(|it| it.tone == Tone::Bad && it.row.status.has_exited());
        let crashed: Vec<&str> = crashed.map(|it| it.name).filter(follows).collect();
        if !crashed.is_empty() {
            groups.push(holder(crashed, HolderStatus::new(None, Tone::Bad, "has crashed")));
        }
        let newest = self.announcements.keys().next_back();
        let missing = newest.map_or(0, |revision| self.state.awaited_instances(consumer, *revision).missing);
        if groups.is_empty() {
            groups.push(holder(Vec::new(), self.status(consumer, "")));
        } else if missing > 0 && conditions.len() < consumer.instances as usize {
            let note = format!("lacks {missing} of the instances that it declares");
            groups.push(holder(Vec::new(), HolderStatus::new(None, Tone::Warn, note)));
        }
        groups
    }

    /// An empty `instance` stands for a consumer that has no running instance.
    fn status(&self, consumer: &Consumer, instance: &str) -> HolderStatus {
        if self.state.has_never_connected(consumer) {
            return HolderStatus::new(None, Tone::Warn, "has never connected");
        }
        let Some(current) = self.credential.current else {
            return HolderStatus::new(None, Tone::Warn, "has no current version to read");
        };
        if self.state.is_held(&self.credential.name, current) {
            return HolderStatus::new(None, Tone::Warn, "cannot read the secret while it is on hold");
        }
        if self.awaited_verifiers.contains(&consumer.name.as_str()) {
            return HolderStatus::new(Some(current), Tone::Warn, "has not confirmed the changed key ring");
        }
        let Some((&revision, &newest)) = self.announcements.range(consumer.since + 1..).next_back() else {
            return HolderStatus::new(Some(current), Tone::Plain, "has not had to switch yet");
        };
        let has_own_receipt =
            |revision| consumer.instance_enforced.get(instance).is_some_and(|set| set.contains(revision));
        let is_done = |revision| consumer.enforced.contains(revision) || has_own_receipt(revision);
        if self.failed_instances.contains(&(consumer.name.as_str(), instance))
            || instance.is_empty() && consumer.failed.contains_key(&revision)
        {
            return HolderStatus::new(None, Tone::Bad, format!("failed to switch to v{newest}"));
        }
        if !is_done(revision) {
            let last_done = self.announcements.iter().rfind(|(revision, _)| is_done(**revision));
            let version =
                last_done.map(|(_, version)| *version).or_else(|| self.version_before_announcements());
            return HolderStatus::new(
                version,
                Tone::Warn,
                format!("has not confirmed the switch to v{newest}"),
            );
        }
        let rotation = self.rotations.iter().find(|rotation| rotation.published_revision == Some(revision));
        match rotation
            .and_then(|rotation| rotation.acknowledgements().find(|(name, ..)| **name == consumer.name))
        {
            Some((_, basis, _)) if basis.is_weak() => {
                let is_seen_in_use = rotation.is_some_and(|it| it.is_new_login_seen() == Some(true));
                let note = if is_seen_in_use {
                    "reported the switch"
                } else {
                    "reported the switch without testing it"
                };
                HolderStatus::new(Some(newest), Tone::Plain, note)
            }
            Some((.., at)) => HolderStatus {
                confirmed_at: Some(at),
                ..HolderStatus::new(Some(newest), Tone::Good, "confirmed the switch")
            },
            None if has_own_receipt(revision) => {
                HolderStatus::new(Some(newest), Tone::Plain, "reported the switch")
            }
            None => HolderStatus::new(Some(newest), Tone::Plain, "has acknowledged every change"),
        }
    }

    /// Returns the version that the oldest known announcement replaced.
    fn version_before_announcements(&self) -> Option<u32> {
        let first = self.announcements.values().next().copied();
        // An abort in progress swaps `from` and `to`, so the higher number is the new version.
        let rotation = self.rotations.iter().find(|row| row.to.is_some() && row.from.max(row.to) == first)?;
        rotation.from.min(rotation.to)
    }
}
