//! Declares audit streams, and compares what a receiver got with the audit log.

use std::{collections::BTreeMap, fs, ops::Range, process::Output};

use serde_json::Value;

use crate::{Cluster, eventually, stage::WITHIN};

/// Text that would forge a record or a syslog frame if it were not escaped.
pub const HOSTILE_TEXT: &str = "ä\"}\n9 <110>1 - - forged - - - {\"sequence\":1}";

/// Writes the declaration of an audit stream into the cluster's directory, and returns its path.
///
/// # Panics
///
/// If it cannot be written.
#[must_use]
pub fn write_stream(cluster: &Cluster, name: &str, spec: &str) -> String {
    let path = cluster.folder().join(format!("{name}.yaml"));
    let yaml = format!(
        "apiVersion: revolve/v1\nkind: Notification\nmetadata: {{name: {name}}}\nspec: {{owner: soc, {spec}}}"
    );
    fs::write(&path, yaml).expect("the test directory is writable");
    path.display().to_string()
}

/// Declares an audit stream, as soon as the cluster's feature level allows it.
pub async fn declare_stream(cluster: &Cluster, name: &str, spec: &str) {
    let path = write_stream(cluster, name, spec);
    eventually("the stream to be declared", WITHIN, async || {
        let Output { status, stderr, .. } = cluster.cli(["apply", "-f", &path]);
        status.success().then_some(()).ok_or_else(|| String::from_utf8_lossy(&stderr).into_owned())
    })
    .await;
}

/// Writes an audit record for each number, by declaring an identity whose owner is [`HOSTILE_TEXT`].
///
/// # Panics
///
/// If the cluster refuses them.
pub fn write_audit_records(cluster: &Cluster, numbers: Range<u32>) {
    let owner = Value::from(HOSTILE_TEXT);
    let document = |number| {
        format!(
            "apiVersion: revolve/v1\nkind: Identity\nmetadata: {{name: app-{number}}}\n\
             spec: {{owner: {owner}, purpose: test, workload: app, environment: test, reviewBy: 2099-01-01}}\n"
        )
    };
    let path = cluster.folder().join("identities.yaml");
    fs::write(&path, numbers.map(document).collect::<Vec<_>>().join("---\n"))
        .expect("the test directory is writable");
    let output = cluster.cli(["apply", "-f", &path.display().to_string()]);
    assert!(output.status.success(), "{output:?}");
}

/// Runs a command with `-o json` and returns its output.
///
/// # Panics
///
/// If it prints no JSON.
#[must_use]
pub fn cli_json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = cluster.cli_with_retries(arguments.iter().copied().chain(["-o", "json"]));
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Waits for the finding that the stream `name` fails, and returns its text.
pub async fn wait_for_failure(cluster: &Cluster, name: &str) -> String {
    let object = format!("notification/{name}");
    eventually("the stream's failure to be a finding", WITHIN, async || {
        let findings =
            cli_json(cluster, &["finding", "list", "--kind", "audit-stream-failing", "--object", &object]);
        findings[0]["text"].as_str().map(str::to_owned).ok_or(findings)
    })
    .await
}

/// Waits until `received` returns every record of the audit log. Repeats and test records are allowed.
///
/// # Panics
///
/// If a record differs from the one in the log, or arrives before its predecessor.
pub async fn wait_for_whole_log(cluster: &Cluster, received: impl Fn() -> Vec<Value>) {
    let log = cli_json(cluster, &["audit", "list", "--limit", "100000"]);
    let log = log.as_array().expect("a list of records");
    let records = eventually("the whole audit log to arrive", WITHIN, async || {
        let mut records = BTreeMap::new();
        for mut record in received().into_iter().filter(|record| record["sequence"] != 0) {
            let cluster_id = record.as_object_mut().and_then(|fields| fields.remove("cluster"));
            let sequence = record["sequence"].as_u64().expect("a sequence number");
            assert!(cluster_id.is_some() && sequence <= records.len() as u64 + 1, "out of order: {record}");
            assert!(records.insert(sequence, record.clone()).is_none_or(|first| first == record));
        }
        if records.len() >= log.len() { Ok(records) } else { Err(records.len()) }
    })
    .await;
    records.values().zip(log).for_each(|(record, logged)| assert_eq!(record, logged));
}

/// Parses the complete lines of `text` as JSON.
///
/// # Panics
///
/// If one is not JSON.
#[must_use]
pub fn json_lines(text: &str) -> Vec<Value> {
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    lines.map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}
