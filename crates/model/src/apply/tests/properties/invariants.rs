//! Invariants that must hold after every command.

use crate::{
    State,
    cluster::{
        key::{DataKey, DataKeyState, RootKeyState},
        membership::Membership,
    },
    command::{Command, StampedCommand},
    features::leaks::fingerprint::LeakSubject,
    feed::event::{EventKind, EventSubject},
    finding::Kind,
    level::Level,
    outcome::CommandOutcome,
    process::{
        JobProcess,
        attempt::Job,
        grant::{Grant, GrantStage},
        rotation::{Rotation, RotationOrder, RotationStage},
    },
    resource::credential::{Credential, LeakAction, Version, VersionState},
    time::Span,
};

/// Checks the wording of all findings, and of those that only time raises.
pub(super) fn check_findings(state: &State) {
    for now in [state.now(), state.now().plus(Span::days(100))] {
        for finding in state.findings_of_kinds(Kind::ALL, &Default::default(), now, &Default::default()) {
            crate::apply::tests::findings::assert_is_readable(&finding.text);
        }
    }
}

/// Checks all invariants on the states before and after one command.
pub(super) fn check(before: &State, after: &State, stamped: &StampedCommand, outcome: &CommandOutcome) {
    check_refusal(before, after, stamped, outcome);
    check_feed(before, after, &stamped.command);
    check_feed_agrees_on_holds(before, after);
    check_versions(before, after, &stamped.command);
    check_rotations(before, after, &stamped.command);
    check_grants(before, after, &stamped.command);
    check_keys(before, after, &stamped.command);
    crate::apply::tests::fingerprint::check_invariants(before, after);
    crate::apply::tests::incident::check_invariants(before, after);
    check_nodes(before, after);
    check_certificates(before, after);
    for credential in after.credentials().values() {
        check_credential(after, credential);
    }
    if matches!(stamped.command, Command::Tick(_)) {
        let due = after.next_due();
        assert!(
            due.is_none_or(|due| due > after.now()),
            "still due at {due:?} after a tick at {}",
            after.now()
        );
    }
    assert!(before.now() <= after.now() && before.counters.fence <= after.counters.fence);
}

/// The indexes must equal ones rebuilt from the tables.
pub(super) fn check_index(state: &State) {
    state.assert_derived();
}

fn check_refusal(before: &State, after: &State, stamped: &StampedCommand, outcome: &CommandOutcome) {
    let Err(refusal) = outcome else { return };
    assert_eq!(before.content_digest(), after.content_digest(), "{refusal:?} changed something");
    let mut counters = after.counters.clone();
    (counters.now, counters.audit) = (before.counters.now, before.counters.audit);
    assert_eq!(counters, before.counters, "{refusal:?} changed the counters");
    let record = after.audit().values().next_back().unwrap();
    assert_eq!(record.sequence, before.audit_head().sequence + 1);
    assert_eq!(record.refused.as_deref(), Some(refusal.code.as_str()));
    assert_eq!(
        (&record.actor, record.action.as_str()),
        (&stamped.actor.audit_name(), stamped.command.action())
    );
    assert!(!refusal.message.is_empty());
}

/// Everything sealed stays sealed under a key that is still there, and resealing changes nothing else.
fn check_keys(before: &State, after: &State, command: &Command) {
    let keys: Vec<&DataKey> = after.data_keys().values().collect();
    let live_keys: Vec<u32> = keys.iter().filter(|key| !key.wrapped.is_empty()).map(|key| key.id).collect();
    for (location, sealed) in after.sealed_values_after(None) {
        let key = sealed.data_key_id().expect("the moves seal under numbered keys");
        assert!(live_keys.contains(&key), "{location} is sealed under {key}, and there are {keys:?}");
    }
    let counted: u64 = live_keys.iter().map(|key| after.count_sealed_under(*key)).sum();
    assert_eq!(counted, after.sealed_values_after(None).count() as u64, "every value is counted once");
    let in_state = |state| keys.iter().filter(|key| key.state == state).count();
    assert_eq!(in_state(DataKeyState::Active), 1, "{keys:?}");
    assert!(in_state(DataKeyState::Retiring) <= 1, "{keys:?}");
    for old in before.data_keys().values() {
        let new = keys.iter().find(|key| key.id == old.id).expect("numbers of keys are never forgotten");
        assert!(old.state <= new.state, "{old:?} became {new:?}");
    }
    for (id, old) in before.root_keys().iter() {
        let new = after.root_keys().get(id).map_or(RootKeyState::Held, |row| row.state);
        assert!(old.state <= new, "root key {id} went from {:?} to {new:?}", old.state);
    }
    if let Command::ResealValues(_) = command {
        let contents = |state: &State| -> Vec<_> {
            state
                .sealed_values_after(None)
                .map(|(location, sealed)| (location, sealed.as_bytes()[5..].to_vec()))
                .collect()
        };
        assert_eq!(contents(before), contents(after), "resealing changed the contents");
    }
}

