//! Checks whether the history of one register is linearizable, that is, whether every operation can be assigned an instant
//! between its request and its response at which it took effect. This uses the search of Wing and Gong with Lowe's memoization
//! of visited states.
//!
//! A register holds a value or is empty. An operation with an unknown outcome may take effect at any time after its request, or
//! never. To keep the search space small, such an operation is applied lazily: it is only needed directly before an operation
//! that observed its effect, because the next write overwrites that effect.
//!
//! See J. Wing and C. Gong, "Testing and verifying concurrent objects" (1993), and G. Lowe, "Testing for
//! linearizability" (2017).

use std::collections::HashSet;

/// The value of a register.
pub type Value = u64;

/// One request by one client, from just before it was sent until its response arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client, which has at most one request in flight.
    pub client: usize,
    /// The node to which the request was sent.
    pub node: u64,
    /// When the request was sent, in nanoseconds on a shared monotonic clock.
    pub start: u64,
    /// When the client learned the outcome, or that it would remain unknown.
    pub end: u64,
    /// The kind of operation and its outcome.
    pub effect: Effect,
}

/// The kind of an operation and what is known about its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// An acknowledged write.
    Wrote(Value),
    /// A read and the value that it returned.
    Read(Option<Value>),
    /// An acknowledged removal of an existing value.
    Removed,
    /// A removal that found nothing to remove.
    FoundNothing,
    /// A write that may take effect at any time after its request, or never.
    MayHaveWritten(Value),
    /// A removal that may take effect at any time after its request, or never.
    MayHaveRemoved,
    /// A write whose response guaranteed that it had no effect.
    NotWritten(Value),
    /// A removal whose response guaranteed that it had no effect.
    NotRemoved,
    /// A read that received no response.
    NotRead,
}

/// The result of the search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A linearization exists.
    Linearizable,
    /// No linearization exists.
    Violation {
        /// The number of operations in the longest valid prefix.
        prefix_len: usize,
        /// The earliest-ending operation that could not be appended to that prefix.
        stuck: Operation,
    },
    /// The search reached its step limit without a result.
    Unknown,
}

/// Searches for a linearization of an initially empty register. Gives up after `steps` distinct prefixes.
#[must_use]
pub fn check(history: &[Operation], steps: usize) -> Verdict {
    Search::new(history).run(steps)
}

/// The operations of a history, grouped by how the search treats them. Each list is sorted by start time.
#[derive(Debug, Default)]
struct Search {
    /// Operations that are known to have taken effect.
    certain: Vec<Operation>,
    writes: Vec<UncertainWrite>,
    /// The start times of removals with an unknown outcome. Once started, they are interchangeable.
    removals: Vec<u64>,
}

/// A write with an unknown outcome.
#[derive(Debug)]
struct UncertainWrite {
    start: u64,
    value: Value,
    /// Whether any read returned its value. Writes that were never observed are interchangeable.
    seen: bool,
}

/// A prefix of a linearization: the operations ordered so far, and the resulting value of the register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Prefix {
    /// Every certain operation below this index is in the prefix.
    low: usize,
    /// The higher indices that are in the prefix, sorted.
    beyond: Vec<usize>,
    /// The indices of the uncertain writes that have been applied, sorted.
    writes: Vec<usize>,
    /// The number of uncertain removals that have been applied.
    removals: usize,
    value: Option<Value>,
}

impl Search {
    fn new(history: &[Operation]) -> Self {
        let mut search = Self::default();
        let seen: HashSet<Value> = history
            .iter()
            .filter_map(|operation| match operation.effect {
                Effect::Read(value) => value,
                Effect::Wrote(_)
                | Effect::Removed
                | Effect::FoundNothing
                | Effect::MayHaveWritten(_)
                | Effect::MayHaveRemoved
                | Effect::NotWritten(_)
                | Effect::NotRemoved
                | Effect::NotRead => None,
            })
            .collect();
        for operation in history {
            let start = operation.start;
            match operation.effect {
                Effect::Wrote(_) | Effect::Read(_) | Effect::Removed | Effect::FoundNothing => {
                    search.certain.push(*operation);
                }
                Effect::MayHaveWritten(value) => {
                    search.writes.push(UncertainWrite { start, value, seen: seen.contains(&value) });
                }
                Effect::MayHaveRemoved => search.removals.push(start),
                Effect::NotWritten(_) | Effect::NotRemoved | Effect::NotRead => {}
            }
        }
        search.certain.sort_by_key(|operation| operation.start);
        search.writes.sort_by_key(|write| write.start);
        search.removals.sort_unstable();
        search
    }

    fn run(&self, steps: usize) -> Verdict {
        let mut visited = HashSet::new();
        let mut pending = vec![Prefix::default()];
        let mut best = Prefix::default();
        while let Some(mut prefix) = pending.pop() {
            self.append_matching_reads(&mut prefix);
            if prefix.low == self.certain.len() {
                return Verdict::Linearizable;
            }
            if !visited.insert(prefix.clone()) {
                continue;
            }
            if visited.len() > steps {
                return Verdict::Unknown;
            }
            if prefix.operation_count() > best.operation_count() {
                best.clone_from(&prefix);
            }
            self.push_extensions(&prefix, &mut pending);
        }
        let (_, next) = self.next_candidates(&best);
        let stuck = next.into_iter().map(|index| self.certain[index]).min_by_key(|operation| operation.end);
        let stuck = stuck.expect("an incomplete prefix should have a next operation");
        Verdict::Violation { prefix_len: best.operation_count(), stuck }
    }

