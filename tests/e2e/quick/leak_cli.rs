//! `revolve leak`: from a value or a report to its credential, and to its revocation.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use harness::stage::{
    CREDENTIAL, Consumer, GROUP, Login, TARGET, break_glass::People, demo::DemoStage, identity,
};
use harness::{Cluster, Setup};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

/// Runs `revolve leak`, and asserts that it never prints the secret.
struct LeakCli<'a> {
    cluster: &'a Cluster,
    token_file: &'a Path,
    secret: &'a str,
}

impl LeakCli<'_> {
    /// Returns stdout followed by stderr. It blocks, so a consumer needs another thread.
    #[track_caller]
    fn run(&self, line: &str, stdin: &str, exit_code: i32) -> String {
        let input = tempfile::NamedTempFile::new().unwrap();
        fs::write(&input, stdin).unwrap();
        let mut command = self.cluster.command(["leak"].into_iter().chain(line.split(' ')));
        let output = command
            .env("REVOLVE_TOKEN_FILE", self.token_file)
            .stdin(input.reopen().unwrap())
            .output()
            .unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(exit_code), "{line}\n{printed}");
        assert!(!printed.contains(self.secret), "{line}\n{printed}");
        printed
    }

    #[track_caller]
    fn json(&self, line: &str, stdin: &str, exit_code: i32) -> Value {
        let printed = self.run(&format!("{line} -o json"), stdin, exit_code);
        serde_json::Deserializer::from_str(&printed).into_iter().next().unwrap().unwrap()
    }
}

fn gitleaks_report(values: &[&str]) -> String {
    let finding = |value| json!({ "RuleID": "generic", "Secret": value, "File": format!("logs/{value}.txt"), "StartLine": 7 });
    Value::from_iter(values.iter().map(finding)).to_string()
}

