//! A partner hears from staging and production, by webhook and by shared signals. Production reaches it through a proxy that fails.

use std::{collections::BTreeSet, io, net::SocketAddr};

use client::v1;
use harness::{Child, eventually, port};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use super::{CREDENTIAL, Story, WITHIN};

/// Verifies each message with its sender's published keys, and acts once on each id, whoever has sent it.
const PARTNER: &str = r#"
import { createPublicKey, verify } from "node:crypto";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { createRemoteJWKSet, jwtVerify } from "jose";
const seen = new Set();
async function hook(cluster, headers, body) {
  const { keys } = await (await fetch(`${cluster}/.well-known/webhook-keys/hook`)).json();
  const signed = Buffer.from(`${headers["webhook-id"]}.${headers["webhook-timestamp"]}.${body}`);
  const signatures = headers["webhook-signature"].split(" ").map((it) => Buffer.from(it.replace("v1a,", ""), "base64"));
  const fits = (key) => signatures.some((it) => verify(null, signed, createPublicKey({ key, format: "jwk" }), it));
  if (!keys.some(fits)) throw new Error("no key fits");
  return [headers["webhook-id"], "hook", JSON.parse(body).data.revision];
}
async function signal(cluster, _, body) {
  const keys = createRemoteJWKSet(new URL(`${cluster}/.well-known/jwks.json`));
  const { payload } = await jwtVerify(body, keys, { issuer: cluster, audience: "signals", typ: "secevent+jwt" });
  const [[type, event]] = Object.entries(payload.events);
  return [payload.jti, type.split("/")[4], event.revolve.revision];
}
createServer(async (request, response) => {
  const [, name, way] = request.url.split("/");
  response.setHeader("connection", "close");
  try {
    const [id, kind, revision] = await { hook, signal }[way](process.env[name], request.headers, await text(request));
    if (!seen.has(id)) console.log(name, kind, revision);
    seen.add(id);
    response.writeHead(202).end();
  } catch (error) {
    console.error(error);
    response.writeHead(400, { "content-type": "application/json" }).end('{"err": "invalid_key"}');
  }
}).listen(Number(process.env.PORT), "127.0.0.1", () => console.error("listening"));
"#;

// Commands are waited for while the proxy works.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_partner_of_two_clusters_misses_nothing_though_a_proxy_fails_and_a_key_is_replaced() {
    let (staging, production) = tokio::join!(Story::with_nodes(1), Story::with_nodes(1));
    let direct = SocketAddr::from(([127, 0, 0, 1], port::free()));
    let mut command = staging.javascript(PARTNER);
    command.env("staging", staging.address(1)).env("production", production.address(1));
    command.env("PORT", direct.port().to_string());
    let partner = Child::spawn("partner", staging.folder.path(), command);
    eventually("the partner to listen", WITHIN, async || partner.stderr().contains("listening")).await;
    let proxies = [Proxy::start(direct).await, Proxy::start(direct).await];

    let mut expected = BTreeSet::new();
    let through_proxies = [proxies[0].address, proxies[1].address];
    for (name, story, [hook, signal]) in
        [("staging", &staging, [direct; 2]), ("production", &production, through_proxies)]
    {
        let url = format!("http://{hook}/{name}/hook");
        succeeds(story, &["consumer", "register", "hook", "--owner", "partners", "--all", "--webhook", &url])
            .await;
        story.push_to(1, &story.consumer("signals").await, &format!("http://{signal}/{name}/signal")).await;
        story.hold_and_lift().await;
        succeeds(story, &["key", "rotate", "signing", "--immediately", "--reason", "leaked", "--yes"]).await;
        story.hold_and_lift().await;
        let leak = leak(story).await;
        expected.extend(
            (1..=leak).flat_map(|revision| ["hook", "caep"].map(|kind| format!("{name} {kind} {revision}"))),
        );
        expected.insert(format!("{name} risc {leak}"));
    }
    let acted = eventually("every event of both clusters", WITHIN, async || {
        let acted: Vec<String> = partner.stdout().lines().map(str::to_owned).collect();
        if acted.len() >= expected.len() { Ok(acted) } else { Err((acted, partner.stderr())) }
    });
    let mut acted = acted.await;
    acted.sort();
    assert_eq!(acted, Vec::from_iter(expected));
}

/// The cluster may not have its feature level yet.
async fn succeeds(story: &Story, arguments: &[&str]) {
    eventually(arguments.join(" "), WITHIN, async || {
        let output = story.cluster.cli(arguments.iter().copied());
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr)) }
    })
    .await;
}

/// Returns the revision of its event.
async fn leak(story: &Story) -> u64 {
    let version = v1::VersionRef { credential: CREDENTIAL.into(), version: 1 };
    let request = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject {
            subject: Some(v1::revocation_subject::Subject::Version(version)),
        }),
        reason_code: "key-compromise".into(),
        reason: "found in a log".into(),
        ..Default::default()
    };
    harness::granted("a revocation", WITHIN, async || story.client.create_revocation(request.clone()).await)
        .await;
    story.revision().await
}

/// Fails every other request, in one way after another.
struct Proxy {
    address: SocketAddr,
    serving: JoinHandle<()>,
}

#[derive(Clone, Copy)]
enum Handling {
    Forward,
    /// Answers with a page of its own.
    Page(u16),
    HangUp,
    LoseAnswer,
}

impl Proxy {
    async fn start(partner: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let failures = [Handling::Page(400), Handling::LoseAnswer, Handling::Page(502), Handling::HangUp];
        let serving = tokio::spawn(async move {
            for handling in failures.into_iter().flat_map(|failure| [failure, Handling::Forward]).cycle() {
                let (client, _) = listener.accept().await.unwrap();
                // A connection that breaks is one more failure.
                let _ = handle(client, partner, handling).await;
            }
        });
        Self { address, serving }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn handle(mut client: TcpStream, partner: SocketAddr, handling: Handling) -> io::Result<()> {
    let mut request = Vec::new();
    while !harness::receiver::is_whole(&request) {
        if client.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let forward = async {
        let (mut upstream, mut answer) = (TcpStream::connect(partner).await?, Vec::new());
        upstream.write_all(&request).await?;
        upstream.read_to_end(&mut answer).await?;
        io::Result::Ok(answer)
    };
    match handling {
        Handling::Forward => client.write_all(&forward.await?).await,
        Handling::Page(status) => {
            let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Type: text/html");
            client.write_all(format!("{head}\r\n\r\n<html>proxy</html>").as_bytes()).await
        }
        Handling::HangUp => Ok(()),
        Handling::LoseAnswer => forward.await.map(drop),
    }
}
