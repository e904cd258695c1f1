//! What a temporary login has left at its target.
//!
//! - Before the user is created, a worker records a baseline of what its role can change. A lease whose role can change
//!   nothing has none.
//! - Once the user's sessions are closed, a worker compares the target with that baseline.
//! - A managed password that worked at the start and no longer does is revoked, which closes its sessions and replaces it.
//! - A credential's idle user whose password may have been set is disabled, unless an application may need it.
//! - Whatever gives access to a login that Revolve does not manage for the grant's team is a leftover. So are such an idle
//!   user that stays enabled, and a user that cannot be removed. Each is a critical finding.
//! - A restore reports the leftovers that only the ledger has. It may lose a reveal, so an unrevealed grant from before it is
//!   compared too.
//! - A login that a rotation has enabled or given a password during the grant is no leftover, whichever team it belongs to.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Grant, GrantEnd, GrantEvent, GrantStage};
use crate::{
    State,
    access::scope::matches_any,
    apply::SYSTEM_ACTOR_NAME,
    caps,
    feed::event::{CreateRevocation, ReasonCode, RevocationSubject},
    finding::{Kind, RecordedFinding},
    hooks,
    level::Level,
    name::CredentialName,
    note::{Note, note},
    outcome::{CommandEffect, CommandOutcome},
    process::attempt::Step,
    resource::{
        credential::{Version, VersionState},
        teams::is_same_name,
    },
    time::Time,
};

