//! A break-glass grant expires on time, whatever happens to the leader and even while the whole cluster is down.

use harness::stage::break_glass::{People, SHORT_GRANT_MS, grant, wait_for_grant_end};
use harness::stage::demo::now_ms;
use harness::stage::{
    GROUP, Login, ROLES, Setup, Stage, TARGET, WITHIN, alternating_users, is_session_alive,
};
use harness::{Hook, eventually, refusal_code};
use revolve_client::{Client, proto, v1};

#[tokio::test]
async fn grant_expires_although_the_leader_is_killed() {
    let mut stage = start_fixture(Setup::three_nodes()).await;
    let people = People::create(&stage).await;
    let (id, login) = people.activate_grant(SHORT_GRANT_MS).await;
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
    let expired = wait_for_grant_end(&stage, &people.bob, &id).await;
    assert_eq!(expired.end_reason, "expired");
    assert!(expired.refused_ms >= expired.expires_ms, "the refusal was proven after the expiry");
    assert!(!is_session_alive(&session).await, "the grant's session was terminated");
    assert!(!login.works(&stage.postgres).await);
    assert_eq!(stage.postgres.roles().await, ROLES, "the temporary role is gone");

    let events = stage.events().await;
    let grant_events: Vec<_> = events.iter().filter(|event| event.grant == id).collect();
    assert_eq!(grant_events.len(), 1, "the expiry was published once");
    assert_eq!(
        (grant_events[0].kind(), grant_events[0].reason_code.as_str()),
        (v1::EventKind::GrantEnded, "break-glass-ended")
    );

    let review = |note: &str| v1::ReviewGrantRequest { id: id.clone(), note: note.into() };
    assert_eq!(refusal_code(people.alice_approving.review_grant(review("fine")).await), "own_grant");
    people.bob.review_grant(review("statements match the ticket")).await.unwrap();
    let reviewed = stage.call_with_retry("the grant", async || grant(&people.bob, &id).await).await;
    assert_eq!(reviewed.stage, "reviewed");
}

#[tokio::test]
async fn grant_expires_during_a_cluster_outage_and_is_removed_afterwards() {
    let mut stage = start_fixture(Setup::three_nodes()).await;
    let people = People::create(&stage).await;
    let (id, login) = people.activate_grant(SHORT_GRANT_MS).await;
    let session = login.session(&stage.postgres).await;
    for node in stage.cluster.running() {
        stage.cluster.kill_node(node);
    }

    eventually("the target itself to refuse the login", WITHIN, async || !login.works(&stage.postgres).await)
        .await;
    assert!(stage.postgres.roles().await.contains(&login.username), "no node was running to remove the role");
    assert!(is_session_alive(&session).await, "VALID UNTIL refuses logins but terminates no session");

    for node in 1..=3 {
        stage.cluster.start_node(node);
    }
    stage.cluster.leader().await;
    let expired = wait_for_grant_end(&stage, &people.bob, &id).await;
    assert_eq!(expired.end_reason, "expired");
    assert!(!is_session_alive(&session).await);
    assert_eq!(stage.postgres.roles().await, ROLES);
}

#[tokio::test]
async fn scheduled_grant_has_no_role_before_its_start_and_starts_under_a_new_leader() {
    let mut stage = start_fixture(Setup::three_nodes()).await;
    let people = People::create(&stage).await;
    let starts_ms = now_ms() + SHORT_GRANT_MS;
    let id =
        people.alice.create_grant(proto::RequestGrantRequest { starts_ms, ..request() }).await.unwrap().id;
    people.bob.approve_grant(v1::ApproveGrantRequest { id: id.clone() }).await.unwrap();
    assert_eq!(grant(&people.bob, &id).await.unwrap().stage, "scheduled");
    assert_eq!(stage.postgres.roles().await, ROLES);
    let early = people.alice.reveal_grant(v1::RevealGrantRequest { id: id.clone() }).await;
    assert_eq!(refusal_code(early), "wrong_stage");

    let leader = stage.cluster.leader().await;
    stage.cluster.kill_node(leader);
    let login = reveal_when_active(&people.alice, &id).await;
    assert!(now_ms() >= starts_ms && login.works(&stage.postgres).await);
    assert_eq!(grant(&people.bob, &id).await.unwrap().expires_ms, starts_ms + request().duration_ms);
}

#[tokio::test]
async fn grant_without_an_approver_needs_an_admins_policy_and_alerts_an_unrelated_channel() {
    let (stage, chat) = (start_fixture(Setup::default()).await, Hook::start().await);
    let people = People::create(&stage).await;
    let alone = || proto::RequestGrantRequest { without_approver: true, ..request() };
    assert_eq!(refusal_code(people.alice.create_grant(alone()).await), "approver_required");

    let policy = proto::WithoutApproverPolicy { roles: vec![GROUP.into()], max_ttl_ms: 0 };
    let target = proto::Target {
        break_glass_without_approver: Some(policy),
        ..api::released::as_version(&stage.target(""))
    };
    let channel = proto::Notification {
        name: "backups".into(),
        owner: "storage".into(),
        kind: "slack".into(),
        events: vec!["backup-old".into()],
        access: [("url".into(), chat.url())].into(),
        ..Default::default()
    };
    let apply = |resources| proto::ApplyRequest { resources, ..Default::default() };
    let by_operator = people.alice.apply_resources(apply(vec![target.clone().into()])).await;
    assert_eq!(refusal_code(by_operator), "permission_denied");
    stage.client.apply_resources(apply(vec![target.into(), channel.into()])).await.unwrap();

    let id = people.alice.create_grant(alone()).await.unwrap().id;
    let login = reveal_when_active(&people.alice, &id).await;
    let session = login.session(&stage.postgres).await;
    let alert = eventually("the alert", WITHIN, async || chat.posted().pop()).await.to_string();
    assert!(alert.contains("without an approver"), "{alert}");

    let revoke = [
        "revocation",
        "create",
        "grant",
        &id,
        "--reason-code",
        "key-compromise",
        "--reason",
        "misuse",
        "--yes",
    ];
    let revoked = stage.cluster.cli(revoke);
    assert!(revoked.status.success(), "{revoked:?}");
    assert!(wait_for_grant_end(&stage, &people.bob, &id).await.without_approver);
    assert!(!is_session_alive(&session).await && !login.works(&stage.postgres).await);
    let findings = || String::from_utf8(stage.cluster.cli(["finding", "list", "-o", "json"]).stdout).unwrap();
    assert!(findings().contains("breakglass-unapproved"));
    people.bob.review_grant(v1::ReviewGrantRequest { id, note: "revoked in time".into() }).await.unwrap();
    assert!(!findings().contains("breakglass-unapproved"));
}

