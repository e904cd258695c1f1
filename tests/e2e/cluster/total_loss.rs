//! Logins and keys rotate without a pause, and all three nodes are destroyed with their disks at a random moment. The cluster
//! is restored from the archive and the root key alone, and the same begins again for the next seed.

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    process::Output,
    sync::Arc,
    time::Duration,
};

use harness::{
    Child, Postgres, Setup, eventually,
    stage::{self, CREDENTIAL, Login, Stage, WITHIN, alternating_users, demo::now_ms},
};
use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};
use revolve_client::v1;
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

const HISTORY: &str = "[history]\nbackup_days = 0.0005\n";
const RESOURCES: &str = "
{apiVersion: revolve/v1, kind: Target, metadata: {name: keys}, spec: {provider: signing-key}}
---
{apiVersion: revolve/v1, kind: Credential, metadata: {name: sessions}, spec: {identity: orders-service, target: keys, keyRing: {tokenLifetime: 1s}}}
---
{apiVersion: revolve/v1, kind: Schedule, metadata: {name: sessions}, spec: {credential: sessions, timing: {every: 365d}}}
---
{apiVersion: revolve/v1, kind: Credential, metadata: {name: leaky}, spec: {identity: orders-service, target: TARGET, strategy: single-user, usernames: [app]}}
---
{apiVersion: revolve/v1, kind: Schedule, metadata: {name: leaky}, spec: {credential: leaky, timing: {every: 365d}}}
---
{apiVersion: revolve/v1, kind: Consumer, metadata: {name: app}, spec: {owner: team-orders, subscription: {credentials: [orders-db, sessions]}, keys: [{credential: sessions, role: both}]}}
";

mod suite_postgres {
    use super::{HISTORY, Setup, lose_every_disk};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_directory_and_the_root_key_restore_every_value() {
        let archive = tempfile::tempdir().unwrap();
        let configuration = format!("{HISTORY}archive = \"{}\"\n", archive.path().display());
        lose_every_disk(Setup { configuration, ..Setup::three_nodes() }, 0..1).await;
    }
}

mod suite_stores {
    use super::{super::minio::Minio, HISTORY, lose_every_disk};

