//! Webhooks: a partner that only provides a URL receives every event in order, despite leader changes and other failing
//! receivers, and can verify the events with third-party libraries.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use harness::receiver::Request;
use harness::{
    Child, Cluster, Receiver, Setup, console, eventually, port, retry_expecting_success, surroundings,
};
use revolve_client::{Client, v1};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;

use harness::stage::WITHIN;

const GUIDE: &str = include_str!("../../../docs/guides/webhooks.md");
const EXAMPLE: &str = include_str!("../../../examples/webhook.yaml");
const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";
/// Verifies a webhook as a partner would in JavaScript.
const VERIFY_SCRIPT: &str = r#"
const { Webhook } = require("standardwebhooks");
const { secret, headers, body } = JSON.parse(require("fs").readFileSync(0, "utf8"));
new Webhook(secret).verify(body, headers);
"#;

#[tokio::test]
async fn a_partner_gets_all_events_in_order_despite_leader_and_receiver_failures() {
    let (partner, busy) = (Receiver::start("").await, Receiver::start("").await);
    busy.respond_with(503, "");
    // This listener accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut fixture = WebhookFixture::start(&partner.url()).await;
    fixture.register("busy", &busy.url()).await;
    fixture.register("silent", &format!("http://{}/", silent.local_addr().unwrap())).await;

    let first_hold_event = format!("event-{}", fixture.revision().await + 1);
    let first = fixture.hold_and_lift().await;
    for round in 0..12 {
        if round == 5 {
            let leader = fixture.cluster.leader().await;
            fixture.cluster.kill_node(leader);
        }
        fixture.hold_and_lift().await;
    }
    let last = fixture.revision().await;
    fixture.wait_for_event(&partner, last).await;
    assert_eq!(first_deliveries(&partner.requests()), (1..=last).collect::<Vec<u64>>());

    eventually("the reason to be shown", WITHIN, async || {
        let output = fixture.cluster.cli_with_retries(["revocation", "status", &first]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if text.contains("failed: HTTP 503") { Ok(()) } else { Err(text) }
    })
    .await;
    assert!(busy.requests().iter().all(|request| request.id() == first_hold_event));

    let before = partner.count();
    let after = (last - 2).to_string();
    fixture.run_until_success(&["consumer", "replay", "partner", "--after", &after]).await;
    eventually("the last two events to be redelivered", WITHIN, async || {
        let redelivered: Vec<String> =
            partner.requests()[before..].iter().map(|request| request.id().to_owned()).collect();
        let expected = [last - 1, last].map(|revision| format!("event-{revision}"));
        if redelivered == expected { Ok(()) } else { Err(redelivered) }
    })
    .await;
}

// The receivers need a worker thread, because the test blocks on CLI commands that call them.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn both_secrets_sign_during_a_rotation_and_partner_libraries_verify() {
    let (recorder, port) = (Receiver::start(r#"{"stage": "enforced"}"#).await, port::free());
    let fixture = WebhookFixture::start(&format!("http://127.0.0.1:{port}/hook")).await;
    fixture.register("recorder", &recorder.url()).await;
    let (old, new) = (fixture.secret("partner-hook.secret"), fixture.secret("new.secret"));

    // Run the guide's receiver with the old secret.
    let mut partner = fixture.spawn_guide_receiver(port, &old);
    fixture.hold_and_lift().await;
    eventually("both events", WITHIN, async || {
        let stdout = partner.stdout();
        if stdout.contains("hold-lifted") { Ok(()) } else { Err(partner.stderr()) }
    })
    .await;

    fixture.run_until_success(&["schedule", "trigger", "partner-hook"]).await;
    let file = fixture.path("new.secret").display().to_string();
    let confirm =
        ["rotation", "confirm", "rot-1", "--evidence", "sent to the partner", "--secret-file", &file];
    fixture.run_until_success(&confirm).await;
    eventually("two signatures", WITHIN, async || recorder.requests().iter().any(|it| it.signatures() == 2))
        .await;

    // Restart the receiver with the new secret.
    partner.kill();
    let seen = partner.stdout().lines().count();
    let partner = fixture.spawn_guide_receiver(port, &new);
    fixture.hold_and_lift().await;
    let last = fixture.revision().await;
    eventually("the partner to receive events with the new secret", WITHIN, async || {
        let stdout = partner.stdout();
        let has_last_event =
            stdout.lines().skip(seen).any(|line| line.contains(&format!("'revision': {last},")));
        if has_last_event { Ok(()) } else { Err(partner.stderr()) }
    })
    .await;

    fixture.wait_for_event(&recorder, last).await;
    let request = recorder.requests().pop().unwrap();
    assert_eq!(request.signatures(), 2);
    let other = BASE64_STANDARD.encode([9; 32]);
    assert_eq!([&old, &new, &other].map(|secret| verifies(&request, secret)), [true, true, false]);

    // `revolve listen` forwards the same requests to a developer's local server, whose responses acknowledge them.
    let program = Receiver::start("").await;
    let token = fixture.path("recorder.token");
    fs::write(&token, fixture.cluster.consumer_token("recorder").await.expose_secret()).unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    let after = (last - 2).to_string();
    let listen =
        ["listen", "--forward", &program.url(), "--secret-file", &file, "--after", &after, "-n", "2"];
    let output = fixture.cluster.cli_as(&token, listen);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(first_deliveries(&program.requests()), [last - 1, last]);
    assert!(verifies(&program.requests()[0], &new));
}

/// A cluster with the example's resources and a credential `orders` that the tests generate events for.
struct WebhookFixture {
    cluster: Cluster,
    client: Client,
    dir: TempDir,
}

impl WebhookFixture {
    async fn start(url: &str) -> Self {
        let [declared] = console::blocks(GUIDE, "declared")[..] else {
            panic!("expected exactly one `declared` block")
        };
        assert!(EXAMPLE.contains(declared), "the guide and the example must match");
        let setup = Setup { configuration: LOOPBACK.to_owned(), ..Setup::three_nodes() };
        let cluster = Cluster::start_with(setup).await;
        let dir = tempfile::tempdir().unwrap();
        let fixture = Self { client: cluster.admin(), cluster, dir };
        for (byte, name) in (1..).zip(["partner-hook.secret", "new.secret"]) {
            let path = fixture.path(name);
            fs::write(&path, BASE64_STANDARD.encode([byte; 32])).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        let file = fixture.path("webhook.yaml");
        fs::write(&file, EXAMPLE.replace("https://partner.example/revolve", url)).unwrap();
        fixture.run_until_success(&["apply", "-f", &file.display().to_string()]).await;
        let credential = v1::Credential {
            name: "orders".into(),
            identity: "partner-hook".into(),
            target: "partner".into(),
            strategy: "overlapping".into(),
            usernames: vec!["orders".into()],
            adopt_password: "something".into(),
            ..v1::Credential::default()
        };
        fixture.apply(credential.into()).await;
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn secret(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Retries a command until it succeeds, because the cluster may lack a leader or the required feature level.
    async fn run_until_success(&self, arguments: &[&str]) -> Output {
        eventually(arguments.join(" "), WITHIN, async || {
            let output = self.cluster.cli(arguments.iter().copied());
            if output.status.success() { Ok(output) } else { Err(String::from_utf8(output.stderr)) }
        })
        .await
    }

    async fn apply(&self, resource: v1::Resource) {
        let request = || v1::ApplyRequest { resources: vec![resource.clone()], ..Default::default() };
        retry_expecting_success("a resource to be declared", WITHIN, async || {
            self.client.apply(request()).await
        })
        .await;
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

    /// Creates and lifts a hold, and returns its id. This produces two events, or more if a response was lost.
    async fn hold_and_lift(&self) -> String {
        let version = v1::VersionRef { credential: "orders".into(), version: 1 };
        let subject = v1::revocation_subject::Subject::Version(version);
        let request = v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject: Some(subject) }),
            reason_code: "hold".into(),
            reason: "drill".into(),
            ..Default::default()
        };
        let create_hold = async || self.client.create_revocation(request.clone()).await;
        let id = retry_expecting_success("a hold", WITHIN, create_hold).await.id;
        let lift = || v1::LiftRevocationRequest { id: id.clone(), reason: "over".into() };
        let lifted = harness::retry_until_response("the hold to be lifted", WITHIN, async || {
            self.client.lift_revocation(lift()).await
        });
        if let Err(error) = lifted.await {
            assert_eq!(
                error.refused().unwrap().code,
                "already_lifted",
                "only a retry after a lost response may fail"
            );
        }
        id
    }

    async fn revision(&self) -> u64 {
        let status = async || self.client.get_status(v1::GetStatusRequest {}).await;
        retry_expecting_success("the status", WITHIN, status).await.revision
    }

    /// Waits until `receiver` was sent the event `revision`.
    async fn wait_for_event(&self, receiver: &Receiver, revision: u64) {
        let id = format!("event-{revision}");
        eventually(&id, WITHIN, async || {
            let ids: Vec<String> = receiver.requests().iter().map(|it| it.id().to_owned()).collect();
            if ids.contains(&id) { Ok(()) } else { Err(ids) }
        })
        .await;
    }

    /// Starts the receiver from the guide, as a partner would copy it.
    fn spawn_guide_receiver(&self, port: u16, secret: &str) -> Child {
        let [program] = console::blocks(GUIDE, "receiver")[..] else {
            panic!("expected exactly one `receiver` block")
        };
        let mut command = Command::new(surroundings::webhooks_python());
        command.args(["-c", &program.replace("8000", &port.to_string())]).env("SECRET", secret);
        Child::spawn("partner", self.dir.path(), command)
    }
}

/// Returns the revisions in order of first delivery, and asserts that redeliveries have the same body.
fn first_deliveries(requests: &[Request]) -> Vec<u64> {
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

/// Returns whether the JavaScript library accepts the request's signature.
fn verifies(request: &Request, secret: &str) -> bool {
    let mut command = Command::new("node");
    command.args(["-e", VERIFY_SCRIPT]).env("NODE_PATH", surroundings::node_modules());
    command.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut node = command.spawn().unwrap();
    let input = json!({ "secret": secret, "headers": request.headers, "body": request.body });
    node.stdin.take().unwrap().write_all(input.to_string().as_bytes()).unwrap();
    let result = node.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&result.stderr).into_owned();
    assert!(result.status.success() || stderr.contains("No matching signature found"), "{stderr}");
    result.status.success()
}
