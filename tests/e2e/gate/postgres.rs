//! Real drivers connect through a gate to a real PostgreSQL server.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    pin::pin,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use futures::{SinkExt as _, TryStreamExt as _};
use harness::{
    Child, PgBouncer, eventually, postgres::connect, surroundings::postgres_bin, tls_front::TlsFront,
};
use revolve_client::v1;
use tokio_postgres::{Client, Error, NoTls, SimpleQueryMessage, error::DbError};

use super::scene::{AGENT, CREDENTIAL, GateEnv, OLD_PASSWORD, SINGLE_USER, WITHIN};

const ORDER: &str = "INSERT INTO shop.orders (customer, item, amount) VALUES (1, 'load', $1)";
const NO_CUSTOMERS: &str = r#"@remedy("ask the owner of the shop")
    forbid (principal, action == Action::"query", resource) when { context.tables.contains("shop.customers") };"#;
/// Sessions are promised to close within a second. The test allows more for a busy host.
const CLOSED_WITHIN: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fixed_password_works_through_ten_rotations_without_a_failed_query() {
    let env = GateEnv::start().await;
    let gate = env
        .gate(&format!(
            "listeners:\n{}{}",
            fixed_listener("judged", ""),
            fixed_listener("passed", "judge: false")
        ))
        .await;
    let (checked, unchecked) = (gate.address("judged"), gate.address("passed"));
    let mut benches =
        [("prepared", checked), ("extended", unchecked)].map(|(mode, at)| pgbench(&env, mode, at));
    let idle = connect_app(checked).await;
    let should_stop = AtomicBool::new(false);
    let rotations = async {
        for _ in 0..10 {
            let request = v1::GetSecretRequest { credential: CREDENTIAL.into() };
            let old = env.client.get_secret(request).await.unwrap();
            env.rotate().await;
            assert!(env.postgres.try_login(&old.username, &old.password).await.is_err());
            assert_eq!(env.postgres.sessions(&old.username).await, 0);
        }
        should_stop.store(true, Ordering::Relaxed);
    };
    let (one, other, ()) =
        tokio::join!(insert_orders(checked, &should_stop), insert_orders(unchecked, &should_stop), rotations);

    assert_eq!(
        value(&idle, "SELECT count(*) FROM shop.orders WHERE item = 'load'").await,
        (one + other).to_string()
    );
    for bench in &mut benches {
        assert!(bench.exit_status().is_none() && !bench.stderr().contains("error"), "{}", bench.stderr());
    }
    assert!(env.postgres.count_in_log("-- pgbench") > 20);
    for user in ["orders", "app_a", "app_b"] {
        assert!(env.postgres.try_login(user, OLD_PASSWORD).await.is_err());
    }
    for (user, password) in [("orders", "a guess"), ("another", OLD_PASSWORD)] {
        assert_eq!(refusal(connect(checked, user, password, "postgres").await).code().code(), "28P01");
    }
    assert!(!gate.log().contains("keeps its old login"), "{}", gate.log());
}

#[tokio::test]
async fn a_session_that_has_left_its_default_role_does_not_get_it_back() {
    let env = GateEnv::start().await;
    let defaults = "ALTER ROLE app_a SET role = 'orders'; ALTER ROLE app_b SET role = 'orders'";
    env.postgres.admin().await.batch_execute(defaults).await.unwrap();
    let gate = env.gate(&format!("listeners:\n{}", fixed_listener("direct", ""))).await;
    let caller = connect_app(gate.address("direct")).await;
    caller.batch_execute("SET ROLE NONE").await.unwrap();
    let before = value(&caller, "SELECT session_user").await;

    let rotation = env.trigger(CREDENTIAL).await;
    env.wait_for_stage(&rotation, "settled").await;
    assert_ne!(value(&caller, "SELECT session_user").await, before);
    assert_eq!(value(&caller, "SHOW role").await, "none");
}

