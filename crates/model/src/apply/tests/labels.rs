//! Labels: allowed on every kind, removed with their resource, and usable in subscriptions.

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
fn removing_a_resource_clears_its_labels() {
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
    for unknown in ["credential/other", "token/t", "orders"] {
        machine.refused(Code::InvalidRequest, set(unknown, &[("team", "payments")]));
    }
    for (key, value) in [("", "x"), ("a=b", "x"), ("a", "x,y"), ("a", "x\ny"), ("a", &"x".repeat(200))] {
        machine.refused(Code::InvalidRequest, set("target/db", &[(key, value)]));
    }
    let many: Labels = (0..=caps::MAX_LABELS).map(|n| (n.to_string(), String::new())).collect();
    machine.refused(Code::TooLong, SetLabels { resource: "target/db".into(), labels: many });
}

#[test]
fn a_label_subscription_tracks_label_changes() {
    let mut machine = machine();
    let by_label = PutConsumer {
        owner: "payments".into(),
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
    assert!(!covers(&machine), "only one of the two labels matches");
    machine.ok(set("credential/orders-db", &[("tier", "1")]));
    assert!(covers(&machine), "labels of the credential and its identity are combined");
    assert_eq!(machine.ok(by_label), CommandEffect::Unchanged, "the declaration is unchanged");
    machine.ok(set("credential/orders-db", &[("tier", "1"), ("team", "orders")]));
    assert!(!covers(&machine), "the credential's labels take precedence");
    machine.ok(set("credential/orders-db", &[("tier", "1")]));
    machine.ok(ReleaseCredential { name: name("orders-db"), reason: "moved".into() });
    assert!(machine.consumer("partner").subscription.credentials.is_empty());
}
