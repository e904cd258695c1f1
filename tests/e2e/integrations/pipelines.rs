//! The declarations in docs/guides/pipelines.md authenticate the intended jobs, even many at once, and reject all others.

mod gitops;
mod publisher;
mod spiffe;
mod tokens;

use std::{fs, path::Path, process::Stdio, time::Duration};

use api::v1;
use futures::future::join_all;
use harness::{
    Cluster,
    cluster::revolve,
    eventually,
    stage::{GROUP, LOOPBACK, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN},
};
use jsonwebtoken::get_current_timestamp;
use provider_sdk::http::{OutboundHttpClient, ParsedResponse};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::{
    publisher::{Authority, Publisher, Signer, merge_claims},
    tokens::{KUBERNETES, PIPELINES, Platform, github},
};

const GUIDE: &str = include_str!("../../../docs/guides/pipelines.md");
const GITHUB: &str = "https://token.actions.githubusercontent.com";
const EXCHANGE: &str = "grant_type=urn:ietf:params:oauth:grant-type:token-exchange\
    &subject_token_type=urn:ietf:params:oauth:token-type:jwt&subject_token=";

#[tokio::test]
async fn each_declaration_in_the_guide_accepts_only_its_own_pipeline() {
    let (web, signer) = (TrustedServer::start().await, Signer::rsa("one"));
    let cluster = Cluster::start_with(web.setup()).await;
    for platform in &PIPELINES {
        let public_issuer = (platform.claims)("", "")["iss"].as_str().unwrap().to_owned();
        let local_issuer = web.site.mock_issuer(&public_issuer, &signer);
        declare_identity(
            &cluster,
            &identity_name(platform),
            &yaml_from_guide(platform.name, 0, &[(&public_issuer, &local_issuer)]),
        )
        .await;
        check_platform(&cluster, platform, |claims| {
            signer.sign(&merge_claims(claims, &json!({ "iss": local_issuer })))
        })
        .await;
    }
}

#[tokio::test]
async fn kubernetes_keys_are_fetched_with_its_own_ca_and_token() {
    let (web, signer, authority) =
        (TrustedServer::start().await, Signer::rsa("one"), Authority::new("kubernetes"));
    let cluster = Cluster::start_with(web.setup()).await;
    let api = Publisher::start(authority.issue("127.0.0.1")).await;
    let dir = web.folder.path().to_str().unwrap();
    let publish = |signer: &Signer| {
        let node_token = signer.sign(&json!({ "sub": "system:serviceaccount:revolve:revolve" }));
        fs::write(format!("{dir}/token"), &node_token).unwrap();
        api.site().token = Some(node_token);
        api.publish("/openid/v1/jwks", json!({ "keys": [signer.jwk("sig")] }));
    };
    publish(&signer);
    let changes = [
        ("https://kubernetes.default.svc/", &*format!("{}/", api.url)),
        ("/var/run/secrets/kubernetes.io/serviceaccount", dir),
    ];
    let declaration = yaml_from_guide("Kubernetes", 0, &changes);
    declare_identity(&cluster, "kubernetes", &declaration).await;
    let claims = (KUBERNETES.claims)(KUBERNETES.ids[0], "reports");

    fs::write(format!("{dir}/ca.crt"), Authority::new("another").root.pem()).unwrap();
    assert_response(&exchange(&cluster, &signer.sign(&claims)).await, 503, "certificate");
    assert!(api.site().requested_paths.is_empty(), "the token was sent to a server with an untrusted CA");
    fs::write(format!("{dir}/ca.crt"), authority.root.pem()).unwrap();
    check_platform(&cluster, &KUBERNETES, |claims| signer.sign(claims)).await;

    let next = Signer::ec("two");
    publish(&next);
    assert_response(&exchange(&cluster, &next.sign(&claims)).await, 200, "access_token");

    let operator = cluster.folder().join("olga.token");
    assert!(
        cluster
            .cli(["token", "issue", "olga", "--role", "operator", "--out", path_str(&operator)])
            .status
            .success()
    );
    let file = write_identity(&cluster, "kubernetes", &declaration.replace(&api.url, &web.site.url));
    let moved = cluster.cli_as(&operator, ["apply", "-f", &file]);
    let stderr = String::from_utf8_lossy(&moved.stderr);
    assert!(stderr.contains("an admin has to declare it"), "an operator redirected the token: {stderr}");
}

