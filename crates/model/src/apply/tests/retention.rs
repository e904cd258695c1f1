//! Pruning: old rows go, rows that something depends on stay, and nothing pruned becomes valid again.

use super::{
    findings::finding_objects,
    machine::{Machine, adopt, consumer, credential, name, revoke, schedule, single},
};
use crate::{
    RestoreParams, State,
    access::token::{Role, TokenTerms},
    caps,
    command::{
        AdoptedSecret, ConfirmRestore, IssueToken, LiftRevocation, PruneHistory, PutCredential, PutSchedule,
        RaiseLevel, Receipt, RecoverAdmin, ReleaseCredential, RemoveSchedule, RevokeToken,
    },
    feed::event::{ReasonCode, RevocationSubject},
    finding::Kind,
    ledger::{FeedRecord, LedgerChainError, LedgerEntry, RecordedState},
    level::Level,
    name::RevocationId,
    outcome::CommandEffect,
    refusal::Code,
    resource::credential::{Version, VersionState},
    retention::{HistoryKind, PrunedRows},
    time::Span,
    timing::Timing,
};

/// Enough rotations for the versions 2 to 6 to be beyond those that are always kept.
const ROTATIONS: u32 = caps::MIN_KEPT_VERSIONS as u32 + 5;

fn machine() -> Machine {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine
}

impl Machine {
    fn rotate_times(&mut self, count: u32) {
        for _ in 0..count {
            let id = self.trigger();
            self.run(id);
        }
    }

    fn finish_revocation(&mut self) {
        let id = self.credential().rotation.unwrap();
        self.run(id);
    }

    /// Lets `span` pass without running the schedule, and prunes.
    fn prune_after(&mut self, span: Span) {
        self.now = self.now.plus(span);
        let is_due = self.state.has_prunable_history(self.now);
        assert_eq!(self.ok_by("system", PruneHistory {}) == CommandEffect::Changed, is_due);
    }

    fn missing_versions(&self) -> Vec<u32> {
        let is_missing = |number: &u32| !self.state.versions().contains(&(name("orders-db"), *number));
        (1..self.state.next_version(&name("orders-db"))).filter(is_missing).collect()
    }

    fn revocation_numbers(&self) -> Vec<u64> {
        self.state.revocations().keys().map(|id| id.0).collect()
    }

    fn token_names(&self) -> Vec<&str> {
        self.state.tokens().values().map(|token| token.name.as_str()).collect()
    }

    fn issue_token(&mut self, text: &str, principal: &str, role: Role, ttl: Option<Span>) {
        let expires = ttl.map(|ttl| self.now.plus(ttl));
        self.ok(IssueToken { role, expires, ..IssueToken::admin(name(text), principal.into(), [7; 32]) });
    }
}

fn whole_credential() -> RevocationSubject {
    RevocationSubject::Credential(name("orders-db"))
}

#[test]
fn old_versions_are_pruned_and_counted_except_the_first_and_the_newest() {
    let mut machine = machine();
    machine.rotate_times(ROTATIONS);
    let ended = machine.now;
    machine.prune_after(Span(caps::HISTORY_RETENTION.0 - 1));
    assert_eq!(machine.missing_versions(), [0_u32; 0]);
    machine.prune_after(Span(1));
    assert_eq!(machine.missing_versions(), [2, 3, 4, 5, 6]);
    let pruned = machine.state.pruned(&HistoryKind::Versions(name("orders-db")));
    assert_eq!(pruned, Some(PrunedRows { count: 5, until: ended, highest: 6 }));
    let old = RevocationSubject::Version(name("orders-db"), 3);
    let refusal = machine.send("alice", revoke(old, ReasonCode::KeyCompromise)).unwrap_err();
    assert!(refusal.message.contains("was pruned"), "{refusal:?}");
    machine.rotate_times(1);
    assert_eq!(machine.credential().current, Some(ROTATIONS + 2));
}

#[test]
fn nothing_is_due_below_level_4() {
    let mut machine = Machine::with_credential(single());
    machine.ok(RaiseLevel { to: Level::THIRD });
    machine.rotate_times(ROTATIONS);
    assert!(!machine.state.has_prunable_history(machine.now.plus(caps::HISTORY_RETENTION)));
}

