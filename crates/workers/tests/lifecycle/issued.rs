//! Values that the target issues. Each version has exactly one, even if a response is lost.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc, time::Duration};

use model::{
    evidence::{EndedLogin, VersionEvidence},
    process::attempt::{FailureClass, Liveness, PlaceStatus, Step, StepOutcome},
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
    sealed::associated,
    time::Time,
};
use provider_registry as _;
use provider_sdk::{Login, Material, NodeSettings};
use tempfile::TempDir;
use workers::{
    DataKey, RealTools, StepTask,
    task::{OpenedVersion, RotationContext, StepSubject},
};

const PROGRAMS: [(&str, &str); 4] = [
    ("list", include_str!("../../../../tests/programs/list")),
    ("issue", include_str!("../../../../tests/programs/issue")),
    ("probe", include_str!("../../../../tests/programs/probe")),
    ("retire", include_str!("../../../../tests/programs/retire")),
];

struct Fixture {
    proof: workers::task::ProofContext,
    dir: TempDir,
    key: Arc<DataKey>,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let programs = dir.path().join("keys-of-it");
        fs::create_dir_all(programs.join("keys")).unwrap();
        fs::set_permissions(&programs, fs::Permissions::from_mode(0o755)).unwrap();
        for (verb, script) in PROGRAMS {
            fs::write(programs.join(verb), script).unwrap();
            fs::set_permissions(programs.join(verb), fs::Permissions::from_mode(0o755)).unwrap();
        }
        Self { proof: Default::default(), dir, key: Arc::new(DataKey::generate(1)) }
    }

    fn program_file(&self, name: &str) -> std::path::PathBuf {
        self.dir.path().join("keys-of-it").join(name)
    }

    fn keys(&self) -> Vec<String> {
        let names = |path: &Path| {
            fs::read_dir(path)
                .unwrap()
                .map(|entry| entry.unwrap().file_name().into_string().unwrap())
                .collect()
        };
        let mut keys: Vec<String> = names(&self.program_file("keys"));
        keys.sort();
        keys
    }

    async fn perform(&self, step: Step, candidate: Option<&Login>, recorded: &[&str]) -> StepOutcome {
        let opened = |login: &Login| OpenedVersion { number: 2, login: login.clone() };
        let is_ending = matches!(step, Step::Retire | Step::ProveRefused);
        let rotation = RotationContext {
            proof: self.proof.clone(),
            credential: "erp-key".parse().unwrap(),
            strategy: Strategy::Overlapping { username: "erp".into() },
            former_user: None,
            next_version: 2,
            candidate: candidate.map(opened),
            current: None,
            retiring: if is_ending { Vec::from_iter(candidate.map(opened)) } else { Vec::new() },
            survivor: None,
            placements: Vec::new(),
            install: workers::task::InstallProgress::Installed,
            is_reverting: false,
            last_used: None,
            is_own_login: false,
            inherited: Vec::new(),
            recorded_principals: recorded.iter().map(|name| (*name).to_owned()).collect(),
            needed_until: Time(0),
            ring: None,
            watched_since: Time(0),
            placeholder: None,
            waited: Default::default(),
            lifetime: None,
            places: std::collections::BTreeMap::new(),
        };
        let params = [("programs", "keys-of-it"), ("value", "issued"), ("overlap", "many")];
        let target = Target {
            name: "erp".parse().unwrap(),
            provider: "exec".into(),
            params: params.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: Vec::new(),
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        let (subject, key) = (StepSubject::Rotation(rotation), Arc::clone(&self.key) as Arc<_>);
        let task = StepTask { step, subject, target, access: None, key, failures: 0 };
        let node = NodeSettings { exec_folder: Some(self.dir.path().to_owned()), ..NodeSettings::default() };
        workers::perform_step(task, Arc::new(RealTools { node }), Duration::from_secs(30)).await
    }
}

