//! What follows from the comparison of a target at the end of a grant.

use super::*;
use crate::{
    apply::tests::{
        machine::{credential, restore_params},
        workers::backup,
    },
    command::ConfirmRestore,
    features::misuse::{AccountReport, RecordAccounts, WatchedAccount},
    ledger::LedgerChainError,
    note::{Note, note},
    process::{
        attempt::UnfinishedStep,
        grant::{AccessBaseline, AccessChange, AccessComparison, GrantObservation, ValueTest},
    },
    resource::credential::{Strategy, VersionState},
};

fn observe(machine: &mut Machine, step: Step, observation: GrantObservation) {
    machine.attempt(JOB, step, StepOutcome::Unfinished(UnfinishedStep::Grant(Box::new(observation))));
}

/// A grant whose login was shown, and whose sessions are about to be closed.
fn ending(mut machine: Machine, baseline: AccessBaseline) -> Machine {
    if machine.state.level() < Level::SIXTH {
        machine.ok(RaiseLevel { to: Level::SIXTH });
    }
    machine.ok(request());
    machine.ok_by("bob", ApproveGrant { id: ID });
    perform(&mut machine, &[Step::Prepare]);
    observe(&mut machine, Step::Install, GrantObservation::Baseline { baseline, warnings: Vec::new() });
    perform(&mut machine, &[Step::Install]);
    machine.ok(RevealGrant { id: ID });
    machine.ok(end());
    perform(&mut machine, &[Step::Retire]);
    machine
}

#[test]
fn a_refused_value_is_revoked_only_if_the_grant_is_the_explanation() {
    for situation in ["changed", "works", "refused before", "unrecorded", "rotating"] {
        let machine = Machine::with_credential(crate::apply::tests::machine::single());
        let version = (name("orders-db"), 1);
        let baseline = AccessBaseline {
            facts: (situation != "unrecorded").then(Default::default),
            marker: None,
            logins: [machine.version(1).principal].into(),
            refused: (situation == "refused before").then(|| version.clone()).into_iter().collect(),
        };
        let mut machine = ending(machine, baseline);
        if situation == "rotating" {
            let id = machine.trigger();
            machine.perform(id, &[Step::Prepare, Step::Install]);
        }
        let tests = vec![ValueTest { version, is_refused: situation != "works" }];
        observe(
            &mut machine,
            Step::Sever,
            GrantObservation::Compared(AccessComparison { tests, ..Default::default() }),
        );
        assert_eq!(machine.version_state(1) == VersionState::Revoked, situation == "changed", "{situation}");
        let is_reported = matches!(situation, "changed" | "unrecorded");
        assert_eq!(findings(&machine, Kind::GrantLeftover).len(), usize::from(is_reported), "{situation}");
        assert_eq!(machine.state.baseline_for_step(&grant(&machine)), None);
    }
}

#[test]
fn only_access_for_an_unmanaged_login_and_a_kept_user_are_leftovers() {
    let mut machine = ending(Machine::alternating(), AccessBaseline::default());
    let managed = machine.version(1).principal;
    let change = |description: &str, users: &[&str]| AccessChange {
        description: description.to_owned(),
        advice: "undo it".to_owned(),
        beneficiaries: users.iter().map(|user| (*user).to_owned()).collect(),
        may_be_from_rotation: false,
    };
    let changes =
        vec![change("table", &[]), change("own", &[&managed]), change("other", &[&managed, "clerk"])];
    observe(
        &mut machine,
        Step::Sever,
        GrantObservation::Compared(AccessComparison { changes, ..Default::default() }),
    );
    perform(&mut machine, &[Step::Sever, Step::ProveRefused]);
    observe(&mut machine, Step::Remove, GrantObservation::UserKept { reason: "drop it".into() });
    assert_eq!(stage(&machine), GrantStage::AwaitingReview);
    let history = grant(&machine).history.unwrap();
    assert_eq!(history.changes, [Note::from("table"), note!(ManagedAccessChanged, "own")]);
    assert_eq!(
        history.leftovers,
        [note!(UnmanagedAccessChanged, "other", "undo it"), note!(UserNotRemoved, "bg_1_x", "drop it")]
    );
    assert_eq!(findings(&machine, Kind::GrantLeftover).len(), 2);
}

fn access_for(login: &str) -> AccessComparison {
    let (description, advice) = ("new access".to_owned(), "undo it".to_owned());
    let changes = vec![AccessChange {
        description,
        advice,
        beneficiaries: vec![login.to_owned()],
        may_be_from_rotation: false,
    }];
    AccessComparison { changes, ..Default::default() }
}

