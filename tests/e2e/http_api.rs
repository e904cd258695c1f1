//! Tests the HTTP API with third-party clients: a fuzzer that reads its OpenAPI document, and a browser.

use std::{fs::File, path::Path, time::Duration};

use harness::{
    Cluster, private_network::PrivateNetwork, refusal_code, retry_expecting_success, retry_until_response,
    surroundings,
};
use revolve_client::v1;
use secrecy::{ExposeSecret as _, SecretString};
use tokio::process::Command;

/// Generated requests per operation, beyond the coverage phase: about 5,000 in all, or 20,000 in a thorough run.
const REQUESTS_PER_OPERATION: &str = "3";
const THOROUGH_REQUESTS_PER_OPERATION: &str = "250";
const TIMEOUT: Duration = Duration::from_secs(900);

/// Only a consumer has a stream of signals, so these routes are called with a consumer's token.
const SIGNAL_ROUTES: &str = "^/v1/signals/";

#[test]
fn fuzzing_finds_no_server_error_or_accepted_invalid_request() {
    // Generated declarations name arbitrary hosts, which the nodes must not reach.
    PrivateNetwork::create().inside(async || {
        let cluster = Cluster::start_three_nodes().await;
        // Reading the feed blocks, and a node that removes itself stops responding.
        let excluded = format!("(feed|cluster/remove)$|{SIGNAL_ROUTES}");
        run_schemathesis(&cluster, &cluster.admin_token(), ["--exclude-path-regex", &excluded]).await;
    });
}

#[test]
fn fuzzing_signal_streams_finds_no_server_error_or_accepted_invalid_request() {
    PrivateNetwork::create().inside(async || {
        let cluster = Cluster::start_three_nodes().await;
        let token = declare_consumer(&cluster).await;
        run_schemathesis(&cluster, &token, ["--include-path-regex", SIGNAL_ROUTES]).await;
    });
}

async fn run_schemathesis(cluster: &Cluster, token: &SecretString, routes: [&str; 2]) {
    let leader = cluster.leader().await;
    let is_thorough = std::env::var_os("REVOLVE_TEST_THOROUGH").is_some();
    let mut command = Command::new(surroundings::schemathesis());
    command.arg("run").arg(format!("http://{}/openapi.json", cluster.client_address(leader))).args(routes);
    command.arg("--header").arg(format!("Authorization: Bearer {}", token.expose_secret()));
    command.args([
        "--max-examples",
        if is_thorough { THOROUGH_REQUESTS_PER_OPERATION } else { REQUESTS_PER_OPERATION },
    ]);
    // The schema cannot express every rule, so a request that matches it may still be refused.
    command.args(["--phases", "coverage,fuzzing", "--exclude-checks", "positive_data_acceptance"]);
    command.args(["--seed", "1", "--no-color", "--request-timeout", "60"]);
    let directory = tempfile::tempdir().unwrap();
    let output = command.current_dir(directory.path()).kill_on_drop(true).output();
    let output = tokio::time::timeout(TIMEOUT, output).await.expect("schemathesis finishes in time").unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains(" passed"), "no request was sent: {stdout}");
    // If a request had revoked the token, all later ones would have been refused and shown nothing.
    let client = cluster.client(token.clone());
    let response = retry_until_response("a response", TIMEOUT, async || {
        client.get_status(v1::GetStatusRequest {}).await
    })
    .await;
    let code = response.err().map(|error| refusal_code::<()>(Err(error)));
    assert_ne!(code.as_deref(), Some("unauthenticated"), "{stdout}");
}

/// Declares the consumer `page`, which subscribes to everything, and returns its token.
async fn declare_consumer(cluster: &Cluster) -> SecretString {
    let subscription = Some(v1::Subscription { all: true, ..Default::default() });
    let consumer =
        v1::Consumer { name: "page".into(), owner: "team".into(), subscription, ..Default::default() };
    let request = v1::ApplyRequest { resources: vec![consumer.into()], ..Default::default() };
    let admin = cluster.admin();
    retry_expecting_success("a consumer", TIMEOUT, async || admin.apply(request.clone()).await).await;
    cluster.consumer_token("page").await
}

#[tokio::test]
async fn cross_origin_page_reads_the_stream_but_not_secrets_or_dashboard() {
    let cluster = Cluster::start().await;
    let token_file = cluster.folder().join("page.token");
    std::fs::write(&token_file, declare_consumer(&cluster).await.expose_secret()).unwrap();

    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut browser = Command::new("node");
    browser.arg(tests.join("e2e/http_api/other_origin.mjs")).arg(surroundings::browser_modules());
    browser.arg(format!("http://{}", cluster.client_address(1))).arg(tests.join("../docs/reference/http.md"));
    browser.stdin(File::open(token_file).unwrap()).kill_on_drop(true);
    let output =
        tokio::time::timeout(TIMEOUT, browser.output()).await.expect("the browser script timed out").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
