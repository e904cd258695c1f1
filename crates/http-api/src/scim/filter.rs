//! Filters (RFC 7644 section 3.4.2.2): comparisons joined by `and` and `or`, without parentheses.

use model::{State, access::directory::DirectoryUser};

use super::{attribute_name, error::ScimError, users};

/// Bounds the work of a search, which tests every user.
const MAX_COMPARISONS: usize = 20;

/// Alternatives joined by `or`, each of which is a list of comparisons joined by `and`.
#[derive(Debug)]
pub struct Filter(Vec<Vec<Comparison>>);

#[derive(Debug)]
struct Comparison {
    attribute: Attribute,
    operator: Operator,
    /// In lower case, unless the attribute is case-sensitive.
    value: String,
}

#[derive(Clone, Copy, Debug)]
enum Attribute {
    Id,
    ExternalId,
    UserName,
    Active,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Contains,
    StartsWith,
    EndsWith,
    Present,
}

impl Filter {
    pub fn parse(mut text: &str) -> Result<Self, ScimError> {
        let (mut alternatives, mut comparisons) = (Vec::new(), Vec::new());
        for _ in 0..MAX_COMPARISONS {
            comparisons.push(Comparison::parse(&mut text)?);
            match take_word(&mut text).to_ascii_lowercase().as_str() {
                "and" => {}
                "or" => alternatives.push(std::mem::take(&mut comparisons)),
                "" => {
                    alternatives.push(comparisons);
                    return Ok(Self(alternatives));
                }
                _ => return Err(invalid("join comparisons with `and` or `or`")),
            }
        }
        Err(invalid(&format!("use at most {MAX_COMPARISONS} comparisons")))
    }

    pub fn matches(&self, state: &State, user: &DirectoryUser) -> bool {
        self.0.iter().any(|all| all.iter().all(|comparison| comparison.matches(state, user)))
    }
}

impl Comparison {
    fn parse(text: &mut &str) -> Result<Self, ScimError> {
        let attribute = match attribute_name(take_word(text)).as_str() {
            "id" => Attribute::Id,
            "externalid" => Attribute::ExternalId,
            "username" => Attribute::UserName,
            "active" => Attribute::Active,
            _ => {
                return Err(invalid(
                    "compare `userName`, `externalId`, `id` or `active`, without parentheses",
                ));
            }
        };
        let operator = match take_word(text).to_ascii_lowercase().as_str() {
            "eq" => Operator::Equal,
            "ne" => Operator::NotEqual,
            "co" => Operator::Contains,
            "sw" => Operator::StartsWith,
            "ew" => Operator::EndsWith,
            "pr" => Operator::Present,
            _ => return Err(invalid("use the operator `eq`, `ne`, `co`, `sw`, `ew` or `pr`")),
        };
        let value = if operator == Operator::Present { String::new() } else { take_value(text)? };
        let value = match attribute {
            Attribute::Id | Attribute::ExternalId => value,
            Attribute::UserName | Attribute::Active => value.to_lowercase(),
        };
        Ok(Self { attribute, operator, value })
    }

    fn matches(&self, state: &State, user: &DirectoryUser) -> bool {
        let actual = match self.attribute {
            Attribute::Id => user.id.clone(),
            Attribute::ExternalId => user.external_id.clone(),
            Attribute::UserName => user.name.to_lowercase(),
            Attribute::Active => users::is_active(state, user).map(|it| it.to_string()).unwrap_or_default(),
        };
        match self.operator {
            Operator::NotEqual => actual != self.value,
            _ if actual.is_empty() => false,
            Operator::Equal => actual == self.value,
            Operator::Contains => actual.contains(&self.value),
            Operator::StartsWith => actual.starts_with(&self.value),
            Operator::EndsWith => actual.ends_with(&self.value),
            Operator::Present => true,
        }
    }
}

/// Consumes the next word. Returns an empty string at the end of the text.
fn take_word<'a>(text: &mut &'a str) -> &'a str {
    let trimmed = text.trim_start();
    let (word, rest) = trimmed.split_once(char::is_whitespace).unwrap_or((trimmed, ""));
    *text = rest;
    word
}

/// Consumes a JSON string, or a bare word such as `true`.
fn take_value(text: &mut &str) -> Result<String, ScimError> {
    let trimmed = text.trim_start();
    if trimmed.is_empty() {
        return Err(invalid("a value is missing"));
    }
    if !trimmed.starts_with('"') {
        return Ok(take_word(text).to_owned());
    }
    let mut strings = serde_json::Deserializer::from_str(trimmed).into_iter::<String>();
    let Some(Ok(value)) = strings.next() else { return Err(invalid("a value is not a valid JSON string")) };
    *text = trimmed.get(strings.byte_offset()..).unwrap_or_default();
    Ok(value)
}

fn invalid(advice: &str) -> ScimError {
    ScimError::bad_request("invalidFilter", format!("`filter` is not supported: {advice}"))
}
