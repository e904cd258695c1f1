//! Runs a credential's whole lifecycle against the demo service, task by task, over real TCP.

mod failing_stores;
mod gaps;
mod messages;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::{
    name::{CredentialName, GrantId},
    process::attempt::{FailureClass, Liveness, PlaceObservation, PlaceStatus, Step, StepOutcome},
    resource::{
        credential::Strategy,
        store::Store,
        target::{SecretPolicy, Target},
    },
    sealed::associated,
    time::{Span, Time},
};
use provider_registry as _;
use provider_sdk::{Login, target};
use secrecy::SecretString;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
};
use workers::{
    DataKey, RealTools, StepTask,
    placement::{SecretOwnership, StorePlacement},
    task::{GrantContext, OpenedVersion, Publication, RotationContext, StepSubject},
};

const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_rotation_overlaps_and_ends_with_the_old_password_refused_and_its_session_cut() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let mut session = Session::open(&fixture, &first.login).await;
    assert_eq!(session.send("PING").await.as_deref(), Some("PONG"));

    let second = fixture.rotate_to(Some(&first), 2).await;
    let mut other = Session::open(&fixture, &second.login).await;
    assert_eq!(session.send("PING").await.as_deref(), Some("PONG"), "both passwords work during the overlap");

    let mut retirement = rotation(Some(&second), Some(&first));
    retirement.retiring = vec![first.clone()];
    retirement.survivor = Some(second.clone());
    let live = fixture.perform(Step::ProveRefused, &retirement).await;
    assert!(matches!(live, StepOutcome::StillLive { .. }), "{live:?}");
    expect_done(&fixture.perform(Step::Retire, &retirement).await);
    assert_eq!(session.send("PING").await.as_deref(), Some("PONG"), "retiring does not close sessions");
    assert_eq!(expect_done(&fixture.perform(Step::Sever, &retirement).await), "1 session closed");
    assert_eq!(session.send("PING").await, None);
    expect_done(&fixture.perform(Step::ProveRefused, &retirement).await);

    assert_eq!(other.send("PING").await.as_deref(), Some("PONG"), "the new session stays open");
    // Every step is idempotent.
    for step in [Step::Install, Step::Verify, Step::Publish, Step::Retire, Step::Sever, Step::ProveRefused] {
        expect_done(&fixture.perform(step, &retirement).await);
    }
    assert_eq!(other.send("PING").await.as_deref(), Some("PONG"));
}

#[tokio::test]
async fn the_old_password_is_kept_while_the_test_of_the_new_one_is_inconclusive() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let survivor = Some(fixture.rotate_to(Some(&first), 2).await);
    let mut retirement = RotationContext { retiring: vec![first], survivor, ..rotation(None, None) };
    retirement.proof.survivor_doubt = Some(workers::task::SurvivorDoubt::Untested);
    let retire = task(&fixture.target, &fixture.key, Step::Retire, StepSubject::Rotation(retirement));
    drop(fixture.service);
    let outcome = perform(&retire, TIMEOUT).await;
    assert!(outcome.to_string().contains("inconclusive"), "{outcome}");
    assert!(matches!(outcome, StepOutcome::Failed { failure, .. } if failure.kept.is_some()));
}

#[tokio::test]
async fn only_the_failure_of_a_store_is_marked_as_one() {
    let fixture = Fixture::new().await;
    let version = fixture.rotate_to(None, 1).await;
    let store = Store {
        name: "vault".parse().unwrap(),
        kind: "no-such-kind".into(),
        params: BTreeMap::new(),
        access: None,
    };
    let placement = StorePlacement {
        store,
        access: None,
        path: "prod/app".into(),
        keys: BTreeMap::new(),
        claims: SecretOwnership::default(),
    };
    // Without a candidate, the step fails before it reaches the store.
    for (candidate, is_at_store) in [(Some(&version), true), (None, false)] {
        let context = RotationContext { placements: vec![placement.clone()], ..rotation(candidate, None) };
        let outcome = fixture.perform(Step::Publish, &context).await;
        let StepOutcome::Failed { failure, .. } = outcome else { panic!("not failed: {outcome:?}") };
        assert_eq!(failure.is_at_store, is_at_store, "{failure:?}");
    }
}

