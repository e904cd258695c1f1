//! The kinds of targets, stores, notifiers and key wrappers, the registry that lists them, and the bundles that stores hold.

pub mod bundle;
pub mod docs;
pub mod key_wrapper;
pub mod notify;
pub(crate) mod registry;
pub mod store;
pub mod target;
