//! Reads the JSON reports of secret scanners.
//!
//! Fields are recognised by their key at any depth, because the nesting differs between a scanner's versions and sources.

use std::fmt;

use chrono::{DateTime, NaiveDate, NaiveTime};
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};

use crate::{MAX_CANDIDATES, MAX_FINDINGS, ReportError, unescape::SecretText};

/// How much of the input is inspected to recognise its format.
const SAMPLE_BYTES: usize = 1 << 20;
const SHORT_COMMIT_BYTES: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReportFormat {
    Gitleaks,
    TruffleHog,
    Kingfisher,
    Sarif,
}

impl ReportFormat {
    pub(crate) fn detect(text: &str) -> Option<Self> {
        let sample = text[..text.floor_char_boundary(SAMPLE_BYTES)].trim();
        let has = |keys: [&str; 2]| keys.iter().all(|key| sample.contains(&format!("\"{key}\"")));
        if !sample.trim_start_matches('[').trim_start().starts_with(['{', ']']) {
            None
        } else if has(["runs", "driver"]) || has(["runs", "results"]) {
            Some(Self::Sarif)
        } else if has(["RuleID", "Secret"]) || has(["RuleID", "StartLine"]) || sample == "[]" {
            Some(Self::Gitleaks)
        } else if has(["SourceMetadata", "DetectorName"]) {
            Some(Self::TruffleHog)
        } else if has(["rule", "finding"]) || has(["findings", "blobs_scanned"]) {
            Some(Self::Kingfisher)
        } else {
            None
        }
    }

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Gitleaks => "gitleaks",
            Self::TruffleHog => "trufflehog",
            Self::Kingfisher => "kingfisher",
            Self::Sarif => "sarif",
        }
    }
}

#[derive(Default)]
pub(crate) struct ScannerFinding {
    /// What the scanner takes for the secret.
    pub values: Vec<SecretText>,
    /// Text around it, which may hold more of the secret.
    pub context: Vec<SecretText>,
    pub leaked_at_ms: Option<u64>,
    pub file: SecretText,
    line: Option<u64>,
    commit: String,
    /// False for the other objects in a report, such as its summary.
    is_finding: bool,
}

impl ScannerFinding {
    pub(crate) fn new(value: &str, location: &str) -> Self {
        Self { values: vec![value.to_owned().into()], file: location.to_owned().into(), ..Self::default() }
    }

    pub(crate) fn location(&self) -> String {
        let line = self.line.map(|line| format!(":{line}")).unwrap_or_default();
        let commit = self.commit.get(..SHORT_COMMIT_BYTES).map(|id| format!(" in commit {id}"));
        format!("{}{line}{}", *self.file, commit.unwrap_or_default())
    }
}

#[derive(Default)]
pub(crate) struct ScannerReport<'a> {
    pub findings: Vec<ScannerFinding>,
    /// The JSON documents without findings, such as log lines. They are searched as text.
    pub other_documents: Vec<&'a str>,
    /// These belong to no finding: a match in one does not mean that the finding's own secret is known.
    pub commit_messages: Vec<SecretText>,
    value_count: usize,
}

/// Reads one or more JSON documents.
pub(crate) fn read_report(text: &str) -> Result<ScannerReport<'_>, ReportError> {
    let mut report = ScannerReport::default();
    let mut documents = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut start = 0;
    while let Some(syntax) = documents.next() {
        syntax.map_err(|error| syntax_error(&error))?;
        let document = text[start..documents.byte_offset()].trim();
        start = documents.byte_offset();
        let count_before = report.findings.len();
        let finding = &mut ScannerFinding::default();
        let reader = FieldReader { report: &mut report, finding, parent: "", key: "" };
        let outcome = reader.deserialize(&mut serde_json::Deserializer::from_str(document));
        if report.is_too_large() {
            return Err(ReportError::TooManyFindings);
        }
        outcome.map_err(|error| syntax_error(&error))?;
        if report.findings.len() == count_before && document != "[]" {
            report.other_documents.push(document);
        }
    }
    Ok(report)
}

