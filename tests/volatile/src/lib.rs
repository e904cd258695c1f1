//! Simulates the contents of a disk after a power cut. A process that runs under `volatile-layer` journals its changes to a
//! directory, and [`Disk`] replays the journal, tracking which changes are durable. A journal that contradicts the directory
//! indicates a bug in the layer and fails the test.

mod cut;
mod disk;
pub mod journal;
pub mod orders;

pub use cut::Fate;
pub use disk::{Disk, Image};

/// Names the watched directory, as an absolute path without symbolic links.
pub const FOLDER_VARIABLE: &str = "VOLATILE_FOLDER";
/// Names the journal file, which must be outside the watched directory.
pub const JOURNAL_VARIABLE: &str = "VOLATILE_JOURNAL";
/// Names the file with the [`orders::Orders`] that inject disk faults. It must be outside the watched directory.
pub const ORDERS_VARIABLE: &str = "VOLATILE_ORDERS";
