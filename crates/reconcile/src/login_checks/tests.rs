use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
};

use futures::future::BoxFuture;
use model::{
    WorkItem,
    command::{
        Command, ConfirmRestore, CreateRevocation, PutCredential, PutStore, RaiseLevel, RecordRestore,
    },
    feed::event::{ReasonCode, RevocationSubject},
    ledger::LedgerHead,
    name::NodeId,
    process::attempt::{Liveness, StepOutcome},
    resource::credential::SecretPlacement,
    time::{Span, Time},
};
use node::{
    consensus::Consensus,
    keys::Keyring,
    testing::{FakeCluster, declare_credentials},
};
use provider_sdk::PreflightIssue;
use workers::steps::StoreCheckReport;

use super::*;
use crate::{StepExecutor, testing::InstantRuntime};

/// More than two passes.
const CREDENTIALS: usize = 150;

/// Returns fixed results and counts the calls.
#[derive(Default)]
struct FakeProber {
    probe_counts: Mutex<BTreeMap<String, usize>>,
    /// The credentials whose stores were checked.
    stores: Mutex<Vec<String>>,
    in_flight: AtomicUsize,
    max_in_flight: AtomicUsize,
}

impl FakeProber {
    fn probe_count(&self, credential: &str) -> usize {
        self.probe_counts.lock().unwrap().get(credential).copied().unwrap_or_default()
    }
}

impl StepExecutor for FakeProber {
    fn bootstrap_commands(&self, _: &State) -> Vec<Command> {
        Vec::new()
    }

    fn probe_login<'a>(
        &'a self,
        _: &'a State,
        credential: &'a CredentialName,
        _: u32,
        _: Duration,
    ) -> BoxFuture<'a, (Liveness, String)> {
        Box::pin(async move {
            let now = self.in_flight.fetch_add(1, Ordering::SeqCst) + 1;
            self.max_in_flight.fetch_max(now, Ordering::SeqCst);
            tokio::task::yield_now().await;
            self.in_flight.fetch_sub(1, Ordering::SeqCst);
            *self.probe_counts.lock().unwrap().entry(credential.to_string()).or_default() += 1;
            match credential.as_str() {
                "c-1" => (Liveness::Refused, "wrong password".to_owned()),
                "c-2" => (Liveness::Unknown, "no route to host".to_owned()),
                _ => (Liveness::Live, String::new()),
            }
        })
    }

    fn check_stores<'a>(
        &'a self,
        _: &'a State,
        credential: &'a CredentialName,
        _: Time,
        _: Duration,
    ) -> BoxFuture<'a, StoreCheckReport> {
        self.stores.lock().unwrap().push(credential.to_string());
        let problems = vec![PreflightIssue::refused("store `vault`: the token has ended")];
        Box::pin(async { StoreCheckReport { issues: problems, ..StoreCheckReport::default() } })
    }

    fn perform<'a>(
        &'a self,
        _: &'a State,
        _: &'a WorkItem,
        _: u64,
        _: Duration,
    ) -> BoxFuture<'a, StepOutcome> {
        unreachable!("nothing is performed")
    }
}

/// A cluster with credentials that was restored from a backup.
fn restored_cluster() -> Arc<FakeCluster> {
    let cluster = FakeCluster::new();
    let keys = Keyring::new(vec![workers::RootKey::generate()]);
    let put = |command: Command| cluster.apply("test", command).unwrap();
    put(keys.new_data_key(&cluster.local(), "test".into()).unwrap().into());
    declare_credentials(&cluster, &keys, (0..CREDENTIALS).map(|number| format!("c-{number}")));
    let (backup, ledger) = (LedgerHead::default(), LedgerHead::default());
    put(RecordRestore {
        is_from_archive: false,
        is_rehearsal: false,
        backup_at: Time(1),
        backup,
        ledger,
        accepted_loss: None,
    }
    .into());
    cluster
}

