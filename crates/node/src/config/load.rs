//! Reads a configuration from its file and the environment.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{ConfigError, NodeConfig};
use crate::files::text;

impl NodeConfig {
    /// Reads and validates a configuration. Relative paths are resolved against the file's directory. Per-node settings
    /// can come from the environment, so that all nodes can share one file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::load_with_env(path, |variable| std::env::var(variable).ok())
    }

    pub(super) fn load_with_env(
        path: &Path,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, ConfigError> {
        let text =
            text::read(path).map_err(|source| ConfigError::Unreadable { path: path.into(), source })?;
        let mut config: Self =
            text::from_toml(&text).map_err(|error| ConfigError::Malformed { path: path.into(), error })?;
        config.expand_next_root_key_file(environment("HOME"));
        config.resolve_paths(path.parent().unwrap_or(Path::new(".")))?;
        config.apply_environment(environment)?;
        config.check()?;
        Ok(config)
    }

    /// This file may be missing, so a `~` that is taken literally would go unnoticed.
    fn expand_next_root_key_file(&mut self, home: Option<String>) {
        let Some(path) = &mut self.next_root_key_file else { return };
        let Ok(rest) = path.strip_prefix("~") else { return };
        match home {
            Some(home) => *path = Path::new(&home).join(rest),
            None => tracing::warn!("`~` in `next_root_key_file` is not expanded, because HOME is not set"),
        }
    }

    /// Rejects an empty path, which would resolve to `dir` itself, the directory that contains the root key.
    fn resolve_paths(&mut self, dir: &Path) -> Result<(), ConfigError> {
        let optional = [
            ("data", Some(&mut self.data)),
            ("root_key_file", self.root_key_file.as_mut()),
            ("next_root_key_file", self.next_root_key_file.as_mut()),
            ("exec_folder", self.exec_folder.as_mut()),
            ("recipes", self.recipes.as_mut()),
            ("bootstrap_token_file", self.bootstrap_token_file.as_mut()),
            ("outbound.proxy_password_file", self.outbound.proxy_password_file.as_mut()),
            ("outbound.ca_file", self.outbound.ca_file.as_mut()),
            ("join.token_file", self.join.token_file.as_mut()),
            ("join.ca_file", self.join.ca_file.as_mut()),
        ];
        let configured = optional.into_iter().filter_map(|(setting, path)| Some((setting, path?)));
        let tls = self.tls.iter_mut();
        let tls =
            tls.flat_map(|tls| [("tls.cert_file", &mut tls.cert_file), ("tls.key_file", &mut tls.key_file)]);
        let store_files = self.store_files.iter_mut().flatten().map(|path| ("store_files", path));
        for (setting, path) in configured.chain(tls).chain(store_files) {
            if path.as_os_str().is_empty() {
                return Err(ConfigError::EmptySetting(setting));
            }
            *path = dir.join(&path);
        }
        self.history.resolve_archive(dir);
        Ok(())
    }

    fn apply_environment(&mut self, environment: impl Fn(&str) -> Option<String>) -> Result<(), ConfigError> {
        if let Some(number) = environment("REVOLVE_NODE") {
            let expected = "a node number such as `1`";
            self.node = number
                .parse()
                .map_err(|_| ConfigError::InvalidVariable { variable: "REVOLVE_NODE", expected })?;
            // In Kubernetes the number is the pod's ordinal. A pod beyond the founding peers gets its id from the cluster.
            if !self.join.servers.is_empty() && !self.peers.contains_key(&self.node.to_string()) {
                (self.node, self.peers) = (0, BTreeMap::new());
            }
        }
        if let Some(dir) = environment("REVOLVE_DATA") {
            self.data = PathBuf::from(dir);
            if !self.data.is_absolute() {
                let expected = "an absolute path";
                return Err(ConfigError::InvalidVariable { variable: "REVOLVE_DATA", expected });
            }
        }
        if let Some(address) = environment("REVOLVE_ADVERTISE") {
            self.listen.advertise = Some(address);
        }
        if let Some(address) = environment("REVOLVE_ADVERTISE_PEER") {
            self.listen.advertise_peer = Some(address);
        }
        for network in environment("REVOLVE_WEBHOOKS_ALLOW").unwrap_or_default().split_terminator(',') {
            self.webhooks.allow.push(network.trim().parse().map_err(|_| ConfigError::InvalidVariable {
                variable: "REVOLVE_WEBHOOKS_ALLOW",
                expected: "a list of networks such as `10.96.0.1,fd00::/8`",
            })?);
        }
        Ok(())
    }
}
