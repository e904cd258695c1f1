//! Rotates one credential for the conformance test, using the production steps.

mod hostile;
mod keys;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::{
    evidence::VersionEvidence,
    name::{CredentialName, GrantId},
    process::attempt::{Liveness, PlaceStatus, PlaceholderKey, Step, StepOutcome, UnfinishedStep},
    resource::target::Target,
    sealed::{Ciphertext, associated},
    time::{Span, Time},
};
use provider_sdk::{KeyRights, Login, Material, Probe, ValueOrigin};
use secrecy::ExposeSecret as _;
use tokio::time::{Instant, sleep, timeout};
use workers::{
    seal::DataKey,
    steps,
    task::{
        GrantContext, OpenedVersion, ProofContext, RotationContext, StepSubject, StepTask, SurvivorDoubt,
    },
};

use crate::{ApplicationSession, CheckVerdict, ConformanceSuite, TestApplication, error::CheckError};

/// Attempts at a step that fails transiently.
const MAX_ATTEMPTS: u32 = 12;
/// The pause after the first attempt. It grows linearly with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest pause while the target spreads a change.
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// Lifetime of a temporary user.
const TEMPORARY_USER_TTL: Span = Span::minutes(10);
/// Secrets shorter than this may appear in a message by chance.
const MIN_SECRET_LEN: usize = 8;

pub(super) struct TrialRotation<'a> {
    suite: &'a ConformanceSuite<'a>,
    name: CredentialName,
    key: Arc<DataKey>,
    /// The versions that are not retired, oldest first.
    versions: Vec<OpenedVersion>,
    last_retired: Option<OpenedVersion>,
    /// What tests have shown about each version, as the cluster would store it.
    evidence: BTreeMap<u32, VersionEvidence>,
    /// The rights of the adopted value, as the cluster would record them.
    pub(super) rights: Option<KeyRights>,
    former_user: Option<String>,
    placeholder: Option<PlaceholderKey>,
    /// The ids of the keys that the target has issued to this test.
    issued_ids: Vec<String>,
    /// Whether steps wait for the delays that the target declares.
    pub(super) awaits_delays: bool,
    next_version: u32,
    session: Option<Box<dyn ApplicationSession>>,
    secrets: Vec<Material>,
    messages: Vec<String>,
}

impl<'a> TrialRotation<'a> {
    pub(super) fn new(suite: &'a ConformanceSuite<'a>) -> Self {
        Self {
            suite,
            name: "exam".parse().expect("it is a name"),
            key: Arc::new(DataKey::generate(1)),
            versions: Vec::new(),
            last_retired: None,
            evidence: BTreeMap::new(),
            rights: None,
            former_user: None,
            placeholder: None,
            issued_ids: Vec::new(),
            awaits_delays: true,
            next_version: 1,
            session: None,
            secrets: suite.access.iter().cloned().collect(),
            messages: Vec::new(),
        }
    }

    pub(super) fn origin(&self) -> Result<ValueOrigin, CheckError> {
        Ok(self.suite.tools.capabilities(&self.suite.target)?.origin)
    }

    /// Prepares a candidate, without installing it at the target.
    pub(super) async fn prepare(&mut self) -> Result<OpenedVersion, CheckError> {
        let number = self.next_version;
        let outcome = self.run_rotation_step(Step::Prepare, self.rotation(None, &[])).await?;
        let login = match outcome {
            StepOutcome::Prepared { principal, sealed } => self.unseal_login(principal, &sealed, number)?,
            StepOutcome::Reserved { principal, .. } => Login::new(principal, Material::default()),
            other => return Err(CheckError::step(Step::Prepare, other)),
        };
        self.next_version += 1;
        Ok(OpenedVersion { number, login })
    }

