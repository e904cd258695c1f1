//! Headers for the upstream, written with placeholders such as `{{password}}`.

use std::{cell::RefCell, collections::BTreeMap, fmt};

use http::{HeaderMap, HeaderName, HeaderValue};
use secrecy::ExposeSecret as _;
use serde::Deserialize;

use super::{Mask, forwarded};
use crate::{
    Cause, Refusal,
    config::{Listener, LoginSource},
    session::Login,
};

#[derive(Clone, Default, Deserialize)]
#[serde(try_from = "BTreeMap<String, String>")]
pub struct Headers(Vec<(HeaderName, String)>);

impl Headers {
    pub fn check(&self, listener: &Listener) -> Result<(), String> {
        self.0.iter().try_for_each(|(name, template)| {
            check_template(template, listener).map_err(|problem| format!("`{name}` {problem}"))
        })
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn names(&self) -> impl Iterator<Item = &HeaderName> {
        self.0.iter().map(|(name, _)| name)
    }

    /// The values are marked as sensitive, so `Debug` hides them.
    pub fn fill(&self, login: Option<&Login>) -> Result<HeaderMap, Refusal> {
        let filled = self.0.iter().map(|(name, template)| {
            let value = match login {
                Some(login) => {
                    let named =
                        |why: Refusal| Refusal { message: format!("`headers`: `{name}`: {why}"), ..why };
                    HeaderValue::from_str(login.fill(template).map_err(named)?.expose_secret())
                }
                None => HeaderValue::from_str(template),
            };
            let mut value = value.map_err(|_| {
                let message = format!("the login has a character that header `{name}` cannot carry");
                Refusal::new(
                    Cause::Unavailable,
                    message,
                    "use `{{password|url}}` or `{{basic}}` in the gate's `headers`",
                )
            })?;
            value.set_sensitive(true);
            Ok((name.clone(), value))
        });
        filled.collect()
    }

    /// Hides what `fill` puts in.
    pub fn mask(&self, login: Option<&Login>) -> Result<Mask, Refusal> {
        let templates = self.0.iter().map(|(_, template)| template.as_str());
        login.map_or_else(|| Ok(Mask::default()), |login| Mask::of(login, templates))
    }
}

impl TryFrom<BTreeMap<String, String>> for Headers {
    type Error = String;

    fn try_from(written: BTreeMap<String, String>) -> Result<Self, String> {
        let mut headers = Vec::new();
        for (name, template) in written {
            let name = HeaderName::try_from(&name).map_err(|_| format!("`{name}` is no name of a header"))?;
            if forwarded::is_of_the_connection(name.as_str()) {
                return Err(format!("header `{name}` belongs to the connection and cannot be set"));
            }
            if headers.iter().any(|(other, _)| *other == name) {
                return Err(format!("header `{name}` is there twice"));
            }
            if HeaderValue::from_str(&template).is_err() {
                return Err(format!("header `{name}` has a line break or another control character"));
            }
            headers.push((name, template));
        }
        Ok(Self(headers))
    }
}

/// Somebody may have written a secret into a value.
impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// Checks what can be known without a login. The problem reads as a sentence after the template's name.
pub fn check_template(template: &str, listener: &Listener) -> Result<(), String> {
    if !fields(template)?.is_empty() && !has_login(listener) {
        return Err("has a placeholder, but the listener has neither `credential` nor `lease`".into());
    }
    Ok(())
}

pub(super) const fn has_login(listener: &Listener) -> bool {
    !matches!(listener.login, LoginSource::None)
}

/// The fields that a template names.
pub(super) fn fields(template: &str) -> Result<Vec<String>, String> {
    let fields = RefCell::new(Vec::new());
    let note = |field: &str| {
        if field.is_empty() || field.contains('{') {
            return Err("a placeholder is without a field; write one such as `{{password}}`".to_owned());
        }
        fields.borrow_mut().push(field.to_owned());
        Ok(String::new())
    };
    api::placeholder::fill(template, note).map_err(|problem| format!("is wrong: {problem}"))?;
    Ok(fields.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_names_its_fields_or_its_mistake() {
        assert_eq!(fields("Key {{username}}:{{ password | url }}").unwrap(), ["username", "password"]);
        for (template, problem) in [
            ("{{password", "without `}}`"),
            ("{{}}", "without a field"),
            ("{{password|hex}}", "`hex` is not known"),
        ] {
            assert!(fields(template).unwrap_err().contains(problem), "{template}");
        }
    }

    #[test]
    fn headers_that_would_change_the_message_are_refused_and_values_are_not_shown() {
        let read = |pairs: &[(&str, &str)]| {
            let written = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            Headers::try_from(written.collect::<BTreeMap<_, _>>())
        };
        assert!(read(&[("Content-Length", "0")]).unwrap_err().contains("connection"));
        assert!(read(&[("X-Key", "a\r\nX-More: b")]).unwrap_err().contains("line break"));
        assert!(read(&[("X-Key", "a"), ("x-key", "b")]).unwrap_err().contains("twice"));
        assert_eq!(format!("{:?}", read(&[("X-Key", "literal")]).unwrap()), r#"["x-key"]"#);
    }
}
