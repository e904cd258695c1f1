//! Passes values to the program of `revolve exec`: starts, restarts or signals it, and runs its check.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use nix::sys::signal::Signal;
use secrecy::{ExposeSecret as _, SecretString};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::files::FieldFiles;
use crate::AgentError;
use crate::child::ChildAction;
use crate::child::ChildRequest;
use crate::config::DEFAULT_CHECK_TIMEOUT;
use crate::error::SinkError;
use crate::hook;
use crate::mapping::EnvMapping;
use crate::mapping::MappingError;
use crate::ports::ListeningWait;
use crate::value::CredentialValue;
use crate::value::FieldError;
use crate::value::SIGNING_KEY;
use crate::value::env_variable_name;
use crate::value_sink::AckBasis;
use crate::value_sink::InstalledValue;
use crate::value_sink::ValueSink;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRotation {
    Restart,
    Signal(Signal),
    Nothing,
}

/// How the program receives its values.
pub struct ValueDelivery {
    pub credentials: Vec<String>,
    pub on_rotation: OnRotation,
    pub files: Option<FieldFiles>,
    pub mappings: Vec<EnvMapping>,
    pub check: Vec<String>,
    pub grace: Duration,
    /// Whether a restart lasts until the program listens where it did before.
    pub awaits_ports: bool,
}

pub struct ProgramSink {
    delivery: ValueDelivery,
    requests: mpsc::Sender<ChildRequest>,
    values: BTreeMap<String, CredentialValue>,
    is_running: bool,
    /// Whether the program was stopped for a revocation, and has not been started since.
    is_suspended: bool,
    /// The values that the program has received, or is being started with.
    delivered: BTreeMap<String, CredentialValue>,
    /// The supervisor's answer to the last request. It is kept here, because an urgent event cancels the wait for it.
    completion: Option<oneshot::Receiver<()>>,
    /// The versions with which the program has started or reloaded, and has passed its check.
    in_use: BTreeMap<String, u32>,
    /// The key rings whose signing key the program has received.
    signing_rings: BTreeSet<String>,
    /// When the grace period ends.
    ready_at: Option<Instant>,
    first_started_at: Option<Instant>,
    listening: ListeningWait,
}

impl ProgramSink {
    pub fn new(delivery: ValueDelivery, requests: mpsc::Sender<ChildRequest>) -> Self {
        Self {
            delivery,
            requests,
            values: BTreeMap::new(),
            is_running: false,
            is_suspended: false,
            delivered: BTreeMap::new(),
            completion: None,
            in_use: BTreeMap::new(),
            signing_rings: BTreeSet::new(),
            ready_at: None,
            first_started_at: None,
            listening: ListeningWait::default(),
        }
    }

    pub async fn deliver_value(&mut self, value: &CredentialValue) -> Result<(), SinkError> {
        self.in_use.remove(&value.credential);
        self.values.insert(value.credential.clone(), value.clone());
        self.write_files()?;
        if value.ring().is_some() && value.field(SIGNING_KEY).is_ok() {
            self.signing_rings.insert(value.credential.clone());
        }
        let reloads = self.is_running && self.delivery.on_rotation != OnRotation::Restart;
        // Wait for all credentials. A running program gets a changed key ring anyway, because it still verifies with it.
        if !(self.has_every_credential() || reloads && value.ring().is_some()) {
            return Ok(());
        }
        if !reloads && self.needs_missing_key() {
            tracing::warn!("the key ring has no current key; the program is stopped until it has one");
            return self.suspend().await;
        }
        if !self.runs_with_current_values() {
            self.restart_or_signal().await?;
        }
        if self.completion.is_some() {
            self.wait_for_completion().await?;
            self.ready_at = Some(Instant::now() + self.delivery.grace);
        }
        if self.listening.until_back().await? {
            // A server may bind its port before it has loaded the application.
            self.ready_at = Some(Instant::now() + self.delivery.grace);
        }
        if self.runs_check(&value.credential) {
            let hook_env = hook::hook_env(&value.credential, &value.version.to_string());
            let checked = hook::run_check(&self.delivery.check, &hook_env, DEFAULT_CHECK_TIMEOUT).await;
            // The program's output may quote any of its credentials.
            checked.map_err(|error| self.values.values().fold(SinkError::Check(error), SinkError::redact))?;
        }
        self.in_use = self.values.values().map(|value| (value.credential.clone(), value.version)).collect();
        Ok(())
    }

