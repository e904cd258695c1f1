//! The filters and functions that recipes have in addition to MiniJinja's. Their errors never quote their input.

use std::borrow::Cow;

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD, Engine as _};
use chrono::DateTime;
use jsonwebtoken::{EncodingKey, Header};
use minijinja::{
    Environment, Error, ErrorKind, Value,
    value::{Object, Serde, merge_maps},
};
use provider_signing_key::EncodedPair;
use rustls::pki_types::{SubjectPublicKeyInfoDer, pem::PemObject as _};
use sha2::{Digest as _, Sha256};
use types::time::Time;

use crate::{
    schema::Period,
    template::{is_absent, scalar_text},
};

/// The kind of error for input that cannot be parsed, which is how a wrong secret can fail before it is sent.
pub const MALFORMED: ErrorKind = ErrorKind::CannotDeserialize;

/// The result of the filter `path`.
#[derive(Debug)]
pub struct UrlPath(pub String);

impl Object for UrlPath {}

pub fn register(environment: &mut Environment<'_>) {
    environment.add_filter("b64encode", |data: &[u8]| BASE64_STANDARD.encode(data));
    environment.add_filter("b64decode", |text: &str| {
        let bytes = decode_base64(text)?;
        Ok(String::from_utf8(bytes).map_or_else(|error| Value::from_bytes(error.into_bytes()), Value::from))
    });
    environment.add_filter("fromjson", |json: &[u8]| parse_json(json).ok_or_else(|| malformed("JSON")));
    environment.add_filter("sha256", |data: &[u8]| hex::encode(Sha256::digest(data)));
    environment.add_filter("hmac_sha256", |data: &[u8], key: &[u8]| {
        BASE64_STANDARD.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), data))
    });
    environment.add_filter("sealed_box", seal_box);
    environment.add_filter("fingerprint", fingerprint);
    environment.add_filter("capture", capture);
    environment.add_filter("without", |value: &Value, paths: Vec<String>| {
        let mut json = to_json(value)?;
        paths.iter().for_each(|path| remove_members(&mut json, path));
        Ok(Value::from(Serde(json)))
    });
    for (name, format) in
        [("rfc3339", "%Y-%m-%dT%H:%M:%SZ"), ("date", "%Y-%m-%d"), ("http_date", "%a, %d %b %Y %H:%M:%S GMT")]
    {
        environment.add_filter(name, move |time: &Value| {
            let time = unix_seconds(time)?.and_then(|seconds| DateTime::from_timestamp(seconds, 0));
            Ok(time.map(|time| time.format(format).to_string()))
        });
    }
    environment.add_filter("timestamp", unix_seconds);
    environment
        .add_filter("seconds", |text: String| Ok(Period::try_from(text).map_err(invalid)?.0.0 / 1_000));
    environment.add_filter("sql_string", |text: &str| enclose("'", &text.replace('\'', "''")));
    environment.add_filter("sql_name", |text: &str| enclose("\"", &text.replace('"', "\"\"")));
    environment.add_filter("quote", |text: &str, mark: &str| {
        enclose(mark, &text.replace('\\', "\\\\").replace(mark, &format!("\\{mark}")).replace('\n', "\\n"))
    });
    environment.add_filter("xml", minijinja::filters::escape);
    environment.add_filter("urlencode", |text: &str| enclose("", &text::placeholder::percent_encode(text)));
    environment.add_filter("tojson", |value: &Value| Ok(enclose("", &to_json(value)?.to_string())));
    environment.add_filter("path", |text: &str| Value::from_object(UrlPath(text.to_owned())));
    environment.add_function("jwt", sign_jwt);
    environment
        .add_function("uuid", || uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string());
    // `debug()` prints every variable, including the secrets.
    environment.remove_global("debug");
}

