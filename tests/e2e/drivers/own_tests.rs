//! The drivers' own tests give the same results directly and through a gate whose login keeps rotating.

use std::{collections::BTreeSet, fs, io::Write as _, net::SocketAddr, process::Command, time::Duration};

use harness::{Child, surroundings};

use crate::gate::scene::{CREDENTIAL, GateEnv, OLD_PASSWORD};

/// Some of asyncpg's tests insist on this name.
const DATABASE: &str = "postgres";
/// The role of the direct run. It is also the gate's fixed user name, so that both runs use the same settings.
const USER: &str = "app";
const MIN_ROTATIONS: usize = 3;
/// The two runs share this time. On a busy host, one after the other would exceed the time limit of a test.
const RUN_WITHIN: Duration = Duration::from_mins(18);

struct Driver {
    name: &'static str,
    /// pytest's options.
    options: &'static [&'static str],
    /// The tests that count notifications or check their sender's process id. A connection that moves to a new login can
    /// change both, so these run through the gate before the rotations begin.
    notifying: &'static [&'static str],
    /// The tests that `wait_for_server.py` changes. They have to pass, or a mistake there would fail them both ways unnoticed.
    paced: &'static [&'static str],
    /// Guards against a setup in which almost everything fails both times.
    min_passed: usize,
}

#[tokio::test]
async fn asyncpg_passes_the_same_tests_through_a_rotating_gate() {
    let options = &[
        // These start servers of their own, or check asyncpg's source code.
        "--ignore=tests/test_adversity.py",
        "--ignore=tests/test_connect.py",
        "--ignore=tests/test__sourcecode.py",
        "--ignore=tests/test_subinterpreters.py",
        // This test allows a query 250 ms, which depends on the host.
        "--deselect=tests/test_introspection.py::TestIntrospection::test_introspection_on_large_db",
        // It races with itself: closing its pool can cancel a connection attempt before the first byte is sent.
        "--deselect=tests/test_pool.py::TestPool::test_pool_config_persistence",
    ];
    let notifying = &["tests/test_listeners.py::TestListeners"];
    let paced = &["tests/test_execute.py::TestExecuteMany::test_executemany_server_failure_during_writes"];
    compare(&Driver { name: "asyncpg", options, notifying, paced, min_passed: 270 }).await;
}

#[tokio::test]
async fn psycopg2_passes_the_same_tests_through_a_rotating_gate() {
    let notifying = &[
        "tests/test_notify.py",
        "tests/test_async.py::AsyncTests::test_notify",
        "tests/test_async.py::AsyncTests::test_poll_conn_for_notification",
    ];
    let paced = &["tests/test_notify.py"];
    compare(&Driver { name: "psycopg2", options: &[], notifying, paced, min_passed: 690 }).await;
}

mod suite_psycopg {
    use super::{Driver, compare};

    #[tokio::test]
    async fn psycopg_passes_the_same_tests_through_a_rotating_gate() {
        let options = &[
            "--test-dsn=application_name=tests",
            // psycopg marks the tests whose result depends on the host or on chance.
            "-m=not (slow or timing or flakey or mypy or dns or proxy)",
            // These test the pool and another database.
            "--ignore=tests/pool",
            "--ignore=tests/crdb",
        ];
        let notifying =
            &["tests/test_notify.py", "tests/test_notify_async.py", "tests/pq/test_pgconn.py::test_notify"];
        compare(&Driver { name: "psycopg", options, notifying, paced: &[], min_passed: 3000 }).await;
    }
}

