//! Extracts a caller's password, token or client certificate from a request.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::HeaderMap;
use rustls_pki_types::CertificateDer;
use secrecy::ExposeSecret as _;
use sha2::{Digest as _, Sha256};

use super::front::only;
use crate::{
    Cause, Refusal,
    session::{Callers, Proof},
};

const AUTHORIZATION: &str = "authorization";
const TASK: &str = "revolve-task";

/// Returns the proof and the task name. Removes their headers, so that later handlers cannot see them.
pub(super) fn take(
    headers: &mut HeaderMap,
    password_header: Option<&str>,
    callers: &Callers,
    chain: &[CertificateDer<'static>],
) -> Result<(Proof, String), Refusal> {
    let from_password_header = password_header.map(|name| only(headers, name)).transpose()?.flatten();
    let authorization = only(headers, AUTHORIZATION)?;
    let secret = from_password_header.or_else(|| with_scheme(authorization?, "bearer"));
    let proof_and_task = match callers {
        Callers::Password { username, password } => {
            let password = password.expose_secret();
            let basic = || STANDARD.decode(with_scheme(authorization?, "basic")?).ok();
            let is_valid = match secret {
                Some(secret) => same(secret.as_bytes(), password),
                None => basic().is_some_and(|pair| is_login(&pair, username, password)),
            };
            if !is_valid {
                let remedy = "send the listener's fixed password as Basic or Bearer";
                return Err(Refusal::new(Cause::Unproven, "the password is missing or wrong", remedy));
            }
            (Proof::Password, String::new())
        }
        Callers::Proven { .. } => {
            let proof = match secret {
                Some(token) => Proof::Token(token.to_owned().into()),
                None if !chain.is_empty() => Proof::Certificate(chain.to_vec()),
                None => {
                    let remedy = "send a token as `Authorization: Bearer`";
                    return Err(Refusal::new(
                        Cause::Unproven,
                        "the request has no token or client certificate",
                        remedy,
                    ));
                }
            };
            (proof, only(headers, TASK)?.unwrap_or_default().to_owned())
        }
    };
    for name in [AUTHORIZATION, "proxy-authorization", TASK].into_iter().chain(password_header) {
        headers.remove(name);
    }
    Ok(proof_and_task)
}

fn with_scheme<'a>(authorization: &'a str, scheme: &str) -> Option<&'a str> {
    let (actual_scheme, rest) = authorization.split_once(' ')?;
    Some(rest.trim_start()).filter(|rest| actual_scheme.eq_ignore_ascii_case(scheme) && !rest.is_empty())
}

/// Checks a `user:password` pair. If no user name is configured, any is accepted.
fn is_login(pair: &[u8], username: &str, password: &str) -> bool {
    let Some(colon) = memchr::memchr(b':', pair) else { return false };
    same(&pair[colon + 1..], password) & (username.is_empty() | same(&pair[..colon], username))
}

/// Compares hashes in constant time, so that timing reveals neither the content nor the length.
fn same(provided: &[u8], expected: &str) -> bool {
    verify_slices_are_equal(&Sha256::digest(provided), &Sha256::digest(expected)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fixed_password_is_accepted_in_three_forms_and_removed() {
        let callers = Callers::Password { username: "app".into(), password: "o:ld".to_owned().into() };
        let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
        for (name, value, is_right) in [
            (AUTHORIZATION, basic("app:o:ld"), true),
            (AUTHORIZATION, "bearer o:ld".into(), true),
            ("x-api-key", "o:ld".into(), true),
            (AUTHORIZATION, basic("other:o:ld"), false),
            (AUTHORIZATION, basic("app:"), false),
            (AUTHORIZATION, "Bearer o:l".into(), false),
            (AUTHORIZATION, "o:ld".into(), false),
            ("x-api-key", String::new(), false),
            ("x-other", "o:ld".into(), false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(name, value.parse().unwrap());
            let taken = take(&mut headers, Some("X-Api-Key"), &callers, &[]);
            assert_eq!((taken.is_ok(), headers.is_empty()), (is_right, is_right), "{name}: {value}");
        }
    }
}
