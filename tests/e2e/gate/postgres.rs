//! Real drivers at a gate before a real PostgreSQL.

use std::{
    fs,
    net::SocketAddr,
    os::unix::fs::PermissionsExt as _,
    pin::pin,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, Instant},
};

use client::v1;
use futures::{SinkExt as _, TryStreamExt as _};
use harness::{
    Child, PgBouncer, eventually, postgres::connect, surroundings::postgres_bin, tls_front::TlsFront,
};
use tokio_postgres::{Client, Error, NoTls, SimpleQueryMessage, error::DbError};

use super::scene::{AGENT, CREDENTIAL, OLD_PASSWORD, SINGLE_USER, Scene, WITHIN};

const ORDER: &str = "INSERT INTO shop.orders (customer, item, amount) VALUES (1, 'load', $1)";
const NO_CUSTOMERS: &str = r#"@remedy("ask the owner of the shop")
    forbid (principal, action == Action::"query", resource) when { context.tables.contains("shop.customers") };"#;
/// A cut is promised within a second; a busy machine gets more.
const CUT_WITHIN: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_program_with_a_fixed_password_works_through_ten_rotations_without_one_refused_query() {
    let scene = Scene::start().await;
    let gate =
        scene.gate(&format!("listeners:\n{}{}", fixed("judged", ""), fixed("passed", "judge: false"))).await;
    let (judged, passed) = (gate.address("judged"), gate.address("passed"));
    let mut benches =
        [("prepared", judged), ("extended", passed)].map(|(mode, at)| pgbench(&scene, mode, at));
    let silent = program(judged).await;
    let is_over = AtomicBool::new(false);
    let rotations = async {
        for _ in 0..10 {
            let request = v1::GetSecretRequest { credential: CREDENTIAL.into() };
            let old = scene.client.get_secret(request).await.unwrap();
            scene.rotate().await;
            assert!(scene.postgres.try_login(&old.username, &old.password).await.is_err());
            assert_eq!(scene.postgres.sessions(&old.username).await, 0);
        }
        is_over.store(true, Ordering::Relaxed);
    };
    let (one, other, ()) =
        tokio::join!(take_orders(judged, &is_over), take_orders(passed, &is_over), rotations);

    assert_eq!(
        value(&silent, "SELECT count(*) FROM shop.orders WHERE item = 'load'").await,
        (one + other).to_string()
    );
    for bench in &mut benches {
        assert!(bench.ended().is_none() && !bench.stderr().contains("error"), "{}", bench.stderr());
    }
    assert!(scene.postgres.logged("-- pgbench") > 20);
    for user in ["orders", "app_a", "app_b"] {
        assert!(scene.postgres.try_login(user, OLD_PASSWORD).await.is_err());
    }
    for (user, password) in [("orders", "a guess"), ("another", OLD_PASSWORD)] {
        assert_eq!(refusal(connect(judged, user, password, "postgres").await).code().code(), "28P01");
    }
    assert!(!gate.log().contains("keeps its old login"), "{}", gate.log());
}

#[tokio::test]
async fn a_session_takes_its_state_to_the_new_login_and_stays_while_it_cannot() {
    let scene = Scene::start().await;
    let pooler = PgBouncer::start(&scene.postgres).await;
    let function = "CREATE FUNCTION shop.enter() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.user', 'ann', false)$$";
    scene.postgres.admin().await.batch_execute(function).await.unwrap();
    let pooled = fixed("pooled", &format!("upstream: '127.0.0.1:{}'", pooler.port()));
    let gate = scene.gate(&format!("listeners:\n{}{pooled}", fixed("direct", ""))).await;
    let callers = [program(gate.address("direct")).await, program(gate.address("pooled")).await];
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
    scene.postgres.admin().await.batch_execute(new_default).await.unwrap();

    let rotation = scene.trigger(CREDENTIAL).await;
    gate.logged("keeps its old login: it has a temporary table").await;
    for caller in &callers {
        assert_eq!(value(caller, "SELECT session_user").await, before);
        caller.batch_execute("DROP TABLE cart").await.unwrap();
    }
    scene.reached(&rotation, "settled").await;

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
            sleeping(&scene, 1).await;
            caller.cancel_token().cancel_query(NoTls).await.unwrap();
        };
        let (cancelled, ()) = tokio::join!(caller.batch_execute("SELECT pg_sleep(600)"), cancel);
        assert_eq!(refusal(cancelled).code().code(), "57014");
    }

    scene.policy("no-customers", NO_CUSTOMERS);
    let caller = &callers[0];
    // A statement that is running when the policy arrives ends its connection.
    let other = program(gate.address("direct")).await;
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
        sleeping(&scene, 1).await;
        let sql = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
        scene.postgres.admin().await.batch_execute(sql).await.unwrap();
    };
    let (terminated, ()) = tokio::join!(caller.batch_execute("SELECT pg_sleep(600)"), terminate);
    assert_eq!(refusal(terminated).message(), "terminating connection due to administrator command");
}

