//! Fields that hold one of a fixed set of names. They are strings on the wire, and an `enum` in the schema.

/// Lists the names of the given enums, followed by any further names after a semicolon.
macro_rules! names {
    ($($type:ty),+ $(; $($other:expr),+)?) => {
        $crate::names::distinct(&[$(&<$type>::ALL.map(<$type>::as_str),)+ $(&[$($other),+])?])
    };
}

/// Defines a set of names that only the API has, because the model stores it in another form.
macro_rules! string_enum {
    ($(#[$meta:meta])* $vis:vis enum $name:ident { $($variant:ident = $text:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $vis enum $name { $($variant,)* }

        impl $name {
            model::enum_names! { $($variant = $text,)* }
        }
    };
}

pub(crate) use {names, string_enum};

/// Joins lists of names, without duplicates.
pub(crate) fn distinct(lists: &[&[&'static str]]) -> Vec<&'static str> {
    let mut seen = std::collections::BTreeSet::new();
    lists.concat().into_iter().filter(|name| seen.insert(*name)).collect()
}

#[cfg(test)]
mod tests {
    use crate::Evidence;

    #[test]
    fn a_state_lists_the_names_of_all_its_sources_once() {
        let schema = schemars::schema_for!(Evidence);
        let states = schema.as_value()["properties"]["state"]["enum"].as_array().unwrap();
        for name in ["tainted", "awaiting-review", "active", "unverified"] {
            assert_eq!(states.iter().filter(|state| *state == name).count(), 1, "{name}");
        }
    }
}
