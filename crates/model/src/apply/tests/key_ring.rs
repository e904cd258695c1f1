//! The three phases of a key ring's rotation.

pub(super) mod unknown_replicas;

use super::{
    Machine,
    key_expiry::finding_texts,
    machine::{
        adopt, begin, consumer, credential, failed, identity, overlapping, revoke, schedule, target, unknown,
    },
    name, workers,
};
use crate::{
    State,
    command::{
        AbortRotation, Command, ConfirmRestore, EndJob, LiftRevocation, LockIdentity, PauseSchedule,
        PutConsumer, PutCredential, PutTarget, RaiseLevel, Receipt, ReleaseCredential, RemoveSchedule,
        ReportReencryption, ResumeSchedule, StartJob, TakeTurn, TriggerSchedule, WaiveReceipt,
    },
    feed::event::{
        EventKind::{CredentialRevoked, CredentialRotated, CredentialStaged},
        ReasonCode, RevocationSubject,
    },
    feed::turn::SwitchPermission,
    finding::Kind,
    ledger::LedgerChainError,
    level::Level,
    name::{RevocationId, RotationId},
    outcome::CommandEffect,
    process::{
        attempt::{FailureClass, Job, Step},
        rotation::RotationStage as Stage,
    },
    refusal::Code,
    resource::{
        credential::Strategy,
        key_ring::{KeyRingPolicy, KeyRole},
        target::ProviderProfile,
    },
    time::Span,
};

const LIFETIME: Span = Span::hours(2);
const CACHE: Span = Span::minutes(5);
const TOKENS: KeyRingPolicy =
    KeyRingPolicy { token_lifetime: LIFETIME, jwks_max_age: None, encrypts_data: false };
const JWKS: KeyRingPolicy = KeyRingPolicy { jwks_max_age: Some(CACHE), ..TOKENS };
const DATA: KeyRingPolicy = KeyRingPolicy { token_lifetime: Span(0), encrypts_data: true, ..TOKENS };

fn key_target() -> PutTarget {
    PutTarget { profile: Some(ProviderProfile { has_key_ring: true, ..Default::default() }), ..target("db") }
}

fn key(policy: KeyRingPolicy) -> PutCredential {
    let mut put = credential("orders-db", overlapping());
    put.settings.key_ring = Some(Box::new(policy));
    put
}

fn party(text: &str, role: KeyRole) -> PutConsumer {
    let mut put = consumer(text, true);
    put.subscription.all = false;
    put.subscription.credentials.insert(name("orders-db"));
    put.settings.key_role = role;
    put
}

fn without_consumers(policy: KeyRingPolicy) -> Machine {
    let mut machine = Machine::new();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    machine.ok(identity("orders"));
    machine.ok(key_target());
    machine.ok(PutCredential { adopt: Some(adopt(&overlapping())), ..key(policy) });
    machine.ok(schedule("nightly", "orders-db"));
    machine
}

fn distributing(policy: KeyRingPolicy) -> (Machine, RotationId) {
    let mut machine = without_consumers(policy);
    machine.ok(party("signer", KeyRole::Signer));
    machine.ok(party("verifier", KeyRole::Verifier));
    let id = machine.trigger();
    assert_eq!(machine.run(id), [Step::Prepare, Step::Install]);
    (machine, id)
}

fn draining(policy: KeyRingPolicy) -> (Machine, RotationId) {
    let (mut machine, id) = distributing(policy);
    acknowledge(&mut machine, "verifier");
    machine.wait(CACHE);
    assert_eq!(machine.run(id), [Step::Verify, Step::Publish]);
    (machine, id)
}

fn acknowledge(machine: &mut Machine, consumer: &str) {
    machine.deliver(consumer);
    assert_eq!(machine.send_receipt(consumer, Receipt::Enforced, &[(1, machine.state.revision())]), []);
}

fn waive(machine: &mut Machine, consumer: &str) {
    let revision = machine.state.revision();
    machine.ok(WaiveReceipt {
        consumer: name(consumer),
        revision,
        reason: "it is down".into(),
        lasts: Span(0),
    });
}

fn ring(machine: &Machine) -> Vec<u32> {
    machine.state.key_ring(&machine.credential()).iter().map(|version| version.number).collect()
}

fn abort(id: RotationId) -> AbortRotation {
    AbortRotation { id, reason: "errors".into() }
}

