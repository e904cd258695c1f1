//! Every call from a lower part of the state to a higher one, which comes later in the list in `lib.rs`: events that a part
//! announces, queries from the core to the features, and what features add to findings, timers, indexes and the ledger.
//!
//! The order of the calls in a hook decides the audit records and the ledger, so it is frozen like the stored formats.

use std::collections::BTreeSet;

pub(crate) use crate::features::{
    FeatureTables, commands_with_features,
    leaks::{LeakIndex as FeatureIndex, fingerprint::LeakSubject},
    leases::task::Task,
    people::{departure::Departure, directory::DirectoryUser, removal::ExposedSecretFinding},
};
use crate::{
    Actor, State,
    access::token::{ProviderAccount, Token},
    command::{Command, StampedCommand},
    feed::{
        event::{CreateRevocation, Revocation, RevocationSubject},
        receipt::ConsumerAck,
    },
    finding::{Finding, Kind, derive::FindingSearch},
    ledger::LedgerFact,
    name::{
        ConsumerName, CredentialName, GrantId, IdentityName, LeakId, NetworkName, RotationId, TargetName,
        TokenName,
    },
    note::note,
    outcome::CommandOutcome,
    process::{
        attempt::{Job, UsageMeasurement},
        grant::{Grant, GrantEnd},
        rotation::{Rotation, RotationStage},
    },
    refusal::Refusal,
    resource::{
        consumer::Consumer,
        credential::{Credential, PutCredential},
        template::LeaseTemplate,
    },
    sealed::Ciphertext,
    state::Timer,
    time::Time,
};

