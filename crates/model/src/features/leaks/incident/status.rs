//! Describes a leaked secret: whether it still works, and how that is known.

use std::cmp::Reverse;

use super::SubscriberIndex;
use crate::{
    State, caps,
    evidence::{RefusalExceptions, is_refused_except_sessions},
    features::leaks::fingerprint::{FingerprintMatch, LeakSubject, ValueStatus},
    finding::sanitize_line,
    name::TargetName,
    process::attempt::{Liveness, PlaceObservation},
    resource::{
        credential::{LeakAction, Strategy, Version, VersionState},
        target::Target,
    },
    table::Row,
    time::Time,
};

pub(super) const REFUSED_SO_FAR: &str =
    "it is refused so far, and is tested again until the target's delay has passed";

/// What a leaked value belongs to. Fields are empty if they do not apply or their row is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeakedSecret {
    /// `version`, `lease`, `grant`, `token`, `gate-password`, `access` or `cluster-key`.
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
    /// The action that applies if a report names none.
    pub on_leak: LeakAction,
    /// What a person must do, if Revolve cannot revoke it.
    pub next_step: String,
}

/// The variants are ordered from the most to the least dangerous.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretStatus {
    Works,
    /// Revoked or expired, but not yet proven refused.
    Ending,
    /// Revolve no longer has the value, and has no proof that it is refused.
    Unknown,
    Refused,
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

