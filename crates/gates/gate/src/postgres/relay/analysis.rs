//! Turns the text of a Query or Parse into a statement: fully analyzed if a policy applies, otherwise only stripped for
//! the record.

use std::sync::Arc;

use super::{
    AnalysisState, BatchState, PendingResponse, ProtocolRelay, RelayGuard, RelayMode,
    lexing::{LEXING_SETTINGS, LexingState},
    requests::UnsentMessage,
};
use crate::{
    AnalyzedStatement, Refusal, RefusalCause, SqlDepth,
    postgres::{
        buffer::MessageBuffer,
        hints::{SqlHints, is_word_byte},
        wire::OWN_STATEMENT_MESSAGES,
    },
    sql::MAX_TEXT_BYTES,
};

/// How much of a text is stripped for a record. This work runs on the connection's own thread.
const MAX_RECORDED_BYTES: usize = 256 << 10;
const MAX_RECENT_TEXTS: usize = 16;
const MAX_RECENT_TEXT_BYTES: usize = 1 << 10;

/// Caches a connection's most recent short texts. Applications repeat them, often with different numbers.
#[derive(Default)]
pub(super) struct RecentTexts {
    entries: Vec<(Box<[u8]>, Arc<AnalyzedStatement>, SqlHints)>,
    oldest: usize,
    /// The key of the last text that was looked up.
    key: Vec<u8>,
}

impl RecentTexts {
    fn find(&mut self, text: &[u8]) -> Option<(Arc<AnalyzedStatement>, SqlHints)> {
        normalize_numbers(text, &mut self.key);
        let (_, statement, hints) = self.entries.iter().find(|(key, ..)| **key == *self.key)?;
        Some((Arc::clone(statement), *hints))
    }

    /// Adds an entry for the text whose lookup just missed.
    fn add(&mut self, statement: &Arc<AnalyzedStatement>, hints: SqlHints) {
        let entry = (self.key.as_slice().into(), Arc::clone(statement), hints);
        if self.entries.len() < MAX_RECENT_TEXTS {
            self.entries.push(entry);
        } else {
            self.entries[self.oldest] = entry;
            self.oldest = (self.oldest + 1) % MAX_RECENT_TEXTS;
        }
    }
}

/// Copies the text with `0` for each number, up to where a string or comment may begin. The rest is copied as it is.
fn normalize_numbers(text: &[u8], key: &mut Vec<u8>) {
    key.clear();
    let (mut copied_until, mut offset, mut is_quoted) = (0, 0, false);
    while let Some(byte) = text.get(offset) {
        match byte {
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'\'' | b'$' | b'-' | b'/' => break,
            b'0'..=b'9' if offset > 0 && !is_word_byte(text[offset - 1]) => {
                key.extend_from_slice(&text[copied_until..offset]);
                key.push(b'0');
                offset += text[offset..].iter().take_while(|byte| byte.is_ascii_digit()).count();
                copied_until = offset;
                continue;
            }
            _ => {}
        }
        offset += 1;
    }
    key.extend_from_slice(&text[copied_until..]);
}

/// Returns a truncated statement for a request of which only `beginning` is known.
pub(super) fn truncated_statement(beginning: &str) -> Arc<AnalyzedStatement> {
    let text = format!("{}…", beginning.trim_end_matches('…')).into();
    Arc::new(AnalyzedStatement { depth: SqlDepth::Stripped, text, ..AnalyzedStatement::default() })
}

impl<G: RelayGuard> ProtocolRelay<G> {
    pub fn set_analysis(&mut self, statement: Result<Arc<AnalyzedStatement>, Refusal>) {
        self.analysis = AnalysisState::Done(statement);
    }

