//! `revolve dev` does what the README shows, in that order.

use std::path::Path;

use harness::{cluster::revolve, console::blocks, dev::Dev, eventually, stage::WITHIN};
use nix::sys::signal::Signal;

const README: &str = include_str!("../../../README.md");

#[tokio::test]
async fn dev_does_what_the_readme_shows_and_ends_cleanly_upon_ctrl_c() {
    let mut dev = Dev::start(&[]).await;
    let output = dev.process.stdout();
    let seen: Vec<&str> = output.lines().collect();
    let mut rest = seen.as_slice();
    for block in blocks(README, "dev") {
        for shown in block.lines() {
            let place = rest.iter().position(|line| pattern(line) == pattern(shown));
            let place =
                place.unwrap_or_else(|| panic!("`{shown}` does not come, or not in that order:\n{output}"));
            rest = &rest[place + 1..];
        }
    }
    let token_file = dev.variable("REVOLVE_TOKEN_FILE");
    assert!(Path::new(&token_file).exists());
    dev.process.signal(Signal::SIGINT);
    let status = dev.process.wait(WITHIN).await;
    assert_eq!(status.code(), Some(0), "{}", dev.process.tail());
    assert!(!Path::new(&token_file).exists(), "the temporary folder is gone");
    assert_eq!(dev.process.stderr(), "", "nothing is printed on standard error");
}

#[tokio::test]
async fn dev_with_three_nodes_survives_the_death_of_its_leader() {
    let mut dev = Dev::start(&["--nodes", "3"]).await;
    let output = dev.process.stdout();
    let kill = output.lines().find_map(|line| line.split("kill -9 ").nth(1)).expect("it says whom to kill");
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
    // The demo rotates by itself as well: while it does so, nothing can be triggered.
    eventually("a rotation without the old leader", WITHIN, async || {
        let (code, _, stderr) = run(&["schedule", "trigger", "demo", "--wait"]);
        if code == Some(0) { Ok(()) } else { Err(stderr) }
    })
    .await;
    dev.process.signal(Signal::SIGINT);
    assert_eq!(dev.process.wait(WITHIN).await.code(), Some(0), "{}", dev.process.tail());
}

/// A line without the time at its start, which differs from run to run.
fn pattern(line: &str) -> &str {
    match line.split_once("  ") {
        Some((time, rest)) if time.split(':').count() == 3 => rest,
        Some(_) | None => line,
    }
}
