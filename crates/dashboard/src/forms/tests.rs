//! Tests of the resource forms, and the browser with which all forms are tested.

mod access;
mod recipes;

use std::collections::BTreeMap;

use axum::{
    Router,
    body::Body,
    http::{Request, StatusCode},
};
use document::{Resource, kind::Kind};
use model::access::token::Role;
use node::testing::{self, TestNode};
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::{
    schema::{object_fields, providers_of},
    secrets::Secrets,
    values::{DocumentWriter, FormValues},
};
use crate::tests::{text, token};

pub(crate) const SECRET: &str = "s3cr3t-that-must-not-return";
pub(crate) const MARKUP: &str = "\"><script>alert(1)</script></textarea>";

/// A node with the credential `orders-db`, and a token that is named after each role.
pub(crate) struct Site {
    pub(crate) node: TestNode,
    pages: Router,
}

pub(crate) struct Page {
    pub(crate) status: StatusCode,
    pub(crate) html: String,
    path: String,
    /// The response's headers, as text.
    headers: String,
}

impl Site {
    pub(crate) fn start() -> Self {
        let node = TestNode::start_upgraded();
        testing::declare_credentials(&node.cluster, &node.context.keys, ["orders-db".to_owned()]);
        let pages = crate::routes(&node.context);
        Self { node, pages }
    }

    pub(crate) async fn get(&self, user: &str, path: &str) -> Page {
        self.send(user, Request::get(path), String::new()).await
    }

    pub(crate) async fn post(&self, user: &str, path: &str, inputs: &[(&str, &str)]) -> Page {
        let request = Request::post(path).header("sec-fetch-site", "same-origin");
        self.send(user, request, serde_urlencoded::to_string(inputs).unwrap()).await
    }

    /// Submits the form of `page` as a browser would, after typing `typed`.
    pub(crate) async fn submit(&self, user: &str, page: &Page, step: &str, typed: &[(&str, &str)]) -> Page {
        let shown = page.inputs();
        let kept = shown.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let kept = kept.filter(|(name, _)| typed.iter().all(|(typed, _)| typed != name));
        let inputs: Vec<_> = kept.chain(typed.iter().copied()).chain([("step", step)]).collect();
        self.post(user, &page.path, &inputs).await
    }

    async fn send(&self, user: &str, request: axum::http::request::Builder, body: String) -> Page {
        let token = if user.is_empty() { String::new() } else { token(&self.node, user) };
        let request =
            request.header("cookie", format!("revolve={token}")).header("accept-encoding", "identity");
        let request = request.body(Body::from(body)).unwrap();
        let path = request.uri().path().to_owned();
        let response = self.pages.clone().oneshot(request).await.unwrap();
        // `Debug` would hide the cookies, which are marked as sensitive.
        let headers: Vec<_> = response.headers().values().map(|value| value.to_str().unwrap()).collect();
        let (status, headers) = (response.status(), headers.join("\n"));
        let page = Page { status, html: text(response).await, path, headers };
        assert!(page.headers.contains("no-store"), "{}", page.headers);
        assert!(!page.html.contains(SECRET) && !page.headers.contains(SECRET), "{}", page.html);
        assert!(!page.html.contains("<script>"), "{}", page.html);
        page
    }

    async fn create(&self, path: &str, typed: &[(&str, &str)]) {
        let preview = self.submit("admin", &self.get("admin", path).await, "preview", typed).await;
        preview.assert(StatusCode::OK, "Plan");
        self.submit("admin", &preview, "apply", &[]).await.assert(StatusCode::SEE_OTHER, "");
    }

    fn declared(&self, kind: Kind, name: &str) -> Option<Value> {
        let consensus = &self.node.context.consensus;
        let stored = kind.get(&consensus.local(), name, consensus.now()).unwrap()?;
        Some(super::declaration_of(&Resource::of(&stored).unwrap()))
    }
}

impl Page {
    #[track_caller]
    pub(crate) fn assert(&self, status: StatusCode, text: &str) {
        assert!(
            self.status == status && self.html.contains(text),
            "{}, no `{text}`: {}",
            self.status,
            self.html
        );
    }

