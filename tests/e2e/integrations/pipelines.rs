//! The declarations of docs/guides/pipelines.md let the right jobs in, however many begin at once, and no others.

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
    publisher::{Authority, Publisher, Signer, with},
    tokens::{KUBERNETES, PIPELINES, Platform, github},
};

const GUIDE: &str = include_str!("../../../docs/guides/pipelines.md");
const GITHUB: &str = "https://token.actions.githubusercontent.com";
const EXCHANGE: &str = "grant_type=urn:ietf:params:oauth:grant-type:token-exchange\
    &subject_token_type=urn:ietf:params:oauth:token-type:jwt&subject_token=";

#[tokio::test]
async fn each_declaration_of_the_guide_lets_its_own_pipeline_in_and_no_other() {
    let (web, signer) = (Web::start().await, Signer::rsa("one"));
    let cluster = Cluster::start_with(web.setup()).await;
    for platform in &PIPELINES {
        let public = (platform.claims)("", "")["iss"].as_str().unwrap().to_owned();
        let here = web.site.host(&public, &signer);
        declare(&cluster, &identity_of(platform), &from_guide(platform.name, 0, &[(&public, &here)])).await;
        examine(&cluster, platform, |claims| signer.sign(&with(claims, &json!({ "iss": here })))).await;
    }
}

#[tokio::test]
async fn kubernetes_is_asked_for_its_keys_with_its_own_authority_and_token() {
    let (web, signer, authority) = (Web::start().await, Signer::rsa("one"), Authority::new("kubernetes"));
    let cluster = Cluster::start_with(web.setup()).await;
    let api = Publisher::start(authority.issue("127.0.0.1")).await;
    let folder = web.folder.path().to_str().unwrap();
    let publish = |signer: &Signer| {
        let own = signer.sign(&json!({ "sub": "system:serviceaccount:revolve:revolve" }));
        fs::write(format!("{folder}/token"), &own).unwrap();
        api.site().token = Some(own);
        api.publish("/openid/v1/jwks", json!({ "keys": [signer.jwk("sig")] }));
    };
    publish(&signer);
    let changes = [
        ("https://kubernetes.default.svc/", &*format!("{}/", api.url)),
        ("/var/run/secrets/kubernetes.io/serviceaccount", folder),
    ];
    let declaration = from_guide("Kubernetes", 0, &changes);
    declare(&cluster, "kubernetes", &declaration).await;
    let claims = (KUBERNETES.claims)(KUBERNETES.ids[0], "reports");

    fs::write(format!("{folder}/ca.crt"), Authority::new("another").root.pem()).unwrap();
    assert_says(&exchange(&cluster, &signer.sign(&claims)).await, 503, "certificate");
    assert!(api.site().asked.is_empty(), "the token went to a server of another authority");
    fs::write(format!("{folder}/ca.crt"), authority.root.pem()).unwrap();
    examine(&cluster, &KUBERNETES, |claims| signer.sign(claims)).await;

    let next = Signer::ec("two");
    publish(&next);
    assert_says(&exchange(&cluster, &next.sign(&claims)).await, 200, "access_token");

    let operator = cluster.folder().join("olga.token");
    assert!(
        cluster
            .cli(["token", "issue", "olga", "--role", "operator", "--out", text(&operator)])
            .status
            .success()
    );
    let file = write_identity(&cluster, "kubernetes", &declaration.replace(&api.url, &web.site.url));
    let moved = cluster.cli_as(&operator, ["apply", "-f", &file]);
    let said = String::from_utf8_lossy(&moved.stderr);
    assert!(said.contains("an admin has to declare it"), "an operator sends the token elsewhere: {said}");
}

