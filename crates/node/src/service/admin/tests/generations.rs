//! Optimistic updates and watches of resources.

use v1::watch_resources_response::Event;

use super::*;

fn with_purpose(purpose: &str, expected_generation: Option<u64>) -> v1::Resource {
    let mut resource = v1::Resource { expected_generation, ..identity() };
    if let Some(v1::resource::Kind::Identity(identity)) = &mut resource.kind {
        identity.purpose = purpose.to_owned();
    }
    resource
}

/// Returns the generation after the change.
async fn put(node: &TestNode, resource: v1::Resource) -> Result<u64, tonic::Status> {
    let request = v1::ApplyRequest { resources: vec![resource], ..Default::default() };
    let mut response = node.admin().apply(node.request("operator", request)).await?.into_inner();
    Ok(response.changes.remove(0).after.unwrap().generation)
}

fn reason(status: &tonic::Status) -> String {
    status.get_details_error_info().unwrap().reason
}

#[tokio::test]
async fn an_update_from_a_stale_generation_is_refused_and_changes_nothing() {
    let node = TestNode::start_upgraded();
    assert_eq!(put(&node, with_purpose("a", Some(0))).await.unwrap(), 1);
    assert_eq!(put(&node, with_purpose("b", Some(1))).await.unwrap(), 2);
    for (purpose, stale) in [("c", 0), ("c", 1), ("b", 1)] {
        assert_eq!(reason(&put(&node, with_purpose(purpose, Some(stale))).await.unwrap_err()), "conflict");
    }
    assert_eq!(
        put(&node, with_purpose("b", None)).await.unwrap(),
        2,
        "an unchanged resource keeps its generation"
    );
    let proposed = node.cluster.proposed_commands();
    let is_conditional = |command: &Command| matches!(command, Command::IfUnchanged(outer) if matches!(*outer.command, Command::IfGeneration(_)));
    assert_eq!(proposed.iter().filter(|(_, command)| is_conditional(command)).count(), 2);
}

#[tokio::test]
async fn a_precondition_is_refused_until_all_nodes_are_upgraded() {
    let node = TestNode::start();
    assert_eq!(reason(&put(&node, with_purpose("a", Some(0))).await.unwrap_err()), "unsupported");
}

#[tokio::test]
async fn a_watch_sends_existing_resources_and_then_changes_of_its_kind() {
    let node = TestNode::start_upgraded();
    put(&node, with_purpose("a", None)).await.unwrap();
    let kind = v1::ResourceKind::Identity.into();
    let request = node.request("auditor", v1::WatchResourcesRequest { kind });
    let mut stream = node.admin().watch_resources(request).await.unwrap().into_inner();
    let mut next = async || stream.next().await.unwrap().unwrap().event.unwrap();
    assert!(matches!(next().await, Event::Resource(resource) if resource.generation == 1));
    assert_eq!(next().await, Event::Synced(true));
    let other_kind = model::command::PutStore {
        name: "orders".parse().unwrap(),
        kind: "demo".into(),
        params: [].into(),
        access: None,
    };
    node.cluster.apply("test", other_kind.into()).unwrap();
    put(&node, with_purpose("b", None)).await.unwrap();
    assert!(matches!(next().await, Event::Resource(resource) if resource.generation == 2));
    let removal = v1::RemoveResourceRequest { kind, name: "orders".into() };
    node.admin().remove_resource(node.request("operator", removal)).await.unwrap();
    assert_eq!(next().await, Event::Removed("orders".into()));
}