    /// Appends the operations that observed the current value without changing it. No later position is better for them.
    fn append_matching_reads(&self, prefix: &mut Prefix) {
        loop {
            let (_, next) = self.next_candidates(prefix);
            let before = prefix.operation_count();
            for index in next {
                let fits = match self.certain[index].effect {
                    Effect::Read(value) => value == prefix.value,
                    Effect::FoundNothing => prefix.value.is_none(),
                    Effect::Wrote(_)
                    | Effect::Removed
                    | Effect::MayHaveWritten(_)
                    | Effect::MayHaveRemoved
                    | Effect::NotWritten(_)
                    | Effect::NotRemoved
                    | Effect::NotRead => false,
                };
                if fits {
                    prefix.append(index);
                }
            }
            if prefix.operation_count() == before {
                return;
            }
        }
    }

    /// Returns the earliest end time among the remaining operations, and the candidates for the next position, which are the
    /// operations that started by that time.
    fn next_candidates(&self, prefix: &Prefix) -> (u64, Vec<usize>) {
        let (mut deadline, mut next) = (u64::MAX, Vec::new());
        let mut beyond = prefix.beyond.iter().peekable();
        for (index, operation) in self.certain.iter().enumerate().skip(prefix.low) {
            if operation.start > deadline {
                break;
            }
            if beyond.next_if(|placed| **placed == index).is_none() {
                deadline = deadline.min(operation.end);
                next.push(index);
            }
        }
        next.retain(|index| self.certain[*index].start <= deadline);
        (deadline, next)
    }

    /// Pushes every prefix that extends this one by an operation that changes the register, preceded by an uncertain operation
    /// where necessary. The operation that ended first is tried first.
    fn push_extensions(&self, prefix: &Prefix, pending: &mut Vec<Prefix>) {
        let (deadline, mut next) = self.next_candidates(prefix);
        next.sort_by_key(|index| std::cmp::Reverse(self.certain[*index].end));
        for index in next {
            let mut extended = prefix.clone();
            extended.append(index);
            match (self.certain[index].effect, prefix.value) {
                (Effect::Wrote(value), _) => pending.push(Prefix { value: Some(value), ..extended }),
                (Effect::Removed, Some(_)) => pending.push(Prefix { value: None, ..extended }),
                (Effect::Removed, None) => {
                    for write in self.writes_for_removal(prefix, deadline) {
                        pending.push(extended.clone().with_write(write, None));
                    }
                }
                (Effect::Read(Some(value)), _) => {
                    let write = self
                        .unapplied_writes(prefix, deadline)
                        .find(|write| self.writes[*write].value == value);
                    pending.extend(write.map(|write| extended.with_write(write, Some(value))));
                }
                (Effect::Read(None) | Effect::FoundNothing, _) => {
                    if self.removals.get(prefix.removals).is_some_and(|start| *start <= deadline) {
                        pending.push(Prefix { value: None, removals: prefix.removals + 1, ..extended });
                    }
                }
                (
                    Effect::MayHaveWritten(_)
                    | Effect::MayHaveRemoved
                    | Effect::NotWritten(_)
                    | Effect::NotRemoved
                    | Effect::NotRead,
                    _,
                ) => {}
            }
        }
    }

    /// The uncertain writes that have started by `deadline` and have not been applied yet.
    fn unapplied_writes<'a>(&'a self, prefix: &'a Prefix, deadline: u64) -> impl Iterator<Item = usize> + 'a {
        let started = self.writes.iter().take_while(move |write| write.start <= deadline).count();
        (0..started).filter(|write| prefix.writes.binary_search(write).is_err())
    }

    /// Each observed write is a separate candidate because a later read may need it. One unobserved write represents the rest.
    fn writes_for_removal(&self, prefix: &Prefix, deadline: u64) -> Vec<usize> {
        let (seen, unseen): (Vec<_>, Vec<_>) =
            self.unapplied_writes(prefix, deadline).partition(|write| self.writes[*write].seen);
        // The last candidate is tried first.
        seen.into_iter().chain(unseen.first().copied()).collect()
    }
}

impl Prefix {
    fn operation_count(&self) -> usize {
        self.low + self.beyond.len()
    }

    fn append(&mut self, index: usize) {
        let position = self.beyond.partition_point(|placed| *placed < index);
        self.beyond.insert(position, index);
        let run = self.beyond.iter().zip(self.low..).take_while(|(placed, low)| *placed == low).count();
        self.beyond.drain(..run);
        self.low += run;
    }

    fn with_write(mut self, write: usize, value: Option<Value>) -> Self {
        let position = self.writes.partition_point(|used| *used < write);
        self.writes.insert(position, write);
        Self { value, ..self }
    }
}
