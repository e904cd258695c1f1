//! Installs each new value in three steps: write the files, notify the application, run the check.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use secrecy::{ExposeSecret as _, SecretString};

use super::{
    config::{Credential, GRACE, Target, Tell, UnitAction},
    notify::tell,
    program::{self, hook_env},
    render::{Format, render},
    state::{CredentialState, Folder, Print, State, Step},
    value::Value,
    value_sink::{InstalledValue, ValueSink},
    write,
};
use crate::{AgentError, clock, error::SinkError};

const TELL_WITHIN: Duration = Duration::from_secs(60);
/// How often to save the last heartbeat when nothing else has changed.
const KEEP_EVERY_MS: u64 = 30_000;

pub struct FileInstaller {
    credentials: Vec<Credential>,
    folder: Folder,
    state: State,
    kept_ms: u64,
    /// Credentials whose files were modified externally, or no longer match the configuration.
    changed: BTreeSet<String>,
    /// Credentials whose files were all missing at startup, such as after a reboot.
    vanished: BTreeSet<String>,
    is_ready: bool,
    on_ready: fn(),
}

impl FileInstaller {
    /// Resumes from saved state and removes the files of credentials that are no longer configured.
    pub fn new(credentials: Vec<Credential>, state_dir: Folder, mut state: State, on_ready: fn()) -> Self {
        let is_configured = |name: &String| credentials.iter().any(|credential| credential.name == *name);
        state.credentials.retain(|name, saved| {
            if !is_configured(name) {
                remove_unless(saved, &[]);
            }
            is_configured(name)
        });
        let has_changed = |credential: &&Credential| {
            let saved = state.credentials.get(&credential.name).filter(|saved| saved.version.is_some());
            let is_unchanged = |file: &Target| {
                saved
                    .and_then(|saved| saved.files.get(&file.path))
                    .is_some_and(|fingerprint| fingerprint.fits(file))
            };
            saved.is_some() && !credential.files.iter().all(is_unchanged)
        };
        let changed =
            credentials.iter().filter(has_changed).map(|credential| credential.name.clone()).collect();
        let has_vanished = |credential: &&Credential| {
            !credential.files.is_empty() && credential.files.iter().all(|file| !file.path.exists())
        };
        let vanished =
            credentials.iter().filter(has_vanished).map(|credential| credential.name.clone()).collect();
        Self {
            credentials,
            folder: state_dir,
            state,
            kept_ms: 0,
            changed,
            vanished,
            is_ready: false,
            on_ready,
        }
    }

    /// Calls `on_ready` once every file exists. Hooks and checks come later, because they may need the application,
    /// which systemd starts only after the agent is ready.
    pub fn report_readiness(&mut self) {
        let is_written = |credential: &Credential| {
            !self.is_missing(&credential.name) && credential.files.iter().all(|file| file.path.exists())
        };
        if !self.is_ready && self.credentials.iter().all(is_written) {
            self.is_ready = true;
            (self.on_ready)();
        }
    }

    /// Returns the feed cursor, and when the cluster last confirmed it.
    pub fn place(&self) -> (u64, u64) {
        let is_known = |credential: &Credential| self.state.credentials.contains_key(&credential.name);
        // Earlier events of a newly configured credential still need acknowledging.
        let cursor = if self.credentials.iter().all(is_known) { self.state.place } else { 0 };
        (cursor, self.state.confirmed_ms)
    }

    fn keep(&mut self) -> Result<(), SinkError> {
        self.kept_ms = clock::now_ms();
        self.folder.keep(&self.state).map_err(SinkError::SaveState)
    }

    fn credential(&self, name: &str) -> Result<Credential, SinkError> {
        let found = self.credentials.iter().find(|credential| credential.name == name);
        found.cloned().ok_or_else(|| SinkError::NotConfigured { credential: name.to_owned() })
    }

    fn note(&mut self, name: &str, change: impl FnOnce(&mut CredentialState)) -> Result<(), SinkError> {
        change(self.state.credentials.entry(name.to_owned()).or_default());
        self.keep()
    }

    async fn put_in_use(&mut self, value: &Value) -> Result<(), SinkError> {
        self.write_and_signal(value).await?;
        self.tell_and_check(&self.credential(&value.credential)?, &value.version.to_string()).await
    }

