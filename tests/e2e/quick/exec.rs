//! `revolve exec` manages every process of its command, and does not retry what cannot succeed.

use std::{fs, process::Command};

use harness::stage::demo::DemoStage;
use harness::stage::{CREDENTIAL, Consumer, WITHIN, revocation::revoke};
use harness::{Child, Proxy, Setup, cluster::revolve, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use secrecy::ExposeSecret as _;
use tempfile::TempDir;

/// The script dies at SIGTERM. Its server holds a lock, which stands in for a port, and exits only when the test allows it.
const START_SCRIPT: &str = r#"
sh -c '
  mkdir lock || { echo "the old server is still running" >>events; exit 1; }
  trap "echo stopping >>events; until [ -e may-exit ]; do sleep 0.02; done; rm may-exit; rmdir lock; exit" TERM
  echo "started $ORDERS_DB_PASSWORD" >>events
  while [ -e events ]; do sleep 0.02; done
'
exit 0
"#;

#[tokio::test]
async fn exec_waits_for_a_wrapped_server_before_restarting_or_exiting() {
    restart_and_stop_a_start_script("/dev/null").await;
}

#[tokio::test]
async fn wrapped_server_is_stopped_when_stdin_is_a_terminal() {
    restart_and_stop_a_start_script("/dev/ptmx").await;
}

async fn restart_and_stop_a_start_script(stdin: &str) {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$@" <"$0""#, stdin]).arg(revolve([]).get_program());
    command.args(["exec", "--credential", CREDENTIAL, "--", "sh", "-c", START_SCRIPT]);
    let (directory, mut exec) = spawn(&stage, command);
    let expect_events = async |expected: &[&str]| {
        eventually("the server's events", WITHIN, async || {
            let events = fs::read_to_string(directory.path().join("events")).unwrap_or_default();
            assert!(!events.contains("still running"));
            events.lines().eq(expected.iter().copied()).then_some(()).ok_or(events.lines().count())
        })
        .await;
    };
    let first = format!("started {}", stage.secret().await.password);
    expect_events(&[&first]).await;

    stage.wait_for_rotation_stage(&stage.trigger().await, "drain").await;
    let second = format!("started {}", stage.secret().await.password);
    expect_events(&[&first, "stopping"]).await;
    fs::write(directory.path().join("may-exit"), "").expect("the directory is writable");
    expect_events(&[&first, "stopping", &second]).await;

    exec.signal(Signal::SIGTERM);
    expect_events(&[&first, "stopping", &second, "stopping"]).await;
    assert!(exec.exit_status().is_none(), "`exec` waits for the server");
    fs::write(directory.path().join("may-exit"), "").expect("the directory is writable");
    exec.wait(WITHIN).await;
    assert!(!directory.path().join("lock").exists());
}

/// The worker has no signal handlers. It ends its task once the main process has handled a signal.
const SERVER_WITH_WORKER: &str = r#"
[ ! -e result ] || exit 0
trap 'touch signalled' TERM HUP
sh -c 'touch busy; while [ -e busy ] && [ ! -e signalled ]; do sleep 0.02; done; echo done >task' &
while kill -0 $! 2>/dev/null; do wait $!; done
cat task >result
"#;

#[tokio::test]
async fn a_signal_spares_the_workers_of_a_server_even_behind_a_start_script() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let (direct, wrapped) = (r#"exec sh -c "$0""#, r#"sh -c "$0"; exit 0"#);
    for (start, signal) in [
        (direct, Some(Signal::SIGHUP)),
        (direct, Some(Signal::SIGTERM)),
        (wrapped, Some(Signal::SIGTERM)),
        (r#"setsid sh -c "$0" & wait"#, Some(Signal::SIGTERM)),
        (wrapped, None),
    ] {
        let (directory, mut exec) =
            spawn(&stage, exec_command(&["--", "sh", "-c", start, SERVER_WITH_WORKER]));
        eventually("the task to start", WITHIN, async || directory.path().join("busy").exists()).await;
        match signal {
            Some(signal) => exec.signal(signal),
            None => drop(stage.trigger().await),
        }
        exec.wait(WITHIN).await;
        assert_eq!(
            fs::read_to_string(directory.path().join("result")).unwrap(),
            "done\n",
            "{start} {signal:?}"
        );
        let restarts = exec.stderr().matches("restarting the program to switch to version 2").count();
        assert_eq!(restarts, usize::from(signal.is_none()), "{}", exec.tail());
    }
}

#[tokio::test]
async fn a_short_command_acknowledges_only_if_it_succeeds() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let token = stage.consumer_token("orders").await;
    let rotation = stage.trigger().await;
    for (program, code) in [("false", 1), ("true", 0)] {
        assert_eq!(stage.wait_for_rotation_stage(&rotation, "drain").await.waiting_for, ["orders"]);
        let mut command = exec_command(&["--consumer", "orders", "--", program]);
        command.env("REVOLVE_TOKEN", token.expose_secret());
        let (_directory, mut exec) = spawn(&stage, command);
        assert_eq!(exec.wait(WITHIN).await.code(), Some(code), "{}", exec.tail());
    }
    stage.wait_for_rotation_stage(&rotation, "settled").await;
}

/// Runs until the test removes the file.
const UNTIL_RELEASED: &str = "touch busy; while [ -e busy ]; do sleep 0.02; done";

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_programs_on_one_host_get_two_names_although_one_uses_a_tunnel() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let token = stage.consumer_token("orders").await;
    let tunnel = Proxy::start(stage.cluster.client_address(1).parse().unwrap()).await;
    let _programs = [stage.cluster.client_address(1), tunnel.address().to_string()].map(|address| {
        let mut command = exec_command(&["--consumer", "orders", "--instance", "host", "--addr"]);
        command.args([&format!("http://{address}"), "--", "sh", "-c", UNTIL_RELEASED]);
        command.env("REVOLVE_TOKEN", token.expose_secret());
        spawn(&stage, command)
    });
    eventually("a second name", WITHIN, async || {
        String::from_utf8_lossy(&stage.cluster.cli(["consumer", "get", "orders"]).stdout).contains("host-2")
    })
    .await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn job_control_signals_reach_a_program_without_a_terminal() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let script =
        format!(r#"for name in TSTP CONT TTIN TTOU; do trap "touch SIG$name" $name; done; {UNTIL_RELEASED}"#);
    let mut command = Command::new("setsid");
    command.args(["--wait", "sh", "-c", r#"echo $$ >pid; exec "$0" "$@""#]).arg(revolve([]).get_program());
    command.args(["exec", "--credential", CREDENTIAL, "--", "sh", "-c", &script]);
    let (directory, mut exec) = spawn(&stage, command);
    let file = |name: &str| directory.path().join(name);
    eventually("the program to start", WITHIN, async || file("busy").exists()).await;
    let pid = Pid::from_raw(fs::read_to_string(file("pid")).unwrap().trim().parse().unwrap());
    for signal in [Signal::SIGTSTP, Signal::SIGCONT, Signal::SIGTTIN, Signal::SIGTTOU] {
        kill(pid, signal).unwrap();
        eventually(signal.as_str(), WITHIN, async || file(signal.as_str()).exists()).await;
    }
    fs::remove_file(file("busy")).unwrap();
    assert!(exec.wait(WITHIN).await.success(), "{}", exec.tail());
}

#[tokio::test]
async fn a_revocation_kills_a_worker_of_a_job_that_ignores_sigterm() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let token = stage.consumer_token("batch").await;
    let script = r#"sh -c 'trap "" TERM; echo $$ >worker; while [ -e worker ]; do sleep 0.02; done'; exit 0"#;
    let mut command = exec_command(&["--job", "import", "--ttl", "3s", "--kill-after", "100ms"]);
    command.args(["--", "sh", "-c", script]).env("REVOLVE_TOKEN", token.expose_secret());
    let (directory, mut exec) = spawn(&stage, command);
    let worker = eventually("the worker to start", WITHIN, async || {
        fs::read_to_string(directory.path().join("worker")).unwrap_or_default().trim().parse::<i32>()
    })
    .await;
    revoke(&stage, "key-compromise", 0).await;
    assert_eq!(exec.wait(WITHIN).await.code(), Some(5), "{}", exec.tail());
    assert!(kill(Pid::from_raw(worker), None).is_err(), "the worker has outlived `exec`");
    assert!(exec.stderr().contains("more time with `--kill-after`"), "{}", exec.tail());
}

#[tokio::test]
async fn an_abort_restores_the_files_that_another_process_has_overwritten() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let token = stage.consumer_token("orders").await;
    let shared = tempfile::tempdir().unwrap();
    let run = |instance: &str, script: &str| {
        let mut command = exec_command(&["--consumer", "orders", "--instance", instance, "--files"]);
        command.arg(shared.path()).args(["--grace", "10ms", "--", "sh", "-c", script]);
        command.env("REVOLVE_TOKEN", token.expose_secret());
        spawn(&stage, command)
    };
    let password = || fs::read_to_string(shared.path().join(CREDENTIAL).join("password")).unwrap_or_default();
    let [(_directory, _application), (_other_directory, mut lost)] =
        ["a", "b"].map(|it| run(it, UNTIL_RELEASED));
    eventually("both replicas to serve", WITHIN, async || {
        let shown = stage.cluster.cli(["consumer", "get", "orders"]).stdout;
        String::from_utf8_lossy(&shown).matches("serving, holds").count() == 2
    })
    .await;
    // Without its replica, the application gets no turn and stays on the old version.
    lost.signal(Signal::SIGKILL);
    lost.wait(WITHIN).await;
    let (old, id) = (stage.secret().await.password, stage.trigger().await);
    stage.wait_for_rotation_stage(&id, "drain").await;
    let (_job_directory, mut job) = run("cron", "true");
    assert!(job.wait(WITHIN).await.success(), "{}", job.tail());
    assert_eq!(password(), stage.secret().await.password);

    let request = revolve_client::v1::AbortRotationRequest { id, reason: "test".into() };
    stage.client.abort_rotation(request).await.unwrap();
    eventually("the old password", WITHIN, async || password() == old).await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_daemon_that_outlives_its_command_is_reported() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let daemon = r#"setsid sh -c "$0" >/dev/null 2>&1 & until [ -e busy ]; do sleep 0.02; done"#;
    for (script, is_reported) in [(daemon, true), ("true", false)] {
        let (_directory, mut exec) = spawn(&stage, exec_command(&["--", "sh", "-c", script, UNTIL_RELEASED]));
        assert!(exec.wait(WITHIN).await.success(), "{}", exec.tail());
        assert_eq!(exec.stderr().contains("left a daemon running"), is_reported, "{}", exec.tail());
    }
}

#[tokio::test]
async fn child_receives_rendered_templates_and_the_systemd_socket() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let mut command = exec_command(&["--env", "LOGIN=v{{version}} {{orders-db.password|json}}"]);
    command.args(["--", "sh", "-c", r#"echo "$LOGIN $NOTIFY_SOCKET""#]).env("NOTIFY_SOCKET", "notify");
    let (_directory, mut exec) = spawn(&stage, command);
    assert!(exec.wait(WITHIN).await.success(), "{}", exec.tail());
    assert_eq!(exec.stdout(), format!("v1 {:?} notify\n", stage.secret().await.password));
}

#[tokio::test]
async fn child_inherits_no_access_to_the_cluster() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let (_directory, mut exec) = spawn(&stage, exec_command(&["--", "env"]));
    assert!(exec.wait(WITHIN).await.success(), "{}", exec.tail());
    let variables = exec.stdout();
    assert!(variables.contains("ORDERS_DB_PASSWORD="), "the child did not run");
    assert_eq!(variables.lines().find(|line| line.starts_with("REVOLVE_")), None);
}

#[tokio::test]
async fn permanent_error_stops_exec_before_the_child_starts() {
    let stage = DemoStage::with_credential(Setup::default()).await;
    let token = stage.consumer_token("orders").await;
    for (arguments, is_consumer, code, message) in [
        ("--env PGUSER=user -- echo", false, 64, "has no field `user`; it has "),
        ("--env URL={{user}} -- echo", false, 64, "`--env URL`: line 1 of the template"),
        ("--credential unknown -- echo", false, 5, "there is no credential `unknown`"),
        ("--credential unknown -- echo", true, 4, "not covered by the subscription"),
        ("--consumer orders -- echo", false, 64, "the token does not belong to a consumer"),
        ("--consumer unknown -- echo", true, 5, "the token does not belong to consumer `unknown`"),
        ("--consumer orders --check ./missing -- echo", true, 64, "is not an executable program"),
        ("--consumer orders -- ./missing", true, 64, "failed to start `./missing`"),
    ] {
        let mut command = exec_command(&arguments.split(' ').collect::<Vec<_>>());
        if is_consumer {
            command.env("REVOLVE_TOKEN", token.expose_secret());
        }
        let (_directory, mut exec) = spawn(&stage, command);
        assert_eq!(exec.wait(WITHIN).await.code(), Some(code), "{arguments}");
        assert!(exec.stderr().contains(message) && exec.stdout().is_empty(), "{arguments}");
    }
    // The failed runs must not leave an instance that a rotation would wait for.
    let feed = stage.cluster.client(token);
    let _consumer = Consumer::follow(&feed);
    stage.rotate().await;
}

fn exec_command(arguments: &[&str]) -> Command {
    let mut command = revolve(["exec", "--credential", CREDENTIAL]);
    command.args(arguments);
    command
}

/// Runs the command in a new directory, with the admin's token unless it has its own.
fn spawn(stage: &DemoStage, mut command: Command) -> (TempDir, Child) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    if !command.get_envs().any(|(name, value)| name == "REVOLVE_TOKEN" && value.is_some()) {
        command.env("REVOLVE_TOKEN_FILE", stage.cluster.token_file());
    }
    command.env("REVOLVE_ADDR", format!("http://{}", stage.cluster.client_address(1)));
    command.env("XDG_CONFIG_HOME", directory.path()).current_dir(directory.path());
    let exec = Child::spawn("exec", directory.path(), command);
    (directory, exec)
}
