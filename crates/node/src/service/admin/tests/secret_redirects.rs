//! An operator cannot obtain secrets by declaring resources.

use super::*;

fn target_with(params: &[(&str, &str)], password: &str) -> v1::Resource {
    let mut changed = target();
    changed.params.extend(params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    changed.admin_password = password.into();
    changed.into()
}

async fn as_admin(node: &TestNode, resource: v1::Resource) -> Result<(), Status> {
    let request = v1::ApplyRequest { resources: vec![resource], ..Default::default() };
    node.admin().apply(node.request("admin", request)).await.map(drop)
}

fn store(name: &str, params: &[(&str, &str)], token: &str) -> v1::Resource {
    let access = Some(token).filter(|token| !token.is_empty());
    v1::Store {
        name: name.into(),
        kind: "vault-kv".into(),
        params: params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        access: access.map(|token| ("token".to_owned(), token.to_owned())).into_iter().collect(),
        ..Default::default()
    }
    .into()
}

#[tokio::test]
async fn redirecting_a_password_requires_that_password_or_an_admin() {
    let node = TestNode::start();
    apply(&node, everything(), false).await.unwrap();
    for param in [("standbys", "127.0.0.1:1"), ("consumer_host", "127.0.0.2"), ("tls", "disable")] {
        for wrong_password in ["", "guessed"] {
            let error = apply(&node, vec![target_with(&[param], wrong_password)], true).await.unwrap_err();
            assert!(error.message().contains(&format!("`{}` has changed", param.0)), "{error:?}");
        }
        apply(&node, vec![target_with(&[param], CANARY)], true).await.unwrap();
    }
    apply(&node, vec![target_with(&[("connect_timeout", "1s")], "")], false).await.unwrap();
    as_admin(&node, target_with(&[("standbys", "127.0.0.1:1")], "")).await.unwrap();
}

#[tokio::test]
async fn moving_a_target_to_another_network_requires_its_password_or_an_admin() {
    let node = TestNode::start_upgraded();
    apply(&node, everything(), false).await.unwrap();
    let moved = |network: &str, password: &str| {
        v1::Resource::from(v1::Target {
            network: network.into(),
            admin_password: password.into(),
            ..target()
        })
    };
    for network in ["dmz", "office", ""] {
        for wrong_password in ["", "guessed"] {
            let error = apply(&node, vec![moved(network, wrong_password)], true).await.unwrap_err();
            assert!(error.message().contains("`network` has changed"), "{error:?}");
        }
        apply(&node, vec![moved(network, CANARY)], true).await.unwrap();
        as_admin(&node, moved(network, "")).await.unwrap();
    }
}

#[tokio::test]
async fn a_store_that_uses_the_nodes_own_credentials_requires_an_admin() {
    let node = TestNode::start();
    let kubernetes_auth =
        [("url", "http://127.0.0.1:1"), ("auth", "kubernetes"), ("role", "x"), ("jwt_file", "/root.key")];
    for token in ["", "s.given"] {
        let error = apply(&node, vec![store("mine", &kubernetes_auth, token)], false).await.unwrap_err();
        assert!(error.message().contains("the node's own credentials"), "{error:?}");
    }
    as_admin(&node, store("ours", &kubernetes_auth, "")).await.unwrap();
    apply(&node, vec![store("ours", &kubernetes_auth, "")], false).await.unwrap();

    let original_url = [("url", "http://127.0.0.1:1")];
    apply(&node, vec![store("kept", &original_url, CANARY)], false).await.unwrap();
    let other_url = [("url", "http://127.0.0.1:2")];
    let error = apply(&node, vec![store("kept", &other_url, "")], false).await.unwrap_err();
    assert!(error.message().contains("`url` has changed"), "{error:?}");
    apply(&node, vec![store("kept", &other_url, CANARY)], false).await.unwrap();
}

#[tokio::test]
async fn a_limited_token_cannot_take_over_an_unowned_login() {
    let node = TestNode::start();
    apply(&node, everything(), false).await.unwrap();
    node.issue_token_for_environments("narrow", Role::Operator, None, None, &["staging"]);
    let staging_identity = v1::Identity {
        name: "staging".into(),
        owner: "team-orders".into(),
        purpose: "tries orders".into(),
        workload: "staging".into(),
        environment: "staging".into(),
        review_by_ms: REVIEW,
        ..Default::default()
    };
    let takeover = v1::Credential {
        name: "mine".into(),
        identity: "staging".into(),
        target: "db".into(),
        strategy: "single-user".into(),
        usernames: vec!["billing".into()],
        ..Default::default()
    };
    let request =
        v1::ApplyRequest { resources: vec![staging_identity.into(), takeover.into()], ..Default::default() };
    let error = node.admin().apply(node.request("narrow", request.clone())).await.unwrap_err();
    assert!(error.message().contains("may belong to someone else"), "{error:?}");
    node.admin().apply(node.request("operator", request)).await.unwrap();
}
