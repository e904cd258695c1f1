//! Findings and notifications: each finding is sent once, unless a leader fails before recording it.

use std::collections::BTreeMap;

use super::{
    Machine,
    machine::{START, consumer, failed, identity, revoke, sealed, target},
    name,
};
use crate::{
    access::token::Role,
    caps,
    command::{
        AddDataKey, ApproveGrant, ConfirmStep, DenyGrant, EndGrant, IssueToken, LoginCheckResult,
        PutIdentity, PutNotification, PutTarget, RaiseLevel, RecordCertificate, RecordDeparture,
        RecordLoginChecks, RecordNotificationDelivery, RequestGrant, ResealValues, ResealedValue,
        StampedCommand, StoreCheckResult,
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::{Finding, Kind},
    level::Level,
    name::{GrantId, NodeId},
    outcome::CommandEffect,
    process::attempt::{FailureClass, Job, Liveness, Step},
    refusal::Code,
    resource::notification::NotificationSettings,
    resource::notification::{Notification, ResourceSelector},
    sealed::SecretLocation,
    time::{Span, Time},
};

pub(super) fn notification(text: &str) -> PutNotification {
    PutNotification {
        name: name(text),
        owner: "ann".into(),
        settings: NotificationSettings::default(),
        kind: "smtp".into(),
        params: BTreeMap::new(),
        access: None,
        repeat_every: None,
    }
}

pub(super) fn request() -> RequestGrant {
    RequestGrant {
        target: name("db"),
        role: "reader".into(),
        duration: Span::minutes(45),
        ticket: "INC-7".into(),
        reason: "orders are\nstuck".into(),
        starts: None,
        without_approver: false,
    }
}

/// A machine at the newest level, with a notification `ops` that selects all findings.
fn machine() -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(notification("ops"));
    machine
}

fn row(machine: &Machine, text: &str) -> Notification {
    machine.state.notification_with_sent(machine.state.notifications().get(&name(text)).unwrap())
}

fn findings_of(machine: &Machine, kind: Kind) -> Vec<Finding> {
    let row = Notification {
        settings: NotificationSettings { events: [kind].into(), ..Default::default() },
        ..row(machine, "ops")
    };
    super::findings::checked(machine.state.findings_for_notification(&row, machine.now, &BTreeMap::new()))
}

/// Sends pending findings as a leader does, and returns their keys.
pub(super) fn send_pending(machine: &mut Machine, text: &str) -> Vec<String> {
    let row = row(machine, text);
    let changes = machine.state.next_delivery(&row, machine.now, &BTreeMap::new());
    let told: Vec<String> = changes.to_send.iter().map(Finding::key).collect();
    if !changes.is_empty() {
        let (empty, over, counted) =
            (RecordNotificationDelivery::empty(row.name, row.since), changes.cleared, changes.counted);
        machine.ok_by(
            "system",
            RecordNotificationDelivery { sent: told.clone(), cleared: over, counted, ..empty },
        );
    }
    told
}

#[test]
fn a_waiting_grant_is_a_finding_until_it_is_decided() {
    let mut machine = machine();
    machine.ok(request());
    let [found] = &findings_of(&machine, Kind::GrantWaiting)[..] else { panic!("one") };
    assert_eq!((found.key().as_str(), found.since), ("grant-waiting grant/bg-1", START));
    assert_eq!(
        found.text,
        "`alice` requests the role `reader` at `db` for 45 minutes. Approve the request, or deny it with \
         `revolve breakglass deny bg-1 --reason REASON`. The reason given is: orders are stuck (INC-7)."
    );
    assert_eq!(
        (found.next_step.as_str(), &found.owners[..]),
        ("revolve breakglass approve bg-1", &["payments".to_owned()][..])
    );
    machine.ok_by("bob", ApproveGrant { id: GrantId(1) });
    assert_eq!(findings_of(&machine, Kind::GrantWaiting), []);
}

