//! A user's own recipe works in the commands like any other kind.

use std::{
    collections::BTreeMap,
    fs,
    sync::{Arc, Mutex},
};

use axum::{
    Router,
    extract::{Request, State},
    http::StatusCode,
};
use harness::{cluster::revolve, dev::Dev};
use serde_json::json;
use tempfile::TempDir;

use crate::export::write_private;

const RECIPE: &str = include_str!("own_recipes/acme-key.yaml");
const ADMIN_TOKEN: &str = "s3cret-of-the-admin";
const FIRST_KEY: &str = "s3cret-in-use";

/// The account and the secret of each key, by id.
type Keys = Arc<Mutex<BTreeMap<String, (String, String)>>>;

/// A working directory with the recipe and the secrets, and the service that they are for.
struct Workspace {
    dir: TempDir,
    url: String,
    keys: Keys,
    env: Vec<(&'static str, String)>,
}

impl Workspace {
    async fn start() -> Self {
        let keys = Keys::default();
        keys.lock().unwrap().insert("first".into(), ("shop".into(), FIRST_KEY.into()));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(
            axum::serve(listener, Router::new().fallback(respond).with_state(Arc::clone(&keys)))
                .into_future(),
        );
        let workspace = Self { dir: tempfile::tempdir().unwrap(), url, keys, env: Vec::new() };
        fs::create_dir(workspace.dir.path().join("recipes")).unwrap();
        workspace.write("recipes/acme-key.yaml", RECIPE);
        workspace.write("admin.json", &format!("{:#}\n", json!({ "token": ADMIN_TOKEN })));
        workspace.write("first.key", FIRST_KEY);
        workspace
    }

    fn write(&self, name: &str, text: &str) {
        write_private(&self.dir.path().join(name), text);
    }

