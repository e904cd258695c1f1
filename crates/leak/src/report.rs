//! Collects the candidates of one or more inputs, with the places where they were found.

use std::{
    collections::{BTreeSet, HashMap, hash_map::Entry},
    fmt,
};

use crate::{
    MAX_CANDIDATES, MAX_FINDINGS, MAX_INPUT_BYTES, ReportError, Scrubber,
    candidates::{MIN_EMBEDDED_BYTES, WorkBudget, find_candidates},
    decode::{self, SecretText},
    digest,
    scanner::{self, ReportFormat, ScannerFinding},
    token_digest,
};

/// How many locations are listed for one secret.
const MAX_LOCATIONS: usize = 20;

/// The candidates of some inputs. Methods that take an `index` expect a position in [`Self::digests`], and panic otherwise.
#[derive(Default)]
pub struct Report {
    digests: Vec<[u8; 32]>,
    candidates: Vec<Candidate>,
    index_by_digest: HashMap<[u8; 32], usize>,
    findings: Vec<Finding>,
    text_names: Vec<SecretText>,
    format: Option<ReportFormat>,
    redacted_count: usize,
    is_truncated: bool,
    input_bytes: usize,
    candidate_bytes: usize,
}

struct Candidate {
    value: SecretText,
    first_seen: Place,
    last_seen: Place,
    /// The places after the first. Beyond [`MAX_LOCATIONS`], they are only counted.
    repeats: Vec<Place>,
    unlisted_count: usize,
    findings: Vec<usize>,
}

impl Candidate {
    /// Returns whether the place is new.
    fn add_place(&mut self, place: Place) -> bool {
        if place == self.last_seen || place == self.first_seen || self.repeats.contains(&place) {
            return false;
        }
        self.last_seen = place;
        if self.repeats.len() + 1 < MAX_LOCATIONS {
            self.repeats.push(place);
        } else {
            self.unlisted_count += 1;
        }
        true
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Finding(usize),
    Text { input: usize, line: usize },
}

struct Finding {
    values: Vec<SecretText>,
    location: SecretText,
    leaked_at_ms: Option<u64>,
}

impl Report {
    /// Reads a value, any text, or a scanner's report. `name` is used in the locations of plain text.
    pub fn parse(name: &str, bytes: &[u8]) -> Result<Self, ReportError> {
        let mut report = Self::default();
        report.add_input(name, bytes)?;
        Ok(report)
    }

    /// Builds a report with one finding for each pair of a value and its location.
    pub fn from_values<'a>(
        values: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, ReportError> {
        let values: Vec<_> = values.into_iter().take(MAX_FINDINGS + 1).collect();
        let mut report = Self::default();
        let mut budget = report.admit(values.iter().map(|(value, _)| value.len()).sum())?;
        let findings = values.iter().map(|(value, location)| ScannerFinding::new(value, location));
        report.add_findings(findings.collect(), &mut budget)?;
        Ok(report)
    }

    /// Adds another input, which may have another format.
    pub fn add_input(&mut self, name: &str, bytes: &[u8]) -> Result<(), ReportError> {
        let mut budget = self.admit(bytes.len())?;
        if decode::is_compressed(bytes) {
            return Err(ReportError::Compressed);
        }
        let text = decode::file_text(bytes);
        let text = text.trim_start_matches('\u{feff}');
        if text.trim().is_empty() {
            return Err(ReportError::Empty);
        }
        self.text_names.push(name.to_owned().into());
        let Some(format) = ReportFormat::detect(text) else { return self.add_text(text, &mut budget) };
        self.format.get_or_insert(format);
        let report = scanner::read_report(text.trim_end())?;
        self.add_findings(report.findings, &mut budget)?;
        report.other_documents.iter().try_for_each(|document| self.add_text(document, &mut budget))
    }

    /// The digests of the distinct candidates.
    #[must_use]
    pub fn digests(&self) -> &[[u8; 32]] {
        &self.digests
    }

