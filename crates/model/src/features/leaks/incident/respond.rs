//! Carries out the response to each open incident after every accepted command, and records its timeline.
//!
//! - Nothing is done for the action `alert`, for a secret that is not known to work, or after a refused revocation.
//! - The action `revoke` revokes at once. `replace-first` rotates regardless of windows and freezes, and revokes when
//!   the leaked version is unused or the deadline has passed. Tokens and grants are revoked at once under either
//!   action.
//! - A version is not revoked while Revolve needs it to log in to its target, or while it protects data.
//! - Only a person can replace a gate's fixed password, so `replace-first` waits for its deadline there.
//! - An incident closes when the secret is no longer accepted and the required consumers have its replacement, if one
//!   follows. If the secret's status is unknown and it was not retired manually, a finding remains.

use super::{Leak, SecretStatus};
use crate::{
    State,
    command::{Command, CreateRevocation, RevokeToken},
    features::leaks::fingerprint::LeakSubject,
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    hooks::{self, FeatureTimer},
    ledger::LedgerFact,
    level::Level,
    name::{ConsumerName, CredentialName, LeakId},
    note::{Note, note},
    outcome::CommandEffect,
    process::rotation::{Rotation, RotationCause},
    resource::{
        consumer::Consumer,
        credential::{Credential, LeakAction, VersionState},
        schedule::RotationPolicy,
    },
    state::Timer,
};

impl State {
    /// Runs after every accepted command, so an incident follows its secret no matter which command changed it.
    pub(crate) fn advance_leaks(&mut self) {
        for id in self.index.features.open_leaks().clone() {
            self.record_replacement(id);
            self.record_switch(id);
            self.respond_to_leak(id);
            self.record_leak_end(id);
        }
    }

    pub(crate) fn has_open_leak(&self, credential: &CredentialName, version: u32) -> bool {
        let mut open = self.index.features.open_leaks().iter().filter_map(|id| self.incidents().get(id));
        open.any(|leak| leak.found.subject == LeakSubject::Version(credential.clone(), version))
    }

    pub(crate) fn pass_leak_deadline(&mut self, id: LeakId) {
        self.update_leak(id, |leak| leak.is_past_deadline = true);
    }

    fn respond_to_leak(&mut self, id: LeakId) {
        let Some(leak) = self.incidents().get(&id) else { return };
        if leak.action == LeakAction::Alert
            || leak.refusal.is_some()
            || self.secret_status(&leak.found, self.now()).0 != SecretStatus::Works
        {
            return;
        }
        if let Some(credential) = self.credential_open_only_at_gates(leak).cloned() {
            // Only a person can replace a fixed password, so `replace-first` waits for its deadline.
            if leak.action == LeakAction::Revoke || leak.is_past_deadline {
                let (leak, (actor, reason)) = (leak.clone(), actor_and_reason(leak));
                let revocation = self.revoke_gate_passwords(&leak, &credential, (&actor, &reason));
                self.update_leak(id, |leak| leak.revocation = leak.revocation.or(Some(revocation)));
            }
        } else if self.is_leak_revocation_due(leak) {
            self.revoke_leaked_secret(&leak.clone());
        } else if leak.rotation.is_none() && !self.is_observing() {
            self.replace_leaked_version(&leak.clone());
        }
    }

    /// The credential whose gate accepts the leaked value, if nothing else does.
    pub(super) fn credential_open_only_at_gates(&self, leak: &Leak) -> Option<&CredentialName> {
        let (_, password) = self.open_listener_of(&leak.found.subject)?;
        let is_only_way = self.status_at_issuer(&leak.found, self.now()).0 != SecretStatus::Works;
        (is_only_way && password.secret_status().0 == SecretStatus::Works).then_some(&password.credential)
    }

