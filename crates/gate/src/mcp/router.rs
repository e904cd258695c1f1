//! Masks the secrets in each server message, and routes the message to the call that it belongs to.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use rmcp::model::ErrorCode;
use serde_json::Value;
use tokio::sync::{mpsc, watch};

use super::{
    message::{
        self, Invocation, Message, PROGRESS, PROGRESS_TOKEN, RESOURCE_UPDATED, RequestId, SUBSCRIPTION,
    },
    secrets::Secrets,
};
use crate::Refusal;

const QUEUE_OF_A_CALL: usize = 2;
const UNSOLICITED_QUEUE: usize = 16;
/// How long a slow caller may block the server on a message that belongs to no call.
const UNSOLICITED_WAIT: Duration = Duration::from_secs(5);

/// Routes the server messages of one conversation.
pub struct Router {
    pub secrets: Secrets,
    /// The protocol version that `initialize` negotiated.
    pub version: OnceLock<String>,
    /// The lists for which the `initialize` result promised change notifications.
    pub lists: OnceLock<Vec<&'static str>>,
    /// Whether the caller reads the messages that belong to no call.
    pub listening: AtomicBool,
    listener: String,
    logged: tls::Throttle,
    routes: Mutex<BTreeMap<i64, Route>>,
    next_id: AtomicI64,
    unsolicited: mpsc::Sender<Message>,
    end: watch::Sender<Option<Refusal>>,
}

struct Route {
    sender: mpsc::Sender<Message>,
    progress_token: Option<Value>,
    /// Whether this call receives the messages of a stdio server that do not identify a call.
    takes_strays: bool,
}

/// Receives the messages of one call. Dropping it removes the route.
pub struct Mailbox {
    /// The request id that the server sees. The gate assigns it, so a caller cannot obtain another call's response by
    /// reusing an id.
    pub id: i64,
    pub messages: mpsc::Receiver<Message>,
    router: Arc<Router>,
}

impl Router {
    /// Returns the router and the receiver of the messages that belong to no call.
    pub fn new(listener: &str) -> (Arc<Self>, mpsc::Receiver<Message>) {
        let (unsolicited, receiver) = mpsc::channel(UNSOLICITED_QUEUE);
        let router = Self {
            secrets: Secrets::default(),
            version: OnceLock::new(),
            lists: OnceLock::new(),
            listening: AtomicBool::new(false),
            listener: listener.to_owned(),
            logged: tls::Throttle::default(),
            routes: Mutex::default(),
            next_id: AtomicI64::new(1),
            unsolicited,
            end: watch::Sender::new(None),
        };
        (Arc::new(router), receiver)
    }

