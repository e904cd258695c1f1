//! Fuzz entry points for documents and scalars. Only the tests below run them.

use document::{Date, Span};

use super::yaml;

pub fn documents(text: &str) {
    if let Err(failure) = yaml::parse(text, "file.yaml") {
        drop(failure.to_string());
    }
}

/// Panics if a span or instant does not round-trip.
pub fn scalars(text: &str) {
    if let Ok(span) = text.parse::<Span>() {
        assert_eq!(span.to_string().parse::<Span>().map(|reparsed| reparsed.0), Ok(span.0), "{text}");
    }
    if let Ok(instant) = text.parse::<Date>() {
        assert_eq!(instant.to_string().parse::<Date>().map(|reparsed| reparsed.0), Ok(instant.0), "{text}");
    }
}

#[cfg(test)]
mod tests {
    use fuzzing::{INPUTS, survives_text};

    use super::*;

    #[test]
    fn parsing_arbitrary_documents_does_not_panic() {
        let seeds = [
            include_str!("../../../../examples/postgres.yaml"),
            include_str!("../../../../examples/notifications.yaml"),
            include_str!("../../../../examples/quickstart.yaml"),
            "a: &a [x, x]\nb: &b [*a, *a]\nc: [*b, *b, *b]\n<<: *a\n",
            "--- !!binary |\n  AAAA\n...\n? [a]\n: {}\n",
        ];
        survives_text(INPUTS / 10, &seeds, documents);
    }

    #[test]
    fn arbitrary_scalars_round_trip_or_are_rejected() {
        let seeds =
            ["1d2h3m", "90s", "500ms", "2026-12-01", "2026-12-01T09:00:00Z", "9999-12-31T23:59:60+14:00"];
        survives_text(INPUTS, &seeds, scalars);
    }
}
