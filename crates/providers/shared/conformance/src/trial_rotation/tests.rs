//! Runs the suite and single steps against an in-memory service with each of the key rules.

use std::{collections::BTreeSet, sync::Mutex};

use async_trait::async_trait;
use model::{
    resource::{credential::Strategy, target::SecretPolicy},
    sealed::Fingerprint,
};
use provider_registry as _;
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, IssueRequest, IssuedKey, KeyInfo, KeyIssuer,
    KeyRules, Password, PreflightIssue, Provider, Requirements, RetireRequest, store::Store,
};
use secrecy::SecretString;
use workers::{Seal, StepTools, placement::StorePlacement, seal::SealError, task::EarlierValue};

use super::*;

/// How many logins pass before a delayed change takes effect. It exceeds what ordinary retries would cover.
const DELAYED_PROBES: u32 = MAX_ATTEMPTS + 1;

#[derive(Clone, Default)]
struct KeyService {
    rules: KeyRules,
    state: Arc<Mutex<ServiceState>>,
}

#[derive(Default)]
struct ServiceState {
    keys: BTreeMap<String, String>,
    /// The idempotency key with which each key was issued.
    marks: BTreeMap<String, String>,
    hides_marks: bool,
    issued: u32,
    /// This many logins still get the result from before the last change.
    stale_probes: u32,
    loses_next_response: bool,
    retire_fault: Option<Fault>,
    /// What the next request for a key returns instead of a new one.
    next_key: Option<Login>,
    last_used: Option<Time>,
    /// A key that `list_keys` leaves out.
    filtered: Option<String>,
    /// What `list_key_usage` returns.
    usage: Option<Vec<KeyInfo>>,
}

impl KeyService {
    fn new(rules: KeyRules) -> Self {
        Self { rules, ..Self::default() }
    }

    fn state(&self) -> std::sync::MutexGuard<'_, ServiceState> {
        self.state.lock().unwrap()
    }

    fn ids(&self) -> Vec<String> {
        self.state().keys.keys().cloned().collect()
    }

    fn add_key(&self, id: &str) -> Login {
        let login = Login::new(id, Password::generate(&SecretPolicy::default()));
        self.state().keys.insert(id.to_owned(), login.password().to_owned());
        login
    }

    fn id_of(&self, login: &Login) -> Option<String> {
        self.state().keys.iter().find(|(_, secret)| *secret == login.password()).map(|(id, _)| id.clone())
    }

    fn suite(&self) -> ConformanceSuite<'static> {
        let username = "app".to_owned();
        ConformanceSuite {
            target: Target {
                name: "service".parse().unwrap(),
                provider: "manual".into(),
                params: BTreeMap::new(),
                admin: None,
                secrets: SecretPolicy::default(),
                break_glass_roles: Vec::new(),
                network: None,
                profile: None,
                without_approver: None,
                requires_review: None,
            },
            access: None,
            strategy: if self.rules.replaces_in_place {
                Strategy::SingleUser { username }
            } else {
                Strategy::Overlapping { username }
            },
            tools: Arc::new(self.clone()),
            application: None,
            outage: None,
            step_timeout: Duration::from_secs(30),
        }
    }
}

#[async_trait]
impl StepTools for KeyService {
    fn provider(&self, _: &Target, _: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        Ok(Box::new(self.clone()))
    }

    fn capabilities(&self, _: &Target) -> Result<Capabilities, Fault> {
        Ok(Capabilities { origin: ValueOrigin::Issued, distinguishes_sessions: true, expires_users: false })
    }

    fn key_rules(&self, _: &Target) -> KeyRules {
        self.rules
    }

    async fn store(&self, _: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        Err(Fault::permanent("there are no stores"))
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        Password::generate(policy)
    }

    fn random_suffix(&self) -> String {
        String::new()
    }

    fn random_fraction(&self) -> f64 {
        0.5
    }
}