    /// Sends `action` to the supervisor and waits for it to complete. If the program exits instead, so does this
    /// process.
    pub async fn request_action(&mut self, action: ChildAction) -> Result<(), SinkError> {
        self.send_action(action).await?;
        self.wait_for_completion().await
    }

    async fn send_action(&mut self, action: ChildAction) -> Result<(), SinkError> {
        let (done, completed) = oneshot::channel();
        self.requests.send((action, done)).await.map_err(|_| SinkError::ProgramExited)?;
        self.completion = Some(completed);
        Ok(())
    }

    async fn wait_for_completion(&mut self) -> Result<(), SinkError> {
        let Some(completed) = &mut self.completion else { return Ok(()) };
        let result = completed.await;
        self.completion = None;
        result.map_err(|_| {
            self.delivered.clear();
            SinkError::ProgramExited
        })
    }

    fn has_every_credential(&self) -> bool {
        self.values.len() == self.delivery.credentials.len()
    }

    /// A check cannot be expected to pass while a value or a current key is missing.
    fn runs_check(&self, credential: &str) -> bool {
        !self.delivery.check.is_empty()
            && self.has_every_credential()
            && !self.values.get(credential).is_some_and(CredentialValue::has_no_current_key)
    }

    /// Without `--env` or `--files`, a program is assumed to need every signing key that it has had.
    fn needs_missing_key(&self) -> bool {
        if self.delivery.mappings.is_empty() && self.delivery.files.is_none() {
            let mut rings = self.signing_rings.iter().filter_map(|name| self.values.get(name));
            return rings.any(CredentialValue::has_no_current_key);
        }
        self.build_environment().is_err_and(|error| error.is_missing_key())
    }

    async fn suspend(&mut self) -> Result<(), SinkError> {
        self.delivered.clear();
        self.remember_ports();
        self.request_action(ChildAction::Stop).await?;
        (self.is_running, self.is_suspended, self.ready_at) = (false, true, None);
        Ok(())
    }

    fn remember_ports(&mut self) {
        if self.is_running && self.delivery.awaits_ports {
            self.listening.expect_current();
        }
    }

    /// Whether the program already runs with these values. A version may be delivered twice, or equal another one.
    fn runs_with_current_values(&self) -> bool {
        let is_delivered = |(name, value): (&String, &CredentialValue)| {
            self.delivered.get(name).is_some_and(|delivered| delivered.has_same_fields(value))
        };
        self.is_running && self.values.iter().all(is_delivered)
    }

    /// Starts the program with the values, or signals it.
    async fn restart_or_signal(&mut self) -> Result<(), SinkError> {
        let action = match (self.delivery.on_rotation, self.is_running) {
            (OnRotation::Restart, true) | (_, false) => Some(ChildAction::Start(self.build_environment()?)),
            (OnRotation::Signal(signal), true) => Some(ChildAction::Signal(signal)),
            (OnRotation::Nothing, true) => None,
        };
        if matches!(action, Some(ChildAction::Start(_))) {
            self.remember_ports();
        }
        if let Some(action) = action {
            self.send_action(action).await?;
        }
        self.ready_at = Some(Instant::now() + self.delivery.grace);
        if std::mem::take(&mut self.is_suspended) {
            // The stop was logged as a warning, so this is one too. Otherwise a log of warnings would end with the outage.
            tracing::warn!("the program was started again with a new value");
        }
        if std::mem::replace(&mut self.is_running, true) {
            let verb = match self.delivery.on_rotation {
                OnRotation::Restart => "restarting the program".to_owned(),
                OnRotation::Signal(signal) => format!("sending {signal} to the program"),
                OnRotation::Nothing => "leaving it to the program".to_owned(),
            };
            let changed = self.values.values().filter(|value| self.is_changed_by(value));
            let versions = Vec::from_iter(changed.map(|value| format!("{value:?}"))).join(" and ");
            tracing::info!("{verb} to switch to {versions}");
        }
        self.first_started_at.get_or_insert_with(Instant::now);
        self.delivered = self.values.clone();
        Ok(())
    }

