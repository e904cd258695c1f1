//! Gitea access tokens.

use std::os::unix::{fs::chown, process::CommandExt as _};
use std::{fs, path::Path, process::Command};

use harness::{Child, eventually, port, stage::WITHIN, surroundings};
use serde_json::json;

use super::server::{Curl, run_checked, text, unprivileged_user};
use super::target::{RecipeTarget, assert_revokes, assert_rotates, start_single_node};

pub const ADMIN_PASSWORD: &str = "admin-of-the-test";
const TOKENS: &str = "/api/v1/users/orders/tokens";
/// Pages are small, so that listing the tokens takes several.
const SETTINGS: &str = "
HTTP_ADDR = 127.0.0.1
OFFLINE_MODE = true
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
SQLITE_TIMEOUT = 30000
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2$1000$50
[api]
MAX_RESPONSE_ITEMS = 2
[cron.update_checker]
ENABLED = false
";

#[tokio::test]
async fn tokens_conform_and_are_adopted_rotated_and_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, gitea) = start_gitea(directory.path()).await;
    let admin = gitea.with("--user", &format!("revolve:{ADMIN_PASSWORD}"));
    let password = "user-of-the-test";
    let user = json!({ "username": "orders", "email": "orders@example.com", "password": password, "must_change_password": false });
    admin.send("POST", "/api/v1/admin/users", user);
    let target = RecipeTarget {
        recipe: "gitea-access-token",
        params: [("url", gitea.url.clone()), ("admin_user", "revolve".into())].into(),
        access: ("password", ADMIN_PASSWORD.into()),
    };

    target.with_param("scopes", "read:notification, read:repository").assert_conforms(&["orders"]);
    target.with_param("scopes", "read:notification, read:repository").sweep(&["orders"]).await;

    let scopes = json!(["read:notification", "write:package"]);
    let [adopted, unrelated @ ..] = ["app-1", "laptop", "phone"]
        .map(|name| text(&admin.send("POST", TOKENS, json!({ "name": name, "scopes": scopes }))["sha1"]));
    let works = |token: &str| gitea.with_token(token).is_accepted("GET", "/api/v1/notifications", 401);
    eventually("Gitea to record a use after the second of the token's creation", WITHIN, async || {
        let tokens = [1, 2].map(|page| admin.call("GET", &format!("{TOKENS}?page={page}")));
        let mut tokens = tokens.iter().flat_map(|page| page.as_array().unwrap());
        works(&adopted) && tokens.any(|token| token["last_used_at"] != token["created_at"])
    })
    .await;
    let deployment = start_single_node().await;
    let as_the_user =
        target.with_param("admin_user", "orders").with_access(password).with_param("name_prefix", "app-");
    deployment.apply(as_the_user.resources("orders", &adopted)).await;
    assert_ne!(deployment.credential().await.versions[0].last_used_ms, 0);
    assert_rotates(&deployment, works).await;
    let by_hand =
        text(&admin.send("POST", TOKENS, json!({ "name": "app-by-hand", "scopes": scopes }))["sha1"]);
    assert_revokes(&deployment, works).await;
    assert!(works(&by_hand), "a replacement leaves the account's other keys alone");
    assert!(unrelated.iter().all(|token| works(token)));
    let pages = [1, 2].map(|page| admin.call("GET", &format!("{TOKENS}?page={page}")));
    let tokens = pages.iter().flat_map(|page| page.as_array().unwrap());
    assert_eq!(Vec::from_iter(tokens.map(|token| &token["scopes"])), [&scopes; 4]);
}

pub async fn start_gitea(directory: &Path) -> (Child, Curl) {
    let (http, settings) = (port::free(), directory.join("app.ini"));
    fs::write(&settings, format!("[server]\nHTTP_PORT = {http}{SETTINGS}")).unwrap();
    let user = unprivileged_user();
    for path in [directory, &settings] {
        chown(path, Some(user.uid.as_raw()), None).unwrap();
    }
    let command = |arguments: &str| {
        let mut command = Command::new(surroundings::gitea());
        command.arg("--work-path").arg(directory).arg("--config").arg(&settings).args(arguments.split(' '));
        command.current_dir(directory).uid(user.uid.as_raw()).env("USER", &user.name).env("HOME", directory);
        command
    };
    let (mut server, gitea) = (Child::spawn("gitea", directory, command("web")), Curl::new("http", http));
    gitea.wait_until_ready(&mut server, "/api/healthz").await;
    let create_admin = "admin user create --admin --username revolve --email revolve@example.com --password";
    run_checked(command(create_admin).arg(ADMIN_PASSWORD));
    (server, gitea)
}
