//! A gate that signs in with its own service account token.

use std::fs;

use api::v1;
use harness::{
    eventually,
    stage::{Issuer, identity},
};

use super::scene::{GATE, GateEnv, WITHIN};

const LISTENERS: &str =
    "listeners: [{name: agents, listen: '127.0.0.1:0', lease: pg-main/readonly, postgres: {}}]";
const CONSUMER: &str = "
apiVersion: revolve/v1
kind: Consumer
metadata: {name: gate-1}
spec: {owner: team-platform, gate: true, identity: gate-pod, subscription: {all: true}}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_outlive_the_gates_tokens_but_not_a_lock_of_its_identity() {
    let (env, issuer) = tokio::join!(GateEnv::start(), Issuer::start());
    let pod =
        v1::Identity { name: "gate-pod".into(), authentication: Some(issuer.authentication()), ..identity() };
    env.client
        .apply_resources(v1::ApplyRequest { resources: vec![pod.into()], ..Default::default() })
        .await
        .unwrap();
    env.apply(CONSUMER);
    let mut gate = env.unstarted_gate(LISTENERS);
    let config = fs::read_to_string(gate.config()).unwrap();
    gate.write("gate.yaml", &config.replace("tokenFile", "proofFile"));
    fs::write(env.file("gate.token"), issuer.token(&[])).unwrap();
    gate.start().await;
    let session = env.connect_agent(gate.address("agents"), "first").await.unwrap();
    session.batch_execute("BEGIN; SELECT item FROM shop.orders").await.unwrap();

    for task in ["second", "third"] {
        let tokens = env.client.tokens(v1::ListTokensRequest::default()).await.unwrap().tokens;
        for token in tokens.iter().filter(|token| token.consumer == GATE && token.revoked_ms == 0) {
            env.run(&format!("token revoke {} --reason test --yes", token.name));
        }
        env.connect_agent(gate.address("agents"), task).await.unwrap();
        session.batch_execute("SELECT item FROM shop.orders").await.unwrap();
    }
    // The rotation settles only if the gate still follows the feed and acknowledges.
    env.rotate().await;
    session.batch_execute("COMMIT").await.unwrap();

    env.run("identity lock gate-pod --reason test --yes");
    eventually("the session to be closed", WITHIN, async || session.is_closed()).await;
}
