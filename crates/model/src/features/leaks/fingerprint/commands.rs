//! The leader's commands that create the fingerprint key and backfill older values.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    apply::{Apply, check},
    caps,
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    sealed::{Ciphertext, Fingerprint, SecretLocation},
};

/// Stores the fingerprint key unless there is one, and records the fingerprints of all existing tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddFingerprintKey {
    pub sealed: Ciphertext,
}

/// Attaches fingerprints to values that were sealed before the cluster had a fingerprint key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachFingerprints {
    pub values: Vec<FingerprintedValue>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FingerprintedValue {
    pub location: SecretLocation,
    /// The digest of the ciphertext that was read. The value is skipped if it has changed since.
    pub sealed_digest: [u8; 32],
    pub fingerprints: Vec<Fingerprint>,
}

impl Apply for AddFingerprintKey {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn is_audited(&self) -> bool {
        false
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        if state.fingerprint_key().is_some() {
            return Ok(CommandEffect::Unchanged);
        }
        state.check_data_key_usable(Some(&self.sealed))?;
        state.store_fingerprint_key(self.sealed.clone());
        for name in state.tokens().clone().keys() {
            state.track_token_fingerprints(name, None);
        }
        Ok(CommandEffect::Changed)
    }
}

impl Apply for AttachFingerprints {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        "cluster".to_owned()
    }

    fn detail(&self) -> String {
        format!("{} values", self.values.len())
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check::max_count("values", self.values.len(), caps::MAX_RESEALED_VALUES)?;
        let mut effect = CommandEffect::Unchanged;
        for value in &self.values {
            if state.fingerprint_key().is_some()
                && let Some(stored) = state.sealed_value_at(&value.location)
                && stored.digest() == value.sealed_digest
            {
                state.write_sealed(&value.location, &stored.with_fingerprints(&value.fingerprints));
                effect = CommandEffect::Changed;
            }
        }
        Ok(effect)
    }
}
