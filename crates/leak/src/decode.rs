//! Produces every text that an input can be read as, and the private keys in it. What it cannot read becomes a gap.

use std::{
    cell::Cell,
    collections::{BTreeSet, HashMap},
    io::Read as _,
    ops::{ControlFlow, Range},
};

use flate2::bufread::{GzDecoder, ZlibDecoder};
use text::escapes::EscapeLayers;
use zeroize::Zeroizing;

use crate::{
    MAX_INPUT_BYTES, base64_runs,
    gap::SearchGap,
    private_key::{self, MIN_NUMBER_BYTES},
    unescape,
};

/// How many times base64, hexadecimal, gzip and quoted-printable may be nested.
pub(crate) const MAX_DEPTH: u8 = 6;
/// A large text is decoded in overlapping parts, which bounds the memory.
const PART_BYTES: usize = 4 << 20;
const PART_OVERLAP_BYTES: usize = 128 << 10;
/// A long line is unescaped in overlapping pieces, each of which has few kinds of escapes.
const MIN_PIECE_OVERLAP_BYTES: usize = 1 << 10;
const SMALL_PIECE_BYTES: usize = 512;
/// How many different texts a small piece may decode to.
const MAX_READINGS: usize = 2048;
/// How much longer than a value its escaped form may be.
const MAX_ESCAPE_GROWTH: usize = 12;
/// How many layers of escapes are removed from base64.
const MAX_ESCAPE_DEPTH: usize = 4;
pub(crate) const MIN_RUN_BYTES: usize = 8;
const MIN_HEX_BYTES: usize = 16;
/// Other characters may be glued to the start of a run, which puts a header this far into the decoded bytes.
const MAX_HEADER_OFFSET: usize = 64;

/// Stops the search when the work limit is reached.
pub(crate) type SearchFlow = ControlFlow<()>;
/// Maps a position in a text to the line of the input that it came from.
pub(crate) type LineOf<'a> = &'a dyn Fn(usize) -> usize;

pub(crate) enum DecodedPart<'a> {
    Text(&'a str, LineOf<'a>),
    /// The secret number of a key, and its line.
    PrivateKey(&'a [u8], usize),
    Gap(SearchGap, usize),
}

/// The number of bytes that a search may still process.
pub(crate) struct WorkBudget(Cell<usize>);

impl WorkBudget {
    /// A log needs a few passes. A small input may be full of escapes, and so gets more.
    pub(crate) fn for_input(bytes: usize) -> Self {
        Self(Cell::new(48 * bytes + (2048 * (bytes + 1024)).min(512 << 20)))
    }

    pub(crate) fn spend(&self, bytes: usize) -> SearchFlow {
        let rest = self.0.get().checked_sub(bytes);
        self.0.set(rest.unwrap_or(0));
        if rest.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn add_input(&self, bytes: usize) {
        self.0.set(self.0.get() + 48 * bytes);
    }
}

pub(crate) struct InputDecoder<'a> {
    visit: &'a mut dyn FnMut(DecodedPart<'_>) -> SearchFlow,
    budget: &'a WorkBudget,
    piece_overlap_bytes: usize,
    /// How many more bytes may be decompressed.
    pub expansion_bytes: usize,
    /// Called with the number of bytes of the outermost text that are done.
    pub progress: Option<&'a mut dyn FnMut(usize)>,
    depth: u8,
    /// The depth of the outermost run that is only a part of its base64.
    fragment_depth: Option<u8>,
    /// One line may be read in several ways, of which only one has all of its gzip data.
    gzip_results: BTreeSet<(usize, bool)>,
}

