//! Finds the logins that a revocation covers, and the evidence that each of them is refused.

use std::collections::{BTreeSet, HashMap};

use api::v1;
use document::{RevocationStatus, Tone, evidence, revocation::status_of_logins};
use model::{
    State,
    feed::event::{EventSubject, ReasonCode, Revocation, RevocationSubject},
    name::IdentityName,
    process::{
        attempt::{PlaceObservation, PlaceStatus},
        grant::{Grant, GrantEnd},
        rotation::RotationStage,
    },
    resource::credential::{Credential, Version, VersionState},
    time::{Span, Time},
};

/// The credentials and revoked leases of each identity that a set of revocations names, collected in one pass.
#[derive(Default)]
pub(crate) struct IdentityLogins<'a>(HashMap<&'a IdentityName, (Vec<&'a Credential>, Vec<&'a Grant>)>);

impl<'a> IdentityLogins<'a> {
    pub(crate) fn collect(state: &'a State, rows: &[&'a Revocation]) -> Self {
        let mut all = Self::default();
        for row in rows {
            if let RevocationSubject::Identity(name) = &row.subject {
                all.0.entry(name).or_default();
            }
        }
        if all.0.is_empty() {
            return all;
        }
        for row in state.credentials().values() {
            if let Some((credentials, _)) = all.0.get_mut(&row.identity) {
                credentials.push(row);
            }
        }
        for row in state.grants().values().filter(|row| matches!(row.ended, Some((GrantEnd::Revoked, _)))) {
            if let Some((_, leases)) = row.lease.as_ref().and_then(|lease| all.0.get_mut(&lease.identity)) {
                leases.push(row);
            }
        }
        all
    }

    pub(crate) fn credentials(&self, state: &'a State, subject: &RevocationSubject) -> Vec<&'a Credential> {
        match subject {
            RevocationSubject::Credential(name) | RevocationSubject::Version(name, _) => {
                state.credentials().get(name).into_iter().collect()
            }
            RevocationSubject::Credentials(names) => {
                names.iter().filter_map(|name| state.credentials().get(name)).collect()
            }
            RevocationSubject::Identity(name) => {
                self.0.get(name).map(|(all, _)| all.clone()).unwrap_or_default()
            }
            RevocationSubject::Grant(_) => Vec::new(),
        }
    }

    fn grants(&self, state: &'a State, revocation: &Revocation) -> Vec<&'a Grant> {
        match &revocation.subject {
            RevocationSubject::Grant(id) => state.grants().get(id).into_iter().collect(),
            RevocationSubject::Identity(name) => {
                let leases = self.0.get(name).into_iter().flat_map(|(_, leases)| leases.iter().copied());
                leases
                    .filter(|lease| lease.ended.as_ref().is_some_and(|(_, at)| *at == revocation.at))
                    .collect()
            }
            RevocationSubject::Credential(_)
            | RevocationSubject::Version(..)
            | RevocationSubject::Credentials(_) => Vec::new(),
        }
    }
}

/// The status of one login at one place.
pub(super) struct RefusalCheck<'a> {
    /// Such as `orders-db@3` or `bg-7`.
    pub(super) login: String,
    pub(super) place: &'a str,
    /// `None` until there is a probe result for this place.
    pub(super) place_status: Option<PlaceStatus>,
    pub(super) note: String,
    /// The time by which the place was known to refuse the login.
    pub(super) refused_at: Option<Time>,
    pub(super) version: Option<&'a Version>,
    /// The default until something was tried.
    pub(super) test: v1::TestResult,
}

impl<'a> RefusalCheck<'a> {
    pub(super) fn is_refused(&self) -> bool {
        self.place_status == Some(PlaceStatus::Refused)
    }

    pub(super) fn status(&self) -> (Tone, &'static str) {
        match self.place_status {
            Some(PlaceStatus::Refused) => (Tone::Good, "login refused"),
            Some(PlaceStatus::Works) => (Tone::Bad, "worked when last tried"),
            Some(PlaceStatus::NotReached) => (Tone::Bad, "unreachable"),
            Some(PlaceStatus::CannotBeAsked) => (Tone::Warn, "cannot be checked"),
            Some(PlaceStatus::RefusedSoFar) => (Tone::Warn, "refused so far"),
            Some(PlaceStatus::NotProven) => (Tone::Warn, "not proven"),
            None => (Tone::Warn, "no refusal seen"),
        }
    }

