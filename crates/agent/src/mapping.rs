//! `revolve exec --env`: maps a field or a template to an environment variable.

use std::{convert::Infallible, str::FromStr};

use secrecy::SecretString;
use text::placeholder::{self, PlaceholderError};

use super::value::FieldError;

#[derive(Debug, thiserror::Error)]
pub enum MappingError {
    #[error("expected VARIABLE=FIELD, such as PGPASSWORD=password")]
    Syntax,
    #[error(transparent)]
    TemplateSyntax(#[from] PlaceholderError<Infallible>),
    #[error(transparent)]
    Field(#[from] FieldError),
    #[error("`--env {variable}`: {error}")]
    Template { variable: String, error: PlaceholderError<FieldError> },
}

impl MappingError {
    /// Whether the mapping is valid, but needs the current key of a ring that has none.
    pub const fn is_missing_key(&self) -> bool {
        matches!(self, Self::Field(error) | Self::Template { error: PlaceholderError::Lookup { error, .. }, .. }
            if matches!(error, FieldError::NoCurrentKey { .. }))
    }
}

#[derive(Clone, Debug)]
pub struct EnvMapping {
    pub variable: String,
    /// The name of a field, or a template.
    pub source: String,
}

impl EnvMapping {
    pub fn is_template(&self) -> bool {
        self.source.contains("{{")
    }

    /// Returns the variable's text. Errors never contain a value.
    pub fn resolve(
        &self,
        lookup: impl Fn(&str) -> Result<String, FieldError>,
    ) -> Result<SecretString, MappingError> {
        let text = if self.is_template() {
            placeholder::fill(&self.source, lookup)
                .map_err(|error| MappingError::Template { variable: self.variable.clone(), error })?
        } else {
            lookup(&self.source)?
        };
        Ok(text.into())
    }
}

impl FromStr for EnvMapping {
    type Err = MappingError;

    fn from_str(text: &str) -> Result<Self, MappingError> {
        let (variable, source) = text.split_once('=').ok_or(MappingError::Syntax)?;
        let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if variable.is_empty() || !variable.chars().all(is_valid) || source.is_empty() {
            return Err(MappingError::Syntax);
        }
        // The fields are known only once the cluster has sent a value.
        placeholder::check_syntax(source)?;
        Ok(Self { variable: variable.to_owned(), source: source.to_owned() })
    }
}
