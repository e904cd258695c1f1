//! The reasons why a part of the input was not searched. With any of them, "no match" is not an all-clear.

use crate::{MAX_CANDIDATES, archive::MAX_MEMBERS, decode::MAX_DEPTH};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SearchGap {
    Binary,
    Archive,
    Pdf,
    BrokenArchive,
    UnreadableMember,
    TooManyMembers,
    BrokenGzip,
    TooMuchExpansion,
    HexDump,
    TooDeep,
    TooManyEscapes,
    TooMuchWork,
    TooManyCandidates,
    TruncatedJson,
    RedactedValue,
    PartialValue,
    /// The report of this scanner, which does not print whole values.
    ReportWithoutValues(&'static str),
    UnknownReport,
    UnreadableKey,
    UnmatchedKey,
}

impl SearchGap {
    /// Completes a sentence that starts with a location, and names the next step.
    pub(crate) fn describe(self) -> String {
        let (problem, next_step) = match self {
            Self::Binary => ("is binary, and only the plain text in it was searched", "export it as text"),
            Self::Archive => ("has an archive or key store that cannot be opened", "unpack it"),
            Self::Pdf => ("has a PDF, whose pages were not searched", "export it as text"),
            Self::BrokenArchive => {
                ("has an archive that is damaged or cut off", "check the original as a file")
            }
            Self::UnreadableMember => ("is encrypted, damaged or packed in an unsupported way", "unpack it"),
            Self::TooManyMembers => {
                return format!("exceeds the limit of {MAX_MEMBERS} archive members: check it in parts");
            }
            Self::BrokenGzip => ("has gzip data that is damaged or cut off", "check the original"),
            Self::TooMuchExpansion => {
                ("expands beyond the limit on the input's size", "unpack it, and check it in parts")
            }
            Self::HexDump => {
                ("has a hex dump, which may not have been decoded fully", "convert it with `xxd -r`")
            }
            Self::TooDeep => return format!("is encoded more than {MAX_DEPTH} times: decode it first"),
            Self::TooManyEscapes => ("has escapes that are nested too deeply", "decode them first"),
            Self::TooMuchWork => {
                ("has too many encoded parts, so the search ended early", "check it in parts")
            }
            Self::TooManyCandidates => {
                return format!(
                    "and the text after it have too many strings that could be a secret (one run looks up at most \
                     {MAX_CANDIDATES}): check that text separately"
                );
            }
            Self::TruncatedJson => ("is JSON that is cut off", "check the whole file"),
            Self::RedactedValue => (
                "has a value that is redacted or shortened, and cannot be checked",
                "check the file that holds it",
            ),
            Self::PartialValue => {
                ("has a generated value that is cut off or altered", "check the original, or join its lines")
            }
            Self::ReportWithoutValues(scanner) => {
                return format!(
                    "has findings of {scanner} whose values are redacted or missing: check the files that they name"
                );
            }
            Self::UnknownReport => (
                "seems to be a report in an unknown format, which may omit values",
                "check the files that it names",
            ),
            Self::UnreadableKey => (
                "has a private key that is encrypted, incomplete or in an unknown format",
                "check it decrypted, as PEM",
            ),
            Self::UnmatchedKey => {
                ("has a private key that matches nothing in the cluster", "replace it where it is used")
            }
        };
        format!("{problem}: {next_step}")
    }
}
