//! Secrets do not leak into logs, data files, audit records, statements sent to PostgreSQL, or any output other than the one-time
//! reveal.

use harness::{
    canary::{self, Canary, Sighting},
    eventually,
};
use revolve_client::v1;
use secrecy::ExposeSecret;

use harness::stage::{CREDENTIAL, GROUP, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN, alternating_users};

/// The number of canaries, at the start of the list, that the test itself sets in PostgreSQL.
const SET_BY_TEST: usize = 2;
const ADOPTED_PASSWORD: &str = "adopted-canary-4f1c9b27";

/// A setup in which the nodes log everything that they do.
fn verbose_setup() -> Setup {
    Setup { cluster: harness::Setup::three_nodes().with_verbose_logs(), ..Setup::default() }
}

#[tokio::test]
async fn secrets_appear_only_in_the_one_time_reveal() {
    let stage = Stage::start_empty(Setup { moto: true, ..verbose_setup() }).await;
    let mut canaries = vec![
        Canary::new("the admin password of the target", ROTATOR_PASSWORD),
        Canary::new("the adopted password", ADOPTED_PASSWORD),
    ];
    adopt(&stage).await;
    for round in 1..=2 {
        stage.rotate().await;
        canaries.push(Canary::new(&format!("the password of round {round}"), stage.secret().await.password));
    }
    let grant = reveal_grant(&stage, &mut canaries).await;
    send_invalid_requests(&stage).await;
    for name in ["auditor-1", "operator-1"] {
        let role = name.split('-').next().unwrap_or_default();
        let token = stage.cluster.token(name, name, role).await;
        canaries.push(Canary::new(name, token.expose_secret().rsplit('.').next().unwrap_or_default()));
    }

    let mut found = search_cli_output(&stage, &canaries, &grant);
    found.extend(search_audit_log(&stage, &canaries).await);
    found.extend(canary::search(&canaries, stage.cluster.folder()).unwrap());
    // Skip the passwords that the test itself sent to PostgreSQL in plain SQL.
    let postgres_log = std::fs::read(stage.postgres.folder().join("postgres.stderr")).unwrap();
    found.extend(
        canaries[SET_BY_TEST..].iter().flat_map(|canary| canary.find("PostgreSQL's log", &postgres_log)),
    );
    assert!(found.is_empty(), "{found:#?}");
}

#[tokio::test]
async fn keys_and_tokens_appear_only_in_their_own_files() {
    let stage = Stage::start_empty(verbose_setup()).await;
    let token = stage.cluster.admin_token();
    let root_key = std::fs::read_to_string(stage.cluster.folder().join("root.key")).unwrap();
    let canaries = [
        Canary::new("the admin token", token.expose_secret().rsplit('.').next().unwrap_or_default()),
        Canary::new("the root key", root_key.trim()),
    ];
    let mut places: Vec<String> = canary::search(&canaries, stage.cluster.folder())
        .unwrap()
        .into_iter()
        .map(|found| found.place)
        .collect();
    places.dedup();
    let names: Vec<&str> = places.iter().filter_map(|place| place.rsplit('/').next()).collect();
    assert!(names.iter().all(|name| ["admin.token", "root.key"].contains(name)), "{places:?}");
    assert_eq!(names.len(), 2, "each is found in its own file: {places:?}");
}

