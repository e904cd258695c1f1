//! Collects what a rotation's steps need to judge their tests.

use model::{
    State,
    evidence::{EndedLogin, VersionEvidence},
    level::Level,
    process::rotation::{Rotation, RotationOrder, RotationStage},
    resource::credential::{Credential, Version},
};
use workers::task::{EarlierValue, ProofContext, RotationContext, SurvivorDoubt};

use super::{SecretCipher, TaskError, build_publication};

pub(super) fn build_context(state: &State, credential: &Credential, rotation: &Rotation) -> ProofContext {
    let version = |number: &u32| state.versions().get(&(credential.name.clone(), *number));
    let evidence = |version: &Version| {
        let stored = version.evidence.as_deref().cloned().unwrap_or_default();
        (version.number, VersionEvidence { accepted: state.acceptances_of(version), ..stored })
    };
    let revived = rotation.retiring.iter().filter_map(version).filter(|version| version.is_revived());
    let revoked = rotation.retiring.iter().filter_map(version).filter(|version| {
        let event = version.revoked_revision.and_then(|revision| state.events().get(&revision));
        rotation.order == RotationOrder::RevokeFirst || event.is_some_and(|event| event.revocation.is_some())
    });
    let open_rotation = credential.rotation.and_then(|id| state.rotations().get(&id));
    let in_use = state.version_in_use(rotation).as_ref().and_then(version);
    ProofContext {
        keeps_evidence: state.keeps_evidence(),
        now: state.now(),
        versions: rotation.retiring.iter().chain(&rotation.to).filter_map(version).map(evidence).collect(),
        revoked: revoked.map(|version| version.number).collect(),
        expects_replacement: open_rotation.is_some_and(|open| open.order == RotationOrder::RevokeFirst),
        has_no_working_value: state.has_no_working_value(rotation),
        may_have_lost_key: state.may_have_lost_key(rotation),
        earlier_values: earlier_values(state, rotation),
        repeats_lost_ending: state.level() >= Level::SIXTH,
        is_current_lost: state.lost().get(&credential.name).is_some(),
        revived: revived.map(EndedLogin::from).collect(),
        recorded_rights: state.recorded_rights(&credential.name).cloned(),
        must_report_rights: state.must_report_rights(rotation),
        is_about_to_expire: rotation
            .from
            .iter()
            .filter_map(version)
            .any(|old| old.is_about_to_expire(state.now())),
        must_publish_despite_stores: state.must_publish_despite_stores(rotation),
        is_switch_in_doubt: state.is_switch_in_doubt(rotation)
            || state.is_searching(rotation)
            || rotation.watch.replica_search.is_running(),
        may_test_new_login: state.may_test_new_login(rotation),
        stores: None,
        store_change: rotation.readers.store_change.clone(),
        stores_written_ago: state.now().since(state.last_store_write(rotation)),
        must_confirm_idle: state.must_confirm_idle(rotation),
        must_match_old_version: state.must_match_old_version(rotation),
        must_match_new_version: state.must_match_new_version(rotation),
        fallback_user: state.fallback_user_of(rotation),
        may_install_again: state.may_install_again(rotation),
        was_installed_again: state.was_installed_again(rotation),
        replacement_doubt: state.replacement_doubt(&credential.name),
        has_discarded_candidate: rotation.has_restored_candidate && rotation.to.is_none(),
        may_keep_for_clients: state.may_keep_for_clients(rotation),
        survivor_doubt: survivor_doubt(state, credential, rotation),
        is_current_refused: state.is_current_refused(credential),
        unclaimed_user: state.unclaimed_user(credential).map(str::to_owned),
        other_holders: std::collections::BTreeMap::new(),
        dropped_roots: Vec::new(),
        root_needed_by: Vec::new(),
        counts_idle_sessions: state.counts_idle_sessions(rotation),
        started_ago: state.now().since(rotation.started),
        verified_age: in_use.filter(|old| !old.is_adopted()).map(|old| state.now().since(old.created)),
    }
}

fn earlier_values(state: &State, rotation: &Rotation) -> Vec<EarlierValue> {
    if rotation.stage != RotationStage::Install {
        return Vec::new();
    }
    let others =
        state.versions_of(&rotation.credential).filter(|version| Some(version.number) != rotation.to);
    others
        .map(|version| EarlierValue {
            version: version.number,
            is_live: version.state.is_live(),
            fingerprints: state.version_fingerprints(&rotation.credential, version.number),
        })
        .collect()
}

fn survivor_doubt(state: &State, credential: &Credential, rotation: &Rotation) -> Option<SurvivorDoubt> {
    let number = credential.current?;
    if !state.must_test_current_login(rotation) {
        return None;
    }
    if state.refused_logins().any(|check| check.credential == credential.name && check.version == number) {
        return Some(SurvivorDoubt::Refused);
    }
    (rotation.stage == RotationStage::Retire).then_some(SurvivorDoubt::Untested)
}

/// Adds what the stores have to hold, if the step has to confirm that.
pub(super) fn add_stores(
    state: &State,
    secrets: &dyn SecretCipher,
    (credential, rotation): (&Credential, &Rotation),
    subject: &mut RotationContext,
) -> Result<(), TaskError> {
    if state.must_confirm_stores(rotation) {
        let mut published = build_publication(state, secrets, credential)?;
        published.former_logins = subject.retiring.iter().map(|version| version.login.clone()).collect();
        subject.proof.stores = Some(Box::new(published));
    }
    Ok(())
}
