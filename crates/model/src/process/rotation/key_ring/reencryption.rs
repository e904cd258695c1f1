//! A key that encrypts stored data is retired only after its consumers have reported that they no longer need it.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    level::Level,
    name::{ConsumerName, CredentialName},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::rotation::{Rotation, RotationStage},
    refusal::{Code, Refusal},
    resource::consumer::Consumer,
};

/// Reports that all of a consumer's data is encrypted with the current key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportReencryption {
    pub credential: CredentialName,
    /// The version that the data is now encrypted with.
    pub version: u32,
    /// `None` is allowed only for a credential without consumers.
    pub consumer: Option<ConsumerName>,
    pub reason: String,
}

impl Apply for ReportReencryption {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        format!("credential/{}", self.credential)
    }

    fn detail(&self) -> String {
        let consumer = self.consumer.as_ref().map(|name| format!(" for consumer {name}")).unwrap_or_default();
        let separator = if self.reason.is_empty() { "" } else { ": " };
        format!("version {}{consumer}{separator}{}", self.version, self.reason)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Credential(&self.credential)]
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        self.check(state)?;
        let rotation =
            state.require_credential(&self.credential)?.rotation.and_then(|id| state.rotations().get(&id));
        let Some(mut rotation) = rotation.filter(|rotation| state.awaits_reencryption(rotation)).cloned()
        else {
            let mut others =
                state.versions_of(&self.credential).filter(|version| version.number != self.version);
            let is_early = rotation.is_some_and(|rotation| rotation.stage != RotationStage::Drain)
                && others.any(|version| state.protects_data(version));
            if is_early {
                return refuse(
                    Code::NotYet,
                    "the key is still changing: re-encrypt when the rotation is in `drain`",
                );
            }
            return Ok(CommandEffect::Unchanged);
        };
        let signer =
            state.awaited_consumers(&rotation).next().map(|signer| format!("consumer `{}`", signer.name));
        if let Some(writer) =
            signer.or_else(|| state.jobs_awaited_by(&rotation).next().map(ToString::to_string))
        {
            let message = format!(
                "{writer} may still encrypt with the old key: re-encrypt and report after it has switched"
            );
            return refuse(Code::NotYet, message);
        }
        // No deadline ends this wait, because data that is written with a destroyed key is lost.
        if let Some((consumer, instance)) = state.find_absent_instance(&rotation) {
            let message = format!(
                "instance `{instance}` is disconnected and may still encrypt with the old key: reconnect it, or stop \
                 it and run `revolve consumer forget {consumer} --reason REASON`, then re-encrypt and report"
            );
            return refuse(Code::NotYet, message);
        }
        if let Some(deadline) = state.unknown_replica_deadline(&rotation) {
            let message = format!(
                "a disconnected or unnamed replica may still encrypt with the old key: re-encrypt and report in {}, \
                 or see `revolve rotation get {}`",
                deadline.since(state.now()),
                rotation.id
            );
            return refuse(Code::NotYet, message);
        }
        let reported = rotation.ring.get_or_insert_default().reencrypted.get_or_insert_default();
        if self.consumer.as_ref().is_some_and(|name| !reported.insert(name.clone())) {
            return Ok(CommandEffect::Unchanged);
        }
        state.add_history_entry(&mut rotation, note!(Reencrypted, self.detail()));
        state.write_rotation(rotation);
        state.check_ring_wait_of(&self.credential);
        Ok(CommandEffect::Changed)
    }
}

impl ReportReencryption {
    fn check(&self, state: &State) -> Result<(), Refusal> {
        check::optional_text("reason", &self.reason)?;
        let (name, credential) = (&self.credential, state.require_credential(&self.credential)?);
        let mut readers = state.key_readers(name);
        if let Some(consumer) = &self.consumer {
            state.require_consumer(consumer)?;
            if !readers.any(|reader| reader.name == *consumer) {
                return refuse(Code::NotSubscribed, format!("consumer `{consumer}` does not read `{name}`"));
            }
        } else if let Some(reader) = readers.next() {
            let message =
                format!("name the consumer that has re-encrypted its data, such as `{}`", reader.name);
            return refuse(Code::InvalidRequest, message);
        }
        if !credential.key_ring_policy().encrypts_data {
            return refuse(
                Code::InvalidRequest,
                format!("credential `{name}` does not set `keyRing.encryptsData`"),
            );
        }
        if credential.current != Some(self.version) {
            let message = format!(
                "version {} of `{name}` is not current: re-encrypt with the current key",
                self.version
            );
            return refuse(Code::Conflict, message);
        }
        Ok(())
    }
}

impl State {
    /// Whether a rotation waits for a report. A credential without consumers needs one too.
    #[must_use]
    pub fn awaits_reencryption(&self, rotation: &Rotation) -> bool {
        (self.drains_encryption_key(rotation)
            && rotation.ring.as_ref().is_some_and(|ring| ring.reencrypted.is_none()))
            || self.awaited_reencryption(rotation).next().is_some()
    }

    /// The consumers that have yet to report. Those that are waived or not required may have data too.
    pub fn awaited_reencryption<'a>(&'a self, rotation: &'a Rotation) -> impl Iterator<Item = &'a Consumer> {
        let ring = if self.drains_encryption_key(rotation) { rotation.ring.as_ref() } else { None };
        ring.into_iter().flat_map(|ring| {
            self.key_readers(&rotation.credential).filter(|consumer| {
                ring.reencrypted.as_ref().is_none_or(|names| !names.contains(&consumer.name))
            })
        })
    }

    /// A signer that fails after it has switched may write with the old key, so the data must be re-encrypted again.
    pub(super) fn discard_outdated_reports(&self, rotation: &mut Rotation) {
        if self.level() < Level::SIXTH {
            return;
        }
        let has_failed_signer = rotation.published_revision.is_some_and(|revision| {
            self.awaited_consumers(rotation).any(|signer| signer.has_failed_instance(revision))
        });
        if has_failed_signer && let Some(ring) = &mut rotation.ring {
            ring.reencrypted = None;
        }
    }

    fn drains_encryption_key(&self, rotation: &Rotation) -> bool {
        rotation.stage == RotationStage::Drain
            && self
                .credentials()
                .get(&rotation.credential)
                .is_some_and(|row| row.key_ring_policy().encrypts_data)
    }

    fn key_readers<'a>(&'a self, name: &'a CredentialName) -> impl Iterator<Item = &'a Consumer> {
        self.subscribers_of(name).filter(|consumer| !consumer.settings.listen_only)
    }
}
