//! Classifies PostgreSQL errors by SQLSTATE (manual, appendix A) and server routine, because the server may translate its
//! messages. Only the errors of PgBouncer and of the client library, which lack such codes, are recognized by their text.

use std::{fmt::Display, io};

use provider_sdk::{Fault, Probe, tls::with_certificate_advice};
use tokio_postgres::{
    Error,
    error::{DbError, Severity, SqlState},
};
use types::observation::FailureClass;

/// The routine that reports a role as missing, unable to log in or over its connection limit. It runs after the
/// password check.
const SESSION_USER_ROUTINE: &str = "InitializeSessionUserId";
/// The routines that report a database as missing or inaccessible to the role. They run after authentication.
const POST_AUTH_ROUTINES: [&str; 2] = ["InitPostgres", "CheckMyDatabase"];
/// Prefix of the routines that report `tuple concurrently updated` when two sessions alter the same role.
const CONCURRENT_UPDATE_PREFIX: &str = "simple_heap_";
/// The SQLSTATE class for a lack of disk space, memory or connections.
const INSUFFICIENT_RESOURCES_CLASS: &str = "53";
/// The SQLSTATE class for a value that does not fit its type.
const DATA_EXCEPTION_CLASS: &str = "22";
/// Prefix of a SCRAM verifier. Messages that contain one are redacted.
const VERIFIER_PREFIX: &str = "SCRAM-SHA-256$";

/// Why a login failed.
#[derive(Debug)]
pub enum LoginError {
    Server(ServerError),
    Connection {
        message: String,
        /// Whether TLS or the authentication of the server failed, rather than the network.
        is_untrusted: bool,
    },
}

/// An error that a server or a pooler has sent.
#[derive(Debug)]
pub struct ServerError {
    pub code: SqlState,
    pub routine: Option<String>,
    pub message: String,
}

impl LoginError {
    pub fn io(context: &str, error: &io::Error) -> Self {
        Self::Connection {
            message: format!("{context}: {}", format_error_chain(error)),
            is_untrusted: is_tls_error(error),
        }
    }

    pub fn untrusted(reason: impl Display) -> Self {
        Self::Connection { message: format!("authentication error: {reason}"), is_untrusted: true }
    }

    /// Returns the server's error, or else the fault of the connection.
    fn server_error(&self) -> Result<&ServerError, Fault> {
        match self {
            Self::Server(error) => Ok(error),
            Self::Connection { message, is_untrusted } => {
                let class = if *is_untrusted { FailureClass::Permanent } else { FailureClass::Unreachable };
                Err(with_certificate_advice(Fault::new(class, message.clone())))
            }
        }
    }
}

impl From<io::Error> for LoginError {
    fn from(error: io::Error) -> Self {
        Self::io("error communicating with the server", &error)
    }
}

impl From<Error> for LoginError {
    fn from(error: Error) -> Self {
        match error.as_db_error() {
            Some(db_error) => Self::Server(db_error.into()),
            None => Self::Connection {
                message: format_error_chain(&error),
                // The library has no code for a server that did not use channel binding.
                is_untrusted: is_tls_error(&error) || error.to_string().starts_with("authentication error"),
            },
        }
    }
}

impl From<&DbError> for ServerError {
    fn from(error: &DbError) -> Self {
        let routine = error.routine().map(str::to_owned);
        Self { code: error.code().clone(), routine, message: error.message().to_owned() }
    }
}

