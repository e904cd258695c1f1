//! Records for receipts: they outlast their leases and tasks, within a bound.

use super::{
    Machine,
    lease::{create_login, done, end_task, issue, issue_lease, lease, machine, template},
    machine::identity,
    name,
};
use crate::{
    audit::AuditRecord,
    caps,
    command::{IssueLease, PutLeaseTemplate, StartTask},
    features::leases::{
        receipt_batch::decode_batch,
        task::TaskStep,
        task_receipt::{ArchivedRecord, LoginRecord, ReceiptRetention, TaskRecord},
    },
    name::GrantId,
    process::grant::TestedPlaces,
    process::{
        attempt::{Job, PlaceObservation, PlaceStatus, Step, StepOutcome, VersionObservation},
        grant::{Grant, GrantEnd, Lease},
    },
    table::Row,
    time::{Span, Time},
};

fn observation(place: &str, found: PlaceStatus) -> PlaceObservation {
    PlaceObservation::new(place, found, "")
}

fn use_once(machine: &mut Machine, command: IssueLease, places: Vec<PlaceObservation>) -> GrantId {
    let end = end_task(&command.task);
    let id = issue_lease(machine, command);
    create_login(machine, id);
    machine.ok(end);
    let places = places.into_iter().map(|at| VersionObservation { version: 0, observation: at }).collect();
    machine.attempt(Job::Grant(id), Step::Retire, done());
    machine.attempt(Job::Grant(id), Step::Sever, done());
    machine.attempt(Job::Grant(id), Step::ProveRefused, StepOutcome::observed(String::new(), places));
    machine.attempt(Job::Grant(id), Step::Remove, done());
    id
}

fn logins_of(machine: &Machine, task: &str) -> Vec<LoginRecord> {
    machine
        .state
        .login_records(|lease| lease.task == task)
        .into_iter()
        .map(|login| login.into_owned())
        .collect()
}

/// Ends so many new leases that the earlier ones are pruned.
fn prune_earlier_leases(machine: &mut Machine) {
    let first = use_once(machine, issue("filler"), Vec::new());
    for number in (first.number() + 1)..(first.number() + caps::MAX_ENDED_GRANTS as u64 - 1) {
        let id = GrantId::lease(number);
        machine.state.grant.grants.put(id, Grant { id, ..lease(machine, first) });
        machine.state.counters.leases = number;
    }
    use_once(machine, issue("filler"), Vec::new());
}

#[test]
fn the_record_of_a_login_outlasts_its_lease_unchanged() {
    let mut machine = machine();
    let places =
        vec![observation("db-2", PlaceStatus::CannotBeAsked), observation("db-1", PlaceStatus::Refused)];
    let id = use_once(&mut machine, issue("nightly"), places.clone());
    let before = logins_of(&machine, "nightly");
    assert_eq!((&before[0].places, before[0].is_over, before[0].refused_at.is_some()), (&places, true, true));
    assert!(before[0].origin.is_some());
    prune_earlier_leases(&mut machine);
    assert!(!machine.state.grants().contains(&id) && !machine.state.tested_places().contains(&id));
    assert_eq!(logins_of(&machine, "nightly"), before);
    assert_eq!(machine.state.receipts_evicted_until(&name("report")), None);
}

#[test]
fn truncating_places_keeps_those_that_did_not_refuse_the_login() {
    let mut machine = machine();
    let mut places = vec![observation("db", PlaceStatus::Refused); caps::MAX_PLACES];
    places.push(observation("last", PlaceStatus::CannotBeAsked));
    use_once(&mut machine, issue("nightly"), places);
    let places = &logins_of(&machine, "nightly")[0].places;
    assert_eq!((places.len(), places[0].place.as_str()), (caps::MAX_PLACES, "last"));
}

#[test]
fn a_second_run_archives_the_first() {
    let mut machine = machine();
    let mut starts = Vec::new();
    for _ in 0..2 {
        machine.ok(StartTask {
            name: name("nightly"),
            identity: name("report"),
            steps: vec![TaskStep { name: "only".into(), logins: [].into() }],
            parent: None,
            on_behalf_of: String::new(),
            ttl: Span(0),
        });
        starts.push((machine.now, machine.now));
        machine.ok(end_task("nightly"));
        machine.wait(Span::hours(1));
    }
    assert_eq!(
        machine.state.task_records().map(|task| (task.started, task.ends)).collect::<Vec<_>>(),
        starts
    );
}

#[test]
fn eviction_removes_records_of_the_busiest_identity_and_records_the_cutoff() {
    let mut machine = machine();
    machine.ok(identity("agent"));
    machine.ok(PutLeaseTemplate { identities: [name("report"), name("agent")].into(), ..template() });
    use_once(&mut machine, issue("quiet"), Vec::new());
    let mut issued = Vec::new();
    for _ in 0..4 {
        machine.wait(Span::minutes(1));
        issued.push(machine.now);
        use_once(&mut machine, IssueLease { identity: name("agent"), ..issue("noisy") }, Vec::new());
    }
    prune_earlier_leases(&mut machine);
    let bytes =
        |machine: &Machine| machine.state.receipt_retentions().values().map(|row| row.bytes).sum::<u64>();
    let max_bytes = bytes(&machine) * 7 / 10;
    machine.state.evict_archived_records(max_bytes);
    assert!(bytes(&machine) <= max_bytes);
    assert_eq!(logins_of(&machine, "quiet").len(), 1);
    assert_eq!(
        logins_of(&machine, "noisy").iter().map(|login| login.issued).collect::<Vec<_>>(),
        issued[2..]
    );
    let evicted_until =
        ["report", "agent"].map(|identity| machine.state.receipts_evicted_until(&name(identity)));
    assert_eq!(evicted_until, [None, Some(issued[1])]);
}