fn revoke_key(number: u32, code: ReasonCode) -> Command {
    revoke(RevocationSubject::Version(name("orders-db"), number), code).into()
}

pub(super) fn reencrypted(consumer: Option<&str>, version: u32) -> ReportReencryption {
    ReportReencryption {
        credential: name("orders-db"),
        version,
        consumer: consumer.map(name),
        reason: String::new(),
    }
}

#[track_caller]
fn assert_stalls(machine: &mut Machine, id: RotationId, awaited: &str) {
    machine.wait(Span::days(90));
    assert_eq!((machine.run(id), machine.credential().rotation), (vec![], Some(id)));
    let findings = finding_texts(machine, &[Kind::KeyRotationWaiting]);
    assert!(findings.contains(awaited), "{findings:?}");
}

#[track_caller]
fn assert_waits_exactly(machine: &mut Machine, id: RotationId, span: Span) {
    machine.wait(Span(span.0 - 1));
    assert_eq!(machine.run(id), []);
    machine.wait(Span(1));
    assert_ne!(machine.run(id), []);
}

#[test]
fn each_phase_waits_for_its_consumers_without_a_deadline() {
    let (mut machine, id) = distributing(TOKENS);
    assert_stalls(&mut machine, id, "`verifier` to accept the new key");
    assert_eq!(ring(&machine), [1, 2]);
    acknowledge(&mut machine, "verifier");
    machine.run(id);
    assert_stalls(&mut machine, id, "`signer` to sign");
    assert_eq!(ring(&machine), [2, 1]);
    acknowledge(&mut machine, "signer");
    assert_waits_exactly(&mut machine, id, LIFETIME);
    assert_eq!(ring(&machine), [2]);
    assert_stalls(&mut machine, id, "`verifier` to drop the old key");
    machine.refused(Code::PastAbort, abort(id));
    acknowledge(&mut machine, "verifier");
    assert_eq!(machine.run(id), [Step::ProveRefused]);
    assert_eq!(machine.stage(id), Stage::Settled);
    assert_eq!(machine.feed(), [CredentialStaged, CredentialRotated, CredentialRevoked]);
    assert_eq!((machine.version(1).sealed, machine.version(1).refused), (None, None));
}

fn start_job(machine: &mut Machine, job: &str) {
    let (credential, consumer) = (name("orders-db"), name("batch"));
    machine.ok(StartJob { credential, name: name(job), consumer, version: None, ttl: Span::days(2) });
}

/// A job of the consumer `batch` has outlasted `jobWait`, and the consumer has acknowledged the staged key.
fn distributing_with_job(policy: KeyRingPolicy, role: KeyRole, required: bool) -> (Machine, RotationId) {
    let mut machine = without_consumers(policy);
    machine.ok(PutConsumer { required, ..party("batch", role) });
    start_job(&mut machine, "import");
    let id = machine.trigger();
    machine.wait(crate::caps::JOB_WAIT);
    machine.perform(id, &[Step::Prepare, Step::Install]);
    acknowledge(&mut machine, "batch");
    (machine, id)
}

#[test]
fn signers_switch_only_after_the_jobs_that_would_refuse_the_new_key() {
    for policy in [TOKENS, JWKS, DATA, KeyRingPolicy::default()] {
        for role in [KeyRole::Signer, KeyRole::Verifier, KeyRole::Both] {
            for required in [false, true] {
                let (mut machine, id) = distributing_with_job(policy, role, required);
                machine.wait(CACHE);
                start_job(&mut machine, "has-the-new-key");
                assert_eq!(machine.stage(id) == Stage::Distribute, role.verifies(), "{policy:?} {role:?}");
                let (credential, consumer) = (name("orders-db"), Some(name("batch")));
                machine.ok(EndJob { credential, name: name("import"), consumer, reason: String::new() });
                assert_eq!(machine.stage(id), Stage::Verify);
            }
        }
    }
}

#[test]
fn the_replacement_of_a_revoked_key_waits_for_no_job() {
    for revoked in [1, 2] {
        let (mut machine, id) = distributing_with_job(TOKENS, KeyRole::Verifier, true);
        machine.ok(revoke_key(revoked, ReasonCode::KeyCompromise));
        assert_eq!(machine.run(id)[0], Step::Retire);
        acknowledge(&mut machine, "batch");
        machine.run(id);
        assert_eq!(machine.credential().current, Some(revoked + 1));
    }
}