#[tokio::test]
async fn a_value_whose_response_was_lost_is_removed_before_another_is_issued() {
    let mut fixture = Fixture::new();
    let reserved = fixture.perform(Step::Prepare, None, &[]).await;
    assert_eq!(reserved, StepOutcome::Reserved { principal: "erp".into(), foreign_keys: Vec::new() });
    let placeholder = Login::new("erp", Material::default());

    fs::write(fixture.program_file("dies"), "").unwrap();
    let lost = fixture.perform(Step::Install, Some(&placeholder), &[]).await;
    assert!(matches!(lost, StepOutcome::Unknown { .. }), "{lost:?}");
    assert_eq!(fixture.keys(), ["key-1"]);
    let StepOutcome::Probed(probed) = fixture.perform(Step::Probe, Some(&placeholder), &[]).await else {
        panic!()
    };
    assert_eq!(probed.candidate, Liveness::Absent, "an unrecorded value cannot be used");

    fixture.proof.may_have_lost_key = true;
    let issued = fixture.perform(Step::Install, Some(&placeholder), &[]).await;
    let StepOutcome::Issued { principal, sealed, deleted_keys, .. } = issued else { panic!("{issued:?}") };
    assert_eq!(deleted_keys, ["key-1"]);
    assert_eq!(fixture.keys(), [principal.as_str()], "the lost value was removed");
    let associated_data = associated::version(&"erp-key".parse().unwrap(), 2);
    let login =
        Login::new(&principal, Material::from_text(fixture.key.open(&sealed, &associated_data).unwrap()));
    let assert_done =
        |outcome: StepOutcome| assert!(matches!(outcome, StepOutcome::Done { .. }), "{outcome:?}");
    assert_done(fixture.perform(Step::Verify, Some(&login), &[&principal]).await);

    let next = fixture.perform(Step::Prepare, None, &[&principal]).await;
    assert!(matches!(next, StepOutcome::Reserved { .. }), "{next:?}");
    assert_done(fixture.perform(Step::Rollback, Some(&placeholder), &[&principal]).await);
    assert_eq!(fixture.keys(), [principal.as_str()], "a recorded value is kept");
    assert_done(fixture.perform(Step::Retire, Some(&login), &[&principal]).await);
    assert_eq!(fixture.keys(), [""; 0]);
}

#[tokio::test]
async fn an_unrecorded_value_is_reported_before_anything_changes() {
    let fixture = Fixture::new();
    fs::write(fixture.program_file("keys").join("key-9"), "by hand").unwrap();
    let StepOutcome::Failed { failure, .. } = fixture.perform(Step::Prepare, None, &[]).await else {
        panic!()
    };
    assert_eq!(failure.class, FailureClass::RejectedByTarget);
    assert!(failure.message.describe().contains("`key-9`"), "{failure:?}");
    assert_eq!(fixture.keys(), ["key-9"]);
}

#[tokio::test]
async fn a_key_that_a_restore_has_lost_keeps_working_while_it_is_replaced() {
    let mut fixture = Fixture::new();
    (fixture.proof.keeps_evidence, fixture.proof.is_current_lost) = (true, true);
    fs::write(fixture.program_file("keys").join("key-9"), "lost").unwrap();
    let reserved = StepOutcome::Reserved { principal: "erp".into(), foreign_keys: vec!["key-9".into()] };
    assert_eq!(fixture.perform(Step::Prepare, None, &[]).await, reserved);
}

#[tokio::test]
async fn a_key_that_someone_creates_during_a_rotation_is_named_and_kept() {
    let reserved = Login::new("erp", Material::default());
    for may_have_lost_key in [false, true] {
        for (step, is_urgent, keys) in [
            (Step::Install, false, vec!["key-9"]),
            (Step::Install, true, vec!["key-1", "key-9"]),
            (Step::Rollback, false, vec!["key-9"]),
        ] {
            let mut fixture = Fixture::new();
            (fixture.proof.keeps_evidence, fixture.proof.expects_replacement) = (true, is_urgent);
            fixture.proof.may_have_lost_key = may_have_lost_key;
            fs::write(fixture.program_file("keys").join("key-9"), "by hand").unwrap();
            let outcome = fixture.perform(step, Some(&reserved), &[]).await;
            assert_eq!(fixture.keys(), keys, "{outcome}");
            assert!(is_urgent || outcome.to_string().contains("`key-9`"), "{outcome}");
        }
    }
}