    /// Installs a candidate, and retries while the outcome is unknown.
    pub(super) async fn install(&mut self, candidate: OpenedVersion) -> Result<OpenedVersion, CheckError> {
        match self.run_rotation_step(Step::Install, self.rotation(Some(&candidate), &[])).await? {
            StepOutcome::Done { .. } => Ok(candidate),
            StepOutcome::Issued { principal, sealed, .. } => {
                self.placeholder = None;
                let login = self.unseal_login(principal, &sealed, candidate.number)?;
                Ok(OpenedVersion { login, ..candidate })
            }
            other => Err(CheckError::step(Step::Install, other)),
        }
    }

    /// Installs and verifies a candidate, which is then the newest version.
    pub(super) async fn complete(&mut self, candidate: OpenedVersion) -> Result<String, CheckError> {
        let candidate = self.install(candidate).await?;
        self.verify(candidate).await
    }

    async fn verify(&mut self, candidate: OpenedVersion) -> Result<String, CheckError> {
        let outcome = self.run_rotation_step(Step::Verify, self.rotation(Some(&candidate), &[])).await?;
        let (StepOutcome::Done { note: verified } | StepOutcome::Observed { note: verified, .. }) =
            outcome.clone()
        else {
            return Err(CheckError::step(Step::Verify, outcome));
        };
        // The cluster remembers each place that has accepted a version, as the control of its later refusal.
        let working = hostile::places_of(&outcome).filter(|place| place.found == PlaceStatus::Works);
        let places = working.map(|place| place.place.clone()).chain([String::new()]);
        self.evidence
            .entry(candidate.number)
            .or_default()
            .accepted
            .extend(places.map(|place| (place, now())));
        self.former_user = Some(candidate.login.principal.clone());
        self.versions.push(candidate);
        Ok(verified)
    }

    pub(super) async fn add_version(&mut self) -> Result<String, CheckError> {
        let candidate = self.prepare().await?;
        self.complete(candidate).await
    }

    pub(super) async fn install_with(
        &mut self,
        target: &Target,
        access: Option<Material>,
        candidate: &OpenedVersion,
    ) -> StepOutcome {
        let subject = StepSubject::Rotation(self.rotation(Some(candidate), &[]));
        let task = StepTask { target: target.clone(), access, ..self.task(Step::Install, subject) };
        self.run_once(&task).await
    }

    pub(super) async fn try_install(&mut self, candidate: &OpenedVersion) -> StepOutcome {
        let task = self.task(Step::Install, StepSubject::Rotation(self.rotation(Some(candidate), &[])));
        self.run_once(&task).await
    }

    /// Starts a step and abandons it, as a crashing node would.
    pub(super) async fn interrupt_after(&mut self, delay: Duration, step: Step, candidate: &OpenedVersion) {
        let task = self.task(step, StepSubject::Rotation(self.rotation(Some(candidate), &[])));
        if let Ok(outcome) = timeout(delay, steps::step(&task, &*self.suite.tools)).await {
            self.record(&outcome);
        } else if candidate.login.material.is_empty() {
            // The cluster also backs off before it has another value issued.
            sleep(Duration::from_millis(model::caps::LOST_ATTEMPT_BACKOFF.0)).await;
        }
    }

    pub(super) fn previous_version(&self) -> Result<&OpenedVersion, CheckError> {
        let previous = self.versions.len().checked_sub(2).map(|index| &self.versions[index]);
        previous.ok_or(CheckError::NoVersion("previous"))
    }

    /// Retires the previous version, and checks that the newest still works.
    pub(super) async fn retire_previous(&mut self) -> Result<String, CheckError> {
        let old = self.previous_version()?.clone();
        let index = self.versions.len() - 2;
        let note = self.retire(&old).await?;
        self.versions.remove(index);
        let newest = self.versions.last().expect("the newest stays").login.clone();
        match self.probe(&newest).await {
            Probe::Live => Ok(note),
            probe => Err(CheckError::LoginFails { login: "the newest login", place: String::new(), probe }),
        }
    }

