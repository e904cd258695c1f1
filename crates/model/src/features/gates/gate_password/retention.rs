//! The revocations that the fixed passwords of gates keep from being pruned.

use std::collections::BTreeSet;

use super::PasswordStatus;
use crate::{State, feed::event::Revocation, name::RevocationId, process::attempt::PlaceStatus};

impl State {
    /// Returns a test for the revocations that a password refers to, or that a gate has not confirmed.
    pub(crate) fn revocations_needed_by_gates(&self) -> impl Fn(&Revocation) -> bool {
        let passwords = self.gate_passwords().values().flat_map(|row| &row.passwords);
        let named_by_passwords: BTreeSet<RevocationId> = passwords
            .filter_map(|password| match password.status {
                PasswordStatus::Accepted => None,
                PasswordStatus::Unverified(id) | PasswordStatus::Ended { by: id, .. } => Some(id),
            })
            .collect();
        move |revocation| {
            named_by_passwords.contains(&revocation.id)
                || self.password_evidence(revocation).iter().any(|gate| gate.status != PlaceStatus::Refused)
        }
    }
}
