//! Tests of the HTTP API from the view of a client that has only a token, against the real model.

mod suite_scale;

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, StatusCode},
    middleware::from_fn_with_state,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use model::{
    access::token::Role,
    command::{CreateRevocation, PutConsumer},
    feed::event::{ReasonCode, RevocationSubject},
    resource::consumer::Subscription,
    time::Span,
};
use node::{
    testing::{TestNode, declare_credentials},
    transport::authentication::authenticate,
};
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::*;

pub(super) struct TestApi {
    pub(super) node: TestNode,
    router: Router,
}

impl TestApi {
    pub(super) fn new() -> Self {
        Self::from_node(TestNode::start())
    }

    pub(super) fn from_node(node: TestNode) -> Self {
        declare_credentials(&node.cluster, &node.context.keys, ["orders-db".to_owned()]);
        let gate = PutConsumer {
            name: "gate".parse().unwrap(),
            owner: "team-gate".into(),
            subscription: Subscription { all: true, ..Subscription::default() },
            required: true,
            labels: Default::default(),
            silence: Default::default(),
            settings: Default::default(),
            instances: 0,
            channel: model::resource::consumer::Channel::default(),
        };
        node.cluster.apply("test", gate.into()).unwrap();
        node.issue_token("gate", Role::Consumer, Some("gate"), None);
        let authenticated = from_fn_with_state(Arc::clone(&node.context), authenticate);
        let router = api_router(&node.context).layer(authenticated);
        Self { node, router }
    }