/// What the review of a grant needs to know about its target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantHistory {
    /// It is dropped when the user is removed.
    pub baseline: Option<AccessBaseline>,
    /// What the person should know before they use the login.
    pub warnings: Vec<Note>,
    /// When a session of the login was first seen, and from where.
    pub first_use: Option<(Time, String)>,
    pub compared_at: Option<Time>,
    pub changes: Vec<Note>,
    pub not_compared: Vec<Note>,
    pub leftovers: Vec<Note>,
    /// The managed logins of the baseline that had never had a session when they were recorded. A later session may be the
    /// holder's.
    pub unused_logins: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessBaseline {
    /// Digests of the users, memberships and privileges. `None` if they could not be read.
    pub facts: Option<BTreeSet<u64>>,
    /// The server's position at the time, such as its next transaction id, by which it finds what has changed since.
    pub marker: Option<u64>,
    /// The logins whose passwords the role can change.
    pub logins: BTreeSet<String>,
    /// Their managed values that were refused before the grant.
    pub refused: BTreeSet<(CredentialName, u32)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessComparison {
    pub changes: Vec<AccessChange>,
    pub not_compared: Vec<String>,
    pub tests: Vec<ValueTest>,
    /// The enabled logins whose passwords the role can change, and which could be neither compared nor tested.
    pub hidden_passwords: BTreeSet<String>,
    /// The logins whose password hashes differ from the baseline.
    pub changed_passwords: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessChange {
    pub description: String,
    pub advice: String,
    /// The logins that gain access by it.
    pub beneficiaries: Vec<String>,
    /// Whether a rotation of those logins makes such a change.
    #[serde(default)]
    pub may_be_from_rotation: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueTest {
    pub version: (CredentialName, u32),
    pub is_refused: bool,
}

/// What a worker reports in the middle of a grant's step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantObservation {
    Baseline {
        baseline: AccessBaseline,
        warnings: Vec<String>,
    },
    Compared(AccessComparison),
    /// The user is disabled, but cannot be removed. This ends the step.
    UserKept {
        reason: String,
    },
}

impl GrantObservation {
    pub(crate) const fn is_valid_for(&self, step: Step) -> bool {
        match self {
            Self::Baseline { .. } => matches!(step, Step::Install | Step::Sever),
            Self::Compared(_) => matches!(step, Step::Sever),
            Self::UserKept { .. } => matches!(step, Step::Remove),
        }
    }
}

impl Grant {
    pub(crate) fn history_mut(&mut self) -> &mut GrantHistory {
        self.history.get_or_insert_default()
    }

    pub(crate) fn leftovers(&self) -> &[Note] {
        self.history.as_ref().map_or(&[], |history| &history.leftovers)
    }

    fn was_handed_out(&self) -> bool {
        let has_failed = matches!(self.ended, Some((GrantEnd::ActivationFailed, _)));
        self.revealed.is_some() || self.opened_at().is_some() || (self.lease.is_some() && !has_failed)
    }
}

impl State {
    /// The baseline so far, if the grant's present step has to record one or to compare the target with it.
    #[must_use]
    pub fn baseline_for_step(&self, grant: &Grant) -> Option<AccessBaseline> {
        let level = self.levels().get(&0).filter(|row| row.level >= Level::SIXTH)?;
        let history = grant.history.as_deref();
        let may_have_lost_reveal =
            grant.requested.0 <= self.timeline_id() && history.is_some_and(|it| it.baseline.is_some());
        let may_be_used = grant.was_handed_out() || may_have_lost_reveal;
        // An envelope gets no baseline: it may stay sealed for years, so most changes would not be its holders'. A grant
        // that has evidence was installed before, and is being renewed.
        let is_due = match grant.stage.step() {
            Some(Step::Install) => grant.evidence.is_none() && grant.envelope.is_none(),
            Some(Step::Sever) => may_be_used && history.is_none_or(|it| it.compared_at.is_none()),
            Some(_) | None => false,
        };
        if !is_due || grant.may.is_some() {
            return None;
        }
        // A missing baseline counts as empty, unless none could be recorded: for an envelope, or below feature level 6.
        let could_be_recorded = grant.envelope.is_none() && grant.requested >= level.since;
        let is_empty = grant.stage == GrantStage::Install || could_be_recorded;
        let unrecorded =
            || AccessBaseline { facts: is_empty.then(BTreeSet::new), ..AccessBaseline::default() };
        Some(history.and_then(|it| it.baseline.clone()).unwrap_or_else(unrecorded))
    }

    /// The versions that may be installed for these logins at the grant's server.
    #[must_use]
    pub fn managed_versions(&self, grant: &Grant, logins: &BTreeSet<String>) -> Vec<&Version> {
        let credentials: BTreeSet<_> =
            logins.iter().filter_map(|login| self.managing_credential(grant, login)).collect();
        let versions = credentials.into_iter().flat_map(|name| self.versions_of(name));
        versions
            .filter(|it| it.state.is_live() && it.sealed.is_some() && logins.contains(&it.principal))
            .collect()
    }

    fn managing_credential(&self, grant: &Grant, login: &str) -> Option<&CredentialName> {
        let target = self.targets().get(&grant.target)?;
        let mut targets = std::iter::once(&target.name).chain(self.index.targets_on_same_server(target));
        targets.find_map(|name| self.index.credential_with_user(name, login))
    }

    /// Whether Revolve manages this login for the team whose role the grant has. A role that no team has may reach the data
    /// of any of them.
    fn is_managed_for_team(&self, grant: &Grant, login: &str) -> bool {
        let credential = self.managing_credential(grant, login).and_then(|name| self.credentials().get(name));
        let Some(identity) = credential.and_then(|it| self.identities().get(&it.identity)) else {
            return false;
        };
        let teams = self.teams_at_target(&grant.target);
        let lessee = grant.lease.as_ref().and_then(|lease| self.identities().get(&lease.identity));
        if let Some(lessee) = lessee {
            return teams.is_empty() || is_same_name(&lessee.owner, &identity.owner);
        }
        let holders =
            Vec::from_iter(teams.iter().filter(|team| matches_any(&team.break_glass_roles, &grant.role)));
        if holders.is_empty() {
            teams.iter().all(|team| team.includes(identity))
        } else {
            holders.iter().any(|team| team.includes(identity))
        }
    }

    /// Whether a rotation has installed a value for this login since the grant was requested, or may be doing so now.
    fn was_rotated_during(&self, grant: &Grant, login: &str) -> bool {
        let versions =
            self.managing_credential(grant, login).into_iter().flat_map(|name| self.versions_of(name));
        // The rotation of another user, or its abort, also tests this login, but does not change it.
        let was_only_tested = |version: &Version| {
            let mut newer = self.versions_of(&version.credential).filter(|it| it.number > version.number);
            version.created < grant.requested
                && newer.any(|it| it.principal != login && Some(it.created) <= version.verified)
        };
        versions.filter(|version| version.principal == login).any(|version| {
            version.state == VersionState::Prepared
                || (version.verified >= Some(grant.requested) && !was_only_tested(version))
        })
    }

    /// Whether the surveys have covered this user of a credential, and never saw a session of it.
    fn was_never_used(&self, grant: &Grant, login: &str) -> bool {
        let credential = self.managing_credential(grant, login).and_then(|name| self.credentials().get(name));
        credential.is_some_and(|it| hooks::was_never_connected(self, &it.target, login))
    }

    /// Disables the users of credentials that have no value to test, and whose passwords may have been changed. A user that
    /// an application may still need is only reported. Returns the notes about the former and about the latter.
    fn close_idle_users(
        &mut self,
        grant: &Grant,
        baseline: &AccessBaseline,
        comparison: &AccessComparison,
    ) -> (Vec<Note>, Vec<Note>) {
        let versions = self.managed_versions(grant, &baseline.logins);
        let tested: BTreeSet<String> = versions.iter().map(|version| version.principal.clone()).collect();
        let (mut disabled, mut leftovers) = (Vec::new(), Vec::new());
        for login in baseline.logins.difference(&tested) {
            let Some(name) = self.managing_credential(grant, login).cloned() else { continue };
            let is_changed = comparison.changed_passwords.contains(login);
            // Until a credential has a value, its users are like any other login whose password cannot be compared.
            let is_suspect = comparison.hidden_passwords.contains(login)
                && self.credentials().get(&name).is_some_and(|it| it.current.is_some());
            if !is_changed && !is_suspect {
                continue;
            }
            let is_unused = grant.history.as_ref().is_some_and(|it| it.unused_logins.contains(login));
            if (is_changed || is_unused) && hooks::disable_idle_user(self, &name, login) {
                disabled.push(note!(IdleUserDisabled, login, name));
            } else {
                leftovers.push(note!(IdlePasswordMayBeSet, login, name));
            }
        }
        (disabled, leftovers)
    }

    pub(super) fn record_grant_observation(
        &mut self,
        mut grant: Grant,
        observation: &GrantObservation,
    ) -> CommandOutcome {
        grant.progress.attempt = None;
        match observation {
            GrantObservation::Baseline { baseline, warnings } => {
                let mut unused = baseline.logins.clone();
                unused.retain(|login| self.was_never_used(&grant, login));
                let history = grant.history_mut();
                history.unused_logins.extend(unused);
                history.baseline = Some(baseline.clone());
                add_lines(&mut history.warnings, warnings.iter().cloned().map(Note::Text));
            }
            GrantObservation::Compared(comparison) => self.record_comparison(&mut grant, comparison),
            GrantObservation::UserKept { reason } => {
                self.transition_grant(&mut grant, GrantEvent::Done)?;
                if grant.lease.is_some() {
                    self.transition_grant(&mut grant, GrantEvent::Reviewed)?;
                }
                grant.progress.retry = grant.progress.retry.reset();
                grant.history_mut().baseline = None;
                let user = grant.principal.clone().unwrap_or_default();
                self.record_leftovers(&mut grant, vec![note!(UserNotRemoved, user, reason)]);
            }
        }
        self.write_grant(grant);
        Ok(CommandEffect::Changed)
    }

    fn record_comparison(&mut self, grant: &mut Grant, comparison: &AccessComparison) {
        let baseline = self.baseline_for_step(grant).unwrap_or_default();
        let (mut changes, mut leftovers) = (Vec::new(), Vec::new());
        for (name, number) in self.overwritten_versions(grant, &baseline, &comparison.tests) {
            let user = self
                .versions()
                .get(&(name.clone(), number))
                .map(|it| it.principal.clone())
                .unwrap_or_default();
            let is_revoked = baseline.facts.is_some() && self.revoke_overwritten(grant, &name, number);
            leftovers.push(if is_revoked {
                note!(PasswordChanged, user, name, number)
            } else {
                note!(PasswordMayBeChanged, user, name, number)
            });
        }
        let (disabled, exposed) = self.close_idle_users(grant, &baseline, comparison);
        changes.extend(disabled);
        leftovers.extend(exposed);
        for AccessChange { description, advice, beneficiaries, may_be_from_rotation } in &comparison.changes {
            let is_expected = |login: &String| {
                self.is_managed_for_team(grant, login)
                    || (*may_be_from_rotation && self.was_rotated_during(grant, login))
            };
            if beneficiaries.is_empty() {
                changes.push(Note::Text(description.clone()));
            } else if beneficiaries.iter().all(is_expected) {
                changes.push(note!(ManagedAccessChanged, description));
            } else {
                leftovers.push(note!(UnmanagedAccessChanged, description, advice));
            }
        }
        let history = grant.history_mut();
        history.compared_at = Some(self.now());
        add_lines(&mut history.changes, changes);
        add_lines(&mut history.not_compared, comparison.not_compared.iter().cloned().map(Note::Text));
        self.record_leftovers(grant, leftovers);
    }

    /// The published versions whose user accepts none of Revolve's values. A value that was prepared after the test may
    /// explain a refusal, so then the user is left to its rotation.
    fn overwritten_versions(
        &self,
        grant: &Grant,
        baseline: &AccessBaseline,
        tests: &[ValueTest],
    ) -> Vec<(CredentialName, u32)> {
        let key = |version: &Version| (version.credential.clone(), version.number);
        let is_refused =
            |version: &Version| tests.iter().any(|test| test.is_refused && test.version == key(version));
        let versions = self.managed_versions(grant, &baseline.logins);
        let is_overwritten = |version: &&&Version| {
            let mut of_user = versions.iter().filter(|other| other.principal == version.principal);
            version.state != VersionState::Prepared
                && !baseline.refused.contains(&key(version))
                && !self.is_being_retired(version)
                && of_user.all(|other| is_refused(other))
        };
        versions.iter().filter(is_overwritten).map(|version| key(version)).collect()
    }

    /// A version stays live until its retirement is recorded, although the target may already refuse it.
    fn is_being_retired(&self, version: &Version) -> bool {
        let rotation =
            self.credentials().get(&version.credential).and_then(|it| self.rotations().get(&it.rotation?));
        rotation
            .is_some_and(|it| it.stage.step() == Some(Step::Retire) && it.retiring.contains(&version.number))
    }

    fn revoke_overwritten(&mut self, grant: &Grant, name: &CredentialName, number: u32) -> bool {
        let command = CreateRevocation {
            subject: RevocationSubject::Version(name.clone(), number),
            code: ReasonCode::KeyCompromise,
            reason: note!(PasswordChangedInGrant, grant.id).stored_at(self.level()),
            ack_within: self.rotation_policy_of(name).ack_within,
        };
        hooks::apply_follow_up(self, SYSTEM_ACTOR_NAME, command).is_ok()
    }

    fn record_leftovers(&mut self, grant: &mut Grant, found: Vec<Note>) {
        let reported = grant.leftovers().len();
        add_lines(&mut grant.history_mut().leftovers, found);
        self.report_leftovers(grant, reported);
    }

    /// Records a finding for each leftover after the first `reported`.
    pub(crate) fn report_leftovers(&mut self, grant: &Grant, reported: usize) {
        let (id, target) = (grant.id, grant.target.clone());
        let identity = grant.lease.as_ref().map(|lease| lease.identity.clone());
        for (index, leftover) in grant.leftovers().iter().enumerate().skip(reported) {
            // Every lease that was active at the time sees the same change.
            let is_same = |it: &RecordedFinding| {
                it.kind == Kind::GrantLeftover
                    && it.target.as_ref() == Some(&target)
                    && it.text.last_argument() == Some(leftover)
            };
            if id.is_lease() && self.findings().values().any(is_same) {
                continue;
            }
            let (object, text) =
                (format!("grant/{id}/{}", index + 1), note!(GrantLeftover, id, target, leftover));
            self.record_finding_at(&target, identity.as_ref(), Kind::GrantLeftover, &object, text);
        }
    }
}

/// Adds the lines that are new, up to a limit for each call, and one line that says how many were omitted.
fn add_lines(lines: &mut Vec<Note>, added: impl IntoIterator<Item = Note>) {
    // No grant has a history below feature level 6.
    let added = added.into_iter().map(|line| line.bounded_for(Level::SIXTH));
    let mut added = Vec::from_iter(added.filter(|line| !lines.contains(line)));
    let omitted = added.len().saturating_sub(caps::MAX_GRANT_CHANGES);
    added.truncate(caps::MAX_GRANT_CHANGES);
    lines.extend(added);
    if omitted > 0 {
        lines.push(note!(MoreNotListed, omitted));
    }
}