fn check_nodes(before: &State, after: &State) {
    for (id, row) in after.memberships().iter() {
        match before.memberships().get(id) {
            Some(old) => {
                assert!(old.removal.is_none() || old.removal == row.removal, "`{id}` is no longer removed");
                let storage = |row: &Membership| row.admission.as_ref().map(|admission| admission.storage);
                assert_eq!(storage(old), storage(row), "`{id}` was assigned to another node");
            }
            None if row.removal.is_none() => {
                let known = before.nodes().iter().map(|(id, _)| id);
                let mut known = known.chain(before.memberships().iter().map(|(id, _)| id));
                assert!(known.all(|other| other < id), "`{id}` is not above all that were known");
            }
            None => {}
        }
        assert!(row.removal.is_none() || !after.nodes().contains(id), "`{id}` was removed and is a node");
    }
    assert!(before.memberships().iter().all(|(id, _)| after.memberships().contains(id)));
}

fn check_feed(before: &State, after: &State, command: &Command) {
    let revisions = after.events().iter().map(|(revision, _)| *revision);
    assert!(revisions.eq(after.history_starts_after() + 1..=after.revision()), "revisions are not dense");
    assert!(before.revision() <= after.revision());
    for (name, old) in before.consumers().iter() {
        let Some(new) = after.consumers().get(name) else { continue };
        assert!(old.since <= new.since && old.delivered <= new.delivered, "a cursor of `{name}` went back");
        let is_replayed = matches!(command, Command::ReplayConsumer(_));
        assert!(old.received.cursor() <= new.received.cursor() || is_replayed);
        assert!(old.enforced.cursor() <= new.enforced.cursor());
        assert!(new.delivered <= after.revision() && new.enforced.cursor() <= after.revision());
        for receipts in [&new.received, &new.enforced] {
            let ranges = receipts.ranges();
            assert!(ranges.iter().all(|(from, to)| from <= to && *from > receipts.cursor() + 1));
            assert!(ranges.windows(2).all(|pair| pair[0].1 + 1 < pair[1].0), "ranges touch: {ranges:?}");
        }
    }
}

/// A reader that follows the feed accepts the same published versions as one that starts from a fresh snapshot.
pub(super) fn check_feed_agrees_on_holds(before: &State, after: &State) {
    if before.level() < Level::SIXTH {
        return;
    }
    let is_published = |row: &Version| matches!(row.state, VersionState::Active | VersionState::Tainted);
    for (key, _) in after.versions().iter().filter(|(_, row)| is_published(row)) {
        let (credential, version) = (&key.0, key.1);
        let about = EventSubject::Version { credential: credential.clone(), version };
        let mut events = after.events().range(before.revision() + 1..).rev().map(|(_, event)| event);
        let is_rejected = match events.find(|event| event.about == about) {
            Some(event) => event.kind == EventKind::CredentialRevoked,
            None if before.versions().get(key).is_some_and(is_published) => {
                before.is_held(credential, version)
            }
            // An adopted value is announced only if a consumer subscribes to it.
            None => continue,
        };
        assert_eq!(is_rejected, after.is_held(credential, version), "the feed is wrong about {key:?}");
    }
}

