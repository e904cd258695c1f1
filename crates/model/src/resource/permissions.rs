//! The permissions of a lease whose template lists objects instead of a role.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use crate::{
    apply::{check, refuse},
    caps,
    refusal::{Code, Refusal},
    usage::{AccessAction, AccessRight},
};

/// The characters that make a name a pattern.
const WILDCARDS: [char; 4] = ['*', '?', '[', '\\'];

/// Objects are `schema.table` at PostgreSQL, `database.table` at MySQL and MariaDB, and key patterns at Redis.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasePermissions {
    pub read: BTreeSet<String>,
    /// Insert, update and delete. It does not include reading.
    pub write: BTreeSet<String>,
    /// Restricts these tables to the listed columns.
    pub columns: BTreeMap<String, BTreeSet<String>>,
    /// Restricts these tables to the rows in which each listed column has the given value.
    pub rows: BTreeMap<String, BTreeMap<String, String>>,
}

/// How a target names its objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectNaming {
    /// The data set is the schema or database.
    #[default]
    Tables,
    /// The data set is the prefix before the first `:`.
    KeyPatterns,
}

impl ObjectNaming {
    fn data_set(self, object: &str) -> &str {
        let separator = if self == Self::Tables { '.' } else { ':' };
        object.split_once(separator).map_or(object, |(set, _)| set)
    }
}

impl LeasePermissions {
    #[must_use]
    pub fn rights(&self) -> BTreeSet<AccessRight> {
        let read = self.read.iter().map(|object| AccessRight::new(AccessAction::Read, object));
        read.chain(self.write.iter().map(|object| AccessRight::new(AccessAction::Write, object))).collect()
    }

    /// Returns why these permissions exceed one action on one data set, if they do.
    #[must_use]
    pub fn too_broad_reason(&self, naming: ObjectNaming) -> Option<String> {
        if !self.read.is_empty() && !self.write.is_empty() {
            return Some("both reads and writes".to_owned());
        }
        let has_wildcard = |object: &&String| match naming {
            ObjectNaming::Tables => object.contains(WILDCARDS),
            ObjectNaming::KeyPatterns => naming.data_set(object).contains(WILDCARDS),
        };
        if let Some(object) = self.objects().find(has_wildcard) {
            let position = if naming == ObjectNaming::Tables { "" } else { " before its first `:`" };
            return Some(format!("has a wildcard in `{object}`{position}"));
        }
        let mut sets = self.objects().map(|object| naming.data_set(object));
        let first = sets.next()?;
        sets.find(|set| *set != first).map(|other| format!("spans the data sets `{first}` and `{other}`"))
    }

    /// Describes what these permissions allow that `other` may not. A pattern counts as covered only by an identical
    /// pattern, or by a prefix of it followed by `*`.
    #[must_use]
    pub fn excess_over(&self, other: &Self) -> Vec<String> {
        let mut excess = Vec::new();
        for (action, listed, others) in
            [("read", &self.read, &other.read), ("write", &self.write, &other.write)]
        {
            let new =
                listed.iter().filter(|object| !others.iter().any(|pattern| pattern_covers(pattern, object)));
            excess.extend(new.map(|object| format!("{action} {object}")));
        }
        let has_table = |table: &str| self.objects().any(|object| object == table);
        for (table, allowed) in other.columns.iter().filter(|(table, _)| has_table(table)) {
            if !self.columns.get(table).is_some_and(|listed| listed.is_subset(allowed)) {
                excess.push(format!("more columns of {table}"));
            }
        }
        for (table, needed) in other.rows.iter().filter(|(table, _)| has_table(table)) {
            let listed = self.rows.get(table);
            if !needed
                .iter()
                .all(|(column, value)| listed.and_then(|listed| listed.get(column)) == Some(value))
            {
                excess.push(format!("other rows of {table}"));
            }
        }
        excess
    }

