//! The console blocks of the README run as written, against `revolve dev` and a real PostgreSQL.

use std::{fs, path::PathBuf, process::Command};

use harness::{
    Postgres,
    console::{ConsoleCommand, blocks, commands},
    dev::Dev,
    surroundings,
};
use snapbox::IntoData;
use tempfile::TempDir;

const README: &str = include_str!("../../../README.md");
const QUICKSTART: &str = include_str!("../../../examples/quickstart.yaml");

#[tokio::test]
async fn the_quickstart_runs_as_written() {
    let postgres = Postgres::start().await;
    let dev = Dev::start(&[]).await;
    let workdir = create_workdir(&postgres);
    for typed in blocks(README, "quickstart").into_iter().flat_map(commands) {
        let ConsoleCommand { command, code, output: expected, .. } = typed;
        let output = Command::new("sh")
            .args(["-c", &command])
            .current_dir(workdir.path())
            .env(
                "PATH",
                format!(
                    "{}:{}",
                    workdir.path().join("bin").display(),
                    std::env::var("PATH").unwrap_or_default()
                ),
            )
            .env("REVOLVE_ADDR", dev.variable("REVOLVE_ADDR"))
            .env("REVOLVE_TOKEN_FILE", dev.variable("REVOLVE_TOKEN_FILE"))
            .env("PGHOST", postgres.host())
            .env("PGPORT", postgres.port().to_string())
            .env("PGUSER", postgres.superuser())
            .env("PGPASSWORD", postgres.password())
            .env("PGDATABASE", "postgres")
            .output()
            .unwrap();
        let (stdout, stderr) =
            (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
        assert_eq!(output.status.code(), Some(code), "`{command}`\n{stdout}\n{stderr}");
        // A block that shows an error shows stderr.
        let shown = if code > 2 { stderr } else { stdout };
        let comparison =
            snapbox::Assert::new().try_eq(Some(&command), shown.into_data(), expected.into_data());
        comparison.unwrap_or_else(|difference| panic!("`{command}`\n{difference}"));
    }
}

/// Creates a directory like that of a README reader: the examples, adapted to this server, and `revolve` on the path.
fn create_workdir(postgres: &Postgres) -> TempDir {
    let directory = tempfile::Builder::new().prefix("revolve-reader-").tempdir().unwrap();
    let path = |name: &str| -> PathBuf { directory.path().join(name) };
    fs::create_dir(path("examples")).unwrap();
    fs::create_dir(path("bin")).unwrap();
    let quickstart = QUICKSTART.replace("port: 5432", &format!("port: {}", postgres.port()));
    fs::write(path("examples/quickstart.yaml"), quickstart).unwrap();
    std::os::unix::fs::symlink(fs::canonicalize(surroundings::revolve_bin()).unwrap(), path("bin/revolve"))
        .unwrap();
    directory
}
