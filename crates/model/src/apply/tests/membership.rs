//! Node admission, removal and join tokens.

use super::{
    Machine, name,
    workers::{backup, restored},
};
use crate::{
    caps,
    command::{
        AdmitNode, AnnounceNode, ChangeCluster, ClusterChange, CreateJoinToken, Invitation, RaiseLevel,
        RemoveNode, RevokeJoinToken,
    },
    level::Level,
    name::NodeId,
    outcome::CommandEffect,
    refusal::Code,
    time::Span,
};

fn token(text: &str) -> CreateJoinToken {
    CreateJoinToken { name: name(text), hash: [7; 32], ttl: Span::hours(1), reason: "one more".into() }
}

fn admit(token: &str, storage: u8) -> AdmitNode {
    AdmitNode {
        invitation: Some(Invitation { token: name(token), hash: [7; 32] }),
        storage: [storage; 16],
        peer_address: "n:1".into(),
        learner: false,
        highest: NodeId(3),
    }
}

fn remove(node: u64) -> RemoveNode {
    RemoveNode { node: NodeId(node), reason: "the machine burned down".into(), highest: NodeId(3) }
}

#[test]
fn a_join_token_lets_one_node_in() {
    let mut machine = Machine::new();
    machine.ok(token("a"));
    machine.refused(Code::AlreadyExists, token("a"));
    assert_eq!(machine.ok(admit("a", 1)), CommandEffect::Admitted(NodeId(4)));
    assert_eq!(machine.ok(admit("a", 1)), CommandEffect::Admitted(NodeId(4)), "a retry gets the same id");
    machine.refused(Code::JoinToken, admit("a", 2));
    machine.refused(Code::JoinToken, admit("unknown", 2));
    machine.refused(Code::JoinToken, RevokeJoinToken { name: name("a"), reason: "late".into() });
    assert_eq!(machine.state.join_tokens().get(&name("a")).unwrap().used_by, Some(NodeId(4)));

    machine.ok(token("b"));
    let mut other = admit("b", 2);
    other.invitation = Some(Invitation { token: name("b"), hash: [8; 32] });
    machine.refused(Code::JoinToken, other);
    machine.ok(RevokeJoinToken { name: name("b"), reason: "not needed".into() });
    machine.refused(Code::JoinToken, admit("b", 2));

    machine.ok(token("c"));
    machine.wait(Span::hours(1));
    machine.refused(Code::JoinToken, admit("c", 2));
    assert_eq!(machine.state.memberships().len(), 1);
}

#[test]
fn a_restore_revives_no_join_token_that_was_revoked_or_used() {
    let mut machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(token("revoked"));
    machine.ok(token("used"));
    let before = backup(&mut machine);
    machine.ok(RevokeJoinToken { name: name("revoked"), reason: "leaked".into() });
    machine.ok(admit("used", 1));
    let state = restored(before, &mut machine);
    for text in ["revoked", "used"] {
        assert!(!state.join_tokens().get(&name(text)).unwrap().is_live(state.now()), "{text}");
    }
}

#[test]
fn a_join_token_needs_a_reason_and_a_ttl_within_bounds() {
    let mut machine = Machine::new();
    let with_ttl = |ttl| CreateJoinToken { ttl, ..token("a") };
    machine.refused(Code::OutOfRange, with_ttl(Span(caps::JOIN_TOKEN_MAX.0 + 1)));
    machine.refused(Code::OutOfRange, with_ttl(Span(caps::JOIN_TOKEN_MIN.0 - 1)));
    machine.refused(Code::TextRequired, CreateJoinToken { reason: " ".into(), ..token("a") });
    machine.ok(with_ttl(caps::JOIN_TOKEN_MAX));
}

#[test]
fn a_full_table_evicts_only_unusable_join_tokens() {
    let mut machine = Machine::new();
    for number in 0..caps::MAX_JOIN_TOKENS {
        machine.ok(token(&format!("t{number}")));
    }
    machine.refused(Code::TooLong, token("more"));
    machine.ok(RevokeJoinToken { name: name("t7"), reason: "not needed".into() });
    machine.ok(token("more"));
    assert_eq!(machine.state.join_tokens().len(), caps::MAX_JOIN_TOKENS);
    assert!(!machine.state.join_tokens().contains(&name("t7")));
}

#[test]
fn a_node_id_is_never_reused() {
    let mut machine = Machine::new();
    let announce = |id| AnnounceNode { id: NodeId(id), client_address: "c:1".into(), version: "1".into() };
    let by_key = |storage| AdmitNode { invitation: None, ..admit("none", storage) };
    assert_eq!(machine.ok(by_key(1)), CommandEffect::Admitted(NodeId(4)), "above the highest id in Raft");
    machine.ok(announce(6));
    assert_eq!(machine.ok(by_key(2)), CommandEffect::Admitted(NodeId(7)), "above all announced nodes");
    machine.ok(announce(7));
    machine.ok(remove(7));
    assert!(!machine.state.nodes().contains(&NodeId(7)));
    assert_eq!(machine.ok(by_key(3)), CommandEffect::Admitted(NodeId(8)), "above all removed nodes");
    machine.refused(Code::NodeRemoved, by_key(2));
    machine.refused(Code::NodeRemoved, announce(7));
    assert_eq!(machine.ok(remove(7)), CommandEffect::Unchanged);
    machine.refused(Code::UnknownNode, remove(9));
    machine.refused(Code::UnknownNode, remove(0));
    machine.refused(Code::TextRequired, RemoveNode { reason: String::new(), ..remove(8) });
    assert_eq!(
        machine.ok(remove(2)),
        CommandEffect::Changed,
        "an initial member can be removed without having announced itself"
    );
    let removed: Vec<_> = machine.state.removed_nodes().map(|(id, _)| id.0).collect();
    assert_eq!(removed, [2, 7]);
    machine.refused(Code::OutOfRange, AdmitNode { highest: NodeId(u64::MAX), ..by_key(9) });
}

#[test]
fn a_repeated_admission_updates_the_peer_address() {
    let mut machine = Machine::new();
    machine.ok(token("a"));
    machine.ok(admit("a", 1));
    machine.ok(AdmitNode { peer_address: "elsewhere:1".into(), ..admit("a", 1) });
    assert_eq!(machine.state.admission_of(NodeId(4)).unwrap().peer_address, "elsewhere:1");
    machine.refused(Code::InvalidRequest, AdmitNode { peer_address: String::new(), ..admit("a", 1) });
    let stolen = Some(Invitation { token: name("a"), hash: [8; 32] });
    machine.refused(Code::JoinToken, AdmitNode { invitation: stolen, ..admit("a", 1) });
}

#[test]
fn a_learner_stays_one_until_it_is_promoted() {
    let mut machine = Machine::new();
    machine.ok(token("a"));
    machine.ok(AdmitNode { learner: true, ..admit("a", 1) });
    let promote = |node| ChangeCluster {
        node: NodeId(node),
        change: ClusterChange::Promote,
        reason: "it has proven itself".into(),
    };
    assert!(machine.state.admission_of(NodeId(4)).unwrap().learner);
    assert_eq!(machine.ok(promote(4)), CommandEffect::Changed);
    assert!(!machine.state.admission_of(NodeId(4)).unwrap().learner);
    assert_eq!(machine.ok(promote(4)), CommandEffect::Unchanged);
    machine.refused(Code::UnknownNode, promote(5));
    machine.ok(remove(4));
    machine.refused(Code::UnknownNode, promote(4));
}
