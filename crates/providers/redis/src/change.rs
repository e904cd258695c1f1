//! Changes ACL users at one Redis server.

use provider_sdk::{Effect, Fault, InstallRequest, RetireRequest, TemporaryUser};

use crate::persistence::UserPersistence;
use crate::{permissions, servers::RedisServer, session::RedisSession, user::hash_password};

/// A new password for a user, prepared for a server that has the user and can persist it.
pub struct PasswordChange<'a> {
    session: &'a RedisSession,
    rules: Vec<String>,
    is_urgent: bool,
}

impl<'a> PasswordChange<'a> {
    /// Checks that a server will accept the change. Returns `None` for a server that is not required and does not have
    /// the user.
    pub async fn prepare(
        server: &'a RedisServer,
        request: &InstallRequest<'_>,
    ) -> Result<Option<Self>, Fault> {
        let session = server.session()?;
        if !request.is_urgent {
            session.check_discovery()?;
        }
        let name = &request.login.principal;
        let Some(user) = session.read_user(name).await? else {
            let message =
                format!("there is no user `{name}` at {}: create it with its rules first", session.place);
            return if server.is_required { Err(Fault::rejected(message)) } else { Ok(None) };
        };
        // Saving first detects a server that cannot persist its users. An urgent install continues there, because a login
        // that works until the next restart is better than none.
        if request.is_urgent {
            // As in `retire_login`, the server has to be assessed before its users change.
            session.user_persistence().await?;
        } else {
            let persistence = session.check_safe_to_save().await?;
            let saved = session.save_users_to(&persistence).await;
            saved.map_err(|fault| Fault { effect: Effect::None, ..fault })?;
        }
        let current = request.current.filter(|current| current.principal == *name);
        let current = current.map(|current| hash_password(current.password()));
        Ok(Some(Self {
            session,
            rules: user.rules_to_add_password(&hash_password(request.login.password()), current.as_deref()),
            is_urgent: request.is_urgent,
        }))
    }

    /// Returns `false` if the change was not saved.
    pub async fn apply(&self, name: &str) -> Result<bool, Fault> {
        let changed = async {
            self.session.set_user(name, &self.rules).await?;
            let persistence = self.session.user_persistence().await?;
            if self.is_urgent {
                self.session.save_users_if_writable(&persistence).await
            } else {
                self.session.save_users_to(&persistence).await
            }
        };
        changed.await.map_err(|fault: Fault| Fault { effect: Effect::Unknown, ..fault })
    }
}

/// Retires a login at a server. Also installs the surviving login, in case the server was down when that was installed.
/// Returns `false` if the server has no writable file to save the change in.
pub async fn retire_login(server: &RedisServer, request: &RetireRequest<'_>) -> Result<bool, Fault> {
    let session = server.session()?;
    let name = &request.login.principal;
    let survivor = request.survivor.map(|survivor| (&survivor.principal, hash_password(survivor.password())));
    // This comes first, because `assess_rewrite` would take our own `ACL SETUSER` calls for the origin of unknown users.
    // Its error is held back, so that the login is retired in any case.
    let (persistence, mut is_changed) = (session.user_persistence().await, false);
    // Setting rules for a user that does not exist would create it.
    if let Some(user) = session.read_user(name).await? {
        let rules = match &survivor {
            Some((survivor_name, survivor_hash)) if *survivor_name == name => {
                user.rules_to_remove_password(&hash_password(request.login.password()), survivor_hash)
            }
            Some(_) | None => vec!["off".to_owned(), "resetpass".to_owned()],
        };
        if !rules.is_empty() {
            session.set_user(name, &rules).await?;
            is_changed = true;
        }
    }
    if let Some((survivor_name, survivor_hash)) = survivor.filter(|(survivor_name, _)| *survivor_name != name)
        && let Some(user) =
            session.read_user(survivor_name).await?.filter(|user| !user.accepts_hash(&survivor_hash))
    {
        session.set_user(survivor_name, &user.rules_to_add_password(&survivor_hash, None)).await?;
    }
    let saved = save_retirement(session, name, persistence).await;
    // Sessions outlive their password, and after this failure the step that closes them would not run.
    if saved.is_err() && is_changed {
        session.execute::<u64>(&["CLIENT", "KILL", "USER", name]).await?;
    }
    saved
}