#[test]
fn each_notification_sends_a_finding_once_unless_it_repeats() {
    let mut machine = machine();
    machine.ok(PutNotification { repeat_every: Some(Span::minutes(10)), ..notification("loud") });
    machine.ok(request());
    let key = ["grant-waiting grant/bg-1".to_owned()];
    assert_eq!(
        (send_pending(&mut machine, "ops"), send_pending(&mut machine, "loud")),
        (key.to_vec(), key.to_vec())
    );
    // Another leader has the same state.
    assert_eq!((send_pending(&mut machine, "ops"), send_pending(&mut machine, "loud")), (vec![], vec![]));
    machine.wait(Span::minutes(10));
    assert_eq!(
        (send_pending(&mut machine, "ops"), send_pending(&mut machine, "loud")),
        (vec![], key.to_vec())
    );
    machine.ok_by("bob", DenyGrant { id: GrantId(1), reason: "not now".into() });
    send_pending(&mut machine, "ops");
    assert!(row(&machine, "ops").sent.is_empty(), "resolved findings are removed");
    assert_eq!(machine.audit_count("notification.tell"), 3);
}

#[test]
fn a_failed_delivery_is_retried_and_a_new_address_gets_all_findings() {
    let mut machine = machine();
    machine.ok(request());
    let (name, since) = (row(&machine, "ops").name, row(&machine, "ops").since);
    let failure = Some(("no connection".to_owned(), Span::seconds(2)));
    for _ in 0..2 {
        let (name, failure) = (name.clone(), failure.clone());
        machine.ok_by(
            "system",
            RecordNotificationDelivery { failure, ..RecordNotificationDelivery::empty(name, since) },
        );
    }
    let failed = row(&machine, "ops").failure.unwrap();
    assert_eq!((failed.attempts, failed.error.as_str()), (2, "no connection"));
    assert!(!row(&machine, "ops").is_ready(machine.now) && row(&machine, "ops").sent.is_empty());
    machine.wait(Span::seconds(2));
    assert!(row(&machine, "ops").is_ready(machine.now));
    assert_eq!(send_pending(&mut machine, "ops").len(), 1);
    assert_eq!(row(&machine, "ops").failure, None);

    assert_eq!(machine.ok(notification("ops")), CommandEffect::Unchanged);
    let params = BTreeMap::from([("host".to_owned(), "another".to_owned())]);
    machine.ok(PutNotification { params, ..notification("ops") });
    let late = RecordNotificationDelivery {
        sent: vec!["x".into()],
        ..RecordNotificationDelivery::empty(name, since)
    };
    machine.refused_by("system", Code::Conflict, late);
    assert_eq!(send_pending(&mut machine, "ops").len(), 1);
}

#[test]
fn a_selector_filters_findings() {
    let mut machine = machine();
    machine.ok(request());
    let found = |selector: ResourceSelector| {
        let row = Notification {
            settings: NotificationSettings { selector, ..Default::default() },
            ..row(&machine, "ops")
        };
        machine.state.findings_for_notification(
            &row,
            machine.now.plus(Span::days(30)),
            &[(NodeId(3), START)].into(),
        )
    };
    let texts = |text: &str| vec![text.to_owned()];
    let kinds = |selector| found(selector).iter().map(|finding| finding.kind).collect::<Vec<_>>();
    let all = [Kind::ScheduleOverdue, Kind::GrantWaiting, Kind::NodeAway, Kind::BackupOld];
    assert_eq!(kinds(ResourceSelector::default()), all);
    let of_owner = |owner: &str| ResourceSelector { owners: texts(owner), ..ResourceSelector::default() };
    assert_eq!((kinds(of_owner("Payments")), kinds(of_owner("others"))), (all[..2].to_vec(), vec![]));
    let environments = texts("test");
    assert_eq!(kinds(ResourceSelector { environments, ..ResourceSelector::default() }), []);
    assert_eq!(
        kinds(ResourceSelector { targets: [name("db")].into(), ..ResourceSelector::default() }),
        all[..2]
    );
    assert_eq!(
        kinds(ResourceSelector { targets: [name("cache")].into(), ..ResourceSelector::default() }),
        []
    );
}

