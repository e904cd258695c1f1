//! The conversations of the callers that come by HTTP.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use super::{Server, conversation::Conversation};
use crate::{Cause, Refusal, session::Session};

const MAX_OF_A_CALLER: usize = 16;
const MAX_OF_A_LISTENER: usize = 4096;
/// Many clients never say that they have left.
const IDLE: Duration = Duration::from_secs(300);

/// The id of the caller's session at the gate, then that of MCP; so an id is worth nothing to anybody else. The conversation
/// without a session of MCP has the empty id.
type Key = (u64, String);

pub struct Registry {
    pub server: Arc<Server>,
    conversations: Mutex<BTreeMap<Key, Arc<Conversation>>>,
}

impl Registry {
    pub fn new(server: Arc<Server>) -> Self {
        Self { server, conversations: Mutex::default() }
    }

    pub fn find(&self, session: &Session, id: &str) -> Option<Arc<Conversation>> {
        let found = self.conversations().get(&(session.id(), id.to_owned())).cloned();
        found.filter(|conversation| !conversation.router.has_ended())
    }

    pub fn find_or_start(self: &Arc<Self>, session: Session, id: &str) -> Result<Arc<Conversation>, Refusal> {
        let key = (session.id(), id.to_owned());
        let mut conversations = self.conversations();
        if let Some(found) = conversations.get(&key).filter(|found| !found.router.has_ended()) {
            return Ok(Arc::clone(found));
        }
        make_room(&conversations, key.0)?;
        let conversation = Conversation::start(&self.server, session);
        conversations.insert(key.clone(), Arc::clone(&conversation));
        self.server.tasks.spawn(Arc::clone(self).keep(key, Arc::clone(&conversation)));
        Ok(conversation)
    }

    async fn keep(self: Arc<Self>, key: Key, conversation: Arc<Conversation>) {
        tokio::select! {
            _ = conversation.router.ended() => {}
            () = conversation.idle_for(IDLE) => conversation.end("the session was not used"),
        }
        let mut conversations = self.conversations();
        if conversations.get(&key).is_some_and(|known| Arc::ptr_eq(known, &conversation)) {
            conversations.remove(&key);
        }
    }

    fn conversations(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<Conversation>>> {
        self.conversations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A caller with too many gives up the one that has been idle longest.
fn make_room(conversations: &BTreeMap<Key, Arc<Conversation>>, caller: u64) -> Result<(), Refusal> {
    let own = conversations.range((caller, String::new())..).take_while(|(key, _)| key.0 == caller);
    let own: Vec<_> = own.map(|(_, own)| own).filter(|own| !own.router.has_ended()).collect();
    if own.len() < MAX_OF_A_CALLER && conversations.len() < MAX_OF_A_LISTENER {
        return Ok(());
    }
    let oldest =
        own.into_iter().filter_map(|own| Some((own.idle_since()?, own))).min_by_key(|(since, _)| *since);
    let Some((_, oldest)) = oldest else {
        let message =
            format!("a caller has up to {MAX_OF_A_CALLER} sessions, and a listener {MAX_OF_A_LISTENER}");
        return Err(Refusal::new(Cause::Limit, message, "close one"));
    };
    oldest.end("the caller has opened too many other sessions");
    Ok(())
}
