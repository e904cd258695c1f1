//! An application outlives its agent, unless both run in one pod.

use std::fs;

use harness::stage::{CREDENTIAL, WITHIN};
use harness::{Child, eventually};
use revolve_client::v1;

use super::{AgentEnv, CONSUMER};

#[tokio::test]
async fn a_stopped_agent_leaves_only_in_a_pod() {
    let env = AgentEnv::start().await;
    env.rotate_to(1).await;
    let credential = format!("{{name: {CREDENTIAL}, grace: 10ms, files: [{{path: db.env, format: env}}]}}");
    env.write("agent.yaml", &format!("{{instance: web, state: state, credentials: [{credential}]}}"), 0o644);

    stop_once_connected(&env, env.agent()).await;
    assert_eq!(running_instances(&env).await, ["web"]);

    // The instance is already known, so only a new file shows that the next agent has connected.
    fs::remove_file(env.path("db.env")).unwrap();
    let mut command = env.revolve(["agent", "--config", "agent.yaml"]);
    command.env("KUBERNETES_SERVICE_HOST", "127.0.0.1");
    stop_once_connected(&env, Child::spawn("sidecar", env.folder.path(), command)).await;
    eventually("the sidecar to leave", WITHIN, async || running_instances(&env).await.is_empty()).await;
}

async fn stop_once_connected(env: &AgentEnv, mut agent: Child) {
    eventually("the agent to connect", WITHIN, async || {
        env.path("db.env").exists() && running_instances(env).await == ["web"]
    })
    .await;
    assert!(agent.stop(WITHIN).await.success(), "{}", agent.tail());
}

async fn running_instances(env: &AgentEnv) -> Vec<String> {
    let request = v1::GetResourceRequest { kind: v1::ResourceKind::Consumer.into(), name: CONSUMER.into() };
    let resource = env.stage.client.get_resource(request).await.unwrap().resource.unwrap();
    let Some(v1::resource::Kind::Consumer(consumer)) = resource.kind else { panic!("not a consumer") };
    consumer.running_instances
}
