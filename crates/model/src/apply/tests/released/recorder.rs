//! Not a module of this crate: `record.sh` adds it to the sources of a release. It collects the commands that the
//! release's tests apply, and writes them as histories in the format that `../released.rs` reads.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    io::Write as _,
};

use crate::{
    State,
    command::{RaiseLevel, StampedCommand},
    level::Level,
    outcome::CommandOutcome,
};

/// Tests of limits repeat one command thousands of times, which adds nothing to a history.
const MAX_COMMANDS_PER_HISTORY: usize = 150;
const MAX_COMMAND_BYTES: usize = 4096;
const MAX_HISTORIES_PER_TEST: usize = 20;
/// How many recorded commands of one type are varied in the search for an outcome that no test had.
const SAMPLES_PER_TYPE: usize = 6;

type History = Vec<StampedCommand>;
type Digest = [u8; 32];

impl State {
    pub fn apply(&mut self, stamped: &StampedCommand) -> CommandOutcome {
        let before = self.digest().to_bytes();
        let outcome = self.apply_unrecorded(stamped);
        let test = std::thread::current().name().unwrap_or_default().to_owned();
        let entry = (test, before, self.digest().to_bytes(), stamped.encode());
        let file = fs::File::options().create(true).append(true).open(env::var("APPLIED_COMMANDS").unwrap());
        file.unwrap().write_all(&postcard::to_vec(&entry).unwrap()).unwrap();
        outcome
    }
}

#[test]
fn write_histories() {
    let mut histories = read_applied_commands();
    histories.push(golden_commands());
    // A cluster that runs this release is at its level, which most tests do not need.
    for history in &mut histories {
        let command = RaiseLevel { to: Level::NEWEST }.into();
        history.insert(0, StampedCommand { at: history[0].at, actor: "system".into(), command });
    }
    add_missing_outcomes(&mut histories);
    save(&histories, "HISTORIES");
}

/// Writes the histories to the file that the environment variable names.
pub(crate) fn save(histories: &[History], variable: &str) {
    let mut bytes = Vec::new();
    for history in histories {
        let mut state = State::default();
        bytes.extend((history.len() as u32).to_le_bytes());
        for command in history {
            drop(state.apply_unrecorded(command));
            bytes.extend((command.encode().len() as u32).to_le_bytes());
            bytes.extend(command.encode());
            bytes.extend(&state.digest().to_bytes()[..8]);
        }
    }
    fs::write(env::var(variable).unwrap(), bytes).unwrap();
    println!("{} histories with {} commands", histories.len(), histories.iter().map(Vec::len).sum::<usize>());
}

/// Joins the commands of each test into histories, by the digests before and after them.
fn read_applied_commands() -> Vec<History> {
    let bytes = fs::read(env::var("APPLIED_COMMANDS").unwrap()).unwrap();
    let mut rest = bytes.as_slice();
    let mut tests = BTreeMap::<String, Vec<(Digest, Digest, StampedCommand)>>::new();
    while !rest.is_empty() {
        let ((test, before, after, command), next) =
            postcard::take_from_bytes::<(String, Digest, Digest, Vec<u8>)>(rest).unwrap();
        rest = next;
        // Some tests apply commands that no log can hold.
        if let (..=MAX_COMMAND_BYTES, Ok(command)) = (command.len(), StampedCommand::decode(&command)) {
            tests.entry(test).or_default().push((before, after, command));
        }
    }

    let mut all = BTreeMap::new();
    for applied in tests.into_values() {
        let mut reached = BTreeMap::from([(State::default().digest().to_bytes(), Vec::new())]);
        let mut histories = Vec::<Vec<usize>>::new();
        let mut last = None;
        for (index, (before, after, _)) in applied.iter().enumerate() {
            // If the test has changed the state directly, its history continues without that change.
            let path = match (last == Some(before), reached.get(before)) {
                (false, Some(path)) => path.clone(),
                _ => histories.pop().unwrap_or_default(),
            };
            let path = [path, vec![index]].concat();
            if path.len() <= MAX_COMMANDS_PER_HISTORY {
                reached.entry(*after).or_insert_with(|| path.clone());
            }
            histories.push(path.into_iter().take(MAX_COMMANDS_PER_HISTORY).collect());
            last = Some(after);
        }
        for path in histories.into_iter().take(MAX_HISTORIES_PER_TEST) {
            let history: History = path.into_iter().map(|index| applied[index].2.clone()).collect();
            all.insert(history.iter().map(StampedCommand::encode).collect::<Vec<_>>(), history);
        }
    }
    // In this order, a history that another one continues stands right before it.
    let is_continued =
        |key: &Vec<Vec<u8>>| all.range(key.clone()..).nth(1).is_some_and(|(next, _)| next.starts_with(key));
    all.iter().filter(|(key, _)| !is_continued(key)).map(|(_, history)| history.clone()).collect()
}

