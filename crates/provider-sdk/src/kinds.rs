//! The kinds of targets, stores and notifiers, the registry that lists them, and the bundles that stores hold.

pub mod bundle;
pub mod notify;
pub(crate) mod registry;
pub mod store;
pub mod target;
