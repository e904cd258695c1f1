//! Changes ACL users at one Redis server.

use provider_sdk::{Effect, Fault, InstallRequest, RetireRequest, TemporaryUser};

use crate::{permissions, servers::Server, session::Session, user::hash};

/// A new password for a user, prepared for a server that has the user and can persist it.
pub struct Change<'a> {
    session: &'a Session,
    rules: Vec<String>,
}

impl<'a> Change<'a> {
    /// Checks that a server will accept the change. Returns `None` for a server that is not required and does not have
    /// the user.
    pub async fn prepare(server: &'a Server, request: &InstallRequest<'_>) -> Result<Option<Self>, Fault> {
        let session = server.session()?;
        let name = &request.login.principal;
        let Some(user) = session.user(name).await? else {
            let message =
                format!("there is no user `{name}` at {}: create it with its rules first", session.place);
            return if server.is_needed { Err(Fault::rejected(message)) } else { Ok(None) };
        };
        // Detect a server that cannot persist its users before changing them.
        session.save().await.map_err(|fault| Fault { effect: Effect::None, ..fault })?;
        let current = request.current.filter(|current| current.principal == *name);
        let current = current.map(|current| hash(current.password()));
        Ok(Some(Self { session, rules: user.adding(&hash(request.login.password()), current.as_deref()) }))
    }

    pub async fn make(&self, name: &str) -> Result<(), Fault> {
        let changed = async {
            self.session.set(name, &self.rules).await?;
            self.session.save().await
        };
        changed.await.map_err(|fault: Fault| Fault { effect: Effect::Unknown, ..fault })
    }
}

/// Retires a login at a server. Also installs the surviving login, in case the server was down when that was installed.
pub async fn end(server: &Server, request: &RetireRequest<'_>) -> Result<(), Fault> {
    let session = server.session()?;
    let name = &request.login.principal;
    let survivor = request.survivor.map(|survivor| (&survivor.principal, hash(survivor.password())));
    // Setting rules for a user that does not exist would create it.
    if let Some(user) = session.user(name).await? {
        let rules = match &survivor {
            Some((same, kept)) if *same == name => user.removing(&hash(request.login.password()), kept),
            Some(_) | None => vec!["off".to_owned(), "resetpass".to_owned()],
        };
        if !rules.is_empty() {
            session.set(name, &rules).await?;
        }
    }
    if let Some((other, kept)) = survivor.filter(|(other, _)| *other != name)
        && let Some(user) = session.user(other).await?.filter(|user| !user.has(&kept))
    {
        session.set(other, &user.adding(&kept, None)).await?;
    }
    session.save().await
}

/// Kills a user's sessions at a server. A retirement that was not persisted there is retried.
pub async fn cut(server: &Server, name: &str) -> Result<u64, Fault> {
    let session = server.session()?;
    if session.user(name).await?.is_none() {
        return Ok(0);
    }
    // The server runs one command at a time, so all earlier connections are closed when it replies.
    let count = session.send(&["CLIENT", "KILL", "USER", name]).await?;
    session.save().await?;
    Ok(count)
}

/// Creates a temporary user with the rules for `may`, or with a copy of another user's rules.
pub async fn lend(server: &Server, name: &str, temporary: &TemporaryUser) -> Result<(), Fault> {
    let session = server.session()?;
    let missing = || Fault::rejected(format!("there is no user `{}` at {}", temporary.role, session.place));
    let granted = match &temporary.may {
        Some(may) => permissions::rules(may, session.about.is_clustered),
        None => session.user(&temporary.role).await?.ok_or_else(missing)?.rules,
    };
    let secret = format!("#{}", hash(temporary.login.password()));
    let mut rules = vec!["reset".to_owned(), secret, "on".to_owned()];
    rules.extend(granted);
    session.set(name, &rules).await?;
    session.save().await
}

pub async fn delete(server: &Server, name: &str) -> Result<(), Fault> {
    let session = server.session()?;
    session.send::<u64>(&["ACL", "DELUSER", name]).await?;
    session.save().await
}

/// The results of a change at several servers.
#[derive(Default)]
pub struct Tally {
    done: usize,
    missed: Vec<Fault>,
}

impl Tally {
    pub fn of(results: impl IntoIterator<Item = Result<(), Fault>>) -> Self {
        let mut tally = Self::default();
        results.into_iter().for_each(|result| tally.add(result));
        tally
    }

    pub fn add(&mut self, result: Result<(), Fault>) {
        match result {
            Ok(()) => self.done += 1,
            Err(fault) => self.missed.push(fault),
        }
    }

    /// Summarizes where the change succeeded and failed. Fails if it succeeded nowhere.
    pub fn tell(self, done: &str) -> Result<String, Fault> {
        let mut missed = self.missed.into_iter();
        if self.done == 0
            && let Some(fault) = missed.next()
        {
            return Err(fault);
        }
        let missed: String = missed.map(|fault| format!("; failed elsewhere: {fault}")).collect();
        Ok(format!("{done} at {}{missed}", count(self.done)))
    }
}

pub fn count(servers: usize) -> String {
    if servers == 1 { "1 server".to_owned() } else { format!("{servers} servers") }
}