#[tokio::test]
async fn concurrent_jobs_all_authenticate_and_wait_out_an_issuer_outage() {
    let (web, signer) = (TrustedServer::start().await, Signer::rsa("one"));
    let stage = Stage::start_empty(Setup { cluster: web.setup(), ..Setup::default() }).await;
    let (cluster, local_issuer) = (&stage.cluster, web.site.mock_issuer(GITHUB, &signer));
    for name in ["report", "twin"] {
        declare_identity(cluster, name, &yaml_from_guide("GitHub Actions", 0, &[(GITHUB, &local_issuer)]))
            .await;
    }
    let claims = merge_claims(&github("456789", "reports"), &json!({ "iss": local_issuer }));
    let proof = signer.sign(&claims);

    web.site.site().delay = Duration::from_millis(300);
    let (http, form) = (http_client(), format!("{EXCHANGE}{proof}&audience=unknown&audience=report"));
    for reply in join_all((0..200).map(|_| post_token_request(&http, "http", cluster, &form))).await {
        assert_response(&reply.unwrap(), 200, "access_token");
    }
    let reads = web.site.site().requested_paths.iter().filter(|path| path.ends_with("/keys")).count();
    assert!(reads <= 2, "the keys were read {reads} times");
    assert_response(&exchange(cluster, &proof).await, 400, "matches both `report` and `twin`");

    web.site.site().is_down = true;
    let next = Signer::ec("two");
    let waiting = exchange(cluster, &next.sign(&claims)).await;
    assert_response(&waiting, 503, "its issuer responded with status 503");
    assert_eq!(waiting.retry_after, Some(1));
    assert_response(&post_token_request(&http, "http", cluster, &form).await.unwrap(), 200, "access_token");

    let template = v1::LeaseTemplate {
        name: "read-orders".into(),
        target: TARGET.into(),
        role: GROUP.into(),
        max_ttl_ms: 600_000,
        identities: vec!["report".into()],
        ..Default::default()
    };
    let resources = vec![stage.target(ROTATOR_PASSWORD).into(), template.into()];
    let request = v1::ApplyRequest { resources, ..Default::default() };
    stage.call_with_retry("the template", async || stage.client.apply_resources(request.clone()).await).await;
    let (file, request_count) = (cluster.folder().join("proof"), web.site.site().requested_paths.len());
    fs::write(&file, next.sign(&claims)).unwrap();
    let jobs = join_all((0..3).map(|number| run_job(cluster, &file, number)));
    let (outputs, ()) = tokio::join!(jobs, async {
        eventually("the jobs to reach the unavailable issuer", WITHIN, async || {
            web.site.site().requested_paths.len() > request_count
        })
        .await;
        web.site.mock_issuer(GITHUB, &next);
        web.site.site().is_down = false;
    });
    for output in outputs {
        assert!(output.stdout.starts_with(b"revolve_"), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[tokio::test]
async fn explain_reports_why_a_token_is_refused_without_printing_it() {
    let (web, signer) = (TrustedServer::start().await, Signer::ec("one"));
    let (cluster, local_issuer) =
        (Cluster::start_with(web.setup()).await, web.site.mock_issuer(GITHUB, &signer));
    let sign = |changes: Value| {
        signer.sign(&merge_claims(
            &merge_claims(&github("456789", "reports"), &json!({ "iss": local_issuer })),
            &changes,
        ))
    };
    assert!(explain(&cluster, &sign(json!({}))).1.contains("no identity declares"));
    let declaration = yaml_from_guide("GitHub Actions", 0, &[(GITHUB, &local_issuer)]);
    declare_identity(&cluster, "report", &declaration).await;
    declare_identity(&cluster, "billing", &declaration.replace("456789", "111")).await;
    for (changes, expected_text) in [
        (json!({ "exp": get_current_timestamp() - 3_600 }), "it expired at"),
        (json!({ "nbf": get_current_timestamp() + 3_600 }), "check the clocks"),
        (json!({ "aud": "sts.amazonaws.com" }), "the nearest, `report`, differs in `aud`"),
        (json!({ "aud": "sts.amazonaws.com" }), "report aud NO revolve sts.amazonaws.com"),
        (json!({ "iss": format!("{local_issuer}/") }), "no identity has its issuer"),
        (json!({ "event_name": "pull_request_target" }), "report event_name NO schedule pull_request_target"),
        (json!({ "ref": null }), "report ref NO refs/heads/main (missing)"),
        (json!({ "ref": "\u{1b}[2J" }), r"report ref NO refs/heads/main \u{1b}[2J"),
    ] {
        let proof = sign(changes);
        let (code, printed) = explain(&cluster, &proof);
        assert!(code == 2 && printed.contains(expected_text), "{code}, expected {expected_text}: {printed}");
        assert_response(&exchange(&cluster, &proof).await, 400, "the proof is refused");
    }

    let proof = sign(json!({}));
    for (argument, code, expected_text) in
        [(&*proof, 0, "warning: a token passed as an argument"), (&proof[9..], 64, "neither a JWT")]
    {
        let output = cluster.cli(["identity", "explain", argument]);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && printed.contains(expected_text), "{printed}");
        assert!(!printed.contains(proof.rsplit('.').next().unwrap()), "{printed}");
    }
    let file = cluster.folder().join("proof");
    fs::write(&file, proof).unwrap();
    let mut piped = revolve(["identity", "explain", "-", "--identity", "billing", "-o", "json"]);
    piped.env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(1)));
    piped.env("REVOLVE_TOKEN_FILE", cluster.token_file()).env("XDG_CONFIG_HOME", cluster.folder());
    let output = piped.stdin(Stdio::from(fs::File::open(file).unwrap())).output().unwrap();
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
    let expected = json!({ "claim": "repository_id", "declared": "111", "found": "456789", "fits": false });
    assert_eq!(printed["identities"][0]["claims"][4], expected, "{printed}");
}