#[tokio::test]
async fn a_probe_reports_which_versions_the_target_accepts() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let unknown =
        OpenedVersion { number: 2, login: Login::new("app", SecretString::from("never installed")) };
    let probed = fixture.perform(Step::Probe, &rotation(Some(&unknown), Some(&first))).await;
    assert_eq!(liveness(&probed), (Liveness::Refused, Liveness::Live));
    let probed = fixture.perform(Step::Probe, &rotation(Some(&first), None)).await;
    assert_eq!(liveness(&probed), (Liveness::Live, Liveness::Absent));
    let probe_task =
        task(&fixture.target, &fixture.key, Step::Probe, StepSubject::Rotation(rotation(Some(&first), None)));
    drop(fixture.service);
    assert_eq!(liveness(&perform(&probe_task, TIMEOUT).await), (Liveness::Unknown, Liveness::Absent));
}

#[tokio::test]
async fn users_alternate_even_if_the_previous_version_is_destroyed() {
    let fixture = Fixture::new().await;
    let mut next = rotation(None, None);
    next.strategy = Strategy::AlternatingUsers { usernames: ["a".into(), "b".into()] };
    for (former, user) in [(None, "a"), (Some("a"), "b"), (Some("b"), "a")] {
        next.former_user = former.map(str::to_owned);
        let outcome = fixture.perform(Step::Prepare, &next).await;
        assert!(
            matches!(&outcome, StepOutcome::Prepared { principal, .. } if principal == user),
            "{outcome:?}"
        );
    }
}

#[tokio::test]
async fn a_rollback_keeps_the_previous_version_and_removes_the_candidate() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let mut session = Session::open(&fixture, &first.login).await;
    let second = fixture.rotate_to(Some(&first), 2).await;
    let rollback = rotation(Some(&second), Some(&first));
    for _ in 0..2 {
        expect_done(&fixture.perform(Step::Rollback, &rollback).await);
        let probed = fixture.perform(Step::Probe, &rollback).await;
        assert_eq!(liveness(&probed), (Liveness::Refused, Liveness::Live));
    }
    assert_eq!(session.send("PING").await.as_deref(), Some("PONG"));
}

#[tokio::test]
async fn a_failing_store_holds_up_a_rollback_only_if_no_later_step_repairs_it() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let second = fixture.rotate_to(Some(&first), 2).await;
    let params = [("programs".into(), "missing".into())].into();
    let placements = vec![StorePlacement {
        store: Store { name: "own".parse().unwrap(), kind: "exec".into(), params, access: None },
        access: None,
        path: "prod/app".into(),
        keys: BTreeMap::new(),
        claims: SecretOwnership::default(),
    }];
    let mut rollback =
        RotationContext { is_reverting: true, placements, ..rotation(Some(&second), Some(&first)) };
    let outcome = fixture.perform(Step::Rollback, &rollback).await;
    assert!(matches!(&outcome, StepOutcome::Failed { failure, .. } if failure.is_at_store), "{outcome:?}");

    rollback.proof.stores = Some(Box::new(Publication {
        credential: credential(),
        target: fixture.target.clone(),
        access: None,
        version: second,
        is_written: true,
        unchecked_write_age: None,
        users: vec!["app".into()],
        former_logins: vec![first.login],
        aborted_versions: Vec::new(),
        ring: None,
        overlap_max: None,
        next_rotation: None,
        stores: rollback.placements.clone(),
    }));
    let outcome = fixture.perform(Step::Rollback, &rollback).await;
    assert!(expect_done(&outcome).contains("will retry store `own`"), "{outcome:?}");
    assert_eq!(liveness(&fixture.perform(Step::Probe, &rollback).await), (Liveness::Live, Liveness::Live));
}

#[tokio::test]
async fn a_rollback_removes_a_candidate_whose_install_was_never_confirmed() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let second = fixture.rotate_to(Some(&first), 2).await;
    let rollback = RotationContext {
        install: workers::task::InstallProgress::Uncertain,
        ..rotation(Some(&second), Some(&first))
    };
    expect_done(&fixture.perform(Step::Rollback, &rollback).await);
    assert_eq!(liveness(&fixture.perform(Step::Probe, &rollback).await), (Liveness::Refused, Liveness::Live));
}

