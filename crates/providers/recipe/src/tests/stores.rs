use std::collections::BTreeMap;

use provider_sdk::{
    Login, Material, NodeSettings, TargetAddress,
    bundle::Bundle,
    store::{Store, StoreKind as _},
};
use secrecy::SecretString;
use types::store::Store as DeclaredStore;

use super::*;

const OK: (u16, &str, &str) = (204, "", "");

async fn connect(server: &ScriptedServer, recipe: &str, format: &str) -> Box<dyn Store> {
    let params = [("url".into(), server.url.clone()), ("format".into(), format.into())].into();
    let store = DeclaredStore { name: "test".parse().unwrap(), kind: CONFIG.into(), params, access: None };
    let access = SecretString::from(r#"{"token": "admin-secret"}"#);
    load(recipe).connect(&store, Some(&access), &NodeSettings::default()).await.unwrap()
}

fn bundle(version: u32) -> Bundle {
    Bundle {
        credential: "mail".parse().unwrap(),
        version,
        address: TargetAddress::default(),
        login: Login::new("app", SecretString::from(format!("secret-{version}"))),
        extra_keys: Material::default(),
        templates: BTreeMap::new(),
        address_sources: BTreeMap::new(),
    }
}

#[tokio::test]
async fn a_write_only_store_gets_one_entry_per_key_and_is_never_emptied() {
    let (server, recipe) = (ScriptedServer::start(&[OK; 3]), guide_recipe(CONFIG, &[]));
    let store = connect(&server, recipe.split_once("read:").unwrap().0, "value").await;
    store
        .promote("KEY", &bundle(2).with_keys(&[("USER".into(), "username".into())].into()).unwrap())
        .await
        .unwrap();
    server.assert_received(&["PUT /settings/USER ", r#"{"value":"secret-2"}"#]);
    store.restore("KEY", &bundle(2), Some(&bundle(1))).await.unwrap();
    store.restore("KEY", &bundle(1), None).await.unwrap();
    server.assert_received(&["secret-1"]);
}

#[tokio::test]
async fn a_rollback_deletes_only_the_abandoned_value() {
    let server = ScriptedServer::start(&[
        (200, "", r#"{"value": "theirs"}"#),
        (200, "", r#"{"value": "secret-1"}"#),
        OK,
    ]);
    let store = connect(&server, &guide_recipe(CONFIG, &[]), "value").await;
    for _ in 0..2 {
        store.restore("a/b", &bundle(1), None).await.unwrap();
    }
    server.assert_received(&["GET", "GET", "DELETE /settings/a/b "]);
}

#[tokio::test]
async fn a_write_must_be_read_back_and_never_replaces_unknown_content() {
    let unchanged = (200, "etag: 4", r#"{"value": "{}"}"#);
    let server = ScriptedServer::start(&[
        unchanged,
        OK,
        unchanged,
        (200, "", r#"{"value": "plain"}"#),
        (200, "", "{}"),
    ]);
    let store = connect(&server, &guide_recipe(CONFIG, &[]), "bundle").await;
    for message in ["does not return the new value", "not a JSON object", "in `body.value`"] {
        assert_contains(store.promote("a", &bundle(1)).await.unwrap_err(), message);
    }
    server.assert_received(&["GET", "if-match: 4", "GET", "GET", "GET"]);
}
