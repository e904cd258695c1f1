//! Installs each new value in three steps: write the files, notify the application, run the check.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use secrecy::{ExposeSecret as _, SecretString};

use crate::{
    AgentError, clock,
    config::{CredentialConfig, DEFAULT_GRACE, NotifyMethod, OutputFile, UnitAction},
    error::SinkError,
    hook::{self, hook_env},
    linked_copy::{LinkedCopy, find_linked_copies},
    notify::notify_application,
    render::{FileFormat, RenderError, render_if_available},
    secret_file,
    state::{AgentState, CredentialState, FileFingerprint, InstallStep, StateDir},
    value::CredentialValue,
    value_sink::{AckBasis, InstalledValue, ValueSink},
};

const NOTIFY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to save the last heartbeat when nothing else has changed.
const SAVE_INTERVAL_MS: u64 = 30_000;

pub struct FileInstaller {
    credentials: Vec<CredentialConfig>,
    state_dir: StateDir,
    state: AgentState,
    saved_at_ms: u64,
    /// Credentials whose files were modified externally, or no longer match the configuration.
    modified_externally: BTreeSet<String>,
    /// Credentials whose files were all missing at startup, such as after a reboot.
    missing_at_startup: BTreeSet<String>,
    /// The systemd units that were restarted since a notification last became due.
    restarted_units: BTreeSet<String>,
    /// The value that this process has last installed, to recognize it behind a link that appears later.
    last_values: BTreeMap<String, CredentialValue>,
    is_ready: bool,
    on_ready: fn(),
}

impl FileInstaller {
    /// Resumes from saved state and removes the files of credentials that are no longer configured.
    pub fn new(
        credentials: Vec<CredentialConfig>,
        state_dir: StateDir,
        mut state: AgentState,
        on_ready: fn(),
    ) -> Self {
        let is_configured = |name: &String| credentials.iter().any(|credential| credential.name == *name);
        state.credentials.retain(|name, saved| {
            if !is_configured(name) {
                remove_obsolete_files(saved, &[]);
            }
            is_configured(name)
        });
        let has_changed = |credential: &&CredentialConfig| {
            let saved = state.credentials.get(&credential.name).filter(|saved| saved.version.is_some());
            let is_unchanged = |file: &OutputFile| {
                saved
                    .and_then(|saved| saved.files.get(&file.path))
                    .is_some_and(|fingerprint| fingerprint.is_up_to_date(file))
            };
            saved.is_some() && !credential.files.iter().all(is_unchanged)
        };
        let modified_externally =
            credentials.iter().filter(has_changed).map(|credential| credential.name.clone()).collect();
        let has_no_files = |credential: &&CredentialConfig| {
            !credential.files.is_empty() && credential.files.iter().all(|file| !file.path.exists())
        };
        let missing_at_startup =
            credentials.iter().filter(has_no_files).map(|credential| credential.name.clone()).collect();
        Self {
            credentials,
            state_dir,
            state,
            saved_at_ms: 0,
            modified_externally,
            missing_at_startup,
            restarted_units: BTreeSet::new(),
            last_values: BTreeMap::new(),
            is_ready: false,
            on_ready,
        }
    }

    /// Calls `on_ready` once every file exists. Hooks and checks come later, because they may need the application,
    /// which systemd starts only after the agent is ready.
    pub fn report_readiness(&mut self) {
        let is_written = |credential: &CredentialConfig| {
            !self.is_missing(&credential.name) && credential.files.iter().all(|file| file.path.exists())
        };
        if !self.is_ready && self.credentials.iter().all(is_written) {
            self.is_ready = true;
            (self.on_ready)();
        }
    }

    /// Returns the feed cursor, and when the cluster last confirmed it.
    pub fn saved_cursor(&self) -> (u64, u64) {
        let is_known = |credential: &CredentialConfig| self.state.credentials.contains_key(&credential.name);
        // Earlier events of a newly configured credential still need acknowledging.
        let cursor = if self.credentials.iter().all(is_known) { self.state.cursor } else { 0 };
        (cursor, self.state.confirmed_ms)
    }

