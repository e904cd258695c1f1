//! A new value reaches the files and the application that reads them, and is acknowledged only once it works there.

mod disturbances;
mod reload;
mod rollout;
mod shutdown;

use std::fs;
use std::os::unix::{fs::PermissionsExt as _, net::UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::canary::{Canary, search};
use harness::certificates::Authorities;
use harness::cluster::revolve;
use harness::{Child, eventually, retry_expecting_success};
use nix::sys::signal::Signal;
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use tempfile::TempDir;
use tls::AuthorityKind;

use harness::stage::demo::DemoStage;
use harness::stage::{CREDENTIAL, WITHIN, describe_rotation, schedule};

const CONSUMER: &str = "orders";
const HOUR_MS: u64 = 3_600_000;
/// Reads `db.env` at startup and on each SIGUSR1, logs in, and writes the password's digest to `using`.
const APPLICATION: &str = r#"
log_in() {
    unset ORDERS_DB_PASSWORD
    . ./db.env 2>/dev/null
    if [ -z "$ORDERS_DB_PASSWORD" ]; then echo nothing >using; return; fi
    exec 3<>"/dev/tcp/$ORDERS_DB_HOST/$ORDERS_DB_PORT"
    echo "LOGIN $ORDERS_DB_USERNAME $ORDERS_DB_PASSWORD" >&3
    read -r answer <&3
    if [ "$answer" = OK ]; then printf %s "$ORDERS_DB_PASSWORD" | sha256sum >using; fi
}
trap log_in USR1
echo $$ >app.pid
log_in
while :; do sleep 1 & wait $!; done
"#;
/// Succeeds once the application has logged in with the password in the file, unless the file `held-up` exists.
const CHECK: &str = r#"#!/bin/bash
cd "$(dirname "$0")" && . ./db.env
if [ -e held-up ]; then echo "held up with $ORDERS_DB_PASSWORD"; exit 1; fi
[ "$(printf %s "$ORDERS_DB_PASSWORD" | sha256sum)" = "$(cat using)" ]
"#;

#[tokio::test]
async fn a_rotation_during_a_hold_waits_for_the_lift_and_for_the_check() {
    let env = AgentEnv::start().await;
    let _application = env.application();
    let _agent = env.agent();
    env.rotate_to(1).await;
    env.wait_for_current_login().await;
    let hold = env.revoke("hold").await;
    env.wait_for_login("nothing").await;

    let id = env.trigger().await;
    let advice = format!("revolve revocation lift {hold}");
    env.wait_for_rotation(&id, "waiting for the hold", |rotation| rotation.by_hand.contains(&advice)).await;

    fs::write(env.path("held-up"), "").unwrap();
    let lift = v1::LiftRevocationRequest { id: hold, reason: "a false alarm".into() };
    env.stage.client.lift_revocation(lift).await.unwrap();
    eventually("the check to fail", WITHIN, async || env.status().contains("held up with …")).await;
    assert_eq!(env.rotation(&id).await.waiting_for, [CONSUMER]);
    eventually("the list to name the failed check", WITHIN, async || {
        let notes = String::from_utf8(env.stage.cluster.cli(["rotation", "list"]).stderr).unwrap();
        if notes.contains("has failed on the new version") { Ok(()) } else { Err(notes) }
    })
    .await;

    fs::remove_file(env.path("held-up")).unwrap();
    env.wait_until_settled(&id).await;
    env.wait_for_current_login().await;
}

#[tokio::test]
async fn a_rotation_reaches_the_running_program_before_it_is_acknowledged() {
    let mut env = AgentEnv::start_with(harness::Setup::three_nodes()).await;
    let application = env.application();
    let mut agent = env.agent();
    env.rotate_to(1).await;
    env.wait_for_current_login().await;

    // The version is not acknowledged while the check fails, and the reason is reported without the value.
    fs::write(env.path("held-up"), "").unwrap();
    let held_up = env.trigger().await;
    eventually("the failed check to be reported", WITHIN, async || {
        let status = env.status();
        if status.contains("held up with …") { Ok(()) } else { Err(status) }
    })
    .await;
    let rotation = env.rotation(&held_up).await;
    assert_eq!((rotation.stage.as_str(), &rotation.waiting_for[..]), ("drain", &[CONSUMER.to_owned()][..]));
    fs::remove_file(env.path("held-up")).unwrap();
    env.wait_until_settled(&held_up).await;
    env.wait_for_current_login().await;

    assert_eq!(env.secret_reads().await, 2, "each version must be read once");

    // The agent dies, a rotation starts without it, and the leader dies as well.
    agent.kill();
    let missed = env.trigger().await;
    env.wait_for_rotation(&missed, "waiting for the agent", |rotation| rotation.stage == "drain").await;
    let leader = env.stage.cluster.leader().await;
    env.stage.cluster.kill_node(leader);
    let mut agent = env.agent();
    env.wait_until_settled(&missed).await;
    env.wait_for_current_login().await;

    // After a restart, the agent finds everything in place and reads no secret.
    let before = (fs::metadata(env.path("db.env")).unwrap().modified().unwrap(), env.secret_reads().await);
    assert!(agent.stop(WITHIN).await.success());
    let agent = env.agent();
    env.wait_until_healthy().await;
    let after = (fs::metadata(env.path("db.env")).unwrap().modified().unwrap(), env.secret_reads().await);
    assert_eq!(after, before);

    // A hold removes the value from the disk and notifies the application. Lifting the hold restores the value.
    let hold = env.revoke("hold").await;
    eventually("the file to be gone", WITHIN, async || !env.path("db.env").exists()).await;
    env.wait_for_login("nothing").await;
    eventually("the hold to be acknowledged", WITHIN, async || {
        let request = v1::GetRevocationRequest { id: hold.clone() };
        let response = env.stage.client.get_revocation(request).await.map_err(|error| error.to_string())?;
        if response.revocation.as_ref().is_some_and(|row| row.acked) {
            Ok(())
        } else {
            Err(format!("{response:?}"))
        }
    })
    .await;
    let lift = v1::LiftRevocationRequest { id: hold, reason: "a false alarm".into() };
    env.stage.client.lift_revocation(lift).await.unwrap();
    env.wait_for_current_login().await;
    // The application logs in before the agent has recorded that its check passed.
    env.wait_until_healthy().await;

    let password = env.secret().await.password;
    let canary = [Canary::new("the password", &password)];
    let mut places: Vec<_> =
        search(&canary, env.folder.path()).unwrap().into_iter().map(|found| found.place).collect();
    places.dedup();
    assert_eq!(places, [env.path("db.env").display().to_string()], "the password must be only in its file");

    // Without the cluster the files stay, even across an agent restart, and the agent reports their age.
    for node in env.stage.cluster.running() {
        env.stage.cluster.kill_node(node);
    }
    drop(agent);
    let _agent = env.agent();
    let code = |arguments: &[&str]| env.agent_status().args(arguments).output().unwrap().status.code();
    eventually("the agent to be healthy without the cluster", WITHIN, async || code(&[]) == Some(0)).await;
    eventually("the values to be stale", WITHIN, async || code(&["--max-age", "1s"]) == Some(2)).await;
    assert!(fs::read_to_string(env.path("db.env")).unwrap().contains(&password));
    drop(application);
}

#[tokio::test]
async fn exec_restarts_its_command_with_the_new_value_at_each_rotation() {
    let env = AgentEnv::start().await;
    let script = r#"
        trap 'exit 7' USR1
        exec 3<>"/dev/tcp/$ORDERS_DB_HOST/$ORDERS_DB_PORT"
        echo "LOGIN $ORDERS_DB_USERNAME $MINE" >&3
        read -r answer <&3
        echo "$answer $(printf %s "$MINE" | sha256sum)" >using
        while kill -0 $PPID; do sleep 1 & wait $!; done
    "#;
    let mut command = env.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    command.args(["--grace", "100ms", "--env", "MINE=password", "--", "bash", "-c", script]);
    let mut program = Child::spawn("exec", env.folder.path(), command);
    // `revolve exec` waits for the first value.
    env.rotate_to(1).await;
    for _ in 0..2 {
        let digest = env.digest().await;
        env.wait_for_login(&format!("OK {digest}")).await;
        let id = env.trigger().await;
        env.wait_until_settled(&id).await;
    }
    let digest = env.digest().await;
    env.wait_for_login(&format!("OK {digest}")).await;
    program.signal(Signal::SIGUSR1);
    assert_eq!(program.wait(WITHIN).await.code(), Some(7), "exec must exit with its command's code");
}

#[tokio::test]
async fn the_agent_is_ready_once_its_file_exists_even_without_the_cluster() {
    let mut env = AgentEnv::start().await;
    env.rotate_to(1).await;
    let (socket_path, file) = (env.path("notify"), env.path("db.env"));
    let socket = UnixDatagram::bind(&socket_path).unwrap();
    socket.set_nonblocking(true).unwrap();
    let run_until_ready = async |env: &AgentEnv| {
        let mut command = env.revolve(["agent", "--config", "agent.yaml"]);
        command.env("NOTIFY_SOCKET", &socket_path);
        let mut agent = Child::spawn("agent", env.folder.path(), command);
        eventually("READY=1", WITHIN, async || {
            let mut message = [0; 256];
            socket.recv(&mut message).is_ok() && message.starts_with(b"READY=1")
        })
        .await;
        assert!(read(&file).contains("ORDERS_DB_PASSWORD="));
        assert!(agent.stop(WITHIN).await.success());
    };
    // No application runs, so the check never passes.
    run_until_ready(&env).await;
    // A reboot empties /run but keeps the state.
    fs::remove_file(&file).unwrap();
    run_until_ready(&env).await;
    env.stage.cluster.kill_node(1);
    run_until_ready(&env).await;
}

#[tokio::test]
async fn the_agent_exits_on_a_template_with_an_unknown_field() {
    let env = AgentEnv::start().await;
    env.rotate_to(1).await;
    let template = "format: template, template: '{{user}}'";
    env.write("agent.yaml", &read(&env.path("agent.yaml")).replace("format: env", template), 0o644);
    let mut agent = env.agent();
    assert_eq!(agent.wait(WITHIN).await.code(), Some(64));
    assert!(agent.stderr().contains("has no field `user`"), "{}", agent.tail());
}

#[tokio::test]
async fn the_agent_renews_its_certificate_before_it_expires() {
    let env = AgentEnv::start_with(harness::Setup { mutual_tls: true, ..harness::Setup::default() }).await;
    let twenty_hours_ago =
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap() - Duration::from_secs(20 * 3_600);
    let authorities = Authorities::of(env.stage.cluster.folder());
    let own = authorities.issue(AuthorityKind::Client, CONSUMER, move || twenty_hours_ago);
    env.write("orders.pem", &own.pem, 0o600);
    env.write("orders.key", &own.key_pem, 0o600);
    let _agent = env.agent();
    eventually("a renewed certificate", WITHIN, async || read(&env.path("orders.pem")) != own.pem).await;
    env.rotate_to(1).await;
    eventually("the first value", WITHIN, async || env.path("db.env").exists()).await;
}

/// A demo service with one credential, its consumer, and a directory for the application.
struct AgentEnv {
    stage: DemoStage,
    folder: TempDir,
    /// Whether clients need a certificate.
    uses_mutual_tls: bool,
}

impl AgentEnv {
    async fn start() -> Self {
        Self::start_with(harness::Setup::default()).await
    }

    async fn start_with(setup: harness::Setup) -> Self {
        let uses_mutual_tls = setup.mutual_tls;
        let stage = DemoStage::start(setup).await;
        stage.declare(&[(CREDENTIAL.to_owned(), schedule(policy()).timing.unwrap())]).await;
        let resources = vec![schedule(policy()).into(), consumer().into()];
        stage.client.apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
        let folder = tempfile::tempdir().unwrap();
        let env = Self { stage, folder, uses_mutual_tls };
        let token = env.stage.cluster.consumer_token(CONSUMER).await;
        env.write("token", token.expose_secret(), 0o600);
        env.write("check", CHECK, 0o700);
        // With CRLF line endings, as an editor on Windows would save it.
        let configuration = format!(
            "cluster: {{tokenFile: token}}\ninstance: orders-1\nstate: state\ncredentials:\n  - name: {CREDENTIAL}\n    \
             files: [{{path: db.env, format: env}}]\n    signal: {{pidFile: app.pid, signal: USR1}}\n    \
             check: [{}]\n    checkWithin: 3s\n",
            env.path("check").display()
        );
        env.write("agent.yaml", &configuration.replace('\n', "\r\n"), 0o644);
        env
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, text: &str, mode: u32) {
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    fn application(&self) -> Child {
        let mut command = Command::new("bash");
        command.args(["-c", APPLICATION]).current_dir(self.folder.path());
        Child::spawn("application", self.folder.path(), command)
    }

    fn agent(&self) -> Child {
        let mut command = self.revolve(["agent", "--config"]);
        command.arg(self.path("agent.yaml"));
        Child::spawn("agent", self.folder.path(), command)
    }

    fn agent_status(&self) -> Command {
        let mut command = self.revolve(["agent", "status", "--config"]);
        command.arg(self.path("agent.yaml"));
        command
    }

    fn status(&self) -> String {
        String::from_utf8(self.agent_status().output().unwrap().stdout).unwrap()
    }

    /// Returns a CLI command that uses the consumer's token.
    fn revolve<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Command {
        let cluster = &self.stage.cluster;
        let scheme = if self.uses_mutual_tls { "https" } else { "http" };
        let nodes = cluster.ids().into_iter().map(|id| format!("{scheme}://{}", cluster.client_address(id)));
        let mut command = revolve(arguments);
        if self.uses_mutual_tls {
            command.env("REVOLVE_CACERT", cluster.folder().join("ca.pem"));
            command.env("REVOLVE_CLIENT_CERT", self.path("orders.pem"));
            command.env("REVOLVE_CLIENT_KEY", self.path("orders.key"));
        }
        command.env("REVOLVE_ADDR", nodes.collect::<Vec<_>>().join(","));
        command.env("REVOLVE_TOKEN_FILE", self.path("token")).env("XDG_CONFIG_HOME", self.folder.path());
        // An agent in a pod leaves when it is stopped, and the tests themselves may run in one.
        command.env_remove("KUBERNETES_SERVICE_HOST").current_dir(self.folder.path());
        command
    }

    async fn trigger(&self) -> String {
        let request = || v1::TriggerScheduleRequest { name: CREDENTIAL.into() };
        let trigger = async || self.stage.client.trigger_schedule(request()).await;
        retry_expecting_success("a rotation to be started", WITHIN, trigger).await.rotation
    }

    async fn rotation(&self, id: &str) -> v1::Rotation {
        let request = || v1::GetRotationRequest { id: id.into() };
        let response = retry_expecting_success("the rotation", WITHIN, async || {
            self.stage.client.get_rotation(request()).await
        });
        response.await.rotation.unwrap()
    }

    async fn wait_for_rotation(&self, id: &str, what: &str, condition: impl Fn(&v1::Rotation) -> bool) {
        eventually(format!("{id} to be {what}"), WITHIN, async || {
            let rotation = self.rotation(id).await;
            if condition(&rotation) { Ok(()) } else { Err(describe_rotation(&rotation)) }
        })
        .await;
    }

    async fn wait_until_settled(&self, id: &str) {
        self.wait_for_rotation(id, "settled", |rotation| rotation.stage == "settled").await;
    }

    async fn rotate_to(&self, version: u32) {
        let id = self.trigger().await;
        self.wait_until_settled(&id).await;
        assert_eq!(self.rotation(&id).await.to_version, version);
    }

    async fn revoke(&self, code: &str) -> String {
        let subject = v1::revocation_subject::Subject::Credential(CREDENTIAL.into());
        let request = v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject: Some(subject) }),
            reason_code: code.into(),
            reason: "a drill".into(),
            ack_within_ms: 0,
        };
        self.stage.client.create_revocation(request).await.unwrap().id
    }

    /// Reads the current value as an admin.
    async fn secret(&self) -> v1::GetSecretResponse {
        let request = || v1::GetSecretRequest { credential: CREDENTIAL.into() };
        retry_expecting_success("the secret", WITHIN, async || self.stage.client.get_secret(request()).await)
            .await
    }

    /// Returns the output of `sha256sum` for the current password.
    async fn digest(&self) -> String {
        let password = self.secret().await.password;
        let path = self.path("expected");
        fs::write(&path, password).unwrap();
        let output = Command::new("sha256sum").stdin(fs::File::open(&path).unwrap()).output().unwrap();
        fs::remove_file(path).unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    async fn wait_until_healthy(&self) {
        eventually("the agent to be healthy", WITHIN, async || {
            let output = self.agent_status().output().unwrap();
            if output.status.success() { Ok(()) } else { Err(output) }
        })
        .await;
    }

    async fn wait_for_current_login(&self) {
        let digest = self.digest().await;
        self.wait_for_login(&digest).await;
    }

    /// Waits until the application writes `expected` to the file `using`.
    async fn wait_for_login(&self, expected: &str) {
        eventually(format!("the application to use {expected}"), WITHIN, async || {
            let using = read(&self.path("using"));
            if using.trim() == expected { Ok(()) } else { Err(using) }
        })
        .await;
    }

    /// Returns how often the consumer has read a value.
    async fn secret_reads(&self) -> usize {
        let client = &self.stage.client;
        let records = retry_expecting_success("the audit log", WITHIN, async || {
            let mut stream = client.watch_audit(v1::WatchAuditRequest::default()).await?;
            let mut records = Vec::new();
            while let Ok(Some(message)) = stream.message().await {
                records.extend(message.record);
            }
            Ok(records)
        });
        let own = |record: &&v1::AuditRecord| {
            record.action == "secret.read" && record.refused.is_empty() && record.actor.contains(CONSUMER)
        };
        let (cluster, mut count) = (&self.stage.cluster, records.await.iter().filter(own).count());
        // Repeated reads reach the audit log only later. This counts those of all callers, so the admin reads each version once.
        for id in cluster.running() {
            let token = cluster.admin_token();
            let (_, metrics) = harness::http::get(cluster, id, "/metrics", Some(token.expose_secret())).await;
            let pending = metrics.lines().find_map(|line| line.strip_prefix("revolve_secret_reads_pending "));
            count += pending.unwrap().trim_end_matches(".0").parse::<usize>().unwrap();
        }
        count
    }
}

fn consumer() -> v1::Consumer {
    let subscription =
        v1::Subscription { credentials: vec![CREDENTIAL.into()], ..v1::Subscription::default() };
    v1::Consumer {
        name: CONSUMER.into(),
        owner: "team-orders".into(),
        subscription: Some(subscription),
        required: true,
        instances: 1,
        ..v1::Consumer::default()
    }
}

/// Both versions work for an hour, or until the consumer has switched.
fn policy() -> v1::RotationPolicy {
    v1::RotationPolicy { overlap_max_ms: HOUR_MS, ..v1::RotationPolicy::default() }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
