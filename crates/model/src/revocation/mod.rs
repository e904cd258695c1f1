//! Revocation commands. The feed announces a revocation at once; a rotation then enforces it at the target.
//!
//! - A hold is announced but retires no version, and it is the only revocation that can be lifted. Lifting it announces
//!   the live versions that no other hold covers. Until then, it is repeated after each event about one of them.
//! - A final revocation marks the versions as revoked, and starts or reorders a rotation that retires them first. That
//!   rotation goes on to a new version only if the reason code needs one or a live version remains.
//! - A repeat that affects nothing new returns the existing revocation. A first one that affects nothing is refused.
//! - The admin login that Revolve currently uses cannot be revoked, because Revolve needs it to disable other logins.
//! - Revoking an identity also revokes its leases.

pub(crate) mod lock;
mod spared_keys;

use std::collections::BTreeMap;

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    feed::event::{
        CreateRevocation, EventKind, EventSubject, LiftRevocation, ReasonCode, Revocation, RevocationSubject,
    },
    hooks::{self, CoreEvent},
    level::Level,
    mutations::{Mutation, is_mutated},
    name::{CredentialName, RevocationId, RotationId},
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::rotation::{Rotation, RotationCause, RotationEvent, RotationOrder, transition},
    refusal::{Code, Refusal},
    resource::{
        credential::{Credential, Version},
        schedule::RotationPolicy,
    },
    time::Span,
};

impl Apply for CreateRevocation {
    fn level(&self) -> Level {
        if matches!(self.subject, RevocationSubject::Credentials(_)) { Level::SECOND } else { Level::FIRST }
    }

    fn object(&self) -> String {
        self.subject.to_string()
    }

    fn detail(&self) -> String {
        format!("{}: {}", self.code.as_str(), self.reason.frozen_text())
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.scopes_of_subject(&self.subject)
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        state.revoke(actor, self, false)
    }
}

impl Apply for LiftRevocation {
    fn object(&self) -> String {
        format!("revocation/{}", self.id)
    }

    fn detail(&self) -> String {
        self.reason.clone()
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state
            .revocations()
            .get(&self.id)
            .map_or_else(Vec::new, |revocation| state.scopes_of_subject(&revocation.subject))
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let effect = self.lift(state, actor.principal.as_str())?;
        state.rotate_if_lock_lifted(self.id);
        Ok(effect)
    }
}

impl LiftRevocation {
    /// Ends the hold, without replacing what a lock has revoked.
    fn lift(&self, state: &mut State, actor: &str) -> CommandOutcome {
        check::required_text("reason", &self.reason, Code::TextRequired)?;
        let Some(revocation) = state.revocations().get(&self.id).cloned() else {
            return refuse(Code::UnknownRevocation, format!("there is no revocation {}", self.id));
        };
        if revocation.code != ReasonCode::Hold {
            let message = format!("{} was stated as `{}`, which is final", self.id, revocation.code.as_str());
            return refuse(Code::NotAHold, message);
        }
        if revocation.lifted.is_some() {
            return refuse(Code::AlreadyLifted, format!("{} was lifted already", self.id));
        }
        let now = state.now();
        state.lift_hold(self.id, now, actor);
        let first_event = revocation.revisions.first().and_then(|first| state.events().get(first));
        let ack_within =
            first_event.map_or(RotationPolicy::default().ack_within, |event| event.deadline.since(event.at));
        // Announce the versions that are live now: the hold also covered those that were created while it was in force.
        let held_versions = state.live_versions(&revocation.subject).unwrap_or_default();
        let mut revisions = Vec::new();
        for (credential, number) in
            held_versions.iter().flat_map(|(name, numbers)| numbers.iter().map(move |n| (name, *n)))
        {
            if state.is_held(credential, number) {
                continue;
            }
            let about = EventSubject::Version { credential: credential.clone(), version: number };
            revisions.extend(state.append_event(
                EventKind::HoldLifted,
                about,
                ReasonCode::Hold,
                Some(self.id),
                ack_within,
            ));
        }
        for (credential, numbers) in &held_versions {
            state.resume_rotation_after_hold(credential, numbers);
            state.start_postponed_reissue(credential);
        }
        Ok(CommandEffect::Revoked { id: self.id, revisions })
    }
}