/// The life of a grant that gives the login `clerk` access.
const LIFE: [fn(&mut Machine); 12] = [
    |machine| drop(machine.ok(request())),
    |machine| drop(machine.ok_by("bob", ApproveGrant { id: ID })),
    |machine| perform(machine, &[Step::Prepare]),
    |machine| {
        let baseline = AccessBaseline::default();
        observe(machine, Step::Install, GrantObservation::Baseline { baseline, warnings: Vec::new() });
    },
    |machine| perform(machine, &[Step::Install]),
    |machine| drop(machine.ok(RevealGrant { id: ID })),
    |machine| drop(machine.ok(end())),
    |machine| perform(machine, &[Step::Retire]),
    |machine| observe(machine, Step::Sever, GrantObservation::Compared(access_for("clerk"))),
    |machine| perform(machine, &[Step::Sever]),
    |machine| perform(machine, &[Step::ProveRefused]),
    |machine| perform(machine, &[Step::Remove]),
];
/// How many steps of [`LIFE`] make the grant active.
const UNTIL_ACTIVE: usize = 5;

/// Restores a backup of the first `in_backup` steps of [`LIFE`], with a ledger of the first `in_ledger` steps.
fn restored(in_backup: usize, in_ledger: usize) -> Machine {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::SIXTH });
    for step in &LIFE[..in_backup] {
        step(&mut machine);
    }
    let saved = backup(&mut machine);
    for step in &LIFE[in_backup..in_ledger] {
        step(&mut machine);
    }
    let entries = machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>);
    machine.state = saved;
    machine.state.restore(entries, &restore_params(machine.now)).unwrap();
    machine.ok(ConfirmRestore { reason: "checked".into() });
    machine
}

#[test]
fn a_restore_allows_no_second_reveal() {
    restored(UNTIL_ACTIVE, UNTIL_ACTIVE).ok(RevealGrant { id: ID });
    restored(UNTIL_ACTIVE, UNTIL_ACTIVE + 1).refused(Code::AlreadyRevealed, RevealGrant { id: ID });
}

#[test]
fn a_leftover_is_reported_once_wherever_the_backup_and_the_ledger_end() {
    for in_ledger in UNTIL_ACTIVE..=LIFE.len() {
        for in_backup in 0..=in_ledger {
            let mut machine = restored(in_backup, in_ledger);
            if grant(&machine).ended.is_none() {
                machine.ok(end());
            }
            while let Some(step) = stage(&machine).step() {
                if machine.state.baseline_for_step(&grant(&machine)).is_some() {
                    observe(&mut machine, step, GrantObservation::Compared(access_for("clerk")));
                }
                perform(&mut machine, &[step]);
            }
            let recorded = machine.state.findings().values().filter(|it| it.kind == Kind::GrantLeftover);
            assert_eq!(Vec::from_iter(recorded.map(|it| it.count)), [1], "{in_backup}, {in_ledger}");
        }
    }
}

#[test]
fn access_for_a_managed_login_of_another_team_is_a_leftover() {
    // The role of the grant is `reader`, and `orders_a` belongs to `payments`.
    let cases = [
        (vec![], 0),
        (vec![("payments", "other")], 0),
        (vec![("payments", "reader"), ("billing", "other")], 0),
        (vec![("payments", "*"), ("billing", "read*")], 0),
        (vec![("payments", "other"), ("billing", "reader")], 1),
        (vec![("payments", "other"), ("billing", "other")], 1),
    ];
    for (teams, expected) in cases {
        let mut machine = ending(Machine::alternating(), AccessBaseline::default());
        let team = |&(owner, role): &(&str, &str)| TeamAccess {
            break_glass_roles: vec![role.to_owned()],
            ..TeamAccess::of_owner(owner)
        };
        machine.ok(SetTeams { resource: "target/db".into(), teams: teams.iter().map(team).collect() });
        observe(&mut machine, Step::Sever, GrantObservation::Compared(access_for("orders_a")));
        assert_eq!(findings(&machine, Kind::GrantLeftover).len(), expected, "{teams:?}");
    }
}

#[test]
fn what_another_teams_rotation_did_during_the_grant_is_no_leftover() {
    let steps = [Step::Prepare, Step::Install, Step::Verify, Step::Publish];
    for (done, may_be_from_rotation) in [(0, true), (2, true), (4, true), (4, false)] {
        let mut machine = ending(Machine::alternating(), AccessBaseline::default());
        let team = TeamAccess { break_glass_roles: vec!["reader".into()], ..TeamAccess::of_owner("billing") };
        machine.ok(SetTeams { resource: "target/db".into(), teams: vec![team] });
        let id = machine.trigger();
        machine.perform(id, &steps[..done]);
        let mut comparison = access_for("orders_b");
        comparison.changes[0].may_be_from_rotation = may_be_from_rotation;
        observe(&mut machine, Step::Sever, GrantObservation::Compared(comparison));
        let is_reported = done == 0 || !may_be_from_rotation;
        assert_eq!(findings(&machine, Kind::GrantLeftover).len(), usize::from(is_reported), "{done}");
    }
}

