//! Tracks which consumers read each credential, and restricts a login to one consumer and one environment.
//!
//! The restrictions refuse only consumers that declare `environment` or `listenOnly`. For other consumers, sharing
//! raises a finding.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Consumer, PutConsumer, Subscriber};
use crate::{
    State,
    access::token::{Token, TokenTerms},
    apply::{check, refuse},
    caps,
    finding::Kind,
    level::Level,
    name::{ConsumerName, CredentialName},
    note::note,
    refusal::{Code, Refusal},
    resource::credential::Credential,
    table::Row,
    time::Time,
};

/// The consumers that have read a credential. Each has a list of (address, time of the last read), oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialReaders {
    pub consumers: BTreeMap<ConsumerName, Vec<(String, Time)>>,
}

impl Row for CredentialReaders {
    type Key = CredentialName;
    const TAG: u8 = 150;
}

impl Consumer {
    /// Whether its subscription lists the credential by name.
    #[must_use]
    pub fn lists_credential(&self, credential: &CredentialName) -> bool {
        Subscriber::from(self).named.contains(credential)
    }

    pub(crate) fn may_read(&self, credential: &Credential) -> bool {
        !self.settings.listen_only
            && self.subscription.covers_credential(&credential.name, &credential.target)
    }
}

impl State {
    /// Whether a consumer's declaration lets it read a credential.
    #[must_use]
    pub fn is_readable_by(&self, credential: &Credential, consumer: &Consumer) -> bool {
        let environment = &consumer.settings.environment;
        consumer.may_read(credential)
            && credential.settings.access_for.is_none()
            && (!self.has_key_ring(credential) || consumer.holds_key_ring(credential))
            && self.check_environment(&consumer.name, environment, credential, Code::PermissionDenied).is_ok()
    }

    /// Returns the consumers that have read a credential and are still allowed to.
    #[must_use]
    pub fn readers_of(&self, credential: &Credential) -> BTreeSet<&ConsumerName> {
        let first_reader = self
            .identity_activities()
            .get(&credential.identity)
            .and_then(|activity| activity.readers.get(&credential.name));
        let all =
            self.readers().get(&credential.name).into_iter().flat_map(|readers| readers.consumers.keys());
        let is_still_allowed = |name: &&ConsumerName| {
            self.consumers().get(name).is_some_and(|consumer| consumer.may_read(credential))
        };
        all.chain(first_reader).filter(is_still_allowed).collect()
    }