    /// Returns what a browser would submit.
    fn inputs(&self) -> Vec<(String, String)> {
        let unescape = |text: &str| {
            text.replace("&lt;", "<").replace("&gt;", ">").replace("&quot;", "\"").replace("&amp;", "&")
        };
        let (mut inputs, mut select) = (Vec::new(), String::new());
        for part in self.html.split('<') {
            let (tag, content) = part.split_once('>').unwrap_or_default();
            let attribute = |name: &str| {
                let rest = tag.split_once(&format!(" {name}=\"")).unwrap_or_default().1;
                unescape(rest.split('"').next().unwrap_or_default())
            };
            match tag.split(' ').next().unwrap_or_default() {
                "input" if attribute("type") != "checkbox" || tag.ends_with(" checked") => {
                    inputs.push((attribute("name"), attribute("value")));
                }
                "textarea" => inputs.push((attribute("name"), unescape(content).replace('\n', "\r\n"))),
                "select" => {
                    select = attribute("name");
                    inputs.push((select.clone(), String::new()));
                }
                "option" if tag.ends_with(" selected") => inputs.push((select.clone(), attribute("value"))),
                _ => {}
            }
        }
        inputs
    }

    pub(crate) fn input(&self, name: &str) -> String {
        self.inputs().into_iter().collect::<BTreeMap<_, _>>()[name].clone()
    }
}

const SCHEDULE: [(&str, &str); 6] = [
    ("metadata.name", "nightly"),
    ("spec.credential", "orders-db"),
    ("spec.timing.every", "30d"),
    ("spec.policy.maxAttempts", "3"),
    ("spec.window.cron", "* 1-4 * * *"),
    ("metadata.labels", "team=orders"),
];

fn slack_inputs(url: &str) -> [(&str, &str); 3] {
    [("metadata.name", "chat"), ("spec.owner", "team-orders"), ("secret.spec.access.url", url)]
}

#[tokio::test]
async fn every_kind_and_provider_has_a_form() {
    let site = Site::start();
    for kind in Kind::ALL {
        let providers = providers_of(kind).map(|it| it.descriptions.iter().map(|it| it.name).collect());
        for provider in providers.unwrap_or(vec![""]) {
            let page = site.get("admin", &format!("/ui/new/{kind}?provider={provider}")).await;
            page.assert(StatusCode::OK, "<summary>Advanced</summary>");
            let refused = site.submit("admin", &page, "preview", &[("metadata.name", MARKUP)]).await;
            refused.assert(StatusCode::BAD_REQUEST, "callout error");
            assert_eq!(refused.input("metadata.name"), MARKUP);
        }
    }
}

#[tokio::test]
async fn a_preview_shows_the_plan_and_the_yaml_and_changes_nothing() {
    let site = Site::start();
    let form = site.get("operator", "/ui/new/schedule").await;
    let preview = site.submit("operator", &form, "preview", &SCHEDULE).await;
    for expected in
        ["create</span> schedule <b>nightly</b>", "The next rotations", "kind: Schedule\n", "maxAttempts: 3"]
    {
        preview.assert(StatusCode::OK, expected);
    }
    assert_eq!(site.declared(Kind::Schedule, "nightly"), None);
    assert_eq!(site.submit("operator", &preview, "edit", &[]).await.input("spec.timing.every"), "30d");
    site.submit("operator", &preview, "apply", &[]).await.assert(StatusCode::SEE_OTHER, "");
    assert_eq!(site.declared(Kind::Schedule, "nightly").unwrap()["spec"]["policy"]["maxAttempts"], 3);
    site.submit("operator", &preview, "apply", &[]).await.assert(StatusCode::CONFLICT, "exists already");
}

#[tokio::test]
async fn an_edit_changes_only_what_was_typed() {
    let site = Site::start();
    site.create("/ui/new/schedule", &SCHEDULE).await;
    for path in ["schedule/nightly", "identity/orders", "credential/orders-db"] {
        let form = site.get("admin", &format!("/ui/edit/{path}")).await;
        site.submit("admin", &form, "preview", &[]).await.assert(StatusCode::OK, "no change");
    }
    let mut expected = site.declared(Kind::Schedule, "nightly").unwrap();
    let generation = site.get("admin", "/ui/edit/schedule/nightly").await.input("generation");
    let inputs = [("generation", generation.as_str()), ("spec.timing.every", "1h")];
    let preview = site.post("admin", "/ui/edit/schedule/nightly", &inputs).await;
    preview.assert(StatusCode::OK, "<ins>+     every: 1h");
    site.submit("admin", &preview, "apply", &[]).await.assert(StatusCode::SEE_OTHER, "");
    let changed = site.declared(Kind::Schedule, "nightly").unwrap();
    assert_eq!(changed["spec"]["timing"]["every"], "1h");
    expected["spec"]["timing"] = changed["spec"]["timing"].clone();
    assert_eq!(changed, expected);
}