async fn start_stage() -> DemoStage {
    DemoStage::with_credential(Setup::default()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reported_value_is_named_revoked_and_replaced_once() {
    let stage = start_stage().await;
    let _api = Consumer::follow(&stage.consumer("api").await);
    let leaked = stage.secret().await;
    let cli = LeakCli {
        cluster: &stage.cluster,
        token_file: &stage.cluster.token_file(),
        secret: &leaked.password,
    };
    let report = gitleaks_report(&[&leaked.password, "not-a-secret-of-ours"]);

    // The value is in the second batch of digests.
    let log: String = (0..6_000).map(|number| format!("request{number}\n")).collect();
    let printed = cli.run("check", &format!("{log}password={0}\nagain {0}\n", leaked.password), 2);
    for expected in ["credential/orders-db version 1", "stdin:6001", "stdin:6002", "works", "consumer/api"] {
        assert!(printed.contains(expected), "{expected}\n{printed}");
    }
    let repeated = cli.json("check", &format!("password={}\n", leaked.password).repeat(23), 2);
    assert_eq!(repeated["matches"][0]["locations"][19], "stdin:20");
    assert_eq!(repeated["matches"][0]["moreLocations"], 3);
    assert_eq!((repeated.get("findings"), repeated.get("unmatchedFindings")), (None, None));
    assert!(cli.run("revoke", &report, 64).contains("--yes"));
    assert_eq!(cli.json("list", "", 0), json!([]));

    let result = cli.json(&format!("revoke --yes --reason={}", leaked.password), &report, 0);
    let leak = &result["leaks"][0];
    assert_eq!((&leak["location"], &result["unmatchedFindings"]), (&json!("logs/[secret].txt:7"), &json!(1)));
    assert!(stage.log_in(&leaked).await.is_none());
    let timeline = cli.run(&format!("get {}", leak["id"].as_str().unwrap()), "", 0);
    assert!(
        ["closed", "refused", "by version 2", "switched"].iter().all(|step| timeline.contains(step)),
        "{timeline}"
    );

    assert_eq!(cli.json("check", &report, 0)["matches"][0]["name"], CREDENTIAL);
    assert_eq!(cli.json("revoke --yes", &report, 0)["leaks"][0]["id"], leak["id"]);
    let replacement = stage.secret().await;
    assert!(replacement.version == 2 && stage.log_in(&replacement).await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scanner_reports_by_policy_and_replace_first_waits_for_consumers() {
    let stage = start_stage().await;
    let (api, leaked) = (stage.consumer("api").await, stage.secret().await);
    let admin = LeakCli {
        cluster: &stage.cluster,
        token_file: &stage.cluster.token_file(),
        secret: &leaked.password,
    };
    let (token, token_file) =
        (stage.cluster.token("ci", "ci", "scanner").await, tempfile::NamedTempFile::new().unwrap());
    fs::write(&token_file, token.expose_secret()).unwrap();
    let scanner = LeakCli { token_file: token_file.path(), ..admin };

    scanner.run("revoke --yes", &leaked.password, 4);
    assert_eq!(scanner.json("revoke --by-policy --yes", &leaked.password, 2)["leaks"][0]["action"], "alert");
    assert!(
        admin
            .run("revoke --yes --leaked-at 2999-01-01T00:00:00Z", &leaked.password, 64)
            .contains("in the future")
    );
    assert!(admin.run("get leak-1", "", 0).contains("revolve leak revoke --incident leak-1"));
    assert!(admin.run("revoke --incident leak-1", "", 64).contains("--yes"));
    admin.run("revoke --incident leak-1 --yes build.log", "", 64);
    admin.run(&format!("revoke --yes --incident={}", leaked.password), "", 64);
    let flags = "--replace-first --yes --timeout 1s --reason INC-42 --leaked-at 2020-01-02T03:04:05Z";
    let printed = admin.run(&format!("revoke --incident leak-1 {flags}"), "", 124);
    for expected in
        ["deadline", "no later than", "by ci\n", "to replace-first by admin: INC-42", "2020-01-02T03:04:05Z"]
    {
        assert!(printed.contains(expected), "{expected}\n{printed}");
    }
    assert!(scanner.run("revoke --by-policy --yes", &leaked.password, 0).contains("responding"));
    assert!(stage.log_in(&leaked).await.is_some(), "`api` has not switched yet");
    let _api = Consumer::follow(&api);
    admin.run("revoke --replace-first --yes", &leaked.password, 0);
    assert!(stage.log_in(&leaked).await.is_none());

    let header = format!("> Authorization: Bearer {}\r\n", token.expose_secret());
    assert!(
        LeakCli { secret: token.expose_secret(), ..admin }
            .run("revoke --yes", &header, 0)
            .contains("token/ci")
    );
    scanner.run("check", &leaked.password, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leaked_lease_and_a_leaked_grant_are_named_revoked_and_refused() {
    const HOUR_MS: u64 = 3_600_000;
    let stage = start_stage().await;
    let template = v1::LeaseTemplate {
        name: "read-orders".into(),
        target: TARGET.into(),
        role: GROUP.into(),
        max_ttl_ms: HOUR_MS,
        identities: vec![identity().name],
        ..Default::default()
    };
    let request = api::v1::ApplyRequest { resources: vec![template.into()], ..Default::default() };
    stage.client.apply_resources(request).await.unwrap();
    let request = v1::IssueLeaseRequest {
        identity: identity().name,
        target: TARGET.into(),
        role: GROUP.into(),
        task: "report".into(),
        ..Default::default()
    };
    let lease = stage.client.issue_lease(request).await.unwrap();
    let lease = (lease.id, Login { version: 0, username: lease.username, password: lease.password });
    let grant = People::create(&stage).await.activate_grant(HOUR_MS).await;

    for (kind, (id, login)) in [("lease", lease), ("grant", grant)] {
        let cli = LeakCli {
            cluster: &stage.cluster,
            token_file: &stage.cluster.token_file(),
            secret: &login.password,
        };
        let mut session = stage.log_in(&login).await.expect("the login works until it is reported");
        let log = format!("connecting with password={}\n", login.password);
        let found = &cli.json("check", &log, 2)["matches"][0];
        assert_eq!([&found["kind"], &found["name"], &found["status"]], [kind, &id, "works"]);
        assert_eq!(cli.json("revoke --yes", &log, 0)["leaks"][0]["state"], "closed");
        assert!(stage.log_in(&login).await.is_none() && !session.is_alive().await, "{id}");
        assert_eq!(cli.json("check", &log, 0)["matches"][0]["status"], "refused");
    }
    assert!(stage.log_in(&stage.secret().await).await.is_some());
}

#[tokio::test]
async fn revolves_own_secrets_are_named_and_leave_a_finding_for_a_person() {
    const SECRETS: [(&str, &str); 3] = [
        ("target/own", "k8Zq;T7m $w2"),
        ("store/own", "hvs.Example0Token"),
        ("notification/own", "Grüße & 'more'"),
    ];
    let stage = start_stage().await;
    let folder = tempfile::tempdir().unwrap();
    let documents = [
        (
            "Target",
            "provider: postgres, params: {host: 127.0.0.1, port: '1', admin_user: revolve}, adminPassword: {file: '0'}",
        ),
        (
            "Store",
            "kind: github-actions-secret, params: {owner: acme, repository: shop, url: 'https://127.0.0.1:1'}, access: {token: {file: '1'}}",
        ),
        (
            "Notification",
            "owner: team, kind: smtp, params: {host: 127.0.0.1, port: '1', from: a@example.com, to: b@example.com, \
             user: mail-sender}, access: {password: {file: '2'}}",
        ),
    ];
    let documents = documents.map(|(kind, spec)| {
        format!("{{apiVersion: revolve/v1, kind: {kind}, metadata: {{name: own}}, spec: {{{spec}}}}}\n")
    });
    let files = [("0", SECRETS[0].1), ("1", SECRETS[1].1), ("2", SECRETS[2].1)];
    for (name, text) in files.into_iter().chain([("own.yaml", documents.join("---\n").as_str())]) {
        fs::write(folder.path().join(name), text).unwrap();
        fs::set_permissions(folder.path().join(name), fs::Permissions::from_mode(0o600)).unwrap();
    }
    let applied = stage.cluster.cli(["apply", "-f", folder.path().join("own.yaml").to_str().unwrap()]);
    assert!(applied.status.success(), "{applied:?}");

    let root_key = fs::read_to_string(stage.cluster.root_key_file(1)).unwrap();
    for (name, secret) in SECRETS.into_iter().chain([("root-key/", root_key.trim())]) {
        let cli = LeakCli { cluster: &stage.cluster, token_file: &stage.cluster.token_file(), secret };
        let log = json!({ "Env": ["USER=mail-sender", format!("SECRET={secret}")] }).to_string();
        let checked = cli.json("check", &log, 2);
        let [found] = &checked["matches"].as_array().unwrap()[..] else { panic!("{checked}") };
        assert!(found["name"].as_str().unwrap().starts_with(name) && found["nextStep"] != "", "{found}");
        let leak = cli.json("revoke --yes", &log, 2)["leaks"][0].clone();
        assert!(
            leak["state"] == "open" && leak["detail"].as_str().unwrap().contains("finding close"),
            "{leak}"
        );
        assert_eq!(cli.json("revoke --yes", &log, 2)["leaks"][0]["id"], leak["id"]);
    }
}

#[tokio::test]
async fn a_limited_token_gets_no_all_clear_and_learns_no_shape_outside_its_scope() {
    let stage = start_stage().await;
    let request = api::v1::IssueTokenRequest {
        name: "ci".into(),
        principal: "ci".into(),
        role: "scanner".into(),
        environments: vec!["production".into()],
        ..Default::default()
    };
    let (token, file) =
        (stage.client.create_token(request).await.unwrap().token, tempfile::NamedTempFile::new().unwrap());
    fs::write(&file, &token).unwrap();
    let secret = &stage.secret().await.password;
    let cli = LeakCli { cluster: &stage.cluster, token_file: file.path(), secret };
    let checked = cli.json("check", "a clean log", 1);
    assert_eq!([&checked["complete"], &checked["scoped"]], [false, true]);
    assert!(cli.run("check --allow-limited-token", "a clean log", 0).contains("limited"));
    let shapes =
        async |client: &revolve_client::Client| client.check_leaks(Default::default()).await.unwrap().shapes;
    assert!(
        shapes(&stage.cluster.client(token.into())).await.is_empty()
            && !shapes(&stage.client).await.is_empty()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_waits_for_the_budget_that_checks_have_used_up() {
    let stage = start_stage().await;
    let leaked = stage.secret().await;
    let spend =
        async || stage.client.check_leaks(v1::CheckLeaksRequest { digests: vec![vec![7; 32]; 5_000] }).await;
    let is_used_up = |result: &Result<_, _>| matches!(result, Err(revolve_client::Error::Refused(it)) if it.code == "overloaded");
    let mut rounds = 0;
    while !futures::future::join_all([(); 8].map(|()| spend())).await.iter().any(is_used_up) {
        rounds += 1;
        assert!(rounds < 60, "the budget never ends");
    }
    let cli = LeakCli {
        cluster: &stage.cluster,
        token_file: &stage.cluster.token_file(),
        secret: &leaked.password,
    };
    let log: String = (0..8_000).map(|number| format!("request{number}\n")).collect();
    cli.run("revoke --yes", &(log + &leaked.password), 0);
    assert!(stage.log_in(&leaked).await.is_none());
}

#[tokio::test]
async fn mistaken_input_gives_no_all_clear_and_is_not_echoed() {
    let stage = start_stage().await;
    let secret = "example0Value1For2Tests3";
    let cli = LeakCli { cluster: &stage.cluster, token_file: &stage.cluster.token_file(), secret };
    let report = gitleaks_report(&[secret]);
    for (input, message) in [
        ("", "empty"),
        (&report[..report.len() - 2], "cut off"),
        (&gitleaks_report(&["REDACTED"]), "redacted"),
        (&gitleaks_report(&["REDACTED", secret]), "redacted"),
    ] {
        assert!(cli.run("check", input, 1).contains(message), "{message}");
    }
    for prefix in ["", "check ", "check --", "revoke --yes=", "revoke --timeout ", "get ", "list ", "rules "]
    {
        cli.run(&format!("{prefix}{secret}"), "", 64);
    }
    assert!(cli.run("check /dev/zero", "", 5).contains("256 MiB"));
    assert!(cli.run("check missing.log", "", 64).contains("check the file's name"));
    assert!(cli.run("check /dev/null -", secret, 1).contains("warning: cannot check `/dev/null`"));
    cli.run("check --allow-empty", "", 0);
    let empty = stage.cluster.token_file().with_file_name("empty.log");
    std::fs::write(&empty, "").unwrap();
    cli.run(&format!("check {}", empty.display()), "", 0);
    cli.run("check", secret, 0);
    cli.run("revoke --yes", secret, 2);
    cli.run("revoke --yes", "[]", 0);
}
