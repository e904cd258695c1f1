//! Replicas under `revolve exec` restart in turn, leave when they are scaled down, and halt the rollout when they crash.

use std::fs;

use harness::stage::{CREDENTIAL, WITHIN, schedule};
use harness::{Child, eventually};
use revolve_client::v1;

use super::{AgentEnv, CONSUMER, consumer, policy, read};

/// Logs its starts and stops under the name in `$0`, cannot start while `broken` exists, and does not outlive `revolve exec`.
/// Writes its password to `$0.password`.
const REPLICA: &str = r#"
    trap 'echo "$0 stops" >>log; exit' TERM
    if [ -e broken ]; then exit 3; fi
    printf %s "$ORDERS_DB_PASSWORD" >"$0.password"
    echo "$0 starts" >>log
    while kill -0 $PPID; do sleep 0.2 & wait $!; done
"#;

#[tokio::test]
async fn undeclared_replicas_restart_in_turn_and_stopped_ones_leave() {
    let env = start(1).await;
    // The replicas share a host and choose distinct names automatically.
    let mut replicas = ["a", "b", "c", "d", "e"].map(|name| replica(&env, name));
    wait_for_lines(&env, replicas.len()).await;
    wait_until_serving(&env, replicas.len()).await;

    env.rotate_to(2).await;
    let log = take_log(&env);
    assert_eq!(
        log.len(),
        2 * replicas.len(),
        "every replica must switch before the old login is retired: {log:?}"
    );
    for pair in log.chunks(2) {
        assert_eq!(
            pair[1],
            pair[0].replace("stops", "starts"),
            "only one replica may restart at a time: {log:?}"
        );
    }

    for replica in &mut replicas[1..] {
        replica.stop(WITHIN).await;
    }
    take_log(&env);
    env.rotate_to(3).await;
    assert_eq!(take_log(&env), ["a stops", "a starts"]);
}

#[tokio::test]
async fn a_crash_halts_the_rollout_until_an_abort_or_a_working_replacement() {
    let env = start(1).await;
    let names = ["a", "b"];
    let mut replicas = names.map(|name| replica(&env, name));
    wait_for_lines(&env, names.len()).await;

    for aborts in [true, false] {
        wait_until_serving(&env, names.len()).await;
        env.write("broken", "", 0o600);
        let id = env.trigger().await;
        let crashed = eventually("a replica to crash", WITHIN, async || {
            replicas
                .iter_mut()
                .position(|replica| replica.exit_status().is_some_and(|it| it.code() == Some(3)))
        })
        .await;
        let (name, other) = (names[crashed], names[1 - crashed]);
        let finding = eventually("the finding", WITHIN, async || {
            env.stage.status().await.findings.into_iter().find(|it| it.kind == "rollout-halted")
        })
        .await;
        assert!(finding.severity == "critical" && finding.text.contains("exit status: 3"), "{finding:?}");
        assert_eq!(env.rotation(&id).await.stage, "drain");
        assert_eq!(take_log(&env), [format!("{name} stops")]);

        fs::remove_file(env.path("broken")).unwrap();
        if aborts {
            let request = v1::AbortRotationRequest { id: id.clone(), reason: "it crashes".into() };
            env.stage.client.abort_rotation(request).await.unwrap();
            eventually("the old version", WITHIN, async || env.secret().await.version == 1).await;
            replicas[crashed] = replica(&env, name);
            env.stage.wait_for_rotation_stage(&id, "aborted").await;
            assert_eq!(wait_for_lines(&env, 1).await, [format!("{name} starts")]);
        } else {
            send_snapshot_after_unrelated_event(&env, consumer()).await;
            replicas[crashed] = replica(&env, name);
            env.wait_until_settled(&id).await;
            let expected = [format!("{name} starts"), format!("{other} stops"), format!("{other} starts")];
            assert_eq!(take_log(&env), expected);
        }
    }
}

