//! Decides which methods and headers are forwarded, in each direction.

use http::{HeaderMap, HeaderName, HeaderValue, Method, header};

use super::{Headers, Mask};
use crate::{Cause, Refusal};

const OF_THE_CONNECTION: [&str; 12] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "http2-settings",
    "keep-alive",
    "proxy",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// Cookies count as credentials: with the upstream's cookie, a caller could bypass the gate.
const CREDENTIALS: [&str; 5] =
    ["authorization", "cookie", "proxy-authorization", "revolve-task", "set-cookie"];
/// Prefixes of proxy headers, which servers trust over the request line and the peer address.
const OF_PROXIES: [&str; 8] = [
    "forwarded",
    "x-forwarded-",
    "x-original-",
    "x-rewrite-",
    "x-envoy-",
    "x-real-ip",
    "x-http-host-override",
    "x-middleware-",
];
const OTHER_METHOD: [&str; 3] = ["x-http-method", "x-http-method-override", "x-method-override"];
/// Query parameters that override the method, reduced to their letters: `_method`, `$httpMethod`.
const OTHER_METHOD_IN_QUERY: [&str; 5] =
    ["method", "httpmethod", "xhttpmethod", "xhttpmethodoverride", "xmethodoverride"];
const METHOD_BYTES: usize = 20;

pub(super) fn is_of_the_connection(name: &str) -> bool {
    OF_THE_CONNECTION.contains(&name)
}

/// Refuses requests that a gate never forwards: tunnels, and methods that echo the request and hence the secret.
pub(super) fn check_supported(method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
    if ["CONNECT", "TRACE", "TRACK"].iter().any(|name| name.eq_ignore_ascii_case(method.as_str())) {
        return refuse(&format!("a gate does not forward {method}"), "");
    }
    if !is_only(headers, &header::TRANSFER_ENCODING, "chunked") {
        return refuse("the only `Transfer-Encoding` that a gate accepts is `chunked`", "");
    }
    Ok(())
}

/// Refuses a request that may do something other than what its method and path tell a policy.
pub(super) fn check_unambiguous(method: &Method, query: &str, headers: &HeaderMap) -> Result<(), Refusal> {
    let name = method.as_str();
    if name.len() > METHOD_BYTES || !name.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'-') {
        return refuse("the method must be an uppercase word", "");
    }
    if headers.keys().any(|name| OTHER_METHOD.contains(&spelled(name).as_str())) || names_a_method(query) {
        return refuse("method overrides are not allowed", "send the request with the intended method");
    }
    if headers.contains_key("destination") {
        return refuse("header `Destination` names a second path, which policies do not see", "");
    }
    Ok(())
}

fn refuse(message: &str, remedy: &str) -> Result<(), Refusal> {
    Err(Refusal::new(Cause::Malformed, message, remedy))
}

/// Returns the caller's headers to forward to the upstream. Drops those that the gate sets itself, which are in `own`.
pub(super) fn to_upstream(headers: &HeaderMap, own: &Headers) -> HeaderMap {
    let own: Vec<String> = own.names().map(spelled).collect();
    let mut passed = HeaderMap::new();
    for (name, value) in end_to_end(headers) {
        let normalized = spelled(name);
        if !own.contains(&normalized) && !OF_PROXIES.iter().any(|start| normalized.starts_with(start)) {
            passed.append(name, value.clone());
        }
    }
    passed
}

/// Returns the upstream's headers to forward to the caller.
pub(super) fn to_caller(headers: &HeaderMap, mask: &Mask) -> Result<HeaderMap, Refusal> {
    if !is_only(headers, &header::TRANSFER_ENCODING, "chunked") {
        let message = "the upstream's response has a `Transfer-Encoding` other than `chunked`";
        return Err(Refusal::new(Cause::Unavailable, message, "have the upstream use `Content-Encoding`"));
    }
    let length =
        headers.get(header::CONTENT_LENGTH).filter(|_| !headers.contains_key(header::TRANSFER_ENCODING));
    let mut passed = HeaderMap::new();
    passed.extend(length.map(|length| (header::CONTENT_LENGTH, length.clone())));
    for (name, value) in end_to_end(headers) {
        if name != header::ALT_SVC
            && !mask.is_in_lowercase(name.as_str())
            && let Ok(value) = HeaderValue::from_bytes(&mask.hide(value.as_bytes()))
        {
            passed.append(name, value);
        }
    }
    Ok(passed)
}

