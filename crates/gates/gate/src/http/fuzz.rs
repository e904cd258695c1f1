//! The fuzz target for HTTP requests and responses.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, header};

use super::{
    CallerSettings, HeaderTemplates, SecretMask, forwarded, links::LinkRewriter, path, proof,
    range::ByteRange, template,
};
use crate::session::CallerAuth;

const SECRET: &str = "s3cr/et";

/// Treats the first line as a request target and the other lines as headers. The whole input also serves as a response
/// that may echo the secret.
pub fn http_request(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut lines = text.lines();
    let target = lines.next().unwrap_or_default();
    let (raw_path, query) = target.split_once('?').unwrap_or((target, ""));
    assert_path_is_unambiguous(raw_path);

    let header = |line: &str| {
        let (name, value) = line.split_once(": ")?;
        Some((HeaderName::try_from(name).ok()?, HeaderValue::from_str(value).ok()?))
    };
    let headers: HeaderMap = lines.take(100).filter_map(header).collect();
    if forwarded::check_unambiguous(&Method::POST, query, &headers).is_ok() {
        let forwarded_headers = forwarded::headers_for_upstream(&headers, &HeaderTemplates::default());
        for name in ["authorization", "connection", "host", "transfer-encoding", "x-http-method-override"] {
            assert!(
                forwarded_headers.keys().all(|key| key.as_str().replace('_', "-") != name),
                "{name} was forwarded"
            );
        }
    }
    assert_secret_is_masked(&headers, data);
    assert_excerpt_is_within_range(headers.clone());
    assert_links_ignore_chunking(headers.clone(), data);

    let mut request = Request::new(());
    *request.headers_mut() = headers;
    if CallerSettings::default().check_host_and_origin(&request, false).is_ok() {
        assert!(request.headers().contains_key(header::HOST));
    }
    let callers = CallerAuth::Password { username: "app".into(), password: SECRET.to_owned().into() };
    if proof::extract_proof(request.headers_mut(), None, &callers, &[]).is_ok() {
        assert!(!request.headers().contains_key(header::AUTHORIZATION));
    }
    assert!(template::template_fields(&text).unwrap_or_default().iter().all(|field| !field.is_empty()));
}

fn assert_path_is_unambiguous(raw_path: &str) {
    let Ok(normal) = path::normalise(raw_path, false) else { return };
    assert_eq!(path::normalise(&normal, false).as_ref(), Ok(&normal));
    let sent: http::uri::PathAndQuery = normal.parse().expect("a normal path can be sent");
    assert_eq!(sent.path(), normal);
    let decoded = path::decode(&normal).expect("a normal path can be decoded");
    assert_eq!(decoded.matches('/').count(), normal.matches('/').count());
    assert!(!decoded.contains("//") && !decoded.contains(['\\', ';', '?', '#']), "{decoded}");
    assert!(decoded.split('/').all(|segment| !matches!(segment.trim(), "." | "..")), "{decoded}");
}

fn assert_secret_is_masked(headers: &HeaderMap, body: &[u8]) {
    let contains_secret = |bytes: &[u8]| memchr::memmem::find(bytes, SECRET.as_bytes()).is_some();
    let mut mask = SecretMask::default();
    mask.add(SECRET);
    if let Ok(forwarded_headers) = forwarded::headers_for_caller(headers, &mask) {
        assert!(
            forwarded_headers
                .iter()
                .all(|(name, value)| name == header::CONTENT_LENGTH || !contains_secret(value.as_bytes()))
        );
    }
    let whole = mask.apply(body);
    let mut stream = mask.into_stream();
    let chunks = body.chunks(1 + body.len() % 11);
    let mut streamed: Vec<u8> = chunks.flat_map(|chunk| stream.push(Bytes::copy_from_slice(chunk))).collect();
    streamed.extend(stream.finish());
    assert!(streamed.len() == body.len() && !contains_secret(&streamed) && !contains_secret(&whole));
}

fn assert_excerpt_is_within_range(mut headers: HeaderMap) {
    let Some(range) = ByteRange::widen(&mut headers) else { return };
    if let (Ok(Some(excerpt)), ByteRange::From { first, last: Some(last) }) =
        (range.narrow(&mut headers), range)
    {
        assert!(excerpt.length - 1 <= last - first);
    }
}

fn assert_links_ignore_chunking(mut headers: HeaderMap, body: &[u8]) {
    let links = LinkRewriter { upstream: &["http://api".into()], gate: "http://gate" };
    links.rewrite_headers(&mut headers);
    let mut json = links.for_json();
    let mut streamed: Vec<u8> =
        body.chunks(1 + body.len() % 7).flat_map(|chunk| json.push(chunk, false)).collect();
    streamed.extend(json.push(&[], true));
    assert_eq!(streamed, links.for_json().push(body, true));
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_request_is_ambiguous_and_no_response_reveals_the_secret() {
        let seeds = [
            "/a/%2e%2e//b/./caf%C3%A9/100%25?_method=PUT&a=b\nhost: localhost:80\norigin: http://localhost:80",
            "/x/..;/%252e/a%2fb?q\nauthorization: Bearer s3cr/et\nconnection: x-a, range\nx_http_method_override: PUT",
            "/users/%40me/../{{password|url}}\nauthorization: Basic YXBwOnMzY3IvZXQ=\nx-echo: s3cr/ets3cr\\/et\nrange: 1",
            "/\nrange: bytes=5-9\ncontent-range: bytes 0-99/100\nlink: <http://api/a>\n\"http://api/\\u0073%33cr&sol;et\"",
        ];
        fuzzing::survives(
            fuzzing::INPUTS,
            seeds.map(|seed| seed.as_bytes().to_vec()).into(),
            super::http_request,
        );
    }
}
