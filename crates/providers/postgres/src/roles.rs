//! Changes PostgreSQL roles and terminates their sessions.

use std::{
    collections::BTreeMap,
    num::NonZeroU32,
    time::{Duration, Instant},
};

use postgres_protocol::{
    escape::{escape_identifier, escape_literal},
    password::md5,
};
use provider_sdk::{Fault, Login, TEMPORARY_PREFIX};
use tokio_postgres::Row;
use types::time::Time;
use zeroize::Zeroizing;

use crate::admin_session::AdminSession;
use crate::check_role_name;
use crate::errors;
use crate::renamed;
use crate::settings::PasswordForm;
use crate::temporary::summarize_list;
use crate::topology::PrimaryServer;
use crate::verifier;

/// An SQL condition on a row of `pg_roles`: the role has not been disabled by either kind of [`DisablingChange`].
macro_rules! can_login {
    () => {
        "(rolcanlogin AND coalesce(rolvaliduntil > '1970-01-03', true))"
    };
}
pub(crate) use can_login;

const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for connections that are still logging in, as any role.
const MAX_LOGIN_WAIT: Duration = Duration::from_secs(2);

/// How long a role change waits for a lock before inspecting its holders.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum attempts at a role change, with the lock holders terminated between attempts.
const MAX_LOCK_ATTEMPTS: u32 = 10;

/// Sets a role's password and allows it to log in. If the password would expire before `needed_until`, extends it.
pub async fn set_password(
    client: &AdminSession,
    login: &Login,
    form: PasswordForm,
    needed_until: Time,
    is_own_login: bool,
) -> Result<String, Fault> {
    const EXPIRY: &str = "SELECT (extract(epoch FROM rolvaliduntil) * 1000)::bigint FROM pg_roles \
        WHERE rolname = $1 AND isfinite(rolvaliduntil)";
    let name = &login.principal;
    let role = quote_role(name)?;
    let expiry =
        client.query_opt(EXPIRY, &[name]).await.map_err(|error| errors::classify_read_error(&error))?;
    let too_early = |expiry: i64| expiry < i64::try_from(needed_until.0).unwrap_or(i64::MAX);
    let expiry: Option<i64> = expiry.map(|row| row.get(0));
    // `DisablingChange::Expire` sets the expiry to the epoch if the role had none.
    let had_no_expiry = expiry == Some(0);
    let is_extended = !had_no_expiry && expiry.is_some_and(too_early);
    let valid_until_clause = if had_no_expiry {
        " VALID UNTIL 'infinity'".to_owned()
    } else if is_extended {
        format!(" VALID UNTIL {}", escape_literal(&needed_until.to_string()))
    } else {
        String::new()
    };
    let (password, format_note) = password_literal(client, login, form).await?;
    // From PostgreSQL 16 on, a role may change its own password but not its attributes.
    let enable = if is_own_login { "" } else { " LOGIN" };
    let statement =
        Zeroizing::new(format!("ALTER ROLE {role}{enable} PASSWORD {}{valid_until_clause}", *password));
    client.batch_execute(&statement).await.map_err(|error| classify_password_error(&error, login, form))?;
    let expiry_note = if is_extended { format!(", valid until {needed_until}") } else { String::new() };
    Ok(format!("`{name}` has a new password{format_note}{expiry_note}"))
}

/// Classifies the server's rejection of a new password, and redacts the password.
pub fn classify_password_error(error: &tokio_postgres::Error, login: &Login, form: PasswordForm) -> Fault {
    if errors::is_unknown_role(error) {
        let name = &login.principal;
        return Fault::rejected(format!("role `{name}` does not exist: create it with its grants first"));
    }
    let mut fault = errors::classify_write_error(error);
    fault.message = provider_sdk::secret::redact(&fault.message, [login.password()]);
    if form == PasswordForm::Hashed && errors::may_need_plaintext(error) {
        return fault
            .with_advice("if the server does not accept hashed passwords, declare `password_form: plain`");
    }
    fault
}

/// How to keep a role from logging in. The server starts subscriptions and scheduled jobs only for a role with `LOGIN`, so
/// a role that may have those gets an expiry in 1970 instead of `NOLOGIN`. The date records what [`set_password`] must
/// restore: 1 January if the role had no expiry, and 2 January if it had one.
#[derive(Clone, Copy, Debug)]
pub enum DisablingChange {
    NoLogin,
    Expire { had_expiry: bool },
}

impl DisablingChange {
    pub fn statement(self, name: &str) -> String {
        let clause = match self {
            Self::NoLogin => "NOLOGIN",
            Self::Expire { had_expiry: false } => "VALID UNTIL '1970-01-01 00:00+00'",
            Self::Expire { had_expiry: true } => "VALID UNTIL '1970-01-02 00:00+00'",
        };
        format!("ALTER ROLE {} {clause} PASSWORD NULL", escape_identifier(name))
    }

