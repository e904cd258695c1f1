//! Rotates and revokes a credential with the production steps. The first attempt at each step meets one failed call.

#![expect(clippy::wildcard_enum_match_arm, reason = "each match names the outcomes that it handles")]

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{
    evidence::VersionEvidence,
    process::attempt::{PlaceObservation, PlaceStatus, PlaceholderKey, Step, StepOutcome, UnfinishedStep},
    resource::target::{SecretPolicy, Target},
    sealed::{Ciphertext, associated},
    time::{Span, Time},
};
use provider_conformance::ApplicationSession;
use provider_sdk::{
    Capabilities, Fault, KeyRights, KeyRules, Login, Material, Password, Probe, Provider, RetireRequest,
    store::Store,
};
use workers::{
    DataKey, RealTools, StepTask, StepTools,
    placement::StorePlacement,
    task::{InstallProgress, LoginProbeRequest, OpenedVersion, ProofContext, RotationContext, StepSubject},
};

use super::{
    FaultSweep,
    calls::{CallFault, FailedCall},
};
use crate::{certificates, eventually, stage::WITHIN};

const CREDENTIAL: &str = "swept";
/// How long a client may take to notice that the server has closed its session.
const CLOSE_PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct SweptCredential<'a> {
    sweep: &'a FaultSweep<'a>,
    pub has_faults: bool,
    /// The running operation, and its last failed call.
    operation: &'static str,
    failed: Option<FailedCall>,
    key: Arc<DataKey>,
    current: Option<OpenedVersion>,
    former_user: Option<String>,
    next_version: u32,
    placeholder: Option<PlaceholderKey>,
    rights: Option<KeyRights>,
    /// When each place last accepted a version.
    accepted: BTreeMap<String, Time>,
    /// What `sever` has reported about the version that is ending.
    severed: Vec<PlaceObservation>,
    /// The places that each step reports without a fault.
    clean_places: BTreeMap<String, BTreeMap<String, PlaceStatus>>,
}

impl<'a> SweptCredential<'a> {
    pub async fn start(sweep: &'a FaultSweep<'a>) -> Self {
        let mut credential = Self {
            sweep,
            has_faults: false,
            operation: "start",
            failed: None,
            key: Arc::new(DataKey::generate(1)),
            current: None,
            former_user: None,
            next_version: 1,
            placeholder: None,
            rights: None,
            accepted: BTreeMap::new(),
            severed: Vec::new(),
            clean_places: BTreeMap::new(),
        };
        let rules = credential.rules();
        if rules.rotates_itself && rules.replaces_in_place {
            // Such a service loses the token with the response, which its own conformance check covers.
            sweep.calls.drop_requests();
        }
        if rules.keeps_last {
            let last = sweep.list_keys(&*sweep.provider()).await.unwrap().pop_first();
            credential.placeholder = last.map(|id| PlaceholderKey::Issued { id });
        }
        if let Some(value) = &sweep.first_value {
            let mut login = Login::new(sweep.strategy.next_username(None), value.clone());
            let request = LoginProbeRequest {
                target: sweep.target.clone(),
                access: sweep.access.clone(),
                login: login.clone(),
            };
            let found = workers::steps::find_adopted_key(
                request,
                sweep.strategy.clone(),
                Arc::new(credential.tools()),
                WITHIN,
            );
            login.principal = found.await.unwrap().key.id;
            credential.current = Some(OpenedVersion { number: 0, login });
        } else {
            credential.add_version().await;
        }
        credential.rights = sweep.provider().inspector().describe_rights(credential.current()).await.unwrap();
        credential
    }

    pub fn current(&self) -> &Login {
        &self.current.as_ref().unwrap().login
    }

    /// Returns the retired login.
    pub async fn rotate(&mut self) -> Login {
        self.operation = "rotation";
        let (old, keys) = (self.current.clone().unwrap(), self.count_keys().await);
        let sessions = self.open_sessions().await;
        self.add_version().await;
        self.end_version(&old, sessions).await;
        if self.count_keys().await != keys && self.has_faults {
            self.report("end", "a key was left behind");
        }
        if self.sweep.provider().inspector().describe_rights(self.current()).await.unwrap() != self.rights {
            self.report("end", "the new value has other rights");
        }
        old.login
    }

