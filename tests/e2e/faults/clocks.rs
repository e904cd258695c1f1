//! When the leader's wall clock jumps by minutes or years, the jump is ignored and leadership moves to a node with a correct
//! clock. Every scheduled run takes effect exactly once and on time, and grants expire when they should.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::{eventually, false_clock};
use revolve_client::v1;

use harness::stage::break_glass::{People, SHORT_GRANT_MS, wait_for_grant_end};
use harness::stage::demo::{Due, assert_none_missed_none_doubled};
use harness::stage::{
    CREDENTIAL, Setup, Stage, WITHIN, alternating_users, describe_rotation, no_overlap, schedule,
};

/// Long enough for a rotation to finish, so that few scheduled runs are skipped.
const PERIOD_MS: u64 = 10_000;
const MINUTE_MS: i64 = 60_000;
/// Pairs of a libfaketime offset and the resulting clock error in milliseconds.
const JUMPS: [(&str, i64); 5] = [
    ("+10m", 10 * MINUTE_MS),
    ("-10m", -10 * MINUTE_MS),
    ("+1h", 60 * MINUTE_MS),
    ("-1h", -60 * MINUTE_MS),
    ("+10y", 10 * 365 * 24 * 60 * MINUTE_MS),
];
/// The tolerated skew between correct clocks, and the tolerated delay of due work on a busy host. The jumps are far larger.
const SKEW_MS: u64 = 1_000;
const MAX_DELAY_MS: u64 = 300_000;

#[tokio::test]
async fn a_leader_clock_jump_shifts_neither_rotations_nor_grant_expiry() {
    let cluster = harness::Setup { false_clocks: true, ..harness::Setup::three_nodes() };
    let stage = Stage::start_empty(Setup { cluster, ..Setup::default() }).await;
    stage.declare(&alternating_users(), no_overlap()).await;
    let people = People::create(&stage).await;
    let timing = Some(v1::Timing { every_ms: PERIOD_MS, ..v1::Timing::default() });
    stage.apply(vec![v1::Schedule { timing, ..schedule(no_overlap()) }.into()]).await;

    for (offset, offset_ms) in JUMPS {
        let (grant, login) = people.activate_grant(SHORT_GRANT_MS).await;
        let skewed_node = stage.cluster.leader().await;
        false_clock::set(&stage.cluster, skewed_node, offset);
        let jumped_at_ms = real_now_ms();
        wait_for_clock_offset(&stage, skewed_node, Some(offset_ms)).await;
        eventually("another leader", WITHIN, async || {
            let leader = stage.cluster.leader().await;
            (leader != skewed_node).then_some(()).ok_or(leader)
        })
        .await;

        wait_for_next_rotation(&stage, jumped_at_ms).await;
        let expired = wait_for_grant_end(&stage, &people.bob, &grant).await;
        assert_eq!(expired.end_reason, "expired", "{offset}");
        assert!(
            expired.ended_ms >= expired.expires_ms && real_now_ms() + SKEW_MS >= expired.expires_ms,
            "{offset}: too early"
        );
        assert!(real_now_ms() < expired.expires_ms + MAX_DELAY_MS, "{offset}: the grant outlived its expiry");
        assert!(!login.works(&stage.postgres).await, "{offset}");

        false_clock::set(&stage.cluster, skewed_node, "+0");
        wait_for_clock_offset(&stage, skewed_node, None).await;
    }
    assert_each_run_happens_once(&stage).await;
}

/// Waits until the node reports the given clock offset.
async fn wait_for_clock_offset(stage: &Stage, node: u64, offset_ms: Option<i64>) {
    let client = stage.cluster.client_of(node);
    eventually(format!("the clock of node-{node} to be off by {offset_ms:?}"), WITHIN, async || {
        let status = client.get_cluster(v1::GetClusterRequest {}).await.map_err(|error| error.to_string())?;
        let reported = status.clock_off_ms;
        let difference = reported.unwrap_or_default().abs_diff(offset_ms.unwrap_or_default());
        // Allow 1 % of error, because libfaketime has its own length of a year.
        let is_close = reported.is_some() == offset_ms.is_some()
            && difference <= offset_ms.unwrap_or_default().unsigned_abs() / 100;
        if is_close { Ok(()) } else { Err(format!("{reported:?}")) }
    })
    .await;
}