    /// Runs the steps that never wait for the application.
    async fn write_and_signal(&mut self, value: &Value) -> Result<(), SinkError> {
        let name = value.credential.as_str();
        let credential = self.credential(name)?;
        let version = Some(value.version);
        // Render all files first, so that a rendering error changes none.
        let texts = credential.files.iter().map(|file| render(file.format, &file.template, value));
        let texts: Vec<SecretString> = texts.collect::<Result<_, _>>()?;
        let files = || credential.files.iter().zip(texts.iter().map(SecretString::expose_secret));
        let saved = self.state.credentials.get(name).cloned().unwrap_or_default();
        let is_written = files().all(|(file, text)| write::is_there(&file.path, text, file.access));
        if saved.version != version || !is_written || self.changed.contains(name) {
            let fingerprints =
                files().map(|(file, text)| (file.path.clone(), Print::new(file, text))).collect();
            let must_notify = saved.version != version || !is_written;
            // Save before the files change, so that the application is still notified after a crash.
            self.note(name, |state| {
                (state.version, state.is_first) =
                    (version, saved.version.is_none() || saved.is_first && saved.step == Step::Tell);
                if must_notify {
                    (state.step, state.since_ms) = (Step::Tell, clock::now_ms());
                }
                state.files = fingerprints;
            })?;
            for (file, text) in files() {
                if write::put(&file.path, text, file.access)? {
                    tracing::info!(credential = name, version, path = %file.path.display(), "written");
                }
            }
            remove_unless(&saved, &credential.files);
            self.changed.remove(name);
        }
        let had_vanished = self.vanished.remove(name);
        // Signal before reporting readiness. Afterwards, it could kill a starting application that has no handler yet.
        let signalled = if matches!(credential.tell, Tell::Signal { .. }) {
            self.notify(&credential, &value.version.to_string(), had_vanished).await
        } else {
            Ok(())
        };
        self.report_readiness();
        signalled
    }

    fn step(&self, name: &str) -> Step {
        self.state.credentials.get(name).map_or(Step::Done, |saved| saved.step)
    }

    async fn notify(
        &mut self,
        credential: &Credential,
        version: &str,
        had_vanished: bool,
    ) -> Result<(), SinkError> {
        let name = credential.name.as_str();
        let is_first = self.state.credentials.get(name).is_some_and(|saved| saved.is_first);
        if self.step(name) == Step::Tell {
            let hook_env = hook_env(name, version);
            tell(&credential.tell, is_first || had_vanished, &hook_env, TELL_WITHIN).await?;
            // No grace period is needed for the first value, or when a check proves the switch.
            let has_grace = !is_first && !version.is_empty() && credential.check.is_empty();
            let grace_ms = u64::try_from(credential.grace.unwrap_or(GRACE).as_millis()).unwrap_or(u64::MAX);
            let grace_end_ms = if has_grace { clock::now_ms().saturating_add(grace_ms) } else { 0 };
            self.note(name, |saved| (saved.step, saved.moved_ms) = (Step::Check, grace_end_ms))?;
        }
        Ok(())
    }

    async fn tell_and_check(&mut self, credential: &Credential, version: &str) -> Result<(), SinkError> {
        let name = credential.name.as_str();
        self.notify(credential, version, false).await?;
        if self.step(name) == Step::Check {
            // Without a value there is nothing to check.
            if !credential.check.is_empty() && !version.is_empty() {
                let hook_env = hook_env(name, version);
                let checked = program::check(&credential.check, &hook_env, credential.check_within).await;
                if let Err(error) = checked {
                    // The application may have missed the notification while starting.
                    self.note(name, |saved| saved.step = Step::Tell)?;
                    return Err(SinkError::Check(error));
                }
            }
            self.note(name, |saved| saved.step = Step::Done)?;
        }
        Ok(())
    }

    async fn put_out_of_use(&mut self, name: &str) -> Result<(), SinkError> {
        let credential = self.credential(name)?;
        let Some(saved) = self.state.credentials.get(name).cloned() else { return Ok(()) };
        if saved.version.is_some() {
            let paths = saved.files.keys().chain(credential.files.iter().map(|file| &file.path));
            for path in paths.collect::<BTreeSet<&PathBuf>>() {
                if write::remove(path)? {
                    tracing::warn!(credential = name, path = %path.display(), "removed: the value is revoked");
                }
            }
            self.note(name, |saved| {
                *saved = CredentialState {
                    since_ms: clock::now_ms(),
                    step: Step::Tell,
                    ..CredentialState::default()
                };
            })?;
        }
        self.tell_and_check(&credential, "").await
    }

