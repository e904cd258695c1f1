//! Caches admin sessions briefly between steps, because a login costs more than the statements that follow.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use provider_sdk::Login;
use secrecy::{ExposeSecret as _, SecretString};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep, timeout},
};

use crate::{admin_session::AdminSession, settings::Settings};

/// How long a session waits for the next step.
const KEPT_FOR: Duration = Duration::from_secs(1);
/// Timeout of the health check.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

static KEPT: Mutex<Vec<CachedSession>> = Mutex::new(Vec::new());

struct CachedSession {
    settings: Settings,
    user: String,
    password: SecretString,
    until: Instant,
    client: AdminSession,
}

fn kept() -> MutexGuard<'static, Vec<CachedSession>> {
    KEPT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A session that was opened with the same settings by the same login, and still answers. What the step before has set for itself is
/// set back by `setup`.
pub(super) async fn take(settings: &Settings, admin: &Login, setup: &str) -> Option<AdminSession> {
    loop {
        let found = {
            let mut kept = kept();
            let is_same = |it: &CachedSession| {
                it.until > Instant::now()
                    && it.settings == *settings
                    && it.user == admin.principal
                    && it.password.expose_secret() == admin.password()
            };
            let fitting = kept.iter().enumerate().filter(|(_, it)| is_same(it));
            // A new process of the server has to read the catalogue first, so the session that has done most goes first.
            let (at, _) = fitting.max_by_key(|(_, it)| it.client.prepared_count())?;
            kept.swap_remove(at).client
        };
        if matches!(timeout(ANSWERS_WITHIN, found.batch_execute(setup)).await, Ok(Ok(()))) {
            return Some(found);
        }
    }
}

pub(super) fn keep(settings: &Settings, admin: &Login, client: AdminSession) {
    let Ok(runtime) = Handle::try_current() else { return };
    if client.is_closed() {
        return;
    }
    kept().push(CachedSession {
        settings: settings.clone(),
        user: admin.principal.clone(),
        password: admin.password().into(),
        until: Instant::now() + KEPT_FOR,
        client,
    });
    runtime.spawn(async {
        sleep(KEPT_FOR).await;
        let now = Instant::now();
        kept().retain(|it| it.until > now);
    });
}
