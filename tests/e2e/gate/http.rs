//! `curl` calls an HTTP service through a gate, and never sees the service's key.

mod curl;
mod upstream;

use std::{collections::BTreeSet, fs, path::Path};

use harness::{cluster::revolve, eventually, tls_front::TlsFront};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use revolve_client::v1;
use serde_json::{Value, json};

use self::{
    curl::Curl,
    upstream::{Upstream, gzip},
};
use super::scene::{AGENT, CREDENTIAL, GateEnv, OLD_PASSWORD, WITHIN};
use harness::{
    dev::Dev,
    stage::{AUDIENCE, Issuer, LOOPBACK, SUBJECT},
};

const FIXED_KEY: &str = "
listeners:
  - name: orders
    listen: 127.0.0.1:0
    credential: orders-db
    password: {username: legacy, file: old.password}
    http:
      upstream: http://127.0.0.1:PORT
      headers: {Authorization: 'Basic {{basic}}'}
      callers: {passwordHeader: X-Api-Key}
  - name: projects
    listen: 127.0.0.1:0
    credential: orders-db
    password: {file: old.password}
    http: {upstream: 'http://127.0.0.1:PORT', headers: {Authorization: 'Basic {{basic}}'}, allowEncodedSlashes: true}
";

const AGENTS: &str = "
listeners:
  - name: reports
    listen: 127.0.0.1:0
    lease: pg-main/readonly
    limits: {bytes: 2KiB, requestsPerMinute: 10}
    http:
      upstream: http://127.0.0.1:PLAIN
      headers: {Authorization: 'Basic {{basic}}'}
      callers: {oauth: {resource: 'https://reports.example/api', issuers: ['ISSUER'], scopes: [reports]}}
  - name: private
    listen: 127.0.0.1:0
    credential: orders-db
    identities: [orders-service]
    tls: {cert: 'OWN', key: 'OWN', clientCertificates: true}
    http: {upstream: 'https://localhost:SECURE', cacert: 'AUTHORITY', headers: {Authorization: 'Basic {{basic}}'}}
";

/// Makes rotations wait for the gate.
const REQUIRED: &str = "
apiVersion: revolve/v1
kind: Consumer
metadata: {name: gate-1}
spec: {owner: team-platform, gate: true, required: true, subscription: {all: true}}
";