    /// Ends the current value, and then replaces it. A token that rotates itself can only be ended last.
    pub async fn revoke(&mut self) {
        if !self.rules().rotates_itself {
            self.operation = "revocation";
            let (sessions, old) = (self.open_sessions().await, self.current.take().unwrap());
            self.end_version(&old, sessions).await;
            self.add_version().await;
        }
    }

    /// Leaves the account without a key of the sweep.
    pub async fn finish(mut self) {
        if self.count_keys().await.is_some() {
            (self.operation, self.has_faults) = ("cleanup", false);
            let last = self.current.take().unwrap();
            self.end_version(&last, Vec::new()).await;
        }
    }

    async fn add_version(&mut self) {
        let number = self.next_version;
        let login = match self.complete(Step::Prepare, None).await {
            StepOutcome::Prepared { principal, sealed } => self.unseal(principal, &sealed),
            StepOutcome::Reserved { principal, .. } => Login::new(principal, Material::default()),
            other => panic!("{other}"),
        };
        let mut candidate = OpenedVersion { number, login };
        if let StepOutcome::Issued { principal, sealed, .. } =
            self.complete(Step::Install, Some(&candidate)).await
        {
            (candidate.login, self.placeholder) = (self.unseal(principal, &sealed), None);
        }
        let verified = self.complete(Step::Verify, Some(&candidate)).await;
        self.accepted.extend(statuses_of(&verified).into_keys().chain([String::new()]).map(|it| (it, now())));
        (self.former_user, self.next_version) = (Some(candidate.login.principal.clone()), number + 1);
        self.current = Some(candidate);
    }

    async fn end_version(&mut self, old: &OpenedVersion, mut sessions: Vec<Box<dyn ApplicationSession>>) {
        let (has_faults, deadline) = (self.has_faults, Instant::now() + WITHIN);
        loop {
            self.severed.clear();
            self.complete(Step::Retire, Some(old)).await;
            let severed = self.complete(Step::Sever, Some(old)).await;
            let is_severed = self.is_final(Step::Sever, &severed);
            if is_severed && !are_closed(&mut sessions).await {
                self.report("sever", format!("a session is still open after: {severed}"));
            }
            self.severed = places_of(&severed).cloned().collect();
            let proof = self.complete(Step::ProveRefused, Some(old)).await;
            if is_severed && self.is_final(Step::ProveRefused, &proof) {
                if self.test(&old.login).await.iter().any(Probe::is_accepted) {
                    self.report("prove-refused", format!("the old login works after: {proof}"));
                }
                break;
            }
            assert!(Instant::now() < deadline, "{:?}: {severed}; {proof}", self.failed);
            self.has_faults = false;
        }
        self.has_faults = has_faults;
    }

    /// Whether the cluster would not repeat the step. Then it must have covered the same places as without a fault.
    fn is_final(&mut self, step: Step, outcome: &StepOutcome) -> bool {
        let is_pending = |it: &PlaceObservation| {
            matches!(it.found, PlaceStatus::Works | PlaceStatus::NotReached) || it.test.repeat_after.is_some()
        };
        if matches!(outcome, StepOutcome::StillLive { .. }) || places_of(outcome).any(is_pending) {
            return false;
        }
        let statuses = statuses_of(outcome);
        let name = format!("{} {}", self.operation, step.as_str());
        let clean = self.clean_places.entry(name).or_insert_with(|| statuses.clone());
        // The names of accounts alternate with the user.
        if clean.values().eq(statuses.values()) {
            return true;
        }
        // A missing permission may last, so it may end the step with a named exception.
        let names_exception = statuses.values().any(|it| *it != PlaceStatus::Refused);
        if !names_exception || self.failed.as_ref().is_none_or(|it| it.fault == CallFault::Cut) {
            let violation = format!("it ends with {statuses:?} instead of {clean:?}");
            self.report(step.as_str(), violation);
        }
        false
    }

