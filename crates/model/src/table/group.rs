//! Groups of tables. The state stores, loads and hashes a group like a single table, without access to its rows.

/// Defines a struct of tables or groups, with the storage methods of [`super::Table`]. Its fields are private to the
/// module that invokes the macro.
macro_rules! table_group {
    ($(#[$doc:meta])* struct $name:ident { $($member:ident: $type:ty,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Default)]
        pub(crate) struct $name { $($member: $type,)* }

        impl $name {
            pub(crate) fn len(&self) -> usize {
                0 $(+ self.$member.len())*
            }

            pub(crate) fn digest(&self) -> $crate::table::StateDigest {
                let mut digest = $crate::table::StateDigest::default();
                $(digest.add(self.$member.digest());)*
                digest
            }

            pub(crate) fn add_content_digest(&self, digest: &mut $crate::table::StateDigest) {
                $(self.$member.add_content_digest(digest);)*
            }

            pub(crate) fn records(&self) -> impl Iterator<Item = $crate::table::RowRecord> {
                let members: Vec<$crate::table::Records<'_>> = vec![$(Box::new(self.$member.records()),)*];
                members.into_iter().flatten()
            }

            pub(crate) fn drain_changes(&mut self, into: &mut Vec<$crate::table::RowRecord>) {
                $(self.$member.drain_changes(into);)*
            }

            pub(crate) fn merge_rows(&mut self, other: Self) -> bool {
                true $(& self.$member.merge_rows(other.$member))*
            }

            pub(crate) const fn has_tag(&self, tag: u8) -> bool {
                false $(|| self.$member.has_tag(tag))*
            }

            pub(crate) fn load(
                &mut self,
                record: $crate::table::RowRecordRef<'_>,
            ) -> Result<(), $crate::table::LoadError> {
                $(if self.$member.has_tag(record.table) {
                    return self.$member.load(record);
                })*
                Err($crate::table::LoadError::UnknownTable(record.table))
            }
        }
    };
}

/// Declares the tables of a feature. Only its own folder can write them, as `state.features.FEATURE.TABLE`. The method
/// `state.TABLE()` reads one.
macro_rules! feature_tables {
    ($feature:ident: $($(#[$doc:meta])* $vis:vis $table:ident: $row:ty;)*) => {
        $crate::table::group::table_group! {
            struct Tables { $($table: $crate::table::Table<$row>,)* }
        }

        impl $crate::State {
            $($(#[$doc])*
            #[must_use]
            $vis const fn $table(&self) -> &$crate::table::Table<$row> {
                &self.features.$feature.$table
            })*
        }

        $(impl $crate::table::HasTag<{ <$row as $crate::table::Row>::TAG }> for $crate::State {})*

        $(#[cfg(test)]
        impl $crate::table::group::PutRow<$row> for $crate::State {
            fn put_row(&mut self, key: <$row as $crate::table::Row>::Key, row: $row) {
                self.features.$feature.$table.put(key, row);
            }
        })*
    };
}

/// Lets a test write to a feature's table without a command.
#[cfg(test)]
pub(crate) trait PutRow<V: super::Row> {
    fn put_row(&mut self, key: V::Key, row: V);
}

pub(crate) use {feature_tables, table_group};
