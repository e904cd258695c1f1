//! A user with only the dashboard takes over, rotates and revokes a running application's login on a real PostgreSQL, and
//! uses every other form.

use std::path::Path;

use harness::{Cluster, Postgres, surroundings};

#[tokio::test(flavor = "multi_thread")]
async fn forms_take_over_rotate_and_revoke_a_login_without_the_command_line() {
    let (postgres, cluster) = tokio::join!(Postgres::start(), Cluster::start());
    let dir = tempfile::Builder::new().prefix("revolve-forms-").tempdir().unwrap();
    let binary = std::fs::canonicalize(surroundings::revolve_bin()).unwrap();
    std::os::unix::fs::symlink(binary, dir.path().join("revolve")).unwrap();
    let screenshots = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/pictures");
    std::fs::create_dir_all(&screenshots).unwrap();
    let mut command = super::browser_command("forms");
    command
        .arg(format!("http://{}", cluster.client_address(1)))
        .arg(screenshots)
        .stdin(std::fs::File::open(cluster.token_file()).unwrap())
        .current_dir(dir.path())
        .env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap()))
        .env("PGHOST", postgres.host())
        .env("PGPORT", postgres.port().to_string())
        .env("PGUSER", postgres.superuser())
        .env("PGPASSWORD", postgres.password());
    let result = super::run_script(command).await;
    let (stdout, stderr) = (String::from_utf8_lossy(&result.stdout), String::from_utf8_lossy(&result.stderr));
    assert!(result.status.success() && stdout.contains("all forms work"), "{stdout}\n{stderr}");
}
