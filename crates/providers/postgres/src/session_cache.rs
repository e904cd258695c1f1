//! Keeps admin sessions open between steps, because a login costs more than the statements that follow.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use aws_lc_rs::digest::{SHA256, digest};
use provider_sdk::{
    ExpiringList, Login, Probe,
    certificate::{CLIENT_CERTIFICATE, CLIENT_KEY},
};
use tokio::{runtime::Handle, time::sleep};

use crate::{admin_session::AdminSession, session::PostgresConnector, settings::PostgresSettings};

/// How long a session is reused after its login. This is short for three reasons: `inspection::list_sessions` reports
/// sessions older than five seconds as an application's, the host name may have moved to another server, and idle
/// sessions use up the server's connections.
const MAX_AGE: Duration = Duration::from_secs(4);

static IDLE_SESSIONS: Mutex<Vec<(SessionKey, AdminSession)>> = Mutex::new(Vec::new());
static LOGIN_TESTS: ExpiringList<(SessionKey, Arc<LastLoginTest>)> = ExpiringList::new(MAX_AGE);

/// When the last test login began, and whether it succeeded. The lock is held during a test, so other steps wait for it.
type LastLoginTest = tokio::sync::Mutex<Option<(Instant, bool)>>;

/// What a session was opened with.
#[derive(PartialEq)]
struct SessionKey {
    /// Of the password, the client certificate and its key.
    secret_hashes: [Vec<u8>; 3],
    user: String,
    settings: PostgresSettings,
}

impl SessionKey {
    fn new(settings: &PostgresSettings, admin: &Login) -> Self {
        let secrets = [
            admin.password(),
            admin.material.get(CLIENT_CERTIFICATE.name),
            admin.material.get(CLIENT_KEY.name),
        ];
        let secret_hashes = secrets.map(|secret| digest(&SHA256, secret.as_bytes()).as_ref().to_vec());
        Self { secret_hashes, user: admin.principal.clone(), settings: settings.clone() }
    }
}

fn lock_idle() -> MutexGuard<'static, Vec<(SessionKey, AdminSession)>> {
    IDLE_SESSIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a session is cached, and the admin login has succeeded within the last `within`. If no cached session is that
/// recent, this runs a test login, whose result concurrent steps share.
pub(super) async fn confirm_login(server: &PostgresConnector, admin: &Login, within: Duration) -> bool {
    let (key, asked_at) = (SessionKey::new(server.settings(), admin), Instant::now());
    let within = within.min(MAX_AGE);
    let newest =
        lock_idle().iter().filter(|(other, _)| *other == key).map(|(_, session)| session.age()).min();
    match newest {
        None => return false,
        Some(age) if age < within => return true,
        Some(_) => {}
    }
    let shared = LOGIN_TESTS.find(|(other, test)| (*other == key).then(|| Arc::clone(test)));
    let shared = shared.unwrap_or_else(|| {
        let test = Arc::default();
        LOGIN_TESTS.insert((key, Arc::clone(&test)));
        test
    });
    let mut last = shared.lock().await;
    if let Some((_, has_worked)) = last.filter(|(started_at, _)| *started_at + within > asked_at) {
        return has_worked;
    }
    let started_at = Instant::now();
    let has_worked = server.probe_in_database(admin, &server.settings().database).await == Probe::Live;
    *last = Some((started_at, has_worked));
    has_worked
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
    let (key, mut sessions) = (SessionKey::new(settings, admin), lock_idle());
    // A series of checks that each need a new session must not take all of the server's connections. Urgent steps may
    // exceed `max_connections`, so the cache holds twice that many sessions.
    let idle = sessions.iter().filter(|(other, _)| *other == key).count();
    if session.is_closed() || idle >= 2 * settings.max_connections {
        return;
    }
    sessions.push((key, session));
    drop(sessions);
    runtime.spawn(async move {
        sleep(remaining).await;
        lock_idle().retain(|(_, session)| session.age() < MAX_AGE);
    });
}

#[cfg(test)]
mod tests {
    use provider_sdk::Material;

    use super::*;

    #[test]
    fn a_session_is_shared_only_if_every_admin_secret_is_the_same() {
        let params = [("host", "db"), ("admin_user", "revolve")];
        let params = params.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let settings = PostgresSettings::parse(&params).unwrap();
        let secrets = ["password", "client_certificate", "client_key"];
        let key_with_other = |changed: &str| {
            let fields = secrets.map(|name| {
                let value = if name == changed { "other" } else { "same" };
                (name.to_owned(), secrecy::SecretString::from(value))
            });
            SessionKey::new(&settings, &Login::new("revolve", Material::new(fields)))
        };
        let is_shared = |changed: &str| key_with_other(changed) == key_with_other("");
        assert!(is_shared("nothing"));
        for name in secrets {
            assert!(!is_shared(name), "{name}");
        }
    }
}