    fn save_state(&mut self) -> Result<(), SinkError> {
        self.saved_at_ms = clock::now_ms();
        self.state_dir.save(&self.state).map_err(SinkError::SaveState)
    }

    fn credential_config(&self, name: &str) -> Result<CredentialConfig, SinkError> {
        let found = self.credentials.iter().find(|credential| credential.name == name);
        found.cloned().ok_or_else(|| SinkError::NotConfigured { credential: name.to_owned() })
    }

    fn update_state(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut CredentialState),
    ) -> Result<(), SinkError> {
        change(self.state.credentials.entry(name.to_owned()).or_default());
        self.save_state()
    }

    async fn install_value(&mut self, value: &CredentialValue) -> Result<(), SinkError> {
        self.write_and_signal(value).await?;
        self.notify_and_check(&self.credential_config(&value.credential)?, &hook_version(value)).await
    }

    /// Writes the files, and sends the signal if one is configured. Neither step waits for the application.
    async fn write_and_signal(&mut self, value: &CredentialValue) -> Result<(), SinkError> {
        let name = value.credential.as_str();
        let credential = self.credential_config(name)?;
        let (version, ring) = (Some(value.version), value.ring());
        // Render all files first, so that a rendering error changes none.
        let texts = render_files(&credential, value)?;
        let files = || {
            credential
                .files
                .iter()
                .zip(texts.iter().map(|text| text.as_ref().map(SecretString::expose_secret)))
        };
        let saved = self.state.credentials.get(name).cloned().unwrap_or_default();
        let previous = self.last_values.insert(name.to_owned(), value.clone());
        let must_notify = needs_notification(&credential, &saved, value, &texts);
        if must_notify
            || saved.version != version
            || saved.ring != ring
            || self.modified_externally.contains(name)
        {
            let fingerprints = files()
                .filter_map(|(file, text)| Some((file.path.clone(), FileFingerprint::new(file, text?))))
                .collect();
            self.restarted_units.clear();
            // Save before the files change, so that the application is still notified after a crash.
            self.update_state(name, |state| {
                (state.version, state.ring) = (version, ring);
                state.lacks_key = texts.iter().any(Option::is_none);
                // The application may not be running if it had no value or no key, or was never notified of the first.
                state.is_first = saved.version.is_none()
                    || saved.lacks_key && saved.step == InstallStep::Done
                    || saved.is_first && saved.step == InstallStep::Notify;
                if must_notify {
                    (state.step, state.since_ms) = (InstallStep::Notify, clock::now_ms());
                }
                state.files = fingerprints;
                state.linked_copies = find_linked_copies(&saved, &credential.files, value, previous.as_ref());
            })?;
            for (file, text) in files() {
                let path = file.path.display();
                if let Some(text) = text {
                    if secret_file::write_if_changed(&file.path, text, file.access)? {
                        tracing::info!(credential = name, version, %path, "written");
                    }
                } else {
                    secret_file::remove(&file.path)?;
                    tracing::warn!(credential = name, %path, "withheld until the ring has a current key");
                }
            }
            remove_obsolete_files(&saved, &credential.files);
            self.modified_externally.remove(name);
        }
        let was_missing = self.missing_at_startup.remove(name);
        // Signal before reporting readiness. Afterwards, it could kill a starting application that has no handler yet.
        let signalled = if matches!(credential.notify, NotifyMethod::Signal { .. }) {
            self.notify_if_pending(&credential, &hook_version(value), was_missing).await
        } else {
            Ok(())
        };
        self.report_readiness();
        signalled
    }

    fn next_step(&self, name: &str) -> InstallStep {
        self.state.credentials.get(name).map_or(InstallStep::Done, |saved| saved.step)
    }

    async fn notify_if_pending(
        &mut self,
        credential: &CredentialConfig,
        version: &str,
        was_missing: bool,
    ) -> Result<(), SinkError> {
        let name = credential.name.as_str();
        let is_first = self.state.credentials.get(name).is_some_and(|saved| saved.is_first);
        if self.next_step(name) == InstallStep::Notify {
            let hook_env = hook_env(name, version);
            // The files of all credentials are written first, so one restart of a unit loads them all.
            let unit = if let NotifyMethod::Systemd { unit, action: UnitAction::Restart } = &credential.notify
            {
                Some(unit)
            } else {
                None
            };
            if unit.is_none_or(|unit| !self.restarted_units.contains(unit)) {
                notify_application(&credential.notify, is_first || was_missing, &hook_env, NOTIFY_TIMEOUT)
                    .await?;
                self.restarted_units.extend(unit.cloned());
            }
            // No grace period is needed if a check proves the switch, or if the value was withdrawn (`version` is empty).
            // A ring needs one whenever no check runs, because signers act on the acknowledgement.
            let has_grace = match self.installed_ring(name) {
                Some(_) => version.is_empty() || credential.check.is_empty(),
                None => !version.is_empty() && credential.check.is_empty(),
            };
            let grace_ms =
                u64::try_from(credential.grace.unwrap_or(DEFAULT_GRACE).as_millis()).unwrap_or(u64::MAX);
            let grace_end_ms = if has_grace { clock::now_ms().saturating_add(grace_ms) } else { 0 };
            self.update_state(name, |saved| {
                (saved.step, saved.grace_end_ms) = (InstallStep::Check, grace_end_ms)
            })?;
        }
        Ok(())
    }

    async fn notify_and_check(
        &mut self,
        credential: &CredentialConfig,
        version: &str,
    ) -> Result<(), SinkError> {
        let name = credential.name.as_str();
        // A slow application may have come up since its check failed, so it is checked before it is restarted again.
        let is_disruptive = self.is_disruptive(name);
        if is_disruptive && self.next_step(name) == InstallStep::Check {
            if run_check(credential, version).await.is_ok() {
                return self.update_state(name, |saved| saved.step = InstallStep::Done);
            }
            self.restarted_units.clear();
            self.update_state(name, |saved| saved.step = InstallStep::Notify)?;
        }
        self.notify_if_pending(credential, version, false).await?;
        if self.next_step(name) != InstallStep::Check {
            return Ok(());
        }
        let checked = run_check(credential, version).await;
        let step = match checked {
            Ok(()) => InstallStep::Done,
            Err(_) if is_disruptive => InstallStep::Check,
            // The application may have missed the notification while starting.
            Err(_) => InstallStep::Notify,
        };
        self.update_state(name, |saved| saved.step = step)?;
        checked
    }

    async fn withdraw_value(&mut self, name: &str) -> Result<(), SinkError> {
        let credential = self.credential_config(name)?;
        self.last_values.remove(name);
        let Some(saved) = self.state.credentials.get(name).cloned() else { return Ok(()) };
        if saved.version.is_some() {
            self.restarted_units.clear();
            let paths = saved.files.keys().chain(credential.files.iter().map(|file| &file.path));
            for path in paths.collect::<BTreeSet<&PathBuf>>() {
                if secret_file::remove(path)? {
                    tracing::warn!(credential = name, path = %path.display(), "removed: the value is revoked");
                }
            }
            self.update_state(name, |saved| {
                *saved = CredentialState {
                    since_ms: clock::now_ms(),
                    step: InstallStep::Notify,
                    linked_copies: std::mem::take(&mut saved.linked_copies),
                    ..CredentialState::default()
                };
            })?;
        }
        self.notify_and_check(&credential, "").await
    }

    /// Saves the error for `agent status`, with secrets redacted.
    fn record_problem(&mut self, name: &str, problem: Option<String>) {
        let is_new = self.state.credentials.get(name).is_some_and(|saved| saved.problem != problem);
        if is_new && let Err(error) = self.update_state(name, |saved| saved.problem = problem) {
            tracing::error!("{error}");
        }
    }
}