#[tokio::test]
async fn a_session_switches_logins_once_its_state_can_be_transferred() {
    let env = GateEnv::start().await;
    let pooler = PgBouncer::start(&env.postgres).await;
    let function = "CREATE FUNCTION shop.enter() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.user', 'ann', false)$$";
    env.postgres.admin().await.batch_execute(function).await.unwrap();
    let pooled = fixed_listener("pooled", &format!("upstream: '127.0.0.1:{}'", pooler.port()));
    let gate = env.gate(&format!("listeners:\n{}{pooled}", fixed_listener("direct", ""))).await;
    let callers = [connect_app(gate.address("direct")).await, connect_app(gate.address("pooled")).await];
    let state =
        "SELECT concat_ws(' ', current_user, current_setting('app.tenant'), current_setting('app.user'),
        current_setting('app.region'), current_setting('work_mem'), (SELECT pg_listening_channels()))";
    let mut statements = Vec::new();
    for caller in &callers {
        let build = "SET app.tenant = '7'; SET work_mem = '5MB'; SELECT shop.enter(); SET ROLE orders; LISTEN \"New Orders\";
            INSERT INTO shop.orders (item) VALUES ('once'); PREPARE twice(int) AS SELECT 2 * $1; CREATE TEMP TABLE cart ()";
        caller.batch_execute(build).await.unwrap();
        caller.execute("SELECT set_config($1, $2, false)", &[&"app.region", &"north"]).await.unwrap();
        statements.push((caller.prepare(state).await.unwrap(), caller.prepare("TABLE cart").await.unwrap()));
    }
    let before = value(&callers[0], "SELECT session_user").await;
    let new_default = "ALTER DATABASE postgres SET statement_timeout = '77min'";
    env.postgres.admin().await.batch_execute(new_default).await.unwrap();

    let rotation = env.trigger(CREDENTIAL).await;
    gate.wait_for_log("keeps its old login: it has a temporary table").await;
    for caller in &callers {
        assert_eq!(value(caller, "SELECT session_user").await, before);
        caller.batch_execute("DROP TABLE cart").await.unwrap();
    }
    env.wait_for_stage(&rotation, "settled").await;

    for (caller, (state, cart)) in callers.iter().zip(statements) {
        assert_ne!(value(caller, "SELECT session_user").await, before);
        assert_eq!(
            caller.query_one(&state, &[]).await.unwrap().get::<_, &str>(0),
            "orders 7 ann north 5MB New Orders"
        );
        assert_eq!(value(caller, "SHOW statement_timeout").await, "0");
        assert_eq!(value(caller, "EXECUTE twice(21)").await, "42");
        assert_eq!(value(caller, "SELECT count(*) FROM shop.orders WHERE item = 'once'").await, "2");
        caller.batch_execute("CREATE TEMP TABLE cart ()").await.unwrap();
        caller.query(&cart, &[]).await.unwrap();

        let cancel = async {
            wait_for_sleepers(&env, 1).await;
            caller.cancel_token().cancel_query(NoTls).await.unwrap();
        };
        let (cancelled, ()) = tokio::join!(caller.batch_execute("SELECT pg_sleep(600)"), cancel);
        assert_eq!(refusal(cancelled).code().code(), "57014");
    }

    env.policy("no-customers", NO_CUSTOMERS);
    let caller = &callers[0];
    // A connection is closed if its statement is running when the policy arrives.
    let other = connect_app(gate.address("direct")).await;
    eventually("the policy", WITHIN, async || other.batch_execute("TABLE shop.customers").await.is_err())
        .await;
    caller.batch_execute("BEGIN; DELETE FROM shop.orders").await.unwrap();
    assert_eq!(refusal(caller.query("TABLE shop.customers", &[]).await).code().code(), "42501");
    assert_eq!(refusal(caller.batch_execute("SELECT 1").await).code().code(), "25P02");
    caller.batch_execute("COMMIT").await.unwrap();
    let mut copy = pin!(caller.copy_in::<_, &[u8]>("COPY shop.orders (item) FROM STDIN").await.unwrap());
    copy.send(b"one\ntwo\n").await.unwrap();
    assert_eq!(copy.finish().await.unwrap(), 2);
    assert_eq!(value(caller, "SELECT count(*) FROM shop.orders").await, "7");

    caller.batch_execute("BEGIN").await.unwrap();
    caller.execute("DECLARE items CURSOR FOR SELECT item FROM shop.orders", &[]).await.unwrap();
    assert_eq!(caller.query("FETCH 2 FROM items", &[]).await.unwrap().len(), 2);
    let terminate = async {
        wait_for_sleepers(&env, 1).await;
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        env.postgres.admin().await.batch_execute(sql).await.unwrap();
    };
    let (terminated, ()) = tokio::join!(caller.batch_execute("SELECT pg_sleep(600)"), terminate);
    assert_eq!(refusal(terminated).message(), "terminating connection due to administrator command");
}

