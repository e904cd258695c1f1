//! The health of a credential: the worst of what is known about it, its target, its stores and its consumers. It is
//! derived and never stored. It is not part of the core, because it reads the open leaks.

use std::collections::{BTreeMap, BTreeSet};

use super::{consumer_health::is_disconnected, leaks::fingerprint::LeakSubject};
use crate::{
    State, caps,
    feed::{
        budget::{FleetRole, InstanceConnection, InstanceState, InstanceStatus},
        event::{EventSubject, RevocationSubject},
    },
    name::{CredentialName, IdentityName, TargetName},
    process::{
        attempt::{Job, Liveness},
        rotation::RotationStage,
    },
    resource::{
        consumer::{Consumer, Subscription},
        credential::{Credential, ManagedSystem},
        health::HealthStatus,
    },
    time::Time,
};

/// Sorts the worst first. A credential has the first that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CredentialHealth {
    Leaked,
    LoginRefused,
    Expired,
    TargetRefuses,
    StoreRefuses,
    RotationStopped,
    /// Applications do not get the value, because a restore may have lost a newer one.
    Withheld,
    Locked,
    OnHold,
    Revoked,
    TargetUnreachable,
    StoreUnreachable,
    StoreOutdated,
    RotationFailing,
    RotationOverdue,
    ManualStep,
    /// An old version still has to be disabled or tested at one of the target's servers.
    OldValueUnproven,
    NoValue,
    ConsumerFailing,
    NeverConnected,
    /// A consumer has fewer connected instances than it declares.
    InstancesMissing,
    ConsumerLate,
    TargetPartlyReached,
    Rotating,
    /// No instance of a consumer is connected. That is normal for a job between its runs, but it may also be an outage.
    NotConnected,
    /// The target, a store or the current login has not been tested, or cannot be.
    NotChecked,
    Healthy,
}

impl CredentialHealth {
    crate::enum_names! {
        Leaked = "leaked",
        LoginRefused = "login-refused",
        Expired = "expired",
        TargetRefuses = "target-refuses",
        StoreRefuses = "store-refuses",
        RotationStopped = "rotation-stopped",
        Withheld = "withheld",
        Locked = "locked",
        OnHold = "on-hold",
        Revoked = "revoked",
        TargetUnreachable = "target-unreachable",
        StoreUnreachable = "store-unreachable",
        StoreOutdated = "store-outdated",
        RotationFailing = "rotation-failing",
        RotationOverdue = "rotation-overdue",
        ManualStep = "manual-step",
        OldValueUnproven = "old-value-unproven",
        NoValue = "no-value",
        ConsumerFailing = "consumer-failing",
        NeverConnected = "never-connected",
        InstancesMissing = "instances-missing",
        ConsumerLate = "consumer-late",
        TargetPartlyReached = "target-partly-reached",
        Rotating = "rotating",
        NotConnected = "not-connected",
        NotChecked = "not-checked",
        Healthy = "healthy",
    }
}

/// Reads the holds, leaks and consumers once, so that a list of credentials takes linear time. Create one for each list.
pub struct CredentialHealthIndex<'a> {
    state: &'a State,
    now: Time,
    /// The worst problem that concerns each credential by name.
    problems: BTreeMap<&'a CredentialName, CredentialHealth>,
    locked_identities: BTreeSet<&'a IdentityName>,
    /// The problems of the consumers that subscribe to each target.
    problems_by_target: BTreeMap<&'a TargetName, Vec<(&'a Subscription, CredentialHealth)>>,
    /// The worst problem of the consumers that subscribe to everything.
    problem_for_all: Option<CredentialHealth>,
}

impl<'a> CredentialHealthIndex<'a> {
    #[must_use]
    pub fn new(state: &'a State, now: Time) -> Self {
        Self::with_consumers(state, now, |_| true)
    }

    /// The health of a single credential. It skips the consumers of all others.
    #[must_use]
    pub fn health_of_one(state: &'a State, now: Time, credential: &Credential) -> CredentialHealth {
        let is_subscribed = |consumer: &Consumer| {
            consumer.subscription.covers_credential(&credential.name, &credential.target)
        };
        Self::with_consumers(state, now, is_subscribed).health_of(credential)
    }