    /// Retires all remaining versions, as a revocation does.
    pub(super) async fn retire_all(&mut self) -> Result<String, CheckError> {
        let mut notes = Vec::new();
        while let Some(last) = self.versions.pop() {
            notes.push(self.retire(&last).await?);
        }
        notes.dedup();
        Ok(notes.join("; "))
    }

    /// Retires all but the newest version. Stops tracking that one and returns it, for the caller to revoke.
    pub(super) async fn revoke_newest(&mut self) -> Result<OpenedVersion, CheckError> {
        let newest = self.versions.pop().ok_or(CheckError::NoVersion("current"))?;
        for old in std::mem::take(&mut self.versions) {
            self.retire_where_reachable(&old).await?;
        }
        Ok(newest)
    }

    /// Retires a version at every place that responds, and returns the result at each place.
    pub(super) async fn retire_where_reachable(
        &mut self,
        old: &OpenedVersion,
    ) -> Result<Vec<(String, Probe)>, CheckError> {
        self.retire(old).await?;
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let probes = provider.probe_everywhere(&old.login).await;
        let is_live = |(_, probe): &&(String, Probe)| matches!(probe, Probe::Live | Probe::Admitted(_));
        match probes.iter().find(is_live) {
            Some((place, probe)) => Err(CheckError::LoginNotRefused {
                login: "the old login",
                place: place.clone(),
                probe: probe.clone(),
            }),
            None => Ok(probes),
        }
    }

    /// Retires a version repeatedly, until every place has responded.
    pub(super) async fn retire_everywhere(&mut self, old: &OpenedVersion) -> Result<(), CheckError> {
        let mut last_result = String::new();
        for attempt in 1..=MAX_ATTEMPTS {
            match self.retire_where_reachable(old).await {
                Ok(probes) if probes.iter().all(|(_, probe)| probe.liveness() != Liveness::Unknown) => {
                    return Ok(());
                }
                Ok(probes) => last_result = summarize_probes(&probes),
                Err(error) => last_result = error.to_string(),
            }
            sleep(RETRY_DELAY * attempt).await;
        }
        Err(CheckError::RevocationIncomplete { last_result })
    }

    /// Checks that no place refuses the newest version.
    pub(super) async fn check_not_refused(&self) -> Result<(), CheckError> {
        let newest = &self.versions.last().ok_or(CheckError::NoVersion("current"))?.login;
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let probes = provider.probe_everywhere(newest).await;
        match probes.into_iter().find(|(_, probe)| matches!(probe, Probe::Refused(_))) {
            Some((place, probe)) => Err(CheckError::LoginFails { login: "the login in use", place, probe }),
            None => Ok(()),
        }
    }

    /// Checks that the comparison of rights would not keep the previous version.
    pub(super) async fn check_no_lost_rights(&self) -> Result<(), CheckError> {
        let [.., old, new] = &self.versions[..] else { return Err(CheckError::NoVersion("previous")) };
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let lost =
            provider.inspector().find_lost_rights(&self.suite.strategy, &old.login, &new.login).await?;
        if lost.is_empty() { Ok(()) } else { Err(CheckError::RightsLost { lost: lost.join("; ") }) }
    }

    /// Waits until the newest version works at every place that can be probed.
    pub(super) async fn wait_until_accepted(&self) -> Result<(), CheckError> {
        let newest = &self.versions.last().ok_or(CheckError::NoVersion("current"))?.login;
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let mut result = Ok(());
        for attempt in 1..=MAX_ATTEMPTS {
            let probes = provider.probe_everywhere(newest).await;
            let is_failure =
                |(_, probe): &(String, Probe)| matches!(probe, Probe::Refused(_) | Probe::Unknown(_));
            let Some((place, probe)) = probes.into_iter().find(is_failure) else { return Ok(()) };
            result = Err(CheckError::LoginFails { login: "the new login", place, probe });
            sleep(RETRY_DELAY * attempt).await;
        }
        result
    }