#[async_trait]
impl Provider for KeyService {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Err(Fault::permanent("it issues its keys"))
    }

    async fn probe(&self, login: &Login) -> Probe {
        let exists = self.id_of(login).is_some();
        let mut state = self.state();
        let is_stale = state.stale_probes > 0;
        state.stale_probes -= u32::from(is_stale);
        if exists == is_stale { Probe::Refused("no such key".into()) } else { Probe::Live }
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        let id = &request.login.principal;
        if self.rules.keeps_last && self.ids() == [id.as_str()] {
            return Err(Fault::rejected("it is the last key"));
        }
        let fault = self.state().retire_fault.take();
        if let Some(fault) = fault {
            return Err(fault);
        }
        self.state().keys.remove(id);
        Ok(String::new())
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        Ok(0.into())
    }

    fn issuer(&self) -> &dyn KeyIssuer {
        self
    }
}

#[async_trait]
impl KeyIssuer for KeyService {
    async fn issue_key(&self, request: &IssueRequest<'_>) -> Result<IssuedKey, Fault> {
        if self.rules.max_keys == Some(self.ids().len()) {
            return Err(Fault::rejected("too many keys"));
        }
        let next_key = self.state().next_key.take();
        if let Some(login) = next_key {
            self.state().keys.insert(login.principal.clone(), login.password().to_owned());
            return Ok(login.into());
        }
        if self.rules.rotates_itself {
            let id = self.id_of(request.current.unwrap()).expect("a replaced token is not rotated again");
            self.state().keys.remove(&id);
        }
        self.state().issued += 1;
        let id = format!("key-{}", self.state().issued);
        let keeps_id = self.rules.replaces_in_place && !self.rules.rotates_itself;
        let login = self.add_key(if keeps_id { request.account } else { &id });
        self.state().marks.insert(login.principal.clone(), request.idempotency_key.to_owned());
        if std::mem::take(&mut self.state().loses_next_response) {
            return Err(Fault::response_lost("connection reset"));
        }
        Ok(login.into())
    }

    async fn list_keys(&self, _: &str) -> Result<Vec<KeyInfo>, Fault> {
        let state = self.state();
        let ids = state.keys.keys().filter(|id| state.filtered.as_ref() != Some(*id));
        Ok(ids.map(|id| KeyInfo { last_used: state.last_used, ..id.clone().into() }).collect())
    }

    async fn list_key_usage(&self, _: &str) -> Result<Option<Vec<KeyInfo>>, Fault> {
        Ok(self.state().usage.clone())
    }

    async fn find_marked_keys(&self, _: &str, mark: &str) -> Result<Option<BTreeSet<String>>, Fault> {
        let state = self.state();
        let marked = state.marks.iter().filter(|(_, it)| *it == mark).map(|(id, _)| id.clone()).collect();
        Ok((!state.hides_marks).then_some(marked))
    }

    async fn identify_key(&self, _: &str, login: &Login) -> Result<Option<KeyInfo>, Fault> {
        Ok(self.id_of(login).map(KeyInfo::from))
    }
}

fn keeps_last() -> KeyService {
    KeyService::new(KeyRules { max_keys: Some(2), keeps_last: true, ..KeyRules::default() })
}

fn in_place(rotates_itself: bool) -> KeyService {
    KeyService::new(KeyRules { replaces_in_place: true, rotates_itself, ..KeyRules::default() })
}

async fn assert_passes(suite: ConformanceSuite<'_>, logins: impl IntoIterator<Item = Login>) {
    let values = Vec::from_iter(logins.into_iter().map(|login| login.material));
    let reports = suite.run_from(&values, &mut |_| {}).await;
    assert!(!reports.iter().any(|report| matches!(report.verdict, CheckVerdict::Failed(_))), "{reports:#?}");
}

#[tokio::test]
async fn the_suite_passes_under_each_rule() {
    let service = keeps_last();
    assert_passes(service.suite(), Some(service.add_key("initial"))).await;
    assert_eq!(service.ids().len(), 1);
    let service = in_place(false);
    assert_passes(service.suite(), Some(service.add_key("app"))).await;
    let service = in_place(false);
    let strategy = Strategy::AlternatingUsers { usernames: ["key1".into(), "key2".into()] };
    let logins = ["key1", "key2"].map(|account| service.add_key(account));
    assert_passes(ConformanceSuite { strategy, ..service.suite() }, logins).await;
    let service = in_place(true);
    assert_passes(service.suite(), Some(service.add_key("initial"))).await;
}

