//! `revolve dev` prints what the README shows, in the same order.

use std::path::Path;

use harness::{cluster::revolve, console::blocks, dev::Dev, eventually, stage::WITHIN};
use nix::sys::signal::Signal;

const README: &str = include_str!("../../../README.md");

#[tokio::test]
async fn dev_output_matches_the_readme_and_ctrl_c_exits_cleanly() {
    let mut dev = Dev::start(&[]).await;
    let output = dev.process.stdout();
    let printed: Vec<&str> = output.lines().collect();
    let mut rest = printed.as_slice();
    for block in blocks(README, "dev") {
        for shown in block.lines() {
            let position = rest.iter().position(|line| strip_timestamp(line) == strip_timestamp(shown));
            let position =
                position.unwrap_or_else(|| panic!("`{shown}` is missing or out of order:\n{output}"));
            rest = &rest[position + 1..];
        }
    }
    let token_file = dev.variable("REVOLVE_TOKEN_FILE");
    assert!(Path::new(&token_file).exists());
    dev.process.signal(Signal::SIGINT);
    let status = dev.process.wait(WITHIN).await;
    assert_eq!(status.code(), Some(0), "{}", dev.process.tail());
    assert!(!Path::new(&token_file).exists(), "the temporary directory is removed");
    assert_eq!(dev.process.stderr(), "", "nothing is printed on standard error");
}

#[tokio::test]
async fn the_access_request_is_the_only_warning_of_a_new_demo() {
    let dev = Dev::start(&[]).await;
    let read = |command: &str| -> serde_json::Value {
        let output = revolve(command.split(' '))
            .env("REVOLVE_ADDR", dev.variable("REVOLVE_ADDR"))
            .env("REVOLVE_TOKEN_FILE", dev.variable("REVOLVE_TOKEN_FILE"))
            .output()
            .unwrap();
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let findings = read("finding list -o json");
    let warnings = findings.as_array().unwrap().iter().filter(|finding| finding["severity"] != "notice");
    let kinds: Vec<_> = warnings.map(|finding| finding["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["grant-waiting"], "{findings}");
    let schedule = read("schedule get demo-reports -o json");
    assert_eq!(schedule["spec"]["policy"]["ackWithin"], "1d", "the waiting consumer is not overdue soon");
    let is_connected = async || {
        read("credential get demo -o json")["status"]["health"].as_str().unwrap() != "not-connected"
            && read("consumer get demo-app -o json")["status"]["health"].as_str().unwrap() == "up-to-date"
    };
    eventually("the demo's application to be shown as connected", WITHIN, is_connected).await;
}

#[tokio::test]
async fn dev_with_three_nodes_survives_a_leader_crash() {
    let mut dev = Dev::start(&["--nodes", "3"]).await;
    let output = dev.process.stdout();
    let kill = output
        .lines()
        .find_map(|line| line.split("kill -9 ").nth(1))
        .expect("the output names the leader's pid");
    let leader = nix::unistd::Pid::from_raw(kill.trim().parse().unwrap());
    nix::sys::signal::kill(leader, Signal::SIGKILL).unwrap();
    eventually("a new leader to be reported", WITHIN, async || {
        let output = dev.process.stdout();
        if output.contains("new leader") { Ok(()) } else { Err(output) }
    })
    .await;
    let run = |arguments: &[&str]| {
        let output = revolve(arguments.iter().copied())
            .env("REVOLVE_ADDR", dev.variable("REVOLVE_ADDR"))
            .env("REVOLVE_TOKEN_FILE", dev.variable("REVOLVE_TOKEN_FILE"))
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stdout).unwrap(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    // The demo also rotates on a schedule, and a trigger is refused while such a rotation is in progress.
    eventually("a rotation without the old leader", WITHIN, async || {
        let (code, _, stderr) = run(&["schedule", "trigger", "demo", "--wait"]);
        if code == Some(0) { Ok(()) } else { Err(stderr) }
    })
    .await;
    let output = dev.process.stdout();
    assert_eq!(output.matches("kill -9 ").count(), 1, "a second crash would cost the quorum:\n{output}");
    dev.process.signal(Signal::SIGINT);
    assert_eq!(dev.process.wait(WITHIN).await.code(), Some(0), "{}", dev.process.tail());
}

/// Strips the leading timestamp, which differs from run to run.
fn strip_timestamp(line: &str) -> &str {
    match line.split_once("  ") {
        Some((time, rest)) if time.split(':').count() == 3 => rest,
        Some(_) | None => line,
    }
}
