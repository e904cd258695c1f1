//! An operator cannot obtain secrets through the parameters of any kind.

use api::v1::{self, admin_service_server::AdminService as _};
use document::{FromRequest as _, kind::Kind};
use model::command::Command;
use node::testing::TestNode;
use provider_sdk::params::ParamType;

const TOKEN: &str = "the-token-of-the-store";

fn store(name: &str, params: &[(&str, &str)], token: &str) -> v1::Store {
    let access = Some(token).filter(|token| !token.is_empty());
    v1::Store {
        name: name.into(),
        kind: "vault-kv".into(),
        params: params.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        access: access.map(|token| ("token".to_owned(), token.to_owned())).into_iter().collect(),
        ..Default::default()
    }
}

async fn apply(node: &TestNode, caller: &str, store: v1::Store) -> Result<(), tonic::Status> {
    let request = v1::ApplyRequest { resources: vec![store.into()], ..Default::default() };
    node.admin().apply(node.request(caller, request)).await.map(drop)
}

#[tokio::test]
async fn a_store_that_uses_the_nodes_own_credentials_requires_an_admin() {
    let node = TestNode::start();
    let kubernetes_auth =
        [("url", "http://127.0.0.1:1"), ("auth", "kubernetes"), ("role", "x"), ("jwt_file", "/root.key")];
    for token in ["", "s.given"] {
        let error = apply(&node, "operator", store("mine", &kubernetes_auth, token)).await.unwrap_err();
        assert!(error.message().contains("the node's own credentials"), "{error:?}");
    }
    apply(&node, "admin", store("ours", &kubernetes_auth, "")).await.unwrap();
    apply(&node, "operator", store("ours", &kubernetes_auth, "")).await.unwrap();

    let original_url = [("url", "http://127.0.0.1:1")];
    apply(&node, "operator", store("kept", &original_url, TOKEN)).await.unwrap();
    let other_url = [("url", "http://127.0.0.1:2")];
    let error = apply(&node, "operator", store("kept", &other_url, "")).await.unwrap_err();
    assert!(error.message().contains("`url` has changed"), "{error:?}");
    apply(&node, "operator", store("kept", &other_url, TOKEN)).await.unwrap();
}

#[tokio::test]
async fn no_parameter_of_any_kind_redirects_an_admins_secret_unless_it_is_marked_as_harmless() {
    let node = TestNode::start_upgraded();
    let (name, sealed) = ("it", || Some(vec![1; 8].try_into().unwrap()));
    let targets =
        provider_sdk::target::target_kinds().into_iter().map(|kind| (kind.description(), Kind::Target));
    let stores = provider_sdk::store::store_kinds().into_iter().map(|kind| (kind.description(), Kind::Store));
    let notifiers = provider_sdk::notify::notifier_kinds()
        .into_iter()
        .map(|kind| (kind.description(), Kind::Notification));
    for (description, kind) in targets.chain(stores).chain(notifiers) {
        let declared = |state: &model::State, actor: &str, params, access| {
            let (name, provider) = (name.to_owned(), description.name.to_owned());
            let command: Command = if kind == Kind::Target {
                let put = model::command::PutTarget::from_request(v1::Target {
                    name,
                    provider,
                    ..Default::default()
                });
                model::command::PutTarget { params, admin: access, ..put.unwrap() }.into()
            } else if kind == Kind::Store {
                model::command::PutStore { name: name.parse().unwrap(), kind: provider, params, access }
                    .into()
            } else {
                let (owner, settings) = ("ann".into(), Default::default());
                let name = name.parse().unwrap();
                model::command::PutNotification {
                    name,
                    owner,
                    settings,
                    kind: provider,
                    params,
                    access,
                    repeat_every: None,
                }
                .into()
            };
            let mut state = state.clone();
            state.simulate(state.now(), &actor.into(), &command).unwrap();
            state
        };
        let before = declared(&node.context.consensus.local(), "admin", [].into(), sealed());
        let is_harmless = |param: &provider_sdk::params::Param| {
            param.is_harmless || matches!(param.param_type, ParamType::Count(_) | ParamType::Duration)
        };
        let params = description.params.iter().map(|param| (param.name, is_harmless(param)));
        for (param, is_harmless) in params.chain([("undescribed", false)]) {
            let after = declared(
                &before,
                "operator\u{1f}operator",
                [(param.into(), "elsewhere".into())].into(),
                None,
            );
            assert_eq!(
                node.may_operator_change(&before, &after).await,
                is_harmless,
                "{} {param}",
                description.name
            );
        }
    }
}