/// One command of every type, from the golden file of the encodings.
fn golden_commands() -> History {
    let lines = include_str!("apply/tests/snapshots/model__apply__tests__golden__commands.snap").lines();
    let decode = |hex: &str| {
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        StampedCommand::decode(&bytes.collect::<Vec<_>>()).unwrap()
    };
    lines.filter_map(|line| line.strip_prefix("  ")).map(decode).collect()
}

/// Adds a history for each type of command that was never accepted or never refused, if it finds one.
fn add_missing_outcomes(histories: &mut Vec<History>) {
    let mut outcomes = BTreeSet::new();
    let mut samples = BTreeMap::<u16, Vec<(History, StampedCommand)>>::new();
    let mut ends = Vec::new();
    // An actor that carries a decision of policies which the cluster does not have.
    let mut outdated_actor = None;
    for history in histories.iter().rev() {
        let mut state = State::default();
        for (index, command) in history.iter().enumerate() {
            let outcome = state.apply_unrecorded(command);
            outcomes.insert((command.command.tag(), outcome.is_ok()));
            if outcome.is_err_and(|refusal| refusal.code.as_str() == "policies_changed") {
                outdated_actor = Some(command.actor.clone());
            }
            let known = samples.entry(command.command.tag()).or_default();
            if known.len() < SAMPLES_PER_TYPE {
                known.push((history[..index].to_vec(), command.clone()));
            }
        }
        ends.push((history.clone(), state));
    }
    for (tag, samples) in &samples {
        for is_accepted in [true, false].into_iter().filter(|it| !outcomes.contains(&(*tag, *it))) {
            let has_outcome = |state: &State, command: &StampedCommand| {
                state.clone().apply_unrecorded(command).is_ok() == is_accepted
            };
            let in_any_state = |command: &StampedCommand| {
                let (history, _) = ends.iter().find(|(_, state)| has_outcome(state, command))?;
                Some([history.clone(), vec![command.clone()]].concat())
            };
            let varied = |(start, command): &(History, StampedCommand)| {
                let mut state = State::default();
                start.iter().for_each(|earlier| drop(state.apply_unrecorded(earlier)));
                let variant = variants(command).find(|variant| has_outcome(&state, variant))?;
                Some([start.clone(), vec![variant]].concat())
            };
            let found = samples.iter().find_map(|sample| in_any_state(&sample.1).or_else(|| varied(sample)));
            let outdated =
                || in_any_state(&StampedCommand { actor: outdated_actor.clone()?, ..samples[0].1.clone() });
            match found.or_else(outdated) {
                Some(history) => histories.push(history),
                None => {
                    println!("command {tag} is never {}", if is_accepted { "accepted" } else { "refused" })
                }
            }
        }
    }
}

/// The commands of the same type whose encoding differs in one byte.
fn variants(command: &StampedCommand) -> impl Iterator<Item = StampedCommand> {
    let (bytes, actor) = (command.encode(), command.actor.clone());
    let changes = (3..bytes.len()).flat_map(|index| [0, 1, 2, b'\n', 0x7f].map(|byte| (index, byte)));
    let decoded = changes.filter_map(move |(index, byte)| {
        let mut changed = bytes.clone();
        changed[index] = byte;
        StampedCommand::decode(&changed).ok()
    });
    decoded.filter(move |variant| variant.actor == actor)
}
