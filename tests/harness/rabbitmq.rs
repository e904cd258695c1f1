//! A real RabbitMQ broker dedicated to one test, with the management API.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(180);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A broker on loopback ports, with and without TLS. Dropping it stops the broker and its dedicated Erlang port mapper.
#[derive(Debug)]
pub struct RabbitMq {
    // Declared first, so that the process exits before its directory is removed.
    server: Option<Child>,
    _mapper: Child,
    folder: TempDir,
    ports: Ports,
}

/// Consecutive ports, one for each purpose.
#[derive(Clone, Copy, Debug)]
struct Ports {
    first: u16,
}

impl RabbitMq {
    /// Starts a broker with these `definitions`: users, virtual hosts and permissions, as the management API exports them.
    ///
    /// # Panics
    ///
    /// If RabbitMQ is missing or does not start.
    pub async fn start(definitions: &Value) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-rabbitmq-").tempdir().expect("a temporary directory");
        let ports = Ports { first: port::free_range(6) };
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let write = |name: &str, text: &str| {
            std::fs::write(folder.path().join(name), text).expect("the test directory is writable")
        };
        write("certificate.pem", &generated.cert.pem());
        write("key.pem", &generated.signing_key.serialize_pem());
        write("definitions.json", &definitions.to_string());
        write("plugins", "[rabbitmq_management].");
        write("rabbitmq.conf", &configuration(&folder.path().display().to_string(), ports));
        let mut mapper = Command::new(surroundings::server("epmd"));
        mapper.args(["-address", "127.0.0.1", "-port", &ports.mapper().to_string()]);
        let mapper = Child::spawn("epmd", folder.path(), mapper);
        let mut broker = Self { server: None, _mapper: mapper, folder, ports };
        broker.start_existing().await;
        // If a restart loaded the definitions again, they would undo the test's changes.
        std::fs::write(broker.folder.path().join("definitions.json"), "{}")
            .expect("the test directory is writable");
        broker
    }

    /// From the next start on, requires TLS clients to present a certificate from this CA, and serves the management API under
    /// `prefix`.
    ///
    /// # Panics
    ///
    /// If the configuration cannot be written.
    pub fn require_client_certificates(&self, authority: &str, prefix: &str) {
        let (folder, file) = (self.folder.path(), self.folder.path().join("rabbitmq.conf"));
        std::fs::write(folder.join("clients.pem"), authority).expect("the test directory is writable");
        let mut text = std::fs::read_to_string(&file).expect("the test file is accessible");
        for part in ["ssl_options", "management.ssl"] {
            let directory = folder.display();
            text += &format!(
                "{part}.cacertfile = {directory}/clients.pem\n{part}.verify = verify_peer\n{part}.fail_if_no_peer_cert = true\n"
            );
        }
        std::fs::write(file, text + &format!("management.path_prefix = {prefix}\n"))
            .expect("the test file is accessible");
    }

    /// Starts the broker after [`RabbitMq::stop`], on the same ports and data.
    ///
    /// # Panics
    ///
    /// If it is already running or does not start.
    pub async fn start_existing(&mut self) {
        assert!(self.server.is_none(), "RabbitMQ is already running");
        let mut server = Child::spawn("rabbitmq", self.folder.path(), self.command());
        eventually("RabbitMQ to listen", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("RabbitMQ exited with {status}\n{}", server.tail());
            }
            // The AMQP ports are opened last.
            TcpStream::connect(port::loopback(self.ports.amqp())).await?;
            TcpStream::connect(port::loopback(self.ports.amqp_tls())).await
        })
        .await;
        self.server = Some(server);
    }

    /// Stops the broker, closing all connections.
    ///
    /// # Panics
    ///
    /// If it is not running or does not stop.
    pub async fn stop(&mut self) {
        let mut server = self.server.take().expect("RabbitMQ is running");
        server.signal(Signal::SIGTERM);
        server.wait(STOP_TIMEOUT).await;
    }

    /// The port for AMQP, with or without TLS.
    #[must_use]
    pub fn amqp(&self, tls: bool) -> u16 {
        if tls { self.ports.amqp_tls() } else { self.ports.amqp() }
    }

    /// The port of the management API, with or without TLS.
    #[must_use]
    pub fn management(&self, tls: bool) -> u16 {
        if tls { self.ports.management_tls() } else { self.ports.management() }
    }

    /// The self-signed certificate for 127.0.0.1.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.path().join("certificate.pem")
    }

    fn command(&self) -> Command {
        // Debian's wrapper on `PATH` switches to its own account and directory. The real server is next to this script.
        let program = surroundings::server("rabbitmq-env").with_file_name("rabbitmq-server");
        let path = |name: &str| self.folder.path().join(name);
        let mut command = Command::new(program);
        command
            .current_dir(self.folder.path())
            // Erlang keeps its cookie there.
            .env("HOME", self.folder.path())
            .env("LC_ALL", "C.UTF-8")
            // Makes the spawned process become the broker, rather than a shell that wraps it.
            .env("RUNNING_UNDER_SYSTEMD", "true")
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", self.ports.mapper().to_string())
            .env("RABBITMQ_DIST_PORT", self.ports.distribution().to_string())
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", "-kernel inet_dist_use_interface {127,0,0,1}")
            .env("RABBITMQ_NODENAME", format!("revolve{}@localhost", self.ports.first))
            .env("RABBITMQ_CONF_ENV_FILE", path("none"))
            .env("RABBITMQ_CONFIG_FILE", path("rabbitmq"))
            .env("RABBITMQ_ADVANCED_CONFIG_FILE", path("advanced"))
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", path("plugins"))
            .env("RABBITMQ_GENERATED_CONFIG_DIR", path("generated"))
            .env("RABBITMQ_FEATURE_FLAGS_FILE", path("features"))
            .env("RABBITMQ_MNESIA_BASE", path("data"))
            .env("RABBITMQ_LOG_BASE", path("log"))
            .env("RABBITMQ_PID_FILE", path("pid"));
        command
    }
}

impl Ports {
    const fn mapper(self) -> u16 {
        self.first
    }

    const fn distribution(self) -> u16 {
        self.first + 1
    }

    const fn amqp(self) -> u16 {
        self.first + 2
    }

    const fn amqp_tls(self) -> u16 {
        self.first + 3
    }

    const fn management(self) -> u16 {
        self.first + 4
    }

    const fn management_tls(self) -> u16 {
        self.first + 5
    }
}

fn configuration(folder: &str, ports: Ports) -> String {
    let tls = |prefix: &str| {
        format!("{prefix}.certfile = {folder}/certificate.pem\n{prefix}.keyfile = {folder}/key.pem\n")
    };
    format!(
        "listeners.tcp.1 = 127.0.0.1:{amqp}\nlisteners.ssl.1 = 127.0.0.1:{amqp_tls}\n\
         management.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {management}\n\
         management.ssl.ip = 127.0.0.1\nmanagement.ssl.port = {management_tls}\n\
         load_definitions = {folder}/definitions.json\nlog.console = true\n{}{}",
        tls("ssl_options"),
        tls("management.ssl"),
        amqp = ports.amqp(),
        amqp_tls = ports.amqp_tls(),
        management = ports.management(),
        management_tls = ports.management_tls(),
    )
}