#[tokio::test]
async fn failures_are_classified_by_their_cause() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let subject = StepSubject::Rotation(rotation(Some(&first), None));

    let mut wrong = task(&fixture.target, &fixture.key, Step::Install, subject.clone());
    wrong.access = Some(SecretString::from("not the administrator's").into());
    assert_eq!(failure_class(&perform(&wrong, TIMEOUT).await), FailureClass::WrongCredential);
    wrong.access = None;
    assert_eq!(failure_class(&perform(&wrong, TIMEOUT).await), FailureClass::WrongCredential);

    let mut unreachable_task = task(&fixture.target, &fixture.key, Step::Install, subject.clone());
    let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    unreachable_task.target.params.insert("port".into(), free.port().to_string());
    assert_eq!(failure_class(&perform(&unreachable_task, TIMEOUT).await), FailureClass::Unreachable);
    unreachable_task.target.params.insert("colour".into(), "blue".into());
    assert_eq!(failure_class(&perform(&unreachable_task, TIMEOUT).await), FailureClass::Permanent);

    // A server that accepts the connection and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut hanging = task(&fixture.target, &fixture.key, Step::Install, subject);
    hanging.target.params.insert("port".into(), silent.local_addr().unwrap().port().to_string());
    let outcome = perform(&hanging, Duration::from_millis(100)).await;
    assert!(matches!(outcome, StepOutcome::Unknown { .. }), "{outcome:?}");
    hanging.step = Step::Retire;
    let StepSubject::Rotation(retirement) = &mut hanging.subject else { unreachable!() };
    retirement.retiring = vec![first];
    assert_eq!(failure_class(&perform(&hanging, Duration::from_millis(100)).await), FailureClass::Retryable);
}

#[tokio::test]
async fn a_temporary_user_is_removed_and_expires_at_the_target() {
    let fixture = Fixture::new().await;
    let mut grant = GrantContext {
        id: GrantId(7),
        role: "operators".into(),
        permissions: None,
        is_confined: false,
        login: None,
        valid_until: Time::MAX,
        accepted: None,
        relies_on_other_lease: false,
        comparison: None,
        may_keep_user: false,
    };
    for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove] {
        expect_done(&fixture.grant(step, &grant).await);
    }
    let StepOutcome::Prepared { principal, sealed } = fixture.grant(Step::Prepare, &grant).await else {
        panic!("a grant is prepared")
    };
    assert!(principal.starts_with("revolve_bg_7_"), "{principal}");
    let password = fixture.key.open(&sealed, &associated::grant(GrantId(7))).unwrap();
    let login = Login::new(principal, password);
    grant.login = Some(login.clone());
    expect_done(&fixture.grant(Step::Install, &grant).await);
    expect_done(&fixture.grant(Step::Install, &grant).await);
    let mut session = Session::open(&fixture, &login).await;
    for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove, Step::Remove] {
        expect_done(&fixture.grant(step, &grant).await);
    }
    assert_eq!(session.send("PING").await, None);

    grant.valid_until = Time(1);
    let expired = fixture.grant(Step::Install, &grant).await;
    assert!(matches!(expired, StepOutcome::Unknown { .. }), "{expired:?}");
    expect_done(&fixture.grant(Step::ProveRefused, &grant).await);
}

#[tokio::test]
async fn no_outcome_and_no_task_prints_a_password() {
    let fixture = Fixture::new().await;
    let first = fixture.rotate_to(None, 1).await;
    let both = rotation(Some(&first), Some(&first));
    for step in [Step::Install, Step::Verify, Step::Probe, Step::ProveRefused, Step::Rollback] {
        let printed = format!("{:?} {both:?}", fixture.perform(step, &both).await);
        assert!(!printed.contains(first.login.password()), "{printed}");
        assert!(!printed.contains(ADMIN_PASSWORD), "{printed}");
    }
}

const ADMIN_PASSWORD: &str = "the-administrator";

/// A demo service and a declared target that leads to it.
struct Fixture {
    service: provider_demo::DemoService,
    target: Target,
    key: Arc<DataKey>,
}

