//! Describes and compares what values may do. An *aspect* is one named part of those rights, such as the scopes of a key.

use std::{collections::BTreeSet, fmt};

use serde_json::Value;
use text::truncate::join_truncated;
pub use types::observation::KeyRights;
use types::strategy::Strategy;

use crate::{Fault, Inspector, Login, Material};

/// The aspect that identifies a key's account, whose name can pass to another one.
const ACCOUNT_ID: &str = "stable_account_id";

/// The maximum number of list items that a message names, and the maximum length of each.
const MAX_ITEMS: usize = 8;
const MAX_ITEM_CHARS: usize = 300;

/// How a kind makes sure that a new value can do what its predecessor could.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RightsComparison {
    /// Revolve cannot see the rights.
    #[default]
    Unknown,
    /// A value has the rights of its account. Revolve cannot see those of two alternating accounts.
    OfAccount,
    /// All values of a target have the same rights.
    Equal,
    /// The preflight check compares these properties of two alternating users.
    OfUsers(&'static str),
    /// [`crate::Inspector::describe_rights`] returns these aspects.
    Described(&'static str),
}

impl RightsComparison {
    #[must_use]
    pub const fn is_described(self) -> bool {
        matches!(self, Self::Described(_))
    }
}

impl fmt::Display for RightsComparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("Rights are not compared, because Revolve cannot see them."),
            Self::OfAccount => {
                f.write_str("A value has the rights of its account. Those of two accounts are not compared.")
            }
            Self::Equal => f.write_str("All values of a target have the same rights."),
            Self::OfUsers(what) => {
                write!(f, "A password has the rights of its user. Compared between two users: {what}.")
            }
            Self::Described(aspects) => write!(f, "Compared with the previous value: {aspects}."),
        }
    }
}

/// Builds a description in which the order of lists does not matter. An aspect that is null is left out.
pub fn describe(aspects: impl IntoIterator<Item = (impl Into<String>, Value)>) -> KeyRights {
    let known = aspects.into_iter().filter(|(_, value)| !value.is_null());
    KeyRights(known.map(|(name, value)| (name.into(), sorted(value).to_string())).collect())
}

/// Returns null for an aspect that is missing.
#[must_use]
pub fn aspect(rights: &KeyRights, name: &str) -> Value {
    rights.0.get(name).and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

/// Describes how an aspect changes from `old` to `new`, if it does.
#[must_use]
pub fn difference(name: &str, old: &KeyRights, new: &KeyRights) -> Option<String> {
    let [old, new] = [old, new].map(|rights| sorted(without_defaults(aspect(rights, name))));
    if old == new {
        return None;
    }
    let (Some(old_items), Some(new_items)) = (items(&old), items(&new)) else {
        return Some(format!("`{name}` is {} instead of {}", show(&new), show(&old)));
    };
    let changes = [("loses", old_items, new_items), ("gains", new_items, old_items)].into_iter().filter_map(
        |(verb, all, others)| {
            let named = join_truncated(all.iter().filter(|item| !others.contains(item)).map(show), MAX_ITEMS);
            (!named.is_empty()).then(|| format!("{verb} {named}"))
        },
    );
    Some(format!("`{name}` {}", Vec::from_iter(changes).join(", and ")))
}

/// Describes each aspect that would change in a switch from the account `first` to the account `second`.
#[must_use]
pub fn account_differences(first: &str, old: &KeyRights, second: &str, new: &KeyRights) -> Vec<String> {
    let advice = format!("give `{second}` the same rights as `{first}`: in a switch to it");
    let names: BTreeSet<&String> = old.0.keys().chain(new.0.keys()).collect();
    names.into_iter().filter_map(|name| Some(format!("{advice}, {}", difference(name, old, new)?))).collect()
}

/// Describes the change if the account's name no longer leads to the account of a key with the rights `recorded`.
/// Returns `None` if either id is unknown.
pub async fn find_account_change(
    inspector: &dyn Inspector,
    strategy: &Strategy,
    recorded: Option<&KeyRights>,
) -> Result<Option<String>, Fault> {
    let has_id = |rights: &KeyRights| rights.0.contains_key(ACCOUNT_ID);
    let (Strategy::Overlapping { username }, Some(old)) = (strategy, recorded.filter(|it| has_id(it))) else {
        return Ok(None);
    };
    let live = inspector.describe_rights(&Login::new(username, Material::default())).await?;
    let change = live.filter(has_id).and_then(|new| difference(ACCOUNT_ID, old, &new));
    Ok(change.map(|change| format!("the name `{username}` now belongs to another account ({change})")))
}

fn items(value: &Value) -> Option<&[Value]> {
    if value.is_null() { Some(&[]) } else { value.as_array().map(Vec::as_slice) }
}

fn show(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned).replace(char::is_control, " ");
    if value.is_null() { "empty".to_owned() } else { format!("`{text:.MAX_ITEM_CHARS$}`") }
}

fn sorted(value: Value) -> Value {
    match value {
        Value::Array(items) => {
            let mut items: Vec<_> = items.into_iter().map(sorted).collect();
            items.sort_by_cached_key(Value::to_string);
            items.dedup();
            items.into()
        }
        Value::Object(members) => {
            let mut members: Vec<_> =
                members.into_iter().map(|(name, member)| (name, sorted(member))).collect();
            members.sort_by(|one, other| one.0.cmp(&other.0));
            Value::from_iter(members)
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

/// Treats empty and false values as absent, because services return them for members that a request has omitted.
fn without_defaults(value: Value) -> Value {
    match value {
        Value::Array(items) if !items.is_empty() => items.into_iter().map(without_defaults).collect(),
        Value::Object(members) => {
            let members = members.into_iter().map(|(name, member)| (name, without_defaults(member)));
            let members: serde_json::Map<_, _> = members.filter(|(_, member)| !member.is_null()).collect();
            if members.is_empty() { Value::Null } else { members.into() }
        }
        Value::String(ref text) if !text.is_empty() => value,
        Value::Bool(true) | Value::Number(_) => value,
        Value::Null | Value::Bool(false) | Value::String(_) | Value::Array(_) => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn differences_name_what_is_lost_and_gained() {
        for (old, new, expected) in [
            (json!(["b", "a"]), json!(["a", "b", "a"]), None),
            (json!({"r": {"x": ["1"], "y": [], "z": false}}), json!({"r": {"x": ["1"]}}), None),
            (json!(""), json!(null), None),
            (json!(["a", "b"]), json!(["b", "c"]), Some("`it` loses `a`, and gains `c`")),
            (json!(["a"]), json!(null), Some("`it` loses `a`")),
            (json!("maintainer"), json!("reporter"), Some("`it` is `reporter` instead of `maintainer`")),
            (json!({"ip": ["a"]}), json!({}), Some(r#"`it` is empty instead of `{"ip":["a"]}`"#)),
        ] {
            let found = difference("it", &describe([("it", old)]), &describe([("it", new)]));
            assert_eq!(found.as_deref(), expected);
        }
    }

    #[test]
    fn an_aspect_that_only_one_account_has_is_a_difference() {
        let [plain, admin] =
            [json!(null), json!(["admin"])].map(|roles| describe([("roles", roles), ("shell", json!("sh"))]));
        for (old, new, expected) in [(&plain, &admin, "gains `admin`"), (&admin, &plain, "loses `admin`")] {
            let found = account_differences("a", old, "b", new);
            assert!(matches!(&found[..], [only] if only.ends_with(expected)), "{found:?}");
        }
    }
}
