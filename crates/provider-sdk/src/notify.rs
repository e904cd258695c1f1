//! Sends notifications by mail, chat, pager or webhook. A message may arrive twice. Text from users is never interpreted as
//! markup.

mod message;
pub mod text;

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use tokio::time::timeout;

pub use self::message::{Message, Note, Sender};
use crate::{
    Fault, Material,
    params::{Description, Need, ParamError},
    registry,
    secret::hide,
};

/// The parameters of a notification, by name.
pub type Params = BTreeMap<String, String>;

/// One sort of notification, such as Slack.
#[async_trait]
pub trait NotifierKind: Send + Sync {
    fn description(&self) -> &'static Description;

    fn check(&self, params: &Params) -> Result<(), ParamError>;

    /// Checks the form of the secrets. Errors never quote the content.
    fn check_access(&self, _access: &Material) -> Result<(), String> {
        Ok(())
    }

    /// Whether the kind also reports resolved findings.
    fn tells_end(&self) -> bool {
        false
    }

    /// How many of the first notes go into one message, at least one. The others need another message.
    fn takes(&self, message: &Message) -> usize {
        message.notes.len()
    }

    /// Returns the server's response. The message may have arrived despite an error. [`Fault::rejected`] says that another
    /// message might be accepted.
    async fn send(&self, params: &Params, access: &Material, message: &Message) -> Result<String, Fault>;
}

/// Every kind of notification that this binary has.
#[must_use]
pub fn kinds() -> Vec<&'static dyn NotifierKind> {
    registry::kinds(|registry| registry.notifiers)
}

pub fn kind(name: &str) -> Result<&'static dyn NotifierKind, ParamError> {
    registry::find_by_name(&kinds(), name, NotifierKind::description)
}

/// Checks the secrets of a declaration: all that the kind needs, and none that it does not know. Errors never quote the
/// content.
pub fn check_access(kind: &dyn NotifierKind, access: &Material) -> Result<(), String> {
    let description = kind.description();
    let names = access.iter().map(|(name, _)| name);
    description.check_access(names).map_err(|error| error.to_string())?;
    let is_missing = |name: &str| access.get(name).trim().is_empty();
    let missing = description.access.iter().find(|it| it.need == Need::Required && is_missing(it.name));
    match missing {
        Some(missing) => Err(format!("`{}` is missing: {}", missing.name, missing.help)),
        None => kind.check_access(access),
    }
}

/// Sends a message under a timeout and returns the server's response, with secrets redacted. The message may have arrived
/// despite an error.
pub async fn send(
    kind: &dyn NotifierKind,
    params: &Params,
    access: &Material,
    message: &Message,
    within: Duration,
) -> Result<String, Fault> {
    let sent = timeout(within, kind.send(params, access, message)).await;
    let sent = sent.unwrap_or_else(|_| Err(Fault::lost(format!("no answer within {within:?}"))));
    match sent {
        Ok(answer) => Ok(hide(&answer, [access])),
        Err(fault) => Err(Fault { message: hide(&fault.message, [access]), ..fault }),
    }
}

#[cfg(test)]
mod tests;
