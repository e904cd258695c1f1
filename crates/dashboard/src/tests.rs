//! HTTP tests of the dashboard's routes and sign-in.

use std::time::{Duration, Instant};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, StatusCode},
    response::Response,
};
use model::{
    access::token::Role,
    command::PutConsumer,
    resource::consumer::{Channel, Subscription},
};
use node::{testing, testing::TestNode};
use tower::ServiceExt as _;

use crate::{handle_unknown_path, routes};

const PAGES: [&str; 17] = [
    "/ui",
    "/ui/search?q=99",
    "/ui/timeline",
    "/ui/timeline?span=month&by=owner",
    "/ui/credentials",
    "/ui/credentials?owner=ann&state=rotating",
    "/ui/targets",
    "/ui/identities",
    "/ui/leases",
    "/ui/consumers",
    "/ui/schedules",
    "/ui/rotations",
    "/ui/revocations",
    "/ui/grants",
    "/ui/findings",
    "/ui/audit",
    "/ui/audit?verify=yes",
];

/// Starts a node with no resources and returns it with its dashboard router.
pub(super) fn empty() -> (TestNode, Router) {
    let node = TestNode::start();
    node.issue_token("ann", Role::Admin, None, None);
    let pages = routes(&node.context);
    (node, pages)
}

pub(super) fn token(node: &TestNode, name: &str) -> String {
    let request = node.request(name, ());
    request.metadata().get("authorization").unwrap().to_str().unwrap().replace("Bearer ", "")
}

pub(super) async fn get(pages: &Router, path: &str, cookie: &str) -> Response {
    let request = Request::get(path).header("cookie", cookie).body(Body::empty()).unwrap();
    pages.clone().oneshot(request).await.unwrap()
}

pub(super) async fn text(response: Response) -> String {
    String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().to_vec()).unwrap()
}

#[tokio::test]
async fn every_page_renders_on_an_empty_cluster() {
    let (node, pages) = empty();
    let cookie = format!("revolve={}", token(&node, "ann"));
    for path in PAGES {
        let response = get(&pages, path, &cookie).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        let policy = response.headers()["content-security-policy"].to_str().unwrap().to_owned();
        assert!(policy.starts_with("default-src 'self'"), "{path}: {policy}");
        assert!(text(response).await.contains("</h1>"), "{path}");
    }
    assert!(text(get(&pages, "/ui", &cookie).await).await.contains("first rotation"));
    for path in ["/ui/nothing", "/ui/credentials/none", "/ui/grants/bg-1", "/ui/rotations/x"] {
        assert_eq!(get(&pages, path, &cookie).await.status(), StatusCode::NOT_FOUND, "{path}");
    }
}

#[tokio::test]
async fn people_can_sign_in_with_a_token_but_machines_cannot() {
    let (node, pages) = empty();
    let gate = PutConsumer {
        name: "gate".parse().unwrap(),
        owner: "team-gate".into(),
        subscription: Subscription { all: true, ..Subscription::default() },
        required: false,
        labels: Default::default(),
        silence: Default::default(),
        settings: Default::default(),
        instances: 0,
        channel: Channel::default(),
    };
    node.cluster.apply("test", gate.into()).unwrap();
    node.issue_token("gate", Role::Consumer, Some("gate"), None);
    let anonymous = get(&pages, "/ui/cluster", "").await;
    assert_eq!(anonymous.headers()["location"], "/ui/enter?next=%2Fui%2Fcluster");
    let enter = async |token: &str| {
        let form = serde_urlencoded::to_string([("token", token), ("next", "/ui/audit")]).unwrap();
        let request = Request::post("/ui/enter").header("sec-fetch-site", "same-origin");
        pages.clone().oneshot(request.body(Body::from(form)).unwrap()).await.unwrap()
    };
    let entered = enter(&token(&node, "ann")).await;
    assert_eq!(
        (entered.status(), &entered.headers()["location"]),
        (StatusCode::SEE_OTHER, &"/ui/audit".parse().unwrap())
    );
    let cookie = entered.headers()["set-cookie"].to_str().unwrap();
    assert!(cookie.contains("; HttpOnly; SameSite=Strict"), "{cookie}");
    for (token, expected) in
        [(token(&node, "gate"), "is not allowed to use the dashboard"), ("rvlt_x.y".to_owned(), "not valid")]
    {
        let refused = enter(&token).await;
        assert!(
            refused.status() == StatusCode::UNAUTHORIZED && !refused.headers().contains_key("set-cookie")
        );
        let page = text(refused).await;
        assert!(page.contains(expected) && !page.contains(&token), "{page}");
    }
}

#[tokio::test]
async fn unknown_paths_return_not_found_or_redirect() {
    let send = async |path: &str, kind: &str| {
        let request = Request::get(path).header("content-type", kind).body(Body::empty()).unwrap();
        handle_unknown_path(request).await
    };
    let missing = send("/nope", "").await;
    assert!(missing.status() == StatusCode::NOT_FOUND && missing.headers().contains_key("x-frame-options"));
    assert!(text(missing).await.contains("there is no page <code>/nope</code>"));
    assert_eq!(send("/ui/credentials/", "").await.headers()["location"], "/ui/credentials");
    assert_eq!(
        send("/revolve.v1.AdminService/Nope", "application/grpc").await.headers()["grpc-status"],
        "12"
    );
}

mod suite_scale {
    use super::*;

    /// The latency budget of a page. Debug builds are several times slower.
    const LATENCY_BUDGET: Duration = Duration::from_millis(if cfg!(debug_assertions) { 1_000 } else { 200 });

    #[tokio::test]
    #[ignore = "`cargo xtask test scale` runs it"]
    async fn every_page_of_a_large_cluster_responds_within_the_budget() {
        let (node, pages) = empty();
        testing::declare_credentials(
            &node.cluster,
            &node.context.keys,
            (0..100_000).map(|at| format!("login-{at:05}")),
        );
        let cookie = format!("revolve={}", token(&node, "ann"));
        let more = ["/ui/credentials?q=99", "/ui/credentials/login-50000", "/ui/targets/db"];
        for path in PAGES.into_iter().chain(more).filter(|path| !path.contains("verify")) {
            let mut fastest = Duration::MAX;
            for _ in 0..3 {
                let started_at = Instant::now();
                assert_eq!(get(&pages, path, &cookie).await.status(), StatusCode::OK, "{path}");
                fastest = fastest.min(started_at.elapsed());
            }
            assert!(fastest < LATENCY_BUDGET, "{path} responded after {fastest:?}");
        }
    }
}