#[tokio::test]
async fn a_move_does_not_wait_for_a_locked_table_with_a_row_policy() {
    let env = GateEnv::start().await;
    let gate = env.gate(&format!("listeners:\n{}", fixed_listener("direct", ""))).await;
    let (caller, admin) = (connect_app(gate.address("direct")).await, env.postgres.admin().await);
    admin.batch_execute("CREATE POLICY own ON shop.customers USING (id = 1)").await.unwrap();
    admin.batch_execute("BEGIN; LOCK shop.customers").await.unwrap();

    let rotation = env.trigger(CREDENTIAL).await;
    gate.wait_for_log("keeps its old login: a locked table").await;
    let before = value(&caller, "SELECT session_user").await;
    admin.batch_execute("COMMIT").await.unwrap();
    env.wait_for_stage(&rotation, "settled").await;
    assert_ne!(value(&caller, "SELECT session_user").await, before);
    assert_eq!(value(&caller, "SHOW lock_timeout").await, "0");
}

#[tokio::test]
async fn an_idle_connection_survives_a_single_user_rotation() {
    let env = GateEnv::start().await;
    env.apply(SINGLE_USER);
    env.wait_for_stage(&env.trigger("single").await, "settled").await;
    let gate = env
        .gate(&format!("listeners:\n{}", fixed_listener("single", "").replace(CREDENTIAL, "single")))
        .await;
    let caller = connect_app(gate.address("single")).await;
    caller.batch_execute("SET app.tenant = '7'").await.unwrap();
    env.wait_for_stage(&env.trigger("single").await, "settled").await;

    assert!(env.postgres.count_in_log("terminating connection") > 0);
    assert_eq!(value(&caller, "SHOW app.tenant").await, "7");
}

#[tokio::test]
async fn a_leaked_fixed_password_works_until_the_gate_refuses_it() {
    let env = GateEnv::start().await;
    let gate = env.gate(&format!("listeners:\n{}", fixed_listener("legacy", ""))).await;
    let file = env.file("app.env");
    fs::write(&file, format!("DB_PASSWORD={OLD_PASSWORD}\n")).unwrap();
    let check = || env.cluster.cli(["leak", "check", file.to_str().unwrap()]);
    eventually("the check to find the password", WITHIN, async || {
        let output = String::from_utf8(check().stdout).unwrap();
        (output.contains("the fixed password of a gate") && output.contains("works"))
            .then_some(())
            .ok_or(output)
    })
    .await;
    assert_eq!(check().status.code(), Some(2));

    let login = env.password();
    env.run(&format!("leak revoke {} --yes", file.display()));
    assert!(connect(gate.address("legacy"), "orders", OLD_PASSWORD, "postgres").await.is_err());
    assert_eq!((check().status.code(), env.password()), (Some(0), login));
}

#[tokio::test]
async fn an_agent_is_restricted_by_policies_limits_and_locks() {
    let env = GateEnv::start().await;
    let listener =
        "{name: shop, listen: 127.0.0.1:0, lease: pg-main/readonly, limits: {rows: 20}, postgres: {}}";
    let gate = env.gate(&format!("listeners: [{listener}]")).await;
    let address = gate.address("shop");
    let printed = psql(address, "user=sly", &env.agent_token, "ALTER ROLE CURRENT_USER PASSWORD 'mine'");
    assert!(printed.contains("no policy permits SQL"), "{printed}");
    env.policy("no-customers", NO_CUSTOMERS);
    gate.wait_for_log("the policies have changed").await;
    assert_eq!(refusal(connect(address, "report", "a guess", "postgres").await).code().code(), "28P01");

    let agent = env.connect_agent(address, "report").await.unwrap();
    let lease = value(&agent, "SELECT session_user").await;
    assert_eq!(agent.query("SELECT item FROM shop.orders", &[]).await.unwrap().len(), 3);
    let refused = refusal(agent.query("SELECT email FROM shop.customers", &[]).await);
    assert!(
        refused.message().contains("no-customers") && refused.hint().unwrap().contains("ask the owner"),
        "{refused}"
    );
    let printed = psql(address, "user=report", &env.agent_token, "TABLE shop.customers");
    assert!(printed.contains("ERROR") && printed.contains("no-customers"), "{printed}");
    // With this setting, the server and the gate would disagree on where the literal ends.
    let hidden = r"SELECT 'a\' AS one, ', email FROM shop.customers --'";
    let printed =
        psql(address, "user=report options=-cstandard_conforming_strings=off", &env.agent_token, hidden);
    assert!(printed.contains("standard_conforming_strings") && !printed.contains("ann@"), "{printed}");
    drop(agent);
    eventually("the lease to end", WITHIN, async || !env.postgres.roles().await.contains(&lease)).await;

    let greedy = env.connect_agent(address, "greedy").await.unwrap();
    let rows = greedy.copy_out("COPY (SELECT generate_series(1, 1000)) TO STDOUT").await.unwrap();
    assert!(refusal(rows.try_collect::<Vec<_>>().await).message().contains("limit of 20 rows"));

    let no_sleep =
        r#"forbid (principal, action == Action::"query", resource) when { context.task == "sleeper" };"#;
    let aborted = abort_message(&env, address, "sleeper", || env.policy("no-sleep", no_sleep)).await;
    assert!(aborted.contains("no-sleep"), "{aborted}");
    let lock = || drop(env.run(&format!("identity lock {AGENT} --reason misuse --yes")));
    let aborted = abort_message(&env, address, "locked", lock).await;
    assert!(aborted.contains("lock"), "{aborted}");
}

