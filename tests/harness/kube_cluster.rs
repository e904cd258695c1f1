//! A single-node Kubernetes cluster with running pods, in its own Linux namespaces and without a route to the outside. The
//! scripts in `kube_cluster/` do the work, and can also be run by hand.
//!
//! Methods panic on failure, except those that return a `Result`.

mod inspect;
mod kubectl;
mod traffic;

use std::fmt::Display;
use std::fs::File;
use std::io::{Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;

pub use self::traffic::{Traffic, TrafficReport};
use crate::{CheckResult, Child, eventually, surroundings};

/// The binary under test.
pub const REVOLVE_IMAGE: &str = concat!("localhost/revolve:", env!("CARGO_PKG_VERSION"));
/// It sleeps unless it is given a command.
pub const BUSYBOX_IMAGE: &str = "localhost/busybox:1";
/// The host's version of PostgreSQL, under the name of the public image.
pub const POSTGRES_IMAGE: &str = "postgres:17";
/// `kube_cluster/app.py`, which listens on port 8080.
pub const APP_IMAGE: &str = "localhost/app:1";
/// Where pods reach a server that was started with [`KubeCluster::command`].
pub const NODE_ADDRESS: &str = "10.200.0.1";

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const MAX_CLUSTERS: usize = 2;
const WAIT_TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A running cluster. Dropping it removes the cluster; if the test is panicking, pods, events and logs are printed first.
pub struct KubeCluster {
    supervisor: Child,
    directory: PathBuf,
    _slot: File,
}

impl KubeCluster {
    /// Starts a cluster that has all the images, as soon as fewer than two others of this test run are running.
    pub async fn start() -> Self {
        let shared =
            surroundings::shared_directory().expect("the test is run by `cargo xtask test kubernetes`");
        let slot = reserve_slot(&shared).await;
        let images = shared.join("kube-images");
        let mut build = Command::new(script_path("images.sh"));
        build.arg(&images).arg(surroundings::revolve_bin()).arg(surroundings::postgres_bin());
        expect_success(capture_output(build, "").await);

        let name = format!("revolve-kube-{:08x}", rand::random::<u32>());
        let directory = std::env::temp_dir().join(&name);
        let path = std::env::var("PATH").expect("`PATH` is set");
        let mut command = Command::new(script_path("cluster.sh"));
        command.arg(&directory).arg(&images).arg(std::process::id().to_string());
        command.env("PATH", format!("{}:{path}", surroundings::kubernetes_bin().display()));
        // The script must outlive a signal to the test's process group, in order to clean up.
        command.process_group(0);
        let mut cluster = Self { supervisor: Child::spawn(&name, &shared, command), directory, _slot: slot };
        // The script times out first, and prints the logs of the components.
        eventually("Kubernetes to start", 2 * WAIT_TIMEOUT, async || {
            assert_eq!(cluster.supervisor.exit_status(), None, "Kubernetes failed to start");
            cluster.is_ready()
        })
        .await;
        cluster
    }

    /// A directory that the test and the node both see, and that is removed with the cluster.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// A command that runs on the node, in the repository's root, with the cluster's DNS and the admin's kubeconfig. Signals
    /// do not reach the program, because it is a child of `nsenter`. It is killed with the cluster at the latest.
    #[must_use]
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(self.directory.join("enter"));
        command.arg(program).current_dir(REPOSITORY).env_clear();
        command
    }

    /// Runs a [command](Self::command). Returns its standard output, or on failure its status and both outputs.
    pub async fn run(
        &self,
        program: impl AsRef<std::ffi::OsStr>,
        args: &[&str],
        stdin: &str,
    ) -> Result<String, String> {
        let mut command = self.command(program);
        command.args(args);
        capture_output(command, stdin).await
    }

    fn is_ready(&self) -> bool {
        self.directory.join("ready").exists()
    }
}

impl Drop for KubeCluster {
    #[allow(clippy::print_stderr, reason = "the test harness captures it and shows it with the failure")]
    fn drop(&mut self) {
        let has_failed = std::thread::panicking();
        if has_failed && self.is_ready() {
            match self.command(script_path("describe.sh")).output() {
                Ok(output) => eprint!("{}", String::from_utf8_lossy(&output.stdout)),
                Err(error) => eprintln!("cannot describe the cluster: {error}"),
            }
        }
        self.supervisor.stop_blocking(Signal::SIGTERM, WAIT_TIMEOUT);
        let is_removed = self.supervisor.exit_status().is_some_and(|status| status.success());
        assert!(has_failed || is_removed, "the cluster did not stop cleanly");
    }
}

/// Like [`eventually()`], with a timeout that suits pods and a longer pause between checks, because `kubectl` is expensive.
#[track_caller]
pub fn wait_for<R: CheckResult>(
    what: impl Display,
    mut check: impl AsyncFnMut() -> R,
) -> impl Future<Output = R::Value> {
    let mut pause = Duration::ZERO;
    eventually(what, WAIT_TIMEOUT, async move || {
        tokio::time::sleep(std::mem::replace(&mut pause, POLL_INTERVAL)).await;
        check().await
    })
}

/// Returns the result of a command, or panics with its output unescaped.
#[track_caller]
pub fn expect_success<T>(result: Result<T, String>) -> T {
    match result {
        Ok(value) => value,
        Err(failure) => panic!("{failure}"),
    }
}

/// Each test is a process of its own, so the slots are file locks.
async fn reserve_slot(shared: &Path) -> File {
    let open = |name: String| File::create(shared.join(name)).expect("the shared directory is writable");
    eventually("another test's cluster to stop", Duration::from_secs(3600), async || {
        (0..MAX_CLUSTERS).map(|slot| open(format!("kube-slot-{slot}"))).find(|file| file.try_lock().is_ok())
    })
    .await
}

fn script_path(name: &str) -> PathBuf {
    Path::new(REPOSITORY).join("tests/harness/kube_cluster").join(name)
}

async fn capture_output(mut command: Command, stdin: &str) -> Result<String, String> {
    let mut input = tempfile::tempfile().expect("a temporary file can be created");
    input.write_all(stdin.as_bytes()).and_then(|()| input.rewind()).expect("the temporary file is writable");
    command.stdin(Stdio::from(input));
    let description = format!("{:?}", Vec::from_iter(command.get_args()));
    let output = tokio::process::Command::from(command).output().await;
    let output = output.unwrap_or_else(|error| panic!("cannot run {description}: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    Err(format!("{description}: {}\n{}{stdout}", output.status, String::from_utf8_lossy(&output.stderr)))
}
