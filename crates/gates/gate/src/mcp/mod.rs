//! The MCP gate, which proxies an agent's tool calls.
//!
//! A caller connects over HTTP or stdio and has a conversation with an MCP server, which is either a child process or a
//! remote HTTP server. The gate forwards messages without translating between protocol versions: the two ends negotiate
//! one themselves.

mod approval;
mod approved;
mod call;
mod conversation;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod headers;
mod json;
mod listing;
mod message;
mod over_http;
mod over_stdio;
mod permissions;
mod process;
mod record_text;
mod registry;
mod remote;
mod router;
mod secrets;
mod settings;
mod sql_tools;
mod subject;
mod tasks;
mod upstream;

use std::{
    future::pending,
    sync::{Arc, Mutex},
};

use http::{HeaderMap, header::CONTENT_TYPE};
use tokio::{net::TcpListener, sync::Semaphore};
use tokio_util::task::TaskTracker;

pub use settings::{McpSettings, McpSettingsError};

use crate::{
    Refusal, RefusalCause,
    http::serve_callers,
    session::{CallerSession, ListenerHandle, UpstreamLogin},
    sql,
};

const MAX_CALLER_MESSAGE_BYTES: usize = 4 << 20;
const MAX_SERVER_MESSAGE_BYTES: usize = 16 << 20;

/// Serves an MCP listener. Returns when the gate is stopping and all connections and processes have finished.
pub async fn serve(listener_handle: ListenerHandle, settings: McpSettings, socket: TcpListener) {
    let caller_settings = settings.callers.clone();
    let server = McpListener::new(listener_handle.clone(), settings);
    let registry = Arc::new(registry::ConversationRegistry::new(Arc::clone(&server)));
    let handle = move |session, request| over_http::handle_request(Arc::clone(&registry), session, request);
    serve_callers(listener_handle, caller_settings, socket, handle).await;
    server.wait_for_tasks().await;
}

/// Serves one caller on stdin and stdout. Fails if the caller loses access or the server exits.
pub async fn serve_stdio(
    listener_handle: ListenerHandle,
    settings: McpSettings,
    session: CallerSession,
) -> Result<(), Refusal> {
    let server = McpListener::new(listener_handle, settings);
    let outcome = over_stdio::serve(&server, session).await;
    server.wait_for_tasks().await;
    outcome
}

/// The state that all conversations of a listener share.
struct McpListener {
    handle: ListenerHandle,
    settings: McpSettings,
    sql: sql::SqlAnalyzer,
    catalogs: crate::postgres::CatalogConnections,
    /// The refusal that all tool calls get while the `sql` setting names a tool that the server does not list.
    missing_sql_tool: Mutex<Option<Refusal>>,
    routing: headers::RoutingHeaders,
    process_slots: Arc<Semaphore>,
    tasks: TaskTracker,
}

impl McpListener {
    fn new(listener_handle: ListenerHandle, settings: McpSettings) -> Arc<Self> {
        Arc::new(Self {
            process_slots: Arc::new(Semaphore::new(settings.max_processes.into())),
            handle: listener_handle,
            settings,
            sql: sql::SqlAnalyzer::default(),
            catalogs: crate::postgres::CatalogConnections::default(),
            missing_sql_tool: Mutex::default(),
            routing: headers::RoutingHeaders::default(),
            tasks: TaskTracker::new(),
        })
    }

    async fn wait_for_tasks(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}

async fn login_ended(login: Option<&UpstreamLogin>) -> Refusal {
    match login {
        Some(login) => login.ended().await,
        None => pending().await,
    }
}

async fn login_superseded(login: Option<&UpstreamLogin>) {
    match login {
        Some(login) => login.superseded().await,
        None => pending().await,
    }
}

fn has_media_type(headers: &HeaderMap, expected: &str) -> bool {
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    media_type.is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(expected))
}

fn unavailable(message: impl Into<String>) -> Refusal {
    Refusal::new(RefusalCause::Unavailable, message, "connect again later; the gate's log may have details")
}

fn message_too_large() -> Refusal {
    let message =
        format!("the server has sent a message of more than {} MiB", MAX_SERVER_MESSAGE_BYTES >> 20);
    Refusal::new(RefusalCause::LimitExceeded, message, "request less data at a time")
}
