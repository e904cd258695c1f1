//! A schedule written in YAML repeatedly rotates a real role on time: the new password logs in, the old one is refused and its
//! sessions are terminated, and an independent client sees the right staging labels in the AWS store.

use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use harness::eventually;
use model::resource::credential::Strategy;
use revolve_client::v1;
use serde_json::Value;
use tempfile::TempDir;

use harness::stage::{
    AWS_PATH, CREDENTIAL, GROUP, Login, ROTATOR, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN,
    alternating_users, describe_rotation, is_session_alive, single_user,
};

/// Long enough for a rotation to finish, so that no run is skipped, and short enough to observe several.
const PERIOD_MS: u64 = 4_000;
/// The role's password before Revolve manages it.
const ADOPTED_PASSWORD: &str = "set-by-hand-long-ago";

#[tokio::test]
async fn a_schedule_in_yaml_rotates_one_role_on_time() {
    assert_schedule_rotates(&single_user()).await;
}

#[tokio::test]
async fn a_schedule_in_yaml_rotates_two_roles_in_turn_on_time() {
    assert_schedule_rotates(&alternating_users()).await;
}

async fn assert_schedule_rotates(strategy: &Strategy) {
    let stage = Stage::start_empty(Setup { moto: true, ..Setup::default() }).await;
    let adopted = create_existing_login(&stage, strategy.usernames()[0]).await;
    let session = adopted.session(&stage.postgres).await;
    let files = ResourceFiles::write(&stage, strategy);
    let applied = stage.cluster.cli(["apply", "-f", files.yaml.to_str().unwrap()]);
    assert!(applied.status.success(), "{}", String::from_utf8_lossy(&applied.stderr));

    let settled = eventually("two rotations to settle", WITHIN, async || {
        let all = stage.rotations().await;
        let stuck = all.iter().find(|rotation| rotation.stage == "quarantined");
        if let Some(stuck) = stuck {
            panic!("{} is quarantined: {}", stuck.id, describe_rotation(stuck));
        }
        let count = all.iter().filter(|rotation| rotation.stage == "settled").count();
        if count >= 2 { Ok(all) } else { Err(all.iter().map(describe_rotation).collect::<Vec<_>>()) }
    })
    .await;
    assert_on_time(&stage, &settled).await;

    let rotated = pause_schedule(&stage).await;
    let current = stage.secret().await;
    assert_eq!(current.version, adopted.version + rotated, "each rotation created one version");
    assert!(current.works(&stage.postgres).await);
    assert!(!adopted.works(&stage.postgres).await);
    assert!(!is_session_alive(&session).await, "the session opened with the old password is terminated");
    stage.assert_only_expected_roles_and_one_live_password().await;
    assert_aws_labels(&stage, &current).await;
}

/// Asserts that the first run was due at the first scheduled time after the declaration, and that no run started early.
async fn assert_on_time(stage: &Stage, newest_first: &[v1::Rotation]) {
    let declared = stage.audit(&format!("schedule/{CREDENTIAL}")).await;
    let declared = declared.first().expect("the declaration is audited").at_ms;
    let first = newest_first.last().unwrap();
    assert_eq!(
        first.due_ms,
        (declared / PERIOD_MS + 1) * PERIOD_MS,
        "the first scheduled time after {declared}"
    );
    for rotation in newest_first {
        assert_eq!((rotation.cause.as_str(), rotation.schedule.as_str()), ("due", CREDENTIAL));
        assert_eq!(rotation.due_ms % PERIOD_MS, 0, "the due time is on the schedule");
        assert!(rotation.started_ms >= rotation.due_ms, "{} was early", rotation.id);
    }
    assert!(
        newest_first.windows(2).all(|pair| pair[0].due_ms > pair[1].due_ms),
        "one rotation per scheduled time"
    );
}

/// Pauses the schedule, waits until no rotation is in progress, and returns the number of rotations.
async fn pause_schedule(stage: &Stage) -> u32 {
    let request = v1::PauseScheduleRequest { name: CREDENTIAL.into(), reason: "seen enough".into() };
    stage.client.pause_schedule(request).await.unwrap();
    let all = eventually("all rotations to settle", WITHIN, async || {
        let all = stage.rotations().await;
        let open = all.iter().find(|rotation| rotation.stage != "settled").map(describe_rotation);
        open.map_or(Ok(all), Err)
    })
    .await;
    u32::try_from(all.len()).unwrap()
}