    async fn retire(&mut self, old: &OpenedVersion) -> Result<String, CheckError> {
        let rotation = |trial: &Self| trial.rotation(None, std::slice::from_ref(old));
        // As in a cluster, a planned retirement first tests the new login and compares the rights. A revoked version is
        // no longer tracked, and waits for neither.
        let mut retirement = rotation(self);
        if self.suite.strategy.has_overlap() && self.versions.iter().any(|it| it.number == old.number) {
            retirement.proof.must_match_old_version = true;
            retirement.proof.survivor_doubt = Some(SurvivorDoubt::Untested);
        }
        let retired = self.run_rotation_step(Step::Retire, retirement).await?;
        let accepted = hostile::places_of(&retired).map(|place| (place.place.clone(), now()));
        self.evidence.entry(old.number).or_default().accepted.extend(accepted);
        let note = self.run_to_completion(Step::Sever, rotation(self)).await?;
        let proof = self.run_to_completion(Step::ProveRefused, rotation(self)).await;
        proof.map_err(|error| CheckError::NotProven {
            error: Box::new(error),
            retired: retired.to_string(),
        })?;
        self.last_retired = Some(old.clone());
        Ok(note)
    }

    /// Rolls a candidate back, and checks that it is refused.
    pub(super) async fn roll_back(&mut self, candidate: OpenedVersion) -> Result<String, CheckError> {
        let note = self.run_to_completion(Step::Rollback, self.rotation(Some(&candidate), &[])).await?;
        if self.rules().refused_after > Span(0) {
            // The cluster leaves this to a follow-up rotation.
            let follow_up = self.rotation(None, std::slice::from_ref(&candidate));
            self.run_to_completion(Step::ProveRefused, follow_up).await?;
        }
        match self.probe(&candidate.login).await {
            Probe::Refused(_) => Ok(note),
            probe => Err(CheckError::LoginNotRefused { login: "the candidate", place: String::new(), probe }),
        }
    }

    pub(super) async fn probe(&self, login: &Login) -> Probe {
        match self.suite.tools.provider(&self.suite.target, self.suite.access.as_ref()) {
            Ok(provider) => provider.probe(login).await,
            Err(fault) => Probe::Unknown(fault),
        }
    }

    pub(super) async fn open_session(&mut self, application: &dyn TestApplication) -> Result<(), CheckError> {
        let login = &self.versions.last().ok_or(CheckError::NoVersion("current"))?.login;
        self.session = Some(application.open(login).await.map_err(CheckError::Setup)?);
        Ok(())
    }

    pub(super) fn session(&mut self) -> Option<&mut (dyn ApplicationSession + 'static)> {
        self.session.as_deref_mut()
    }

