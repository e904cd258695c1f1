use super::*;

fn smtp_notification(pairs: &[(&str, &str)], password: &str) -> v1::Resource {
    let defaults = [("from", "r@example.com"), ("to", "a@example.com"), ("user", "revolve")];
    let params = defaults.iter().chain(pairs).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let access = Some(password).filter(|text| !text.is_empty());
    v1::Notification {
        name: "ops".into(),
        owner: "ann".into(),
        events: vec!["grant-waiting".into()],
        kind: "smtp".into(),
        params: params.collect(),
        access: access.map(|password| ("password".to_owned(), password.to_owned())).into_iter().collect(),
        ..Default::default()
    }
    .into()
}

#[tokio::test]
async fn changing_the_smtp_host_requires_the_password() {
    let node = TestNode::start();
    let original_server = [("host", "127.0.0.1"), ("port", "1")];
    let first = apply(&node, vec![smtp_notification(&original_server, CANARY)], false).await.unwrap();
    assert!(first.changes[0].secret_changed && !format!("{first:?}").contains(CANARY));
    let reapplied = apply(&node, vec![smtp_notification(&original_server, "")], false).await.unwrap();
    assert_eq!(actions(&reapplied), [(Kind::Notification, v1::ChangeAction::Unchanged)]);
    let other_server = [("host", "localhost"), ("port", "1")];
    let error = apply(&node, vec![smtp_notification(&other_server, "")], false).await.unwrap_err();
    assert!(error.message().contains("`host` has changed"), "{error:?}");
    apply(&node, vec![smtp_notification(&other_server, CANARY)], false).await.unwrap();
    let unknown = v1::Notification { kind: "fax".into(), ..v1::Notification::default() };
    let error = apply(&node, vec![unknown.into()], false).await.unwrap_err();
    assert!(error.message().contains("name"), "{error:?}");
}

#[tokio::test]
async fn a_test_notification_reports_why_delivery_failed() {
    let node = TestNode::start();
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let params = [("host", "127.0.0.1"), ("port", &closed.port().to_string())];
    apply(&node, vec![smtp_notification(&params, CANARY)], false).await.unwrap();
    let test = |name: &str| node.request("operator", v1::TestNotificationRequest { name: name.into() });
    let response = node.admin().test_notification(test("ops")).await.unwrap().into_inner();
    assert!(
        !response.delivered && !response.answer.is_empty() && !response.answer.contains(CANARY),
        "{response:?}"
    );
    let unknown = node.admin().test_notification(test("none")).await.unwrap_err();
    assert_eq!(reason(&unknown), "unknown_notification");
}

#[tokio::test]
async fn only_an_admin_declares_or_removes_an_audit_stream() {
    let node = TestNode::start_upgraded();
    let (name, params) = ("siem".to_owned(), [("host".to_owned(), "127.0.0.1".to_owned())].into());
    let stream =
        v1::Notification { name, owner: "ann".into(), kind: "syslog".into(), params, ..Default::default() };
    let declare = v1::ApplyRequest { resources: vec![stream.into()], ..Default::default() };
    let remove =
        v1::RemoveResourceRequest { kind: v1::ResourceKind::Notification.into(), name: "siem".into() };
    let refusal = node.admin().apply(node.request("operator", declare.clone())).await.unwrap_err();
    assert_eq!(reason(&refusal), "permission_denied");
    node.admin().apply(node.request("admin", declare)).await.unwrap();
    let refusal = node.admin().remove_resource(node.request("operator", remove.clone())).await.unwrap_err();
    assert_eq!(reason(&refusal), "permission_denied");
    node.admin().remove_resource(node.request("admin", remove)).await.unwrap();
}
