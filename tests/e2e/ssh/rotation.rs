//! Rotations, an abort and a revocation, while hosts stop and return.

use std::{
    fs,
    path::Path,
    sync::mpsc::{self, RecvTimeoutError},
    thread::{self, JoinHandle},
    time::Duration,
};

use harness::{
    Child, eventually,
    stage::{
        self, CREDENTIAL, WITHIN,
        revocation::{revoke, wait_for_revocation_state},
    },
};
use revolve_client::v1;
use secrecy::ExposeSecret as _;

use super::fixture::{KEY_FILE, SshStage, credential, log_in};

const LOGIN_INTERVAL: Duration = Duration::from_millis(50);

/// The hook makes the acknowledgement wait for logins that began with the previous key.
const AGENT_CONFIG: &str = r#"
cluster: {tokenFile: token}
state: state
credentials:
  - name: orders-db
    files:
      - {path: app/key, format: template, template: "$KEY"}
      - {path: app/known_hosts, format: template, template: "{{known_hosts}}"}
    exec: [/bin/sh, -ec, 'for lock in "$APP"/*.lock; do flock "$lock" true; done']
"#;

#[tokio::test]
async fn no_login_fails_through_five_rotations_an_abort_and_a_stopped_host() {
    let mut stage = SshStage::start(3).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    let _agent = start_agent(&stage, "{{private_key}}").await;
    let app = stage.directory.path().join("app");
    let mut traffic: Vec<_> =
        stage.servers.iter().map(|server| Traffic::start(&app, server.port, log_in)).collect();

    for round in 1..=5 {
        stage.save_current_key("old").await;
        if round == 3 {
            traffic.pop().unwrap().assert_no_failure();
            stage.servers[2].stop();
        }
        let id = stage.trigger().await;
        if round == 3 {
            assert_eq!(stage.wait_for_failure(&id, &stage.servers[2].address()).await.stage, "install");
            stage.servers[2].start().await;
            traffic.push(Traffic::start(&app, stage.servers[2].port, log_in));
        }
        stage.wait_until_settled(&id).await;
        assert_eq!(stage.accepted_by("old"), [false; 3]);
    }
    abort_after_delivery(&stage).await;
    traffic.into_iter().for_each(Traffic::assert_no_failure);
    assert!(stage.servers.iter().all(|server| server.managed_key_count() == 1));

    stage.save_current_key("leaked").await;
    wait_until_proven(&stage, &revoke(&stage, "key-compromise", 3_600_000).await).await;
    assert_eq!(stage.accepted_by("leaked"), [false; 3]);
    for server in &stage.servers {
        eventually("the replacement to log in", WITHIN, async || log_in(&app, server.port, "key")).await;
    }
}

#[tokio::test]
async fn the_old_key_stays_if_the_new_one_is_removed_or_restricted_during_the_overlap() {
    for (edit, cause) in [("$d", "the new one is refused"), ("$s/^/no-pty /", "`no-pty`")] {
        let stage = SshStage::start(1).await;
        stage.declare(stage.target(&[]), credential("")).await.unwrap();
        stage.rotate().await;
        stage.save_current_key("old").await;
        let client = stage.consumer("deployer").await;
        stage.apply(vec![stage::schedule(v1::RotationPolicy::default()).into()]).await;
        let id = stage.trigger().await;
        stage.wait_for_rotation_stage(&id, "drain").await;

        stage.servers[0].run(&format!("sed -i '{edit}' {KEY_FILE}"));
        let _acknowledging = stage::Consumer::follow(&client);
        stage.wait_for_failure(&id, cause).await;
        assert_eq!(stage.accepted_by("old"), [true], "{edit}");
    }
}

#[tokio::test]
async fn a_host_that_is_down_delays_the_first_key_but_catches_up_after_a_revocation() {
    let mut stage = SshStage::start(2).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    let stopped = stage.servers[1].address();
    stage.servers[1].stop();
    let first = stage.trigger().await;
    stage.wait_for_failure(&first, &stopped).await;
    stage.servers[1].start().await;
    stage.wait_until_settled(&first).await;
    stage.save_current_key("leaked").await;
    assert_eq!(stage.accepted_by("leaked"), [true; 2]);

    stage.servers[1].stop();
    let id = revoke(&stage, "key-compromise", 3_600_000).await;
    eventually("the replacement", WITHIN, async || stage.versions().await.contains(&(2, "active".into())))
        .await;
    stage.save_current_key("new").await;
    assert!(!stage.accepts(&stage.servers[0], "leaked") && stage.accepts(&stage.servers[0], "new"));
    wait_for_revocation_state(&stage, &id, "unproven at the stopped host", |status| {
        status.evidence.iter().any(|row| row.refused_ms == 0 && format!("{row:?}").contains(&stopped))
    })
    .await;

    stage.servers[1].start().await;
    wait_until_proven(&stage, &id).await;
    assert_eq!(stage.accepted_by("leaked"), [false; 2]);
    assert_eq!(stage.accepted_by("new"), [true; 2]);
}