#[tokio::test]
async fn jobs_that_begin_together_all_get_in_and_wait_for_an_issuer_that_is_down() {
    let (web, signer) = (Web::start().await, Signer::rsa("one"));
    let stage = Stage::bare(Setup { cluster: web.setup(), ..Setup::default() }).await;
    let (cluster, here) = (&stage.cluster, web.site.host(GITHUB, &signer));
    for name in ["report", "twin"] {
        declare(cluster, name, &from_guide("GitHub Actions", 0, &[(GITHUB, &here)])).await;
    }
    let claims = with(&github("456789", "reports"), &json!({ "iss": here }));
    let proof = signer.sign(&claims);

    web.site.site().delay = Duration::from_millis(300);
    let (http, form) = (http(), format!("{EXCHANGE}{proof}&audience=unknown&audience=report"));
    for reply in join_all((0..200).map(|_| post(&http, "http", cluster, &form))).await {
        assert_says(&reply.unwrap(), 200, "access_token");
    }
    let reads = web.site.site().asked.iter().filter(|path| path.ends_with("/keys")).count();
    assert!(reads <= 2, "the keys were read {reads} times");
    assert_says(&exchange(cluster, &proof).await, 400, "matches both `report` and `twin`");

    web.site.site().is_down = true;
    let next = Signer::ec("two");
    let waiting = exchange(cluster, &next.sign(&claims)).await;
    assert_says(&waiting, 503, "its issuer responded with status 503");
    assert_eq!(waiting.retry_after, Some(1));
    assert_says(&post(&http, "http", cluster, &form).await.unwrap(), 200, "access_token");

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
    stage.asked("the template", async || stage.client.apply_resources(request.clone()).await).await;
    let (file, asked) = (cluster.folder().join("proof"), web.site.site().asked.len());
    fs::write(&file, next.sign(&claims)).unwrap();
    let jobs = join_all((0..3).map(|number| job(cluster, &file, number)));
    let (ended, ()) = tokio::join!(jobs, async {
        eventually("the issuer to fail the jobs", WITHIN, async || web.site.site().asked.len() > asked).await;
        web.site.host(GITHUB, &next);
        web.site.site().is_down = false;
    });
    for output in ended {
        assert!(output.stdout.starts_with(b"revolve_"), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[tokio::test]
async fn explain_says_why_a_token_is_refused_and_never_repeats_it() {
    let (web, signer) = (Web::start().await, Signer::ec("one"));
    let (cluster, here) = (Cluster::start_with(web.setup()).await, web.site.host(GITHUB, &signer));
    let sign = |changes: Value| {
        signer.sign(&with(&with(&github("456789", "reports"), &json!({ "iss": here })), &changes))
    };
    assert!(explain(&cluster, &sign(json!({}))).1.contains("no identity declares"));
    let declaration = from_guide("GitHub Actions", 0, &[(GITHUB, &here)]);
    declare(&cluster, "report", &declaration).await;
    declare(&cluster, "billing", &declaration.replace("456789", "111")).await;
    for (changes, said) in [
        (json!({ "exp": get_current_timestamp() - 3_600 }), "it expired at"),
        (json!({ "nbf": get_current_timestamp() + 3_600 }), "check the clocks"),
        (json!({ "aud": "sts.amazonaws.com" }), "the nearest, `report`, differs in `aud`"),
        (json!({ "aud": "sts.amazonaws.com" }), "report aud NO revolve sts.amazonaws.com"),
        (json!({ "iss": format!("{here}/") }), "no identity matches its issuer"),
        (json!({ "event_name": "pull_request_target" }), "report event_name NO schedule pull_request_target"),
        (json!({ "ref": null }), "report ref NO refs/heads/main (missing)"),
        (json!({ "ref": "\u{1b}[2J" }), r"report ref NO refs/heads/main \u{1b}[2J"),
    ] {
        let proof = sign(changes);
        let (code, shown) = explain(&cluster, &proof);
        assert!(code == 2 && shown.contains(said), "{code}, expected {said}: {shown}");
        assert_says(&exchange(&cluster, &proof).await, 400, "the proof is refused");
    }

    let proof = sign(json!({}));
    for (argument, code, said) in
        [(&*proof, 0, "warning: a token passed as an argument"), (&proof[9..], 64, "neither a JWT")]
    {
        let output = cluster.cli(["identity", "explain", argument]);
        let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.code() == Some(code) && shown.contains(said), "{shown}");
        assert!(!shown.contains(proof.rsplit('.').next().unwrap()), "{shown}");
    }
    let file = cluster.folder().join("proof");
    fs::write(&file, proof).unwrap();
    let mut piped = revolve(["identity", "explain", "-", "--identity", "billing", "-o", "json"]);
    piped.env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(1)));
    piped.env("REVOLVE_TOKEN_FILE", cluster.token_file()).env("XDG_CONFIG_HOME", cluster.folder());
    let output = piped.stdin(Stdio::from(fs::File::open(file).unwrap())).output().unwrap();
    let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
    let expected = json!({ "claim": "repository_id", "declared": "111", "found": "456789", "fits": false });
    assert_eq!(shown["identities"][0]["claims"][4], expected, "{shown}");
}

