//! Keeps admin sessions open between steps, because a login costs more than the statements that follow.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use provider_sdk::Login;
use tokio::{runtime::Handle, time::sleep};

use crate::{admin_session::AdminSession, settings::PostgresSettings};

/// How long a session is used after its login. The survey of a target takes older ones for an application's, a session
/// may be at a server that the host's name has left, and idle ones use up the server's connections.
const MAX_AGE: Duration = Duration::from_secs(4);

static IDLE_SESSIONS: Mutex<Vec<(SessionKey, AdminSession)>> = Mutex::new(Vec::new());

/// What a session was opened with.
#[derive(PartialEq)]
struct SessionKey {
    password_hash: Vec<u8>,
    user: String,
    settings: PostgresSettings,
}

impl SessionKey {
    fn new(settings: &PostgresSettings, admin: &Login) -> Self {
        let password_hash = digest(&SHA256, admin.password().as_bytes()).as_ref().to_vec();
        Self { password_hash, user: admin.principal.clone(), settings: settings.clone() }
    }
}

fn lock_idle() -> MutexGuard<'static, Vec<(SessionKey, AdminSession)>> {
    IDLE_SESSIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn has_session(settings: &PostgresSettings, admin: &Login) -> bool {
    let key = SessionKey::new(settings, admin);
    lock_idle().iter().any(|(other, _)| *other == key)
}

/// Takes an idle session that was opened with the same settings and login. It may have been closed in the meantime.
pub(super) fn take(settings: &PostgresSettings, admin: &Login) -> Option<AdminSession> {
    let (key, mut sessions) = (SessionKey::new(settings, admin), lock_idle());
    let usable =
        sessions.iter().enumerate().filter(|(_, (other, session))| *other == key && session.age() < MAX_AGE);
    // A new backend process has to read the catalogue first, so prefer the session that has been used most.
    let (index, _) = usable.max_by_key(|(_, (_, session))| session.prepared_count())?;
    Some(sessions.swap_remove(index).1)
}

pub(super) fn put(settings: &PostgresSettings, admin: &Login, session: AdminSession) {
    let (Ok(runtime), Some(remaining)) = (Handle::try_current(), MAX_AGE.checked_sub(session.age())) else {
        return;
    };
    if session.is_closed() {
        return;
    }
    lock_idle().push((SessionKey::new(settings, admin), session));
    runtime.spawn(async move {
        sleep(remaining).await;
        lock_idle().retain(|(_, session)| session.age() < MAX_AGE);
    });
}