#[test]
fn without_consumers_the_cache_time_and_the_whole_overlap_pass() {
    let mut machine = without_consumers(JWKS);
    let id = machine.trigger();
    machine.run(id);
    for span in [CACHE, Span::hours(3), CACHE] {
        assert_waits_exactly(&mut machine, id, span);
    }
    assert_eq!(machine.stage(id), Stage::Settled);
}

#[test]
fn lowering_the_cache_time_does_not_shorten_the_wait_for_cached_copies() {
    let mut machine = without_consumers(JWKS);
    machine.ok(key(TOKENS));
    let id = machine.trigger();
    machine.run(id);
    assert_waits_exactly(&mut machine, id, CACHE);
}

#[test]
fn a_verifier_that_registers_during_the_distribution_is_awaited() {
    let (mut machine, id) = distributing(TOKENS);
    machine.ok(party("late", KeyRole::Both));
    acknowledge(&mut machine, "verifier");
    assert_stalls(&mut machine, id, "for consumer `late` to");
    acknowledge(&mut machine, "late");
    assert_eq!(machine.stage(id), Stage::Verify);
}

#[test]
fn a_pruned_announcement_does_not_count_as_acknowledged() {
    let (mut machine, id) = distributing(TOKENS);
    machine.append_events(1);
    machine.state.prune_event(1);
    machine.deliver("verifier");
    machine.enforce("verifier", 2);
    assert_eq!(machine.stage(id), Stage::Distribute);
}

#[test]
fn an_acknowledgement_during_a_hold_does_not_count() {
    let (mut machine, id) = distributing(TOKENS);
    machine.ok(revoke_key(2, ReasonCode::Hold));
    assert_eq!(ring(&machine), [1]);
    acknowledge(&mut machine, "verifier");
    machine.ok(LiftRevocation { id: RevocationId(1), reason: "false alarm".into() });
    assert_eq!(machine.stage(id), Stage::Distribute);
    acknowledge(&mut machine, "verifier");
    assert_eq!(machine.stage(id), Stage::Verify);
}

#[test]
fn instances_take_turns_for_a_staged_key_even_after_the_phase_has_ended() {
    let (mut machine, _) = distributing(TOKENS);
    acknowledge(&mut machine, "verifier");
    let turn = |instance: &str| TakeTurn { consumer: name("signer"), instance: instance.into(), revision: 1 };
    for (instance, expected) in [("a", SwitchPermission::Now), ("b", SwitchPermission::Later)] {
        machine.ok(turn(instance));
        assert_eq!(machine.state.switch_permission(&machine.consumer("signer"), instance, 1), expected);
    }
}

#[test]
fn an_abort_in_the_first_phase_drops_the_candidate() {
    let (mut machine, id) = distributing(TOKENS);
    machine.ok(abort(id));
    assert_eq!(machine.run(id), [Step::Rollback]);
    assert_eq!((machine.stage(id), ring(&machine)), (Stage::Aborted, vec![1]));
    assert_eq!(machine.feed(), [CredentialStaged, CredentialRevoked]);
}

#[test]
fn an_abort_in_the_second_phase_keeps_the_new_key_until_its_tokens_expire() {
    let (mut machine, id) = draining(TOKENS);
    machine.ok(abort(id));
    machine.run(id);
    assert_stalls(&mut machine, id, "`signer`");
    assert_eq!(ring(&machine), [1, 2]);
    acknowledge(&mut machine, "signer");
    assert_waits_exactly(&mut machine, id, LIFETIME);
    acknowledge(&mut machine, "verifier");
    machine.run(id);
    assert_eq!((machine.stage(id), ring(&machine)), (Stage::Aborted, vec![1]));
}

#[test]
fn a_revoked_key_leaves_at_once_and_its_replacement_waits_only_for_verifiers() {
    let (mut machine, id) = draining(JWKS);
    machine.ok(revoke_key(2, ReasonCode::KeyCompromise));
    assert_eq!(ring(&machine), [1]);
    assert_eq!(machine.run(id), [Step::Retire, Step::Prepare, Step::Install]);
    assert_eq!((machine.credential().current, ring(&machine)), (None, vec![3, 1]));
    waive(&mut machine, "verifier");
    assert_eq!(machine.run(id), [Step::Verify, Step::Publish]);
    assert!(finding_texts(&machine, &[Kind::RevokedKeyTrusted]).contains("`verifier` may still trust it"));
    acknowledge(&mut machine, "verifier");
    assert!(finding_texts(&machine, &[Kind::RevokedKeyTrusted]).is_empty());
    assert_waits_exactly(&mut machine, id, CACHE);
    assert_eq!((machine.stage(id), ring(&machine)), (Stage::Drain, vec![3, 1]));
}

