//! A comparison is a plan that a reader may ask for.

use super::*;

async fn compare(
    node: &TestNode,
    resources: Vec<v1::Resource>,
    dry_run: bool,
) -> Result<v1::ApplyResponse, Status> {
    let request = v1::ApplyRequest { resources, dry_run, compare_only: true, ..Default::default() };
    node.admin().apply(node.request("auditor", request)).await.map(Response::into_inner)
}

#[tokio::test]
async fn a_reader_sees_changes_but_cannot_make_them() {
    let node = TestNode::start();
    for _ in 0..2 {
        let response = compare(&node, everything(), true).await.unwrap();
        assert!(actions(&response).iter().all(|(_, action)| *action == v1::ChangeAction::Created));
    }
    assert_eq!(compare(&node, everything(), false).await.unwrap_err().code(), Code::PermissionDenied);
}

#[tokio::test]
async fn a_reader_cannot_test_a_guessed_secret() {
    let node = TestNode::start();
    apply(&node, vec![target().into()], false).await.unwrap();
    let right = compare(&node, vec![target().into()], true).await.unwrap();
    let guess = v1::Target { admin_password: "guess".into(), ..target() };
    assert_eq!(compare(&node, vec![guess.into()], true).await.unwrap(), right);
    assert_eq!(actions(&right), [(Kind::Target, v1::ChangeAction::Unchanged)]);
}
