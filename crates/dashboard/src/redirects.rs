//! The URLs of redirects to the sign-in page and back.

use crate::HOME;

pub(super) const SIGN_IN_PATH: &str = "/ui/enter";

/// Returns the URL of the sign-in page, which redirects to `next` afterwards.
pub(super) fn sign_in_url(next: &str) -> String {
    let next = serde_urlencoded::to_string([("next", next)]).unwrap_or_default();
    format!("{SIGN_IN_PATH}?{next}")
}

/// Returns `next` if it is a dashboard URL, and the home page otherwise. This prevents open redirects.
pub(super) fn safe_redirect_target(next: &str) -> &str {
    let is_local = next == HOME || next.starts_with("/ui/") || next.starts_with("/ui?");
    if is_local && next.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\') { next } else { HOME }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_to_other_sites_are_not_allowed() {
        for own_page in ["/ui", "/ui/grants/G-1", "/ui?done=approve"] {
            assert_eq!(safe_redirect_target(own_page), own_page);
        }
        for other in ["", "https://elsewhere", "//elsewhere", "/uix", "/ui/\\elsewhere", "/ui/a\r\nx: y"] {
            assert_eq!(safe_redirect_target(other), HOME, "{other}");
        }
    }
}