async fn compare(driver: &Driver) {
    let (direct_env, env) = (start_env().await, start_env().await);
    let listener = format!(
        "listeners:\n  - {{name: tests, listen: '127.0.0.1:0', credential: {CREDENTIAL}, postgres: {{}},
             password: {{username: {USER}, file: old.password}}}}\n"
    );
    let gate = env.gate(&listener).await;
    let mut rotations = 0;
    let rotate = async {
        loop {
            env.rotate().await;
            rotations += 1;
        }
    };
    let deselected = Vec::from_iter(driver.notifying.iter().map(|test| format!("--deselect={test}")));
    let others = Vec::from_iter(deselected.iter().map(String::as_str).chain(["tests"]));
    let run_through_gate = Box::pin(async {
        let (mut passed, report) = run(&env, driver, driver.notifying, gate.address("tests")).await;
        let (others_passed, others_report) = tokio::select! {
            result = run(&env, driver, &others, gate.address("tests")) => result,
            never = rotate => never,
        };
        passed.extend(others_passed);
        (passed, format!("{report}\n{others_report}"))
    });
    let ((direct, direct_output), (through_gate, output)) =
        tokio::join!(run(&direct_env, driver, &["tests"], direct_env.postgres.address()), run_through_gate);
    assert!(direct.len() >= driver.min_passed, "only {} tests pass directly:\n{direct_output}", direct.len());

    let counts =
        format!("{} passed directly, {} during {rotations} rotations", direct.len(), through_gate.len());
    // Unlike `println!`, this is not captured.
    writeln!(std::io::stdout().lock(), "{}: {counts}", driver.name).unwrap();
    for test in driver.paced {
        let has_failed =
            ["FAILED", "ERROR"].iter().any(|result| output.contains(&format!("{result} {test}")));
        assert!(
            !has_failed && through_gate.iter().any(|passed| passed.starts_with(test)),
            "{test} does not pass:\n{output}"
        );
    }
    let differences = Vec::from_iter(direct.symmetric_difference(&through_gate));
    assert!(differences.is_empty(), "{output}\nthese tests pass only one way: {differences:#?}");
    assert!(rotations >= MIN_ROTATIONS, "only {rotations} rotations:\n{}", gate.log());
}

async fn start_env() -> GateEnv {
    let env = GateEnv::start().await;
    let roles = format!(
        "ALTER DATABASE {DATABASE} OWNER TO orders; ALTER ROLE orders CREATEDB;
         GRANT pg_signal_backend, pg_read_all_stats TO orders;
         ALTER ROLE {USER} PASSWORD '{OLD_PASSWORD}'; ALTER ROLE {USER} SET role = orders;
         ALTER ROLE app_a SET role = orders; ALTER ROLE app_b SET role = orders"
    );
    env.postgres.admin().await.batch_execute(&roles).await.unwrap();
    env
}

/// Returns the names of the tests that passed, and pytest's report on the others.
async fn run(
    env: &GateEnv,
    driver: &Driver,
    arguments: &[&str],
    server: SocketAddr,
) -> (BTreeSet<String>, String) {
    // The source tree has the driver without its compiled parts, so only its tests are put on Python's path.
    let directory = tempfile::tempdir_in(env.cluster.folder()).unwrap();
    let mut copy = Command::new("cp");
    copy.arg("-R").arg(surroundings::driver_source(driver.name).join("tests")).arg(directory.path());
    assert!(copy.status().unwrap().success());
    fs::write(directory.path().join("wait_for_server.py"), include_str!("wait_for_server.py")).unwrap();

    let mut command = Command::new(surroundings::drivers_python());
    command.args(["-m", "pytest", "--quiet", "--tb=native", "--show-capture=no", "-rpfE"]);
    command.args(["-p", "wait_for_server"]).args(driver.options).args(arguments);
    command.current_dir(directory.path()).env("PYTHONHASHSEED", "1");
    command.env("PGHOST", server.ip().to_string()).env("PGPORT", server.port().to_string());
    command.env("PGUSER", USER).env("PGPASSWORD", OLD_PASSWORD);
    command.env("PGDATABASE", DATABASE).env("PSYCOPG2_TESTDB", DATABASE);
    let mut pytest = Child::spawn("pytest", directory.path(), command);
    let status = pytest.wait(RUN_WITHIN).await;
    // 1 means that some tests failed; higher codes mean that the run is incomplete.
    assert!(matches!(status.code(), Some(0 | 1)), "pytest ended with {status}\n{}", pytest.tail());

    let output = pytest.stdout();
    let (passed, report): (Vec<_>, Vec<_>) = output.lines().partition(|line| line.starts_with("PASSED "));
    (
        passed.into_iter().map(|line| line.trim_start_matches("PASSED ").to_owned()).collect(),
        report.join("\n"),
    )
}
