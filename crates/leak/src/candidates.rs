//! Lists the pieces of a text that could be a secret.
//!
//! A password may contain the characters that delimit it elsewhere, so the text is split in several ways. A wrong
//! candidate only costs a lookup.

use zeroize::Zeroizing;

use crate::{ReportError, decode};

/// Shortest value that is found inside other text, in bytes.
pub(crate) const MIN_EMBEDDED_BYTES: usize = 8;
const MAX_VALUE_BYTES: usize = 64 << 10;
/// How many encodings may be nested, such as a URL in JSON in base64.
const MAX_DEPTH: u8 = 4;
/// How many of `,` and `=` a value may contain when it stands unquoted in a list such as `a=1,b=2`.
const MAX_INNER_SEPARATORS: usize = 10;
/// Shortest full line of base64 that is wrapped over several lines.
const MIN_WRAP_COLUMNS: usize = 60;
/// Bounds the bytes processed for each byte of input. Ordinary text needs fewer than 20.
const WORK_PER_BYTE: usize = 64;
const MIN_WORK_BYTES: usize = 4 << 20;

/// What a value may contain besides letters and digits, from the widest alphabet to the narrowest.
const ALPHABETS: [&str; 8] = [
    "!#$%&()*+,-./:=?@[\\]^_{|}~",
    "!#$%*+,-./=?@^_~",
    // Passwords that Revolve generates with `alphabet: symbols`.
    "!%*+,-.=?^_",
    "+/=",
    "+/",
    "-._~",
    "-_",
    "",
];

type SearchResult = Result<(), ReportError>;

/// Receives a candidate and its line number. Returns false for a repetition, which then is not decoded again.
pub(crate) type CandidateSink<'a> = &'a mut dyn FnMut(&str, usize) -> Result<bool, ReportError>;

/// The number of bytes that searches may still process.
pub(crate) struct WorkBudget(usize);

impl WorkBudget {
    pub(crate) const fn for_input(bytes: usize) -> Self {
        Self(bytes.saturating_mul(WORK_PER_BYTE).saturating_add(MIN_WORK_BYTES))
    }

    fn spend(&mut self, text: &str) -> SearchResult {
        self.0 = self.0.checked_sub(text.len()).ok_or(ReportError::TooManyCandidates)?;
        Ok(())
    }
}

pub(crate) fn find_candidates(text: &str, budget: &mut WorkBudget, sink: CandidateSink<'_>) -> SearchResult {
    CandidateSearch { sink, budget, line: 1, depth: 0 }.search_text(text)
}

struct CandidateSearch<'a> {
    sink: CandidateSink<'a>,
    budget: &'a mut WorkBudget,
    line: usize,
    depth: u8,
}

