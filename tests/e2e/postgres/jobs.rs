//! A job keeps its PostgreSQL login through a rotation. A killed job blocks nothing, and a revocation never waits for a job.

use std::{fs, os::unix::fs::PermissionsExt as _, path::PathBuf, process::Output};

use harness::{Child, cluster::revolve, eventually, http};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::json;
use tempfile::TempDir;

use harness::stage::{
    CREDENTIAL, Setup, Stage, WITHIN, alternating_users, describe_rotation, is_session_alive, no_overlap,
    schedule,
};

const CONSUMER: &str = "batch";
const HOUR_MS: u64 = 3_600_000;
/// Logs in, waits until the file `finish` exists, and logs in again. It does not outlive `revolve exec`.
const IMPORT_SCRIPT: &str = r#"
log_in() {
    PGPASSWORD=$ORDERS_DB_PASSWORD psql -XAtw -h "$ORDERS_DB_HOST" -p "$ORDERS_DB_PORT" -U "$ORDERS_DB_USERNAME" \
        -d postgres -c 'SELECT current_user'
}
log_in
until [ -e finish ]; do kill -0 $PPID; sleep 0.1; done
rm finish
log_in
exit 7
"#;

#[tokio::test]
async fn job_keeps_its_login_until_it_finishes_crashes_or_is_revoked() {
    let fixture = JobFixture::start().await;
    check_job_outlives_wait_and_overlap(&fixture).await;
    check_killed_job_is_reported_and_blocks_nothing(&fixture).await;
    check_revocation_does_not_wait_for_jobs(&fixture).await;
}

async fn check_job_outlives_wait_and_overlap(fixture: &JobFixture) {
    let stage = &fixture.stage;
    let old = stage.secret().await;
    let session = old.session(&stage.postgres).await;
    let mut job = fixture.exec("import", "1m").await;
    let id = stage.trigger().await;
    let waiting = stage.rotation(&id).await;
    assert_eq!(
        (waiting.stage.as_str(), waiting.to_version),
        ("prepare", 0),
        "{}",
        describe_rotation(&waiting)
    );
    let shown = output_text(&stage.cluster.cli(["rotation", "get", &id]));
    assert!(shown.contains("waitingForJobs") && shown.contains("name: import."), "{shown}");

    fixture.job(&["start", "export"]);
    fixture.set_job_wait(1).await;
    let drain = stage.wait_for_rotation_stage(&id, "drain").await;
    assert_eq!(drain.waiting_for_jobs.len(), 2, "{}", describe_rotation(&drain));
    fixture.job(&["renew", "export"]);
    let listed = output_text(&stage.cluster.cli(["job", "list"]));
    assert_eq!(listed.matches(&id).count(), 2, "{listed}");
    fixture.job(&["end", "export"]);
    let waited = stage.cluster.cli(["rotation", "get", &id, "--wait", "--timeout", "1ms"]);
    assert_eq!(waited.status.code(), Some(124));
    assert!(
        output_text(&waited).contains("waiting for applications: job import."),
        "{}",
        output_text(&waited)
    );
    let new = stage.secret().await;
    assert!(new != old && new.works(&stage.postgres).await && is_session_alive(&session).await);
    // An open session would keep the old login beyond the job.
    drop(session);

    fs::write(fixture.directory.path().join("finish"), "").unwrap();
    assert_eq!(job.wait(WITHIN).await.code(), Some(7), "{}", job.tail());
    assert_eq!(job.stdout(), format!("{0}\n{0}\n", old.username), "one start, and two logins");
    stage.wait_until_settled(&id).await;
    assert!(!old.works(&stage.postgres).await);
    assert_eq!(fixture.findings().await, [""; 0]);
}

async fn check_killed_job_is_reported_and_blocks_nothing(fixture: &JobFixture) {
    let stage = &fixture.stage;
    fixture.set_job_wait(HOUR_MS).await;
    let old = stage.secret().await;
    let mut job = fixture.exec("doomed", "4s").await;
    let id = stage.trigger().await;
    stage
        .wait_for_rotation_state(&id, "a heartbeat", |rotation| {
            rotation.waiting_for_jobs.iter().any(|job| job.expires_ms > job.started_ms + job.ttl_ms)
        })
        .await;
    job.kill();
    stage.wait_until_settled(&id).await;
    assert!(!old.works(&stage.postgres).await);
    let findings = fixture.findings().await;
    assert!(matches!(&findings[..], [only] if only.contains("job `doomed.")), "{findings:?}");
}

