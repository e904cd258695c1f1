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

use crate::{admin_session::AdminSession, settings::PostgresSettings};

/// How long an idle session stays cached for the next step.
const IDLE_TTL: Duration = Duration::from_secs(1);
/// Timeout of the health check.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

static SESSION_CACHE: Mutex<Vec<CachedSession>> = Mutex::new(Vec::new());

struct CachedSession {
    settings: PostgresSettings,
    user: String,
    password: SecretString,
    expires_at: Instant,
    client: AdminSession,
}

fn lock_cache() -> MutexGuard<'static, Vec<CachedSession>> {
    SESSION_CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes a cached session that was opened with the same settings and login, and still responds. Running `setup` resets
/// the session settings that the previous step changed.
pub(super) async fn take(settings: &PostgresSettings, admin: &Login, setup: &str) -> Option<AdminSession> {
    loop {
        let session = {
            let mut cache = lock_cache();
            let is_same = |cached: &CachedSession| {
                cached.expires_at > Instant::now()
                    && cached.settings == *settings
                    && cached.user == admin.principal
                    && cached.password.expose_secret() == admin.password()
            };
            let matching = cache.iter().enumerate().filter(|(_, cached)| is_same(cached));
            // A new backend process has to read the catalogue first, so prefer the session that has been used most.
            let (index, _) = matching.max_by_key(|(_, cached)| cached.client.prepared_count())?;
            cache.swap_remove(index).client
        };
        if matches!(timeout(HEALTH_CHECK_TIMEOUT, session.batch_execute(setup)).await, Ok(Ok(()))) {
            return Some(session);
        }
    }
}

pub(super) fn put(settings: &PostgresSettings, admin: &Login, client: AdminSession) {
    let Ok(runtime) = Handle::try_current() else { return };
    if client.is_closed() {
        return;
    }
    lock_cache().push(CachedSession {
        settings: settings.clone(),
        user: admin.principal.clone(),
        password: admin.password().into(),
        expires_at: Instant::now() + IDLE_TTL,
        client,
    });
    runtime.spawn(async {
        sleep(IDLE_TTL).await;
        let now = Instant::now();
        lock_cache().retain(|cached| cached.expires_at > now);
    });
}
