//! Many leaked logins at one PostgreSQL server.

use harness::{
    Postgres, Proxy,
    break_in::{LoginServer, adopted_credential, user_names},
};
use revolve_client::v1;

use crate::break_in::BreakIn;

async fn start() -> BreakIn {
    BreakIn::start(LoginServer::postgres(Postgres::start().await).await).await
}

#[tokio::test(flavor = "multi_thread")]
async fn leaked_logins_are_ended_together() {
    start().await.check_all_are_ended_together().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn adopting_many_logins_leaves_the_servers_connections_to_its_applications() {
    let (mut break_in, users) = (start().await, user_names("more", 80));
    break_in.server.create(&users).await;
    let resources = users.iter().map(|user| adopted_credential(user, "main")).collect();
    break_in.cluster.admin().apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
    let LoginServer::Postgres(_, session) = &break_in.server else { unreachable!() };
    let query = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'revolve'";
    let sessions: i64 = session.query_one(query, &[]).await.unwrap().get(0);
    assert!(sessions <= 30, "{sessions}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_that_is_locked_missing_or_out_of_reach_holds_up_no_other() {
    let mut break_in = start().await;
    break_in.server.run("ALTER ROLE app2 SUPERUSER; DROP ROLE app5").await;
    let LoginServer::Postgres(server, _) = &break_in.server else { unreachable!() };
    // Revolve may not terminate a superuser's session, so this lock stays.
    let locking = server.admin().await;
    locking.batch_execute("BEGIN; ALTER ROLE app8 CONNECTION LIMIT 5").await.unwrap();
    break_in.revoke();
    break_in.wait_until_working(2).await;
    // The missing role may have been renamed, so it does not count as ended.
    break_in.wait_for_progress("9 of 12 logins ended, 9 proven, 9 replaced").await;
    assert_eq!(break_in.audit_log().matches("left for an attempt of its own").count(), 3);

    locking.batch_execute("ROLLBACK").await.unwrap();
    break_in.wait_until_working(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_are_ended_when_their_server_comes_back() {
    let mut break_in = start().await;
    let LoginServer::Postgres(server, _) = &mut break_in.server else { unreachable!() };
    server.stop().await;
    break_in.revoke();
    break_in.wait_for_progress("0 of 12 logins ended, 0 proven, 0 replaced").await;
    let LoginServer::Postgres(server, session) = &mut break_in.server else { unreachable!() };
    server.start_existing().await;
    *session = server.admin().await;
    break_in.wait_until_working(0).await;
    break_in.wait_for_progress("12 of 12 logins ended, 12 proven, 12 replaced").await;
}

/// Declares a target that never responds, with credentials whose names sort first.
async fn add_silent_server(break_in: &BreakIn, credentials: usize) -> Proxy {
    let LoginServer::Postgres(server, _) = &break_in.server else { unreachable!() };
    let silent = Proxy::start(server.address()).await;
    silent.blackhole();
    let params = [
        ("host", "127.0.0.1".to_owned()),
        ("port", silent.port().to_string()),
        ("admin_user", "revolve".to_owned()),
    ];
    let params = params.map(|(name, value)| (name.to_owned(), value)).into();
    let (name, provider, admin_password) = ("a-silent".into(), "postgres".into(), "not-needed".into());
    let mut resources =
        vec![v1::Target { name, provider, params, admin_password, ..Default::default() }.into()];
    resources.extend(user_names("a", credentials).iter().map(|user| adopted_credential(user, "a-silent")));
    for resources in resources.chunks(400).map(<[_]>::to_vec) {
        break_in.cluster.admin().apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
    }
    silent
}

#[tokio::test(flavor = "multi_thread")]
async fn more_logins_than_one_revocation_holds_at_a_silent_server_hold_up_no_other_server() {
    let mut break_in = start().await;
    let _silent = add_silent_server(&break_in, 1_024).await;
    let line = "revocation create --selector owner=shop --reason-code key-compromise --reason break-in --yes -o name";
    let output = break_in.cluster.cli(line.split(' '));
    assert_eq!(String::from_utf8_lossy(&output.stdout), "rev-1\nrev-2\n", "{output:?}");
    break_in.wait_until_working(0).await;
    break_in.wait_for_progress_of("rev-2", "12 of 12 logins ended, 12 proven, 12 replaced").await;
    break_in.wait_for_progress("0 of 1024 logins ended").await;
}
