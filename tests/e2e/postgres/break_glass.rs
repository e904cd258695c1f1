//! Break-glass ends by itself: whatever happens to the leader, and even while the whole cluster is down.

use client::v1;
use harness::stage::break_glass::{People, SHORT_GRANT_MS, ended, grant};
use harness::stage::{GROUP, ROLES, Setup, Stage, WITHIN, alive, alternating_users};
use harness::{eventually, refusal_code};

#[tokio::test]
async fn a_grant_ends_at_its_expiry_although_the_leader_is_killed() {
    let mut stage = stage().await;
    let people = People::of(&stage).await;
    let (id, login) = people.granted(SHORT_GRANT_MS).await;
    assert!(login.works(&stage.postgres).await);
    let session = login.session(&stage.postgres).await;
    let member: bool = session
        .query_one(&format!("SELECT pg_has_role(current_user, '{GROUP}', 'MEMBER')"), &[])
        .await
        .unwrap()
        .get(0);
    assert!(member, "the temporary role is a member of `{GROUP}`");
    assert_eq!(
        refusal_code(people.alice.reveal_grant(v1::RevealGrantRequest { id: id.clone() }).await),
        "already_revealed"
    );

    let leader = stage.cluster.leader().await;
    stage.cluster.kill_node(leader);
    let over = ended(&stage, &people.bob, &id).await;
    assert_eq!(over.end_reason, "expired");
    assert!(over.refused_ms >= over.expires_ms, "the refusal was proven after the end");
    assert!(!alive(&session).await, "its session was cut");
    assert!(!login.works(&stage.postgres).await);
    assert_eq!(stage.postgres.roles().await, ROLES, "the temporary role is gone");

    let told = stage.events().await;
    let ends: Vec<_> = told.iter().filter(|event| event.grant == id).collect();
    assert_eq!(ends.len(), 1, "its end was published once");
    assert_eq!(
        (ends[0].kind(), ends[0].reason_code.as_str()),
        (v1::EventKind::GrantEnded, "break-glass-ended")
    );

    let review = |note: &str| v1::ReviewGrantRequest { id: id.clone(), note: note.into() };
    assert_eq!(refusal_code(people.alice_approving.review_grant(review("fine")).await), "own_grant");
    people.bob.review_grant(review("statements match the ticket")).await.unwrap();
    let reviewed = stage.asked("the grant", async || grant(&people.bob, &id).await).await;
    assert_eq!(reviewed.stage, "reviewed");
}

#[tokio::test]
async fn a_grant_is_refused_by_the_target_while_the_whole_cluster_is_down_and_removed_when_it_is_back() {
    let mut stage = stage().await;
    let people = People::of(&stage).await;
    let (id, login) = people.granted(SHORT_GRANT_MS).await;
    let session = login.session(&stage.postgres).await;
    for node in stage.cluster.running() {
        stage.cluster.kill_node(node);
    }

    eventually("the target itself to refuse the login", WITHIN, async || !login.works(&stage.postgres).await)
        .await;
    assert!(stage.postgres.roles().await.contains(&login.username), "nobody was there to remove the role");
    assert!(alive(&session).await, "VALID UNTIL refuses logins and cuts no session");

    for node in 1..=3 {
        stage.cluster.start_node(node);
    }
    stage.cluster.leader().await;
    let over = ended(&stage, &people.bob, &id).await;
    assert_eq!(over.end_reason, "expired");
    assert!(!alive(&session).await);
    assert_eq!(stage.postgres.roles().await, ROLES);
}

async fn stage() -> Stage {
    Stage::start(Setup::default(), &alternating_users(), v1::RotationPolicy::default()).await
}