    #[must_use]
    pub fn health_of(&self, credential: &Credential) -> CredentialHealth {
        let is_locked = self.locked_identities.contains(&credential.identity);
        let stores = credential.stores.iter().filter_map(|placement| {
            match self.status_of(&ManagedSystem::Store(placement.store.clone())).unwrap_or_default() {
                HealthStatus::Refused => Some(CredentialHealth::StoreRefuses),
                HealthStatus::Unreachable | HealthStatus::PartlyReached => {
                    Some(CredentialHealth::StoreUnreachable)
                }
                HealthStatus::NotTried => Some(CredentialHealth::NotChecked),
                HealthStatus::Reached => None,
            }
        });
        let problems = [
            self.problems.get(&credential.name).copied(),
            is_locked.then_some(CredentialHealth::Locked),
            self.subscriber_problem(credential),
            self.state.reason_to_withhold(credential).map(|_| CredentialHealth::Withheld),
            credential.owed.map(|_| CredentialHealth::OldValueUnproven),
            self.value_problem(credential),
            self.target_problem(credential),
            self.rotation_problem(credential),
        ];
        problems.into_iter().flatten().chain(stores).min().unwrap_or(CredentialHealth::Healthy)
    }

    fn with_consumers(state: &'a State, now: Time, is_wanted: impl Fn(&Consumer) -> bool) -> Self {
        let mut index = Self {
            state,
            now,
            problems: BTreeMap::new(),
            locked_identities: BTreeSet::new(),
            problems_by_target: BTreeMap::new(),
            problem_for_all: None,
        };
        index.add_holds();
        index.add_leaks();
        let cutoff = Time(now.0.saturating_sub(caps::SCHEDULE_OVERDUE_AFTER.0));
        for schedule in state.overdue_schedules(cutoff).filter_map(|name| state.schedules().get(name)) {
            index.add_problem(&schedule.credential, CredentialHealth::RotationOverdue);
        }
        for consumer in state.consumers().values().filter(|consumer| is_wanted(consumer)) {
            index.add_consumer(consumer);
        }
        for consumer in state.consumers_behind().filter(|consumer| consumer.required && is_wanted(consumer)) {
            for event in state.outstanding_events(consumer).filter(|event| consumer.deadline(event) <= now) {
                if let EventSubject::Version { credential, .. } = &event.about {
                    index.add_problem(credential, CredentialHealth::ConsumerLate);
                }
            }
        }
        index
    }

    fn add_problem(&mut self, name: &'a CredentialName, problem: CredentialHealth) {
        let worst = self.problems.entry(name).or_insert(problem);
        *worst = problem.min(*worst);
    }

    fn add_holds(&mut self) {
        let state = self.state;
        for hold in state.active_holds() {
            match &hold.subject {
                RevocationSubject::Credential(name) => self.add_problem(name, CredentialHealth::OnHold),
                RevocationSubject::Version(name, number) => {
                    if state.credentials().get(name).is_some_and(|row| row.current == Some(*number)) {
                        self.add_problem(name, CredentialHealth::OnHold);
                    }
                }
                RevocationSubject::Credentials(names) => {
                    for name in names {
                        self.add_problem(name, CredentialHealth::OnHold);
                    }
                }
                RevocationSubject::Identity(name) => {
                    self.locked_identities.insert(name);
                }
                RevocationSubject::Grant(_) => {}
            }
        }
    }

    fn add_leaks(&mut self) {
        let state = self.state;
        for leak in state.index.features.open_leaks().iter().filter_map(|id| state.incidents().get(id)) {
            if let LeakSubject::Version(name, _) | LeakSubject::GatePassword(name, _) = &leak.found.subject
                && state.secret_status(&leak.found, self.now).0.is_accepted()
            {
                self.add_problem(name, CredentialHealth::Leaked);
            }
        }
    }

    fn add_consumer(&mut self, consumer: &'a Consumer) {
        let state = self.state;
        for lockout in state.lockouts_of(consumer) {
            self.add_problem(lockout.credential, CredentialHealth::ConsumerFailing);
        }
        for (_, instance) in state.instances_of(&consumer.name) {
            if !has_failed(&instance.status, self.now) {
                continue;
            }
            // An instance that names no credentials follows all of its consumer's.
            if instance.credentials.is_empty() {
                self.add_subscription_problem(&consumer.subscription, CredentialHealth::ConsumerFailing);
            }
            for name in &instance.credentials {
                self.add_problem(name, CredentialHealth::ConsumerFailing);
            }
        }
        for credential in consumer.delivery_reports.keys().filter_map(|name| state.credentials().get(name)) {
            if state.delivering_instances(consumer, credential).any(|it| !it.report.problem.is_empty()) {
                self.add_problem(&credential.name, CredentialHealth::ConsumerFailing);
            }
        }
        if let Some(problem) = self.connection_problem(consumer) {
            self.add_subscription_problem(&consumer.subscription, problem);
        }
    }

