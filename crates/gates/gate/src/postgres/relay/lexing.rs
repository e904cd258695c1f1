//! Tracks the settings that affect how PostgreSQL tokenizes SQL. The gate assumes UTF-8 and standard-conforming
//! strings. ASCII text without a backslash means the same under all settings. When a policy applies, any other text is
//! only forwarded while the settings are known to match that assumption.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use crate::{Refusal, RefusalCause};

pub(super) const LEXING_SETTINGS: [&str; 2] = ["client_encoding", "standard_conforming_strings"];
/// PostgreSQL reads a date literal when it parses the statement, under these settings.
const DATE_SETTINGS: [&[u8]; 3] = [b"DateStyle", b"IntervalStyle", b"TimeZone"];

/// A hash of the value of each of the [`DATE_SETTINGS`].
pub(super) type DateSettings = [u64; DATE_SETTINGS.len()];

#[derive(Default)]
pub(super) struct LexingState {
    /// Whether the settings may be outdated. Any statement can change them, and the server only reports that at the end
    /// of a batch.
    pub is_stale: bool,
    /// Whether a statement that names one of the settings was sent since they were last known.
    pub may_change: bool,
    /// Whether `standard_conforming_strings` has been reported, and whether it has changed since.
    are_strings_known: bool,
    have_strings_changed: bool,
    /// The values from `ParameterStatus` messages.
    reported: TextSettings,
    /// The same, updated with the results of `SHOW` within the current batch.
    current: TextSettings,
    pub dates: DateSettings,
    /// The values of `dates` under which a `PREPARE` may have run. Two are enough to know that one differs.
    dates_of_prepares: Vec<DateSettings>,
}

/// The default value represents unknown settings.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct TextSettings {
    /// The encoding's name, padded with zeros.
    client_encoding: [u8; 16],
    is_server_encoding_safe: bool,
    has_standard_strings: bool,
}

impl TextSettings {
    pub fn is_standard(&self) -> bool {
        self.has_standard_strings && self.is_utf8()
    }

    pub fn is_utf8(&self) -> bool {
        // With `SQL_ASCII` the bytes reach the server as they are.
        self.is_server_encoding_safe
            && [&b"UTF8\0"[..], b"SQL_ASCII\0"]
                .iter()
                .any(|encoding| self.client_encoding.starts_with(encoding))
    }

    fn set(&mut self, name: &[u8], value: &[u8]) {
        match name {
            b"client_encoding" => {
                self.client_encoding = std::array::from_fn(|index| value.get(index).copied().unwrap_or(0))
            }
            // Conversion into these encodings may turn a character into a backslash.
            b"server_encoding" => {
                self.is_server_encoding_safe = !value.starts_with(b"EUC") && !value.starts_with(b"MULE")
            }
            b"standard_conforming_strings" => self.has_standard_strings = value == b"on",
            _ => {}
        }
    }
}

impl LexingState {
    pub fn depends_on_settings(text: &[u8]) -> bool {
        !text.is_ascii() || memchr::memchr(b'\\', text).is_some()
    }

    /// The settings that a text would be parsed under now, if they matter for it.
    pub fn settings_for(&self, text: &[u8]) -> Option<TextSettings> {
        Self::depends_on_settings(text).then(|| self.known_settings())
    }

    pub fn matches(&self, settings: TextSettings) -> bool {
        self.current == settings
    }

    pub fn reads_backslashes_as_before(&self, text: &[u8]) -> bool {
        !self.have_strings_changed || !text.contains(&b'\\')
    }

    pub fn record_prepare(&mut self) {
        if self.dates_of_prepares.len() < 2 && !self.dates_of_prepares.contains(&self.dates) {
            self.dates_of_prepares.push(self.dates);
        }
    }

    /// Whether the dates in `text` still mean what they did under `before`, or else at the time of each `PREPARE`.
    pub fn reads_dates_as_before(&self, text: &[u8], before: Option<DateSettings>) -> bool {
        let is_unchanged = match before {
            Some(before) => before == self.dates,
            None => self.dates_of_prepares.iter().all(|dates| *dates == self.dates),
        };
        is_unchanged || !may_contain_date(text)
    }

    /// Applies a value from a ParameterStatus message.
    pub fn apply_parameter_status(&mut self, name: &[u8], value: &[u8]) {
        if let Some(index) = DATE_SETTINGS.iter().position(|setting| *setting == name) {
            self.dates[index] = BuildHasherDefault::<DefaultHasher>::default().hash_one(value);
        }
        let previous = self.reported;
        self.reported.set(name, value);
        self.current.set(name, value);
        self.have_strings_changed |=
            self.are_strings_known && previous.has_standard_strings != self.reported.has_standard_strings;
        self.are_strings_known |= name == b"standard_conforming_strings";
    }

    /// Applies a value from a `SHOW` within a batch.
    pub fn apply_show_result(&mut self, name: &str, value: &[u8]) {
        self.current.set(name.as_bytes(), value);
    }

    /// Call this on ReadyForQuery, when the server has reported all changes.
    pub fn finish_batch(&mut self, is_more_running: bool) {
        self.current = self.reported;
        self.is_stale &= is_more_running;
        self.may_change &= is_more_running;
    }

    pub fn check_text(&self, text: &[u8]) -> Result<(), Refusal> {
        let (message, remedy) = if !(text.is_ascii() || self.current.is_utf8()) {
            (
                "the gate can only check a non-ASCII statement in UTF-8",
                "set `client_encoding` to `UTF8`, or send such values as parameters",
            )
        } else if !self.current.has_standard_strings && memchr::memchr(b'\\', text).is_some() {
            (
                "the gate can only check a statement with a backslash with standard strings",
                "set `standard_conforming_strings` to `on`, or send such values as parameters",
            )
        } else {
            return Ok(());
        };
        Err(Refusal::new(RefusalCause::Malformed, message, remedy))
    }

    pub fn known_settings(&self) -> TextSettings {
        if self.may_change { TextSettings::default() } else { self.current }
    }
}

/// Whether a string literal has as many digits as the shortest date.
fn may_contain_date(text: &[u8]) -> bool {
    let mut literals = text.split(|byte| *byte == b'\'').skip(1).step_by(2);
    literals.any(|literal| literal.iter().filter(|byte| byte.is_ascii_digit()).count() >= 3)
}
