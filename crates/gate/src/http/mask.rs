//! Hides a login in what an upstream sends back. Each byte of a secret becomes a star, so lengths stay right.

use api::placeholder::quoted_for_url;
use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use bytes::Bytes;
use memchr::memmem;
use secrecy::{ExposeSecret as _, SecretString};

use super::template;
use crate::{Refusal, session::Login};

#[derive(Clone, Default)]
pub struct Mask {
    secrets: Vec<SecretString>,
}

/// Masks a stream, in which a secret may lie across chunks.
pub(super) struct StreamMask {
    mask: Mask,
    /// What is held back, as it came and as it will leave.
    came: Vec<u8>,
    masked: Vec<u8>,
}

impl Mask {
    /// Hides the password and every other secret that the templates name: plain, and as in URLs, JSON, base64 and Basic.
    pub fn of<'a>(login: &Login, templates: impl IntoIterator<Item = &'a str>) -> Result<Self, Refusal> {
        let named = templates.into_iter().flat_map(|text| template::fields(text).unwrap_or_default());
        let secret = |field: &str| {
            login.field(field).filter(|value| login.secrets().any(|it| it.expose_secret() == *value))
        };
        let mut mask = Self::default();
        named.filter_map(|field| secret(&field)).for_each(|value| mask.add_encoded(value));
        if let Some(password) = secret("password") {
            mask.add_encoded(password);
            let basic = login.fill("{{basic}}")?;
            let basic = basic.expose_secret().trim_end_matches('=');
            mask.add(basic);
            mask.add(&quoted_for_url(basic));
        }
        Ok(mask)
    }

    fn add_encoded(&mut self, secret: &str) {
        let json = serde_json::Value::from(secret).to_string();
        for form in
            [secret, &json[1..json.len() - 1], &quoted_for_url(secret), &STANDARD_NO_PAD.encode(secret)]
        {
            self.add(form);
        }
    }

    pub(super) fn add(&mut self, secret: &str) {
        // Some writers of JSON escape slashes.
        for form in [secret.to_owned(), secret.replace('/', "\\/")].map(SecretString::from) {
            let text = form.expose_secret();
            if !text.is_empty() && self.secrets.iter().all(|known| known.expose_secret() != text) {
                self.secrets.push(form);
            }
        }
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.secrets.is_empty()
    }

    #[must_use]
    pub fn hide(&self, text: &[u8]) -> Vec<u8> {
        let mut masked = text.to_vec();
        self.strike(text, &mut masked);
        masked
    }

    /// For names of headers, which have lost their case.
    pub(super) fn is_in_lowercase(&self, name: &str) -> bool {
        self.texts()
            .any(|secret| name.as_bytes().windows(secret.len()).any(|part| part.eq_ignore_ascii_case(secret)))
    }

    pub(super) const fn stream(self) -> StreamMask {
        StreamMask { mask: self, came: Vec::new(), masked: Vec::new() }
    }

    fn strike(&self, text: &[u8], masked: &mut [u8]) {
        for secret in self.texts() {
            let mut from = 0;
            while let Some(found) = memmem::find(&text[from..], secret) {
                masked[from + found..][..secret.len()].fill(b'*');
                from += found + 1;
            }
        }
    }

    fn texts(&self) -> impl Iterator<Item = &[u8]> {
        self.secrets.iter().map(|secret| secret.expose_secret().as_bytes())
    }
}

impl StreamMask {
    /// What may leave now. How much is held back does not depend on whether it begins like a secret: a caller that has its
    /// own bytes echoed could otherwise guess one byte after the other. Whole lines leave at once, so events are not late.
    pub(super) fn push(&mut self, chunk: Bytes, is_last: bool) -> Bytes {
        let Some(longest) = self.mask.texts().map(<[u8]>::len).max() else { return chunk };
        self.came.extend_from_slice(&chunk);
        self.masked.extend_from_slice(&chunk);
        self.mask.strike(&self.came, &mut self.masked);
        let mut free = self.came.len().saturating_sub(if is_last { 0 } else { longest - 1 });
        if self.mask.texts().all(|secret| !secret.contains(&b'\n')) {
            free += memchr::memrchr(b'\n', &self.came[free..]).map_or(0, |at| at + 1);
        }
        self.came.drain(..free);
        let held = self.masked.split_off(free);
        std::mem::replace(&mut self.masked, held).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_hidden_wherever_the_chunks_end() {
        let text = br#"{"plain":"s3/cret","escaped":"s3\/cret"} s3/cre"#;
        for size in 1..=text.len() {
            let mut stream = mask("s3/cret").stream();
            let mut out: Vec<u8> = text
                .chunks(size)
                .flat_map(|chunk| stream.push(Bytes::copy_from_slice(chunk), false))
                .collect();
            out.extend(stream.push(Bytes::new(), true));
            assert_eq!(out, br#"{"plain":"*******","escaped":"********"} s3/cre"#, "chunks of {size}");
        }
    }

    #[test]
    fn lines_leave_at_once_and_what_is_held_back_says_nothing_of_the_secret() {
        let left = |chunk: &'static str| mask("secret").stream().push(chunk.into(), false);
        assert_eq!(left("data: 1\n\n"), "data: 1\n\n");
        assert_eq!(left("a guess: sec").len(), left("a guess: xyz").len());
    }

    #[test]
    fn an_encoded_secret_is_hidden_and_the_text_around_it_stays() {
        let mut mask = Mask::default();
        mask.add_encoded("a\"b c");
        let hidden = mask.hide(br#"{"json":"a\"b c","url":"?a%22b%20c","base64":"YSJiIGM="}"#);
        assert_eq!(hidden, br#"{"json":"******","url":"?*********","base64":"*******="}"#);
    }

    fn mask(secret: &str) -> Mask {
        let mut mask = Mask::default();
        mask.add(secret);
        mask
    }
}
