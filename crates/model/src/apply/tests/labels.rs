//! Labels: on every kind, gone with what they stand on, and what consumers subscribe by.

use super::machine::{Machine, consumer, name};
use crate::{
    caps,
    command::{PutConsumer, RaiseLevel, ReleaseCredential, RemoveConsumer, SetLabels},
    level::Level,
    outcome::CommandEffect,
    refusal::Code,
    resource::{consumer::Subscription, labels::Labels},
};

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn set(resource: &str, pairs: &[(&str, &str)]) -> SetLabels {
    SetLabels { resource: resource.into(), labels: labels(pairs) }
}

fn machine() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

#[test]
fn what_is_declared_has_labels_until_it_is_removed() {
    let mut machine = machine();
    machine.ok(consumer("edge", true));
    for resource in
        ["identity/orders", "target/db", "credential/orders-db", "schedule/nightly", "consumer/edge"]
    {
        assert_eq!(machine.ok(set(resource, &[("team", "payments")])), CommandEffect::Changed);
        assert_eq!(machine.ok(set(resource, &[("team", "payments")])), CommandEffect::Unchanged);
        assert_eq!(*machine.state.labels_of(resource), labels(&[("team", "payments")]));
    }
    machine.ok(RemoveConsumer { name: name("edge") });
    machine.ok(consumer("edge", true));
    assert!(machine.state.labels_of("consumer/edge").is_empty());
    for nothing in ["credential/other", "token/t", "orders"] {
        machine.refused(Code::InvalidRequest, set(nothing, &[("team", "payments")]));
    }
    for (key, value) in [("", "x"), ("a=b", "x"), ("a", "x,y"), ("a", "x\ny"), ("a", &"x".repeat(200))] {
        machine.refused(Code::InvalidRequest, set("target/db", &[(key, value)]));
    }
    let many: Labels = (0..=caps::MAX_LABELS).map(|n| (n.to_string(), String::new())).collect();
    machine.refused(Code::TooLong, SetLabels { resource: "target/db".into(), labels: many });
}

#[test]
fn a_subscription_by_labels_follows_them() {
    let mut machine = machine();
    let by_label = PutConsumer {
        subscription: Subscription::default(),
        labels: labels(&[("team", "payments"), ("tier", "1")]),
        ..consumer("partner", true)
    };
    machine.ok(by_label.clone());
    let covers = |machine: &Machine| {
        let row = machine.consumer("partner");
        row.subscription.covers_credential(&name("orders-db"), &name("db"))
    };
    assert!(!covers(&machine));
    machine.ok(set("identity/orders", &[("team", "payments")]));
    assert!(!covers(&machine), "one of two");
    machine.ok(set("credential/orders-db", &[("tier", "1")]));
    assert!(covers(&machine), "its own and those of its identity count");
    assert_eq!(machine.ok(by_label), CommandEffect::Unchanged, "what was declared is the same");
    machine.ok(set("credential/orders-db", &[("tier", "1"), ("team", "orders")]));
    assert!(!covers(&machine), "its own come first");
    machine.ok(set("credential/orders-db", &[("tier", "1")]));
    machine.ok(ReleaseCredential { name: name("orders-db"), reason: "moved".into() });
    assert!(machine.consumer("partner").subscription.credentials.is_empty());
}