/// Classifies a failed login by what it proves about the password.
pub fn classify_login_error(error: &LoginError) -> Probe {
    let db_error = match error.server_error() {
        Ok(db_error) => db_error,
        Err(fault) => return Probe::Unknown(fault),
    };
    let routine = db_error.routine.as_deref().unwrap_or_default();
    let reason = server_message(db_error);
    match db_error.code {
        SqlState::INVALID_PASSWORD => Probe::Refused(reason),
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION if routine == SESSION_USER_ROUTINE => {
            Probe::Refused(reason)
        }
        // `pg_hba.conf` rejected this host, which proves nothing about the password or about other hosts.
        SqlState::INVALID_AUTHORIZATION_SPECIFICATION => {
            Probe::Unknown(Fault::rejected(format!("{reason} (the password was not checked)")))
        }
        _ if is_unknown_to_pooler(db_error) => Probe::Unknown(Fault::rejected(reason)),
        SqlState::TOO_MANY_CONNECTIONS if routine == SESSION_USER_ROUTINE => Probe::Admitted(reason),
        SqlState::INVALID_CATALOG_NAME | SqlState::INSUFFICIENT_PRIVILEGE => Probe::Admitted(reason),
        _ if POST_AUTH_ROUTINES.contains(&routine) && db_error.code != SqlState::CANNOT_CONNECT_NOW => {
            Probe::Admitted(reason)
        }
        _ => Probe::Unknown(Fault::unreachable(reason)),
    }
}

/// Like [`classify_login_error`], but also for poolers. Before version 1.21, PgBouncer uses one code for all errors, so only
/// the English message distinguishes them.
pub fn classify_pooler_login_error(error: &LoginError) -> Probe {
    const REFUSALS: [&str; 2] = ["authentication failed", "no such user"];
    match error.server_error() {
        Ok(db_error)
            if db_error.code == SqlState::PROTOCOL_VIOLATION
                && REFUSALS.iter().any(|words| db_error.message.contains(words)) =>
        {
            Probe::Refused(server_message(db_error))
        }
        Ok(_) | Err(_) => classify_login_error(error),
    }
}

/// Classifies a failed admin login.
pub fn classify_admin_login_error(error: &LoginError, username: &str) -> Fault {
    let db_error = match error.server_error() {
        Ok(db_error) => db_error,
        Err(fault) => return fault,
    };
    let reason = server_message(db_error);
    if db_error.code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION
        || matches!(classify_pooler_login_error(error), Probe::Refused(_))
    {
        return Fault::wrong_credential(format!("the administrative user `{username}` is refused: {reason}"));
    }
    match db_error.code {
        SqlState::INVALID_CATALOG_NAME | SqlState::INSUFFICIENT_PRIVILEGE => Fault::rejected(reason),
        _ if is_unknown_to_pooler(db_error) => Fault::rejected(reason),
        _ => Fault::unreachable(reason),
    }
}

/// Classifies the failure of a read-only statement.
pub fn classify_read_error(error: &Error) -> Fault {
    Fault { effect: provider_sdk::Effect::None, ..classify_write_error(error) }
}

/// Classifies a failed write. It may have taken effect unless the server reported the failure.
pub fn classify_write_error(error: &Error) -> Fault {
    let Some(db_error) = error.as_db_error() else {
        return Fault::response_lost(format!(
            "the connection was lost before the reply: {}",
            format_error_chain(error)
        ));
    };
    let reason = server_message(&db_error.into());
    // The session was terminated, and the reply does not say whether that was before or after the commit.
    if matches!(db_error.parsed_severity(), Some(Severity::Fatal | Severity::Panic)) {
        return Fault::response_lost(format!("the session ended before the reply: {reason}"));
    }
    match *db_error.code() {
        SqlState::INSUFFICIENT_PRIVILEGE => Fault::rejected(format!("{reason} (a grant is missing)")),
        SqlState::T_R_SERIALIZATION_FAILURE
        | SqlState::T_R_DEADLOCK_DETECTED
        | SqlState::LOCK_NOT_AVAILABLE
        | SqlState::QUERY_CANCELED
        // The server is a standby. After a failover, the host name may resolve to the primary again.
        | SqlState::READ_ONLY_SQL_TRANSACTION => Fault::retryable(reason),
        _ if db_error.code().code().starts_with(INSUFFICIENT_RESOURCES_CLASS) => Fault::retryable(reason),
        SqlState::INTERNAL_ERROR if db_error.routine().is_some_and(|routine| routine.starts_with(CONCURRENT_UPDATE_PREFIX)) => {
            Fault::retryable(reason)
        }
        _ => Fault::rejected(reason),
    }
}

