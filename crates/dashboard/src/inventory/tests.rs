//! HTTP tests of the list pages, the detail pages and their forms.

use axum::{
    Router,
    body::Body,
    http::{Request, StatusCode},
    response::Response,
};
use model::{
    access::token::Role,
    command::{
        AcknowledgeEvents, Command, CreateRevocation, PutConsumer, PutCredential, PutIdentity, PutSchedule,
        PutTarget, SetLabels, TriggerSchedule,
    },
    feed::{
        event::{ReasonCode, RevocationSubject},
        receipt::{ConsumerAck, Receipt},
    },
    resource::{
        consumer::Subscription,
        credential::Strategy,
        schedule::{MisfirePolicy, RotationPolicy},
    },
    time::{Span, Time},
    timing::Timing,
};
use node::{consensus::Consensus as _, testing, testing::TestNode};
use tower::ServiceExt as _;

use crate::{
    routes,
    tests::{get, text},
};

struct Fleet {
    node: TestNode,
    pages: Router,
}

#[tokio::test]
async fn search_matches_every_field_and_the_labels_of_the_identity() {
    let fleet = Fleet::start();
    for (query, expected) in [
        ("", &["cart", "orders-a", "orders-b", "till"][..]),
        ("q=checkout0", &["cart"]),
        ("q=CHECKOUT+production", &["cart", "till"]),
        ("q=checkout+test", &[]),
        ("q=payments+erp", &["till"]),
        ("q=owner:orders", &["orders-a", "orders-b"]),
        ("q=target:orders", &[]),
        ("q=tier%3D1", &["cart"]),
        ("q=tier%3D10", &["till"]),
        ("label=tier%3D1", &["cart"]),
        ("label=tier", &["cart", "till"]),
        ("owner=payments&target=db", &["cart"]),
        ("environment=Test&after=orders-a", &["orders-b"]),
        ("state=without+a+schedule", &["cart", "till"]),
        ("mine=1", &[]),
    ] {
        assert_eq!(fleet.listed_credentials("operator", query).await, expected, "{query}");
    }
    fleet.node.issue_token("team-payments", Role::Auditor, None, None);
    assert_eq!(fleet.listed_credentials("team-payments", "mine=1").await, ["cart", "till"]);
    assert!(fleet.read("operator", "/ui/credentials?q=payments").await.contains("<strong>2</strong> of 4"));
    let identities = fleet.read("operator", "/ui/identities?q=tier%3D1+production").await;
    assert!(identities.contains("/ui/identities/checkout") && !identities.contains("/ui/identities/orders"));
    let too_long = format!("/ui/credentials?q={}", "a+".repeat(40));
    assert_eq!(get(&fleet.pages, &too_long, &fleet.cookie("admin")).await.status(), StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn the_search_box_finds_every_kind_with_the_exact_name_first() {
    let fleet = Fleet::start();
    fleet.adopt((0..10).map(|number| format!("a{number}-till")));
    fleet.apply(TriggerSchedule { name: "orders-a".parse().unwrap() });
    let search = async |query: &str| {
        let page = fleet.read("auditor", &format!("/ui/search?q={query}")).await;
        let links = page.split_once("class=\"results\"").unwrap().1.split("href=\"/ui/").skip(1);
        links.map(|rest| rest.split('"').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(search("ERP").await, ["targets/erp", "credentials/till"]);
    assert_eq!(search("orders-a").await, ["credentials/orders-a", "schedules/orders-a"]);
    assert_eq!(search("payments").await, ["credentials/cart", "credentials/till", "identities/checkout"]);
    assert_eq!(search("rot-1").await, ["rotations/rot-1"]);
    assert_eq!(search("calendar").await, ["timeline"]);
    assert!(search("rot-2").await.is_empty());
    let many = search("till").await;
    assert_eq!((many[0].as_str(), many[6].as_str()), ("credentials/till", "credentials?q=till"));
}

#[tokio::test]
async fn the_list_sorts_pages_and_shows_the_age() {
    let fleet = Fleet::start();
    for (sort, expected) in [
        ("-name", ["till", "orders-b", "orders-a", "cart"]),
        ("age", ["orders-a", "orders-b", "cart", "till"]),
        ("next", ["orders-b", "orders-a", "cart", "till"]),
        ("state", ["cart", "till", "orders-a", "orders-b"]),
        ("-owner", ["cart", "till", "orders-a", "orders-b"]),
        ("-target", ["till", "cart", "orders-a", "orders-b"]),
    ] {
        assert_eq!(fleet.listed_credentials("operator", &format!("sort={sort}")).await, expected, "{sort}");
    }
    fleet.node.cluster.advance(Span::hours(2));
    let page = fleet.read("auditor", "/ui/credentials").await;
    assert!(page.contains("2h of 30d<") && page.contains("2h of 1h, <strong class=\"bad\">late"), "{page}");
    assert!(!page.contains("/ui/do/"));
    fleet.adopt((0..120).map(|number| format!("more-{:03}", 119 - number)));
    let second = fleet.listed_credentials("operator", "q=more&sort=age&from=50").await;
    assert_eq!(second, (20..70).rev().map(|number| format!("more-{number:03}")).collect::<Vec<_>>());
    assert!(fleet.read("operator", "/ui/credentials?q=more").await.contains("and 70 more"));
    assert!(fleet.read("operator", "/ui/targets/db").await.contains("and 113 more"));
}

#[tokio::test]
async fn a_bulk_change_is_deduplicated_applied_once_and_reported_per_object() {
    let fleet = Fleet::start();
    let selected = [
        ("many", "1"),
        ("credential", "orders-a orders-b"),
        ("credential", "cart"),
        ("credential", "orders-a"),
    ];
    let confirmation_page = text(fleet.post("operator", "trigger", &selected).await).await;
    assert!(
        confirmation_page.contains("Rotate now: 2 selected")
            && confirmation_page.contains("cart: it has no schedule"),
        "{confirmation_page}"
    );
    assert!(fleet.node.cluster.local().rotations().is_empty());
    fleet.apply(TriggerSchedule { name: "orders-b".parse().unwrap() });
    let confirmed = [
        ("many", "1"),
        ("name", value(&confirmation_page, "name")),
        ("confirmation", value(&confirmation_page, "confirmation")),
    ];
    for _ in 0..2 {
        let to = location(&fleet.post("operator", "trigger", &confirmed).await);
        let report = fleet.read("operator", &to).await;
        assert!(report.contains("1 of 2 accepted") && report.contains("/ui/rotations/rot-2"), "{report}");
        assert!(report.contains("being rotated by <a href=\"/ui/rotations/rot-1\">"), "{report}");
        assert_eq!(get(&fleet.pages, &to, &fleet.cookie("admin")).await.status(), StatusCode::NOT_FOUND);
    }
    assert_eq!(fleet.post("auditor", "trigger", &confirmed).await.status(), StatusCode::FORBIDDEN);
    assert_eq!(fleet.post("admin", "approve", &confirmed).await.status(), StatusCode::BAD_REQUEST);
}

#[tokio::test]
async fn a_bulk_revocation_requires_the_count_and_creates_one_revocation() {
    let fleet = Fleet::start();
    let form = |sure| {
        let names = ("name", "orders-a orders-b");
        [("many", "1"), names, ("confirmation", "1-0"), ("code", "hold"), ("text", "leak"), ("sure", sure)]
    };
    let refused = text(fleet.post("admin", "revoke", &form("3")).await).await;
    assert!(refused.contains("value=\"leak\"") && refused.contains("value=\"hold\" checked"), "{refused}");
    assert!(fleet.node.cluster.local().revocations().is_empty());
    let to = location(&fleet.post("admin", "revoke", &form("2")).await);
    assert!(fleet.read("admin", &to).await.contains("2 of 2 accepted"));
    assert_eq!(fleet.node.cluster.local().revocations().len(), 1);
    assert_eq!(fleet.listed_credentials("admin", "state=on+hold").await, ["orders-a", "orders-b"]);
}

#[tokio::test]
async fn only_possible_changes_are_offered() {
    let fleet = Fleet::start();
    fleet.node.issue_token_for_environments("elsewhere", Role::Operator, None, None, &["production"]);
    let path = "/ui/credentials/orders-a";
    assert!(fleet.read("operator", path).await.contains("/ui/do/trigger"));
    let limited = fleet.read("elsewhere", path).await;
    assert!(
        ["trigger", "pause", "revoke"].iter().all(|change| !limited.contains(&format!("/ui/do/{change}")))
    );
    let list = fleet.read("elsewhere", "/ui/credentials").await;
    assert!(list.contains("Select cart") && !list.contains("Select orders-a"));
    fleet.apply(TriggerSchedule { name: "orders-a".parse().unwrap() });
    let page = fleet.read("operator", path).await;
    assert!(
        !page.contains("/ui/do/trigger")
            && page.contains("/ui/rotations/rot-1")
            && page.contains("class=\"live\"")
    );
    let refused = text(fleet.post("operator", "trigger", &[("name", "orders-a")]).await).await;
    assert!(refused.contains("href=\"/ui/rotations/rot-1\""), "{refused}");
    assert!(!refused.contains("/ui/do/trigger") && !refused.contains("revolve rotation"), "{refused}");
}

#[tokio::test]
async fn a_change_redirects_only_to_a_page_of_the_dashboard() {
    let fleet = Fleet::start();
    for (back, to) in [("/ui/credentials/orders-a", "credentials"), ("//elsewhere.invalid/ui", "schedules")] {
        let done =
            fleet.post("operator", "pause", &[("name", "orders-a"), ("text", "move"), ("back", back)]).await;
        assert_eq!(location(&done), format!("/ui/{to}/orders-a?done=pause"));
    }
}

#[tokio::test]
async fn locking_requires_the_name_and_the_page_shows_the_actor_and_reason() {
    let fleet = Fleet::start();
    let form = |sure| [("name", "orders"), ("text", "laptop stolen"), ("sure", sure)];
    let refused = fleet.post("operator", "lock", &form("pasted-by-mistake")).await;
    assert_eq!(refused.status(), StatusCode::BAD_REQUEST);
    assert!(!text(refused).await.contains("pasted-by-mistake"));
    assert!(fleet.node.cluster.local().revocations().is_empty());
    let page =
        fleet.read("operator", &location(&fleet.post("operator", "lock", &form("orders")).await)).await;
    assert!(page.contains("by operator") && page.contains("<q>laptop stolen</q>"), "{page}");
    assert!(page.contains("/ui/do/unlock") && !page.contains("/ui/do/lock"));
}

#[tokio::test]
async fn the_text_of_a_rotation_confirmation_is_never_echoed() {
    let fleet = Fleet::start();
    fleet.apply(TriggerSchedule { name: "orders-a".parse().unwrap() });
    for is_leaderless in [false, true] {
        fleet.node.cluster.set_leaderless(is_leaderless);
        let refused = fleet.post("operator", "confirm", &[("name", "rot-1"), ("text", "s3cret-value")]).await;
        assert!(!refused.status().is_redirection());
        assert!(!text(refused).await.contains("s3cret-value"));
    }
}

#[tokio::test]
async fn a_consumer_page_lists_failed_events_before_overdue_ones() {
    let fleet = Fleet::start();
    fleet.consumer("gate", Subscription { all: true, ..Subscription::default() });
    for name in ["orders-a", "orders-b"] {
        let subject = RevocationSubject::Credential(name.parse().unwrap());
        fleet.apply(CreateRevocation {
            subject,
            code: ReasonCode::KeyCompromise,
            reason: "leak".into(),
            ack_within: Span::minutes(1),
        });
    }
    assert!(fleet.read("operator", "/ui/consumers/gate").await.contains("not acknowledged yet"));
    fleet.apply(model::command::RecordDelivery { upto: [("gate".parse().unwrap(), 2)].into() });
    let receipt = Receipt::Failed { detail: "no space left".into() };
    let ack = ConsumerAck {
        basis: Default::default(),
        consumer: "gate".parse().unwrap(),
        receipt,
        ranges: vec![(2, 2)],
    };
    fleet.apply(AcknowledgeEvents { acks: vec![ack], instances: Vec::new() });
    fleet.node.cluster.advance(Span::minutes(10));
    let page = fleet.read("operator", "/ui/consumers/gate").await;
    let (_, rows) = page.split_once("id=\"event-2\"").unwrap();
    let (failed, late) = rows.split_once("id=\"event-1\"").unwrap();
    assert!(
        failed.contains("no space left") && late.split("</tr>").next().unwrap().contains("overdue"),
        "{page}"
    );
    assert!(fleet.read("operator", "/ui/consumers?q=team-gate").await.contains(" failed</span>"));
}

#[tokio::test]
async fn dialogs_name_the_applications_of_their_own_credentials() {
    let fleet = Fleet::start();
    for (name, credential) in [("web", "orders-a"), ("batch", "orders-b")] {
        let credentials = [credential.parse().unwrap()].into();
        fleet.consumer(name, Subscription { credentials, ..Subscription::default() });
    }
    for (path, dialog, expected) in [
        ("credentials/orders-a", "revoke-orders-a", "Affected applications: <b>web</b>."),
        ("credentials/orders-b", "trigger-orders-b", "Affected applications: <b>batch</b>."),
        ("identities/orders", "lock-orders", "Affected applications: <b>batch</b>, <b>web</b>."),
        ("identities/checkout", "lock-checkout", "Revolve does not know which applications"),
    ] {
        let page = fleet.read("admin", &format!("/ui/{path}")).await;
        let rest = page.split_once(&format!("<dialog id=\"dialog-{dialog}\"")).unwrap().1;
        assert!(rest.split_once("</dialog>").unwrap().0.contains(expected), "{page}");
    }
    let selected = [("many", "1"), ("credential", "orders-a orders-b")];
    let bulk = text(fleet.post("admin", "revoke", &selected).await).await;
    assert!(bulk.contains("Affected applications: <b>batch</b>, <b>web</b>."), "{bulk}");
}

#[tokio::test]
async fn nothing_is_green_for_an_application_that_has_never_connected() {
    let fleet = Fleet::start();
    fleet.consumer("web", Subscription { all: true, ..Subscription::default() });
    for path in ["/ui/credentials?q=orders", "/ui/consumers", "/ui/consumers/web"] {
        let page = fleet.read("auditor", path).await;
        assert!(page.contains("never connected") && !page.contains("badge good"), "{page}");
    }
}

#[tokio::test]
async fn the_api_and_the_pages_agree_on_the_health_of_an_application() {
    use document::{Resource, Tone, kind::Kind};
    use model::{
        command::{ConnectInstance, ReportInstance, ReportInstanceState},
        feed::budget::{InstanceConnection, InstanceState, StateReport},
    };

    for (reported, silent_for, on_page, in_list, tone) in [
        (InstanceState::Serving, Span(0), "up to date", "no acknowledgement yet", Tone::Plain),
        (
            InstanceState::Crashed,
            Span(0),
            "instance down",
            "no acknowledgement yet, instance down",
            Tone::Bad,
        ),
        (InstanceState::Down, Span(0), "instance down", "no acknowledgement yet, instance down", Tone::Bad),
        (
            InstanceState::Serving,
            Span::seconds(100),
            "instance disconnected",
            "no acknowledgement yet, instance disconnected",
            Tone::Warn,
        ),
    ] {
        let fleet = Fleet::start();
        fleet.consumer("web", Subscription { all: true, ..Subscription::default() });
        let reader = ReportInstance {
            consumer: "web".parse().unwrap(),
            instance: "a".into(),
            credentials: Vec::new(),
        };
        let connection = InstanceConnection::Stream(1);
        fleet.apply(ConnectInstance { reader, connection, program: 1, replays_feed: true });
        let sequence = fleet.node.cluster.local().instances().values().next().unwrap().status.sequence;
        fleet.apply(ReportInstanceState {
            consumer: "web".parse().unwrap(),
            instance: "a".into(),
            report: StateReport { sequence, state: reported, wants_restart: false },
            versions: Default::default(),
            problem: String::new(),
            listens: false,
        });
        fleet.node.cluster.advance(silent_for);
        let message = Kind::Consumer.get(&fleet.node.cluster.local(), "web", fleet.node.cluster.now());
        let summary = Resource::of(&message.unwrap().unwrap()).unwrap().summary;
        assert!(summary.state == in_list && summary.tone == tone, "{reported:?}: {}", summary.state);
        let page = fleet.read("auditor", "/ui/consumers").await;
        assert!(page.contains(&format!(" {on_page}</span>")), "{page}");
    }
}

#[tokio::test]
async fn only_an_instance_that_reports_its_state_is_shown_as_serving() {
    use model::{
        command::{ConnectInstance, ReportInstance, ReportInstanceState},
        features::consumer_health::ConsumerHealth,
        feed::budget::{InstanceConnection, InstanceState, StateReport},
    };

    for (program, label) in [(0, "up to date"), (1, "serving")] {
        let fleet = Fleet::start();
        fleet.consumer("web", Subscription { all: true, ..Subscription::default() });
        let reader = ReportInstance {
            consumer: "web".parse().unwrap(),
            instance: "a".into(),
            credentials: Vec::new(),
        };
        let connection = InstanceConnection::Stream(1);
        fleet.apply(ConnectInstance { reader, connection, program, replays_feed: true });
        if program != 0 {
            let sequence = fleet.node.cluster.local().instances().values().next().unwrap().status.sequence;
            fleet.apply(ReportInstanceState {
                consumer: "web".parse().unwrap(),
                instance: "a".into(),
                report: StateReport { sequence, state: InstanceState::Serving, wants_restart: false },
                versions: Default::default(),
                problem: String::new(),
                listens: false,
            });
        }
        let page = fleet.read("auditor", "/ui/consumers/web").await;
        let row = page.split_once("id=\"instance-a\"").unwrap().1.split_once("</tr>").unwrap().0;
        assert!(row.contains(label), "{row}");
        assert_eq!(page.contains(" of 1 serving"), program != 0, "{page}");
        let state = fleet.node.cluster.local();
        let consumer = state.consumers().values().find(|it| it.name.as_str() == "web").unwrap();
        let health = ConsumerHealth::of_consumer(&state, consumer, fleet.node.cluster.now());
        assert_eq!(health, ConsumerHealth::UpToDate);
    }
}

#[tokio::test]
async fn a_second_approver_sees_who_already_approved() {
    let fleet = Fleet::start();
    let request_form =
        |duration| [("login", "erp/dba"), ("duration", duration), ("ticket", "INC-1"), ("text", "outage")];
    let refused = text(fleet.post("operator", "ask", &request_form("soon")).await).await;
    assert!(refused.contains("value=\"INC-1\"") && refused.contains("value=\"outage\""), "{refused}");
    location(&fleet.post("operator", "ask", &request_form("1h")).await);
    location(&fleet.post("approver", "approve", &[("name", "bg-1")]).await);
    let late = text(fleet.post("admin", "approve", &[("name", "bg-1")]).await).await;
    assert!(late.contains("approver approved it") && late.contains("href=\"/ui/grants/bg-1\""), "{late}");
    assert!(!late.contains("revolve breakglass") && !late.contains("/ui/do/approve"), "{late}");
}

#[tokio::test]
async fn a_request_can_name_a_start_or_ask_to_skip_the_approver() {
    let fleet = Fleet::start();
    let ask = async |field, value| {
        let form = [
            ("login", "erp/dba"),
            ("duration", "10m"),
            ("ticket", "INC-1"),
            ("text", "upgrade"),
            (field, value),
        ];
        fleet.post("operator", "ask", &form).await
    };
    assert!(text(ask("starts", "soon").await).await.contains("is not a date and time"));
    assert!(text(ask("without_approver", "yes").await).await.contains("breakGlassWithoutApprover"));
    let tomorrow = fleet.node.context.consensus.now().plus(Span::days(1));
    location(&ask("starts", &tomorrow.to_string()[.."2027-01-01T00:00".len()]).await);
    let state = fleet.node.context.consensus.local();
    assert_eq!(state.grants().values().next().unwrap().starts.unwrap().0, tomorrow.0 / 60_000 * 60_000);
    assert!(fleet.read("approver", "/ui/grants").await.contains(" starts <time"));
}

#[tokio::test]
async fn the_retry_form_of_a_request_keeps_the_start_and_the_choice_to_skip_the_approver() {
    let fleet = Fleet::start();
    let form = [
        ("login", "erp/dba"),
        ("duration", "long"),
        ("starts", "2027-01-31T22:00"),
        ("without_approver", "yes"),
    ];
    let page = text(fleet.post("operator", "ask", &form).await).await;
    assert!(page.contains("value=\"2027-01-31T22:00\"") && page.contains("value=\"yes\" checked"), "{page}");
}

impl Fleet {
    /// `orders-a` and `orders-b` have a value and a schedule; `cart` and `till` of `checkout` have neither.
    fn start() -> Self {
        let node = TestNode::start_upgraded();
        let fleet = Self { pages: routes(&node.context), node };
        fleet.adopt(["orders-a", "orders-b"].map(str::to_owned));
        fleet.schedule("orders-a", Span::days(30));
        fleet.schedule("orders-b", Span::hours(1));
        fleet.identity("checkout", "team-payments", "production");
        fleet.apply(PutTarget {
            name: "erp".parse().unwrap(),
            provider: "postgres".into(),
            params: [("host".to_owned(), "localhost".to_owned()), ("port".to_owned(), "1".to_owned())].into(),
            admin: None,
            secrets: Default::default(),
            break_glass_roles: vec!["dba".into()],
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        });
        fleet.credential("cart", "checkout", "db", "Checkout0");
        fleet.credential("till", "checkout", "erp", "till");
        fleet.label("identity/checkout", "1");
        fleet.label("credential/till", "10");
        fleet
    }

    fn apply(&self, command: impl Into<Command>) {
        self.node.cluster.apply("test", command.into()).unwrap();
    }

    fn adopt(&self, names: impl IntoIterator<Item = String>) {
        testing::declare_credentials(&self.node.cluster, &self.node.context.keys, names);
    }

    fn identity(&self, name: &str, owner: &str, environment: &str) {
        self.apply(PutIdentity {
            name: name.parse().unwrap(),
            owner: owner.into(),
            purpose: "takes money".into(),
            workload: "shop".into(),
            environment: environment.into(),
            review_by: Time(5_000_000_000_000),
            authentication: None,
            autonomy: Default::default(),
            hours: None,
            keys_from: None,
            declared_tasks: None,
            api_access: None,
        });
    }

    fn credential(&self, name: &str, identity: &str, target: &str, username: &str) {
        self.apply(PutCredential {
            name: name.parse().unwrap(),
            identity: identity.parse().unwrap(),
            target: target.parse().unwrap(),
            strategy: Strategy::SingleUser { username: username.into() },
            stores: Vec::new(),
            workloads: Vec::new(),
            shared: None,
            adopt: None,
            unrotated: None,
            settings: Default::default(),
        });
    }

    fn schedule(&self, name: &str, period: Span) {
        self.apply(PutSchedule {
            name: name.parse().unwrap(),
            credential: name.parse().unwrap(),
            timing: Timing::Every { period, phase: Span(0) },
            jitter: Span(0),
            misfire: MisfirePolicy::RunOnce,
            policy: RotationPolicy::default(),
            settings: Default::default(),
            job_wait: Span(0),
        });
    }

    fn consumer(&self, name: &str, subscription: Subscription) {
        self.apply(PutConsumer {
            name: name.parse().unwrap(),
            owner: format!("team-{name}"),
            subscription,
            required: true,
            labels: Default::default(),
            silence: Default::default(),
            settings: Default::default(),
            instances: 0,
            channel: Default::default(),
        });
    }

    fn label(&self, resource: &str, tier: &str) {
        self.apply(SetLabels {
            resource: resource.into(),
            labels: [("tier".to_owned(), tier.to_owned())].into(),
        });
    }

    fn cookie(&self, user: &str) -> String {
        format!("revolve={}", crate::tests::token(&self.node, user))
    }

    async fn read(&self, user: &str, path: &str) -> String {
        let response = get(&self.pages, path, &self.cookie(user)).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        text(response).await
    }

    async fn listed_credentials(&self, user: &str, query: &str) -> Vec<String> {
        let page = self.read(user, &format!("/ui/credentials?{query}")).await;
        page.split("id=\"credential-")
            .skip(1)
            .map(|rest| rest.split('"').next().unwrap().to_owned())
            .collect()
    }

    async fn post(&self, user: &str, change: &str, fields: &[(&str, &str)]) -> Response {
        let request = Request::post(format!("/ui/do/{change}"))
            .header("cookie", self.cookie(user))
            .header("sec-fetch-site", "same-origin");
        let body = Body::from(serde_urlencoded::to_string(fields).unwrap());
        self.pages.clone().oneshot(request.body(body).unwrap()).await.unwrap()
    }
}

fn location(response: &Response) -> String {
    assert_eq!(response.status(), StatusCode::SEE_OTHER);
    response.headers()["location"].to_str().unwrap().to_owned()
}

/// The value of a hidden field.
fn value<'a>(page: &'a str, name: &str) -> &'a str {
    page.split_once(&format!("name=\"{name}\" value=\"")).unwrap().1.split('"').next().unwrap()
}