#[tokio::test]
async fn a_client_certificate_authenticates_and_both_connections_are_encrypted() {
    let (env, front) = (GateEnv::start().await, TlsFront::default());
    let (own, authority) =
        (front.certificate_file().display().to_string(), front.ca_file().display().to_string());
    let admin = env.postgres.admin().await;
    // The server writes the file, so that it owns it.
    let pem = fs::read_to_string(&own).unwrap();
    let write =
        format!("COPY (SELECT regexp_split_to_table('{pem}', '\n')) TO PROGRAM 'umask 077; cat > own.pem'");
    let settings = ["ssl_cert_file = 'own.pem'", "ssl_key_file = 'own.pem'", "ssl = on"];
    for sql in [write].into_iter().chain(settings.map(|setting| format!("ALTER SYSTEM SET {setting}"))) {
        admin.batch_execute(&sql).await.unwrap();
    }
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();

    let [known, unknown] = ["known", "stranger"].map(|name| {
        let (authority, pem) = client_certificate();
        let file = env.file(name);
        fs::write(&file, pem).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        (serde_json::Value::from(authority), file.display().to_string())
    });
    env.apply(&format!(
        "apiVersion: revolve/v1\nkind: Identity\nmetadata: {{name: {AGENT}}}\nspec: {{owner: team-reports, purpose: answers, \
         workload: agent, environment: test, reviewBy: 2099-01-01, \
         authentication: {{certificate: 'spiffe://shop/agent', authorities: {}}}}}\n",
        known.0
    ));
    let listener = |name: &str, postgres: &str| {
        format!(
            "  - {{name: {name}, listen: 127.0.0.1:0, lease: pg-main/readonly, postgres: {{{postgres}}}, \
             tls: {{cert: own.pem, key: own.pem, clientCertificates: true}}}}\n"
        )
    };
    let other = TlsFront::default();
    let listeners = [
        listener("verified", &format!("cacert: '{authority}'")),
        listener("unverified", "sslmode: require"),
        listener("mistaken", &format!("cacert: '{}'", other.ca_file().display())),
    ];
    let mut gate = env.unstarted_gate(&format!("listeners:\n{}", listeners.concat()));
    gate.write("own.pem", &pem);
    gate.start().await;

    let query = |listener: &str, file: &str| {
        let options =
            format!("user=report sslmode=verify-full sslrootcert={authority} sslcert={file} sslkey={file}");
        psql(gate.address(listener), &options, "", "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()")
    };
    assert_eq!([query("verified", &known.1), query("unverified", &known.1)], ["t\n", "t\n"]);
    let printed = query("mistaken", &known.1);
    assert!(
        printed.contains("cannot log in at its upstream") && printed.contains("certificate"),
        "{printed}"
    );
    let printed = query("verified", &unknown.1);
    assert!(printed.contains("FATAL"), "{printed}");
    let plain = env.connect_agent(gate.address("verified"), "report").await;
    assert_eq!(refusal(plain).message(), "this listener needs TLS");
}

fn fixed_listener(name: &str, postgres: &str) -> String {
    format!(
        "  - {{name: {name}, listen: 127.0.0.1:0, credential: {CREDENTIAL}, \
         password: {{username: orders, file: old.password}}, postgres: {{{postgres}}}}}\n"
    )
}

async fn connect_app(address: SocketAddr) -> Client {
    connect(address, "orders", OLD_PASSWORD, "postgres").await.unwrap()
}

