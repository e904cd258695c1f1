//! Invariants of key rings. They are checked against the keys that the instances hold, not against their
//! acknowledgements. A signer signs all the time, also while it is cut off from the cluster.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    State,
    command::Command,
    feed::event::{EventKind, EventSubject},
    name::{ConsumerName, CredentialName},
    resource::{credential::Credential, key_ring::KeyRole},
    time::Time,
};

use super::{Checker, CheckerHistory, Invariant, InvariantResult, ensure};
use crate::trace::lock;

/// A key ring as an instance has read it.
#[derive(Clone, Debug)]
pub(crate) struct RingCopy {
    revision: u64,
    current: Option<u32>,
    keys: BTreeSet<u32>,
}

/// Everything outside the cluster that depends on one key ring.
#[derive(Default)]
pub(super) struct RingUsage {
    instances: BTreeMap<String, InstanceKeys>,
    /// When the last token of each former signing key expires.
    token_expiry: BTreeMap<u32, Time>,
    /// When each key joined the ring. Older copies of the JWKS lack it.
    joined_at: BTreeMap<u32, Time>,
    /// The keys that joined while there was no current key. They do not wait for cached copies of the JWKS.
    emergency_keys: BTreeSet<u32>,
    /// The keys that were revoked or put on hold. Verifiers drop them without waiting for signers.
    revoked_keys: BTreeSet<u32>,
    /// The last waived revision of each consumer.
    waivers: BTreeMap<ConsumerName, u64>,
}

struct InstanceKeys {
    consumer: ConsumerName,
    role: KeyRole,
    ring: RingCopy,
    /// The keys that it has used since it last re-encrypted its data.
    data_keys: BTreeSet<u32>,
}

impl RingCopy {
    pub(crate) fn read(state: &State, name: &CredentialName) -> Option<Self> {
        let credential = state.credentials().get(name)?;
        let keys: BTreeSet<u32> = state.key_ring(credential).iter().map(|version| version.number).collect();
        Some(Self {
            revision: state.revision(),
            current: credential.current.filter(|key| keys.contains(key)),
            keys,
        })
    }
}

impl Checker {
    pub(crate) fn on_ring_installed(
        &self,
        credential: &CredentialName,
        consumer: &ConsumerName,
        instance: &str,
        role: KeyRole,
        ring: RingCopy,
    ) {
        self.0.run_check(|history| {
            let (state, usage) = (&history.reference, history.key_rings.entry(credential.clone()).or_default());
            let policy = state.credentials().get(credential).map(Credential::key_ring_policy).unwrap_or_default();
            let old = usage.instances.remove(instance);
            let old_key = old.as_ref().and_then(|old| usage.signing_key(old));
            usage.token_expiry.extend(old_key.map(|key| (key, state.now().plus(policy.token_lifetime))));
            let mut data_keys = old.map(|old| old.data_keys).unwrap_or_default();
            if policy.encrypts_data {
                data_keys.extend(ring.current);
            }
            let new = InstanceKeys { consumer: consumer.clone(), role, ring, data_keys };
            let switch = old_key.zip(usage.signing_key(&new)).filter(|(old, new)| old != new);
            usage.instances.insert(instance.to_owned(), new);
            usage.check_verifiers(credential, state.now())?;
            if let Some((old, new)) = switch {
                let joined_at = usage.joined_at.get(&new).copied().unwrap_or_default();
                let cached_until = joined_at.plus(policy.jwks_max_age.unwrap_or_default());
                let may_skip_cache = usage.emergency_keys.contains(&new);
                ensure(cached_until <= state.now() || may_skip_cache, Invariant::VerifiersHaveSigningKey, || {
                    format!("{instance} signs with {credential}@{new}, which a cached JWKS lacks until {cached_until}")
                })?;
                history.count_situation(if new > old { "signer-switches-key" } else { "signer-switches-back" });
            }
            Ok(())
        });
    }

    /// Re-encrypts an instance's data with its current key, and returns that key.
    pub(crate) fn on_reencrypted(&self, credential: &CredentialName, instance: &str) -> Option<u32> {
        let mut history = lock(&self.0.history);
        let instance = history.key_rings.get_mut(credential)?.instances.get_mut(instance)?;
        let current = instance.ring.current?;
        instance.data_keys = [current].into();
        history.count_situation("data-reencrypted");
        Some(current)
    }
}

/// Records revocations and waivers, and checks that no key of stored data has ended.
pub(super) fn check_step(
    history: &mut CheckerHistory,
    before: &State,
    after: &State,
    command: &Command,
) -> InvariantResult {
    for credential in after.credentials().values().filter(|row| after.has_key_ring(row)) {
        let name = &credential.name;
        let usage = history.key_rings.entry(name.clone()).or_default();
        if let Command::WaiveReceipt(waiver) = command {
            let waived = usage.waivers.entry(waiver.consumer.clone()).or_default();
            *waived = waiver.revision.max(*waived);
        }
        for version in after.key_ring(credential) {
            usage.joined_at.entry(version.number).or_insert(after.now());
            if credential.current.is_none() {
                usage.emergency_keys.insert(version.number);
            }
        }
        for (instance, keys) in &usage.instances {
            let lost = after
                .versions_of(name)
                .find(|row| keys.data_keys.contains(&row.number) && !row.state.is_live());
            ensure(lost.is_none(), Invariant::DataKeysSurvive, || {
                format!("{instance} has data that needs {lost:?}")
            })?;
        }
    }
    for (_, event) in after.events().range(before.revision() + 1..) {
        let EventSubject::Version { credential, version } = &event.about else { continue };
        let Some(usage) = history.key_rings.get_mut(credential) else { continue };
        if event.revocation.is_some() && event.kind == EventKind::CredentialRevoked {
            usage.revoked_keys.insert(*version);
            history.count_situation("key-revoked");
        } else if event.kind == EventKind::CredentialRevoked {
            history.count_situation("key-dropped");
        }
    }
    Ok(())
}

impl RingUsage {
    fn check_verifiers(&self, credential: &CredentialName, now: Time) -> InvariantResult {
        let signing = self.instances.values().filter_map(|instance| self.signing_key(instance));
        let unexpired = self.token_expiry.iter().filter(|(_, expiry)| **expiry > now);
        let needed = signing
            .map(|key| (key, Invariant::VerifiersHaveSigningKey))
            .chain(unexpired.map(|(key, _)| (*key, Invariant::TokensStayValid)));
        for (key, invariant) in needed.filter(|(key, _)| !self.revoked_keys.contains(key)) {
            for (name, verifier) in self.instances.iter().filter(|(_, instance)| instance.role.verifies()) {
                let is_late =
                    self.emergency_keys.contains(&key) && verifier.ring.keys.iter().all(|held| *held < key);
                ensure(
                    verifier.ring.keys.contains(&key) || self.is_waived(verifier) || is_late,
                    invariant,
                    || format!("{name} lacks {credential}@{key}; it holds {:?}", verifier.ring),
                )?;
            }
        }
        Ok(())
    }

    /// Returns the key that an instance signs with, unless an operator has chosen not to wait for the instance.
    fn signing_key(&self, instance: &InstanceKeys) -> Option<u32> {
        if instance.role.signs() && !self.is_waived(instance) { instance.ring.current } else { None }
    }

    /// A waiver excuses an instance only until it has caught up.
    fn is_waived(&self, instance: &InstanceKeys) -> bool {
        self.waivers.get(&instance.consumer).is_some_and(|revision| instance.ring.revision < *revision)
    }
}
