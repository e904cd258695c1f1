//! Rotates one credential for the conformance test, using the production steps.

use std::{sync::Arc, time::Duration};

use model::{
    name::{CredentialName, GrantId},
    process::attempt::{Liveness, Step, StepOutcome},
    resource::target::Target,
    sealed::{Ciphertext, associated},
    time::{Span, Time},
};
use provider_sdk::{Login, Material, Origin, Probe, RetireRequest};
use secrecy::ExposeSecret as _;
use tokio::time::{sleep, timeout};
use workers::{
    seal::DataKey,
    steps,
    task::{Grant, OpenedVersion, Rotation, Subject, Task},
};

use crate::{Application, ConformanceSuite, Session, Verdict};

/// Attempts at a step that fails transiently.
const TRIES: u32 = 12;
/// Between two tries; it grows with each.
const PAUSE: Duration = Duration::from_millis(100);
/// Lifetime of a temporary user.
const LENT_FOR: Span = Span::minutes(10);
/// Secrets shorter than this may stand in a text by chance.
const TELLING: usize = 8;

pub(super) struct TrialRotation<'a> {
    exam: &'a ConformanceSuite<'a>,
    name: CredentialName,
    key: Arc<DataKey>,
    /// Those that are not ended, oldest first.
    versions: Vec<OpenedVersion>,
    former_user: Option<String>,
    next: u32,
    session: Option<Box<dyn Session>>,
    secrets: Vec<Material>,
    heard: Vec<String>,
}

impl<'a> TrialRotation<'a> {
    pub(super) fn new(exam: &'a ConformanceSuite<'a>) -> Self {
        Self {
            exam,
            name: "exam".parse().expect("it is a name"),
            key: Arc::new(DataKey::generate(1)),
            versions: Vec::new(),
            former_user: None,
            next: 1,
            session: None,
            secrets: exam.access.iter().cloned().collect(),
            heard: Vec::new(),
        }
    }

    pub(super) fn origin(&self) -> Result<Origin, String> {
        let capabilities = self.exam.tools.capabilities(&self.exam.target);
        capabilities.map(|it| it.origin).map_err(|fault| fault.message)
    }

    /// A candidate, of which the target knows nothing yet.
    pub(super) async fn prepared(&mut self) -> Result<OpenedVersion, String> {
        let number = self.next;
        let outcome = self.repeated(Step::Prepare, self.rotation(None, &[])).await?;
        let login = match outcome {
            StepOutcome::Prepared { principal, sealed } => self.opened(principal, &sealed, number)?,
            StepOutcome::Reserved { principal } => Login::new(principal, Material::default()),
            other => return Err(other.to_string()),
        };
        self.next += 1;
        Ok(OpenedVersion { number, login })
    }

    /// Installs a candidate, and looks again where the outcome is unknown.
    pub(super) async fn installed(&mut self, candidate: OpenedVersion) -> Result<OpenedVersion, String> {
        match self.repeated(Step::Install, self.rotation(Some(&candidate), &[])).await? {
            StepOutcome::Done { .. } => Ok(candidate),
            StepOutcome::Issued { principal, sealed } => {
                let login = self.opened(principal, &sealed, candidate.number)?;
                Ok(OpenedVersion { login, ..candidate })
            }
            other => Err(other.to_string()),
        }
    }

    /// Installs and verifies a candidate, which is then the newest version.
    pub(super) async fn complete(&mut self, candidate: OpenedVersion) -> Result<String, String> {
        let candidate = self.installed(candidate).await?;
        let verified = self.done(Step::Verify, self.rotation(Some(&candidate), &[])).await?;
        self.former_user = Some(candidate.login.principal.clone());
        self.versions.push(candidate);
        Ok(verified)
    }

    pub(super) async fn introduce(&mut self) -> Result<String, String> {
        let candidate = self.prepared().await?;
        self.complete(candidate).await
    }

    pub(super) async fn install_with(
        &mut self,
        target: &Target,
        access: Option<Material>,
        candidate: &OpenedVersion,
    ) -> StepOutcome {
        let subject = Subject::Rotation(self.rotation(Some(candidate), &[]));
        let task = Task { target: target.clone(), access, ..self.task(Step::Install, subject) };
        self.once(&task).await
    }