impl<'a> InputDecoder<'a> {
    pub(crate) fn new(
        budget: &'a WorkBudget,
        longest_value_bytes: usize,
        visit: &'a mut dyn FnMut(DecodedPart<'_>) -> SearchFlow,
    ) -> Self {
        Self {
            visit,
            budget,
            piece_overlap_bytes: (MAX_ESCAPE_GROWTH * longest_value_bytes)
                .clamp(MIN_PIECE_OVERLAP_BYTES, PART_OVERLAP_BYTES),
            expansion_bytes: MAX_INPUT_BYTES,
            progress: None,
            depth: 0,
            fragment_depth: None,
            gzip_results: BTreeSet::new(),
        }
    }

    /// A decoder for a stored value or a location, which has no reason to expand much.
    pub(crate) fn for_short_text(
        budget: &'a WorkBudget,
        visit: &'a mut dyn FnMut(DecodedPart<'_>) -> SearchFlow,
    ) -> Self {
        Self { expansion_bytes: PART_OVERLAP_BYTES, ..Self::new(budget, 0, visit) }
    }

    /// Decodes a whole input. Returns `Break` if the budget or the visitor has stopped it.
    pub(crate) fn run(&mut self, text: &str) -> SearchFlow {
        let cursor = Cell::new((0, 1));
        let line_of = |position: usize| {
            let (position, (last, line)) = (position.min(text.len()), cursor.get());
            let between = &text.as_bytes()[last.min(position)..last.max(position)];
            let lines = between.iter().filter(|byte| **byte == b'\n').count();
            cursor.set((position, if position < last { line - lines } else { line + lines }));
            cursor.get().1
        };
        self.decode_text(text, &line_of)?;
        let results = std::mem::take(&mut self.gzip_results);
        let mut broken = results.iter().filter(|(line, _)| !results.contains(&(*line, true)));
        broken.try_for_each(|(line, _)| (self.visit)(DecodedPart::Gap(SearchGap::BrokenGzip, *line)))
    }

    fn decode_text(&mut self, text: &str, line_of: LineOf<'_>) -> SearchFlow {
        for (start, part) in overlapping_parts(text, PART_BYTES, PART_OVERLAP_BYTES) {
            self.decode_part(part, &|position| line_of(start + position))?;
            if let Some(progress) = self.progress.as_mut().filter(|_| self.depth == 0) {
                progress(start + part.len());
            }
        }
        ControlFlow::Continue(())
    }

    fn decode_part(&mut self, text: &str, line_of: LineOf<'_>) -> SearchFlow {
        self.visit_text(text, line_of)?;
        let (mut start, mut previous) = (0, "");
        for line in text.split('\n') {
            self.unescape_line(line, &|_| line_of(start))?;
            if let Some(joined) = unescape::unfolded(previous, line).filter(|_| start > 0) {
                let second = joined.len() - joined.len().min(line.trim_start_matches(' ').len());
                let line_of = |position| line_of(if position < second { start - 1 } else { start });
                self.visit_text(&joined, &line_of)?;
                self.unescape_line(&joined, &line_of)?;
            }
            (start, previous) = (start + line.len() + 1, line);
        }
        if let Some(mail) = unescape::quoted_printable(text) {
            self.decode_nested(&mail, &|position| line_of(position * text.len() / mail.len().max(1)))?;
        }
        // No escape looks like base64, so here all kinds are undone at once. That may damage the start of a run.
        let layers = EscapeLayers::new(text.as_bytes());
        let unescaped =
            layers.texts().enumerate().last().filter(|(depth, _)| *depth > 0 || text.contains('\x1b'));
        self.decode_runs(text.as_bytes(), unescaped.is_none(), line_of)?;
        let Some((depth, unescaped)) = unescaped else { return ControlFlow::Continue(()) };
        if depth == MAX_ESCAPE_DEPTH
            && let Some(position) = unescaped.windows(3).position(|it| matches!(it, b"%25" | b"%2B" | b"%2F"))
        {
            self.report_gap(SearchGap::TooManyEscapes, line_of(layers.original_offset(depth, position)))?;
        }
        let mut unescaped = Zeroizing::new(unescaped.to_vec());
        unescape::blank_colour_codes(&mut unescaped);
        self.decode_runs(&unescaped, true, &|position| line_of(layers.original_offset(depth, position)))
    }

    /// A piece with many kinds of escapes, as in minified code, is split further.
    fn unescape_line(&mut self, line: &str, line_of: LineOf<'_>) -> SearchFlow {
        for (start, piece) in overlapping_parts(line, 4 * self.piece_overlap_bytes, self.piece_overlap_bytes)
        {
            if self.visit_readings(piece, MAX_READINGS / 64, &|position| line_of(start + position))? {
                continue;
            }
            for (offset, piece) in overlapping_parts(piece, SMALL_PIECE_BYTES, SMALL_PIECE_BYTES / 2) {
                if !self
                    .visit_readings(piece, MAX_READINGS, &|position| line_of(start + offset + position))?
                {
                    self.report_gap(SearchGap::TooManyEscapes, line_of(start + offset))?;
                }
            }
        }
        ControlFlow::Continue(())
    }

    /// Returns false if there are more readings than `limit`.
    fn visit_readings(&mut self, text: &str, limit: usize, line_of: LineOf<'_>) -> ControlFlow<(), bool> {
        let readings = unescape::all_readings(text, limit);
        let is_complete = readings.len() <= limit;
        for reading in readings {
            self.visit_text(&reading, &|position| {
                line_of(position + text.len().saturating_sub(reading.len()))
            })?;
            unescape::erase(reading);
        }
        ControlFlow::Continue(is_complete)
    }

    fn report_gap(&mut self, gap: SearchGap, line: usize) -> SearchFlow {
        if self.is_in_fragment() {
            ControlFlow::Continue(())
        } else {
            (self.visit)(DecodedPart::Gap(gap, line))
        }
    }

    fn is_in_fragment(&self) -> bool {
        self.fragment_depth.is_some_and(|depth| self.depth > depth)
    }

    /// What is nested in a fragment may be cut off, which is no gap if the whole is decoded too.
    fn as_fragment(&mut self, is_fragment: bool, decode: impl FnOnce(&mut Self) -> SearchFlow) -> SearchFlow {
        let outer = self.fragment_depth;
        self.fragment_depth = outer.or(is_fragment.then_some(self.depth));
        let flow = decode(self);
        self.fragment_depth = outer;
        flow
    }

    fn visit_text(&mut self, text: &str, line_of: LineOf<'_>) -> SearchFlow {
        self.budget.spend(text.len())?;
        (self.visit)(DecodedPart::Text(text, line_of))
    }

    fn decode_nested(&mut self, text: &str, line_of: LineOf<'_>) -> SearchFlow {
        if self.depth == MAX_DEPTH {
            return self.report_gap(SearchGap::TooDeep, line_of(0));
        }
        self.depth += 1;
        let flow = self.decode_text(text, line_of);
        self.depth -= 1;
        flow
    }

    /// Decodes each run of base64 or hexadecimal digits alone, and optionally with the lines that continue it.
    fn decode_runs(&mut self, text: &[u8], joins_lines: bool, line_of: LineOf<'_>) -> SearchFlow {
        let (mut bytes, mut continuations) = (Zeroizing::new(Vec::new()), HashMap::new());
        for range in base64_runs::runs(text, 0..text.len()).filter(|run| run.len() >= MIN_RUN_BYTES) {
            let (run, line_of_run) = (&text[range.clone()], |_| line_of(range.start));
            if private_key::is_jwk_number(text, &range) {
                base64_runs::decode_into(run, &mut bytes);
                (self.visit)(DecodedPart::PrivateKey(&bytes, line_of(range.start)))?;
            }
            let is_continuation = continuations.remove(&range.end);
            let lines =
                match joins_lines && is_continuation != Some(false) && base64_runs::may_be_wrapped(run) {
                    true => base64_runs::wrapped_lines(text, range.clone()),
                    false => Vec::new(),
                };
            // The last line may instead be the start of other base64.
            continuations.extend(
                lines.iter().enumerate().skip(1).map(|(index, it)| (it.end, index + 1 == lines.len())),
            );
            let is_fragment = !joins_lines || is_continuation.is_some() || lines.len() > 1;
            self.as_fragment(is_fragment, |decoder| decoder.decode_run(run, &mut bytes, &line_of_run))?;
            if lines.len() > 1 {
                self.as_fragment(is_continuation.is_some(), |it| {
                    it.decode_wrapped(text, &lines, &mut bytes, line_of)
                })?;
            }
        }
        ControlFlow::Continue(())
    }

    fn decode_run(&mut self, run: &[u8], bytes: &mut Vec<u8>, line_of: LineOf<'_>) -> SearchFlow {
        // PostgreSQL and many languages put an `x` or `0x` in front.
        let digits = run.strip_prefix(b"x").or(run.strip_prefix(b"0x")).unwrap_or(run);
        if digits.len() >= MIN_HEX_BYTES && digits.iter().all(u8::is_ascii_hexdigit) {
            if let (pairs, []) = digits.as_chunks() {
                let value = |digit: u8| (digit & 15) + 9 * u8::from(digit > b'9');
                bytes.clear();
                bytes.extend(pairs.iter().map(|[high, low]| value(*high) << 4 | value(*low)));
                return self.decode_bytes(bytes, &|position| line_of(2 * position));
            }
        } else if run.len() < MIN_HEX_BYTES || run.iter().any(u8::is_ascii_uppercase) {
            return self.decode_base64(run, bytes, line_of);
        }
        ControlFlow::Continue(())
    }

    fn decode_wrapped(
        &mut self,
        text: &[u8],
        lines: &[Range<usize>],
        bytes: &mut Vec<u8>,
        line_of: LineOf<'_>,
    ) -> SearchFlow {
        let (mut joined, mut ends) = (Zeroizing::new(Vec::new()), Vec::new());
        for line in lines {
            joined.extend_from_slice(&text[line.clone()]);
            ends.push(joined.len());
        }
        self.budget.spend(lines[lines.len() - 1].end - lines[0].start)?;
        self.decode_run(&joined, bytes, &|position| {
            line_of(lines[ends.partition_point(|end| *end <= position).min(lines.len() - 1)].start)
        })
    }

    /// Tries each of the four offsets at which base64 may start within the run.
    fn decode_base64(&mut self, run: &[u8], bytes: &mut Vec<u8>, line_of: LineOf<'_>) -> SearchFlow {
        for offset in 0..4.min(run.len() + 1 - MIN_RUN_BYTES) {
            base64_runs::decode_into(&run[offset..], bytes);
            self.decode_bytes(bytes, &|position| line_of(offset + position * 4 / 3))?;
            if bytes.len() >= MIN_HEX_BYTES && bytes.is_ascii() {
                break;
            }
        }
        ControlFlow::Continue(())
    }

    /// Most decoded bytes are noise, such as a hash or a long word. Only a known header makes them a gap.
    fn decode_bytes(&mut self, bytes: &[u8], line_of: LineOf<'_>) -> SearchFlow {
        self.budget.spend(bytes.len())?;
        let (controls, high) = bytes.iter().fold((0, 0), |(controls, high), byte| {
            (controls + usize::from(is_binary_byte(*byte)), high + usize::from(*byte >= 0x80))
        });
        let is_latin1 = bytes.len() >= 10 && 3 * high <= bytes.len();
        if controls == 0 && (is_latin1 || str::from_utf8(bytes).is_ok()) {
            return unescape::with_file_text(bytes, |text| self.decode_nested(text, line_of));
        }
        if is_archive(bytes) {
            self.report_gap(SearchGap::Archive, line_of(0))?;
        }
        if let Some(start) = (0..bytes.len().min(MAX_HEADER_OFFSET)).find(|start| is_gzip(&bytes[*start..])) {
            return self.decode_gzip(&bytes[start..], line_of(start));
        }
        if let Some(inflated) = inflate(bytes, &mut self.expansion_bytes) {
            self.budget.add_input(inflated.len());
            if self.expansion_bytes == 0 {
                self.report_gap(SearchGap::TooMuchExpansion, line_of(0))?;
            }
            return unescape::with_file_text(&inflated, |text| self.decode_nested(text, &|_| line_of(0)));
        }
        if bytes.len() > MIN_NUMBER_BYTES {
            private_key::binary_keys(bytes).try_for_each(|(start, number)| {
                (self.visit)(DecodedPart::PrivateKey(number, line_of(start)))
            })?;
        }
        let mut start = 0;
        for chunk in bytes.utf8_chunks() {
            if bytes.len() - start < MIN_RUN_BYTES {
                break;
            }
            for text in chunk.valid().split(|c| u8::try_from(c).is_ok_and(is_binary_byte)) {
                if text.len() >= MIN_RUN_BYTES && self.depth < MAX_DEPTH {
                    self.decode_nested(text, &|position| line_of(start + position))?;
                }
                start += text.len() + 1;
            }
            start += chunk.invalid().len();
            start -= 1;
        }
        ControlFlow::Continue(())
    }

    fn decode_gzip(&mut self, mut compressed: &[u8], line: usize) -> SearchFlow {
        let (bytes, gap) = gunzip(&mut compressed, &mut self.expansion_bytes);
        self.budget.add_input(bytes.len());
        let is_broken = gap == Some(SearchGap::BrokenGzip);
        if !is_broken || !self.is_in_fragment() {
            self.gzip_results.insert((line, !is_broken));
        }
        unescape::with_file_text(&bytes, |text| {
            match gap.or(binary_gap(text).map(|(gap, _)| gap)) {
                Some(SearchGap::BrokenGzip) | None => {}
                Some(gap) => (self.visit)(DecodedPart::Gap(gap, line))?,
            }
            // Data that is complete has passed its checksum, wherever it was found.
            let outer = std::mem::replace(&mut self.fragment_depth, is_broken.then_some(self.depth));
            let flow = self.decode_nested(text, &|_| line);
            self.fragment_depth = outer;
            flow
        })
    }
}

