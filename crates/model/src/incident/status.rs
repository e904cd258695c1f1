//! Describes a leaked secret and the progress of its incident.

use super::{Leak, LeakAction, SubscriberIndex};
use crate::{
    State,
    access::token::Token,
    caps,
    fingerprint::{FingerprintMatch, LeakSubject, ValueStatus},
    name::{ConsumerName, TargetName},
    process::{
        attempt::{Job, Liveness},
        grant::Grant,
        rotation::RotationStage,
    },
    resource::{
        credential::{Credential, Version, VersionState},
        identity::Identity,
        target::Target,
    },
    time::Time,
};

/// What a leaked value belongs to. Fields are empty if they do not apply or their row is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeakedSecret {
    /// `version`, `lease`, `grant` or `token`.
    pub kind: &'static str,
    pub name: String,
    pub version: u32,
    pub owner: String,
    pub target: Option<TargetName>,
    pub status: SecretStatus,
    /// How the status is known.
    pub status_detail: String,
    /// What may still use the secret, such as `consumer/shop`.
    pub dependents: Vec<String>,
    /// What a report by policy causes.
    pub on_leak: LeakAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecretStatus {
    Works,
    /// Revoked or expired, but not yet seen refused.
    Ending,
    Refused,
    /// Revolve no longer has the value, and never saw it refused.
    Unknown,
}

impl SecretStatus {
    crate::enum_names! {
        Works = "works",
        Ending = "ending",
        Refused = "refused",
        Unknown = "unknown",
    }

