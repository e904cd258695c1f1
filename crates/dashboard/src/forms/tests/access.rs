//! Tests of who may submit each form, and of the forms for tokens and gate calls.

use axum::http::{Request, StatusCode};
use model::{command::RequestApproval, process::approval::GatedCall};

use super::{MARKUP, SECRET, Site};
use crate::request::authenticate_token;

/// Every path that receives a form, with a role that may not submit it.
const FORMS: [(&str, &str); 10] = [
    ("/ui/new/target", "approver"),
    ("/ui/new/consumer", "auditor"),
    ("/ui/new/notification", "auditor"),
    ("/ui/new/schedule", "approver"),
    ("/ui/edit/identity/orders", "auditor"),
    ("/ui/adopt", "approver"),
    ("/ui/new/token", "operator"),
    ("/ui/tokens/auditor", "operator"),
    ("/ui/approvals/call-1", "auditor"),
    ("/ui/grants/bg-1/reveal", "auditor"),
];

#[tokio::test]
async fn every_form_refuses_other_roles_and_other_sites() {
    let site = Site::start();
    let inputs = [("step", "approve"), ("reason", "x"), ("secret.password", SECRET)];
    for (path, role) in FORMS {
        assert_eq!(site.post(role, path, &inputs).await.status, StatusCode::FORBIDDEN, "{path}");
        let forged = Request::post(path).header("sec-fetch-site", "cross-site");
        let page = site.send("admin", forged, serde_urlencoded::to_string(inputs).unwrap()).await;
        page.assert(StatusCode::FORBIDDEN, "ross-origin");
    }
    assert_eq!(site.get("admin", "/ui/grants/bg-1/reveal").await.status, StatusCode::METHOD_NOT_ALLOWED);
}

#[tokio::test]
async fn a_token_is_shown_once_and_can_be_revoked() {
    let site = Site::start();
    let form = site.get("admin", "/ui/new/token").await;
    let typed = [("name", "ci"), ("role", "auditor"), ("reason", MARKUP), ("ttl", "soon")];
    let refused = site.submit("admin", &form, "preview", &typed).await;
    refused.assert(StatusCode::BAD_REQUEST, "field-error");
    let preview = site.submit("admin", &refused, "preview", &[("ttl", "1h")]).await;
    preview.assert(StatusCode::OK, "role: auditor");
    let issued = site.submit("admin", &preview, "apply", &[]).await;
    let token = issued.html.split_once("<code>").unwrap().1.split('<').next().unwrap();
    let context = crate::DashboardContext::new(&site.node.context);
    assert_eq!(authenticate_token(&context, token).await.unwrap().principal, "ci");
    let (again, list) = (site.submit("admin", &preview, "apply", &[]).await, site.get("admin", "/ui/tokens").await);
    assert!(again.status.is_client_error() && !again.html.contains(token) && !list.html.contains(token));
    list.assert(StatusCode::OK, "Revoke ci");
    site.post("admin", "/ui/tokens/ci", &[("reason", "")]).await.assert(StatusCode::BAD_REQUEST, "callout error");
    site.post("admin", "/ui/tokens/ci", &[("reason", "leaked")]).await.assert(StatusCode::SEE_OTHER, "");
    assert!(authenticate_token(&context, token).await.is_err());
}

#[tokio::test]
async fn an_approver_reads_a_gate_call_and_decides_it() {
    let site = Site::start();
    let gate = [
        ("metadata.name", "gate"),
        ("spec.owner", "team-gate"),
        ("spec.gate", "true"),
        ("spec.subscription.credentials", "orders-db"),
    ];
    site.create("/ui/new/consumer", &gate).await;
    for (step, outcome) in [("approve", "approved</span> by approver"), ("deny", "denied</span> by approver")] {
        let call = GatedCall {
            identity: "orders".parse().unwrap(),
            task: "nightly".into(),
            listener: "tools".into(),
            target: "db".into(),
            operation: "tools/call refund".into(),
            text: format!("{step} {MARKUP}"),
        };
        site.node.cluster.apply("gate", RequestApproval { gate: "gate".parse().unwrap(), call }.into()).unwrap();
        let id = site.node.context.consensus.local().approvals().values().last().unwrap().id;
        let path = format!("/ui/approvals/{id}");
        site.get("approver", "/ui/approvals").await.assert(StatusCode::OK, &path);
        let page = site.get("approver", &path).await;
        page.assert(StatusCode::OK, &format!("{step} &quot;&gt;&lt;script"));
        site.submit("approver", &page, "deny", &[]).await.assert(StatusCode::BAD_REQUEST, "callout error");
        site.submit("approver", &page, step, &[("reason", MARKUP)]).await.assert(StatusCode::SEE_OTHER, "");
        site.get("approver", &path).await.assert(StatusCode::OK, outcome);
    }
}
