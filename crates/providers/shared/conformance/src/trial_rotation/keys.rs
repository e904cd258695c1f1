//! The parts of the trial that depend on a service's rules for its keys.

use std::{collections::BTreeSet, sync::Arc};

use model::process::attempt::{FailureClass, PlaceholderKey, Step, StepOutcome, UnfinishedStep};
use provider_sdk::{
    IssueRequest, KeyRules, Login, Material, Probe, RetireRequest, ValueOrigin, is_builtin_kind,
    rights::difference, target::find_target_kind,
};
use workers::{
    steps::find_adopted_key,
    task::{LoginProbeRequest, OpenedVersion, RotationContext},
};

use super::TrialRotation;
use crate::{CheckVerdict, ConformanceSuite, error::CheckError};

impl TrialRotation<'_> {
    pub(crate) fn rules(&self) -> KeyRules {
        self.suite.tools.key_rules(&self.suite.target)
    }

    /// Whether a lost response leaves no value with which another could be issued.
    pub(crate) fn can_lose_token(&self) -> bool {
        self.rules().rotates_itself && self.rules().replaces_in_place
    }

    /// Makes an existing value the first version.
    pub(crate) async fn adopt(&mut self, value: Material) -> Result<String, CheckError> {
        let login = self.identify(value).await?;
        self.verify(OpenedVersion { number: 0, login }).await
    }

    /// Finds an existing value at the target, and records its rights.
    pub(crate) async fn identify(&mut self, value: Material) -> Result<Login, CheckError> {
        let ConformanceSuite { target, access, strategy, tools, step_timeout, .. } = self.suite;
        self.secrets.push(value.clone());
        let mut login = Login::new(strategy.next_username(None), value);
        if self.origin()? == ValueOrigin::Issued {
            let request =
                LoginProbeRequest { target: target.clone(), access: access.clone(), login: login.clone() };
            let found = find_adopted_key(request, strategy.clone(), Arc::clone(tools), *step_timeout).await;
            login.principal = found.map_err(CheckError::setup)?.key.id;
        }
        self.rights = self.suite.provider(access.as_ref())?.inspector().describe_rights(&login).await?;
        Ok(login)
    }

    /// Rotates twice, and compares what the target reports about the last value with the adopted one, or else the first.
    pub(crate) async fn check_rights(&mut self) -> Result<CheckVerdict, CheckError> {
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let describe_newest = async |trial: &Self| {
            let newest = trial.versions.last().ok_or(CheckError::NoVersion("current"))?;
            Ok::<_, CheckError>(provider.inspector().describe_rights(&newest.login).await?)
        };
        let Some(first) = self.rights.clone().or(describe_newest(self).await?) else {
            let kind = find_target_kind(&self.suite.target.provider);
            return Ok(CheckVerdict::Skipped(
                kind.map(|kind| kind.rights_comparison()).unwrap_or_default().to_string(),
            ));
        };
        for _ in 0..2 {
            self.add_version().await?;
            self.retire_previous().await?;
        }
        let last = describe_newest(self).await?.unwrap_or_default();
        let declared = find_target_kind(&self.suite.target.provider)
            .map_err(CheckError::setup)?
            .declared_rights(&self.suite.target)?;
        let expected = |name: &str| if declared.0.contains_key(name) { &declared } else { &first };
        let differences: Vec<_> =
            first.0.keys().filter_map(|name| difference(name, expected(name), &last)).collect();
        Ok(match differences.is_empty() {
            true => CheckVerdict::Passed(format!(
                "compared `{}`",
                Vec::from_iter(first.0.into_keys()).join("`, `")
            )),
            false => CheckVerdict::Failed(differences.join("; ")),
        })
    }

    /// Whether the first rotation would end a value that the account already has. Elsewhere, an existing key stops that
    /// rotation. These accounts cannot be emptied beforehand, so a spare one looks like one that is in use.
    pub(crate) fn would_replace_existing_value(&self, initial_values: Option<&[String]>) -> bool {
        let rules = self.rules();
        let is_recipe = !is_builtin_kind(&self.suite.target.provider);
        rules.replaces_in_place
            || (rules.keeps_last && initial_values.is_none_or(|ids| !ids.is_empty()))
            || (is_recipe && !matches!(self.origin(), Ok(ValueOrigin::Issued)))
    }

    /// Whether `values` has the current value of each account. The first is not tested here, because its adoption does that.
    pub(crate) async fn covers_every_account(&self, values: &[Material]) -> bool {
        let accounts = self.suite.strategy.usernames();
        let (Some(account), Some(value)) = (accounts.get(1), values.get(1)) else {
            return values.len() >= accounts.len();
        };
        let probe = self.probe(&Login::new(*account, value.clone())).await;
        !matches!(probe, Probe::Refused(_) | Probe::Unknown(_))
    }

    pub(super) const fn placeholder_id(&self) -> Option<&String> {
        if let Some(PlaceholderKey::Issued { id }) = &self.placeholder { Some(id) } else { None }
    }

    /// Repeats an install as if its response had been lost, which must stop the rotation. Then continues with that response.
    pub(crate) async fn lose_token(&mut self, candidate: OpenedVersion) -> Result<String, CheckError> {
        let issued = self.install(candidate.clone()).await?;
        let repeated = self.try_install(&candidate).await;
        self.verify(issued).await?;
        self.retire_previous().await?;
        match repeated {
            StepOutcome::Failed { failure, .. } if failure.class == FailureClass::Permanent => {
                Ok(failure.message.describe())
            }
            other => Err(CheckError::Misclassified { condition: "a lost token", outcome: Box::new(other) }),
        }
    }

    /// Checks that the value of a lost response is refused once the install has been repeated.
    pub(crate) async fn overwrite_lost_value(&mut self, candidate: OpenedVersion) -> Result<(), CheckError> {
        let lost = self.install(candidate.clone()).await?;
        self.complete(candidate).await?;
        // The lost value and its replacement have the same version number.
        let proof =
            RotationContext { survivor: self.versions.last().cloned(), ..self.rotation(None, &[lost]) };
        self.run_to_completion(Step::ProveRefused, proof).await?;
        self.retire_previous().await.map(drop)
    }

    /// Checks that an abort leaves the new value working when it has overwritten the previous one.
    pub(crate) async fn roll_forward(&mut self, candidate: OpenedVersion) -> Result<String, CheckError> {
        let outcome = self.run_rotation_step(Step::Rollback, self.rotation(Some(&candidate), &[])).await?;
        if outcome != StepOutcome::Unfinished(UnfinishedStep::Irreversible) {
            return Err(CheckError::step(Step::Rollback, outcome));
        }
        self.verify(candidate).await?;
        self.retire_previous().await?;
        Ok(outcome.to_string())
    }

    /// The ids of the values that the target holds for the accounts.
    pub(crate) async fn values_at_target(&self) -> Result<Vec<String>, CheckError> {
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let mut ids = Vec::new();
        for account in self.suite.strategy.usernames() {
            ids.extend(provider.issuer().list_keys(account).await?.into_iter().map(|key| key.id));
        }
        Ok(ids)
    }

    pub(crate) async fn check_one_value(&self) -> Result<(), CheckError> {
        match self.values_at_target().await?.len() {
            1 => Ok(()),
            count => Err(CheckError::WrongValueCount { count }),
        }
    }

    /// A request for a key that no version records.
    pub(crate) fn issue_request(&self) -> IssueRequest<'_> {
        let RotationContext { lifetime, needed_until, .. } = self.rotation(None, &[]);
        let account = self.suite.strategy.next_username(self.former_user.as_deref());
        let current = self.versions.last().map(|version| &version.login);
        IssueRequest {
            account,
            idempotency_key: "exam",
            current,
            lifetime,
            needed_until,
            inherited: self.rights.as_ref(),
            dropped_roots: &[],
        }
    }

    /// Issues a key under a new version number, which `version` then has, as if it had never been deleted.
    pub(super) async fn issue_stand_in(&mut self, version: &mut OpenedVersion) -> Result<(), CheckError> {
        let candidate = self.prepare().await?;
        let issued = Box::pin(self.install(candidate)).await?;
        let evidence = self.evidence.get(&version.number).cloned().unwrap_or_default();
        self.evidence.insert(issued.number, evidence);
        *version = issued;
        Ok(())
    }

    /// The idempotency key with which the steps ask for a version's key.
    fn request_name(&self, version: u32) -> String {
        format!("{}-{version}", self.name)
    }

    /// The keys with the mark of the newest version or of the latest candidate. `None` if the target shows no marks.
    async fn marked_keys(&self) -> Result<Option<BTreeSet<String>>, CheckError> {
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let mut numbers = BTreeSet::from([self.next_version - 1]);
        numbers.extend(self.versions.last().map(|version| version.number));
        let mut marked: Option<BTreeSet<String>> = None;
        for number in numbers {
            let request = self.request_name(number);
            for account in self.suite.strategy.usernames() {
                if let Some(ids) = provider.issuer().find_marked_keys(account, &request).await? {
                    marked.get_or_insert_default().extend(ids);
                }
            }
        }
        Ok(marked)
    }

    /// Whether the target lists keys, but does not show which are Revolve's.
    pub(crate) async fn lacks_marks(&self) -> Result<bool, CheckError> {
        if self.origin()? != ValueOrigin::Issued || self.rules().replaces_in_place {
            return Ok(false);
        }
        let has_keys = !self.values_at_target().await?.is_empty();
        Ok(has_keys && self.marked_keys().await?.is_none())
    }

    /// Checks that the unmarked key of a lost response stops the rotation. Then deletes it as a person would, and rotates.
    pub(crate) async fn stop_at_lost_key(
        &mut self,
        candidate: OpenedVersion,
        principal: String,
    ) -> Result<(), CheckError> {
        match self.install(candidate).await {
            Err(error) if error.to_string().contains(&principal) => {}
            Err(error) => return Err(CheckError::UnrecordedNotNamed { principal, error: Box::new(error) }),
            Ok(_) => return Err(CheckError::UnrecordedIgnored { principal }),
        }
        self.delete_key(principal).await?;
        self.add_version().await?;
        self.retire_previous().await?;
        self.check_one_value().await
    }

    async fn delete_key(&self, id: String) -> Result<(), CheckError> {
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let login = Login::new(id, Material::default());
        provider.retire(&RetireRequest { login: &login, survivor: None }).await?;
        Ok(())
    }

    /// Removes the keys that the test has created, and names the other new ones. `initial_values` may be in use and are
    /// kept. If they are unknown, only the tracked versions are retired.
    pub(crate) async fn clean_up(&mut self, initial_values: Option<&[String]>) -> Result<(), CheckError> {
        self.retire_all().await?;
        let Some(initial_values) = initial_values else { return Ok(()) };
        let mut appeared = self.values_at_target().await?;
        let total = appeared.len();
        appeared.retain(|id| !initial_values.contains(id));
        if appeared.is_empty() {
            return Ok(());
        }
        let marked = self.marked_keys().await?.unwrap_or_default();
        let (mut own, unknown): (Vec<_>, Vec<_>) =
            appeared.into_iter().partition(|id| self.issued_ids.contains(id) || marked.contains(id));
        if self.rules().keeps_last && own.len() == total {
            own.pop();
        }
        for id in own {
            self.delete_key(id).await?;
        }
        if unknown.is_empty() { Ok(()) } else { Err(CheckError::UnknownKeys { ids: unknown }) }
    }
}
