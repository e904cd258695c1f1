//! A partner receives webhooks and shared signals from staging and production. Production reaches it through a flaky proxy.

use std::{collections::BTreeSet, io, net::SocketAddr};

use harness::{Child, eventually, port};
use revolve_client::v1;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinHandle,
};

use super::{CREDENTIAL, SignalsFixture, WITHIN};

/// Verifies each message with its sender's published keys, and handles each id once, regardless of the sender.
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

// The proxy needs a worker thread, because the test blocks on CLI commands.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_partner_of_two_clusters_survives_proxy_failures_and_key_rotation() {
    let (staging, production) = tokio::join!(SignalsFixture::with_nodes(1), SignalsFixture::with_nodes(1));
    let direct = SocketAddr::from(([127, 0, 0, 1], port::free()));
    let mut command = staging.javascript(PARTNER);
    command.env("staging", staging.address(1)).env("production", production.address(1));
    command.env("PORT", direct.port().to_string());
    let partner = Child::spawn("partner", staging.folder.path(), command);
    eventually("the partner to listen", WITHIN, async || partner.stderr().contains("listening")).await;
    let proxies = [Proxy::start(direct).await, Proxy::start(direct).await];

    let mut expected = BTreeSet::new();
    let through_proxies = [proxies[0].address, proxies[1].address];
    for (name, fixture, [hook, signal]) in
        [("staging", &staging, [direct; 2]), ("production", &production, through_proxies)]
    {
        let url = format!("http://{hook}/{name}/hook");
        run_until_success(
            fixture,
            &["consumer", "register", "hook", "--owner", "partners", "--all", "--webhook", &url],
        )
        .await;
        fixture
            .create_push_stream(
                1,
                &fixture.register_consumer("signals").await,
                &format!("http://{signal}/{name}/signal"),
            )
            .await;
        fixture.hold_and_lift().await;
        run_until_success(
            fixture,
            &["key", "rotate", "signing", "--immediately", "--reason", "leaked", "--yes"],
        )
        .await;
        fixture.hold_and_lift().await;
        let last_revision = revoke_as_compromised(fixture).await;
        expected.extend(
            (1..=last_revision)
                .flat_map(|revision| ["hook", "caep"].map(|kind| format!("{name} {kind} {revision}"))),
        );
        expected.insert(format!("{name} risc {last_revision}"));
    }
    let handled = eventually("every event of both clusters", WITHIN, async || {
        let handled: Vec<String> = partner.stdout().lines().map(str::to_owned).collect();
        if handled.len() >= expected.len() { Ok(handled) } else { Err((handled, partner.stderr())) }
    });
    let mut handled = handled.await;
    handled.sort();
    assert_eq!(handled, Vec::from_iter(expected));
}

/// Retries a command until it succeeds, because the cluster may not have reached the required feature level yet.
async fn run_until_success(fixture: &SignalsFixture, arguments: &[&str]) {
    eventually(arguments.join(" "), WITHIN, async || {
        let output = fixture.cluster.cli(arguments.iter().copied());
        if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr)) }
    })
    .await;
}

/// Revokes the first version as compromised, and returns the revision of the event.
async fn revoke_as_compromised(fixture: &SignalsFixture) -> u64 {
    let version = v1::VersionRef { credential: CREDENTIAL.into(), version: 1 };
    let request = v1::CreateRevocationRequest {
        subject: Some(v1::RevocationSubject {
            subject: Some(v1::revocation_subject::Subject::Version(version)),
        }),
        reason_code: "key-compromise".into(),
        reason: "found in a log".into(),
        ..Default::default()
    };
    harness::retry_expecting_success("a revocation", WITHIN, async || {
        fixture.client.create_revocation(request.clone()).await
    })
    .await;
    fixture.revision().await
}

/// A proxy that fails every other request, cycling through the failure modes.
struct Proxy {
    address: SocketAddr,
    serving: JoinHandle<()>,
}

#[derive(Clone, Copy)]
enum Handling {
    Forward,
    /// Responds with the proxy's own error page.
    ErrorPage(u16),
    HangUp,
    DropResponse,
}

impl Proxy {
    async fn start(partner: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let failures =
            [Handling::ErrorPage(400), Handling::DropResponse, Handling::ErrorPage(502), Handling::HangUp];
        let serving = tokio::spawn(async move {
            for handling in failures.into_iter().flat_map(|failure| [failure, Handling::Forward]).cycle() {
                let (client, _) = listener.accept().await.unwrap();
                // A broken connection is just another failure.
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
    while !harness::receiver::is_complete_request(&request) {
        if client.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let forward = async {
        let (mut upstream, mut response) = (TcpStream::connect(partner).await?, Vec::new());
        upstream.write_all(&request).await?;
        upstream.read_to_end(&mut response).await?;
        io::Result::Ok(response)
    };
    match handling {
        Handling::Forward => client.write_all(&forward.await?).await,
        Handling::ErrorPage(status) => {
            let head = format!("HTTP/1.1 {status} X\r\nConnection: close\r\nContent-Type: text/html");
            client.write_all(format!("{head}\r\n\r\n<html>proxy</html>").as_bytes()).await
        }
        Handling::HangUp => Ok(()),
        Handling::DropResponse => forward.await.map(drop),
    }
}
