//! Classifies MySQL errors by number, never by message, which the server may translate.

use model::process::attempt::FailureClass;
use mysql_async::{DriverError, Error, IoError, ServerError};
use provider_sdk::{Effect, Fault, Probe, tls::with_certificate_advice};

/// The login was refused, or no account matches.
const ACCESS_DENIED: [u16; 2] = [1045, 1698];
/// The password was right, and the account is locked (MariaDB, MySQL).
const LOCKED: [u16; 2] = [4151, 3118];
/// The password was right, and something else is in the way: the right to the database, the database itself, limits of the user,
/// an expired password.
const ADMITTED: [u16; 6] = [1044, 1049, 1203, 1226, 1820, 1862];
/// The server turned the host or the user away whatever the password: after too many refused ones, say.
const UNREAD: [u16; 4] = [1129, 1130, 3955, 4150];
/// Somebody else holds what is to be changed, or the server only reads for now; after a failover its name may lead elsewhere.
const PASSING: [u16; 6] = [NOT_READY, 1205, 1213, 1290, 1836, 3024];
/// A member of a Galera cluster that has lost the others, or is still reading what they have.
pub const NOT_READY: u16 = 1047;
/// A grant is missing.
const DENIED: [u16; 6] = [1044, 1095, 1142, 1143, 1227, 1370];
/// A message that repeats the statement.
pub const NOT_UNDERSTOOD: u16 = 1064;
const SERVER_ENDS: [u16; 4] = [1053, 1077, 1317, 1927];
/// The password does not satisfy a plugin of the server's.
const AGAINST_POLICY: u16 = 1819;
/// `CREATE USER` or `ALTER USER` failed, for any reason.
const NOT_CHANGED: u16 = 1396;
/// Errors of which the warnings say more.
pub const EXPLAINED: [u16; 2] = [AGAINST_POLICY, NOT_CHANGED];
pub const NO_SUCH_SESSION: u16 = 1094;
/// The right to end the session of somebody else is missing.
pub const NOT_OWNER: u16 = 1095;
/// A procedure is not there, or may not be called.
pub const NO_PROCEDURE: [u16; 2] = [1305, 1370];
pub const NO_SUCH_GRANT: u16 = 1141;

/// Begins the packet by which a server asks for another way to log in.
const ANOTHER_WAY: u8 = 0xfe;

/// What a refused login tells of the password.
pub fn login_refused(error: &Error) -> Probe {
    if let Error::Driver(DriverError::UnexpectedPacket { payload }) = error
        && payload.first() == Some(&ANOTHER_WAY)
    {
        let why =
            "the account has several ways to log in (`IDENTIFIED VIA … OR …`), and not all could be tried";
        return Probe::Unknown(Fault::rejected(why));
    }
    if let Error::Driver(DriverError::UnknownAuthPlugin { .. }) = error {
        return Probe::Unasked(describe(error));
    }
    let Error::Server(answer) = error else { return Probe::Unknown(not_connected(error)) };
    let why = said(answer);
    match answer.code {
        code if ACCESS_DENIED.contains(&code) || LOCKED.contains(&code) => Probe::Refused(why),
        code if ADMITTED.contains(&code) => Probe::Admitted(why),
        code if UNREAD.contains(&code) => {
            Probe::Unknown(Fault::rejected(format!("{why} (the password was not looked at)")))
        }
        _ => Probe::Unknown(Fault::unreachable(why)),
    }
}

/// Classifies a failed admin login.
pub fn admin_refused(error: &Error, username: &str) -> Fault {
    let Error::Server(answer) = error else { return not_connected(error) };
    let why = said(answer);
    match answer.code {
        code if ACCESS_DENIED.contains(&code) || LOCKED.contains(&code) => {
            Fault::wrong_credential(format!("the administrative user `{username}` is refused: {why}"))
        }
        code if ADMITTED.contains(&code) || UNREAD.contains(&code) => Fault::rejected(why),
        _ => Fault::unreachable(why),
    }
}

