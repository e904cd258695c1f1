//! What steps conclude if a provider reports something that it cannot test or see.

use std::sync::Arc;

use async_trait::async_trait;
use model::{
    process::attempt::{PlaceObservation, PlaceStatus, Step, StepOutcome},
    resource::target::{SecretPolicy, Target},
    time::Time,
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, Inspector, InstallRequest, Login, LoginActivity, Material, Password,
    PreflightIssue, Probe, Provider, Requirements, RetireRequest, TargetPlace, Topology, store::Store,
};
use secrecy::SecretString;
use serde_json::{Value, json};
use workers::{
    RealTools, StepTools,
    placement::StorePlacement,
    remote::{Payload, handle_call},
    task::{OpenedVersion, RotationContext, StepSubject},
};

use super::{Fixture, TIMEOUT, expect_done, rotation, task};

#[tokio::test]
async fn a_gap_does_not_hide_that_a_user_belongs_to_another_application() {
    for (probes, is_spared) in [
        ([refused(), untestable()], true),
        ([refused(), refused()], true),
        ([refused(), Probe::Live], false),
        ([untestable(), refused()], false),
        ([untestable(), untestable()], false),
    ] {
        let mut context = retirement();
        context.proof.unclaimed_user = Some("app".to_owned());
        let outcome = perform(Step::Retire, context, TwoPlaces(probes.clone())).await;
        assert_eq!(expect_done(&outcome).contains("another application"), is_spared, "{probes:?}: {outcome}");
    }
}

#[tokio::test]
async fn a_gap_does_not_take_away_the_control_of_the_only_server() {
    use PlaceStatus::{CannotBeAsked, NotProven, Refused};
    for (probes, expected) in [
        ([refused(), untestable()], [Refused, CannotBeAsked]),
        ([refused(), refused()], [NotProven, NotProven]),
        ([untestable(), refused()], [CannotBeAsked, NotProven]),
    ] {
        let mut context = retirement();
        context.proof.versions.entry(1).or_default().accepted.insert(String::new(), Time(1));
        let outcome = perform(Step::ProveRefused, context, TwoPlaces(probes)).await;
        let StepOutcome::Observed { places, .. } = &outcome else { panic!("{outcome:?}") };
        assert_eq!(Vec::from_iter(places.iter().map(|it| it.observation.found)), expected, "{outcome}");
    }
}

#[tokio::test]
async fn hidden_clients_are_named_and_do_not_keep_the_old_login() {
    let mut context = RotationContext { last_used: Some(Time(1)), ..retirement() };
    context.proof.counts_idle_sessions = true;
    let outcome = perform(Step::Watch, context, TwoPlaces([Probe::Live, Probe::Live])).await;
    assert!(expect_done(&outcome).contains("not checked: the pooler"), "{outcome}");
}

#[tokio::test]
async fn a_pooler_that_is_down_keeps_the_old_login_unless_it_was_never_reached() {
    let fixture = Fixture::new().await;
    for (found, is_kept) in [(PlaceStatus::Works, true), (PlaceStatus::NotReached, false)] {
        let test = PlaceObservation::new(fixture.service.address().to_string(), found, String::new());
        let context = RotationContext { places: [(2, vec![test])].into(), ..retirement() };
        let task = task(&fixture.target, &fixture.key, Step::Watch, StepSubject::Rotation(context));
        let target = TwoPlaces([Probe::Live, Probe::Unknown(Fault::unreachable("the pooler is down"))]);
        let outcome = workers::perform_step(task, Arc::new(target), TIMEOUT).await;
        assert_eq!(matches!(outcome, StepOutcome::Failed { .. }), is_kept, "{outcome}");
    }
}

#[tokio::test]
async fn a_worker_reports_hidden_clients_only_to_a_node_that_understands_them() {
    let (fixture, tools) = (Fixture::new().await, TwoPlaces([Probe::Live, Probe::Live]));
    let respond = async |call: &Value| {
        let response = handle_call(&Payload::from(serde_json::to_vec(call).unwrap()), &tools).await;
        serde_json::from_slice::<Value>(&Vec::<u8>::from(response)).unwrap()
    };
    let arguments = json!({ "login": { "principal": "app", "material": {} }, "since": 0 });
    for operation in [json!({ "Usage": arguments }), json!({ "FirstUse": arguments })] {
        let mut call = json!({ "target": fixture.target, "access": null, "operation": operation });
        assert_eq!(respond(&call).await, json!({ "Ok": "Unseen" }));
        call["knows_unseen_places"] = true.into();
        assert_eq!(respond(&call).await["Err"]["cause"], "HiddenClients");
    }
}

fn refused() -> Probe {
    Probe::Refused("wrong password".to_owned())
}

fn untestable() -> Probe {
    Probe::Untestable("there is no route".to_owned())
}

fn retirement() -> RotationContext {
    let old = OpenedVersion { number: 1, login: Login::new("app", SecretString::from("first-one")) };
    RotationContext { retiring: vec![old], ..rotation(None, None) }
}

async fn perform(step: Step, context: RotationContext, target: TwoPlaces) -> StepOutcome {
    let fixture = Fixture::new().await;
    let task = task(&fixture.target, &fixture.key, step, StepSubject::Rotation(context));
    workers::perform_step(task, Arc::new(target), TIMEOUT).await
}

/// A target with the user `app`, whose places give these responses to every login.
#[derive(Clone)]
struct TwoPlaces([Probe; 2]);

#[async_trait]
impl Provider for TwoPlaces {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Ok(String::new())
    }

    async fn probe(&self, _: &Login) -> Probe {
        self.0[0].clone()
    }

    async fn retire(&self, _: &RetireRequest<'_>) -> Result<String, Fault> {
        Ok("disabled".to_owned())
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(ClosedSessions::default())
    }

    fn inspector(&self) -> &dyn Inspector {
        self
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }
}

#[async_trait]
impl Topology for TwoPlaces {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        Ok(Vec::new())
    }

    async fn probe_everywhere(&self, _: &Login) -> Vec<(String, Probe)> {
        ["db:5432", "10.0.0.2"].map(str::to_owned).into_iter().zip(self.0.clone()).collect()
    }
}

#[async_trait]
impl Inspector for TwoPlaces {
    async fn list_logins(&self) -> Result<Vec<String>, Fault> {
        Ok(vec!["app".to_owned()])
    }

    async fn logins_since(&self, _: &Login, _: Time) -> Result<LoginActivity, Fault> {
        let gap = if let Probe::Unknown(fault) = &self.0[1] {
            fault.clone()
        } else {
            Fault::rejected("the pooler")
        };
        LoginActivity::with_hidden_clients(Ok(LoginActivity::Idle), gap)
    }
}

#[async_trait]
impl StepTools for TwoPlaces {
    fn provider(&self, _: &Target, _: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        Ok(Box::new(self.clone()))
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        RealTools::default().capabilities(target)
    }

    async fn store(&self, _: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        Err(Fault::permanent("there is no store"))
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        Password::generate(policy)
    }

    fn random_suffix(&self) -> String {
        String::new()
    }

    fn random_fraction(&self) -> f64 {
        0.5
    }
}