#[test]
fn a_revoked_key_leaves_the_stores_at_once_and_again_after_a_write_that_may_still_arrive() {
    let (mut machine, id) = distributing(TOKENS);
    acknowledge(&mut machine, "verifier");
    machine.perform(id, &[Step::Verify]);
    let fence = machine.begin(Job::Rotation(id), Step::Publish);
    let deadline = machine.rotation(id).progress.attempt.unwrap().deadline;
    machine.ok(revoke_key(2, ReasonCode::KeyCompromise));
    machine.finish(Job::Rotation(id), fence, unknown());
    machine.perform(id, &[Step::Retire]);
    assert_eq!(
        (machine.stage(id), machine.rotation(id).progress.retry.not_before),
        (Stage::Retire, deadline)
    );
    machine.wait_until(deadline);
    assert_eq!(machine.run(id), [Step::Retire, Step::Prepare, Step::Install]);
}

#[test]
fn an_encryption_key_stays_until_every_consumer_has_reported() {
    let (mut machine, id) = draining(DATA);
    machine.refused(Code::NotYet, reencrypted(Some("verifier"), 2));
    waive(&mut machine, "signer");
    machine.refused(Code::Conflict, reencrypted(Some("verifier"), 1));
    machine.refused(Code::InvalidRequest, reencrypted(None, 2));
    machine.ok(reencrypted(Some("verifier"), 2));
    assert_stalls(&mut machine, id, "for consumer `signer` to report");
    machine.ok(reencrypted(Some("signer"), 2));
    assert_eq!(machine.ok(reencrypted(Some("signer"), 2)), CommandEffect::Unchanged);
    assert_eq!(machine.run(id), [Step::Retire]);
}

#[test]
fn a_signer_that_fails_after_its_acknowledgement_makes_every_consumer_reencrypt_again() {
    let (mut machine, id) = draining(DATA);
    acknowledge(&mut machine, "signer");
    machine.ok(reencrypted(Some("verifier"), 2));
    let (revision, detail) = (machine.state.revision(), "its file was overwritten".to_owned());
    assert_eq!(machine.send_receipt("signer", Receipt::Failed { detail }, &[(revision, revision)]), []);
    machine.refused(Code::NotYet, reencrypted(Some("signer"), 2));
    acknowledge(&mut machine, "signer");
    machine.ok(reencrypted(Some("signer"), 2));
    assert_stalls(&mut machine, id, "for consumer `verifier` to report");
}

#[test]
fn an_abort_needs_new_reencryption_reports() {
    let (mut machine, id) = draining(DATA);
    acknowledge(&mut machine, "signer");
    machine.ok(reencrypted(Some("signer"), 2));
    machine.ok(abort(id));
    machine.run(id);
    acknowledge(&mut machine, "signer");
    assert_stalls(&mut machine, id, "`signer`, `verifier` to report");
}

#[test]
fn an_encryption_key_without_consumers_waits_for_an_admin() {
    let mut machine = without_consumers(DATA);
    let id = machine.trigger();
    machine.run(id);
    assert_stalls(&mut machine, id, "an admin");
    machine.ok(reencrypted(None, 2));
    assert_eq!(machine.run(id), [Step::Retire, Step::ProveRefused]);
}

#[test]
fn an_encryption_key_is_destroyed_early_only_after_the_loss_is_accepted() {
    let mut machine = without_consumers(DATA);
    machine.refused(Code::InUse, revoke_key(1, ReasonCode::KeyCompromise));
    machine.refused(Code::InUse, ReleaseCredential { name: name("orders-db"), reason: "unused".into() });
    machine.ok(PutCredential { adopt: Some(adopt(&other_user())), ..credential("other", other_user()) });
    machine.ok(LockIdentity { name: name("orders"), reason: "suspicious".into() });
    assert!(ring(&machine).is_empty() && machine.version_state(1).is_live());
    assert_eq!(machine.state.credentials().get(&name("other")).unwrap().current, None);
    machine.ok(key(TOKENS));
    machine.ok(revoke_key(1, ReasonCode::KeyCompromise));
}

