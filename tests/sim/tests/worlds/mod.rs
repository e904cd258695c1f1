//! The worlds that `seeds.rs` runs without a planted bug, so that `mutations.rs` need not run them again.

use std::ops::Range;

pub const FIRST_SEEDS: Range<u64> = 0..8;
pub const MISHAP_SEEDS: Range<u64> = sim::MISHAPS_FROM..sim::MISHAPS_FROM + 2;
pub const BACKUP_SEEDS: Range<u64> = sim::BACKUP_FROM..sim::BACKUP_FROM + 3;
