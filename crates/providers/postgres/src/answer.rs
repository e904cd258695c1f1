//! Classifies PostgreSQL errors by SQLSTATE (manual, appendix A) and server routine, never by message, which the server may
//! translate.

use std::error::Error as _;

use model::process::attempt::FailureClass;
use provider_sdk::{Fault, Probe, tls::with_certificate_advice};
use tokio_postgres::{
    Error,
    error::{DbError, Severity, SqlState},
};

/// The routine that reports a role as missing, unable to log in or over its connection limit. It runs after the password
/// check.
const SESSION_USER: &str = "InitializeSessionUserId";
/// Where it says that a database is missing or closed to the role: after the login itself.
const AFTER_LOGIN: [&str; 2] = ["InitPostgres", "CheckMyDatabase"];
/// Where it says `tuple concurrently updated`, when two sessions alter one role.
const CONCURRENT: &str = "simple_heap_";
/// What begins a verifier; a message that contains one is not passed on.
const VERIFIER: &str = "SCRAM-SHA-256$";

/// What a refused login tells of the password.
pub fn login_refused(error: &Error) -> Probe {
    let Some(answer) = error.as_db_error() else { return Probe::Unknown(not_connected(error)) };
    let routine = answer.routine().unwrap_or_default();
    let why = said(answer);
    match *answer.code() {
        SqlState::INVALID_PASSWORD => Probe::Refused(why),
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION if routine == SESSION_USER => Probe::Refused(why),
        // `pg_hba.conf` turned this host away: that says nothing of the password, nor of other hosts.
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            Probe::Unknown(Fault::rejected(format!("{why} (the password was not looked at)")))
        }
        _ if is_unknown_to_pooler(answer) => Probe::Unknown(Fault::rejected(why)),
        SqlState::TOO_MANY_CONNECTIONS if routine == SESSION_USER => Probe::Admitted(why),
        SqlState::INVALID_CATALOG_NAME | SqlState::INSUFFICIENT_PRIVILEGE => Probe::Admitted(why),
        _ if AFTER_LOGIN.contains(&routine) && answer.code() != &SqlState::CANNOT_CONNECT_NOW => {
            Probe::Admitted(why)
        }
        _ => Probe::Unknown(Fault::unreachable(why)),
    }
}

/// The same where a pooler answers. PgBouncer has one code for everything before version 1.21, and tells apart in English alone.
pub fn pooler_refused(error: &Error) -> Probe {
    const REFUSALS: [&str; 2] = ["authentication failed", "no such user"];
    match error.as_db_error() {
        Some(answer)
            if *answer.code() == SqlState::PROTOCOL_VIOLATION
                && REFUSALS.iter().any(|words| answer.message().contains(words)) =>
        {
            Probe::Refused(said(answer))
        }
        _ => login_refused(error),
    }
}

/// Classifies a failed admin login.
pub fn admin_refused(error: &Error, username: &str) -> Fault {
    let Some(answer) = error.as_db_error() else { return not_connected(error) };
    let why = said(answer);
    match *answer.code() {
        SqlState::INVALID_PASSWORD | SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            Fault::wrong_credential(format!("the administrative user `{username}` is refused: {why}"))
        }
        SqlState::INVALID_CATALOG_NAME | SqlState::INSUFFICIENT_PRIVILEGE => Fault::rejected(why),
        _ if is_unknown_to_pooler(answer) => Fault::rejected(why),
        _ => Fault::unreachable(why),
    }
}

/// Classifies the failure of a read-only statement.
pub fn unsent(error: &Error) -> Fault {
    Fault { effect: provider_sdk::Effect::None, ..sent(error) }
}

/// Classifies a failed write. It may have taken effect unless the server reported the failure.
pub fn sent(error: &Error) -> Fault {
    let Some(answer) = error.as_db_error() else {
        return Fault::lost(format!("the connection was lost before the reply: {}", chain(error)));
    };
    let why = said(answer);
    // The session died with it; whether before or after the commit, the reply does not say.
    if matches!(answer.parsed_severity(), Some(Severity::Fatal | Severity::Panic)) {
        return Fault::lost(format!("the session ended before the reply: {why}"));
    }
    match *answer.code() {
        SqlState::INSUFFICIENT_PRIVILEGE => Fault::rejected(format!("{why} (a grant is missing)")),
        SqlState::T_R_SERIALIZATION_FAILURE
        | SqlState::T_R_DEADLOCK_DETECTED
        | SqlState::LOCK_NOT_AVAILABLE
        | SqlState::QUERY_CANCELED
        // A standby: after a failover the name may lead to the primary again.
        | SqlState::READ_ONLY_SQL_TRANSACTION => Fault::retryable(why),
        _ if answer.code().code().starts_with("53") => Fault::retryable(why),
        SqlState::INTERNAL_ERROR if answer.routine().is_some_and(|it| it.starts_with(CONCURRENT)) => {
            Fault::retryable(why)
        }
        _ => Fault::rejected(why),
    }
}