    fn for_version(state: &'a State, version: &'a Version) -> Vec<Self> {
        let target = state
            .credentials()
            .get(&version.credential)
            .map_or("its target", |credential| credential.target.as_str());
        let target_check = || Self {
            version: Some(version),
            ..Self::at_target(format!("{}@{}", version.credential, version.number), target, version.refused)
        };
        let at_place = |observation: &'a PlaceObservation| Self {
            place: if observation.place.is_empty() { target } else { &observation.place },
            test: evidence::at_place(state, version, observation),
            place_status: Some(observation.found),
            note: if observation.found == PlaceStatus::Refused {
                String::new()
            } else {
                observation.note.describe()
            },
            ..target_check()
        };
        if version.places.is_empty() {
            let is_untested = version.state == VersionState::Destroyed && version.refused.is_none();
            return vec![Self {
                note: if is_untested { "it was revoked without a test".to_owned() } else { String::new() },
                test: evidence::of_version(state, version).pop().unwrap_or_default(),
                ..target_check()
            }];
        }
        version.places.iter().map(at_place).collect()
    }

    fn for_grant(grant: &'a Grant) -> Vec<Self> {
        let target_check = || Self::at_target(grant.id.to_string(), grant.target.as_str(), grant.refused_at);
        let at_place = |observation: &'a PlaceObservation| Self {
            place: if observation.place.is_empty() { grant.target.as_str() } else { &observation.place },
            test: evidence::of_grant_at(grant, observation),
            place_status: Some(observation.found),
            note: observation.note.describe(),
            refused_at: if observation.found == PlaceStatus::Refused { grant.refused_at } else { None },
            ..target_check()
        };
        match grant.tested_places() {
            [] => vec![Self { test: evidence::of_grant(grant).pop().unwrap_or_default(), ..target_check() }],
            places => places.iter().map(at_place).collect(),
        }
    }

    fn at_target(login: String, place: &'a str, refused_at: Option<Time>) -> Self {
        Self {
            login,
            place,
            place_status: refused_at.map(|_| PlaceStatus::Refused),
            note: String::new(),
            refused_at,
            version: None,
            test: v1::TestResult::default(),
        }
    }
}

pub(crate) struct RevocationProof<'a> {
    /// Checks without a refusal come first.
    pub(super) checks: Vec<RefusalCheck<'a>>,
    pub(super) tone: Tone,
    /// Such as `revoked login refused after 10s`.
    pub(super) verdict: String,
}

impl<'a> RevocationProof<'a> {
    pub(crate) fn build(state: &'a State, logins: &IdentityLogins<'a>, revocation: &'a Revocation) -> Self {
        let (versions, mut grants) =
            (revoked_versions(state, logins, revocation), logins.grants(state, revocation));
        let logins_with_records = if matches!(revocation.subject, RevocationSubject::Grant(_)) {
            grants.len()
        } else {
            versions.len()
        };
        // A request that ended before its user was created has no login.
        grants.retain(|grant| grant.principal.is_some());
        let status = status_of_logins(state, revocation, &versions, &grants);
        let mut checks: Vec<_> =
            versions.into_iter().flat_map(|version| RefusalCheck::for_version(state, version)).collect();
        checks.extend(grants.into_iter().flat_map(RefusalCheck::for_grant));
        checks.extend(state.password_evidence(revocation).into_iter().map(|evidence| RefusalCheck {
            place_status: Some(evidence.status),
            note: evidence.note.to_owned(),
            test: evidence::of_gate_password(&evidence),
            ..RefusalCheck::at_target(evidence.subject(), evidence.gate.as_str(), evidence.refused_at)
        }));
        checks.sort_by_key(RefusalCheck::is_refused);
        // The revocation has one event for each login that it announced.
        let pruned_logins = revocation.revisions.len().saturating_sub(logins_with_records);
        let (tone, verdict) = describe_verdict(revocation, &status, &checks, pruned_logins);
        Self { checks, tone, verdict }
    }

    /// When the last login was refused, if all of them are.
    pub(crate) fn proven_at(&self) -> Option<Time> {
        let is_proven = self.tone == Tone::Good;
        if is_proven { self.checks.iter().filter_map(|check| check.refused_at).max() } else { None }
    }

    /// Whether a revoked login has not been refused. Holds, and logins whose records were pruned, do not count.
    pub(crate) fn is_outstanding(&self) -> bool {
        self.tone != Tone::Plain && !self.checks.iter().all(RefusalCheck::is_refused)
    }

