//! Changes of a key ring that only applications know. A revocation and its replacement do not wait for the archive, so a
//! restored cluster learns of them only from an application that holds a newer key, or has dropped an older one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ReplaySummary, losses::SKIPPED_VERSIONS};
use crate::{
    Actor, State,
    apply::Apply,
    level::Level,
    name::{ConsumerName, CredentialName},
    outcome::{CommandEffect, CommandOutcome},
    resource::credential::{Version, VersionState},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportLostKey {
    pub consumer: ConsumerName,
    pub credential: CredentialName,
    pub version: u32,
    /// Whether the application has dropped this older key, instead of holding it.
    pub is_dropped: bool,
}

impl ReportLostKey {
    /// Whether the report describes a change that the restore may have lost, and that the cluster does not know yet.
    #[must_use]
    pub fn is_news(&self, state: &State) -> bool {
        if state.level() < Level::SIXTH {
            return false;
        }
        let (name, number) = (&self.credential, self.version);
        let ring = state.credentials().get(name).filter(|it| state.has_key_ring(it));
        let is_holder =
            state.consumers().get(&self.consumer).zip(ring).is_some_and(|(it, ring)| it.holds_key_ring(ring));
        if !is_holder || !state.may_lack_replacements() {
            return false;
        }
        let restored_at = state.timeline_id();
        let Some(last_restored) = state.versions_of(name).rfind(|it| it.created.0 < restored_at) else {
            return false;
        };
        if self.is_dropped {
            // A key that encrypts data stays, because restored data may need it.
            let is_signing = ring.is_some_and(|ring| !ring.key_ring_policy().encrypts_data);
            let is_older_and_valid =
                |it: &Version| it.state == VersionState::Tainted && it.number < last_restored.number;
            let is_on_hold = state.is_held(name, number);
            return is_signing
                && !is_on_hold
                && state.versions().get(&(name.clone(), number)).is_some_and(is_older_and_valid);
        }
        match state.versions().get(&(name.clone(), number)) {
            // Its number was reserved, but its value was not archived.
            Some(known) => known == last_restored && known.sealed.is_none() && !known.is_destroyed(),
            // A restore skips this many numbers, to leave room for the versions that it has lost.
            None => number > last_restored.number && number - last_restored.number <= SKIPPED_VERSIONS,
        }
    }
}

impl Apply for ReportLostKey {
    const SINCE: Level = Level::SIXTH;

    fn object(&self) -> String {
        format!("credential/{}", self.credential)
    }

    fn detail(&self) -> String {
        let Self { consumer, version, .. } = self;
        if self.is_dropped {
            format!("consumer {consumer} has dropped version {version}, which a restore has brought back")
        } else {
            format!("consumer {consumer} holds version {version}, which a restore has lost")
        }
    }

    /// Treats a lost key like a version that is in the ledger, but whose secret is not in the backup.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        if !self.is_news(state) {
            return Ok(CommandEffect::Unchanged);
        }
        let name = &self.credential;
        if self.is_dropped {
            state.replay_revocation(&(name.clone(), self.version), None);
        } else if !state.require_credential(name)?.key_ring_policy().encrypts_data {
            // The lost key replaced a revoked one, which may be any key from before the restore, so all are revoked.
            // Keys that encrypt data are left for a person to decide.
            let restored_at = state.timeline_id();
            let restored =
                state.versions_of(name).filter(|it| it.created.0 < restored_at && it.number != self.version);
            for number in Vec::from_iter(restored.map(|version| version.number)) {
                state.replay_revocation(&(name.clone(), number), None);
            }
        }
        // This does not activate a dropped key, because that has just been revoked.
        state.replay_activation(&(name.clone(), self.version));
        let mut summary = ReplaySummary::default();
        state.recall_lost_current_version(name);
        state.reconcile_restored_credential(name, &mut summary);
        state.record_losses(&mut summary, &BTreeMap::new());
        state.flush_and_rebuild_derived();
        Ok(CommandEffect::Changed)
    }
}
