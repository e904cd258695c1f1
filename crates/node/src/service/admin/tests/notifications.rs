use super::*;

fn mail(pairs: &[(&str, &str)], password: &str) -> v1::Resource {
    let usual = [("from", "r@example.com"), ("to", "a@example.com"), ("user", "revolve")];
    let params = usual.iter().chain(pairs).map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let access = Some(password).filter(|it| !it.is_empty());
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
async fn the_password_of_a_mail_server_is_kept_and_never_shown_to_another_server() {
    let node = TestNode::start();
    let here = [("host", "127.0.0.1"), ("port", "1")];
    let first = apply(&node, vec![mail(&here, CANARY)], false).await.unwrap();
    assert!(first.changes[0].secret_changed && !format!("{first:?}").contains(CANARY));
    let again = apply(&node, vec![mail(&here, "")], false).await.unwrap();
    assert_eq!(actions(&again), [(Kind::Notification, v1::ChangeAction::Unchanged)]);
    let there = [("host", "localhost"), ("port", "1")];
    let refused = apply(&node, vec![mail(&there, "")], false).await.unwrap_err();
    assert!(refused.message().contains("`host` has changed"), "{refused:?}");
    apply(&node, vec![mail(&there, CANARY)], false).await.unwrap();
    let unknown = v1::Notification { kind: "fax".into(), ..v1::Notification::default() };
    let refused = apply(&node, vec![unknown.into()], false).await.unwrap_err();
    assert!(refused.message().contains("name"), "{refused:?}");
}

#[tokio::test]
async fn a_test_notification_reports_why_delivery_failed() {
    let node = TestNode::start();
    let closed = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let params = [("host", "127.0.0.1"), ("port", &closed.port().to_string())];
    apply(&node, vec![mail(&params, CANARY)], false).await.unwrap();
    let test = |name: &str| node.request("operator", v1::TestNotificationRequest { name: name.into() });
    let tested = node.admin().test_notification(test("ops")).await.unwrap().into_inner();
    assert!(!tested.delivered && !tested.answer.is_empty() && !tested.answer.contains(CANARY), "{tested:?}");
    let unknown = node.admin().test_notification(test("none")).await.unwrap_err();
    assert_eq!(reason(&unknown), "unknown_notification");
}
