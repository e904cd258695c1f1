//! The last metre: a new value reaches the files and the program that reads them, and is acknowledged only when it works there.

mod rollout;

use std::fs;
use std::os::unix::{fs::PermissionsExt as _, net::UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::v1;
use harness::canary::{Canary, search};
use harness::certificates::Authorities;
use harness::cluster::revolve;
use harness::{Child, eventually, granted};
use nix::sys::signal::Signal;
use secrecy::ExposeSecret as _;
use tempfile::TempDir;
use tls::AuthorityKind;

use harness::stage::demo::DemoStage;
use harness::stage::{CREDENTIAL, WITHIN, schedule, told};

const CONSUMER: &str = "orders";
const HOUR_MS: u64 = 3_600_000;
/// Reads its login from `db.env` at the start and at each SIGUSR1, logs in with it, and leaves the password's digest in `using`.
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
/// Succeeds when the application has logged in with what the file holds, unless it is held up.
const CHECK: &str = r#"#!/bin/bash
cd "$(dirname "$0")" && . ./db.env
if [ -e held-up ]; then echo "held up with $ORDERS_DB_PASSWORD"; exit 1; fi
[ "$(printf %s "$ORDERS_DB_PASSWORD" | sha256sum)" = "$(cat using)" ]
"#;

#[tokio::test]
async fn a_rotation_reaches_the_running_program_before_it_is_acknowledged() {
    let mut story = Story::start().await;
    let application = story.application();
    let mut agent = story.agent();
    story.rotate_to(1).await;
    story.uses_current().await;

    // Not acknowledged while the check fails, and the reason is told without the value.
    fs::write(story.path("held-up"), "").unwrap();
    let held_up = story.trigger().await;
    eventually("the failed check to be told", WITHIN, async || {
        let status = story.status();
        if status.contains("held up with …") { Ok(()) } else { Err(status) }
    })
    .await;
    let rotation = story.rotation(&held_up).await;
    assert_eq!((rotation.stage.as_str(), &rotation.waiting_for[..]), ("drain", &[CONSUMER.to_owned()][..]));
    fs::remove_file(story.path("held-up")).unwrap();
    story.settled(&held_up).await;
    story.uses_current().await;

    assert_eq!(story.reads().await, 2, "each version is asked for once");

    // The agent dies, a rotation begins without it, and the leader dies as well.
    agent.kill();
    let missed = story.trigger().await;
    story.seen(&missed, "waiting for the agent", |rotation| rotation.stage == "drain").await;
    let leader = story.stage.cluster.leader().await;
    story.stage.cluster.kill_node(leader);
    let mut agent = story.agent();
    story.settled(&missed).await;
    story.uses_current().await;

    // Started again, it finds everything in place and asks for nothing.
    let before = (fs::metadata(story.path("db.env")).unwrap().modified().unwrap(), story.reads().await);
    assert!(agent.stop(WITHIN).await.success());
    let agent = story.agent();
    eventually("the agent to be well", WITHIN, async || {
        let said = story.agent_status().output().unwrap();
        if said.status.success() { Ok(()) } else { Err(said) }
    })
    .await;
    let after = (fs::metadata(story.path("db.env")).unwrap().modified().unwrap(), story.reads().await);
    assert_eq!(after, before);

    // On hold, the value is gone from the disk, and the program knows; then it is back.
    let hold = story.revoke("hold").await;
    eventually("the file to be gone", WITHIN, async || !story.path("db.env").exists()).await;
    story.uses("nothing").await;
    eventually("the hold to be acknowledged", WITHIN, async || {
        let request = v1::GetRevocationRequest { id: hold.clone() };
        let answer = story.stage.client.get_revocation(request).await.map_err(|error| error.to_string())?;
        if answer.revocation.as_ref().is_some_and(|row| row.acked) {
            Ok(())
        } else {
            Err(format!("{answer:?}"))
        }
    })
    .await;
    let lift = v1::LiftRevocationRequest { id: hold, reason: "a false alarm".into() };
    story.stage.client.lift_revocation(lift).await.unwrap();
    story.uses_current().await;

    let password = story.secret().await.password;
    let canary = [Canary::new("the password", &password)];
    let mut places: Vec<_> =
        search(&canary, story.folder.path()).unwrap().into_iter().map(|found| found.place).collect();
    places.dedup();
    assert_eq!(places, [story.path("db.env").display().to_string()], "it is in its file alone");

    // Without the cluster everything stays, also when the agent starts again, and it says how old that is.
    for node in story.stage.cluster.running() {
        story.stage.cluster.kill_node(node);
    }
    drop(agent);
    let _agent = story.agent();
    let code = |arguments: &[&str]| story.agent_status().args(arguments).output().unwrap().status.code();
    eventually("all to be in use without the cluster", WITHIN, async || code(&[]) == Some(0)).await;
    eventually("the values to be old", WITHIN, async || code(&["--max-age", "1s"]) == Some(2)).await;
    assert!(fs::read_to_string(story.path("db.env")).unwrap().contains(&password));
    drop(application);
}

#[tokio::test]
async fn a_program_is_run_with_the_value_and_again_at_each_rotation() {
    let story = Story::start().await;
    let script = r#"
        exec 3<>"/dev/tcp/$ORDERS_DB_HOST/$ORDERS_DB_PORT"
        echo "LOGIN $ORDERS_DB_USERNAME $MINE" >&3
        read -r answer <&3
        echo "$answer $(printf %s "$MINE" | sha256sum)" >using
        trap 'exit 7' USR1
        while kill -0 $PPID; do sleep 1 & wait $!; done
    "#;
    let mut command = story.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    command.args(["--grace", "100ms", "--env", "MINE=password", "--", "bash", "-c", script]);
    let mut program = Child::spawn("exec", story.folder.path(), command);
    // It waits for the first value.
    story.rotate_to(1).await;
    for _ in 0..2 {
        let digest = story.digest().await;
        story.uses(&format!("OK {digest}")).await;
        let id = story.trigger().await;
        story.settled(&id).await;
    }
    let digest = story.digest().await;
    story.uses(&format!("OK {digest}")).await;
    program.signal(Signal::SIGUSR1);
    assert_eq!(program.wait(WITHIN).await.code(), Some(7), "it ends as its program does");
}

#[tokio::test]
async fn the_agent_is_ready_once_its_file_exists_before_any_check_and_also_without_the_cluster() {
    let mut story = Story::start_with(harness::Setup { nodes: 1, ..harness::Setup::default() }).await;
    story.rotate_to(1).await;
    let (socket_path, file) = (story.path("notify"), story.path("db.env"));
    let socket = UnixDatagram::bind(&socket_path).unwrap();
    socket.set_nonblocking(true).unwrap();
    let run_until_ready = async |story: &Story| {
        let mut command = story.revolve(["agent", "--config", "agent.yaml"]);
        command.env("NOTIFY_SOCKET", &socket_path);
        let mut agent = Child::spawn("agent", story.folder.path(), command);
        eventually("READY=1", WITHIN, async || {
            let mut message = [0; 256];
            socket.recv(&mut message).is_ok() && message.starts_with(b"READY=1")
        })
        .await;
        assert!(read(&file).contains("ORDERS_DB_PASSWORD="));
        assert!(agent.stop(WITHIN).await.success());
    };
    // No application runs, so the check never passes.
    run_until_ready(&story).await;
    // A reboot empties /run, and keeps the state.
    fs::remove_file(&file).unwrap();
    run_until_ready(&story).await;
    story.stage.cluster.kill_node(1);
    run_until_ready(&story).await;
}

#[tokio::test]
async fn a_template_with_an_unknown_field_ends_the_agent() {
    let story = Story::start_with(harness::Setup { nodes: 1, ..harness::Setup::default() }).await;
    story.rotate_to(1).await;
    let template = "format: template, template: '{{user}}'";
    story.write("agent.yaml", &read(&story.path("agent.yaml")).replace("format: env", template), 0o644);
    let mut agent = story.agent();
    assert_eq!(agent.wait(WITHIN).await.code(), Some(64));
    assert!(agent.stderr().contains("has no field `user`"), "{}", agent.tail());
}

#[tokio::test]
async fn the_agent_renews_its_certificate_in_the_last_third() {
    let story = Story::start_with(harness::Setup { mutual_tls: true, ..harness::Setup::default() }).await;
    let twenty_hours_ago =
        SystemTime::now().duration_since(UNIX_EPOCH).unwrap() - Duration::from_secs(20 * 3_600);
    let authorities = Authorities::of(story.stage.cluster.folder());
    let own = authorities.issue(AuthorityKind::Client, CONSUMER, move || twenty_hours_ago);
    story.write("orders.pem", &own.pem, 0o600);
    story.write("orders.key", &own.key_pem, 0o600);
    let _agent = story.agent();
    eventually("another certificate", WITHIN, async || read(&story.path("orders.pem")) != own.pem).await;
    story.rotate_to(1).await;
    eventually("the first value", WITHIN, async || story.path("db.env").exists()).await;
}

/// A demo service with one credential, its consumer, and a folder for the application.
struct Story {
    stage: DemoStage,
    folder: TempDir,
    /// Whether clients need a certificate.
    is_mutual: bool,
}

impl Story {
    async fn start() -> Self {
        Self::start_with(harness::Setup::default()).await
    }

    async fn start_with(setup: harness::Setup) -> Self {
        let is_mutual = setup.mutual_tls;
        let stage = DemoStage::start(setup).await;
        stage.declare(&[(CREDENTIAL.to_owned(), schedule(policy()).timing.unwrap())]).await;
        let resources = vec![schedule(policy()).into(), consumer().into()];
        stage.client.apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
        let folder = tempfile::tempdir().unwrap();
        let story = Self { stage, folder, is_mutual };
        let token = story.stage.cluster.consumer_token(CONSUMER).await;
        story.write("token", token.expose_secret(), 0o600);
        story.write("check", CHECK, 0o700);
        // As an editor on Windows saves it.
        let configuration = format!(
            "cluster: {{tokenFile: token}}\ninstance: orders-1\nstate: state\ncredentials:\n  - name: {CREDENTIAL}\n    \
             files: [{{path: db.env, format: env}}]\n    signal: {{pidFile: app.pid, signal: USR1}}\n    \
             check: [{}]\n    checkWithin: 3s\n",
            story.path("check").display()
        );
        story.write("agent.yaml", &configuration.replace('\n', "\r\n"), 0o644);
        story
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

    /// The command line as the user of the consumer's token.
    fn revolve<'a>(&self, arguments: impl IntoIterator<Item = &'a str>) -> Command {
        let cluster = &self.stage.cluster;
        let scheme = if self.is_mutual { "https" } else { "http" };
        let nodes = cluster.ids().into_iter().map(|id| format!("{scheme}://{}", cluster.client_address(id)));
        let mut command = revolve(arguments);
        if self.is_mutual {
            command.env("REVOLVE_CACERT", cluster.folder().join("ca.pem"));
            command.env("REVOLVE_CLIENT_CERT", self.path("orders.pem"));
            command.env("REVOLVE_CLIENT_KEY", self.path("orders.key"));
        }
        command.env("REVOLVE_ADDR", nodes.collect::<Vec<_>>().join(","));
        command.env("REVOLVE_TOKEN_FILE", self.path("token")).env("XDG_CONFIG_HOME", self.folder.path());
        command.current_dir(self.folder.path());
        command
    }

    async fn trigger(&self) -> String {
        let request = || v1::TriggerScheduleRequest { name: CREDENTIAL.into() };
        let trigger = async || self.stage.client.trigger_schedule(request()).await;
        granted("a rotation to be started", WITHIN, trigger).await.rotation
    }

    async fn rotation(&self, id: &str) -> v1::Rotation {
        let request = || v1::GetRotationRequest { id: id.into() };
        let answer =
            granted("the rotation", WITHIN, async || self.stage.client.get_rotation(request()).await);
        answer.await.rotation.unwrap()
    }

    async fn seen(&self, id: &str, what: &str, awaited: impl Fn(&v1::Rotation) -> bool) {
        eventually(format!("{id} to be seen: {what}"), WITHIN, async || {
            let rotation = self.rotation(id).await;
            if awaited(&rotation) { Ok(()) } else { Err(told(&rotation)) }
        })
        .await;
    }

    async fn settled(&self, id: &str) {
        self.seen(id, "settled", |rotation| rotation.stage == "settled").await;
    }

    async fn rotate_to(&self, version: u32) {
        let id = self.trigger().await;
        self.settled(&id).await;
        assert_eq!(self.secret().await.version, version);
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

    /// The current value, as an admin reads it.
    async fn secret(&self) -> v1::GetSecretResponse {
        let request = || v1::GetSecretRequest { credential: CREDENTIAL.into() };
        granted("the secret", WITHIN, async || self.stage.client.get_secret(request()).await).await
    }

    /// What `sha256sum` says of the current password.
    async fn digest(&self) -> String {
        let password = self.secret().await.password;
        let path = self.path("expected");
        fs::write(&path, password).unwrap();
        let said = Command::new("sha256sum").stdin(fs::File::open(&path).unwrap()).output().unwrap();
        fs::remove_file(path).unwrap();
        String::from_utf8(said.stdout).unwrap().trim().to_owned()
    }

    async fn uses_current(&self) {
        let digest = self.digest().await;
        self.uses(&digest).await;
    }

    /// Waits until the application has logged in so.
    async fn uses(&self, expected: &str) {
        eventually(format!("the application to use {expected}"), WITHIN, async || {
            let using = read(&self.path("using"));
            if using.trim() == expected { Ok(()) } else { Err(using) }
        })
        .await;
    }

    /// How often the consumer has read a value.
    async fn reads(&self) -> usize {
        let client = &self.stage.client;
        let records = granted("the audit log", WITHIN, async || {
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
        records.await.iter().filter(own).count()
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

/// Both versions work for an hour, unless the consumer has moved.
fn policy() -> v1::RotationPolicy {
    v1::RotationPolicy { overlap_max_ms: HOUR_MS, ..v1::RotationPolicy::default() }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}
