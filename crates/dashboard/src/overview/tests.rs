//! Tests of the Overview, Findings and rotation pages on a cluster with injected failures.

mod pictures;

use std::time::{Duration, Instant};

use axum::{
    Router,
    body::Body,
    http::{Request, StatusCode},
};
use model::{
    access::token::Role,
    command::{
        AbortRotation, AcknowledgeEvents, BeginAttempt, Command, CreateRevocation, FinishAttempt,
        PutConsumer, PutCredential, PutIdentity, PutSchedule, PutTarget, RecordDelivery, TriggerSchedule,
    },
    feed::{
        event::{ReasonCode, RevocationSubject},
        receipt::{ConsumerAck, Receipt},
    },
    name::{NodeId, RotationId},
    outcome::CommandEffect,
    process::attempt::{FailureClass, Job, Step, StepFailure, StepOutcome},
    resource::{consumer::Subscription, credential::Strategy, schedule::MisfirePolicy},
    sealed::associated,
    time::{Span, Time},
    timing::Timing,
};
use node::{consensus::Consensus as _, testing, testing::TestNode};
use tower::ServiceExt as _;

use crate::{
    routes,
    tests::{get, text, token},
};

const EXPIRED_TOKEN_ERROR: &str = "HTTP 403: the <b>token</b> expired";

#[tokio::test]
async fn rotations_stopped_by_the_same_error_share_a_cause_and_a_bulk_retry() {
    let fleet = Fleet::with_credentials(60);
    for number in 0..60 {
        fleet.quarantine_rotation(&format!("login-{number:02}"));
    }
    let overview = fleet.read("operator", "/ui").await;
    assert_eq!(overview.matches("cause is-critical").count(), 1, "{overview}");
    for expected in
        ["administrative login: 60 rotations stopped", "Try one, rot-1:", "Retry: all 60", "And 55 more"]
    {
        assert!(overview.contains(expected), "{expected}: {overview}");
    }
    assert!(
        overview.contains("1 issue needs attention")
            && overview.contains("<title>(1)")
            && !overview.contains("<b>token")
    );
    assert!(fleet.read("operator", "/ui/targets/db").await.contains("60 rotations stopped"));
    assert!(!fleet.read("auditor", "/ui").await.contains("Try one"));

    fleet.post("retry", "name=rot-1").await;
    assert!(fleet.read("operator", "/ui").await.contains("59 rotations stopped"));
}

#[tokio::test]
async fn a_consumer_that_failed_on_a_leak_is_listed_before_late_consumers() {
    let fleet = Fleet::with_credentials(2);
    fleet.quarantine_rotation("login-01");
    for number in 0..119 {
        fleet.consumer(&format!("late-{number:03}"), "team-orders");
    }
    fleet.consumer("reader-d", "team-search");
    let revoked = fleet.apply(CreateRevocation {
        subject: RevocationSubject::Credential("login-00".parse().unwrap()),
        code: ReasonCode::KeyCompromise,
        reason: "seen in a log".into(),
        ack_within: Span::minutes(1),
    });
    let CommandEffect::Revoked { revisions, .. } = revoked else { panic!("{revoked:?}") };
    fleet.apply(RecordDelivery { upto: [("reader-d".parse().unwrap(), revisions[0])].into() });
    let failed = ConsumerAck {
        basis: Default::default(),
        consumer: "reader-d".parse().unwrap(),
        receipt: Receipt::Failed { detail: "no space left on device".into() },
        ranges: vec![(revisions[0], revisions[0])],
    };
    let answered = fleet.apply(AcknowledgeEvents { acks: vec![failed], instances: Vec::new() });
    assert_eq!(answered, CommandEffect::Acknowledged { refused: Vec::new() });
    let early = fleet.read("operator", "/ui").await;
    assert!(
        early.contains("failed to act on a leak")
            && early.contains("119 consumers have events to acknowledge")
    );

    fleet.node.cluster.advance(Span::minutes(2));
    let overview = fleet.read("operator", "/ui").await;
    let order = [
        "failed to act on a leak",
        "no space left on device",
        "119 consumers have not acknowledged a revocation in time",
        "And 114 more",
        "1 rotation stopped",
    ];
    assert!(
        order
            .map(|expected| overview.find(expected).unwrap_or_else(|| panic!("{expected}: {overview}")))
            .is_sorted()
    );
    assert!(!overview.contains("Resend events"), "resending is offered for consumers without a webhook");
    assert!(
        fleet
            .read("operator", "/ui/findings?kind=receipt-overdue&owner=team-orders")
            .await
            .contains("late-118")
    );

    fleet.post("waive", &format!("name=reader-d&revision={}&text=replaced", revisions[0])).await;
    assert!(!fleet.read("operator", "/ui").await.contains("failed to act on a leak"));
}

