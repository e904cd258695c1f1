//! Finds the consumers of many credentials with one pass over the subscriptions.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    State, caps,
    name::{ConsumerName, CredentialName, TargetName},
    resource::{consumer::Consumer, credential::Credential},
};

/// The consumers by what they subscribe to. Each list is sorted by name.
#[derive(Debug, Default)]
pub struct SubscriberIndex<'a> {
    of_all: Vec<&'a ConsumerName>,
    by_credential: BTreeMap<&'a CredentialName, Vec<&'a ConsumerName>>,
    by_target: BTreeMap<&'a TargetName, Vec<&'a Consumer>>,
}

impl<'a> SubscriberIndex<'a> {
    #[must_use]
    pub fn new(state: &'a State) -> Self {
        let mut index = Self::default();
        for consumer in state.consumers().values() {
            index.of_all.extend(consumer.subscription.all.then_some(&consumer.name));
            for credential in &consumer.subscription.credentials {
                index.by_credential.entry(credential).or_default().push(&consumer.name);
            }
            for target in &consumer.subscription.targets {
                index.by_target.entry(target).or_default().push(consumer);
            }
        }
        index
    }

    /// Returns enough consumers to fill a list of dependents, and to show whether there are more.
    pub(super) fn first_consumers_of(&self, credential: &Credential) -> BTreeSet<&'a ConsumerName> {
        let limit = caps::MAX_LEAK_DEPENDENTS + 1;
        let at_target = self.by_target.get(&credential.target).into_iter().flatten().copied();
        let at_target =
            at_target.filter(|it| it.subscription.covers_by_target(&credential.name, &credential.target));
        let lists = [Some(&self.of_all), self.by_credential.get(&credential.name)].into_iter().flatten();
        let others = lists.flat_map(|list| list.iter().copied().take(limit));
        others.chain(at_target.map(|consumer| &consumer.name).take(limit)).collect()
    }
}
