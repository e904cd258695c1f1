//! The kinds that a binary was built with.

use crate::{
    notify,
    params::{Description, ParamError},
    store, target,
};

/// A list of kinds. The `providers` crate submits one with [`inventory::submit`], so every binary that links that crate has its
/// kinds, and the crates that look kinds up do not have to be compiled again when a provider changes.
pub struct Registry {
    pub targets: &'static [&'static dyn target::TargetKind],
    pub stores: &'static [&'static dyn store::StoreKind],
    pub notifiers: &'static [&'static dyn notify::NotifierKind],
}

inventory::collect!(Registry);

/// The kinds of one sort, from every list that was submitted.
pub(crate) fn kinds<K: ?Sized>(list: fn(&Registry) -> &'static [&'static K]) -> Vec<&'static K> {
    inventory::iter::<Registry>().flat_map(list).copied().collect()
}

pub(crate) fn find_by_name<K: ?Sized>(
    kinds: &[&'static K],
    name: &str,
    describe: fn(&K) -> &'static Description,
) -> Result<&'static K, ParamError> {
    kinds.iter().copied().find(|kind| describe(kind).name == name).ok_or_else(|| ParamError::UnknownKind {
        given: name.to_owned(),
        known: kinds.iter().map(|kind| describe(kind).name).collect::<Vec<_>>().join(", "),
    })
}