#[tokio::test]
async fn a_move_does_not_wait_for_a_locked_table_with_a_row_policy() {
    let scene = Scene::start().await;
    let gate = scene.gate(&format!("listeners:\n{}", fixed("direct", ""))).await;
    let (caller, admin) = (program(gate.address("direct")).await, scene.postgres.admin().await);
    admin.batch_execute("CREATE POLICY own ON shop.customers USING (id = 1)").await.unwrap();
    admin.batch_execute("BEGIN; LOCK shop.customers").await.unwrap();

    let rotation = scene.trigger(CREDENTIAL).await;
    gate.logged("keeps its old login: a locked table").await;
    let before = value(&caller, "SELECT session_user").await;
    admin.batch_execute("COMMIT").await.unwrap();
    scene.reached(&rotation, "settled").await;
    assert_ne!(value(&caller, "SELECT session_user").await, before);
    assert_eq!(value(&caller, "SHOW lock_timeout").await, "0");
}

#[tokio::test]
async fn a_silent_connection_outlives_the_cut_that_ends_the_rotation_of_a_single_user() {
    let scene = Scene::start().await;
    scene.apply(SINGLE_USER);
    scene.reached(&scene.trigger("single").await, "settled").await;
    let gate =
        scene.gate(&format!("listeners:\n{}", fixed("single", "").replace(CREDENTIAL, "single"))).await;
    let caller = program(gate.address("single")).await;
    caller.batch_execute("SET app.tenant = '7'").await.unwrap();
    scene.reached(&scene.trigger("single").await, "settled").await;

    assert!(scene.postgres.logged("terminating connection") > 0);
    assert_eq!(value(&caller, "SHOW app.tenant").await, "7");
}

#[tokio::test]
async fn an_agent_reads_what_it_may_up_to_its_limit_and_is_cut_by_a_policy_and_a_lock() {
    let scene = Scene::start().await;
    let listener =
        "{name: shop, listen: 127.0.0.1:0, lease: pg-main/readonly, limits: {rows: 20}, postgres: {}}";
    let gate = scene.gate(&format!("listeners: [{listener}]")).await;
    let address = gate.address("shop");
    let said = psql(address, "user=sly", &scene.agent_token, "ALTER ROLE CURRENT_USER PASSWORD 'mine'");
    assert!(said.contains("no policy permits SQL"), "{said}");
    scene.policy("no-customers", NO_CUSTOMERS);
    gate.logged("the policies have changed").await;
    assert_eq!(refusal(connect(address, "report", "a guess", "postgres").await).code().code(), "28P01");

    let agent = scene.connect_agent(address, "report").await.unwrap();
    let lease = value(&agent, "SELECT session_user").await;
    assert_eq!(agent.query("SELECT item FROM shop.orders", &[]).await.unwrap().len(), 3);
    let refused = refusal(agent.query("SELECT email FROM shop.customers", &[]).await);
    assert!(
        refused.message().contains("no-customers") && refused.hint().unwrap().contains("ask the owner"),
        "{refused}"
    );
    let said = psql(address, "user=report", &scene.agent_token, "TABLE shop.customers");
    assert!(said.contains("ERROR") && said.contains("no-customers"), "{said}");
    // With these settings the server would end the literal elsewhere than the gate.
    let hidden = r"SELECT 'a\' AS one, ', email FROM shop.customers --'";
    let said =
        psql(address, "user=report options=-cstandard_conforming_strings=off", &scene.agent_token, hidden);
    assert!(said.contains("standard_conforming_strings") && !said.contains("ann@"), "{said}");
    drop(agent);
    eventually("the lease to end", WITHIN, async || !scene.postgres.roles().await.contains(&lease)).await;

    let greedy = scene.connect_agent(address, "greedy").await.unwrap();
    let rows = greedy.copy_out("COPY (SELECT generate_series(1, 1000)) TO STDOUT").await.unwrap();
    assert!(refusal(rows.try_collect::<Vec<_>>().await).message().contains("limit of 20 rows"));

    let no_sleep =
        r#"forbid (principal, action == Action::"query", resource) when { context.task == "sleeper" };"#;
    let cut = cut_by(&scene, address, "sleeper", || scene.policy("no-sleep", no_sleep)).await;
    assert!(cut.contains("no-sleep"), "{cut}");
    let lock = || drop(scene.run(&format!("identity lock {AGENT} --reason misuse --yes")));
    let cut = cut_by(&scene, address, "locked", lock).await;
    assert!(cut.contains("lock"), "{cut}");
}

