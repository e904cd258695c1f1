//! Simulates an operator's hosts, each with a configuration in `/etc/revolve`, data in `/var/lib/revolve` and a unit that
//! `systemctl` starts and stops. They are directories and processes on the local host. Commands use the paths and addresses of a
//! real host, which are translated to the local ones.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use tempfile::TempDir;

use crate::certificates::Authorities;
use crate::cluster::{PATIENT, revolve};
use crate::{Child, port, surroundings};

/// The maximum number of hosts. Each has two ports.
const MAX_HOSTS: u16 = 6;
/// How long a node may take to stop, as in the systemd unit.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The prompt of the operator's own host, which is not part of the cluster.
const OPERATOR: &str = "you";

/// The hosts `node-1`, `node-2` and so on, and the operator's own host.
#[derive(Debug)]
pub struct Machines {
    // Declared first, so that the process exits before its directory is removed.
    running: BTreeMap<u16, Child>,
    first_port: u16,
    root: TempDir,
}

impl Machines {
    /// Creates hosts on which only the `revolve` binary is installed.
    ///
    /// # Panics
    ///
    /// If their directories cannot be created. The other methods also panic on failure.
    #[must_use]
    pub fn bare() -> Self {
        let root =
            tempfile::Builder::new().prefix("revolve-machines-").tempdir().expect("a temporary directory");
        let machines = Self { running: BTreeMap::new(), first_port: port::free_range(MAX_HOSTS * 2), root };
        fs::create_dir(machines.home()).expect("the test directory is writable");
        for name in (1..=MAX_HOSTS).map(node).chain([OPERATOR.to_owned()]) {
            for folder in ["etc/revolve", "var/lib/revolve", "bin"] {
                fs::create_dir_all(machines.folder(&name).join(folder))
                    .expect("the test directory is writable");
            }
            let program = fs::canonicalize(surroundings::revolve_bin()).expect("the `revolve` binary exists");
            std::os::unix::fs::symlink(program, machines.folder(&name).join("bin/revolve")).expect("a link");
        }
        machines
    }

    /// Starts a cluster on three hosts. They are configured as by `revolve server init`, except that their client ports are set
    /// up for use beyond loopback and require mutual TLS.
    #[must_use]
    pub fn with_cluster() -> Self {
        let mut machines = Self::bare();
        let init_dir = machines.root.path().join("made");
        let first_port = machines.first_port.to_string();
        let mut init = revolve(["server", "init", "--nodes", "3", "--port", &first_port, "--dir"]);
        let output = init.arg(&init_dir).output().expect("`revolve` can be run");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        for number in 1..=3 {
            let file_name = format!("{}.toml", node(number));
            let etc = machines.folder(&node(number)).join("etc/revolve");
            let text = fs::read_to_string(init_dir.join(file_name)).expect("a configuration");
            assert!(text.contains("\nclient_tls = \"off\"\n"), "{text}");
            let text = text.replace("\nclient_tls = \"off\"\n", "\n");
            fs::write(etc.join("node.toml"), text).expect("the test file is accessible");
            for file in ["root.key", "admin.token"] {
                fs::copy(init_dir.join(file), etc.join(file)).expect("the test file is accessible");
            }
            machines.start(number);
        }
        fs::copy(init_dir.join("admin.token"), machines.home().join("token"))
            .expect("the test file is accessible");
        Authorities::of(&init_dir).write_client("admin", &machines.home());
        machines
    }

    /// The directory that represents a host's file system root.
    #[must_use]
    pub fn folder(&self, machine: &str) -> PathBuf {
        self.root.path().join(machine)
    }

    /// The operator's home directory. All hosts share it, as if the operator had copied its files to each.
    fn home(&self) -> PathBuf {
        self.root.path().join("home")
    }

    /// A node's client address, as `host:port`.
    #[must_use]
    pub fn client_address(&self, number: u16) -> String {
        port::loopback(self.first_port + (number - 1) * 2).to_string()
    }

    fn peer_address(&self, number: u16) -> String {
        port::loopback(self.first_port + (number - 1) * 2 + 1).to_string()
    }

    /// Starts a host's unit.
    pub fn start(&mut self, number: u16) {
        assert!(!self.running.contains_key(&number), "{} is already running", node(number));
        let folder = self.folder(&node(number));
        let configuration = folder.join("etc/revolve/node.toml");
        extend_raft_timeouts(&configuration);
        let mut command = revolve(["server", "--config"]);
        command.arg(configuration).env("REVOLVE_DATA", folder.join("var/lib/revolve"));
        let child = Child::spawn(&node(number), self.root.path(), command);
        self.running.insert(number, child);
    }

    /// Stops a host's unit with SIGTERM.
    pub async fn stop(&mut self, number: u16) {
        let mut child =
            self.running.remove(&number).unwrap_or_else(|| panic!("{} is not running", node(number)));
        let status = child.stop(STOP_TIMEOUT).await;
        assert!(status.success(), "{}", child.tail());
    }

    /// Kills a host's unit with SIGKILL.
    pub fn kill(&mut self, number: u16) {
        let mut child =
            self.running.remove(&number).unwrap_or_else(|| panic!("{} is not running", node(number)));
        child.kill();
    }

