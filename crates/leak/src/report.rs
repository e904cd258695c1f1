//! Collects the candidates of one or more inputs, with the places where they were found.

mod files;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use self::files::InputFile;
use crate::{
    KnownValues, MAX_FINDINGS, MAX_INPUT_BYTES, MIN_SHAPE_BYTES, ReportError, Scrubber, archive,
    candidates::{CandidateKind, InputPlace, MAX_LOCATIONS},
    decode::{self, WorkBudget},
    gap::SearchGap,
    guess::MIN_EMBEDDED_BYTES,
    masked::{self, is_masked, is_placeholder},
    private_key_digests,
    scanner::{self, ReportFormat, ScannerFinding},
    search::ValueSearch,
    unescape::{self, SecretText},
};

/// The candidates of some inputs. Methods that take an `index` expect a position in [`Self::digests`], and panic otherwise.
pub struct Report {
    search: ValueSearch,
    findings: Vec<Finding>,
    text_names: Vec<SecretText>,
    /// For each of `text_names`, the top-level input that contains it, so that an archive gets one warning of each kind.
    outermost_inputs: Vec<usize>,
    /// How many more members of archives may be read.
    member_limit: usize,
    format: Option<ReportFormat>,
    /// The lengths of the values that are too short for some searches.
    short_lengths: BTreeSet<usize>,
    input_bytes: usize,
}

struct Finding {
    values: Vec<SecretText>,
    location: SecretText,
    leaked_at_ms: Option<u64>,
}

impl Report {
    #[must_use]
    pub fn new(known: &KnownValues) -> Self {
        Self {
            search: ValueSearch::new(known),
            findings: Vec::new(),
            text_names: Vec::new(),
            outermost_inputs: Vec::new(),
            member_limit: archive::MAX_MEMBERS,
            format: None,
            short_lengths: known
                .shapes
                .iter()
                .map(|it| it.length as usize)
                .filter(|it| *it < decode::MIN_RUN_BYTES)
                .collect(),
            input_bytes: 0,
        }
    }

    /// Adds one finding for each pair of a value and its location.
    pub fn add_values<'a>(
        &mut self,
        values: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<(), ReportError> {
        let values: Vec<_> = values.into_iter().take(MAX_FINDINGS + 1).collect();
        let bytes = values.iter().map(|(value, _)| value.len()).sum();
        self.count_input_bytes(bytes)?;
        let findings = values.iter().map(|(value, location)| ScannerFinding::new(value, location));
        self.add_findings(findings.collect(), &WorkBudget::for_input(bytes))
    }

    /// Reads a value, any text, or a scanner's report. `name` is used in the locations of plain text.
    pub fn add_input(&mut self, name: &str, bytes: &[u8]) -> Result<(), ReportError> {
        self.add_input_with_progress(name, bytes, &mut |_| {})
    }

    /// `progress` receives the percentage of a text that has been searched.
    pub fn add_input_with_progress(
        &mut self,
        name: &str,
        bytes: &[u8],
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), ReportError> {
        self.count_input_bytes(bytes.len())?;
        let (input, budget) = (self.add_name(name.to_owned().into(), None), WorkBudget::for_input(0));
        let file = InputFile { input, depth: 0, is_embedded: false, budget: &budget };
        let unpacked =
            archive::is_gzip(bytes).then(|| archive::gunzip_file(bytes, &mut self.search.expansion_bytes));
        let (bytes, gap) = unpacked.as_ref().map_or((bytes, None), |(bytes, gap)| (bytes, *gap));
        self.add_file_gap(file, gap);
        if archive::is_archive(bytes) || archive::is_gzip(bytes) {
            self.add_file(file, bytes);
            return Ok(());
        }
        if archive::is_unsupported(bytes)
            || bytes.starts_with(b"\x1f\x8b")
            || (gap.is_some() && bytes.is_empty())
        {
            return Err(ReportError::Compressed);
        }
        let outcome = unescape::with_file_text(bytes, |text| {
            self.check_binary(file, bytes, text);
            self.add_document(file, text, progress)
        });
        self.add_embedded_archives(0, &budget);
        outcome
    }

    /// The digests of the distinct candidates.
    #[must_use]
    pub fn digests(&self) -> &[[u8; 32]] {
        &self.search.candidates.digests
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
        &self.search.candidates.entries[index].findings
    }

    /// Exposes a candidate.
    #[must_use]
    pub fn value(&self, index: usize) -> &str {
        &self.search.candidates.entries[index].value
    }

    /// The time of the earliest commit that contains a candidate.
    #[must_use]
    pub fn leaked_at_ms(&self, index: usize) -> Option<u64> {
        self.earliest_finding(index)?.leaked_at_ms
    }

    /// The candidates that were recognized or guessed as a whole, and not merely cut out of the text to fit a shape.
    pub fn whole_values(&self) -> impl Iterator<Item = (usize, &str)> {
        let entries = self.search.candidates.entries.iter().enumerate();
        entries.filter(|(_, entry)| entry.is_whole).map(|(index, entry)| (index, entry.value.as_str()))
    }

