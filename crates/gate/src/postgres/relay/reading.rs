//! Turns the text of a Query or Parse into a statement: fully analyzed if a policy applies, otherwise only stripped for
//! the record.

use std::sync::Arc;

use super::{
    Batch, Guard, Mode, Pending, Reading, Relay,
    lexing::{Lexing, SETTINGS},
    requests::UnsentMessage,
};
use crate::{
    Cause, Refusal, SqlDepth, Statement,
    postgres::{
        buffer::Buffer,
        hints::{Hints, is_word},
        wire::OWN_MESSAGES,
    },
    sql::MAX_TEXT_BYTES,
};

/// How much of a text is stripped for a record. This work runs on the connection's own thread.
const RECORDED_BYTES: usize = 256 << 10;
const RECENT_TEXTS: usize = 16;
const RECENT_TEXT_BYTES: usize = 1 << 10;

/// Caches a connection's most recent short texts. Applications repeat them, often with different numbers.
#[derive(Default)]
pub(super) struct RecentTexts {
    entries: Vec<(Box<[u8]>, Arc<Statement>, Hints)>,
    oldest: usize,
    /// The key of the last text that was looked up.
    key: Vec<u8>,
}

impl RecentTexts {
    fn find(&mut self, text: &[u8]) -> Option<(Arc<Statement>, Hints)> {
        without_numbers(text, &mut self.key);
        let (_, statement, hints) = self.entries.iter().find(|(key, ..)| **key == *self.key)?;
        Some((Arc::clone(statement), *hints))
    }

    /// Adds an entry for the text whose lookup just missed.
    fn add(&mut self, statement: &Arc<Statement>, hints: Hints) {
        let entry = (self.key.as_slice().into(), Arc::clone(statement), hints);
        if self.entries.len() < RECENT_TEXTS {
            self.entries.push(entry);
        } else {
            self.entries[self.oldest] = entry;
            self.oldest = (self.oldest + 1) % RECENT_TEXTS;
        }
    }
}

/// Copies the text with `0` for each number, up to where a string or comment may begin. The rest is copied as it is.
fn without_numbers(text: &[u8], key: &mut Vec<u8>) {
    key.clear();
    let (mut copied, mut at, mut is_quoted) = (0, 0, false);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'\'' | b'$' | b'-' | b'/' => break,
            b'0'..=b'9' if at > 0 && !is_word(text[at - 1]) => {
                key.extend_from_slice(&text[copied..at]);
                key.push(b'0');
                at += text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
                copied = at;
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    key.extend_from_slice(&text[copied..]);
}

/// Returns a truncated statement for a request of which only `beginning` is known.
pub(super) fn unreadable(beginning: &str) -> Arc<Statement> {
    let text = format!("{}…", beginning.trim_end_matches('…')).into();
    Arc::new(Statement { depth: SqlDepth::Stripped, text, ..Statement::default() })
}

impl<G: Guard> Relay<G> {
    pub fn has_read(&mut self, statement: Result<Arc<Statement>, Refusal>) {
        self.reading = Reading::Done(statement);
    }

    /// Analyzes a text as the mode requires. If `is_whole` is false, `text` is the start of one that is too long to
    /// buffer.
    pub(super) fn read(
        &mut self,
        text: &[u8],
        is_whole: bool,
        output: &mut Buffer,
    ) -> Result<(Option<Arc<Statement>>, Hints), UnsentMessage> {
        let is_short = is_whole && self.mode == Mode::Recorded && text.len() <= RECENT_TEXT_BYTES;
        if is_short && let Some((statement, hints)) = self.recent.find(text) {
            return Ok((Some(statement), hints));
        }
        let statement = match self.mode {
            Mode::Counted => None,
            Mode::Recorded => Some(self.read_for_record(text, is_whole)),
            Mode::Judged if is_whole => Some(self.read_for_verdict(text, output)?),
            Mode::Judged => {
                let message =
                    format!("the gate cannot check a statement of more than {} MiB", MAX_TEXT_BYTES >> 20);
                let refusal =
                    Refusal::new(Cause::Malformed, message, "send long values as parameters or by COPY");
                return Err(UnsentMessage::refused(refusal, None, None));
            }
        };
        let hints = if is_whole { Hints::of(text, &mut self.custom_settings) } else { Hints::UNREAD };
        if let Some(statement) = statement.as_ref().filter(|_| is_short && !Lexing::matters(text)) {
            self.recent.add(statement, hints);
        }
        Ok((statement, hints))
    }

    /// Strips a text for the record. The result ends with `…` if a later policy cannot rely on it.
    fn read_for_record(&self, text: &[u8], is_whole: bool) -> Arc<Statement> {
        let beginning = String::from_utf8_lossy(&text[..text.len().min(RECORDED_BYTES)]);
        let statement = self.guard.read_without_catalog(&beginning);
        let has_right_names = statement.text.is_ascii() || self.lexing.known().is_utf8();
        if is_whole && text.len() <= RECORDED_BYTES && has_right_names {
            statement
        } else {
            unreadable(&statement.text)
        }
    }

    fn read_for_verdict(
        &mut self,
        text: &[u8],
        output: &mut Buffer,
    ) -> Result<Arc<Statement>, UnsentMessage> {
        self.check_lexing(text, output)?;
        let statement = match (&self.reading, str::from_utf8(text)) {
            (Reading::Done(Err(refusal)), _) => Err(refusal.clone()),
            (Reading::Done(Ok(statement)), _) if self.guard.can_judge(statement) => Ok(Arc::clone(statement)),
            (_, Ok(text)) => {
                Ok(self.guard.known(text).ok_or_else(|| UnsentMessage::Unread(text.to_owned()))?)
            }
            (_, Err(_)) => Err(Refusal::new(Cause::Malformed, "the statement is not UTF-8", "")),
        };
        statement.map_err(|refusal| UnsentMessage::refused(refusal, None, None))
    }

    pub(super) fn check_lexing(&mut self, text: &[u8], output: &mut Buffer) -> Result<(), UnsentMessage> {
        if !self.is_judged() || !Lexing::matters(text) {
            return Ok(());
        }
        if !self.lexing.is_stale {
            return self.lexing.check(text).map_err(|refusal| UnsentMessage::refused(refusal, None, None));
        }
        if self.batch != Batch::Closed || !self.is_running() {
            for setting in SETTINGS {
                output.own_statement(format!("SHOW {setting}").as_bytes(), &[]);
                (0..OWN_MESSAGES).for_each(|_| self.expect(Pending::Own(Some(setting)), Batch::Preparing));
            }
            // No request is processed before the responses arrive, so the flags can be cleared now.
            (self.lexing.is_stale, self.lexing.may_change) = (false, false);
        }
        Err(UnsentMessage::Later)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_are_left_out_of_the_key_of_a_text() {
        for (text, expected) in [
            (r#"SELECT t1.a, 12.5 FROM "t 2" t1 LIMIT 30"#, r#"SELECT t1.a, 0.0 FROM "t 2" t1 LIMIT 0"#),
            (r#"SELECT 7, '"', "t 2", $1"#, r#"SELECT 0, '"', "t 2", $1"#),
            (r#"SELECT /* " */ "t 2""#, r#"SELECT /* " */ "t 2""#),
        ] {
            let mut key = Vec::new();
            without_numbers(text.as_bytes(), &mut key);
            assert_eq!(String::from_utf8(key).unwrap(), expected);
        }
    }
}
