//! Drives the dashboard in a real browser, using only what `revolve dev` prints.

mod first_steps;

use std::{
    fs::File,
    path::Path,
    process::{Command, Output},
    time::Duration,
};

use harness::{Cluster, Setup, surroundings};

use harness::dev::Dev;

/// Ends a browser that hangs. The scripts give each step its own, much shorter, time limit.
const SCRIPT_TIMEOUT: Duration = Duration::from_mins(10);

#[tokio::test(flavor = "multi_thread")]
async fn people_find_out_why_a_rotation_waits_and_let_it_go_on_while_the_leader_dies() {
    let dev = Dev::start(&["--nodes", "3"]).await;
    let output = dev.output();
    let word_after = |text: &str| {
        let rest = output.split_once(text).unwrap_or_else(|| panic!("no `{text}` in\n{output}")).1;
        rest.split_whitespace().next().unwrap().trim_end_matches(',').to_owned()
    };
    let leader: usize = word_after("leader node-").parse().unwrap();
    let addresses = dev.variable("REVOLVE_ADDR");
    let follower = addresses.split(',').enumerate().find(|(at, _)| at + 1 != leader).unwrap().1;
    let pictures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/pictures");
    std::fs::create_dir_all(&pictures).unwrap();
    let mut browsing = browser("browse");
    browsing
        .arg(word_after("`revolve ui` gives another:"))
        .arg(follower)
        .arg(word_after("kill -9 "))
        .arg(&pictures);
    let seen = run_to_end(browsing).await;
    let (said, wrong) = (String::from_utf8_lossy(&seen.stdout), String::from_utf8_lossy(&seen.stderr));
    assert!(seen.status.success(), "{said}\n{wrong}\n{}", dev.output());
    assert!(said.contains("read without scripts"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn everybody_can_read_the_pages_of_a_cluster_in_which_nothing_is_declared() {
    let cluster = Cluster::start_with(Setup { nodes: 1, ..Setup::default() }).await;
    let mut browsing = browser("empty");
    browsing
        .arg(format!("http://{}", cluster.client_address(1)))
        .stdin(File::open(cluster.token_file()).unwrap());
    let seen = run_to_end(browsing).await;
    let (said, wrong) = (String::from_utf8_lossy(&seen.stdout), String::from_utf8_lossy(&seen.stderr));
    assert!(seen.status.success() && said.contains("15 pages examined"), "{said}\n{wrong}");
}

/// A script that drives Chromium.
fn browser(script: &str) -> Command {
    let mut browsing = Command::new("node");
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/dashboard");
    browsing.arg(folder.join(script).with_extension("mjs")).arg(surroundings::browser_modules());
    browsing
}

async fn run_to_end(script: Command) -> Output {
    let output = tokio::process::Command::from(script).kill_on_drop(true).output();
    tokio::time::timeout(SCRIPT_TIMEOUT, output).await.expect("the browser script hangs").unwrap()
}