#[test]
fn a_bulk_revocation_spares_an_encryption_key_and_replaces_it_for_new_data() {
    let mut machine = without_consumers(DATA);
    machine.ok(PutCredential { adopt: Some(adopt(&other_user())), ..credential("other", other_user()) });
    let waiting = machine.trigger();
    machine.run(waiting);
    machine.ok(revoke(RevocationSubject::Identity(name("orders")), ReasonCode::KeyCompromise));
    assert_eq!(machine.state.credentials().get(&name("other")).unwrap().current, None);
    assert!(finding_texts(&machine, &[Kind::EndOutstanding]).contains("did not revoke `orders-db`"));

    machine.run(machine.state.blocking_rotation(&name("other")).unwrap());
    let id = machine.credential().rotation.unwrap();
    machine.run(id);
    assert_eq!(ring(&machine), [3, 2, 1]);
    machine.ok(reencrypted(None, 3));
    machine.run(id);
    assert_eq!(ring(&machine), [3]);
}

fn other_user() -> Strategy {
    Strategy::Overlapping { username: "other".into() }
}

/// A trust bundle and its certificate `web`, which has no schedule.
fn with_certificate() -> Machine {
    let mut machine = without_consumers(KeyRingPolicy::default());
    let profile = Some(ProviderProfile { is_certificate: true, ..Default::default() });
    let params = [("addresses".to_owned(), "web:443".to_owned())].into();
    machine.ok(PutTarget { profile, params, ..target("pki") });
    let mut web = PutCredential { adopt: Some(adopt(&other_user())), ..credential("web", other_user()) };
    web.settings.issued_by = Some(name("orders-db"));
    machine.refused(Code::InvalidRequest, web.clone());
    machine.ok(PutCredential { target: name("pki"), ..web });
    machine
}

/// A trust bundle in phase 2. Returns its rotation, and that of its certificate `web`.
fn reissuing() -> (Machine, RotationId, RotationId) {
    let mut machine = with_certificate();
    machine.ok(schedule("web", "web"));
    let id = machine.trigger();
    machine.run(id);
    let reissue = machine.state.blocking_rotation(&name("web")).unwrap();
    (machine, id, reissue)
}

#[test]
fn a_postponed_reissue_starts_when_its_obstacle_is_gone() {
    type Change = fn(&mut Machine);
    fn rotation(machine: &Machine) -> Option<RotationId> {
        machine.state.blocking_rotation(&name("web"))
    }
    let obstacles: [(&str, Change, Change); 4] = [
        (
            "no schedule",
            |it| drop(it.ok(RemoveSchedule { name: name("web") })),
            |it| drop(it.ok(schedule("web", "web"))),
        ),
        (
            "pause",
            |it| drop(it.ok(PauseSchedule { name: name("web"), reason: "the sale".into(), until: None })),
            |it| drop(it.ok(ResumeSchedule { name: name("web") })),
        ),
        (
            "hold",
            |it| drop(it.ok(revoke(RevocationSubject::Credential(name("web")), ReasonCode::Hold))),
            |it| drop(it.ok(LiftRevocation { id: RevocationId(1), reason: "false alarm".into() })),
        ),
        (
            "abort",
            |it| {
                it.ok(TriggerSchedule { name: name("web") });
                let id = rotation(it).unwrap();
                it.perform(id, &[Step::Prepare, Step::Install]);
                it.ok(abort(id));
            },
            |it| {
                let id = rotation(it).unwrap();
                it.run(id);
            },
        ),
    ];
    // An abort cannot end during an unconfirmed restore.
    let during_restore = obstacles.into_iter().filter(|it| it.0 != "abort").map(|it| (it, true));
    for ((case, obstruct, clear), is_restored) in
        obstacles.into_iter().map(|it| (it, false)).chain(during_restore)
    {
        let mut machine = with_certificate();
        machine.ok(schedule("web", "web"));
        obstruct(&mut machine);
        let earlier = rotation(&machine);
        let id = machine.trigger();
        machine.run(id);
        assert_eq!(rotation(&machine), earlier, "{case}");
        if is_restored {
            let backup = workers::backup(&mut machine);
            machine.state = workers::restored(backup, &mut machine);
        }
        clear(&mut machine);
        let reissue = rotation(&machine).expect(case);
        if is_restored {
            machine.refused(Code::Observing, begin(Job::Rotation(reissue), Step::Prepare));
            machine.ok(ConfirmRestore { reason: "checked".into() });
        }
        assert_eq!(machine.stage(reissue), Stage::Prepare, "{case}");
        machine.ok(abort(reissue));
        assert_eq!(rotation(&machine), None, "a later abort stands: {case}");
    }
}

