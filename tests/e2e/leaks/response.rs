//! From a scanner's report to refused and replaced values, in one command.

use std::{
    io::Write as _,
    process::{Output, Stdio},
    time::{Duration, Instant},
};

use harness::stage::{self, CREDENTIAL, Stage, WITHIN, alternating_users};
use harness::{Child, Cluster, eventually};
use model::resource::credential::Strategy;
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use super::scanner::{Repository, Scanner};
use crate::recipe_servers::{
    gitea::{ADMIN_PASSWORD, start_gitea},
    server::Curl,
};

const RESPONSE_TIME: Duration = Duration::from_secs(10);
const GITEA_CREDENTIAL: &str = "orders-git";

#[tokio::test]
async fn committed_secrets_are_refused_and_replaced_within_ten_seconds() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, gitea) = start_gitea(directory.path()).await;
    let stage =
        Stage::start(stage::Setup::three_nodes(), &alternating_users(), v1::RotationPolicy::default()).await;
    let (token, login) = (adopt_gitea_token(&stage, &gitea).await, stage.secret().await);
    let fetch = format!(r#"curl -fs -H "Authorization: token $SECRET" {}/api/v1/notifications"#, gitea.url);
    let (host, port) = (stage.postgres.host(), stage.postgres.port());
    let query =
        format!(r#"PGPASSWORD=$SECRET psql -X -h {host} -p {port} -U "$LOGIN" -c "SELECT 1" postgres"#);
    let mut applications = [
        (start_application(&stage, GITEA_CREDENTIAL, &fetch).await, &token),
        (start_application(&stage, CREDENTIAL, &query).await, &login.password),
    ];
    let url = format!("postgres://{}:{}@{host}:{port}/postgres", login.username, login.password);
    let repository = Repository::commit("app.env", &format!("GITEA_TOKEN={token}\nDATABASE_URL={url}\n"));
    let report = repository.scan(Scanner::Gitleaks, "json", &[]);

    let started = Instant::now();
    let revoking = pipe_into(&stage.cluster, "leak revoke --yes -o json", &report);
    eventually("both applications to work with new values", WITHIN, async || {
        applications
            .iter()
            .all(|(application, leaked)| application.stdout().lines().any(|used| used != *leaked))
    })
    .await;
    eventually("both leaked values to be refused", WITHIN, async || {
        !gitea.with_token(&token).is_accepted("GET", "/api/v1/notifications", 401)
            && !login.works(&stage.postgres).await
    })
    .await;
    let elapsed = started.elapsed();

    let output = revoking.wait_with_output().unwrap();
    assert!(elapsed < RESPONSE_TIME, "the response took {elapsed:?}");
    let Output { status, stdout, .. } = &output;
    let printed = format!("{output:?}");
    assert!(status.success() && !printed.contains(&token) && !printed.contains(&login.password), "{printed}");
    assert!(printed.contains("the end of sessions at target `gitea`"), "{printed}");
    assert_eq!(printed.matches("the end of sessions").count(), 1, "{printed}");
    let result: Value = serde_json::from_slice(stdout).unwrap();
    let leaks = result["leaks"].as_array().unwrap();
    assert_eq!(leaks.len(), 2, "{result}");
    for leak in leaks {
        assert!(leak["location"].as_str().unwrap().starts_with("app.env:"), "{leak}");
        for step in ["leakedAt", "reportedAt", "refusedAt", "replacedAt", "switchedAt"] {
            assert!(leak[step].is_string(), "`{step}` is missing in {leak}");
        }
    }
    assert!(pipe_into(&stage.cluster, "leak check", &report).wait_with_output().unwrap().status.success());
    for (application, _) in &mut applications {
        application.stop(WITHIN).await;
    }
}

fn pipe_into(cluster: &Cluster, line: &str, report: &[u8]) -> std::process::Child {
    let mut command = cluster.command(line.split(' '));
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(report).unwrap();
    child
}

async fn adopt_gitea_token(stage: &Stage, gitea: &Curl) -> String {
    let admin = gitea.with("--user", &format!("revolve:{ADMIN_PASSWORD}"));
    let user = json!({ "username": "orders", "email": "orders@example.com", "password": "user-of-the-test", "must_change_password": false });
    admin.send("POST", "/api/v1/admin/users", user);
    let created =
        admin.send("POST", "/api/v1/users/orders/tokens", json!({ "name": "app", "scopes": ["all"] }));
    let token = created["sha1"].as_str().unwrap().to_owned();
    let params = [("url", gitea.url.as_str()), ("admin_user", "revolve"), ("scopes", "read:notification")];
    let target = v1::Target {
        name: "gitea".into(),
        provider: "gitea-access-token".into(),
        params: params.map(|(name, value)| (name.into(), value.into())).into(),
        access: [("password".into(), ADMIN_PASSWORD.into())].into(),
        ..Default::default()
    };
    let credential = v1::Credential {
        name: GITEA_CREDENTIAL.into(),
        target: target.name.clone(),
        adopt_password: token.clone(),
        ..stage::credential(&Strategy::Overlapping { username: "orders".into() })
    };
    stage.apply(vec![target.into(), credential.into()]).await;
    token
}

/// Starts an application that repeats a request, and prints its secret whenever the server accepts it.
async fn start_application(stage: &Stage, credential: &str, request: &str) -> Child {
    let name = format!("{credential}-app");
    let consumer = v1::Consumer {
        name: name.clone(),
        owner: "team-orders".into(),
        subscription: Some(v1::Subscription { credentials: vec![credential.into()], ..Default::default() }),
        required: true,
        ..Default::default()
    };
    stage.apply(vec![consumer.into()]).await;
    let script =
        format!(r#"while kill -0 $PPID; do {request} >/dev/null && echo "$SECRET"; sleep 0.2; done"#);
    let line = format!(
        "exec --credential {credential} --consumer {name} --env SECRET=password --env LOGIN=username --"
    );
    let mut command = stage.cluster.command(line.split(' ').chain(["sh", "-c", &script]));
    let token = stage.cluster.consumer_token(&name).await;
    command.env_remove("REVOLVE_TOKEN_FILE").env("REVOLVE_TOKEN", token.expose_secret());
    let application = Child::spawn(&name, stage.cluster.folder(), command);
    eventually("the application's first request", WITHIN, async || {
        if application.stdout().is_empty() { Err(application.stderr()) } else { Ok(()) }
    })
    .await;
    application
}
