//! Streams that receivers create themselves: changes, snapshots and the resealing of their secrets.

use super::{
    keys::{add_data_key, reseal_values, sealed_under},
    machine::{Machine, consumer, name},
};
use crate::{
    caps,
    command::{
        AddSigningKey, ChangeStream, PutConsumer, RaiseLevel, Receipt, ReplayConsumer, RotateSigningKey, Tick,
    },
    level::Level,
    outcome::CommandEffect,
    refusal::Code,
    resource::{
        consumer::{Channel, Subscription, Webhook},
        signals::{SignalsStream, StreamChange, StreamDelivery, StreamSettings, StreamStatus},
    },
    sealed::SecretLocation,
    time::Span,
};

fn change(change: StreamChange) -> ChangeStream {
    ChangeStream { consumer: name("partner"), stream: "one".into(), change }
}

fn polled() -> StreamSettings {
    StreamSettings {
        issuer: "https://revolve.example".into(),
        events: Vec::new(),
        description: String::new(),
        delivery: StreamDelivery::Poll,
    }
}

fn status(status: StreamStatus) -> ChangeStream {
    change(StreamChange::Status { status, reason: "drill".into() })
}

fn with_stream() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(consumer("partner", true));
    machine.ok(change(StreamChange::Put(polled())));
    machine
}

fn stream(machine: &Machine) -> SignalsStream {
    machine.consumer("partner").channel.stream().unwrap().clone()
}

#[test]
fn a_stream_outlives_a_declaration_and_gives_way_to_a_webhook() {
    let mut machine = with_stream();
    assert_eq!(machine.ok(consumer("partner", true)), CommandEffect::Unchanged);
    assert_eq!(machine.ok(consumer("partner", false)), CommandEffect::Changed);
    assert_eq!(stream(&machine).settings, polled());
    let second = ChangeStream { stream: "two".into(), ..change(StreamChange::Put(polled())) };
    machine.refused(Code::AlreadyExists, second.clone());
    machine.refused(Code::UnknownStream, ChangeStream { change: StreamChange::Remove, ..second });

    let webhook = Webhook { url: "https://partner.example/".into(), sign_with: Some(name("orders-db")) };
    machine.ok(PutConsumer { channel: Channel::Webhook(webhook), ..consumer("partner", true) });
    machine.refused(Code::UnknownStream, change(StreamChange::Remove));
    machine.refused(Code::InUse, change(StreamChange::Put(polled())));
}

#[test]
fn a_paused_stream_resumes_and_a_disabled_one_needs_a_snapshot() {
    let mut machine = with_stream();
    machine.ok(status(StreamStatus::Paused));
    assert_eq!(machine.consumer("partner").delivery_problem(), "its stream is paused: drill");
    machine.ok(status(StreamStatus::Enabled));
    assert_eq!(machine.consumer("partner").delivery_problem(), "");
    assert!(!machine.consumer("partner").needs_snapshot);
    machine.ok(status(StreamStatus::Disabled));
    machine.refused(Code::InvalidRequest, change(StreamChange::Verify { state: None }));
    machine.ok(status(StreamStatus::Paused));
    assert!(machine.consumer("partner").needs_snapshot);
    machine.append_events(3);
    machine.deliver("partner");
    machine.send_receipt("partner", Receipt::Received, &[(0, 3)]);
    let row = machine.consumer("partner");
    assert_eq!((row.needs_snapshot, row.received.cursor()), (false, 3));
    machine.ok(ReplayConsumer { name: name("partner"), after: 1 });
    assert_eq!(machine.consumer("partner").received.cursor(), 1);
    let credentials = [name("orders-db")].into();
    let subscription = Subscription { credentials, ..Subscription::default() };
    machine.ok(PutConsumer { subscription, ..consumer("partner", true) });
    assert!(machine.consumer("partner").needs_snapshot);
}