    /// Saves the error for `agent status`, with secrets redacted.
    fn note_problem(&mut self, name: &str, problem: Option<String>) {
        let is_new = self.state.credentials.get(name).is_some_and(|saved| saved.problem != problem);
        if is_new && let Err(error) = self.note(name, |saved| saved.problem = problem) {
            tracing::error!("{error}");
        }
    }
}

impl ValueSink for FileInstaller {
    fn credentials(&self) -> Vec<String> {
        self.credentials.iter().map(|credential| credential.name.clone()).collect()
    }

    fn held(&self, credential: &str) -> Option<InstalledValue> {
        let saved = self.state.credentials.get(credential)?;
        let is_in_use = saved.step == Step::Done && !self.changed.contains(credential);
        Some(InstalledValue { version: saved.version?, is_in_use })
    }

    fn is_missing(&self, credential: &str) -> bool {
        self.held(credential).is_none() || self.vanished.contains(credential)
    }

    fn is_serving(&self) -> bool {
        self.credentials.iter().any(|credential| !self.is_missing(&credential.name))
    }

    async fn stage(&mut self, values: &[&Value]) -> Result<(), AgentError> {
        if !self.is_serving() {
            for value in values {
                check_templates(&self.credential(&value.credential)?, value)?;
            }
        }
        for value in values {
            // `take` follows, repeats the step and reports its error.
            if let Err(error) = self.write_and_signal(value).await {
                tracing::debug!(credential = value.credential, "{}", value.hide_in(&error.to_string()));
            }
        }
        Ok(())
    }

    async fn take(&mut self, value: &Value) -> Result<(), SinkError> {
        let result = self.put_in_use(value).await;
        let problem = result.as_ref().err().map(|error| value.hide_in(&error.to_string()));
        self.note_problem(&value.credential, problem);
        result.map_err(|error| error.redact(value))
    }

    async fn lose(&mut self, credential: &str) -> Result<(), SinkError> {
        let result = self.put_out_of_use(credential).await;
        self.note_problem(credential, result.as_ref().err().map(ToString::to_string));
        result
    }

    fn interrupts(&self, credential: &str) -> bool {
        self.credential(credential).is_ok_and(|credential| match credential.tell {
            Tell::Nobody | Tell::Signal { .. } | Tell::Systemd { action: UnitAction::Reload, .. } => false,
            // A hook may restart anything.
            Tell::Program(_) | Tell::Systemd { action: UnitAction::Restart, .. } => true,
        })
    }

    fn grace(&self, credential: &str) -> Duration {
        let until = self.state.credentials.get(credential).map_or(0, |saved| saved.moved_ms);
        let max = self
            .credential(credential)
            .map_or(Duration::ZERO, |credential| credential.grace.unwrap_or(GRACE));
        // The clock may have been set back.
        Duration::from_millis(until.saturating_sub(clock::now_ms())).min(max)
    }

    fn note_place(&mut self, cursor: u64, confirmed_ms: u64) {
        let is_due = clock::now_ms().saturating_sub(self.kept_ms) > KEEP_EVERY_MS;
        let must_save = cursor != self.state.place || (is_due && confirmed_ms != self.state.confirmed_ms);
        (self.state.place, self.state.confirmed_ms) = (cursor, confirmed_ms);
        if must_save && let Err(error) = self.keep() {
            tracing::error!("{error}");
        }
    }
}

fn check_templates(credential: &Credential, value: &Value) -> Result<(), AgentError> {
    for file in credential.files.iter().filter(|file| file.format == Format::Template) {
        render(file.format, &file.template, value)
            .map_err(|error| AgentError::Template { path: file.path.clone(), error })?;
    }
    Ok(())
}

