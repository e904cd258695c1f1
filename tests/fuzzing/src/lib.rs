//! Runs the fuzz targets as ordinary tests, on many small mutations of valid inputs. This does not replace the coverage-guided
//! fuzzer in `fuzz/`, which runs for hours, but it catches regressions that the fuzzer would find in its first seconds. The
//! crate also sets the number of cases for all randomized tests.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, RngAlgorithm, RngSeed, TestRng, TestRunner};

/// The number of inputs for each target, scaled by [`cases`].
pub const INPUTS: u32 = 5_000;

/// Set by `cargo xtask test --thorough`.
const THOROUGH: &str = "REVOLVE_TEST_THOROUGH";
/// The factor by which a thorough run multiplies the number of cases.
const THOROUGH_FACTOR: u32 = 30;

/// Names a directory in which the valid inputs are saved, as a first corpus for the fuzzer.
const CORPUS: &str = "REVOLVE_TEST_CORPUS";

/// The upper bound on mutations per input.
const MAX_MUTATIONS: usize = 6;
/// The upper bound on bytes per insertion.
const MAX_INSERTED_BYTES: usize = 12;
/// The upper bound on the length of a completely random input.
const MAX_RANDOM_BYTES: usize = 200;

/// The number of random cases for a test: `few` in a normal run, and a multiple of it in a thorough run.
#[must_use]
pub fn cases(few: u32) -> u32 {
    if std::env::var_os(THOROUGH).is_some() { few * THOROUGH_FACTOR } else { few }
}

/// The configuration of a property test with [`cases`] cases. The cases are the same in every run, so that a change does not
/// fail because of an unrelated bug. Only a thorough run generates new ones.
#[must_use]
pub fn property_config(few: u32) -> Config {
    let rng_seed = if std::env::var_os(THOROUGH).is_some() { RngSeed::Random } else { RngSeed::Fixed(1) };
    Config { cases: cases(few), rng_seed, ..Config::default() }
}

/// Calls `target` with mutations of `seeds`. The inputs are the same in every run, and [`cases`] sets their number.
///
/// # Panics
///
/// Panics if the target panics, and reports the smallest failing input.
pub fn survives(inputs: u32, seeds: Vec<Vec<u8>>, target: impl Fn(&[u8])) {
    run_target(std::any::type_name_of_val(&target), inputs, seeds, target);
}

fn run_target(function: &str, inputs: u32, seeds: Vec<Vec<u8>>, target: impl Fn(&[u8])) {
    for seed in &seeds {
        save_seed(function, seed).expect("the corpus directory is writable");
        target(seed);
    }
    let config = Config { cases: cases(inputs), failure_persistence: None, ..Config::default() };
    let random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let outcome = TestRunner::new_with_rng(config, random).run(&input(seeds), |input| {
        target(&input);
        Ok(())
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
}

/// Like [`survives`], for targets that take text.
///
/// # Panics
///
/// See [`survives`].
pub fn survives_text(inputs: u32, seeds: &[&str], target: impl Fn(&str)) {
    let seeds = seeds.iter().map(|seed| seed.as_bytes().to_vec()).collect();
    run_target(std::any::type_name_of_val(&target), inputs, seeds, |input| {
        target(&String::from_utf8_lossy(input))
    });
}

fn save_seed(function: &str, seed: &[u8]) -> std::io::Result<()> {
    let Some(mut directory) = std::env::var_os(CORPUS).map(PathBuf::from) else { return Ok(()) };
    directory.extend(function.trim_end_matches("::{{closure}}").rsplit("::").next());
    std::fs::create_dir_all(&directory)?;
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(seed);
    std::fs::write(directory.join(format!("{hash:016x}")), seed)
}

fn input(seeds: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let others = seeds.clone();
    let mutated = (select(seeds), select(others), prop::collection::vec(mutation(), 0..MAX_MUTATIONS))
        .prop_map(|(mut input, other, mutations)| {
            for mutation in mutations {
                mutation.apply(&mut input, &other);
            }
            input
        });
    prop_oneof![9 => mutated, 1 => prop::collection::vec(any::<u8>(), 0..MAX_RANDOM_BYTES)]
}

/// One mutation of an input.
#[derive(Clone, Debug)]
enum Mutation {
    /// Flips one bit.
    Flip(Index, u8),
    /// Replaces one byte with a boundary value or a random one.
    Set(Index, u8),
    /// Inserts bytes.
    Insert(Index, Vec<u8>),
    /// Removes a range.
    Remove(Index, Index),
    /// Duplicates a range.
    Repeat(Index, Index),
    /// Replaces the tail with the tail of another input.
    Splice(Index, Index),
    /// Truncates the input.
    Truncate(Index),
}

fn mutation() -> impl Strategy<Value = Mutation> {
    let at = any::<Index>;
    let byte = prop_oneof![select(vec![0, 1, 0x7f, 0x80, 0xfe, 0xff]), any::<u8>()];
    prop_oneof![
        (at(), 0_u8..8).prop_map(|(at, bit)| Mutation::Flip(at, bit)),
        (at(), byte).prop_map(|(at, byte)| Mutation::Set(at, byte)),
        (at(), prop::collection::vec(any::<u8>(), 1..MAX_INSERTED_BYTES))
            .prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
        (at(), at()).prop_map(|(from, to)| Mutation::Remove(from, to)),
        (at(), at()).prop_map(|(from, to)| Mutation::Repeat(from, to)),
        (at(), at()).prop_map(|(here, there)| Mutation::Splice(here, there)),
        at().prop_map(Mutation::Truncate),
    ]
}

impl Mutation {
    fn apply(self, input: &mut Vec<u8>, other: &[u8]) {
        let length = input.len();
        // The end of the input is a valid position too.
        let position = |at: Index| at.index(length + 1);
        let range =
            |one: Index, two: Index| position(one).min(position(two))..position(one).max(position(two));
        match self {
            Self::Flip(..) | Self::Set(..) if length == 0 => {}
            Self::Flip(at, bit) => input[at.index(length)] ^= 1 << bit,
            Self::Set(at, byte) => input[at.index(length)] = byte,
            Self::Insert(at, bytes) => drop(input.splice(position(at)..position(at), bytes)),
            Self::Remove(from, to) => drop(input.drain(range(from, to))),
            Self::Repeat(from, to) => {
                let part = input[range(from, to)].to_vec();
                input.splice(position(to)..position(to), part);
            }
            Self::Splice(here, there) => {
                input.truncate(position(here));
                input.extend_from_slice(&other[there.index(other.len() + 1)..]);
            }
            Self::Truncate(at) => input.truncate(position(at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn inputs_are_near_the_seeds_and_differ() {
        let (seen, near) = (RefCell::new(BTreeSet::new()), Cell::new(0));
        survives_text(1_000, &["0 3 * * 1"], |input| {
            near.set(near.get() + u32::from(input.starts_with("0 3") || input.ends_with("* 1")));
            seen.borrow_mut().insert(input.to_owned());
        });
        assert!(seen.borrow().len() > 500 && near.get() > 300, "{} {}", seen.borrow().len(), near.get());
    }

    #[test]
    #[should_panic(expected = "minimal failing input")]
    fn a_panic_is_reported_with_the_failing_input() {
        survives_text(5_000, &["abc"], |input| assert!(!input.starts_with("b")));
    }
}
