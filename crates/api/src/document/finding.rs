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
    fn from(finding: finding::Finding) -> Self {
        Self {
            kind: finding.kind.to_string(),
            object: finding.object,
            since_ms: finding.since.0,
            text: finding.text,
            owners: finding.owners,
            next: finding.next_step,
            severity: finding.kind.severity().as_str().to_owned(),
            cause: finding.cause,
        }
    }
}

impl Severity {
    /// Parses a severity. An unknown name is treated as a warning.
    #[must_use]
    pub fn named(name: &str) -> Self {
        match name {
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