const NO_ADMIN: &str = r#"@remedy("ask the shop's team")
    forbid (principal, action == Action::"request", resource) when { context.path like "/admin*" };"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fixed_key_works_through_rotations_and_policies_cannot_be_bypassed() {
    let env = GateEnv::start().await;
    env.apply(REQUIRED);
    env.policy("no-admin", &NO_ADMIN.replace("principal,", r#"principal == Identity::"agent-7","#));
    let upstream = Upstream::start(env.postgres.port()).await;
    let mut gate = env.gate(&FIXED_KEY.replace("PORT", &upstream.port.to_string())).await;
    let anonymous = Curl::new(format!("http://{}", gate.address("orders")));
    let app = anonymous.header(&format!("X-Api-Key: {OLD_PASSWORD}"));

    let refused = anonymous.with(&["-u", "legacy:wrong"]).refused("/orders", 401, "password").await;
    assert!(refused.head.contains("www-authenticate: basic"), "{refused:?}");
    assert!(upstream.requests().is_empty());
    anonymous.with(&["--anyauth", "-u", &format!("legacy:{OLD_PASSWORD}")]).call("/orders").await;
    anonymous.with(&["--oauth2-bearer", OLD_PASSWORD]).ok("/orders?card=4111-1111").await;
    assert_eq!(upstream.requests().len(), 2);

    requests_pass_unchanged_without_a_policy(&upstream, &app, gate.folder()).await;
    let ambiguous = app.stream("/events/a%2Fb").await;
    env.policy("no-admin", NO_ADMIN);
    ambiguous.assert_aborted().await;
    let projects = Curl::new(format!("http://{}", gate.address("projects")));
    projects.with(&["--oauth2-bearer", OLD_PASSWORD]).ok("/projects/group%2fapp").await;
    assert_eq!(upstream.last().line, "GET /projects/group%2Fapp");

    calls_continue_through_rotations(&env, &upstream, &app).await;
    a_request_during_a_rotation_is_retried(&env, &upstream, &app).await;
    the_upstream_gets_what_was_authorized(&upstream, &app).await;
    bodies_pass_and_the_secret_does_not(&upstream, &app, gate.folder()).await;

    assert!(gate.stop().await.success());
    let calls = env.run(&format!("task calls orders --records {} -o json", gate.state().display()));
    assert!(calls.contains("GET /admin/users") && calls.contains("no-admin"), "{calls}");
    let written = calls + &gate.log();
    assert!(!written.contains("4111-1111") && !written.contains(OLD_PASSWORD), "{written}");
    assert!(upstream.requests().iter().all(|request| !written.contains(&request.password)));
}

async fn requests_pass_unchanged_without_a_policy(upstream: &Upstream, app: &Curl, dir: &Path) {
    for target in ["/projects/group%2fapp", "/bucket/logs//a.txt", "/a/../b;v=1?_method=PUT"] {
        app.ok(target).await;
        assert_eq!(upstream.last().line, format!("GET {target}"));
    }
    let part = app.with(&["--range", "0-2"]).call("/file").await;
    assert_eq!((part.status, &*part.body, &*upstream.last().headers["range"]), (206, "key", "bytes=0-2"));

    let file = dir.join("download");
    app.header("Accept-Encoding: gzip").with(&["-o", file.to_str().unwrap()]).call("/zipped/large").await;
    assert!(fs::read(file).unwrap().ends_with(&gzip(&"x".repeat(5_000))));

    let page = app.with(&["--compressed"]).header("Host: localhost:81").call("/pages").await;
    assert_eq!(page.body, r#"{"next":"http://localhost:81/pages?page=2"}"#);
    assert!(page.head.contains("link: <http://localhost:81/pages?page=2>; rel=next"), "{page:?}");
    assert!(page.is_complete && page.head.contains("content-encoding: gzip"), "{page:?}");
}

async fn calls_continue_through_rotations(env: &GateEnv, upstream: &Upstream, app: &Curl) {
    let calling = async {
        loop {
            app.ok("/orders").await;
        }
    };
    let rotating = async {
        for _ in 0..2 {
            env.rotate().await;
            app.ok("/orders").await;
        }
    };
    tokio::select! { () = calling => {}, () = rotating => {} }
    let passwords: BTreeSet<_> = upstream.requests().into_iter().map(|request| request.password).collect();
    assert_eq!(passwords.len(), 3);
}

async fn a_request_during_a_rotation_is_retried(env: &GateEnv, upstream: &Upstream, app: &Curl) {
    let attempts = || {
        upstream.requests().into_iter().filter(|request| request.line == "POST /stale").collect::<Vec<_>>()
    };
    let rotating = async {
        eventually("the request to arrive", WITHIN, async || !attempts().is_empty()).await;
        let rotation = env.trigger(CREDENTIAL).await;
        eventually("the gate to use the new login", WITHIN, async || {
            app.ok("/orders").await;
            upstream.last().password != attempts()[0].password
        })
        .await;
        upstream.release();
        env.wait_for_stage(&rotation, "settled").await;
    };
    let posting = app.with(&["-d", "item=tea"]);
    tokio::join!(posting.ok("/stale"), rotating);
    let [first, second] = &attempts()[..] else { panic!("{:?}", attempts()) };
    assert!(first.password != second.password && second.body == b"item=tea", "{second:?}");
}

async fn the_upstream_gets_what_was_authorized(upstream: &Upstream, app: &Curl) {
    let before = upstream.requests().len();
    for path in ["/admin/users", "//admin", "/orders/../admin", "/orders/%2e%2E/%61dmin"] {
        let refused = app.refused(path, 403, "no-admin").await;
        assert!(refused.body.contains("ask the shop's team"), "{refused:?}");
    }
    for path in ["/orders/..%2fadmin", "/orders/..;/admin", "/%2561dmin"] {
        app.refused(path, 400, "the path").await;
    }
    app.header("X-HTTP-Method-Override: DELETE").refused("/orders", 400, "method overrides").await;
    app.with(&["-X", "TRACE"]).refused("/orders", 400, "TRACE").await;
    app.with(&["--request-target", "http://localhost/orders"]).refused("/", 400, "proxy").await;
    app.header("Host: rebound.example").refused("/orders", 403, "callers.hosts").await;
    app.header("Origin: https://page.example").refused("/orders", 403, "callers.origins").await;
    let large = app.header(&format!("X-Large: {}", "x".repeat(66_000))).call("/orders").await;
    assert!(matches!(large.status, 0 | 431), "{large:?}");
    assert_eq!(upstream.requests().len(), before);

    let headers = ["X-Original-URL: /admin", "Cookie: a=b", "Revolve-Task: t", "X-Kept: 1"];
    let careless = headers.iter().fold(app.with(&["--http2", "--compressed"]), |curl, it| curl.header(it));
    careless.ok("/a/../orders//%37?next=/a/../b").await;
    let request = upstream.last();
    assert_eq!(request.line, "GET /orders/7?next=/a/../b");
    let names: Vec<_> = request.headers.keys().collect();
    assert_eq!(names, ["accept", "accept-encoding", "authorization", "host", "user-agent", "x-kept"]);
    assert_eq!(request.headers["accept-encoding"], "deflate, gzip");
    assert_eq!(request.headers["host"], format!("127.0.0.1:{}", upstream.port));
}

async fn bodies_pass_and_the_secret_does_not(upstream: &Upstream, app: &Curl, dir: &Path) {
    let (file, bytes) = (dir.join("upload"), (0..=250).cycle().take(2 << 20).collect::<Vec<u8>>());
    fs::write(&file, &bytes).unwrap();
    for framing in ["X-Kept: 1", "Transfer-Encoding: chunked"] {
        app.header(framing).with(&["--data-binary", &format!("@{}", file.display())]).ok("/upload").await;
        assert!(upstream.last().body == bytes, "{framing}");
    }
    let head = app.with(&["--head"]).call("/large").await;
    assert!(head.is_complete && head.head.contains("content-length: 5000"), "{head:?}");

    let echo = app.call("/echo").await;
    let stars = "*".repeat(upstream.last().password.len());
    assert!(echo.is_complete && echo.body.starts_with(&format!("<{stars}**> *")), "{echo:?}");
    assert_eq!(echo.body.replace(['*', '='], ""), "<> ");
    assert!(echo.head.contains("x-echo: ****") && !echo.head.contains("cookie"), "{echo:?}");
    assert_eq!(app.with(&["--compressed"]).ok("/zipped").await, stars);

    let moved = app.call("/moved").await;
    assert!(moved.status == 302 && moved.head.contains("location: /orders?a=1"), "{moved:?}");
    assert_eq!(upstream.last().line, "GET /moved");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_is_authenticated_authorized_limited_and_disconnected() {
    let (issuer, mut tls) = (Issuer::start().await, TlsFront::default());
    let env =
        GateEnv::start_with(harness::Setup { configuration: LOOPBACK.into(), ..Default::default() }).await;
    let (root, certificate) = workload_certificate("spiffe://shop/orders");
    let by_token = json!({"issuer": issuer.name(), "audience": AUDIENCE, "claims": {"sub": SUBJECT}});
    let by_certificate = json!({"certificate": "spiffe://shop/orders", "authorities": root});
    env.apply(&format!("{}---\n{}", identity(AGENT, &by_token), identity("orders-service", &by_certificate)));
    env.policy("no-admin", NO_ADMIN);
    let upstream = Upstream::start(env.postgres.port()).await;
    let (authority, own) =
        (tls.ca_file().display().to_string(), tls.certificate_file().display().to_string());
    let yaml = AGENTS
        .replace("PLAIN", &upstream.port.to_string())
        .replace("SECURE", &tls.port(upstream.port).await.to_string())
        .replace("ISSUER", &issuer.name())
        .replace("'AUTHORITY'", &format!("'{authority}'"))
        .replace("'OWN'", &format!("'{own}'"));
    let gate = env.gate(&yaml).await;

    let anonymous = Curl::new(format!("http://{}", gate.address("reports")));
    an_anonymous_caller_gets_oauth_metadata(&anonymous, &issuer).await;
    let agent =
        anonymous.with(&["--oauth2-bearer", &issuer.token(&[audience(), ("scope", json!("reports"))])]);
    let task = |name: &str| agent.header(&format!("Revolve-Task: {name}"));
    let reading = task("reading");
    assert_eq!(reading.ok("/orders").await, reading.ok("/orders").await);
    let leases = env.client.list_leases(v1::ListLeasesRequest::default()).await.unwrap().leases;
    assert_eq!(leases.iter().map(|lease| lease.task.as_str()).collect::<Vec<_>>(), ["reading"]);
    reading.refused("/admin", 403, "no-admin").await;
    reading.refused("/large", 429, "bytes").await;
    neither_ranges_nor_compression_reveal_the_key(&task("downloading")).await;
    let part = task("streaming").call("/endless").await;
    assert!(!part.is_complete && part.body.len() <= 2048, "{part:?}");
    reading.wait_for_status("/orders", 429).await;
    assert!(reading.refused("/orders", 429, "minute").await.head.contains("retry-after: "));

    gate.write("client.pem", &certificate);
    let private = Curl::new(format!("https://{}", gate.address("private"))).with(&["--cacert", &authority]);
    private.refused("/orders", 401, "no token or client certificate").await;
    let service = private.with(&["--cert", &gate.folder().join("client.pem").display().to_string()]);
    assert!(service.ok("/orders").await.starts_with("hello app_"));

    let watching = task("watching");
    let (prices, mut orders) =
        (watching.stream("/events/prices").await, watching.stream("/events/orders").await);
    env.policy("no-prices", &NO_ADMIN.replace("/admin*", "/events/prices"));
    prices.assert_aborted().await;
    upstream.wait_for_closed_streams(1).await;
    assert!(orders.is_open());
    env.run(&format!("identity lock {AGENT} --reason misused --yes"));
    orders.assert_aborted().await;
    upstream.wait_for_closed_streams(2).await;
    watching.refused("/orders", 403, "identity unlock").await;
}

async fn neither_ranges_nor_compression_reveal_the_key(agent: &Curl) {
    let part = agent.with(&["--range", "2-6"]).call("/file").await;
    assert!(part.is_complete && part.head.contains("content-range: bytes 2-6/"), "{part:?}");
    assert_eq!((part.status, &*part.body), (206, "y ***"));
    assert_eq!(agent.with(&["--range", "900-901"]).call("/file").await.status, 416);
    assert!(agent.with(&["--compressed"]).ok("/zipped").await.starts_with("********"));
    agent.refused("/brotli", 502, "compressed").await;
    agent.refused("/zipped/large", 429, "bytes").await;
}

/// Returns a claim with the audiences of both the identity and the listener.
fn audience() -> (&'static str, Value) {
    ("aud", json!([AUDIENCE, "https://reports.example/api"]))
}

async fn an_anonymous_caller_gets_oauth_metadata(anonymous: &Curl, issuer: &Issuer) {
    let path = "/.well-known/oauth-protected-resource/api";
    let refused = anonymous.refused("/orders", 401, "Bearer").await;
    assert!(
        refused.head.contains(&format!("resource_metadata=\"https://reports.example{path}\"")),
        "{refused:?}"
    );
    let metadata: Value =
        serde_json::from_str(&anonymous.header("Host: reports.example").ok(path).await).unwrap();
    assert_eq!(metadata["resource"], "https://reports.example/api");
    assert_eq!(metadata["authorization_servers"], json!([issuer.name()]));
    for (claims, status, error) in [
        (("scope", json!("reports")), 401, "error=\"invalid_token\""),
        (audience(), 403, "error=\"insufficient_scope\""),
    ] {
        let caller = anonymous.with(&["--oauth2-bearer", &issuer.token(&[claims])]);
        assert!(caller.refused("/orders", status, "request a token").await.head.contains(error));
    }
    let forged = issuer.token(&[audience(), ("scope", json!("reports"))]) + "A";
    let refused = anonymous.with(&["--oauth2-bearer", &forged]).refused("/orders", 401, "").await;
    assert!(refused.head.contains("error=\"invalid_token\""), "{refused:?}");
}

/// Returns a CA, and a certificate that it has issued together with its key.
fn workload_certificate(id: &str) -> (String, String) {
    let mut root = CertificateParams::default();
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    root.distinguished_name.push(DnType::CommonName, "workloads");
    let root = CertifiedIssuer::self_signed(root, KeyPair::generate().unwrap()).unwrap();
    let (mut own, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    own.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
    (root.pem(), own.signed_by(&key, &root).unwrap().pem() + &key.serialize_pem())
}

fn identity(name: &str, authentication: &Value) -> String {
    format!(
        "apiVersion: revolve/v1\nkind: Identity\nmetadata: {{name: {name}}}\nspec: {{owner: team, purpose: calls, \
         workload: {name}, environment: test, reviewBy: 2099-01-01, authentication: {authentication}}}\n"
    )
}

#[tokio::test]
async fn the_gate_commands_that_dev_prints_work() {
    let data = tempfile::tempdir().unwrap();
    let data = data.path().join("dev").display().to_string();
    let dev = Dev::start(&["--gate", "--data", &data]).await;
    eventually("the gate's commands", WITHIN, async || dev.output().contains("task calls")).await;
    let output = dev.output();
    let printed = |words: &str| output.lines().find(|line| line.contains(words)).unwrap().trim();
    let run = |line: &str| {
        let mut words = line.split(' ');
        let mut command = match words.next() {
            Some("curl") => std::process::Command::new("curl"),
            _ => revolve([]),
        };
        command.args(words).env("no_proxy", "*");
        command.envs(["REVOLVE_ADDR", "REVOLVE_TOKEN_FILE"].map(|name| (name, dev.variable(name))));
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };

    let (_, before) = run(printed("curl"));
    assert!(before.starts_with("logged in as app with ********"), "{before}");
    eventually("a rotation", WITHIN, async || run(printed("revolve rotate")).0).await;
    let (_, after) = run(printed("curl"));
    assert!(after.starts_with("logged in as app") && after != before, "{after}");
    let (_, refusal) = run(printed("DELETE"));
    assert!(refusal.contains("demo-keep-orders") && refusal.contains("cancel the order"), "{refusal}");
    eventually("the calls to be recorded", WITHIN, async || {
        let (_, calls) = run(printed("task calls"));
        if calls.contains("GET /orders") && calls.contains("DELETE /orders") { Ok(()) } else { Err(calls) }
    })
    .await;

    // After `kill -9`, a run without a gate does not wait for the previous run's gate.
    drop(dev);
    let dev = Dev::start(&["--data", &data]).await;
    assert!(dev.output().contains("every required consumer has acknowledged"), "{}", dev.output());
}
