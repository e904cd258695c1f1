//! Settings for this process's outbound connections: the proxy and private CAs. A node sets them once, at startup.

use std::{
    path::PathBuf,
    sync::{Arc, LazyLock, PoisonError, RwLock},
};

use crate::{Fault, http::proxy::OutboundProxy, tls::load_trusted_cas};

static INSTALLED: LazyLock<RwLock<Arc<OutboundSettings>>> = LazyLock::new(RwLock::default);

#[derive(Debug, Default)]
pub struct OutboundSettings {
    pub proxy: Option<Arc<OutboundProxy>>,
    /// CA certificates that are trusted in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// The dashboard's URL, for links in notifications.
    pub dashboard_url: Option<String>,
}

impl OutboundSettings {
    /// Checks that the CA file and the proxy's password file can be used.
    pub fn check(&self) -> Result<(), Fault> {
        if let Some(file) = &self.ca_file {
            load_trusted_cas(Some(file))?;
        }
        self.proxy.as_ref().map_or(Ok(()), |proxy| proxy.check())
    }

    /// Applies the settings to every client that is created from now on.
    pub fn install(self) {
        *INSTALLED.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(self);
    }

    #[must_use]
    pub fn installed() -> Arc<Self> {
        Arc::clone(&INSTALLED.read().unwrap_or_else(PoisonError::into_inner))
    }
}