/// A change in the core to which a higher part responds.
pub(crate) enum CoreEvent<'a> {
    CommandSucceeded(&'a StampedCommand),
    FourthLevelReached,
    /// The state comes from a backup. With `has_loss`, the newest entries of its ledger are missing.
    Restored {
        has_loss: bool,
    },
    RestoreConfirmed,
    IdentityRemoved(&'a IdentityName),
    /// The identity's new `authentication` may exclude a workload that has already authenticated.
    AuthenticationNarrowed {
        identity: &'a IdentityName,
        actor: &'a str,
    },
    TargetRemoved(&'a TargetName),
    StoreAdded(&'a CredentialName),
    /// The row is written, and its consumers are not yet updated.
    CredentialWritten(&'a PutCredential),
    CredentialDeclared {
        put: &'a PutCredential,
        controls_changed: bool,
    },
    /// The credential is about to be removed, and its login keeps working.
    CredentialReleased(&'a CredentialName),
    CredentialRemoved(&'a CredentialName),
    /// A credential, target or store was removed or got another secret, while a person who has left knew its secret.
    ExposedSecretDropped(Box<ExposedSecretFinding>),
    /// A certificate that had this trust bundle as its issuer was declared again or removed.
    IssuerLeft(Option<CredentialName>),
    /// A target was declared or removed. `added` is the network of a declared target.
    TargetNetworksChanged {
        added: Option<&'a NetworkName>,
    },
    /// A declaration no longer allows the tokens that pass this test.
    TokensInvalidated(&'a dyn Fn(&Token) -> bool),
    ScheduleDeclared(&'a CredentialName),
    /// The credential had no schedule before. Follows `ScheduleDeclared`.
    ScheduleAdded(&'a CredentialName),
    /// The credential's paused schedule was resumed or removed.
    PauseEnded(&'a CredentialName),
    /// The deferred rotation of this credential, or of any, may be allowed to start now.
    StartLimitsChanged(Option<&'a CredentialName>),
    /// A consumer's new or changed row, which the hook writes.
    ConsumerDeclaredAgain(Box<Consumer>),
    /// The consumer is about to be removed.
    ConsumerRemoving(&'a ConsumerName),
    ConsumerRemoved(&'a ConsumerName),
    /// Subscriptions or the expected instances have changed.
    ConsumersChanged,
    /// A consumer has settled an event or reported its state.
    ConsumerProgressed,
    InstancesChanged,
    InstanceStarting(&'a ConsumerName),
    DeliveryReported(RotationId),
    VersionAcknowledged {
        revision: u64,
        credential: &'a CredentialName,
        ack: &'a ConsumerAck,
    },
    /// The rotation has made this version the current one.
    VersionPublished(&'a Rotation, u32),
    /// The consumer is removed, or is no longer a gate.
    GateClosed {
        gate: &'a ConsumerName,
        actor: &'a str,
    },
    /// The template is about to be written.
    TemplateDeclared {
        template: &'a LeaseTemplate,
        actor: &'a str,
    },
    /// The identity still has its previous owner.
    OwnerChanging(&'a IdentityName),
    /// A rotation has settled, or an abort has ended that another rotation has to follow.
    NextRotationAllowed(&'a CredentialName),
    RevocationWritten(&'a Revocation),
    /// `leases` were open before the revocation.
    IdentityRevoked {
        identity: &'a IdentityName,
        leases: Vec<GrantId>,
    },
    /// A step begins, and its worker has measured the use of the login.
    UsageMeasured(Job, &'a UsageMeasurement),
    GrantStartReached(Box<Grant>),
    /// The grant is about to be removed.
    GrantPruned(GrantId),
}

pub(crate) fn announce(state: &mut State, event: CoreEvent<'_>) {
    match event {
        CoreEvent::CommandSucceeded(stamped) => advance_open_leaks(state, stamped),
        CoreEvent::FourthLevelReached => {
            state.enter_departures_in_ledger();
            state.discard_unconfirmed_streaks();
        }
        CoreEvent::Restored { has_loss } => after_restore(state, has_loss),
        CoreEvent::RestoreConfirmed => state.rotate_after_restore(),
        CoreEvent::IdentityRemoved(identity) => after_identity_removed(state, identity),
        CoreEvent::AuthenticationNarrowed { identity, actor } => state.end_gate_sessions_of(identity, actor),
        CoreEvent::TargetRemoved(target) => state.remove_accounts(target),
        CoreEvent::StoreAdded(credential) => state.request_store_repair(credential),
        CoreEvent::CredentialWritten(put) => after_credential_written(state, put),
        CoreEvent::CredentialDeclared { put, controls_changed } => {
            after_credential_declared(state, put, controls_changed)
        }
        CoreEvent::CredentialReleased(credential) => before_credential_released(state, credential),
        CoreEvent::CredentialRemoved(credential) => {
            state.forget_lost_secret(credential);
            state.remove_control_watch(credential);
        }
        CoreEvent::ExposedSecretDropped(exposure) => state.record_exposure(*exposure),
        CoreEvent::IssuerLeft(issuer) => state.check_issuer_wait(issuer),
        CoreEvent::TargetNetworksChanged { added } => state.sync_networks(added),
        CoreEvent::TokensInvalidated(is_affected) => state.revoke_live_tokens(is_affected),
        CoreEvent::ScheduleDeclared(credential) => {
            state.reevaluate_deferral(credential);
            state.recheck_job_wait(credential);
        }
        CoreEvent::StartLimitsChanged(Some(credential)) => state.reevaluate_deferral(credential),
        CoreEvent::StartLimitsChanged(None) => state.reevaluate_deferrals(),
        CoreEvent::ConsumerDeclaredAgain(consumer) => write_declared_consumer(state, *consumer),
        CoreEvent::ConsumerRemoving(consumer) => state.start_removal_grace(consumer),
        CoreEvent::ConsumerRemoved(consumer) => {
            state.drop_instances_of(consumer);
            announce(state, CoreEvent::ConsumersChanged);
        }
        CoreEvent::ConsumersChanged => {
            state.check_drains();
            state.update_delivery_checks();
        }
        CoreEvent::ConsumerProgressed => state.check_drains(),
        CoreEvent::InstancesChanged => state.update_delivery_checks(),
        CoreEvent::InstanceStarting(consumer) => state.search_for_starting_program(consumer),
        CoreEvent::DeliveryReported(rotation) => state.update_delivery_check(rotation),
        CoreEvent::VersionAcknowledged { revision, credential, ack } => {
            state.record_ack_basis((revision, credential), &ack.consumer, ack.basis)
        }
        CoreEvent::VersionPublished(rotation, number) => after_version_published(state, rotation, number),
        CoreEvent::GateClosed { gate, actor } => state.close_gate(gate, actor),
        CoreEvent::TemplateDeclared { template, actor } => {
            template.revoke_broader_leases(state, actor);
            template.revoke_leases_outside_gates(state, actor);
        }
        CoreEvent::ScheduleAdded(credential) => state.start_postponed_reissue(credential),
        CoreEvent::PauseEnded(credential) => {
            state.rotate_after_pause(credential);
            state.start_postponed_reissue(credential);
        }
        CoreEvent::OwnerChanging(identity) => state.remember_departed_owner(identity),
        CoreEvent::NextRotationAllowed(credential) => state.rotate_if_exposed(credential),
        CoreEvent::RevocationWritten(revocation) => state.end_fixed_passwords(revocation),
        CoreEvent::IdentityRevoked { identity, leases } => after_identity_revoked(state, identity, leases),
        CoreEvent::UsageMeasured(job, measured) => after_usage_measured(state, job, measured),
        CoreEvent::GrantStartReached(grant) => state.start_scheduled_grant(*grant),
        CoreEvent::GrantPruned(id) => before_grant_pruned(state, id),
    }
}

fn advance_open_leaks(state: &mut State, stamped: &StampedCommand) {
    if !state.index.features.open_leaks().is_empty() {
        state.advance_leaks();
        state.append_ledger_entries(stamped, || stamped.command.detail());
    }
}

fn after_restore(state: &mut State, has_loss: bool) {
    // Approvals may have been used since the backup.
    state.close_approvals(None);
    if has_loss {
        state.cancel_scheduled_grants(&note!(DenialMayBeLost));
    }
}

fn after_identity_removed(state: &mut State, identity: &IdentityName) {
    state.remove_lease_rate(identity);
    state.close_approvals(Some(identity));
    state.prune_usage_sums(identity);
    state.remove_callers_of(identity);
}

fn after_credential_written(state: &mut State, put: &PutCredential) {
    state.inherit_reads(put);
    // A consumer whose selector starts to match gets a snapshot instead.
    state.announce_adoption(put);
}

fn after_credential_declared(state: &mut State, put: &PutCredential, controls_changed: bool) {
    state.clear_unmanaged_findings(&put.target, &put.strategy);
    if controls_changed {
        state.restart_control_watch(&put.name);
    }
    state.check_ring_wait_of(&put.name);
}

fn before_credential_released(state: &mut State, credential: &CredentialName) {
    state.remember_released_values(credential);
    state.close_overlap(credential, note!(ReleasedInOverlap));
    state.abandon_pending_retirements(credential);
}

fn write_declared_consumer(state: &mut State, consumer: Consumer) {
    let rings = state.rings_with_changed_role(&consumer);
    state.recount_instances(consumer);
    state.announce_rings(rings);
}

fn after_version_published(state: &mut State, rotation: &Rotation, number: u32) {
    state.forget_lost_secret(&rotation.credential);
    state.close_replaced_losses(&rotation.credential, number);
    state.report_unretired_lost_value(rotation, number);
}

fn after_identity_revoked(state: &mut State, identity: &IdentityName, leases: Vec<GrantId>) {
    let callers = state.open_callers_of(identity);
    state.end_tasks_of(identity, &GrantEnd::Revoked);
    state.close_approvals(Some(identity));
    state.end_leases(leases, &GrantEnd::Revoked);
    state.end_callers(&callers, &GrantEnd::Revoked);
}

fn after_usage_measured(state: &mut State, job: Job, measured: &UsageMeasurement) {
    if let Some(id) = state.lease_to_measure(job).map(|lease| lease.id) {
        state.record_lease_usage(id, measured);
    }
}

fn before_grant_pruned(state: &mut State, id: GrantId) {
    state.archive_login(id);
    state.keep_missing_proof(id);
    state.remove_login_usage(id);
    state.remove_origin(id);
}

/// Applies a command that another command triggers. It gets an audit record and ledger entries of its own.
pub(crate) fn apply_follow_up(state: &mut State, actor: &str, command: impl Into<Command>) -> CommandOutcome {
    let stamped = StampedCommand { at: state.now(), actor: actor.into(), command: command.into() };
    crate::engine::apply_without_key(state, &stamped)
}

/// Returns the stage that a rotation enters when it is about to install. A restore may have made its candidate unusable.
pub(crate) fn stage_instead_of_install(state: &mut State, rotation: &mut Rotation) -> RotationStage {
    state.discard_restored_candidate(rotation)
}

/// Starts disabling a credential's idle user. Returns `false` if a rotation or an application may need it.
pub(crate) fn disable_idle_user(state: &mut State, credential: &CredentialName, user: &str) -> bool {
    state.disable_idle_user(credential, user)
}

/// Binds `principal` to the account with which a person signs in, or refuses.
pub(crate) fn bind_account(
    state: &mut State,
    principal: &str,
    account: &ProviderAccount,
) -> Result<(), Refusal> {
    state.record_sign_in(principal, account)
}

// Queries from the core to the features.

/// Whether the token ends when its holder leaves.
pub(crate) fn is_personal(state: &State, token: &Token) -> bool {
    state.is_personal_token(token)
}

/// Whether a person sees the secrets that the token of this name reads.
pub(crate) fn is_used_by_person(state: &State, token: &str) -> bool {
    state.is_held_by_person(token)
}

/// The person who knows a secret that this actor supplies: the principal, if its departure would revoke the token.
pub(crate) fn person_behind<'a>(state: &State, actor: &'a Actor) -> Option<&'a str> {
    let token = actor.token.as_ref()?.parse().ok().and_then(|name| state.tokens().get(&name))?;
    state.is_personal_token(token).then_some(actor.principal.as_str())
}

pub(crate) fn is_same_person(state: &State, one: &str, other: &str) -> bool {
    state.is_same_person(one, other)
}

/// Whether a listener of the gate has a fixed password for the credential.
pub(crate) fn has_fixed_password(state: &State, gate: &ConsumerName, credential: &CredentialName) -> bool {
    state.passwords_of_gates().any(|(at, password)| at == gate && password.credential == *credential)
}

pub(crate) fn owner_left_at(state: &State, owner: &str) -> Option<Time> {
    state.departures().get(&owner.to_lowercase()).map(|departure| departure.at)
}

/// Whether a person who has left knows a value of the credential that still works.
pub(crate) fn is_exposed(state: &State, credential: &Credential) -> bool {
    state.exposing_departure(credential).is_some()
}

/// Whether a person who has left has read this version.
pub(crate) fn is_version_exposed(state: &State, credential: &CredentialName, version: u32) -> bool {
    state.was_read_by_leaver(credential, version)
}

/// Whether a version has an open incident, whatever the response to it is.
pub(crate) fn is_leaked(state: &State, credential: &CredentialName, version: u32) -> bool {
    state.has_open_leak(credential, version)
}

/// What remains to be reported if the resource `kind/name` is removed now.
pub(crate) fn find_exposure(state: &State, resource: &str) -> Option<ExposedSecretFinding> {
    state.exposure_after_removal(resource)
}

/// What remains to be reported if the target or store `kind/name` gets another secret now.
pub(crate) fn find_replaced_exposure(state: &State, resource: &str) -> Option<ExposedSecretFinding> {
    state.exposure_after_replacement(resource)
}

/// Whether the revocation ends access at a gate, and so has an effect even if no version is live. `is_repeat` says
/// that a revocation with the same subject and reason is already in force.
pub(crate) fn revokes_other_access(state: &State, command: &CreateRevocation, is_repeat: bool) -> bool {
    matches!(&command.subject, RevocationSubject::Identity(name) if !state.open_callers_of(name).is_empty())
        || (!is_repeat && state.ends_fixed_password(command))
}

/// Returns a test for the revocations that must not be pruned.
pub(crate) fn needed_revocations(state: &State) -> impl Fn(&Revocation) -> bool {
    state.revocations_needed_by_gates()
}

/// Whether the job's next step has to begin with a measurement of the login's use.
pub(crate) fn needs_measurement(state: &State, job: Job) -> bool {
    state.lease_to_measure(job).is_some()
}

/// The addresses from which the users were connected at the last check of the target.
pub(crate) fn session_addresses<'a, 'u>(
    state: &'a State,
    target: &TargetName,
    users: impl IntoIterator<Item = &'u String>,
) -> BTreeSet<&'a str> {
    let accounts = users.into_iter().filter_map(|user| state.accounts().get(&(target.clone(), user.clone())));
    accounts.flat_map(|account| &account.clients).map(String::as_str).collect()
}

/// Whether the checks of the target have covered this user, and never saw a session of it.
pub(crate) fn was_never_connected(state: &State, target: &TargetName, user: &str) -> bool {
    state.accounts().get(&(target.clone(), user.to_owned())).is_some_and(|account| account.clients.is_empty())
}

pub(crate) fn findings(search: FindingSearch<'_>, kind: Kind) -> impl Iterator<Item = Finding> {
    let sources = crate::features::FINDINGS.iter().copied().flatten();
    sources.filter(move |(derived, _)| *derived == kind).flat_map(move |(_, derive)| derive(search))
}

// Timers and indexes.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FeatureTimer {
    /// The deadline for replacing a leaked version passes.
    Leak(LeakId),
}

impl FeatureTimer {
    /// The timers that the rows of `state` can set.
    pub(crate) fn all(state: &State) -> Vec<Timer> {
        state.incidents().keys().map(|id| Timer::Feature(Self::Leak(*id))).collect()
    }

    pub(crate) fn due_at(self, state: &State) -> Option<Time> {
        let Self::Leak(id) = self;
        if state.is_observing() { None } else { state.incidents().get(&id)?.pending_deadline() }
    }

    pub(crate) fn fire(self, state: &mut State) {
        let Self::Leak(id) = self;
        state.pass_leak_deadline(id);
    }
}

// The ledger.

/// Where the features insert their facts into the list of a command's ledger facts.
pub(crate) enum LedgerPoint<'a> {
    /// A version or a grant was written or removed, and had this value before.
    Value(LeakSubject, Option<&'a Ciphertext>),
    /// A token was written or removed, and had this row before.
    Token(&'a TokenName, Option<&'a Token>),
    AfterTokens,
    AfterDeclarations,
}

pub(crate) fn add_ledger_facts(state: &mut State, point: LedgerPoint<'_>, facts: &mut Vec<LedgerFact>) {
    match point {
        LedgerPoint::Value(subject, old) => facts.extend(state.track_value_fingerprints(subject, old)),
        LedgerPoint::Token(name, old) => state.track_token_fingerprints(name, old),
        LedgerPoint::AfterTokens => state.collect_directory_facts(facts),
        LedgerPoint::AfterDeclarations => state.collect_leak_facts(facts),
    }
}

/// Applies a fact of a feature to a restored state.
pub(crate) fn replay_ledger_fact(state: &mut State, fact: LedgerFact) {
    if let LedgerFact::Fingerprints { subject, fingerprints } = &fact {
        state.record_fingerprints(subject, fingerprints);
    } else {
        state.replay_directory_fact(fact);
    }
}
