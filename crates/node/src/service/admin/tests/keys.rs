//! Keys as an operator sees them.

use model::{command::AnnounceKeys, name::NodeId};
use secrecy::ExposeSecret as _;
use tonic_types::StatusExt as _;

use super::*;
use crate::consensus::Consensus as _;

fn reason(status: &tonic::Status) -> String {
    status.get_details_error_info().unwrap().reason
}

#[tokio::test]
async fn a_data_key_is_replaced_by_an_admin_and_shows_in_the_status() {
    let node = TestNode::start();
    let request = || v1::RotateDataKeyRequest { reason: "yearly".into() };
    let error = node.admin().rotate_data_key(node.request("operator", request())).await.unwrap_err();
    assert_eq!(reason(&error), "permission_denied");
    let response = node.admin().rotate_data_key(node.request("admin", request())).await.unwrap().into_inner();
    assert_eq!((response.id, response.retiring), (2, 1));
    let second_error = node.admin().rotate_data_key(node.request("admin", request())).await.unwrap_err();
    assert_eq!(reason(&second_error), "key_rotation_in_flight");
    let request = node.request("auditor", v1::GetKeyStatusRequest {});
    let status = node.admin().get_key_status(request).await.unwrap().into_inner();
    let states: Vec<_> = status.data_keys.iter().map(|key| (key.id, key.state.as_str())).collect();
    assert_eq!((states, status.nodes), (vec![(1, "retiring"), (2, "active")], vec![1]));
}

#[tokio::test]
async fn a_root_key_is_replaced_only_when_the_nodes_hold_another() {
    let node = TestNode::start();
    let keys = &node.context.keys;
    let rotate = async || {
        let request = v1::RotateRootKeyRequest { reason: "yearly".into() };
        node.admin().rotate_root_key(node.request("admin", request)).await
    };
    let finish = async || {
        let request = v1::FinishRootKeyRequest { reason: "done".into() };
        node.admin().finish_root_key(node.request("admin", request)).await
    };
    assert_eq!(reason(&rotate().await.unwrap_err()), "key_not_held");
    assert_eq!(reason(&finish().await.unwrap_err()), "conflict");
    let texts = ["31".repeat(32), "32".repeat(32)];
    let new = || texts.clone().map(|text| workers::RootKey::from_text(&text).unwrap());
    let announce = |held| {
        node.cluster.apply("node-1", AnnounceKeys { node: NodeId(1), held }.into()).unwrap();
    };
    let key_error = keys.replace_root_keys(new().into(), &node.cluster.local()).unwrap_err();
    assert!(key_error.to_string().contains("data key 1"), "{key_error}");
    // Simulates a root key that only another node holds.
    let [other_key, _] = new();
    node.cluster
        .apply("node-2", AnnounceKeys { node: NodeId(2), held: [other_key.id()].into() }.into())
        .unwrap();
    let missing_key_error = rotate().await.unwrap_err();
    assert_eq!(reason(&missing_key_error), "key_not_held");
    assert!(missing_key_error.message().ends_with("not held by: node-1"), "{}", missing_key_error.message());
    announce(keys.root_key_ids());
    assert_eq!(reason(&rotate().await.unwrap_err()), "key_not_held");
}

#[tokio::test]
async fn a_secret_is_read_while_its_key_is_replaced() {
    let node = TestNode::start();
    let resources = vec![identity(), target().into(), credential().into()];
    let request = v1::ApplyRequest { resources, ..Default::default() };
    node.admin().apply(node.request("admin", request)).await.unwrap();
    let request = v1::RotateDataKeyRequest { reason: "yearly".into() };
    node.admin().rotate_data_key(node.request("admin", request)).await.unwrap();
    let request = v1::GetSecretRequest { credential: "orders-db".into() };
    let secret = node.admin().get_secret(node.request("admin", request)).await.unwrap().into_inner();
    assert_eq!(secret.password, CANARY);
    let state = node.cluster.local();
    let sealed = node.context.keys.seal(&state, &"x".into(), b"place").unwrap();
    assert_eq!(sealed.data_key_id(), Some(2), "new secrets are sealed under the new key");
    assert_eq!(node.context.keys.open(&state, &sealed, b"place").unwrap().expose_secret(), "x");
}
