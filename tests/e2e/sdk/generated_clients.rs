//! Clients that third-party generators build from `/openapi.json` can apply, read, revoke, follow the feed and parse errors.

use std::{fs::File, path::Path, time::Duration};

use harness::{Cluster, Setup, http, surroundings};
use tokio::process::Command;

const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";
const WITHIN: Duration = Duration::from_secs(240);
/// The generator supports neither media type. Formatting is turned off because the generated code is only executed.
const PYTHON_SETTINGS: &str = r#"
content_type_overrides:
  application/statuslist+jwt: text/plain
  "application/openmetrics-text; version=1.0.0; charset=utf-8": text/plain
post_hooks: []
"#;

#[tokio::test]
async fn the_openapi_document_is_valid_and_a_generated_python_client_works() {
    let cluster = start_cluster("story.py").await;
    std::fs::write(cluster.folder().join("settings.yaml"), PYTHON_SETTINGS).unwrap();
    let python = async |arguments: &str| run(&cluster, &surroundings::generators_python(), arguments).await;
    python("-m openapi_spec_validator openapi.json").await;
    python(
        "-m openapi_python_client generate --path openapi.json --config settings.yaml --meta none \
         --output-path generated --fail-on-warning",
    )
    .await;
    python("-m ruff check --no-cache story.py").await;
    python(&format!("story.py http://{}", cluster.client_address(1))).await;
}

#[tokio::test]
async fn a_generated_typescript_client_compiles_and_works() {
    let cluster = start_cluster("story.mts").await;
    let modules = cluster.folder().join("node_modules");
    std::os::unix::fs::symlink(surroundings::generators_modules(), modules).unwrap();
    let node = async |arguments: &str| run(&cluster, Path::new("node"), arguments).await;
    node("node_modules/openapi-typescript/bin/cli.js openapi.json --output generated.d.mts").await;
    node("node_modules/typescript/bin/tsc --strict --module nodenext --lib es2023 --skipLibCheck story.mts")
        .await;
    node(&format!("story.mjs http://{}", cluster.client_address(1))).await;
}

/// Starts one node, and puts its OpenAPI document and the test script into its directory.
async fn start_cluster(script: &str) -> Cluster {
    let setup = Setup { configuration: LOOPBACK.to_owned(), ..Setup::default() };
    let cluster = Cluster::start_with(setup).await;
    let (status, document) = http::get(&cluster, 1, "/openapi.json", None).await;
    assert_eq!(status, 200, "{document}");
    std::fs::write(cluster.folder().join("openapi.json"), document).unwrap();
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/sdk/generated_clients");
    std::fs::copy(scripts.join(script), cluster.folder().join(script)).unwrap();
    cluster
}

/// Runs a program in the cluster's directory, with the admin token on standard input.
async fn run(cluster: &Cluster, program: &Path, arguments: &str) {
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).current_dir(cluster.folder()).kill_on_drop(true);
    command.stdin(File::open(cluster.token_file()).unwrap());
    let output =
        tokio::time::timeout(WITHIN, command.output()).await.expect("the program timed out").unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments}\n{stdout}\n{stderr}");
}
