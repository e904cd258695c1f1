//! Generations count the changes to each resource's declaration, for optimistic updates and watches. The same row records
//! the Git file from which the resource was last applied.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check},
    level::Level,
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    table::Row,
};

/// The key of the highest generation of any removed resource. New resources start above it, so that a resource that
/// is removed and created again never repeats a generation.
const REMOVED_KEY: &str = "";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    pub number: u64,
    /// The Git repository and file from which the resource was last applied. Empty if it came from elsewhere.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub source: String,
}

impl Row for Generation {
    /// The kind and name, such as `credential/orders-db`.
    type Key = SmolStr;
    const TAG: u8 = 182;
    const SINCE: Level = Level::FOURTH;
    const IN_LEDGER: bool = true;
}

/// Records where resources were applied from. This does not change their declarations or generations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSources {
    /// The source of each `kind/name`. An empty one removes the recorded source.
    pub sources: BTreeMap<String, String>,
}

impl Apply for RecordSources {
    const SINCE: Level = Level::FOURTH;

    fn object(&self) -> String {
        self.sources.keys().next().cloned().unwrap_or_default()
    }

    fn detail(&self) -> String {
        let first = self.sources.values().next().filter(|source| !source.is_empty());
        format!("{}; resources: {}", first.map_or("not from Git", String::as_str), self.sources.len())
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        self.sources.keys().flat_map(|resource| state.resource_scopes(resource).unwrap_or_default()).collect()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        self.sources.values().try_for_each(|source| check::optional_text("source", source))?;
        for (resource, source) in self.sources.iter().filter(|(resource, _)| *resource != REMOVED_KEY) {
            // The resource may have been removed since it was applied.
            if let Some(number) =
                state.generations().get_by_text(resource).map(|generation| generation.number)
            {
                state
                    .resource
                    .generations
                    .put(resource.into(), Generation { number, source: source.clone() });
            }
        }
        Ok(CommandEffect::Changed)
    }
}

impl State {
    /// The generation of `kind/name`. It is 0 if the resource does not exist, and below feature level 4.
    #[must_use]
    pub fn generation_of(&self, resource: &str) -> u64 {
        self.generations().get_by_text(resource).map_or(0, |generation| generation.number)
    }

    /// The Git repository and file from which `kind/name` was last applied, or an empty string.
    #[must_use]
    pub fn source_of(&self, resource: &str) -> &str {
        self.generations().get_by_text(resource).map_or("", |generation| &generation.source)
    }

    /// Refuses with [`Code::Conflict`] unless the resource has the `expected` generation.
    pub fn check_generation(&self, resource: &str, expected: u64) -> Result<(), Refusal> {
        if self.generation_of(resource) == expected {
            return Ok(());
        }
        Err(self.generation_conflict(resource, expected))
    }

    pub(crate) fn generation_conflict(&self, resource: &str, expected: u64) -> Refusal {
        let message = match (self.generation_of(resource), expected) {
            (0, _) => format!("`{resource}` does not exist, but generation {expected} was expected"),
            (actual, 0) => format!("`{resource}` already exists, at generation {actual}"),
            (actual, _) => format!("`{resource}` is at generation {actual}, but {expected} was expected"),
        };
        Refusal::new(Code::Conflict, message)
    }