impl CreateRevocation {
    fn check_fields(&self) -> Result<(), Refusal> {
        check::required_text("reason", &self.reason.frozen_text(), Code::TextRequired)?;
        check::span_in_range("ackWithin", self.ack_within, Span::seconds(1), caps::ACK_WITHIN_MAX)?;
        if self.code == ReasonCode::BreakGlassEnded {
            return refuse(Code::OutOfRange, "`break-glass-ended` is stated by the system alone");
        }
        if let RevocationSubject::Credentials(names) = &self.subject {
            check::max_count("credentials", names.len(), caps::MAX_LIST_ENTRIES)?;
        }
        Ok(())
    }
}

impl State {
    /// Records and enforces a revocation. With `record_if_empty`, records it even if nothing is live.
    pub(super) fn revoke(
        &mut self,
        actor: &str,
        command: &CreateRevocation,
        record_if_empty: bool,
    ) -> CommandOutcome {
        command.check_fields()?;
        if let RevocationSubject::Grant(id) = command.subject {
            return self.revoke_grant(id, actor, command);
        }
        let mut versions = self.live_versions(&command.subject)?;
        let spared = self.spare_encryption_keys(command, &mut versions)?;
        let obsolete = self.obsolete_replacements(&command.subject, command.code);
        let mut inherited = self.inherited_users_revoked_by(command);
        self.check_own_login_not_revoked(&versions)?;
        inherited.retain(|(name, _)| {
            !self.credentials().get(name).is_some_and(Credential::is_admin_of_own_target)
        });
        let is_hold = command.code == ReasonCode::Hold;
        let existing = self.revocation_in_force(&command.subject, is_hold).cloned();
        // An earlier revocation of the whole credential has already disabled its inherited users.
        inherited.retain(|(name, _)| versions.contains_key(name) || !self.was_revoked_entirely(name));
        for (name, users) in &inherited {
            versions.entry(name.clone()).or_insert_with(|| self.add_inherited_versions(name, users));
        }
        // Revoking an identity also ends its leases, even if it has no credential of its own. Only a hold blocks new ones.
        let (leases, may_lease) = if let RevocationSubject::Identity(name) = &command.subject {
            (self.leases_of(name), self.has_lease_template(name))
        } else {
            (Vec::new(), false)
        };

        let is_repeat = existing.as_ref().is_some_and(|revocation| revocation.code == command.code);
        let ends_other_access = !leases.is_empty()
            || (may_lease && existing.is_none())
            || hooks::revokes_other_access(self, command, is_repeat);
        let must_record = record_if_empty && existing.is_none();
        let nothing_new = versions.is_empty() && obsolete.is_empty() && !ends_other_access && !must_record;
        if nothing_new && !record_if_empty {
            self.check_nothing_lost(&command.subject)?;
        }
        let announced = match existing {
            // A hold that is in force already covers every version of its subject.
            Some(existing) if nothing_new || (is_hold && leases.is_empty()) => {
                return Ok(CommandEffect::Revoked { id: existing.id, revisions: existing.revisions });
            }
            None if nothing_new => {
                let message = note!(NothingHonoured, command.subject);
                return refuse(Code::NothingToRevoke, message);
            }
            Some(existing) if versions.is_empty() => existing.revisions,
            Some(_) | None => Vec::new(),
        };
        let (id, revisions) = self.record_revocation(actor, command, &versions, announced);
        for (credential, numbers) in versions {
            if is_hold {
                self.suspend_rotation_for_hold(&credential);
            } else {
                self.retire_now(&credential, numbers, command.code);
            }
        }
        spared.iter().for_each(|name| self.replace_spared_key(name, id, command.code));
        for (credential, users) in inherited {
            self.queue_inherited_users(&credential, users);
        }
        for rotation in obsolete {
            let note = note!(ReplacementCancelled);
            self.change_rotation_order(rotation, RotationOrder::RevokeOnly, note);
        }
        if let RevocationSubject::Identity(name) = &command.subject {
            hooks::announce(self, CoreEvent::IdentityRevoked { identity: name, leases });
        }
        Ok(CommandEffect::Revoked { id, revisions })
    }

