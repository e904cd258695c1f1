//! The gate of `revolve dev --gate`. It runs in this process, as a consumer of the demo's credential.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, anyhow};
use api::v1;
use gate::{
    Gate, GateError,
    config::{
        CallerAuth, DEFAULT_RECORD_RETENTION, GateConfig, ListenerConfig, LoginSource, ProtocolSettings,
    },
};
use revolve_client::Client;
use serde_json::json;
use tokio::{net::TcpListener, task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;

use super::nodes::DevCluster;
use super::orders;
use super::previous_gate::CONSUMER;
use crate::dev::demo::CREDENTIAL;
use crate::dev::demo::issue_consumer_token;

/// Also used as the task name of the listener's callers.
const LISTENER: &str = "demo-orders";
const USERNAME: &str = "app";
const PASSWORD: &str = "never-changes";
const POLICY: &str = "demo-keep-orders";
const READY_TIMEOUT: Duration = Duration::from_secs(30);

pub struct DemoGate {
    gate: Gate,
    address: SocketAddr,
    state: PathBuf,
    stop: CancellationToken,
    /// `None` once the task has finished.
    running: Option<JoinHandle<Result<(), GateError>>>,
}

impl DemoGate {
    pub async fn start(nodes: &DevCluster, admin: &Client, target_port: u16) -> anyhow::Result<Self> {
        let service = TcpListener::bind("127.0.0.1:0").await.context("cannot open a port for the demo")?;
        let state = nodes.dir().join("gate");
        let config = gate_config(service.local_addr()?, &state)?;
        tokio::spawn(orders::serve(service, target_port));

        let request = v1::ApplyRequest {
            resources: vec![consumer().into(), policy_resource().into()],
            ..Default::default()
        };
        admin.apply_resources(request).await.context("cannot declare the gate")?;
        let options = nodes.client_options(issue_consumer_token(admin, CONSUMER).await?);
        let gate = Gate::bind(config, move || Ok(options.clone()), None).await?;
        let address = gate.listener_address(LISTENER).context("the gate has no listener")?;
        let stop = CancellationToken::new();
        let mut running = tokio::spawn({
            let (gate, stop) = (gate.clone(), stop.clone());
            async move { gate.run(stop).await }
        });
        tokio::select! {
            result = &mut running => return Err(stopped_error(result?)),
            ready = timeout(READY_TIMEOUT, gate.ready()) => ready.context("the gate is not ready; run with --log to see why")?,
        }
        Ok(Self { gate, address, state, stop, running: Some(running) })
    }

    pub fn example_commands(&self) -> String {
        let (curl, url) =
            (format!("curl -u {USERNAME}:{PASSWORD}"), format!("http://{}/orders", self.address));
        [
            "Through the gate: a call that works before and after each rotation, one that a policy forbids, and their record:",
            &format!("  {curl} {url}"),
            &format!("  {curl} -X DELETE {url}"),
            &format!("  revolve task calls {LISTENER} --records {}", self.state.display()),
        ]
        .join("\n")
    }

    /// Commits the recorded calls, so that the printed command finds them. Fails if the gate has stopped unexpectedly.
    pub async fn check(&mut self) -> anyhow::Result<()> {
        self.gate.commit_soon();
        match self.running.take_if(|running| running.is_finished()) {
            Some(running) => Err(stopped_error(running.await?)),
            None => Ok(()),
        }
    }

    pub async fn stop(self) {
        self.stop.cancel();
        let Some(running) = self.running else { return };
        if let Err(error) = running.await.map_err(anyhow::Error::from).and_then(|result| Ok(result?)) {
            tracing::warn!("the gate did not shut down cleanly: {error:#}");
        }
    }
}

fn stopped_error(result: Result<(), GateError>) -> anyhow::Error {
    result.map_or_else(
        |error| anyhow!(error).context("the gate has stopped"),
        |()| anyhow!("the gate has stopped"),
    )
}

fn gate_config(service: SocketAddr, state: &Path) -> anyhow::Result<GateConfig> {
    let callers = CallerAuth::Password { username: USERNAME.into(), password: PASSWORD.into() };
    let listener = ListenerConfig {
        listen: Some(([127, 0, 0, 1], 0).into()),
        ..ListenerConfig::new(LISTENER, LoginSource::Credential(CREDENTIAL.into()), callers)
    };
    let mut http: gate::http::HttpSettings = serde_json::from_value(json!({
        "upstream": format!("http://{service}"),
        "headers": {"X-User": "{{username}}", "X-Password": "{{password}}"},
    }))?;
    http.check(&listener, state)?;
    let listeners = vec![(listener, ProtocolSettings::Http(Box::new(http)))];
    Ok(GateConfig {
        instance: "dev".into(),
        state_dir: state.to_owned(),
        record_retention: DEFAULT_RECORD_RETENTION,
        monitoring: None,
        drain: gate::config::DrainConfig::default(),
        listeners,
    })
}

fn consumer() -> v1::Consumer {
    v1::Consumer {
        name: CONSUMER.into(),
        owner: "you".into(),
        subscription: Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() }),
        required: true,
        gate: true,
        ..Default::default()
    }
}

fn policy_resource() -> v1::Policy {
    let policy = format!(
        "@remedy(\"cancel the order instead\")\n\
         forbid (principal, action == Action::\"request\", resource)\n\
         when {{ context.listener == \"{LISTENER}\" && context.method == \"DELETE\" }};\n"
    );
    v1::Policy { name: POLICY.into(), policy }
}
