//! Installs each new value in three steps: write the files, notify the application, run the check.

use std::{collections::BTreeSet, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result};
use model::time::Time;
use secrecy::{ExposeSecret as _, SecretString};

use super::{
    config::{Credential, GRACE, PAGE, Target, Tell, UnitAction},
    notify::tell,
    program::{self, hook_env},
    render::{Format, render},
    state::{CredentialState, Folder, Print, State, Step},
    value::Value,
    value_sink::{InstalledValue, ValueSink},
    write,
};
use crate::{app, exit::CommandError, systemd};

const TELL_WITHIN: Duration = Duration::from_secs(60);
/// How often to save the last heartbeat when nothing else has changed.
const KEEP_EVERY_MS: u64 = 30_000;

pub struct FileInstaller {
    credentials: Vec<Credential>,
    folder: Folder,
    state: State,
    kept_ms: u64,
    /// Credentials whose files are not as they were written, or not as the configuration wants them now.
    changed: BTreeSet<String>,
    /// Credentials whose files were all gone at the start, as after a reboot.
    vanished: BTreeSet<String>,
    is_ready: bool,
}

impl FileInstaller {
    /// Resumes from saved state and removes the files of credentials that are no longer configured.
    pub fn new(credentials: Vec<Credential>, folder: Folder, mut state: State) -> Self {
        let is_configured = |name: &String| credentials.iter().any(|credential| credential.name == *name);
        state.credentials.retain(|name, held| {
            if !is_configured(name) {
                remove_unless(held, &[]);
            }
            is_configured(name)
        });
        let has_changed = |credential: &&Credential| {
            let held = state.credentials.get(&credential.name).filter(|held| held.version.is_some());
            let fits = |file: &Target| {
                held.and_then(|held| held.files.get(&file.path)).is_some_and(|print| print.fits(file))
            };
            held.is_some() && !credential.files.iter().all(fits)
        };
        let changed =
            credentials.iter().filter(has_changed).map(|credential| credential.name.clone()).collect();
        let has_vanished = |credential: &&Credential| {
            !credential.files.is_empty() && credential.files.iter().all(|file| !file.path.exists())
        };
        let vanished =
            credentials.iter().filter(has_vanished).map(|credential| credential.name.clone()).collect();
        Self { credentials, folder, state, kept_ms: 0, changed, vanished, is_ready: false }
    }

    /// Tells systemd once every file exists. Hooks and checks come later, because they may need the application, which systemd
    /// starts only now.
    pub fn report_readiness(&mut self) {
        let is_written = |credential: &Credential| {
            !self.is_missing(&credential.name) && credential.files.iter().all(|file| file.path.exists())
        };
        if !self.is_ready && self.credentials.iter().all(is_written) {
            self.is_ready = true;
            systemd::ready("the files are written");
        }
    }

    /// The feed cursor, and when the cluster last confirmed it.
    pub fn place(&self) -> (u64, Time) {
        let is_known = |credential: &Credential| self.state.credentials.contains_key(&credential.name);
        // Earlier events of a newly configured credential still need acknowledging.
        let place = if self.credentials.iter().all(is_known) { self.state.place } else { 0 };
        (place, Time(self.state.confirmed_ms))
    }

    fn keep(&mut self) -> Result<()> {
        self.kept_ms = app::now().0;
        self.folder.keep(&self.state).context("cannot save the state")
    }

    fn credential(&self, name: &str) -> Result<Credential> {
        let found = self.credentials.iter().find(|credential| credential.name == name);
        found.cloned().with_context(|| format!("`{name}` is not configured"))
    }

    fn note(&mut self, name: &str, change: impl FnOnce(&mut CredentialState)) -> Result<()> {
        change(self.state.credentials.entry(name.to_owned()).or_default());
        self.keep()
    }

    async fn put_in_use(&mut self, value: &Value) -> Result<()> {
        self.write_and_signal(value).await?;
        self.tell_and_check(&self.credential(&value.credential)?, &value.version.to_string()).await
    }

