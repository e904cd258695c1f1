//! Handles one MCP request: authorizes it, forwards it, aborts it if necessary, and records it.

use std::{
    future::pending,
    sync::Arc,
    time::{Duration, Instant},
};

use rmcp::model::ErrorCode;
use serde_json::Value;
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use super::{
    approval,
    approved::{self, Approval},
    conversation::{Conversation, lock},
    listing::{self, Changes},
    message::{
        self, ACKNOWLEDGED, CALL_TOOL, GET_PROMPT, INITIALIZE, Invocation, LIST_TOOLS, LISTEN, Message,
        PROGRESS, PROGRESS_TOKEN, READ_RESOURCE, RequestId, SUBSCRIBE, SUBSCRIPTION,
    },
    permissions, sql_tools,
    subject::{self, MAX_SUBSCRIPTIONS, Subject},
    tasks::AuthorizedCall,
    upstream::{Exchange, Interruption},
    wording,
};
use crate::{
    Cause, Refusal, Statement,
    record::{self, Outcome},
    session::Session,
};

/// How often an open call is authorized again, because rules may depend on the time.
const JUDGE_AGAIN: Duration = Duration::from_secs(1);
/// How long a caller may take to accept the response.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const MAX_STATEMENTS: usize = 100;
/// After an identity is locked, the target may sever a lease's login before the gate learns of it in its next review.
const HEAR_OF_END_WITHIN: Duration = Duration::from_millis(500);

struct Call<'a> {
    conversation: &'a Conversation,
    id: RequestId,
    request: Invocation,
    caller: mpsc::Sender<Message>,
    began: Instant,
    exchange: Option<Exchange>,
    statements: Vec<Arc<Statement>>,
    database: Option<Arc<str>>,
    bytes: u64,
    approval: Option<Approval>,
}

/// Why the caller does not get the server's response.
enum Stop {
    /// The request was not sent to the server.
    Refused(Refusal),
    Failed(Refusal),
    Cut(Refusal),
    Cancelled(Option<Value>),
}

pub async fn run(
    conversation: &Conversation,
    sender: &Session,
    id: RequestId,
    request: Invocation,
    caller: mpsc::Sender<Message>,
    cancelled: oneshot::Receiver<Option<Value>>,
) {
    let (is_stateless, listens) = (request.stateless_version().is_some(), request.method == LISTEN);
    let limit = conversation.server.settings.timeout;
    let mut call = Call {
        conversation,
        id,
        request,
        caller: caller.clone(),
        began: Instant::now(),
        exchange: None,
        statements: Vec::new(),
        database: None,
        bytes: 0,
        approval: None,
    };
    let mut result = tokio::select! {
        biased;
        refusal = conversation.session.ended() => Err(Stop::Cut(refusal)),
        refusal = sender.ended() => Err(Stop::Cut(refusal)),
        result = call.carry_out() => result,
        refusal = conversation.router.ended() => Err(Stop::Cut(refusal)),
        Ok(reason) = cancelled => Err(Stop::Cancelled(reason)),
        // Within a session, a lost connection does not cancel the call.
        () = caller.closed(), if is_stateless => Err(Stop::Cancelled(None)),
        () = sleep(limit), if !listens => {
            let message = format!("the server did not respond within {} s", limit.as_secs_f32());
            Err(Stop::Cut(Refusal::new(Cause::Limit, message, "request less data, or have an admin raise the gate's `timeout`")))
        }
    };
    if call.may_have_lost_its_lease(&result)
        && let Ok(refusal) = timeout(HEAR_OF_END_WITHIN, conversation.session.ended()).await
    {
        result = Err(Stop::Cut(refusal));
    }
    if let Some(response) = call.conclude(result)
        && caller.send_timeout(response, ANSWER_WITHIN).await.is_err()
    {
        tracing::debug!("failed to deliver a response to its caller");
    }
}

/// Records a message that is refused or forwarded immediately.
pub fn record(conversation: &Conversation, message: &Invocation, decision: Result<(), &Refusal>) {
    let outcome =
        decision.map_or_else(|refusal| Outcome::Refused(refusal.message.clone()), |()| Outcome::Done);
    conversation.session.record(describe(conversation, message, &[], outcome));
}