    pub(crate) const fn is_accepted(self) -> bool {
        matches!(self, Self::Works | Self::Ending)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeakProgress {
    pub secret: LeakedSecret,
    pub state: LeakState,
    /// What the incident waits for, with the next step.
    pub detail: String,
    pub awaited_consumers: Vec<ConsumerName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeakState {
    /// A person must act.
    Open,
    Responding,
    Closed,
}

impl LeakState {
    crate::enum_names! {
        Open = "open",
        Responding = "responding",
        Closed = "closed",
    }
}

impl State {
    /// Without `subscribers`, each call scans all consumers.
    #[must_use]
    pub fn leaked_secret(
        &self,
        found: &FingerprintMatch,
        subscribers: Option<&SubscriberIndex<'_>>,
    ) -> LeakedSecret {
        let (kind, name, version) = match &found.subject {
            LeakSubject::Version(name, number) => ("version", name.to_string(), *number),
            LeakSubject::Grant(id) => (if id.is_lease() { "lease" } else { "grant" }, id.to_string(), 0),
            LeakSubject::Token { name, .. } => ("token", name.to_string(), 0),
        };
        let (status, refused_at) = self.secret_status(found, self.now());
        LeakedSecret {
            kind,
            name,
            version,
            owner: self.leaked_owner(found).cloned().unwrap_or_default(),
            target: self.leaked_target(found).cloned(),
            status,
            status_detail: self.explain_secret_status(found, status, refused_at),
            dependents: if status.is_accepted() {
                self.dependents_of(found, subscribers)
            } else {
                Vec::new()
            },
            on_leak: self.leak_action(found, None),
        }
    }

    #[must_use]
    pub fn leak_progress(&self, leak: &Leak) -> LeakProgress {
        let secret = self.leaked_secret(&leak.found, None);
        if leak.closed_at.is_none() {
            let (state, detail) = self.describe_open_leak(leak, secret.status);
            let awaited_consumers = self.consumers_awaited_by(leak).cloned().collect();
            return LeakProgress { secret, state, detail, awaited_consumers };
        }
        let (state, detail) = match self.recorded_leak_finding(leak.id) {
            Some(id) => (
                LeakState::Open,
                format!(
                    "Revolve cannot revoke it: disable it at the target, then run `revolve finding close {id} --reason REASON`"
                ),
            ),
            None => (LeakState::Closed, String::new()),
        };
        LeakProgress { secret, state, detail, awaited_consumers: Vec::new() }
    }

    fn describe_open_leak(&self, leak: &Leak, status: SecretStatus) -> (LeakState, String) {
        let works = status == SecretStatus::Works;
        let rotation = self.leaked_credential(&leak.found).and_then(|row| self.rotations.get(&row.rotation?));
        let deadline = match leak.revoke_by.filter(|_| works) {
            Some(_) if self.would_lock_out(leak) => {
                "; Revolve logs in with it, so it is revoked only after its replacement".to_owned()
            }
            Some(_)
                if self.leaked_version(&leak.found).is_some_and(|version| self.protects_data(version)) =>
            {
                "; it encrypts data, so it is retired only after that data is re-encrypted".to_owned()
            }
            Some(at) => format!("; the leaked version will be revoked no later than {at}"),
            None => String::new(),
        };
        let open = |text: &str| (LeakState::Open, format!("{text}{deadline}"));
        let responding = |text: &str| (LeakState::Responding, format!("{text}{deadline}"));
        let revoke = format!("`revolve leak revoke --incident {}`", leak.id);
        if let Some(refusal) = leak.refusal.as_ref().filter(|_| works) {
            return open(&format!("not revoked, because {refusal}: replace it, then run {revoke}"));
        }
        if works && leak.action == LeakAction::Alert {
            return open(&format!("the policy only alerts: revoke it with {revoke}"));
        }
        if self.is_observing() {
            return open("waiting for `revolve cluster snapshot confirm` after a restore");
        }
        match rotation.map(|rotation| (rotation.id, rotation.stage)) {
            Some((id, RotationStage::Quarantined)) => {
                open(&format!("the rotation has stopped: see `revolve rotation get {id}`"))
            }
            Some((id, _)) if self.pending_manual_step(Job::Rotation(id)).is_some() => {
                open(&format!("waiting for a manual step: see `revolve rotation get {id}`"))
            }
            None if works => {
                open("no rotation is replacing it: lift any hold, or run `revolve schedule trigger`")
            }
            _ if status == SecretStatus::Ending => responding("waiting for the target to refuse it"),
            _ if leak.replacement.is_none() => responding("waiting for the replacement"),
            _ => responding("waiting for its users to switch"),
        }
    }

    /// The status of a secret, and when it was first refused if that is known.
    pub(crate) fn secret_status(&self, found: &FingerprintMatch, now: Time) -> (SecretStatus, Option<Time>) {
        use SecretStatus::{Ending, Refused, Unknown, Works};
        match &found.subject {
            LeakSubject::Version(name, number) => match self.leaked_version(found) {
                Some(version) if version.state.is_live() => (Works, None),
                Some(version) if version.state == VersionState::Revoked => (Ending, None),
                Some(version) if version.refused.is_some() => (Refused, version.refused),
                None if self.is_version_pruned(name, *number) && !self.is_key_ring(name) => (Refused, None),
                Some(_) | None => (Unknown, None),
            },
            LeakSubject::Grant(_) => match self.leaked_grant(found) {
                Some(grant) if grant.refused_at.is_some() => (Refused, grant.refused_at),
                Some(grant) if grant.ended.is_none() => (Works, None),
                Some(grant) if grant.stage.step().is_some() => (Ending, None),
                Some(_) => (Unknown, None),
                None => (Refused, None),
            },
            LeakSubject::Token { .. } => {
                match self.leaked_token(found).filter(|_| found.status == ValueStatus::Stored) {
                    Some(token) if token.is_live(now) => (Works, None),
                    Some(token) => (Refused, token.revoked.into_iter().chain(token.expires).min()),
                    None => (Refused, None),
                }
            }
        }
    }

    fn explain_secret_status(
        &self,
        found: &FingerprintMatch,
        status: SecretStatus,
        refused_at: Option<Time>,
    ) -> String {
        let is_token = matches!(found.subject, LeakSubject::Token { .. });
        match (status, refused_at) {
            (SecretStatus::Works, _) => match self.leaked_version(found) {
                Some(version) => self.explain_live_version(version),
                None => "it has neither expired nor been revoked".to_owned(),
            },
            (SecretStatus::Ending, _) => "it is being disabled, but was not yet seen refused".to_owned(),
            (SecretStatus::Refused, Some(at)) if is_token => format!("it expired or was revoked at {at}"),
            (SecretStatus::Refused, Some(at)) => format!("a test login was refused at {at}"),
            (SecretStatus::Refused, None) if found.status == ValueStatus::Replaced => {
                "the token no longer accepts this secret".to_owned()
            }
            (SecretStatus::Refused, None) => "it was disabled, and its record has been pruned".to_owned(),
            (SecretStatus::Unknown, _) if self.was_retired_manually(found) => {
                "a person confirmed that it was disabled; Revolve cannot test this target".to_owned()
            }
            (SecretStatus::Unknown, _) => {
                "Revolve no longer has the value and never saw it refused, so it may still work".to_owned()
            }
        }
    }

    fn explain_live_version(&self, version: &Version) -> String {
        let check = self.login_checks.get(&(version.credential.clone(), version.number));
        let checked = |found| check.filter(|check| check.found == found).map(|check| check.at);
        let evidence = match (checked(Liveness::Refused), checked(Liveness::Live).max(version.verified)) {
            (Some(at), _) => format!("although a test login was refused at {at}"),
            (None, Some(at)) => format!("and a test login succeeded at {at}"),
            (None, None) => "and has not been tested".to_owned(),
        };
        format!("the version is {}, {evidence}", version.state.as_str())
    }

    pub(super) fn was_retired_manually(&self, found: &FingerprintMatch) -> bool {
        self.leaked_version(found).is_some_and(|version| version.revoked_revision.is_some())
            && self
                .leaked_target(found)
                .and_then(|name| self.targets.get(name))
                .is_some_and(Target::is_manual)
    }

    fn dependents_of(
        &self,
        found: &FingerprintMatch,
        subscribers: Option<&SubscriberIndex<'_>>,
    ) -> Vec<String> {
        let Some(credential) = self.leaked_credential(found) else {
            let consumer = self.leaked_token(found).and_then(|token| token.consumer.as_ref());
            let workload =
                self.leaked_identity(found).map(|identity| format!("workload/{}", identity.workload));
            return consumer.map(|name| format!("consumer/{name}")).into_iter().chain(workload).collect();
        };
        let scan = || {
            self.consumers
                .values()
                .filter(|consumer| {
                    consumer.subscription.covers_credential(&credential.name, &credential.target)
                })
                .map(|consumer| &consumer.name)
                .take(caps::MAX_LEAK_DEPENDENTS + 1)
                .collect()
        };
        let consumers = subscribers.map_or_else(scan, |index| index.first_consumers_of(credential));
        let mut all = consumers
            .into_iter()
            .map(|name| format!("consumer/{name}"))
            .chain(credential.workloads.iter().map(|name| format!("workload/{name}")))
            .chain(credential.stores.iter().map(|placement| format!("store/{}", placement.store)));
        let mut listed: Vec<String> = all.by_ref().take(caps::MAX_LEAK_DEPENDENTS).collect();
        listed.extend(all.next().map(|_| "and more".to_owned()));
        listed
    }

    pub(crate) fn leaked_owner(&self, found: &FingerprintMatch) -> Option<&String> {
        let owner = self.leaked_identity(found).map(|identity| &identity.owner);
        owner
            .or_else(|| Some(&self.leaked_grant(found)?.requester))
            .or_else(|| Some(&self.leaked_token(found)?.principal))
    }

    pub(crate) fn leaked_target(&self, found: &FingerprintMatch) -> Option<&TargetName> {
        self.leaked_credential(found)
            .map(|row| &row.target)
            .or_else(|| Some(&self.leaked_grant(found)?.target))
    }

    pub(crate) fn leaked_identity(&self, found: &FingerprintMatch) -> Option<&Identity> {
        let name = self.leaked_credential(found).map(|credential| &credential.identity);
        self.identities.get(name.or_else(|| Some(&self.leaked_grant(found)?.lease.as_ref()?.identity))?)
    }

    pub(super) fn leaked_credential(&self, found: &FingerprintMatch) -> Option<&Credential> {
        let LeakSubject::Version(name, _) = &found.subject else { return None };
        self.credentials.get(name)
    }

    pub(super) fn leaked_version(&self, found: &FingerprintMatch) -> Option<&Version> {
        let (LeakSubject::Version(name, number), ValueStatus::Stored) = (&found.subject, found.status) else {
            return None;
        };
        self.versions.get(&(name.clone(), *number))
    }

    pub(super) fn leaked_grant(&self, found: &FingerprintMatch) -> Option<&Grant> {
        let (LeakSubject::Grant(id), ValueStatus::Stored) = (&found.subject, found.status) else {
            return None;
        };
        self.grants.get(id)
    }

    fn leaked_token(&self, found: &FingerprintMatch) -> Option<&Token> {
        let LeakSubject::Token { name, created } = &found.subject else { return None };
        self.tokens.get(name).filter(|token| token.issued == *created)
    }
}