/// Whether the text is JSON that ends too early. It may be the start of a report.
pub(crate) fn is_truncated_json(text: &str) -> bool {
    // The parser would report a number that ends in `.` or `-` as invalid, and not as cut off.
    let whole_numbers = text.trim_end().trim_end_matches(['.', '-']);
    let mut documents = serde_json::Deserializer::from_str(whole_numbers).into_iter::<IgnoredAny>();
    text.trim_start().starts_with(['[', '{'])
        && documents.find_map(Result::err).is_some_and(|error| error.is_eof())
}

/// Drops the parser's message, which may quote the input.
fn syntax_error(error: &serde_json::Error) -> ReportError {
    let line = error.line();
    if error.is_eof() { ReportError::Truncated { line } } else { ReportError::Malformed { line } }
}

impl ScannerReport<'_> {
    const fn is_too_large(&self) -> bool {
        self.findings.len() > MAX_FINDINGS || self.value_count + self.other_documents.len() > MAX_CANDIDATES
    }

    fn check_size<E: de::Error>(&self) -> Result<(), E> {
        if self.is_too_large() { Err(E::custom("too many findings")) } else { Ok(()) }
    }
}

/// Reads the JSON value under `key` into the current finding, without building a tree of the report.
struct FieldReader<'a, 'text> {
    report: &'a mut ScannerReport<'text>,
    finding: &'a mut ScannerFinding,
    parent: &'a str,
    key: &'a str,
}

impl<'de> DeserializeSeed<'de> for FieldReader<'_, '_> {
    type Value = ();

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for FieldReader<'_, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a scanner's report")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let Self { report, finding, parent, key } = self;
        while items.next_element_seed(FieldReader { report, finding, parent, key })?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let Self { report, finding, parent, key } = self;
        let is_sarif_result = (parent, key) == ("runs", "results");
        let mut own = ScannerFinding { is_finding: is_sarif_result, ..ScannerFinding::default() };
        // An object at one of these places may be a finding of its own. Any other adds its fields to the enclosing one.
        let finding = if is_sarif_result || matches!(key, "" | "findings") { &mut own } else { finding };
        while let Some(name) = fields.next_key::<String>()? {
            finding.is_finding |= matches!(name.as_str(), "RuleID" | "Secret" | "DetectorName" | "finding");
            fields.next_value_seed(FieldReader { report, finding, parent: key, key: &name })?;
        }
        if own.is_finding {
            report.findings.push(own);
        }
        report.check_size()
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        let Self { report, finding, parent, key } = self;
        match (parent, key) {
            _ if text.trim().is_empty() => {}
            (_, "Secret" | "Raw" | "snippet") | ("snippet", "text") => {
                finding.values.push(text.to_owned().into());
                report.value_count += 1;
            }
            (_, "Match" | "Line" | "RawV2") | ("SecretParts" | "dependent_captures", _) => {
                finding.context.push(text.to_owned().into());
                report.value_count += 1;
            }
            // The findings of a commit follow each other, and each repeats its message.
            ("", "Message") | (_, "commitMessage")
                if report.commit_messages.last().is_none_or(|last| last.as_str() != text) =>
            {
                report.commit_messages.push(text.to_owned().into());
            }
            (_, "File" | "file" | "path" | "uri" | "link") if finding.file.is_empty() => {
                finding.file.push_str(text)
            }
            (_, "Commit" | "commit" | "commitSha") | ("commit", "id") => text.clone_into(&mut finding.commit),
            (_, "Date" | "date" | "timestamp") => finding.leaked_at_ms = parse_time_ms(text),
            _ => {}
        }
        report.check_size()
    }

    fn visit_u64<E>(self, number: u64) -> Result<(), E> {
        if matches!(self.key, "StartLine" | "startLine" | "line") {
            self.finding.line.get_or_insert(number);
        }
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }
}

fn parse_time_ms(text: &str) -> Option<u64> {
    let time = DateTime::parse_from_rfc3339(text)
        .or_else(|_| DateTime::parse_and_remainder(text, "%F %T %z").map(|(time, _)| time))
        .map(|time| time.to_utc())
        .or_else(|_| text.parse::<NaiveDate>().map(|day| day.and_time(NaiveTime::MIN).and_utc()));
    time.ok()?.timestamp_millis().try_into().ok()
}
