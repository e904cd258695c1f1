//! Rewords recorded findings, whose stored text cannot change.
//!
//! A pattern matches only at the start of a text. Its `{}` stands for a name or a number, and never extends past a
//! backtick or `: `. The reasons and error messages that follow are therefore left unchanged.

/// How a stored text begins, and what is shown instead. They are applied in order.
const RECORDED_OPENINGS: [(&str, &str); 10] = [
    ("{} lets template `{}` lease more at `", "{} added access to template `{}` at `"),
    ("one proof of identity `{}` was shown from ", "the same proof of identity `{}` was presented from "),
    ("identity `{}` came to gate `", "identity `{}` used gate `"),
    ("`{}` asked outside of its task", "`{}` requested access outside its task"),
    ("`{}` by template `", "`{}` with template `"),
    ("{} has spared `", "{} did not revoke `"),
    (
        "`{}` may still log in at `{}`, end it there: ",
        "`{}` may still log in at `{}` and must be disabled there: ",
    ),
    (
        "{} has left; tokens ended: {}: {}; left alone as machine or spare tokens, revoke any that they hold",
        "{} has left; tokens ended: {}: {}; machine or spare tokens to revoke if they hold them",
    ),
    (
        "{} has left; tokens ended: {}: {} they issued, which work on",
        "{} has left; tokens ended: {}: {} they issued, which still work",
    ),
    // The same, after a list of machine tokens.
    (
        "{} has left; tokens ended: {}: {}: {} they issued, which work on",
        "{} has left; tokens ended: {}: {}: {} they issued, which still work",
    ),
];

pub(super) fn reword(text: &str) -> String {
    RECORDED_OPENINGS
        .into_iter()
        .fold(text.to_owned(), |text, (stored, shown)| replace_opening(&text, stored, shown).unwrap_or(text))
}

fn replace_opening(text: &str, stored: &str, shown: &str) -> Option<String> {
    let mut literals = stored.split("{}").zip(shown.split("{}"));
    let (old, new) = literals.next()?;
    let mut rest = text.strip_prefix(old)?;
    let mut reworded = new.to_owned();
    for (old, new) in literals {
        let (name, after) = rest.split_once(old)?;
        if name.contains('`') || name.contains(": ") {
            return None;
        }
        reworded.extend([name, new]);
        rest = after;
    }
    reworded.push_str(rest);
    Some(reworded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phrase_is_reworded_at_the_start_but_not_in_a_reason() {
        for (stored, shown) in RECORDED_OPENINGS {
            let (stored, shown) = (stored.replace("{}", "x"), shown.replace("{}", "x"));
            assert_eq!(reword(&format!("{stored}: {stored}")), format!("{shown}: {stored}"));
            let quoted = format!("an admin token was issued: {stored}");
            assert_eq!(reword(&quoted), quoted);
        }
    }
}