#[tokio::test]
async fn a_host_that_rejects_edits_does_not_hold_up_the_replacement_at_the_others() {
    let stage = SshStage::start(2).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.save_current_key("leaked").await;
    stage.servers[1].run("chmod 500 home/deploy/.ssh");

    let id = revoke(&stage, "key-compromise", 3_600_000).await;
    eventually("the replacement", WITHIN, async || stage.versions().await.contains(&(2, "active".into())))
        .await;
    stage.save_current_key("new").await;
    assert_eq!([stage.accepted_by("leaked"), stage.accepted_by("new")], [[false, true], [true, false]]);
    wait_for_revocation_state(&stage, &id, "unproven at the broken host", |status| {
        status.evidence.iter().any(|row| row.refused_ms == 0 && format!("{row:?}").contains("not writable"))
    })
    .await;

    stage.servers[1].run("chmod 700 home/deploy/.ssh");
    wait_until_proven(&stage, &id).await;
    assert_eq!([stage.accepted_by("leaked"), stage.accepted_by("new")], [[false; 2], [true; 2]]);
}

#[tokio::test]
async fn a_host_that_refuses_every_key_proves_nothing_until_it_accepts_one() {
    let stage = SshStage::start(2).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    // sshd ignores the keys in a home directory that others can write to.
    stage.servers[1].run("chmod 777 home/deploy");

    let id = revoke(&stage, "key-compromise", 3_600_000).await;
    wait_for_revocation_state(&stage, &id, "unproven at the host that refuses every key", |status| {
        let mut tests = status.evidence.iter().flat_map(|row| &row.tests);
        tests.any(|test| format!("{test:?}").contains("refuses the current value too"))
    })
    .await;

    stage.servers[1].run("chmod 755 home/deploy");
    wait_until_proven(&stage, &id).await;
}

#[tokio::test]
async fn a_revocation_without_a_replacement_is_proven_once_the_only_host_returns() {
    let mut stage = SshStage::start(1).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    let stopped = stage.servers[0].address();
    stage.servers[0].stop();

    let id = revoke(&stage, "cessation-of-operation", 3_600_000).await;
    eventually("the removal to fail", WITHIN, async || {
        stage.rotations().await.iter().any(|it| it.failure.contains(&stopped))
    })
    .await;
    stage.servers[0].start().await;
    wait_until_proven(&stage, &id).await;
}

#[tokio::test]
async fn a_host_that_breaks_after_the_removal_does_not_hold_up_the_replacement() {
    let mut stage = SshStage::start(2).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.run("printf prepare >pause");
    let id = revoke(&stage, "key-compromise", 3_600_000).await;
    wait_until_proven(&stage, &id).await;
    stage.servers[1].stop();
    stage.run("rm pause");

    eventually("the replacement", WITHIN, async || stage.versions().await.contains(&(2, "active".into())))
        .await;
    stage.save_current_key("new").await;
    assert!(stage.accepts(&stage.servers[0], "new"));
    stage.servers[1].start().await;
    eventually("the host to catch up", WITHIN, async || stage.accepted_by("new") == [true; 2]).await;
}

#[tokio::test]
async fn a_host_that_is_down_and_no_longer_lists_the_revoked_key_gets_the_replacement() {
    let mut stage = SshStage::start(2).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.servers[1].authorize("true");
    stage.servers[1].stop();
    let id = revoke(&stage, "key-compromise", 3_600_000).await;
    eventually("the replacement", WITHIN, async || stage.versions().await.contains(&(2, "active".into())))
        .await;
    stage.save_current_key("new").await;

    stage.servers[1].start().await;
    wait_until_proven(&stage, &id).await;
    assert_eq!(stage.accepted_by("new"), [true; 2]);
}

