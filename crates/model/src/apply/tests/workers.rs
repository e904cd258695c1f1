//! Remote workers: their tokens, and networks that lack them.

use std::collections::BTreeMap;

use super::{Machine, access::token, machine::target, name};
use crate::{
    RestoreParams, State,
    access::token::{Role, TokenTerms},
    caps,
    command::*,
    finding::Kind,
    ledger::{FeedRecord, LedgerChainError},
    level::Level,
    name::NodeId,
    refusal::Code,
    resource::notification::ResourceSelector,
    time::Span,
};

fn upgraded() -> Machine {
    let mut machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

fn invitation(machine: &Machine, worker: &str, ttl: Span) -> IssueToken {
    let terms = TokenTerms::Invitation { network: name("dmz") };
    IssueToken { expires: Some(machine.now.plus(ttl)), terms, ..token(worker, Role::Worker) }
}

#[test]
fn an_invitation_is_used_once_and_becomes_a_renewable_token() {
    let mut machine = upgraded();
    let invite = |worker| invitation(&machine, worker, Span::hours(1));
    let (one, late) = (invite("one"), invite("late"));
    machine.refused(Code::InvalidRequest, token("plain", Role::Worker));
    machine.refused(Code::InvalidRequest, IssueToken { role: Role::Admin, ..one.clone() });
    machine.refused(Code::OutOfRange, invitation(&machine, "long", Span::days(2)));
    machine.ok(one);
    machine.ok(late);
    machine.ok(enroll("one"));
    machine.refused(Code::TokenDead, enroll("one"));

    machine.wait(Span::days(60));
    machine.refused(Code::TokenDead, enroll("late"));
    machine.ok(RenewToken { name: name("one") });
    let row = machine.state.tokens().get(&name("one")).unwrap();
    assert_eq!((row.hash, &row.terms), ([9; 32], &TokenTerms::Worker { network: name("dmz") }));
    assert_eq!(row.expires, Some(machine.state.now().plus(caps::TOKEN_IDLE_TIMEOUT)));
}

fn reusable(machine: &Machine, text: &str, max_workers: u32) -> IssueToken {
    let terms = TokenTerms::ReusableInvitation { network: name("dmz"), max_workers };
    IssueToken { terms, ..invitation(machine, text, Span::days(30)) }
}

fn enroll(worker: &str) -> EnrollWorker {
    EnrollWorker { name: name(worker), hash: [9; 32] }
}

fn live_tokens(state: &State) -> Vec<&str> {
    let live = state.tokens().values().filter(|token| token.is_live(state.now()));
    live.map(|token| token.name.as_str()).collect()
}

pub(super) fn backup(machine: &mut Machine) -> State {
    machine.state.drain_ledger();
    machine.state.clone()
}

/// The backup, with the ledger entries that were made since.
pub(super) fn restored(mut backup: State, machine: &mut Machine) -> State {
    let (at, consumer_records) = (machine.now, FeedRecord::default());
    let params = RestoreParams { consumer_records, ..super::restore_params(at) };
    backup.restore(machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>), &params).unwrap();
    backup
}

#[test]
fn a_worker_is_invited_again_from_level_4_and_no_backup_revives_its_old_token() {
    let mut machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::THIRD });
    let invite = invitation(&machine, "one", Span::hours(1));
    machine.ok(invite.clone());
    machine.ok(enroll("one"));
    machine.refused(Code::AlreadyExists, invite.clone());
    machine.ok(RaiseLevel { to: Level::FOURTH });
    machine.ok(token("ci", Role::Auditor));
    machine.refused(Code::AlreadyExists, invitation(&machine, "ci", Span::hours(1)));
    machine.refused(Code::AlreadyExists, token("one", Role::Auditor));
    machine.refused(Code::OutOfRange, invitation(&machine, "one", Span::days(2)));

    let before = backup(&mut machine);
    machine.ok(IssueToken { hash: [1; 32], ..invite });
    assert_eq!(machine.state.tokens().get(&name("one")).unwrap().hash, [1; 32]);
    machine.ok(enroll("one"));
    assert_eq!(live_tokens(&machine.state), ["ci", "one"]);
    assert_eq!(live_tokens(&restored(before, &mut machine)), ["ci"]);
}

