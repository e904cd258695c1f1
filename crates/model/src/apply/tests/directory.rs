//! A directory reports renames and departures. A departure revokes only that person's access.

use super::{
    Machine,
    access::token,
    findings::findings_of,
    machine::{START, consumer},
    name,
    people::{account, departure, sign_in},
};
use crate::{
    RestoreParams,
    access::token::{Role, TokenTerms},
    caps,
    command::{ApproveGrant, ChangeDirectoryUser, Command, IssueToken, RaiseLevel, RecordDeparture},
    features::people::{
        departure::{DIRECTORY_REASON, DepartureSource},
        directory::{ActiveChange, DirectoryUser, EarlierName, UserChanges, UserOperation},
    },
    finding::Kind,
    ledger::{FeedRecord, LedgerChainError},
    level::Level,
    name::GrantId,
    refusal::Code,
    table::{Row as _, encode},
    time::{Span, Time},
};

fn machine_at(level: Level) -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: level });
    machine
}

fn request(id: &str, name: &str, operation: UserOperation, active: ActiveChange) -> ChangeDirectoryUser {
    let changes = UserChanges { active, ..UserChanges::default() };
    ChangeDirectoryUser { id: id.into(), name: name.into(), operation, changes }
}

fn create(id: &str, name: &str) -> ChangeDirectoryUser {
    request(id, name, UserOperation::Create, ActiveChange::Activate)
}

fn activate(id: &str, name: &str) -> ChangeDirectoryUser {
    request(id, name, UserOperation::Update, ActiveChange::Activate)
}

fn deactivate(id: &str, name: &str) -> ChangeDirectoryUser {
    request(id, name, UserOperation::Update, ActiveChange::Deactivate)
}

fn delete(id: &str, name: &str) -> ChangeDirectoryUser {
    request(id, name, UserOperation::Delete, ActiveChange::Keep)
}

pub(super) fn rename(id: &str, from: &str, to: &str) -> ChangeDirectoryUser {
    let changes = UserChanges { name: Some(to.into()), ..UserChanges::default() };
    ChangeDirectoryUser { changes, ..activate(id, from) }
}

/// A command for the property tests.
pub(super) fn any_move(kind: u8, who: u8) -> Command {
    let people = ["alice", "bob", "carol"];
    let (person, other) = (people[usize::from(who % 3)], people[usize::from(who / 3 % 3)]);
    match kind % 7 {
        0 => create(other, person).into(),
        1 => activate(person, person).into(),
        2 => deactivate(person, person).into(),
        3 => delete(person, person).into(),
        4 => rename(person, person, other).into(),
        kind => departure(person, kind == 5).into(),
    }
}

fn issue(machine: &mut Machine, text: &str, principal: &str) {
    machine.wait(Span::seconds(1));
    machine.ok_by("root", IssueToken { principal: principal.into(), ..token(text, Role::Operator) });
}

fn live_tokens(machine: &Machine) -> Vec<&str> {
    let live = machine.state.tokens().values().filter(|token| token.revoked.is_none());
    live.map(|token| token.name.as_str()).collect()
}

#[test]
fn a_rename_in_the_directory_does_not_let_anybody_approve_their_own_request() {
    let names = ["old@corp", "New@corp", "alias@corp"];
    for (requester, approver) in names.into_iter().flat_map(|one| names.map(|other| (one, other))) {
        let mut machine = machine_at(Level::SIXTH);
        machine.ok(create("1", "old@corp"));
        machine.ok(create("2", "bob@corp"));
        machine.ok(rename("1", "old@corp", "new@corp"));
        sign_in(&mut machine, account("1", "new@corp"));
        sign_in(&mut machine, account("1", "alias@corp"));
        machine.ok_by(requester, super::breakglass::request());
        machine.refused_by(approver, Code::OwnGrant, ApproveGrant { id: GrantId(1) });
        machine.ok_by("bob@corp", ApproveGrant { id: GrantId(1) });
    }
}

#[test]
fn a_departure_covers_earlier_names_whoever_records_it() {
    let departures: [Command; 4] = [
        deactivate("1", "new@corp").into(),
        delete("1", "new@corp").into(),
        departure("New@corp", true).into(),
        departure("old@corp", true).into(),
    ];
    for command in departures {
        let mut machine = machine_at(Level::FOURTH);
        machine.ok(create("1", "old@corp"));
        issue(&mut machine, "old", "old@corp");
        machine.ok(rename("1", "old@corp", "new@corp"));
        issue(&mut machine, "new", "new@corp");
        issue(&mut machine, "bob", "bob@corp");
        machine.ok(command);
        assert_eq!(live_tokens(&machine), ["bob"]);
        assert!(machine.state.has_left("old@corp") && machine.state.has_left("new@corp"));
        assert_eq!(machine.audit_count("owner.leave"), 1);
    }
}

