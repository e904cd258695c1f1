//! Machines keep their tokens valid, and replace the secrets.

use super::{
    Machine,
    access::token,
    lease::machine,
    machine::consumer,
    name,
    workers::{backup, restored},
};
use crate::{
    State,
    access::token::{Role, TokenTerms},
    caps,
    command::{IssueToken, RecordClockLead, RefreshToken, RenewToken, RevokeToken},
    outcome::CommandEffect,
    time::{Span, Time},
};

const FIRST: u8 = 7;

/// A cluster with the token `job`, whose secret is [`FIRST`].
fn with_token(role: Role, ttl: Option<Span>) -> Machine {
    let mut machine = machine();
    machine.ok(consumer("edge", false));
    machine.ok(IssueToken {
        consumer: (role == Role::Consumer).then(|| name("edge")),
        identity: (role == Role::Workload).then(|| name("report")),
        expires: Some(machine.now.plus(ttl.unwrap_or(caps::TOKEN_IDLE_TIMEOUT))),
        terms: if ttl.is_some() { TokenTerms::Fixed } else { TokenTerms::Sliding },
        ..token("job", role)
    });
    machine
}

fn refresh(secret: u8, successor: Option<u8>) -> RefreshToken {
    RefreshToken { name: name("job"), hash: [secret; 32], successor: successor.map(|byte| [byte; 32]) }
}

fn is_valid(state: &State, secret: u8, now: Time) -> bool {
    let token = state.tokens().get(&name("job")).unwrap();
    token.is_live(now) && token.accepts_secret(&[secret; 32], now)
}

/// Refreshes every ten days, and switches to each new secret if `can_store`. Returns the last secret.
fn run_for(machine: &mut Machine, days: u64, mut secret: u8, can_store: bool) -> u8 {
    for _ in 0..days / 10 {
        machine.wait(Span::days(10));
        machine.ok(refresh(secret, can_store.then_some(secret + 1)));
        secret += u8::from(is_valid(&machine.state, secret + 1, machine.now));
    }
    secret
}

#[test]
fn a_token_is_renewed_after_half_of_its_real_lifetime_while_the_time_runs_at_half_speed() {
    for (is_ahead, hours, is_renewed) in
        [(false, 3, false), (false, 5, true), (true, 1, false), (true, 3, true)]
    {
        let mut machine = with_token(Role::Consumer, Some(Span::hours(8)));
        if is_ahead {
            machine.ok_by("system", RecordClockLead { lead: Span::days(1) });
        }
        machine.wait(Span::hours(hours));
        let effect = machine.ok(refresh(FIRST, None));
        assert_eq!(effect == CommandEffect::Changed, is_renewed, "ahead: {is_ahead}, after {hours} h");
    }
}

#[test]
fn a_machine_replaces_its_secret_for_as_long_as_it_runs() {
    for (role, ttl, replacements) in [
        (Role::Consumer, None, 5),
        (Role::Backup, None, 5),
        (Role::Workload, None, 5),
        (Role::Consumer, Some(Span::days(30)), 10),
        (Role::Backup, Some(caps::TOKEN_MAX), 5),
    ] {
        let mut machine = with_token(role, ttl);
        let last = run_for(&mut machine, 2_000, FIRST, true);
        assert_eq!(last - FIRST, replacements, "{role:?} {ttl:?}");
        assert!(is_valid(&machine.state, last, machine.now));
        assert!(!is_valid(&machine.state, last - 3, machine.now), "a replaced secret expires");
        assert!(machine.state.tokens().get(&name("job")).unwrap().secrets.len() <= 3);
        machine.wait(ttl.unwrap_or(caps::TOKEN_IDLE_TIMEOUT));
        assert_eq!(machine.ok(refresh(last, None)), CommandEffect::Unchanged);
        assert!(
            !is_valid(&machine.state, last, machine.now),
            "the token expires once the machine has stopped"
        );
    }
}

#[test]
fn a_secret_that_cannot_be_replaced_is_extended() {
    for ttl in [None, Some(Span::days(30))] {
        let mut machine = with_token(Role::Consumer, ttl);
        run_for(&mut machine, 2_000, FIRST, false);
        assert!(is_valid(&machine.state, FIRST, machine.now));
    }
}

#[test]
fn a_secret_that_new_replicas_keep_starting_with_is_extended() {
    let mut machine = with_token(Role::Consumer, None);
    for replica in 10..40 {
        machine.wait(Span::days(60));
        machine.ok(refresh(FIRST, Some(replica)));
    }
    assert!(is_valid(&machine.state, FIRST, machine.now));
}

#[test]
fn tokens_of_people_and_workload_tokens_with_a_ttl_are_not_refreshed() {
    let quarter = Some(Span::days(90));
    for (role, ttl) in
        [(Role::Admin, None), (Role::Operator, quarter), (Role::Auditor, None), (Role::Workload, quarter)]
    {
        let mut machine = with_token(role, ttl);
        machine.wait(Span::days(89));
        assert_eq!(machine.ok(refresh(FIRST, Some(8))), CommandEffect::Unchanged, "{role:?}");
    }
}

#[test]
fn use_alone_does_not_extend_a_secret() {
    let mut machine = with_token(Role::Consumer, None);
    for _ in 0..10 {
        machine.wait(Span::days(80));
        machine.ok(RenewToken { name: name("job") });
    }
    assert!(!is_valid(&machine.state, FIRST, machine.now));
}

#[test]
fn replicas_and_a_holder_that_lost_the_response_each_get_a_secret_up_to_the_limit() {
    let mut machine = with_token(Role::Consumer, None);
    run_for(&mut machine, 360, FIRST, true);
    machine.wait(Span::days(10));
    let overflow = FIRST + u8::try_from(caps::MAX_TOKEN_SECRETS).unwrap();
    for successor in FIRST + 1..=overflow {
        assert_eq!(machine.ok(refresh(FIRST, Some(successor))), CommandEffect::Changed);
    }
    assert!(!is_valid(&machine.state, overflow, machine.now));
    run_for(&mut machine, 400, FIRST + 1, false);
    assert!((FIRST..overflow).all(|secret| is_valid(&machine.state, secret, machine.now)));
    assert_eq!(
        machine.ok(refresh(1, Some(2))),
        CommandEffect::Unchanged,
        "an unknown secret has no successor"
    );
}

#[test]
fn a_restore_keeps_new_secrets_and_a_revocation_ends_them_all() {
    let mut machine = with_token(Role::Backup, None);
    let before = backup(&mut machine);
    let last = run_for(&mut machine, 400, FIRST, true);
    assert_ne!(last, FIRST);
    let mut running = Machine { state: machine.state.clone(), now: machine.now, sent: Vec::new() };
    assert!(is_valid(&restored(before.clone(), &mut running), last, machine.now));

    machine.ok(RevokeToken { name: name("job"), reason: "leaked".into() });
    assert_eq!(machine.ok(refresh(FIRST, Some(99))), CommandEffect::Unchanged);
    for state in [restored(before, &mut machine), machine.state.clone()] {
        assert!(!is_valid(&state, FIRST, machine.now) && !is_valid(&state, last, machine.now));
    }
}