/// Consumes the gzip data and some of `limit`. Returns what could be decompressed, and why that is not everything.
pub(crate) fn gunzip(compressed: &mut &[u8], limit: &mut usize) -> (Zeroizing<Vec<u8>>, Option<SearchGap>) {
    let (mut bytes, mut gap) = (Zeroizing::new(Vec::new()), None);
    while gap.is_none() && is_gzip(compressed) {
        let allowed = (*limit + 1 - bytes.len()) as u64;
        gap = match GzDecoder::new(&mut *compressed).take(allowed).read_to_end(&mut bytes) {
            Err(_) => Some(SearchGap::BrokenGzip),
            Ok(_) => (bytes.len() > *limit).then_some(SearchGap::TooMuchExpansion),
        };
    }
    *limit = limit.saturating_sub(bytes.len());
    (bytes, gap)
}

/// Noise often has zlib's short header, so data that cannot be decompressed is no gap.
fn inflate(bytes: &[u8], limit: &mut usize) -> Option<Zeroizing<Vec<u8>>> {
    let [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] = bytes else { return None };
    let mut inflated = Zeroizing::new(Vec::new());
    let outcome = ZlibDecoder::new(bytes).take(*limit as u64).read_to_end(&mut inflated);
    *limit -= inflated.len();
    outcome.ok().map(|_| inflated)
}

