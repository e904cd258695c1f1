use model::{
    command::{
        AdoptedSecret, BeginAttempt, Command, FinishAttempt, PutCredential, PutIdentity, PutTarget,
        RaiseLevel, StampedCommand,
    },
    feed::event::ReasonCode,
    level::Level,
    name::{CredentialName, NodeId},
    outcome::CommandEffect,
    process::attempt::{Job, Step, StepOutcome},
    resource::credential::Strategy,
};

use super::*;

const NOW: Time = Time(86_400_000 * 20_000);

fn apply(state: &mut State, command: impl Into<Command>) -> CommandEffect {
    state.apply(&StampedCommand { at: NOW, actor: "alice".into(), command: command.into() }).unwrap()
}

fn revoke(state: &mut State, subject: RevocationSubject, code: ReasonCode) {
    apply(state, CreateRevocation { subject, code, reason: "leaked".into(), ack_within: Span::minutes(5) });
}

/// A state with the credential `db` of the identity `shop`.
fn adopted() -> State {
    let mut state = State::default();
    let identity = PutIdentity {
        name: "shop".parse().unwrap(),
        owner: "payments".into(),
        purpose: "takes orders".into(),
        workload: "shop".into(),
        environment: "production".into(),
        review_by: NOW.plus(Span::days(365)),
        authentication: None,
        autonomy: Default::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    };
    let target = PutTarget {
        name: "pg".parse().unwrap(),
        provider: "postgres".into(),
        params: [("host".to_owned(), "db.internal".to_owned())].into(),
        admin: Some(vec![9_u8; 8].try_into().unwrap()),
        secrets: Default::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    };
    let credential = PutCredential {
        name: "db".parse().unwrap(),
        identity: identity.name.clone(),
        target: target.name.clone(),
        strategy: Strategy::SingleUser { username: "shop".into() },
        stores: Vec::new(),
        workloads: Vec::new(),
        shared: None,
        adopt: Some(AdoptedSecret {
            username: "shop".into(),
            version: 1,
            sealed: vec![1_u8; 8].try_into().unwrap(),
            rights: None,
            unclaimed_user: None,
            times: Default::default(),
        }),
        unrotated: None,
        settings: Default::default(),
    };
    apply(&mut state, identity);
    apply(&mut state, target);
    apply(&mut state, credential);
    apply(&mut state, RaiseLevel { to: Level::NEWEST });
    state
}

/// Revokes version 1 of `db`, and runs the rotation that replaces it.
fn replace(state: &mut State) {
    revoke(state, RevocationSubject::Credential("db".parse().unwrap()), ReasonCode::KeyCompromise);
    let id = state.rotations().values().next().unwrap().id;
    let job = Job::Rotation(id);
    while let Some(step) = state.step_of(job) {
        let begun = apply(state, BeginAttempt { job, step, node: NodeId(1), measured: None });
        let CommandEffect::Begun { fence } = begun else { panic!("{begun:?}") };
        let outcome = if step == Step::Prepare {
            StepOutcome::Prepared { principal: "shop".into(), sealed: vec![2_u8; 8].try_into().unwrap() }
        } else {
            StepOutcome::Done { note: Default::default() }
        };
        apply(state, FinishAttempt { job, fence, outcome, begin_next_on: None });
    }
}

#[test]
fn a_replacement_that_is_on_hold_does_not_count_as_published() {
    let mut state = adopted();
    replace(&mut state);
    let name: CredentialName = "db".parse().unwrap();
    let replacement = |state: &State| {
        version_evidence(state, state.versions().get(&(name.clone(), 1)).unwrap()).replacement
    };
    assert_eq!(replacement(&state), "published");
    revoke(&mut state, RevocationSubject::Credential(name.clone()), ReasonCode::Hold);
    assert_eq!(replacement(&state), "pending");
}

#[test]
fn a_login_that_may_work_under_another_name_has_not_ended() {
    for (place, has_ended) in [("open sessions", true), ("other role names", false)] {
        let test = v1::TestResult { place: place.to_owned(), ..Default::default() };
        let wire = v1::Evidence { ended: true, tests: vec![test], ..Default::default() };
        assert_eq!(Evidence::from(&wire).ended, has_ended, "{place}");
    }
}

#[test]
fn a_login_does_not_count_as_ended_while_a_place_is_not_reached() {
    let evidence = [PlaceStatus::NotReached, PlaceStatus::CannotBeAsked].map(|status| v1::Evidence {
        ended: true,
        places: vec![v1::AtPlace { found: status.as_str().into(), ..Default::default() }],
        ..Default::default()
    });
    let response = v1::GetRevocationResponse { evidence: evidence.into(), ..Default::default() };
    let progress = RevocationStatus::from(&response).describe_progress();
    assert_eq!(progress.as_deref(), Some("1 of 2 logins ended, 0 proven"));
}
