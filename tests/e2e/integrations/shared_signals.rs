//! Shared signals: a partner's receiver creates its own stream, verifies events with third-party libraries, and loses none when
//! the leader is killed.

mod two_clusters;

use std::{fs, os::unix::fs::symlink, process::Command};

use harness::{
    Child, Cluster, Receiver, Setup, console, eventually, http, port, retry_expecting_success, surroundings,
};
use revolve_client::{Client, v1};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};
use tempfile::TempDir;

use harness::stage::{WITHIN, identity};

const GUIDE: &str = include_str!("../../../docs/guides/shared-signals.md");
const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";
const STREAMS: &str = "/v1/signals/streams";
const CREDENTIAL: &str = "orders";
/// The number of holds that are created and lifted. Each produces two events.
const HOLDS: usize = 6;

/// A push receiver in JavaScript, which prints every event that it has verified.
const PUSH_RECEIVER: &str = r#"
import { createServer } from "node:http";
import { createRemoteJWKSet, jwtVerify } from "jose";
const { ISSUER, KEYS, PORT } = process.env;
const keys = createRemoteJWKSet(new URL(KEYS));
createServer(async (request, response) => {
  const parts = [];
  for await (const part of request) parts.push(part);
  const refuse = (err, description) => {
    console.error(err, description);
    response.writeHead(400, { "content-type": "application/json", "content-language": "en" });
    response.end(JSON.stringify({ err, description }));
  };
  if (request.headers.authorization !== "Bearer of-the-partner") return refuse("authentication_failed", "who is that?");
  if (request.headers["content-type"] !== "application/secevent+jwt") return refuse("invalid_request", "no token");
  try {
    const how = { issuer: ISSUER, audience: "pushed", typ: "secevent+jwt", algorithms: ["RS256"] };
    const { payload } = await jwtVerify(Buffer.concat(parts).toString(), keys, how);
    console.log(JSON.stringify(payload));
    response.writeHead(202).end();
  } catch (error) {
    refuse("invalid_request", error.message);
  }
}).listen(Number(PORT), "127.0.0.1");
"#;

/// Reads a status list as the IETF draft specifies, with one library for the signature and another for the list.
const STATUS_IN_JAVASCRIPT: &str = r#"
import { createRemoteJWKSet, jwtVerify } from "jose";
import { getListFromStatusListJWT } from "@sd-jwt/jwt-status-list";
const { KEYS, LIST, TOKEN } = process.env;
const response = await fetch(LIST, { headers: { authorization: `Bearer ${TOKEN}`, accept: "application/statuslist+jwt" } });
const token = await response.text();
const { payload } = await jwtVerify(token, createRemoteJWKSet(new URL(KEYS)), { typ: "statuslist+jwt" });
const list = getListFromStatusListJWT(token);
if (response.headers.get("content-type") !== "application/statuslist+jwt") throw new Error("of another type");
console.log(JSON.stringify({ sub: payload.sub, first: list.getStatus(1) }));
"#;
const STATUS_IN_PYTHON: &str = r#"
import base64, json, os, urllib.request, zlib
import jwt

