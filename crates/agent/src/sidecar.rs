//! The agent as a sidecar: keeps an application's credential files current.

use std::{convert::Infallible, time::Duration};

use revolve_client::proto::ReportStateRequest;

use crate::{
    AgentError, Connector,
    config::{AgentConfig, NotifyMethod, warn_unnotified},
    delivery::report_trial_writes,
    follow::{FeedFollower, FollowerOptions},
    installer::FileInstaller,
    instance::{InstanceName, program_id},
    maintain_cluster_access,
    state::StateDir,
};

const CONNECT_RETRY_DELAY: Duration = Duration::from_secs(1);

pub struct Agent {
    follower: FeedFollower<FileInstaller>,
    config: AgentConfig,
}

impl Agent {
    /// Locks the state directory and resumes from it. Calls `on_ready` once every file exists.
    pub fn create_follower(config: &AgentConfig, on_ready: fn()) -> Result<Self, AgentError> {
        for credential in &config.credentials {
            if matches!(credential.notify, NotifyMethod::None)
                && credential.check.is_empty()
                && credential.grace.is_none()
            {
                warn_unnotified(&credential.name, "add a signal, a hook or a check");
            }
        }
        let (state_dir, state) = StateDir::open(&config.state_dir)?;
        let mut installer = FileInstaller::new(config.credentials.clone(), state_dir, state, on_ready);
        installer.report_readiness();
        let (cursor, confirmed_ms) = installer.saved_cursor();
        let options = FollowerOptions {
            instance: config.instance.clone(),
            acknowledges: true,
            program: program_id(config.credentials.iter().map(|it| format!("{} {:?}", it.name, it.notify))),
            consumer: None,
            startup_timeout: None,
        };
        tracing::info!(instance = config.instance, place = cursor, "following the feed");
        let follower = FeedFollower::new(installer, options, cursor, confirmed_ms);
        Ok(Self { follower, config: config.clone() })
    }

    /// Installs new values and renews the agent's own access until dropped. Fails only while no application depends
    /// on the agent yet.
    pub async fn run(&mut self, connector: &impl Connector) -> Result<Infallible, AgentError> {
        let deliver = async {
            let _reservation = self.reserve_name(connector).await;
            tokio::select! {
                result = self.follower.run(|| connector.connect()) => result,
                never = report_trial_writes(&self.config, connector) => match never {},
            }
        };
        tokio::select! {
            result = deliver => result,
            never = maintain_cluster_access(connector, || {}) => match never {},
        }
    }

    /// Reports that no application runs under this instance's name any more, so that rotations stop waiting for it.
    pub async fn leave(&self, connector: &impl Connector) {
        self.follower.report_shutdown(|| connector.connect()).await;
    }

    /// Names are unique within a consumer, and only the cluster knows which consumer a token belongs to.
    async fn reserve_name(&mut self, connector: &impl Connector) -> Option<InstanceName> {
        let consumer = loop {
            match async { Ok(connector.connect()?.report_state(ReportStateRequest::default()).await?) }.await
            {
                Ok(response) if !response.consumer.is_empty() => break response.consumer,
                Err(AgentError::Client(error)) if error.is_transient() => self.follower.log_silence(),
                // An older cluster does not say. Any other error also occurs in the feed, which reports it.
                Ok(_) | Err(_) => return None,
            }
            tokio::time::sleep(CONNECT_RETRY_DELAY).await;
        };
        let reserved = InstanceName::reserve(&self.config.instance, connector.addresses(), &consumer, &[]);
        if reserved.name != self.config.instance {
            tracing::warn!(
                "another program on this host is named `{}`; using `{}`",
                self.config.instance,
                reserved.name
            );
            self.config.instance.clone_from(&reserved.name);
            self.follower.options.instance.clone_from(&reserved.name);
        }
        Some(reserved)
    }
}