/// Classifies the failure of a read-only statement.
pub fn unsent(error: &Error) -> Fault {
    Fault { effect: Effect::None, ..sent(error) }
}

/// Classifies a failed write. It may have taken effect unless the server reported the failure.
pub fn sent(error: &Error) -> Fault {
    let Error::Server(answer) = error else {
        return Fault::lost(format!("the connection was lost before the reply: {}", describe(error)));
    };
    let why = said(answer);
    match answer.code {
        code if SERVER_ENDS.contains(&code) => {
            Fault::lost(format!("the session ended before the reply: {why}"))
        }
        code if DENIED.contains(&code) => Fault::rejected(format!("{why} (a grant is missing)")),
        code if PASSING.contains(&code) => Fault::retryable(why),
        _ => Fault::rejected(why),
    }
}

/// The same failure with what `SHOW WARNINGS` answers: level, number and message.
pub fn explained(fault: Fault, warnings: &[(String, u16, String)]) -> Fault {
    let said: Vec<String> = warnings
        .iter()
        .filter(|(_, code, _)| *code != NOT_CHANGED)
        .map(|(_, code, message)| format!("{message} (error {code})"))
        .collect();
    if said.is_empty() {
        return fault;
    }
    let fault = Fault { message: said.join("; "), ..fault };
    match warnings.iter().any(|(_, code, _)| *code == AGAINST_POLICY) {
        true => fault.advised("`secrets` of the target sets the length and the characters of passwords"),
        false => fault,
    }
}

/// Whether the server ends the session with this answer.
pub fn ends_session(error: &Error) -> bool {
    code(error).is_some_and(|code| SERVER_ENDS.contains(&code))
}

pub const fn code(error: &Error) -> Option<u16> {
    if let Error::Server(answer) = error { Some(answer.code) } else { None }
}

/// Classifies a connection failure without a server error.
fn not_connected(error: &Error) -> Fault {
    let is_lasting = match error {
        Error::Io(IoError::Io(error)) => error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()),
        Error::Io(IoError::Tls(_))
        | Error::Driver(DriverError::NoClientSslFlagFromServer | DriverError::UnknownAuthPlugin { .. }) => {
            true
        }
        Error::Driver(_) | Error::Other(_) | Error::Server(_) | Error::Url(_) => false,
    };
    let class = if is_lasting { FailureClass::Permanent } else { FailureClass::Unreachable };
    with_certificate_advice(Fault::new(class, describe(error)))
}

/// The server's message, unless it quotes the statement.
fn said(answer: &ServerError) -> String {
    let message =
        if answer.code == NOT_UNDERSTOOD { "the statement was not understood" } else { &answer.message };
    format!("{message} (error {})", answer.code)
}

/// The client's message, which only describes the connection failure.
fn describe(error: &Error) -> String {
    match error {
        Error::Io(IoError::Io(error)) => error.to_string(),
        Error::Io(IoError::Tls(error)) => error.to_string(),
        Error::Driver(error) => error.to_string(),
        Error::Server(answer) => said(answer),
        Error::Other(_) | Error::Url(_) => "the client gave up".to_owned(),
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
    fn only_a_password_that_was_looked_at_and_refused_counts_as_dead() {
        assert!(matches!(login_refused(&server(1045)), Probe::Refused(_)));
        assert!(matches!(login_refused(&server(4151)), Probe::Refused(_)));
        assert!(matches!(login_refused(&server(1203)), Probe::Admitted(_)));
        for unread in [1040, 1130, 3955, 4150] {
            assert!(matches!(login_refused(&server(unread)), Probe::Unknown(_)), "{unread}");
        }
    }

    #[test]
    fn a_statement_that_was_not_understood_is_not_repeated() {
        assert!(!sent(&server(1064)).message.contains("DEADBEEF"));
        assert_eq!(sent(&server(1205)).class, FailureClass::Retryable);
        assert_eq!(sent(&Error::Driver(DriverError::ConnectionClosed)).effect, Effect::Unknown);
    }
}
