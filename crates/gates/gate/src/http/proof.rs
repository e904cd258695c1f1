//! Extracts a caller's password, token or client certificate from a request.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use http::{HeaderMap, HeaderName};
use rustls_pki_types::CertificateDer;
use secrecy::ExposeSecret as _;
use sha2::{Digest as _, Sha256};

use crate::http::caller_settings::single_header;
use crate::{
    Refusal, RefusalCause,
    session::{CallerAuth, CallerProof},
};

const AUTHORIZATION: &str = "authorization";
const TASK_HEADER: &str = "revolve-task";

/// Returns the proof and the task name. Removes their headers, so that later handlers cannot see them.
pub(super) fn extract_proof(
    headers: &mut HeaderMap,
    password_header: Option<&str>,
    callers: &CallerAuth,
    chain: &[CertificateDer<'static>],
) -> Result<(CallerProof, String), Refusal> {
    let from_password_header =
        password_header.map(|name| single_header(headers, name)).transpose()?.flatten();
    let authorization = single_header(headers, AUTHORIZATION)?;
    let secret = from_password_header.or_else(|| strip_scheme(authorization?, "bearer"));
    let proof_and_task = match callers {
        CallerAuth::Password { username, password } => {
            let password = password.expose_secret();
            let basic = || STANDARD.decode(strip_scheme(authorization?, "basic")?).ok();
            let is_valid = match secret {
                Some(secret) => constant_time_eq(secret.as_bytes(), password),
                None => basic().is_some_and(|pair| matches_basic_login(&pair, username, password)),
            };
            if !is_valid {
                let remedy = "send the listener's fixed password as Basic or Bearer";
                return Err(Refusal::new(
                    RefusalCause::Unauthenticated,
                    "the password is missing or wrong",
                    remedy,
                ));
            }
            (CallerProof::Password, String::new())
        }
        CallerAuth::Identities { .. } => {
            let proof = match secret {
                Some(token) => CallerProof::Token(token.to_owned().into()),
                None if !chain.is_empty() => CallerProof::Certificate(chain.to_vec()),
                None => {
                    let remedy = "send a token as `Authorization: Bearer`";
                    return Err(Refusal::new(
                        RefusalCause::Unauthenticated,
                        "the request has no token or client certificate",
                        remedy,
                    ));
                }
            };
            (proof, single_header(headers, TASK_HEADER)?.unwrap_or_default().to_owned())
        }
    };
    for name in [AUTHORIZATION, "proxy-authorization", TASK_HEADER].into_iter().chain(password_header) {
        headers.remove(name);
    }
    if let CallerProof::Token(token) = &proof_and_task.0 {
        remove_token_copies(headers, token.expose_secret());
    }
    Ok(proof_and_task)
}

/// Some SDKs send their key in a second header too, where it would reach the upstream.
fn remove_token_copies(headers: &mut HeaderMap, token: &str) {
    let copies = headers.iter().filter(|(_, value)| value.as_bytes() == token.as_bytes());
    let names: Vec<HeaderName> = copies.map(|(name, _)| name.clone()).collect();
    for name in names {
        headers.remove(name);
    }
}

fn strip_scheme<'a>(authorization: &'a str, scheme: &str) -> Option<&'a str> {
    let (actual_scheme, rest) = authorization.split_once(' ')?;
    Some(rest.trim_start()).filter(|rest| actual_scheme.eq_ignore_ascii_case(scheme) && !rest.is_empty())
}

/// Checks a `user:password` pair. If no user name is configured, any is accepted.
fn matches_basic_login(pair: &[u8], username: &str, password: &str) -> bool {
    let Some(colon) = memchr::memchr(b':', pair) else { return false };
    constant_time_eq(&pair[colon + 1..], password)
        & (username.is_empty() | constant_time_eq(&pair[..colon], username))
}

/// Compares hashes in constant time, so that timing reveals neither the content nor the length.
fn constant_time_eq(provided: &[u8], expected: &str) -> bool {
    verify_slices_are_equal(&Sha256::digest(provided), &Sha256::digest(expected)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fixed_password_is_accepted_in_three_forms_and_removed() {
        let callers = CallerAuth::Password { username: "app".into(), password: "o:ld".to_owned().into() };
        let basic = |pair: &str| format!("Basic {}", STANDARD.encode(pair));
        for (name, value, is_valid) in [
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
            let result = extract_proof(&mut headers, Some("X-Api-Key"), &callers, &[]);
            assert_eq!((result.is_ok(), headers.is_empty()), (is_valid, is_valid), "{name}: {value}");
        }
    }

    #[test]
    fn a_token_is_removed_from_every_header() {
        let mut headers = HeaderMap::new();
        for (name, value) in [(AUTHORIZATION, "Bearer token"), ("apikey", "token"), ("accept", "*/*")] {
            headers.insert(name, value.parse().unwrap());
        }
        let callers = CallerAuth::Identities { identities: Vec::new() };
        extract_proof(&mut headers, None, &callers, &[]).unwrap();
        assert_eq!(headers.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["accept"]);
    }
}
