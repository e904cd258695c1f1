//! Tracks the conversations of HTTP callers.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use super::{
    McpListener,
    conversation::{Conversation, lock},
};
use crate::{Caller, Refusal, RefusalCause, session::CallerSession};

const MAX_PER_CALLER: usize = 16;
const MAX_PER_LISTENER: usize = 4096;
/// Idle conversations are closed, because many clients never close their sessions.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

pub struct ConversationRegistry {
    pub server: Arc<McpListener>,
    entries: Mutex<Vec<ConversationEntry>>,
}

/// The sender of an HTTP request.
pub struct RequestSender {
    pub session: CallerSession,
    /// Whether the request names its task. If not, the task's name is derived from the token and changes with it.
    pub names_task: bool,
}

struct ConversationEntry {
    /// The MCP session id. Empty in the protocol versions without sessions.
    id: String,
    names_task: bool,
    conversation: Arc<Conversation>,
}

impl ConversationRegistry {
    pub fn new(server: Arc<McpListener>) -> Self {
        Self { server, entries: Mutex::default() }
    }

    pub fn find(&self, sender: &RequestSender, id: &str) -> Option<Arc<Conversation>> {
        find(&lock(&self.entries), sender, id)
    }

    pub fn find_or_start(
        self: &Arc<Self>,
        sender: &RequestSender,
        id: &str,
    ) -> Result<Arc<Conversation>, Refusal> {
        let mut entries = lock(&self.entries);
        if let Some(found) = find(&entries, sender, id) {
            return Ok(found);
        }
        make_room(&entries, &sender.session)?;
        let conversation = Conversation::start(&self.server, sender.session.clone());
        let names_task = sender.names_task;
        entries.push(ConversationEntry {
            id: id.to_owned(),
            names_task,
            conversation: Arc::clone(&conversation),
        });
        self.server.tasks.spawn(Arc::clone(self).remove_when_ended(Arc::clone(&conversation)));
        Ok(conversation)
    }

    async fn remove_when_ended(self: Arc<Self>, conversation: Arc<Conversation>) {
        tokio::select! {
            _ = conversation.router.ended() => {}
            () = conversation.idle_for(IDLE_TIMEOUT) => conversation.end("the session was idle for too long"),
        }
        lock(&self.entries).retain(|entry| !Arc::ptr_eq(&entry.conversation, &conversation));
    }
}

impl ConversationEntry {
    /// A conversation is not bound to one token, but its callers must look identical to the policies. Two callers that
    /// name no task count as the same only if they know the same session id.
    fn belongs_to(&self, sender: &RequestSender) -> bool {
        let (owner, caller) = (self.conversation.session.caller(), sender.session.caller());
        let ignores_task = !self.id.is_empty() && !self.names_task && !sender.names_task;
        (ignores_task || owner.task == caller.task)
            && **owner
                == Caller { task: owner.task.clone(), lease: owner.lease.clone(), ..Caller::clone(caller) }
    }
}

fn find(entries: &[ConversationEntry], sender: &RequestSender, id: &str) -> Option<Arc<Conversation>> {
    let is_match = |entry: &&ConversationEntry| {
        entry.id == id && entry.belongs_to(sender) && !entry.conversation.router.has_ended()
    };
    entries.iter().find(is_match).map(|entry| Arc::clone(&entry.conversation))
}

/// At the limit, closes the caller's conversation that has been idle longest. Fails if none is idle.
fn make_room(entries: &[ConversationEntry], session: &CallerSession) -> Result<(), Refusal> {
    let conversations = entries.iter().map(|entry| &entry.conversation);
    let caller_conversations: Vec<_> = conversations
        .filter(|conversation| conversation.session.id() == session.id() && !conversation.router.has_ended())
        .collect();
    if caller_conversations.len() < MAX_PER_CALLER && entries.len() < MAX_PER_LISTENER {
        return Ok(());
    }
    let oldest = caller_conversations
        .into_iter()
        .filter_map(|conversation| Some((conversation.idle_since()?, conversation)))
        .min_by_key(|(since, _)| *since);
    let Some((_, oldest)) = oldest else {
        let message = format!(
            "too many sessions: the limit is {MAX_PER_CALLER} per caller and {MAX_PER_LISTENER} per listener"
        );
        return Err(Refusal::new(RefusalCause::LimitExceeded, message, "close one"));
    };
    oldest.end("the caller has opened too many other sessions");
    Ok(())
}
