//! Shared signals: a partner's receiver makes its own stream, verifies what it is sent with the libraries that it has, and loses nothing when
//! the leader is killed.

mod two_clusters;

use std::{fs, os::unix::fs::symlink, process::Command};

use client::{Client, v1};
use harness::{Child, Cluster, Receiver, Setup, console, eventually, granted, http, port, surroundings};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};
use tempfile::TempDir;

use harness::stage::{WITHIN, identity};

const GUIDE: &str = include_str!("../../../docs/guides/shared-signals.md");
const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";
const STREAMS: &str = "/v1/signals/streams";
const CREDENTIAL: &str = "orders";
/// Holds that are stated and lifted: two events each.
const HOLDS: usize = 6;

/// A receiver in JavaScript that events are pushed to. It says what it has verified.
const PUSHED: &str = r#"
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

/// Reads a status list as the draft says, with a library for the signature and one for the rest.
const STATUS: &str = r#"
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

// Programs are waited for while nodes are asked.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn receivers_are_told_everything_in_order_while_the_leader_dies_and_another_is_away() {
    let mut story = Story::start().await;
    let (node, port) = (story.node().await, port::free());
    let away = Receiver::start("").await;
    away.answer_with(503, "");
    story.push_to(node, &story.consumer("away").await, &away.url()).await;
    let pushed_token = story.consumer("pushed").await;
    let stream = story.push_to(node, &pushed_token, &format!("http://127.0.0.1:{port}/events")).await;
    let pushed = story.receiver_in_javascript(node, port);
    let polled = story.receiver_of_the_guide(node, &story.consumer("polled").await);

    for hold in 0..HOLDS {
        if hold == HOLDS / 2 {
            let leader = story.cluster.leader().await;
            assert_ne!(leader, node, "another one leads by now");
            story.cluster.kill_node(leader);
        }
        story.hold_and_lift().await;
    }
    let last = story.revision().await;
    for receiver in [&pushed, &polled] {
        let told = eventually("all events", WITHIN, async || {
            let told = told_first(receiver);
            if told.last() == Some(&last) { Ok(told) } else { Err((told, receiver.tail())) }
        });
        assert_eq!(told.await, (1..=last).collect::<Vec<u64>>());
    }

    let asked = json!({ "stream_id": stream, "state": "are you there?" });
    let answer =
        http::ask(&story.cluster, node, "/v1/signals/verifications", &pushed_token, Some(&asked)).await;
    assert_eq!(answer.unwrap().0, 204);
    eventually("the verification", WITHIN, async || pushed.stdout().contains("are you there?")).await;
    eventually("what was received to be known", WITHIN, async || {
        let output = story.cluster.cli(["consumer", "list", "-o", "json"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let received = format!("\"receivedUpTo\":{last}");
        let found = text.replace(char::is_whitespace, "").matches(&received).count();
        if found == 2 { Ok(()) } else { Err(text) }
    })
    .await;
    assert!(away.count() > 0);
}

#[tokio::test]
async fn a_status_list_says_of_each_version_whether_it_is_valid() {
    let story = Story::start().await;
    let address = story.address(story.cluster.leader().await);
    let list = format!("{address}/v1/status-lists/{CREDENTIAL}");
    let environment = [
        ("KEYS", format!("{address}/.well-known/jwks.json")),
        ("LIST", list.clone()),
        ("TOKEN", story.consumer("reader").await),
    ];
    let read = || {
        let mut python = Command::new(surroundings::webhooks_python());
        python.args(["-c", STATUS_IN_PYTHON]);
        [python, story.javascript(STATUS)].map(|mut program| {
            let output = program.envs(environment.clone()).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            serde_json::from_slice::<Value>(&output.stdout).unwrap()
        })
    };
    assert_eq!(read(), [0, 0].map(|valid| json!({ "sub": list, "first": valid })));
    story.hold().await;
    assert_eq!(read(), [2, 2].map(|suspended| json!({ "sub": list, "first": suspended })));
}

/// A cluster with a credential `orders` of which there is news.
struct Story {
    cluster: Cluster,
    client: Client,
    folder: TempDir,
}

impl Story {
    async fn start() -> Self {
        Self::with_nodes(3).await
    }

    async fn with_nodes(nodes: u64) -> Self {
        let setup = Setup { nodes, configuration: LOOPBACK.to_owned(), ..Setup::default() };
        let cluster = Cluster::start_with(setup).await;
        let folder = tempfile::tempdir().unwrap();
        // Where programs in JavaScript look for their libraries.
        symlink(surroundings::node_modules(), folder.path().join("node_modules")).unwrap();
        let story = Self { client: cluster.admin(), cluster, folder };
        let words = ["assignee", "install", "retire"].map(|name| (name.to_owned(), "ask ann".to_owned()));
        let target = v1::Target {
            name: "shop".into(),
            provider: "manual".into(),
            params: words.into(),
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
        story.apply(vec![identity.into(), target.into(), credential.into()]).await;
        story
    }

    async fn apply(&self, resources: Vec<v1::Resource>) {
        let request = || v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
        granted("what is declared", WITHIN, async || self.client.apply(request()).await).await;
    }

    /// Registers a consumer and returns its token.
    async fn consumer(&self, name: &str) -> String {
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

    /// The node that receivers know. It is not the one that is killed.
    async fn node(&self) -> u64 {
        let leader = self.cluster.leader().await;
        self.cluster.running().into_iter().find(|node| *node != leader).unwrap()
    }

    /// Makes a stream that is pushed, and returns its id.
    async fn push_to(&self, node: u64, token: &str, url: &str) -> String {
        let delivery = json!({
            "method": "urn:ietf:rfc:8935", "endpoint_url": url, "authorization_header": "Bearer of-the-partner",
        });
        let wanted = json!({ "delivery": delivery });
        let made = eventually("a stream", WITHIN, async || {
            match http::ask(&self.cluster, node, STREAMS, token, Some(&wanted)).await {
                Ok((201, made)) => Ok(made),
                other => Err(other),
            }
        });
        made.await["stream_id"].as_str().unwrap().to_owned()
    }

    fn javascript(&self, program: &str) -> Command {
        let path = self.folder.path().join(format!("program-{}.mjs", program.len()));
        fs::write(&path, program).unwrap();
        let mut node = Command::new("node");
        node.arg(path);
        node
    }

    fn receiver_in_javascript(&self, node: u64, port: u16) -> Child {
        let mut command = self.javascript(PUSHED);
        let issuer = self.address(node);
        command.env("KEYS", format!("{issuer}/.well-known/jwks.json")).env("ISSUER", issuer);
        command.env("PORT", port.to_string());
        Child::spawn("pushed", self.folder.path(), command)
    }

    /// What a partner has copied from the guide.
    fn receiver_of_the_guide(&self, node: u64, token: &str) -> Child {
        let [program] = console::blocks(GUIDE, "receiver")[..] else { panic!("one block is a receiver") };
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
        granted("a hold", WITHIN, async || self.client.create_revocation(request.clone()).await).await.id
    }

    async fn hold_and_lift(&self) {
        let id = self.hold().await;
        let lift = || v1::LiftRevocationRequest { id: id.clone(), reason: "over".into() };
        let lifted = harness::answered("its end", WITHIN, async || self.client.lift_revocation(lift()).await);
        if let Err(error) = lifted.await {
            assert_eq!(error.refused().unwrap().code, "already_lifted", "the answer was lost");
        }
    }

    async fn revision(&self) -> u64 {
        let status = async || self.client.get_status(v1::GetStatusRequest {}).await;
        granted("the status", WITHIN, status).await.revision
    }
}

/// The revisions that a receiver was told, in the order in which they first came.
fn told_first(receiver: &Child) -> Vec<u64> {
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
async fn a_token_for_reading_reads_its_stream_and_nothing_else() {
    let node = harness::stage::SingleNode::init();
    let _child = node.start("").await;
    node.run("revolve consumer register p --owner o --all; revolve token issue p --role consumer --consumer p --out p");
    let curl = "curl -sS --cacert ca.pem --cert admin.pem --key admin.key";
    let grant = format!(
        "{curl} $REVOLVE_ADDR/oauth/token -u p:$(cat p) -d grant_type=client_credentials -d scope=ssf.read"
    );
    let answer: serde_json::Value = serde_json::from_str(&node.run(&grant)).unwrap();
    assert_eq!(answer["scope"], "ssf.read");
    let token = answer["access_token"].as_str().unwrap();
    let ask =
        |request: &str| node.run(&format!("{curl} -i --oauth2-bearer {token} $REVOLVE_ADDR/v1/{request}"));
    assert!(ask("signals/streams").contains(" 200"));
    assert!(ask("signals/streams -d {}").contains("insufficient_scope"));
    node.assert_refused(&format!("REVOLVE_TOKEN={token} revolve secret get any"), "only the scope");
    node.run("revolve token revoke p --reason r --yes");
    assert!(ask("signals/streams").contains("invalid_token"));
}