    fn is_leak_revocation_due(&self, leak: &Leak) -> bool {
        let Some((credential, version)) =
            self.leaked_credential(&leak.found).zip(self.leaked_version(&leak.found))
        else {
            return true;
        };
        // Revolve is the only user of its own login, so there may be no consumer to wait for.
        let has_switched = leak.switched_at.is_some()
            || (credential.settings.access_for.is_some()
                && leak.replacement.is_some()
                && self.consumers_awaited_by(leak).next().is_none());
        let is_unused = version.state == VersionState::Prepared
            || (has_switched
                && self.jobs_of(&credential.name).all(|job| job.version != version.number)
                && !self.is_kept_for_store_readers(credential, version.number)
                && !self.is_replacement_faulty(credential));
        !self.would_lock_out(leak)
            && !self.protects_data(version)
            && (leak.action == LeakAction::Revoke || leak.is_past_deadline || is_unused)
    }

    /// Whether Revolve still needs the leaked version to log in to the target that would have to replace it.
    pub(super) fn would_lock_out(&self, leak: &Leak) -> bool {
        let leaked = self.leaked_credential(&leak.found).zip(self.leaked_version(&leak.found));
        leaked
            .is_some_and(|(row, version)| row.is_admin_of_own_target() && Some(version.number) >= row.current)
    }

    fn revoke_leaked_secret(&mut self, leak: &Leak) {
        let (actor, reason) = actor_and_reason(leak);
        let reason = reason.stored_at(self.level());
        let revoke = |subject, policy: RotationPolicy| {
            let (code, ack_within) = (ReasonCode::KeyCompromise, policy.ack_within);
            Command::from(CreateRevocation { subject, code, reason: reason.clone(), ack_within })
        };
        let command = match &leak.found.subject {
            LeakSubject::Version(name, number) => {
                revoke(RevocationSubject::Version(name.clone(), *number), self.rotation_policy_of(name))
            }
            LeakSubject::Grant(id) => revoke(RevocationSubject::Grant(*id), RotationPolicy::default()),
            LeakSubject::Token { name, .. } => {
                RevokeToken { name: name.clone(), reason: reason.frozen_text() }.into()
            }
            LeakSubject::GatePassword(..) | LeakSubject::Admin(_) => return,
        };
        match hooks::apply_follow_up(self, &actor, command) {
            Ok(CommandEffect::Revoked { id, .. }) => {
                self.update_leak(leak.id, |leak| leak.revocation = Some(id))
            }
            Ok(_) => {}
            Err(refusal) => {
                let refusal = refusal.as_note().stored_at(self.level());
                self.update_leak(leak.id, |leak| leak.refusal = Some(refusal));
            }
        }
    }

    /// Starts a rotation away from the leaked version, or frees the running one from its window and from freezes.
    fn replace_leaked_version(&mut self, leak: &Leak) {
        let LeakSubject::Version(name, number) = &leak.found.subject else { return };
        let is_current = self.credentials().get(name).is_some_and(|row| row.current == Some(*number));
        if !is_current || self.is_held(name, self.next_version(name)) {
            return;
        }
        let before = self.content_digest();
        // A client that still uses an even older version must not delay the replacement.
        let blocking = self.rotation_blocking_request(name).and(self.unfinished_rotation(name));
        if let Some(id) = blocking {
            self.waive_reader_guard(id);
        }
        // A rollback returns to the leaked version, so the replacement starts after it.
        let leads_away = |running: &Rotation| {
            running.from == Some(*number)
                && running.cause != RotationCause::Revoked
                && (self.level() < Level::SIXTH || !running.is_aborting())
        };
        let id = match blocking.and_then(|id| self.rotations().get(&id)) {
            None => self.start_requested_rotation(name, RotationCause::Leak, self.rotation_policy_of(name)),
            Some(running) if leads_away(running) => {
                let id = running.id;
                self.write_rotation(Rotation {
                    cause: RotationCause::Leak,
                    deferred_until: None,
                    ..running.clone()
                });
                self.recheck_job_wait(name);
                id
            }
            Some(_) => return,
        };
        self.update_leak(leak.id, |leak| leak.rotation = Some(id));
        self.audit_system_change(
            before,
            "leak.replace",
            leak.found.subject.to_string(),
            format!("{}; {id}", leak.id),
        );
    }

