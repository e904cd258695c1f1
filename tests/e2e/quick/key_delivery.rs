//! The agent and `exec` deliver a key ring in each phase, and acknowledge only what the application has.

use std::fs;

use harness::{
    Child, Cluster, eventually,
    stage::{self, CREDENTIAL, Deployment, TARGET, WITHIN, revocation::revoke},
};
use revolve_client::v1;
use secrecy::{ExposeSecret as _, SecretString};

/// The hook stands for an application that cannot restart without its key.
const AGENT_CONFIG: &str = r#"
state: state
credentials:
  - name: orders-db
    files:
      - {path: key, format: template, template: "{{key}}"}
      - {path: keys, format: template, template: "{{keys|list}}"}
    exec: [sh, -c, "test -e key && cp keys loaded"]
    grace: 10ms
"#;
const PROGRAM: &str = r#"trap 'rm $0; exit' TERM; echo "$VALUE" >$0; while [ -e $0 ]; do sleep 0.02; done"#;

#[tokio::test]
async fn applications_follow_a_ring_through_its_first_key_a_rotation_and_a_revocation() {
    let stage = declare_ring().await;
    let read = |name: &str| fs::read_to_string(stage.cluster.folder().join(name)).ok();
    let expect_file = async |name: &str, text: Option<&str>| {
        eventually(&format!("file `{name}`"), WITHIN, async || read(name).as_deref().map(str::trim) == text)
            .await;
    };
    let exec = async |role: &str, mapping: &str| {
        let line = format!(
            "exec --credential {CREDENTIAL} --consumer {role} --grace 200ms --env {mapping} -- sh -c"
        );
        spawn(&stage, role, &register(&stage, role).await, line.split(' ').chain([PROGRAM, role]))
    };
    fs::write(stage.cluster.folder().join("agent.yaml"), AGENT_CONFIG).unwrap();
    let token = register(&stage, "both").await;
    let start_agent = || spawn(&stage, "agent", &token, "agent --config agent.yaml".split(' '));
    let mut agent = start_agent();
    let _signer = exec("signer", "VALUE=key").await;
    let mut verifier = exec("verifier", "VALUE={{ring|list}}").await;
    expect_file("verifier", Some("[]")).await;
    stage.rotate().await;
    let first = stage.client.key_ring(CREDENTIAL).await.unwrap();
    expect_file("signer", first.key()).await;
    expect_file("key", first.key()).await;

    agent.kill();
    let rotation = stage.trigger().await;
    expect_file("verifier", Some(r#"["1","2"]"#)).await;
    stage.wait_for_rotation_stage(&rotation, "distribute").await;
    let _agent = start_agent();
    stage.wait_until_settled(&rotation).await;
    let second = stage.client.key_ring(CREDENTIAL).await.unwrap();
    assert_eq!(read("loaded"), serde_json::to_string(&[second.key()]).ok());

    verifier.pause();
    revoke(&stage, "key-compromise", 60_000).await;
    expect_file("signer", None).await;
    expect_file("key", None).await;
    eventually("the revoked key to leave", WITHIN, async || {
        !read("keys").unwrap().contains(second.key().unwrap())
    })
    .await;
    verifier.resume();
    stage.wait_until_settled(&stage.rotations().await[0].id).await;
    expect_file("verifier", Some(r#"["3"]"#)).await;
    let printed = stage.cluster.command(["secret", "get", CREDENTIAL, "--field", "key"]).output().unwrap();
    let third = str::from_utf8(&printed.stdout).unwrap().trim();
    assert_eq!(read("loaded"), serde_json::to_string(&[third]).ok());
    expect_file("signer", Some(third)).await;
}

#[tokio::test]
async fn instances_restart_in_turns_even_for_phases_that_do_not_await_them() {
    // Stopping takes a moment, during which the program holds a lock.
    let program = r#"trap 'mkdir stopping || touch outage; sleep 0.2; rmdir stopping; exit' TERM
        echo $ORDERS_DB_RING >$0; while [ -e $0 ]; do sleep 0.02; done"#;
    let stage = declare_ring().await;
    stage.rotate().await;
    let (token, names) = (register(&stage, "signer").await, ["a", "b"]);
    let _instances = names.map(|name| {
        let line = format!(
            "exec --credential {CREDENTIAL} --consumer signer --instance {name} --grace 200ms -- sh -c"
        );
        spawn(&stage, name, &token, line.split(' ').chain([program, name]))
    });
    let all_have = |ring| {
        names.iter().all(|name| {
            fs::read_to_string(stage.cluster.folder().join(name)).is_ok_and(|text| text.trim() == ring)
        })
    };
    eventually("the first key", WITHIN, async || all_have("1")).await;
    stage.rotate().await;
    eventually("the second key", WITHIN, async || all_have("2")).await;
    assert!(!stage.cluster.folder().join("outage").exists());
}

async fn declare_ring() -> Deployment {
    let stage = Deployment::new(Cluster::start().await);
    let target = v1::Target { name: TARGET.into(), provider: "signing-key".into(), ..Default::default() };
    let credential = v1::Credential {
        name: CREDENTIAL.into(),
        identity: stage::identity().name,
        target: TARGET.into(),
        key_ring: Some(v1::KeyRing { token_lifetime_ms: 1, ..Default::default() }),
        ..Default::default()
    };
    let schedule = stage::schedule(stage::no_overlap());
    stage.apply(vec![stage::identity().into(), target.into(), credential.into(), schedule.into()]).await;
    stage
}

/// Registers a consumer that is named after its role, and returns its token.
async fn register(stage: &Deployment, role: &str) -> SecretString {
    let line =
        format!("consumer register {role} --owner platform --credential {CREDENTIAL} --key-role {role}");
    let registered = stage.cluster.command(line.split(' ')).output().unwrap();
    assert!(registered.status.success(), "{registered:?}");
    stage.cluster.consumer_token(role).await
}

fn spawn<'a>(
    stage: &Deployment,
    name: &str,
    token: &SecretString,
    args: impl Iterator<Item = &'a str>,
) -> Child {
    let mut command = stage.cluster.command(args);
    command
        .current_dir(stage.cluster.folder())
        .env_remove("REVOLVE_TOKEN_FILE")
        .env("REVOLVE_TOKEN", token.expose_secret());
    Child::spawn(name, stage.cluster.folder(), command)
}