    pub(super) async fn try_install(&mut self, candidate: &OpenedVersion) -> StepOutcome {
        let task = self.task(Step::Install, Subject::Rotation(self.rotation(Some(candidate), &[])));
        self.once(&task).await
    }

    /// Starts a step and abandons it, as a crashing node would.
    pub(super) async fn give_up_after(&mut self, after: Duration, step: Step, candidate: &OpenedVersion) {
        let task = self.task(step, Subject::Rotation(self.rotation(Some(candidate), &[])));
        if let Ok(outcome) = timeout(after, steps::step(&task, &*self.exam.tools)).await {
            self.heard.push(outcome.to_string());
        }
    }

    pub(super) fn before_last(&self) -> Result<&OpenedVersion, String> {
        let before = self.versions.len().checked_sub(2).map(|at| &self.versions[at]);
        before.ok_or_else(|| "there is no version before".to_owned())
    }

    /// Ends the version before the newest, and proves it.
    pub(super) async fn end_before_last(&mut self) -> Result<String, String> {
        let old = self.before_last()?.clone();
        let at = self.versions.len() - 2;
        let said = self.end(&old).await?;
        self.versions.remove(at);
        let newest = self.versions.last().expect("the newest stays").login.clone();
        match self.probe(&newest).await {
            Probe::Live => Ok(said),
            other => Err(format!("the newest login does not work any more: {other:?}")),
        }
    }

    /// Ends whatever is left, as a revocation does.
    pub(super) async fn end_all(&mut self) -> Result<String, String> {
        let mut said = Vec::new();
        while let Some(last) = self.versions.pop() {
            said.push(self.end(&last).await?);
        }
        said.dedup();
        Ok(said.join("; "))
    }

    /// Takes the newest version from those that are wanted, as a revocation does, and ends the others.
    pub(super) async fn revoke_newest(&mut self) -> Result<OpenedVersion, String> {
        let newest = self.versions.pop().ok_or("there is no version")?;
        for old in std::mem::take(&mut self.versions) {
            self.end_once(&old).await?;
        }
        Ok(newest)
    }