/// An HTTPS server whose CA is the only one in the node's system trust store.
struct TrustedServer {
    site: Publisher,
    folder: TempDir,
}

impl TrustedServer {
    async fn start() -> Self {
        let (authority, folder) = (Authority::new("web"), tempfile::tempdir().unwrap());
        fs::write(folder.path().join("web.pem"), authority.root.pem()).unwrap();
        Self { site: Publisher::start(authority.issue("127.0.0.1")).await, folder }
    }

    fn setup(&self) -> harness::Setup {
        let environment =
            vec![("SSL_CERT_FILE".to_owned(), path_str(&self.folder.path().join("web.pem")).to_owned())];
        harness::Setup { configuration: LOOPBACK.to_owned(), environment, ..Default::default() }
    }
}

/// Asserts that a renamed project is still accepted, and that another project with its old name is rejected with a reason.
async fn check_platform(cluster: &Cluster, platform: &Platform, sign: impl Fn(&Value) -> String) {
    let (Platform { ids: [own_id, other_id], claims, .. }, identity) = (platform, identity_name(platform));
    for name in ["reports", "renamed"] {
        assert_response(&exchange(cluster, &sign(&claims(own_id, name))).await, 200, "access_token");
    }
    let (code, printed) = explain(cluster, &sign(&claims(own_id, "reports")));
    assert!(code == 0 && printed.contains(&format!("it fits `{identity}`")), "{printed}");
    let impostor = claims(other_id, "reports");
    assert_response(&exchange(cluster, &sign(&impostor)).await, 400, impostor["sub"].as_str().unwrap());
    let (code, printed) = explain(cluster, &sign(&impostor));
    assert!(code == 2 && printed.contains(&format!("the nearest, `{identity}`")), "{printed}");
    if let Some([from, to]) = platform.other_job {
        let other_job = claims(own_id, "reports").to_string().replace(from, to).parse().unwrap();
        assert_response(
            &exchange(cluster, &sign(&other_job)).await,
            400,
            "no identity matches its issuer and claims",
        );
    }
}