#[tokio::test]
async fn filters_and_the_limits_of_a_token_narrow_all_three_pages() {
    let fleet = Fleet::with_credentials(1);
    fleet.quarantine_rotation("login-00");
    fleet.node.issue_token("team-orders", Role::Operator, None, None);
    fleet.node.issue_token_for_environments("staging", Role::Operator, None, None, &["staging"]);
    for page in ["/ui", "/ui/findings", "/ui/rotations"] {
        for (reader, query, is_shown) in [
            ("operator", "owner=Team-Orders", true),
            ("operator", "owner=team-search", false),
            ("operator", "severity=critical", true),
            ("operator", "severity=warning", false),
            ("operator", "mine=1", false),
            ("team-orders", "mine=1", true),
            ("staging", "", false),
            ("staging", "owner=team-orders", false),
        ] {
            let shown = fleet.read(reader, &format!("{page}?{query}")).await;
            let shown = shown.split("id=\"since\"").next().unwrap();
            assert_eq!(shown.contains("token&lt;/b&gt; expired"), is_shown, "{reader} at {page}?{query}");
        }
    }
    assert!(!fleet.read("staging", "/ui/rotations/rot-1").await.contains("Actions"));
}

#[tokio::test]
async fn the_findings_of_a_cause_are_counted_and_paged() {
    let fleet = Fleet::empty();
    for number in 1..=201 {
        let (name, principal) = (format!("eva-{number}").parse().unwrap(), "eva".to_owned());
        fleet.apply(model::command::RecoverAdmin {
            name,
            principal,
            hash: [1; 32],
            reason: format!("case {number}."),
        });
    }
    let first = fleet.read("auditor", "/ui/findings?kind=admin-recovered").await;
    assert!(first.contains("201 admin tokens were issued") && first.contains("1 to 200 of 201"), "{first}");
    assert!(first.contains("case 201.") && !first.contains("case 1."), "the newest come first");
    let next =
        first.split_once("\" rel=\"next\"").unwrap().0.rsplit_once('"').unwrap().1.replace("&amp;", "&");
    let second = fleet.read("auditor", &next).await;
    assert!(
        second.contains("case 1.") && !second.contains("case 2.") && !second.contains("Next page"),
        "{second}"
    );
    let beyond = fleet.read("auditor", "/ui/findings?kind=admin-recovered&page=18446744073709551615").await;
    assert!(beyond.contains("201 to 201 of 201"), "{beyond}");
}

#[tokio::test]
async fn rotations_in_overlap_are_summarized_in_one_line() {
    let fleet = Fleet::with_credentials(0);
    (0..12).for_each(|number| fleet.credential(&format!("login-{number:02}"), "db"));
    // The first rotation of each credential has no old version to wait for.
    for number in (0..12).chain(0..12) {
        let id = fleet.begin_rotation(&format!("login-{number:02}"));
        for step in [Step::Install, Step::Verify, Step::Publish] {
            fleet.finish_step(id, step, StepOutcome::Done { note: "done".into() });
        }
    }
    let overview = fleet.read("operator", "/ui").await;
    assert!(
        overview.contains("12 rotations</a> are waiting") && !overview.contains("class=\"steps\""),
        "{overview}"
    );
    assert!(
        fleet.read("operator", "/ui/rotations/rot-13").await.contains("No required consumer can confirm")
    );
}

