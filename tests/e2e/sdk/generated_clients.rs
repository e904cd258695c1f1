//! Clients that others' generators make from `/openapi.json` declare, read, revoke, follow the feed and understand a refusal.

use std::{fs::File, path::Path, time::Duration};

use harness::{Cluster, Setup, http, surroundings};
use tokio::process::Command;

const LOOPBACK: &str = "[webhooks]\nallow = [\"127.0.0.0/8\"]\n";
const WITHIN: Duration = Duration::from_secs(240);
/// The generator knows neither media type. It would also format what it writes, which nobody reads here.
const PYTHON_SETTINGS: &str = r#"
content_type_overrides:
  application/statuslist+jwt: text/plain
  "application/openmetrics-text; version=1.0.0; charset=utf-8": text/plain
post_hooks: []
"#;

#[tokio::test]
async fn the_description_is_valid_and_a_python_client_made_from_it_works() {
    let cluster = described_cluster("story.py").await;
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
async fn a_typescript_client_made_from_the_description_compiles_and_works() {
    let cluster = described_cluster("story.mts").await;
    let modules = cluster.folder().join("node_modules");
    std::os::unix::fs::symlink(surroundings::generators_modules(), modules).unwrap();
    let node = async |arguments: &str| run(&cluster, Path::new("node"), arguments).await;
    node("node_modules/openapi-typescript/bin/cli.js openapi.json --output generated.d.mts").await;
    node("node_modules/typescript/bin/tsc --strict --module nodenext --lib es2023 --skipLibCheck story.mts")
        .await;
    node(&format!("story.mjs http://{}", cluster.client_address(1))).await;
}

/// One node, with its description and the story in its folder.
async fn described_cluster(story: &str) -> Cluster {
    let setup = Setup { nodes: 1, configuration: LOOPBACK.to_owned(), ..Setup::default() };
    let cluster = Cluster::start_with(setup).await;
    let (status, description) = http::get(&cluster, 1, "/openapi.json", None).await;
    assert_eq!(status, 200, "{description}");
    std::fs::write(cluster.folder().join("openapi.json"), description).unwrap();
    let stories = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/sdk/generated_clients");
    std::fs::copy(stories.join(story), cluster.folder().join(story)).unwrap();
    cluster
}

/// Runs a program in the cluster's folder, with the admin token as its input.
async fn run(cluster: &Cluster, program: &Path, arguments: &str) {
    let mut command = Command::new(program);
    command.args(arguments.split(' ')).current_dir(cluster.folder()).kill_on_drop(true);
    command.stdin(File::open(cluster.token_file()).unwrap());
    let ended = tokio::time::timeout(WITHIN, command.output()).await.expect("it ends in time").unwrap();
    let (said, wrong) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    assert!(ended.status.success(), "{arguments}\n{said}\n{wrong}");
}