fn identity_name(platform: &Platform) -> String {
    platform.name.to_lowercase().replace(' ', "-")
}

/// Returns a YAML block from under a heading of the guide, with its addresses and paths replaced by the test's.
fn yaml_from_guide(heading: &str, block: usize, changes: &[(&str, &str)]) -> String {
    let section = GUIDE.split_once(&format!("\n## {heading}\n")).unwrap().1;
    let block = section.split("```yaml\n").nth(block + 1).unwrap().split_once("```").unwrap().0;
    changes.iter().fold(block.to_owned(), |block, (from, to)| {
        assert!(block.contains(from), "the guide does not name {from}: {block}");
        block.replace(from, to)
    })
}

fn write_identity(cluster: &Cluster, name: &str, authentication: &str) -> String {
    let rest = "owner: team\npurpose: reports\nworkload: reports\nenvironment: test\nreviewBy: 2099-01-01\n";
    let spec = format!("{rest}{authentication}").replace('\n', "\n  ");
    let file = cluster.folder().join("identity.yaml");
    let head = format!("apiVersion: revolve/v1\nkind: Identity\nmetadata: {{name: {name}}}\n");
    fs::write(&file, format!("{head}spec:\n  {spec}\n")).unwrap();
    path_str(&file).to_owned()
}

async fn declare_identity(cluster: &Cluster, name: &str, authentication: &str) {
    let file = write_identity(cluster, name, authentication);
    let output = eventually("the newest feature level", WITHIN, async || {
        let output = cluster.cli(["apply", "-f", &file]);
        (!String::from_utf8_lossy(&output.stderr).contains("[unsupported]")).then_some(output)
    })
    .await;
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Runs `identity explain`, and returns the exit code and the output with repeated spaces collapsed.
fn explain(cluster: &Cluster, proof: &str) -> (i32, String) {
    let file = cluster.folder().join("proof");
    fs::write(&file, format!("{proof}\n")).unwrap();
    let output = cluster.cli(["identity", "explain", path_str(&file)]);
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (
        output.status.code().unwrap(),
        printed.split(' ').filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" "),
    )
}

async fn run_job(cluster: &Cluster, proof: &Path, number: u32) -> std::process::Output {
    let (lease, task) = (format!("{TARGET}/{GROUP}"), format!("job-{number}"));
    let mut command =
        revolve(["exec", "--lease", &lease, "--task", &task, "--identity", "report", "--proof"]);
    command.arg(proof).args(["--", "sh", "-c", "echo $LEASE_USERNAME"]);
    command.env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(1)));
    command.env("XDG_CONFIG_HOME", cluster.folder()).env("REVOLVE_TIMEOUT", "60s");
    tokio::process::Command::from(command).kill_on_drop(true).output().await.unwrap()
}

fn http_client() -> OutboundHttpClient {
    OutboundHttpClient::new(None, WITHIN).unwrap()
}

async fn exchange(cluster: &Cluster, proof: &str) -> ParsedResponse {
    post_token_request(&http_client(), "http", cluster, &format!("{EXCHANGE}{proof}")).await.unwrap()
}

async fn post_token_request(
    http: &OutboundHttpClient,
    scheme: &str,
    cluster: &Cluster,
    form: &str,
) -> Result<ParsedResponse, provider_sdk::Fault> {
    let url = format!("{scheme}://{}/oauth/token", cluster.client_address(1));
    let request = http.request("POST".parse().unwrap(), &url).body(form.to_owned());
    http.send(request.header("content-type", "application/x-www-form-urlencoded")).await
}

#[track_caller]
fn assert_response(reply: &ParsedResponse, status: u16, expected_text: &str) {
    let body = String::from_utf8_lossy(&reply.body);
    assert!(
        reply.status == status && body.contains(expected_text),
        "expected {status} {expected_text}: {} {body}",
        reply.status
    );
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}