#[tokio::test]
async fn an_emptied_list_of_other_owners_is_removed() {
    let site = Site::start();
    let consumer = [
        ("metadata.name", "reports"),
        ("spec.owner", "team-reports"),
        ("spec.subscription.credentials", "orders-db"),
        ("spec.otherOwners", "team-orders"),
    ];
    let other_owners = || site.declared(Kind::Consumer, "reports").unwrap()["spec"]["otherOwners"].clone();
    site.create("/ui/new/consumer", &consumer).await;
    assert_eq!(other_owners(), json!(["team-orders"]));
    site.create("/ui/edit/consumer/reports", &[("spec.otherOwners", "")]).await;
    assert_eq!(other_owners(), Value::Null);
}

#[tokio::test]
async fn a_change_after_the_preview_is_a_conflict_that_keeps_the_input() {
    let site = Site::start();
    site.create("/ui/new/schedule", &SCHEDULE).await;
    let form = site.get("admin", "/ui/edit/schedule/nightly").await;
    let mine = site.submit("admin", &form, "preview", &[("spec.jitter", "5m")]).await;
    site.create("/ui/edit/schedule/nightly", &[("spec.jitter", "9m")]).await;
    let refused = site.submit("admin", &mine, "apply", &[]).await;
    refused.assert(StatusCode::CONFLICT, "Somebody else changed this schedule");
    assert_eq!(site.declared(Kind::Schedule, "nightly").unwrap()["spec"]["jitter"], "9m");
    site.submit("admin", &refused, "preview", &[]).await.assert(StatusCode::OK, "<del>-   jitter: 9m");
}

#[tokio::test]
async fn an_error_appears_beside_its_field() {
    let site = Site::start();
    let form = site.get("admin", "/ui/new/schedule").await;
    for (input, wrong) in
        [("spec.jitter", "soon"), ("spec.policy.maxAttempts", "x"), ("spec.window.cron", "x")]
    {
        let mut typed = BTreeMap::from(SCHEDULE);
        typed.insert(input, wrong);
        let page = site.submit("admin", &form, "preview", &typed.into_iter().collect::<Vec<_>>()).await;
        page.assert(StatusCode::BAD_REQUEST, &format!("aria-describedby=\"{input}-notes\" aria-invalid"));
        assert_eq!((page.input(input).as_str(), page.input("metadata.name").as_str()), (wrong, "nightly"));
    }
}

#[tokio::test]
async fn a_secret_is_held_across_errors_and_is_kept_by_an_edit() {
    let site = Site::start();
    let url = format!("https://chat.example/{SECRET}");
    let form = site.get("admin", "/ui/new/notification?provider=slack").await;
    let typed = [&slack_inputs(&url)[..], &[("spec.repeatEvery", "x")]].concat();
    let refused = site.submit("admin", &form, "preview", &typed).await;
    refused.assert(StatusCode::BAD_REQUEST, "held on the node");
    let preview = site.submit("admin", &refused, "preview", &[("spec.repeatEvery", "")]).await;
    preview.assert(StatusCode::OK, "env: SECRET_URL");
    site.submit("admin", &preview, "apply", &[]).await.assert(StatusCode::SEE_OTHER, "");
    site.create("/ui/edit/notification/chat", &[("spec.owner", MARKUP)]).await;
    // The plan finds no difference only if the stored secret is the one that was typed first.
    let form = site.get("admin", "/ui/edit/notification/chat").await;
    let same = site.submit("admin", &form, "preview", &[("secret.spec.access.url", &url)]).await;
    same.assert(StatusCode::OK, "no change");
}

#[tokio::test]
async fn held_secrets_are_not_released_to_another_token_or_form() {
    let site = Site::start();
    let url = format!("https://chat.example/{SECRET}");
    let form = site.get("admin", "/ui/new/notification?provider=slack").await;
    let preview = site.submit("admin", &form, "preview", &slack_inputs(&url)).await;
    site.submit("operator", &preview, "apply", &[]).await.assert(StatusCode::GONE, "enter them again");
    let preview = site.submit("admin", &form, "preview", &slack_inputs(&url)).await;
    let elsewhere = Page { path: "/ui/new/consumer".to_owned(), ..preview };
    site.submit("admin", &elsewhere, "apply", &[]).await.assert(StatusCode::GONE, "enter them again");
    assert_eq!(site.declared(Kind::Notification, "chat"), None);
}