    /// The resources, as `kind/name`, that were created, changed or removed since the `earlier` state.
    pub fn resources_changed_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = &'a str> {
        self.generations()
            .changed_keys(earlier.generations())
            .map(SmolStr::as_str)
            .filter(|key| *key != REMOVED_KEY)
    }

    /// Gives every existing resource its first generation when the cluster reaches feature level 4.
    pub(crate) fn start_generations(&mut self) {
        for resource in self.resource_ids() {
            self.resource.generations.put(resource.into(), Generation { number: 1, source: String::new() });
        }
    }

    pub(crate) fn advance_generation(&mut self, resource: String) {
        if self.level() >= Level::FOURTH {
            let previous = self.generations().get_by_text(&resource);
            let previous = previous.or_else(|| self.generations().get_by_text(REMOVED_KEY));
            let Generation { number, source } = previous.cloned().unwrap_or_default();
            self.resource.generations.put(resource.into(), Generation { number: number + 1, source });
        }
    }

    pub(crate) fn remove_generation(&mut self, resource: &str) {
        let removed = self.resource.generations.remove(&resource.into());
        if let Some(generation) =
            removed.filter(|generation| generation.number > self.generation_of(REMOVED_KEY))
        {
            self.resource
                .generations
                .put(REMOVED_KEY.into(), Generation { source: String::new(), ..generation });
        }
    }

    /// Changes whenever a resource is declared, changed or removed.
    #[must_use]
    pub fn declarations_digest(&self) -> [u8; 32] {
        self.generations().digest().to_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, IfGeneration, PutStore, RaiseLevel, RemoveStore, SetLabels, StampedCommand},
        outcome::CommandEffect,
        time::Time,
    };

    fn apply(state: &mut State, command: impl Into<Command>) -> CommandOutcome {
        let stamped = StampedCommand { at: Time(1), actor: "ann".into(), command: command.into() };
        state.apply(&StampedCommand::decode(&stamped.encode()).unwrap())
    }

    fn store(name: &str, path: &str) -> PutStore {
        let params = [("path".to_owned(), path.to_owned())].into();
        PutStore { name: name.parse().unwrap(), kind: "demo".into(), params, access: None }
    }

    fn if_generation(generation: u64, command: impl Into<Command>) -> IfGeneration {
        IfGeneration { resource: "store/a".into(), generation, command: Box::new(command.into()) }
    }

    fn upgraded_with_store() -> State {
        let mut state = State::default();
        apply(&mut state, store("a", "1")).unwrap();
        assert_eq!(state.generation_of("store/a"), 0, "below level 4");
        apply(&mut state, RaiseLevel { to: Level::FOURTH }).unwrap();
        state
    }

    #[test]
    fn only_changes_advance_the_generation_and_it_never_repeats() {
        let mut state = upgraded_with_store();
        let labels = SetLabels { resource: "store/a".into(), labels: [("k".into(), "v".into())].into() };
        let removal = RemoveStore { name: "a".parse().unwrap() };
        let steps: [(Command, u64); 5] = [
            (store("a", "1").into(), 1),
            (store("a", "2").into(), 2),
            (labels.into(), 3),
            (removal.into(), 0),
            (store("a", "1").into(), 4),
        ];
        for (command, generation) in steps {
            apply(&mut state, command).unwrap();
            assert_eq!(state.generation_of("store/a"), generation);
        }
    }

    #[test]
    fn a_source_outlives_edits_but_not_the_resource() {
        let mut state = upgraded_with_store();
        let sources =
            ["store/a", "store/missing"].map(|resource| (resource.to_owned(), "git:ops//a.yaml".to_owned()));
        apply(&mut state, RecordSources { sources: sources.into() }).unwrap();
        assert_eq!((state.generation_of("store/a"), state.source_of("store/missing")), (1, ""));
        apply(&mut state, store("a", "2")).unwrap();
        assert_eq!(state.source_of("store/a"), "git:ops//a.yaml");
        apply(&mut state, crate::command::RemoveStore { name: "a".parse().unwrap() }).unwrap();
        apply(&mut state, store("a", "3")).unwrap();
        assert_eq!(state.source_of("store/a"), "");
    }

    #[test]
    fn an_update_with_a_stale_generation_is_refused() {
        let mut state = upgraded_with_store();
        assert_eq!(apply(&mut state, if_generation(1, store("a", "2"))), Ok(CommandEffect::Changed));
        assert_eq!(state.audit().values().next_back().unwrap().action, "store.put");
        for stale in [0, 1] {
            assert_eq!(
                apply(&mut state, if_generation(stale, store("a", "3"))).unwrap_err().code,
                Code::Conflict
            );
        }
        assert_eq!(state.stores().get(&"a".parse().unwrap()), Some(&store("a", "2")));
    }

    #[test]
    fn nested_conditions_do_not_decode() {
        let command = if_generation(1, if_generation(1, store("a", "2"))).into();
        assert!(
            StampedCommand::decode(&StampedCommand { at: Time(1), actor: "ann".into(), command }.encode())
                .is_err()
        );
    }

    #[test]
    fn resources_changed_since_lists_only_changed_resources() {
        let mut state = upgraded_with_store();
        for number in 0..300 {
            apply(&mut state, store(&format!("s-{number}"), "1")).unwrap();
        }
        let earlier = state.clone();
        apply(&mut state, store("s-150", "2")).unwrap();
        apply(&mut state, store("z", "1")).unwrap();
        apply(&mut state, RemoveStore { name: "a".parse().unwrap() }).unwrap();
        let changed: Vec<_> = state.resources_changed_since(&earlier).collect();
        assert_eq!(changed, ["store/a", "store/s-150", "store/z"]);
    }
}