impl ValueSink for FileInstaller {
    fn credentials(&self) -> Vec<String> {
        self.credentials.iter().map(|credential| credential.name.clone()).collect()
    }

    fn installed(&self, credential: &str) -> Option<InstalledValue> {
        let saved = self.state.credentials.get(credential)?;
        let is_in_use = saved.step == InstallStep::Done && !self.modified_externally.contains(credential);
        Some(InstalledValue { version: saved.version?, is_in_use })
    }

    fn installed_ring(&self, credential: &str) -> Option<Vec<u32>> {
        self.state.credentials.get(credential)?.ring.clone()
    }

    fn lacks_key(&self, credential: &str) -> bool {
        self.state.credentials.get(credential).is_some_and(|saved| saved.lacks_key)
    }

    fn is_changed_by(&self, value: &CredentialValue) -> bool {
        let credential = self.credentials.iter().find(|credential| credential.name == value.credential);
        credential.zip(self.state.credentials.get(&value.credential)).is_none_or(|(credential, saved)| {
            // A rendering error changes nothing, and `install` reports it.
            render_files(credential, value)
                .is_ok_and(|texts| needs_notification(credential, saved, value, &texts))
        })
    }

    fn is_missing(&self, credential: &str) -> bool {
        self.installed(credential).is_none() || self.missing_at_startup.contains(credential)
    }