#[test]
fn moved_records_come_back_unchanged_and_are_evicted_by_the_batch() {
    let mut machine = machine();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    use_once(&mut machine, issue("nightly"), vec![observation("db", PlaceStatus::Refused)]);
    let before = logins_of(&machine, "nightly");
    prune_earlier_leases(&mut machine);
    let identity = name("report");
    machine.state.move_archived_records(&identity);
    assert!(machine.state.archived_records().is_empty());

    let (sequence, _) = machine.state.receipt_batches_of(&identity).next().unwrap();
    let record = AuditRecord::from_bytes(&machine.state.audit().get(sequence).unwrap().to_bytes()).unwrap();
    let restored =
        machine.state.with_moved_records(decode_batch(&record).unwrap(), |_, task| task == "nightly");
    let logins = restored.login_records(|lease| lease.task == "nightly");
    assert_eq!(logins.into_iter().map(|login| login.into_owned()).collect::<Vec<_>>(), before);

    let exported = AuditRecord { attachment: Vec::new().into(), ..record.clone() };
    let changed = AuditRecord { attachment: vec![0].into(), ..record.clone() };
    assert_eq!([record, exported, changed].map(|record| record.is_intact()), [true, true, false]);

    machine.state.evict_archived_records(0);
    assert!(machine.state.receipt_batches().is_empty());
    assert_eq!(machine.state.receipts_evicted_until(&identity), Some(before[0].issued));
}

#[test]
fn records_keep_their_numbers_and_fields() {
    assert_eq!([TestedPlaces::TAG, ArchivedRecord::TAG, ReceiptRetention::TAG], [145, 146, 147]);
    let retention = ReceiptRetention { bytes: 1, forgotten_until: Some(Time(2)), bytes_since_move: 0 };
    assert_eq!(postcard::to_vec(&retention).unwrap(), b"\x01\x01\x02");
    let places = vec![observation("p", PlaceStatus::Refused)];
    assert_eq!(postcard::to_vec(&TestedPlaces { places: places.clone() }).unwrap(), b"\x01\x01p\x01\x00");
    let task = ArchivedRecord::Task(Box::new(TaskRecord {
        name: name("t"),
        identity: name("i"),
        steps: vec!["s".into()],
        parent: Some(name("p")),
        on_behalf_of: "o".into(),
        origin: None,
        started: Time(3),
        ends: Time(4),
    }));
    assert_eq!(postcard::to_vec(&task).unwrap(), b"\x00\x01t\x01i\x01\x01s\x01\x01p\x01o\x00\x03\x04");
    let (task, step, issued_to) = ("t".into(), "s".into(), "h".into());
    let login = ArchivedRecord::Login(Box::new(LoginRecord {
        id: GrantId(7),
        lease: Lease { identity: name("i"), template: name("m"), task, step, issued_to },
        target: name("g"),
        role: "r".into(),
        permissions: None,
        requester: "q".into(),
        origin: None,
        username: Some("u".into()),
        issued: Time(3),
        ended: Some((GrantEnd::Revoked, Time(4))),
        refused_at: Some(Time(5)),
        places,
        is_over: true,
        notes: vec!["n".into()],
        granted: [].into(),
        usage: None,
        unlisted_rights: 6,
    }));
    let lease = b"\x01\x07\x01i\x01m\x01t\x01s\x01h\x01g\x01r\x00\x01q\x00\x01\x01u\x03".as_slice();
    let end = b"\x01\x02\x04\x01\x05\x01\x01p\x01\x00\x01\x01\x01n\x00\x00\x06".as_slice();
    assert_eq!(postcard::to_vec(&login).unwrap(), [lease, end].concat());
}

#[test]
fn a_refusal_of_a_lease_without_a_control_is_no_proof() {
    let mut machine = machine();
    machine.ok(crate::command::RaiseLevel { to: crate::level::Level::NEWEST });
    let refused = observation("db-1", PlaceStatus::Refused);
    for (other, is_refused) in [(PlaceStatus::NotProven, false), (PlaceStatus::CannotBeAsked, true)] {
        let places = vec![observation("db-2", other), refused.clone()];
        let id = use_once(&mut machine, issue("nightly"), places.clone());
        assert_eq!(lease(&machine, id).proven_refused_at(), None);
        assert_eq!(lease(&machine, id).refused_where_tried_at().is_some(), is_refused);
        assert_eq!(logins_of(&machine, "nightly").pop().unwrap().places, places);
    }
}

#[test]
fn a_pruned_lease_counts_as_refused_only_if_that_was_proven() {
    use crate::features::leaks::{fingerprint::LeakSubject, incident::SecretStatus};

    let mut machine = machine();
    machine.ok(crate::command::AddFingerprintKey { sealed: super::machine::sealed(5) });
    let cases = [
        (1, PlaceStatus::Refused, SecretStatus::Refused),
        (2, PlaceStatus::CannotBeAsked, SecretStatus::Unknown),
    ];
    let leases = cases.map(|(byte, found, expected)| {
        let places = vec![observation("db-2", found), observation("db-1", PlaceStatus::Refused)];
        let id = use_once(&mut machine, issue("nightly"), places);
        machine.state.record_fingerprints(&LeakSubject::Grant(id), &[crate::sealed::Fingerprint([byte; 16])]);
        (id, expected)
    });
    prune_earlier_leases(&mut machine);
    for (id, expected) in leases {
        assert!(!machine.state.grants().contains(&id));
        let found = machine.state.match_of(&LeakSubject::Grant(id));
        assert_eq!(machine.state.leaked_secret(&found, None).status, expected, "{id}");
    }
}
