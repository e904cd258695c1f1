//! Secrets that a departing person knows are rotated.

use super::{
    Machine,
    access::token,
    findings::{finding_objects, findings_of},
    machine::{adopt, alternating, credential, identity, overlapping, schedule, sealed, single, target},
    name,
};
use crate::{
    access::{scope::ChangeScope, token::Role},
    command::{
        AbortRotation, CloseFinding, ConfirmRestore, IssueToken, PauseSchedule, PutCredential, PutIdentity,
        PutStore, PutTarget, RaiseLevel, RecordDeparture, RecordSecretRead, ReleaseCredential,
        RemoveSchedule, RemoveStore, RemoveTarget, ResumeSchedule,
    },
    finding::Kind,
    level::Level,
    process::{attempt::Step, rotation::RotationCause},
    resource::credential::RuleException,
    restore::UndoParams,
    time::Span,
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
    machine.ok_with_token("eve", put);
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
fn an_aborted_rotation_does_not_change_what_an_owner_knows() {
    for (strategy, is_adopted) in [(alternating(), false), (alternating(), true), (overlapping(), true)] {
        let mut machine = Machine::with_target();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        let adopt = is_adopted.then(|| adopt(&strategy));
        machine.ok(PutCredential { adopt, ..credential("orders-db", strategy.clone()) });
        machine.ok(schedule("nightly", "orders-db"));
        if !is_adopted {
            let first = machine.trigger();
            machine.run(first);
        }
        let id = machine.trigger();
        machine.run(id);
        machine.ok(AbortRotation { id, reason: "a test".into() });
        machine.perform(id, &[Step::Rollback]);
        leave(&mut machine, "payments");
        assert_eq!(
            finding_objects(&machine, Kind::SecretExposed).len(),
            usize::from(is_adopted),
            "{strategy:?}"
        );
    }
}

#[test]
fn a_new_owner_does_not_end_what_the_former_one_knows() {
    let mut never_rotated = Machine::with_target();
    never_rotated.ok(RaiseLevel { to: Level::NEWEST });
    never_rotated.ok(credential("orders-db", alternating()));
    for (mut machine, rotations) in [(machine(), 1), (never_rotated, 2)] {
        leave(&mut machine, "payments");
        machine.ok(PutIdentity { owner: "ledger".into(), ..identity("orders") });
        for _ in 0..rotations {
            assert_eq!(exposed(&machine), ["credential/orders-db"]);
            machine.run(machine.credential().rotation.unwrap());
        }
        assert_eq!(exposed(&machine), [""; 0]);
    }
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
    assert_eq!(findings_of(&machine, Kind::SecretExposed)[0].next_step, "revolve schedule resume nightly");
    assert!(findings_of(&machine, Kind::PersonLeft)[0].text.ends_with("which still work: ci."));

    // Resuming the schedule would start no rotation during a hold.
    let subject = crate::feed::event::RevocationSubject::Credential(name("orders-db"));
    machine.ok(super::machine::revoke(subject, crate::feed::event::ReasonCode::Hold));
    let text = findings_of(&machine, Kind::SecretExposed).remove(0).text;
    assert!(text.ends_with("No rotation is replacing it, so revoke it."), "{text}");
}

#[test]
fn the_end_of_a_pause_starts_the_rotation_of_a_departure() {
    for end in ["resumed", "expired", "removed"] {
        let mut machine = machine();
        read(&mut machine, 1);
        let until = Some(machine.now.plus(Span::minutes(10)));
        machine.ok(PauseSchedule { name: name("nightly"), reason: "the sale".into(), until });
        leave(&mut machine, "ada");
        assert_eq!(machine.credential().rotation, None);
        if end == "expired" {
            machine.wait(Span::minutes(10));
        } else if end == "removed" {
            machine.ok(RemoveSchedule { name: name("nightly") });
        } else {
            machine.ok(ResumeSchedule { name: name("nightly") });
        }
        let id = machine.credential().rotation.unwrap();
        assert_eq!(machine.rotation(id).cause, RotationCause::Departure);
    }
}

#[test]
fn the_confirmation_of_a_restore_starts_the_rotation_of_a_departure() {
    for leaves_first in [false, true] {
        let mut machine = machine();
        read(&mut machine, 1);
        let backup = super::workers::backup(&mut machine);
        if leaves_first {
            leave(&mut machine, "ada");
        }
        machine.state = super::workers::restored(backup, &mut machine);
        leave(&mut machine, "ada");
        assert_eq!(machine.credential().rotation, None);
        machine.ok(ConfirmRestore { reason: "checked".into() });
        let id = machine.credential().rotation.unwrap();
        assert_eq!(machine.rotation(id).cause, RotationCause::Departure);
    }
}

fn db(secret: Option<u8>) -> PutTarget {
    PutTarget { admin: secret.map(sealed), ..target("db") }
}

fn vault(secret: Option<u8>) -> PutStore {
    PutStore {
        name: name("vault"),
        kind: "vault".into(),
        params: Default::default(),
        access: secret.map(sealed),
    }
}

/// Eve has supplied the secrets of the target `db` and the store `vault`. Bob has a token too.
fn supplied_by_eve() -> Machine {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(token("eve", Role::Operator));
    machine.ok(token("bob", Role::Operator));
    machine.ok_with_token("eve", db(Some(3)));
    machine.ok_with_token("eve", vault(Some(3)));
    machine
}

fn exposed(machine: &Machine) -> Vec<String> {
    let mut objects = finding_objects(machine, Kind::SecretExposed);
    objects.sort();
    objects
}

#[test]
fn an_admin_secret_is_exposed_from_its_suppliers_departure_until_a_person_confirms_its_end() {
    let mut machine = supplied_by_eve();
    leave(&mut machine, "carol");
    assert_eq!(exposed(&machine), [""; 0]);
    leave(&mut machine, "Eve");
    for finding in findings_of(&machine, Kind::SecretExposed) {
        assert_eq!(finding.text.contains("rotate the credentials in"), finding.object == "store/vault");
    }
    for (secret, expected) in
        [(None, ["store/vault", "target/db"]), (Some(4), ["store/vault/replaced", "target/db/replaced"])]
    {
        machine.ok_with_token("bob", db(secret));
        machine.ok_with_token("bob", vault(secret));
        assert_eq!(exposed(&machine), expected);
    }
    for finding in findings_of(&machine, Kind::SecretExposed) {
        machine.ok(CloseFinding { id: finding.id.unwrap(), reason: "disabled".into() });
    }
    machine.ok_with_token("bob", db(Some(5)));
    assert_eq!(exposed(&machine), [""; 0]);
}

#[test]
fn a_departure_names_the_admin_secrets_that_the_person_supplied_earlier() {
    let mut machine = supplied_by_eve();
    for secret in 4..7 {
        machine.ok_with_token("bob", db(Some(secret)));
    }
    let supplier = machine.state.provenances().get(&"target/db".to_owned()).unwrap().supplier.clone();
    assert_eq!(supplier.unwrap().earlier, ["bob", "eve"]);
    leave(&mut machine, "Eve");
    let text = findings_of(&machine, Kind::PersonLeft).remove(0).text;
    assert!(text.ends_with("that those no longer work: target/db."), "{text}");
    assert_eq!(exposed(&machine), ["store/vault"]);
}

#[test]
fn only_a_later_rotation_replaces_a_supplied_admin_secret() {
    let mut machine = supplied_by_eve();
    let mut put = PutCredential { adopt: Some(adopt(&single())), ..credential("orders-db", single()) };
    put.settings.access_for = Some(Box::new(name("target/db")));
    machine.ok(put);
    machine.ok(schedule("nightly", "orders-db"));
    for person in ["eve", "bob"] {
        if person == "bob" {
            machine.wait(Span::minutes(1));
            machine.ok_with_token("bob", db(Some(4)));
        }
        leave(&mut machine, person);
        assert_eq!(exposed(&machine), ["store/vault", "target/db"], "{person}");
        let id = machine.trigger();
        machine.run(id);
        assert_eq!(exposed(&machine), ["store/vault"], "{person}");
    }
}

#[test]
fn an_undo_keeps_the_supplier_with_the_secret() {
    // A target that has moved gets its earlier secret back.
    for (has_moved, expected) in [(false, vec!["store/vault"]), (true, vec!["store/vault", "target/db"])] {
        let mut machine = supplied_by_eve();
        let earlier = machine.state.clone();
        let mut put = db(Some(4));
        if has_moved {
            put.params.insert("host".into(), "other.internal".into());
        }
        machine.ok_with_token("bob", put);
        machine.state.undo_declarations(&UndoParams {
            earlier: &earlier,
            before_removal: &Default::default(),
            reseal: &|_, request| Ok(request.sealed.clone()),
            by: "alice",
        });
        leave(&mut machine, "eve");
        assert_eq!(exposed(&machine), expected);
    }
}

#[test]
fn a_restore_names_who_may_have_supplied_a_newer_admin_secret() {
    let mut machine = supplied_by_eve();
    let backup = super::workers::backup(&mut machine);
    machine.ok_with_token("bob", db(Some(4)));
    machine.ok_with_token("bob", vault(Some(4)));
    machine.state = super::workers::restored(backup, &mut machine);
    let findings = findings_of(&machine, Kind::PrivilegeGrown);
    assert_eq!(findings.iter().filter(|it| it.text.contains("by `bob`")).count(), 2, "{findings:?}");
}

#[test]
fn a_departure_names_the_admin_secrets_whose_supplier_is_unknown() {
    // The target is from before the upgrade, and the store is declared with the cluster's first token.
    let mut machine = machine();
    machine.ok(token("admin", Role::Admin));
    machine.ok_with_token("admin", vault(Some(3)));
    leave(&mut machine, "ada");
    let text = findings_of(&machine, Kind::PersonLeft).remove(0).text;
    assert!(text.ends_with("that the person may know: target/db, store/vault."), "{text}");

    let mut machine = supplied_by_eve();
    leave(&mut machine, "ada");
    assert_eq!(findings_of(&machine, Kind::PersonLeft), []);
}

#[test]
fn a_removal_leaves_the_finding_of_an_exposed_secret_open() {
    for (leaver, count) in [("eve", 3), ("carol", 0)] {
        let mut machine = supplied_by_eve();
        let put = PutCredential { adopt: Some(adopt(&single())), ..credential("orders-db", single()) };
        machine.ok_with_token("eve", put);
        machine.ok(schedule("nightly", "orders-db"));
        machine.ok(PauseSchedule { name: name("nightly"), reason: "the sale".into(), until: None });
        leave(&mut machine, leaver);
        machine.ok(ReleaseCredential { name: name("orders-db"), reason: "managed elsewhere".into() });
        assert!(machine.state.rotations().is_empty(), "the end of the pause starts no rotation");
        machine.ok(RemoveTarget { name: name("db") });
        machine.ok(RemoveStore { name: name("vault") });
        let findings = findings_of(&machine, Kind::SecretExposed);
        assert_eq!(findings.len(), count, "{findings:?}");
        for finding in findings {
            machine.ok(CloseFinding { id: finding.id.unwrap(), reason: "disabled".into() });
        }
        assert_eq!(exposed(&machine), [""; 0]);
    }
}

#[test]
fn no_token_acts_for_a_dissolved_team() {
    let mut machine = machine();
    let limited = |text: &str, owners: &[&str]| IssueToken {
        owners: owners.iter().map(|owner| (*owner).to_owned()).collect(),
        ..token(text, Role::Operator)
    };
    let stored = |machine: &Machine, text: &str| machine.state.tokens().get(&name(text)).unwrap().clone();
    let may_change_orders = |machine: &Machine, text: &str| {
        let identity = name("orders");
        let scopes = [ChangeScope::Identity(&identity)];
        machine.state.find_violation(&stored(machine, text), &[Role::Operator], &scopes).is_none()
    };
    machine.ok(limited("own", &["Payments"]));
    machine.ok(limited("shared", &["payments", "billing"]));
    machine.ok(limited("unlimited", &[]));
    leave(&mut machine, "payments");
    machine.ok(limited("later", &["payments"]));
    let tokens = ["own", "shared", "later", "unlimited"];
    assert_eq!(tokens.map(|text| stored(&machine, text).revoked.is_some()), [true, false, false, false]);
    assert_eq!(tokens.map(|text| may_change_orders(&machine, text)), [false, false, false, true]);

    machine.ok(RecordDeparture { owner: "payments".into(), has_left: false, reason: "a mistake".into() });
    assert!(may_change_orders(&machine, "shared"));
}

#[test]
fn the_token_of_a_dissolved_team_is_listed_as_valid_below_level_6() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::FIFTH });
    machine.ok(IssueToken { owners: vec!["payments".into()], ..token("own", Role::Operator) });
    leave(&mut machine, "payments");
    assert_eq!(machine.state.tokens_of_owner("payments").len(), 1);
}

