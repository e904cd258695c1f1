//! Keeps the operator docs accurate. The commands in their console blocks run in order on hosts with real nodes and must print
//! the documented output. The alerts, the runbook and a node's metrics must be consistent with each other.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use harness::console::{self, ConsoleCommand};
use harness::http::get;
use harness::{Cluster, Machines, eventually, surroundings};
use secrecy::ExposeSecret;
use snapbox::IntoData;

/// How long one command may take.
const WITHIN: Duration = Duration::from_secs(90);
/// How long a repeatable command may be retried until it prints the documented output.
const RETRY_WITHIN: Duration = Duration::from_secs(180);
/// Commands that are read-only or idempotent.
const REPEATABLE: [&str; 8] = [
    "revolve status",
    "revolve cluster status",
    "revolve cluster members",
    "revolve cluster transfer-leader",
    "revolve cluster remove",
    "revolve key status",
    "revolve rotation list",
    "revolve certificate list",
];
/// The exit code of a command that got no response from any node.
const EXIT_NO_RESPONSE: i32 = 3;

/// Pages that have no commands to run against the test nodes.
const PROSE_PAGES: &[&str] = &["alerts", "deploy", "helm", "regions", "troubleshooting"];
/// Pages whose commands are run.
const TESTED_PAGES: &[&str] = &[
    "backup-files",
    "certificates",
    "do-not-panic",
    "first-cluster",
    "members",
    "monitoring",
    "recover",
    "replace-a-node",
    "restore",
    "rotate-keys",
    "upgrade",
];

#[tokio::test]
async fn a_first_cluster_on_three_machines() {
    run_page("first-cluster", Machines::bare).await;
}

#[tokio::test]
async fn leadership_is_transferred_and_a_wiped_node_comes_back() {
    run_page("members", Machines::with_cluster).await;
}

#[tokio::test]
async fn prometheus_gets_a_token_of_its_own() {
    run_page("monitoring", Machines::with_cluster).await;
}

#[tokio::test]
async fn a_lost_quorum_is_recovered() {
    run_page("do-not-panic", Machines::with_cluster).await;
}

#[tokio::test]
async fn the_root_key_recovers_admin_access() {
    run_page("recover", Machines::with_cluster).await;
}

#[tokio::test]
async fn a_node_is_replaced() {
    run_page("replace-a-node", Machines::with_cluster).await;
}

#[tokio::test]
async fn a_backup_is_restored() {
    run_page("restore", Machines::with_cluster).await;
}

#[tokio::test]
async fn a_backup_file_is_restored() {
    run_page("backup-files", Machines::with_cluster).await;
}

#[tokio::test]
async fn the_keys_are_rotated() {
    run_page("rotate-keys", Machines::with_cluster).await;
}

#[tokio::test]
async fn certificates_are_issued_and_revoked() {
    run_page("certificates", Machines::with_cluster).await;
}

#[tokio::test]
async fn an_upgrade_goes_one_node_at_a_time() {
    run_page("upgrade", Machines::with_cluster).await;
}

#[test]
fn every_operator_page_is_tested_and_listed() {
    let summary = fs::read_to_string(docs_dir().join("SUMMARY.md")).unwrap();
    let mut pages = BTreeSet::new();
    for entry in fs::read_dir(docs_dir().join("operate")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        assert!(summary.contains(&format!("(operate/{name}.md)")), "`{name}` is not in docs/SUMMARY.md");
        let typed = console::page(&fs::read_to_string(&path).unwrap());
        assert_eq!(typed.is_empty(), PROSE_PAGES.contains(&name.as_str()), "console blocks of `{name}`");
        pages.insert(name);
    }
    let known: BTreeSet<String> =
        [TESTED_PAGES, PROSE_PAGES].concat().into_iter().map(ToOwned::to_owned).collect();
    assert_eq!(pages, known);
}

#[test]
fn alerts_and_runbook_sections_match_one_to_one() {
    let read = |name: &str| fs::read_to_string(deploy_dir().join("prometheus").join(name)).unwrap();
    let rules = read("rules.yaml");
    let tests = read("rules.test.yaml") + &read("rules.days.test.yaml");
    let runbook = fs::read_to_string(docs_dir().join("operate/alerts.md")).unwrap();
    let values_after = |text: &str, prefix: &str| -> Vec<String> {
        text.lines().filter_map(|line| line.trim().strip_prefix(prefix)).map(ToOwned::to_owned).collect()
    };
    let alerts = values_after(&rules, "- alert: ");
    assert!(alerts.len() >= 12, "{alerts:?}");
    assert_eq!(alerts, values_after(&runbook, "## "), "the runbook lists the alerts in the same order");
    let runbook_links: Vec<String> = alerts.iter().map(|alert| format!("revolve help {alert}")).collect();
    assert_eq!(runbook_links, values_after(&rules, "runbook: "));
    for alert in &alerts {
        let cases = tests.split(&format!("alertname: {alert}\n")).skip(1).collect::<Vec<_>>();
        let fires = cases.iter().any(|rest| rest.trim_start().starts_with("exp_alerts:\n"));
        let is_silent = cases.iter().any(|rest| rest.trim_start().starts_with("exp_alerts: []"));
        assert!(fires && is_silent, "{alert} needs a firing and a silent test: {fires}, {is_silent}");
    }
}