    /// The steps that never wait for the application.
    async fn write_and_signal(&mut self, value: &Value) -> Result<()> {
        let name = value.credential.as_str();
        let credential = self.credential(name)?;
        let version = Some(value.version);
        // Render all files first, so that a rendering error changes none.
        let texts = credential.files.iter().map(|file| render(file.format, &file.template, value));
        let texts: Vec<SecretString> = texts.collect::<Result<_>>()?;
        let files = || credential.files.iter().zip(texts.iter().map(SecretString::expose_secret));
        let held = self.state.credentials.get(name).cloned().unwrap_or_default();
        let is_written = files().all(|(file, text)| write::is_there(&file.path, text, file.access));
        if held.version != version || !is_written || self.changed.contains(name) {
            let prints = files().map(|(file, text)| (file.path.clone(), Print::new(file, text))).collect();
            let must_tell = held.version != version || !is_written;
            // Save before the files change, so that the application is still notified after a crash.
            self.note(name, |now| {
                (now.version, now.is_first) =
                    (version, held.version.is_none() || held.is_first && held.step == Step::Tell);
                if must_tell {
                    (now.step, now.since_ms) = (Step::Tell, app::now().0);
                }
                now.files = prints;
            })?;
            for (file, text) in files() {
                if write::put(&file.path, text, file.access)? {
                    tracing::info!(credential = name, version, path = %file.path.display(), "written");
                }
            }
            remove_unless(&held, &credential.files);
            self.changed.remove(name);
        }
        let had_vanished = self.vanished.remove(name);
        // A signal after the report could kill an application that is starting and has no handler yet.
        let signalled = if matches!(credential.tell, Tell::Signal { .. }) {
            self.notify(&credential, &value.version.to_string(), had_vanished).await
        } else {
            Ok(())
        };
        self.report_readiness();
        signalled
    }

    fn step(&self, name: &str) -> Step {
        self.state.credentials.get(name).map_or(Step::Done, |held| held.step)
    }

    async fn notify(&mut self, credential: &Credential, version: &str, had_vanished: bool) -> Result<()> {
        let name = credential.name.as_str();
        let is_first = self.state.credentials.get(name).is_some_and(|held| held.is_first);
        if self.step(name) == Step::Tell {
            let hook_env = hook_env(name, version);
            let told = tell(&credential.tell, is_first || had_vanished, &hook_env, TELL_WITHIN).await;
            told.map_err(anyhow::Error::msg)?;
            // No grace period is needed for the first value, or when a check proves the switch.
            let has_grace = !is_first && !version.is_empty() && credential.check.is_empty();
            let grace_ms = u64::try_from(credential.grace.unwrap_or(GRACE).as_millis()).unwrap_or(u64::MAX);
            let moved_ms = if has_grace { app::now().0.saturating_add(grace_ms) } else { 0 };
            self.note(name, |held| (held.step, held.moved_ms) = (Step::Check, moved_ms))?;
        }
        Ok(())
    }

    async fn tell_and_check(&mut self, credential: &Credential, version: &str) -> Result<()> {
        let name = credential.name.as_str();
        self.notify(credential, version, false).await?;
        if self.step(name) == Step::Check {
            // Without a value there is nothing to check.
            if !credential.check.is_empty() && !version.is_empty() {
                let hook_env = hook_env(name, version);
                let checked = program::check(&credential.check, &hook_env, credential.check_within).await;
                if let Err(why) = checked {
                    // The application may have missed the notification while starting.
                    self.note(name, |held| held.step = Step::Tell)?;
                    return Err(anyhow::Error::msg(why));
                }
            }
            self.note(name, |held| held.step = Step::Done)?;
        }
        Ok(())
    }

    async fn put_out_of_use(&mut self, name: &str) -> Result<()> {
        let credential = self.credential(name)?;
        let Some(held) = self.state.credentials.get(name).cloned() else { return Ok(()) };
        if held.version.is_some() {
            let known = held.files.keys().chain(credential.files.iter().map(|file| &file.path));
            for path in known.collect::<BTreeSet<&PathBuf>>() {
                if write::remove(path)? {
                    tracing::warn!(credential = name, path = %path.display(), "removed: the value is revoked");
                }
            }
            self.note(name, |held| {
                *held = CredentialState {
                    since_ms: app::now().0,
                    step: Step::Tell,
                    ..CredentialState::default()
                };
            })?;
        }
        self.tell_and_check(&credential, "").await
    }

