//! Three targets that try to make Revolve claim something false. The first two replay what the real target has answered,
//! so that no account is locked by failed logins.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use async_trait::async_trait;
use model::{
    evidence::{EndedLogin, PlaceTest},
    process::attempt::{PlaceObservation, PlaceStatus, Step, StepOutcome, UnfinishedStep},
    resource::target::{SecretPolicy, Target},
    time::{Span, Time},
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, KeyRules, Login, Material, Password, PreflightIssue,
    Probe, Provider, Requirements, RetireRequest, TargetPlace, Topology, ValueOrigin, store::Store,
};
use secrecy::ExposeSecret as _;
use workers::{
    StepTools,
    placement::StorePlacement,
    steps,
    task::{OpenedVersion, RotationContext, StepSubject, TargetCheck},
};

use super::TrialRotation;
use crate::{CheckResult, CheckVerdict, error::CheckError};

const DELAY: Span = Span::minutes(10);

impl TrialRotation<'_> {
    pub(crate) async fn check_refusal_of_everything(&mut self) -> CheckResult {
        let (old, target) = self.replay(Mischief::RefusesEverything).await?;
        let outcome = self.run_at(&target, Step::ProveRefused, self.rotation(None, &[old])).await;
        expect(
            has_status(&outcome, PlaceStatus::NotProven) && !has_status(&outcome, PlaceStatus::Refused),
            "a target that refuses everything",
            &outcome,
        )?;
        Ok(CheckVerdict::Passed("not proven, because the current value is refused too".into()))
    }

    pub(crate) async fn check_disagreement(&mut self) -> CheckResult {
        if self.rules().may_cache_keys {
            let (old, caching) = self.replay(Mischief::Caches).await?;
            let outcome = self.run_at(&caching, Step::ProveRefused, self.rotation(None, &[old])).await;
            expect(matches!(outcome, StepOutcome::StillLive { .. }), "a server with a cache", &outcome)?;
        }
        let (old, lagging) = self.replay(Mischief::Disagrees).await?;
        let (condition, number) = ("servers that disagree", old.number);
        if self.suite.strategy.has_overlap() {
            let rotation =
                RotationContext { current: Some(old.clone()), ..self.rotation(self.versions.last(), &[]) };
            let outcome = self.run_at(&lagging, Step::Verify, rotation).await;
            expect(
                matches!(outcome, StepOutcome::Unfinished(UnfinishedStep::Waiting { .. })),
                condition,
                &outcome,
            )?;
        }
        let mut rotation = self.rotation(None, &[old]);
        let outcome = self.run_at(&lagging, Step::ProveRefused, rotation.clone()).await;
        expect(
            has_status(&outcome, PlaceStatus::Works) && outcome.repeat_after().is_some(),
            condition,
            &outcome,
        )?;

        let agreed = ReplayedTarget { mischief: Mischief::None, ..lagging };
        rotation.waited = DELAY;
        let outcome = self.run_at(&agreed, Step::ProveRefused, rotation.clone()).await;
        expect(
            has_status(&outcome, PlaceStatus::RefusedSoFar) && !has_status(&outcome, PlaceStatus::Refused),
            condition,
            &outcome,
        )?;
        let steady = |place: &PlaceObservation| PlaceObservation {
            test: PlaceTest { steady_since: Some(Time(0)), ..place.test.clone() },
            ..place.clone()
        };
        rotation.places.insert(number, places_of(&outcome).map(steady).collect());
        let outcome = self.run_at(&agreed, Step::ProveRefused, rotation).await;
        expect(
            has_status(&outcome, PlaceStatus::Refused) && outcome.repeat_after().is_none(),
            condition,
            &outcome,
        )?;
        Ok(CheckVerdict::Passed("refused only after the delay, and after tests that agree".into()))
    }

    /// Enables an ended login at the real target, as a restore would.
    pub(crate) async fn check_revival(&mut self) -> CheckResult {
        if self.rules().replaces_in_place || !self.suite.strategy.has_overlap() {
            return Ok(CheckVerdict::Skipped(
                "it would replace the current value, which the daily login check reports".into(),
            ));
        }
        let (mut old, provider) = (self.last_retired()?, self.suite.provider(self.suite.access.as_ref())?);
        let current = &self.versions.last().ok_or(CheckError::NoVersion("current"))?.login;
        let is_same_user = current.principal == old.login.principal;
        // Without the right to mark a retired user, some targets show it as enabled. A cluster does not watch it then.
        let ended = EndedLogin {
            credential: self.name.clone(),
            version: old.number,
            principal: old.login.principal.clone(),
        };
        let shows_end = self.suite.tools.lists_sessions(&self.suite.target)
            || self.origin()? == ValueOrigin::Issued
            || self.find_revived(&ended).await?.is_none_or(|enabled| enabled.is_empty());
        if self.origin()? == ValueOrigin::Issued {
            // No service takes a deleted key back on request, so another one stands in for it.
            self.issue_stand_in(&mut old).await?;
        } else {
            let request = InstallRequest {
                current: Some(current),
                overlaps: is_same_user,
                ..InstallRequest::initial(&old.login)
            };
            if let Err(fault) =
                provider.install(&InstallRequest { needed_until: super::now().plus(DELAY), ..request }).await
            {
                return Ok(CheckVerdict::Skipped(format!(
                    "the target does not take an old value back: {fault}"
                )));
            }
        }
        self.run_to_completion(Step::Verify, self.rotation(Some(&old), &[])).await?;
        let key_name = self.suite.tools.key_name(&self.suite.target, &old.login);
        let is_listed = key_name.is_some() || !is_same_user && shows_end;
        let principal = key_name.unwrap_or_else(|| old.login.principal.clone());
        let login = EndedLogin { credential: self.name.clone(), version: old.number, principal };
        let revived = self.find_revived(&login).await?;
        let listed = if is_listed { revived } else { None };
        let Some(found) = listed else {
            let subject = StepSubject::Rotation(self.rotation(None, &[old.clone()]));
            let outcome = self.run_once(&self.task(Step::ProveRefused, subject)).await;
            expect(
                matches!(outcome, StepOutcome::StillLive { .. }) || has_status(&outcome, PlaceStatus::Works),
                "a value that is back",
                &outcome,
            )?;
            self.retire(&old).await?;
            return Ok(CheckVerdict::Skipped(
                "it is noticed until the proof; after that, the target cannot show it".into(),
            ));
        };
        if found.is_empty() {
            self.retire(&old).await?;
            return Err(CheckError::RevivalUnnoticed { principal: login.principal });
        }
        Box::pin(self.end_revived(old, found)).await
    }

    /// Ends a login that is back, without using its value.
    async fn end_revived(&mut self, old: OpenedVersion, found: Vec<EndedLogin>) -> CheckResult {
        let mut rotation = self.rotation(None, &[]);
        rotation.proof.revived = found;
        rotation.proof.versions.entry(old.number).or_default().accepted.insert(String::new(), super::now());
        let retired = self.run_rotation_step(Step::Retire, rotation.clone()).await?;
        if has_status(&retired, PlaceStatus::NotReached) && self.lacks_marks().await? {
            self.retire(&old).await?;
            return Ok(CheckVerdict::Skipped(format!("it was noticed, and is left to a person: {retired}")));
        }
        for step in [Step::Sever, Step::ProveRefused] {
            self.run_to_completion(step, rotation.clone()).await?;
        }
        self.run_to_completion(Step::ProveRefused, self.rotation(None, &[old])).await?;
        Ok(CheckVerdict::Passed("it was noticed without its value, and is refused again".into()))
    }

    async fn find_revived(&self, login: &EndedLogin) -> Result<Option<Vec<EndedLogin>>, CheckError> {
        let suite = self.suite;
        let check = TargetCheck {
            target: suite.target.clone(),
            access: suite.access.clone(),
            strategy: None,
            login: None,
            candidate: None,
            is_own_login: false,
            lifetime: None,
            recorded: None,
            recorded_rights: None,
            template: None,
        };
        let credentials = vec![(suite.strategy.clone(), vec![login.clone()])];
        Ok(steps::find_revived(check, credentials, Arc::clone(&suite.tools), suite.step_timeout).await?)
    }

    fn last_retired(&self) -> Result<OpenedVersion, CheckError> {
        self.last_retired.clone().ok_or(CheckError::NoVersion("retired"))
    }

    async fn replay(&self, mischief: Mischief) -> Result<(OpenedVersion, ReplayedTarget), CheckError> {
        let current = self.versions.last().ok_or(CheckError::NoVersion("current"))?.login.clone();
        let provider = self.suite.provider(self.suite.access.as_ref())?;
        let places = provider.probe_everywhere(&current).await;
        let target = ReplayedTarget {
            tools: Arc::clone(&self.suite.tools),
            current: Arc::new(current),
            places: places
                .into_iter()
                .filter(|(_, probe)| probe.is_accepted())
                .map(|(place, _)| place)
                .collect(),
            mischief,
            connections: Arc::default(),
            is_lagging: false,
        };
        Ok((self.last_retired()?, target))
    }

    async fn run_at(
        &mut self,
        target: &ReplayedTarget,
        step: Step,
        rotation: RotationContext,
    ) -> StepOutcome {
        let outcome = steps::step(&self.task(step, StepSubject::Rotation(rotation)), target).await;
        self.messages.push(outcome.to_string());
        outcome
    }
}