#[test]
fn a_stream_whose_receiver_is_gone_stops_until_either_side_resumes_it() {
    let mut machine = with_stream();
    machine.ok(RaiseLevel { to: Level::THIRD });
    let gone = |reported_by_receiver| Receipt::Gone { detail: "away".into(), reported_by_receiver };
    let stream_state = |machine: &Machine| {
        let row = machine.consumer("partner");
        (stream(machine).status, row.is_gone, row.needs_snapshot)
    };
    machine.send_receipt("partner", gone(false), &[]);
    assert_eq!(stream_state(&machine), (StreamStatus::Paused, true, false));
    machine.ok(status(StreamStatus::Enabled));
    assert_eq!(stream_state(&machine), (StreamStatus::Enabled, false, false));
    machine.send_receipt("partner", gone(true), &[]);
    assert_eq!(stream_state(&machine), (StreamStatus::Disabled, true, false));
    machine.ok(ReplayConsumer { name: name("partner"), after: 0 });
    assert_eq!(stream_state(&machine), (StreamStatus::Enabled, false, false));

    machine.ok(status(StreamStatus::Paused));
    machine.send_receipt("partner", gone(true), &[]);
    machine.ok(ReplayConsumer { name: name("partner"), after: 0 });
    assert_eq!(stream_state(&machine), (StreamStatus::Paused, false, false), "the receiver has paused it");
}

#[test]
fn pending_verifications_are_capped_and_their_numbers_are_not_reused() {
    let mut machine = with_stream();
    for number in 0..caps::MAX_PENDING_VERIFICATIONS {
        machine.ok(change(StreamChange::Verify { state: Some(number.to_string()) }));
    }
    machine.refused(Code::TooLong, change(StreamChange::Verify { state: None }));
    machine.ok(change(StreamChange::Verified { numbers: vec![1, 2, 99] }));
    machine.ok(change(StreamChange::Verify { state: None }));
    let numbers: Vec<u64> = stream(&machine).verifications.into_keys().collect();
    assert_eq!((numbers[0], numbers.last()), (3, Some(&17)));
}

#[test]
fn a_signing_key_is_published_before_and_after_it_signs() {
    let mut machine = with_stream();
    machine.ok(RaiseLevel { to: Level::THIRD });
    machine.ok(add_data_key(1));
    let rotate = |id, immediately| RotateSigningKey {
        id,
        sealed: sealed_under(1, 6),
        immediately,
        reason: "r".into(),
    };
    let keys = |machine: &Machine| {
        (
            machine.state.active_signing_key().unwrap(),
            machine.state.published_signing_keys().collect::<Vec<_>>(),
        )
    };
    machine.ok(AddSigningKey { sealed: sealed_under(1, 6) });
    machine.ok(rotate(2, false));
    assert_eq!(keys(&machine), (1, vec![1, 2]));
    for (days, expected) in [(1, (2, vec![1, 2])), (7, (2, vec![2]))] {
        machine.now = machine.now.plus(Span::days(days));
        machine.ok(Tick {});
        assert_eq!(keys(&machine), expected);
    }
    machine.ok(rotate(3, true));
    assert_eq!(keys(&machine), (3, vec![3]));
}

#[test]
fn secrets_of_streams_and_signing_keys_move_to_a_new_data_key() {
    let mut machine = with_stream();
    machine.ok(add_data_key(1));
    let delivery = StreamDelivery::Push {
        url: "https://partner.example/".into(),
        authorization: Some(sealed_under(1, 5)),
    };
    machine.ok(change(StreamChange::Put(StreamSettings { delivery, ..polled() })));
    machine.ok(AddSigningKey { sealed: sealed_under(1, 6) });
    assert_eq!(machine.ok(AddSigningKey { sealed: sealed_under(1, 7) }), CommandEffect::Unchanged);
    machine.ok(add_data_key(2));
    let reseal = reseal_values(&machine.state, 1, 2);
    machine.ok(reseal);
    for location in [SecretLocation::Stream(name("partner")), SecretLocation::SigningKey(1)] {
        assert_eq!(machine.state.sealed_value_at(&location).unwrap().data_key_id(), Some(2), "{location}");
    }
    assert_eq!(machine.state.count_sealed_under(1), 0);
}