#[test]
fn a_successor_keeps_the_name_but_the_leavers_tokens_under_it_end() {
    for is_in_directory in [true, false] {
        let mut machine = machine_at(Level::FOURTH);
        machine.ok(create("1", "ada@corp"));
        sign_in(&mut machine, account("1", "ada@corp"));
        issue(&mut machine, "leaver", "ada@corp");
        machine.ok(rename("1", "ada@corp", "lovelace@corp"));
        issue(&mut machine, "successor", "ada@corp");
        if is_in_directory {
            machine.ok(create("2", "Ada@corp"));
        }
        sign_in(&mut machine, account("2", "ada@corp"));
        machine.ok(deactivate("1", "lovelace@corp"));
        assert_eq!(live_tokens(&machine), ["successor", "t-3"]);
        assert_eq!(machine.state.departure_name_of(&account("2", "ada@corp")), None);
        assert!(machine.state.departure_name_of(&account("1", "lovelace@corp")).is_some());
    }
}

#[test]
fn a_successors_departure_spares_the_predecessor() {
    let mut machine = machine_at(Level::FOURTH);
    machine.ok(create("1", "ada@corp"));
    sign_in(&mut machine, account("1", "ada@corp"));
    machine.ok(rename("1", "ada@corp", "lovelace@corp"));
    sign_in(&mut machine, account("1", "lovelace@corp"));
    machine.ok(create("2", "ada@corp"));
    sign_in(&mut machine, account("2", "ada@corp"));
    machine.ok(deactivate("2", "ada@corp"));
    assert_eq!(live_tokens(&machine), ["t-1"]);
    assert_eq!(machine.state.departure_name_of(&account("1", "lovelace@corp")), None);
    machine.ok(activate("1", "lovelace@corp"));
    assert!(machine.state.has_left("ada@corp"));
}

#[test]
fn a_late_deletion_does_not_hit_the_successor() {
    let mut machine = machine_at(Level::FOURTH);
    machine.ok(create("1", "ada@corp"));
    machine.ok(deactivate("1", "ada@corp"));
    machine.refused(Code::AlreadyExists, create("2", "ADA@corp"));
    // Entra frees the name of a user in its recycle bin.
    machine.ok(rename("1", "ada@corp", "0f3cada@corp"));
    machine.ok(create("2", "ada@corp"));
    issue(&mut machine, "successor", "ada@corp");
    machine.refused(Code::AlreadyExists, rename("1", "0f3cada@corp", "ada@corp"));
    machine.ok(delete("1", "0f3cada@corp"));
    assert_eq!(live_tokens(&machine), ["successor"]);
    assert!(machine.state.has_left("0f3cada@corp") && !machine.state.has_left("ada@corp"));
    machine.refused(Code::Conflict, activate("1", "0f3cada@corp"));
    machine.refused(Code::Conflict, create("1", "bob@corp"));
}

#[test]
fn a_directory_never_lifts_a_departure_that_a_person_recorded() {
    for has_directory_reported_it in [false, true] {
        let mut machine = machine_at(Level::FOURTH);
        machine.ok(create("1", "ada@corp"));
        if has_directory_reported_it {
            machine.ok(deactivate("1", "ada@corp"));
        }
        machine.ok(departure("ada@corp", true));
        let attempts = [
            activate("1", "ada@corp"),
            deactivate("1", "ada@corp"),
            activate("1", "ada@corp"),
            rename("1", "ada@corp", "new@corp"),
            activate("1", "new@corp"),
            delete("1", "new@corp"),
            create("2", "new@corp"),
        ];
        for attempt in attempts {
            machine.ok(attempt.clone());
            assert!(machine.state.has_left(&attempt.name), "{attempt:?}");
        }
        machine.ok(departure("new@corp", false));
        assert!(!machine.state.has_left("new@corp"));
    }
}

#[test]
fn a_directory_lifts_its_own_departures_from_before_level_4() {
    let mut machine = machine_at(Level::THIRD);
    machine.ok(RecordDeparture { reason: DIRECTORY_REASON.into(), ..departure("ada@corp", true) });
    machine.ok(departure("bob@corp", true));
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine.ok(activate("1", "ada@corp"));
    machine.ok(activate("2", "bob@corp"));
    assert!(!machine.state.has_left("ada@corp") && machine.state.has_left("bob@corp"));
}