#[test]
fn a_second_departure_during_an_abort_is_followed_by_a_rotation_unless_a_pause_prevents_it() {
    for is_paused in [false, true] {
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::NEWEST });
        read(&mut machine, 1);
        leave(&mut machine, "ada");
        let id = machine.credential().rotation.unwrap();
        machine.perform(id, &[Step::Prepare, Step::Install]);
        machine.ok(AbortRotation { id, reason: "not now".into() });
        if is_paused {
            machine.ok(PauseSchedule { name: name("nightly"), reason: "the sale".into(), until: None });
        }
        leave(&mut machine, "payments");
        let is_promised = findings_of(&machine, Kind::SecretExposed)[0].text.contains("another one follows");
        machine.run(id);
        assert_eq!([is_promised, machine.credential().rotation.is_some()], [!is_paused; 2]);
    }
}

#[test]
fn an_aborted_replacement_is_repeated_after_a_pause_until_the_value_has_ended() {
    for level in [Level::FIFTH, Level::SIXTH] {
        let mut machine = Machine::with_credential(single());
        machine.ok(RaiseLevel { to: level });
        read(&mut machine, 1);
        leave(&mut machine, "ada");
        for _ in 0..2 {
            let Some(id) = machine.credential().rotation else { break };
            assert!(machine.rotation(id).replaces_exposed_value());
            machine.perform(id, &[Step::Prepare, Step::Install]);
            machine.ok(AbortRotation { id, reason: "errors".into() });
            machine.run(id);
            machine.wait(Span::minutes(59));
            assert_eq!(machine.credential().rotation, None, "{level:?}");
            machine.wait(Span::minutes(1));
        }
        if let Some(id) = machine.credential().rotation {
            machine.run(id);
        }
        assert_eq!(machine.version_state(1).is_live(), level == Level::FIFTH);
    }
}

#[test]
fn an_abort_does_not_override_a_rotation_exception() {
    let mut machine = machine();
    let ends = machine.now.plus(Span::days(30));
    let unrotated = Some(RuleException { owner: "ann".into(), reason: "compiled in".into(), ends });
    machine.ok(PutCredential { unrotated, ..credential("orders-db", single()) });
    read(&mut machine, 1);
    leave(&mut machine, "ada");
    let id = machine.trigger();
    machine.perform(id, &[Step::Prepare, Step::Install]);
    machine.ok(AbortRotation { id, reason: "errors".into() });
    machine.run(id);
    machine.wait(Span::hours(1));
    assert_eq!(machine.credential().rotation, None);
}
