//! Classifies MySQL errors by number, never by message, which the server may translate.

use mysql_async::{DriverError, Error, IoError, ServerError};
use provider_sdk::{Effect, Fault, Probe, tls::with_certificate_advice};
use types::observation::FailureClass;

/// The login was refused, or no account matches.
const ACCESS_DENIED: [u16; 2] = [1045, 1698];
/// The password was right, and the account is locked (MariaDB, MySQL).
const ACCOUNT_LOCKED: [u16; 2] = [4151, 3118];
/// The password was right, but the login failed for another reason: no access to the database, a missing database, the
/// user's limits or an expired password.
const PASSWORD_ACCEPTED: [u16; 6] = [1044, 1049, 1203, 1226, 1820, 1862];
/// The server rejected the host or user without checking the password, for example after too many failed logins.
const PASSWORD_NOT_CHECKED: [u16; 4] = [1129, 1130, 3955, 4150];
/// The host is blocked or has no account, the password has expired, or the account is blocked after failed logins.
const ACCOUNT_UNUSABLE: [u16; 6] = [1129, 1130, 1820, 1862, 3955, 4150];
/// Transient errors: another session holds a lock, or the server is read-only. After a failover, its name may resolve
/// to another server.
const TRANSIENT: [u16; 6] = [NOT_READY, 1205, 1213, 1290, 1836, 3024];
/// A Galera member that has lost contact with the others, or is still synchronizing with them.
pub const NOT_READY: u16 = 1047;
/// A grant is missing.
const PRIVILEGE_DENIED: [u16; 6] = [1044, 1095, 1142, 1143, 1227, 1370];
/// A syntax error. Its message quotes the statement.
pub const SYNTAX_ERROR: u16 = 1064;
const SESSION_CLOSED: [u16; 4] = [1053, 1077, 1317, 1927];
/// A password validation plugin rejected the password.
const PASSWORD_POLICY_VIOLATION: u16 = 1819;
/// `CREATE USER` or `ALTER USER` failed, for any reason.
pub const USER_OPERATION_FAILED: u16 = 1396;
/// Errors for which `SHOW WARNINGS` has details.
pub const DETAILED_IN_WARNINGS: [u16; 2] = [PASSWORD_POLICY_VIOLATION, USER_OPERATION_FAILED];
pub const NO_SUCH_SESSION: u16 = 1094;
/// The privilege to kill another user's session is missing.
pub const KILL_DENIED: u16 = 1095;
/// A procedure does not exist, or may not be called.
pub const NO_PROCEDURE: [u16; 2] = [1305, 1370];
/// The user is not a member of the role (MariaDB, MySQL).
pub const ROLE_NOT_GRANTED: [u16; 2] = [1959, 3530];
pub const NO_SUCH_GRANT: u16 = 1141;

/// First byte of the packet with which a server requests another authentication method.
const AUTH_SWITCH_REQUEST: u8 = 0xfe;

/// Classifies a failed login by what it proves about the password.
pub fn classify_login_error(error: &Error) -> Probe {
    if let Error::Driver(DriverError::UnexpectedPacket { payload }) = error
        && payload.first() == Some(&AUTH_SWITCH_REQUEST)
    {
        let reason = "the account has several authentication methods (`IDENTIFIED VIA … OR …`), and not all could be tried";
        return Probe::Unknown(Fault::rejected(reason));
    }
    if let Error::Driver(DriverError::UnknownAuthPlugin { .. }) = error {
        return Probe::Untestable(client_message(error));
    }
    let Error::Server(server_error) = error else { return Probe::Unknown(classify_connect_error(error)) };
    let reason = server_message(server_error);
    match server_error.code {
        code if ACCESS_DENIED.contains(&code) || ACCOUNT_LOCKED.contains(&code) => Probe::Refused(reason),
        code if PASSWORD_ACCEPTED.contains(&code) => Probe::Admitted(reason),
        code if PASSWORD_NOT_CHECKED.contains(&code) => {
            Probe::Unknown(Fault::rejected(format!("{reason} (the password was not checked)")))
        }
        _ => Probe::Unknown(Fault::unreachable(reason)),
    }
}

/// Classifies a failed admin login.
pub fn classify_admin_login_error(error: &Error, username: &str) -> Fault {
    let Error::Server(server_error) = error else { return classify_connect_error(error) };
    let reason = server_message(server_error);
    match server_error.code {
        code if ACCESS_DENIED.contains(&code)
            || ACCOUNT_LOCKED.contains(&code)
            || ACCOUNT_UNUSABLE.contains(&code) =>
        {
            Fault::wrong_credential(format!("the administrative user `{username}` is refused: {reason}"))
        }
        code if PASSWORD_ACCEPTED.contains(&code) => Fault::rejected(reason),
        _ => Fault::unreachable(reason),
    }
}

