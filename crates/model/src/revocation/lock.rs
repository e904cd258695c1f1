//! Identity locks. One log entry revokes all access of an identity, which gets no new access until it is unlocked.

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    feed::event::{CreateRevocation, LiftRevocation, ReasonCode, Revocation, RevocationSubject},
    level::Level,
    name::{CredentialName, IdentityName, RevocationId},
    note::note,
    outcome::{CommandEffect, CommandOutcome},
    process::rotation::{RotationCause, RotationOrder},
    refusal::Code,
    resource::schedule::RotationPolicy,
    time::Time,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockIdentity {
    pub name: IdentityName,
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnlockIdentity {
    pub name: IdentityName,
    pub reason: String,
}

impl Apply for LockIdentity {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("identity/{}", self.name)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.name)]
    }

    /// The hold ends the identity's leases and blocks new ones. Its credentials would keep working, so they are revoked too.
    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        state.require_identity(&self.name)?;
        let revocation = |code| CreateRevocation {
            subject: RevocationSubject::Identity(self.name.clone()),
            code,
            reason: self.reason.clone().into(),
            ack_within: RotationPolicy::default().ack_within,
        };
        let hold = state.revoke(actor, &revocation(ReasonCode::Hold), true)?;
        state.record_lock(&self.name, state.now());
        state.revoke_exchanged_consumer_tokens(|token| token.identity.as_ref() == Some(&self.name));
        match state.revoke(actor, &revocation(ReasonCode::PrivilegeWithdrawn), false) {
            Ok(withdrawal) => Ok(merge_revocation_effects(hold, withdrawal)),
            // The identity has no live version to revoke.
            Err(_) => Ok(hold),
        }
    }
}

fn merge_revocation_effects(hold: CommandEffect, withdrawal: CommandEffect) -> CommandEffect {
    if let (CommandEffect::Revoked { id, revisions }, CommandEffect::Revoked { revisions: more, .. }) =
        (&hold, &withdrawal)
    {
        return CommandEffect::Revoked { id: *id, revisions: [revisions.as_slice(), more].concat() };
    }
    hold
}

impl Apply for UnlockIdentity {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("identity/{}", self.name)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        vec![ChangeScope::Identity(&self.name)]
    }

    /// The credentials get new values, because the lock revoked the old ones permanently.
    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        state.require_identity(&self.name)?;
        let holds: Vec<RevocationId> = state.identity_holds(&self.name).map(|hold| hold.id).collect();
        let Some(locked_at) = state.identity_holds(&self.name).map(|hold| hold.at).min() else {
            return refuse(Code::NotLocked, format!("identity `{}` is not locked", self.name));
        };
        for id in holds {
            LiftRevocation { id, reason: self.reason.clone() }.lift(state, actor)?;
        }
        let credentials = state.credentials().values().filter(|credential| credential.identity == self.name);
        let credentials: Vec<CredentialName> =
            credentials.map(|credential| credential.name.clone()).collect();
        for credential in credentials {
            state.rotate_after_unlock(&credential, locked_at);
        }
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// Whether an active hold covers the whole identity.
    #[must_use]
    pub fn is_locked(&self, identity: &IdentityName) -> bool {
        self.identity_holds(identity).next().is_some()
    }

    /// The active holds that cover the whole identity.
    pub(crate) fn identity_holds(&self, identity: &IdentityName) -> impl Iterator<Item = &Revocation> {
        let covers_identity = move |subject: &RevocationSubject| matches!(subject, RevocationSubject::Identity(name) if name == identity);
        self.active_holds().filter(move |hold| covers_identity(&hold.subject))
    }

    /// The credential's identity, if the credential has no live version and the identity's lock prevents a new one.
    pub(crate) fn locked_identity_of(&self, credential: &CredentialName) -> Option<&IdentityName> {
        if self.level() < Level::SECOND {
            return None;
        }
        let has_live_version = self.versions_of(credential).any(|version| version.state.is_live());
        let identity = &self.credentials().get(credential)?.identity;
        (!has_live_version && self.is_locked(identity)).then_some(identity)
    }

    /// Records the locks from below feature level 6. Their only trace is a withdrawal with the time and subject of a hold.
    pub(crate) fn record_earlier_locks(&mut self) {
        for hold in Vec::from_iter(self.active_holds().cloned()) {
            if let RevocationSubject::Identity(identity) = &hold.subject
                && self.revocations().values().any(|it| it.at == hold.at && withdraws_identity(it, identity))
            {
                self.record_lock(identity, hold.at);
            }
        }
    }

    /// Records a lock on the identity's active holds. A repeated lock keeps the time of the first.
    fn record_lock(&mut self, identity: &IdentityName, locked_at: Time) {
        if self.level() < Level::SIXTH {
            return;
        }
        let outdated =
            self.identity_holds(identity).filter(|it| it.locked_at.is_none_or(|at| at > locked_at));
        for hold in Vec::from_iter(outdated.cloned()) {
            self.write_revocation(Revocation { locked_at: Some(locked_at), ..hold });
        }
    }

    /// Replaces what a lock has withdrawn, once the last hold on its identity is lifted.
    pub(super) fn rotate_if_lock_lifted(&mut self, id: RevocationId) {
        let Some(hold) = self.revocations().get(&id).cloned() else { return };
        let (RevocationSubject::Identity(identity), Some(locked_at)) = (&hold.subject, hold.locked_at) else {
            return;
        };
        if self.is_locked(identity) {
            self.record_lock(identity, locked_at);
            return;
        }
        let credentials: Vec<CredentialName> = self.index.credentials_of(identity).cloned().collect();
        for credential in credentials {
            if self.withdrawal_of(&credential).is_some_and(|it| withdraws_identity(it, identity)) {
                self.rotate_after_unlock(&credential, locked_at);
            }
        }
    }

    /// Starts a new version if the lock revoked the last one or cancelled its replacement. A credential that was
    /// withdrawn before the lock stays so.
    fn rotate_after_unlock(&mut self, credential: &CredentialName, locked_at: Time) {
        let rotation = self.credentials().get(credential).and_then(|credential| credential.rotation);
        let revoked_at = if self.level() >= Level::SIXTH {
            // After an abort, the newest version is not the last one that was revoked.
            self.versions_of(credential).filter_map(|it| it.revoked).max()
        } else {
            self.versions_of(credential).next_back().and_then(|it| it.revoked)
        };
        let has_live_version = self.versions_of(credential).any(|version| version.state.is_live());
        if has_live_version
            || !(revoked_at >= Some(locked_at) || self.was_replacement_due(credential, locked_at))
        {
            return;
        }
        match rotation {
            Some(id) => self.change_rotation_order(id, RotationOrder::RevokeFirst, note!(Unlocked)),
            None => {
                let policy = self.rotation_policy_of(credential);
                self.start_next_rotation(credential, RotationCause::Revoked, policy);
            }
        }
    }
}

/// Whether a revocation has the form with which a lock ends the identity's logins.
fn withdraws_identity(revocation: &Revocation, identity: &IdentityName) -> bool {
    revocation.code == ReasonCode::PrivilegeWithdrawn
        && matches!(&revocation.subject, RevocationSubject::Identity(name) if name == identity)
}