    async fn withdraw_value(&mut self, credential: &str) -> Result<(), SinkError> {
        if !self.values.contains_key(credential) {
            return Ok(());
        }
        if let Some(files) = &self.delivery.files {
            files.remove(credential)?;
        }
        self.write_computed_files(Some(credential))?;
        self.delivered.remove(credential);
        self.in_use.remove(credential);
        match self.delivery.on_rotation {
            OnRotation::Restart => {
                tracing::warn!(
                    credential,
                    "the value was revoked or put on hold; stopping the program until one is available"
                );
                self.suspend().await?;
            }
            OnRotation::Signal(signal) => self.request_action(ChildAction::Signal(signal)).await?,
            OnRotation::Nothing => {}
        }
        self.values.remove(credential);
        Ok(())
    }

    fn write_files(&mut self) -> Result<(), SinkError> {
        if let Some(files) = &self.delivery.files {
            self.values.values().try_for_each(|value| files.write(value))?;
        }
        self.write_computed_files(None)
    }

    /// Writes the URLs and templates of `--env`, and removes those that need a missing or `revoked` credential.
    fn write_computed_files(&mut self, revoked: Option<&str>) -> Result<(), SinkError> {
        let lookup = |name: &str| {
            let (value, field) = self.resolve_field(name)?;
            if revoked == Some(value.credential.as_str()) {
                Err(FieldError::Revoked { credential: value.credential.clone() })
            } else {
                value.lookup(field)
            }
        };
        let computed = self.delivery.mappings.iter().filter(|mapping| self.plain_field(mapping).is_none());
        let texts: Vec<_> =
            computed.map(|mapping| (mapping.variable.clone(), mapping.resolve(lookup).ok())).collect();
        let Some(files) = &mut self.delivery.files else { return Ok(()) };
        for (variable, text) in texts {
            files.write_computed(&variable, text.as_ref().map(SecretString::expose_secret))?;
        }
        Ok(())
    }

    /// Returns the program's variables, which hold either the fields or the paths of their files.
    fn build_environment(&self) -> Result<Vec<(String, SecretString)>, MappingError> {
        let mut variables = Vec::new();
        for value in self.values.values() {
            for (field, text) in value.fields() {
                let name = env_variable_name(&value.credential, field);
                variables.push(match &self.delivery.files {
                    Some(files) => (name + "_FILE", files.field_path(&value.credential, field).into()),
                    None => (name, text.into()),
                });
            }
        }
        for mapping in &self.delivery.mappings {
            let text = mapping
                .resolve(|name| self.resolve_field(name).and_then(|(value, field)| value.lookup(field)))?;
            let file = self.delivery.files.as_ref().map(|files| match self.plain_field(mapping) {
                Some((value, field)) => files.field_path(&value.credential, field),
                None => files.computed_path(&mapping.variable),
            });
            variables.push((mapping.variable.clone(), file.map_or(text, Into::into)));
        }
        Ok(variables)
    }

    /// Returns the value and field that a mapping refers to, or `None` if the mapping is computed.
    fn plain_field<'a>(&'a self, mapping: &'a EnvMapping) -> Option<(&'a CredentialValue, &'a str)> {
        self.resolve_field(&mapping.source).ok().filter(|(value, field)| value.field(field).is_ok())
    }

    /// Resolves `password` or `orders-db.password` to a value and a field name.
    fn resolve_field<'a>(&'a self, field: &'a str) -> Result<(&'a CredentialValue, &'a str), FieldError> {
        let credentials = &self.delivery.credentials;
        let qualified = |value: &'a CredentialValue| {
            Some((value, field.strip_prefix(&value.credential)?.strip_prefix('.')?))
        };
        let only_value = if credentials.len() == 1 { self.values.values().next() } else { None };
        let unqualified = only_value.map(|value| (value, field));
        // Search in reverse, so that `db.eu` matches before `db`.
        self.values.values().rev().find_map(qualified).or(unqualified).ok_or_else(|| FieldError::Ambiguous {
            field: field.to_owned(),
            example_credential: credentials[0].clone(),
        })
    }
}