fn expect(holds: bool, condition: &'static str, outcome: &StepOutcome) -> Result<(), CheckError> {
    if holds {
        Ok(())
    } else {
        Err(CheckError::Misclassified { condition, outcome: Box::new(outcome.clone()) })
    }
}

pub(super) fn places_of(outcome: &StepOutcome) -> impl Iterator<Item = &PlaceObservation> {
    let places = if let StepOutcome::Observed { places, .. } = outcome { places.as_slice() } else { &[] };
    places.iter().map(|place| &place.observation)
}

pub(super) fn has_status(outcome: &StepOutcome, status: PlaceStatus) -> bool {
    places_of(outcome).any(|place| place.found == status)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mischief {
    None,
    RefusesEverything,
    /// Every second connection reaches a server that has not learnt of the rotation.
    Disagrees,
    /// Like `Disagrees`, at a target that declares no delay.
    Caches,
}

/// A target with the places of the real one. Unless it lags, it accepts only the current value.
#[derive(Clone)]
struct ReplayedTarget {
    tools: Arc<dyn StepTools>,
    current: Arc<Login>,
    places: Vec<String>,
    mischief: Mischief,
    connections: Arc<AtomicUsize>,
    is_lagging: bool,
}

#[async_trait]
impl StepTools for ReplayedTarget {
    fn provider(&self, _: &Target, _: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        let is_odd = self.connections.fetch_add(1, Ordering::Relaxed) % 2 == 1;
        let is_lagging = is_odd && matches!(self.mischief, Mischief::Disagrees | Mischief::Caches);
        Ok(Box::new(Self { is_lagging, ..self.clone() }))
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        self.tools.capabilities(target)
    }

    fn key_rules(&self, target: &Target) -> KeyRules {
        let delay = match self.mischief {
            Mischief::RefusesEverything | Mischief::Caches => Span(0),
            Mischief::None | Mischief::Disagrees => DELAY,
        };
        KeyRules { usable_after: delay, refused_after: delay, ..self.tools.key_rules(target) }
    }

    async fn store(&self, placement: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        self.tools.store(placement).await
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        self.tools.generate_password(policy)
    }

    fn random_suffix(&self) -> String {
        self.tools.random_suffix()
    }

    fn random_fraction(&self) -> f64 {
        self.tools.random_fraction()
    }
}

fn read_only<T>() -> Result<T, Fault> {
    Err(Fault::permanent("a test of a login must not change the target"))
}

#[async_trait]
impl Provider for ReplayedTarget {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        read_only()
    }

    async fn probe(&self, login: &Login) -> Probe {
        let is_current =
            login.material.to_text().expose_secret() == self.current.material.to_text().expose_secret();
        let is_accepted = self.mischief != Mischief::RefusesEverything && is_current != self.is_lagging;
        if is_accepted { Probe::Live } else { Probe::Refused("access denied".to_owned()) }
    }

    async fn retire(&self, _: &RetireRequest<'_>) -> Result<String, Fault> {
        read_only()
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        read_only()
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }
}

#[async_trait]
impl Topology for ReplayedTarget {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        Ok(Vec::new())
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        let probe = self.probe(login).await;
        self.places.iter().map(|place| (place.clone(), probe.clone())).collect()
    }
}
