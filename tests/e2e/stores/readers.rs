//! Applications that only read a store keep a working login, even if they read it once or another writer changes it.

use std::{fs, net::TcpListener};

use api::v1;
use harness::{
    Moto, Postgres, eventually,
    stage::{WITHIN, describe_rotation, is_session_alive},
};
use model::caps::WATCH_INTERVAL;
use serde_json::{Value, json};

use super::fixture::{ADOPT, Estate, PASSWORD, Vault, log_in, secret_with_keys};

const STORE: &str = "store `estate`";
/// What another writer does to a secret.
const CHANGES: [&str; 4] = ["rollback", "replace", "redirect", "delete"];

#[tokio::test]
async fn a_reader_that_reads_openbao_only_at_startup_survives_the_deadline() {
    let estate = Estate::start().await;
    check_startup_reader(&estate, &estate.add_vault().await).await;
}

#[tokio::test]
async fn a_reader_between_two_sessions_keeps_its_login_after_a_consumer_has_switched() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    let old = secret_with_keys(postgres.port(), "shop");
    vault.create("shop", &old).await;
    estate.report(&format!("{ADOPT} --secret shop --overlap 1h"), 0);
    estate.declare("Consumer", "web", "owner: web, subscription: {credentials: [shop]}", "");
    estate.node.run("revolve token issue web --role consumer --consumer web --out web.token");
    let exec = "revolve exec --token-file web.token --credential shop --consumer web --grace 100ms";
    let mut web = estate.node.spawn("web", &format!("{exec} -- sh -c 'touch started; exec sleep 600'"));
    estate.node.run_until_success("test -e started").await;

    let output = estate.node.run("revolve rotate shop");
    assert!(output.contains("the readers of its stores") && output.contains("`overlapMin`"), "{output}");
    let id = estate.node.run("revolve rotation list --open -o name").trim().to_owned();
    let rotation = wait_for_rotation(&estate, &id, |it| it.waiting_for.is_empty()).await;
    assert!(
        matches!(&rotation.waits[..], [wait] if wait.code == "overlap-for-store-readers"),
        "{:?}",
        rotation.waits
    );
    log_in(&old).await.unwrap();
    assert_eq!(log_in(&vault.get("shop").await).await.unwrap(), "shop_b");
    web.stop(WITHIN).await;
}

#[tokio::test]
async fn another_writer_at_openbao_never_locks_readers_out() {
    let estate = Estate::start().await;
    let steps = ["retire", "watch", "publish", "verify", "install"];
    check_other_writer(&estate, &estate.add_vault().await, &steps).await;
}

#[tokio::test]
async fn a_writer_that_keeps_rolling_back_stops_the_rotation() {
    let estate = Estate::start().await;
    let (vault, postgres) = tokio::join!(estate.add_vault(), estate.add_postgres(&["shop"]));
    adopt_logins(&estate, &vault, &postgres, &["shop".to_owned()]).await;
    let old = secret_with_keys(postgres.port(), "shop");
    pause_before(&estate, "retire");
    let id = trigger(&estate, "shop");
    // Each round releases one of the two steps that read the store, and pauses the other.
    for (stage, next_step) in [("retire", "watch"), ("drain", "retire"), ("retire", "watch")] {
        wait_for_rotation(&estate, &id, |it| it.stage == stage).await;
        assert_eq!(log_in(&vault.get("shop").await).await.unwrap(), "shop_b");
        vault.put("shop", old.clone()).await;
        pause_before(&estate, next_step);
    }
    let stopped = wait_for_rotation(&estate, &id, |it| it.stage == "quarantined").await;
    assert!(stopped.failure.contains(STORE), "{}", describe_rotation(&stopped));
    log_in(&old).await.unwrap();

    pause_before(&estate, "");
    estate.node.run(&format!("revolve rotation retry {id}"));
    wait_for_rotation(&estate, &id, |it| it.stage == "settled").await;
    log_in(&old).await.unwrap_err();
    log_in(&vault.get("shop").await).await.unwrap();
}

