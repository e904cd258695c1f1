//! Headers for the upstream, written with placeholders such as `{{password}}`.

use std::{cell::RefCell, collections::BTreeMap, fmt};

use http::{HeaderMap, HeaderName, HeaderValue};
use secrecy::ExposeSecret as _;
use serde::Deserialize;

use super::{HeaderSettingsError, LoginTemplateError, MissingFieldError, SecretMask, forwarded};
use crate::{
    Refusal, RefusalCause,
    session::{ListenerConfig, LoginSource, UpstreamLogin},
};

#[derive(Clone, Default, Deserialize)]
#[serde(try_from = "BTreeMap<String, String>")]
pub struct HeaderTemplates(Vec<(HeaderName, String)>);

impl HeaderTemplates {
    pub fn check(&self, listener: &ListenerConfig) -> Result<(), HeaderSettingsError> {
        self.0.iter().try_for_each(|(name, template)| {
            check_template(template, listener)
                .map_err(|error| HeaderSettingsError::InvalidTemplate { name: name.clone(), error })
        })
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn names(&self) -> impl Iterator<Item = &HeaderName> {
        self.0.iter().map(|(name, _)| name)
    }

    /// Fills in the placeholders. The values are marked as sensitive, so `Debug` hides them.
    pub fn fill(&self, login: Option<&UpstreamLogin>) -> Result<HeaderMap, Refusal> {
        let filled = self.0.iter().map(|(name, template)| {
            let value = match login {
                Some(login) => {
                    let with_header_name = |refusal: Refusal| Refusal {
                        message: format!("`headers`: `{name}`: {refusal}"),
                        ..refusal
                    };
                    HeaderValue::from_str(
                        login.fill_template(template).map_err(with_header_name)?.expose_secret(),
                    )
                }
                None => HeaderValue::from_str(template),
            };
            let mut value = value.map_err(|_| {
                let message = format!("the login has a character that header `{name}` cannot carry");
                Refusal::new(
                    RefusalCause::Unavailable,
                    message,
                    "use `{{password|url}}` or `{{basic}}` in the gate's `headers`",
                )
            })?;
            value.set_sensitive(true);
            Ok((name.clone(), value))
        });
        filled.collect()
    }

    /// Returns a mask for the secrets that [`Self::fill`] inserts.
    pub fn mask(&self, login: Option<&UpstreamLogin>) -> Result<SecretMask, Refusal> {
        let templates = self.0.iter().map(|(_, template)| template.as_str());
        login.map_or_else(|| Ok(SecretMask::default()), |login| SecretMask::for_login(login, templates))
    }
}

impl TryFrom<BTreeMap<String, String>> for HeaderTemplates {
    type Error = HeaderSettingsError;

    fn try_from(templates: BTreeMap<String, String>) -> Result<Self, HeaderSettingsError> {
        let mut headers = Vec::new();
        for (name, template) in templates {
            let name =
                HeaderName::try_from(&name).map_err(|_| HeaderSettingsError::InvalidName(name.clone()))?;
            if forwarded::is_connection_header(name.as_str()) {
                return Err(HeaderSettingsError::ConnectionHeader(name));
            }
            if headers.iter().any(|(other, _)| *other == name) {
                return Err(HeaderSettingsError::Duplicate(name));
            }
            if HeaderValue::from_str(&template).is_err() {
                return Err(HeaderSettingsError::ControlCharacter(name));
            }
            headers.push((name, template));
        }
        Ok(Self(headers))
    }
}

/// Omits the values, which may contain a literal secret.
impl fmt::Debug for HeaderTemplates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.names()).finish()
    }
}

/// Validates a template as far as is possible without a login.
pub fn check_template(template: &str, listener: &ListenerConfig) -> Result<(), LoginTemplateError> {
    if !template_fields(template)?.is_empty() && !has_login(listener) {
        return Err(LoginTemplateError::NoLogin);
    }
    Ok(())
}

pub(super) const fn has_login(listener: &ListenerConfig) -> bool {
    !matches!(listener.login, LoginSource::None)
}

/// Returns the login fields that a template refers to.
pub(super) fn template_fields(template: &str) -> Result<Vec<String>, LoginTemplateError> {
    let fields = RefCell::new(Vec::new());
    let collect = |field: &str| {
        if field.is_empty() || field.contains('{') {
            return Err(MissingFieldError);
        }
        fields.borrow_mut().push(field.to_owned());
        Ok(String::new())
    };
    text::placeholder::fill(template, collect).map_err(LoginTemplateError::Syntax)?;
    Ok(fields.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_yields_its_fields_or_a_syntax_error() {
        assert_eq!(
            template_fields("Key {{username}}:{{ password | url }}").unwrap(),
            ["username", "password"]
        );
        for (template, problem) in [
            ("{{password", "without `}}`"),
            ("{{}}", "no field name"),
            ("{{password|hex}}", "`hex` is not known"),
        ] {
            assert!(template_fields(template).unwrap_err().to_string().contains(problem), "{template}");
        }
    }

    #[test]
    fn headers_that_would_change_the_message_are_refused_and_values_are_not_shown() {
        let read = |pairs: &[(&str, &str)]| {
            let written = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            HeaderTemplates::try_from(written.collect::<BTreeMap<_, _>>()).map_err(|error| error.to_string())
        };
        assert!(read(&[("Content-Length", "0")]).unwrap_err().contains("connection"));
        assert!(read(&[("X-Key", "a\r\nX-More: b")]).unwrap_err().contains("line break"));
        assert!(read(&[("X-Key", "a"), ("x-key", "b")]).unwrap_err().contains("twice"));
        assert_eq!(format!("{:?}", read(&[("X-Key", "literal")]).unwrap()), r#"["x-key"]"#);
    }
}