    fn is_serving(&self) -> bool {
        self.credentials.iter().any(|credential| !self.is_missing(&credential.name))
    }

    async fn stage(&mut self, values: &[&CredentialValue]) -> Result<(), AgentError> {
        if !self.is_serving() {
            for value in values {
                check_templates(&self.credential_config(&value.credential)?, value)?;
            }
        }
        for value in values {
            // `install` follows, repeats the step and reports its error.
            if let Err(error) = self.write_and_signal(value).await {
                let problem = value.redact(&error.redact(value).to_string());
                tracing::debug!(credential = value.credential, "{problem}");
            }
        }
        Ok(())
    }

    async fn install(&mut self, value: &CredentialValue) -> Result<(), SinkError> {
        let result = self.install_value(value).await.map_err(|error| error.redact(value));
        let problem = result.as_ref().err().map(|error| value.redact(&error.to_string()));
        self.record_problem(&value.credential, problem);
        result
    }

    async fn withdraw(&mut self, credential: &str) -> Result<(), SinkError> {
        let result = self.withdraw_value(credential).await;
        self.record_problem(credential, result.as_ref().err().map(ToString::to_string));
        result
    }

    fn is_disruptive(&self, credential: &str) -> bool {
        self.credential_config(credential).is_ok_and(|credential| match credential.notify {
            NotifyMethod::None
            | NotifyMethod::Signal { .. }
            | NotifyMethod::Systemd { action: UnitAction::Reload, .. } => false,
            // A hook may restart anything.
            NotifyMethod::Hook(_) | NotifyMethod::Systemd { action: UnitAction::Restart, .. } => true,
        })
    }

    fn remaining_grace(&self, credential: &str) -> Duration {
        let grace_end_ms = self.state.credentials.get(credential).map_or(0, |saved| saved.grace_end_ms);
        let max = self
            .credential_config(credential)
            .map_or(Duration::ZERO, |credential| credential.grace.unwrap_or(DEFAULT_GRACE));
        // The clock may have been set back.
        Duration::from_millis(grace_end_ms.saturating_sub(clock::now_ms())).min(max)
    }

    async fn passes_checks(&self) -> bool {
        for config in
            self.credentials.iter().filter(|it| !it.check.is_empty() && self.is_disruptive(&it.name))
        {
            let Some(installed) = self.installed(&config.name).filter(|it| it.version > 0) else { continue };
            let hook_env = hook_env(&config.name, &installed.version.to_string());
            if hook::run(&config.check, &hook_env, config.check_timeout).await.is_err() {
                return false;
            }
        }
        true
    }

    fn check_command(&self, credential: &str) -> Option<hook::CheckCommand> {
        let config = self.credentials.iter().find(|it| it.name == credential && !it.check.is_empty())?;
        Some(hook::CheckCommand {
            argv: config.check.clone(),
            hook_env: hook_env(credential, &self.installed(credential)?.version.to_string()),
            timeout: config.check_timeout,
        })
    }