#[test]
fn an_abort_during_the_grant_does_not_explain_a_change_of_the_old_login() {
    let mut machine = Machine::alternating();
    machine.wait(Span::hours(1));
    let mut machine = ending(machine, AccessBaseline::default());
    let team = TeamAccess { break_glass_roles: vec!["reader".into()], ..TeamAccess::of_owner("billing") };
    machine.ok(SetTeams { resource: "target/db".into(), teams: vec![team] });
    let id = machine.trigger();
    machine.run(id);
    machine.ok(crate::command::AbortRotation { id, reason: "errors".into() });
    machine.perform(id, &[Step::Rollback]);
    let mut comparison = access_for("orders_a");
    comparison.changes[0].may_be_from_rotation = true;
    observe(&mut machine, Step::Sever, GrantObservation::Compared(comparison));
    assert_eq!(findings(&machine, Kind::GrantLeftover).len(), 1);
}

fn record_clients(machine: &mut Machine, login: &str, clients: &[&str]) {
    let clients = clients.iter().map(|client| (*client).to_owned()).collect();
    let account = Some(WatchedAccount { clients, ..Default::default() });
    let reports = vec![AccountReport { name: login.to_owned(), account, ..Default::default() }];
    machine.ok(RecordAccounts { target: name("db"), reports, controls: Vec::new() });
}

#[test]
fn an_idle_user_whose_password_may_have_been_set_is_disabled_unless_an_application_may_need_it() {
    for situation in ["unused", "used in the grant", "used before", "not surveyed", "rotating", "current"] {
        let login = if situation == "current" { "orders_a" } else { "orders_b" };
        let mut machine = Machine::alternating();
        machine.ok(RaiseLevel { to: Level::SIXTH });
        if situation != "not surveyed" {
            record_clients(&mut machine, login, if situation == "used before" { &["host"] } else { &[] });
        }
        let mut machine =
            ending(machine, AccessBaseline { logins: [login.to_owned()].into(), ..Default::default() });
        if situation == "used in the grant" {
            record_clients(&mut machine, login, &["laptop"]);
        }
        let running = (situation == "rotating").then(|| machine.trigger());
        let hidden = AccessComparison { hidden_passwords: [login.to_owned()].into(), ..Default::default() };
        observe(&mut machine, Step::Sever, GrantObservation::Compared(hidden));
        let is_reported = matches!(situation, "used before" | "not surveyed" | "rotating");
        assert_eq!(findings(&machine, Kind::GrantLeftover).len(), usize::from(is_reported), "{situation}");
        if is_reported || situation == "current" {
            assert_eq!(machine.credential().rotation, running, "{situation}");
            continue;
        }
        let id = machine.credential().rotation.unwrap();
        assert_eq!(machine.rotation(id).inherited, [login]);
        assert_eq!(machine.run(id), [Step::Retire, Step::Sever, Step::ProveRefused]);
        assert_eq!((machine.credential().current, machine.version_state(1)), (Some(1), VersionState::Active));
    }
}

#[test]
fn an_idle_user_whose_password_was_changed_is_disabled_even_if_it_was_in_use() {
    let logins = ["orders_b".to_owned()];
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::SIXTH });
    record_clients(&mut machine, "orders_b", &["host"]);
    let mut machine = ending(machine, AccessBaseline { logins: logins.clone().into(), ..Default::default() });
    let changed = AccessComparison { changed_passwords: logins.clone().into(), ..access_for("orders_b") };
    observe(&mut machine, Step::Sever, GrantObservation::Compared(changed));
    assert_eq!(machine.rotation(machine.credential().rotation.unwrap()).inherited, logins);
}

#[test]
fn a_privilege_for_an_idle_user_is_not_taken_for_a_new_password() {
    let baseline = AccessBaseline { logins: ["orders_b".to_owned()].into(), ..Default::default() };
    let mut machine = ending(Machine::alternating(), baseline);
    observe(&mut machine, Step::Sever, GrantObservation::Compared(access_for("orders_b")));
    assert_eq!((findings(&machine, Kind::GrantLeftover).len(), machine.credential().rotation), (0, None));
}

#[test]
fn a_temporary_user_cannot_become_the_user_of_a_credential() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::SIXTH });
    for user in ["revolve_bg_1_x", "REVOLVE_BG_1_X", "revolve_bg_1_x@%", "cn=revolve_bg_1_x,dc=corp"] {
        for strategy in [
            Strategy::SingleUser { username: user.into() },
            Strategy::Overlapping { username: user.into() },
            Strategy::AlternatingUsers { usernames: [user.into(), "keep".into()] },
            Strategy::AlternatingUsers { usernames: ["keep".into(), user.into()] },
        ] {
            machine.refused(Code::TakenByAnother, credential("keep", strategy));
        }
    }
}
