//! The HTTP proxy through which a worker reaches the cluster. It only carries the worker's own TLS connections.

use std::{io, path::PathBuf, sync::Arc};

use futures::FutureExt as _;
use provider_sdk::http::proxy::OutboundProxy;
use revolve_client::Options;

use crate::exit::CommandError;

#[derive(Debug, clap::Args)]
pub struct ProxyFlags {
    /// HTTP proxy for connections to the cluster, without credentials [HTTPS_PROXY]
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
    /// User name for the proxy
    #[arg(long, value_name = "NAME", requires = "proxy_password_file")]
    proxy_user: Option<String>,
    /// File that holds the password for the proxy
    #[arg(long, value_name = "FILE", requires = "proxy_user")]
    proxy_password_file: Option<PathBuf>,
}

impl ProxyFlags {
    /// Applies to every connection to the cluster that this process opens.
    pub(super) fn install(&self) -> Result<(), CommandError> {
        let proxy = Arc::new(self.build_proxy()?);
        Options::install_proxy(move |host, port, limit| {
            let (proxy, host) = (Arc::clone(&proxy), host.to_owned());
            proxy.handles(&host).then(|| {
                async move {
                    proxy
                        .open_tunnel(&host, port, None, limit)
                        .await
                        .map_err(|fault| io::Error::other(fault.message))
                }
                .boxed()
            })
        });
        Ok(())
    }

    /// Refuses `http://` addresses if `--proxy` is set. The client never sends plain text through a proxy, which could
    /// read it, so such an address would silently bypass the proxy.
    pub(super) fn check_addresses(&self, addresses: &[String]) -> Result<(), CommandError> {
        match addresses.iter().find(|address| address.starts_with("http://")) {
            Some(plain) if self.proxy.is_some() => Err(CommandError::usage(
                format!("`{plain}` is not encrypted, so a proxy could read the worker's secrets"),
                "set the cluster's https:// address in --addr, or omit --proxy",
            )),
            Some(_) | None => Ok(()),
        }
    }

    fn build_proxy(&self) -> Result<OutboundProxy, CommandError> {
        let mut proxy = match &self.proxy {
            None => OutboundProxy::from_environment()
                .map_err(|fault| CommandError::usage(fault.message, "correct the variable, or unset it"))?,
            Some(url) => OutboundProxy::with_no_proxy_variable(url).map_err(|_| {
                CommandError::usage(
                    "--proxy must have the form http://HOST:PORT",
                    "pass credentials with --proxy-user and --proxy-password-file, or set the whole URL in HTTPS_PROXY",
                )
            })?,
        };
        if let (Some(user), Some(file)) = (&self.proxy_user, &self.proxy_password_file) {
            proxy = proxy.with_login(user.clone(), file.clone());
        }
        proxy.check().map_err(|fault| CommandError::usage(fault.message, "check --proxy-password-file"))?;
        Ok(proxy)
    }
}