    /// Repeats a step until it succeeds. The login in use has to survive each attempt.
    async fn complete(&mut self, step: Step, version: Option<&OpenedVersion>) -> StepOutcome {
        let (name, mut failures) = (format!("{} {}", self.operation, step.as_str()), 0);
        let mut may_fail = self.has_faults;
        let earlier = self.sweep.violations.borrow().join("\n");
        eventually(format!("{name} to succeed\n{earlier}"), WITHIN, async || {
            let (task, tools) = (self.task(step, version, failures), self.tools());
            let attempt = Box::pin(workers::steps::step(&task, &tools));
            let (outcome, failed) =
                if may_fail { self.sweep.calls.fail_next(&name, attempt).await } else { (attempt.await, None) };
            if let Some(failed) = failed {
                let is_cut = failed.fault == CallFault::Cut;
                (may_fail, self.failed) = (false, Some(failed));
                if is_cut && matches!(&outcome, StepOutcome::Failed { failure, .. } if !failure.class.is_transient()) {
                    self.report(step.as_str(), format!("a lost connection counts as a lasting failure: {outcome}"));
                }
                self.check_late_request(step, &outcome);
                self.check_current(step).await;
            }
            if matches!(outcome, StepOutcome::Failed { .. }) {
                Box::pin(self.delete_unmarked_keys(&outcome.to_string())).await;
            }
            match &outcome {
                StepOutcome::Unfinished(UnfinishedStep::Placeholder(key)) => self.placeholder = Some(key.clone()),
                StepOutcome::Failed { .. } | StepOutcome::Unknown { .. } | StepOutcome::Unfinished(_) => failures += 1,
                _ => return Ok(outcome),
            }
            Err(format!("{outcome}, after {:?}", self.failed))
        })
        .await
    }

    /// Deletes the lost keys that a failure names, as a person has to at a service without marks.
    async fn delete_unmarked_keys(&mut self, failure: &str) {
        if !failure.contains("that Revolve has no record of") {
            return;
        }
        let (provider, request) = (self.sweep.provider(), format!("{CREDENTIAL}-{}", self.next_version));
        for account in self.sweep.strategy.usernames() {
            if provider.issuer().find_marked_keys(account, &request).await.unwrap().is_some() {
                continue;
            }
            let keys = provider.issuer().list_keys(account).await.unwrap();
            for key in keys.iter().filter(|key| failure.contains(&format!("`{}`", key.id))) {
                let is_last = provider.issuer().list_keys(account).await.unwrap().len() == 1;
                if !(self.rules().keeps_last && is_last) {
                    let login = Login::new(&key.id, Material::default());
                    let request = RetireRequest { login: &login, survivor: None };
                    let Err(fault) = provider.retire(&request).await else { continue };
                    // Such a service may also keep its only active key beside inactive ones.
                    assert!(self.rules().keeps_last, "{fault}");
                }
                self.placeholder = Some(PlaceholderKey::Issued { id: key.id.clone() });
            }
        }
    }

    /// The target may yet carry out a request that was cut. The cluster allows for that only after an unknown outcome.
    fn check_late_request(&self, step: Step, outcome: &StepOutcome) {
        let was_cut = self.failed.as_ref().is_some_and(|call| {
            call.fault == CallFault::Cut && (call.text == "retire" || call.text.starts_with("DELETE /"))
        });
        let reuses_user = self.sweep.strategy.usernames().len() > 1;
        if step == Step::Retire && was_cut && reuses_user && matches!(outcome, StepOutcome::Failed { .. }) {
            self.report(step.as_str(), format!("a request that may arrive late counts as failed: {outcome}"));
        }
    }

    async fn check_current(&self, step: Step) {
        let is_overwritten =
            matches!(step, Step::Install | Step::Verify) && !self.sweep.strategy.has_overlap();
        if is_overwritten {
            return;
        }
        let Some(current) = &self.current else { return };
        if self.test(&current.login).await.iter().any(|probe| matches!(probe, Probe::Refused(_))) {
            self.report(step.as_str(), "the login in use is refused");
        }
    }

    /// Tries a login at every place, while no call fails.
    async fn test(&self, login: &Login) -> Vec<Probe> {
        match self.sweep.is_valid {
            Some(is_valid) => vec![if is_valid(login) { Probe::Live } else { Probe::Refused(String::new()) }],
            None => self.sweep.provider().probe_everywhere(login).await.into_iter().map(|it| it.1).collect(),
        }
    }

    async fn open_sessions(&self) -> Vec<Box<dyn ApplicationSession>> {
        let mut sessions = Vec::new();
        for application in &self.sweep.applications {
            let what = format!("a session after {:?}", self.failed);
            sessions.push(eventually(what, WITHIN, async || application.open(self.current()).await).await);
        }
        sessions
    }

    async fn count_keys(&self) -> Option<usize> {
        Some(self.sweep.list_keys(&*self.sweep.provider()).await?.len())
    }

