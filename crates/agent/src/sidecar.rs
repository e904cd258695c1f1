//! The agent as a sidecar: keeps an application's credential files current.

use std::{convert::Infallible, path::PathBuf};

use crate::{
    AgentError, Connector,
    config::{Config, Tell, warn_unnotified},
    follow::{Follower, Identity},
    installer::FileInstaller,
    keep_access,
    state::Folder,
};

pub struct Agent {
    follower: Follower<FileInstaller>,
    state_dir: PathBuf,
}

impl Agent {
    /// Locks the state directory and resumes from it. Calls `on_ready` once every file exists.
    pub fn start(config: &Config, on_ready: fn()) -> Result<Self, AgentError> {
        for credential in &config.credentials {
            if matches!(credential.tell, Tell::Nobody)
                && credential.check.is_empty()
                && credential.grace.is_none()
            {
                warn_unnotified(&credential.name, "add a signal, a hook or a check");
            }
        }
        let (state_dir, state) = Folder::open(&config.state)?;
        let mut installer = FileInstaller::new(config.credentials.clone(), state_dir, state, on_ready);
        installer.report_readiness();
        let (cursor, confirmed) = installer.place();
        let identity =
            Identity { instance: config.instance.clone(), acknowledges: true, ..Identity::default() };
        tracing::info!(instance = config.instance, place = cursor, "following the feed");
        let follower = Follower::new(installer, identity, cursor, confirmed);
        Ok(Self { follower, state_dir: config.state.clone() })
    }

    /// Installs new values and renews the agent's own access until dropped. Fails only while no application depends
    /// on the agent yet.
    pub async fn run(&mut self, connector: &impl Connector) -> Result<Infallible, AgentError> {
        let renewals = async {
            keep_access(connector, &self.state_dir).await;
            std::future::pending().await
        };
        tokio::select! {
            result = self.follower.run(|| connector.connect()) => result,
            result = renewals => result,
        }
    }

    /// Reports a clean shutdown, so that rotations no longer wait for this instance.
    pub async fn leave(&self, connector: &impl Connector) {
        self.follower.leave(|| connector.connect()).await;
    }
}