    /// Analyzes a text as the mode requires. If `is_whole` is false, `text` is the start of one that is too long to
    /// buffer.
    pub(super) fn analyze_text(
        &mut self,
        text: &[u8],
        is_whole: bool,
        output: &mut MessageBuffer,
    ) -> Result<(Option<Arc<AnalyzedStatement>>, SqlHints), UnsentMessage> {
        let is_cacheable =
            is_whole && self.mode == RelayMode::Recorded && text.len() <= MAX_RECENT_TEXT_BYTES;
        if is_cacheable && let Some((statement, hints)) = self.recent.find(text) {
            return Ok((Some(statement), hints));
        }
        let statement = match self.mode {
            RelayMode::Counted => None,
            RelayMode::Recorded => Some(self.strip_for_record(text, is_whole)),
            RelayMode::Checked if is_whole => Some(self.analyze_for_policy(text, output)?),
            RelayMode::Checked => {
                let message =
                    format!("the gate cannot check a statement of more than {} MiB", MAX_TEXT_BYTES >> 20);
                let refusal = Refusal::new(
                    RefusalCause::Malformed,
                    message,
                    "send long values as parameters or by COPY",
                );
                return Err(UnsentMessage::refused(refusal, None, None));
            }
        };
        self.custom_settings.is_incomplete |= !is_whole;
        let hints =
            if is_whole { SqlHints::scan(text, &mut self.custom_settings) } else { SqlHints::UNSCANNED };
        if is_cacheable
            && let Some(statement) = &statement
            && !LexingState::depends_on_settings(text)
        {
            self.recent.add(statement, hints);
        }
        Ok((statement, hints))
    }

    /// Strips a text for the record. The result ends with `…` if a later policy cannot rely on it.
    fn strip_for_record(&self, text: &[u8], is_whole: bool) -> Arc<AnalyzedStatement> {
        let beginning = String::from_utf8_lossy(&text[..text.len().min(MAX_RECORDED_BYTES)]);
        let statement = self.guard.strip_only(&beginning);
        let has_reliable_names = statement.text.is_ascii() || self.lexing.known_settings().is_utf8();
        if is_whole && text.len() <= MAX_RECORDED_BYTES && has_reliable_names {
            statement
        } else {
            truncated_statement(&statement.text)
        }
    }

    fn analyze_for_policy(
        &mut self,
        text: &[u8],
        output: &mut MessageBuffer,
    ) -> Result<Arc<AnalyzedStatement>, UnsentMessage> {
        self.check_lexing(text, output)?;
        let statement = match (&self.analysis, str::from_utf8(text)) {
            (AnalysisState::Done(Err(refusal)), _) => Err(refusal.clone()),
            (AnalysisState::Done(Ok(statement)), _) if self.guard.can_authorize(statement) => {
                Ok(Arc::clone(statement))
            }
            (_, Ok(text)) => Ok(self
                .guard
                .cached_analysis(text)
                .ok_or_else(|| UnsentMessage::NeedsAnalysis(text.to_owned()))?),
            (_, Err(_)) => Err(Refusal::new(RefusalCause::Malformed, "the statement is not UTF-8", "")),
        };
        statement.map_err(|refusal| UnsentMessage::refused(refusal, None, None))
    }

    /// If a policy applies, checks that the upstream will tokenize `text` as the gate does. While the settings may be
    /// outdated, the message is deferred until a `SHOW` or the end of the batch reports them.
    pub(super) fn check_lexing(
        &mut self,
        text: &[u8],
        output: &mut MessageBuffer,
    ) -> Result<(), UnsentMessage> {
        if !self.checks_policies() || !LexingState::depends_on_settings(text) {
            return Ok(());
        }
        if !self.lexing.is_stale {
            return self
                .lexing
                .check_text(text)
                .map_err(|refusal| UnsentMessage::refused(refusal, None, None));
        }
        if self.batch != BatchState::Closed || !self.is_running() {
            for setting in LEXING_SETTINGS {
                output.put_own_statement(format!("SHOW {setting}").as_bytes(), &[]);
                (0..OWN_STATEMENT_MESSAGES).for_each(|_| {
                    self.expect_response(PendingResponse::Injected(Some(setting)), BatchState::Preparing)
                });
            }
            // No request is processed before the responses arrive, so the flags can be cleared now.
            (self.lexing.is_stale, self.lexing.may_change) = (false, false);
        }
        Err(UnsentMessage::Deferred)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_key_normalizes_only_numbers() {
        for (text, expected) in [
            (r#"SELECT t1.a, 12.5 FROM "t 2" t1 LIMIT 30"#, r#"SELECT t1.a, 0.0 FROM "t 2" t1 LIMIT 0"#),
            (r#"SELECT 7, '"', "t 2", $1"#, r#"SELECT 0, '"', "t 2", $1"#),
            (r#"SELECT /* " */ "t 2""#, r#"SELECT /* " */ "t 2""#),
        ] {
            let mut key = Vec::new();
            normalize_numbers(text.as_bytes(), &mut key);
            assert_eq!(String::from_utf8(key).unwrap(), expected);
        }
    }
}
