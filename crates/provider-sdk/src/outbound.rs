//! How this process reaches other systems: its proxy and its private authorities. A node sets them once, when it starts.

use std::{
    path::PathBuf,
    sync::{Arc, LazyLock, PoisonError, RwLock},
};

use crate::{Fault, http::proxy::Proxy, tls::trusted};

static INSTALLED: LazyLock<RwLock<Arc<Outbound>>> = LazyLock::new(RwLock::default);

#[derive(Debug, Default)]
pub struct Outbound {
    pub proxy: Option<Arc<Proxy>>,
    /// Authorities that are trusted beside the system's.
    pub ca_file: Option<PathBuf>,
    /// Where people reach the dashboard, for links in notifications.
    pub dashboard_url: Option<String>,
}

impl Outbound {
    /// Checks that its files can be used.
    pub fn check(&self) -> Result<(), Fault> {
        if let Some(file) = &self.ca_file {
            trusted(Some(file))?;
        }
        self.proxy.as_ref().map_or(Ok(()), |proxy| proxy.check())
    }

    /// Applies to every client that is made from now on.
    pub fn install(self) {
        *INSTALLED.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(self);
    }

    #[must_use]
    pub fn installed() -> Arc<Self> {
        Arc::clone(&INSTALLED.read().unwrap_or_else(PoisonError::into_inner))
    }
}
