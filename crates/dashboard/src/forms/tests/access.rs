//! Tests of who may submit each form, and of the forms for tokens and gate calls.

use axum::http::{Request, StatusCode};
use model::{access::token::Role, command::RequestApproval, features::gates::approval::GatedCall};

use super::{MARKUP, SECRET, Site};
use crate::request::authenticate_token;

/// Every path that receives a form, with a role that may not submit it.
const FORMS: [(&str, &str); 11] = [
    ("/ui/new/target", "approver"),
    ("/ui/new/consumer", "auditor"),
    ("/ui/new/notification", "auditor"),
    ("/ui/new/schedule", "approver"),
    ("/ui/edit/identity/orders", "auditor"),
    ("/ui/adopt", "approver"),
    ("/ui/adopt-key/acme-key", "approver"),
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
    form.assert(StatusCode::OK, "For operators, approvers and scanners");
    let typed = [("name", "ci"), ("role", "auditor"), ("reason", MARKUP), ("ttl", "soon")];
    let refused = site.submit("admin", &form, "preview", &typed).await;
    refused.assert(StatusCode::BAD_REQUEST, "field-error");
    let preview = site.submit("admin", &refused, "preview", &[("ttl", "1h")]).await;
    preview.assert(StatusCode::OK, "role: auditor");
    let issued = site.submit("admin", &preview, "apply", &[]).await;
    let token = issued.html.split_once("<code>").unwrap().1.split('<').next().unwrap();
    let context = crate::DashboardContext::new(&site.node.context);
    assert_eq!(authenticate_token(&context, token).await.unwrap().principal, "ci");
    let (again, list) =
        (site.submit("admin", &preview, "apply", &[]).await, site.get("admin", "/ui/tokens").await);
    assert!(again.status.is_client_error() && !again.html.contains(token) && !list.html.contains(token));
    list.assert(StatusCode::OK, "Revoke ci");
    site.post("admin", "/ui/tokens/ci", &[("reason", "")])
        .await
        .assert(StatusCode::BAD_REQUEST, "callout error");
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
    for (step, outcome) in [("approve", "approved</span> by approver"), ("deny", "denied</span> by approver")]
    {
        let call = GatedCall {
            identity: "orders".parse().unwrap(),
            task: "nightly".into(),
            listener: "tools".into(),
            target: "db".into(),
            operation: "tools/call refund".into(),
            text: format!("{step} {MARKUP}"),
        };
        site.node
            .cluster
            .apply("gate", RequestApproval { gate: "gate".parse().unwrap(), call }.into())
            .unwrap();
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

#[tokio::test]
async fn buttons_and_pages_are_offered_only_to_roles_that_may_use_them() {
    let site = Site::start();
    for (path, link, allowed, other) in [
        ("/ui/credentials", "/ui/adopt", "operator", "auditor"),
        ("/ui/targets", "/ui/new/target", "operator", "approver"),
        ("/ui/policies", "/ui/new/policy", "admin", "operator"),
        ("/ui/identities/orders", "/ui/edit/identity/orders", "operator", "auditor"),
        ("/ui/tokens", "/ui/new/token", "admin", "auditor"),
        ("/ui/cluster", "/ui/tokens", "auditor", "operator"),
        ("/ui/cluster", "/ui/approvals", "approver", "operator"),
    ] {
        site.get(allowed, path).await.assert(StatusCode::OK, link);
        let page = site.get(other, path).await;
        assert!(page.status == StatusCode::OK && !page.html.contains(link), "{other} sees {link}");
    }
}

#[tokio::test]
async fn a_form_that_outlived_its_session_comes_back_without_its_secrets() {
    let site = Site::start();
    let url = format!("postgres://app:{SECRET}@db/shop");
    let inputs = [("url", url.as_str()), ("secret.password", SECRET), ("owner", "team-typed")];
    let redirect = site.post("", "/ui/adopt", &inputs).await;
    let draft = &redirect.headers[redirect.headers.find("revolve-draft").unwrap()..];
    let request = Request::get("/ui/adopt").header("cookie", draft.split(';').next().unwrap());
    site.send("admin", request, String::new()).await.assert(StatusCode::OK, "team-typed");
}

#[tokio::test]
async fn the_node_connects_to_no_server_for_a_user_who_may_not_add_targets() {
    let site = Site::start();
    site.node.issue_token_for_environments("limited", Role::Operator, None, None, &["test"]);
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    server.set_nonblocking(true).unwrap();
    let url = format!("postgres://app:{SECRET}@{}/shop", server.local_addr().unwrap());
    for user in ["auditor", "approver", "limited"] {
        let page =
            site.post(user, "/ui/adopt", &[("url", &url), ("every", "30d"), ("step", "preview")]).await;
        assert_eq!(page.status, StatusCode::FORBIDDEN, "{user}");
    }
    assert_eq!(server.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_connection_url_comes_back_only_if_it_holds_no_password() {
    let site = Site::start();
    let form = site.get("operator", "/ui/adopt").await;
    for (url, shown) in [
        ("postgres://app@127.0.0.1/shop".to_owned(), "postgres://app@127.0.0.1/shop"),
        (format!("postgres://app:{SECRET}@127.0.0.1/shop"), ""),
        (format!("postgres://app:1/{SECRET}@127.0.0.1/shop"), ""),
        (format!("postgres://app:{SECRET}"), ""),
        (format!("jdbc:postgresql://127.0.0.1/shop?user=app&password={SECRET}"), ""),
        (SECRET.to_owned(), ""),
    ] {
        // The wrong interval stops the form before it connects.
        let page = site.submit("operator", &form, "preview", &[("url", &url), ("every", MARKUP)]).await;
        page.assert(StatusCode::BAD_REQUEST, "field-error");
        assert_eq!((page.input("url").as_str(), page.input("every").as_str()), (shown, MARKUP));
    }
}