#[test]
fn quarantined_rotations_refused_logins_and_outdated_stores_are_findings() {
    let mut machine = machine();
    let rotation = machine.trigger();
    machine.perform(rotation, &[Step::Prepare]);
    machine.attempt(Job::Rotation(rotation), Step::Install, failed(FailureClass::Permanent, Span(0)));
    let [found] = &findings_of(&machine, Kind::RotationQuarantined)[..] else { panic!("one") };
    assert!(
        found.text.contains("`orders-db` has stopped") && found.text.ends_with("it failed."),
        "{found:?}"
    );
    assert_eq!(found.next_step, "revolve rotation get rot-1");

    let found = Liveness::Refused;
    let login_check = LoginCheckResult {
        credential: name("orders-db"),
        version: 1,
        found,
        note: "no such user".into(),
        rights: None,
        times: Default::default(),
    };
    machine.ok(RecordLoginChecks { login_checks: vec![login_check], stores: vec![] });
    let [found] = &findings_of(&machine, Kind::LoginRefused)[..] else { panic!("one") };
    assert_eq!(found.key(), "login-refused credential/orders-db");
    assert!(found.text.ends_with("no such user."), "{found:?}");
    assert_eq!(found.next_step, "revolve rotation get rot-1", "`rotate` would be refused");

    let (credential, wrong) = (name("orders-db"), "store `vault`: the token has ended".to_owned());
    let stores = vec![StoreCheckResult {
        credential,
        version: 1,
        problems: wrong,
        repairs: String::new(),
        first_servers: Vec::new(),
    }];
    let login_check = LoginCheckResult {
        credential: name("orders-db"),
        version: 1,
        found: Liveness::Live,
        note: String::new(),
        rights: None,
        times: Default::default(),
    };
    machine.ok(RecordLoginChecks { login_checks: vec![login_check], stores });
    let [found] = &findings_of(&machine, Kind::StoreOutdated)[..] else { panic!("one") };
    assert_eq!(found.key(), "store-outdated credential/orders-db");
    assert!(found.text.ends_with("the token has ended."), "{found:?}");
}

#[test]
fn a_pending_manual_step_is_a_finding() {
    let mut machine = machine();
    let params = BTreeMap::from([("assignee".to_owned(), "ada".to_owned())]);
    machine.ok(PutTarget { provider: "manual".into(), params, ..target("gate") });
    let put = crate::command::PutCredential {
        target: name("gate"),
        ..super::machine::credential("key", super::machine::overlapping())
    };
    machine.ok(put);
    machine.ok(super::machine::schedule("yearly", "key"));
    let CommandEffect::Started(id) = machine.ok(crate::command::TriggerSchedule { name: name("yearly") })
    else {
        panic!("started")
    };
    machine.attempt(Job::Rotation(id), Step::Prepare, super::machine::prepared_for("orders"));
    let [found] = &findings_of(&machine, Kind::RotationByHand)[..] else { panic!("one") };
    assert_eq!(found.key(), "rotation-by-hand rotation/rot-1/install");
    assert_eq!(
        found.text,
        "The rotation of `key` waits for ada to do a manual step. Confirm the step once it is done. The \
         step is: create a new value."
    );
    let (evidence, principal) = ("INC-1".to_owned(), "orders".to_owned());
    machine.ok(ConfirmStep { id, evidence, principal, sealed: Some(sealed(3)) });
    assert_eq!(findings_of(&machine, Kind::RotationByHand), []);
}