    /// Says how much was searched, as a phrase that follows the word "searched".
    #[must_use]
    pub fn describe_search(&self) -> String {
        let size = match self.input_bytes {
            bytes @ ..0x1000 => format!("{bytes} bytes"),
            bytes @ ..0x40_0000 => format!("{} KiB", bytes >> 10),
            bytes => format!("{} MiB", bytes >> 20),
        };
        if self.format.is_some() { format!("the findings of a report of {size}") } else { size }
    }

    /// The stated limits that applied to this search. Unlike a warning, they say nothing about this input's content.
    #[must_use]
    pub fn limits(&self) -> Vec<&'static str> {
        let (candidates, has_room_for) =
            (&self.search.candidates, |kind| self.search.candidates.has_room_for(kind));
        let limits = [
            (
                !has_room_for(CandidateKind::Speculative),
                "at this size, only generated values are found inside a word",
            ),
            (!has_room_for(CandidateKind::Guessed), "at this size, values that no longer work may be missed"),
            (
                candidates.needs_guesses && !self.search.tries_any_shape(),
                "at this size, fixed passwords of gates and erased values are found only between usual delimiters",
            ),
            (
                self.short_lengths.iter().any(|length| *length >= MIN_SHAPE_BYTES),
                "the cluster has a value of fewer than 8 bytes, which may be missed in hexadecimal digits and base64",
            ),
            (
                self.short_lengths.iter().any(|length| *length < MIN_SHAPE_BYTES),
                "the cluster has a value of fewer than 6 bytes, which is found only alone",
            ),
        ];
        limits.into_iter().filter(|(applies, _)| *applies).map(|(_, limit)| limit).collect()
    }

    /// Lowers the number of bytes that compressed data may expand to.
    pub const fn limit_expansion(&mut self, bytes: usize) {
        self.search.expansion_bytes = bytes;
    }

    /// Returns a scrubber for the `matched` candidates, and for all values that a scanner reported.
    pub fn scrubber(&self, matched: impl IntoIterator<Item = usize>) -> Scrubber<'_> {
        let matched: Vec<_> = matched.into_iter().collect();
        let reported = self.findings.iter().flat_map(|finding| &finding.values).map(|value| value.trim());
        let reported = reported.filter(|value| value.len() >= MIN_EMBEDDED_BYTES);
        let values = reported.chain(matched.iter().map(|index| self.value(*index))).collect();
        Scrubber::new(self, matched, values)
    }

    /// The parts of the input that were not searched, each with its first location and whether it has more.
    pub(crate) fn raw_gaps(&self, matched: &[usize]) -> Vec<(SearchGap, SecretText, bool)> {
        let (search, mut gaps) = (&self.search, BTreeMap::<_, BTreeSet<_>>::new());
        // A key that is erased in the cluster still matches by the text of its PEM block.
        let blocks =
            matched.iter().map(|index| self.value(*index)).filter(|value| value.contains("PRIVATE KEY"));
        let known: BTreeSet<_> = blocks
            .flat_map(private_key_digests)
            .chain(matched.iter().map(|index| self.digests()[*index]))
            .collect();
        let unmatched = search.private_keys.iter().filter(|index| !known.contains(&self.digests()[**index]));
        let unmatched =
            unmatched.map(|index| (SearchGap::UnmatchedKey, search.candidates.entries[*index].first_seen));
        let recorded =
            search.candidates.gaps.iter().flat_map(|(gap, places)| places.iter().map(|place| (*gap, *place)));
        for (gap, place) in recorded.chain(search.late_gaps()).chain(unmatched) {
            let input = place.input().map(|input| self.outermost_inputs[input]);
            gaps.entry((input, gap)).or_default().insert(place);
        }
        let first_of = |((_, gap), places): ((_, _), BTreeSet<_>)| {
            Some((gap, self.describe_place(*places.first()?), places.len() > 1))
        };
        gaps.into_iter().filter_map(first_of).collect()
    }

    /// Where a candidate first appeared. The text may contain the value.
    pub(crate) fn raw_location(&self, index: usize) -> SecretText {
        let earliest = self.earliest_finding(index).map(|finding| finding.location.clone());
        earliest.unwrap_or_else(|| self.describe_place(self.search.candidates.entries[index].first_seen))
    }

    /// Where any of the candidates appear, and how many more places there are. The texts may contain a value.
    pub(crate) fn raw_locations(&self, indexes: &[usize]) -> (Vec<SecretText>, usize) {
        let (mut places, mut total) = (BTreeSet::new(), 0);
        for candidate in indexes.iter().map(|index| &self.search.candidates.entries[*index]) {
            places.insert(candidate.first_seen);
            places.extend(candidate.repeats.iter().copied());
            // The forms of one secret usually share their lines, so their counts are not added.
            total = places.len().max(total).max(1 + candidate.repeats.len() + candidate.unlisted_count);
        }
        let listed = places.into_iter().take(MAX_LOCATIONS).map(|place| self.describe_place(place));
        (listed.collect(), total.saturating_sub(MAX_LOCATIONS))
    }

    fn describe_place(&self, place: InputPlace) -> SecretText {
        match place {
            InputPlace::Finding(finding) => self.findings[finding].location.clone(),
            InputPlace::Text { input, line } => format!("{}:{line}", *self.text_names[input]).into(),
        }
    }

    fn earliest_finding(&self, index: usize) -> Option<&Finding> {
        let findings = self.findings_of(index).iter().map(|finding| &self.findings[*finding]);
        findings.filter(|finding| finding.leaked_at_ms.is_some()).min_by_key(|finding| finding.leaked_at_ms)
    }

    const fn count_input_bytes(&mut self, bytes: usize) -> Result<(), ReportError> {
        self.input_bytes += bytes;
        if self.input_bytes > MAX_INPUT_BYTES { Err(ReportError::TooManyBytes) } else { Ok(()) }
    }

    fn add_text_gap(&mut self, file: InputFile<'_>, gap: SearchGap, text: &str, position: usize) {
        let line = 1 + text.bytes().take(position).filter(|byte| *byte == b'\n').count();
        self.search.candidates.add_gap(gap, file.line(line));
    }

    fn add_document(
        &mut self,
        file: InputFile<'_>,
        text: &str,
        progress: &mut dyn FnMut(usize),
    ) -> Result<(), ReportError> {
        if text.trim().is_empty() {
            return Err(ReportError::Empty);
        }
        if is_placeholder(text) && ReportFormat::detect(text).is_none() {
            return Err(ReportError::Redacted);
        }
        file.budget.add_file(text.len());
        let Some(format) = ReportFormat::detect(text) else {
            self.add_file_gap(file, masked::is_masked_input(text).then_some(SearchGap::RedactedValue));
            self.add_text(file, text, progress);
            return Ok(());
        };
        self.format.get_or_insert(format);
        let report = scanner::read_report(text.trim_end())?;
        self.add_findings(report.findings, file.budget)?;
        for message in &report.commit_messages {
            self.search.search(message.as_str(), file.budget, &|line| file.line(line), &mut |_| {});
        }
        report.other_documents.iter().for_each(|document| self.add_text(file, document, &mut |_| {}));
        Ok(())
    }

    fn add_text(&mut self, file: InputFile<'_>, text: &str, progress: &mut dyn FnMut(usize)) {
        let truncated = scanner::is_truncated_json(text).then_some((SearchGap::TruncatedJson, text.len()));
        for (gap, position) in masked::gaps_of_text(text).into_iter().chain(truncated) {
            self.add_text_gap(file, gap, text, position);
        }
        self.search.search(text, file.budget, &|line| file.line(line), &mut |done| {
            progress(100 * done / text.len())
        });
    }

    fn add_findings(
        &mut self,
        findings: Vec<ScannerFinding>,
        budget: &WorkBudget,
    ) -> Result<(), ReportError> {
        if self.findings.len() + findings.len() > MAX_FINDINGS {
            return Err(ReportError::TooManyFindings);
        }
        let mut values = findings.iter().flat_map(|finding| &finding.values);
        if !findings.is_empty() && values.all(|value| is_placeholder(value)) {
            return Err(ReportError::Redacted);
        }
        for finding in findings {
            let place = InputPlace::Finding(self.findings.len());
            let location = finding.location().into();
            let ScannerFinding { values, context, leaked_at_ms, .. } = finding;
            if values.is_empty() || values.iter().any(|value| is_masked(value)) {
                self.search.candidates.add_gap(SearchGap::RedactedValue, place);
            }
            for value in values.iter().map(|value| value.trim()).filter(|value| !value.is_empty()) {
                self.search.add_value(CandidateKind::Recognized, value, place);
            }
            // TruffleHog joins the two parts of a key, such as its id and its secret, without a separator.
            let first = values.first().map_or("", |value| value.as_str());
            let remainders = context.iter().filter_map(|text| text.strip_prefix(first));
            for text in values.iter().chain(&context).map(|text| text.as_str()).chain(remainders) {
                self.search.search(text, budget, &|_| place, &mut |_| {});
            }
            self.findings.push(Finding { values, location, leaked_at_ms });
        }
        self.add_embedded_archives(0, budget);
        Ok(())
    }
}

/// The length of the DER sequence that the bytes start with, including its header.
fn der_length(bytes: &[u8]) -> Option<usize> {
    match bytes {
        [0x30, 0x82, high, low, ..] => Some(4 + usize::from(u16::from_be_bytes([*high, *low]))),
        [0x30, 0x81, length, ..] => Some(3 + usize::from(*length)),
        [0x30, length, ..] => Some(2 + usize::from(*length)),
        _ => None,
    }
}

impl fmt::Debug for Report {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Report").field("candidates", &self.digests().len()).finish_non_exhaustive()
    }
}