fn check_versions(before: &State, after: &State, command: &Command) {
    for (key, old) in before.versions().iter() {
        let Some(new) = after.versions().get(key) else {
            assert!(matches!(command, Command::PruneHistory(_)) && old.refused.is_some(), "{old:?} was lost");
            assert_eq!(before.next_version(&key.0), after.next_version(&key.0), "a number became free");
            continue;
        };
        let legal = match old.state {
            VersionState::Prepared => true,
            VersionState::Active | VersionState::Tainted => new.state != VersionState::Prepared,
            VersionState::Revoked => new.state >= VersionState::Revoked,
            VersionState::Destroyed => new.state == VersionState::Destroyed,
        };
        assert!(legal, "{key:?} went from {:?} to {:?}", old.state, new.state);
        let was_published = matches!(old.state, VersionState::Active | VersionState::Tainted);
        let is_retired = matches!(command, Command::FinishAttempt(_)) && new.state == VersionState::Revoked;
        if before.level() >= Level::SIXTH && was_published && is_retired {
            assert!(new.revoked_revision.is_some(), "{key:?} has left the snapshot without an event");
        }
        if old.state.is_live() && !new.state.is_live() && !is_revoked_as_leaked(after, new) {
            check_retirement(before, new, command);
        }
    }
    for version in after.versions().values() {
        // An inherited login is revoked as it is recorded, and never has a secret.
        let is_inherited = version.sealed.is_none() && version.revoked == Some(version.created);
        assert_eq!(version.sealed.is_none(), is_inherited || version.state == VersionState::Destroyed);
        assert!(version.state.is_live() == version.revoked.is_none());
    }
}

/// An incident may revoke its own version after any command.
fn is_revoked_as_leaked(state: &State, version: &Version) -> bool {
    let subject = LeakSubject::Version(version.credential.clone(), version.number);
    let mut leaks = state.incidents().values().filter(|leak| leak.found.subject == subject);
    leaks.any(|leak| leak.action != LeakAction::Alert && leak.revocation.is_some())
}

/// Without an explicit revocation a version ends only after its successor was verified, or in a rollback.
fn check_retirement(before: &State, version: &Version, command: &Command) {
    let Command::FinishAttempt(finish) = command else {
        assert!(matches!(command, Command::CreateRevocation(_)), "{command:?} killed {version:?}");
        return;
    };
    let Job::Rotation(id) = finish.job else { panic!("a grant killed {version:?}") };
    let rotation = before.rotations().get(&id).unwrap();
    if rotation.stage == RotationStage::Rollback {
        assert_eq!(rotation.to, Some(version.number), "a rollback ends only the candidate");
        return;
    }
    assert!(rotation.retiring.contains(&version.number));
    // The one before last ends when the next rotation begins.
    let current = before.credentials().get(&rotation.credential).and_then(|row| row.current);
    let successor = rotation.to.or(current).expect("a successor");
    let successor = before.versions().get(&(rotation.credential.clone(), successor)).unwrap();
    assert!(successor.verified.is_some() && successor.state == VersionState::Active, "{rotation:?}");
}

fn check_rotations(before: &State, after: &State, command: &Command) {
    for (id, old) in before.rotations().iter() {
        if old.stage.is_terminal() {
            assert!(after.rotations().get(id).is_none_or(|new| new == old), "{id} had ended");
        } else {
            assert!(after.rotations().contains(id), "{id} was under way");
        }
    }
    for (id, new) in after.rotations().iter() {
        let old = before.rotations().get(id);
        if new.stage == RotationStage::Retire && old.is_some_and(|old| old.stage == RotationStage::Drain) {
            let mut jobs = after.jobs_of(&new.credential).filter(|job| after.is_job_version_live(job));
            assert!(jobs.all(|job| !new.retiring.contains(&job.version)), "{id} takes the login of a job");
        }
        assert!(
            new.job_wait_until.is_none()
                || matches!(
                    new.stage,
                    RotationStage::Prepare | RotationStage::Distribute | RotationStage::Drain
                )
        );
        check_attempt(
            before,
            command,
            old.and_then(|row| row.progress.attempt.as_ref()),
            new.progress.attempt.as_ref(),
        );
        if let Some(attempt) = &new.progress.attempt {
            assert_eq!(Some(attempt.step), JobProcess::step(new));
        }
        // One candidate for one run: another one only after the first was revoked.
        if let Some(old_candidate) = old.and_then(|row| row.to)
            && new.to != Some(old_candidate)
            && !new.is_reverted()
            && !old.is_some_and(Rotation::is_reverted)
        {
            let old_candidate = after.versions().get(&(new.credential.clone(), old_candidate)).unwrap();
            assert!(!old_candidate.state.is_live(), "a second candidate while {old_candidate:?}");
        }
    }
}

fn check_attempt(
    before: &State,
    command: &Command,
    old: Option<&crate::process::attempt::Attempt>,
    new: Option<&crate::process::attempt::Attempt>,
) {
    let Some(new) = new.filter(|new| Some(*new) != old) else { return };
    let is_finished = |fence| matches!(command, Command::FinishAttempt(finish) if finish.fence == fence);
    assert!(old.is_none_or(|old| is_finished(old.fence)), "two attempts at once");
    assert!(new.fence > before.counters.fence, "fences grow");
}

