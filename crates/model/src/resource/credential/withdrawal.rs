//! A credential is withdrawn when a revocation that creates no replacement has left it without a live version. From
//! feature level 6 on, only a person's request gives it a new one.
//!
//! There is no separate flag: the revocation itself is the record. It is in the ledger, no declaration changes it, and
//! earlier releases wrote it too. It is not pruned while the credential is withdrawn.

use crate::{
    State,
    feed::event::{ReasonCode, Revocation, RevocationSubject},
    level::Level,
    name::CredentialName,
    process::rotation::RotationOrder,
    time::Time,
};

impl State {
    /// Whether the credential is withdrawn, and no rotation is about to give it a new version.
    #[must_use]
    pub fn is_withdrawn(&self, name: &CredentialName) -> bool {
        let open = self.credentials().get(name).and_then(|row| self.rotations().get(&row.rotation?));
        open.is_none_or(|rotation| rotation.order == RotationOrder::RevokeOnly)
            && self.withdrawal_of(name).is_some()
    }

    /// The revocation that has withdrawn the credential.
    pub(crate) fn withdrawal_of(&self, name: &CredentialName) -> Option<&Revocation> {
        self.last_revocation_of(name, |it| self.is_withdrawal_reason(it.code))
    }

    /// Whether a revocation before `time` has left the credential without a live version, and asked for a new one.
    pub(crate) fn was_replacement_due(&self, name: &CredentialName, time: Time) -> bool {
        self.level() >= Level::SIXTH
            && self.last_revocation_of(name, |it| it.at < time && it.code.needs_replacement()).is_some()
            && self
                .last_revocation_of(name, |it| it.at < time && self.is_withdrawal_reason(it.code))
                .is_none()
    }

    /// The newest of the selected revocations that covers the last version of a credential that has no live one.
    fn last_revocation_of(
        &self,
        name: &CredentialName,
        is_selected: impl Fn(&Revocation) -> bool,
    ) -> Option<&Revocation> {
        let credential = self.credentials().get(name)?;
        if self.versions_of(name).rev().any(|version| version.state.is_live()) {
            return None;
        }
        // A candidate that was rolled back before any consumer knew it does not count.
        let last_ended =
            self.versions_of(name).max_by_key(|it| (it.revoked_revision.is_some(), it.revoked))?;
        let covers_last = |revocation: &Revocation| {
            let is_later = revocation.at >= last_ended.created;
            match &revocation.subject {
                RevocationSubject::Version(other, number) => other == name && *number == last_ended.number,
                RevocationSubject::Credential(other) => is_later && other == name,
                RevocationSubject::Credentials(names) => is_later && names.contains(name),
                RevocationSubject::Identity(identity) => is_later && *identity == credential.identity,
                RevocationSubject::Grant(_) => false,
            }
        };
        let last = self.revocations().values().rfind(|it| is_selected(it) && covers_last(it))?;
        // If a later restore has lost a version, someone created one after the revocation, which ended the withdrawal.
        self.lost().get(name).is_none_or(|lost| lost.since < last.at).then_some(last)
    }

    /// The credentials whose open rotation would undo `revocation`. Cancelling such a rotation changes no version, so
    /// the revocation is its only trace in the ledger.
    pub(crate) fn credentials_replaced_despite(&self, revocation: &Revocation) -> Vec<CredentialName> {
        if !self.is_withdrawal_reason(revocation.code) {
            return Vec::new();
        }
        let obsolete = self.obsolete_replacements(&revocation.subject, revocation.code);
        obsolete.iter().filter_map(|id| self.rotations().get(id)).map(|it| it.credential.clone()).collect()
    }

    pub(crate) fn is_withdrawal_reason(&self, code: ReasonCode) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        code != ReasonCode::Hold && !code.needs_replacement()
    }
}