async fn check_revocation_does_not_wait_for_jobs(fixture: &JobFixture) {
    let stage = &fixture.stage;
    let old = stage.secret().await;
    let token = fs::read_to_string(&fixture.token).unwrap();
    let post =
        async |path, body| http::json_request(&stage.cluster, 1, path, &token, Some(&body)).await.unwrap();
    let (status, started) = post("/v1/jobs", json!({ "name": "report", "credential": CREDENTIAL })).await;
    assert_eq!((status, &started["version"]), (200, &json!(old.version)), "{started}");
    let mut job = fixture.exec("revoked", "6s").await;
    let id = stage.trigger().await;

    let reason_flags = ["--reason-code", "key-compromise", "--reason", "it has leaked", "--yes"];
    let revoked =
        stage.cluster.cli(["revocation", "create", "credential", CREDENTIAL].into_iter().chain(reason_flags));
    assert!(revoked.status.success(), "{}", output_text(&revoked));
    stage.wait_until_settled(&id).await;
    assert!(!old.works(&stage.postgres).await && stage.secret().await.works(&stage.postgres).await);
    assert_eq!(job.wait(WITHIN).await.code(), Some(5), "{}", job.tail());
    assert!(job.stderr().contains("the program was stopped"), "{}", job.tail());
    let (_, refused) = post("/v1/jobs/report/renew", json!({ "credential": CREDENTIAL })).await;
    assert_eq!(refused["code"], "no_secret");
    let (status, response) = post("/v1/jobs/report/end", json!({ "credential": CREDENTIAL })).await;
    assert!((200..300).contains(&status), "{response}");
    let (_, left) = http::json_request(&stage.cluster, 1, "/v1/jobs", &token, None).await.unwrap();
    assert_eq!(left["items"], json!([]));
}

struct JobFixture {
    stage: Stage,
    directory: TempDir,
    /// The file with the consumer's token.
    token: PathBuf,
}

impl JobFixture {
    async fn start() -> Self {
        let setup = Setup::default();
        let stage = Stage::start(setup, &alternating_users(), no_overlap()).await;
        let subscription = v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() };
        let consumer = v1::Consumer {
            name: CONSUMER.into(),
            owner: "team-batch".into(),
            subscription: Some(subscription),
            ..Default::default()
        };
        stage.apply(vec![consumer.into()]).await;
        let directory = tempfile::tempdir().unwrap();
        let token = directory.path().join("batch.token");
        fs::write(&token, stage.cluster.consumer_token(CONSUMER).await.expose_secret()).unwrap();
        fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
        Self { stage, directory, token }
    }

    async fn set_job_wait(&self, job_wait_ms: u64) {
        self.stage.apply(vec![schedule(v1::RotationPolicy { job_wait_ms, ..no_overlap() }).into()]).await;
    }

    /// Starts a job under `revolve exec`, and returns once it has logged in.
    async fn exec(&self, name: &str, ttl: &str) -> Child {
        let mut command = revolve(["exec", "--job", name, "--ttl", ttl, "--credential", CREDENTIAL]);
        command.args(["--", "sh", "-ec", IMPORT_SCRIPT]).current_dir(self.directory.path());
        command.env("REVOLVE_ADDR", format!("http://{}", self.stage.cluster.client_address(1)));
        command.env("REVOLVE_TOKEN_FILE", &self.token).env("XDG_CONFIG_HOME", self.directory.path());
        let mut child = Child::spawn(name, self.directory.path(), command);
        eventually("the job to log in", WITHIN, async || {
            assert_eq!(child.exit_status(), None, "{}", child.tail());
            !child.stdout().is_empty()
        })
        .await;
        child
    }

    fn job(&self, arguments: &[&str]) {
        let arguments = [&["job"], arguments, &["--credential", CREDENTIAL]].concat();
        let output = self.stage.cluster.cli_as(&self.token, arguments);
        assert!(output.status.success(), "{}", output_text(&output));
    }

    /// Returns the texts of the `job-expired` findings.
    async fn findings(&self) -> Vec<String> {
        let request = || v1::ListFindingsRequest { kind: "job-expired".into() };
        let found = self
            .stage
            .call_with_retry("findings", async || self.stage.client.list_findings(request()).await)
            .await;
        found.findings.into_iter().map(|finding| finding.text).collect()
    }
}

fn output_text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}
