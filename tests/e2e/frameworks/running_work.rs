//! Real workers and servers under `revolve exec` finish their running task or request at a rotation and at a stop.
//!
//! In each application in `running_work/`, a task or request returns its database user. While the file `hold` exists,
//! it waits, and creates the file `held` to show that.

use std::fs;
use std::path::Path;
use std::process::Command;

use harness::stage::{CREDENTIAL, Setup, Stage, WITHIN, alternating_users};
use harness::{Child, Redis, eventually, port};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use revolve_client::v1;

use super::application::{Host, request, run, tool};
use super::{CONSUMER, register_consumer, rotate};

const BROKER_PASSWORD: &str = "the-broker-of-orders";
const CELERY: &str = "celery --app tasks worker --pool prefork --concurrency 2 --loglevel info";

#[tokio::test]
async fn celery_finishes_its_task() {
    let broker = Redis::start(BROKER_PASSWORD).await;
    let program = Program::start(&format!("--env DATABASE_URL=url -- {CELERY}"), Some(broker)).await;
    program.rotate_during_work("Warm shutdown").await;
    program.stop_during_work("Warm shutdown").await;
}

#[tokio::test]
async fn celery_behind_a_start_script_finishes_its_task() {
    let broker = Redis::start(BROKER_PASSWORD).await;
    let arguments = format!("--env DATABASE_URL=url -- sh start.sh {CELERY}");
    let program = Program::start(&arguments, Some(broker)).await;
    program.rotate_during_work("Warm shutdown").await;
    program.stop_during_work("Warm shutdown").await;
}

#[tokio::test]
async fn gunicorn_with_a_reload_finishes_its_request() {
    let arguments = "--files \"$PWD/secrets\" --env DATABASE_URL_FILE=url --on-rotation signal HUP -- \
                     gunicorn --workers 2 --timeout 120 --bind 127.0.0.1:$PORT wsgi";
    let program = Program::start(arguments, None).await;
    program.rotate_during_work("Handling signal: hup").await;
    assert_eq!(program.count_in_log("Starting gunicorn"), 1);
    program.stop_during_work("Handling signal: term").await;
}

#[tokio::test]
async fn puma_in_cluster_mode_finishes_its_request() {
    let arguments = "--env DATABASE_URL=url -- puma --workers 2 --bind tcp://127.0.0.1:$PORT";
    let program = Program::start(arguments, None).await;
    program.rotate_during_work("Gracefully shutting down workers").await;
    program.stop_during_work("Gracefully shutting down workers").await;
}

#[tokio::test]
async fn a_server_behind_npm_start_finishes_its_request() {
    let program = Program::start("--env DATABASE_URL=url -- npm start", None).await;
    program.rotate_during_work("closing the server").await;
    program.stop_during_work("closing the server").await;
}

struct Program {
    exec: Child,
    host: Host,
    stage: Stage,
    /// Celery takes its tasks from here. The other programs listen on `port`.
    broker: Option<Redis>,
    port: u16,
}

impl Program {
    /// Runs `revolve exec` with `arguments`, and waits until the program works.
    async fn start(arguments: &str, broker: Option<Redis>) -> Self {
        let policy = v1::RotationPolicy { overlap_quiet_ms: 2_000, ..Default::default() };
        let stage = Stage::start(Setup::default(), &alternating_users(), policy).await;
        let (host, port) = (register_consumer(&stage).await, port::free());
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/frameworks/running_work/.");
        run(Command::new("cp").arg("-R").arg(sources).arg(host.directory.path()));
        std::os::unix::fs::symlink(tool("REVOLVE_TEST_PG_MODULES"), host.path("node_modules")).unwrap();
        fs::create_dir(host.path("secrets")).unwrap();

        // `--kill-after` is longer than `WITHIN`, so a process that only SIGKILL stops fails the test.
        let mut command = host.shell(&format!(
            "exec revolve exec --credential {CREDENTIAL} --consumer {CONSUMER} --kill-after 5m {arguments}"
        ));
        command.env("PORT", port.to_string()).env("npm_config_update_notifier", "false");
        if let Some(broker) = &broker {
            command.env("REDIS_URL", broker_url(broker));
        }
        let exec = Child::spawn("exec", host.directory.path(), command);
        let program = Self { exec, host, stage, broker, port };
        program.wait_for_current_user().await;
        program
    }