pub fn invalid(message: impl Into<Cow<'static, str>>) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

pub fn parse_json(json: &[u8]) -> Option<Value> {
    serde_json::from_slice::<serde_json::Value>(json).ok().map(|json| Serde(json).into())
}

pub fn to_json(value: &Value) -> Result<serde_json::Value, Error> {
    match serde_json::to_value(value) {
        Ok(json) if !value.is_undefined() => Ok(json),
        Ok(_) | Err(_) => Err(invalid(format!("this {} cannot be written as JSON", value.kind()))),
    }
}

/// Returns `None` for "never", which services write as null, as an empty string, or as a time in 1970 or before.
pub fn parse_time(value: &Value) -> Option<Time> {
    let text = scalar_text(value).ok()?;
    // HTTP headers have this format.
    match DateTime::parse_from_rfc2822(&text) {
        Ok(time) => provider_sdk::parse_timestamp(&time.timestamp().to_string()),
        Err(_) => provider_sdk::parse_timestamp(&text),
    }
}

fn unix_seconds(value: &Value) -> Result<Option<i64>, Error> {
    match parse_time(value) {
        None if !is_absent(value) => Err(invalid("the value is not a time after 1970")),
        time => Ok(time.map(|time| (time.0 / 1_000).cast_signed())),
    }
}

fn malformed(expected: &str) -> Error {
    Error::new(MALFORMED, format!("the value is not {expected}"))
}

/// Puts `escaped` between two `mark`s, and flags the result as escaped, which a `text` body requires.
fn enclose(mark: &str, escaped: &str) -> Value {
    Value::from_safe_string(format!("{mark}{escaped}{mark}"))
}

fn decode_base64(text: &str) -> Result<Vec<u8>, Error> {
    let standard = text.replace(['\r', '\n'], "").replace('-', "+").replace('_', "/");
    BASE64_STANDARD_NO_PAD.decode(standard.trim_end_matches('=')).map_err(|_| malformed("base64"))
}

fn capture(text: &str, pattern: &str) -> Result<Option<String>, Error> {
    let regex = regex::Regex::new(pattern).map_err(|_| invalid("the pattern is not a regular expression"))?;
    Ok(regex.captures(text).and_then(|groups| Some(groups.get(1).or(groups.get(0))?.as_str().to_owned())))
}

/// Removes the members at a path such as `*.groups.*.name`, where `*` stands for every item or member.
fn remove_members(json: &mut serde_json::Value, path: &str) {
    use serde_json::Value::{Array, Object};
    match (json, path.split_once('.')) {
        (Object(members), None) => drop(members.remove(path)),
        (Object(members), Some((name, rest))) => {
            let selected = members.iter_mut().filter(|(key, _)| name == "*" || *key == name);
            selected.for_each(|(_, member)| remove_members(member, rest));
        }
        (Array(items), Some(("*", rest))) => items.iter_mut().for_each(|item| remove_members(item, rest)),
        _ => {}
    }
}

fn fingerprint(pem: &str) -> Result<String, Error> {
    let pair = EncodedPair::parse_rsa(pem);
    let public = pair.as_ref().map_or(pem, |pair| &pair.public);
    let der = SubjectPublicKeyInfoDer::from_pem_slice(public.as_bytes())
        .map_err(|_| malformed("an RSA key in PEM format without a passphrase"))?;
    Ok(format!("SHA256:{}", BASE64_STANDARD.encode(Sha256::digest(der))))
}

fn seal_box(data: &[u8], public_key: &str) -> Result<String, Error> {
    let key = crypto_box::PublicKey::from_slice(&decode_base64(public_key)?).ok();
    let sealed = key.and_then(|key| key.seal(&mut crypto_box::aead::OsRng, data).ok());
    Ok(BASE64_STANDARD.encode(sealed.ok_or_else(|| invalid("the public key does not have 32 bytes"))?))
}

fn sign_jwt(claims: &Value, key: &[u8], header: Option<Value>) -> Result<String, Error> {
    let defaults = Value::from_pairs([("alg", "RS256"), ("typ", "JWT")]);
    let header = to_json(&merge_maps([defaults].into_iter().chain(header)))?;
    let key = match header["alg"].as_str().and_then(|algorithm| algorithm.get(..2)) {
        Some("HS") => EncodingKey::from_secret(key),
        Some("ES") => EncodingKey::from_ec_pem(key),
        Some("Ed") => EncodingKey::from_ed_pem(key),
        _ => EncodingKey::from_rsa_pem(key),
    };
    let header: Header = serde_json::from_value(header).map_err(|_| invalid("the JWT header is invalid"))?;
    let token = key.and_then(|key| jsonwebtoken::encode(&header, claims, &key));
    token.map_err(|_| malformed(&format!("a private key for {:?}", header.alg)))
}
