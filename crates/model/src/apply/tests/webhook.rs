//! Webhook consumers: their cursor, snapshots and signing credential.

use super::machine::{Machine, alternating, consumer, credential, identity, name};
use crate::{
    access::token::Role,
    caps,
    command::{
        AcknowledgeEvents, Command, ConsumerAck, IssueToken, PutConsumer, PutIdentity, RaiseLevel, Receipt,
        ReleaseCredential, RemoveCredential, ReplayConsumer,
    },
    finding::Kind,
    level::Level,
    outcome::CommandEffect,
    refusal::Code,
    resource::consumer::{Channel, Subscription, Webhook},
    restore::{ConfirmRestore, RecordRestore},
    time::Span,
};

fn signed_with(credential: &str) -> PutConsumer {
    let webhook =
        Webhook { url: "https://partner.example/revolve".into(), sign_with: Some(name(credential)) };
    PutConsumer { channel: Channel::Webhook(webhook), ..consumer("partner", true) }
}

/// With a webhook that was handed all of five events.
fn five_events() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(signed_with("orders-db"));
    machine.append_events(5);
    machine.deliver("partner");
    machine
}

fn replay(after: u64) -> ReplayConsumer {
    ReplayConsumer { name: name("partner"), after }
}

#[test]
fn a_webhook_gets_a_snapshot_once_a_restore_that_may_have_lost_events_is_confirmed() {
    for (is_from_archive, has_loss) in [(false, false), (true, false), (false, true)] {
        let mut machine = five_events();
        machine.ok(RaiseLevel { to: Level::SIXTH });
        let (head, backup_at) = (machine.state.ledger_head(), machine.now);
        machine.ok(RecordRestore {
            backup_at,
            backup: head,
            ledger: head,
            accepted_loss: has_loss.then(|| "no ledger".into()),
            is_from_archive,
            is_rehearsal: false,
        });
        assert!(!machine.consumer("partner").needs_snapshot);
        machine.ok(ConfirmRestore { reason: "checked".into() });
        assert_eq!(machine.consumer("partner").needs_snapshot, is_from_archive || has_loss);
    }
}

#[test]
fn a_consumer_keeps_its_cursor_when_its_channel_changes() {
    let mut machine = Machine::alternating();
    machine.ok(consumer("partner", true));
    machine.append_events(3);
    machine.deliver("partner");
    machine.enforce("partner", 1);
    for channel in [signed_with("orders-db"), consumer("partner", true)] {
        assert_eq!(machine.ok(channel.clone()), CommandEffect::Changed);
        assert_eq!(machine.ok(channel), CommandEffect::Unchanged);
        let row = machine.consumer("partner");
        assert_eq!((row.received.cursor(), row.delivered, row.needs_snapshot), (1, 3, false));
    }
}

#[test]
fn a_delivery_error_is_kept_until_the_next_receipt_and_moves_no_cursor() {
    let mut machine = five_events();
    let undelivered = Receipt::Undelivered { detail: "HTTP 503".into() };
    assert_eq!(machine.send_receipt("partner", undelivered.clone(), &[]), []);
    let row = machine.consumer("partner");
    assert_eq!((row.undelivered.as_str(), row.received.cursor(), row.last_answer), ("HTTP 503", 0, None));
    machine.send_receipt("partner", Receipt::Received, &[(1, 1)]);
    assert_eq!(machine.consumer("partner").undelivered, "");
    machine.ok(consumer("core", true));
    machine.send_receipt("core", undelivered.clone(), &[]);
    assert_eq!(machine.consumer("core").undelivered, "", "a feed consumer has no delivery errors");
    let ack = ConsumerAck {
        basis: Default::default(),
        consumer: name("partner"),
        receipt: undelivered,
        ranges: Vec::new(),
    };
    let command = Command::from(AcknowledgeEvents { acks: vec![ack], instances: Vec::new() });
    assert_eq!(command.level().0, 2);
}

#[test]
fn a_webhook_that_is_gone_is_a_finding_until_somebody_resumes_it() {
    let mut machine = five_events();
    machine.ok(RaiseLevel { to: Level::THIRD });
    let findings = |machine: &Machine| {
        machine.state.findings_of_kinds([Kind::ConsumerGone], &Default::default(), machine.now, &[].into())
    };
    let undelivered = |detail: &str| Receipt::Undelivered { detail: detail.into() };
    machine.send_receipt("partner", undelivered("HTTP 503"), &[]);
    let since = machine.consumer("partner").undelivered_since.unwrap();
    machine.wait(Span::days(1));
    machine.send_receipt("partner", undelivered("HTTP 502"), &[]);
    assert_eq!((machine.consumer("partner").undelivered_since, findings(&machine)), (Some(since), vec![]));

    machine.send_receipt(
        "partner",
        Receipt::Gone { detail: "HTTP 410".into(), reported_by_receiver: true },
        &[],
    );
    machine.send_receipt("partner", Receipt::Received, &[(1, 2)]);
    assert_eq!(machine.consumer("partner").delivery_problem(), "posting has stopped: HTTP 410");
    let [finding] = findings(&machine).try_into().unwrap();
    assert_eq!(finding.next_step, "revolve consumer replay partner --after 2");
    assert_eq!((finding.since, finding.owners), (since, vec![machine.consumer("partner").owner]));
    machine.ok(replay(2));
    assert_eq!((machine.consumer("partner").undelivered_since, findings(&machine)), (None, vec![]));
}