fn context(cluster: &Arc<FakeCluster>, prober: &Arc<FakeProber>) -> ReconcileContext {
    ReconcileContext {
        node: NodeId(1),
        consensus: Arc::clone(cluster) as Arc<dyn Consensus>,
        executor: Arc::clone(prober) as Arc<dyn StepExecutor>,
        runtime: Arc::new(InstantRuntime(Arc::clone(cluster))),
        concurrent_steps: 1,
    }
}

fn batch_sizes(cluster: &FakeCluster) -> Vec<usize> {
    let batch_size = |(_, command)| {
        let Command::RecordLoginChecks(body) = command else { return None };
        Some(body.login_checks.len())
    };
    cluster.proposed_commands().into_iter().filter_map(batch_size).collect()
}

#[tokio::test]
async fn each_version_is_checked_once_with_limited_concurrency_and_the_result_is_recorded() {
    let (cluster, prober) = (restored_cluster(), Arc::new(FakeProber::default()));
    let (context, mut cursor) = (context(&cluster, &prober), None);
    for _ in 0..6 {
        check_next_batch(&context, &cluster.local(), &mut cursor).await;
    }
    assert_eq!(batch_sizes(&cluster), [BATCH_SIZE, BATCH_SIZE, CREDENTIALS - 2 * BATCH_SIZE]);
    assert!((2..=OBSERVING_CONCURRENCY).contains(&prober.max_in_flight.load(Ordering::SeqCst)));
    assert!((0..CREDENTIALS).all(|number| prober.probe_count(&format!("c-{number}")) == 1));
    let state = cluster.local();
    let check_of = |name: &str| state.login_checks().get(&(name.parse().unwrap(), 1)).unwrap().clone();
    assert_eq!(
        (check_of("c-0").found, state.login_checks().len(), state.restore_check_count()),
        (Liveness::Live, 150, 150)
    );
    assert_eq!((check_of("c-1").found, check_of("c-1").note.as_str()), (Liveness::Refused, "wrong password"));

    // Only the inconclusive check is repeated.
    cluster.advance(caps::LOGIN_RECHECK_DELAY);
    for _ in 0..3 {
        check_next_batch(&context, &cluster.local(), &mut cursor).await;
    }
    assert_eq!((prober.probe_count("c-2"), prober.probe_count("c-1"), prober.probe_count("c-0")), (2, 1, 1));
}

#[tokio::test]
async fn the_loop_checks_all_versions_and_stops_at_shutdown() {
    let (cluster, prober) = (restored_cluster(), Arc::new(FakeProber::default()));
    let shutdown = CancellationToken::new();
    let running = tokio::spawn(run(context(&cluster, &prober), shutdown.clone()));
    let mut changes = cluster.watch();
    while cluster.local().login_checks().len() < CREDENTIALS {
        changes.changed().await.unwrap();
    }
    shutdown.cancel();
    running.await.unwrap();
}

#[tokio::test]
async fn only_a_large_revocation_pauses_the_checks_and_none_is_skipped_afterwards() {
    let cases = [
        (1, ReasonCode::KeyCompromise, false),
        (100, ReasonCode::KeyCompromise, true),
        (100, ReasonCode::Hold, false),
    ];
    for (revoked, code, is_paused) in cases {
        let (cluster, prober) = (restored_cluster(), Arc::new(FakeProber::default()));
        cluster.apply("system", RaiseLevel { to: Level::NEWEST }.into()).unwrap();
        let names = (CREDENTIALS - revoked..CREDENTIALS).map(|number| format!("c-{number}").parse().unwrap());
        let subject = RevocationSubject::Credentials(names.collect());
        let revoke =
            CreateRevocation { subject, code, reason: "leaked".into(), ack_within: Span::minutes(5) };
        cluster.apply("alice", revoke.into()).unwrap();
        let (context, mut cursor) = (context(&cluster, &prober), None);
        check_next_batch(&context, &cluster.local(), &mut cursor).await;
        assert_eq!(batch_sizes(&cluster).is_empty(), is_paused, "{revoked} with {code:?}");

        cluster.advance(Span::seconds(1));
        for _ in 0..3 {
            check_next_batch(&context, &cluster.local(), &mut cursor).await;
        }
        assert!((0..CREDENTIALS - revoked).all(|number| prober.probe_count(&format!("c-{number}")) == 1));
    }
}

