//! Tests of the grant pages.

use model::{
    access::token::Role,
    command::{DenyGrant, PutTarget, RequestGrant},
    process::grant::{Grant, GrantStage},
    resource::target::SecretPolicy,
    time::Span,
};

use crate::history::tests::DashboardFixture;

/// Olga's request `bg-1` was denied, another user requested `bg-2`, and Olga's `bg-3` is pending. The target's
/// provider does not exist, so querying the role's rights fails without opening a connection.
fn site_with_repeat_request() -> DashboardFixture {
    let site = DashboardFixture::start();
    let target = PutTarget {
        name: "vault".parse().unwrap(),
        provider: "unknown".into(),
        params: Default::default(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: vec!["dba".into()],
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    };
    site.apply_as("admin", target);
    let state = site.node.context.consensus.local();
    let template = model::command::PutLeaseTemplate {
        name: "read".parse().unwrap(),
        target: "vault".parse().unwrap(),
        role: "reader".into(),
        max_ttl: Span::minutes(5),
        identities: state.identities().values().map(|row| row.name.clone()).collect(),
        at_once: 0,
        per_minute: 0,
        window: None,
        autonomy: Default::default(),
        exception: None,
        may: None,
        gates: [].into(),
    };
    site.apply_as("admin", template);
    for (person, reason) in [("olga", "curious"), ("operator", "unrelated"), ("olga", "orders are stuck")] {
        let (target, role) = ("vault".parse().unwrap(), "dba".into());
        site.apply_as(
            person,
            RequestGrant {
                target,
                role,
                duration: Span::hours(1),
                ticket: "INC-1".into(),
                reason: reason.into(),
                starts: None,
                without_approver: false,
            },
        );
    }
    site.apply_as("approver", DenyGrant { id: "bg-1".parse().unwrap(), reason: "no incident".into() });
    site
}

#[tokio::test]
async fn an_approver_decides_with_context() {
    let site = site_with_repeat_request();
    let page = site.read("approver", "/ui/grants/bg-3").await;
    for expected in [
        "<dt>Environment</dt><dd><strong>test</strong>",
        "<dt>Owners</dt><dd>team-orders",
        "<dt>Request expires</dt>",
        "Loading the privileges",
        "1 on record, 1 in the last 30 days: 1 denied",
        "curious",
        "<strong>olga</strong> requested break-glass",
        "/ui/do/approve",
    ] {
        assert!(page.contains(expected), "no {expected} in {page}");
    }
    assert!(!page.contains("unrelated"), "{page}");
    let query_failed = async {
        while !site.read("approver", "/ui/grants/bg-3").await.contains("Failed to read the privileges") {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), query_failed).await.unwrap();
}

#[tokio::test]
async fn users_who_cannot_decide_see_the_reason_and_no_button() {
    let site = site_with_repeat_request();
    site.node.issue_token_for_environments("elsewhere", Role::Approver, None, None, &["production"]);
    for (reader, reason) in [
        ("olga", "This is your request"),
        ("auditor", "Approvers and admins decide"),
        ("elsewhere", "Your token is limited"),
    ] {
        let page = site.read(reader, "/ui/grants/bg-3").await;
        assert!(
            page.contains(reason) && !page.contains("/ui/do/approve") && !page.contains("Privileges"),
            "{page}"
        );
    }
    let found = site.read("approver", "/ui/grants?q=olga+stuck").await;
    assert!(found.contains("/ui/grants/bg-3") && !found.contains("/ui/grants/bg-1"), "{found}");
}

#[tokio::test]
async fn a_grant_that_ended_without_a_review_is_not_labelled_reviewed() {
    let state = site_with_repeat_request().node.context.consensus.local();
    let ended = Grant { stage: GrantStage::Reviewed, ..state.grants().values().next().unwrap().clone() };
    assert!(super::status_badge(&ended).into_string().ends_with(" ended</span>"));
}