    /// Records the newer version that has become current, and forgets it again if its rotation is rolled back.
    fn record_replacement(&mut self, id: LeakId) {
        let Some(leak) = self.incidents().get(&id) else { return };
        let LeakSubject::Version(name, number) = &leak.found.subject else { return };
        let Some(credential) = self.credentials().get(name) else { return };
        let newer = credential.current.filter(|current| current > number);
        let is_up_to_date = newer.is_some() == leak.replacement.is_some();
        if credential.current.is_none() || is_up_to_date {
            return;
        }
        let rotation = newer.and_then(|newer| self.rotation_to_version(credential, newer));
        let revision = rotation.and_then(|rotation| rotation.published_revision);
        let at =
            revision.and_then(|revision| self.events().get(&revision)).map_or(self.now(), |event| event.at);
        self.update_leak(id, |leak| {
            (leak.replacement, leak.replacement_revision) = (newer, revision);
            (leak.replaced_at, leak.switched_at) = (newer.is_some().then_some(at), None);
        });
    }

    fn rotation_to_version(&self, credential: &Credential, number: u32) -> Option<&Rotation> {
        let ids = credential.rotation.into_iter().chain(self.index.ended_rotations_of(&credential.name));
        ids.filter_map(|id| self.rotations().get(&id)).find(|row| row.to == Some(number))
    }

    /// Records when the last required consumer has switched to the replacement.
    fn record_switch(&mut self, id: LeakId) {
        let now = self.now();
        if let Some(leak) = self.incidents().get(&id).filter(|leak| leak.switched_at.is_none())
            && self.consumers_awaited_by(leak).next().is_none()
            && self.consumers_of_replacement(leak).next().is_some()
            && !self.is_switch_delayed_by_hold(leak)
            && !self.has_late_consumer(leak)
            && !self.is_switch_delayed_by_lost_instance(leak)
        {
            self.update_leak(id, |leak| leak.switched_at = Some(now));
        }
    }

    fn is_switch_delayed_by_lost_instance(&self, leak: &Leak) -> bool {
        let replacement = self.leaked_credential(&leak.found).zip(leak.replacement);
        let rotation = replacement.and_then(|(row, number)| self.rotation_to_version(row, number));
        rotation.is_some_and(|it| self.must_await_lost_instance(it))
    }

    /// Whether a required consumer was never sent the replacement, and so cannot report its switch.
    fn has_late_consumer(&self, leak: &Leak) -> bool {
        if self.level() < Level::SIXTH {
            return false;
        }
        leak.replacement_revision.zip(self.leaked_credential(&leak.found)).is_some_and(
            |(revision, credential)| {
                self.consumers().values().any(|consumer| {
                    consumer.required
                        && consumer.is_late_for(revision)
                        && consumer.subscription.covers_credential(&credential.name, &credential.target)
                })
            },
        )
    }

    /// Whether the replacement is on hold, or was announced again after a hold and is still awaited.
    fn is_switch_delayed_by_hold(&self, leak: &Leak) -> bool {
        if self.level() < Level::FIFTH {
            return false;
        }
        let open = self.leaked_credential(&leak.found).and_then(|row| self.rotations().get(&row.rotation?));
        open.filter(|rotation| rotation.to == leak.replacement).is_some_and(|rotation| {
            let is_announced_again = rotation.published_revision != leak.replacement_revision;
            self.blocking_hold(rotation).is_some()
                || (is_announced_again && self.awaited_consumers(rotation).next().is_some())
        })
    }

    /// Closes the incident once the secret is no longer accepted and the consumers have its replacement, if one follows.
    fn record_leak_end(&mut self, id: LeakId) {
        let Some(leak) = self.incidents().get(&id) else { return };
        let (status, refused_at) = self.secret_status(&leak.found, self.now());
        if status.is_accepted() {
            return;
        }
        let is_waiting = match leak.replacement {
            Some(_) => self.consumers_awaited_by(leak).next().is_some(),
            None => self.leaked_credential(&leak.found).is_some_and(|row| row.rotation.is_some()),
        };
        if leak.refused_at.is_none() && refused_at.is_some() {
            self.update_leak(id, |leak| leak.refused_at = refused_at);
        }
        if !is_waiting {
            self.close_leak(id);
        }
    }