#[test]
fn overdue_receipts_overdue_reviews_and_expiring_access_are_findings() {
    let mut machine = machine();
    machine.ok(consumer("edge", true));
    machine.ok(consumer("archive", false));
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 1), ReasonCode::Hold));
    assert_eq!(findings_of(&machine, Kind::ReceiptOverdue), []);
    machine.wait(Span::minutes(5));
    let [found] = &findings_of(&machine, Kind::ReceiptOverdue)[..] else {
        panic!("one, the other is optional")
    };
    let opening = "Consumer `edge` has not acknowledged the revocation of version 1 of `orders-db` (event ";
    assert!(found.text.starts_with(opening) && found.text.contains(") in time."), "{found:?}");
    assert_eq!(found.owners, ["edge team"]);

    let token = |text: &str, ttl: Span| IssueToken {
        name: name(text),
        principal: text.into(),
        role: Role::Operator,
        consumer: None,
        hash: [1; 32],
        expires: Some(machine.now.plus(ttl)),
        reason: String::new(),
        environments: vec![],
        owners: vec![],
        identity: None,
        terms: Default::default(),
    };
    let tokens = [token("job", Span::hours(1)), token("ci", Span::days(90))];
    tokens.into_iter().for_each(|token| drop(machine.ok(token)));
    let (serial, expires) = ("4f".parse().unwrap(), machine.now.plus(Span::days(90)));
    machine.ok(RecordCertificate { serial, name: name("gate"), expires, renews: None });
    machine.ok(request());
    machine.ok_by("bob", ApproveGrant { id: GrantId(1) });
    machine.ok(PutIdentity { review_by: machine.now.plus(Span::days(1)), ..identity("old") });
    assert_eq!(
        (findings_of(&machine, Kind::AccessEnding).len(), findings_of(&machine, Kind::ReviewOverdue).len()),
        (0, 0)
    );
    machine.wait(Span::days(80));
    let ending: Vec<String> = findings_of(&machine, Kind::AccessEnding).iter().map(Finding::key).collect();
    assert_eq!(ending, ["access-ending token/ci", "access-ending certificate/4f"]);
    let reviews: Vec<String> = findings_of(&machine, Kind::ReviewOverdue).iter().map(Finding::key).collect();
    assert_eq!(reviews, ["review-overdue identity/old"], "the grant is still being ended");
}

#[test]
fn an_ended_grant_is_to_be_reviewed_within_a_day() {
    let mut machine = machine();
    machine.ok(request());
    machine.ok_by("bob", ApproveGrant { id: GrantId(1) });
    let job = Job::Grant(GrantId(1));
    machine.attempt(job, Step::Prepare, super::machine::prepared_for("bg_1"));
    let done = || crate::process::attempt::StepOutcome::Done { note: String::new() };
    machine.attempt(job, Step::Install, done());
    machine.ok(EndGrant { id: GrantId(1), reason: "done".into() });
    for step in [Step::Retire, Step::Sever, Step::ProveRefused, Step::Remove] {
        machine.attempt(job, step, done());
    }
    assert_eq!(findings_of(&machine, Kind::ReviewOverdue), []);
    machine.wait(Span::days(1));
    let [found] = &findings_of(&machine, Kind::ReviewOverdue)[..] else { panic!("one") };
    assert_eq!(found.next_step, "revolve breakglass review bg-1 --note NOTE");
}

#[test]
fn a_node_is_reported_only_after_a_minute_of_silence() {
    let machine = machine();
    let row = row(&machine, "ops");
    let silent = BTreeMap::from([(NodeId(3), START)]);
    let sent_count = |now: Time| {
        row.pending_changes(machine.state.findings_for_notification(&row, now, &silent), now).to_send.len()
    };
    assert_eq!(
        (sent_count(START.plus(Span::seconds(59))), sent_count(START.plus(Span::seconds(60)))),
        (0, 1)
    );
}

#[test]
fn notification_secrets_are_resealed_under_a_new_data_key() {
    let mut machine = machine();
    let key = |id| AddDataKey { ..super::keys::add_data_key(id) };
    machine.ok(key(1));
    let access = Some(super::keys::sealed_under(1, 5));
    machine.ok(PutNotification { access, ..notification("ops") });
    machine.ok(key(2));
    let location = SecretLocation::Notification(name("ops"));
    assert_eq!(location.to_string(), "notification/ops/access");
    let was = machine.state.sealed_value_at(&location).unwrap().digest();
    assert_eq!(machine.state.sealed_values_after(Some(&SecretLocation::Grant(GrantId(9)))).count(), 1);
    let values = vec![ResealedValue { location, old_digest: was, sealed: super::keys::sealed_under(2, 5) }];
    machine.ok(ResealValues { from: 1, values });
    assert_eq!((machine.state.count_sealed_under(1), machine.state.count_sealed_under(2)), (0, 1));
}