#[test]
fn a_stopped_certificate_rotation_resumes_when_the_authority_changes() {
    for is_revoked in [false, true] {
        let (mut machine, id, reissue) = reissuing();
        machine.perform(reissue, &[Step::Prepare]);
        machine.attempt(Job::Rotation(reissue), Step::Install, failed(FailureClass::Permanent, Span(0)));
        assert_eq!(machine.stage(reissue), Stage::Quarantined);
        machine.ok(if is_revoked { revoke_key(2, ReasonCode::KeyCompromise) } else { abort(id).into() });
        machine.run(id);
        assert_ne!(machine.stage(reissue), Stage::Quarantined);
    }
}

#[test]
fn a_trust_bundle_keeps_its_old_authority_until_the_certificates_are_replaced() {
    let (mut machine, id, reissue) = reissuing();
    machine.perform(reissue, &[Step::Prepare, Step::Install, Step::Verify, Step::Publish]);
    assert_stalls(&mut machine, id, "the certificates of credential `web`");
    assert_eq!(machine.run(reissue)[0], Step::Watch);
    assert_eq!(machine.run(id), [Step::Retire, Step::ProveRefused]);
}

#[test]
fn key_rings_need_feature_level_4() {
    let commands: [Command; 4] = [
        key_target().into(),
        key(TOKENS).into(),
        party("a", KeyRole::Signer).into(),
        reencrypted(None, 1).into(),
    ];
    assert_eq!(commands.map(|command| command.level()), [Level::FOURTH; 4]);
    assert_eq!(Command::from(party("a", KeyRole::Verifier)).level(), Level::FIRST);
    Machine::with_target().refused(Code::InvalidRequest, key(TOKENS));
}

fn reload(state: &State) -> State {
    State::load(state.records().map(Ok::<_, crate::table::LoadError>)).unwrap()
}

#[test]
fn a_restore_keeps_the_old_key_until_its_tokens_expire() {
    let (mut machine, id) = distributing(TOKENS);
    machine.state.drain_ledger();
    let mut backup = reload(&machine.state);
    assert_eq!(backup.rotations().get(&id), Some(&machine.rotation(id)));
    acknowledge(&mut machine, "verifier");
    machine.run(id);
    let params = super::restore_params(machine.now);
    backup.restore(machine.state.drain_ledger().into_iter().map(Ok::<_, LedgerChainError>), &params).unwrap();
    // The audit chain is verified on the original state, because a snapshot holds no audit records.
    let original = std::mem::replace(&mut machine.state, backup);
    machine.ok(ConfirmRestore { reason: "checked".into() });
    let resumed = machine.credential().rotation.unwrap();
    assert_eq!((machine.run(resumed), ring(&machine)), (vec![Step::Publish], vec![2, 1]));
    acknowledge(&mut machine, "signer");
    machine.state = reload(&machine.state);
    assert_waits_exactly(&mut machine, resumed, LIFETIME);
    assert_eq!(ring(&machine), [2]);
    machine.state = original;
}

/// To the state, a trust bundle is a key ring without a policy.
#[test]
fn a_restore_does_not_put_a_revoked_root_back_into_its_bundle() {
    let mut machine = without_consumers(KeyRingPolicy::default());
    let backup = workers::backup(&mut machine);
    assert_eq!(ring(&machine), [1]);
    machine.ok(revoke(RevocationSubject::Credential(name("orders-db")), ReasonCode::KeyCompromise));
    let state = workers::restored(backup, &mut machine);
    let bundle = state.credentials().get(&name("orders-db")).unwrap();
    assert!(state.key_ring(bundle).is_empty());
    let revoked = Vec::from_iter(state.revoked_keys().map(|version| version.number));
    assert_eq!(revoked, [1], "its key cannot become the next root");
}

#[test]
fn a_changed_role_makes_consumers_read_the_ring_again() {
    let mut machine = without_consumers(TOKENS);
    machine.ok(party("api", KeyRole::Signer));
    let before = machine.state.revision();
    machine.ok(party("api", KeyRole::Signer));
    assert_eq!(machine.state.revision(), before);
    machine.ok(party("api", KeyRole::Verifier));
    assert_eq!(machine.state.revision(), before + 1);
}
