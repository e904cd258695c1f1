//! Passes values to the program of `revolve exec`: starts, restarts or signals it, and runs its check.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, Error, Result};
use model::time::Time;
use nix::sys::signal::Signal;
use secrecy::{ExposeSecret as _, SecretString};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::files::FieldFiles;
use crate::{
    agent::{
        child::{ChildRequest, Order},
        config::{CHECK_WITHIN, PAGE},
        mapping::EnvMapping,
        program,
        value::{Value, variable},
        value_sink::{InstalledValue, ValueSink},
    },
    exit::CommandError,
};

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
}

pub struct ProgramSink {
    delivery: ValueDelivery,
    orders: mpsc::Sender<ChildRequest>,
    values: BTreeMap<String, Value>,
    is_running: bool,
    /// The values that the program has; empty while an order is under way.
    given: BTreeMap<String, Value>,
    in_use: BTreeMap<String, u32>,
    /// When the grace period ends.
    ready_at: Option<Instant>,
}

impl ProgramSink {
    pub const fn new(delivery: ValueDelivery, orders: mpsc::Sender<ChildRequest>) -> Self {
        Self {
            delivery,
            orders,
            values: BTreeMap::new(),
            is_running: false,
            given: BTreeMap::new(),
            in_use: BTreeMap::new(),
            ready_at: None,
        }
    }

    pub async fn give(&mut self, value: &Value) -> Result<()> {
        self.in_use.remove(&value.credential);
        self.values.insert(value.credential.clone(), value.clone());
        self.write_files()?;
        if !self.is_complete() {
            return Ok(());
        }
        if !self.has_all_values() {
            self.hand_over().await?;
        }
        if !self.delivery.check.is_empty() {
            let hook_env = program::hook_env(&value.credential, &value.version.to_string());
            let checked = program::check(&self.delivery.check, &hook_env, CHECK_WITHIN).await;
            // The program's output may quote any of its credentials.
            checked.map_err(|why| {
                Error::msg(self.values.values().fold(why, |why, value| value.hide_in(&why)))
            })?;
        }
        self.in_use = self.values.values().map(|value| (value.credential.clone(), value.version)).collect();
        Ok(())
    }

    /// Waits until the program has done it. When it ends instead, so does this process.
    pub async fn order(&self, order: Order) -> Result<()> {
        let (done, carried_out) = oneshot::channel();
        self.orders.send((order, done)).await.ok().context("the program has ended")?;
        carried_out.await.context("the program has ended")
    }

    fn is_complete(&self) -> bool {
        self.values.len() == self.delivery.credentials.len()
    }

    /// Whether the program runs with these values already. A version may come again, or be the same as another.
    fn has_all_values(&self) -> bool {
        let is_given = |(name, value): (&String, &Value)| {
            self.given.get(name).is_some_and(|given| given.is_same_as(value))
        };
        self.is_running && self.values.iter().all(is_given)
    }

    /// Starts the program with the values, or signals it.
    async fn hand_over(&mut self) -> Result<()> {
        let order = match (self.delivery.on_rotation, self.is_running) {
            (OnRotation::Restart, true) | (_, false) => {
                Some(Order::Start(self.environment().map_err(Error::msg)?))
            }
            (OnRotation::Signal(signal), true) => Some(Order::Signal(signal)),
            (OnRotation::Nothing, true) => None,
        };
        // An abort cancels this future, but not the order. The restored value must then be handed over again.
        self.given.clear();
        if let Some(order) = order {
            self.order(order).await?;
        }
        self.ready_at = Some(Instant::now() + self.delivery.grace);
        if std::mem::replace(&mut self.is_running, true) {
            let versions: Vec<String> = self.values.values().map(|value| format!("{value:?}")).collect();
            tracing::info!("the program has {}", versions.join(", "));
        }
        self.given = self.values.clone();
        Ok(())
    }

    async fn take_away(&mut self, credential: &str) -> Result<()> {
        if !self.values.contains_key(credential) {
            return Ok(());
        }
        if let Some(files) = &self.delivery.files {
            files.remove(credential)?;
        }
        self.write_computed_files(Some(credential))?;
        self.given.remove(credential);
        self.in_use.remove(credential);
        match self.delivery.on_rotation {
            OnRotation::Restart => {
                tracing::warn!(
                    credential,
                    "the value is revoked: the program is stopped until there is another"
                );
                self.order(Order::Stop).await?;
                self.is_running = false;
            }
            OnRotation::Signal(signal) => self.order(Order::Signal(signal)).await?,
            OnRotation::Nothing => {}
        }
        self.values.remove(credential);
        Ok(())
    }

    fn write_files(&mut self) -> Result<()> {
        if let Some(files) = &self.delivery.files {
            self.values.values().try_for_each(|value| files.write(value))?;
        }
        self.write_computed_files(None)
    }