    /// The required consumers that have never read the credential from Revolve, and so are taken to represent the readers
    /// of its stores.
    pub fn representatives_of_store_readers<'a>(
        &'a self,
        credential: &'a Credential,
    ) -> impl Iterator<Item = &'a Consumer> {
        let readers = self.readers_of(credential);
        self.consumers().values().filter(move |it| {
            it.required
                && it.subscription.covers_credential(&credential.name, &credential.target)
                && !readers.contains(&it.name)
        })
    }

    /// The credentials that some consumer has read.
    pub(crate) fn credentials_with_readers(&self) -> impl Iterator<Item = &Credential> {
        let with_first_reader =
            self.identity_activities().marked().flat_map(|(_, activity)| activity.readers.keys());
        let names: BTreeSet<&CredentialName> = self.readers().keys().chain(with_first_reader).collect();
        names.into_iter().filter_map(|name| self.credentials().get(name))
    }

    /// Returns the credentials that a consumer lists by name and that have events it has not enforced. A waived event
    /// counts as not enforced.
    #[must_use]
    pub fn unenforced_credentials<'a>(&'a self, consumer: &'a Consumer) -> BTreeSet<&'a CredentialName> {
        let waived = consumer.waived.iter().filter(|revision| !consumer.enforced.contains(**revision));
        let events = self
            .outstanding_events(consumer)
            .chain(waived.filter_map(|revision| self.events().get(revision)));
        let credentials = events.filter_map(|event| match &event.about {
            super::EventSubject::Version { credential, .. } => Some(credential),
            super::EventSubject::Grant(_) => None,
        });
        credentials.filter(|name| consumer.lists_credential(name)).collect()
    }

    /// Returns the warning that `apply` prints for a consumer that lists a credential which another consumer reads.
    #[must_use]
    pub fn sharing_warning(&self, put: &PutConsumer) -> Option<String> {
        let named = put.subscription.credentials.iter().filter_map(|name| self.credentials().get(name));
        named
            .filter(|credential| !put.settings.listen_only && !self.may_be_shared_by_name(credential))
            .find_map(|credential| {
                let other = self.readers_of(credential).into_iter().find(|name| **name != put.name)?;
                Some(sharing_message(credential, other, &put.name))
            })
    }

    /// Refuses a declaration that adds a credential of another environment or of another consumer.
    pub(super) fn check_isolation(&self, put: &PutConsumer) -> Result<(), Refusal> {
        check::optional_text("environment", &put.settings.environment)?;
        let old = self.consumers().get(&put.name);
        // The credentials that it already lists are checked again only if one of these settings changes.
        let old = old.filter(|old| {
            old.settings.environment == put.settings.environment
                && old.settings.listen_only == put.settings.listen_only
        });
        for name in put
            .subscription
            .credentials
            .iter()
            .filter(|name| !old.is_some_and(|old| old.lists_credential(name)))
        {
            let credential = self.require_credential(name)?;
            self.check_environment(&put.name, &put.settings.environment, credential, Code::InvalidRequest)?;
            if put.settings.listen_only || self.may_be_shared_by_name(credential) {
                continue;
            }
            let is_isolated = |other: &&Consumer| {
                !put.settings.environment.is_empty() || !other.settings.environment.is_empty()
            };
            if let Some(other) = self.other_consumers_of(&put.name, credential).find(is_isolated) {
                return refuse(
                    Code::SharedExceptionRequired,
                    sharing_message(credential, &other.name, &put.name),
                );
            }
        }
        Ok(())
    }

    /// Refuses a read across environments, or one by which a broad subscription would start sharing a login.
    pub(crate) fn check_read(&self, name: &CredentialName, reader: &ConsumerName) -> Result<(), Refusal> {
        let (Some(credential), Some(consumer)) = (self.credentials().get(name), self.consumers().get(reader))
        else {
            return Ok(());
        };
        if consumer.settings.listen_only {
            let message = format!("consumer `{reader}` is `listenOnly`, and is given no secret");
            return refuse(Code::PermissionDenied, message);
        }
        self.check_environment(reader, &consumer.settings.environment, credential, Code::PermissionDenied)?;
        let is_allowed = consumer.settings.environment.is_empty()
            || consumer.lists_credential(name)
            || self.has_sharing_exception(credential)
            || self.readers_of(credential).contains(reader);
        if !is_allowed && let Some(other) = self.other_consumers_of(reader, credential).next() {
            return refuse(Code::SharedExceptionRequired, sharing_message(credential, &other.name, reader));
        }
        Ok(())
    }

    /// Records a read. Raises a finding if the consumer reads from more addresses than it has instances.
    pub(crate) fn record_read_address(
        &mut self,
        name: &CredentialName,
        reader: &ConsumerName,
        address: &str,
        token: Option<&Token>,
    ) {
        // Readers' addresses are recorded from level 3 on.
        if self.level() < Level::THIRD {
            return;
        }
        let Some(consumer) = self.consumers().get(reader) else { return };
        let (owner, instances) = (consumer.owner.clone(), self.instance_count(consumer).max(1));
        let mut readers = self.readers().get(name).cloned().unwrap_or_default();
        readers.consumers.retain(|consumer, _| self.consumers().contains(consumer));
        // A required consumer that is not known as a reader is taken to represent the readers of a store.
        let is_needed = consumer.required && self.level() >= Level::SIXTH;
        if readers.consumers.len() >= caps::MAX_LIST_ENTRIES
            && !readers.consumers.contains_key(reader)
            && !is_needed
        {
            return;
        }
        let addresses = readers.consumers.entry(reader.clone()).or_default();
        // Every new pod signs in from a new address, so its predecessors' addresses do not indicate sharing. Reuse of a
        // proof raises a separate finding.
        if self.has_signed_in_from(token, address) {
            addresses.clear();
        }
        let in_use =
            if address.is_empty() { Vec::new() } else { record_address(addresses, address, self.now()) };
        self.resource.readers.put(name.clone(), readers);
        if in_use.len() > usize::try_from(instances).unwrap_or(usize::MAX) {
            let text = note!(TooManyReaders, reader, instances, name, in_use.len(), in_use.join(", "));
            let text = text.bounded_for(self.level());
            self.record_finding(Kind::CredentialReused, format!("consumer/{reader}"), text, vec![owner]);
        }
    }

    /// Whether the token was exchanged for a proof at this address. That counts from level 5 on.
    fn has_signed_in_from(&self, token: Option<&Token>, address: &str) -> bool {
        if self.level() < Level::FIFTH {
            return false;
        }
        token.is_some_and(
            |token| matches!(&token.terms, TokenTerms::Exchanged { from, .. } if from == address),
        )
    }

    /// Removes a consumer's reads, so that a later consumer with the same name does not inherit them.
    pub(super) fn remove_reader(&mut self, reader: &ConsumerName) {
        let credentials = self.readers().iter().filter(|(_, readers)| readers.consumers.contains_key(reader));
        let credentials: Vec<CredentialName> = credentials.map(|(name, _)| name.clone()).collect();
        for name in credentials {
            self.resource.readers.update(&name, |readers| readers.consumers.remove(reader));
        }
    }

    fn check_environment(
        &self,
        consumer: &ConsumerName,
        environment: &str,
        credential: &Credential,
        code: Code,
    ) -> Result<(), Refusal> {
        let credential_environment = &self.require_identity(&credential.identity)?.environment;
        if environment.is_empty() || environment.to_lowercase() == credential_environment.to_lowercase() {
            return Ok(());
        }
        let message = format!(
            "consumer `{consumer}` runs in `{environment}`, and credential `{}` belongs to `{credential_environment}`: register a consumer for each \
             environment",
            credential.name
        );
        refuse(code, message)
    }

    /// Whether several consumers may list the credential by name. A key ring is meant for several consumers, but this does
    /// not extend to those that only subscribe to its target, its labels or `all`.
    fn may_be_shared_by_name(&self, credential: &Credential) -> bool {
        self.has_sharing_exception(credential) || self.has_key_ring(credential)
    }

    fn has_sharing_exception(&self, credential: &Credential) -> bool {
        credential.shared.as_ref().is_some_and(|exception| exception.ends > self.now())
    }

    /// Returns the other consumers that have read a credential or list it by name, except listen-only ones.
    fn other_consumers_of<'a>(
        &'a self,
        consumer: &'a ConsumerName,
        credential: &'a Credential,
    ) -> impl Iterator<Item = &'a Consumer> {
        let readers = self.readers_of(credential);
        let others = self
            .consumers()
            .values()
            .filter(move |other| other.name != *consumer && !other.settings.listen_only);
        others.filter(move |other| other.lists_credential(&credential.name) || readers.contains(&other.name))
    }
}

fn sharing_message(credential: &Credential, first: &ConsumerName, second: &ConsumerName) -> String {
    format!(
        "consumers `{first}` and `{second}` would share credential `{}`: give each its own (`revolve credential split`), mark one \
         that needs no secret `listenOnly`, or declare `shared` on the credential",
        credential.name
    )
}

/// Records a read and returns the addresses in concurrent use: those that read recently, and those that read since
/// this address last did.
fn record_address(addresses: &mut Vec<(String, Time)>, address: &str, now: Time) -> Vec<String> {
    addresses.retain(|(_, at)| now.since(*at) <= caps::BASELINE_RETENTION);
    let last = addresses.iter().position(|(stored, _)| stored == address);
    if let Some(last) = last {
        addresses.remove(last);
    }
    addresses.push((address.to_owned(), now));
    let recent = addresses.iter().position(|(_, at)| now.since(*at) <= caps::CONCURRENT_READ_WINDOW);
    let first = recent.into_iter().chain(last).min().unwrap_or_default();
    let in_use = addresses.iter().skip(first).map(|(stored, _)| stored.clone()).collect();
    addresses.drain(..addresses.len().saturating_sub(caps::MAX_READER_ADDRESSES));
    in_use
}
