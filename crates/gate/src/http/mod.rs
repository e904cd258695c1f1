//! HTTP. `front` lets callers in, here and for MCP; `proxy` passes their requests on to one upstream, with its secret put in.

mod coding;
mod connection;
mod escapes;
mod filter;
mod forwarded;
mod front;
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
use http_body_util::{BodyExt as _, Full, combinators::UnsyncBoxBody};
use serde::Deserialize;
use tokio::net::TcpListener;

pub use connection::{Arrival, serve_callers};
pub use front::Front;
pub use mask::Mask;
pub use problem::refused;
pub use template::{Headers, check_template};
pub use upstream::check_url;

use crate::{config::Listener, session::Entrance};

pub type BodyError = Box<dyn Error + Send + Sync>;
pub type Body = UnsyncBoxBody<Bytes, BodyError>;

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Settings {
    upstream: String,
    cacert: Option<PathBuf>,
    /// Allows an upstream without TLS that is not on this machine.
    #[serde(default)]
    insecure_plaintext: bool,
    #[serde(default)]
    headers: Headers,
    /// Says that the upstream does not read `%2F` as a separator, so policies can decide on paths that contain it.
    #[serde(default)]
    allow_encoded_slashes: bool,
    #[serde(default)]
    callers: Front,
}

impl Settings {
    pub fn check(&mut self, listener: &Listener, folder: &Path) -> Result<(), String> {
        self.cacert = self.cacert.take().map(|file| folder.join(file));
        if upstream::Upstream::new(self)?.is(listener) {
            return Err("`http.upstream` is the listener itself; name the service behind it".into());
        }
        self.headers.check(listener).map_err(|problem| format!("`http.headers`: {problem}"))?;
        if self.headers.is_empty() && template::has_login(listener) {
            return Err("`http.headers` is missing, so the upstream would not get the secret; \
                        add one such as `Authorization: \"Bearer {{password}}\"`"
                .into());
        }
        self.callers.check(listener).map_err(|problem| format!("`http.callers`: {problem}"))
    }
}

/// Returns after `stopping`, once its connections have finished.
pub async fn serve(entrance: Entrance, settings: Settings, socket: TcpListener) {
    let proxy = match upstream::Upstream::new(&settings) {
        Ok(upstream) => proxy::Proxy::new(upstream, &settings, entrance.listener()),
        Err(problem) => {
            return tracing::error!(listener = entrance.listener().name, problem, "the listener is closed");
        }
    };
    let proxy = Arc::new(proxy);
    serve_callers(entrance, settings.callers, socket, move |session, request| {
        Arc::clone(&proxy).answer(session, request)
    })
    .await;
}

/// A body that is all there.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync()
}