#[tokio::test]
async fn the_suite_does_not_replace_an_only_key_that_it_was_not_given() {
    for service in [keeps_last(), in_place(false)] {
        let in_use = service.add_key("app");
        let reports = service.suite().run(&mut |_| {}).await;
        assert_eq!(service.id_of(&in_use).as_deref(), Some("app"));
        assert_eq!(service.state().issued, 0);
        let verdict = &reports.last().unwrap().verdict;
        assert!(matches!(verdict, CheckVerdict::Failed(it) if it.contains("`--value-file`")), "{reports:#?}");
    }
}

#[tokio::test]
async fn the_suite_does_not_replace_the_key_of_a_second_account_that_it_was_not_given() {
    for second in [None, Some(Material::from(Password::generate(&SecretPolicy::default())))] {
        let service = in_place(false);
        let strategy = Strategy::AlternatingUsers { usernames: ["spare".into(), "app".into()] };
        let (spare, in_use) = (service.add_key("spare"), service.add_key("app"));
        let values = Vec::from_iter(std::iter::once(spare.material).chain(second));
        let reports = ConformanceSuite { strategy, ..service.suite() }.run_from(&values, &mut |_| {}).await;
        assert_eq!(service.id_of(&in_use).as_deref(), Some("app"));
        assert_eq!(service.ids(), ["app", "spare"]);
        let verdict = &reports.last().unwrap().verdict;
        assert!(matches!(verdict, CheckVerdict::Failed(it) if it.contains("`--value-file`")), "{reports:#?}");
    }
}

#[tokio::test]
async fn the_suite_deletes_only_its_own_keys_with_and_without_marks() {
    for hides_marks in [false, true] {
        let service = KeyService::default();
        service.state().hides_marks = hides_marks;
        assert_passes(service.suite(), None).await;
        assert_eq!(service.ids(), [""; 0]);

        let suite = service.suite();
        let mut trial = TrialRotation::new(&suite);
        trial.add_version().await.unwrap();
        let candidate = trial.prepare().await.unwrap();
        trial.try_install(&candidate).await;
        service.add_key("by-hand");
        assert!(trial.complete(candidate).await.unwrap_err().to_string().contains("`by-hand`"));
        assert!(trial.clean_up(Some(&[])).await.unwrap_err().to_string().contains("`by-hand`"));
        assert_eq!(service.ids(), ["by-hand"]);
    }
}

#[tokio::test]
async fn a_lost_key_that_is_listed_late_is_deleted_with_the_old_one() {
    let service = KeyService::default();
    let suite = service.suite();
    let mut trial = TrialRotation::new(&suite);
    trial.add_version().await.unwrap();
    service.state().loses_next_response = true;
    service.state().filtered = Some("key-2".to_owned());
    trial.add_version().await.unwrap();
    service.state().filtered = None;
    service.add_key("by-hand");
    let rotation = trial.rotation(trial.versions.last(), &trial.versions[..1]);
    trial.run_to_completion(Step::Retire, rotation).await.unwrap();
    assert_eq!(service.ids(), ["by-hand", "key-3"]);
}

#[tokio::test]
async fn an_unmarked_key_with_a_number_is_deleted_although_its_account_is_locked() {
    let service = KeyService::default();
    let suite = service.suite();
    let mut trial = TrialRotation::new(&suite);
    trial.adopt(service.add_key("7").material).await.unwrap();
    service.state().stale_probes = u32::MAX;
    let subject = StepSubject::Rotation(trial.rotation(None, &trial.versions));
    let outcome = trial.run_once(&trial.task(Step::Retire, subject)).await;
    assert_eq!(service.ids(), [""; 0], "{outcome}");
}

#[tokio::test]
async fn both_keys_are_revoked_and_replaced_although_the_response_for_the_placeholder_is_lost() {
    let service = keeps_last();
    let suite = service.suite();
    let mut trial = TrialRotation::new(&suite);
    trial.add_version().await.unwrap();
    trial.add_version().await.unwrap();
    assert!(trial.add_version().await.unwrap_err().to_string().contains("allows only 2 keys"));
    service.state().loses_next_response = true;
    trial.run_to_completion(Step::Retire, trial.rotation(None, &trial.versions)).await.unwrap();
    assert_eq!(service.ids(), ["key-3"]);
    trial.versions.clear();
    service.state().loses_next_response = true;
    trial.add_version().await.unwrap();
    assert_eq!(service.ids(), ["key-5"]);
}

