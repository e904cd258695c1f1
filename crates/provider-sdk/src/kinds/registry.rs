//! The kinds that a binary was built with.

use crate::{
    key_wrapper, notify,
    params::{KindDescription, ParamError},
    store, target,
};

/// A list of kinds. The `providers` crate submits one with [`inventory::submit`]. Every binary that links that crate
/// thereby has its kinds, and the crates that look kinds up are not recompiled when a provider changes.
pub struct KindRegistry {
    pub targets: &'static [&'static dyn target::TargetKind],
    pub stores: &'static [&'static dyn store::StoreKind],
    pub notifiers: &'static [&'static dyn notify::NotifierKind],
    pub key_wrappers: &'static [&'static dyn key_wrapper::KeyWrapperKind],
}

inventory::collect!(KindRegistry);

/// Collects the kinds that `list` selects from every submitted registry.
pub(crate) fn collect_kinds<K: ?Sized>(list: fn(&KindRegistry) -> &'static [&'static K]) -> Vec<&'static K> {
    inventory::iter::<KindRegistry>().flat_map(list).copied().collect()
}

pub(crate) fn find_by_name<K: ?Sized>(
    kinds: &[&'static K],
    name: &str,
    describe: fn(&K) -> &'static KindDescription,
) -> Result<&'static K, ParamError> {
    kinds.iter().copied().find(|kind| describe(kind).name == name).ok_or_else(|| ParamError::UnknownKind {
        given: name.to_owned(),
        known: kinds.iter().map(|kind| describe(kind).name).collect::<Vec<_>>().join(", "),
    })
}
