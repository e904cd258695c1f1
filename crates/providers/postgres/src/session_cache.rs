//! Keeps admin sessions open between steps, because a login costs more than the statements that follow.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use aws_lc_rs::digest::{SHA256, digest};
use provider_sdk::{Login, Recent};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use crate::{admin_session::AdminSession, settings::PostgresSettings};

/// How long a session is used after its login, so that a changed admin password is noticed.
const MAX_AGE: Duration = Duration::from_secs(60);
/// How long a session may be idle while another one at the same server is idle too.
const SPARE_TTL: Duration = Duration::from_secs(1);

static IDLE_SESSIONS: Mutex<IdleSessions> =
    Mutex::new(IdleSessions { sessions: Vec::new(), next_sweep: None });
static LOGINS: Recent<SessionKey> = Recent::new(Duration::from_secs(1));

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

struct IdleSession {
    key: SessionKey,
    since: Instant,
    client: AdminSession,
}

struct IdleSessions {
    /// The longest idle first.
    sessions: Vec<IdleSession>,
    /// Set while a task sweeps them. It is in the past if that task's runtime has ended.
    next_sweep: Option<Instant>,
}

fn lock_idle() -> MutexGuard<'static, IdleSessions> {
    IDLE_SESSIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn record_login(settings: &PostgresSettings, admin: &Login) {
    LOGINS.insert(SessionKey::new(settings, admin));
}

pub(super) fn has_just_logged_in(settings: &PostgresSettings, admin: &Login) -> bool {
    LOGINS.contains(&SessionKey::new(settings, admin))
}

/// Takes an idle session that was opened with the same settings and login. It may have been closed in the meantime.
pub(super) fn take(settings: &PostgresSettings, admin: &Login) -> Option<AdminSession> {
    let (key, sessions) = (SessionKey::new(settings, admin), &mut lock_idle().sessions);
    let usable =
        sessions.iter().enumerate().filter(|(_, idle)| idle.key == key && idle.client.age() < MAX_AGE);
    // A new backend process has to read the catalogue first, so prefer the session that has been used most.
    let (index, _) = usable.max_by_key(|(_, idle)| idle.client.prepared_count())?;
    Some(sessions.remove(index).client)
}

pub(super) fn put(settings: &PostgresSettings, admin: &Login, client: AdminSession) {
    let Ok(runtime) = Handle::try_current() else { return };
    if client.is_closed() {
        return;
    }
    let (mut idle, now) = (lock_idle(), Instant::now());
    idle.sessions.push(IdleSession { key: SessionKey::new(settings, admin), since: now, client });
    if idle.next_sweep.is_none_or(|next| next + SPARE_TTL < now) {
        idle.next_sweep = Some(now + SPARE_TTL);
        runtime.spawn(async {
            sleep(SPARE_TTL).await;
            while sweep() {
                sleep(SPARE_TTL).await;
            }
        });
    }
}

/// Closes the sessions that are old or spare, and returns whether any is left.
fn sweep() -> bool {
    let mut idle = lock_idle();
    let mut kept: Vec<IdleSession> = Vec::new();
    for session in std::mem::take(&mut idle.sessions).into_iter().rev() {
        let is_spare =
            session.since.elapsed() >= SPARE_TTL && kept.iter().any(|newer| newer.key == session.key);
        if !is_spare && session.client.age() < MAX_AGE && !session.client.is_closed() {
            kept.push(session);
        }
    }
    kept.reverse();
    idle.next_sweep = (!kept.is_empty()).then(|| Instant::now() + SPARE_TTL);
    idle.sessions = kept;
    idle.next_sweep.is_some()
}