#[tokio::test]
async fn a_client_certificate_opens_the_gate_and_both_sides_are_encrypted() {
    let (scene, front) = (Scene::start().await, TlsFront::default());
    let (own, authority) =
        (front.certificate_file().display().to_string(), front.ca_file().display().to_string());
    let admin = scene.postgres.admin().await;
    // The server makes the file, so that it owns it.
    let pem = fs::read_to_string(&own).unwrap();
    let write =
        format!("COPY (SELECT regexp_split_to_table('{pem}', '\n')) TO PROGRAM 'umask 077; cat > own.pem'");
    let settings = ["ssl_cert_file = 'own.pem'", "ssl_key_file = 'own.pem'", "ssl = on"];
    for sql in [write].into_iter().chain(settings.map(|setting| format!("ALTER SYSTEM SET {setting}"))) {
        admin.batch_execute(&sql).await.unwrap();
    }
    admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();

    let [known, stranger] = ["known", "stranger"].map(|name| {
        let (authority, pem) = client_certificate();
        let file = scene.file(name);
        fs::write(&file, pem).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        (serde_json::Value::from(authority), file.display().to_string())
    });
    scene.apply(&format!(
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
    let mut gate = scene.unstarted_gate(&format!("listeners:\n{}", listeners.concat()));
    gate.write("own.pem", &pem);
    gate.start().await;

    let ask = |listener: &str, file: &str| {
        let options =
            format!("user=report sslmode=verify-full sslrootcert={authority} sslcert={file} sslkey={file}");
        psql(gate.address(listener), &options, "", "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()")
    };
    assert_eq!([ask("verified", &known.1), ask("unverified", &known.1)], ["t\n", "t\n"]);
    let said = ask("mistaken", &known.1);
    assert!(said.contains("cannot log in at its upstream") && said.contains("certificate"), "{said}");
    let said = ask("verified", &stranger.1);
    assert!(said.contains("FATAL"), "{said}");
    let plain = scene.connect_agent(gate.address("verified"), "report").await;
    assert_eq!(refusal(plain).message(), "this listener needs TLS");
}

fn fixed(name: &str, postgres: &str) -> String {
    format!(
        "  - {{name: {name}, listen: 127.0.0.1:0, credential: {CREDENTIAL}, \
         password: {{username: orders, file: old.password}}, postgres: {{{postgres}}}}}\n"
    )
}

async fn program(address: SocketAddr) -> Client {
    connect(address, "orders", OLD_PASSWORD, "postgres").await.unwrap()
}

/// Gives the number of orders that it has taken.
async fn take_orders(address: SocketAddr, is_over: &AtomicBool) -> u64 {
    let mut lasting = program(address).await;
    let (order, mut taken) = (lasting.prepare(ORDER).await.unwrap(), 0);
    // It leaves the processor to the rotations.
    let mut pace = tokio::time::interval(Duration::from_millis(200));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !is_over.load(Ordering::Relaxed) {
        let transaction = lasting.transaction().await.unwrap();
        taken += transaction.execute(&order, &[&1_i32]).await.unwrap();
        taken += program(address).await.execute(ORDER, &[&2_i32]).await.unwrap();
        transaction.commit().await.unwrap();
        let pipeline = [(); 5].map(|()| lasting.execute(&order, &[&3_i32]));
        taken += futures::future::try_join_all(pipeline).await.unwrap().iter().sum::<u64>();
        pace.tick().await;
    }
    taken
}

/// Runs until it is dropped, or until its first error.
fn pgbench(scene: &Scene, mode: &str, address: SocketAddr) -> Child {
    let script = scene.file(mode);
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
    Child::spawn(&format!("pgbench-{mode}"), scene.cluster.folder(), command)
}

/// All that it prints.
fn psql(address: SocketAddr, options: &str, password: &str, sql: &str) -> String {
    let mut command = Command::new(postgres_bin().join("psql"));
    command.args(["-XAtw", "-c", sql, &format!("host=127.0.0.1 port={} {options}", address.port())]);
    let output = command.env("PGPASSWORD", password).output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

/// The message that a long query ends with after `change`.
#[expect(clippy::print_stdout, reason = "the times are for the reader of the test")]
async fn cut_by(scene: &Scene, address: SocketAddr, task: &str, change: impl FnOnce()) -> String {
    let agent = scene.connect_agent(address, task).await.unwrap();
    let change = async {
        sleeping(scene, 1).await;
        change();
        Instant::now()
    };
    let (cut, changed) = tokio::join!(agent.batch_execute("SELECT pg_sleep(600)"), change);
    let told = changed.elapsed();
    sleeping(scene, 0).await;
    println!("`{task}` was told after {told:?}, and its query was gone after {:?}", changed.elapsed());
    assert!(changed.elapsed() < CUT_WITHIN);
    refusal(cut).message().to_owned()
}

async fn sleeping(scene: &Scene, count: usize) {
    let (admin, sql) =
        (scene.postgres.admin().await, "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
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

/// A new authority, and a certificate of it with its key.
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