request = urllib.request.Request(os.environ["LIST"], headers={"authorization": "Bearer " + os.environ["TOKEN"]})
token = urllib.request.urlopen(request).read().decode()
key = jwt.PyJWKClient(os.environ["KEYS"]).get_signing_key_from_jwt(token)
claims = jwt.decode(token, key, ["EdDSA"], options={"verify_aud": False})
packed = claims["status_list"]["lst"]
packed = zlib.decompress(base64.urlsafe_b64decode(packed + "=" * (-len(packed) % 4)))
bits = claims["status_list"]["bits"]
print(json.dumps({"sub": claims["sub"], "first": packed[bits // 8] >> bits % 8 & (1 << bits) - 1}))
"#;

// A worker thread keeps requests to the nodes running while the test blocks on subprocesses.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn receivers_get_all_events_in_order_despite_leader_and_receiver_failures() {
    let mut fixture = SignalsFixture::start().await;
    let (node, port) = (fixture.follower().await, port::free());
    let unavailable = Receiver::start("").await;
    unavailable.respond_with(503, "");
    fixture.create_push_stream(node, &fixture.register_consumer("away").await, &unavailable.url()).await;
    let pushed_token = fixture.register_consumer("pushed").await;
    let stream =
        fixture.create_push_stream(node, &pushed_token, &format!("http://127.0.0.1:{port}/events")).await;
    let pushed = fixture.spawn_push_receiver(node, port);
    let polled = fixture.spawn_guide_receiver(node, &fixture.register_consumer("polled").await);

    for hold in 0..HOLDS {
        if hold == HOLDS / 2 {
            let leader = fixture.cluster.leader().await;
            assert_ne!(leader, node, "the receivers' node must not be the leader");
            fixture.cluster.kill_node(leader);
        }
        fixture.hold_and_lift().await;
    }
    let last = fixture.revision().await;
    for receiver in [&pushed, &polled] {
        let revisions = eventually("all events", WITHIN, async || {
            let revisions = first_deliveries(receiver);
            if revisions.last() == Some(&last) { Ok(revisions) } else { Err((revisions, receiver.tail())) }
        });
        assert_eq!(revisions.await, (1..=last).collect::<Vec<u64>>());
    }

    let verification = json!({ "stream_id": stream, "state": "are you there?" });
    let response = http::json_request(
        &fixture.cluster,
        node,
        "/v1/signals/verifications",
        &pushed_token,
        Some(&verification),
    )
    .await;
    assert_eq!(response.unwrap().0, 204);
    eventually("the verification", WITHIN, async || pushed.stdout().contains("are you there?")).await;
    eventually("the receipts to be recorded", WITHIN, async || {
        let output = fixture.cluster.cli_with_retries(["consumer", "list", "-o", "json"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let received = format!("\"receivedUpTo\":{last}");
        let found = text.replace(char::is_whitespace, "").matches(&received).count();
        if found == 2 { Ok(()) } else { Err(text) }
    })
    .await;
    assert!(unavailable.count() > 0);
}

#[tokio::test]
async fn a_status_list_reports_whether_each_version_is_valid() {
    let fixture = SignalsFixture::start().await;
    let address = fixture.address(fixture.cluster.leader().await);
    let list = format!("{address}/v1/status-lists/{CREDENTIAL}");
    let environment = [
        ("KEYS", format!("{address}/.well-known/jwks.json")),
        ("LIST", list.clone()),
        ("TOKEN", fixture.register_consumer("reader").await),
    ];
    let read = || {
        let mut python = Command::new(surroundings::webhooks_python());
        python.args(["-c", STATUS_IN_PYTHON]);
        [python, fixture.javascript(STATUS_IN_JAVASCRIPT)].map(|mut program| {
            let output = program.envs(environment.clone()).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            serde_json::from_slice::<Value>(&output.stdout).unwrap()
        })
    };
    assert_eq!(read(), [0, 0].map(|valid| json!({ "sub": list, "first": valid })));
    fixture.hold().await;
    assert_eq!(read(), [2, 2].map(|suspended| json!({ "sub": list, "first": suspended })));
}

/// A cluster with a credential `orders` that the tests generate events for.
struct SignalsFixture {
    cluster: Cluster,
    client: Client,
    folder: TempDir,
}

impl SignalsFixture {
    async fn start() -> Self {
        Self::with_nodes(3).await
    }

    async fn with_nodes(nodes: u64) -> Self {
        let setup = Setup { nodes, configuration: LOOPBACK.to_owned(), ..Setup::default() };
        let cluster = Cluster::start_with(setup).await;
        let folder = tempfile::tempdir().unwrap();
        // The JavaScript programs load their libraries from here.
        symlink(surroundings::node_modules(), folder.path().join("node_modules")).unwrap();
        let fixture = Self { client: cluster.admin(), cluster, folder };
        let params = ["assignee", "install", "retire"].map(|name| (name.to_owned(), "ask ann".to_owned()));
        let target = v1::Target {
            name: "shop".into(),
            provider: "manual".into(),
            params: params.into(),
            ..v1::Target::default()
        };
        let identity = v1::Identity { workload: CREDENTIAL.into(), ..identity() };
        let credential = v1::Credential {
            name: CREDENTIAL.into(),
            identity: identity.name.clone(),
            target: target.name.clone(),
            strategy: "overlapping".into(),
            usernames: vec![CREDENTIAL.into()],
            adopt_password: "something".into(),
            ..v1::Credential::default()
        };
        fixture.apply(vec![identity.into(), target.into(), credential.into()]).await;
        fixture
    }

    async fn apply(&self, resources: Vec<v1::Resource>) {
        let request = || v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
        retry_expecting_success("the resources to be applied", WITHIN, async || {
            self.client.apply(request()).await
        })
        .await;
    }

    /// Registers a consumer and returns its token.
    async fn register_consumer(&self, name: &str) -> String {
        let consumer = v1::Consumer {
            name: name.into(),
            owner: "team-partners".into(),
            subscription: Some(v1::Subscription { all: true, ..Default::default() }),
            ..v1::Consumer::default()
        };
        self.apply(vec![consumer.into()]).await;
        self.cluster.consumer_token(name).await.expose_secret().to_owned()
    }

    fn address(&self, node: u64) -> String {
        format!("http://{}", self.cluster.client_address(node))
    }

    /// Returns the node that receivers connect to. It is a follower, so it survives when the leader is killed.
    async fn follower(&self) -> u64 {
        let leader = self.cluster.leader().await;
        self.cluster.running().into_iter().find(|node| *node != leader).unwrap()
    }

    /// Creates a push stream and returns its id.
    async fn create_push_stream(&self, node: u64, token: &str, url: &str) -> String {
        let delivery = json!({
            "method": "urn:ietf:rfc:8935", "endpoint_url": url, "authorization_header": "Bearer of-the-partner",
        });
        let body = json!({ "delivery": delivery });
        let stream = eventually("a stream", WITHIN, async || {
            match http::json_request(&self.cluster, node, STREAMS, token, Some(&body)).await {
                Ok((201, created)) => Ok(created),
                other => Err(other),
            }
        });
        stream.await["stream_id"].as_str().unwrap().to_owned()
    }

    fn javascript(&self, program: &str) -> Command {
        let path = self.folder.path().join(format!("program-{}.mjs", program.len()));
        fs::write(&path, program).unwrap();
        let mut node = Command::new("node");
        node.arg(path);
        node
    }

    fn spawn_push_receiver(&self, node: u64, port: u16) -> Child {
        let mut command = self.javascript(PUSH_RECEIVER);
        let issuer = self.address(node);
        command.env("KEYS", format!("{issuer}/.well-known/jwks.json")).env("ISSUER", issuer);
        command.env("PORT", port.to_string());
        Child::spawn("pushed", self.folder.path(), command)
    }

    /// Starts the receiver from the guide, as a partner would copy it.
    fn spawn_guide_receiver(&self, node: u64, token: &str) -> Child {
        let [program] = console::blocks(GUIDE, "receiver")[..] else {
            panic!("expected exactly one `receiver` block")
        };
        let mut command = Command::new(surroundings::webhooks_python());
        command.args(["-c", program]).env("REVOLVE", self.address(node)).env("TOKEN", token);
        Child::spawn("polled", self.folder.path(), command)
    }

    async fn hold(&self) -> String {
        let version = v1::VersionRef { credential: CREDENTIAL.into(), version: 1 };
        let subject = v1::revocation_subject::Subject::Version(version);
        let request = v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject: Some(subject) }),
            reason_code: "hold".into(),
            reason: "drill".into(),
            ..Default::default()
        };
        retry_expecting_success("a hold", WITHIN, async || {
            self.client.create_revocation(request.clone()).await
        })
        .await
        .id
    }

    async fn hold_and_lift(&self) {
        let id = self.hold().await;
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
    }

    async fn revision(&self) -> u64 {
        let status = async || self.client.get_status(v1::GetStatusRequest {}).await;
        retry_expecting_success("the status", WITHIN, status).await.revision
    }
}

/// Returns the revisions that a receiver got, in order of first delivery.
fn first_deliveries(receiver: &Child) -> Vec<u64> {
    let mut order = Vec::new();
    for line in receiver.stdout().lines() {
        let Ok(claims) = serde_json::from_str::<Value>(line) else { continue };
        let events = claims["events"].as_object().unwrap();
        assert_eq!(events.len(), 1, "{line}");
        let revision = events.values().find_map(|event| event["revolve"]["revision"].as_u64());
        order.extend(revision.filter(|revision| !order.contains(revision)));
    }
    order
}

#[tokio::test]
async fn a_read_scoped_token_can_only_read_its_stream() {
    let node = harness::stage::SingleNode::init();
    let _child = node.start("").await;
    node.run("revolve consumer register p --owner o --all; revolve token issue p --role consumer --consumer p --out p");
    let curl = "curl -sS --cacert ca.pem --cert admin.pem --key admin.key";
    let grant = format!(
        "{curl} $REVOLVE_ADDR/oauth/token -u p:$(cat p) -d grant_type=client_credentials -d scope=ssf.read"
    );
    let response: serde_json::Value = serde_json::from_str(&node.run(&grant)).unwrap();
    assert_eq!(response["scope"], "ssf.read");
    let token = response["access_token"].as_str().unwrap();
    let call =
        |request: &str| node.run(&format!("{curl} -i --oauth2-bearer {token} $REVOLVE_ADDR/v1/{request}"));
    assert!(call("signals/streams").contains(" 200"));
    assert!(call("signals/streams -d {}").contains("insufficient_scope"));
    node.assert_refused(&format!("REVOLVE_TOKEN={token} revolve secret get any"), "only the scope");
    node.run("revolve token revoke p --reason r --yes");
    assert!(call("signals/streams").contains("invalid_token"));
}