#[tokio::test]
async fn a_key_that_a_person_created_is_neither_adopted_nor_taken_for_the_placeholder() {
    let service = keeps_last();
    let suite = service.suite();
    let mut trial = TrialRotation::new(&suite);
    service.add_key("by-hand");
    trial.adopt(service.add_key("leaked").material).await.unwrap();
    trial.retire_all().await.unwrap();
    assert!(trial.add_version().await.unwrap_err().to_string().contains("`by-hand`"));
    assert_eq!(service.ids(), ["by-hand"]);
}

#[tokio::test]
async fn an_abort_deletes_no_used_key_to_make_room_for_a_placeholder() {
    let service = keeps_last();
    let suite = service.suite();
    let mut trial = TrialRotation::new(&suite);
    let candidate = trial.prepare().await.unwrap();
    service.add_key("by-hand-1");
    service.add_key("by-hand-2");
    service.state().last_used = Some(Time(1));
    trial.run_to_completion(Step::Rollback, trial.rotation(Some(&candidate), &[])).await.unwrap();
    assert_eq!(service.ids(), ["by-hand-1", "by-hand-2"]);
}

#[tokio::test]
async fn an_abort_after_a_lost_response_continues_unless_the_token_is_lost() {
    for (rotates_itself, expected) in [(false, "the rotation continues"), (true, "successor is lost")] {
        let service = in_place(rotates_itself);
        let suite = service.suite();
        let mut trial = TrialRotation::new(&suite);
        trial.adopt(service.add_key("app").material).await.unwrap();
        let candidate = trial.prepare().await.unwrap();
        let rotation = trial.rotation(Some(&candidate), &[]);
        trial.run_to_completion(Step::Rollback, rotation.clone()).await.unwrap();
        trial.check_not_refused().await.unwrap();
        trial.try_install(&candidate).await;
        let outcome = trial.run_rotation_step(Step::Rollback, rotation).await.unwrap();
        assert!(outcome.to_string().contains(expected), "{outcome}");
    }
}

#[tokio::test]
async fn steps_wait_for_a_declared_delay_and_no_longer() {
    let delay = Span::minutes(10);
    let service = KeyService::new(KeyRules {
        usable_after: delay,
        refused_after: delay,
        last_use_delay: delay,
        ..KeyRules::default()
    });
    let suite = service.suite();
    let mut trial = TrialRotation::new(&suite);
    trial.add_version().await.unwrap();
    service.state().stale_probes = DELAYED_PROBES;
    trial.add_version().await.unwrap();
    let old = trial.rotation(None, &trial.versions[..1]);
    for (step, minutes, last_used, expected) in [
        (Step::ProveRefused, 9, None, "so far"),
        (Step::ProveRefused, 10, None, "still live"),
        (Step::Watch, 9, Some(Time(1)), "waiting"),
        (Step::Watch, 11, Some(Time(1)), "done"),
        (Step::Watch, 9, Some(Time::MAX), "still in use"),
    ] {
        service.state().last_used = last_used;
        let subject =
            StepSubject::Rotation(RotationContext { waited: Span::minutes(minutes), ..old.clone() });
        let outcome = trial.run_once(&trial.task(step, subject)).await;
        assert!(outcome.to_string().starts_with(expected), "{step:?} after {minutes} minutes: {outcome}");
    }
}

#[tokio::test]
async fn a_key_that_is_missing_from_the_list_is_kept_while_it_may_be_in_use() {
    let used_at = |at| Some(vec![KeyInfo { last_used: Some(at), ..KeyInfo::from("key-1".to_owned()) }]);
    for (usage, last_used, exists, expected) in [
        (None, Some(Time(1)), true, "still in use"),
        (None, Some(Time(1)), false, "done"),
        (None, None, true, "done"),
        (Some(Vec::new()), None, true, "still in use"),
        (Some(Vec::new()), None, false, "done"),
        (used_at(Time::MAX), None, true, "still in use"),
        (used_at(Time(1)), None, true, "done"),
    ] {
        let service = KeyService::default();
        let suite = service.suite();
        let mut trial = TrialRotation::new(&suite);
        trial.add_version().await.unwrap();
        trial.add_version().await.unwrap();
        service.state().filtered = Some("key-1".to_owned());
        service.state().usage.clone_from(&usage);
        service.state().keys.retain(|id, _| exists || id != "key-1");
        let rotation = RotationContext { last_used, ..trial.rotation(None, &trial.versions[..1]) };
        let outcome = trial.run_once(&trial.task(Step::Watch, StepSubject::Rotation(rotation))).await;
        assert!(outcome.to_string().starts_with(expected), "{usage:?}, {last_used:?}, {exists}: {outcome}");
    }
}

