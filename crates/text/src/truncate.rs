//! Fits text into a limit, without splitting a character.

/// Returns the longest prefix of `text` that fits into `max_bytes`.
#[must_use]
pub fn truncate_to_bytes(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

/// Replaces each control character with a space, and truncates the result.
#[must_use]
pub fn sanitize_line(text: &str, max_bytes: usize) -> String {
    truncate_to_bytes(&text.replace(char::is_control, " "), max_bytes).to_owned()
}

/// Joins the first `max_items` items with commas, followed by a count of the rest.
#[must_use]
pub fn join_truncated(items: impl IntoIterator<Item = impl ToString>, max_items: usize) -> String {
    let mut items = items.into_iter().fuse();
    let listed: Vec<_> = items.by_ref().take(max_items).map(|item| item.to_string()).collect();
    match items.count() {
        0 => listed.join(", "),
        rest => format!("{} and {rest} more", listed.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncation_never_splits_a_character() {
        assert_eq!([3, 4, 9].map(|max_bytes| truncate_to_bytes("éé", max_bytes)), ["é", "éé", "éé"]);
    }

    #[test]
    fn a_sanitized_line_has_no_control_characters_and_fits_the_limit() {
        assert_eq!(sanitize_line("\u{1b}[31mrefused\r\n", 13), " [31mrefused ");
    }

    #[test]
    fn items_beyond_the_limit_are_counted() {
        assert_eq!([2, 3].map(|max_items| join_truncated(1..=3, max_items)), ["1, 2 and 1 more", "1, 2, 3"]);
    }
}
