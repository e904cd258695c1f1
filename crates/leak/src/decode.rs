//! Produces every text that an input can be read as, and the private keys in it. What it cannot read becomes a gap.

use std::{
    cell::Cell,
    collections::{BTreeSet, HashMap},
    ops::{ControlFlow, Range},
};

use text::escapes::EscapeLayers;
use zeroize::Zeroizing;

use crate::{
    MAX_INPUT_BYTES,
    archive::{self, gunzip, inflate, is_archive, is_gzip},
    base64_runs,
    gap::SearchGap,
    joined,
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
/// A large piece that decodes to more texts than this is split into small ones.
const MAX_LARGE_PIECE_READINGS: usize = MAX_READINGS / 64;
/// How much longer than a value its escaped form may be.
const MAX_ESCAPE_GROWTH: usize = 12;
/// How many layers of escapes are removed from base64.
const MAX_ESCAPE_DEPTH: usize = 4;
pub(crate) const MIN_RUN_BYTES: usize = 8;
const MIN_HEX_BYTES: usize = 16;
/// Other characters may be glued to the start of a run, which puts a header this far into the decoded bytes.
const MAX_HEADER_OFFSET: usize = 64;
/// A longer run is not one line of wrapped base64.
const MAX_WRAP_COLUMNS: usize = 128;
const WORK_PER_INPUT_BYTE: usize = 48;

/// Stops the search when the work limit is reached.
pub(crate) type SearchFlow = ControlFlow<()>;
/// Maps a position in a text to the line of the input that it came from.
pub(crate) type LineOf<'a> = &'a dyn Fn(usize) -> usize;

pub(crate) enum DecodedPart<'a> {
    Text(&'a str, LineOf<'a>),
    /// The secret number of a key, and its line.
    PrivateKey(&'a [u8], usize),
    /// A file to unpack, and its line.
    Archive(&'a [u8], usize),
    Gap(SearchGap, usize),
}

/// The number of bytes that a search may still process.
pub(crate) struct WorkBudget {
    remaining: Cell<usize>,
    file_bytes: Cell<usize>,
}

impl WorkBudget {
    pub(crate) fn for_input(bytes: usize) -> Self {
        Self { remaining: Cell::new(Self::allowance(bytes)), file_bytes: Cell::new(bytes) }
    }

    /// Many small files get as much as one file of their total size.
    pub(crate) fn add_file(&self, bytes: usize) {
        let before = self.file_bytes.replace(self.file_bytes.get() + bytes);
        self.remaining.set(self.remaining.get() + Self::allowance(before + bytes) - Self::allowance(before));
    }

    /// The first term covers the passes over an ordinary log. The second is for a small input that is full of escapes.
    fn allowance(bytes: usize) -> usize {
        WORK_PER_INPUT_BYTE * bytes + (2048 * (bytes + 1024)).min(512 << 20)
    }

    pub(crate) fn spend(&self, bytes: usize) -> SearchFlow {
        let rest = self.remaining.get().checked_sub(bytes);
        self.remaining.set(rest.unwrap_or(0));
        if rest.is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    }

    fn add_decompressed(&self, bytes: usize) {
        self.remaining.set(self.remaining.get() + WORK_PER_INPUT_BYTE * bytes);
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
    /// Whether the current run is a line that is also decoded together with the lines around it.
    is_inner_line: bool,
    /// The lines with gzip data, and whether it was intact. A line is read in several ways, and is a gap only if none of
    /// them gives intact data.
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
            is_inner_line: false,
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
            if self.depth == 0
                && let Some(progress) = self.progress.as_mut()
            {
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
            if start > 0
                && let Some(joined) = unescape::unfolded(previous, line)
            {
                let second_start = joined.len() - joined.len().min(line.trim_start_matches(' ').len());
                let line_of = |position| line_of(if position < second_start { start - 1 } else { start });
                self.visit_text(&joined, &line_of)?;
                self.unescape_line(&joined, &line_of)?;
            }
            (start, previous) = (start + line.len() + 1, line);
        }
        for joined in joined::wrapped_columns(text).into_iter().chain(joined::recorded_streams(text)) {
            let line_of = |position: usize| line_of(joined.line_start(position));
            self.visit_text(&joined.text, &line_of)?;
            self.unescape_line(&joined.text, &line_of)?;
            unescape::erase(joined.text);
        }
        for dump in joined::hex_dumps(text) {
            let mut bytes = Zeroizing::new(Vec::<u8>::new());
            self.decode_run(dump.text.as_bytes(), &mut bytes, &|it| line_of(dump.line_start(it)))?;
        }
        if let Some((gap, position)) = archive::gap_in_text(text) {
            (self.visit)(DecodedPart::Gap(gap, line_of(position)))?;
        }
        if let Some(mail) = unescape::quoted_printable(text) {
            self.decode_nested(&mail, &|position| line_of(position * text.len() / mail.len().max(1)))?;
        }
        // Base64 contains nothing that looks like an escape, so all kinds of escapes can be undone at once. That may
        // damage the start of a run, so the runs of the original text are decoded too.
        let layers = EscapeLayers::new(text.as_bytes());
        let unescaped =
            layers.texts().enumerate().last().filter(|(depth, _)| *depth > 0 || text.contains('\x1b'));
        self.decode_runs(text.as_bytes(), unescaped.is_none(), line_of)?;
        let Some((depth, unescaped)) = unescaped else { return ControlFlow::Continue(()) };
        // An escaped `%`, `+` or `/` that is left after the last layer shows that there are more layers.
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
            if self.visit_readings(piece, MAX_LARGE_PIECE_READINGS, &|position| line_of(start + position))? {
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

    /// Calls `decode`, without the gaps of nested data if `is_fragment`. Such data may be cut off in the fragment, but
    /// the complete base64 is decoded too.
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
            let is_last_line = continuations.remove(&range.end);
            let (is_continuation, is_middle_line) = (is_last_line.is_some(), is_last_line == Some(false));
            let lines = match joins_lines && !is_middle_line && base64_runs::may_be_wrapped(run) {
                true => base64_runs::wrapped_lines(text, range.clone()),
                false => Vec::new(),
            };
            // Remembers which continuation is the last line, because that one may instead be the start of other base64.
            continuations.extend(
                lines.iter().enumerate().skip(1).map(|(index, it)| (it.end, index + 1 == lines.len())),
            );
            let is_fragment = !joins_lines || is_continuation || lines.len() > 1;
            let was_inner_line = self.is_inner_line;
            self.is_inner_line |= run.len() <= MAX_WRAP_COLUMNS && (!joins_lines || is_middle_line);
            self.as_fragment(is_fragment, |decoder| decoder.decode_run(run, &mut bytes, &line_of_run))?;
            self.is_inner_line = was_inner_line;
            if lines.len() > 1 {
                self.as_fragment(is_continuation, |it| it.decode_wrapped(text, &lines, &mut bytes, line_of))?;
            }
        }
        ControlFlow::Continue(())
    }

    fn decode_run(&mut self, run: &[u8], bytes: &mut Vec<u8>, line_of: LineOf<'_>) -> SearchFlow {
        // PostgreSQL and many languages put an `x` or `0x` in front.
        let digits = run.strip_prefix(b"x").or(run.strip_prefix(b"0x")).unwrap_or(run);
        if digits.len() >= MIN_HEX_BYTES && digits.iter().all(u8::is_ascii_hexdigit) {
            if let (pairs, []) = digits.as_chunks() {
                let hex_value = |digit: u8| (digit & 15) + 9 * u8::from(digit > b'9');
                bytes.clear();
                bytes.extend(pairs.iter().map(|[high, low]| hex_value(*high) << 4 | hex_value(*low)));
                return self.decode_bytes(bytes, &|position| line_of(2 * position));
            }
        } else if run.len() < MIN_HEX_BYTES || run.iter().any(u8::is_ascii_uppercase) {
            // A longer run without a capital letter is almost certainly not base64.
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
            // A wrong offset would hardly give this much ASCII, so the others need not be tried.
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
        let looks_like_latin1 = bytes.len() >= 10 && 3 * high <= bytes.len();
        if controls == 0 && !is_archive(bytes) && (looks_like_latin1 || str::from_utf8(bytes).is_ok()) {
            return unescape::with_file_text(bytes, |text| self.decode_nested(text, line_of));
        }
        if self.decode_containers(bytes, line_of)? {
            return ControlFlow::Continue(());
        }
        if let Some(inflated) = inflate(bytes, &mut self.expansion_bytes) {
            self.budget.add_decompressed(inflated.len());
            if self.expansion_bytes == 0 {
                self.report_gap(SearchGap::TooMuchExpansion, line_of(0))?;
            }
            if self.report_if_packed(&inflated, line_of(0))? {
                return ControlFlow::Continue(());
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
            let valid = chunk.valid();
            if valid.len() >= MIN_RUN_BYTES && self.depth < MAX_DEPTH {
                let mut text_start = start;
                for text in valid.split(|c| u8::try_from(c).is_ok_and(is_binary_byte)) {
                    if text.len() >= MIN_RUN_BYTES {
                        self.decode_nested(text, &|position| line_of(text_start + position))?;
                    }
                    text_start += text.len() + 1;
                }
            }
            start += valid.len() + chunk.invalid().len();
        }
        ControlFlow::Continue(())
    }

    /// Handles compressed data wherever it starts. Returns true if the bytes start with some that was unpacked.
    fn decode_containers(&mut self, bytes: &[u8], line_of: LineOf<'_>) -> ControlFlow<(), bool> {
        let (mut next, mut is_unpacked) = (0, false);
        while let Some(offset) = archive::find_signature(&bytes[next..]) {
            let start = next + offset;
            let mut rest = &bytes[start..];
            if is_gzip(rest) {
                self.decode_gzip(&mut rest, line_of(start))?;
                is_unpacked |= start < MAX_HEADER_OFFSET;
            } else if is_archive(rest) {
                self.report_archive(rest, line_of(start))?;
                return ControlFlow::Continue(start == 0);
            } else {
                let gap = if archive::is_pdf(rest) { SearchGap::Pdf } else { SearchGap::Archive };
                (self.visit)(DecodedPart::Gap(gap, line_of(start)))?;
            }
            next = (bytes.len() - rest.len()).max(start + 1);
        }
        ControlFlow::Continue(is_unpacked)
    }

    /// Returns true if decompressed bytes are packed once more, and have been handed to the visitor.
    fn report_if_packed(&mut self, bytes: &[u8], line: usize) -> ControlFlow<(), bool> {
        let is_packed = is_archive(bytes) || is_gzip(bytes) || archive::is_unsupported(bytes);
        if is_packed {
            self.report_archive(bytes, line)?;
        }
        ControlFlow::Continue(is_packed)
    }

    /// The visitor keeps a copy, which counts as decompressed data.
    fn report_archive(&mut self, bytes: &[u8], line: usize) -> SearchFlow {
        if self.is_inner_line {
            return ControlFlow::Continue(());
        }
        let Some(remaining) = self.expansion_bytes.checked_sub(bytes.len().max(SMALL_PIECE_BYTES)) else {
            return (self.visit)(DecodedPart::Gap(SearchGap::TooMuchExpansion, line));
        };
        self.expansion_bytes = remaining;
        (self.visit)(DecodedPart::Archive(bytes, line))
    }

    fn decode_gzip(&mut self, compressed: &mut &[u8], line: usize) -> SearchFlow {
        let (bytes, gap) = gunzip(compressed, &mut self.expansion_bytes);
        self.budget.add_decompressed(bytes.len());
        let is_broken = gap == Some(SearchGap::BrokenGzip);
        let may_be_cut = self.is_in_fragment() || self.is_inner_line;
        if !is_broken || !may_be_cut {
            self.gzip_results.insert((line, !is_broken));
        }
        if self.report_if_packed(&bytes, line)? {
            return ControlFlow::Continue(());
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

/// The first part of a text that has too many control codes to be text, with its position.
pub(crate) fn binary_gap(text: &str) -> Option<(SearchGap, usize)> {
    const BLOCK_BYTES: usize = 256;
    let is_binary = |block: &[u8]| {
        let count = block.iter().filter(|byte| is_binary_byte(**byte)).count();
        count >= 2 && count * 32 >= block.len()
    };
    Some((SearchGap::Binary, text.as_bytes().chunks(BLOCK_BYTES).position(is_binary)? * BLOCK_BYTES))
}

/// Whether a byte is a control code that text does not have. Zero is allowed, because UTF-16 and a process's environment
/// have it. So are 7 to 13 and 27, which occur in a terminal's output.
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