pub(super) struct RefusalDoubt {
    pub(super) reason: String,
    pub(super) next_step: String,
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
            LeakSubject::GatePassword(name, _) => ("gate-password", name.to_string(), 0),
            LeakSubject::Admin(secret) => {
                let (kind, name) = secret.kind_and_name();
                (kind, name, 0)
            }
        };
        let (status, refused_at) = self.secret_status(found, self.now());
        let secret = LeakedSecret {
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
            next_step: self.manual_leak_step(found).unwrap_or_default(),
        };
        match self.doubt_about_refusal(found) {
            Some(RefusalDoubt { reason, next_step }) => {
                LeakedSecret { status: SecretStatus::Unknown, status_detail: reason, next_step, ..secret }
            }
            None => secret,
        }
    }

    /// What a person must do about an admin secret, or about a value that a restore has lost.
    pub(super) fn manual_leak_step(&self, found: &FingerprintMatch) -> Option<String> {
        if let Some(secret) = found.admin_secret() {
            return Some(secret.next_step().describe());
        }
        let version = self.leaked_version(found).filter(|it| self.open_loss_of(it).is_some())?;
        let credential = self.leaked_credential(found).filter(|it| !self.has_key_ring(it))?;
        let (name, target, user) = (&credential.name, &credential.target, sanitize_line(&version.principal));
        Some(match credential.strategy {
            Strategy::Overlapping { .. } => {
                format!("a restore has lost it, so remove that key or password of `{user}` at `{target}`")
            }
            Strategy::SingleUser { .. } | Strategy::AlternatingUsers { .. } => format!(
                "a restore has lost it, so run `revolve revoke {name}`, which ends the password of `{user}` \
                 and every other version"
            ),
        })
    }

    /// Why a proof of refusal may be out of date. Revolve has erased the value and a report has only its digest, so the test
    /// cannot be repeated. No decision of the state machine reads this, because the cause has a finding of its own.
    pub(super) fn doubt_about_refusal(&self, found: &FingerprintMatch) -> Option<RefusalDoubt> {
        let (SecretStatus::Refused, refused_at) = self.secret_status(found, self.now()) else { return None };
        if let Some(grant) = self.leaked_grant(found) {
            let (target, user) = (&grant.target, grant.principal.as_deref()?);
            return self.is_revived_user_reported(target, user).then(|| RefusalDoubt {
                reason: format!("it was refused, but its user was then enabled again at `{target}`"),
                next_step: format!("check that `{user}` is gone, and close its finding `end-outstanding`"),
            });
        }
        let LeakSubject::Version(name, _) = &found.subject else { return None };
        if let Some(finding) = self.unwatched_values_finding(name).filter(|it| Some(it.since) > refused_at) {
            return Some(RefusalDoubt {
                reason: "it was refused, but a restore of the target may have brought it back".to_owned(),
                next_step: format!("remove it at the target, and close finding {}", finding.id),
            });
        }
        let is_current_refused_since =
            self.refused_logins().any(|check| check.credential == *name && Some(check.at) > refused_at);
        is_current_refused_since.then(|| RefusalDoubt {
            reason: "it was refused, but now the current version is refused too, so a restore of the \
                     target may have brought it back"
                .to_owned(),
            next_step: format!("run `revolve rotate {name}`"),
        })
    }

    /// Describes what a lookup has just found. Only then is it known that Revolve still holds an admin secret.
    #[must_use]
    pub fn matched_secret(
        &self,
        found: &FingerprintMatch,
        subscribers: Option<&SubscriberIndex<'_>>,
    ) -> LeakedSecret {
        let secret = self.leaked_secret(found, subscribers);
        if found.admin_secret().is_none_or(|admin| self.is_rotated_access(admin)) {
            return secret;
        }
        let status_detail = "Revolve itself uses it, and cannot revoke it".to_owned();
        LeakedSecret { status: SecretStatus::Works, status_detail, ..secret }
    }

    /// The values that may still work, but of which only a fingerprint is left.
    pub fn erased_values_that_may_work(&self) -> impl Iterator<Item = FingerprintMatch> {
        let known = self.fingerprints().keys().map(|subject| self.match_of(subject));
        let erased = known.filter(|found| {
            let sealed = self.leaked_version(found).map(Row::sealed_secret);
            sealed.or(self.leaked_grant(found).map(Row::sealed_secret)).flatten().is_none()
                && !matches!(found.subject, LeakSubject::Token { .. })
                && (self.status_at_issuer(found, self.now()).0 != SecretStatus::Refused
                    || self.doubt_about_refusal(found).is_some())
                && !self.was_retired_manually(found)
                && !self.leaked_credential(found).is_some_and(|row| self.has_key_ring(row))
        });
        let at_gates = self.gate_password_matches().into_values().flatten();
        at_gates.filter(|found| self.open_listener_of(&found.subject).is_some()).chain(erased)
    }

    /// The status of a secret, and since when it is refused if that is known. The worst status at the issuer or at any
    /// gate counts.
    pub(crate) fn secret_status(&self, found: &FingerprintMatch, now: Time) -> (SecretStatus, Option<Time>) {
        let mut statuses = vec![self.status_at_issuer(found, now)];
        statuses.extend(
            self.gate_passwords_of(&found.subject).iter().map(|(_, password)| password.secret_status()),
        );
        let unsure_gate = self.leaked_version(found).and_then(|version| self.gate_that_may_accept(version));
        statuses.extend(unsure_gate.map(|_| (SecretStatus::Unknown, None)));
        statuses
            .into_iter()
            .min_by_key(|(status, at)| (*status, Reverse(*at)))
            .unwrap_or((SecretStatus::Unknown, None))
    }

    pub(super) fn is_refused_so_far(&self, found: &FingerprintMatch) -> bool {
        self.leaked_version(found).is_some_and(Version::is_refused_so_far)
            && self.open_listener_of(&found.subject).is_none()
    }

    /// The status at the target, or for a token at the cluster.
    pub(super) fn status_at_issuer(
        &self,
        found: &FingerprintMatch,
        now: Time,
    ) -> (SecretStatus, Option<Time>) {
        use SecretStatus::{Ending, Refused, Unknown, Works};
        match &found.subject {
            LeakSubject::Version(name, number) => match self.leaked_version(found) {
                Some(version) if version.state.is_live() => (Works, None),
                Some(version) if version.state == VersionState::Revoked => (Ending, None),
                Some(version) if version.is_login_refused(self.level()) => (Refused, version.refused),
                None if self.is_version_pruned(name, *number) && !self.is_key_ring(name) => (Refused, None),
                Some(_) | None => (Unknown, None),
            },
            LeakSubject::Grant(_) => match self.leaked_grant(found) {
                Some(grant) if grant.proven_refused_at().is_some() => (Refused, grant.refused_at),
                Some(grant) if self.counts_as_refused_below_level_6(grant) => (Refused, grant.refused_at),
                Some(grant) if grant.refused_at.is_some() && self.may_have_open_sessions(found) => {
                    (Refused, None)
                }
                Some(grant) if grant.refused_at.is_some() => (Unknown, None),
                Some(grant) if grant.ended.is_none() => (Works, None),
                Some(grant) if grant.stage.step().is_some() => (Ending, None),
                None if self.was_proven_before_pruning(&found.subject) => (Refused, None),
                Some(_) | None => (Unknown, None),
            },
            LeakSubject::Token { .. } => {
                let token = if found.status == ValueStatus::Stored { self.leaked_token(found) } else { None };
                match token {
                    Some(token) if token.is_live(now) => (Works, None),
                    Some(token) => (Refused, token.revoked.into_iter().chain(token.expires).min()),
                    None => (Refused, None),
                }
            }
            // Only gates accept it, and `secret_status` adds their statuses.
            LeakSubject::GatePassword(..) => (Refused, None),
            LeakSubject::Admin(_) => (Unknown, None),
        }
    }

    /// Whether a pruned grant was proven refused. Once its fingerprints are gone too, only an incident can show that.
    fn was_proven_before_pruning(&self, grant: &LeakSubject) -> bool {
        if self.trusts_pruned_grants_below_level_6() {
            return true;
        }
        match self.fingerprints().get(grant) {
            Some(row) => !row.is_unproven,
            None => self
                .incidents()
                .values()
                .any(|leak| leak.found.subject == *grant && leak.refused_at.is_some()),
        }
    }

    fn explain_secret_status(
        &self,
        found: &FingerprintMatch,
        status: SecretStatus,
        refused_at: Option<Time>,
    ) -> String {
        let is_token = matches!(found.subject, LeakSubject::Token { .. });
        if let Some(explanation) = self.explain_status_at_gates(found) {
            return explanation;
        }
        if let Some(exceptions) = self.describe_exceptions(found) {
            return exceptions;
        }
        match (status, refused_at) {
            (SecretStatus::Works, _) => match self.leaked_version(found) {
                Some(version) => self.explain_live_version(version, self.describe_test(found)),
                None => "it has neither expired nor been revoked".to_owned(),
            },
            (SecretStatus::Ending, _) if self.is_refused_so_far(found) => REFUSED_SO_FAR.to_owned(),
            (SecretStatus::Ending, _) => "it is being disabled, but is not yet proven refused".to_owned(),
            (SecretStatus::Refused, Some(at)) if is_token => format!("it expired or was revoked at {at}"),
            (SecretStatus::Refused, Some(at)) => format!("{} at {at}", self.describe_proof(found)),
            (SecretStatus::Refused, None) if found.status == ValueStatus::Replaced => {
                "the token no longer accepts this secret".to_owned()
            }
            (SecretStatus::Refused, None) => "it was disabled, and its record has been pruned".to_owned(),
            (SecretStatus::Unknown, _) if found.admin_secret().is_some() => {
                "it was given to Revolve for its own use, and Revolve cannot test whether it still works"
                    .to_owned()
            }
            (SecretStatus::Unknown, _) if self.was_retired_manually(found) => {
                "a person confirmed that it was disabled; Revolve cannot test this target".to_owned()
            }
            (SecretStatus::Unknown, _) => {
                "Revolve no longer has the value and has no proof that it is refused, so it may still work"
                    .to_owned()
            }
        }
    }

    /// `None` if the status does not depend on a gate.
    fn explain_status_at_gates(&self, found: &FingerprintMatch) -> Option<String> {
        let at_issuer = self.status_at_issuer(found, self.now()).0;
        if at_issuer != SecretStatus::Works
            && let Some((gate, password)) = self.open_listener_of(&found.subject)
        {
            let listener = format!("listener `{}` of gate `{gate}`", sanitize_line(&password.listener));
            return Some(match password.secret_status().0 {
                SecretStatus::Works => format!(
                    "{listener} has reported it as its fixed password, and no revocation has ended it"
                ),
                SecretStatus::Ending | SecretStatus::Unknown | SecretStatus::Refused => {
                    format!("{listener} has not yet confirmed that it refuses this fixed password")
                }
            });
        }
        if matches!(found.subject, LeakSubject::GatePassword(..)) {
            return Some("no gate accepts it as a fixed password any more".to_owned());
        }
        if at_issuer != SecretStatus::Refused {
            return None;
        }
        let gate = self.gate_that_may_accept(self.leaked_version(found)?)?;
        Some(format!(
            "the target refuses it, but it may be a fixed password of gate `{gate}`, which is too old to say"
        ))
    }

    fn leaked_places(&self, found: &FingerprintMatch) -> Option<&[PlaceObservation]> {
        match self.leaked_version(found) {
            Some(version) => Some(version.places.as_slice()),
            None => Some(self.leaked_grant(found)?.tested_places()),
        }
    }

    /// Whether the value can no longer log in, but its sessions may still be open. It then counts as refused, but its
    /// incident leaves a finding.
    pub(super) fn may_have_open_sessions(&self, found: &FingerprintMatch) -> bool {
        self.leaked_places(found).is_some_and(|places| is_refused_except_sessions(places, self.level()))
    }

    pub(super) fn describe_exceptions(&self, found: &FingerprintMatch) -> Option<String> {
        let places = self.leaked_places(found)?;
        Some(format!("it is {}", sanitize_line(&RefusalExceptions::from_places(places)?.to_string())))
    }

    fn describe_test(&self, found: &FingerprintMatch) -> &'static str {
        let target = self.leaked_target(found).and_then(|name| self.targets().get(name));
        let is_lookup = target.is_some_and(|target| target.profile().is_tested_by_lookup);
        if is_lookup { "a lookup of the value" } else { "a test login" }
    }

    fn describe_proof(&self, found: &FingerprintMatch) -> String {
        let evidence = self.leaked_version(found).and_then(|version| version.evidence.as_ref());
        if evidence.is_some_and(|known| known.revived.is_some()) {
            "it had been enabled again, and the target listed it as disabled".to_owned()
        } else {
            format!("{} was refused", self.describe_test(found))
        }
    }

    fn explain_live_version(&self, version: &Version, test: &str) -> String {
        let check = self.login_checks().get(&(version.credential.clone(), version.number));
        let checked = |found| check.filter(|check| check.found == found).map(|check| check.at);
        let evidence = match (checked(Liveness::Refused), checked(Liveness::Live).max(version.verified)) {
            (Some(at), _) => format!("although {test} was refused at {at}"),
            (None, Some(at)) => format!("and {test} succeeded at {at}"),
            (None, None) => "and has not been tested".to_owned(),
        };
        format!("the version is {}, {evidence}", version.state.as_str())
    }

    pub(super) fn was_retired_manually(&self, found: &FingerprintMatch) -> bool {
        self.leaked_version(found).is_some_and(|version| version.revoked_revision.is_some())
            && self
                .leaked_target(found)
                .and_then(|name| self.targets().get(name))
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
            self.consumers()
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
}
