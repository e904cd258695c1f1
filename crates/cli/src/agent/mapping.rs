//! The option `--env` of `revolve exec`: a variable that holds a field or a filled template.

use std::str::FromStr;

use model::placeholder;
use secrecy::SecretString;

const EXAMPLE: &str = "write it like PGPASSWORD=password";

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
    pub fn resolve(&self, lookup: impl Fn(&str) -> Result<String, String>) -> Result<SecretString, String> {
        let text = if self.is_template() {
            placeholder::fill(&self.source, lookup)
                .map_err(|error| format!("`--env {}`: {error}", self.variable))
        } else {
            lookup(&self.source)
        };
        text.map(Into::into)
    }
}

impl FromStr for EnvMapping {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (variable, source) = text.split_once('=').ok_or(EXAMPLE)?;
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if variable.is_empty() || !variable.chars().all(is_plain) || source.is_empty() {
            return Err(EXAMPLE.to_owned());
        }
        // The fields are known only once the cluster has sent a value.
        placeholder::check_syntax(source).map_err(|error| error.to_string())?;
        Ok(Self { variable: variable.to_owned(), source: source.to_owned() })
    }
}
