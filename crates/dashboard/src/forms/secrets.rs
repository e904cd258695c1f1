//! Keeps the secrets of a form on the node between its steps, so that they never return to the browser.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::http::StatusCode;
use model::name::TokenName;
use secrecy::SecretString;

use super::error::FormError;
use crate::{
    adopt::PendingAdoption,
    request::{FormData, PageRequest},
    sign_in_links::OneTimeStore,
};

/// The prefix of the names of inputs that hold secrets.
pub(crate) const SECRET_PREFIX: &str = "secret.";
const HOLD_TTL: Duration = Duration::from_mins(15);
const MAX_HELD_FORMS: usize = 500;

/// The secrets of the forms that are being filled in on this node.
#[derive(Default)]
pub(crate) struct HeldSecrets(OneTimeStore<(FormOwner, Secrets)>);

/// Held secrets are released only to the same token, and only for the form into which they were typed.
#[derive(PartialEq, Eq)]
struct FormOwner {
    token: TokenName,
    path: String,
}

impl FormOwner {
    fn of(request: &PageRequest) -> Self {
        Self { token: request.caller.token.clone(), path: request.path().to_owned() }
    }
}

/// The secrets of one form.
#[derive(Clone, Default)]
pub(crate) struct Secrets {
    by_field: BTreeMap<String, SecretString>,
    /// An inspected login, which includes a generated password.
    pub(crate) adoption: Option<PendingAdoption>,
}

impl Secrets {
    /// Returns the secrets that earlier steps held, updated with those that were just typed. The error is set if the
    /// earlier ones are gone, because continuing without them would apply something else than the user asked for.
    pub(crate) fn collect(request: &PageRequest, form: &FormData) -> (Self, Option<FormError>) {
        let code = form.get("held");
        let held = request.context().held_secrets.0.take(code);
        let held = held.filter(|(owner, _)| *owner == FormOwner::of(request)).map(|(_, secrets)| secrets);
        let error = (held.is_none() && !code.is_empty()).then(|| {
            FormError::new(
                StatusCode::GONE,
                "this node no longer holds the secrets that you typed: enter them again",
            )
        });
        let mut secrets = held.unwrap_or_default();
        for (name, text) in form.fields().filter(|(_, text)| !text.is_empty()) {
            if let Some(name) = name.strip_prefix(SECRET_PREFIX) {
                secrets.set(name, text.replace("\r\n", "\n").into());
            }
        }
        (secrets, error)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&SecretString> {
        self.by_field.get(name)
    }

    pub(crate) fn set(&mut self, name: &str, secret: SecretString) {
        self.by_field.insert(name.to_owned(), secret);
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.by_field.remove(name);
    }

    /// Holds the secrets for the next step, and returns the code with which that step collects them.
    pub(crate) fn hold(&self, request: &PageRequest) -> String {
        if self.by_field.is_empty() {
            return String::new();
        }
        let context = Arc::downgrade(request.context());
        let code = request.context().held_secrets.0.put(
            (FormOwner::of(request), self.clone()),
            HOLD_TTL,
            MAX_HELD_FORMS,
        );
        // An abandoned form must not leave its secrets in memory.
        tokio::spawn(async move {
            tokio::time::sleep(HOLD_TTL).await;
            if let Some(context) = context.upgrade() {
                context.held_secrets.0.drop_expired();
            }
        });
        // If the store is full, the next step finds nothing under this code and asks for the secrets again.
        code.unwrap_or_else(|| "-".to_owned())
    }
}