    pub(super) async fn test_temporary_user(
        &mut self,
        role: &str,
        application: Option<&dyn TestApplication>,
    ) -> Result<String, CheckError> {
        let id = GrantId(u64::from(std::process::id()));
        let valid_until = now().plus(TEMPORARY_USER_TTL);
        let mut grant = GrantContext {
            id,
            role: role.to_owned(),
            permissions: None,
            is_confined: false,
            login: None,
            valid_until,
            accepted: Some(BTreeMap::new()),
            relies_on_other_lease: false,
            comparison: None,
            may_keep_user: false,
        };
        let (principal, sealed) = match self.run_grant_step(Step::Prepare, &grant).await? {
            StepOutcome::Prepared { principal, sealed } => (principal, sealed),
            other => return Err(CheckError::step(Step::Prepare, other)),
        };
        let text = self.key.open(&sealed, &associated::grant(id)).map_err(CheckError::setup)?;
        let login = Login::new(principal, Material::from_text(text));
        self.secrets.push(login.material.clone());
        grant.login = Some(login.clone());
        for _ in 0..2 {
            let installed = self.run_grant_step(Step::Install, &grant).await?;
            grant.accepted =
                Some(hostile::places_of(&installed).map(|place| (place.place.clone(), now())).collect());
        }
        let mut session = match application {
            Some(application) => Some(application.open(&login).await.map_err(CheckError::Setup)?),
            None => None,
        };
        for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove, Step::Remove] {
            self.run_grant_step(step, &grant).await?;
        }
        if let Some(session) = &mut session
            && session.is_alive().await
        {
            return Err(CheckError::TemporarySessionOpen);
        }
        match self.probe(&login).await {
            Probe::Refused(reason) => Ok(reason),
            probe => {
                Err(CheckError::LoginNotRefused { login: "the temporary user", place: String::new(), probe })
            }
        }
    }

    async fn run_grant_step(&mut self, step: Step, grant: &GrantContext) -> Result<StepOutcome, CheckError> {
        self.run_with_retries(self.task(step, StepSubject::Grant(grant.clone()))).await
    }

    /// Checks that no step outcome contained a secret.
    pub(super) fn check_no_leaks(&self) -> CheckVerdict {
        let secrets = self.secrets.iter().flat_map(Material::iter).map(|(_, secret)| secret.expose_secret());
        let leak = secrets
            .filter(|secret| secret.len() >= MIN_SECRET_LEN)
            .find_map(|secret| self.messages.iter().find(|message| message.contains(secret)));
        match leak {
            Some(_) => CheckVerdict::Failed("a message contains a secret".into()),
            None => CheckVerdict::Passed(format!("{} messages checked", self.messages.len())),
        }
    }

    fn unseal_login(
        &mut self,
        principal: String,
        sealed: &Ciphertext,
        number: u32,
    ) -> Result<Login, CheckError> {
        let associated_data = associated::version(&self.name, number);
        let text = self.key.open(sealed, &associated_data).map_err(CheckError::setup)?;
        let login = Login::new(principal, Material::from_text(text));
        self.secrets.push(login.material.clone());
        Ok(login)
    }

    fn rotation(&self, candidate: Option<&OpenedVersion>, retiring: &[OpenedVersion]) -> RotationContext {
        let is_remaining =
            |version: &&OpenedVersion| !retiring.iter().any(|old| old.number == version.number);
        let current = self.versions.iter().rfind(is_remaining).cloned();
        let recorded_principals = self
            .versions
            .iter()
            .map(|version| &version.login.principal)
            .chain(self.placeholder_id())
            .cloned()
            .collect();
        RotationContext {
            credential: self.name.clone(),
            strategy: self.suite.strategy.clone(),
            former_user: self.former_user.clone(),
            next_version: self.next_version,
            candidate: candidate.cloned(),
            survivor: current.clone(),
            current,
            retiring: retiring.to_vec(),
            placements: Vec::new(),
            install: workers::task::InstallProgress::Installed,
            is_reverting: false,
            last_used: None,
            is_own_login: false,
            inherited: Vec::new(),
            recorded_principals,
            placeholder: self.placeholder.clone(),
            waited: Span(0),
            needed_until: now().plus(Span::days(1)),
            ring: None,
            watched_since: now(),
            lifetime: Some(Span::days(1)),
            places: BTreeMap::new(),
            proof: ProofContext {
                keeps_evidence: true,
                may_have_lost_key: true,
                now: now(),
                versions: self.evidence.clone(),
                recorded_rights: self.rights.clone(),
                // The values are verified, and with this age no provider skips a test because of that.
                verified_age: Some(Span::days(3650)),
                ..ProofContext::default()
            },
        }
    }

    fn task(&self, step: Step, subject: StepSubject) -> StepTask {
        let ConformanceSuite { target, access, .. } = self.suite;
        let key = Arc::clone(&self.key) as Arc<_>;
        StepTask { step, subject, target: target.clone(), access: access.clone(), key, failures: 0 }
    }

    async fn run_to_completion(
        &mut self,
        step: Step,
        rotation: RotationContext,
    ) -> Result<String, CheckError> {
        match self.run_rotation_step(step, rotation).await? {
            StepOutcome::Done { note } | StepOutcome::Observed { note, .. } => Ok(note),
            other => Err(CheckError::step(step, other)),
        }
    }

    async fn run_rotation_step(
        &mut self,
        step: Step,
        rotation: RotationContext,
    ) -> Result<StepOutcome, CheckError> {
        self.run_with_retries(self.task(step, StepSubject::Rotation(rotation))).await
    }

    /// Repeats a step as the cluster would, with shorter pauses.
    async fn run_with_retries(&mut self, mut task: StepTask) -> Result<StepOutcome, CheckError> {
        let (mut attempt, mut has_agreed, started) = (1, false, Instant::now());
        loop {
            if let StepSubject::Rotation(rotation) = &mut task.subject {
                let elapsed_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
                let skips_delay = !self.awaits_delays || has_agreed;
                rotation.waited = Span(if skips_delay { u64::MAX } else { elapsed_ms });
                rotation.placeholder.clone_from(&self.placeholder);
                rotation.recorded_principals.extend(self.placeholder_id().cloned());
            }
            let outcome = self.run_once(&task).await;
            let is_transient = match &outcome {
                StepOutcome::Failed { failure, .. } => failure.class.is_transient() || failure.kept.is_some(),
                StepOutcome::Unknown { .. } | StepOutcome::StillLive { .. } => true,
                StepOutcome::Unfinished(UnfinishedStep::Waiting { retry_after, .. }) => {
                    sleep(Duration::from_millis(retry_after.0)).await;
                    continue;
                }
                // One round of tests that agree is enough here. The cluster would also wait for the declared delay.
                StepOutcome::Observed { .. }
                    if task.step == Step::ProveRefused
                        && hostile::has_status(&outcome, PlaceStatus::Works) =>
                {
                    let Some(pause) = outcome.repeat_after() else {
                        return Err(CheckError::step(task.step, outcome));
                    };
                    sleep(Duration::from_millis(pause.0).min(MAX_PAUSE)).await;
                    continue;
                }
                StepOutcome::Observed { .. }
                    if outcome.repeat_after().is_some() && task.step == Step::Verify =>
                {
                    has_agreed = true;
                    continue;
                }
                StepOutcome::Observed { .. } if hostile::has_status(&outcome, PlaceStatus::NotProven) => true,
                StepOutcome::Unfinished(UnfinishedStep::Placeholder(key)) => {
                    self.placeholder = Some(key.clone());
                    true
                }
                _ => return Ok(outcome),
            };
            if !is_transient || attempt == MAX_ATTEMPTS {
                return Err(CheckError::step(task.step, outcome));
            }
            sleep(RETRY_DELAY * attempt).await;
            attempt += 1;
        }
    }

    async fn run_once(&mut self, task: &StepTask) -> StepOutcome {
        let tools = &*self.suite.tools;
        let outcome = timeout(self.suite.step_timeout, steps::step(task, tools)).await;
        let outcome =
            outcome.unwrap_or_else(|_| steps::timeout_outcome(task, tools, self.suite.step_timeout));
        self.record(&outcome);
        outcome
    }

    fn record(&mut self, outcome: &StepOutcome) {
        self.messages.push(outcome.to_string());
        if let StepOutcome::Issued { principal: id, .. }
        | StepOutcome::Unfinished(UnfinishedStep::Placeholder(PlaceholderKey::Issued { id })) = outcome
        {
            self.issued_ids.push(id.clone());
        }
    }
}

fn now() -> Time {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

pub(super) fn summarize_probes(probes: &[(String, Probe)]) -> String {
    let describe = |(place, probe): &(String, Probe)| format!("{place}: {}", probe.liveness().as_str());
    probes.iter().map(describe).collect::<Vec<_>>().join(", ")
}
