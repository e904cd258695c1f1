//! What a webhook is sent: the body, its id, and the keys that sign both.

use api::document::WebhookBody;
use model::{
    State,
    name::{ConsumerName, CredentialName},
    resource::{
        consumer::{Channel, Consumer},
        credential::{Version, VersionState},
    },
    sealed::{Ciphertext, associated},
};
use provider_sdk::Material;
use workers::channel::webhook::{Message, SigningKey, message_id};

use super::super::signals::SignalContent;
use crate::keys::{KeyError, Keyring};

/// Differs for each cluster, restore and consumer: a receiver may hear from several, and drops ids that it knows.
pub(super) fn origin(state: &State, consumer: &ConsumerName) -> Vec<u8> {
    let cluster = state.audit().get(1).map(|record| record.hash).unwrap_or_default();
    let restored = state.restoration().get(&0).map_or(0, |row| row.at.0);
    [&cluster[..], &restored.to_be_bytes(), consumer.as_str().as_bytes()].concat()
}

/// An event keeps its id on every node. Each snapshot has its own, because one revision can have several.
pub(super) fn message(
    news: &SignalContent<'_>,
    origin: &[u8],
    checkpoint: String,
) -> serde_json::Result<Message> {
    let (posted, at_ms) = match news {
        SignalContent::Event(event) => (WebhookBody::event(event), event.at_ms),
        SignalContent::Snapshot(snapshot, at) => (WebhookBody::snapshot(snapshot, at.0), at.0),
        SignalContent::Verification(..) => {
            return Err(serde::ser::Error::custom("a webhook is not verified"));
        }
    };
    let body = serde_json::to_string(&posted)?;
    // An event's deadline follows the consumer's declaration, so its body may change.
    let content = if matches!(news, SignalContent::Event(_)) { "" } else { body.as_str() };
    let id = message_id(&posted.id(), &[origin, &at_ms.to_be_bytes(), content.as_bytes()]);
    Ok(Message { id, body, checkpoint: Some(checkpoint) })
}

pub(super) fn can_sign(state: &State, channel: &Channel) -> bool {
    match channel.signing_credential() {
        Some(credential) => signing_versions(state, credential).next().is_some(),
        None => !state.signing_keys().is_empty(),
    }
}

/// One consumer's keys, opened once for a series of messages.
#[derive(Default)]
pub(super) struct OpenedKeys {
    sealed: Vec<Ciphertext>,
    keys: Vec<SigningKey>,
}

impl OpenedKeys {
    /// The keys that sign in `state`. They are opened again when other values sign, or when one of them did not open.
    pub(super) fn current(
        &mut self,
        state: &State,
        keyring: &Keyring,
        row: &Consumer,
    ) -> Result<&[SigningKey], String> {
        let sealed = sealed_keys(state, &row.channel);
        let is_whole = !sealed.is_empty() && self.keys.len() == sealed.len();
        if !is_whole || !self.sealed.iter().eq(sealed.iter().copied()) {
            self.keys = signing_keys(state, keyring, row)?;
            self.sealed = sealed.into_iter().cloned().collect();
        }
        Ok(&self.keys)
    }
}

fn sealed_keys<'a>(state: &'a State, channel: &'a Channel) -> Vec<&'a Ciphertext> {
    if let Some(credential) = channel.signing_credential() {
        return signing_versions(state, credential).filter_map(|version| version.sealed.as_ref()).collect();
    }
    let published = state.published_signing_keys().filter_map(|number| state.signing_keys().get(&number));
    published.map(|key| &key.sealed).collect()
}

fn signing_keys(state: &State, keys: &Keyring, row: &Consumer) -> Result<Vec<SigningKey>, String> {
    if let Some(credential) = row.channel.signing_credential() {
        return secrets(state, keys, credential);
    }
    let own = keys.webhook_keys(state, &row.name).map_err(|error| error.to_string())?;
    if own.is_empty() {
        return Err(KeyError::NoSigningKey.to_string());
    }
    Ok(own.into_iter().map(|key| SigningKey::Ed25519(Box::new(key))).collect())
}

/// The versions whose values sign, the newest first: during a rotation there are two.
fn signing_versions<'a>(
    state: &'a State,
    credential: &'a CredentialName,
) -> impl Iterator<Item = &'a Version> {
    let signs = |version: &&Version| {
        matches!(version.state, VersionState::Active | VersionState::Tainted)
            && !state.is_held(credential, version.number)
    };
    state.versions_of(credential).rev().filter(signs)
}

fn secrets(state: &State, keys: &Keyring, credential: &CredentialName) -> Result<Vec<SigningKey>, String> {
    let open = |version: &Version| {
        let of_version =
            |why: String| format!("version {} of credential `{credential}`: {why}", version.number);
        let sealed = version.sealed.as_ref().ok_or_else(|| of_version("its value is erased".to_owned()))?;
        let place = associated::version(credential, version.number);
        let opened = keys.open(state, sealed, &place).map_err(|error| of_version(error.to_string()))?;
        SigningKey::of(&Material::from_text(opened)).map_err(|error| of_version(error.to_string()))
    };
    let opened: Vec<Result<SigningKey, String>> = signing_versions(state, credential).map(open).collect();
    let mut problem = format!("credential `{credential}`, which signs, has no value now");
    let mut good = Vec::new();
    for key in opened {
        match key {
            Ok(key) => good.push(key),
            Err(why) => problem = why,
        }
    }
    if good.is_empty() { Err(problem) } else { Ok(good) }
}