#[tokio::test]
async fn a_rotation_offers_only_possible_actions() {
    let fleet = Fleet::with_credentials(0);
    fleet.credential("fresh", "db");
    let id = fleet.quarantine_rotation("fresh");
    let page = fleet.read("operator", "/ui/rotations/rot-1").await;
    for expected in [
        "Set it at the target <small>stopped here",
        "has no login",
        "no earlier version",
        "/ui/do/retry",
        "/ui/do/abort",
    ] {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    assert!(!page.contains("still works") && !page.contains("Revoke the old secret"), "{page}");
    assert!(!fleet.read("approver", "/ui/rotations/rot-1").await.contains("Actions"));

    fleet.apply(AbortRotation { id, reason: "wrong user".into() });
    let page = fleet.read("operator", "/ui/rotations/rot-1").await;
    assert!(page.contains("Revoke the new secret <small>now") && page.contains("wrong user"), "{page}");
    assert!(!page.contains("Actions"), "{page}");
}

#[tokio::test]
async fn a_rotation_that_waits_for_a_secret_has_no_field_to_paste_it_into() {
    let fleet = Fleet::with_credentials(0);
    fleet.target("paygate", "manual");
    fleet.credential("key", "paygate");
    let id = fleet.trigger("key");
    fleet.finish_step(
        id,
        Step::Prepare,
        StepOutcome::Reserved { principal: "key".into(), foreign_keys: Vec::new() },
    );
    let page = fleet.read("operator", "/ui/rotations/rot-1").await;
    assert!(page.contains("revolve rotation confirm rot-1 --evidence TICKET --secret-file FILE"), "{page}");
    assert!(!page.contains("/ui/do/confirm"));
    let warning = crate::components::badge(document::Tone::Warn, document::wording::stage("install"));
    let list = fleet.read("operator", "/ui/rotations").await;
    assert!(list.contains(&warning.into_string()), "the badge shows that a person must act: {list}");
    assert!(
        !fleet.read("operator", "/ui").await.contains("rot-1/install"),
        "the overview links to a page that does not exist"
    );
}

#[tokio::test]
async fn the_first_steps_follow_the_state() {
    let fleet = Fleet::empty();
    let expect = async |expected: &str| {
        let overview = fleet.read("operator", "/ui").await;
        assert!(overview.contains(expected), "{expected}: {overview}");
    };
    expect("kind: Target").await;
    fleet.target("erp", "postgres");
    expect("target: 'erp'").await;
    fleet.apply(PutIdentity {
        name: "orders".parse().unwrap(),
        owner: "team-orders".into(),
        purpose: "reads orders".into(),
        workload: "orders-api".into(),
        environment: "test".into(),
        review_by: Time(5_000_000_000_000),
        authentication: None,
        autonomy: Default::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    });
    fleet.credential("app", "erp");
    expect("credential: 'app'").await;
    fleet.schedule("app");
    expect("revolve schedule trigger app --wait").await;
    let id = fleet.begin_rotation("app");
    expect("The rotation has started").await;
    for step in [Step::Install, Step::Verify, Step::Publish] {
        fleet.finish_step(id, step, StepOutcome::Done { note: "done".into() });
    }
    assert!(!fleet.read("operator", "/ui").await.contains("Your first rotation"));
}

#[tokio::test]
async fn a_failure_that_halts_a_rollout_has_one_card() {
    let fleet = Fleet::with_credentials(0);
    let id = fleet.roll_out_to_web();
    let revision = fleet.node.cluster.local().rotations().get(&id).unwrap().published_revision.unwrap();
    fleet.apply(RecordDelivery { upto: [("web".parse().unwrap(), revision)].into() });
    let failed = ConsumerAck {
        basis: Default::default(),
        consumer: "web".parse().unwrap(),
        receipt: Receipt::Failed { detail: "exit code 1".into() },
        ranges: vec![(revision, revision)],
    };
    fleet.apply(AcknowledgeEvents { acks: vec![failed], instances: vec!["a".into()] });
    let overview = fleet.read("operator", "/ui").await;
    assert!(
        overview.contains("has halted") && !overview.contains("failed to act on a rotation"),
        "{overview}"
    );
    let of_consumer = fleet.read("operator", "/ui?owner=team-web").await;
    assert!(of_consumer.contains("exit code 1"), "{of_consumer}");
}

#[tokio::test]
async fn a_rotation_advises_the_command_that_ends_its_hold() {
    for (subject, command) in [
        (RevocationSubject::Credential("app".parse().unwrap()), "`revolve revocation lift rev-1 "),
        (RevocationSubject::Identity("orders".parse().unwrap()), "`revolve identity unlock orders "),
    ] {
        let fleet = Fleet::with_credentials(0);
        let id = fleet.roll_out_to_web();
        let (code, ack_within) = (ReasonCode::Hold, Span::minutes(1));
        fleet.apply(CreateRevocation { subject, code, reason: "in doubt".into(), ack_within });
        let state = fleet.node.cluster.local();
        let advice = document::rotation::describe_manual_step(&state, state.rotations().get(&id).unwrap());
        assert!(advice.as_ref().is_some_and(|it| it.contains(command)), "{advice:?}");
    }
}

#[tokio::test]
async fn a_large_cluster_shows_its_findings_after_a_delay() {
    let fleet = Fleet::with_credentials(5_001);
    for name in ["login-00", "login-01"] {
        let id = fleet.quarantine_rotation(name);
        let started_at = Instant::now();
        while !fleet
            .read("operator", "/ui")
            .await
            .contains(&format!("{} stopped", super::count_of(id.0, "rotation")))
        {
            assert!(started_at.elapsed() < Duration::from_secs(30), "{id} is not shown");
        }
    }
}

struct Fleet {
    node: TestNode,
    pages: Router,
}

impl Fleet {
    fn empty() -> Self {
        let node = TestNode::start_upgraded();
        Self { pages: routes(&node.context), node }
    }

    fn with_credentials(credentials: usize) -> Self {
        let fleet = Self::empty();
        let names = (0..credentials).map(|number| format!("login-{number:02}"));
        testing::declare_credentials(&fleet.node.cluster, &fleet.node.context.keys, names);
        fleet
    }

    async fn read(&self, reader: &str, path: &str) -> String {
        let response = get(&self.pages, path, &format!("revolve={}", token(&self.node, reader))).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        text(response).await
    }

    async fn post(&self, change: &str, form: &str) {
        let request = Request::post(format!("/ui/do/{change}"))
            .header("cookie", format!("revolve={}", token(&self.node, "operator")))
            .header("sec-fetch-site", "same-origin");
        let response = self.pages.clone().oneshot(request.body(Body::from(form.to_owned())).unwrap()).await;
        assert_eq!(response.unwrap().status(), StatusCode::SEE_OTHER);
    }

    fn apply(&self, command: impl Into<Command>) -> CommandEffect {
        self.node.cluster.apply("node-1", command.into()).unwrap()
    }

    fn target(&self, name: &str, provider: &str) {
        self.apply(PutTarget {
            name: name.parse().unwrap(),
            provider: provider.into(),
            params: [("host".to_owned(), name.to_owned())].into(),
            admin: None,
            secrets: Default::default(),
            break_glass_roles: Vec::new(),
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        });
    }

    /// Declares a credential without a value.
    fn credential(&self, name: &str, target: &str) {
        self.apply(PutCredential {
            name: name.parse().unwrap(),
            identity: "orders".parse().unwrap(),
            target: target.parse().unwrap(),
            strategy: Strategy::Overlapping { username: name.to_owned() },
            stores: vec![],
            workloads: vec![],
            shared: None,
            adopt: None,
            unrotated: None,
            settings: Default::default(),
        });
    }

    fn consumer(&self, name: &str, owner: &str) {
        self.apply(PutConsumer {
            name: name.parse().unwrap(),
            owner: owner.into(),
            subscription: Subscription { all: true, ..Subscription::default() },
            required: true,
            labels: Default::default(),
            silence: Default::default(),
            settings: Default::default(),
            instances: 0,
            channel: Default::default(),
        });
    }

    fn schedule(&self, name: &str) {
        self.apply(PutSchedule {
            name: name.parse().unwrap(),
            credential: name.parse().unwrap(),
            timing: Timing::Every { period: Span::days(30), phase: Span(0) },
            jitter: Span(0),
            misfire: MisfirePolicy::RunOnce,
            policy: Default::default(),
            settings: Default::default(),
            job_wait: Span(0),
        });
    }

    fn trigger(&self, name: &str) -> RotationId {
        self.schedule(name);
        let started = self.apply(TriggerSchedule { name: name.parse().unwrap() });
        let CommandEffect::Started(id) = started else { panic!("{started:?}") };
        id
    }

    /// Starts a rotation and advances it to `install`.
    fn begin_rotation(&self, name: &str) -> RotationId {
        let (id, credential) = (self.trigger(name), name.parse().unwrap());
        let state = self.node.cluster.local();
        let place = associated::version(&credential, state.next_version(&credential));
        let sealed = self.node.context.keys.seal(&state, &"next".into(), &place).unwrap();
        self.finish_step(id, Step::Prepare, StepOutcome::Prepared { principal: name.to_owned(), sealed });
        id
    }

    /// Publishes the second version of the credential `app`, for which the consumer `web` is awaited.
    fn roll_out_to_web(&self) -> RotationId {
        let publish = || {
            let id = self.begin_rotation("app");
            for step in [Step::Install, Step::Verify, Step::Publish] {
                self.finish_step(id, step, StepOutcome::Done { note: "done".into() });
            }
            id
        };
        self.credential("app", "db");
        publish();
        self.consumer("web", "team-web");
        publish()
    }

    fn quarantine_rotation(&self, name: &str) -> RotationId {
        let id = self.begin_rotation(name);
        let failure = StepFailure::new(FailureClass::WrongCredential, EXPIRED_TOKEN_ERROR.into());
        self.finish_step(id, Step::Install, StepOutcome::Failed { failure, retry_after: Span(0) });
        id
    }

    fn finish_step(&self, id: RotationId, step: Step, outcome: StepOutcome) {
        let job = Job::Rotation(id);
        let begun = self.apply(BeginAttempt { job, step, node: NodeId(1), measured: None });
        let CommandEffect::Begun { fence } = begun else { panic!("{begun:?}") };
        self.apply(FinishAttempt { job, fence, outcome, begin_next_on: None });
    }
}
