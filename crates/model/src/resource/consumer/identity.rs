//! Lets a workload act as a consumer by proving the consumer's identity, so that it needs no static token.

use super::Consumer;
use crate::{
    State,
    access::token::Token,
    apply::refuse,
    hooks::{self, CoreEvent},
    name::{ConsumerName, IdentityName},
    refusal::{Code, Refusal},
};

impl State {
    /// The consumers that name this identity.
    pub fn consumers_of_identity<'a>(
        &'a self,
        identity: &'a IdentityName,
    ) -> impl Iterator<Item = &'a Consumer> {
        self.consumers()
            .values()
            .filter(move |consumer| consumer.settings.identity.as_ref() == Some(identity))
    }

    /// Checks that a workload of `identity` may act as `consumer`. An overdue review does not matter, because it does
    /// not stop rotations either, and the application would be left with a retired password.
    pub fn check_consumer_identity(
        &self,
        consumer: &ConsumerName,
        identity: &IdentityName,
    ) -> Result<(), Refusal> {
        if self.require_consumer(consumer)?.settings.identity.as_ref() != Some(identity) {
            let message = format!(
                "identity `{identity}` may not act as consumer `{consumer}`: an admin has to add `identity: {identity}` \
                 to the consumer's `spec`"
            );
            return refuse(Code::IdentityBinding, message);
        }
        self.require_identity(identity)?;
        if self.is_locked(identity) {
            let message = format!("identity `{identity}` is locked; see `revolve identity get {identity}`");
            return refuse(Code::IdentityBinding, message);
        }
        Ok(())
    }

    /// Revokes exchanged consumer tokens, so that they stay invalid if the change that withdrew them is undone.
    pub(crate) fn revoke_exchanged_consumer_tokens(&mut self, is_affected: impl Fn(&Token) -> bool) {
        hooks::announce(
            self,
            CoreEvent::TokensInvalidated(&|token| token.is_exchanged_for_consumer() && is_affected(token)),
        );
    }

    /// Detaches a removed identity from its consumers, so that a later identity of that name does not inherit them.
    pub(crate) fn detach_consumers_of(&mut self, identity: &IdentityName) {
        let names: Vec<_> =
            self.consumers_of_identity(identity).map(|consumer| consumer.name.clone()).collect();
        for name in names {
            self.resource.consumers.update(&name, |consumer| consumer.settings.identity = None);
        }
        self.revoke_exchanged_consumer_tokens(|token| token.identity.as_ref() == Some(identity));
    }
}

impl Token {
    /// Whether a workload obtained this consumer token by proving the consumer's identity.
    #[must_use]
    pub const fn is_exchanged_for_consumer(&self) -> bool {
        self.consumer.is_some() && self.identity.is_some()
    }

    /// The identity whose leases and tasks the holder may use. A consumer token has none, however it was obtained.
    #[must_use]
    pub fn acting_identity(&self) -> Option<&IdentityName> {
        if self.consumer.is_some() { None } else { self.identity.as_ref() }
    }
}
