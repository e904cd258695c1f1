//! Normalizes request paths when a policy reads them. The upstream receives the same normalized path. Paths that
//! servers interpret in different ways are refused.

use text::{escapes::hex_bytes, placeholder::percent_encode_except};

use crate::{Refusal, RefusalCause};

const MAX_BYTES: usize = 4096;
/// Characters that need no escaping, besides letters and digits (RFC 3986, section 3.3).
const UNESCAPED_PUNCTUATION: &[u8] = b"-._~!$&'()*+,=:@";

/// Resolves dot segments, merges repeated slashes, and percent-encodes only what must be encoded, in uppercase hex.
pub(super) fn normalise(path: &str, allow_encoded_slashes: bool) -> Result<String, Refusal> {
    let segments = path.strip_prefix('/').ok_or_else(|| ambiguous_path("does not begin with a slash"))?;
    let mut normalized_segments: Vec<String> = Vec::new();
    let mut ends_in_slash = false;
    for segment in segments.split('/') {
        let text = decode(segment)?;
        ends_in_slash = matches!(text.as_str(), "" | "." | "..");
        match text.as_str() {
            "" | "." => {}
            ".." => drop(normalized_segments.pop().ok_or_else(|| ambiguous_path("leads above the root"))?),
            _ if text.contains('/') && !allow_encoded_slashes => {
                let remedy = "if the upstream treats it as part of a name, set the listener's `http.allowEncodedSlashes`";
                return Err(Refusal::new(
                    RefusalCause::Malformed,
                    "the path has an encoded slash (`%2F`)",
                    remedy,
                ));
            }
            _ => {
                text.split('/').filter(|part| !part.is_empty()).try_for_each(check_segment)?;
                normalized_segments.push(percent_encode_except(&text, UNESCAPED_PUNCTUATION));
            }
        }
    }
    let slash = if ends_in_slash && !normalized_segments.is_empty() { "/" } else { "" };
    let path = format!("/{}{slash}", normalized_segments.join("/"));
    if path.len() > MAX_BYTES {
        return Err(Refusal::new(
            RefusalCause::Malformed,
            format!("the path has over {MAX_BYTES} bytes"),
            "",
        ));
    }
    Ok(path)
}

pub(super) fn decode(segment: &str) -> Result<String, Refusal> {
    let mut bytes = Vec::with_capacity(segment.len());
    let mut rest = segment.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        if first == b'%' {
            bytes.push(
                decode_hex_pair(after).ok_or_else(|| ambiguous_path("has a `%` without two hex digits"))?,
            );
            rest = &after[2..];
        } else {
            bytes.push(first);
            rest = after;
        }
    }
    String::from_utf8(bytes).map_err(|_| ambiguous_path("is not UTF-8"))
}

fn decode_hex_pair(digits: &[u8]) -> Option<u8> {
    hex_bytes(digits).map(|[byte]| byte)
}

/// Refuses a segment that a second server behind the upstream could change by decoding it again, cutting it at `;`, or
/// trimming it.
fn check_segment(segment: &str) -> Result<(), Refusal> {
    if segment.contains(['\\', ';', '?', '#']) {
        return Err(ambiguous_path("has a backslash, a `;`, or an escaped `?` or `#`"));
    }
    if segment.contains(char::is_control) {
        return Err(ambiguous_path("has a control character"));
    }
    let is_escape =
        |after: &str| decode_hex_pair(after.as_bytes()).is_some() || after.starts_with(['u', 'U']);
    if segment.split('%').skip(1).any(is_escape) {
        return Err(ambiguous_path("is escaped twice"));
    }
    if segment.trim() != segment || segment.chars().all(|letter| matches!(letter, '.' | ' ')) {
        return Err(ambiguous_path("has a segment of dots, or one that begins or ends with a space"));
    }
    Ok(())
}

fn ambiguous_path(problem: &str) -> Refusal {
    let remedy = "servers interpret such paths in different ways, so use an unambiguous path";
    Refusal::new(RefusalCause::Malformed, format!("the path {problem}"), remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equivalent_paths_have_one_normal_form() {
        for (raw_path, normal) in [
            ("/", "/"),
            ("//admin///users", "/admin/users"),
            ("/public/../admin/./users/", "/admin/users/"),
            ("/public/%2e%2E/%61dmin", "/admin"),
            ("/a/b/..", "/a/"),
            ("/a/..", "/"),
            ("/users/%40me/job%3arun", "/users/@me/job:run"),
            ("/caf%c3%a9/café/{a b}", "/caf%C3%A9/caf%C3%A9/%7Ba%20b%7D"),
            ("/100%25", "/100%25"),
            ("/zones/example.com.", "/zones/example.com."),
        ] {
            assert_eq!(normalise(raw_path, false).as_deref(), Ok(normal), "{raw_path}");
        }
    }

    #[test]
    fn an_allowed_encoded_slash_stays_encoded_and_hides_no_dot_segment() {
        assert_eq!(normalise("/queues/%2f/group%2fapp", true).as_deref(), Ok("/queues/%2F/group%2Fapp"));
        for raw_path in ["/a/..%2Fb", "/a%2F%2e%2e", "/a%2F.%2Fb", "/a%252Fb"] {
            assert!(normalise(raw_path, true).is_err(), "{raw_path}");
        }
    }

    #[test]
    fn an_ambiguous_path_is_refused() {
        let long = "/a".repeat(MAX_BYTES);
        for raw_path in [
            "*",
            "",
            "/..",
            "/a%2fb",
            "/a%5Cb",
            "/a\\b",
            "/a/..;/b",
            "/a%3Bb",
            "/a%3F.png",
            "/a%23",
            "/a%00",
            "/a%0d%0a",
            "/%252e%252e",
            "/%25%32%65",
            "/%25u002e",
            "/%u002e",
            "/%c0%ae",
            "/%",
            "/%+1",
            "/a%20",
            "/...",
            "/..%20",
            &long,
        ] {
            assert_eq!(
                normalise(raw_path, false).map_err(|refusal| refusal.cause),
                Err(RefusalCause::Malformed),
                "{raw_path}"
            );
        }
    }
}