/// Checks the flags and the operating system too, because noise would have the three bytes of the signature too often.
pub(crate) const fn is_gzip(bytes: &[u8]) -> bool {
    matches!(bytes, [0x1f, 0x8b, 8, ..32, _, _, _, _, _, ..20 | 255, ..])
}

/// Whether the bytes start like a zip, zstd, xz, bzip2 or 7z file, a Java key store, or PKCS #12.
pub(crate) const fn is_archive(bytes: &[u8]) -> bool {
    matches!(
        bytes,
        [b'P', b'K', 3, 4, ..]
            | [0x28, 0xb5, 0x2f, 0xfd, ..]
            | [0xfd, b'7', b'z', b'X', b'Z', ..]
            | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..]
            | [b'7', b'z', 0xbc, 0xaf, ..]
            | [0xfe, 0xed, 0xfe, 0xed, ..]
            | [0x30, 0x82, _, _, 2, 1, 3, 0x30, ..]
    )
}

/// The first part of a text that has too many control codes to be text, with its position.
pub(crate) fn binary_gap(text: &str) -> Option<(SearchGap, usize)> {
    const BLOCK_BYTES: usize = 256;
    let is_binary = |block: &[u8]| {
        let count = block.iter().filter(|byte| is_binary_byte(**byte)).count();
        count >= 2 && count * 32 >= block.len()
    };
    Some((SearchGap::Binary, text.as_bytes().chunks(BLOCK_BYTES).position(is_binary)? * BLOCK_BYTES))
}

/// Zeros occur in UTF-16 and in a process's environment, and the codes from 7 to 13 and 27 in a terminal's output.
const fn is_binary_byte(byte: u8) -> bool {
    matches!(byte, 1..=6 | 14..=26 | 28..=31 | 0x7f)
}

/// Splits a text into parts of at most `size` bytes, preferably at the end of a line. Returns each with its position.
fn overlapping_parts(text: &str, size: usize, overlap: usize) -> impl Iterator<Item = (usize, &str)> {
    let mut next = Some(0);
    std::iter::from_fn(move || {
        let start = next?;
        let mut end = text.floor_char_boundary(start + size);
        next = (end < text.len()).then(|| {
            end = text[start..end]
                .rfind('\n')
                .filter(|length| *length > size / 4 * 3)
                .map_or(end, |it| start + it);
            text.floor_char_boundary(end - overlap)
        });
        Some((start, &text[start..end]))
    })
}
