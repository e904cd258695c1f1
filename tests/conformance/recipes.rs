//! Tests the catalog's recipes against the mocks in `tests/recipes`, for services that cannot run locally.

mod deployment;
mod mock;
mod stores;
mod sweep;

use std::{fs, path::Path, time::Duration};

use harness::{Child, port, surroundings};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Declares a test for each recipe of a target or key, named like its module in `tests/recipes/services`.
macro_rules! target_tests {
    (keys: $($key:ident),*; targets: $($module:ident,)*) => {
        const TARGET_MODULES: &[&str] = &[$(stringify!($key),)* $(stringify!($module)),*];
        $(
            #[tokio::test]
            async fn $key() {
                test_target(&stringify!($key).replace('_', "-")).await;
            }
        )*
        $(
            #[tokio::test]
            async fn $module() {
                test_target(&stringify!($module).replace('_', "-")).await;
            }
        )*
        mod sweeps {
            $(
                #[tokio::test]
                async fn $module() {
                    super::sweep::sweep_mock(&stringify!($module).replace('_', "-")).await;
                }
            )*
        }
    };
}

target_tests! {
    keys: github_token, gitlab_token, slack_token;
    targets:
    auth0_client_secret,
    azure_storage_key,
    cloudflare_api_token,
    cloudflare_r2_key,
    confluent_api_key,
    databricks_client_secret,
    datadog_api_key,
    datadog_application_key,
    entra_client_secret,
    github_deploy_key,
    gitlab_access_token,
    gitlab_self_rotating_token,
    google_api_key,
    google_service_account_key,
    grafana_token,
    harbor_robot_account,
    mongodb_atlas_client_secret,
    okta_client_secret,
    openai_api_key,
    sendgrid_api_key,
    snowflake_key_pair,
    twilio_api_key,
}

/// Its mock applies each change to a real MongoDB server.
const ATLAS_USER: &str = "mongodb-atlas-database-user";

mod suite_mongodb {
    #[tokio::test]
    async fn mongodb_atlas_database_user() {
        super::test_target(super::ATLAS_USER).await;
    }

    #[tokio::test]
    async fn the_atlas_user_passes_the_sweep() {
        super::sweep::sweep_mock(super::ATLAS_USER).await;
    }
}

#[test]
fn every_recipe_in_the_catalog_has_a_test() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let server_tests =
        ["e2e/recipe_servers", "conformance/stores"].map(|it| read_files(&tests.join(it)).concat()).concat();
    for text in read_files(&tests.join("../catalog")) {
        let recipe: Value = serde_saphyr::from_str(&text).unwrap();
        let name = recipe["name"].as_str().unwrap();
        let quoted = format!("\"{name}\"");
        let (is_tested, place) = if recipe["tested"]["against"] == "server" {
            (server_tests.contains(&quoted), "e2e/recipe_servers")
        } else if recipe["kind"] == "store" {
            (include_str!("recipes/stores.rs").contains(&quoted), "conformance/recipes/stores.rs")
        } else {
            (
                name == ATLAS_USER || TARGET_MODULES.contains(&name.replace('-', "_").as_str()),
                "conformance/recipes.rs",
            )
        };
        assert!(is_tested, "the recipe `{name}` needs a test in tests/{place}");
    }
}

#[tokio::test]
async fn the_mocks_are_formatted_linted_and_typed() {
    run_python(&["-m", "ruff", "format", "--no-cache", "--check"]).await;
    run_python(&["-m", "ruff", "check", "--no-cache"]).await;
    run_python(&["-m", "mypy", "--cache-dir", concat!(env!("CARGO_TARGET_TMPDIR"), "/mypy-recipes"), "."])
        .await;
}

#[tokio::test]
async fn recordings_that_contradict_a_description_are_reported() {
    run_python(&["-m", "unittest", "test_check_recording"]).await;
}

async fn test_target(recipe: &str) {
    let binary = surroundings::revolve_bin();
    let port = port::free_range(2).to_string();
    run_python(&["run.py", "test", recipe, "--revolve", binary.to_str().unwrap(), "--port", &port]).await;
}

async fn run_python(arguments: &[&str]) {
    let logs = tempfile::tempdir().unwrap();
    let mut process = Child::spawn("python", logs.path(), mock::python_command(arguments));
    let status = process.wait(TIMEOUT).await;
    assert!(status.success(), "{}{}", process.stdout(), process.stderr());
}

/// Reads the YAML and Rust files of a directory.
fn read_files(directory: &Path) -> Vec<String> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "yaml" || extension == "rs"))
        .map(|path| fs::read_to_string(path).unwrap())
        .collect()
}