#[test]
fn a_departure_leaves_the_tokens_of_machines_alone_and_names_them() {
    let for_consumer = |text| IssueToken { consumer: Some(name("billing")), ..token(text, Role::Consumer) };
    let invitation = TokenTerms::Invitation { network: name("dmz") };
    let machines = [
        for_consumer("billing"),
        IssueToken { principal: "billing".into(), ..for_consumer("billing-2") },
        IssueToken { identity: Some(name("orders")), ..token("billing", Role::Workload) },
        IssueToken {
            terms: invitation,
            expires: Some(START.plus(Span::minutes(5))),
            ..token("billing", Role::Worker)
        },
        token("billing", Role::Backup),
        IssueToken { principal: "billing".into(), ..token("backup-2", Role::Backup) },
        token("billing", Role::Admin),
    ];
    for machine_token in machines {
        let departures: [Command; 2] = [departure("Billing", true).into(), deactivate("1", "billing").into()];
        for command in departures {
            let mut machine = machine_at(Level::FOURTH);
            machine.ok(consumer("billing", false));
            machine.ok(machine_token.clone());
            machine.ok(command);
            assert_eq!(live_tokens(&machine), [machine_token.name.as_str()]);
            let text = &findings_of(&machine, Kind::PersonLeft)[0].text;
            assert!(text.ends_with(&format!("that they hold: {}.", machine_token.name)), "{text}");
        }
    }
}

#[test]
fn a_directory_does_not_end_its_own_token() {
    let mut machine = machine_at(Level::FOURTH);
    machine.ok(token("entra", Role::Operator));
    machine.ok_by("entra", deactivate("1", "entra"));
    assert_eq!(live_tokens(&machine), ["entra"]);
}

#[test]
fn every_token_of_a_person_ends() {
    let of_ada = |text, role| IssueToken { principal: "Ada".into(), ..token(text, role) };
    let mut machine = machine_at(Level::FOURTH);
    machine.ok(token("admin", Role::Admin));
    machine.ok(token("ada", Role::Admin));
    machine.ok(of_ada("laptop", Role::Auditor));
    machine.ok(IssueToken { identity: Some(name("orders")), ..of_ada("debugging", Role::Workload) });
    machine.ok(IssueToken { terms: TokenTerms::Sliding, ..token("bob", Role::Admin) });
    machine.ok(token("carol", Role::Approver));
    for person in ["ada", "bob", "carol"] {
        machine.ok(departure(person, true));
    }
    assert_eq!(live_tokens(&machine), ["admin"]);
    machine.ok(of_ada("late", Role::Operator));
    machine.ok(departure("ada", true));
    assert_eq!(live_tokens(&machine), ["admin"]);
}

#[test]
fn earlier_names_are_capped_but_those_with_tokens_are_kept() {
    let mut machine = machine_at(Level::FOURTH);
    machine.refused(Code::TooLong, create("1", &"a".repeat(caps::DIRECTORY_TEXT_BYTES + 1)));
    machine.ok(create("1", "0@corp"));
    issue(&mut machine, "first", "0@corp");
    for number in 0..2 * caps::MAX_EARLIER_NAMES {
        machine.ok(rename("1", &format!("{number}@corp"), &format!("{}@corp", number + 1)));
    }
    let user = machine.state.directory_users().get(&"1".to_owned()).unwrap().clone();
    assert_eq!(user.earlier_names.len(), caps::MAX_EARLIER_NAMES);
    machine.ok(deactivate("1", &user.name));
    assert_eq!(live_tokens(&machine), [""; 0]);
}

#[test]
fn a_restore_keeps_departures_and_directory_users() {
    let mut machine = machine_at(Level::THIRD);
    machine.ok(departure("back@corp", true));
    machine.state.drain_ledger();
    let mut backup = machine.state.clone();
    machine.ok(departure("early@corp", true));
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine.ok(departure("back@corp", false));
    machine.ok(departure("ada@corp", true));
    machine.ok(rename("1", "bob@corp", "robert@corp"));
    machine.ok(delete("1", "robert@corp"));

    let (at, consumer_records) = (machine.now, FeedRecord::default());
    let params = RestoreParams { consumer_records, ..super::restore_params(at) };
    backup.restore(machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>), &params).unwrap();
    let left: Vec<&str> = backup.departures().values().map(|row| row.owner.as_str()).collect();
    assert_eq!(left, ["ada@corp", "bob@corp", "early@corp", "robert@corp"]);
    assert!(backup.departures().iter().eq(machine.state.departures().iter()));
    assert!(backup.directory_users().iter().eq(machine.state.directory_users().iter()));
}

#[test]
fn stored_forms_keep_their_numbers_and_fields() {
    let user = DirectoryUser {
        external_id: "e".into(),
        earlier_names: vec![EarlierName { name: "o".into(), until: Time(3), is_taken: true }],
        deleted: Some(Time(4)),
        ..DirectoryUser::new("i".into(), "n".into())
    };
    assert_eq!(DirectoryUser::TAG, 195);
    assert_eq!(encode(&user), b"\x01i\x01n\x01e\x01\x01\x01\x01o\x03\x01\x01\x04");
    let directory = DepartureSource::Directory { user: "i".into() };
    assert_eq!(
        encode(&[DepartureSource::Unrecorded, DepartureSource::Person, directory]),
        b"\0\x01\x02\x01i"
    );
}