    /// The newest hold, or the newest final revocation, of `subject` that has not been lifted.
    fn revocation_in_force(&self, subject: &RevocationSubject, is_hold: bool) -> Option<&Revocation> {
        self.revocations().values().rev().find(|revocation| {
            revocation.subject == *subject
                && revocation.lifted.is_none()
                && (revocation.code == ReasonCode::Hold) == is_hold
        })
    }

    /// Refuses to revoke Revolve's own admin login. Revolve needs it to disable other logins, and could not replace it.
    fn check_own_login_not_revoked(
        &self,
        versions: &BTreeMap<CredentialName, Vec<u32>>,
    ) -> Result<(), Refusal> {
        let is_in_use = |(name, numbers): &(&CredentialName, &Vec<u32>)| {
            let admin_login =
                self.credentials().get(*name).filter(|credential| credential.is_admin_of_own_target());
            admin_login
                .is_some_and(|credential| numbers.iter().any(|number| Some(*number) >= credential.current))
        };
        let Some(name) = versions.iter().find(is_in_use).map(|(name, _)| name.clone()) else { return Ok(()) };
        refuse(Code::InUse, note!(WouldLockRevolveOut, name))
    }

    /// Writes the revocation and its events, and marks the versions as revoked unless it is a hold. `announced` lists
    /// the events that already announce it.
    fn record_revocation(
        &mut self,
        actor: &str,
        command: &CreateRevocation,
        versions: &BTreeMap<CredentialName, Vec<u32>>,
        announced: Vec<u64>,
    ) -> (RevocationId, Vec<u64>) {
        let id = self.next_revocation_id();
        let mut revisions = announced;
        for (credential, numbers) in versions {
            for number in numbers {
                let about = EventSubject::Version { credential: credential.clone(), version: *number };
                let revision = self.append_event(
                    EventKind::CredentialRevoked,
                    about,
                    command.code,
                    Some(id),
                    command.ack_within,
                );
                revisions.extend(revision);
                if command.code == ReasonCode::Hold {
                    continue;
                }
                self.mark_version_revoked(&(credential.clone(), *number), revision);
            }
        }
        self.put_revocation(id, actor, command, revisions.clone());
        (id, revisions)
    }

    /// Makes sure that a rotation removes `numbers` at the target before anything else.
    fn retire_now(&mut self, credential: &CredentialName, numbers: Vec<u32>, code: ReasonCode) {
        let Some(stored) = self.credentials().get(credential).cloned() else { return };
        if stored.current.is_some_and(|current| numbers.contains(&current)) {
            self.set_current_version(credential, None);
        }
        let has_live_version = self.versions_of(credential).any(|version| version.state.is_live());
        let order = if code.needs_replacement() || has_live_version {
            RotationOrder::RevokeFirst
        } else {
            RotationOrder::RevokeOnly
        };
        match stored.rotation {
            Some(_) if is_mutated(Mutation::RevokedPromoted) => {}
            Some(id) => self.reorder_for_revocation(id, order, numbers),
            None => {
                let policy = self.rotation_policy_of(credential);
                let id = self.start_rotation(credential, RotationCause::Revoked, order, policy);
                let Some(mut rotation) = self.rotations().get(&id).cloned() else { return };
                rotation.retiring = numbers;
                self.write_rotation(rotation);
            }
        }
    }