#[tokio::test]
async fn a_revocation_reaches_a_host_that_was_removed_from_the_target() {
    let stage = SshStage::start(2).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.save_current_key("leaked").await;
    stage.apply(vec![stage.target(&[("hosts", &stage.servers[0].address())]).into()]).await;
    assert_eq!(stage.accepted_by("leaked"), [true; 2]);

    wait_until_proven(&stage, &revoke(&stage, "key-compromise", 3_600_000).await).await;
    assert_eq!(stage.accepted_by("leaked"), [false; 2]);
    assert_eq!(stage.servers[1].managed_key_count(), 0);
}

#[tokio::test]
async fn a_former_host_that_refuses_every_key_loses_the_key_but_proves_nothing() {
    // In a rotation the account has a key that stays, and in a revocation it has none.
    for is_revocation in [false, true] {
        let stage = SshStage::start(3).await;
        stage.declare(stage.target(&[]), credential("")).await.unwrap();
        stage.rotate().await;
        stage.save_current_key("old").await;
        stage.apply(vec![stage.target(&[("hosts", &stage.servers[0].address())]).into()]).await;
        // The other former host accepts the key, which says nothing about this one.
        stage.servers[1].run("chmod 777 home/deploy");

        if is_revocation {
            revoke(&stage, "key-compromise", 3_600_000).await;
        } else {
            stage.trigger().await;
        }
        let reason = format!("every value may be refused at {}", stage.servers[1].address());
        eventually("the refusal to be doubted", WITHIN, async || {
            let credential = format!("{:?}", stage.credential().await);
            if credential.contains(&reason) { Ok(()) } else { Err(credential) }
        })
        .await;
        stage.servers[1].run("chmod 755 home/deploy");
        assert_eq!(stage.accepted_by("old"), [false; 3]);
    }
}

#[tokio::test]
async fn a_revocation_reaches_the_former_key_file() {
    let stage = SshStage::start(1).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.save_current_key("leaked").await;
    let central = [("login_user", "root"), ("file_owner", "root"), ("authorized_keys_file", "/home/keys/%u")];
    stage.apply(vec![stage.target(&central).into()]).await;

    wait_until_proven(&stage, &revoke(&stage, "key-compromise", 3_600_000).await).await;
    assert_eq!((stage.accepted_by("leaked"), stage.servers[0].managed_key_count()), (vec![false], 0));
    eventually("the replacement", WITHIN, async || stage.versions().await.contains(&(2, "active".into())))
        .await;
    stage.save_current_key("new").await;
    assert_eq!(stage.accepted_by("new"), [true]);
}

#[tokio::test]
async fn a_retired_key_that_comes_back_is_removed_again() {
    let stage = SshStage::start(1).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.save_current_key("old").await;
    stage.servers[0].run(&format!("cp {KEY_FILE} backup"));
    stage.rotate().await;
    stage.servers[0].run(&format!("cat backup >>{KEY_FILE}"));
    assert_eq!(stage.accepted_by("old"), [true]);

    stage.cluster.cli(["credential", "check", CREDENTIAL]);
    eventually("the key to be removed", WITHIN, async || stage.accepted_by("old") == [false]).await;
    stage.save_current_key("new").await;
    assert_eq!(stage.accepted_by("new"), [true]);
}

#[tokio::test]
async fn a_host_with_another_host_key_is_not_logged_in_to() {
    let mut stage = SshStage::start(1).await;
    stage.servers[0].stop();
    stage.servers[0].run("rm ed25519; ssh-keygen -q -N '' -t ed25519 -f ed25519");
    stage.servers[0].start().await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    let server = &stage.servers[0];
    let fingerprint = server.run("ssh-keygen -l -f ed25519 | cut -d' ' -f2");
    let id = stage.trigger().await;
    stage.wait_for_failure(&id, &format!("{}) is not in `known_hosts`", fingerprint.trim())).await;
    assert!(!server.run("cat sshd.stderr").contains("Accepted"));

    stage.run(&format!("ssh-keyscan -H -p {} 127.0.0.1 >known_hosts", server.port));
    stage.apply(vec![stage.target(&[]).into()]).await;
    stage.wait_until_settled(&id).await;
}