    /// Saves the error for `agent status`, with secrets redacted.
    fn note_problem(&mut self, name: &str, problem: Option<String>) {
        let is_new = self.state.credentials.get(name).is_some_and(|held| held.problem != problem);
        if is_new && let Err(error) = self.note(name, |held| held.problem = problem) {
            tracing::error!("{error:#}");
        }
    }
}

impl ValueSink for FileInstaller {
    fn credentials(&self) -> Vec<String> {
        self.credentials.iter().map(|credential| credential.name.clone()).collect()
    }

    fn held(&self, credential: &str) -> Option<InstalledValue> {
        let held = self.state.credentials.get(credential)?;
        let is_in_use = held.step == Step::Done && !self.changed.contains(credential);
        Some(InstalledValue { version: held.version?, is_in_use })
    }

    fn is_missing(&self, credential: &str) -> bool {
        self.held(credential).is_none() || self.vanished.contains(credential)
    }

    fn is_serving(&self) -> bool {
        self.credentials.iter().any(|credential| !self.is_missing(&credential.name))
    }

    async fn stage(&mut self, values: &[&Value]) -> Result<(), CommandError> {
        if !self.is_serving() {
            for value in values {
                check_templates(&self.credential(&value.credential)?, value)?;
            }
        }
        for value in values {
            // `take` follows, repeats the step and reports its error.
            if let Err(error) = self.write_and_signal(value).await {
                tracing::debug!(credential = value.credential, "{}", value.hide_in(&format!("{error:#}")));
            }
        }
        Ok(())
    }

    async fn take(&mut self, value: &Value) -> Result<(), String> {
        let taken = self.put_in_use(value).await.map_err(|error| value.hide_in(&format!("{error:#}")));
        self.note_problem(&value.credential, taken.clone().err());
        taken
    }

    async fn lose(&mut self, credential: &str) -> Result<(), String> {
        let lost = self.put_out_of_use(credential).await.map_err(|error| format!("{error:#}"));
        self.note_problem(credential, lost.clone().err());
        lost
    }

    fn interrupts(&self, credential: &str) -> bool {
        self.credential(credential).is_ok_and(|credential| match credential.tell {
            Tell::Nobody | Tell::Signal { .. } | Tell::Systemd { action: UnitAction::Reload, .. } => false,
            // A program may restart anything.
            Tell::Program(_) | Tell::Systemd { action: UnitAction::Restart, .. } => true,
        })
    }

    fn grace(&self, credential: &str) -> Duration {
        let until = self.state.credentials.get(credential).map_or(0, |held| held.moved_ms);
        let most = self
            .credential(credential)
            .map_or(Duration::ZERO, |credential| credential.grace.unwrap_or(GRACE));
        // The clock may have been put back.
        Duration::from_millis(until.saturating_sub(app::now().0)).min(most)
    }

    fn note_place(&mut self, place: u64, confirmed: Time) {
        let is_due = app::now().0.saturating_sub(self.kept_ms) > KEEP_EVERY_MS;
        let must_keep = place != self.state.place || (is_due && confirmed.0 != self.state.confirmed_ms);
        (self.state.place, self.state.confirmed_ms) = (place, confirmed.0);
        if must_keep && let Err(error) = self.keep() {
            tracing::error!("{error:#}");
        }
    }
}

fn check_templates(credential: &Credential, value: &Value) -> Result<(), CommandError> {
    for file in credential.files.iter().filter(|file| file.format == Format::Template) {
        render(file.format, &file.template, value)
            .map_err(|error| CommandError::usage(format!("`{}`: {error}", file.path.display()), PAGE))?;
    }
    Ok(())
}

