//! Webhooks: a partner with nothing but a URL is told everything in order, whoever leads and whoever else is away, and verifies it with
//! the libraries that it has.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use client::{Client, v1};
use harness::receiver::Request;
use harness::{Child, Cluster, Receiver, Setup, console, eventually, granted, port, surroundings};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

use harness::stage::WITHIN;

const GUIDE: &str = include_str!("../../../docs/guides/webhooks.md");
const EXAMPLE: &str = include_str!("../../../examples/webhook.yaml");
const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";
/// What partners in JavaScript do.
const VERIFY: &str = r#"
const { Webhook } = require("standardwebhooks");
const { secret, headers, body } = JSON.parse(require("fs").readFileSync(0, "utf8"));
new Webhook(secret).verify(body, headers);
"#;

#[tokio::test]
async fn a_partner_is_told_everything_in_order_while_the_leader_dies_and_others_are_away() {
    let (partner, busy) = (Receiver::start("").await, Receiver::start("").await);
    busy.answer_with(503, "");
    // It takes connections, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut story = Story::start(&partner.url()).await;
    story.register("busy", &busy.url()).await;
    story.register("silent", &format!("http://{}/", silent.local_addr().unwrap())).await;

    let first = story.hold_and_lift().await;
    for round in 0..12 {
        if round == 5 {
            let leader = story.cluster.leader().await;
            story.cluster.kill_node(leader);
        }
        story.hold_and_lift().await;
    }
    let last = story.revision().await;
    story.told(&partner, last).await;
    assert_eq!(told_first(&partner.requests()), (1..=last).collect::<Vec<u64>>());

    eventually("the reason to be shown", WITHIN, async || {
        let output = story.cluster.cli(["revocation", "status", &first]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.contains("failed: HTTP 503") { Ok(()) } else { Err(text) }
    })
    .await;
    assert!(busy.requests().iter().all(|request| request.id() == "event-1"));

    let before = partner.count();
    let after = (last - 2).to_string();
    story.succeeds(&["consumer", "replay", "partner", "--after", &after]).await;
    eventually("the last two again", WITHIN, async || {
        let again: Vec<String> =
            partner.requests()[before..].iter().map(|request| request.id().to_owned()).collect();
        let wanted = [last - 1, last].map(|revision| format!("event-{revision}"));
        if again == wanted { Ok(()) } else { Err(again) }
    })
    .await;
}

// Commands are waited for while receivers answer them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn both_secrets_sign_during_a_change_and_the_libraries_of_partners_verify() {
    let (recorder, port) = (Receiver::start(r#"{"stage": "enforced"}"#).await, port::free());
    let story = Story::start(&format!("http://127.0.0.1:{port}/hook")).await;
    story.register("recorder", &recorder.url()).await;
    let (old, new) = (story.secret("partner-hook.secret"), story.secret("new.secret"));

    // The receiver of the guide, with the old secret.
    let mut partner = story.receiver_of_the_guide(port, &old);
    story.hold_and_lift().await;
    eventually("both events", WITHIN, async || {
        let said = partner.stdout();
        if said.contains("hold-lifted") { Ok(()) } else { Err(partner.stderr()) }
    })
    .await;

    story.succeeds(&["schedule", "trigger", "partner-hook"]).await;
    let file = story.path("new.secret").display().to_string();
    let confirm =
        ["rotation", "confirm", "rot-1", "--evidence", "sent to the partner", "--secret-file", &file];
    story.succeeds(&confirm).await;
    eventually("two signatures", WITHIN, async || recorder.requests().iter().any(|it| it.signatures() == 2))
        .await;

    // The same receiver with the new one.
    partner.kill();
    let seen = partner.stdout().lines().count();
    let partner = story.receiver_of_the_guide(port, &new);
    story.hold_and_lift().await;
    let last = story.revision().await;
    eventually("the partner to go on with the new secret", WITHIN, async || {
        let said = partner.stdout();
        let is_there = said.lines().skip(seen).any(|line| line.contains(&format!("'revision': {last},")));
        if is_there { Ok(()) } else { Err(partner.stderr()) }
    })
    .await;

    story.told(&recorder, last).await;
    let request = recorder.requests().pop().unwrap();
    assert_eq!(request.signatures(), 2);
    let other = BASE64_STANDARD.encode([9; 32]);
    assert_eq!([&old, &new, &other].map(|secret| verifies(&request, secret)), [true, true, false]);

    // The same requests on a developer's machine, acknowledged by its answers.
    let program = Receiver::start("").await;
    let token = story.path("recorder.token");
    fs::write(&token, story.cluster.consumer_token("recorder").await.expose_secret()).unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    let after = (last - 2).to_string();
    let listen =
        ["listen", "--forward", &program.url(), "--secret-file", &file, "--after", &after, "-n", "2"];
    let output = story.cluster.cli_as(&token, listen);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(told_first(&program.requests()), [last - 1, last]);
    assert!(verifies(&program.requests()[0], &new));
}

/// A cluster with what the example declares, and a credential `orders` of which there is news.
struct Story {
    cluster: Cluster,
    client: Client,
    folder: TempDir,
}

impl Story {
    async fn start(url: &str) -> Self {
        let [declared] = console::blocks(GUIDE, "declared")[..] else { panic!("one block is declared") };
        assert!(EXAMPLE.contains(declared), "the guide and the example say the same");
        let setup = Setup { configuration: LOOPBACK.to_owned(), ..Setup::default() };
        let cluster = Cluster::start_with(setup).await;
        let folder = tempfile::tempdir().unwrap();
        let story = Self { client: cluster.admin(), cluster, folder };
        for (byte, name) in (1..).zip(["partner-hook.secret", "new.secret"]) {
            let path = story.path(name);
            fs::write(&path, BASE64_STANDARD.encode([byte; 32])).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        let file = story.path("webhook.yaml");
        fs::write(&file, EXAMPLE.replace("https://partner.example/revolve", url)).unwrap();
        story.succeeds(&["apply", "-f", &file.display().to_string()]).await;
        let credential = v1::Credential {
            name: "orders".into(),
            identity: "partner-hook".into(),
            target: "partner".into(),
            strategy: "overlapping".into(),
            usernames: vec!["orders".into()],
            adopt_password: "something".into(),
            ..v1::Credential::default()
        };
        story.apply(credential.into()).await;
        story
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn secret(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Types a command until it succeeds: the cluster may have no leader, or not yet its feature level.
    async fn succeeds(&self, arguments: &[&str]) -> Output {
        eventually(arguments.join(" "), WITHIN, async || {
            let output = self.cluster.cli(arguments.iter().copied());
            if output.status.success() { Ok(output) } else { Err(String::from_utf8(output.stderr)) }
        })
        .await
    }

    async fn apply(&self, resource: v1::Resource) {
        let request = || v1::ApplyRequest { resources: vec![resource.clone()], ..Default::default() };
        granted("a resource to be declared", WITHIN, async || self.client.apply(request()).await).await;
    }

    async fn register(&self, name: &str, url: &str) {
        let consumer = v1::Consumer {
            name: name.into(),
            owner: "team-partners".into(),
            subscription: Some(v1::Subscription { all: true, ..Default::default() }),
            webhook: Some(v1::Webhook { url: url.into(), sign_with: "partner-hook".into() }),
            ..v1::Consumer::default()
        };
        self.apply(consumer.into()).await;
    }

    /// Two events, or more when an answer was lost. Returns the revocation.
    async fn hold_and_lift(&self) -> String {
        let version = v1::VersionRef { credential: "orders".into(), version: 1 };
        let subject = v1::revocation_subject::Subject::Version(version);
        let request = v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject: Some(subject) }),
            reason_code: "hold".into(),
            reason: "drill".into(),
            ..Default::default()
        };
        let held = async || self.client.create_revocation(request.clone()).await;
        let id = granted("a hold", WITHIN, held).await.id;
        let lift = || v1::LiftRevocationRequest { id: id.clone(), reason: "over".into() };
        let lifted = harness::answered("its end", WITHIN, async || self.client.lift_revocation(lift()).await);
        if let Err(error) = lifted.await {
            assert_eq!(error.refused().unwrap().code, "already_lifted", "the answer was lost");
        }
        id
    }

    async fn revision(&self) -> u64 {
        let status = async || self.client.get_status(v1::GetStatusRequest {}).await;
        granted("the status", WITHIN, status).await.revision
    }

    /// Waits until `receiver` was sent the event `revision`.
    async fn told(&self, receiver: &Receiver, revision: u64) {
        let id = format!("event-{revision}");
        eventually(&id, WITHIN, async || {
            let ids: Vec<String> = receiver.requests().iter().map(|it| it.id().to_owned()).collect();
            if ids.contains(&id) { Ok(()) } else { Err(ids) }
        })
        .await;
    }

    /// What a partner has copied from the guide.
    fn receiver_of_the_guide(&self, port: u16, secret: &str) -> Child {
        let [program] = console::blocks(GUIDE, "receiver")[..] else { panic!("one block is a receiver") };
        let mut command = Command::new(surroundings::webhooks_python());
        command.args(["-c", &program.replace("8000", &port.to_string())]).env("SECRET", secret);
        Child::spawn("partner", self.folder.path(), command)
    }
}

/// The revisions in the order in which they first came. What came again was the same.
fn told_first(requests: &[Request]) -> Vec<u64> {
    let mut bodies = BTreeMap::new();
    let mut order = Vec::new();
    for request in requests {
        let first = bodies.entry(request.id()).or_insert(&request.body);
        assert_eq!(*first, &request.body, "{} differs", request.id());
        let body: Value = serde_json::from_str(&request.body).unwrap();
        let revision = body["data"]["revision"].as_u64().unwrap();
        if !order.contains(&revision) {
            order.push(revision);
        }
    }
    order
}

/// Whether the library for JavaScript takes the request for genuine.
fn verifies(request: &Request, secret: &str) -> bool {
    let mut command = Command::new("node");
    command.args(["-e", VERIFY]).env("NODE_PATH", surroundings::node_modules());
    command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut node = command.spawn().unwrap();
    let input = json!({ "secret": secret, "headers": request.headers, "body": request.body });
    node.stdin.take().unwrap().write_all(input.to_string().as_bytes()).unwrap();
    let ended = node.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert!(ended.status.success() || said.contains("No matching signature found"), "{said}");
    ended.status.success()
}
