//! The agent as a sidecar: keeps an application's credential files current.

use std::convert::Infallible;

use crate::{
    AgentError, Connector,
    config::{AgentConfig, NotifyMethod, warn_unnotified},
    delivery::report_trial_writes,
    follow::{FeedFollower, FollowerOptions},
    installer::FileInstaller,
    instance::program_id,
    limits::SIDECAR_BIT,
    maintain_cluster_access,
    state::StateDir,
};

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
            program: program_id(config.credentials.iter().map(|it| format!("{} {:?}", it.name, it.notify)))
                | SIDECAR_BIT,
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
            self.follower.reserve_name(connector.addresses(), || connector.connect()).await?;
            self.config.instance.clone_from(&self.follower.options.instance);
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
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::time::Duration;

    use futures::FutureExt as _;

    use super::*;
    use crate::{
        FileFormat, InstanceName, NameScope,
        config::{CredentialConfig, OutputFile},
        secret_file::FileAccess,
        value::tests::value,
        value_sink::ValueSink as _,
    };

    #[tokio::test]
    async fn an_agent_that_cannot_learn_its_consumer_takes_an_unused_name_or_waits_for_its_token() {
        let dir = tempfile::tempdir().unwrap();
        let credentials = vec![CredentialConfig {
            name: "orders-db".into(),
            files: vec![OutputFile {
                path: dir.path().join("db.env"),
                format: FileFormat::Env,
                template: String::new(),
                access: FileAccess { mode: 0o600, ..FileAccess::default() },
            }],
            notify: NotifyMethod::None,
            check: Vec::new(),
            check_timeout: Duration::ZERO,
            grace: Some(Duration::ZERO),
        }];
        let config =
            AgentConfig { instance: "host".into(), state_dir: dir.path().join("state"), credentials };
        let mut agent = Agent::create_follower(&config, || {}).unwrap();
        let cluster = [format!("http://localhost{}", dir.path().display())];
        let connect = || Err(AgentError::Connector("the token file is missing".into()));

        let _other = InstanceName::reserve(
            "host",
            NameScope { addresses: &cluster, cluster_id: "", consumer: "shop" },
            &[],
        );
        agent.follower.reserve_name(&cluster, connect).await.unwrap();
        assert_eq!(agent.follower.options.instance, "host-2");

        agent.follower.sink.install(&value("s3cret-word")).await.unwrap();
        assert!(agent.follower.reserve_name(&cluster, connect).now_or_never().is_none());
    }
}
