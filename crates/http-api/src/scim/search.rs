//! The parameters of a search: its filter, its page and the attributes to return.

use serde::Deserialize;
use serde_json::{Map, Value};

use super::{MAX_PAGE_SIZE, attribute_name, error::ScimError, filter::UserFilter};

#[derive(Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct UserSearch {
    filter: String,
    start_index: i64,
    count: i64,
    attributes: AttributeList,
    excluded_attributes: AttributeList,
}

/// Attribute names: comma-separated in a query, and an array in a body.
#[derive(Deserialize)]
#[serde(untagged)]
enum AttributeList {
    Joined(String),
    Array(Vec<String>),
}

impl Default for UserSearch {
    fn default() -> Self {
        Self {
            filter: String::new(),
            start_index: 1,
            count: i64::MAX,
            attributes: AttributeList::Array(Vec::new()),
            excluded_attributes: AttributeList::Array(Vec::new()),
        }
    }
}

impl UserSearch {
    pub(super) fn from_query(query: &str) -> Result<Self, ScimError> {
        crate::operation::parse_query(query)
            .map_err(|error| ScimError::bad_request("invalidValue", format!("invalid query: {error}")))
    }

    pub(super) fn from_body(body: &Map<String, Value>) -> Result<Self, ScimError> {
        serde_json::from_value(Value::Object(body.clone()))
            .map_err(|error| ScimError::bad_request("invalidSyntax", format!("invalid search: {error}")))
    }

    pub(super) fn filter(&self) -> Result<Option<UserFilter>, ScimError> {
        (!self.filter.is_empty()).then(|| UserFilter::parse(&self.filter)).transpose()
    }

    /// Counted from 1. Values out of range are adjusted, not refused (RFC 7644 section 3.4.2.4).
    pub(super) fn start_index(&self) -> usize {
        usize::try_from(self.start_index.max(1)).unwrap_or(usize::MAX)
    }

    pub(super) fn count(&self) -> usize {
        usize::try_from(self.count.max(0)).unwrap_or(usize::MAX).min(MAX_PAGE_SIZE)
    }

    /// Keeps only the requested attributes. Requesting a part of `meta` returns all of it.
    pub(super) fn project(&self, mut resource: Value) -> Value {
        let (requested, excluded) = (self.attributes.names(), self.excluded_attributes.names());
        let is_returned = |name: String| {
            let is_requested =
                requested.is_empty() || requested.iter().any(|path| path.split('.').next() == Some(&name));
            name == "id" || name == "schemas" || is_requested && !excluded.contains(&name)
        };
        if let Some(attributes) = resource.as_object_mut() {
            attributes.retain(|name, _| is_returned(name.to_ascii_lowercase()));
        }
        resource
    }
}

impl AttributeList {
    fn names(&self) -> Vec<String> {
        match self {
            Self::Joined(text) => {
                text.split(',').filter(|name| !name.is_empty()).map(attribute_name).collect()
            }
            Self::Array(names) => names.iter().map(|name| attribute_name(name)).collect(),
        }
    }
}