#[test]
fn a_reusable_invitation_is_bounded_and_gives_the_place_of_a_disconnected_worker_to_a_new_one() {
    let mut machine = upgraded();
    let pods = reusable(&machine, "pods", 2);
    assert_eq!(Command::from(pods.clone()).level(), Level::FOURTH);
    machine.refused(Code::OutOfRange, reusable(&machine, "pods", 257));
    machine.refused(Code::OutOfRange, IssueToken { expires: None, ..pods.clone() });
    machine.refused(Code::TooLong, reusable(&machine, &"p".repeat(55), 2));
    machine.ok(pods);
    machine.refused(Code::TokenDead, enroll("pods"));
    machine.ok(enroll("pods.a"));
    machine.refused(Code::TokenDead, enroll("pods.a"));
    machine.ok(enroll("pods.b"));
    machine.refused(Code::InUse, enroll("pods.c"));

    machine.ok(AnnounceNode { id: NodeId(1), client_address: "n:1".into(), version: "1".into() });
    machine.ok(ReportReachable { nodes: [NodeId(1)].into() });
    machine.ok(ReportWorkers { node: NodeId(1), workers: [(name("dmz"), [name("pods.a")].into())].into() });
    machine.wait(Span::minutes(1));
    let before = backup(&mut machine);
    machine.ok(enroll("pods.c"));
    assert_eq!(live_tokens(&machine.state), ["pods", "pods.a", "pods.c"]);
    assert_eq!(live_tokens(&restored(before, &mut machine)), ["pods", "pods.a"]);

    // Only the worker that is in use outlives a day, and it outlives the invitation too.
    for _ in 0..61 {
        machine.wait(Span::hours(12));
        machine.ok(RenewToken { name: name("pods.a") });
    }
    assert_eq!(live_tokens(&machine.state), ["pods.a"]);
    machine.refused(Code::TokenDead, enroll("pods.d"));
    machine.ok(reusable(&machine, "next", 2));
    machine.ok(enroll("next.a"));
    assert!(!machine.state.tokens().contains(&name("pods.c")), "dead workers are removed");
}

#[test]
fn revoking_or_replacing_a_reusable_invitation_revokes_its_workers() {
    for is_replaced in [false, true] {
        let mut machine = upgraded();
        for (invitation, worker) in [("pods", "pods.a"), ("pods.eu", "pods.eu.a")] {
            machine.ok(reusable(&machine, invitation, 2));
            machine.ok(enroll(worker));
        }
        let (before, others) = (backup(&mut machine), ["pods.eu", "pods.eu.a"]);
        if is_replaced {
            machine.ok(reusable(&machine, "pods", 2));
            assert_eq!(live_tokens(&machine.state), ["pods", "pods.eu", "pods.eu.a"]);
        } else {
            machine.ok(RevokeToken { name: name("pods"), reason: "leaked".into() });
            machine.refused(Code::TokenDead, enroll("pods.b"));
            assert_eq!(live_tokens(&machine.state), others);
        }
        assert_eq!(live_tokens(&restored(before, &mut machine)), others);
    }
}

#[test]
fn a_network_is_a_finding_until_every_reachable_node_has_a_worker_in_it() {
    let mut machine = upgraded();
    let finding_texts = |machine: &Machine| {
        let all = machine.state.findings_of_kinds(
            [Kind::WorkerMissing],
            &ResourceSelector::default(),
            machine.now,
            &BTreeMap::new(),
        );
        all.into_iter().map(|finding| finding.text).collect::<Vec<_>>()
    };
    let report = |node, network| ReportWorkers {
        node: NodeId(node),
        workers: [(name(network), [name("one")].into())].into(),
    };
    for id in [NodeId(1), NodeId(2)] {
        machine.ok(AnnounceNode { id, client_address: "n:1".into(), version: "1".into() });
    }
    machine.ok(ReportReachable { nodes: [NodeId(1), NodeId(2)].into() });
    let private = PutTarget { network: Some(name("dmz")), ..target("db") };
    assert_eq!(Command::from(private.clone()).level(), Level::THIRD);
    assert_ne!(private.server_key(), target("db").server_key(), "the same address is another server there");
    machine.ok(private);
    machine.ok(report(1, "office"));
    assert_eq!(
        finding_texts(&machine),
        ["Network `dmz` has no worker. Start one in that network, or check why it cannot connect."]
    );
    machine.ok(report(1, "dmz"));
    assert_eq!(
        finding_texts(&machine),
        ["No worker of network `dmz` is connected to `node-2`. Check that the workers can reach every node."]
    );
    machine.ok(ReportReachable { nodes: [NodeId(1)].into() });
    assert!(finding_texts(&machine).is_empty());
    machine.ok(ReportReachable { nodes: [NodeId(2)].into() });
    assert_eq!(
        finding_texts(&machine),
        ["Network `dmz` has no worker. Start one in that network, or check why it cannot connect."],
        "reports from an unreachable node are ignored"
    );

    machine.ok(target("db"));
    assert!(finding_texts(&machine).is_empty());
    machine.ok(ReportWorkers { node: NodeId(1), workers: BTreeMap::new() });
    assert!(machine.state.networks().is_empty());
}