/// Whether the server may have rejected a hashed password because its password check needs the plaintext.
pub fn may_need_plaintext(error: &Error) -> bool {
    let codes =
        [SqlState::INTERNAL_ERROR, SqlState::INVALID_PARAMETER_VALUE, SqlState::FEATURE_NOT_SUPPORTED];
    error.as_db_error().is_some_and(|db_error| {
        codes.contains(db_error.code())
            && !db_error.routine().is_some_and(|routine| routine.starts_with(CONCURRENT_UPDATE_PREFIX))
    })
}

/// Whether the statement timed out waiting for a lock that another transaction holds.
pub fn is_lock_timeout(error: &Error) -> bool {
    error.code() == Some(&SqlState::LOCK_NOT_AVAILABLE)
}

/// Whether another transaction changed the same row of the catalogue at the same time.
pub fn is_conflict(error: &Error) -> bool {
    error.as_db_error().is_some_and(|db_error| {
        *db_error.code() == SqlState::T_R_DEADLOCK_DETECTED
            || db_error.routine().is_some_and(|routine| routine.starts_with(CONCURRENT_UPDATE_PREFIX))
    })
}

/// Whether a value is invalid for a column's type, or the type has no `=` operator.
pub fn is_invalid_value(error: &Error) -> bool {
    error.code().is_some_and(|code| {
        code.code().starts_with(DATA_EXCEPTION_CLASS) || *code == SqlState::UNDEFINED_FUNCTION
    })
}

pub fn is_denied(error: &Error) -> bool {
    error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE)
}

pub fn has_dependents(error: &Error) -> bool {
    error.code() == Some(&SqlState::DEPENDENT_OBJECTS_STILL_EXIST)
}

/// Whether a server responded, or at least presented a certificate. If so, the host's other addresses are not tried.
pub const fn is_from_server(error: &LoginError) -> bool {
    matches!(error, LoginError::Server(_) | LoginError::Connection { is_untrusted: true, .. })
}

/// Whether PostgreSQL itself sent the error. A pooler's errors have no routine field.
pub const fn is_from_postgres(error: &LoginError) -> bool {
    matches!(error, LoginError::Server(ServerError { routine: Some(_), .. }))
}

/// Whether the failed login might have another outcome in another database.
pub fn may_differ_by_database(error: &LoginError) -> bool {
    let LoginError::Server(db_error) = error else { return false };
    db_error.code == SqlState::INVALID_CATALOG_NAME
        || matches!(classify_login_error(error), Probe::Unknown(_))
}

pub fn is_unknown_role(error: &Error) -> bool {
    error.code() == Some(&SqlState::UNDEFINED_OBJECT)
}

/// PgBouncer serves only the databases that it is configured for.
/// It has one code for all errors, so only the text identifies this one.
fn is_unknown_to_pooler(db_error: &ServerError) -> bool {
    db_error.code == SqlState::PROTOCOL_VIOLATION && db_error.message.starts_with("no such database")
}

fn is_tls_error(error: &(dyn std::error::Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| error.source()).any(|cause| {
        let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        cause.is::<rustls::Error>() || inner.is_some_and(|inner| inner.is::<rustls::Error>())
    })
}

/// The server's message, unless it quotes a verifier.
fn server_message(ServerError { code, message, .. }: &ServerError) -> String {
    let message =
        if message.contains(VERIFIER_PREFIX) { "the statement was not understood" } else { message };
    format!("{message} (SQLSTATE {})", code.code())
}

/// Formats the error with its causes. Connection errors contain no secrets.
fn format_error_chain(error: &dyn std::error::Error) -> String {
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