#[tokio::test]
async fn a_key_ring_and_a_manual_target_wait_for_a_store_that_was_rolled_back() {
    let estate = Estate::start().await;
    let vault = estate.add_vault().await;
    estate.declare(
        "Identity",
        "app",
        "owner: o, purpose: p, workload: w, environment: test, reviewBy: 2099-01-01",
        "",
    );
    for (name, target, credential) in [
        ("ring", "provider: signing-key, params: {algorithm: random}", "keyRing: {tokenLifetime: 1s}"),
        ("erp", "provider: manual", "strategy: overlapping, usernames: [app]"),
    ] {
        estate.declare("Target", name, target, "");
        let stores = format!("stores: [{{store: estate, path: {name}}}]");
        estate.declare(
            "Credential",
            name,
            &format!("identity: app, target: {name}, {credential}, {stores}"),
            "",
        );
        estate.declare(
            "Schedule",
            name,
            &format!("credential: {name}, timing: {{every: 30d}}, policy: {{overlapMax: 1s}}"),
            "",
        );
        let confirm = async |arguments: &str| {
            if name == "erp" {
                estate
                    .node
                    .run_until_success(&format!("revolve rotation confirm erp --evidence CHG-1 {arguments}"))
                    .await;
            }
        };
        let rotate_until = async |stage: &str| {
            let id = trigger(&estate, name);
            estate.node.run(&format!("umask 077; echo the-value-of-{id} >value"));
            confirm(&format!("--secret-file value --principal key-{id}")).await;
            wait_for_rotation(&estate, &id, |it| it.stage == stage).await;
            (id, vault.get(name).await)
        };
        let (_, old) = rotate_until("settled").await;
        pause_before(&estate, "retire");
        let (id, new) = rotate_until("retire").await;
        estate.node.assert_refused(
            &format!("revolve rotation confirm {id} --evidence CHG-1"),
            "waits for no person",
        );
        vault.put(name, old).await;
        pause_before(&estate, "");
        confirm("").await;
        let rotation = wait_for_rotation(&estate, &id, |it| it.stage == "settled").await;
        let repair = rotation.history.iter().find(|entry| entry.note.contains("after a repair"));
        assert!(
            repair.is_some_and(|it| rotation.ended_ms >= it.at_ms + 1_000),
            "{}",
            describe_rotation(&rotation)
        );
        assert_eq!(vault.get(name).await["version"], new["version"]);
    }
}

/// A store as its other clients see it.
pub(super) trait StoreClient {
    async fn create(&self, path: &str, secret: &Value);
    async fn read(&self, path: &str) -> Value;
    async fn write(&self, path: &str, secret: &Value);
    async fn delete(&self, path: &str);
}

pub(super) async fn check_startup_reader(estate: &Estate, store: &impl StoreClient) {
    let postgres = estate.add_postgres(&["shop"]).await;
    let notes = adopt_logins(estate, store, &postgres, &["shop".to_owned()]).await;
    assert!(notes.contains("beyond the deadline"), "{notes}");
    let old = store.read("shop").await;
    let reader = start_reader(&postgres, &old).await;
    let output = estate.node.run("revolve rotate shop");
    assert!(output.contains("beyond the deadline"), "{output}");

    let id = estate.node.run("revolve rotation list --open -o name").trim().to_owned();
    // Only a check after the deadline plans the next one this late.
    wait_for_rotation(estate, &id, |it| {
        it.stage == "drain" && it.not_before_ms >= it.drain_until_ms + WATCH_INTERVAL.0
    })
    .await;
    for command in ["revolve status || [ $? = 2 ]", "revolve rotation list --open"] {
        let output = estate.node.run(command);
        assert!(output.contains("storefront"), "{output}");
    }
    estate.node.assert_refused("revolve rotate shop", &id);
    assert!(is_session_alive(&reader).await);
    log_in(&old).await.unwrap();

    drop(reader);
    let restarted = start_reader(&postgres, &store.read("shop").await).await;
    wait_for_rotation(estate, &id, |it| it.stage == "settled").await;
    assert!(is_session_alive(&restarted).await);
    log_in(&old).await.unwrap_err();
    assert!(!list_findings(estate).iter().any(|finding| finding["kind"] == "old-login-used"));
}