impl ValueSink for ProgramSink {
    fn credentials(&self) -> Vec<String> {
        self.delivery.credentials.clone()
    }

    fn installed(&self, credential: &str) -> Option<InstalledValue> {
        let version = self.values.get(credential)?.version;
        Some(InstalledValue { version, is_in_use: self.in_use.get(credential) == Some(&version) })
    }

    fn installed_ring(&self, credential: &str) -> Option<Vec<u32>> {
        self.values.get(credential)?.ring()
    }

    fn lacks_key(&self, credential: &str) -> bool {
        self.values.get(credential).is_some_and(CredentialValue::has_no_current_key)
            && self.needs_missing_key()
    }

    fn is_changed_by(&self, value: &CredentialValue) -> bool {
        self.delivered.get(&value.credential).is_none_or(|delivered| !delivered.has_same_fields(value))
    }

    fn is_missing(&self, credential: &str) -> bool {
        !self.values.contains_key(credential)
    }

    fn is_serving(&self) -> bool {
        self.is_running
    }

    async fn stage(&mut self, values: &[&CredentialValue]) -> Result<(), AgentError> {
        self.values.extend(values.iter().map(|value| (value.credential.clone(), (*value).clone())));
        if self.has_every_credential() && !self.is_running && !self.needs_missing_key() {
            self.build_environment().map_err(AgentError::Mapping)?;
            self.write_files()?;
        }
        Ok(())
    }

    async fn install(&mut self, value: &CredentialValue) -> Result<(), SinkError> {
        self.deliver_value(value).await
    }

    async fn withdraw(&mut self, credential: &str) -> Result<(), SinkError> {
        self.withdraw_value(credential).await
    }

    fn restore_files(&mut self, credential: &str) {
        let (Some(files), Some(value)) = (&self.delivery.files, self.values.get(credential)) else { return };
        let written = files.write(value).map_err(SinkError::from);
        if let Err(error) = written.and_then(|()| self.write_computed_files(None)) {
            tracing::warn!(credential, %error, "failed to restore the files");
        }
    }

    fn is_disruptive(&self, _: &str) -> bool {
        self.is_running && self.delivery.on_rotation == OnRotation::Restart
    }

    fn remaining_grace(&self, credential: &str) -> Duration {
        if self.runs_check(credential) {
            return Duration::ZERO;
        }
        self.ready_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }

    async fn passes_checks(&self) -> bool {
        let mut values = self.values.values();
        let Some(value) =
            values.find(|it| self.is_disruptive(&it.credential) && self.runs_check(&it.credential))
        else {
            return true;
        };
        let hook_env = hook::hook_env(&value.credential, &value.version.to_string());
        hook::run(&self.delivery.check, &hook_env, DEFAULT_CHECK_TIMEOUT).await.is_ok()
    }

    fn check_command(&self, credential: &str) -> Option<hook::CheckCommand> {
        let version = self.values.get(credential)?.version;
        (self.is_running && self.runs_check(credential)).then(|| hook::CheckCommand {
            argv: self.delivery.check.clone(),
            hook_env: hook::hook_env(credential, &version.to_string()),
            timeout: DEFAULT_CHECK_TIMEOUT,
        })
    }

    fn observe_sockets(&mut self, should_listen: bool) {
        if self.is_running
            && self.delivery.awaits_ports
            && self.listening.awaits_first_socket()
            && should_listen
        {
            self.ready_at = Some(Instant::now() + self.delivery.grace);
        }
    }

    fn has_listened(&self) -> bool {
        self.listening.has_listened
    }

    fn may_finish_soon(&self) -> bool {
        self.delivery.awaits_ports
            && !self.listening.has_listened
            && self.first_started_at.is_some_and(|at| at.elapsed() < self.delivery.grace)
    }

    fn ack_basis(&self, credential: &str) -> AckBasis {
        if !self.is_running {
            // A program that was stopped because another credential was withdrawn has not tried this one.
            AckBasis::GraceElapsed
        } else if self.runs_check(credential) {
            AckBasis::CheckPassed
        } else if self.listening.is_back() {
            AckBasis::PortListening
        } else {
            AckBasis::ProcessAlive
        }
    }

    fn record_cursor(&mut self, _: u64, _: u64) {}
}

#[cfg(test)]
mod tests;