    fn written_files(&self, credential: &str) -> BTreeMap<PathBuf, FileFingerprint> {
        self.state.credentials.get(credential).map(|saved| saved.files.clone()).unwrap_or_default()
    }

    fn linked_copies(&self, credential: &str) -> Option<&BTreeMap<String, LinkedCopy>> {
        self.state.credentials.get(credential).map(|saved| &saved.linked_copies)
    }

    fn ack_basis(&self, credential: &str) -> AckBasis {
        let has_check = self.credential_config(credential).is_ok_and(|config| !config.check.is_empty());
        // No check runs while the value is withdrawn.
        if has_check && self.installed(credential).is_some() {
            AckBasis::CheckPassed
        } else {
            AckBasis::GraceElapsed
        }
    }

    fn record_cursor(&mut self, cursor: u64, confirmed_ms: u64) {
        let is_due = clock::now_ms().saturating_sub(self.saved_at_ms) > SAVE_INTERVAL_MS;
        let must_save = cursor != self.state.cursor || (is_due && confirmed_ms != self.state.confirmed_ms);
        (self.state.cursor, self.state.confirmed_ms) = (cursor, confirmed_ms);
        if must_save && let Err(error) = self.save_state() {
            tracing::error!("{error}");
        }
    }
}

async fn run_check(credential: &CredentialConfig, version: &str) -> Result<(), SinkError> {
    // Without a value there is nothing to check.
    if credential.check.is_empty() || version.is_empty() {
        return Ok(());
    }
    let hook_env = hook_env(&credential.name, version);
    hook::run_check(&credential.check, &hook_env, credential.check_timeout).await.map_err(SinkError::Check)
}

/// Returns the text of each file, or `None` for a file that must not exist.
fn render_files(
    credential: &CredentialConfig,
    value: &CredentialValue,
) -> Result<Vec<Option<SecretString>>, RenderError> {
    credential.files.iter().map(|file| render_if_available(file.format, &file.template, value)).collect()
}

fn needs_notification(
    credential: &CredentialConfig,
    saved: &CredentialState,
    value: &CredentialValue,
    texts: &[Option<SecretString>],
) -> bool {
    let is_written = credential.files.iter().zip(texts).all(|(file, text)| match text {
        Some(text) => secret_file::is_up_to_date(&file.path, text.expose_secret(), file.access),
        None => !file.path.exists(),
    });
    let ring = value.ring();
    if ring.is_none() || texts.is_empty() {
        return !is_written || saved.version != Some(value.version) || saved.ring != ring;
    }
    // Most applications need only some phases of a rotation, so the contents decide.
    let mut fingerprints = credential.files.iter().zip(texts).map(|(file, text)| {
        (file, text.as_ref().map(|text| FileFingerprint::new(file, text.expose_secret())))
    });
    !is_written || fingerprints.any(|(file, new)| saved.files.get(&file.path) != new.as_ref())
}

/// The value of `REVOLVE_VERSION`, which is empty while no version is current.
fn hook_version(value: &CredentialValue) -> String {
    if value.has_no_current_key() { String::new() } else { value.version.to_string() }
}

fn check_templates(credential: &CredentialConfig, value: &CredentialValue) -> Result<(), AgentError> {
    for file in credential.files.iter().filter(|file| file.format == FileFormat::Template) {
        render_if_available(file.format, &file.template, value)
            .map_err(|error| AgentError::Template { path: file.path.clone(), error })?;
    }
    Ok(())
}

/// Removes obsolete files, unless another program has changed them.
fn remove_obsolete_files(saved: &CredentialState, configured: &[OutputFile]) {
    for (path, fingerprint) in &saved.files {
        if configured.iter().all(|file| file.path != *path) && fingerprint.matches_contents(path) {
            match secret_file::remove(path) {
                Ok(_) => tracing::info!(path = %path.display(), "removed: it is no longer configured"),
                Err(error) => tracing::error!("{error}"),
            }
        }
    }
}

#[cfg(test)]
mod tests;
