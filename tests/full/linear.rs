//! The linearizability checker of the harness, compared with that of `stateright`.

use std::cell::Cell;

use fuzzing::property_config;
use harness::linear::{Effect, Operation, Value, Verdict, check};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use stateright::semantics::{ConsistencyTester as _, LinearizabilityTester, SequentialSpec};

const STEPS: usize = 100_000;

fn operation(client: usize, start: u64, end: u64, effect: Effect) -> Operation {
    Operation { client, node: 1, start, end, effect }
}

/// Checks a history of `(start, end, effect)` entries, each from a different client.
fn verdict(history: &[(u64, u64, Effect)]) -> Verdict {
    let each = history.iter().enumerate();
    let history: Vec<_> =
        each.map(|(client, (start, end, effect))| operation(client, *start, *end, *effect)).collect();
    check(&history, STEPS)
}

fn is_violation(verdict: Verdict) -> bool {
    matches!(verdict, Verdict::Violation { .. })
}

#[test]
fn empty_and_sequential_histories_are_linearizable() {
    assert_eq!(verdict(&[]), Verdict::Linearizable);
    let history = [
        (0, 1, Effect::Read(None)),
        (2, 3, Effect::FoundNothing),
        (4, 5, Effect::Wrote(7)),
        (6, 7, Effect::Read(Some(7))),
        (8, 9, Effect::Removed),
        (10, 11, Effect::Read(None)),
    ];
    assert_eq!(verdict(&history), Verdict::Linearizable);
}

#[test]
fn a_stale_read_is_detected_and_identified() {
    let history = [
        (0, 1, Effect::Wrote(1)),
        (2, 3, Effect::Wrote(2)),
        (4, 5, Effect::Read(Some(1))),
        (6, 7, Effect::Read(Some(2))),
    ];
    let Verdict::Violation { prefix_len, stuck } = verdict(&history) else {
        panic!("{:?}", verdict(&history))
    };
    assert_eq!((prefix_len, stuck.effect), (2, Effect::Read(Some(1))));
}

#[test]
fn a_lost_write_is_detected() {
    assert!(is_violation(verdict(&[(0, 1, Effect::Wrote(1)), (2, 3, Effect::Read(None))])));
    assert!(is_violation(verdict(&[(0, 1, Effect::Wrote(1)), (2, 3, Effect::FoundNothing)])));
}

#[test]
fn a_reverted_value_is_detected_during_a_concurrent_write() {
    let history = [
        (0, 1, Effect::Wrote(1)),
        (2, 20, Effect::Wrote(2)),
        (3, 4, Effect::Read(Some(2))),
        (5, 6, Effect::Read(Some(1))),
    ];
    assert!(is_violation(verdict(&history)));
}

#[test]
fn concurrent_operations_may_take_effect_in_any_order() {
    let history = [
        (0, 10, Effect::Wrote(1)),
        (0, 10, Effect::Wrote(2)),
        (11, 12, Effect::Read(Some(1))),
        (0, 10, Effect::Removed),
    ];
    assert_eq!(verdict(&history), Verdict::Linearizable);
    // Operations are concurrent if one ends at the instant at which the other starts.
    assert_eq!(verdict(&[(0, 5, Effect::Wrote(1)), (5, 9, Effect::Read(None))]), Verdict::Linearizable);
    assert!(is_violation(verdict(&[(0, 5, Effect::Wrote(1)), (6, 9, Effect::Read(None))])));
}

#[test]
fn an_uncertain_write_applies_at_most_once_and_never_early() {
    let unknown = (10, 20, Effect::MayHaveWritten(1));
    for valid in [
        vec![unknown, (30, 31, Effect::Read(None))],
        vec![unknown, (30, 31, Effect::Read(None)), (32, 33, Effect::Read(Some(1)))],
        vec![unknown, (30, 31, Effect::Wrote(2)), (32, 33, Effect::Read(Some(1)))],
        vec![unknown, (30, 31, Effect::Removed), (32, 33, Effect::FoundNothing)],
    ] {
        assert_eq!(verdict(&valid), Verdict::Linearizable, "{valid:?}");
    }
    for invalid in [
        vec![unknown, (0, 9, Effect::Read(Some(1)))],
        vec![
            unknown,
            (30, 31, Effect::Read(Some(1))),
            (32, 33, Effect::Wrote(2)),
            (34, 35, Effect::Read(Some(1))),
        ],
        vec![unknown, (30, 31, Effect::Removed), (32, 33, Effect::Read(Some(1)))],
    ] {
        assert!(is_violation(verdict(&invalid)), "{invalid:?}");
    }
}