    /// Validates the syntax. Only the target can tell whether the objects exist and may be granted.
    pub(crate) fn check(&self, naming: ObjectNaming) -> Result<(), Refusal> {
        if self.objects().next().is_none() {
            return refuse(Code::TextRequired, "`may` names nothing to `read` or `write`");
        }
        for (field, objects) in [("may.read", &self.read), ("may.write", &self.write)] {
            check::max_count(field, objects.len(), caps::MAX_PERMISSION_OBJECTS)?;
            objects.iter().try_for_each(|object| check_object(field, object, naming))?;
        }
        for (table, columns) in &self.columns {
            self.check_limit("may.columns", table, columns.iter(), naming)?;
        }
        for (table, values) in &self.rows {
            self.check_limit("may.rows", table, values.keys(), naming)?;
            values
                .values()
                .try_for_each(|value| check::max_length("may.rows", value, caps::PERMISSION_NAME_BYTES))?;
        }
        check::max_length("may", &self.to_string(), caps::PERMISSIONS_BYTES)
    }

    /// Checks that `columns` or `rows` really limit `table`.
    fn check_limit<'a>(
        &self,
        field: &str,
        table: &str,
        mut columns: impl ExactSizeIterator<Item = &'a String>,
        naming: ObjectNaming,
    ) -> Result<(), Refusal> {
        check_name(field, table)?;
        let wider = self.objects().find(|object| object.contains(WILDCARDS) && may_match(object, table));
        let problem = if naming == ObjectNaming::KeyPatterns {
            "is for tables, and the target has keys: narrow the patterns instead".to_owned()
        } else if let Some(wider) = wider {
            format!("cannot limit `{table}` beside `{wider}`: name each table")
        } else if !self.objects().any(|object| object == table) {
            format!("names `{table}`, which is neither in `read` nor in `write`")
        } else if columns.len() == 0 {
            format!("names no column of `{table}`")
        } else {
            return columns.try_for_each(|column| check_name(field, column));
        };
        refuse(Code::InvalidRequest, format!("`{field}` {problem}"))
    }

    fn objects(&self) -> impl Iterator<Item = &String> {
        self.read.iter().chain(&self.write)
    }
}

impl fmt::Display for LeasePermissions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |names: &BTreeSet<String>| names.iter().map(String::as_str).collect::<Vec<_>>().join(" ");
        let actions = [("read", &self.read), ("write", &self.write)].into_iter();
        let actions = actions.filter(|(_, objects)| !objects.is_empty());
        let mut parts: Vec<_> =
            actions.map(|(action, objects)| format!("{action} {}", list(objects))).collect();
        parts.extend(
            self.columns.iter().map(|(table, columns)| format!("columns {} of {table}", list(columns))),
        );
        for (table, values) in &self.rows {
            let values: Vec<_> =
                values.iter().map(|(column, value)| format!("{column} = {value:?}")).collect();
            parts.push(format!("rows of {table} with {}", values.join(" and ")));
        }
        f.write_str(&parts.join(", "))
    }
}

fn pattern_covers(pattern: &str, object: &str) -> bool {
    let prefix = pattern.strip_suffix('*').filter(|prefix| !prefix.contains(WILDCARDS));
    pattern == object || prefix.is_some_and(|prefix| object.starts_with(prefix))
}

fn may_match(pattern: &str, object: &str) -> bool {
    pattern.split(WILDCARDS).next().is_some_and(|prefix| object.starts_with(prefix))
}

fn check_object(field: &str, object: &str, naming: ObjectNaming) -> Result<(), Refusal> {
    check_name(field, object)?;
    let parts: Vec<&str> = object.split('.').collect();
    let problem = match naming {
        ObjectNaming::Tables if parts.len() != 2 || parts.contains(&"") => {
            "is not of the form `schema.table` or `database.table`"
        }
        ObjectNaming::KeyPatterns if object.contains(char::is_whitespace) => {
            "has a blank, which no key pattern can have"
        }
        ObjectNaming::Tables | ObjectNaming::KeyPatterns => return Ok(()),
    };
    refuse(Code::InvalidRequest, format!("`{field}`: `{object}` {problem}"))
}

fn check_name(field: &str, name: &str) -> Result<(), Refusal> {
    check::max_length(field, name, caps::PERMISSION_NAME_BYTES)?;
    if name.trim().is_empty() || name.trim() != name || name.contains(char::is_control) {
        let message = format!("`{field}`: {name:?} is empty, or has a line break, a tab or blanks around it");
        return refuse(Code::InvalidRequest, message);
    }
    Ok(())
}