    /// The running rotations that would replace a revoked version, although `code` asks for no replacement.
    pub(crate) fn obsolete_replacements(
        &self,
        subject: &RevocationSubject,
        code: ReasonCode,
    ) -> Vec<RotationId> {
        if code == ReasonCode::Hold || code.needs_replacement() {
            return Vec::new();
        }
        let obsolete_rotation_of = |credential: &Credential| {
            let rotation = self.rotations().get(&credential.rotation?)?;
            let has_live_version = self.versions_of(&credential.name).any(|version| version.state.is_live());
            let creates_login =
                rotation.order == RotationOrder::RevokeFirst || self.has_yet_to_prepare_login(rotation);
            (creates_login && !has_live_version).then_some(rotation.id)
        };
        match subject {
            RevocationSubject::Credential(name) => {
                self.credentials().get(name).and_then(obsolete_rotation_of).into_iter().collect()
            }
            RevocationSubject::Identity(name) => self
                .credentials()
                .values()
                .filter(|credential| &credential.identity == name)
                .filter_map(obsolete_rotation_of)
                .collect(),
            RevocationSubject::Credentials(names) => names
                .iter()
                .filter_map(|name| self.credentials().get(name).and_then(obsolete_rotation_of))
                .collect(),
            RevocationSubject::Version(..) | RevocationSubject::Grant(_) => Vec::new(),
        }
    }

    /// Whether an ordinary rotation of a login has yet to create its version. Only level 6 and later cancel such a rotation.
    fn has_yet_to_prepare_login(&self, rotation: &Rotation) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        rotation.order == RotationOrder::OverlapFirst && rotation.ring.is_none() && rotation.to.is_none()
    }

    /// Changes a rotation's order. It still retires the old versions, and `order` decides whether a new one follows.
    pub(super) fn change_rotation_order(&mut self, id: RotationId, order: RotationOrder, note: Note) {
        let Some(mut rotation) = self.rotations().get(&id).cloned() else { return };
        let Ok((stage, completed_stages)) =
            transition(rotation.stage, RotationEvent::Reordered, order, rotation.completed_stages)
        else {
            return;
        };
        self.add_history_entry(&mut rotation, note);
        if stage != rotation.stage {
            rotation.progress.cancel_attempt();
        }
        (rotation.order, rotation.completed_stages) = (order, completed_stages);
        self.enter_rotation_stage(rotation, stage);
    }

    pub(crate) fn rotation_policy_of(&self, credential: &CredentialName) -> RotationPolicy {
        self.index
            .schedule_of(credential)
            .and_then(|name| self.schedules().get(name))
            .map_or_else(RotationPolicy::default, |schedule| schedule.policy.clone())
    }

    pub(crate) fn live_versions(
        &self,
        subject: &RevocationSubject,
    ) -> Result<BTreeMap<CredentialName, Vec<u32>>, Refusal> {
        let live = |credential: &CredentialName| -> Vec<u32> {
            self.versions_of(credential)
                .filter(|version| version.state.is_live())
                .map(|version| version.number)
                .collect()
        };
        let mut found = BTreeMap::new();
        match subject {
            RevocationSubject::Credential(name) => {
                self.require_credential(name)?;
                found.insert(name.clone(), live(name));
            }
            RevocationSubject::Version(name, number) => {
                self.require_credential(name)?;
                let version: &Version = self.require_version(name, *number)?;
                found.insert(name.clone(), version.state.is_live().then_some(*number).into_iter().collect());
            }
            RevocationSubject::Identity(name) => {
                self.require_identity(name)?;
                for stored in self.credentials().values().filter(|credential| &credential.identity == name) {
                    found.insert(stored.name.clone(), live(&stored.name));
                }
            }
            RevocationSubject::Credentials(names) => {
                for name in names {
                    self.require_credential(name)?;
                    found.insert(name.clone(), live(name));
                }
            }
            RevocationSubject::Grant(_) => {}
        }
        found.retain(|_, numbers| !numbers.is_empty());
        Ok(found)
    }
}