    async fn rotate_during_work(&self, log_line: &str) {
        let old_user = self.stage.secret().await.username;
        let rotation = async {
            self.wait_until_held().await;
            rotate(&self.stage).await;
        };
        let work = async {
            assert_eq!(self.work_until_logged(log_line).await, Ok(old_user));
            if self.broker.is_some() {
                // A task that is sent earlier could go to the worker that is exiting.
                eventually("Celery to restart", WITHIN, async || self.count_in_log(" ready.") == 2).await;
            }
            self.wait_for_current_user().await;
        };
        tokio::join!(rotation, work);
    }

    async fn stop_during_work(mut self, log_line: &str) {
        let user = self.stage.secret().await.username;
        assert_eq!(self.exec.exit_status(), None);
        let stop = async {
            self.wait_until_held().await;
            assert!(self.processes().len() > 2, "the program's processes cannot be found");
            kill(Pid::from_raw(i32::try_from(self.exec.pid()).unwrap()), Signal::SIGTERM).unwrap();
        };
        let ((), result) = tokio::join!(stop, self.work_until_logged(log_line));
        assert_eq!(result, Ok(user));
        self.exec.wait(WITHIN).await;
        let remaining = self.processes();
        assert!(remaining.is_empty(), "`exec` has left processes behind: {remaining:?}");
    }

    /// Sends one task or request, and returns the database user that served it.
    async fn work(&self) -> Result<String, String> {
        let Some(broker) = &self.broker else { return request(self.port).await };
        let (mut command, logs) = (self.host.shell("exec python tasks.py"), tempfile::tempdir().unwrap());
        command.env("REDIS_URL", broker_url(broker));
        let mut client = Child::spawn("client", logs.path(), command);
        if client.wait(WITHIN).await.success() { Ok(client.stdout()) } else { Err(client.stderr()) }
    }

    /// Like [`Self::work`], but holds the task or request until the program logs `log_line` once more.
    async fn work_until_logged(&self, log_line: &str) -> Result<String, String> {
        let count = self.count_in_log(log_line);
        fs::write(self.host.path("hold"), "").unwrap();
        let release = async {
            eventually(format!("`{log_line}` in the log"), WITHIN, async || {
                self.count_in_log(log_line) > count
            })
            .await;
            fs::remove_file(self.host.path("hold")).unwrap();
        };
        let (result, ()) = tokio::join!(self.work(), release);
        fs::remove_file(self.host.path("held")).unwrap();
        result
    }

    async fn wait_until_held(&self) {
        eventually("the work to be in progress", WITHIN, async || self.host.path("held").exists()).await;
    }

    async fn wait_for_current_user(&self) {
        let user = self.stage.secret().await.username;
        eventually(format!("the program to work as {user}"), WITHIN, async || {
            let result = self.work().await;
            if result.as_ref() == Ok(&user) { Ok(()) } else { Err(result) }
        })
        .await;
    }

    fn count_in_log(&self, text: &str) -> usize {
        self.exec.stdout().matches(text).count() + self.exec.stderr().matches(text).count()
    }

    /// The processes that run in this test's directory, whichever parent and group they have by now.
    fn processes(&self) -> Vec<Pid> {
        let directory = self.host.directory.path().canonicalize().unwrap();
        fs::read_dir("/proc")
            .unwrap()
            .flatten()
            .filter(|entry| fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd == directory))
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw))
            .collect()
    }
}

impl Drop for Program {
    /// After a failure, killing only `revolve exec` would leave the program running.
    fn drop(&mut self) {
        self.exec.kill();
        for process in self.processes() {
            // It may have exited meanwhile.
            let _ = kill(process, Signal::SIGKILL);
        }
    }
}

fn broker_url(broker: &Redis) -> String {
    format!("redis://:{BROKER_PASSWORD}@127.0.0.1:{}", broker.port())
}