/// A server of the only authority that the node's system trusts.
struct Web {
    site: Publisher,
    folder: TempDir,
}

impl Web {
    async fn start() -> Self {
        let (authority, folder) = (Authority::new("web"), tempfile::tempdir().unwrap());
        fs::write(folder.path().join("web.pem"), authority.root.pem()).unwrap();
        Self { site: Publisher::start(authority.issue("127.0.0.1")).await, folder }
    }

    fn setup(&self) -> harness::Setup {
        let environment =
            vec![("SSL_CERT_FILE".to_owned(), text(&self.folder.path().join("web.pem")).to_owned())];
        harness::Setup { nodes: 1, configuration: LOOPBACK.to_owned(), environment, ..Default::default() }
    }
}

/// A renamed project stays in. One that takes its name stays out, and is told why.
async fn examine(cluster: &Cluster, platform: &Platform, sign: impl Fn(&Value) -> String) {
    let (Platform { ids: [own, other], claims, .. }, identity) = (platform, identity_of(platform));
    for name in ["reports", "renamed"] {
        assert_says(&exchange(cluster, &sign(&claims(own, name))).await, 200, "access_token");
    }
    let (code, shown) = explain(cluster, &sign(&claims(own, "reports")));
    assert!(code == 0 && shown.contains(&format!("it fits `{identity}`")), "{shown}");
    let stranger = claims(other, "reports");
    assert_says(&exchange(cluster, &sign(&stranger)).await, 400, stranger["sub"].as_str().unwrap());
    let (code, shown) = explain(cluster, &sign(&stranger));
    assert!(code == 2 && shown.contains(&format!("the nearest, `{identity}`")), "{shown}");
    if let Some([from, to]) = platform.other_job {
        let job = claims(own, "reports").to_string().replace(from, to).parse().unwrap();
        assert_says(&exchange(cluster, &sign(&job)).await, 400, "no identity has");
    }
}

fn identity_of(platform: &Platform) -> String {
    platform.name.to_lowercase().replace(' ', "-")
}

/// A YAML block under a heading, with its addresses and files replaced by those of the test.
fn from_guide(heading: &str, block: usize, changes: &[(&str, &str)]) -> String {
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
    text(&file).to_owned()
}

async fn declare(cluster: &Cluster, name: &str, authentication: &str) {
    let file = write_identity(cluster, name, authentication);
    let output = eventually("the newest feature level", WITHIN, async || {
        let output = cluster.cli(["apply", "-f", &file]);
        (!String::from_utf8_lossy(&output.stderr).contains("[unsupported]")).then_some(output)
    })
    .await;
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
}

/// The exit code, and the output with single spaces.
fn explain(cluster: &Cluster, proof: &str) -> (i32, String) {
    let file = cluster.folder().join("proof");
    fs::write(&file, format!("{proof}\n")).unwrap();
    let output = cluster.cli(["identity", "explain", text(&file)]);
    let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (
        output.status.code().unwrap(),
        shown.split(' ').filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" "),
    )
}

async fn job(cluster: &Cluster, proof: &Path, number: u32) -> std::process::Output {
    let (lease, task) = (format!("{TARGET}/{GROUP}"), format!("job-{number}"));
    let mut command =
        revolve(["exec", "--lease", &lease, "--task", &task, "--identity", "report", "--proof"]);
    command.arg(proof).args(["--", "sh", "-c", "echo $LEASE_USERNAME"]);
    command.env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(1)));
    command.env("XDG_CONFIG_HOME", cluster.folder()).env("REVOLVE_TIMEOUT", "60s");
    tokio::process::Command::from(command).kill_on_drop(true).output().await.unwrap()
}

fn http() -> OutboundHttpClient {
    OutboundHttpClient::new(None, WITHIN).unwrap()
}

async fn exchange(cluster: &Cluster, proof: &str) -> ParsedResponse {
    post(&http(), "http", cluster, &format!("{EXCHANGE}{proof}")).await.unwrap()
}

async fn post(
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
fn assert_says(reply: &ParsedResponse, status: u16, said: &str) {
    let body = String::from_utf8_lossy(&reply.body);
    assert!(
        reply.status == status && body.contains(said),
        "expected {status} {said}: {} {body}",
        reply.status
    );
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}
