//! Runs the External Secrets Operator example the way the operator does: fill in the templates, send the request, and extract the
//! value at the JSON path.

use harness::{Cluster, http};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::Value;

use harness::stage::identity;

const EXAMPLE: &str = include_str!("../../../deploy/agent/external-secrets.yaml");

#[tokio::test]
async fn a_kubernetes_secret_is_filled_over_http() {
    let cluster = Cluster::start().await;
    let params = [("host", "db.example"), ("port", "5432")];
    let target = v1::Target {
        name: "by-hand".into(),
        provider: "manual".into(),
        params: params.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..v1::Target::default()
    };
    let credential = v1::Credential {
        name: "orders-db".into(),
        identity: identity().name,
        target: "by-hand".into(),
        strategy: "overlapping".into(),
        usernames: vec!["orders".into()],
        adopt_password: "in-use-today".into(),
        ..v1::Credential::default()
    };
    let consumer = v1::Consumer {
        name: "orders".into(),
        owner: "team-orders".into(),
        subscription: Some(v1::Subscription { credentials: vec!["orders-db".into()], ..Default::default() }),
        ..v1::Consumer::default()
    };
    let resources = vec![identity().into(), target.into(), credential.into(), consumer.into()];
    cluster.admin().apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
    let token = cluster.consumer_token("orders").await;

    let documents = EXAMPLE.split("\n---\n").map(|text| serde_saphyr::from_str::<Value>(text).unwrap());
    let [store, secret, external_secret] = documents.collect::<Vec<_>>().try_into().unwrap();
    let webhook = &store["spec"]["provider"]["webhook"];
    let secret_ref = &webhook["secrets"][0];
    assert_eq!(secret_ref["secretRef"]["name"], secret["metadata"]["name"]);
    let placeholder = format!("{{{{ .{}.token }}}}", secret_ref["name"].as_str().unwrap());
    let authorization = webhook["headers"]["Authorization"].as_str().unwrap();
    let authorization = authorization.replace(&placeholder, token.expose_secret());
    let bearer = authorization.strip_prefix("Bearer ").unwrap();
    let mut filled = Vec::new();
    for entry in external_secret["spec"]["data"].as_array().unwrap() {
        let fill = |template: &Value| {
            let text = template.as_str().unwrap();
            ["key", "property"].iter().fold(text.to_owned(), |text, name| {
                let value = entry["remoteRef"][name].as_str().unwrap();
                text.replace(&format!("{{{{ .remoteRef.{name} }}}}"), value)
            })
        };
        let url = fill(&webhook["url"]);
        let (_, path) = url.split_once(":7800").unwrap();
        let (code, body) = http::get(&cluster, 1, path, Some(bearer)).await;
        assert_eq!(code, 200, "{body}");
        let pointer = fill(&webhook["result"]["jsonPath"]).strip_prefix('$').unwrap().replace('.', "/");
        let body: Value = serde_json::from_str(&body).unwrap();
        filled.push(body.pointer(&pointer).and_then(Value::as_str).unwrap().to_owned());
    }
    assert_eq!(filled, ["orders", "in-use-today", "db.example"]);
}