    /// The format of the first scanner's report, or `text`.
    #[must_use]
    pub fn source(&self) -> &'static str {
        self.format.map_or("text", ReportFormat::name)
    }

    /// How many findings the scanners reported. Plain text has none.
    #[must_use]
    pub const fn finding_count(&self) -> usize {
        self.findings.len()
    }

    /// The positions of the findings that contain a candidate.
    #[must_use]
    pub fn findings_of(&self, index: usize) -> &[usize] {
        &self.candidates[index].findings
    }

    /// Exposes a candidate.
    #[must_use]
    pub fn value(&self, index: usize) -> &str {
        &self.candidates[index].value
    }

    /// The time of the earliest commit that contains a candidate.
    #[must_use]
    pub fn leaked_at_ms(&self, index: usize) -> Option<u64> {
        self.earliest_finding(index)?.leaked_at_ms
    }

    /// Explains why a part of the input could not be checked. With a warning, "no match" is not an all-clear.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        match self.redacted_count {
            0 => self.is_truncated.then(|| "the input is JSON that is cut off".to_owned()),
            1 => Some("1 value in the input is redacted or shortened, and cannot be checked".to_owned()),
            count => {
                Some(format!("{count} values in the input are redacted or shortened, and cannot be checked"))
            }
        }
    }

    /// Returns a scrubber for the `matched` candidates, and for all values that a scanner reported.
    pub fn scrubber(&self, matched: impl IntoIterator<Item = usize>) -> Scrubber<'_> {
        let reported = self.findings.iter().flat_map(|finding| &finding.values).map(|value| value.trim());
        let reported = reported.filter(|value| value.len() >= MIN_EMBEDDED_BYTES);
        Scrubber::new(self, reported.chain(matched.into_iter().map(|index| self.value(index))).collect())
    }

    /// Where a candidate first appeared. The text may contain the value.
    pub(crate) fn raw_location(&self, index: usize) -> SecretText {
        let earliest = self.earliest_finding(index).map(|finding| finding.location.clone());
        earliest.unwrap_or_else(|| self.describe_place(self.candidates[index].first_seen))
    }

    /// Where any of the candidates appear, and how many more places there are. The texts may contain a value.
    pub(crate) fn raw_locations(&self, indexes: &[usize]) -> (Vec<SecretText>, usize) {
        let (mut places, mut total) = (BTreeSet::new(), 0);
        for candidate in indexes.iter().map(|index| &self.candidates[*index]) {
            places.insert(candidate.first_seen);
            places.extend(candidate.repeats.iter().copied());
            // The forms of one secret usually share their lines, so their counts are not added.
            total = places.len().max(total).max(1 + candidate.repeats.len() + candidate.unlisted_count);
        }
        let listed = places.into_iter().take(MAX_LOCATIONS).map(|place| self.describe_place(place));
        (listed.collect(), total.saturating_sub(MAX_LOCATIONS))
    }

    fn describe_place(&self, place: Place) -> SecretText {
        match place {
            Place::Finding(finding) => self.findings[finding].location.clone(),
            Place::Text { input, line } => format!("{}:{line}", *self.text_names[input]).into(),
        }
    }

    fn earliest_finding(&self, index: usize) -> Option<&Finding> {
        let findings = self.findings_of(index).iter().map(|finding| &self.findings[*finding]);
        findings.filter(|finding| finding.leaked_at_ms.is_some()).min_by_key(|finding| finding.leaked_at_ms)
    }

    const fn admit(&mut self, bytes: usize) -> Result<WorkBudget, ReportError> {
        self.input_bytes += bytes;
        if self.input_bytes > MAX_INPUT_BYTES {
            return Err(ReportError::TooManyBytes);
        }
        Ok(WorkBudget::for_input(bytes))
    }

    fn add_text(&mut self, text: &str, budget: &mut WorkBudget) -> Result<(), ReportError> {
        if is_placeholder(text) {
            return Err(ReportError::Redacted);
        }
        self.is_truncated |= scanner::is_truncated_json(text);
        self.redacted_count += match text.trim().contains('\n') {
            true => text.matches("REDACTED").count(),
            false => usize::from(is_masked(text)),
        };
        let input = self.text_names.len() - 1;
        find_candidates(text, budget, &mut |value, line| {
            self.add_candidate(value, Place::Text { input, line })
        })
    }

    fn add_findings(
        &mut self,
        findings: Vec<ScannerFinding>,
        budget: &mut WorkBudget,
    ) -> Result<(), ReportError> {
        if self.findings.len() + findings.len() > MAX_FINDINGS {
            return Err(ReportError::TooManyFindings);
        }
        let mut values = findings.iter().flat_map(|finding| &finding.values);
        if !findings.is_empty() && values.all(|value| is_placeholder(value)) {
            return Err(ReportError::Redacted);
        }
        for finding in findings {
            let place = Place::Finding(self.findings.len());
            let location = finding.location().into();
            let ScannerFinding { values, context, leaked_at_ms, .. } = finding;
            self.redacted_count +=
                usize::from(values.is_empty() || values.iter().any(|value| is_masked(value)));
            // TruffleHog joins the two parts of a key, such as its id and its secret, without a separator.
            let first = values.first().map_or("", |value| value.as_str());
            let remainders = context.iter().filter_map(|text| text.strip_prefix(first));
            let outcome = (values.iter().chain(&context).map(|text| text.as_str()).chain(remainders))
                .try_for_each(|text| {
                    find_candidates(text, budget, &mut |value, _| self.add_candidate(value, place))
                });
            self.findings.push(Finding { values, location, leaked_at_ms });
            outcome?;
        }
        Ok(())
    }

    /// Returns whether the candidate is new to this line or finding.
    fn add_candidate(&mut self, value: &str, place: Place) -> Result<bool, ReportError> {
        if let Some(digest) = token_digest(value) {
            self.add_digest(digest, value, place)?;
        }
        self.add_digest(digest(value), value, place)
    }

    fn add_digest(&mut self, digest: [u8; 32], value: &str, place: Place) -> Result<bool, ReportError> {
        let next_index = self.candidates.len();
        let index = match self.index_by_digest.entry(digest) {
            Entry::Occupied(entry) => *entry.get(),
            Entry::Vacant(entry) => {
                self.candidate_bytes += value.len();
                if next_index == MAX_CANDIDATES || self.candidate_bytes > 2 * MAX_INPUT_BYTES {
                    return Err(ReportError::TooManyCandidates);
                }
                self.digests.push(digest);
                self.candidates.push(Candidate {
                    value: value.to_owned().into(),
                    first_seen: place,
                    last_seen: place,
                    repeats: Vec::new(),
                    unlisted_count: 0,
                    findings: Vec::new(),
                });
                *entry.insert(next_index)
            }
        };
        let candidate = &mut self.candidates[index];
        let is_new = index == next_index || candidate.add_place(place);
        if is_new && let Place::Finding(finding) = place {
            candidate.findings.push(finding);
        }
        Ok(is_new)
    }
}

impl fmt::Debug for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Report").field("candidates", &self.candidates.len()).finish_non_exhaustive()
    }
}

/// Whether nothing of the value is left, as in `REDACTED`, `[REDACTED:1f2e3d4c]` and `***`.
fn is_placeholder(value: &str) -> bool {
    let value = value.trim().trim_matches(['[', ']', '<', '>', '*', '•', '.', '…']);
    let is_hash = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    value.is_empty()
        || value.eq_ignore_ascii_case("redacted")
        || value.strip_prefix("REDACTED:").is_some_and(is_hash)
}

/// Whether a part of the value seems to be hidden. It is looked up anyway, because a password may look like this.
fn is_masked(value: &str) -> bool {
    let value = value.trim();
    is_placeholder(value)
        || value.ends_with("...")
        || value.ends_with("***")
        || ["REDACTED", "****", ":***@", "…", "••"].iter().any(|mask| value.contains(mask))
}