#[test]
fn a_webhook_without_a_credential_needs_the_third_level_and_is_stored_as_the_others() {
    let webhook = |sign_with| Webhook { url: "u".into(), sign_with };
    for (sign_with, stored) in [(None, &b"\x01u\x00"[..]), (Some(name("c")), b"\x01u\x01c")] {
        assert_eq!(postcard::to_vec(&webhook(sign_with.clone())).unwrap(), stored);
        assert_eq!(postcard::from_bytes::<Webhook>(stored).unwrap(), webhook(sign_with));
    }
    let put = PutConsumer { channel: Channel::Webhook(webhook(None)), ..consumer("partner", true) };
    assert_eq!([put, signed_with("c")].map(|put| Command::from(put).level()), [Level::THIRD, Level::SECOND]);
}

#[test]
fn a_replay_goes_back_and_never_forward() {
    let mut machine = five_events();
    machine.send_receipt("partner", Receipt::Enforced, &[(1, 4)]);
    machine.refused(Code::OutOfRange, replay(5));
    assert_eq!(machine.ok(replay(4)), CommandEffect::Unchanged);
    assert_eq!(machine.ok(replay(2)), CommandEffect::Changed);
    let row = machine.consumer("partner");
    assert_eq!((row.received.cursor(), row.enforced.cursor(), row.needs_snapshot), (2, 4, false));
    machine.ok(consumer("core", true));
    machine.refused(Code::InvalidRequest, ReplayConsumer { name: name("core"), after: 0 });
}

#[test]
fn a_webhook_that_missed_pruned_events_needs_a_snapshot() {
    let mut machine = five_events();
    machine.send_receipt("partner", Receipt::Received, &[(1, 4)]);
    machine.append_events(caps::MAX_FEED_EVENTS - 1);
    assert!(!machine.consumer("partner").needs_snapshot, "4 has left the history, and was received");
    machine.append_events(1);
    assert!(machine.consumer("partner").needs_snapshot);
    machine.deliver("partner");
    machine.send_receipt("partner", Receipt::Received, &[(8, 8)]);
    assert!(machine.consumer("partner").needs_snapshot, "an event is not the whole state");
    let last = machine.state.revision();
    assert_eq!(machine.send_receipt("partner", Receipt::Received, &[(0, last)]), []);
    let row = machine.consumer("partner");
    assert_eq!((row.needs_snapshot, row.received.cursor()), (false, last));
    machine.ok(replay(1));
    assert!(machine.consumer("partner").needs_snapshot, "2 is not kept any more");
}

#[test]
fn changing_the_subscription_of_a_webhook_needs_a_snapshot() {
    let mut machine = five_events();
    let targets = [name("db")].into();
    let narrow = Subscription { targets, ..Subscription::default() };
    machine.ok(PutConsumer { subscription: narrow.clone(), ..signed_with("orders-db") });
    assert!(machine.consumer("partner").needs_snapshot);
    machine.ok(PutConsumer { subscription: narrow, ..consumer("partner", true) });
    assert!(!machine.consumer("partner").needs_snapshot, "a feed consumer needs no snapshot flag");
}

#[test]
fn a_signing_credential_cannot_be_removed_or_released() {
    let mut machine = five_events();
    machine.refused(Code::UnknownCredential, signed_with("nothing"));
    machine.refused(Code::InvalidRequest, PutConsumer { instances: 2, ..signed_with("orders-db") });
    let release = || ReleaseCredential { name: name("orders-db"), reason: "why".into() };
    machine.refused(Code::InUse, RemoveCredential { name: name("orders-db") });
    machine.refused(Code::InUse, release());
    machine.ok(consumer("partner", true));
    machine.ok(release());
}

#[test]
fn a_scoped_token_can_sign_only_with_credentials_in_its_scope() {
    let mut machine = Machine::alternating();
    machine.ok(PutIdentity { owner: "others".into(), ..identity("billing") });
    let other_credential = credential("theirs", alternating());
    machine.ok(crate::command::PutCredential {
        identity: name("billing"),
        strategy: crate::resource::credential::Strategy::SingleUser { username: "them".into() },
        ..other_credential
    });
    let owner = identity("orders").owner;
    machine.ok(IssueToken {
        name: name("ops"),
        principal: "ops".into(),
        role: Role::Operator,
        consumer: None,
        hash: [7; 32],
        expires: None,
        reason: String::new(),
        environments: Vec::new(),
        owners: vec![owner.clone()],
        identity: None,
        terms: Default::default(),
    });
    let token = machine.state.tokens().get(&name("ops")).unwrap().clone();
    let credentials = [name("orders-db")].into();
    let subscription = Subscription { credentials, ..Subscription::default() };
    let violation = |credential| {
        let put = PutConsumer {
            owner: owner.clone(),
            subscription: subscription.clone(),
            ..signed_with(credential)
        };
        machine.state.scope_violation(&token, &Role::ALL, &put.into())
    };
    assert_eq!(violation("orders-db"), None);
    assert!(violation("theirs").unwrap().contains("`theirs`"));
}
