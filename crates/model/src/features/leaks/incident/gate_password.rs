//! Leaked values that a gate accepts as a fixed password. Such a value works even if its target refuses it.

use std::collections::BTreeMap;

use super::{Leak, SecretStatus};
use crate::{
    State,
    command::CreateRevocation,
    features::{
        gates::gate_password::{FixedPassword, PasswordStatus},
        leaks::fingerprint::{FingerprintMatch, LeakSubject, ValueStatus},
    },
    feed::event::{ReasonCode, RevocationSubject},
    name::{ConsumerName, CredentialName, RevocationId},
    note::{Note, note},
    resource::{credential::Version, schedule::RotationPolicy},
    sealed::Fingerprint,
    time::Time,
};

impl FixedPassword {
    /// The password's status at its gate, and since when the gate refuses it.
    #[must_use]
    pub const fn secret_status(&self) -> (SecretStatus, Option<Time>) {
        match self.status {
            PasswordStatus::Accepted | PasswordStatus::Unverified(_) => (SecretStatus::Works, None),
            PasswordStatus::Ended { refused: None, .. } => (SecretStatus::Ending, None),
            PasswordStatus::Ended { refused, .. } => (SecretStatus::Refused, refused),
        }
    }
}

impl State {
    /// The fixed passwords by their keyed fingerprints, as a lookup finds them.
    #[must_use]
    pub fn gate_password_matches(&self) -> BTreeMap<Fingerprint, Vec<FingerprintMatch>> {
        let mut matches = BTreeMap::<_, Vec<_>>::new();
        for (_, password) in self.passwords_of_gates() {
            let Some(lookup) = password.lookup else { continue };
            let subject = LeakSubject::GatePassword(password.credential.clone(), lookup);
            let (known, found) = (
                matches.entry(lookup).or_default(),
                FingerprintMatch { subject, status: ValueStatus::Stored },
            );
            if !known.contains(&found) {
                known.push(found);
            }
        }
        matches
    }

    /// The fixed passwords that are the same value as `subject`.
    pub fn gate_passwords_of(&self, subject: &LeakSubject) -> Vec<(&ConsumerName, &FixedPassword)> {
        if self.gate_passwords().is_empty() {
            return Vec::new();
        }
        let values = match subject {
            LeakSubject::GatePassword(_, lookup) => std::slice::from_ref(lookup),
            LeakSubject::Version(..) | LeakSubject::Grant(_) => {
                self.fingerprints().get(subject).map_or(&[][..], |row| &row.values)
            }
            LeakSubject::Token { .. } | LeakSubject::Admin(_) => &[],
        };
        let is_same =
            |password: &FixedPassword| password.lookup.is_some_and(|lookup| values.contains(&lookup));
        self.passwords_of_gates().filter(|(_, password)| is_same(password)).collect()
    }

    /// A listener that may still accept the value of `subject`, preferably one whose password is not revoked yet.
    pub(super) fn open_listener_of(&self, subject: &LeakSubject) -> Option<(&ConsumerName, &FixedPassword)> {
        let open = self
            .gate_passwords_of(subject)
            .into_iter()
            .filter(|(_, password)| password.secret_status().0.is_accepted());
        open.min_by_key(|(_, password)| password.secret_status().0)
    }

    /// A gate whose fixed password may be this adopted version. Older gates report no fingerprint that would show it.
    pub(super) fn gate_that_may_accept(&self, version: &Version) -> Option<&ConsumerName> {
        if !self.keeps_evidence() {
            return None;
        }
        let is_unknown = |(_, password): &(_, &FixedPassword)| {
            password.credential == version.credential
                && password.lookup.is_none()
                && password.secret_status().0 == SecretStatus::Works
        };
        let is_adopted = version.is_adopted();
        if is_adopted { self.passwords_of_gates().find(is_unknown).map(|(gate, _)| gate) } else { None }
    }

    /// Ends the fixed passwords of `credential`. Its logins stay, because a gate does not reveal them.
    pub(super) fn revoke_gate_passwords(
        &mut self,
        leak: &Leak,
        credential: &CredentialName,
        (actor, reason): (&str, &Note),
    ) -> RevocationId {
        let subject =
            match self.leaked_version(&leak.found).filter(|version| version.credential == *credential) {
                Some(version) => RevocationSubject::Version(credential.clone(), version.number),
                None => RevocationSubject::Credential(credential.clone()),
            };
        let (before, id, object) = (self.content_digest(), self.next_revocation_id(), subject.to_string());
        let reason = note!(OnlyGatePasswords, reason);
        let (code, ack_within) = (ReasonCode::KeyCompromise, RotationPolicy::default().ack_within);
        let detail = format!("{}; {id}", reason.frozen_text());
        self.put_revocation(id, actor, &CreateRevocation { subject, code, reason, ack_within }, Vec::new());
        self.audit_system_change(before, "leak.revoke", object, detail);
        id
    }
}
