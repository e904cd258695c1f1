//! The permissions of a lease whose template lists objects instead of a role.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use crate::usage::{AccessAction, AccessRight};

/// The characters that make a name a pattern.
pub const WILDCARDS: [char; 4] = ['*', '?', '[', '\\'];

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

    pub fn objects(&self) -> impl Iterator<Item = &String> {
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