/// Makes each change before each step. Later steps must come first, so that a pause catches no earlier rotation.
pub(super) async fn check_other_writer(estate: &Estate, store: &impl StoreClient, steps: &[&str]) {
    let names_at = |step: &str| CHANGES.map(|change| format!("{change}{step}"));
    let names: Vec<String> = steps.iter().copied().flat_map(names_at).collect();
    let postgres = estate.add_postgres(&names).await;
    let other_user = format!("CREATE ROLE reports LOGIN PASSWORD '{PASSWORD}-reports'");
    postgres.admin().await.batch_execute(&other_user).await.unwrap();
    adopt_logins(estate, store, &postgres, &names).await;
    let other_server = TcpListener::bind("127.0.0.1:0").unwrap();

    for &step in steps {
        pause_before(estate, step);
        let stage = if step == "watch" { "drain" } else { step };
        let started = names_at(step).map(|name| (trigger(estate, &name), name));
        let mut changed = Vec::new();
        for (change, (id, name)) in CHANGES.into_iter().zip(started) {
            wait_for_rotation(estate, &id, |it| it.stage == stage).await;
            let old = secret_with_keys(postgres.port(), &name);
            let written = match change {
                "rollback" => Some(old.clone()),
                "replace" => Some(secret_with_keys(postgres.port(), "reports")),
                "redirect" => Some(secret_with_keys(other_server.local_addr().unwrap().port(), &name)),
                _ => None,
            };
            match &written {
                Some(secret) => store.write(&name, secret).await,
                None => store.delete(&name).await,
            }
            changed.push(ChangedSecret {
                id,
                name,
                old,
                written,
                was_published: matches!(step, "watch" | "retire"),
            });
        }
        pause_before(estate, "");
        for secret in changed {
            secret.assert_readers_are_safe(estate, store).await;
        }
    }
}

struct ChangedSecret {
    /// The rotation.
    id: String,
    /// The name of the secret, its user and its credential.
    name: String,
    old: Value,
    /// What the other writer has left, unless it deleted the secret.
    written: Option<Value>,
    was_published: bool,
}

impl ChangedSecret {
    async fn assert_readers_are_safe(&self, estate: &Estate, store: &impl StoreClient) {
        let Self { id, name, old, written, was_published } = self;
        if written.as_ref() == Some(old) {
            let rotation = wait_for_rotation(estate, id, |it| it.stage == "settled").await;
            assert_eq!(log_in(&store.read(name).await).await.unwrap(), format!("{name}_b"));
            log_in(old).await.unwrap_err();
            let repair = rotation.history.iter().find(|entry| entry.note.contains("after a repair"));
            let has_new_overlap = repair.is_some_and(|repair| rotation.ended_ms >= repair.at_ms + 1_000);
            assert_eq!(has_new_overlap, *was_published, "{}", describe_rotation(&rotation));
        } else {
            wait_for_rotation(estate, id, |it| it.failure.contains(STORE)).await;
            assert!(log_in(old).await.is_ok(), "`{name}` has lost its old login");
            if let Some(written) = written {
                assert_eq!(store.read(name).await, *written, "`{name}` was overwritten");
            }
        }
        if *was_published {
            let location = format!("{STORE}, secret `{name}`");
            eventually(format!("a finding about {location}"), WITHIN, async || {
                list_findings(estate).iter().any(|finding| finding.to_string().contains(&location))
            })
            .await;
        }
    }
}