/// Whether the server has refused a statement with a hashed password for a reason of its own: what it runs to check passwords
/// cannot look into one.
pub fn may_want_plain(error: &Error) -> bool {
    let codes =
        [SqlState::INTERNAL_ERROR, SqlState::INVALID_PARAMETER_VALUE, SqlState::FEATURE_NOT_SUPPORTED];
    error.as_db_error().is_some_and(|answer| {
        codes.contains(answer.code()) && !answer.routine().is_some_and(|it| it.starts_with(CONCURRENT))
    })
}

/// Whether a statement was given up because another transaction keeps what it changes.
pub fn is_locked(error: &Error) -> bool {
    error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE)
}

/// Whether another transaction changed the same row of the catalogue at the same time.
pub fn is_conflict(error: &Error) -> bool {
    error.as_db_error().is_some_and(|answer| {
        *answer.code() == SqlState::T_R_DEADLOCK_DETECTED
            || answer.routine().is_some_and(|it| it.starts_with(CONCURRENT))
    })
}

/// Whether a value cannot be of a column's type, or the type has no `=`.
pub fn is_unfit_value(error: &Error) -> bool {
    error.code().is_some_and(|code| code.code().starts_with("22") || *code == SqlState::UNDEFINED_FUNCTION)
}

pub fn is_denied(error: &Error) -> bool {
    error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE)
}

pub fn has_dependents(error: &Error) -> bool {
    error.code() == Some(&SqlState::DEPENDENT_OBJECTS_STILL_EXIST)
}

/// Whether a server has answered, or at least shown a certificate: then its other addresses are not asked.
pub fn is_from_server(error: &Error) -> bool {
    error.as_db_error().is_some() || is_untrusted(error)
}

/// Whether PostgreSQL itself sent the error. Poolers name no routine.
pub fn is_from_postgres(error: &Error) -> bool {
    error.as_db_error().is_some_and(|answer| answer.routine().is_some())
}

/// Whether a login failed in a way that it may not in another database.
pub fn may_differ_by_database(error: &Error) -> bool {
    error.code() == Some(&SqlState::INVALID_CATALOG_NAME)
        || (error.as_db_error().is_some() && matches!(login_refused(error), Probe::Unknown(_)))
}

pub fn is_unknown_role(error: &Error) -> bool {
    error.code() == Some(&SqlState::UNDEFINED_OBJECT)
}

/// PgBouncer serves only the databases that it is configured for.
fn is_unknown_to_pooler(answer: &DbError) -> bool {
    *answer.code() == SqlState::PROTOCOL_VIOLATION && answer.message().starts_with("no such database")
}

/// Classifies a connection failure without a server error.
fn not_connected(error: &Error) -> Fault {
    let class = if is_untrusted(error) { FailureClass::Permanent } else { FailureClass::Unreachable };
    with_certificate_advice(Fault::new(class, chain(error)))
}

/// Whether TLS itself, and not the network under it, ended the handshake; or the server shunned channel binding.
fn is_untrusted(error: &Error) -> bool {
    let mut source = error.source();
    while let Some(cause) = source {
        let inner = cause.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        if cause.is::<rustls::Error>() || inner.is_some_and(|inner| inner.is::<rustls::Error>()) {
            return true;
        }
        source = cause.source();
    }
    error.to_string().starts_with("authentication error")
}

/// The server's message, unless it quotes a verifier.
fn said(answer: &DbError) -> String {
    let message = answer.message();
    let message = if message.contains(VERIFIER) { "the statement was not understood" } else { message };
    format!("{message} (SQLSTATE {})", answer.code().code())
}

/// The error and what caused it; connection errors carry no secret.
fn chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}