fn check_grants(before: &State, after: &State, command: &Command) {
    for (id, old) in before.grants().iter() {
        let Some(new) = after.grants().get(id) else {
            assert!(old.stage.is_terminal());
            continue;
        };
        if old.stage.is_terminal() {
            assert_eq!(old, new, "{id} was over");
        }
        if old.ended.is_some() {
            assert!(new.stage > GrantStage::Active, "{id} came back to life");
        }
        check_attempt(before, command, old.progress.attempt.as_ref(), new.progress.attempt.as_ref());
    }
    for grant in after.grants().values() {
        check_grant(after, grant);
    }
}

/// A revoked certificate stays revoked at least until it expires.
fn check_certificates(before: &State, after: &State) {
    for serial in before.revoked_serials() {
        let row = before.certificates().get(serial).expect("a row of the same table");
        let is_over = row.expires.is_some_and(|end| end < after.now());
        assert!(
            is_over || after.revoked_serials().any(|other| other == serial),
            "{serial} is no longer revoked"
        );
    }
    assert!(before.revoked_nodes().iter().all(|(node, row)| after.revoked_nodes().get(node) == Some(row)));
}

fn check_grant(state: &State, grant: &Grant) {
    let is_expired = grant.expires.is_some_and(|end| end <= state.now());
    assert!(!(is_expired && grant.is_live(state.now())), "{} lives past its end", grant.id);
    if grant.stage == GrantStage::Active {
        let is_approved = grant.decided.as_ref().is_some_and(|(by, _)| *by != grant.requester);
        assert!(grant.sealed.is_some() && is_approved != grant.without_approver);
    }
    if grant.starts.is_some_and(|at| state.now() < at) {
        assert!(grant.stage.step().is_none() && grant.sealed.is_none(), "{} started early", grant.id);
    }
    if let Some(review) = &grant.review {
        assert_ne!(review.by, grant.requester);
    }
    if matches!(grant.stage, GrantStage::Remove | GrantStage::AwaitingReview | GrantStage::Reviewed) {
        assert!(grant.sealed.is_none() && grant.refused_at.is_some() && grant.ended_revision.is_some());
    }
}

fn check_credential(state: &State, credential: &Credential) {
    let name = &credential.name;
    let open = state.rotations().values().filter(|row| row.credential == *name && !row.stage.is_terminal());
    let (follow_ups, open): (Vec<&Rotation>, Vec<&Rotation>) =
        open.partition(|row| credential.owed == Some(row.id));
    assert_eq!(
        credential.owed.is_some(),
        follow_ups.iter().any(|row| row.order == RotationOrder::RevokeOnly),
        "{follow_ups:?}"
    );
    assert!(open.len() <= 1, "two rotations of `{name}` at once");
    assert_eq!(credential.rotation, open.first().map(|row| row.id));

    let live: Vec<&Version> = state.versions_of(name).filter(|version| version.state.is_live()).collect();
    let active: Vec<u32> =
        live.iter().filter(|row| row.state == VersionState::Active).map(|row| row.number).collect();
    assert_eq!(active, credential.current.into_iter().collect::<Vec<_>>(), "of `{name}`");
    let Some(rotation) = open.first() else {
        assert_eq!(live.len(), active.len(), "no rotation tracks a live version of `{name}`");
        return;
    };
    let orphaned = live.iter().find(|version| {
        let number = version.number;
        let known = [rotation.from, rotation.to, credential.current];
        !known.contains(&Some(number)) && !rotation.retiring.contains(&number)
    });
    assert!(orphaned.is_none(), "the rotation does not track {orphaned:?}: {rotation:?}");
    if rotation.order == RotationOrder::OverlapFirst
        && let Some(from) = rotation.from
    {
        check_something_logs_in(state, rotation, from);
    }
}

/// While versions overlap, the old one is honoured until the new one is verified.
fn check_something_logs_in(state: &State, rotation: &Rotation, from: u32) {
    let version = |number| state.versions().get(&(rotation.credential.clone(), number)).unwrap();
    let successor = rotation.to.map(version).filter(|version| version.verified.is_some());
    let is_live = |version: &Version| version.state.is_live();
    assert!(is_live(version(from)) || successor.is_some_and(is_live), "nothing logs in during {rotation:?}");
}