    /// Runs `command` on a host. `systemctl` is simulated. Any other command runs in a shell, with `within` as its timeout.
    pub async fn run_on(&mut self, machine: &str, command: &str, within: Duration) -> Output {
        if let Some(action) = command.strip_prefix("sudo systemctl ") {
            let number = machine.strip_prefix("node-").and_then(|number| number.parse().ok());
            self.systemctl(number.unwrap_or_else(|| panic!("there is no unit at `{machine}`")), action).await;
            return Command::new("true").output().expect("`true` can be run");
        }
        let mut shell = Command::new("timeout");
        shell.args([&within.as_secs().to_string(), "sh", "-c", &self.localize_command(machine, command)]);
        let home = self.home();
        let path = std::env::var("PATH").unwrap_or_default();
        shell.env("PATH", format!("{}:{path}", self.folder(machine).join("bin").display()));
        shell.current_dir(&home).env("HOME", &home).env("XDG_CONFIG_HOME", home.join(".config"));
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("REVOLVE_"))
        {
            shell.env_remove(name);
        }
        shell
            .envs(self.operator_environment())
            .env("REVOLVE_DATA", self.folder(machine).join("var/lib/revolve"));
        let mut output = shell.output().expect("a shell can be started");
        output.stdout = self.delocalize_output(machine, &output.stdout);
        output.stderr = self.delocalize_output(machine, &output.stderr);
        output
    }

    /// The operator's environment: the cluster's addresses, and the credential files that exist in the home directory.
    fn operator_environment(&self) -> Vec<(&'static str, String)> {
        let home = self.home();
        let urls: Vec<_> = (1..=MAX_HOSTS).map(|number| self.url(number)).collect();
        let files = [
            ("REVOLVE_TOKEN_FILE", "token"),
            ("REVOLVE_CACERT", "ca.pem"),
            ("REVOLVE_CLIENT_CERT", "admin.pem"),
            ("REVOLVE_CLIENT_KEY", "admin.key"),
        ];
        let present = files.into_iter().filter(|(_, file)| home.join(file).exists());
        let present = present.map(|(variable, file)| (variable, home.join(file).display().to_string()));
        [("REVOLVE_ADDR", urls.join(","))].into_iter().chain(present).collect()
    }

    /// A node's URL. It uses TLS if the cluster's CA certificate is in the home directory.
    fn url(&self, number: u16) -> String {
        let scheme = if self.home().join("ca.pem").exists() { "https" } else { "http" };
        format!("{scheme}://{}", self.client_address(number))
    }

    async fn systemctl(&mut self, number: u16, action: &str) {
        match action {
            "start revolve" | "enable --now revolve" => self.start(number),
            "stop revolve" | "disable --now revolve" => self.stop(number).await,
            "kill --signal=KILL revolve" => self.kill(number),
            "restart revolve" => {
                self.stop(number).await;
                self.start(number);
            }
            other => panic!("`systemctl {other}` is not simulated"),
        }
    }

    /// Translates a command for a real host into its local form.
    fn localize_command(&self, machine: &str, command: &str) -> String {
        let mut text = command.replace("sudo ", "");
        // These values are the defaults on a real host.
        text = text.replace(
            " --systemd",
            " --systemd --dir /etc/revolve --listen-client 0.0.0.0:7800 --listen-peer 0.0.0.0:7801",
        );
        for (real, local) in self.substitutions(machine) {
            text = text.replace(&real, &local);
        }
        // A host name without a port is translated in one direction only, because all of them map to the same address.
        for number in 1..=MAX_HOSTS {
            text = text.replace(&format!("{}.example", node(number)), "127.0.0.1");
        }
        text
    }

    /// Translates local output into what a real host would print.
    fn delocalize_output(&self, machine: &str, output: &[u8]) -> Vec<u8> {
        let mut text = String::from_utf8_lossy(output).into_owned();
        for (real, local) in self.substitutions(machine) {
            text = text.replace(&local, &real);
        }
        text.into_bytes()
    }

    /// Pairs of real and local addresses and paths, with longer patterns first.
    fn substitutions(&self, machine: &str) -> Vec<(String, String)> {
        let mut substitutions = Vec::new();
        for number in 1..=MAX_HOSTS {
            let (name, client, peer) = (node(number), self.client_address(number), self.peer_address(number));
            substitutions.push((format!("https://{name}.example:7800"), self.url(number)));
            substitutions.push((format!("{name}.example:7800"), client.clone()));
            substitutions.push((format!("{name}.example:7801"), peer.clone()));
            if name == machine {
                substitutions.push(("0.0.0.0:7800".to_owned(), client));
                substitutions.push(("0.0.0.0:7801".to_owned(), peer));
            }
        }
        let folder = self.folder(machine);
        let inside = |path: &str| folder.join(Path::new(path).strip_prefix("/").expect("absolute"));
        for path in ["/etc/revolve", "/var/lib/revolve"] {
            substitutions.push((path.to_owned(), inside(path).display().to_string()));
        }
        substitutions
    }
}

/// Adds long Raft timeouts, so that no node is considered dead while the host is busy with other tests.
fn extend_raft_timeouts(configuration: &Path) {
    let text = fs::read_to_string(configuration).expect("a configuration");
    if !text.contains("[timing]") {
        fs::write(configuration, format!("{text}\n{PATIENT}")).expect("the test file is accessible");
    }
}

fn node(number: u16) -> String {
    format!("node-{number}")
}