    async fn with_seeds(seeds: std::ops::Range<u64>) {
        let mut minio = Minio::new();
        minio.start().await;
        lose_every_disk(minio.cluster_setup(HISTORY), seeds).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn minio_and_the_root_key_restore_every_value_with_seeds_1_to_10() {
        with_seeds(1..11).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn minio_and_the_root_key_restore_every_value_with_seeds_11_to_20() {
        with_seeds(11..21).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn minio_and_the_root_key_restore_every_value_with_seeds_21_to_30() {
        with_seeds(21..31).await;
    }
}

async fn lose_every_disk(setup: Setup, seeds: Range<u64>) {
    let environment = setup.environment.clone();
    let policy =
        v1::RotationPolicy { overlap_max_ms: 3_600_000, overlap_quiet_ms: 300, ..Default::default() };
    let setup = stage::Setup { cluster: setup, ..stage::Setup::default() };
    let Stage { mut deployment, postgres, .. } =
        Stage::start(setup, &alternating_users(), stage::no_overlap()).await;
    deployment.apply(vec![stage::schedule(policy).into()]).await;
    let application = Application::start(&deployment).await;
    let postgres = Arc::new(postgres);
    let traffic = tokio::spawn(log_in_repeatedly(application.folder.clone(), Arc::clone(&postgres)));
    for seed in seeds {
        let moment = Duration::from_millis(SmallRng::seed_from_u64(seed).random_range(1_000..6_000));
        let mut revoked = Vec::new();
        tokio::time::timeout(moment, keep_busy(&deployment, seed, &mut revoked)).await.unwrap_err();
        let in_use = destroy(&mut deployment, &application);
        let until_ms = restore(&mut deployment, &environment).await;
        assert_known(&deployment, in_use, seed).await;
        revoked.retain(|revoked| revoked.at_ms < until_ms);
        assert_revoked(&deployment, &postgres, &revoked).await;
        assert!(!traffic.is_finished(), "seed {seed}: a login has failed");
    }
    traffic.abort();
}

/// An application that gets a login and a key ring from its agent.
struct Application {
    folder: PathBuf,
    _agent: Child,
}

impl Application {
    async fn start(deployment: &stage::Deployment) -> Self {
        let folder = deployment.cluster.folder().to_owned();
        fs::write(folder.join("resources.yaml"), RESOURCES.replace("TARGET", stage::TARGET)).unwrap();
        run(deployment, &format!("apply -f {}", folder.join("resources.yaml").display()));
        run(
            deployment,
            &format!(
                "token issue app --role consumer --consumer app --out {}",
                folder.join("app.token").display()
            ),
        );
        let file = |name: &str| json!({ "name": name, "files": [{ "path": folder.join(format!("{name}.json")), "format": "json" }], "grace": "300ms" });
        let configuration =
            json!({ "state": folder.join("app.state"), "credentials": [file(CREDENTIAL), file("sessions")] });
        fs::write(folder.join("app.yaml"), configuration.to_string()).unwrap();
        let mut command =
            deployment.cluster.command(["agent", "--config", folder.join("app.yaml").to_str().unwrap()]);
        command.env("REVOLVE_TOKEN_FILE", folder.join("app.token"));
        let application = Self { _agent: Child::spawn("agent", &folder, command), folder };
        run(deployment, "rotate sessions");
        run(deployment, "rotate leaky");
        eventually("the files", WITHIN, async || application.folder.join("orders-db.json").exists()).await;
        application
    }
}

fn read_value(folder: &Path, credential: &str) -> Value {
    serde_json::from_slice(&fs::read(folder.join(format!("{credential}.json"))).unwrap()).unwrap()
}

/// Returns only by a panic. A login that was read just before it was replaced is tried again.
async fn log_in_repeatedly(folder: PathBuf, postgres: Arc<Postgres>) {
    let mut interval = tokio::time::interval(Duration::from_millis(100));
    loop {
        interval.tick().await;
        let file = read_value(&folder, CREDENTIAL);
        let (user, password) = (file["username"].as_str().unwrap(), file["password"].as_str().unwrap());
        let works = postgres.try_login(user, password).await.is_ok();
        assert!(
            works || read_value(&folder, CREDENTIAL) != file,
            "version {} does not log in",
            file["version"]
        );
    }
}

/// A login and a token whose revocations were acknowledged by this time.
struct RevokedAccess {
    at_ms: u64,
    login: Option<Login>,
    token: secrecy::SecretString,
}

async fn keep_busy(deployment: &stage::Deployment, seed: u64, revoked: &mut Vec<RevokedAccess>) {
    let (client, mut interval) = (&deployment.client, tokio::time::interval(Duration::from_millis(250)));
    for round in 0..1_000_000 {
        interval.tick().await;
        for name in [CREDENTIAL, "sessions"] {
            // It is refused while the previous rotation runs.
            drop(client.trigger_schedule(v1::TriggerScheduleRequest { name: name.into() }).await);
        }
        if round % 4 != 0 {
            continue;
        }
        let name = format!("job-{seed}-{round}");
        let token = deployment.cluster.token(&name, "job", "auditor").await;
        client.revoke_token(v1::RevokeTokenRequest { name, reason: "test".into() }).await.unwrap();
        let secret = client.get_secret(v1::GetSecretRequest { credential: "leaky".into() }).await.ok();
        let login =
            secret.map(|it| Login { version: it.version, username: it.username, password: it.password });
        if login.is_some() {
            let subject = v1::RevocationSubject {
                subject: Some(v1::revocation_subject::Subject::Credential("leaky".into())),
            };
            let (reason_code, reason) = ("key-compromise".into(), "test".into());
            let request =
                v1::CreateRevocationRequest { subject: Some(subject), reason_code, reason, ack_within_ms: 0 };
            client.create_revocation(request).await.unwrap();
        }
        revoked.push(RevokedAccess { at_ms: now_ms(), login, token });
    }
}

/// Returns the versions that the application has at that moment.
fn destroy(deployment: &mut stage::Deployment, application: &Application) -> [(&'static str, u64); 2] {
    let cluster = &mut deployment.cluster;
    cluster.ids().into_iter().for_each(|id| cluster.kill_node(id));
    for entry in fs::read_dir(cluster.folder()).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with("node-") && entry.path().is_dir() {
            fs::remove_dir_all(entry.path()).unwrap();
        }
    }
    [CREDENTIAL, "sessions"]
        .map(|name| (name, read_value(&application.folder, name)["version"].as_u64().unwrap()))
}

/// Returns the moment up to which the restore says that it is complete.
async fn restore(deployment: &mut stage::Deployment, environment: &[(String, String)]) -> u64 {
    let cluster = &mut deployment.cluster;
    let config = cluster.folder().join("node-1.toml");
    let mut command = cluster.command([
        "cluster",
        "snapshot",
        "restore",
        "-o",
        "json",
        "--config",
        config.to_str().unwrap(),
    ]);
    command.envs(environment.iter().cloned());
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["lostSecrets"], json!([]));
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    for id in cluster.ids() {
        cluster.ready(id).await;
    }
    let observing = deployment.status().await.observing.unwrap();
    assert!(now_ms() - observing.backup_at_ms < 60_000, "{report}");
    observing.backup_at_ms
}

/// The restored cluster has the application's values, and rotates both again once it is confirmed.
async fn assert_known(deployment: &stage::Deployment, in_use: [(&str, u64); 2], seed: u64) {
    let credential = |name: &str| -> Value {
        serde_json::from_slice(&run(deployment, &format!("credential get {name} -o json")).stdout).unwrap()
    };
    for (name, number) in in_use {
        let credential = credential(name);
        let mut versions = credential["status"]["versions"].as_array().unwrap().iter();
        let state = &versions.find(|version| version["number"] == number).unwrap_or(&Value::Null)["state"];
        assert!(
            state.is_string() && state != "destroyed",
            "seed {seed}: {name}@{number} is lost: {credential}"
        );
    }
    // At a bucket, the confirmation would otherwise wait until the original has been silent for long enough.
    run(deployment, "cluster snapshot confirm --reason checked --yes --force");
    for (name, number) in in_use {
        eventually(format!("seed {seed}: {name}@{number} to be replaced"), WITHIN, async || {
            drop(deployment.client.trigger_schedule(v1::TriggerScheduleRequest { name: name.into() }).await);
            let secret = deployment.client.get_secret(v1::GetSecretRequest { credential: name.into() }).await;
            if secret.is_ok_and(|secret| u64::from(secret.version) > number) {
                Ok(())
            } else {
                Err(run(deployment, "rotation list --open"))
            }
        })
        .await;
    }
}

async fn assert_revoked(deployment: &stage::Deployment, postgres: &Postgres, revoked: &[RevokedAccess]) {
    for RevokedAccess { login, token, .. } in revoked {
        let refused =
            deployment.cluster.client(token.expose_secret().into()).get_status(v1::GetStatusRequest {}).await;
        assert!(refused.is_err_and(|error| !error.is_transient()));
        if let Some(login) = login {
            eventually("the revoked login to be refused", WITHIN, async || !login.works(postgres).await)
                .await;
        }
    }
}

fn run(deployment: &stage::Deployment, line: &str) -> Output {
    let output = tokio::task::block_in_place(|| deployment.cluster.cli_with_retries(line.split(' ')));
    assert!(matches!(output.status.code(), Some(0 | 2)), "{line}: {output:?}");
    output
}