#[tokio::test]
async fn debug_bundle_contains_no_secret_and_matches_its_manifest() {
    let stage = Stage::start_empty(verbose_setup()).await;
    let in_url = "swordfish-in-a-url-81c2";
    let mut canaries = plant_canaries(&stage, in_url).await;
    let grant = reveal_grant(&stage, &mut canaries).await;
    send_invalid_requests(&stage).await;
    let operator = stage.cluster.token("operator-1", "operator-1", "operator").await;
    let secret = |token: &str| token.trim().rsplit('.').next().unwrap_or_default().to_owned();
    canaries.push(Canary::new("a token", secret(operator.expose_secret())));
    canaries.push(Canary::new("the admin token", secret(stage.cluster.admin_token().expose_secret())));
    let root_key = std::fs::read_to_string(stage.cluster.folder().join("root.key")).unwrap();
    canaries.push(Canary::new("the root key", root_key.trim()));
    let bytes = base64::Engine::decode(&base64::engine::general_purpose::STANDARD, root_key.trim()).unwrap();
    canaries.push(Canary::new("the bytes of the root key", bytes));

    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("bundle.tar.gz");
    let file = archive.to_str().unwrap();
    let token_file = directory.path().join("operator");
    std::fs::write(&token_file, operator.expose_secret()).unwrap();
    std::fs::set_permissions(&token_file, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    let denied = stage.cluster.cli_as(&token_file, ["debug", "bundle", "--out", file]);
    assert_eq!(denied.status.code(), Some(4), "{}", String::from_utf8_lossy(&denied.stderr));
    assert!(!archive.exists(), "a refused request leaves no archive");
    std::fs::remove_file(&token_file).unwrap();

    let created = stage.cluster.cli(["debug", "bundle", "--out", file, "--reason", "the canaries"]);
    assert!(created.status.success(), "{}", String::from_utf8_lossy(&created.stderr));
    let packed = std::fs::read(&archive).unwrap();
    let unpacked =
        run_tool("tar", &["-xzf", file, "-C", directory.path().to_str().unwrap()], directory.path());
    assert!(unpacked.contains("ended well"), "{unpacked}");
    let bundle_dir = directory.path().join("revolve-debug");
    assert_matches_manifest(&bundle_dir);
    let mut found = canary::search(&canaries, directory.path()).unwrap();
    found.extend(canaries.iter().flat_map(|canary| canary.find("the archive", &packed)));
    assert!(found.is_empty(), "{found:#?}");
    let summary = std::fs::read_to_string(bundle_dir.join("node-1/summary.json")).unwrap();
    assert!(summary.contains("\"grantsByStage\"") && !summary.contains(&grant), "{summary}");
    let collected = stage.audit("").await.into_iter().filter(|record| record.action == "debug.collect");
    let reasons: Vec<_> = collected.filter(|record| record.refused.is_empty()).map(|it| it.detail).collect();
    assert_eq!(reasons, ["the canaries"; 3], "once for each node");
}

/// Plants a secret in every field of the fixture that takes one, and one in URLs in fields where users might write them.
async fn plant_canaries(stage: &Stage, in_url: &str) -> Vec<Canary> {
    let url = format!("https://bob:{in_url}@wiki.example/runbook");
    let identity = v1::Identity { purpose: format!("see {url}"), ..harness::stage::identity() };
    let mut credential = harness::stage::credential(&alternating_users());
    let sql = format!("ALTER ROLE app_a PASSWORD '{ADOPTED_PASSWORD}'");
    stage.postgres.admin().await.batch_execute(&sql).await.unwrap();
    credential.adopt_password = ADOPTED_PASSWORD.into();
    let schedule = harness::stage::schedule(harness::stage::no_overlap());
    let target = stage.target(ROTATOR_PASSWORD);
    stage.apply(vec![identity.into(), target.into(), credential.into(), schedule.into()]).await;
    let mut url_target = stage.target(ROTATOR_PASSWORD);
    url_target.params.insert("host".into(), format!("postgres://bob:{in_url}@db"));
    let request = v1::ApplyRequest { resources: vec![url_target.into()], ..Default::default() };
    // The password must not leak, whether or not the request is accepted.
    drop(stage.client.apply(request).await);
    stage.apply(vec![stage.target(ROTATOR_PASSWORD).into()]).await;
    stage.rotate().await;
    vec![
        Canary::new("the admin password of the target", ROTATOR_PASSWORD),
        Canary::new("the adopted password", ADOPTED_PASSWORD),
        Canary::new("a password in a URL", in_url),
        Canary::new("the generated password", stage.secret().await.password),
    ]
}

/// Asserts that the bundle has every node's files, that they match the manifest, and that none is empty.
fn assert_matches_manifest(bundle_dir: &std::path::Path) {
    let manifest = std::fs::read(bundle_dir.join("manifest.json")).unwrap();
    let manifest: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
    let mut sums = String::new();
    let mut names = Vec::new();
    for file in manifest["files"].as_array().unwrap() {
        let (path, sum) = (file["path"].as_str().unwrap(), file["sha256"].as_str().unwrap());
        assert!(file["bytes"].as_u64().unwrap() > 2, "{file}");
        sums.push_str(&format!("{sum}  {path}\n"));
        names.push(path.to_owned());
    }
    for id in 1..=3 {
        for name in ["about.json", "summary.json", "log.txt", "metrics.txt", "cluster.txt", "settings.json"] {
            assert!(names.contains(&format!("node-{id}/{name}")), "{names:?}");
        }
    }
    let list = bundle_dir.join("sums");
    std::fs::write(&list, sums).unwrap();
    let checked = run_tool("sha256sum", &["--check", "--quiet", "sums"], bundle_dir);
    assert!(checked.contains("ended well"), "{checked}");
    let log = std::fs::read_to_string(bundle_dir.join("node-1/log.txt")).unwrap();
    assert!(log.lines().count() > 10, "{log}");
}

/// Runs an external tool. Returns its output, followed by `ended well` or `failed`.
fn run_tool(program: &str, arguments: &[&str], directory: &std::path::Path) -> String {
    let output = std::process::Command::new(program).args(arguments).current_dir(directory).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let end = if output.status.success() { "ended well" } else { "failed" };
    format!("{}{end}", String::from_utf8_lossy(&text))
}

/// Declares the credential with an existing password, and sets that password on the server.
async fn adopt(stage: &Stage) {
    let sql = format!("ALTER ROLE app_a PASSWORD '{ADOPTED_PASSWORD}'");
    stage.postgres.admin().await.batch_execute(&sql).await.unwrap();
    let mut credential = harness::stage::credential(&alternating_users());
    credential.adopt_password = ADOPTED_PASSWORD.into();
    credential.stores = vec![v1::Placement {
        store: "aws".into(),
        path: harness::stage::AWS_PATH.into(),
        ..Default::default()
    }];
    let resources = vec![
        harness::stage::identity().into(),
        stage.target(ROTATOR_PASSWORD).into(),
        harness::stage::aws_store(stage.moto()).into(),
        credential.into(),
        harness::stage::schedule(harness::stage::no_overlap()).into(),
    ];
    stage.apply(resources).await;
    assert_eq!(stage.secret().await.password, ADOPTED_PASSWORD);
}

/// Creates an active grant, reveals its secret to the requester through the CLI, and returns its id.
async fn reveal_grant(stage: &Stage, canaries: &mut Vec<Canary>) -> String {
    let token = stage.cluster.token("alice", "alice", "operator").await;
    let alice = stage.cluster.client(token.clone());
    let request = v1::RequestGrantRequest {
        target: TARGET.into(),
        role: GROUP.into(),
        duration_ms: 600_000,
        ticket: "INC-1".into(),
        reason: "canaries".into(),
    };
    let id = alice.request_grant(request).await.unwrap().id;
    stage.client.approve_grant(v1::ApproveGrantRequest { id: id.clone() }).await.unwrap();
    eventually("the grant to be active", WITHIN, async || {
        let grant = alice.get_grant(v1::GetGrantRequest { id: id.clone() }).await;
        let grant = grant.map_err(|error| error.to_string())?.grant.unwrap();
        if grant.stage == "active" { Ok(()) } else { Err(format!("{grant:?}")) }
    })
    .await;
    let token_file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(token_file.path(), token.expose_secret()).unwrap();
    let output = stage.cluster.cli_as(token_file.path(), ["breakglass", "reveal", &id, "-o", "json"]);
    let revealed: serde_json::Value = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", String::from_utf8_lossy(&output.stderr)));
    let password = revealed["password"].as_str().expect("the reveal shows the password").to_owned();
    let login = harness::stage::Login {
        version: 0,
        username: revealed["username"].as_str().unwrap_or_default().to_owned(),
        password: password.clone(),
    };
    assert!(login.works(&stage.postgres).await);
    canaries.push(Canary::new("the password of the grant", password));
    id
}

/// Sends invalid requests whose error messages could plausibly echo their input.
async fn send_invalid_requests(stage: &Stage) {
    let mut other = harness::stage::credential(&harness::stage::single_user());
    other.adopt_password = ADOPTED_PASSWORD.into();
    let request = v1::ApplyRequest { resources: vec![other.into()], ..Default::default() };
    stage.client.apply(request).await.expect_err("the strategy of a credential cannot be changed");
    let mut invalid_target = stage.target(ROTATOR_PASSWORD);
    invalid_target.params.insert("no_such_parameter".into(), "x".into());
    let request = v1::ApplyRequest { resources: vec![invalid_target.into()], ..Default::default() };
    stage.client.apply(request).await.expect_err("an unknown parameter is rejected");
}

/// Searches the output of every CLI command that prints state.
fn search_cli_output(stage: &Stage, canaries: &[Canary], grant: &str) -> Vec<Sighting> {
    let commands: Vec<Vec<&str>> = vec![
        vec!["status"],
        vec!["cluster", "status"],
        vec!["key", "status"],
        vec!["identity", "list"],
        vec!["target", "get", TARGET],
        vec!["store", "get", "aws"],
        vec!["credential", "get", CREDENTIAL],
        vec!["schedule", "get", CREDENTIAL],
        vec!["rotation", "list"],
        vec!["rotation", "get", "rot-1"],
        vec!["breakglass", "get", grant],
        vec!["breakglass", "list"],
        vec!["token", "list"],
        vec!["audit", "list"],
        vec!["audit", "verify"],
    ];
    let mut found = Vec::new();
    for command in commands {
        for format in ["table", "json", "yaml"] {
            let output = stage.cluster.cli(command.iter().copied().chain(["-o", format]));
            let place = format!("revolve {} -o {format}", command.join(" "));
            let usable = matches!(output.status.code(), Some(0 | 2));
            assert!(usable, "{place}: {}", String::from_utf8_lossy(&output.stderr));
            assert!(!output.stdout.is_empty(), "{place} prints something");
            for canary in canaries {
                found.extend(canary.find(&place, &output.stdout));
                found.extend(canary.find(&place, &output.stderr));
            }
        }
    }
    found
}

async fn search_audit_log(stage: &Stage, canaries: &[Canary]) -> Vec<Sighting> {
    let records = stage.audit("").await;
    assert!(records.len() > 20, "too few audit records to search");
    let texts: Vec<String> = records.iter().map(|record| format!("{record:?}")).collect();
    texts
        .iter()
        .flat_map(|text| canaries.iter().flat_map(move |canary| canary.find("an audit record", text)))
        .collect()
}
