//! The settings that decide how PostgreSQL reads a text. The gate reads UTF-8 with standard strings. A text of ASCII without
//! a backslash means the same under all settings; any other passes only while they are known to agree.

use crate::{Cause, Refusal};

pub(super) const SETTINGS: [&str; 2] = ["client_encoding", "standard_conforming_strings"];

#[derive(Default)]
pub(super) struct Lexing {
    /// Any statement can change them, and the server says so only at the end of a batch.
    pub is_stale: bool,
    reported: Agreement,
    current: Agreement,
}

#[derive(Clone, Copy, Default)]
struct Agreement {
    client_encoding: bool,
    server_encoding: bool,
    strings: bool,
}

impl Agreement {
    fn set(&mut self, name: &[u8], value: &[u8]) {
        match name {
            // With `SQL_ASCII` the bytes reach the server as they are.
            b"client_encoding" => self.client_encoding = matches!(value, b"UTF8" | b"SQL_ASCII"),
            // Conversions into these may turn a character into a backslash.
            b"server_encoding" => {
                self.server_encoding = !value.starts_with(b"EUC") && !value.starts_with(b"MULE")
            }
            b"standard_conforming_strings" => self.strings = value == b"on",
            _ => {}
        }
    }
}

impl Lexing {
    pub fn matters(text: &[u8]) -> bool {
        !text.is_ascii() || memchr::memchr(b'\\', text).is_some()
    }

    /// By a ParameterStatus.
    pub fn report(&mut self, name: &[u8], value: &[u8]) {
        self.reported.set(name, value);
        self.current.set(name, value);
    }

    /// By a SHOW within a batch.
    pub fn show(&mut self, name: &str, value: &[u8]) {
        self.current.set(name.as_bytes(), value);
    }

    /// At a ReadyForQuery everything has been reported.
    pub fn settle(&mut self) {
        self.current = self.reported;
    }

    pub fn check(&self, text: &[u8]) -> Result<(), Refusal> {
        let Agreement { client_encoding, server_encoding, strings } = self.current;
        let (message, remedy) = if !(text.is_ascii() || client_encoding && server_encoding) {
            (
                "the gate judges a statement that is not ASCII only in UTF-8",
                "set `client_encoding` to `UTF8`, or send such values as parameters",
            )
        } else if !strings && memchr::memchr(b'\\', text).is_some() {
            (
                "the gate judges a statement with a backslash only with standard strings",
                "set `standard_conforming_strings` to `on`, or send such values as parameters",
            )
        } else {
            return Ok(());
        };
        Err(Refusal::new(Cause::Malformed, message, remedy))
    }
}