    /// Writes the URLs and templates of `--env`, and removes those that need a missing or `revoked` credential.
    fn write_computed_files(&mut self, revoked: Option<&str>) -> Result<()> {
        let lookup = |name: &str| {
            let (value, field) = self.find(name)?;
            if revoked == Some(value.credential.as_str()) { Err(String::new()) } else { value.lookup(field) }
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

    /// All variables: the fields, or the files that hold them.
    fn environment(&self) -> Result<Vec<(String, SecretString)>, String> {
        let mut variables = Vec::new();
        for value in self.values.values() {
            for (field, text) in value.fields() {
                let name = variable(&value.credential, field);
                variables.push(match &self.delivery.files {
                    Some(files) => (name + "_FILE", files.path(&value.credential, field).into()),
                    None => (name, text.into()),
                });
            }
        }
        for mapping in &self.delivery.mappings {
            let text =
                mapping.resolve(|name| self.find(name).and_then(|(value, field)| value.lookup(field)))?;
            let file = self.delivery.files.as_ref().map(|files| match self.plain_field(mapping) {
                Some((value, field)) => files.path(&value.credential, field),
                None => files.computed_path(&mapping.variable),
            });
            variables.push((mapping.variable.clone(), file.map_or(text, Into::into)));
        }
        Ok(variables)
    }

    /// The field that a mapping names, unless its text is computed.
    fn plain_field<'a>(&'a self, mapping: &'a EnvMapping) -> Option<(&'a Value, &'a str)> {
        self.find(&mapping.source).ok().filter(|(value, field)| value.field(field).is_ok())
    }

    /// Resolves `password` or `orders-db.password` to a value and a field name.
    fn find<'a>(&'a self, field: &'a str) -> Result<(&'a Value, &'a str), String> {
        let credentials = &self.delivery.credentials;
        let of = |value: &'a Value| Some((value, field.strip_prefix(&value.credential)?.strip_prefix('.')?));
        let only =
            || self.values.values().next().filter(|_| credentials.len() == 1).map(|value| (value, field));
        // Of the credentials `db` and `db.eu`, the later one is the longer match.
        self.values.values().rev().find_map(of).or_else(only).ok_or_else(|| {
            format!("`{field}` could be of any credential: write it like `{}.{field}`", credentials[0])
        })
    }
}

impl ValueSink for ProgramSink {
    fn credentials(&self) -> Vec<String> {
        self.delivery.credentials.clone()
    }

    fn held(&self, credential: &str) -> Option<InstalledValue> {
        let version = self.values.get(credential)?.version;
        Some(InstalledValue { version, is_in_use: self.in_use.get(credential) == Some(&version) })
    }

    fn is_missing(&self, credential: &str) -> bool {
        !self.values.contains_key(credential)
    }

    fn is_serving(&self) -> bool {
        self.is_running
    }

    async fn stage(&mut self, values: &[&Value]) -> Result<(), CommandError> {
        self.values.extend(values.iter().map(|value| (value.credential.clone(), (*value).clone())));
        if self.is_complete() && !self.is_running {
            self.environment().map_err(|message| CommandError::usage(message, PAGE))?;
            self.write_files()?;
        }
        Ok(())
    }

    async fn take(&mut self, value: &Value) -> Result<(), String> {
        self.give(value).await.map_err(|error| format!("{error:#}"))
    }

    async fn lose(&mut self, credential: &str) -> Result<(), String> {
        self.take_away(credential).await.map_err(|error| format!("{error:#}"))
    }

    fn interrupts(&self, _: &str) -> bool {
        self.is_running && self.delivery.on_rotation == OnRotation::Restart
    }

    fn grace(&self, _: &str) -> Duration {
        let ready_at = self.ready_at.filter(|_| self.delivery.check.is_empty());
        ready_at.map_or(Duration::ZERO, |at| at.saturating_duration_since(Instant::now()))
    }

    fn note_place(&mut self, _: u64, _: Time) {}
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::agent::{config::GRACE, value::tests::version};

    /// A sink, and a task that returns the variable `URL` of each start once the sink is dropped.
    fn start(files: Option<FieldFiles>) -> (ProgramSink, JoinHandle<Vec<String>>) {
        let (orders, mut ordered) = mpsc::channel::<ChildRequest>(1);
        let delivery = ValueDelivery {
            credentials: vec!["orders-db".into()],
            on_rotation: OnRotation::Restart,
            files,
            mappings: vec!["URL={{url}}/shop".parse().unwrap()],
            check: Vec::new(),
            grace: GRACE,
        };
        let program = tokio::spawn(async move {
            let mut urls = Vec::new();
            while let Some((order, done)) = ordered.recv().await {
                if let Order::Start(variables) = order {
                    urls.push(variables.last().unwrap().1.expose_secret().to_owned());
                }
                // The sink may have been cancelled.
                let _ = done.send(());
            }
            urls
        });
        (ProgramSink::new(delivery, orders), program)
    }

    fn url(password: &str) -> String {
        format!("postgresql://app_a:{password}@db.example:5432/shop")
    }

    #[tokio::test]
    async fn the_program_is_restarted_only_for_another_value() {
        let (mut sink, program) = start(None);
        // After a restore, a number may come again with another password.
        for (number, password) in [(1, "one"), (1, "one"), (2, "one"), (2, "two")] {
            sink.take(&version(number, password)).await.unwrap();
            assert_eq!(sink.held("orders-db"), Some(InstalledValue { version: number, is_in_use: true }));
        }
        assert!(!sink.grace("orders-db").is_zero());
        drop(sink);
        assert_eq!(program.await.unwrap(), ["one", "two"].map(url));
    }

    #[tokio::test]
    async fn an_abort_during_the_restart_brings_the_old_value_back() {
        let (mut sink, program) = start(None);
        sink.take(&version(1, "one")).await.unwrap();
        assert!(sink.take(&version(2, "two")).now_or_never().is_none());
        sink.take(&version(1, "one")).await.unwrap();
        drop(sink);
        assert_eq!(program.await.unwrap(), ["one", "two", "one"].map(url));
    }

    #[tokio::test]
    async fn with_files_a_template_is_a_file_that_a_revocation_removes() {
        let folder = tempfile::tempdir().unwrap();
        let files = FieldFiles::make(folder.path(), &["orders-db".into()]).unwrap();
        let path = files.computed_path("URL");
        let (mut sink, program) = start(Some(files));
        sink.take(&version(1, "one")).await.unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), url("one"));
        sink.lose("orders-db").await.unwrap();
        assert!(!std::fs::exists(&path).unwrap());
        drop(sink);
        assert_eq!(program.await.unwrap(), [path]);
    }
}