#[tokio::test]
async fn a_new_leader_resumes_the_work() {
    let (cluster, prober) = (restored_cluster(), Arc::new(FakeProber::default()));
    check_next_batch(&context(&cluster, &prober), &cluster.local(), &mut None).await;
    let (second, mut new_cursor) = (context(&cluster, &prober), None);
    for _ in 0..3 {
        check_next_batch(&second, &cluster.local(), &mut new_cursor).await;
    }
    assert!((0..CREDENTIALS).all(|number| prober.probe_count(&format!("c-{number}")) == 1));
}

#[tokio::test]
async fn stores_are_checked_too_but_not_while_a_restored_cluster_observes() {
    let in_store = |cluster: &FakeCluster| {
        let store = PutStore {
            name: "vault".parse().unwrap(),
            kind: "vault-kv".into(),
            params: BTreeMap::new(),
            access: None,
        };
        cluster.apply("test", store.into()).unwrap();
        let row = cluster.local().credentials().get(&"c-0".parse().unwrap()).unwrap().clone();
        let placement = SecretPlacement {
            store: "vault".parse().unwrap(),
            path: "prod/app".into(),
            keys: Default::default(),
        };
        let put = PutCredential {
            name: row.name,
            identity: row.identity,
            target: row.target,
            strategy: row.strategy,
            stores: vec![placement],
            workloads: vec![],
            shared: None,
            adopt: None,
            unrotated: None,
            settings: Default::default(),
        };
        cluster.apply("test", put.into()).unwrap();
    };
    let (cluster, prober) = (restored_cluster(), Arc::new(FakeProber::default()));
    cluster.apply("system", RaiseLevel { to: Level::NEWEST }.into()).unwrap();
    in_store(&cluster);
    check_next_batch(&context(&cluster, &prober), &cluster.local(), &mut None).await;
    assert_eq!(*prober.stores.lock().unwrap(), Vec::<String>::new());
    cluster.apply("alice", ConfirmRestore { reason: "looked at".into() }.into()).unwrap();
    check_next_batch(&context(&cluster, &prober), &cluster.local(), &mut None).await;
    assert_eq!(*prober.stores.lock().unwrap(), ["c-0"], "the others are in no store");
    let state = cluster.local();
    let problems: Vec<_> = state.failed_store_checks().map(|check| check.stores.as_str()).collect();
    assert_eq!(problems, ["store `vault`: the token has ended"]);
}

#[tokio::test]
async fn confirming_the_restore_stops_the_checks_and_discards_their_results() {
    let (cluster, prober) = (restored_cluster(), Arc::new(FakeProber::default()));
    let mut cursor = None;
    check_next_batch(&context(&cluster, &prober), &cluster.local(), &mut cursor).await;
    let observed = cluster.local();
    cluster.apply("alice", ConfirmRestore { reason: "looked at".into() }.into()).unwrap();
    assert!(cluster.local().login_checks().is_empty());
    // A pass that was in progress at the confirmation is refused.
    check_next_batch(&context(&cluster, &prober), &observed, &mut cursor).await;
    assert!(cluster.local().login_checks().is_empty());
    let probe_count = prober.probe_counts.lock().unwrap().len();
    cluster.advance(Span::hours(1));
    check_next_batch(&context(&cluster, &prober), &cluster.local(), &mut None).await;
    assert_eq!(prober.probe_counts.lock().unwrap().len(), probe_count);
}
