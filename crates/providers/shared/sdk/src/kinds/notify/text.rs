//! Truncates text to the length that a service accepts.

const ELLIPSIS: char = '…';

/// Returns one line of at most `max_bytes` bytes, ending in `…` if it was truncated. The byte limit also bounds the
/// number of characters, however a service counts them.
#[must_use]
pub fn truncate_line(text: &str, max_bytes: usize) -> String {
    truncate_escaped(text, max_bytes, |_| None)
}

/// Like [`truncate_line`], but `escape` replaces some characters. An escape sequence is never split.
#[must_use]
pub fn truncate_escaped(text: &str, max_bytes: usize, escape: fn(char) -> Option<&'static str>) -> String {
    let (mut line, mut len_before_ellipsis) = (String::new(), 0);
    for c in text.chars().map(|c| if c.is_control() { ' ' } else { c }) {
        match escape(c) {
            Some(escaped) => line.push_str(escaped),
            None => line.push(c),
        }
        if line.len() > max_bytes {
            line.truncate(len_before_ellipsis);
            line.push(ELLIPSIS);
            break;
        }
        if line.len() + ELLIPSIS.len_utf8() <= max_bytes {
            len_before_ellipsis = line.len();
        }
    }
    line
}