#[tokio::test]
async fn a_retirement_without_a_clear_response_is_unknown_if_it_could_end_the_replacement() {
    let faults = [Fault::response_lost("timed out"), Fault::response_lost("HTTP 504").into_retryable()];
    for (service, fault) in
        faults.into_iter().flat_map(|it| [(KeyService::default(), it.clone()), (in_place(false), it)])
    {
        let suite = service.suite();
        let mut trial = TrialRotation::new(&suite);
        trial.add_version().await.unwrap();
        service.state().retire_fault = Some(fault);
        let mut rotation = trial.rotation(None, &trial.versions);
        rotation.proof.repeats_lost_ending = true;
        let outcome = trial.run_once(&trial.task(Step::Retire, StepSubject::Rotation(rotation))).await;
        assert_eq!(
            matches!(outcome, StepOutcome::Unknown { .. }),
            service.rules.replaces_in_place,
            "{outcome}"
        );
    }
}

#[tokio::test]
async fn a_rotation_stops_if_the_service_returns_the_key_in_use() {
    for (service, id) in
        [(KeyService::default(), "key-1"), (KeyService::default(), "copy"), (in_place(false), "app")]
    {
        let suite = service.suite();
        let mut trial = TrialRotation::new(&suite);
        trial.add_version().await.unwrap();
        let in_use = trial.versions[0].login.clone();
        service.state().next_key = Some(Login::new(id, in_use.material));
        let error = trial.add_version().await.unwrap_err().to_string();
        assert!(error.contains("value of version 1"), "{error}");
        assert!(service.ids().contains(&in_use.principal));
    }
}

#[tokio::test]
async fn a_new_value_under_the_old_id_is_not_deleted_with_the_old_one() {
    let service = KeyService::default();
    let suite = service.suite();
    let mut trial = TrialRotation::new(&suite);
    trial.add_version().await.unwrap();
    service.state().next_key = Some(Login::new("key-1", Password::generate(&SecretPolicy::default())));
    trial.add_version().await.unwrap();
    trial.retire_previous().await.unwrap();
    assert_eq!(service.ids(), ["key-1"]);
}

/// Uses the first bytes of a value as its fingerprint.
#[derive(Debug)]
struct FingerprintingKey(DataKey);

impl Seal for FingerprintingKey {
    fn seal(&self, plaintext: &SecretString, associated: &[u8]) -> Result<Ciphertext, SealError> {
        Ok(self.0.seal(plaintext, associated)?.with_fingerprints(&[fingerprint(plaintext.expose_secret())]))
    }
}

fn fingerprint(text: &str) -> Fingerprint {
    Fingerprint(text.as_bytes()[..Fingerprint::BYTES].try_into().unwrap())
}

#[tokio::test]
async fn an_earlier_value_that_the_service_issues_again_is_refused_and_deleted_unless_it_is_live() {
    for is_live in [false, true] {
        let service = KeyService::default();
        let suite = service.suite();
        let mut trial = TrialRotation::new(&suite);
        let earlier = Login::new("again", Password::generate(&SecretPolicy::default()));
        let candidate = trial.prepare().await.unwrap();
        let mut rotation = trial.rotation(Some(&candidate), &[]);
        let fingerprints = vec![fingerprint(earlier.password())];
        rotation.proof.earlier_values = vec![EarlierValue { version: 7, is_live, fingerprints }];
        service.state().next_key = Some(earlier);
        let mut task = trial.task(Step::Install, StepSubject::Rotation(rotation));
        task.key = Arc::new(FingerprintingKey(DataKey::generate(1)));
        let outcome = trial.run_once(&task).await;
        assert!(outcome.to_string().contains("value of version 7"), "{outcome}");
        assert_eq!(service.ids() == ["again"], is_live);
    }
}
