//! The open rotations that a review names.

use model::{
    command::{AbortRotation, AdoptedSecret, PutCredential, PutSchedule, TriggerSchedule},
    name::{CredentialName, RotationId},
    resource::{
        credential::Strategy,
        schedule::{MisfirePolicy, RotationPolicy},
    },
    sealed::Ciphertext,
    time::Span,
    timing::Timing,
};

use super::*;

const CREDENTIAL: &str = "shop-db";
const USER: &str = "shop";

#[tokio::test]
async fn a_review_names_the_rotations_whose_event_the_gate_has_to_acknowledge() {
    let fixture = GateFixture::start();
    declare_credential(&fixture);
    declare_gate(&fixture, "early");
    assert!(named_rotations(&fixture, "early").await.is_empty());

    fixture.apply(TriggerSchedule { name: "yearly".parse().unwrap() });
    let id = fixture.state().credentials().get(&credential_name()).unwrap().rotation.unwrap();
    perform(&fixture, id, &[Step::Prepare, Step::Install, Step::Verify]);
    assert!(named_rotations(&fixture, "early").await.is_empty());

    perform(&fixture, id, &[Step::Publish]);
    let published = fixture.state().revision();
    declare_gate(&fixture, "late");
    assert_eq!(named_rotations(&fixture, "early").await, [(published, 2)]);
    for gate in ["late", "gate-1"] {
        assert!(named_rotations(&fixture, gate).await.is_empty(), "{gate}");
    }

    fixture.apply(AbortRotation { id, reason: "errors".into() });
    perform(&fixture, id, &[Step::Rollback]);
    for gate in ["early", "late"] {
        assert_eq!(named_rotations(&fixture, gate).await, [(published + 1, 0)], "{gate}");
    }
}

/// The revision and the new version of each rotation that the gate's review names.
async fn named_rotations(fixture: &GateFixture, gate: &str) -> Vec<(u64, u32)> {
    let request = v1::ReviewRequest { credentials: vec![CREDENTIAL.into()], ..Default::default() };
    let rotations = fixture.review_at(gate, request).await.unwrap().rotations;
    assert!(rotations.values().all(|rotation| rotation.credential == CREDENTIAL));
    rotations.into_iter().map(|(revision, rotation)| (revision, rotation.new_version)).collect()
}

fn credential_name() -> CredentialName {
    CREDENTIAL.parse().unwrap()
}

fn seal_version(fixture: &GateFixture, number: u32) -> Ciphertext {
    let associated_data = associated::version(&credential_name(), number);
    fixture.node.context.keys.seal(&fixture.state(), &"secret".into(), &associated_data).unwrap()
}

fn declare_credential(fixture: &GateFixture) {
    fixture.apply(PutCredential {
        name: credential_name(),
        identity: "orders".parse().unwrap(),
        target: "db".parse().unwrap(),
        strategy: Strategy::Overlapping { username: USER.into() },
        stores: Vec::new(),
        workloads: Vec::new(),
        shared: None,
        adopt: Some(AdoptedSecret {
            username: USER.into(),
            version: 1,
            sealed: seal_version(fixture, 1),
            rights: None,
            unclaimed_user: None,
            times: Default::default(),
        }),
        unrotated: None,
        settings: Default::default(),
    });
    fixture.apply(PutSchedule {
        name: "yearly".parse().unwrap(),
        credential: credential_name(),
        timing: Timing::Every { period: Span::days(365), phase: Span(0) },
        jitter: Span(0),
        misfire: MisfirePolicy::RunOnce,
        policy: RotationPolicy::default(),
        settings: Default::default(),
        job_wait: Span(0),
    });
}

fn declare_gate(fixture: &GateFixture, name: &str) {
    let subscription = Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() });
    let wire = v1::Consumer {
        name: name.into(),
        owner: "ops".into(),
        gate: true,
        subscription,
        ..Default::default()
    };
    fixture.apply(PutConsumer::from_request(wire).unwrap());
    fixture.node.issue_token(name, Role::Consumer, Some(name), None);
}

fn perform(fixture: &GateFixture, id: RotationId, steps: &[Step]) {
    let job = Job::Rotation(id);
    for &step in steps {
        let outcome = if step == Step::Prepare {
            StepOutcome::Prepared { principal: USER.into(), sealed: seal_version(fixture, 2) }
        } else {
            StepOutcome::Done { note: String::new() }
        };
        let begin = BeginAttempt { job, step, node: NodeId(1), measured: None };
        let begun = fixture.node.cluster.apply("node-1", begin.into());
        let Ok(CommandEffect::Begun { fence }) = begun else { panic!("{begun:?}") };
        fixture.apply(FinishAttempt { job, fence, outcome, begin_next_on: None });
    }
}
