//! Kafka brokers on loopback ports.

use std::{cell::RefCell, fs, path::Path, process::Command, time::Duration};

use async_trait::async_trait;
use harness::{Child, eventually, port, surroundings};
use provider_conformance::{BoxError, ServerOutage};
use provider_sdk::Login;
use serde_json::json;

use crate::{checks::INITIAL_PASSWORD, python_client::PythonClient};

pub const TIMEOUT: Duration = Duration::from_secs(240);
pub const MECHANISMS: [&str; 2] = ["SCRAM-SHA-256", "SCRAM-SHA-512"];

#[derive(Clone, Copy, Debug)]
pub enum Listener {
    Plain,
    Tls,
    /// Requires a new login every three seconds.
    Reauth,
    Internal,
    Controller,
    /// Announces the port of `Relay`, on which the broker does not listen.
    Swept,
    Relay,
}

pub struct Broker<'a> {
    process: RefCell<Option<Child>>,
    /// Shared by the brokers. It holds their key and certificate as `identity.pem`.
    directory: &'a Path,
    /// The first of its ports, and also its node id.
    id: u16,
}

impl<'a> Broker<'a> {
    /// Starts a broker. Without a `controller` it is one itself, and creates `users` with both mechanisms.
    pub async fn start(directory: &'a Path, controller: Option<&Self>, users: &[&str]) -> Self {
        let broker = Self { process: RefCell::default(), directory, id: port::free_range(7) };
        fs::write(directory.join(broker.config_file()), broker.config(controller.unwrap_or(&broker)))
            .unwrap();
        let mut format = broker.java("kafka.tools.StorageTool");
        format.args(["format", "--cluster-id", "cmV2b2x2ZS10ZXN0LTAwMQ", "--config", &broker.config_file()]);
        for user in users {
            format.args(
                MECHANISMS
                    .map(|name| format!("--add-scram={name}=[name={user},password={INITIAL_PASSWORD}]")),
            );
        }
        let mut format = Child::spawn("format", directory, format);
        assert!(format.wait(TIMEOUT).await.success());
        broker.run().await;
        broker
    }

    pub const fn port(&self, listener: Listener) -> u16 {
        self.id + listener as u16
    }

    pub fn client(&self, listener: Listener, mechanism: &str, login: &Login) -> PythonClient {
        let settings = json!({
            "bootstrap_servers": port::loopback(self.port(listener)),
            "sasl_mechanism": mechanism,
            "sasl_plain_username": login.principal,
            "sasl_plain_password": login.password(),
        });
        PythonClient::start(&surroundings::kafka_python(), include_str!("client.py"), &settings)
    }

    async fn run(&self) {
        let mut command = self.java("kafka.Kafka");
        command.arg(self.config_file());
        let mut process = Child::spawn(&format!("broker-{}", self.id), self.directory, command);
        let count_starts = |process: &Child| process.stderr().matches("Kafka Server started").count();
        let earlier_starts = count_starts(&process);
        eventually("Kafka to start", TIMEOUT, async || {
            assert_eq!(process.exit_status(), None);
            count_starts(&process) > earlier_starts
        })
        .await;
        self.process.replace(Some(process));
    }

    fn java(&self, class: &str) -> Command {
        let mut command = Command::new(surroundings::server("java"));
        command.args(["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
        command.arg(surroundings::kafka_jars().join("*")).arg(class).current_dir(self.directory);
        command
    }

    fn config_file(&self) -> String {
        format!("{}.properties", self.id)
    }

    fn config(&self, controller: &Self) -> String {
        let url = |listener| format!("{listener:?}://127.0.0.1:{}", self.port(listener)).to_uppercase();
        let mut listeners =
            [Listener::Plain, Listener::Tls, Listener::Reauth, Listener::Internal].map(url).to_vec();
        let is_controller = controller.id == self.id;
        listeners.extend(is_controller.then(|| url(Listener::Controller)));
        let mut lines = vec![
            include_str!("broker.properties").to_owned(),
            format!("node.id={0}\nlog.dirs=data-{0}", self.id),
            format!("process.roles={}", if is_controller { "broker,controller" } else { "broker" }),
            format!(
                "controller.quorum.voters={}@127.0.0.1:{}",
                controller.id,
                controller.port(Listener::Controller)
            ),
            format!("listeners={},{}", listeners.join(","), url(Listener::Swept)),
            format!(
                "advertised.listeners={},SWEPT://127.0.0.1:{}",
                listeners.join(","),
                self.port(Listener::Relay)
            ),
        ];
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
        for listener in ["plain", "tls", "reauth", "swept"] {
            lines.extend(
                [256, 512].map(|bits| {
                    format!("listener.name.{listener}.scram-sha-{bits}.sasl.jaas.config={module}")
                }),
            );
        }
        lines.join("\n")
    }
}

#[async_trait(?Send)]
impl ServerOutage for Broker<'_> {
    async fn begin(&self) -> Result<(), BoxError> {
        self.process.take();
        Ok(())
    }

    async fn end(&self) -> Result<(), BoxError> {
        self.run().await;
        Ok(())
    }
}