    /// Runs a command, and checks its exit code and that it prints each of `expected` and no secret.
    #[track_caller]
    fn check(&self, line: &str, code: i32, expected: &[&str]) -> String {
        let output = revolve(line.split(' ')).current_dir(&self.dir).envs(self.env.clone()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}\n{text}");
        assert!(
            expected.iter().all(|part| text.contains(part)) && !text.contains("s3cret"),
            "{line}\n{text}"
        );
        text
    }
}

async fn respond(State(keys): State<Keys>, request: Request) -> Result<String, StatusCode> {
    let token = request.headers()["authorization"].to_str().unwrap().trim_start_matches("Bearer ");
    let path: Vec<_> = request.uri().path().split('/').skip(1).collect();
    let mut keys = keys.lock().unwrap();
    let body = match (request.method().as_str(), &path[..]) {
        ("GET", ["me"]) if keys.values().any(|(_, key)| key == token) => json!({}),
        _ if token != ADMIN_TOKEN => return Err(StatusCode::UNAUTHORIZED),
        ("GET", [account, "keys"]) => {
            let own = keys.iter().filter(|(_, (owner, _))| owner == account);
            let used = |id: &str| (id == "first").then_some("2020-03-04");
            own.map(|(id, _)| json!({ "id": id, "expires": "2099-01-02", "used": used(id) })).collect()
        }
        ("POST", [account, "keys"]) => {
            let [id, key] = ["id", "s3cret"].map(|prefix| format!("{prefix}-{}", rand::random::<u64>()));
            keys.insert(id.clone(), ((*account).to_owned(), key.clone()));
            json!({ "id": id, "key": key })
        }
        ("DELETE", [_, "keys", id]) if keys.remove(*id).is_some() => json!({}),
        _ => return Err(StatusCode::NOT_FOUND),
    };
    Ok(body.to_string())
}

#[tokio::test]
async fn a_loaded_recipe_is_listed_explained_completed_and_suggested() {
    let mut user = Workspace::start().await;
    let error = user.check("target explain unloaded", 64, &["revolve target kinds", "revolve help recipes"]);
    assert!(!error.contains("postgres"), "{error}");
    let docs = [
        "`usernames`: The name of the project.",
        "- A token that may manage keys.",
        "- Keys expire.",
        "Tested against a mock",
    ];
    user.check("target explain acme-key --recipes recipes", 0, &docs);
    user.env.push(("REVOLVE_RECIPES", "recipes".into()));
    for line in ["target kinds", "completion zsh"] {
        user.check(line, 0, &["acme-key", "postgres"]);
    }
    user.check("target explain acme-ke", 64, &["try `acme-key`"]);
    user.check("target explain postgers", 64, &["try `postgres`"]);
    user.check("store explain github", 64, &["`github-actions-secret`", "revolve store kinds"]);
}

#[tokio::test]
async fn a_mistake_is_reported_by_file_and_line_and_stops_only_commands_that_use_kinds() {
    let mut user = Workspace::start().await;
    user.write("recipes/typo.yaml", &RECIPE.replace("acme-key", "typo").replace("rights:", "rigths:"));
    user.env.push(("REVOLVE_RECIPES", "recipes".into()));
    for line in ["target kinds", "server --config node.toml", "worker --dir worker"] {
        user.check(line, 64, &["recipes/typo.yaml:5: ", "rigths"]);
    }
    user.check("version", 0, &[]);
    user.check("target kinds --recipes absent", 64, &["absent"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn target_test_chooses_the_strategy_and_can_start_from_an_existing_key() {
    let user = Workspace::start().await;
    let spec = json!({ "provider": "acme-key", "params": { "url": user.url }, "access": { "key_file": { "file": "admin.json" } } });
    let target =
        json!({ "apiVersion": "revolve/v1", "kind": "Target", "metadata": { "name": "acme" }, "spec": spec });
    user.write("target.yaml", &target.to_string());
    let test = "target test --recipes recipes -f target.yaml --account shop";
    assert!(!user.check(test, 64, &["needs confirmation"]).contains("replacing"));
    let test = format!("{test} --value-file first.key");
    user.check(&test, 64, &["replacing the current key or password of `shop` at"]);
    user.check(&format!("{test} --yes"), 0, &["passed", "kind acme-key, accounts: 1"]);
    assert!(user.keys.lock().unwrap().is_empty());
}

#[tokio::test]
async fn target_test_names_both_accounts_whose_only_value_it_replaces() {
    let user = Workspace::start().await;
    let params = json!({ "url": user.url, "client_id": "revolve" });
    let access = json!({ "client_secret": { "file": "first.key" } });
    let spec = json!({ "provider": "auth0-client-secret", "params": params, "access": access });
    let target =
        json!({ "apiVersion": "revolve/v1", "kind": "Target", "metadata": { "name": "auth" }, "spec": spec });
    user.write("target.yaml", &target.to_string());
    user.check(
        "target test -f target.yaml --account one --account two --value-file first.key",
        64,
        &["replacing the current key or password of `one` and `two` at"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_nodes_of_dev_adopt_a_key_and_can_revoke_it() {
    let mut user = Workspace::start().await;
    let recipes = user.dir.path().join("recipes").display().to_string();
    let dev = Dev::start(&["--nodes", "3", "--recipes", &recipes]).await;
    user.env.extend(["REVOLVE_ADDR", "REVOLVE_TOKEN_FILE"].map(|name| (name, dev.variable(name))));
    user.env.push(("REVOLVE_RECIPES", recipes));
    user.write("other.key", "s3cret-other");
    let adopt = format!("adopt acme-key --owner team --account shop --param url={}", user.url);
    user.check(&adopt, 64, &["--access key_file=FILE", "try a spare one with `revolve target test`"]);
    user.check(&format!("{adopt} --access key_file={ADMIN_TOKEN}"), 64, &["cannot find the file"]);
    user.check(&format!("adopt {FIRST_KEY}"), 64, &["revolve target kinds"]);
    let adopt = format!("{adopt} --access key_file=admin.json --password-file");
    user.check(&format!("{adopt} other.key"), 5, &["not the password in use"]);
    let yaml = user.check(
        &format!("{adopt} first.key --dry-run"),
        0,
        &["strategy: overlapping", "\nkind: Schedule"],
    );
    user.check("target get acme-key", 5, &[]);

    user.check(&format!("{adopt} first.key"), 0, &["--token-file shop.token", "API_KEY=password"]);
    assert!(yaml.starts_with(&fs::read_to_string(user.dir.path().join("shop.yaml")).unwrap()));
    user.check("plan -f shop.yaml", 0, &[]);
    user.check(
        "credential get shop",
        0,
        &["shop/first", "expires:", "2099-01-02", "lastUsed:", "2020-03-04"],
    );
    user.check(&format!("{adopt} first.key"), 5, &["`shop`"]);

    user.keys.lock().unwrap().insert("other".into(), ("blog".into(), "s3cret-other".into()));
    user.check(
        "adopt acme-key --target acme-key --owner team --account blog --password-file other.key",
        0,
        &["blog.yaml"],
    );
    // No application is running that could acknowledge the revocation.
    user.check("token revoke shop --reason unused --yes", 0, &[]);
    user.check("consumer delete shop --yes", 0, &[]);
    user.check("revoke shop --reason leaked --yes", 0, &[]);
    let keys = user.keys.lock().unwrap();
    assert!(!keys.contains_key("first") && keys.contains_key("other"));
}