#[tokio::test]
async fn the_resources_of_the_guide_create_a_working_key() {
    let stage = SshStage::start(1).await;
    let guide = include_str!("../../../docs/guides/ssh.md").replace("\n   ", "\n");
    let yaml = guide.split("```").nth(1).unwrap().trim_start_matches("yaml");
    let (before, after) = (yaml.split_once(" hosts:").unwrap().0, yaml.split_once("login_user").unwrap().1);
    let (address, host_key) =
        (stage.servers[0].address(), stage.run("cp revolve revolve.key; cat known_hosts"));
    let yaml = format!("{before} hosts: {address}\n    known_hosts: {host_key:?}\n    login_user{after}");
    assert!(!yaml.contains("example.com"));
    stage.write_private("deploy.yaml", &yaml);
    let revolve = |line: &str| {
        let output = stage.cluster.command(line.split(' ')).current_dir(&stage.directory).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    revolve("apply -f deploy.yaml");
    revolve("credential check deploy-key");
    revolve("rotate deploy-key");
    stage.write_private("key", &revolve("secret get deploy-key --field private_key"));
    assert_eq!(stage.accepted_by("key"), [true]);
}

/// Starts an agent that writes `app/key` from `template`.
pub async fn start_agent(stage: &SshStage, template: &str) -> Child {
    let directory = stage.directory.path();
    stage.apply(vec![stage::schedule(v1::RotationPolicy::default()).into()]).await;
    stage.write_private("token", stage.consumer_token("deployer").await.expose_secret());
    let config = AGENT_CONFIG.replace("$KEY", template);
    stage.write_private("agent.yaml", &config.replace("$APP", directory.join("app").to_str().unwrap()));
    stage.run("mkdir app");
    let mut command = stage.cluster.command(["agent", "--config", "agent.yaml"]);
    command.env_remove("REVOLVE_TOKEN_FILE").current_dir(directory);
    let agent = Child::spawn("agent", directory, command);
    let files = ["app/key", "app/known_hosts"];
    eventually(format!("the files of {CREDENTIAL}"), WITHIN, async || {
        files.iter().all(|file| directory.join(file).exists())
    })
    .await;
    agent
}

/// Aborts a rotation whose key is in use. A second consumer keeps it from settling first.
async fn abort_after_delivery(stage: &SshStage) {
    let slow = stage.consumer("slow").await;
    let before = stage.run("cat app/key");
    let id = stage.trigger().await;
    eventually("the agent to switch", WITHIN, async || stage.run("cat app/key") != before).await;
    stage.save_current_key("aborted").await;
    let output = stage.cluster.cli(["rotation", "abort", &id, "--reason", "test", "--yes"]);
    assert!(output.status.success(), "{output:?}");
    let _slow = stage::Consumer::follow(&slow);
    stage.wait_for_rotation_stage(&id, "aborted").await;
    assert!(stage.run("cat app/key") == before);
    assert_eq!(stage.accepted_by("aborted"), [false; 3]);
}

pub async fn wait_until_proven(stage: &SshStage, id: &str) {
    wait_for_revocation_state(stage, id, "proven", |status| {
        // SSH connections outlive a revocation.
        let mut tests = status.evidence.iter().flat_map(|row| &row.tests);
        !status.evidence.is_empty()
            && status.evidence.iter().all(|row| row.state == "destroyed")
            && tests.all(|test| test.result == "refused" || test.place == "open sessions")
    })
    .await;
}

type LogIn = fn(&Path, u16, &str) -> Result<String, String>;

/// Logs in to one server again and again with the agent's files, without retries.
pub struct Traffic {
    stop: mpsc::Sender<()>,
    thread: JoinHandle<Vec<Result<String, String>>>,
}

impl Traffic {
    pub fn start(directory: &Path, port: u16, log_in: LogIn) -> Self {
        let (directory, (stop, stopped)) = (directory.to_owned(), mpsc::channel());
        let thread = thread::spawn(move || {
            let mut results = Vec::new();
            while stopped.recv_timeout(LOGIN_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let lock = fs::File::create(directory.join(format!("{port}.lock"))).unwrap();
                lock.lock_shared().unwrap();
                // ssh reads its key file twice, and fails if the file is replaced in between.
                let copy = format!("{port}.key");
                fs::copy(directory.join("key"), directory.join(&copy)).unwrap();
                results.push(log_in(&directory, port, &copy));
            }
            results
        });
        Self { stop, thread }
    }

    pub fn assert_no_failure(self) {
        drop(self.stop);
        let results = self.thread.join().unwrap();
        assert!(
            results.len() > 1
                && results.iter().all(|result| matches!(result.as_deref(), Ok("deploy\n" | "deploy_b\n"))),
            "{results:?}"
        );
    }
}