#[tokio::test]
async fn a_form_cannot_make_the_node_read_its_own_files_or_environment() {
    let site = Site::start();
    let form = site.get("admin", "/ui/new/notification?provider=slack").await;
    let typed = [("metadata.name", "chat"), ("spec.owner", "a"), ("spec.access.url", "{env: PATH}")];
    site.submit("admin", &form, "apply", &typed)
        .await
        .assert(StatusCode::BAD_REQUEST, "<code>url</code> is missing");
}

#[tokio::test]
async fn a_limited_token_cannot_change_other_environments() {
    let site = Site::start();
    site.node.issue_token_for_environments("elsewhere", Role::Operator, None, None, &["production"]);
    for (user, may_edit) in [("elsewhere", false), ("operator", true)] {
        let page = site.get(user, "/ui/credentials/orders-db").await;
        assert_eq!(page.html.contains("/ui/edit/credential/orders-db"), may_edit, "{user}");
    }
    let form = site.get("elsewhere", "/ui/new/schedule").await;
    site.submit("elsewhere", &form, "apply", &SCHEDULE).await.assert(StatusCode::FORBIDDEN, "callout error");
    assert_eq!(site.declared(Kind::Schedule, "nightly"), None);
}

#[tokio::test]
async fn a_resource_from_kubernetes_is_marked_and_editing_it_warns() {
    let site = Site::start();
    site.create("/ui/new/schedule", &SCHEDULE).await;
    let sources = [("schedule/nightly".to_owned(), "kubernetes:k8s/revolve/nightly".to_owned())].into();
    site.node.cluster.apply("test", model::command::RecordSources { sources }.into()).unwrap();
    site.get("admin", "/ui/edit/schedule/nightly").await.assert(StatusCode::OK, "comes from Kubernetes");
    site.get("auditor", "/ui/schedules").await.assert(StatusCode::OK, ">Kubernetes</span>");
}

#[tokio::test]
async fn a_resource_from_git_is_marked_and_editing_it_warns() {
    let site = Site::start();
    site.create("/ui/new/schedule", &SCHEDULE).await;
    let sources =
        ["schedule/nightly", "credential/orders-db"].map(|id| (id.to_owned(), format!("git:ops//{MARKUP}")));
    site.node
        .cluster
        .apply("test", model::command::RecordSources { sources: sources.into() }.into())
        .unwrap();
    let form = site.get("admin", "/ui/edit/schedule/nightly").await;
    form.assert(StatusCode::OK, "comes from Git");
    let preview = site.submit("admin", &form, "preview", &[("spec.jitter", "5m")]).await;
    preview.assert(StatusCode::OK, "comes from Git");
    site.submit("admin", &preview, "apply", &[]).await.assert(StatusCode::SEE_OTHER, "");
    for path in ["/ui/schedules", "/ui/schedules/nightly", "/ui/credentials"] {
        site.get("auditor", path).await.assert(StatusCode::OK, ">Git</span>");
    }
}

#[test]
fn new_lists_objects_and_unknown_shapes_are_edited_without_loss() {
    let row = json!({ "type": "object", "properties": { "cron": { "type": "string" } } });
    let policy = json!({ "type": "object", "properties": { "alone": { "type": "boolean" } } });
    let schema = json!({ "properties": {
        "windows": { "type": "array", "items": row },
        "policy": { "anyOf": [policy, { "type": "null" }] },
        "odd": { "oneOf": [] },
    } });
    let fields = object_fields(&schema, &schema, 0);
    let mut document = json!({ "windows": [{ "cron": "a" }, { "cron": "b", "unknown": 1 }], "other": " x " });
    let mut values = FormValues::showing(&fields, &document);
    for (name, text) in
        [("windows.0.cron", ""), ("windows.3.cron", "c"), ("policy.alone", "true"), ("odd", "[1]")]
    {
        values.set(name, text);
    }
    DocumentWriter::new(&values, &Secrets::default()).write(&fields, &mut document, "").unwrap();
    let windows = json!([{ "cron": "b", "unknown": 1 }, { "cron": "c" }]);
    assert_eq!(
        document,
        json!({ "windows": windows, "other": " x ", "policy": { "alone": true }, "odd": [1] })
    );
}