    fn task(&self, step: Step, version: Option<&OpenedVersion>, failures: u32) -> StepTask {
        let is_ending = matches!(step, Step::Retire | Step::Sever | Step::ProveRefused);
        let retiring = if is_ending { Vec::from_iter(version.cloned()) } else { Vec::new() };
        let mut recorded_principals =
            Vec::from_iter(self.current.iter().chain(&retiring).map(|it| it.login.principal.clone()));
        if let Some(PlaceholderKey::Issued { id }) = &self.placeholder {
            recorded_principals.push(id.clone());
        }
        let evidence = VersionEvidence { accepted: self.accepted.clone(), ..VersionEvidence::default() };
        let rotation = RotationContext {
            credential: CREDENTIAL.parse().unwrap(),
            strategy: self.sweep.strategy.clone(),
            former_user: self.former_user.clone(),
            next_version: self.next_version,
            candidate: if is_ending { None } else { version.cloned() },
            current: self.current.clone(),
            survivor: self.current.clone(),
            placements: Vec::new(),
            install: InstallProgress::Installed,
            is_reverting: false,
            last_used: None,
            is_own_login: false,
            inherited: Vec::new(),
            recorded_principals,
            placeholder: self.placeholder.clone(),
            waited: Span::days(1),
            needed_until: now().plus(Span::hours(1)),
            ring: None,
            watched_since: now(),
            lifetime: Some(Span::hours(1)),
            places: retiring.iter().map(|it| (it.number, self.severed.clone())).collect(),
            proof: ProofContext {
                keeps_evidence: true,
                may_have_lost_key: true,
                repeats_lost_ending: true,
                now: now(),
                versions: retiring.iter().map(|it| (it.number, evidence.clone())).collect(),
                recorded_rights: self.rights.clone(),
                verified_age: Some(Span::days(3650)),
                ..ProofContext::default()
            },
            retiring,
        };
        let (target, access, key) =
            (self.sweep.target.clone(), self.sweep.access.clone(), Arc::clone(&self.key));
        StepTask { step, subject: StepSubject::Rotation(rotation), target, access, key, failures }
    }

    fn unseal(&self, principal: String, sealed: &Ciphertext) -> Login {
        let associated_data = associated::version(&CREDENTIAL.parse().unwrap(), self.next_version);
        Login::new(principal, Material::from_text(self.key.open(sealed, &associated_data).unwrap()))
    }

    fn tools(&self) -> UndelayedTools {
        UndelayedTools(RealTools { node: self.sweep.node.clone() })
    }

    fn rules(&self) -> KeyRules {
        self.tools().key_rules(&self.sweep.target)
    }

    fn report(&self, step: &str, violation: impl std::fmt::Display) {
        self.sweep.report(&format!("{} {step}", self.operation), self.failed.as_ref(), violation);
    }
}

/// Leaves out the minutes for which a hosted service may disagree with itself. The conformance suite covers them.
struct UndelayedTools(RealTools);

#[async_trait::async_trait]
impl StepTools for UndelayedTools {
    fn key_rules(&self, target: &Target) -> KeyRules {
        KeyRules { usable_after: Span(0), refused_after: Span(0), ..self.0.key_rules(target) }
    }

    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        self.0.provider(target, access)
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        self.0.capabilities(target)
    }

    async fn store(&self, placement: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        self.0.store(placement).await
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        self.0.generate_password(policy)
    }

    fn random_suffix(&self) -> String {
        self.0.random_suffix()
    }

    fn random_fraction(&self) -> f64 {
        self.0.random_fraction()
    }
}

async fn are_closed(sessions: &mut [Box<dyn ApplicationSession>]) -> bool {
    let deadline = Instant::now() + CLOSE_PATIENCE;
    for session in sessions {
        while session.is_alive().await {
            if Instant::now() > deadline {
                return false;
            }
            tokio::task::yield_now().await;
        }
    }
    true
}

fn places_of(outcome: &StepOutcome) -> impl Iterator<Item = &PlaceObservation> {
    let places = if let StepOutcome::Observed { places, .. } = outcome { &places[..] } else { &[] };
    places.iter().map(|place| &place.observation)
}

fn statuses_of(outcome: &StepOutcome) -> BTreeMap<String, PlaceStatus> {
    places_of(outcome).map(|it| (it.place.clone(), it.found)).collect()
}

fn now() -> Time {
    Time(u64::try_from(certificates::now().as_millis()).unwrap())
}