    pub fn describe(self, name: &str) -> String {
        match self {
            Self::NoLogin => format!("`{name}` has no password and may not log in"),
            Self::Expire { .. } => {
                format!(
                    "`{name}` has no password, and keeps LOGIN because background work may run as that role"
                )
            }
        }
    }
}

/// Returns the change for each of the roles that exists. Scheduled jobs are hidden from other roles, so a running scheduler
/// is enough to keep `LOGIN`.
pub async fn read_disabling_changes(
    client: &AdminSession,
    names: &[&str],
) -> Result<BTreeMap<String, DisablingChange>, Fault> {
    const QUERY: &str = "SELECT rolname::text, coalesce(isfinite(rolvaliduntil) AND rolvaliduntil > 'epoch', false), \
            oid IN (SELECT subowner FROM pg_subscription) OR EXISTS (SELECT FROM pg_stat_activity \
                WHERE application_name IN ('pg_cron scheduler', 'TimescaleDB Background Worker Launcher')) \
        FROM pg_roles WHERE rolname = ANY($1)";
    let rows = client.query(QUERY, &[&names]).await.map_err(|error| errors::classify_read_error(&error))?;
    let to_change = |row: Row| {
        let (name, had_expiry, has_background_work): (String, bool, bool) =
            (row.get(0), row.get(1), row.get(2));
        let keeps_login = has_background_work && !name.starts_with(TEMPORARY_PREFIX);
        (name, if keeps_login { DisablingChange::Expire { had_expiry } } else { DisablingChange::NoLogin })
    };
    Ok(rows.into_iter().map(to_change).collect())
}

/// Removes a role's password and its right to log in. Terminates any session whose open transaction blocks that, so no
/// client can delay it. A renamed temporary role gets its name back, so that the later steps find it.
pub async fn retire(primary: &PrimaryServer, login: &Login) -> Result<String, Fault> {
    let (client, username) = (&*primary.session, login.principal.as_str());
    let (role, mut change) = (quote_role(username)?, DisablingChange::NoLogin);
    if !username.starts_with(TEMPORARY_PREFIX) {
        change = read_disabling_changes(client, &[username]).await?.remove(username).unwrap_or(change);
    }
    let timeout = LOCK_TIMEOUT.as_millis();
    // The commit is local, because the password would keep working while it waited for a synchronous standby that is
    // down. Standbys are tested later.
    let setup = format!("SET LOCAL lock_timeout = {timeout}; SET LOCAL synchronous_commit = local");
    let disable = change.statement(username);
    let mut statement = format!("{setup}; {disable}");
    let mut result = change.describe(username);
    let mut terminated: Vec<String> = Vec::new();
    for _ in 0..MAX_LOCK_ATTEMPTS {
        match client.batch_execute(&statement).await {
            Ok(()) if terminated.is_empty() => return Ok(result),
            Ok(()) => {
                let holders = summarize_list(terminated);
                return Ok(format!("{result}; it was locked, so Revolve terminated {holders}"));
            }
            Err(error) if errors::is_unknown_role(&error) => {
                let Some(new_name) = renamed::identify(primary, login).await? else {
                    return Ok(format!("there is no role `{username}`"));
                };
                statement = format!(
                    "{setup}; ALTER ROLE {} RENAME TO {role}; {disable}",
                    escape_identifier(&new_name)
                );
                result = format!("{result}; it had been renamed to `{new_name}`");
            }
            Err(error) if errors::is_lock_timeout(&error) => {
                terminated.extend(terminate_lock_holders(client, username).await?);
            }
            Err(error) => return Err(errors::classify_write_error(&error)),
        }
    }
    let holders = terminated.last().map(|last| format!("; the last was {last}")).unwrap_or_default();
    Err(Fault::retryable(format!(
        "other sessions keep `{username}` locked, and reconnect as soon as they are terminated{holders}"
    )))
}

/// Terminates the sessions with an uncommitted change to any role, if their transaction is older than 400 ms or they
/// belong to `username`. Returns a description of each.
async fn terminate_lock_holders(client: &AdminSession, username: &str) -> Result<Vec<String>, Fault> {
    const LOCK_HOLDERS: &str = "SELECT DISTINCT session.pid, session.usename::text FROM pg_locks AS held \
        JOIN pg_stat_activity AS session USING (pid) \
        WHERE held.locktype = 'relation' AND held.relation = 'pg_authid'::regclass AND held.granted \
            AND held.mode <> 'AccessShareLock' AND session.pid <> pg_backend_pid() \
            AND (session.usename = $1 OR session.xact_start IS NULL \
                OR session.xact_start < clock_timestamp() - interval '400 ms')";
    let holders = client
        .query(LOCK_HOLDERS, &[&username])
        .await
        .map_err(|error| errors::classify_read_error(&error))?;
    let mut terminated = Vec::new();
    for holder in &holders {
        let (pid, user): (i32, Option<String>) = (holder.get(0), holder.get(1));
        let session = format!("session {pid} of `{}`", user.as_deref().unwrap_or("unknown"));
        client.query("SELECT pg_terminate_backend($1)", &[&pid]).await.map_err(|error| {
            errors::classify_read_error(&error)
                .into_retryable()
                .with_context(&format!("{session} keeps `{username}` locked, and cannot be terminated"))
        })?;
        terminated.push(session);
    }
    Ok(terminated)
}

