//! Secrets that a departing person knows are rotated.

use super::{
    Machine,
    access::token,
    findings::{finding_objects, findings_of},
    machine::{adopt, alternating, credential, single},
    name,
};
use crate::{
    Actor,
    access::token::Role,
    command::{
        IssueToken, PauseSchedule, PutCredential, RaiseLevel, RecordDeparture, RecordSecretRead,
        StampedCommand,
    },
    finding::Kind,
    level::Level,
    process::{attempt::Step, rotation::RotationCause},
};

fn machine() -> Machine {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

#[test]
fn a_person_who_supplied_an_adopted_value_knows_it() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(token("eve", Role::Operator));
    let put = PutCredential { adopt: Some(adopt(&single())), ..credential("orders-db", single()) };
    let actor = Actor { token: Some("eve".into()), .."eve".into() };
    machine.state.apply(&StampedCommand { at: machine.now, actor, command: put.into() }).unwrap();
    machine.ok(RecordDeparture { owner: "eve".into(), has_left: true, reason: "resigned".into() });
    assert_eq!(finding_objects(&machine, Kind::SecretExposed), ["credential/orders-db"]);
}

fn read(machine: &mut Machine, version: u32) {
    machine.ok_by(
        "Ada",
        RecordSecretRead { credential: name("orders-db"), version, reader: None, address: String::new() },
    );
}

fn leave(machine: &mut Machine, person: &str) {
    machine.ok(RecordDeparture { owner: person.into(), has_left: true, reason: "left".into() });
}

#[test]
fn a_departure_rotates_secrets_that_the_person_read_or_supplied() {
    for person in ["ada", "payments"] {
        let mut machine = machine();
        read(&mut machine, 1);
        leave(&mut machine, "bob");
        assert_eq!(machine.credential().rotation, None);
        leave(&mut machine, person);
        let id = machine.credential().rotation.unwrap();
        assert_eq!(machine.rotation(id).cause, RotationCause::Departure);
        assert_eq!(finding_objects(&machine, Kind::SecretExposed), ["credential/orders-db"]);
        machine.run(id);
        assert_eq!((machine.credential().current, machine.credential().rotation), (Some(2), None));
        assert_eq!(finding_objects(&machine, Kind::SecretExposed), [""; 0]);
    }
}

#[test]
fn a_departure_rotates_both_alternating_users() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(credential("orders-db", alternating()));
    leave(&mut machine, "payments");
    for _ in 0..2 {
        assert_eq!(finding_objects(&machine, Kind::SecretExposed), ["credential/orders-db"]);
        machine.run(machine.credential().rotation.unwrap());
    }
    assert_eq!(machine.credential().current, Some(2));
    assert_eq!(finding_objects(&machine, Kind::SecretExposed), [""; 0]);
}

#[test]
fn a_value_read_during_a_rotation_is_replaced_after_it() {
    let mut machine = machine();
    let first = machine.trigger();
    machine.perform(first, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    read(&mut machine, 2);
    leave(&mut machine, "ada");
    machine.run(first);
    machine.run(machine.credential().rotation.unwrap());
    assert_eq!((machine.credential().current, machine.credential().rotation), (Some(3), None));
}

#[test]
fn a_departure_respects_a_paused_schedule_and_raises_findings() {
    let mut machine = machine();
    read(&mut machine, 1);
    machine.ok_by("ada", IssueToken { principal: "ci".into(), ..token("ci", Role::Operator) });
    machine.ok(PauseSchedule { name: name("nightly"), reason: "the sale".into(), until: None });
    leave(&mut machine, "ada");
    assert!(
        findings_of(&machine, Kind::SecretExposed)[0]
            .text
            .ends_with("No rotation is replacing it, so revoke it.")
    );
    assert!(findings_of(&machine, Kind::PersonLeft)[0].text.ends_with("which still work: ci."));
}