#[tokio::test]
async fn metrics_pass_promtool_and_cover_every_alert_and_dashboard() {
    let cluster = Cluster::start_three_nodes().await;
    let registered = cluster.cli(["consumer", "register", "gateway", "--owner", "team-edge", "--all"]);
    assert!(registered.status.success(), "{}", String::from_utf8_lossy(&registered.stderr));
    let (leader, token) = (cluster.leader().await, cluster.admin_token());
    let metrics = eventually("the leader's metrics to include its peers", WITHIN, async || {
        let (_, text) = get(&cluster, leader, "/metrics", Some(token.expose_secret())).await;
        if text.contains("\nrevolve_raft_peer_reachable{") { Ok(text) } else { Err(text) }
    })
    .await;
    let mut check = Command::new(surroundings::promtool())
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    std::io::Write::write_all(&mut check.stdin.take().unwrap(), metrics.as_bytes()).unwrap();
    let checked = check.wait_with_output().unwrap();
    assert!(checked.status.success(), "{}{metrics}", String::from_utf8_lossy(&checked.stderr));

    let files = ["prometheus/rules.yaml", "grafana/overview.json", "grafana/node.json"];
    let rules = files.map(|file| fs::read_to_string(deploy_dir().join(file)).unwrap()).concat();
    let is_name = |c: char| c.is_ascii_lowercase() || c == '_';
    let referenced: BTreeSet<&str> =
        rules.split(|c| !is_name(c)).filter(|word| word.starts_with("revolve_")).collect();
    let missing: Vec<&str> =
        referenced.into_iter().filter(|name| !metrics.contains(&format!("# TYPE {name} "))).collect();
    assert_eq!(missing, [""; 0], "alerts or dashboards use metrics that do not exist");
}

/// Runs the commands of a page and compares their output with the documented output.
async fn run_page(page: &str, start_hosts: fn() -> Machines) {
    let text = fs::read_to_string(docs_dir().join(format!("operate/{page}.md"))).unwrap();
    let script = console::page(&text);
    let mut machines = start_hosts();
    if page != "first-cluster" {
        eventually("the cluster", WITHIN, async || {
            let status = machines.run_on("you", "revolve cluster status", WITHIN).await;
            if status.status.success() {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&status.stdout).into_owned())
            }
        })
        .await;
    }
    for typed in script {
        let context = format!("{page}: {}$ {}", typed.machine, typed.command);
        // No node responds during a leader change, and on a busy host a node can be briefly unreachable. An operator would retry
        // the command.
        let is_repeatable = REPEATABLE.iter().any(|command| typed.command.contains(command));
        eventually(format!("the documented output of `{context}`"), RETRY_WITHIN, async || {
            let output = machines.run_on(&typed.machine, &typed.command, WITHIN).await;
            let comparison = compare_with_page(&output, &typed);
            let may_repeat = is_repeatable || output.status.code() == Some(EXIT_NO_RESPONSE);
            assert!(comparison.is_ok() || may_repeat, "`{context}`\n{}", comparison.unwrap_err());
            comparison
        })
        .await;
    }
}

/// Checks a command's exit code and output against its page, and returns the difference as an error.
fn compare_with_page(output: &Output, typed: &ConsoleCommand) -> Result<(), String> {
    let (stdout, stderr) = (
        String::from_utf8_lossy(&output.stdout).into_owned(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    );
    if output.status.code() != Some(typed.code) {
        return Err(format!(
            "the command exited with {:?} instead of {}\n{stdout}\n{stderr}",
            output.status, typed.code
        ));
    }
    if typed.output.is_empty() {
        return Ok(());
    }
    // A block that documents an error shows stderr.
    let actual = if typed.code > 2 { stderr } else { stdout };
    let same = snapbox::Assert::new().try_eq(None, actual.into_data(), typed.output.clone().into_data());
    same.map(drop).map_err(|difference| difference.to_string())
}

fn docs_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")
}

fn deploy_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}