/// Terminates the roles' sessions that began before this call. Once none is left, returns the role name of each session.
///
/// A session that used an old password began before the password changed, and so before this call. It is missed only if
/// its login takes longer than [`MAX_LOGIN_WAIT`]. The cutoff spares clients that reconnect with a new password.
pub async fn terminate_sessions(client: &AdminSession, names: &[&str]) -> Result<Vec<String>, Fault> {
    // A session is listed with its role only after its password was checked. Until then, it is in a transaction, and
    // before version 18 it is not listed at all. `backend_type` needs `pg_read_all_stats`.
    const LOGGING_IN: &str = "SELECT (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, \
        ARRAY(SELECT pid FROM pg_locks WHERE locktype = 'virtualxid' AND pid NOT IN \
            (SELECT pid FROM pg_stat_get_activity(NULL) WHERE usesysid IS NOT NULL OR coalesce( \
                backend_type NOT IN ('client backend', 'walsender'), current_setting('server_version_num')::int < 180000)))";
    // A session whose start time is hidden from the admin user may be an old one. A subscription's worker has used no password.
    const TERMINATE: &str = "SELECT pid, usename::text, pg_terminate_backend(pid) FROM pg_stat_activity \
        WHERE usename = ANY($1) AND pid <> pg_backend_pid() \
            AND pid NOT IN (SELECT pid FROM pg_stat_subscription WHERE pid IS NOT NULL) AND (backend_start IS NULL \
            OR backend_start < timestamptz 'epoch' + $2::bigint * interval '1 microsecond')";

    let read_logging_in = async || {
        let row =
            client.query_one(LOGGING_IN, &[]).await.map_err(|error| errors::classify_read_error(&error))?;
        Ok::<(i64, Vec<i32>), Fault>((row.get(0), row.get(1)))
    };
    let (cutoff_micros, mut logging_in) = read_logging_in().await?;
    let (started, mut pause) = (Instant::now(), FIRST_POLL_INTERVAL);
    let mut terminated = BTreeMap::<i32, String>::new();
    loop {
        let is_done_waiting = logging_in.is_empty() || started.elapsed() >= MAX_LOGIN_WAIT;
        let rows = client
            .query(TERMINATE, &[&names, &cutoff_micros])
            .await
            .map_err(|error| errors::classify_write_error(&error))?;
        if rows.is_empty() && is_done_waiting {
            if !logging_in.is_empty() {
                tracing::warn!(roles = names.len(), pids = ?logging_in, "unfinished logins of unknown roles were left open");
            }
            break;
        }
        terminated.extend(rows.iter().map(|row| (row.get::<_, i32>(0), row.get::<_, String>(1))));
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(MAX_POLL_INTERVAL);
        if !logging_in.is_empty() {
            let (_, still_logging_in) = read_logging_in().await?;
            logging_in.retain(|pid| still_logging_in.contains(pid));
        }
    }
    Ok(terminated.into_values().collect())
}

pub fn quote_role(name: &str) -> Result<String, Fault> {
    check_role_name(name).map_err(Fault::permanent)?;
    Ok(escape_identifier(name))
}

/// Returns the password in the given form as an SQL literal, and a remark for the step's note. The hashed form
/// (RFC 5803) is computed here and cannot be used to log in.
pub async fn password_literal(
    client: &AdminSession,
    login: &Login,
    form: PasswordForm,
) -> Result<(Zeroizing<String>, &'static str), Fault> {
    // The number of rounds is a setting from version 16 on.
    const HASH_SETTINGS: &str = "SELECT current_setting('password_encryption') = 'md5', \
        coalesce(current_setting('scram_iterations', true), '0')::int";
    let password = login.password();
    if form == PasswordForm::Plain {
        return Ok((Zeroizing::new(escape_literal(password)), ""));
    }
    let row =
        client.query_one(HASH_SETTINGS, &[]).await.map_err(|error| errors::classify_read_error(&error))?;
    // Follows the server's setting, so that clients which support only md5 can still log in.
    let (hash, note) = if row.get(0) {
        (md5(password.as_bytes(), &login.principal), ", stored as md5 to match the server's setting")
    } else {
        let iterations = u32::try_from(row.get::<_, i32>(1)).ok().and_then(NonZeroU32::new);
        (verifier::scram_verifier(password, iterations.unwrap_or(verifier::DEFAULT_ITERATIONS)).await, "")
    };
    Ok((Zeroizing::new(escape_literal(&hash)), note))
}