/// Iterates over the headers, skipping credentials and hop-by-hop headers (RFC 9110, section 7.6.1).
fn end_to_end(headers: &HeaderMap) -> impl Iterator<Item = (&HeaderName, &HeaderValue)> {
    let listed = headers
        .get_all(header::CONNECTION)
        .iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    let listed: Vec<&[u8]> = listed.map(<[u8]>::trim_ascii).collect();
    headers.iter().filter(move |(name, _)| {
        let normalized = spelled(name);
        !is_of_the_connection(&normalized)
            && !CREDENTIALS.contains(&normalized.as_str())
            && !listed.iter().any(|listed| listed.eq_ignore_ascii_case(name.as_str().as_bytes()))
    })
}

/// Replaces punctuation with hyphens, because CGI-style servers treat `X_Api.Key` as `X-Api-Key`.
fn spelled(name: &HeaderName) -> String {
    name.as_str().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-")
}

/// Whether the header is absent, or appears once with this value.
fn is_only(headers: &HeaderMap, name: &HeaderName, value: &str) -> bool {
    let mut values = headers.get_all(name).iter();
    values.next().is_none_or(|first| first.as_bytes().eq_ignore_ascii_case(value.as_bytes()))
        && values.next().is_none()
}

fn names_a_method(query: &str) -> bool {
    let Ok(pairs) = serde_urlencoded::from_str::<Vec<(String, String)>>(&query.replace(';', "&")) else {
        return true;
    };
    pairs.iter().any(|(name, _)| {
        let letters = name.replace(|letter: char| !letter.is_ascii_alphabetic(), "").to_ascii_lowercase();
        // Many APIs have an ordinary parameter that is called just `method`.
        !name.starts_with(['m', 'M']) && OTHER_METHOD_IN_QUERY.contains(&letters.as_str())
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn method_and_path_overrides_are_refused() {
        let passes = |method: &str, query: &str, pairs: &[(&str, &str)]| {
            let (method, headers) = (method.parse().unwrap(), headers(pairs));
            check_supported(&method, &headers).and(check_unambiguous(&method, query, &headers)).is_ok()
        };
        assert!(passes("PROPFIND", "method=card&a=_method", &[("transfer-encoding", "chunked")]));
        for method in ["delete", "CONNECT", "TRACE"] {
            assert!(!passes(method, "", &[]), "{method}");
        }
        for query in ["_method=DELETE", "a=1;%5Fmethod=DELETE", ".method=PUT", "$httpMethod=PUT"] {
            assert!(!passes("POST", query, &[]), "{query}");
        }
        for name in ["X-HTTP-Method-Override", "x_http_method", "destination", "transfer-encoding"] {
            assert!(!passes("POST", "", &[(name, "DELETE")]), "{name}");
        }
    }

    #[test]
    fn credentials_and_hop_by_hop_and_proxy_headers_are_not_forwarded() {
        let own =
            Headers::try_from(BTreeMap::from([("X-Api-Key".to_owned(), "{{password}}".to_owned())])).unwrap();
        let mut sent =
            vec![("connection", "Upgrade, X-Hop"), ("accept", "a"), ("accept", "b"), ("range", "bytes=1-")];
        let dropped = "x-hop upgrade host cookie x_api_key x-original-url x_forwarded_prefix";
        sent.extend(dropped.split(' ').map(|name| (name, "dropped")));
        let expected = headers(&[("accept", "a"), ("accept", "b"), ("range", "bytes=1-")]);
        assert_eq!(to_upstream(&headers(&sent), &own), expected);
    }

    #[test]
    fn the_caller_gets_neither_the_secret_nor_a_response_that_could_hide_it() {
        let mut mask = Mask::default();
        mask.add("Secret");
        let received =
            [("x-echo", "key Secret"), ("x-Secret", "1"), ("set-cookie", "a=b"), ("content-length", "3")];
        let expected = headers(&[("x-echo", "key ******"), ("content-length", "3")]);
        assert_eq!(to_caller(&headers(&received), &mask), Ok(expected));
        assert!(to_caller(&headers(&[("transfer-encoding", "gzip, chunked")]), &mask).is_err());
    }

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
            .collect()
    }
}