/// Stores and adopts the login of each user under that user's name. Returns what `adopt` says.
async fn adopt_logins(
    estate: &Estate,
    store: &impl StoreClient,
    postgres: &Postgres,
    users: &[String],
) -> String {
    for user in users {
        store.create(user, &secret_with_keys(postgres.port(), user)).await;
    }
    estate.report(&format!("{ADOPT} --secret '*' --overlap 1s"), 0).notes
}

async fn start_reader(postgres: &Postgres, secret: &Value) -> tokio_postgres::Client {
    let [user, password] = ["DB_USER", "DB_PASSWORD"].map(|key| secret[key].as_str().unwrap());
    let session = postgres.client(user, password, "postgres").await.unwrap();
    session.batch_execute("SET application_name = 'storefront'").await.unwrap();
    session
}

/// Replaces the file atomically, so that no step slips through between two pauses.
fn pause_before(estate: &Estate, step: &str) {
    fs::write(estate.node.path("pause.new"), step).unwrap();
    fs::rename(estate.node.path("pause.new"), estate.node.path("pause")).unwrap();
}

fn trigger(estate: &Estate, name: &str) -> String {
    estate.node.run(&format!("revolve schedule trigger {name}")).trim().to_owned()
}

fn list_findings(estate: &Estate) -> Vec<Value> {
    estate.node.run("revolve finding list -o json >findings.json || [ $? = 2 ]");
    serde_json::from_slice(&fs::read(estate.node.path("findings.json")).unwrap()).unwrap()
}

async fn wait_for_rotation(
    estate: &Estate,
    id: &str,
    condition: impl Fn(&v1::Rotation) -> bool,
) -> v1::Rotation {
    let admin = estate.node.admin();
    eventually(format!("{id} to reach the expected state"), WITHIN, async || {
        let request = v1::GetRotationRequest { id: id.to_owned() };
        let rotation = admin.get_rotation(request).await.unwrap().rotation.unwrap();
        if condition(&rotation) {
            return Ok(rotation);
        }
        let description = format!("`{}`: {}", rotation.credential, describe_rotation(&rotation));
        assert!(rotation.ended_ms == 0 && rotation.stage != "quarantined", "{description}");
        Err(description)
    })
    .await
}

impl StoreClient for Vault {
    async fn create(&self, path: &str, secret: &Value) {
        self.write(path, secret).await;
    }

    async fn read(&self, path: &str) -> Value {
        self.get(path).await
    }

    async fn write(&self, path: &str, secret: &Value) {
        self.put(path, secret.clone()).await;
    }

    async fn delete(&self, path: &str) {
        self.call("DELETE", &format!("secret/data/{path}"), json!({})).await;
    }
}

impl StoreClient for Moto {
    async fn create(&self, path: &str, secret: &Value) {
        self.call("create_secret", json!({ "Name": path, "SecretString": secret.to_string() }))
            .await
            .unwrap();
    }

    async fn read(&self, path: &str) -> Value {
        serde_json::from_str(self.secret(path).await["stages"]["AWSCURRENT"]["value"].as_str().unwrap())
            .unwrap()
    }

    async fn write(&self, path: &str, secret: &Value) {
        // The emulator would leave the label on both versions if the write took it.
        let current = self.secret(path).await["stages"]["AWSCURRENT"]["version"].take();
        let write =
            json!({ "SecretId": path, "SecretString": secret.to_string(), "VersionStages": ["EDIT"] });
        let edited = self.call("put_secret_value", write).await.unwrap()["VersionId"].take();
        let label = json!({
            "SecretId": path, "VersionStage": "AWSCURRENT", "RemoveFromVersionId": current, "MoveToVersionId": edited,
        });
        self.call("update_secret_version_stage", label).await.unwrap();
    }

    async fn delete(&self, path: &str) {
        self.call("delete_secret", json!({ "SecretId": path })).await.unwrap();
    }
}