/// Classifies the failure of a read-only statement.
pub fn classify_read_error(error: &Error) -> Fault {
    Fault { effect: Effect::None, ..classify_write_error(error) }
}

/// Classifies a failed write. It may have taken effect unless the server reported the failure.
pub fn classify_write_error(error: &Error) -> Fault {
    let Error::Server(server_error) = error else {
        return Fault::response_lost(format!(
            "the connection was lost before the reply: {}",
            client_message(error)
        ));
    };
    let reason = server_message(server_error);
    match server_error.code {
        code if SESSION_CLOSED.contains(&code) => {
            Fault::response_lost(format!("the session ended before the reply: {reason}"))
        }
        code if PRIVILEGE_DENIED.contains(&code) => Fault::rejected(format!("{reason} (a grant is missing)")),
        code if TRANSIENT.contains(&code) => Fault::retryable(reason),
        _ => Fault::rejected(reason),
    }
}

/// Replaces the fault's message with the rows of `SHOW WARNINGS`: level, code and message.
pub fn with_warnings(fault: Fault, warnings: &[(String, u16, String)]) -> Fault {
    let details: Vec<String> = warnings
        .iter()
        .filter(|(_, code, _)| *code != USER_OPERATION_FAILED)
        .map(|(_, code, message)| format!("{message} (error {code})"))
        .collect();
    if details.is_empty() {
        return fault;
    }
    let fault = Fault { message: details.join("; "), ..fault };
    match warnings.iter().any(|(_, code, _)| *code == PASSWORD_POLICY_VIOLATION) {
        true => fault.with_advice("`secrets` of the target sets the length and the characters of passwords"),
        false => fault,
    }
}

pub fn is_access_denied(error: &Error) -> bool {
    server_code(error).is_some_and(|code| ACCESS_DENIED.contains(&code))
}

pub const fn server_code(error: &Error) -> Option<u16> {
    if let Error::Server(server_error) = error { Some(server_error.code) } else { None }
}

/// Classifies a connection failure without a server error.
fn classify_connect_error(error: &Error) -> Fault {
    let is_permanent = match error {
        Error::Io(IoError::Io(error)) => error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()),
        Error::Io(IoError::Tls(_))
        | Error::Driver(DriverError::NoClientSslFlagFromServer | DriverError::UnknownAuthPlugin { .. }) => {
            true
        }
        Error::Driver(_) | Error::Other(_) | Error::Server(_) | Error::Url(_) => false,
    };
    let class = if is_permanent { FailureClass::Permanent } else { FailureClass::Unreachable };
    with_certificate_advice(Fault::new(class, client_message(error)))
}

/// The server's message, unless it quotes the statement.
fn server_message(server_error: &ServerError) -> String {
    let message = if server_error.code == SYNTAX_ERROR {
        "the statement was not understood"
    } else {
        &server_error.message
    };
    format!("{message} (error {})", server_error.code)
}

/// The client's message, which only describes the connection failure.
fn client_message(error: &Error) -> String {
    match error {
        Error::Io(IoError::Io(error)) => error.to_string(),
        Error::Io(IoError::Tls(error)) => error.to_string(),
        Error::Driver(error) => error.to_string(),
        Error::Server(server_error) => server_message(server_error),
        Error::Other(_) | Error::Url(_) => "the MySQL client failed".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(code: u16) -> Error {
        let message = "near '*DEADBEEF'".to_owned();
        Error::Server(ServerError { code, message, state: "HY000".to_owned() })
    }

    #[test]
    fn only_a_password_that_was_checked_counts_as_refused() {
        assert!(matches!(classify_login_error(&server(1045)), Probe::Refused(_)));
        assert!(matches!(classify_login_error(&server(4151)), Probe::Refused(_)));
        assert!(matches!(classify_login_error(&server(1203)), Probe::Admitted(_)));
        for code in [1040, 1130, 3955, 4150] {
            assert!(matches!(classify_login_error(&server(code)), Probe::Unknown(_)), "{code}");
        }
    }

    #[test]
    fn a_syntax_error_does_not_quote_the_statement() {
        assert!(!classify_write_error(&server(1064)).message.contains("DEADBEEF"));
        assert_eq!(classify_write_error(&server(1205)).class, FailureClass::Retryable);
        assert_eq!(
            classify_write_error(&Error::Driver(DriverError::ConnectionClosed)).effect,
            Effect::Unknown
        );
    }
}