impl CandidateSearch<'_> {
    fn search_text(&mut self, text: &str) -> SearchResult {
        self.budget.spend(text)?;
        self.set_line(1 + text.lines().take_while(|line| line.trim().is_empty()).count());
        self.offer_whole(text)?;
        if is_alphanumeric(text) {
            return Ok(());
        }
        let (mut wrapped, mut wrapped_from) = (Zeroizing::new(String::new()), 1);
        for (index, line) in text.lines().enumerate() {
            self.set_line(index + 1);
            let line = line.trim();
            self.search_line(line)?;
            let is_base64 = line.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '+' | '/' | '='));
            let is_full = is_base64 && line.len() >= MIN_WRAP_COLUMNS && !line.ends_with('=');
            if wrapped.is_empty() {
                wrapped_from = index + 1;
            }
            self.set_line(wrapped_from);
            if is_full || (is_base64 && !wrapped.is_empty()) {
                wrapped.push_str(line);
            }
            if !is_full {
                self.offer(&wrapped)?;
                wrapped.clear();
            }
        }
        self.offer(&wrapped)?;
        self.search_pem_blocks(text)
    }

    /// Decoded text keeps the line of its source.
    const fn set_line(&mut self, line: usize) {
        if self.depth == 0 {
            self.line = line;
        }
    }

    fn search_decoded(&mut self, text: Option<decode::SecretText>) -> SearchResult {
        if let Some(text) = text.filter(|_| self.depth < MAX_DEPTH) {
            self.depth += 1;
            self.search_text(&text)?;
            self.depth -= 1;
        }
        Ok(())
    }

    /// Offers the text as one value, with the line endings that it may have had when it was stored.
    fn offer_whole(&mut self, text: &str) -> SearchResult {
        let trimmed = text.trim();
        if trimmed.is_empty() || text.len() > MAX_VALUE_BYTES {
            return Ok(());
        }
        self.offer_any_length(trimmed)?;
        if trimmed.len() < text.len() {
            self.offer(text)?;
            self.offer(text.trim_end_matches(['\r', '\n']))?;
        }
        if !trimmed.contains('\n') {
            return Ok(());
        }
        for ending in ["\n", "\r\n"] {
            let lines = Zeroizing::new(trimmed.lines().flat_map(|line| [line, ending]).collect::<String>());
            self.offer(&lines)?;
            self.offer(lines.trim_end())?;
        }
        match serde_json::from_str::<serde_json::Value>(trimmed) {
            Ok(key_file) => self.offer(&Zeroizing::new(key_file.to_string())),
            Err(_) => Ok(()),
        }
    }

    /// Rebuilds PEM blocks that are indented, prefixed by a log or a diff, or flattened to one line.
    fn search_pem_blocks(&mut self, text: &str) -> SearchResult {
        let mut parts = text.split("-----BEGIN ");
        let (mut before, mut line) = (parts.next().unwrap_or_default(), 1);
        for part in parts {
            line += before.matches('\n').count();
            self.set_line(line);
            let prefix = std::mem::replace(&mut before, part).rsplit('\n').next().unwrap_or_default();
            let block = part.split_once("-----END ").and_then(|(block, _)| block.split_once("-----"));
            let Some((label, body)) = block else { continue };
            self.offer_whole(&Zeroizing::new(format!("-----BEGIN {label}-----{body}-----END {label}-----")))?;
            let rows: Vec<_> = match body.rsplit_once('\n') {
                Some((rows, _)) => rows
                    .lines()
                    .filter_map(|row| row.strip_prefix(prefix).unwrap_or(row).split_whitespace().next_back())
                    .collect(),
                None => body.split_whitespace().collect(),
            };
            let body = Zeroizing::new(rows.join("\n"));
            self.offer_whole(&Zeroizing::new(format!(
                "-----BEGIN {label}-----\n{}\n-----END {label}-----",
                *body
            )))?;
        }
        Ok(())
    }

    fn search_line(&mut self, line: &str) -> SearchResult {
        if let Some((key, value)) = line.split_once(['=', ':'])
            && key.split_whitespace().count() <= 2
            && !key.starts_with(|c: char| c.is_ascii_digit() || c == '{' || c == '[')
        {
            self.offer(value.trim())?;
            if let Some((value, _comment)) = value.split_once(" #") {
                self.offer(value.trim())?;
            }
        }
        for quote in ['"', '\'', '`'].into_iter().filter(|quote| line.contains(*quote)) {
            self.search_quoted(line, quote)?;
        }
        for element in line.split('>').skip(1).filter_map(|rest| rest.split_once("</")) {
            self.offer(element.0)?;
        }
        for word in line.split(|c: char| c.is_whitespace() || c.is_control()) {
            self.search_word(word)?;
        }
        self.search_decoded(decode::control_codes(line).or_else(|| decode::backslash_escapes(line)))?;
        self.search_decoded(decode::percent_escapes(line))
    }

    /// Offers the text between any two neighbouring quotes, because a stray quote may precede the opening one.
    fn search_quoted(&mut self, line: &str, quote: char) -> SearchResult {
        let Some((quoted, _)) = line.split_once(quote).and_then(|(_, rest)| rest.rsplit_once(quote)) else {
            return Ok(());
        };
        if quote == '\'' {
            self.offer(quoted)?;
        }
        let mut is_escaped = false;
        let is_closing = |c| {
            let is_closing = c == quote && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_closing
        };
        quoted.split(is_closing).try_for_each(|part| self.offer(part))
    }

    fn search_word(&mut self, word: &str) -> SearchResult {
        if word.len() < MIN_EMBEDDED_BYTES || is_alphanumeric(word) {
            return self.offer(word);
        }
        self.search_run(word)?;
        // The password in `user:password`, `user:password@host` and URLs, and in `.pgpass`.
        let login = word.split_once("://").map_or(word, |(_, rest)| rest).trim_end_matches(['"', '\'']);
        self.offer(login.split_once('@').unwrap_or_default().0)?;
        if let Some((_, password)) = login.split_once(':') {
            self.offer(password)?;
            self.offer(password.rsplit_once('@').unwrap_or_default().0)?;
            self.offer(password.splitn(4, ':').nth(3).unwrap_or_default())?;
        }
        let mut previous = word;
        for symbols in ALPHABETS {
            for run in word.split(|c: char| !c.is_ascii_alphanumeric() && !symbols.contains(c)) {
                if run.len() >= MIN_EMBEDDED_BYTES && run != previous {
                    self.search_run(run)?;
                    previous = run;
                }
            }
        }
        Ok(())
    }

    /// Separates a value from the keys and punctuation that consist of the same characters.
    fn search_run(&mut self, run: &str) -> SearchResult {
        let after_key = run.split_once('=').map(|(_, value)| value);
        // `mysql -pVALUE`, and a line of a diff.
        for value in
            [Some(run), after_key, run.strip_prefix("-p"), run.strip_prefix(['+', '-'])].into_iter().flatten()
        {
            self.offer(value)?;
            self.offer(value.strip_suffix(['.', ',', ';', '!', '?', ')', ']', '}']).unwrap_or_default())?;
        }
        for (start, _) in run.match_indices('=') {
            let rest = &run[start + 1..];
            let separators = rest.match_indices([',', '=']).chain([(rest.len(), ",")]);
            for (end, _) in
                separators.take(MAX_INNER_SEPARATORS + 1).filter(|(_, separator)| *separator == ",")
            {
                self.offer(&rest[..end])?;
            }
        }
        if run.contains(',') {
            run.split(',').try_for_each(|field| self.offer(field))?;
        }
        Ok(())
    }

    fn offer(&mut self, value: &str) -> SearchResult {
        if value.len() < MIN_EMBEDDED_BYTES || is_time_or_address(value) {
            return Ok(());
        }
        self.offer_any_length(value)
    }

    fn offer_any_length(&mut self, value: &str) -> SearchResult {
        self.budget.spend(value)?;
        if value.len() <= MAX_VALUE_BYTES {
            if !(self.sink)(value, self.line)? {
                return Ok(());
            }
            // A decoded delimiter would split the value if only the whole line were decoded.
            for decoder in [decode::percent_escapes, decode::backslash_escapes, decode::markup_escapes] {
                if let Some(decoded) = decoder(value)
                    && (self.sink)(&decoded, self.line)?
                {
                    self.search_decoded(decode::base64_text(&decoded))?;
                }
            }
        }
        self.search_decoded(decode::base64_text(value))
    }
}

fn is_alphanumeric(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// These differ in every line of a log, and would use up the limit on candidates.
fn is_time_or_address(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'+'..=b':' | b'T' | b'Z' | b'[' | b']'))
        && text.contains([':', '.'])
}