#[test]
fn an_invalid_notification_is_refused() {
    let mut machine = machine();
    machine.refused(Code::OwnerRequired, PutNotification { owner: " ".into(), ..notification("a") });
    let selector = ResourceSelector { targets: [name("none")].into(), ..ResourceSelector::default() };
    machine.refused(
        Code::UnknownTarget,
        PutNotification {
            settings: NotificationSettings { selector, ..Default::default() },
            ..notification("a")
        },
    );
    machine.refused(Code::OutOfRange, PutNotification { repeat_every: Some(Span(1)), ..notification("a") });
    machine.refused(Code::Immutable, PutNotification { kind: "slack".into(), ..notification("ops") });
}

/// Keeps a finding of `kind` open for `open_for`, then clears it. Returns the texts that were sent.
fn raise_and_clear(machine: &mut Machine, kind: Kind, open_for: Span) -> Vec<String> {
    let since = Time(machine.now.0 - caps::SELF_HEALING_DELAY.0);
    let finding = Finding::new(kind, "consumer/app".into(), since, "late".into(), String::new());
    let mut sent = Vec::new();
    for (open, wait) in
        [(vec![finding.clone()], open_for), (vec![finding], Span(1)), (vec![], Span::hours(1))]
    {
        let row = row(machine, "ops");
        let changes = row.pending_changes(open, machine.now);
        let (told, over, counted) =
            (changes.to_send.iter().map(Finding::key).collect(), changes.cleared, changes.counted);
        machine.ok_by(
            "system",
            RecordNotificationDelivery {
                sent: told,
                cleared: over,
                counted,
                ..RecordNotificationDelivery::empty(row.name, row.since)
            },
        );
        sent.extend(changes.to_send.into_iter().map(|finding| finding.text));
        machine.wait(wait);
    }
    sent
}

#[test]
fn a_flapping_finding_is_sent_twice_and_then_daily_with_its_count() {
    let mut machine = machine();
    let hourly = (0..30).flat_map(|_| raise_and_clear(&mut machine, Kind::ReceiptOverdue, Span::seconds(3)));
    let sent: Vec<String> = hourly.collect();
    let [first, second, daily] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(first, "Late.");
    assert!(
        second.starts_with("Late. This problem comes and goes, and has appeared 2 times since "),
        "{second}"
    );
    assert!(daily.contains(" 26 times since "), "{daily}");

    let lasting = raise_and_clear(&mut machine, Kind::ReceiptOverdue, caps::RECURRENCE_NOTIFY_AFTER);
    assert!(matches!(&lasting[..], [one] if one.contains(" 31 times ")), "{lasting:?}");
    machine.wait(caps::RECURRENCE_QUIET);
    assert_eq!(
        raise_and_clear(&mut machine, Kind::ReceiptOverdue, Span(1)),
        ["Late."],
        "the recurrence count was reset"
    );
}

#[test]
fn an_overdue_revocation_receipt_is_never_suppressed_as_flapping() {
    let mut machine = machine();
    machine.ok(consumer("app", true));
    for _ in 0..3 {
        raise_and_clear(&mut machine, Kind::ReceiptOverdue, Span(1));
    }
    machine.ok(revoke(RevocationSubject::Credential(machine.credential().name), ReasonCode::KeyCompromise));
    machine.wait(Span::minutes(6));
    let late = machine.state.findings_of_kinds(
        [Kind::ReceiptOverdue],
        &ResourceSelector::default(),
        machine.now,
        &[].into(),
    );
    assert_eq!(row(&machine, "ops").pending_changes(late, machine.now).to_send.len(), 1);
}