    pub(super) async fn request_json(
        &self,
        token: &str,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> (StatusCode, Value) {
        self.request_json_with_headers(token, method, path, body, &[]).await
    }

    async fn request_json_with_headers(
        &self,
        token: &str,
        method: &str,
        path: &str,
        body: Option<Value>,
        headers: &[(&str, &str)],
    ) -> (StatusCode, Value) {
        let response = self.request(token, method, path, body, headers).await;
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    pub(super) async fn request(
        &self,
        token: &str,
        method: &str,
        path: &str,
        body: Option<Value>,
        headers: &[(&str, &str)],
    ) -> Response {
        let mut request = Request::builder().method(method).uri(path).header("host", "revolve.example");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if !token.is_empty() {
            let metadata = self.node.request(token, ()).metadata().clone();
            request =
                request.header("authorization", metadata.get("authorization").unwrap().to_str().unwrap());
        }
        let body = body.map_or_else(Body::empty, |body| Body::from(body.to_string()));
        self.send(request.body(body).unwrap()).await
    }

    pub(super) async fn send(&self, request: Request<Body>) -> Response {
        self.router.clone().oneshot(request).await.unwrap()
    }

    pub(super) fn hold(&self) {
        self.revoke(ReasonCode::Hold);
    }

    pub(super) fn revoke(&self, code: ReasonCode) {
        let revoke = CreateRevocation {
            subject: RevocationSubject::Version("orders-db".parse().unwrap(), 1),
            code,
            reason: "drill".into(),
            ack_within: Span::minutes(1),
        };
        self.node.cluster.apply("test", revoke.into()).unwrap();
    }
}

#[tokio::test]
async fn a_consumer_reads_its_events_and_acknowledges_them() {
    let api = TestApi::new();
    let (status, page) = api.request_json("gate", "GET", "/v1/feed", None).await;
    assert_eq!(
        (status, page["events"].as_array().unwrap().len(), &page["upTo"]),
        (StatusCode::OK, 0, &json!(0))
    );
    let waiting = api.request_json("gate", "GET", "/v1/feed?after=0&wait=60s", None);
    let (found, ()) = tokio::join!(waiting, async {
        tokio::task::yield_now().await;
        api.hold();
    });
    let (_, page) = found;
    assert_eq!((&page["events"][0]["revision"], &page["upTo"]), (&json!(1), &json!(1)));
    assert_eq!(page["checkpoint"].as_str().unwrap().split('.').count(), 3);
    let ack = json!({ "stage": "enforced", "ranges": [{ "first": 1, "last": 1 }] });
    let (status, result) = api.request_json("gate", "POST", "/v1/feed/acknowledgements", Some(ack)).await;
    assert_eq!((status, &result["enforcedUpTo"]), (StatusCode::OK, &json!(1)));
    let (status, _) = api
        .request_json("operator", "POST", "/v1/revocations/rev-1/lift", Some(json!({ "reason": "over" })))
        .await;
    assert_eq!(status, StatusCode::OK);
    let forged = json!({ "stage": "enforced", "ranges": [{ "first": 2, "last": 2 }] });
    let (status, refused) = api.request_json("gate", "POST", "/v1/feed/acknowledgements", Some(forged)).await;
    assert_eq!((status, &refused["code"]), (StatusCode::CONFLICT, &json!("never_delivered")));
}

#[tokio::test]
async fn reading_before_the_retained_history_points_to_the_snapshot() {
    let api = TestApi::new();
    for _ in 0..=model::caps::MAX_FEED_EVENTS / 2 {
        api.hold();
        let id = *api.node.context.consensus.local().revocations().iter().next_back().unwrap().0;
        let lift = model::command::LiftRevocation { id, reason: "over".into() };
        api.node.cluster.apply("operator", lift.into()).unwrap();
    }
    let (status, gone) = api.request_json("gate", "GET", "/v1/feed?after=1", None).await;
    assert_eq!(
        (status, &gone["code"], &gone["snapshot"]),
        (StatusCode::GONE, &json!("history_gone"), &json!(FEED_SNAPSHOT_PATH))
    );
    let (_, snapshot) = api.request_json("gate", "GET", FEED_SNAPSHOT_PATH, None).await;
    assert_eq!(snapshot["versions"][0]["credential"], "orders-db");
    let after = format!("/v1/feed?after={}", snapshot["revision"]);
    assert_eq!(api.request_json("gate", "GET", &after, None).await.0, StatusCode::OK);
}

#[tokio::test]
async fn a_malformed_query_parameter_is_named() {
    let (status, problem) = TestApi::new().request_json("gate", "GET", "/v1/feed?after=abc", None).await;
    assert_eq!(status, StatusCode::BAD_REQUEST);
    assert!(problem["detail"].as_str().unwrap().contains("after: "), "{problem}");
}

#[tokio::test]
async fn unauthenticated_callers_and_wrong_roles_are_refused_before_parsing() {
    let api = TestApi::new();
    for (method, path) in [("GET", "/v1/status"), ("POST", "/v1/revocations"), ("GET", "/v1/feed")] {
        let (status, problem) = api.request_json("", method, path, Some(json!({ "nonsense": 1 }))).await;
        assert_eq!(
            (status, &problem["code"]),
            (StatusCode::UNAUTHORIZED, &json!("unauthenticated")),
            "{path}"
        );
    }
    assert_eq!(api.request_json("gate", "GET", "/v1/status", None).await.0, StatusCode::FORBIDDEN);
    assert_eq!(api.request_json("admin", "GET", "/v1/feed", None).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(api.request_json("admin", "GET", "/v1/feed?all=true", None).await.0, StatusCode::OK);
}

#[tokio::test]
async fn invalid_requests_get_a_specific_code_and_a_remedy() {
    let api = TestApi::new();
    let cases = [
        ("GET", "/v1/credentials/nothing", json!({}), 404, "unknown_credential"),
        ("GET", "/v1/credentials?limt=2", json!({}), 400, "invalid_request"),
        ("GET", "/v1/nothing", json!({}), 404, "unknown_path"),
        ("DELETE", "/v1/status", json!({}), 405, "method_not_allowed"),
        ("POST", "/v1/schedules/x/pause", json!({ "name": "y", "reason": "z" }), 400, "invalid_request"),
        ("POST", "/v1/schedules/x/pause", json!([1]), 400, "invalid_request"),
        ("POST", "/v1/apply", json!({ "resources": [{ "kind": "Target" }] }), 400, "invalid_request"),
    ];
    for (method, path, body, status, code) in cases {
        let (actual_status, problem) = api.request_json("admin", method, path, Some(body)).await;
        assert_eq!(
            (actual_status.as_u16(), &problem["code"]),
            (status, &json!(code)),
            "{method} {path}: {problem}"
        );
        assert!(!problem["remedy"].as_str().unwrap().is_empty(), "{path}");
    }
}

#[tokio::test]
async fn a_resource_is_declared_shown_and_removed() {
    let api = TestApi::new();
    let declared = json!({ "resources": [{
        "apiVersion": "revolve/v1", "kind": "Consumer", "metadata": { "name": "edge" },
        "spec": { "owner": "team-edge", "subscription": { "all": true } },
    }] });
    let (status, applied) = api.request_json("operator", "POST", "/v1/apply", Some(declared.clone())).await;
    assert_eq!((status, &applied["changes"][0]["action"]), (StatusCode::OK, &json!("created")), "{applied}");
    let (_, found) = api.request_json("auditor", "GET", "/v1/consumers/edge", None).await;
    assert_eq!(found["spec"]["owner"], "team-edge");
    let (_, list) = api.request_json("auditor", "GET", "/v1/consumers?limit=1", None).await;
    assert_eq!((&list["items"][0]["metadata"]["name"], &list["next"]), (&json!("edge"), &json!("edge")));
    assert_eq!(
        api.request_json("operator", "DELETE", "/v1/consumers/edge", None).await.0,
        StatusCode::NO_CONTENT
    );
}

#[tokio::test]
async fn a_request_with_an_idempotency_key_takes_effect_once() {
    let api = TestApi::new();
    // Idempotency keys need feature level 2.
    api.node
        .cluster
        .apply("test", model::command::RaiseLevel { to: model::level::Level::SECOND }.into())
        .unwrap();
    let hold = |reason: &str| json!({ "credential": "orders-db", "reasonCode": "hold", "reason": reason });
    let revoke = async |key: &str, reason: &str| {
        let headers = [("idempotency-key", key)];
        api.request_json_with_headers("operator", "POST", "/v1/revocations", Some(hold(reason)), &headers)
            .await
    };
    let (first, repeated) = (revoke("k1", "drill").await, revoke("k1", "drill").await);
    assert_eq!((first.0, &first.1), (StatusCode::OK, &repeated.1));
    assert_eq!(revoke("k1", "another").await.0, StatusCode::CONFLICT);
    assert_eq!(revoke("two words", "drill").await.0, StatusCode::BAD_REQUEST);
}

#[test]
fn operation_ids_are_unique_and_consist_of_a_verb_and_a_noun() {
    let operations = operations::all_operations();
    let description = openapi::build_document(&operations);
    let mut ids = std::collections::BTreeSet::new();
    let verb_and_noun = regex::Regex::new("^[a-z]+([A-Z][a-z]+)+$").unwrap();
    for operation in &operations {
        let operation_spec = &description["paths"][&operation.endpoint.path]
            [operation.endpoint.method.as_str().to_lowercase()];
        let id = operation_spec["operationId"].as_str().unwrap();
        assert!(ids.insert(id.to_owned()) && verb_and_noun.is_match(id), "{id}");
        for part in operation.endpoint.path.split('/').filter_map(|part| part.strip_prefix('{')) {
            let name = part.trim_end_matches('}');
            let parameters = operation_spec["parameters"].as_array().unwrap();
            assert!(
                parameters.iter().any(|parameter| parameter["name"] == name && parameter["in"] == "path"),
                "{id}: {name}"
            );
        }
    }
    assert!(ids.contains("listTargets") && ids.contains("getSignIn"), "{ids:?}");
    let release = &description["paths"]["/v1/credentials/{name}/release"]["post"];
    assert_eq!(release["operationId"], "releaseCredential");
    assert_eq!(release["x-former-operationId"], "post-credentials-name-release");
    let text = description.to_string();
    assert!(!text.contains("#/$defs"), "every reference leads to the components");
}

#[tokio::test]
async fn a_backup_is_returned_as_a_file_and_a_refusal_as_a_problem() {
    let api = TestApi::new();
    let announced = model::command::AnnounceNode {
        id: model::name::NodeId(1),
        client_address: "n:1".into(),
        version: "0.1.0".into(),
    };
    api.node.cluster.apply("node-1", announced.into()).unwrap();
    let reason = Some(json!({ "reason": "nightly" }));
    let saved = api.request("admin", "POST", "/v1/cluster/snapshot", reason.clone(), &[]).await;
    assert_eq!(
        (saved.status(), saved.headers()["content-type"].to_str().unwrap()),
        (StatusCode::OK, downloads::OCTET_STREAM)
    );
    let backup = to_bytes(saved.into_body(), usize::MAX).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("revolve.backup");
    std::fs::write(&path, &backup).unwrap();
    assert!(workers::backup::BackupReader::open(&path).unwrap().info().records > 0);

    let refused = api.request_json("gate", "POST", "/v1/cluster/snapshot", reason.clone()).await;
    assert_eq!((refused.0, &refused.1["code"]), (StatusCode::FORBIDDEN, &json!("permission_denied")));
    let (status, files) = api.request_json("admin", "POST", "/v1/cluster/debug", reason).await;
    assert_eq!(status, StatusCode::OK, "{files}");
}

#[tokio::test]
async fn an_invalid_token_request_gets_an_oauth_error() {
    let api = TestApi::new();
    let request_token = async |form: &str| {
        let request = Request::builder().method("POST").uri("/oauth/token");
        let response =
            api.router.clone().oneshot(request.body(Body::from(form.to_owned())).unwrap()).await.unwrap();
        let status = response.status();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        let document: Value = serde_json::from_slice(&body).unwrap();
        (status.as_u16(), document["error"].as_str().unwrap().to_owned())
    };
    let exchange = "grant_type=urn:ietf:params:oauth:grant-type:token-exchange&subject_token=a.b.c";
    let jwt = format!("{exchange}&subject_token_type=urn:ietf:params:oauth:token-type:jwt");
    for (form, code) in [
        ("", "invalid_request"),
        ("grant_type=password&subject_token=a&subject_token_type=b", "unsupported_grant_type"),
        (&format!("{exchange}&subject_token_type=saml"), "invalid_request"),
        (&jwt, "invalid_request"),
    ] {
        assert_eq!(request_token(form).await, (400, code.to_owned()), "{form}");
    }
}

#[tokio::test]
async fn client_credentials_grant_issues_a_scoped_token() {
    let api = TestApi::new();
    let (status, server) = api.request_json("", "GET", "/.well-known/oauth-authorization-server", None).await;
    assert_eq!(status, StatusCode::OK);
    assert!(server["token_endpoint"].as_str().unwrap().ends_with("/oauth/token"), "{server}");
    let metadata = api.node.request("gate", ()).metadata().clone();
    let token = metadata.get("authorization").unwrap().to_str().unwrap().replace("Bearer ", "");
    let request_token = async |name: &str, secret: &str, in_header: bool| {
        let form = "grant_type=client_credentials&scope=ssf.read".to_owned();
        let request = Request::builder().method("POST").uri("/oauth/token");
        let request = if in_header {
            let encoded = BASE64_STANDARD.encode(format!("{name}:{secret}"));
            request.header("authorization", format!("Basic {encoded}")).body(Body::from(form))
        } else {
            request.body(Body::from(format!("{form}&client_id={name}&client_secret={secret}")))
        };
        let response = api.router.clone().oneshot(request.unwrap()).await.unwrap();
        let status = response.status().as_u16();
        let body = to_bytes(response.into_body(), usize::MAX).await.unwrap();
        (status, serde_json::from_slice::<Value>(&body).unwrap())
    };
    for in_header in [true, false] {
        let (status, document) = request_token("gate", &token, in_header).await;
        assert_eq!((status, document["scope"].as_str()), (200, Some("ssf.read")));
        let scoped = document["access_token"].as_str().unwrap();
        assert_ne!(scoped, token);
        for (name, secret) in [("gate", "rvlt_gate.AAAA"), ("other", token.as_str()), ("gate", scoped)] {
            let (status, refused) = request_token(name, secret, in_header).await;
            assert_eq!((status, refused["error"].as_str()), (401, Some("invalid_client")), "{name}");
        }
    }
}

#[tokio::test]
async fn a_client_secret_that_cannot_be_checked_is_not_called_invalid() {
    let api = TestApi::new();
    api.node.cluster.set_leaderless(true);
    // Only the leader knows whether this token has just been issued.
    let form =
        format!("grant_type=client_credentials&client_id=new&client_secret=rvlt_new.{}", "A".repeat(43));
    let request = Request::builder().method("POST").uri("/oauth/token").body(Body::from(form));
    assert_eq!(api.send(request.unwrap()).await.status(), StatusCode::SERVICE_UNAVAILABLE);
}
