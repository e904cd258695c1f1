//! Documents of findings: problems that need a person.

use model::finding;

use super::{Severity, Timestamp, Tone, field::document, names::names};
use crate::v1;

document! {
    /// A current problem that needs a person
    struct Finding shows v1::Finding {
        /// Such as `owner-gone`
        #[schemars(extend("enum" = names!(finding::Kind)))]
        kind: String,
        /// The affected object, such as `identity/orders`
        object: String,
        since: Timestamp = since_ms,
        text: String,
        /// The responsible owners; empty means everyone
        owners: Vec<String>,
        /// The command to run next
        next: String,
        severity: Severity = (|wire: &v1::Finding| Severity::named(&wire.severity)),
        /// The underlying cause; findings with the same cause are listed together
        cause: String,
    }
}

impl From<finding::Finding> for v1::Finding {
    fn from(row: finding::Finding) -> Self {
        Self {
            kind: row.kind.to_string(),
            object: row.object,
            since_ms: row.since.0,
            text: row.text,
            owners: row.owners,
            next: row.next_step,
            severity: row.kind.severity().as_str().to_owned(),
            cause: row.cause,
        }
    }
}

impl Severity {
    /// Parses a severity. An unknown name is treated as a warning.
    #[must_use]
    pub fn named(word: &str) -> Self {
        match word {
            "critical" => Self::Critical,
            "notice" => Self::Notice,
            _ => Self::Warning,
        }
    }

    #[must_use]
    pub const fn label(self) -> (&'static str, Tone) {
        match self {
            Self::Critical => ("CRITICAL", Tone::Bad),
            Self::Warning => ("warning", Tone::Warn),
            Self::Notice => ("notice", Tone::Plain),
        }
    }
}
