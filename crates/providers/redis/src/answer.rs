//! Classifies Redis errors by their leading code. Matches on text only where different wording would at worst cause a
//! needless failure.

use std::{error::Error as _, io, sync::Arc};

use ::redis::RedisError;
use model::process::attempt::FailureClass;
use provider_sdk::{Fault, Probe, tls::with_certificate_advice};
use rustls::AlertDescription;

type Cause = Arc<dyn std::error::Error + Send + Sync>;

/// The server will answer later: it loads its data, runs a script, or is not in order for the moment.
const PASSING: [&str; 7] =
    ["BUSY", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "MISCONF", "READONLY", "TRYAGAIN"];
/// The user may not do that.
pub const DENIED: &str = "NOPERM";
/// Any other refusal; of a command that always has the right form, that there is no such command.
pub const NO_SUCH: &str = "ERR";

/// What a refused login tells of the password.
pub fn login_refused(error: &RedisError) -> Probe {
    match error.code() {
        // It says the same of a wrong password, a user that is off, and one that does not exist.
        Some("WRONGPASS") => Probe::Refused(said(error)),
        Some(_) => Probe::Unknown(Fault::unreachable(said(error))),
        None => Probe::Unknown(not_connected(error)),
    }
}

/// Why the administrative user has no connection.
pub fn admin_refused(error: &RedisError, username: &str) -> Fault {
    match error.code() {
        Some("WRONGPASS" | "NOAUTH") => Fault::wrong_credential(format!(
            "the administrative user `{username}` is refused: {}",
            said(error)
        )),
        Some(_) => Fault::unreachable(said(error)),
        None => not_connected(error),
    }
}

/// Why a command failed that was sent: without the server's word that it failed, it may have taken effect.
pub fn sent(error: &RedisError) -> Fault {
    match error.code() {
        None => Fault::lost(format!("the connection was lost before the reply: {error}")),
        Some(DENIED) => Fault::rejected(format!("{} (a rule is missing)", said(error))),
        Some(code) if PASSING.contains(&code) => Fault::retryable(said(error)),
        Some(_) => Fault::rejected(said(error)),
    }
}

/// Why a command failed that changes nothing.
pub fn unsent(error: &RedisError) -> Fault {
    Fault { effect: provider_sdk::Effect::None, ..sent(error) }
}

/// Whether a server refuses to write its users down because it has no file for them. With a file that it cannot write it answers by
/// the same code.
pub fn has_no_acl_file(error: &RedisError) -> bool {
    error.code() == Some(NO_SUCH)
        && error.detail().is_some_and(|text| text.contains("not configured to use an ACL file"))
}

/// No connection, and no answer of the server that says why.
fn not_connected(error: &RedisError) -> Fault {
    let refused = tls_error(error);
    let class = if refused.is_some() { FailureClass::Permanent } else { FailureClass::Unreachable };
    let fault = Fault::new(class, error.to_string());
    match refused {
        Some(rustls::Error::AlertReceived(AlertDescription::CertificateRequired)) => {
            fault.advised("it asks for a certificate: give the secrets `client_certificate` and `client_key`")
        }
        _ => with_certificate_advice(fault),
    }
}

/// Why TLS itself, and not the network under it, ended the connection, if it did.
fn tls_error(error: &RedisError) -> Option<&rustls::Error> {
    let cause = error.source()?.downcast_ref::<Cause>()?;
    let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    cause.downcast_ref().or_else(|| inner?.downcast_ref())
}

fn said(error: &RedisError) -> String {
    let code = error.code().unwrap_or_default();
    error.detail().map_or_else(|| code.to_owned(), |detail| format!("{detail} ({code})"))
}