pub fn describe_disabled(name: &str) -> String {
    format!("`{name}` is off and has no password")
}

/// Summarizes the results of [`retire_login`] at each server.
pub fn summarize_retirement(results: Vec<Result<bool, Fault>>, description: &str) -> Result<String, Fault> {
    let mut summary = ChangeResults::default();
    results.into_iter().for_each(|result| summary.add_saved(result));
    summary.summarize(description)
}

async fn save_retirement(
    session: &RedisSession,
    name: &str,
    persistence: Result<UserPersistence, Fault>,
) -> Result<bool, Fault> {
    let saved = async { session.save_users_if_writable(&persistence?).await };
    saved.await.map_err(|fault: Fault| {
        fault.with_context(&format!("the login of `{name}` has ended in memory, but that was not saved, so a restart would bring it back"))
    })
}

/// Kills a user's sessions at a server. Also saves the users, in case the retirement could not be saved there.
pub async fn kill_sessions(server: &RedisServer, name: &str) -> Result<u64, Fault> {
    let session = server.session()?;
    let mut count = 0;
    if session.read_user(name).await?.is_some() {
        // The server runs one command at a time, so all earlier connections are closed when it replies.
        count = session.execute::<u64>(&["CLIENT", "KILL", "USER", name]).await?;
        let saved = async { session.save_users_if_writable(&session.user_persistence().await?).await };
        saved.await.map_err(|fault: Fault| fault.with_context("the users were not saved"))?;
    }
    session.check_discovery()?;
    Ok(count)
}

/// Creates a temporary user with the rules for `may`, or with a copy of another user's rules.
pub async fn create_temporary_user(
    server: &RedisServer,
    name: &str,
    temporary: &TemporaryUser,
) -> Result<(), Fault> {
    let session = server.session()?;
    let missing = || Fault::rejected(format!("there is no user `{}` at {}", temporary.role, session.place));
    let granted = match &temporary.permissions {
        Some(permissions) => permissions::to_acl_rules(permissions, session.info.is_clustered),
        None => session.read_user(&temporary.role).await?.ok_or_else(missing)?.rules,
    };
    let secret = format!("#{}", hash_password(temporary.login.password()));
    let mut rules = vec!["reset".to_owned(), secret, "on".to_owned()];
    rules.extend(granted);
    session.check_safe_to_save().await?;
    session.set_user(name, &rules).await?;
    session.save_users().await
}

pub async fn delete_user(server: &RedisServer, name: &str) -> Result<(), Fault> {
    let session = server.session()?;
    session.execute::<u64>(&["ACL", "DELUSER", name]).await?;
    session.save_users().await?;
    session.check_discovery()
}

/// The results of a change at several servers.
#[derive(Default)]
pub struct ChangeResults {
    succeeded: usize,
    is_unsaved: bool,
    failures: Vec<Fault>,
}

impl ChangeResults {
    pub fn from_results(results: impl IntoIterator<Item = Result<(), Fault>>) -> Self {
        let mut summary = Self::default();
        results.into_iter().for_each(|result| summary.add(result));
        summary
    }

    pub fn add(&mut self, result: Result<(), Fault>) {
        match result {
            Ok(()) => self.succeeded += 1,
            Err(fault) => self.failures.push(fault),
        }
    }

    /// Adds a result that says whether the change was saved.
    pub fn add_saved(&mut self, result: Result<bool, Fault>) {
        self.is_unsaved |= matches!(result, Ok(false));
        self.add(result.map(drop));
    }

    /// Summarizes where the change succeeded and failed. Fails if it succeeded nowhere.
    pub fn summarize(self, description: &str) -> Result<String, Fault> {
        let mut failures = self.failures.into_iter();
        if self.succeeded == 0
            && let Some(fault) = failures.next()
        {
            return Err(fault);
        }
        let failures: String = failures.map(|fault| format!("; failed elsewhere: {fault}")).collect();
        let mut note = format!("{description} at {}{failures}", format_server_count(self.succeeded));
        if self.is_unsaved {
            note.push_str(
                "; that was not saved at servers without a writable ACL file, so a restart undoes it",
            );
        }
        Ok(note)
    }
}

pub fn format_server_count(servers: usize) -> String {
    if servers == 1 { "1 server".to_owned() } else { format!("{servers} servers") }
}