#[test]
fn a_rejected_write_must_not_be_observed() {
    assert!(is_violation(verdict(&[(0, 1, Effect::NotWritten(1)), (2, 3, Effect::Read(Some(1)))])));
    let removed = [(0, 1, Effect::Wrote(1)), (2, 3, Effect::NotRemoved), (4, 5, Effect::Read(None))];
    assert!(is_violation(verdict(&removed)));
}

#[test]
fn the_search_stops_at_its_step_limit() {
    let mut history: Vec<_> = (0..12).map(|value| (0, 100, Effect::Wrote(value))).collect();
    history.push((101, 102, Effect::Read(None)));
    let operations: Vec<_> =
        history.iter().map(|(start, end, effect)| operation(0, *start, *end, *effect)).collect();
    assert_eq!(check(&operations, 1_000), Verdict::Unknown);
    assert!(is_violation(check(&operations, 1_000_000)));
}

#[test]
fn many_unknown_operations_do_not_make_the_search_explode() {
    let mut history: Vec<_> = (0..500).map(|value| (0, 1, Effect::MayHaveWritten(1_000 + value))).collect();
    history.extend((0..200).map(|_| (0, 1, Effect::MayHaveRemoved)));
    history.extend((0..200).flat_map(|round| {
        let at = 10 * round;
        [
            (at + 2, at + 4, Effect::Wrote(round)),
            (at + 5, at + 6, Effect::Read(None)),
            (at + 7, at + 8, Effect::Removed),
        ]
    }));
    assert_eq!(verdict(&history), Verdict::Linearizable);
}

/// The register as a sequential specification for stateright.
#[derive(Clone)]
struct Register(Option<Value>);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    Write(Value),
    Read,
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Response {
    Done,
    Found(Option<Value>),
    NotFound,
}

impl SequentialSpec for Register {
    type Op = Call;
    type Ret = Response;

    fn invoke(&mut self, call: &Call) -> Response {
        match call {
            Call::Write(value) => {
                self.0 = Some(*value);
                Response::Done
            }
            Call::Read => Response::Found(self.0),
            Call::Remove if self.0.take().is_some() => Response::Done,
            Call::Remove => Response::NotFound,
        }
    }
}

/// Whether stateright finds a linearization.
fn stateright_is_linearizable(history: &[Operation]) -> bool {
    // Order calls before responses at the same instant, so that they are concurrent, as they are in `check`.
    let mut steps = Vec::new();
    for (index, operation) in history.iter().enumerate() {
        let (call, response) = match operation.effect {
            Effect::Wrote(value) => (Call::Write(value), Some(Response::Done)),
            Effect::Read(value) => (Call::Read, Some(Response::Found(value))),
            Effect::Removed => (Call::Remove, Some(Response::Done)),
            Effect::FoundNothing => (Call::Remove, Some(Response::NotFound)),
            Effect::MayHaveWritten(value) => (Call::Write(value), None),
            Effect::MayHaveRemoved => (Call::Remove, None),
            Effect::NotWritten(_) | Effect::NotRemoved | Effect::NotRead => continue,
        };
        steps.push((operation.start, 0, index, Some(call), None));
        steps.extend(response.map(|response| (operation.end, 1, index, None, Some(response))));
    }
    steps.sort_by_key(|(at, order, ..)| (*at, *order));
    let mut tester = LinearizabilityTester::new(Register(None));
    // Each operation has its own thread, so only the timestamps impose an order.
    for (_, _, thread, call, response) in steps {
        if let Some(call) = call {
            tester.on_invoke(thread, call).unwrap();
        }
        if let Some(response) = response {
            tester.on_return(thread, response).unwrap();
        }
    }
    tester.is_consistent()
}