#[test]
fn too_many_versions_are_pruned_regardless_of_their_age() {
    let mut machine = machine();
    machine.rotate_times(2);
    let proven = machine.version(2);
    let last = u32::try_from(caps::MAX_KEPT_VERSIONS).unwrap() + 10;
    for number in 4..=last {
        machine
            .state
            .resource
            .versions
            .put((name("orders-db"), number), Version { number, ..proven.clone() });
    }
    machine.prune_after(Span(0));
    assert_eq!(machine.missing_versions(), [4, 5, 6, 7, 8, 9, 10], "rotations still name the first three");
}

#[test]
fn unproven_held_and_unacknowledged_versions_stay() {
    let mut machine = machine();
    machine.rotate_times(ROTATIONS);
    machine.state.resource.versions.update(&(name("orders-db"), 2), |version| version.refused = None);
    machine.ok(revoke(whole_credential(), ReasonCode::Hold));
    machine.prune_after(caps::HISTORY_RETENTION);
    assert_eq!((machine.missing_versions(), machine.revocation_numbers()), (vec![], vec![1]));
    machine.ok(LiftRevocation { id: RevocationId(1), reason: "a false alarm".into() });

    machine.ok(consumer("edge", true));
    machine.state.resource.consumers.update(&name("edge"), |consumer| {
        (consumer.since, consumer.enforced, consumer.received) = Default::default();
    });
    machine.deliver("edge");
    let revision = machine.version(4).revoked_revision.unwrap();
    let others = [(1, revision - 1), (revision + 1, machine.state.revision())];
    assert_eq!(machine.send_receipt("edge", Receipt::Enforced, &others), []);
    machine.prune_after(Span(0));
    assert_eq!(machine.missing_versions(), [3, 5, 6]);
    machine.state.prune_event(revision);
    machine.prune_after(Span(0));
    assert_eq!(machine.missing_versions(), [3, 5, 6], "a pruned event is no acknowledgement");
}

#[test]
fn a_revocation_stays_until_it_is_old_proven_and_acknowledged_and_keeps_its_evidence() {
    let mut machine = machine();
    machine.rotate_times(1);
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    machine.prune_after(caps::HISTORY_RETENTION);
    assert_eq!(machine.revocation_numbers(), [1], "the target has not refused the version yet");
    machine.finish_revocation();

    machine.ok(consumer("edge", true));
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    machine.finish_revocation();
    machine.prune_after(Span(0));
    assert_eq!(machine.revocation_numbers(), [2], "it is recent");
    machine.prune_after(caps::HISTORY_RETENTION);
    assert_eq!(machine.revocation_numbers(), [2], "`edge` has not acknowledged it");
    machine.deliver("edge");
    let revision = machine.version(3).revoked_revision.unwrap();
    machine.enforce("edge", revision);
    machine.prune_after(Span(0));
    assert_eq!(machine.revocation_numbers(), [0_u64; 0]);
    assert_eq!(machine.state.pruned(&HistoryKind::Revocations).map(|pruned| pruned.count), Some(2));
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    assert_eq!(machine.revocation_numbers(), [3], "numbers are not reused");
}

#[test]
fn a_version_stays_as_long_as_the_revocation_that_names_it() {
    let mut machine = machine();
    machine.rotate_times(2);
    machine.ok(revoke(RevocationSubject::Version(name("orders-db"), 3), ReasonCode::Hold));
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    machine.finish_revocation();
    machine.rotate_times(ROTATIONS - 3);
    machine.now = machine.now.plus(Span::days(1));
    machine.ok(LiftRevocation { id: RevocationId(1), reason: "it has ended".into() });
    machine.prune_after(Span(caps::HISTORY_RETENTION.0 - 1));
    assert_eq!((machine.missing_versions(), machine.revocation_numbers()), (vec![2, 4, 5, 6], vec![1]));
    machine.prune_after(Span(1));
    assert_eq!((machine.missing_versions(), machine.revocation_numbers()), (vec![2, 3, 4, 5, 6], vec![]));
}