impl Call<'_> {
    async fn carry_out(&mut self) -> Result<Message, Stop> {
        let conversation = self.conversation;
        if self.request.method == CALL_TOOL && self.request.text("name") == Some(permissions::NAME) {
            let explanation = permissions::tell(conversation, &self.request).await.map_err(Stop::Refused)?;
            return Ok(Message::response(
                self.request.tool_result(explanation.to_string(), false),
                self.id.clone(),
            ));
        }
        let authorized = self.admit().await.map_err(Stop::Refused)?;
        // The handshake and lists are exempt from the byte limit. Otherwise a caller could not even find out about it.
        let counts_bytes = !authorized.subjects.is_empty();
        let response = tokio::select! {
            biased;
            refusal = forbidden(conversation, &authorized) => return Err(Stop::Cut(refusal)),
            response = self.relay(counts_bytes) => response?,
        };
        if let Message::Response(response) = &response {
            lock(&conversation.server_tasks).note_result(&self.request, &authorized, &response.result);
        }
        Ok(response)
    }

    async fn admit(&mut self) -> Result<AuthorizedCall, Refusal> {
        let conversation = self.conversation;
        let session = &conversation.session;
        session.count_request()?;
        let mut subjects = Subject::of(&self.request);
        let started_by = lock(&conversation.server_tasks).call_of(&self.request);
        if let Some(call) = started_by {
            // If the request is ambiguous, the server might read the id of another task from it.
            let mut ambiguous = subjects.iter().filter(|subject| subject.ambiguity.is_some());
            ambiguous.try_for_each(|subject| conversation.authorize(subject))?;
            return refusal_of(conversation, &call).map_or(Ok(call), Err);
        }
        match (self.request.method.as_str(), subjects.first_mut()) {
            (INITIALIZE, _) if conversation.router.version.get().is_some() => {
                return Err(Refusal::new(Cause::Malformed, "the session is initialized already", ""));
            }
            (SUBSCRIBE, _) if !conversation.upstream.may_subscribe() => {
                let message = format!("the session has {MAX_SUBSCRIPTIONS} subscriptions");
                return Err(Refusal::new(Cause::Limit, message, "unsubscribe from one of them"));
            }
            (CALL_TOOL, Some(subject)) => self.read_sql(subject).await?,
            _ => {}
        }
        let mut unapproved = None;
        for subject in &subjects {
            match conversation.authorize(subject) {
                Err(refusal) if refusal.cause == Cause::NeedsApproval => {
                    unapproved = unapproved.or(Some(subject))
                }
                decision => decision?,
            }
        }
        // Do not make the server work on a response that would exceed the byte limit.
        if !subjects.is_empty() && session.left().bytes == Some(0) {
            session.spend(0, 1)?;
        }
        if let Some(subject) = unapproved {
            let digest = approved::continuation(&self.request, self.request.param("requestState"));
            self.approval = Some(match conversation.take_continuation(&digest) {
                Some(approval) => approval,
                None => {
                    let call = approved::call_text(&self.request, &session.caller().gate);
                    Approval::new(approval::ask(session, &subject.request(), &call).await?)
                }
            });
            approved::drop_unseen(&mut self.request);
        }
        Ok(AuthorizedCall { subjects: subjects.into(), is_approved: self.approval.is_some() })
    }

    async fn read_sql(&mut self, subject: &mut Subject) -> Result<(), Refusal> {
        let Conversation { server, session, .. } = self.conversation;
        sql_tools::check(server)?;
        let sql_path = server.settings.sql.get(&subject.name);
        let texts = match sql_path {
            Some(path) => subject::sql_texts(&self.request, path)?
                .into_iter()
                .map(|text| (path.as_str(), text))
                .collect(),
            None => sql_tools::suspects(&server.settings.sql, &self.request),
        };
        if texts.len() > MAX_STATEMENTS {
            let message = format!("a call may contain at most {MAX_STATEMENTS} SQL texts");
            return Err(Refusal::new(Cause::Malformed, message, "send fewer at a time"));
        }
        for (path, text) in texts {
            let (statement, database) = sql_tools::read(server, session, text).await?;
            if sql_path.is_some() || !sql_tools::is_prose(path, &statement) {
                self.statements.push(Arc::clone(&statement));
                subject.sql.push(statement);
                (subject.database, self.database) = (Arc::clone(&database), Some(database));
            }
        }
        Ok(())
    }

    async fn relay(&mut self, counts_bytes: bool) -> Result<Message, Stop> {
        let conversation = self.conversation;
        let (mut changes, mut is_acknowledged) = (Changes::new(&conversation.session), false);
        loop {
            if self.exchange.is_none() {
                self.exchange =
                    Some(conversation.upstream.call(self.request.clone()).await.map_err(Stop::Failed)?);
            }
            let exchange = self.exchange.as_mut().expect("it was just created");
            let next = tokio::select! {
                next = exchange.next() => Some(next),
                () = changes.next(), if is_acknowledged => None,
            };
            let mut message = match next {
                Some(Ok(message)) => message,
                Some(Err(Interruption::Failed(refusal))) if refusal.cause == Cause::Ended => {
                    return Err(Stop::Cut(refusal));
                }
                Some(Err(Interruption::Failed(refusal))) => return Err(Stop::Failed(refusal)),
                Some(Err(Interruption::Replaced)) => {
                    self.exchange = None;
                    continue;
                }
                None => {
                    self.announce_changes().await;
                    continue;
                }
            };
            if let Message::Notification(notification) = &mut message
                && notification.method == ACKNOWLEDGED
            {
                listing::acknowledge(&self.request, notification);
                // After a switch to a newer login, the server acknowledges again. Forward only the first one.
                if std::mem::replace(&mut is_acknowledged, true) {
                    continue;
                }
            }
            let message = self.for_caller(message);
            if counts_bytes || !message::is_answer(&message) {
                let Some(bytes) = conversation.release(&message).map_err(Stop::Cut)? else { continue };
                self.bytes += bytes;
            }
            if message::is_answer(&message) {
                return Ok(message);
            }
            // `run` handles a caller that has disconnected.
            drop(self.caller.send(message).await);
        }
    }

    async fn announce_changes(&mut self) {
        let (id, lists) = (self.id.value.clone(), listing::wanted(&self.request).collect::<Vec<_>>());
        for list in lists {
            drop(self.caller.send(Message::Notification(listing::changed(list, Some(&id)))).await);
        }
    }

    /// Restores the caller's request id and progress token, and removes from lists what the caller may not use.
    fn for_caller(&self, mut message: Message) -> Message {
        if self.request.method == LIST_TOOLS
            && matches!(&message, Message::Error(error) if error.code == ErrorCode::METHOD_NOT_FOUND)
        {
            message = Message::response(listing::no_tools(&self.request), self.id.clone());
        }
        match &mut message {
            Message::Request(_) => {}
            Message::Error(error) => error.id = Some(self.id.clone()),
            Message::Notification(notification) => {
                if let Some(subscription) = notification.meta_mut(SUBSCRIPTION) {
                    subscription.clone_from(&self.id.value);
                }
                if notification.method == PROGRESS
                    && let (Some(token), Some(own)) =
                        (notification.param_mut(PROGRESS_TOKEN), self.request.meta(PROGRESS_TOKEN))
                {
                    token.clone_from(own);
                }
            }
            Message::Response(response) => {
                response.id = self.id.clone();
                let result = &mut response.result;
                if let Some(subscription) =
                    result.get_mut("_meta").and_then(|meta| meta.get_mut(SUBSCRIPTION))
                {
                    subscription.clone_from(&self.id.value);
                }
                self.conversation.upstream.remember(&self.request);
                listing::adapt(self.conversation, &self.request, result);
            }
        }
        message
    }

    fn may_have_lost_its_lease(&self, result: &Result<Message, Stop>) -> bool {
        let has_failed = match result {
            Ok(Message::Response(response)) => response.result["isError"] == true,
            Ok(_) | Err(Stop::Failed(_)) => true,
            Err(Stop::Cut(refusal) | Stop::Refused(refusal)) => refusal.cause == Cause::Unavailable,
            Err(Stop::Cancelled(_)) => false,
        };
        let uses_login = self.exchange.is_some()
            && [CALL_TOOL, READ_RESOURCE, GET_PROMPT].contains(&self.request.method.as_str());
        has_failed && uses_login && !self.conversation.session.caller().lease.is_empty()
    }

    /// Records the call, and returns the response for the caller. Dropping `self` cancels the call at the server if the
    /// server has not responded.
    fn conclude(mut self, result: Result<Message, Stop>) -> Option<Message> {
        let refused = |refusal: &Refusal| Some(self.request.refused(self.id.clone(), refusal));
        let (outcome, response) = match result {
            Ok(response) => (self.outcome_of(&response), Some(response)),
            Err(Stop::Refused(refusal)) => (Outcome::Refused(refusal.message.clone()), refused(&refusal)),
            Err(Stop::Failed(refusal)) => (Outcome::Failed(refusal.message.clone()), refused(&refusal)),
            Err(Stop::Cut(mut refusal)) => {
                let outcome = Outcome::Cut(refusal.message.clone());
                if self.exchange.is_some() && self.request.method == CALL_TOOL {
                    refusal
                        .message
                        .insert_str(0, "the call was cut, and the server may have carried it out: ");
                }
                (outcome, refused(&refusal))
            }
            Err(Stop::Cancelled(reason)) => {
                if let Some(exchange) = &mut self.exchange {
                    exchange.reason = reason;
                }
                // Cancellation is the normal way to end a `subscriptions/listen` request.
                let listens = self.request.method == LISTEN;
                (
                    if listens { Outcome::Done } else { Outcome::Cut("the caller has cancelled it".into()) },
                    None,
                )
            }
        };
        let described = describe(self.conversation, &self.request, &self.statements, outcome);
        let call = record::Call {
            began: self.began,
            bytes: self.bytes,
            approved_by: self.approval.take().map(|approval| approval.by),
            ..described
        };
        self.conversation.session.record_in(self.database.take(), call);
        response
    }

    fn outcome_of(&self, response: &Message) -> Outcome {
        match (response, &self.approval) {
            (Message::Error(error), _) => Outcome::Failed(format!("error {}", error.code.0)),
            (Message::Response(response), _) if response.result["isError"] == true => {
                Outcome::Failed("the tool has failed".into())
            }
            (Message::Response(response), Some(approval))
                if response.result["resultType"] == "input_required" =>
            {
                if let Some((digest, next)) =
                    approval.go_on(&self.request, response.result.get("requestState"))
                {
                    self.conversation.expect_continuation(digest, next);
                }
                Outcome::Done
            }
            _ => Outcome::Done,
        }
    }
}