#[tokio::test]
async fn a_key_that_has_got_the_number_of_an_ended_one_is_named_and_kept() {
    let secrets = [("id", "7"), ("secret", "ours")].map(|(name, value)| (name.to_owned(), value.into()));
    let login = Login::new("7", Material::new(secrets));
    for (is_erased, secret, is_kept) in
        [(false, "ours", false), (false, "theirs", true), (true, "theirs", true)]
    {
        let mut fixture = Fixture::new();
        fs::write(fixture.program_file("keys").join("7"), secret).unwrap();
        if is_erased {
            let credential = "erp-key".parse().unwrap();
            fixture.proof.revived = vec![EndedLogin { credential, version: 2, principal: "7".into() }];
        }
        let outcome = fixture.perform(Step::Retire, (!is_erased).then_some(&login), &["7"]).await;
        assert_eq!(fixture.keys() == ["7"], is_kept, "{outcome}");
        assert_eq!(format!("{outcome:?}").contains("cannot show"), is_kept, "{outcome:?}");
    }
}

#[tokio::test]
async fn the_refusal_of_a_kept_key_is_not_proven_until_the_key_is_gone() {
    let secrets = [("id", "7"), ("secret", "ours")].map(|(name, value)| (name.to_owned(), value.into()));
    let login = Login::new("7", Material::new(secrets));
    let mut fixture = Fixture::new();
    let evidence = VersionEvidence { accepted: [(String::new(), Time(1))].into(), ..Default::default() };
    fixture.proof.versions.insert(2, evidence);
    fixture.proof.expects_replacement = true;
    // The target refuses the value for now, and accepts it again in the second round.
    for (secret, status, keys) in
        [("locked", PlaceStatus::NotProven, vec!["7"]), ("ours", PlaceStatus::Refused, vec![])]
    {
        fs::write(fixture.program_file("keys").join("7"), secret).unwrap();
        let retired = fixture.perform(Step::Retire, Some(&login), &["7"]).await;
        assert_eq!(fixture.keys(), keys, "{retired}");
        let proof = fixture.perform(Step::ProveRefused, Some(&login), &["7"]).await;
        let StepOutcome::Observed { places, .. } = &proof else { panic!("{proof:?}") };
        let results: Vec<_> = places
            .iter()
            .map(|it| (it.observation.found, it.observation.test.repeat_after.is_some()))
            .collect();
        assert_eq!(results, [(status, status == PlaceStatus::NotProven)], "{proof:?}");
    }
}

#[tokio::test]
async fn a_key_that_one_server_still_accepts_is_not_refused_and_does_not_delay_its_replacement() {
    let probe = r#"#!/bin/sh
if rm cached 2>/dev/null; then echo '{"answer":"live"}'; else touch cached; echo '{"answer":"refused"}'; fi"#;
    let login = Login::new("key-1", Material::new([("secret".to_owned(), "ours".into())]));
    let mut fixture = Fixture::new();
    fs::write(fixture.program_file("probe"), probe).unwrap();
    let accepted = [(String::new(), Time(1))].into();
    fixture
        .proof
        .versions
        .insert(2, VersionEvidence { accepted, retired: Some(Time(1)), ..Default::default() });
    (fixture.proof.keeps_evidence, fixture.proof.now) = (true, Time(60_000));
    let proof = fixture.perform(Step::ProveRefused, Some(&login), &["key-1"]).await;
    assert!(matches!(proof, StepOutcome::StillLive { .. }), "{proof:?}");

    (fixture.proof.expects_replacement, fixture.proof.has_no_working_value) = (true, true);
    let proof = fixture.perform(Step::ProveRefused, Some(&login), &["key-1"]).await;
    let StepOutcome::Observed { places, .. } = &proof else { panic!("{proof:?}") };
    assert_eq!(places[0].observation.found, PlaceStatus::NotReached, "{proof:?}");
}
