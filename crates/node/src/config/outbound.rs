//! The settings for a node's outbound connections.

use std::{path::PathBuf, sync::Arc};

use provider_sdk::http::{check_url, guard::IpNetwork, proxy::OutboundProxy};
use serde::Deserialize;

use super::{ClientTls, ConfigError, NodeConfig, check::is_host};

const MAX_DASHBOARD_URL_BYTES: usize = 300;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct OutboundConfig {
    /// `http://HOST:PORT`.
    pub proxy: Option<String>,
    pub proxy_user: Option<String>,
    pub proxy_password_file: Option<PathBuf>,
    /// Sends the proxy the host names of webhooks and issuers, instead of the addresses that this node has checked.
    pub proxy_resolves_names: bool,
    /// Domains, addresses and networks that are reached directly.
    pub no_proxy: Vec<String>,
    /// CA certificates (PEM) that are trusted in addition to the system's.
    pub ca_file: Option<PathBuf>,
}

impl NodeConfig {
    /// Converts the settings for the workers. Reads the files that they name, so that a node does not start with
    /// unusable ones.
    pub fn load_outbound(&self) -> Result<provider_sdk::outbound::OutboundSettings, ConfigError> {
        let outbound = self.parse_outbound()?;
        outbound.check().map_err(|fault| rejected_setting("outbound", fault.message))?;
        Ok(outbound)
    }

    /// Reads no files, because `revolve health` also loads the configuration, possibly as another user.
    pub(super) fn parse_outbound(&self) -> Result<provider_sdk::outbound::OutboundSettings, ConfigError> {
        Ok(provider_sdk::outbound::OutboundSettings {
            proxy: self.outbound.build_proxy()?.map(Arc::new),
            ca_file: self.outbound.ca_file.clone(),
            dashboard_url: self.dashboard_url()?,
        })
    }

    fn dashboard_url(&self) -> Result<Option<String>, ConfigError> {
        let Some(url) = &self.dashboard_url else {
            let (listen, client) = (&self.listen, self.listen.client);
            let scheme = if listen.client_tls == ClientTls::Off { "http" } else { "https" };
            let listen_address = (!client.ip().is_unspecified()).then(|| client.to_string());
            return Ok(listen
                .advertise
                .clone()
                .or(listen_address)
                .map(|address| format!("{scheme}://{address}/ui")));
        };
        let is_plain = url.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
        if check_url(url).is_err() || !is_plain || url.len() > MAX_DASHBOARD_URL_BYTES {
            return Err(rejected_setting(
                "dashboard_url",
                "write an address such as `https://revolve.example/ui`",
            ));
        }
        Ok(Some(url.trim_end_matches('/').to_owned()))
    }
}

impl OutboundConfig {
    fn build_proxy(&self) -> Result<Option<OutboundProxy>, ConfigError> {
        let login = match (&self.proxy_user, &self.proxy_password_file) {
            (Some(user), Some(file)) if !user.contains(':') => Some((user.clone(), file.clone())),
            (None, None) => None,
            _ => {
                let reason = "give both a user without `:` and `proxy_password_file`";
                return Err(rejected_setting("outbound.proxy_user", reason));
            }
        };
        let Some(url) = &self.proxy else {
            if login.is_some() || self.proxy_resolves_names || !self.no_proxy.is_empty() {
                return Err(rejected_setting(
                    "outbound.proxy",
                    "it is missing, but other proxy settings are present",
                ));
            }
            return Ok(None);
        };
        if let Some(invalid) =
            self.no_proxy.iter().find(|entry| entry.parse::<IpNetwork>().is_err() && !is_host(entry))
        {
            return Err(rejected_setting(
                "outbound.no_proxy",
                format!("`{invalid}` is not a domain, address or network"),
            ));
        }
        let proxy = OutboundProxy::new(url, &self.no_proxy)
            .map_err(|reason| rejected_setting("outbound.proxy", reason))?;
        let proxy = proxy.with_name_resolution(self.proxy_resolves_names);
        Ok(Some(match login {
            Some((user, file)) => proxy.with_login(user, file),
            None => proxy,
        }))
    }
}

fn rejected_setting(setting: &'static str, reason: impl Into<String>) -> ConfigError {
    ConfigError::RejectedSetting { setting, reason: reason.into() }
}
