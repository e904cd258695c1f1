use model::{
    finding::{Finding, Kind as Event},
    resource::notification::{Notification, NotificationSettings},
    time::Time,
};

use super::*;

fn notification() -> Notification {
    Notification {
        name: "ops".parse().unwrap(),
        owner: "ann".into(),
        settings: NotificationSettings { events: [Event::GrantWaiting].into(), ..Default::default() },
        kind: "smtp".into(),
        params: NotifierParams::new(),
        access: None,
        repeat_every: None,
        since: Time(1),
        sent: BTreeMap::new(),
        last_sent: None,
        failure: None,
        recurrences: BTreeMap::new(),
    }
}

fn finding(object: &str) -> Finding {
    Finding::new(
        Event::GrantWaiting,
        object.into(),
        Time(5),
        "somebody waits".into(),
        "revolve status".into(),
    )
}

#[test]
fn a_message_lists_the_worst_first_and_groups_by_cause() {
    let finding_with = |object: &str, kind: Event, cause: &str| Finding {
        kind,
        severity: kind.severity(),
        cause: cause.into(),
        ..finding(object)
    };
    let findings = [
        finding_with("1", Event::GrantWaiting, "a"),
        finding_with("2", Event::RotationQuarantined, "b"),
        finding_with("3", Event::RotationQuarantined, "c"),
        finding_with("4", Event::RotationQuarantined, "b"),
    ];
    let message = NotificationMessage::new(&notification(), &findings, &[], &SenderInfo::default(), Time(10));
    let listed: Vec<_> = message.notes.iter().map(|note| (note.object.as_str(), note.severity)).collect();
    assert_eq!(listed, [("2", "critical"), ("4", "critical"), ("3", "critical"), ("1", "warning")]);
}

#[test]
fn only_a_resent_message_has_the_same_id() {
    let mut declared = notification();
    let id = |declared: &Notification, object: &str, now_ms: u64| {
        NotificationMessage::new(declared, &[finding(object)], &[], &SenderInfo::default(), Time(now_ms)).id
    };
    let first = id(&declared, "grant/bg-1", 10);
    assert_eq!(first, id(&declared, "grant/bg-1", 20));
    assert_ne!(first, id(&declared, "grant/bg-2", 10));
    let other_cluster = SenderInfo { unique_id: vec![1], ..SenderInfo::default() };
    assert_ne!(
        first,
        NotificationMessage::new(&declared, &[finding("grant/bg-1")], &[], &other_cluster, Time(10)).id
    );
    assert_ne!(first, id(&Notification { since: Time(2), ..notification() }, "grant/bg-1", 10));
    declared.sent.insert(finding("grant/bg-1").key(), Time(30));
    assert_ne!(first, id(&declared, "grant/bg-1", 40), "a reminder is a new message");
}