    /// Leaves a finding for a person if the secret is not proven refused, or if its sessions may still be open.
    pub(super) fn close_leak(&mut self, id: LeakId) {
        let now = self.now();
        self.update_leak(id, |leak| leak.closed_at = Some(now));
        if let Some(Leak { found, .. }) = self.incidents().get(&id)
            && (self.secret_status(found, now).0 == SecretStatus::Unknown
                || self.may_have_open_sessions(found))
            && !self.was_retired_manually(found)
        {
            let text = match found.admin_secret() {
                Some(secret) => {
                    note!(AdminSecretLeaked, secret, secret.next_step())
                }
                None if self.may_have_open_sessions(found) => note!(LeakHasOpenSessions, found.subject),
                None => note!(LeakUntestable, found.subject),
            };
            let owners = self.owners_of(self.leaked_identity(found).map(|identity| &identity.name));
            self.record_finding(Kind::SecretLeaked, format!("leak/{id}"), text, owners);
        }
    }

    /// The required consumers that were notified of the replacement, each with the revision of that event.
    fn consumers_of_replacement(&self, leak: &Leak) -> impl Iterator<Item = (&Consumer, u64)> {
        let announced = leak
            .replacement_revision
            .and_then(|revision| Some((revision, self.leaked_credential(&leak.found)?)));
        announced.into_iter().flat_map(move |(revision, credential)| {
            let notified = self.consumers().values().filter(move |consumer| {
                consumer.required
                    && revision > consumer.since
                    && consumer.subscription.covers_credential(&credential.name, &credential.target)
            });
            notified.map(move |consumer| (consumer, revision))
        })
    }

    pub(super) fn consumers_awaited_by(&self, leak: &Leak) -> impl Iterator<Item = &ConsumerName> {
        self.consumers_of_replacement(leak)
            .filter(|(consumer, revision)| {
                !consumer.has_settled(*revision) || consumer.has_failed_instance(*revision)
            })
            .map(|(consumer, _)| &consumer.name)
    }

    fn update_leak(&mut self, id: LeakId, change: impl FnOnce(&mut Leak)) {
        if let Some(mut leak) = self.incidents().get(&id).cloned() {
            change(&mut leak);
            self.write_leak(leak);
        }
    }

    pub(super) fn write_leak(&mut self, leak: Leak) {
        self.index.features.update_leak(&leak);
        self.write_with_timer(Timer::Feature(FeatureTimer::Leak(leak.id)), |state| {
            state.features.leaks.incidents.put(leak.id, leak)
        });
    }

    /// Adds the incidents that the last command opened. They enter the ledger from level 5 on.
    pub(crate) fn collect_leak_facts(&mut self, facts: &mut Vec<LedgerFact>) {
        let written = self.features.leaks.incidents.take_previous_rows();
        if self.level() >= Level::FIFTH {
            let opened = written
                .iter()
                .filter(|(_, old)| old.is_none())
                .filter_map(|(id, _)| self.incidents().get(id));
            facts.extend(opened.map(|leak| LedgerFact::Leaked(leak.found.subject.clone())));
        }
    }
}

/// Who asked for the strongest response, and why.
fn actor_and_reason(leak: &Leak) -> (String, Note) {
    let actor = leak.escalations.last().map_or(&leak.reported_by, |latest| &latest.actor).clone();
    let mut reasons = leak.escalations.iter().rev().map(|step| &step.reason).chain([&leak.reason]);
    let given = reasons.find(|reason| !reason.is_empty());
    let cause = given.map_or_else(|| note!(ReportedAsLeaked), |reason| Note::Text(reason.clone()));
    (actor, note!(LeakResponse, leak.id, cause))
}
