//! Checks a large scanner report against a large cluster, without the network and Raft.

use std::time::{Duration, Instant};

use api::v1::{self, admin_service_server::AdminService as _};
use model::{
    caps,
    command::{AttachFingerprints, RaiseLevel},
    level::Level,
};
use node::consensus::Consensus as _;
use node::testing::{TestNode, adopt_credential, declare_credentials};
use serde_json::json;

const COUNT: usize = 100_000;

fn credential(number: usize) -> String {
    format!("login-{number}")
}

fn password(number: usize) -> String {
    format!("Zq7vK2mXw9LpT4nRb8YcH3sJd6FgA5eU1o{number:06}")
}

/// Declares the credentials before the upgrade, because the fake cluster slows down with each audit record after it.
fn upgraded_node_with_credentials() -> TestNode {
    let node = TestNode::start();
    let (cluster, keys) = (&node.cluster, &node.context.keys);
    declare_credentials(cluster, keys, []);
    for number in 0..COUNT {
        adopt_credential(cluster, keys, &credential(number), &password(number).into());
    }
    cluster.apply("system", RaiseLevel { to: Level::NEWEST }.into()).unwrap();
    cluster.apply("system", keys.new_fingerprint_key(&cluster.local()).unwrap().into()).unwrap();
    let state = cluster.local();
    let values: Vec<_> = state
        .values_without_fingerprints(None)
        .map(|(location, sealed)| keys.fingerprint_stored(&state, &location, sealed).unwrap().unwrap())
        .collect();
    for batch in values.chunks(caps::MAX_RESEALED_VALUES) {
        cluster.apply("system", AttachFingerprints { values: batch.to_vec() }.into()).unwrap();
    }
    node
}

fn gitleaks_report() -> Vec<u8> {
    let findings = (0..COUNT).map(|number| {
        json!({
            "RuleID": "generic-api-key",
            "File": format!("services/{number}/.env"),
            "StartLine": 3,
            "Match": format!("DB_PASSWORD={}", password(number)),
            "Secret": password(number),
            "Commit": format!("{number:040x}"),
            "Date": "2026-01-02T03:04:05Z",
            "Fingerprint": format!("{number:040x}:services/{number}/.env:generic-api-key:3"),
        })
    });
    serde_json::to_vec_pretty(&findings.collect::<Vec<_>>()).unwrap()
}

#[tokio::test]
#[ignore = "`cargo xtask test scale` runs it"]
async fn a_report_of_100_000_findings_is_checked_against_100_000_credentials_within_a_minute() {
    let node = upgraded_node_with_credentials();
    let input = gitleaks_report();

    let started = Instant::now();
    let report = leak::Report::parse("report.json", &input).unwrap();
    let mut matches = Vec::new();
    for (batch, digests) in report.digests().chunks(caps::LEAK_CHECK_BATCH).enumerate() {
        let request =
            v1::CheckLeaksRequest { digests: digests.iter().map(|digest| digest.to_vec()).collect() };
        let response = node.admin().check_leaks(node.request("admin", request)).await.unwrap().into_inner();
        assert!(!response.is_incomplete);
        let offset = batch * caps::LEAK_CHECK_BATCH;
        matches
            .extend(response.matches.into_iter().map(|it| (offset + it.index as usize, it.secret.unwrap())));
    }
    assert_eq!(matches.len(), COUNT);
    let scrubber = report.scrubber(matches.iter().map(|(index, _)| *index));
    for (index, secret) in &matches {
        let number = report.findings_of(*index)[0];
        assert_eq!(secret.name, credential(number));
        assert!(scrubber.location(*index).contains(&format!("services/{number}/")));
    }
    let elapsed = started.elapsed();
    assert!(elapsed < Duration::from_secs(60), "the check took {elapsed:?}");
}
