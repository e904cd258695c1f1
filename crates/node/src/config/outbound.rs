//! The settings for a node's outbound connections.

use std::{path::PathBuf, sync::Arc};

use provider_sdk::http::{check_url, guard::Network, proxy::Proxy};
use serde::Deserialize;

use super::{ClientTls, Config, ConfigError, check::is_host};

const LONGEST_DASHBOARD_URL: usize = 300;

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Outbound {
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

impl Config {
    /// Converts the settings for the workers. Reads the files that they name, so that a node does not start with
    /// unusable ones.
    pub fn outbound(&self) -> Result<provider_sdk::outbound::Outbound, ConfigError> {
        let outbound = self.parse_outbound()?;
        outbound.check().map_err(|fault| refused("outbound", fault.message))?;
        Ok(outbound)
    }

    /// Reads no files, because `revolve health` also loads the configuration, possibly as another user.
    pub(super) fn parse_outbound(&self) -> Result<provider_sdk::outbound::Outbound, ConfigError> {
        Ok(provider_sdk::outbound::Outbound {
            proxy: self.outbound.proxy()?.map(Arc::new),
            ca_file: self.outbound.ca_file.clone(),
            dashboard_url: self.dashboard_url()?,
        })
    }

    fn dashboard_url(&self) -> Result<Option<String>, ConfigError> {
        let Some(url) = &self.dashboard_url else {
            let (listen, client) = (&self.listen, self.listen.client);
            let scheme = if listen.client_tls == ClientTls::Off { "http" } else { "https" };
            let own = (!client.ip().is_unspecified()).then(|| client.to_string());
            return Ok(listen.advertise.clone().or(own).map(|address| format!("{scheme}://{address}/ui")));
        };
        let is_plain = url.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte));
        if check_url(url).is_err() || !is_plain || url.len() > LONGEST_DASHBOARD_URL {
            return Err(refused("dashboard_url", "write an address such as `https://revolve.example/ui`"));
        }
        Ok(Some(url.trim_end_matches('/').to_owned()))
    }
}

impl Outbound {
    fn proxy(&self) -> Result<Option<Proxy>, ConfigError> {
        let login = match (&self.proxy_user, &self.proxy_password_file) {
            (Some(user), Some(file)) if !user.contains(':') => Some((user.clone(), file.clone())),
            (None, None) => None,
            _ => {
                let reason = "give both a user without `:` and `proxy_password_file`";
                return Err(refused("outbound.proxy_user", reason));
            }
        };
        let Some(url) = &self.proxy else {
            if login.is_some() || self.proxy_resolves_names || !self.no_proxy.is_empty() {
                return Err(refused("outbound.proxy", "it is missing, but other proxy settings are present"));
            }
            return Ok(None);
        };
        if let Some(invalid) = self.no_proxy.iter().find(|it| it.parse::<Network>().is_err() && !is_host(it))
        {
            return Err(refused(
                "outbound.no_proxy",
                format!("`{invalid}` is not a domain, address or network"),
            ));
        }
        let proxy = Proxy::new(url, &self.no_proxy).map_err(|reason| refused("outbound.proxy", reason))?;
        let proxy = proxy.resolving_names(self.proxy_resolves_names);
        Ok(Some(match login {
            Some((user, file)) => proxy.with_login(user, file),
            None => proxy,
        }))
    }
}

fn refused(setting: &'static str, why: impl Into<String>) -> ConfigError {
    ConfigError::Refused { setting, why: why.into() }
}