impl Fixture {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = Login::new("admin", SecretString::from(ADMIN_PASSWORD));
        let service = provider_demo::DemoService::start(listener, &admin).unwrap();
        let port = service.address().port().to_string();
        let target = Target {
            name: "demo".parse().unwrap(),
            provider: "demo".into(),
            params: [("host".into(), "127.0.0.1".into()), ("port".into(), port)].into(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: vec!["operators".into()],
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        target::find_target_kind("demo").unwrap().check(&target).unwrap();
        Self { service, target, key: Arc::new(DataKey::generate(1)) }
    }

    /// Prepares, installs, verifies and publishes one version.
    async fn rotate_to(&self, current: Option<&OpenedVersion>, number: u32) -> OpenedVersion {
        let mut context = rotation(None, current);
        context.next_version = number;
        let prepared = self.perform(Step::Prepare, &context).await;
        let StepOutcome::Prepared { principal, sealed } = prepared else { panic!("{prepared:?}") };
        let password = self.key.open(&sealed, &associated::version(&credential(), number)).unwrap();
        let version = OpenedVersion { number, login: Login::new(principal, password) };
        context.candidate = Some(version.clone());
        for step in [Step::Install, Step::Verify, Step::Publish] {
            expect_done(&self.perform(step, &context).await);
        }
        version
    }

    async fn perform(&self, step: Step, rotation: &RotationContext) -> StepOutcome {
        perform(&task(&self.target, &self.key, step, StepSubject::Rotation(rotation.clone())), TIMEOUT).await
    }

    async fn grant(&self, step: Step, grant: &GrantContext) -> StepOutcome {
        perform(&task(&self.target, &self.key, step, StepSubject::Grant(grant.clone())), TIMEOUT).await
    }
}

fn rotation(candidate: Option<&OpenedVersion>, current: Option<&OpenedVersion>) -> RotationContext {
    RotationContext {
        proof: workers::task::ProofContext::default(),
        credential: credential(),
        strategy: Strategy::Overlapping { username: "app".into() },
        former_user: current.map(|version| version.login.principal.clone()),
        next_version: 1,
        candidate: candidate.cloned(),
        current: current.cloned(),
        retiring: Vec::new(),
        survivor: None,
        placements: Vec::new(),
        install: workers::task::InstallProgress::Installed,
        is_reverting: false,
        last_used: None,
        is_own_login: false,
        inherited: Vec::new(),
        recorded_principals: Vec::new(),
        needed_until: Time(4_000_000_000_000),
        ring: None,
        watched_since: Time(0),
        placeholder: None,
        waited: Default::default(),
        lifetime: None,
        places: BTreeMap::new(),
    }
}

#[test]
fn pending_places_are_listed_only_once_a_version_is_refused_somewhere() {
    use PlaceStatus::{CannotBeAsked, NotReached, Refused, Works};
    let pending_places = |found: &[PlaceStatus]| {
        let observation = |(number, found): (usize, &PlaceStatus)| PlaceObservation {
            test: model::evidence::PlaceTest::default(),
            place: number.to_string(),
            found: *found,
            note: "".into(),
        };
        let places = [(1, found.iter().enumerate().map(observation).collect())].into();
        RotationContext { places, ..rotation(None, None) }.pending_places(1)
    };
    for everywhere in [&[][..], &[Works, Works], &[NotReached, NotReached], &[Refused, CannotBeAsked]] {
        assert_eq!(pending_places(everywhere), None, "{everywhere:?}");
    }
    assert_eq!(pending_places(&[Refused, NotReached, CannotBeAsked]), Some(vec!["1".to_owned()]));
}

fn task(target: &Target, key: &Arc<DataKey>, step: Step, subject: StepSubject) -> StepTask {
    let access = Some(SecretString::from(ADMIN_PASSWORD).into());
    StepTask { step, subject, target: target.clone(), access, key: Arc::clone(key) as Arc<_>, failures: 0 }
}

async fn perform(task: &StepTask, within: Duration) -> StepOutcome {
    workers::perform_step(task.clone(), Arc::new(RealTools::default()), within).await
}

fn credential() -> CredentialName {
    "demo-app".parse().unwrap()
}

fn expect_done(outcome: &StepOutcome) -> &str {
    let (StepOutcome::Done { note } | StepOutcome::Observed { note, .. }) = outcome else {
        panic!("not done: {outcome:?}")
    };
    note
}

fn liveness(outcome: &StepOutcome) -> (Liveness, Liveness) {
    let StepOutcome::Probed(probed) = outcome else { panic!("not probed: {outcome:?}") };
    (probed.candidate, probed.current)
}

fn failure_class(outcome: &StepOutcome) -> FailureClass {
    let StepOutcome::Failed { failure, retry_after } = outcome else { panic!("not failed: {outcome:?}") };
    assert!(*retry_after > Span(0));
    failure.class
}

/// A consumer's session at the demo service.
struct Session(BufReader<TcpStream>);

impl Session {
    async fn open(fixture: &Fixture, login: &Login) -> Self {
        let mut session = Self(BufReader::new(TcpStream::connect(fixture.service.address()).await.unwrap()));
        let response = session.send(&format!("LOGIN {} {}", login.principal, login.password())).await;
        assert_eq!(response.as_deref(), Some("OK"));
        session
    }

    /// Sends one line and returns the response, or `None` if the session is closed.
    async fn send(&mut self, line: &str) -> Option<String> {
        self.0.get_mut().write_all(format!("{line}\n").as_bytes()).await.ok()?;
        let mut response = String::new();
        self.0.read_line(&mut response).await.ok()?;
        response.strip_suffix('\n').map(str::to_owned)
    }
}
