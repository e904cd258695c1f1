use futures::future::{BoxFuture, pending};
use model::{
    WorkItem,
    command::{PutNotification, PutTarget, RequestGrant},
    finding::Finding,
    process::attempt::StepOutcome,
    resource::notification::NotificationSettings,
    resource::target::SecretPolicy,
};
use node::{
    consensus::{ClusterMemberView, Consensus},
    testing::FakeCluster,
};

use super::*;
use crate::{StepExecutor, testing::InstantRuntime};

/// Delivers at once, except for the notification `dead`, whose server never responds.
#[derive(Default)]
struct FakeNotifier {
    sent: Mutex<Vec<String>>,
}

impl StepExecutor for FakeNotifier {
    fn bootstrap_commands(&self, _: &State) -> Vec<Command> {
        Vec::new()
    }

    fn perform<'a>(
        &'a self,
        _: &'a State,
        _: &'a WorkItem,
        _: u64,
        _: Duration,
    ) -> BoxFuture<'a, StepOutcome> {
        Box::pin(pending())
    }

    fn notify<'a>(
        &'a self,
        _: &'a State,
        notification: &'a Notification,
        changes: FindingChanges,
        _: Time,
    ) -> BoxFuture<'a, RecordNotificationDelivery> {
        Box::pin(async move {
            if notification.name.as_str() == "dead" {
                return pending().await;
            }
            let sent_keys: Vec<String> = changes.to_send.iter().map(Finding::key).collect();
            self.sent
                .lock()
                .unwrap()
                .extend(sent_keys.iter().map(|key| format!("{}: {key}", notification.name)));
            RecordNotificationDelivery {
                sent: sent_keys,
                cleared: changes.cleared,
                ..RecordNotificationDelivery::empty(notification.name.clone(), notification.since)
            }
        })
    }
}

fn context(cluster: &Arc<FakeCluster>, notifier: &Arc<FakeNotifier>) -> ReconcileContext {
    ReconcileContext {
        node: NodeId(1),
        consensus: Arc::clone(cluster) as Arc<dyn Consensus>,
        executor: Arc::clone(notifier) as Arc<dyn StepExecutor>,
        runtime: Arc::new(InstantRuntime(Arc::clone(cluster))),
        concurrent_steps: 1,
    }
}

/// Two notifications, of which one has a dead server, and a grant that waits.
fn cluster() -> Arc<FakeCluster> {
    let cluster = FakeCluster::new();
    let target = PutTarget {
        name: "db".parse().unwrap(),
        provider: "postgres".into(),
        params: [].into(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: vec!["reader".into()],
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    };
    cluster.apply("test", target.into()).unwrap();
    for name in ["dead", "ops"] {
        let put = PutNotification {
            name: name.parse().unwrap(),
            owner: "ann".into(),
            settings: NotificationSettings::default(),
            kind: "slack".into(),
            params: [].into(),
            access: None,
            repeat_every: None,
        };
        cluster.apply("test", put.into()).unwrap();
    }
    request(&cluster);
    cluster
}

fn request(cluster: &FakeCluster) {
    let text = || "why".to_owned();
    let (target, duration) = ("db".parse().unwrap(), Span::minutes(5));
    let command = RequestGrant {
        target,
        role: "reader".into(),
        duration,
        ticket: text(),
        reason: text(),
        starts: None,
        without_approver: false,
    };
    cluster.apply("alice", command.into()).unwrap();
}

fn sent_count(cluster: &FakeCluster, name: &str) -> usize {
    let state = cluster.local();
    state.notification_with_sent(state.notifications().get(&name.parse().unwrap()).unwrap()).sent.len()
}

/// Leads until `ops` has recorded `count` findings as sent.
async fn lead_until(cluster: &Arc<FakeCluster>, notifier: &Arc<FakeNotifier>, count: usize) {
    let shutdown = CancellationToken::new();
    let running = tokio::spawn(run(context(cluster, notifier), shutdown.clone()));
    let mut changes = cluster.watch();
    while sent_count(cluster, "ops") < count {
        changes.changed().await.unwrap();
    }
    shutdown.cancel();
    running.await.unwrap();
}

#[tokio::test]
async fn each_finding_is_sent_once_across_leaders_and_a_dead_server_blocks_no_other() {
    let (cluster, notifier) = (cluster(), Arc::new(FakeNotifier::default()));
    lead_until(&cluster, &notifier, 1).await;
    request(&cluster);
    lead_until(&cluster, &notifier, 2).await;
    let sent_messages = notifier.sent.lock().unwrap().clone();
    assert_eq!(sent_messages, ["ops: grant-waiting grant/bg-1", "ops: grant-waiting grant/bg-2"]);
    assert_eq!(sent_count(&cluster, "dead"), 0, "undelivered findings are not recorded");
}

#[test]
fn a_node_counts_as_unreachable_since_its_last_response() {
    let member = |silent_for| ClusterMemberView { id: NodeId(2), silent_for, ..ClusterMemberView::default() };
    let view = |silent_for, reachable: &[NodeId]| ClusterView {
        node: NodeId(1),
        members: vec![
            ClusterMemberView { id: NodeId(1), ..ClusterMemberView::default() },
            member(silent_for),
        ],
        reachable: reachable.iter().copied().collect(),
        ..ClusterView::default()
    };
    let mut unreachable_since = BTreeMap::new();
    track_unreachable(&mut unreachable_since, &view(Some(Duration::from_secs(5)), &[]), Time(60_000));
    track_unreachable(&mut unreachable_since, &view(Some(Duration::from_secs(9)), &[]), Time(64_000));
    assert_eq!(unreachable_since, [(NodeId(2), Time(55_000))].into());
    track_unreachable(&mut unreachable_since, &view(None, &[NodeId(2)]), Time(65_000));
    assert!(unreachable_since.is_empty());
}