#[tokio::test]
async fn ended_grant_that_a_restored_server_brings_back_is_removed_and_other_users_stay() {
    let limits = vec![("watch_every_ms".to_owned(), 1_000)];
    let cluster = harness::Setup { limits, ..harness::Setup::default() };
    let stage = start_fixture(Setup { cluster, ..Setup::default() }).await;
    let people = People::create(&stage).await;
    let (id, ended) = people.activate_grant(600_000).await;
    people.alice.end_grant(v1::EndGrantRequest { id: id.clone(), reason: "done".into() }).await.unwrap();
    wait_for_grant_end(&stage, &people.bob, &id).await;
    people.bob.review_grant(v1::ReviewGrantRequest { id, note: "fine".into() }).await.unwrap();
    let (_, live) = people.activate_grant(600_000).await;
    let leased = user_of_ended_lease(&stage).await;

    // A cluster's mark starts the last part of a name. The cluster has no record of this user, as if it were pruned.
    let pruned = format!("revolve_bg_77_{}", ended.username.rsplit_once('_').unwrap().1);
    let other_mark = "revolve_bg_1_zzzzzzzzzz";
    let users = [other_mark, &pruned, &ended.username, &leased];
    let create = users.map(|user| format!("CREATE ROLE {user} LOGIN PASSWORD 'restored' IN ROLE {GROUP};"));
    // The role of a pruned grant is not known, so nothing can take over this table.
    let obstacle = format!("CREATE TABLE blocker (); ALTER TABLE blocker OWNER TO {pruned}");
    let admin = stage.postgres.admin().await;
    admin.batch_execute(&format!("{}{obstacle}", create.concat())).await.unwrap();

    eventually("the revived users to be gone or disabled", WITHIN, async || {
        let roles = stage.postgres.roles().await;
        !roles.contains(&ended.username)
            && !roles.contains(&leased)
            && stage.postgres.try_login(&pruned, "restored").await.is_err()
    })
    .await;
    let list = ["finding", "list", "--kind", "end-outstanding", "-o", "json"];
    let findings = || String::from_utf8(stage.cluster.cli(list).stdout).unwrap();
    eventually("all three findings", WITHIN, async || {
        let findings = findings();
        findings.contains(&ended.username) && findings.contains(&leased) && findings.contains(&pruned)
    })
    .await;
    admin.batch_execute("DROP TABLE blocker").await.unwrap();
    eventually("the removal to be repeated", WITHIN, async || {
        !stage.postgres.roles().await.contains(&pruned)
    })
    .await;
    assert!(!findings().contains(other_mark) && !findings().contains(&live.username));
    assert!(live.works(&stage.postgres).await);
    stage.postgres.try_login(other_mark, "restored").await.unwrap();
}

/// Issues a lease, ends it, and waits until its user is removed.
async fn user_of_ended_lease(stage: &Stage) -> String {
    let identity = harness::stage::identity().name;
    let template = proto::LeaseTemplate {
        name: "extract".into(),
        target: TARGET.into(),
        role: GROUP.into(),
        max_ttl_ms: 600_000,
        identities: vec![identity.clone()],
        ..Default::default()
    };
    let apply = proto::ApplyRequest { resources: vec![template.into()], ..Default::default() };
    stage.client.apply_resources(apply).await.unwrap();
    let issue = proto::IssueLeaseRequest {
        identity,
        target: TARGET.into(),
        role: GROUP.into(),
        task: "nightly".into(),
        ..Default::default()
    };
    let user = stage.client.issue_lease(issue).await.unwrap().username;
    let end = proto::EndLeasesRequest { task: "nightly".into(), reason: "done".into(), ..Default::default() };
    stage.client.end_leases(end).await.unwrap();
    eventually("the lease to be finished", WITHIN, async || {
        let open = proto::ListLeasesRequest { open_only: true, ..Default::default() };
        stage.client.list_leases(open).await.is_ok_and(|page| page.leases.is_empty())
    })
    .await;
    user
}

fn request() -> proto::RequestGrantRequest {
    proto::RequestGrantRequest {
        target: TARGET.into(),
        role: GROUP.into(),
        duration_ms: 600_000,
        ticket: "INC-4711".into(),
        reason: "orders are stuck".into(),
        ..Default::default()
    }
}

async fn reveal_when_active(requester: &Client, id: &str) -> Login {
    eventually("the grant to be active", WITHIN, async || {
        grant(requester, id).await.is_ok_and(|grant| grant.stage == "active")
    })
    .await;
    let secret = requester.reveal_grant(v1::RevealGrantRequest { id: id.into() }).await.unwrap();
    Login { version: 0, username: secret.username, password: secret.password }
}

async fn start_fixture(setup: Setup) -> Stage {
    Stage::start(setup, &alternating_users(), v1::RotationPolicy::default()).await
}
