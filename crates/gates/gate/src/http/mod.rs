//! The HTTP gate. [`serve_callers`] authenticates callers, for both HTTP and MCP listeners. [`serve`] forwards their
//! requests to one upstream and adds the secret.

mod caller_settings;
mod coding;
mod connection;
mod error;
mod filter;
mod forwarded;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod links;
mod mask;
mod path;
mod problem;
mod proof;
mod proxy;
mod range;
mod relay;
mod response;
mod template;
mod upstream;

use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
pub use caller_settings::CallerSettings;
pub use connection::{RequestInfo, serve_callers};
pub use error::{
    CallerSettingsError, HeaderSettingsError, HttpSettingsError, LoginTemplateError, MissingFieldError,
    UpstreamUrlError,
};
use http_body_util::{BodyExt as _, Full, combinators::UnsyncBoxBody};
pub use mask::SecretMask;
pub use problem::refusal_response;
use serde::Deserialize;
pub use template::{HeaderTemplates, check_template};
use tokio::net::TcpListener;
pub use upstream::{POOL_IDLE_TIMEOUT, check_url};

use crate::session::{ListenerConfig, ListenerHandle};

pub type BodyError = Box<dyn Error + Send + Sync>;
pub type HttpBody = UnsyncBoxBody<Bytes, BodyError>;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct HttpSettings {
    upstream: String,
    cacert: Option<PathBuf>,
    /// Allows an upstream on another host without TLS.
    #[serde(default)]
    insecure_plaintext: bool,
    #[serde(default)]
    headers: HeaderTemplates,
    /// Declares that the upstream does not treat `%2F` as a separator, so policies can decide on paths that contain it.
    #[serde(default)]
    allow_encoded_slashes: bool,
    #[serde(default)]
    callers: CallerSettings,
}

impl HttpSettings {
    pub fn check(&mut self, listener: &ListenerConfig, directory: &Path) -> Result<(), HttpSettingsError> {
        self.cacert = self.cacert.take().map(|file| directory.join(file));
        if upstream::HttpUpstream::new(self)?.points_at(listener) {
            return Err(HttpSettingsError::UpstreamIsListener);
        }
        self.headers.check(listener).map_err(HttpSettingsError::InvalidHeaders)?;
        if self.headers.is_empty() && template::has_login(listener) {
            return Err(HttpSettingsError::MissingHeaders);
        }
        self.callers.check(listener).map_err(HttpSettingsError::InvalidCallers)
    }
}

/// Serves an HTTP listener. Returns when the gate is stopping and all connections have finished.
pub async fn serve(listener_handle: ListenerHandle, settings: HttpSettings, socket: TcpListener) {
    let proxy = match upstream::HttpUpstream::new(&settings) {
        Ok(upstream) => proxy::HttpProxy::new(upstream, &settings, listener_handle.listener()),
        Err(error) => {
            let (listener, problem) = (&listener_handle.listener().name, error.to_string());
            return tracing::error!(listener, problem, "failed to start the listener");
        }
    };
    let proxy = Arc::new(proxy);
    serve_callers(listener_handle, settings.callers, socket, move |session, request| {
        Arc::clone(&proxy).handle_request(session, request)
    })
    .await;
}

/// Creates a body from bytes in memory.
pub fn full_body(bytes: impl Into<Bytes>) -> HttpBody {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}