    /// Fills in missing refusal times. A version records one only once all places refuse it, so until then the time of
    /// the rotation's latest probe is used.
    pub(super) fn fill_refusal_times(&mut self, state: &State) {
        let undated = self.checks.iter_mut().filter(|check| check.is_refused() && check.refused_at.is_none());
        let mut by_credential: HashMap<_, Vec<_>> = HashMap::new();
        for check in undated {
            if let Some(version) = check.version {
                by_credential.entry(&version.credential).or_default().push((version.number, check));
            }
        }
        if by_credential.is_empty() {
            return;
        }
        for rotation in state.rotations().values() {
            for (number, check) in by_credential.get_mut(&rotation.credential).into_iter().flatten() {
                if !rotation.retiring.contains(&*number) {
                    continue;
                }
                let probe = rotation.history.iter().rfind(|entry| entry.stage == RotationStage::ProveRefused);
                check.refused_at = check.refused_at.max(probe.map(|entry| entry.at));
            }
        }
    }
}

/// Returns the versions that the revocation's events refer to. If an event was pruned, its version is found through
/// the revocation revision that the version stores.
fn revoked_versions<'a>(
    state: &'a State,
    logins: &IdentityLogins<'a>,
    revocation: &Revocation,
) -> Vec<&'a Version> {
    let (mut found, mut pruned) = (Vec::new(), BTreeSet::new());
    for revision in &revocation.revisions {
        match state.events().get(revision).map(|event| &event.about) {
            Some(EventSubject::Version { credential, version }) => {
                found.extend(state.versions().get(&(credential.clone(), *version)));
            }
            Some(EventSubject::Grant(_)) => {}
            None => pruned.extend([*revision]),
        }
    }
    if !pruned.is_empty() {
        let all = logins
            .credentials(state, &revocation.subject)
            .into_iter()
            .flat_map(|credential| state.versions_of(&credential.name));
        found.extend(
            all.filter(|version| version.revoked_revision.is_some_and(|revision| pruned.contains(&revision))),
        );
    }
    found
}

/// Words the verdict of `status`. `pruned_logins` is the number of logins whose records no longer exist.
fn describe_verdict(
    revocation: &Revocation,
    status: &RevocationStatus,
    checks: &[RefusalCheck<'_>],
    pruned_logins: usize,
) -> (Tone, String) {
    let is_complete = pruned_logins == 0;
    let last_refused_at = checks.iter().filter_map(|check| check.refused_at).max();
    if revocation.lifted.is_some() {
        return (Tone::Plain, "hold lifted".to_owned());
    }
    if is_complete
        && status.is_refused()
        && let Some(last_refused_at) = last_refused_at
    {
        let text = if last_refused_at < revocation.at {
            "revoked login already refused".to_owned()
        } else {
            format!("revoked login refused after {}", time_since_revocation(revocation, last_refused_at))
        };
        return (Tone::Good, text);
    }
    if revocation.code == ReasonCode::Hold {
        return (Tone::Plain, "on hold, login not disabled".to_owned());
    }
    if is_complete && let Some(exceptions) = status.exceptions() {
        return (Tone::Warn, format!("revoked login {exceptions}"));
    }
    if is_complete && status.is_refused_so_far() {
        return (Tone::Warn, "revoked login refused so far".to_owned());
    }
    let unrefused: Vec<_> = checks.iter().filter(|check| !check.is_refused()).collect();
    let tone =
        if unrefused.iter().any(|check| check.status().0 == Tone::Bad) { Tone::Bad } else { Tone::Warn };
    let reason = match unrefused.as_slice() {
        [] if is_complete && checks.is_empty() => return (Tone::Plain, "no login to revoke".to_owned()),
        [] if pruned_logins > 0 => format!("no record is left of {pruned_logins} of its logins"),
        [] => "the last test is not finished".to_owned(),
        [one] if one.place_status.is_none() => format!("no refusal seen at {}", one.place),
        [one] => format!("{} {}", one.place, one.status().1),
        _ => format!("{} of {} checks saw no refusal", unrefused.len(), checks.len()),
    };
    (tone, format!("refusal not proven yet ({reason})"))
}

/// Returns the time from the revocation to `at`, rounded up to whole seconds so that it is never understated.
pub(crate) fn time_since_revocation(revocation: &Revocation, at: Time) -> Span {
    Span::seconds(at.since(revocation.at).0.div_ceil(1_000))
}
