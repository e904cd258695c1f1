use super::*;

async fn with_template(node: &TestNode) {
    apply(node, everything(), false).await.unwrap();
    let template = v1::LeaseTemplate {
        name: "read".into(),
        target: "db".into(),
        role: "readers".into(),
        max_ttl_ms: 3_600_000,
        identities: vec!["orders".into()],
        ..Default::default()
    };
    let request = v1::ApplyRequest { resources: vec![template.into()], ..Default::default() };
    node.admin().apply(node.request("admin", request)).await.unwrap();
}

#[tokio::test]
async fn on_behalf_of_is_verified_only_if_that_person_starts_the_task() {
    let node = TestNode::start_upgraded();
    with_template(&node).await;
    let start = async |name: &str, on_behalf_of: &str, parent: &str| {
        let logins = vec![v1::TaskLogin { target: "db".into(), role: "readers".into() }];
        let request = v1::StartTaskRequest {
            name: name.into(),
            identity: "orders".into(),
            steps: vec![v1::TaskStep { name: "load".into(), logins }],
            parent: parent.into(),
            on_behalf_of: on_behalf_of.into(),
            lasts_ms: 0,
        };
        node.admin().start_task(node.request("admin", request)).await.unwrap();
        let state = node.context.consensus.local();
        state.tasks().get(&name.parse().unwrap()).unwrap().on_behalf_of.clone()
    };
    assert_eq!(start("own", "Admin", "").await, "admin");
    assert_eq!(start("claimed", "ada@corp", "").await, "ada@corp (unproven)");
    assert_eq!(start("plain", "", "").await, "");
}

#[tokio::test]
async fn only_an_admin_can_add_task_authors_to_an_identity() {
    let node = TestNode::start_upgraded();
    let declare = async |token: &str, tasks: &str, authors: &[&str]| {
        let Some(v1::resource::Kind::Identity(plain)) = identity().kind else {
            panic!("expected an identity")
        };
        let tasks_from = authors.iter().map(ToString::to_string).collect();
        let resources = vec![v1::Identity { tasks: tasks.into(), tasks_from, ..plain }.into()];
        let request = node.request(token, v1::ApplyRequest { resources, ..Default::default() });
        node.admin().apply(request).await.map(drop).map_err(|error| reason(&error))
    };
    let (denied, invalid) = (Err("permission_denied".to_owned()), Err("invalid_request".to_owned()));
    assert_eq!(declare("operator", "", &[]).await, Ok(()));
    assert_eq!(declare("operator", "declared", &[]).await, Ok(()));
    assert_eq!(declare("operator", "own", &[]).await, denied);
    assert_eq!(declare("operator", "declared", &["queue"]).await, denied);
    assert_eq!(declare("admin", "declared", &["queue"]).await, Ok(()));
    assert_eq!(declare("operator", "declared", &[]).await, Ok(()));
    assert_eq!(declare("admin", "", &["queue"]).await, invalid);
    assert_eq!(declare("admin", "others", &[]).await, invalid);
}

#[tokio::test]
async fn ending_an_unknown_lease_is_refused() {
    let node = TestNode::start();
    with_template(&node).await;
    for (id, identity) in [("lease-7", ""), ("lease-7", "orders")] {
        let request = v1::EndLeasesRequest {
            id: id.into(),
            identity: identity.into(),
            reason: "done".into(),
            ..Default::default()
        };
        let error = node.admin().end_leases(node.request("operator", request)).await.unwrap_err();
        assert_eq!(reason(&error), "unknown_lease");
        assert!(error.message().contains("`lease-7`"), "{error:?}");
    }
}