/// Waits until a rotation that became due after `after` has settled.
async fn wait_for_next_rotation(stage: &Stage, after: u64) {
    let rotation = eventually("the next rotation", WITHIN, async || {
        let all = stage.rotations().await;
        let next = all.iter().find(|rotation| rotation.due_ms > after && rotation.stage == "settled");
        next.cloned().ok_or_else(|| all.iter().map(describe_rotation).collect::<Vec<_>>())
    })
    .await;
    assert!(real_now_ms() + SKEW_MS >= rotation.due_ms, "{} was early", rotation.id);
    assert!(rotation.due_ms < after + MAX_DELAY_MS, "{} became due late", rotation.id);
}

async fn assert_each_run_happens_once(stage: &Stage) {
    let request = v1::PauseScheduleRequest { name: CREDENTIAL.into(), reason: "seen enough".into() };
    stage.client.pause_schedule(request).await.unwrap();
    let all = stage.rotations().await;
    let early = all.iter().find(|rotation| rotation.started_ms < rotation.due_ms);
    assert!(early.is_none(), "early: {early:?}");
    let due: Vec<u64> = all.iter().map(|rotation| rotation.due_ms).collect();
    assert!(due.windows(2).all(|pair| pair[0] > pair[1]), "duplicate runs: {due:?}");
    // If a rotation takes long, the next scheduled run is recorded as skipped.
    let records = stage.audit(&format!("schedule/{CREDENTIAL}")).await;
    let due_records = records.iter().filter(|record| record.action == "schedule.due");
    let runs: Vec<Due> = due_records.map(Due::from_audit_record).collect();
    assert_none_missed_none_doubled(&runs, PERIOD_MS, JUMPS.len() + 1);
}

/// Returns the real time, from this process's clock.
fn real_now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

#[tokio::test]
async fn tokens_expire_and_no_grant_begins_while_the_time_of_the_state_is_ahead_of_the_clock() {
    let cluster = harness::Setup { false_clocks: true, ..harness::Setup::default() };
    let mut stage = Stage::start_empty(Setup { cluster, ..Setup::default() }).await;
    stage.declare(&alternating_users(), no_overlap()).await;
    let people = People::create(&stage).await;
    let mut id = String::new();
    for ahead in [Duration::from_secs(3_600), Duration::ZERO] {
        stage.cluster.stop_node(1, WITHIN).await;
        stage.cluster.set_clocks_ahead(ahead);
        stage.cluster.start_node(1);
        stage.cluster.ready(1).await;
        id = people.request(SHORT_GRANT_MS).await;
    }
    let error = people.bob.approve_grant(v1::ApproveGrantRequest { id }).await.unwrap_err();
    assert!(error.to_string().contains("ahead of the clock"), "{error}");
    assert!(error.refused().is_some_and(|refused| refused.code == "cluster_cannot"), "{error}");
    let findings = stage.status().await.findings;
    assert!(findings.iter().any(|finding| finding.text.contains("ahead of the clock")), "{findings:?}");

    let request = v1::IssueTokenRequest {
        name: "renewable".into(),
        principal: "backups".into(),
        role: "backup".into(),
        ttl_ms: 2_000,
        ..Default::default()
    };
    let holder = stage.cluster.client(stage.client.issue_token(request).await.unwrap().token.into());
    eventually("the token to expire", WITHIN, async || {
        let response = holder.get_cluster(v1::GetClusterRequest {}).await.map(drop);
        let is_refused = matches!(response, Err(revolve_client::Error::Unauthenticated(_)));
        if is_refused { Ok(()) } else { Err(format!("{response:?}")) }
    })
    .await;
}