#[test]
fn a_removed_credential_keeps_its_version_numbers_reserved() {
    let mut machine = machine();
    machine.rotate_times(5);
    machine.ok(RemoveSchedule { name: name("nightly") });
    machine.ok(ReleaseCredential { name: name("orders-db"), reason: "it moved".into() });
    machine.prune_after(caps::HISTORY_RETENTION);
    assert_eq!((machine.missing_versions(), machine.state.rotations().len()), (vec![2, 3, 4], 0));
    let declare = |version| PutCredential {
        adopt: Some(AdoptedSecret { version, ..adopt(&single()) }),
        ..credential("orders-db", single())
    };
    machine.send("alice", declare(2)).unwrap_err();
    machine.ok(declare(7));
}

#[test]
fn ended_tokens_are_pruned_after_the_retention() {
    let mut machine = machine();
    machine.issue_token("root", "root", Role::Admin, None);
    machine.issue_token("expired", "ci", Role::Auditor, Some(Span::days(1)));
    machine.issue_token("revoked", "ops", Role::Auditor, None);
    machine.issue_token("valid", "audit", Role::Auditor, Some(Span::days(1_000)));
    machine.ok(RevokeToken { name: name("revoked"), reason: "leaked".into() });
    machine.prune_after(caps::HISTORY_RETENTION);
    assert_eq!(machine.token_names(), ["expired", "root", "valid"]);
    machine.prune_after(Span::days(1));
    assert_eq!(machine.token_names(), ["root", "valid"]);
    assert_eq!(machine.state.pruned(&HistoryKind::Tokens).map(|pruned| pruned.count), Some(2));
}

#[test]
fn the_last_token_of_a_consumer_or_backup_job_stays_as_the_cause_until_it_is_replaced() {
    let mut machine = machine();
    machine.ok(consumer("edge", true));
    let edge_token = |machine: &Machine, text: &str, days| IssueToken {
        role: Role::Consumer,
        consumer: Some(name("edge")),
        expires: Some(machine.now.plus(Span::days(days))),
        ..IssueToken::admin(name(text), "edge".into(), [7; 32])
    };
    machine.ok(edge_token(&machine, "edge-1", 90));
    machine.ok(edge_token(&machine, "edge-2", 100));
    machine.issue_token("nightly", "ci", Role::Backup, Some(Span::days(90)));
    machine.prune_after(Span::days(1_000));
    assert_eq!(machine.token_names(), ["edge-2", "nightly"]);
    assert_eq!(finding_objects(&machine, Kind::AccessEnding), ["token/edge-2", "token/nightly"]);

    machine.ok(edge_token(&machine, "edge-3", 90));
    machine.prune_after(Span(0));
    assert_eq!(machine.token_names(), ["edge-3", "nightly"]);
}

#[test]
fn bootstrap_and_recovery_tokens_stay_so_that_their_secrets_cannot_be_registered_again() {
    let mut machine = machine();
    machine.issue_token("bootstrap", "bootstrap", Role::Admin, None);
    let recover = RecoverAdmin {
        name: name("recovered"),
        principal: "ann".into(),
        hash: [1; 32],
        reason: "lost".into(),
    };
    machine.ok(recover.clone());
    machine.ok(RevokeToken { name: name("bootstrap"), reason: "replaced".into() });
    machine.prune_after(Span::days(1_000));
    assert_eq!(machine.token_names(), ["bootstrap", "recovered"]);
    assert_eq!(machine.ok(recover), CommandEffect::Unchanged);
    assert!(machine.state.tokens().values().all(|token| !token.is_live(machine.now)));
}

#[test]
fn an_ended_token_stays_while_a_live_one_depends_on_it() {
    let mut machine = machine();
    for text in ["ann-1", "ann-2"] {
        machine.issue_token(text, "ann", Role::Operator, Some(Span::days(1)));
    }
    machine.issue_token("job", "Ann", Role::Backup, None);
    let network = name::<crate::name::NetworkName>("dmz");
    let worker = |text: &str, expires, terms| crate::access::token::Token {
        name: name(text),
        principal: text.into(),
        role: Role::Worker,
        expires,
        terms,
        ..machine.state.tokens().get(&name("job")).unwrap().clone()
    };
    let reusable = TokenTerms::ReusableInvitation { network: network.clone(), max_workers: 1 };
    let replica = TokenTerms::WorkerReplica { network, invitation: name("pool") };
    for token in [worker("pool", Some(machine.now), reusable), worker("pool.a", None, replica)] {
        machine.state.access.tokens.put(token.name.clone(), token);
    }
    machine.prune_after(Span::days(1_000));
    assert_eq!(machine.token_names(), ["ann-2", "job", "pool", "pool.a"]);
}