/// Resolves when the rules no longer allow an open call.
async fn forbidden(conversation: &Conversation, call: &AuthorizedCall) -> Refusal {
    let mut rules = conversation.session.rules();
    // Check once immediately, in case the rules have changed since the call was authorized.
    rules.mark_changed();
    while !call.subjects.is_empty() && !matches!(timeout(JUDGE_AGAIN, rules.changed()).await, Ok(Err(_))) {
        if let Some(refusal) = refusal_of(conversation, call) {
            return refusal;
        }
    }
    pending().await
}

/// Returns the refusal if the current rules no longer allow a call.
fn refusal_of(conversation: &Conversation, call: &AuthorizedCall) -> Option<Refusal> {
    let mut refusals = call.subjects.iter().filter_map(|subject| conversation.authorize(subject).err());
    refusals.find(|refusal| !(call.is_approved && refusal.cause == Cause::NeedsApproval))
}

fn describe(
    conversation: &Conversation,
    request: &Invocation,
    statements: &[Arc<Statement>],
    outcome: Outcome,
) -> record::Call {
    let has_literals = conversation.server.entrance.listener().literals && request.params.is_some();
    record::Call {
        began: Instant::now(),
        protocol: "mcp",
        what: wording::what(request, statements).into(),
        literals: has_literals
            .then(|| wording::clipped(&approved::params_text(request, &[]), wording::MAX_BYTES)),
        outcome,
        rows: 0,
        bytes: 0,
        approved_by: None,
    }
}
