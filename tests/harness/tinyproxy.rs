//! A real HTTP proxy on a loopback port that requires a password and connects only to the local host.

use std::fs;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, port, surroundings};

/// The user name that the proxy accepts.
pub const USER: &str = "revolve";
/// The password that the proxy accepts.
pub const PASSWORD: &str = "passwordOfTheProxy";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Dropping it stops the process.
#[derive(Debug)]
pub struct Tinyproxy {
    server: Child,
    _folder: TempDir,
    port: u16,
}

impl Tinyproxy {
    /// Starts the proxy and returns once it listens.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn start() -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-tinyproxy-").tempdir().expect("a temporary directory");
        let (port, hosts, settings) = (port::free(), folder.path().join("hosts"), folder.path().join("conf"));
        let lines = format!(
            "Listen 127.0.0.1\nPort {port}\nTimeout 600\nMaxClients 100\nLogLevel Connect\nBasicAuth {USER} {PASSWORD}\n\
             Filter \"{}\"\nFilterDefaultDeny Yes\n",
            hosts.display()
        );
        fs::write(&hosts, "^localhost$\n^127\\.0\\.0\\.1$\n").expect("the test directory is writable");
        fs::write(&settings, lines).expect("the test directory is writable");
        let mut command = Command::new(surroundings::server("tinyproxy"));
        command.args(["-d", "-c"]).arg(settings);
        let mut server = Child::spawn("tinyproxy", folder.path(), command);
        eventually("tinyproxy to listen", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("tinyproxy exited with {status}\n{}", server.tail());
            }
            TcpStream::connect(port::loopback(port)).await
        })
        .await;
        Self { server, _folder: folder, port }
    }

    /// The proxy's address, as `host:port`.
    #[must_use]
    pub fn address(&self) -> String {
        port::loopback(self.port).to_string()
    }

    /// The `host:port` of every CONNECT request so far.
    #[must_use]
    pub fn connect_targets(&self) -> Vec<String> {
        let log = self.server.stdout();
        let targets = log.lines().filter_map(|line| line.split_once("): CONNECT ")?.1.split(' ').next());
        targets.map(str::to_owned).collect()
    }

    /// Kills the proxy to simulate an outage.
    pub fn kill(&mut self) {
        self.server.kill();
    }
}