    /// Ends a version at every place that answers.
    pub(super) async fn end_once(&mut self, old: &OpenedVersion) -> Result<String, String> {
        self.end(old).await?;
        let provider = self.exam.provider(self.exam.access.as_ref())?;
        let seen = provider.probe_everywhere(&old.login).await;
        let live = |(_, probe): &&(String, Probe)| matches!(probe, Probe::Live | Probe::Admitted(_));
        match seen.iter().find(live) {
            Some((place, _)) => Err(format!("the old login works at {place}")),
            None => {
                let reported =
                    |(place, probe): &(String, Probe)| format!("{place}: {}", probe.liveness().as_str());
                Ok(seen.iter().map(reported).collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// Repeats the end of a version until every place has answered.
    pub(super) async fn end_until_everywhere(&mut self, old: &OpenedVersion) -> Result<(), String> {
        let mut last = String::new();
        for attempt in 1..=TRIES {
            match self.end_once(old).await {
                Ok(said) if !said.contains(Liveness::Unknown.as_str()) => return Ok(()),
                Ok(said) | Err(said) => last = said,
            }
            sleep(PAUSE * attempt).await;
        }
        Err(format!("the server is back, and: {last}"))
    }

    /// The newest version must not be refused anywhere.
    pub(super) async fn still_works(&self) -> Result<(), String> {
        let newest = &self.versions.last().ok_or("there is no version")?.login;
        let provider = self.exam.provider(self.exam.access.as_ref())?;
        let seen = provider.probe_everywhere(newest).await;
        match seen.into_iter().find(|(_, probe)| matches!(probe, Probe::Refused(_))) {
            Some((place, probe)) => Err(format!("the login in use is refused at {place}: {probe:?}")),
            None => Ok(()),
        }
    }

    /// The newest version must work at each place that can be asked, soon.
    pub(super) async fn works_everywhere(&self) -> Result<(), String> {
        let newest = &self.versions.last().ok_or("there is no version")?.login;
        let provider = self.exam.provider(self.exam.access.as_ref())?;
        let mut last = String::new();
        for attempt in 1..=TRIES {
            let seen = provider.probe_everywhere(newest).await;
            let lacks =
                |(_, probe): &&(String, Probe)| matches!(probe, Probe::Refused(_) | Probe::Unknown(_));
            let Some((place, probe)) = seen.iter().find(lacks) else { return Ok(()) };
            last = format!("the new login does not work at {place}: {probe:?}");
            sleep(PAUSE * attempt).await;
        }
        Err(last)
    }

    async fn end(&mut self, old: &OpenedVersion) -> Result<String, String> {
        let ending = || self.rotation(None, std::slice::from_ref(old));
        let rotation = ending();
        self.done(Step::Retire, rotation.clone()).await?;
        let cut = self.done(Step::Sever, rotation.clone()).await?;
        self.done(Step::ProveRefused, rotation).await?;
        Ok(cut)
    }

    /// Puts the target back to the version before a candidate.
    pub(super) async fn take_back(&mut self, candidate: OpenedVersion) -> Result<String, String> {
        let said = self.done(Step::Rollback, self.rotation(Some(&candidate), &[])).await?;
        match self.probe(&candidate.login).await {
            Probe::Refused(_) => Ok(said),
            other => Err(format!("the candidate is not refused: {other:?}")),
        }
    }

    /// The ids of the values that the target holds.
    pub(super) async fn values_at_target(&self) -> Result<Vec<String>, String> {
        let exam = self.exam;
        let provider = exam.provider(exam.access.as_ref())?;
        provider.issuer().list_keys(exam.strategy.usernames()[0]).await.map_err(|fault| fault.message)
    }

    /// Removes what the test created. Leaves the values in `before`, and all values if that is unknown: they may be in use.
    pub(super) async fn clean_up(&mut self, before: Option<&[String]>) -> Result<(), String> {
        self.end_all().await?;
        let Some(before) = before else { return Ok(()) };
        let provider = self.exam.provider(self.exam.access.as_ref())?;
        for principal in self.values_at_target().await?.into_iter().filter(|it| !before.contains(it)) {
            let login = Login::new(principal, Material::default());
            let ending = RetireRequest { login: &login, survivor: None };
            provider.retire(&ending).await.map_err(|fault| fault.message)?;
        }
        Ok(())
    }

    pub(super) async fn probe(&self, login: &Login) -> Probe {
        match self.exam.tools.provider(&self.exam.target, self.exam.access.as_ref()) {
            Ok(provider) => provider.probe(login).await,
            Err(fault) => Probe::Unknown(fault),
        }
    }

    pub(super) async fn open_session(&mut self, application: &dyn Application) -> Result<(), String> {
        let login = &self.versions.last().ok_or("there is no version")?.login;
        self.session = Some(application.open(login).await?);
        Ok(())
    }

    pub(super) fn session(&mut self) -> Option<&mut (dyn Session + 'static)> {
        self.session.as_deref_mut()
    }

    pub(super) async fn lend(
        &mut self,
        role: &str,
        application: Option<&dyn Application>,
    ) -> Result<String, String> {
        let id = GrantId(u64::from(std::process::id()));
        let valid_until = now().plus(LENT_FOR);
        let mut grant =
            Grant { id, role: role.to_owned(), may: None, is_confined: false, login: None, valid_until };
        let StepOutcome::Prepared { principal, sealed } = self.lent(Step::Prepare, &grant).await? else {
            return Err("no temporary user was prepared".into());
        };
        let text = self.key.open(&sealed, &associated::grant(id)).map_err(|error| error.to_string())?;
        let login = Login::new(principal, Material::from_text(text));
        self.secrets.push(login.material.clone());
        grant.login = Some(login.clone());
        for _ in 0..2 {
            self.lent(Step::Install, &grant).await?;
        }
        let mut session = match application {
            Some(application) => Some(application.open(&login).await?),
            None => None,
        };
        for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove, Step::Remove] {
            self.lent(step, &grant).await?;
        }
        if let Some(session) = &mut session
            && session.is_alive().await
        {
            return Err("a session of the temporary user goes on".into());
        }
        match self.probe(&login).await {
            Probe::Refused(why) => Ok(why),
            other => Err(format!("the temporary user is not refused: {other:?}")),
        }
    }

    async fn lent(&mut self, step: Step, grant: &Grant) -> Result<StepOutcome, String> {
        self.until_it_passes(self.task(step, Subject::Grant(grant.clone()))).await
    }

    /// Whether any message held a secret.
    pub(super) fn told_secrets(&self) -> Verdict {
        let texts = self.secrets.iter().flat_map(Material::iter).map(|(_, secret)| secret.expose_secret());
        let reported = texts.filter(|text| text.len() >= TELLING);
        let teller =
            reported.into_iter().find_map(|text| self.heard.iter().find(|heard| heard.contains(text)));
        match teller {
            Some(_) => Verdict::Failed("an answer repeats a secret".into()),
            None => Verdict::Passed(format!("{} answers read", self.heard.len())),
        }
    }

    fn opened(&mut self, principal: String, sealed: &Ciphertext, number: u32) -> Result<Login, String> {
        let place = associated::version(&self.name, number);
        let text = self.key.open(sealed, &place).map_err(|error| error.to_string())?;
        let login = Login::new(principal, Material::from_text(text));
        self.secrets.push(login.material.clone());
        Ok(login)
    }

    fn rotation(&self, candidate: Option<&OpenedVersion>, retiring: &[OpenedVersion]) -> Rotation {
        let alive = |version: &&OpenedVersion| !retiring.iter().any(|old| old.number == version.number);
        let current = self.versions.iter().rfind(alive).cloned();
        let recorded = self.versions.iter().map(|version| version.login.principal.clone()).collect();
        Rotation {
            credential: self.name.clone(),
            strategy: self.exam.strategy.clone(),
            former_user: self.former_user.clone(),
            next_version: self.next,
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
            recorded,
            needed_until: now().plus(Span::days(1)),
            watched_since: now(),
            lifetime: Some(Span::days(1)),
            places: std::collections::BTreeMap::new(),
        }
    }

    fn task(&self, step: Step, subject: Subject) -> Task {
        let ConformanceSuite { target, access, .. } = self.exam;
        let key = Arc::clone(&self.key) as Arc<_>;
        Task { step, subject, target: target.clone(), access: access.clone(), key, failures: 0 }
    }

    async fn done(&mut self, step: Step, rotation: Rotation) -> Result<String, String> {
        match self.repeated(step, rotation).await? {
            StepOutcome::Done { note } | StepOutcome::Seen { note, .. } => Ok(note),
            other => Err(format!("{}: {other}", step.as_str())),
        }
    }

    async fn repeated(&mut self, step: Step, rotation: Rotation) -> Result<StepOutcome, String> {
        self.until_it_passes(self.task(step, Subject::Rotation(rotation))).await
    }

    /// Repeats a step as the cluster would, with shorter pauses.
    async fn until_it_passes(&mut self, task: Task) -> Result<StepOutcome, String> {
        let mut last = String::new();
        for attempt in 1..=TRIES {
            let outcome = self.once(&task).await;
            last = format!("{}: {outcome}", task.step.as_str());
            match &outcome {
                StepOutcome::Failed { failure, .. } if failure.class.may_pass() => {}
                StepOutcome::Unknown { .. } | StepOutcome::StillLive { .. } => {}
                StepOutcome::Failed { .. } => return Err(last),
                _ => return Ok(outcome),
            }
            sleep(PAUSE * attempt).await;
        }
        Err(last)
    }

    async fn once(&mut self, task: &Task) -> StepOutcome {
        let tools = &*self.exam.tools;
        let outcome = timeout(self.exam.within, steps::step(task, tools)).await;
        let outcome = outcome.unwrap_or_else(|_| steps::cut_off(task, tools, self.exam.within));
        self.heard.push(outcome.to_string());
        outcome
    }
}

fn now() -> Time {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Time(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