    fn connection_problem(&self, consumer: &Consumer) -> Option<CredentialHealth> {
        // A webhook has no instances.
        if !consumer.required || consumer.channel.has_server_cursor() {
            return None;
        }
        let is_connected =
            |status: &InstanceStatus| !self.state.has_restart_budget() || !is_disconnected(status, self.now);
        let connected =
            self.state.instances_of(&consumer.name).filter(|(_, row)| is_connected(&row.status)).count();
        if self.state.has_never_connected(consumer) {
            Some(CredentialHealth::NeverConnected)
        } else if consumer.instances > 1 && connected < consumer.instances as usize {
            Some(CredentialHealth::InstancesMissing)
        } else {
            (connected == 0).then_some(CredentialHealth::NotConnected)
        }
    }

    fn add_subscription_problem(&mut self, subscription: &'a Subscription, problem: CredentialHealth) {
        if subscription.all {
            self.problem_for_all = self.problem_for_all.into_iter().chain([problem]).min();
        }
        for name in &subscription.credentials {
            self.add_problem(name, problem);
        }
        for target in &subscription.targets {
            self.problems_by_target.entry(target).or_default().push((subscription, problem));
        }
    }

    /// The worst problem of the consumers that subscribe to the credential without naming it.
    fn subscriber_problem(&self, credential: &Credential) -> Option<CredentialHealth> {
        let at_target = self.problems_by_target.get(&credential.target).into_iter().flatten();
        let covering = at_target
            .filter(|(subscription, _)| subscription.covers_by_target(&credential.name, &credential.target));
        covering.map(|(_, problem)| *problem).chain(self.problem_for_all).min()
    }

    fn value_problem(&self, credential: &Credential) -> Option<CredentialHealth> {
        let Some(number) = credential.current else {
            let was_revoked =
                self.state.versions_of(&credential.name).any(|it| it.revoked_revision.is_some());
            return Some(if was_revoked { CredentialHealth::Revoked } else { CredentialHealth::NoValue });
        };
        let key = (credential.name.clone(), number);
        let version = self.state.versions().get(&key)?;
        if version.times.expires.is_some_and(|expires| expires <= self.now) {
            return Some(CredentialHealth::Expired);
        }
        let Some(check) = self.state.login_checks().get(&key) else {
            // No rotation has verified an adopted value. A key ring has no login to test.
            let is_untested = version.verified.is_none() && !self.state.has_key_ring(credential);
            return is_untested.then_some(CredentialHealth::NotChecked);
        };
        if matches!(check.found, Liveness::Refused | Liveness::Absent) {
            Some(CredentialHealth::LoginRefused)
        } else if !check.stores.is_empty() {
            Some(CredentialHealth::StoreOutdated)
        } else {
            (check.found == Liveness::Unknown).then_some(CredentialHealth::NotChecked)
        }
    }

    fn target_problem(&self, credential: &Credential) -> Option<CredentialHealth> {
        match self.status_of(&ManagedSystem::Target(credential.target.clone())) {
            Some(HealthStatus::Refused) => Some(CredentialHealth::TargetRefuses),
            Some(HealthStatus::Unreachable) => Some(CredentialHealth::TargetUnreachable),
            Some(HealthStatus::PartlyReached) => Some(CredentialHealth::TargetPartlyReached),
            Some(HealthStatus::Reached) => None,
            // The check has found no server to test, because Revolve generates these keys itself.
            Some(HealthStatus::NotTried) if self.state.has_key_ring(credential) => None,
            Some(HealthStatus::NotTried) | None => Some(CredentialHealth::NotChecked),
        }
    }

    fn rotation_problem(&self, credential: &Credential) -> Option<CredentialHealth> {
        let rotation = self.state.rotations().get(&credential.rotation?)?;
        Some(if rotation.stage == RotationStage::Quarantined {
            CredentialHealth::RotationStopped
        } else if rotation.progress.retry.last_failure.is_some() {
            CredentialHealth::RotationFailing
        } else if self.state.pending_manual_step(Job::Rotation(rotation.id)).is_some() {
            CredentialHealth::ManualStep
        } else {
            CredentialHealth::Rotating
        })
    }

    fn status_of(&self, system: &ManagedSystem) -> Option<HealthStatus> {
        self.state.health_records().get(system).map(|row| row.status)
    }
}

/// Whether an instance is down, has crashed, or has lost its connection without shutting down.
fn has_failed(status: &InstanceStatus, now: Time) -> bool {
    let has_shut_down = matches!(status.state, InstanceState::Left | InstanceState::Finished);
    // A client that polls may be a job that has simply ended.
    let has_lost_stream =
        status.connection != InstanceConnection::Polling && status.is_gone(now) && !has_shut_down;
    status.role != FleetRole::Dismissed
        && (status.state == InstanceState::Down || has_lost_stream || status.state == InstanceState::Crashed)
}