#[test]
fn flapping_is_not_suppressed_for_other_kinds_or_below_level_3() {
    let mut old = Machine::new();
    old.ok(RaiseLevel { to: Level::SECOND });
    old.ok(notification("ops"));
    for (mut machine, kind) in [(machine(), Kind::LeaseBurst), (old, Kind::ReceiptOverdue)] {
        for _ in 0..4 {
            assert_eq!(raise_and_clear(&mut machine, kind, Span(1)), ["Late."]);
        }
        assert!(row(&machine, "ops").recurrences.is_empty());
    }
}

/// Replaying the log of an older release must produce the same audit records.
#[test]
fn a_refused_delivery_record_is_audited_from_level_3() {
    let mut machine = Machine::new();
    for (level, records) in [(Level::SECOND, 0), (Level::THIRD, 1)] {
        machine.ok(RaiseLevel { to: level });
        let before = machine.state.audit_head().sequence;
        let (name, since) = ("nobody".parse().unwrap(), Time(0));
        let delivery = RecordNotificationDelivery::empty(name, since);
        let delivery = StampedCommand { at: machine.now, actor: "system".into(), command: delivery.into() };
        machine.state.apply(&delivery).unwrap_err();
        assert_eq!(machine.state.audit_head().sequence - before, records, "{level:?}");
    }
}

#[test]
fn each_break_glass_event_is_a_separate_finding() {
    let mut machine = machine();
    machine.ok(request());
    machine.ok_by("bob", ApproveGrant { id: GrantId(1) });
    let [found] = &findings_of(&machine, Kind::BreakglassUsed)[..] else { panic!("one") };
    assert_eq!(found.key(), "breakglass-used grant/bg-1/approved");
    assert!(
        found.text.starts_with("`bob` approved access for `alice` to `db` as `reader` for 45 minutes."),
        "{}",
        found.text
    );
    machine.ok_by("bob", EndGrant { id: GrantId(1), reason: "done".into() });
    let keys: Vec<String> = findings_of(&machine, Kind::BreakglassUsed).iter().map(Finding::key).collect();
    assert_eq!(keys, ["breakglass-used grant/bg-1/approved", "breakglass-used grant/bg-1/over"]);
}

#[test]
fn a_departure_revokes_tokens_and_ends_grants() {
    let mut machine = machine();
    let token = |text: &str, role: Role| IssueToken {
        name: name(text),
        principal: text.into(),
        role,
        consumer: None,
        hash: [1; 32],
        expires: None,
        reason: String::new(),
        environments: vec![],
        owners: vec![],
        identity: None,
        terms: Default::default(),
    };
    machine.ok(token("alice", Role::Admin));
    machine.ok(request());
    machine.ok_by("bob", ApproveGrant { id: GrantId(1) });
    let left = RecordDeparture { owner: "Alice".into(), has_left: true, reason: "left the company".into() };
    machine.refused_by("bob", Code::LastAdmin, left.clone());
    machine.ok(token("bob", Role::Admin));
    machine.ok_by("bob", left);
    assert!(machine.state.has_left("alice"));
    let revoked = |text: &str| machine.state.tokens().get(&name(text)).unwrap().revoked.is_some();
    assert!(revoked("alice") && !revoked("bob"));
    assert!(machine.state.grants().get(&GrantId(1)).unwrap().ended.is_some());
}

#[test]
fn a_workload_token_without_expiry_is_a_finding() {
    let mut machine = machine();
    let token = IssueToken {
        name: name("job"),
        principal: "job".into(),
        role: Role::Workload,
        consumer: None,
        hash: [1; 32],
        expires: None,
        reason: String::new(),
        environments: vec![],
        owners: vec![],
        identity: Some(name("orders")),
        terms: Default::default(),
    };
    machine.ok(token);
    let [found] = &findings_of(&machine, Kind::TokenUnending)[..] else { panic!("one") };
    assert_eq!(found.next_step, "revolve token issue NEW-NAME --role workload --identity orders");
}
