//! The commands of docs/guides/from-vault.md run as written, against a real OpenBao and PostgreSQL.

use std::{fs, os::unix::fs::symlink, process::Command};

use harness::{
    Child, Postgres,
    console::{self, ConsoleCommand},
    dev::Dev,
    eventually,
    openbao::{Openbao, ROOT_TOKEN},
    stage::WITHIN,
    surroundings,
};
use snapbox::IntoData as _;
use tempfile::TempDir;
use tokio_postgres::error::SqlState;

const GUIDE: &str = include_str!("../../../docs/guides/from-vault.md");
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples");
/// Creates what a reader has before the move.
const SETUP: &str = r#"
psql -Xqd postgres -c "CREATE ROLE app LOGIN" -c "CREATE DATABASE shop OWNER app"
psql -Xqc "SET ROLE app; CREATE TABLE orders (id serial, saved_by text)"
(umask 077 && printf %s "$PGPASSWORD" > postgres.password)
bao secrets enable database
bao write database/config/main plugin_name=postgresql-database-plugin allowed_roles=shop \
  'connection_url=postgresql://{{username}}:{{password}}@127.0.0.1:5432/shop?sslmode=disable' \
  username="$PGUSER" password="$PGPASSWORD"
bao write database/static-roles/shop db_name=main username=app rotation_period=720h
"#;
const READ_PASSWORD: &str = "bao read -field=password database/static-creds/shop";

#[tokio::test]
async fn a_static_role_moves_to_revolve_without_a_failed_order() {
    let site = Site::start().await;
    site.run(SETUP);
    let old_password = site.run(READ_PASSWORD);
    let url = format!("postgres://app:$({READ_PASSWORD})@127.0.0.1:5432/shop");
    let mut application = site.spawn("before", &format!("env DATABASE_URL=\"{url}\" examples/shop.sh"));

    for ConsoleCommand { machine, command, output: expected, .. } in console::page(GUIDE) {
        site.wait_for_new_order("app").await;
        site.postgres.try_login("app", old_password.trim()).await.unwrap();
        if machine.is_empty() {
            let output = site.run(&command);
            if !expected.is_empty() {
                let comparison =
                    snapbox::Assert::new().try_eq(Some(&command), output.into_data(), expected.into_data());
                comparison.unwrap_or_else(|difference| panic!("`{command}`\n{difference}"));
            }
        } else {
            let replacement = site.spawn(&machine, &command);
            eventually(command, WITHIN, async || replacement.stdout() == expected).await;
            assert_eq!(application.stdout(), expected, "no order failed");
            application.stop(WITHIN).await;
            application = replacement;
        }
    }

    let error = site.openbao.run(&["write", "-f", "database/rotate-role/shop"], "").await.unwrap_err();
    assert!(error.contains("no static role"), "{error}");
    let query = "SELECT rolpassword IS NULL FROM pg_authid WHERE rolname = 'app'";
    assert_eq!(site.query(query), "t\n", "OpenBao has set no further password");
    let refusal = site.postgres.try_login("app", old_password.trim()).await.unwrap_err();
    assert_eq!(refusal.code(), Some(&SqlState::INVALID_PASSWORD));
    site.wait_for_new_order("app_b").await;
    assert_eq!(application.stdout(), "shop: connected as app\nshop: connected as app_b\n", "no order failed");
    application.stop(WITHIN).await;
}

/// The servers and the working directory of someone who follows the guide.
struct Site {
    dev: Dev,
    openbao: Openbao,
    postgres: Postgres,
    directory: TempDir,
}

impl Site {
    async fn start() -> Self {
        let directory = tempfile::Builder::new().prefix("revolve-from-vault-").tempdir().unwrap();
        for (name, program) in [("revolve", surroundings::revolve_bin()), ("bao", surroundings::openbao())] {
            symlink(fs::canonicalize(program).unwrap(), directory.path().join(name)).unwrap();
        }
        symlink(EXAMPLES, directory.path().join("examples")).unwrap();
        let openbao = Openbao::start().await;
        let postgres = Postgres::start().await;
        Self { dev: Dev::start(&[]).await, openbao, postgres, directory }
    }

    async fn wait_for_new_order(&self, user: &str) {
        let count = format!("SELECT count(*) FROM orders WHERE saved_by = '{user}'");
        let before = self.query(&count);
        eventually(format!("an order by `{user}`"), WITHIN, async || self.query(&count) != before).await;
    }

    fn query(&self, sql: &str) -> String {
        self.run(&format!("psql -XAtc \"{sql}\""))
    }

    /// Runs a script that must succeed, and returns what a terminal would show.
    fn run(&self, script: &str) -> String {
        let output = self.shell(&format!("exec 2>&1\n{script}")).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(output.status.success(), "`{script}`\n{text}");
        text
    }

    fn spawn(&self, name: &str, command: &str) -> Child {
        Child::spawn(name, self.directory.path(), self.shell(&format!("exec {command}")))
    }

    fn shell(&self, script: &str) -> Command {
        let (port, directory) = (self.postgres.port().to_string(), self.directory.path());
        let mut shell = Command::new("sh");
        shell.arg("-ec").arg(script.replace("5432", &port)).current_dir(directory).env("HOME", directory);
        shell.env("PATH", format!("{}:{}", directory.display(), std::env::var("PATH").unwrap()));
        shell.envs(["REVOLVE_ADDR", "REVOLVE_TOKEN_FILE"].map(|name| (name, self.dev.variable(name))));
        shell.env("BAO_ADDR", self.openbao.url()).env("BAO_TOKEN", ROOT_TOKEN);
        shell.env("PGHOST", self.postgres.host()).env("PGPORT", port).env("PGDATABASE", "shop");
        shell.env("PGUSER", self.postgres.superuser()).env("PGPASSWORD", self.postgres.password());
        shell
    }
}