/// Asserts that `AWSCURRENT` is the current version, `AWSPREVIOUS` is the one before it, and nothing is pending.
async fn assert_aws_labels(stage: &Stage, current: &Login) {
    let secret = stage.moto().secret(AWS_PATH).await;
    let stages = secret["stages"].as_object().unwrap();
    assert_eq!(stages.keys().collect::<Vec<_>>(), ["AWSCURRENT", "AWSPREVIOUS"]);
    let bundle =
        |label: &str| -> Value { serde_json::from_str(stages[label]["value"].as_str().unwrap()).unwrap() };
    let in_use = bundle("AWSCURRENT");
    assert_eq!(in_use["credential"], CREDENTIAL);
    assert_eq!(in_use["version"], current.version);
    assert_eq!(in_use["username"], current.username.as_str());
    assert_eq!(in_use["password"], current.password.as_str());
    assert_eq!(in_use["host"], stage.postgres.host());
    assert_eq!(in_use["port"], stage.postgres.port());
    let before = bundle("AWSPREVIOUS");
    let before = Login {
        version: u32::try_from(before["version"].as_u64().unwrap()).unwrap(),
        username: before["username"].as_str().unwrap().into(),
        password: before["password"].as_str().unwrap().into(),
    };
    assert_eq!(before.version, current.version - 1);
    assert!(!before.works(&stage.postgres).await, "the server refuses the `AWSPREVIOUS` version");
}

/// Sets a role's password manually, as if the role was in use before Revolve, and returns its login.
async fn create_existing_login(stage: &Stage, role: &str) -> Login {
    let set = format!("ALTER ROLE {role} PASSWORD '{ADOPTED_PASSWORD}'");
    stage.postgres.admin().await.batch_execute(&set).await.unwrap();
    Login { version: 1, username: role.into(), password: ADOPTED_PASSWORD.into() }
}

/// The YAML that an operator writes, with the secrets in separate files.
struct ResourceFiles {
    yaml: PathBuf,
    _directory: TempDir,
}

impl ResourceFiles {
    fn write(stage: &Stage, strategy: &Strategy) -> Self {
        let directory = tempfile::tempdir().unwrap();
        for (name, secret) in [("admin", ROTATOR_PASSWORD), ("adopt", ADOPTED_PASSWORD), ("aws", "testing")] {
            write_secret(&directory.path().join(name), secret);
        }
        let yaml = directory.path().join("orders.yaml");
        std::fs::write(&yaml, resources_yaml(stage, strategy)).unwrap();
        Self { yaml, _directory: directory }
    }
}

fn write_secret(path: &Path, secret: &str) {
    use std::io::Write;
    let file = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    file.unwrap().write_all(secret.as_bytes()).unwrap();
}

fn resources_yaml(stage: &Stage, strategy: &Strategy) -> String {
    let (host, port) = (stage.postgres.host(), stage.postgres.port());
    let (endpoint, strategy, users) =
        (stage.moto().endpoint(), strategy.as_str(), strategy.usernames().join(", "));
    format!(
        "apiVersion: revolve/v1
kind: Identity
metadata: {{name: orders-service}}
spec:
  owner: team-orders
  purpose: reads and writes orders
  workload: orders
  environment: test
  reviewBy: 2099-12-31
---
apiVersion: revolve/v1
kind: Target
metadata: {{name: {TARGET}}}
spec:
  provider: postgres
  params: {{host: {host}, port: {port}, admin_user: {ROTATOR}}}
  adminPassword: {{file: admin}}
  breakGlassRoles: [{GROUP}]
---
apiVersion: revolve/v1
kind: Store
metadata: {{name: aws}}
spec:
  kind: aws-secrets-manager
  params: {{region: us-east-1, endpoint_url: '{endpoint}'}}
  access:
    access_key_id: {{file: aws}}
    secret_access_key: {{file: aws}}
---
apiVersion: revolve/v1
kind: Credential
metadata: {{name: {CREDENTIAL}}}
spec:
  identity: orders-service
  target: {TARGET}
  strategy: {strategy}
  usernames: [{users}]
  stores: [{{store: aws, path: {AWS_PATH}}}]
  adoptPassword: {{file: adopt}}
---
apiVersion: revolve/v1
kind: Schedule
metadata: {{name: {CREDENTIAL}}}
spec:
  credential: {CREDENTIAL}
  timing: {{every: {PERIOD_MS}ms, phase: 0s}}
  policy: {{overlapMax: 1ms, onOverlapEnd: retire}}
"
    )
}