// The CLI blocks its thread until the demo target, which runs in this process, has responded.
#[tokio::test(flavor = "multi_thread")]
async fn no_replica_restarts_or_starts_with_a_login_that_the_target_refuses() {
    let env = start(1).await;
    let mut replicas = ["web1", "web2"].map(|name| named_instance(&env, name));
    wait_for_lines(&env, replicas.len()).await;
    wait_until_serving(&env, replicas.len()).await;
    let old = env.secret().await;

    replicas.iter_mut().for_each(Child::pause);
    let id = env.trigger().await;
    env.wait_for_rotation(&id, "published", |it| it.stage == "drain").await;
    let new = env.secret().await;
    env.stage.set_passwords(&old.username, &[&old.password]).await;
    replicas.iter_mut().for_each(Child::resume);
    wait_for_halt(&env, "has not passed its last test").await;

    let _added = named_instance(&env, "web3");
    assert_eq!(wait_for_lines(&env, 1).await, ["web3 starts"]);
    wait_until_waiting(&env, 3).await;
    // A program that reloads must not be signalled onto the refused login either.
    let mut command = env.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    command.args(["--instance", "proxy", "--grace", "100ms", "--on-rotation", "signal", "HUP"]);
    let script = "trap 'echo reloads >>log' HUP; while kill -0 $PPID; do sleep 0.2 & wait $!; done";
    command.args(["--files", "files", "--", "bash", "-c", script]);
    let _reloading = Child::spawn("proxy", env.folder.path(), command);
    wait_until_waiting(&env, 4).await;
    let names = ["web1", "web2", "web3"];
    assert!(all_use(&env, &names, &old.password) && take_log(&env).is_empty());
    assert_eq!(env.rotation(&id).await.stage, "drain");

    env.stage.set_passwords(&old.username, &[&old.password, &new.password]).await;
    let output = env.stage.cluster.cli(["credential", "check", CREDENTIAL]);
    assert!(output.status.success(), "{output:?}");
    env.wait_until_settled(&id).await;
    assert!(all_use(&env, &names, &new.password));
}

