//! Tests of object histories, and a fixture that the audit, evidence and grant tests share.

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, StatusCode},
    response::Response,
};
use model::{
    access::token::Role,
    command::{
        Command, EdgeRefusal, LockIdentity, PauseSchedule, PutSchedule, RecordRefusals, RecordSecretRead,
        TriggerSchedule, actor_with_token,
    },
    resource::schedule::{MisfirePolicy, RotationPolicy},
    time::{Span, Time},
    timing::Timing,
};
use node::{testing, testing::TestNode};
use tower::ServiceExt as _;

use super::{
    MAX_RECORDS_READ,
    index::{AuditIndex, AuditSearch, BlockFilter},
    related::RelatedRecords,
};
use crate::routes;

#[tokio::test]
async fn object_history_shows_only_changes_that_people_made_to_the_object() {
    let site = DashboardFixture::start();
    site.apply_as("olga", TriggerSchedule { name: "nightly".parse().unwrap() });
    site.pause("olga", "<b>maintenance</b>");
    site.apply_as(
        "admin",
        RecordSecretRead {
            credential: "orders-db".parse().unwrap(),
            version: 1,
            reader: None,
            address: String::new(),
        },
    );
    site.record_refusals("mallory", "credential/orders-db", 1);
    site.apply_as("admin", LockIdentity { name: "orders".parse().unwrap(), reason: "laptop stolen".into() });

    let credential = site.read_section("operator", "/ui/credentials/orders-db", "history").await;
    for expected in [
        "<strong>olga</strong> paused",
        "&lt;b&gt;maintenance",
        "<strong>admin</strong> locked",
        "laptop stolen",
    ] {
        assert!(credential.contains(expected), "no {expected} in {credential}");
    }
    for hidden in ["mallory", "read the secret", "other-db", "/ui/audit"] {
        assert!(!credential.contains(hidden), "{hidden} in {credential}");
    }
    let rotation = site.read_section("operator", "/ui/rotations/rot-1", "history").await;
    assert!(
        rotation.contains("<strong>olga</strong> triggered") && !rotation.contains("paused"),
        "{rotation}"
    );
    let identity = site.read_section("auditor", "/ui/identities/orders", "history").await;
    assert!(
        identity.contains(r#"href="/ui/revocations/rev-1""#) && identity.contains("/ui/audit?object="),
        "{identity}"
    );
    assert!(
        site.read_section("approver", "/ui/revocations/rev-1", "history").await.contains("laptop stolen")
    );
}

#[tokio::test]
async fn a_limited_token_sees_only_history_within_its_limits() {
    let site = DashboardFixture::start();
    site.node.issue_token_for_environments("own", Role::Operator, None, None, &["test"]);
    site.node.issue_token_for_environments("other", Role::Operator, None, None, &["production"]);
    site.pause("olga", "maintenance");
    assert!(site.read_section("own", "/ui", "since").await.contains("maintenance"));
    let other = site.read_section("other", "/ui", "since").await;
    assert!(!other.contains("maintenance") && !other.contains("orders"), "{other}");
}

#[tokio::test]
async fn the_home_page_shows_what_others_did_since_the_last_visit() {
    let site = DashboardFixture::start();
    site.pause("olga", "before the visit");
    let first = site.get("operator", "/ui/cluster", "").await;
    let mut cookies = first.headers().get_all("set-cookie").iter().map(|cookie| cookie.to_str().unwrap());
    let visit_cookie = cookies.find(|cookie| cookie.starts_with("seen-")).unwrap().split(';').next().unwrap();
    assert!(site.read_section("operator", "/ui", "since").await.contains("last 24 hours"));

    site.node.cluster.advance(Span::hours(9));
    site.apply_as("operator", TriggerSchedule { name: "nightly".parse().unwrap() });
    site.apply_as(
        "olga",
        LockIdentity { name: "orders".parse().unwrap(), reason: "during the night".into() },
    );
    site.node.issue_token("newcomer", Role::Admin, None, None);
    let since = section(&text(site.get("operator", "/ui", visit_cookie).await).await, "since");
    assert!(since.contains("Changes since your last visit") && since.contains("during the night"), "{since}");
    for hidden in ["before the visit", "triggered", "newcomer"] {
        assert!(!since.contains(hidden), "{hidden} in {since}");
    }
}

#[tokio::test]
async fn a_search_is_bounded_and_the_index_skips_records_of_nodes() {
    let site = DashboardFixture::start();
    site.pause("olga", "long ago");
    site.record_refusals("node-1", "credential/orders-db", 2 * MAX_RECORDS_READ as usize);
    let (state, index) =
        (site.node.context.consensus.local(), AuditIndex::new(site.node.context.operations.history().audit));
    let related = RelatedRecords::for_object(&state, "schedule/nightly");
    let find = |block_filter: BlockFilter| {
        let search = AuditSearch {
            block_filter,
            from: Time(0),
            until: Time::MAX,
            before: u64::MAX,
            max_results: 9,
            max_records_read: MAX_RECORDS_READ,
        };
        let found = index.search(&state, &search, |record| related.contains(record)).ok().unwrap();
        (found.records.into_iter().map(|record| record.action).collect::<Vec<_>>(), found.stopped_at)
    };
    let (actions, stopped_at) = find(related.block_filter());
    assert!(actions.is_empty() && stopped_at.unwrap().0 >= state.audit_head().sequence - MAX_RECORDS_READ);
    index.index_missing_blocks(&state, || false).unwrap();
    for block_filter in [related.block_filter(), BlockFilter::People] {
        assert_eq!(find(block_filter), (vec!["schedule.pause".to_owned(), "schedule.put".to_owned()], None));
    }
}

/// A node with the credentials `orders-db` and `other-db` of identity `orders`, a schedule `nightly` for the first,
/// and an operator `olga`.
pub(crate) struct DashboardFixture {
    pub(crate) node: TestNode,
    pages: Router,
}

impl DashboardFixture {
    pub(crate) fn start() -> Self {
        let node = TestNode::start_upgraded();
        node.issue_token("olga", Role::Operator, None, None);
        testing::declare_credentials(
            &node.cluster,
            &node.context.keys,
            ["orders-db", "other-db"].map(str::to_owned),
        );
        let site = Self { pages: routes(&node.context), node };
        let schedule = PutSchedule {
            name: "nightly".parse().unwrap(),
            credential: "orders-db".parse().unwrap(),
            timing: Timing::Every { period: Span::days(30), phase: Span(0) },
            jitter: Span(0),
            misfire: MisfirePolicy::RunOnce,
            policy: RotationPolicy::default(),
            settings: Default::default(),
            job_wait: Span(0),
        };
        site.apply_as("admin", schedule);
        site
    }

    pub(crate) fn apply_as(&self, person: &str, command: impl Into<Command>) {
        self.node.cluster.apply(&actor_with_token(person, &person.parse().unwrap()), command.into()).unwrap();
    }

    pub(crate) fn pause(&self, person: &str, reason: &str) {
        self.apply_as(
            person,
            PauseSchedule { name: "nightly".parse().unwrap(), reason: reason.into(), until: None },
        );
    }

    /// Appends `records` refusals to the audit log.
    pub(crate) fn record_refusals(&self, actor: &str, object: &str, records: usize) {
        let (action, code) = ("resource.remove".to_owned(), "permission_denied".to_owned());
        let refusal = EdgeRefusal { actor: actor.into(), action, object: object.into(), code, count: 1 };
        self.node
            .cluster
            .apply("node-1", RecordRefusals { refusals: vec![refusal; records] }.into())
            .unwrap();
    }

    pub(crate) async fn get(&self, reader: &str, path: &str, cookie: &str) -> Response {
        let call = self.node.request(reader, ());
        let token = call.metadata().get("authorization").unwrap().to_str().unwrap().replace("Bearer ", "");
        let request = Request::get(path).header("cookie", format!("revolve={token}; {cookie}"));
        self.pages.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
    }

    pub(crate) async fn read(&self, reader: &str, path: &str) -> String {
        let response = self.get(reader, path, "").await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        text(response).await
    }

    async fn read_section(&self, reader: &str, path: &str, id: &str) -> String {
        section(&self.read(reader, path).await, id)
    }
}

pub(crate) async fn text(response: Response) -> String {
    String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().to_vec()).unwrap()
}

fn section(page: &str, id: &str) -> String {
    let (_, rest) = page.split_once(&format!(r#"id="{id}""#)).unwrap_or_else(|| panic!("no {id} in {page}"));
    rest.split("</section>").next().unwrap().to_owned()
}
