//! Seeded random numbers. Each component has its own stream, so that an extra draw in one does not affect the others.

use std::{ops::RangeInclusive, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::SmallRng};

pub(crate) struct SeededRng(SmallRng);

impl SeededRng {
    /// Creates the generator for the numbered `stream` of a seed.
    pub(crate) fn new(seed: u64, stream: u64) -> Self {
        Self(SmallRng::seed_from_u64(derive(seed, stream)))
    }

    pub(crate) fn number(&mut self, range: RangeInclusive<u64>) -> u64 {
        self.0.random_range(range)
    }

    /// Returns true with a probability of `share` in 1,000.
    pub(crate) fn permille(&mut self, share: u64) -> bool {
        self.0.random_range(0..1_000) < share
    }

    /// Returns a random duration from a range of milliseconds.
    pub(crate) fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.number(range))
    }

    /// Returns a random element, or `None` if the slice is empty.
    pub(crate) fn one_of<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        if items.is_empty() { None } else { items.get(self.0.random_range(0..items.len())) }
    }
}

/// Derives the seed of a stream with the finaliser of `SplitMix64` (Steele, Lea, Flood 2014).
pub(crate) const fn derive(seed: u64, stream: u64) -> u64 {
    let x = (seed ^ stream.rotate_left(32)).wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