    /// Registers a call, and returns its mailbox and the request to send to the server.
    pub fn open(self: &Arc<Self>, mut request: Invocation, takes_strays: bool) -> (Mailbox, Message) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        // Without sessions, several clients share a conversation, and their progress tokens would collide.
        if request.stateless_version().is_some()
            && let Some(token) = request.meta_mut(PROGRESS_TOKEN)
        {
            *token = id.into();
        }
        let (sender, messages) = mpsc::channel(QUEUE_OF_A_CALL);
        let progress_token = request.meta(PROGRESS_TOKEN).cloned();
        self.routes().insert(id, Route { sender, progress_token, takes_strays });
        (Mailbox { id, messages, router: Arc::clone(self) }, Message::request(request, id.into()))
    }

    /// Parses and routes one message from the server, and returns whether it was a response. If a response cannot be
    /// parsed, its call gets an error.
    pub async fn receive(&self, bytes: &[u8], source: Source) -> bool {
        if bytes.trim_ascii().is_empty() {
            return false;
        }
        let parsed =
            message::read_masked(bytes, |payload| payload.replace_strings(&|text| self.secrets.hide(text)));
        let message = match parsed {
            Ok(message) => message,
            Err(unreadable) => {
                let problem =
                    format!("the gate cannot read what the server has sent: {}", unreadable.error.message);
                self.warn_dropped("unreadable", &problem);
                let Some(id) = unreadable.id.filter(|_| !unreadable.has_method) else { return false };
                message::error(Some(id), ErrorCode::INTERNAL_ERROR, problem)
            }
        };
        let is_response = message::is_answer(&message);
        self.deliver(message, source).await;
        is_response
    }

    /// Logs a dropped message. The log is throttled separately for each `kind`.
    pub fn warn_dropped(&self, kind: &'static str, reason: &str) {
        if self.logged.is_news(None, kind) {
            tracing::warn!(listener = self.listener, reason, "a message from the server is not passed on");
        }
    }

    async fn deliver(&self, message: Message, source: Source) {
        let call = match (&message, source) {
            // A server that rejects a request without parsing it does not know the request's id.
            (Message::Error(_), Source::Call(id)) => self.answered(&id.into()),
            (Message::Error(error), _) => match &error.id {
                Some(id) => self.answered(id),
                None => {
                    self.warn_dropped(
                        "no id",
                        "it is an error that names no request, so no call receives it",
                    );
                    return self.announce(message).await;
                }
            },
            (Message::Response(response), _) => self.answered(&response.id),
            (Message::Request(request), _) => self.concerned(&request.request, source),
            (Message::Notification(notification), _) => self.concerned(notification, source),
        };
        match call {
            // The call may have ended in the meantime.
            Some(call) => drop(call.send(message).await),
            None if message::is_answer(&message) => {
                self.warn_dropped("not open", "it responds to a call that was cancelled, or never sent");
            }
            None => self.announce(message).await,
        }
    }

    /// Queues a message that belongs to no call. A few are buffered for a caller that is not listening yet.
    pub async fn announce(&self, message: Message) {
        let wait = if self.listening.load(Ordering::Relaxed) { UNSOLICITED_WAIT } else { Duration::ZERO };
        if self.unsolicited.send_timeout(message, wait).await.is_err() {
            self.warn_dropped("not read", "it belongs to no call, and the caller does not read its stream");
        }
    }

    /// Ends the conversation. Only the first reason is kept.
    pub fn end(&self, reason: Refusal) {
        self.end.send_if_modified(|end| end.is_none() && end.replace(reason).is_none());
    }

    pub fn has_ended(&self) -> bool {
        self.end.borrow().is_some()
    }

    pub async fn ended(&self) -> Refusal {
        let mut end = self.end.subscribe();
        let reason = end.wait_for(Option::is_some).await.ok().and_then(|end| end.clone());
        reason.expect("the sender lives as long as the router")
    }

    fn answered(&self, id: &RequestId) -> Option<mpsc::Sender<Message>> {
        self.routes().remove(&id.number()?).map(|route| route.sender)
    }

    fn concerned(&self, message: &Invocation, source: Source) -> Option<mpsc::Sender<Message>> {
        let routes = self.routes();
        let is_general = message.method == RESOURCE_UPDATED || message.is_about_lists();
        let route = match (source, message.meta(SUBSCRIPTION)) {
            (_, Some(subscription)) => routes.get(&subscription.as_i64()?),
            _ if message.method == PROGRESS => {
                let token = message.param(PROGRESS_TOKEN)?;
                routes.values().find(|route| route.progress_token.as_ref() == Some(token))
            }
            (Source::Call(id), None) => routes.get(&id),
            (Source::Stdio, None) if !is_general => routes.values().rev().find(|route| route.takes_strays),
            (Source::Stdio | Source::Standalone, None) => None,
        };
        route.map(|route| route.sender.clone())
    }

    fn routes(&self) -> MutexGuard<'_, BTreeMap<i64, Route>> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The stream on which a server message arrived.
#[derive(Clone, Copy)]
pub enum Source {
    Stdio,
    Call(i64),
    Standalone,
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        self.router.routes().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::mcp::message::{CALL_TOOL, VERSION};

    #[tokio::test]
    async fn calls_with_the_same_token_each_get_their_own_progress_and_response() {
        let (router, mut unsolicited) = Router::new("tools");
        let call = Invocation::new(CALL_TOOL, json!({"_meta": {VERSION: "2026-07-28", PROGRESS_TOKEN: 1}}));
        let (mut first, mut second) = (router.open(call.clone(), true).0, router.open(call, true).0);
        let progress = Message::Notification(Invocation::new(PROGRESS, json!({PROGRESS_TOKEN: first.id})));
        let response = Message::response(json!({}), second.id.into());
        let changed = Message::Notification(Invocation::new("notifications/tools/list_changed", Value::Null));
        for message in [&progress, &response, &response, &changed] {
            router.deliver(message.clone(), Source::Stdio).await;
        }
        assert_eq!(first.messages.try_recv().unwrap(), progress);
        assert_eq!(second.messages.try_recv().unwrap(), response);
        assert_eq!(unsolicited.try_recv().unwrap(), changed);
        assert!(first.messages.is_empty() && second.messages.is_empty() && unsolicited.is_empty());
    }

    #[tokio::test]
    async fn a_call_whose_response_cannot_be_read_gets_an_error() {
        let (router, _unsolicited) = Router::new("tools");
        for result in ["NaN".to_owned(), "[".repeat(200) + &"]".repeat(200), r#"1,"error":2"#.to_owned()] {
            let mut call = router.open(Invocation::new(CALL_TOOL, Value::Null), true).0;
            assert!(!router.receive(b"listening on stdio", Source::Stdio).await);
            let response = format!(r#"{{"jsonrpc":"2.0","result":{result},"id":{}}}"#, call.id);
            assert!(router.receive(response.as_bytes(), Source::Stdio).await);
            assert!(message::write(&call.messages.try_recv().unwrap()).contains("cannot read"));
        }
    }
}
