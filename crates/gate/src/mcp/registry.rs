//! Tracks the conversations of HTTP callers.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use super::{
    Server,
    conversation::{Conversation, lock},
};
use crate::{Caller, Cause, Refusal, session::Session};

const MAX_OF_A_CALLER: usize = 16;
const MAX_OF_A_LISTENER: usize = 4096;
/// Idle conversations are closed, because many clients never close their sessions.
const IDLE: Duration = Duration::from_secs(300);

pub struct Registry {
    pub server: Arc<Server>,
    entries: Mutex<Vec<Entry>>,
}

/// The sender of an HTTP request.
pub struct Sender {
    pub session: Session,
    /// Whether the request names its task. If not, the task's name is derived from the token and changes with it.
    pub names_task: bool,
}

struct Entry {
    /// The MCP session id. Empty in the protocol versions without sessions.
    id: String,
    names_task: bool,
    conversation: Arc<Conversation>,
}

impl Registry {
    pub fn new(server: Arc<Server>) -> Self {
        Self { server, entries: Mutex::default() }
    }

    pub fn find(&self, sender: &Sender, id: &str) -> Option<Arc<Conversation>> {
        find(&lock(&self.entries), sender, id)
    }

    pub fn find_or_start(self: &Arc<Self>, sender: &Sender, id: &str) -> Result<Arc<Conversation>, Refusal> {
        let mut entries = lock(&self.entries);
        if let Some(found) = find(&entries, sender, id) {
            return Ok(found);
        }
        make_room(&entries, &sender.session)?;
        let conversation = Conversation::start(&self.server, sender.session.clone());
        let names_task = sender.names_task;
        entries.push(Entry { id: id.to_owned(), names_task, conversation: Arc::clone(&conversation) });
        self.server.tasks.spawn(Arc::clone(self).keep(Arc::clone(&conversation)));
        Ok(conversation)
    }

    async fn keep(self: Arc<Self>, conversation: Arc<Conversation>) {
        tokio::select! {
            _ = conversation.router.ended() => {}
            () = conversation.idle_for(IDLE) => conversation.end("the session was idle for too long"),
        }
        lock(&self.entries).retain(|entry| !Arc::ptr_eq(&entry.conversation, &conversation));
    }
}

impl Entry {
    /// A conversation is not bound to one token, but its callers must look identical to the policies. Two callers that
    /// name no task count as the same only if they know the same session id.
    fn belongs_to(&self, sender: &Sender) -> bool {
        let (owner, caller) = (self.conversation.session.caller(), sender.session.caller());
        let ignores_task = !self.id.is_empty() && !self.names_task && !sender.names_task;
        (ignores_task || owner.task == caller.task)
            && **owner
                == Caller { task: owner.task.clone(), lease: owner.lease.clone(), ..Caller::clone(caller) }
    }
}

fn find(entries: &[Entry], sender: &Sender, id: &str) -> Option<Arc<Conversation>> {
    let is_match =
        |entry: &&Entry| entry.id == id && entry.belongs_to(sender) && !entry.conversation.router.has_ended();
    entries.iter().find(is_match).map(|entry| Arc::clone(&entry.conversation))
}

/// At the limit, closes the caller's conversation that has been idle longest. Fails if none is idle.
fn make_room(entries: &[Entry], session: &Session) -> Result<(), Refusal> {
    let all = entries.iter().map(|entry| &entry.conversation);
    let own: Vec<_> = all.filter(|it| it.session.id() == session.id() && !it.router.has_ended()).collect();
    if own.len() < MAX_OF_A_CALLER && entries.len() < MAX_OF_A_LISTENER {
        return Ok(());
    }
    let oldest =
        own.into_iter().filter_map(|own| Some((own.idle_since()?, own))).min_by_key(|(since, _)| *since);
    let Some((_, oldest)) = oldest else {
        let message = format!(
            "too many sessions: the limit is {MAX_OF_A_CALLER} per caller and {MAX_OF_A_LISTENER} per listener"
        );
        return Err(Refusal::new(Cause::Limit, message, "close one"));
    };
    oldest.end("the caller has opened too many other sessions");
    Ok(())
}
