//! Elasticsearch API keys.

mod process;

use serde_json::json;

use self::process::{as_root, start_elasticsearch};
use super::server::text;
use super::target::{RecipeTarget, assert_revokes, assert_rotates, start_single_node};

const PASSWORD: &str = "revolve-of-the-test";

#[tokio::test]
async fn keys_conform_and_keep_the_privileges_of_the_adopted_one() {
    let (_process, elasticsearch) = start_elasticsearch().await;
    let root = as_root(&elasticsearch);
    let indices = |name: &str| json!([{ "names": [name], "privileges": ["read"] }]);
    let grant = |pattern: &str| {
        let role = json!({ "cluster": ["manage_api_key"], "indices": indices(pattern) });
        root.send("PUT", "/_security/role/revolve", role);
    };
    grant("other");
    root.send("PUT", "/_security/user/revolve", json!({ "password": PASSWORD, "roles": ["revolve"] }));
    for index in ["/orders", "/other"] {
        root.call("PUT", index);
    }
    let target = RecipeTarget {
        recipe: "elasticsearch-api-key",
        params: [("url", elasticsearch.url.clone()), ("admin_user", "revolve".into())].into(),
        access: ("password", PASSWORD.into()),
    };
    let roles = json!({ "reader": { "indices": indices("orders") } });
    let declared = target.with_param("role_descriptors", &roles.to_string());
    declared.assert_test_fails("tested", "a key cannot exceed its creator");
    grant("o*");
    declared.assert_conforms_with_any_account(&["tested"]);
    declared.sweep(&["tested"]).await;

    let create_key = |expiration: &str| {
        let key = json!({ "name": "orders", "role_descriptors": roles, "expiration": expiration });
        text(&root.send("POST", "/_security/api_key?refresh=true", key)["encoded"])
    };
    // Elasticsearch lists an expired key for days.
    let (_expired, adopted) = (create_key("1ms"), create_key("90d"));
    let client = |key: &str| elasticsearch.with("--header", &format!("Authorization: ApiKey {key}"));
    let works = |key: &str| client(key).is_accepted("GET", "/orders/_search", 401);
    let deployment = start_single_node().await;
    deployment.apply(target.with_param("adopt_from", "root").resources("orders", &adopted)).await;
    assert_rotates(&deployment, works).await;
    assert_rotates(&deployment, works).await;
    assert_revokes(&deployment, works).await;
    assert!(!client(&deployment.secret().await.password).is_accepted("GET", "/other/_search", 403));
}