/// A planned operation: its client, its call, the delays before and during it, and the response that the client gets.
#[derive(Clone, Debug)]
struct PlannedOperation {
    client: usize,
    call: Call,
    pause: u64,
    until_effect: u64,
    until_response: u64,
    delivery: Delivery,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Delivery {
    Correct,
    WrongValue(Option<Value>),
    ResponseLost,
    /// No response is sent, and the operation has no effect.
    RequestLost,
}

fn planned_operation() -> impl Strategy<Value = PlannedOperation> {
    let call =
        prop_oneof![3 => (0..3_u64).prop_map(Call::Write), 3 => Just(Call::Read), 2 => Just(Call::Remove)];
    let delivery = prop_oneof![
        8 => Just(Delivery::Correct),
        1 => proptest::option::of(0..3_u64).prop_map(Delivery::WrongValue),
        1 => Just(Delivery::ResponseLost),
        1 => Just(Delivery::RequestLost),
    ];
    (0..3_usize, call, 0..4_u64, 0..6_u64, 0..6_u64, delivery).prop_map(
        |(client, call, pause, until_effect, until_response, delivery)| PlannedOperation {
            client,
            call,
            pause,
            until_effect,
            until_response,
            delivery,
        },
    )
}

/// Executes the planned operations on a correct register.
fn execute(plans: &[PlannedOperation]) -> Vec<Operation> {
    let mut free = [0_u64; 3];
    let mut planned: Vec<(u64, u64, u64, &PlannedOperation)> = Vec::new();
    for plan in plans {
        let start = free[plan.client] + plan.pause;
        let effect = start + plan.until_effect;
        let end = effect + plan.until_response;
        free[plan.client] = end + 1;
        planned.push((effect, start, end, plan));
    }
    planned.sort_by_key(|(effect, ..)| *effect);
    let mut register = Register(None);
    let each = planned.into_iter().map(|(_, start, end, plan)| {
        let response =
            if plan.delivery == Delivery::RequestLost { Response::Done } else { register.invoke(&plan.call) };
        operation(plan.client, start, end, observed_effect(plan, response))
    });
    each.collect()
}

fn observed_effect(plan: &PlannedOperation, actual: Response) -> Effect {
    let no_response = matches!(plan.delivery, Delivery::ResponseLost | Delivery::RequestLost);
    match (plan.call, actual) {
        (Call::Write(value), _) if no_response => Effect::MayHaveWritten(value),
        (Call::Remove, _) if no_response => Effect::MayHaveRemoved,
        (Call::Read, _) if no_response => Effect::NotRead,
        (Call::Write(value), _) => Effect::Wrote(value),
        (Call::Read, Response::Found(value)) => {
            Effect::Read(if let Delivery::WrongValue(wrong_value) = plan.delivery {
                wrong_value
            } else {
                value
            })
        }
        (Call::Remove, Response::NotFound) => Effect::FoundNothing,
        (Call::Read | Call::Remove, _) => Effect::Removed,
    }
}

#[test]
fn the_verdict_matches_stateright() {
    let (valid, invalid) = (Cell::new(0), Cell::new(0));
    let mut runner = TestRunner::new(Config { failure_persistence: None, ..property_config(2_000) });
    let agreed = runner.run(&proptest::collection::vec(planned_operation(), 1..10), |plans| {
        let history = execute(&plans);
        let expected = stateright_is_linearizable(&history);
        let verdict = check(&history, STEPS);
        prop_assert_eq!(verdict == Verdict::Linearizable, expected, "{:?}: {:?}", verdict, history);
        prop_assert_ne!(verdict, Verdict::Unknown);
        let count = if expected { &valid } else { &invalid };
        count.set(count.get() + 1);
        Ok(())
    });
    agreed.unwrap();
    assert!(valid.get() > 200 && invalid.get() > 100, "{} valid, {} invalid", valid.get(), invalid.get());
}