/// Removes obsolete files, unless another program has changed them.
fn remove_unless(held: &CredentialState, wanted: &[Target]) {
    for (path, print) in &held.files {
        if wanted.iter().all(|file| file.path != *path) && print.is_at(path) {
            match write::remove(path) {
                Ok(_) => tracing::info!(path = %path.display(), "removed: it is no longer configured"),
                Err(error) => tracing::error!("{error:#}"),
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

    fn credential(folder: &Path, files: &[(&str, Format)], tell: &str) -> Credential {
        let file = |(name, format): &(&str, Format)| Target {
            path: folder.join(name),
            format: *format,
            template: String::new(),
            access: Access { mode: 0o600, ..Access::default() },
        };
        let script = format!("cd {} && {tell}", folder.display());
        Credential {
            name: "orders-db".into(),
            files: files.iter().map(file).collect(),
            tell: Tell::Program(["sh", "-c", &script].map(str::to_owned).into()),
            check: Vec::new(),
            check_within: Duration::ZERO,
            grace: Some(Duration::from_secs(60)),
        }
    }

    /// An agent that starts with what another has left.
    fn start(folder: &Path, credential: Credential) -> FileInstaller {
        let (state_folder, state) = Folder::open(&folder.join("state")).unwrap();
        FileInstaller::new(vec![credential], state_folder, state)
    }

    #[tokio::test]
    async fn somebody_is_told_once_for_each_value_also_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let notified = || fs::read_to_string(folder.join("notified")).unwrap_or_default().lines().count();
        let env = [("db.env", Format::Env)];
        let failing = credential(folder, &env, "echo the pool is s3cret-word >&2; exit 1");
        let mut keeper = start(folder, failing);
        assert_eq!(keeper.place().0, 0);
        let why = keeper.take(&value("s3cret-word")).await.unwrap_err();
        assert!(why.ends_with("exit status: 1: the pool is …"), "{why}");
        assert!(!keeper.held("orders-db").unwrap().is_in_use);
        keeper.note_place(7, Time(1));
        drop(keeper);

        let working = || credential(folder, &env, "echo $REVOLVE_VERSION >>notified");
        let mut keeper = start(folder, working());
        assert!(!keeper.held("orders-db").unwrap().is_in_use, "it was never notified");
        for _ in 0..2 {
            keeper.take(&value("s3cret-word")).await.unwrap();
            assert_eq!(notified(), 1);
        }
        drop(keeper);
        let mut keeper = start(folder, working());
        assert!(keeper.held("orders-db").unwrap().is_in_use);
        assert_eq!(keeper.place().0, 7);

        keeper.lose("orders-db").await.unwrap();
        keeper.lose("orders-db").await.unwrap();
        assert_eq!((notified(), keeper.held("orders-db")), (2, None));
        assert!(!folder.join("db.env").exists());
    }

    #[tokio::test]
    async fn an_application_has_time_to_move_unless_it_had_no_value_or_a_check_shows_that_it_has() {
        let folder = tempfile::tempdir().unwrap();
        let env = [("db.env", Format::Env)];
        let mut keeper = start(folder.path(), credential(folder.path(), &env, "true"));
        keeper.take(&value("first")).await.unwrap();
        assert_eq!(keeper.grace("orders-db"), Duration::ZERO);
        keeper.take(&version(4, "second")).await.unwrap();
        assert!(keeper.grace("orders-db") > Duration::from_secs(30));
        drop(keeper);

        let checked = || Credential {
            check: vec!["true".into()],
            check_within: Duration::from_secs(60),
            ..credential(folder.path(), &env, "true")
        };
        let mut keeper = start(folder.path(), checked());
        assert!(keeper.grace("orders-db") > Duration::from_secs(30), "a restart does not shorten it");
        keeper.take(&version(5, "third")).await.unwrap();
        assert_eq!(keeper.grace("orders-db"), Duration::ZERO);
    }

    #[tokio::test]
    async fn a_value_that_one_file_cannot_hold_changes_none_and_files_follow_the_configuration() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let both = [("db.env", Format::Env), ("pgpass", Format::Pgpass)];
        let mut keeper = start(folder, credential(folder, &both, "true"));
        assert!(
            keeper.take(&value("two\nlines")).await.unwrap_err().contains("`pgpass` cannot hold `password`")
        );
        assert!(!folder.join("db.env").exists());
        keeper.take(&value("one-line")).await.unwrap();
        drop(keeper);

        let mut keeper = start(folder, credential(folder, &[("db.json", Format::Json)], "true"));
        assert!(!keeper.held("orders-db").unwrap().is_in_use, "the new file is not there");
        assert!(folder.join("pgpass").exists(), "nor is the old one gone before");
        keeper.take(&value("one-line")).await.unwrap();
        assert!(folder.join("db.json").exists() && !folder.join("pgpass").exists());
    }
}