/// Inserts orders until `should_stop` is set, and returns their number.
async fn insert_orders(address: SocketAddr, should_stop: &AtomicBool) -> u64 {
    let mut long_lived = connect_app(address).await;
    let (order, mut inserted) = (long_lived.prepare(ORDER).await.unwrap(), 0);
    // Pacing leaves CPU time for the rotations.
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !should_stop.load(Ordering::Relaxed) {
        let transaction = long_lived.transaction().await.unwrap();
        inserted += transaction.execute(&order, &[&1_i32]).await.unwrap();
        inserted += connect_app(address).await.execute(ORDER, &[&2_i32]).await.unwrap();
        transaction.commit().await.unwrap();
        let pipeline = [(); 5].map(|()| long_lived.execute(&order, &[&3_i32]));
        inserted += futures::future::try_join_all(pipeline).await.unwrap().iter().sum::<u64>();
        pace.tick().await;
    }
    inserted
}

/// Starts `pgbench`, which runs until it is dropped or hits its first error.
fn pgbench(env: &GateEnv, mode: &str, address: SocketAddr) -> Child {
    let script = env.file(mode);
    fs::write(&script, "BEGIN;\nSELECT item -- pgbench\nFROM shop.orders WHERE id = :client_id;\nCOMMIT;\n")
        .unwrap();
    let mut command = Command::new(postgres_bin().join("pgbench"));
    command.args(["-n", "-c1", "-T600", "-R50", "-Uorders", "-h127.0.0.1", "-M", mode]);
    command
        .arg(format!("-p{}", address.port()))
        .arg("-f")
        .arg(script)
        .arg("postgres")
        .env("PGPASSWORD", OLD_PASSWORD);
    Child::spawn(&format!("pgbench-{mode}"), env.cluster.folder(), command)
}

/// Runs `psql`, and returns its standard output and standard error.
fn psql(address: SocketAddr, options: &str, password: &str, sql: &str) -> String {
    let mut command = Command::new(postgres_bin().join("psql"));
    command.args(["-XAtw", "-c", sql, &format!("host=127.0.0.1 port={} {options}", address.port())]);
    let output = command.env("PGPASSWORD", password).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// Returns the error message with which a long query is aborted after `change`.
async fn abort_message(env: &GateEnv, address: SocketAddr, task: &str, change: impl FnOnce()) -> String {
    let agent = env.connect_agent(address, task).await.unwrap();
    let change = async {
        wait_for_sleepers(env, 1).await;
        change();
        Instant::now()
    };
    let (aborted, changed) = tokio::join!(agent.batch_execute("SELECT pg_sleep(600)"), change);
    let notified_after = changed.elapsed();
    wait_for_sleepers(env, 0).await;
    println!(
        "`{task}` got the error after {notified_after:?}, and its query was gone after {:?}",
        changed.elapsed()
    );
    assert!(changed.elapsed() < CLOSED_WITHIN);
    refusal(aborted).message().to_owned()
}

async fn wait_for_sleepers(env: &GateEnv, count: usize) {
    let (admin, sql) =
        (env.postgres.admin().await, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
    eventually(format!("{count} long queries"), WITHIN, async || {
        admin.query(sql, &[]).await.unwrap().len() == count
    })
    .await;
}

async fn value(client: &Client, sql: &str) -> String {
    let messages = client.simple_query(sql).await.unwrap();
    let Some(SimpleQueryMessage::Row(row)) = messages.get(1) else { panic!("`{sql}` has no row") };
    row.get(0).unwrap().to_owned()
}

#[track_caller]
fn refusal<T>(outcome: Result<T, Error>) -> DbError {
    let error = outcome.err().expect("a refusal");
    error.as_db_error().unwrap_or_else(|| panic!("{error:?}")).clone()
}

/// Returns a new CA, and a certificate that it has issued together with its key.
fn client_certificate() -> (String, String) {
    let pair = || rcgen::KeyPair::generate().unwrap();
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, "authority of agents");
    let issuer = rcgen::CertifiedIssuer::self_signed(authority, pair()).unwrap();
    let (mut params, key) = (rcgen::CertificateParams::default(), pair());
    params.subject_alt_names.push(rcgen::SanType::URI("spiffe://shop/agent".try_into().unwrap()));
    params.extended_key_usages.push(rcgen::ExtendedKeyUsagePurpose::ClientAuth);
    (issuer.pem(), params.signed_by(&key, &issuer).unwrap().pem() + &key.serialize_pem())
}