/// Removes obsolete files, unless another program has changed them.
fn remove_unless(saved: &CredentialState, configured: &[Target]) {
    for (path, fingerprint) in &saved.files {
        if configured.iter().all(|file| file.path != *path) && fingerprint.is_at(path) {
            match write::remove(path) {
                Ok(_) => tracing::info!(path = %path.display(), "removed: it is no longer configured"),
                Err(error) => tracing::error!("{error}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::{
        super::{
            value::tests::{value, version},
            write::Access,
        },
        *,
    };

    fn credential(dir: &Path, files: &[(&str, Format)], hook: &str) -> Credential {
        let file = |(name, format): &(&str, Format)| Target {
            path: dir.join(name),
            format: *format,
            template: String::new(),
            access: Access { mode: 0o600, ..Access::default() },
        };
        let script = format!("cd {} && {hook}", dir.display());
        Credential {
            name: "orders-db".into(),
            files: files.iter().map(file).collect(),
            tell: Tell::Program(["sh", "-c", &script].map(str::to_owned).into()),
            check: Vec::new(),
            check_within: Duration::ZERO,
            grace: Some(Duration::from_secs(60)),
        }
    }

    /// Starts an installer from the state that a previous one saved.
    fn start(dir: &Path, credential: Credential) -> FileInstaller {
        let (state_dir, state) = Folder::open(&dir.join("state")).unwrap();
        FileInstaller::new(vec![credential], state_dir, state, || {})
    }

    #[tokio::test]
    async fn notifies_once_per_value_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let notified = || fs::read_to_string(dir.join("notified")).unwrap_or_default().lines().count();
        let env = [("db.env", Format::Env)];
        let failing = credential(dir, &env, "echo the pool is s3cret-word >&2; exit 1");
        let mut installer = start(dir, failing);
        assert_eq!(installer.place().0, 0);
        let message = installer.take(&value("s3cret-word")).await.unwrap_err().to_string();
        assert!(message.ends_with("exit status: 1: the pool is …"), "{message}");
        assert!(!installer.held("orders-db").unwrap().is_in_use);
        installer.note_place(7, 1);
        drop(installer);

        let working = || credential(dir, &env, "echo $REVOLVE_VERSION >>notified");
        let mut installer = start(dir, working());
        assert!(!installer.held("orders-db").unwrap().is_in_use, "it was never notified");
        for _ in 0..2 {
            installer.take(&value("s3cret-word")).await.unwrap();
            assert_eq!(notified(), 1);
        }
        drop(installer);
        let mut installer = start(dir, working());
        assert!(installer.held("orders-db").unwrap().is_in_use);
        assert_eq!(installer.place().0, 7);

        installer.lose("orders-db").await.unwrap();
        installer.lose("orders-db").await.unwrap();
        assert_eq!((notified(), installer.held("orders-db")), (2, None));
        assert!(!dir.join("db.env").exists());
    }

    #[tokio::test]
    async fn grace_period_applies_except_for_the_first_value_or_with_a_check() {
        let dir = tempfile::tempdir().unwrap();
        let env = [("db.env", Format::Env)];
        let mut installer = start(dir.path(), credential(dir.path(), &env, "true"));
        installer.take(&value("first")).await.unwrap();
        assert_eq!(installer.grace("orders-db"), Duration::ZERO);
        installer.take(&version(4, "second")).await.unwrap();
        assert!(installer.grace("orders-db") > Duration::from_secs(30));
        drop(installer);

        let checked = || Credential {
            check: vec!["true".into()],
            check_within: Duration::from_secs(60),
            ..credential(dir.path(), &env, "true")
        };
        let mut installer = start(dir.path(), checked());
        assert!(installer.grace("orders-db") > Duration::from_secs(30), "a restart does not shorten it");
        installer.take(&version(5, "third")).await.unwrap();
        assert_eq!(installer.grace("orders-db"), Duration::ZERO);
    }

    #[tokio::test]
    async fn render_error_changes_no_file_and_obsolete_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let both = [("db.env", Format::Env), ("pgpass", Format::Pgpass)];
        let mut installer = start(dir, credential(dir, &both, "true"));
        assert!(
            installer
                .take(&value("two\nlines"))
                .await
                .unwrap_err()
                .to_string()
                .contains("`pgpass` cannot hold `password`")
        );
        assert!(!dir.join("db.env").exists());
        installer.take(&value("one-line")).await.unwrap();
        drop(installer);

        let mut installer = start(dir, credential(dir, &[("db.json", Format::Json)], "true"));
        assert!(!installer.held("orders-db").unwrap().is_in_use, "the new file is not written yet");
        assert!(dir.join("pgpass").exists(), "the old file stays until then");
        installer.take(&value("one-line")).await.unwrap();
        assert!(dir.join("db.json").exists() && !dir.join("pgpass").exists());
    }
}