#[tokio::test]
async fn after_a_crash_only_the_failed_replica_starts_with_the_new_version() {
    let env = start(1).await;
    let names = ["web1", "web2"];
    let mut replicas = names.map(|name| named_instance(&env, name));
    wait_for_lines(&env, replicas.len()).await;
    wait_until_serving(&env, replicas.len()).await;
    let old = env.secret().await;

    env.write("broken", "", 0o600);
    let id = env.trigger().await;
    let crashed = eventually("a replica to crash", WITHIN, async || {
        replicas.iter_mut().position(|replica| replica.exit_status().is_some())
    })
    .await;
    wait_for_halt(&env, "exit status: 3").await;
    fs::remove_file(env.path("broken")).unwrap();
    take_log(&env);

    // A new replica would count as the replacement, so this is another program of the consumer.
    let _worker = named_instance(&env, "worker");
    assert_eq!(wait_for_lines(&env, 1).await, ["worker starts"]);
    wait_until_waiting(&env, 2).await;
    assert!(all_use(&env, &["worker", names[1 - crashed]], &old.password));

    replicas[crashed] = named_instance(&env, names[crashed]);
    env.wait_until_settled(&id).await;
    assert!(all_use(&env, &["worker", names[0], names[1]], &env.secret().await.password));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_start_during_a_halt_gets_the_old_version() {
    let env = start(1).await;
    let (_application, mut agent) = (env.application(), env.agent());
    wait_until_serving(&env, 1).await;
    let old = env.secret().await;

    // The agent's host reboots, which empties /run but keeps the state.
    assert!(agent.stop(WITHIN).await.success());
    fs::remove_file(env.path("db.env")).unwrap();
    let id = env.trigger().await;
    env.wait_for_rotation(&id, "published", |it| it.stage == "drain").await;
    let new = env.secret().await;
    env.stage.set_passwords(&old.username, &[&old.password]).await;
    let check = || env.stage.cluster.cli(["credential", "check", CREDENTIAL]).status;
    assert!(!check().success());

    let _agent = env.agent();
    let spawn = |name: &str, flags: &[&str]| {
        let mut command = env.revolve(["exec", "--credential", CREDENTIAL]);
        command.args(flags).args(["--", "bash", "-c", REPLICA, name]);
        Child::spawn(name, env.folder.path(), command)
    };
    let (mut job, _listener) = (spawn("job", &["--job", "import"]), spawn("listener", &[]));
    wait_for_lines(&env, 2).await;
    assert!(all_use(&env, &["job", "listener"], &old.password));
    eventually("the agent's file", WITHIN, async || env.path("db.env").exists()).await;
    assert!(read(&env.path("db.env")).contains(&old.password), "the agent has written the refused version");

    job.stop(WITHIN).await;
    env.stage.set_passwords(&old.username, &[&old.password, &new.password]).await;
    assert!(check().success());
    eventually("the listener to switch", WITHIN, async || all_use(&env, &["listener"], &new.password)).await;

    // It sends no name and no acknowledgement, so the cluster does not know that it has switched.
    env.wait_for_rotation(
        &id,
        "waiting only for the listener",
        |it| matches!(&it.waits[..], [wait] if wait.code == "full-overlap" && wait.names == [CONSUMER]),
    )
    .await;
}

#[tokio::test]
async fn a_command_that_finishes_after_its_restart_does_not_halt_the_rollout() {
    let env = start(1).await;
    let _replica = replica(&env, "a");
    wait_until_serving(&env, 1).await;
    let mut command = env.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    let script = "[ ! -e ran ] || exit 0; touch ran; while kill -0 $PPID; do sleep 0.2; done";
    command.args(["--grace", "10m", "--", "bash", "-c", script]);
    let mut job = Child::spawn("job", env.folder.path(), command);
    eventually("the command to start", WITHIN, async || env.path("ran").exists()).await;
    env.rotate_to(2).await;
    assert!(job.wait(WITHIN).await.success());
}

/// Changes the subscription, so that the next event of any credential causes a snapshot. That must not end a halt.
pub(super) async fn send_snapshot_after_unrelated_event(env: &AgentEnv, mut widened: v1::Consumer) {
    let timings = ["other", "unused"].map(|name| (name.to_owned(), schedule(policy()).timing.unwrap()));
    env.stage.declare(&timings).await;
    widened.subscription.as_mut().unwrap().credentials.push("unused".into());
    env.stage.apply(vec![widened.into()]).await;
    let request = v1::TriggerScheduleRequest { name: "other".into() };
    env.wait_until_settled(&env.stage.client.trigger_schedule(request).await.unwrap().rotation).await;
}

/// Starts one node with the first version of the credential and a consumer that declares `instances` instances.
async fn start(instances: u32) -> AgentEnv {
    let env = AgentEnv::start().await;
    eventually("the cluster to track instances", WITHIN, async || {
        let status = env.stage.client.get_cluster(v1::GetClusterRequest {}).await;
        status.is_ok_and(|status| status.feature_level >= 6)
    })
    .await;
    env.stage.apply(vec![v1::Consumer { instances, ..consumer() }.into()]).await;
    env.rotate_to(1).await;
    env
}

fn replica(env: &AgentEnv, name: &str) -> Child {
    let mut command = env.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    command.args(["--grace", "100ms", "--", "bash", "-c", REPLICA, name]);
    Child::spawn(name, env.folder.path(), command)
}

/// Instances whose names differ only in their digits count as replicas of one program.
fn named_instance(env: &AgentEnv, name: &str) -> Child {
    let mut command = env.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    command.args(["--instance", name, "--grace", "100ms", "--", "bash", "-c", REPLICA, name]);
    Child::spawn(name, env.folder.path(), command)
}

fn all_use(env: &AgentEnv, names: &[&str], password: &str) -> bool {
    names.iter().all(|name| read(&env.path(&format!("{name}.password"))) == password)
}

async fn wait_for_halt(env: &AgentEnv, cause: &str) {
    eventually("the rollout to halt", WITHIN, async || {
        let findings = env.stage.status().await.findings;
        findings.iter().any(|it| it.kind == "rollout-halted" && it.text.contains(cause))
    })
    .await;
}

async fn wait_until_waiting(env: &AgentEnv, count: usize) {
    eventually("the instances to be refused a restart", WITHIN, async || {
        instances_with(env, &["waiting to restart"]).await.len() == count
    })
    .await;
}

/// Waits until the cluster counts exactly `count` instances as serving.
async fn wait_until_serving(env: &AgentEnv, count: usize) {
    eventually("the instances to serve", WITHIN, async || {
        instances_with(env, &["serving"]).await.len() == count
    })
    .await;
}

/// The instances whose state contains all of `words`.
pub(super) async fn instances_with(env: &AgentEnv, words: &[&str]) -> Vec<String> {
    let request = v1::GetResourceRequest { kind: v1::ResourceKind::Consumer.into(), name: CONSUMER.into() };
    let resource = env.stage.client.get_resource(request).await.unwrap().resource.unwrap();
    let Some(v1::resource::Kind::Consumer(consumer)) = resource.kind else { panic!("not a consumer") };
    let states = consumer.instance_states.into_iter();
    states.filter(|(_, state)| words.iter().all(|it| state.contains(it))).map(|(name, _)| name).collect()
}

async fn wait_for_lines(env: &AgentEnv, count: usize) -> Vec<String> {
    eventually("the replicas to start", WITHIN, async || read(&env.path("log")).lines().count() >= count)
        .await;
    take_log(env)
}

/// Returns the lines of the log, and empties it.
fn take_log(env: &AgentEnv) -> Vec<String> {
    let lines = read(&env.path("log")).lines().map(str::to_owned).collect();
    env.write("log", "", 0o600);
    lines
}