fn restore(
    machine: &mut Machine,
    mut backup: State,
    entries: Vec<LedgerEntry>,
    consumer_records: FeedRecord,
) {
    let params =
        RestoreParams { backup_at: backup.now(), consumer_records, ..super::restore_params(machine.now) };
    backup.restore(entries.into_iter().map(Ok::<_, LedgerChainError>), &params).unwrap();
    machine.state = backup;
}

#[test]
fn a_backup_from_before_the_pruning_revives_nothing() {
    let mut machine = machine();
    machine.issue_token("root", "root", Role::Admin, None);
    machine.issue_token("ci", "ci", Role::Backup, None);
    machine.rotate_times(1);
    machine.state.drain_ledger();
    let backup = machine.state.clone();
    machine.ok(RevokeToken { name: name("ci"), reason: "leaked".into() });
    machine.ok(revoke(whole_credential(), ReasonCode::KeyCompromise));
    machine.finish_revocation();
    machine.rotate_times(ROTATIONS);
    machine.prune_after(caps::HISTORY_RETENTION);
    assert!(machine.missing_versions().contains(&2) && machine.token_names() == ["root"]);
    machine.ok(IssueToken { role: Role::Backup, ..IssueToken::admin(name("ci"), "ci".into(), [8; 32]) });

    let entries = machine.state.drain_ledger();
    restore(&mut machine, backup, entries, FeedRecord::default());
    assert_eq!((machine.version_state(2), machine.version(2).sealed), (VersionState::Destroyed, None));
    assert!(!machine.state.tokens().get(&name("ci")).unwrap().is_live(machine.now));
    assert!(!machine.state.has_prunable_history(machine.now));
    machine.refused(Code::Observing, PruneHistory {});
    machine.ok(ConfirmRestore { reason: "checked".into() });
    machine.prune_after(Span(0));
    assert!(machine.missing_versions().contains(&3), "what the ledger brought back is pruned again");
}

#[test]
fn a_consumers_record_does_not_revive_a_pruned_version() {
    let mut machine = machine();
    machine.rotate_times(ROTATIONS);
    machine.prune_after(caps::HISTORY_RETENTION);
    let current = machine.credential().current.unwrap();
    let snapshot = [(3, RecordedState::Active), (current, RecordedState::Tainted)];
    let snapshot = snapshot.map(|(number, state)| ((name("orders-db"), number), state));
    let mut record = FeedRecord::default();
    record.add_snapshot(machine.state.revision() + 1, snapshot.into()).unwrap();
    let backup = machine.state.clone();
    restore(&mut machine, backup, Vec::new(), record);
    assert_eq!(machine.credential().current, Some(current));
    assert!(machine.missing_versions().contains(&3));
}

#[test]
fn pruned_rows_keep_their_number_and_fields() {
    use crate::table::{Row as _, encode};
    let row = PrunedRows { count: 1, until: crate::time::Time(2), highest: 3 };
    assert_eq!(serde_json::to_string(&row).unwrap(), r#"{"count":1,"until":2,"highest":3}"#);
    let kinds = [
        HistoryKind::Versions(name("c")),
        HistoryKind::Revocations,
        HistoryKind::Tokens,
        HistoryKind::Rotations,
    ];
    assert_eq!(kinds.map(|kind| encode(&kind)), [vec![0, 1, b'c'], vec![1], vec![2], vec![3]]);
    assert_eq!(PrunedRows::TAG, 210);
}

#[test]
fn a_pruned_aborted_version_is_not_lost() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let timing = Timing::Every { period: Span::days(365), phase: Span(0) };
    machine.ok(PutSchedule { timing, ..schedule("nightly", "orders-db") });
    for _ in 0..ROTATIONS {
        super::ledger_replay::publish_and_abort(&mut machine);
    }
    machine.prune_after(caps::HISTORY_RETENTION);
    assert!(machine.missing_versions().contains(&2));
    assert!(!machine.state.is_lost_version(&name("orders-db"), 2));
}
