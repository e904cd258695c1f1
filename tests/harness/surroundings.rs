//! What `cargo xtask test` found or built for the tests, handed over in environment variables.

use std::path::PathBuf;

/// The folder with the PostgreSQL server programs.
///
/// # Panics
///
/// When the tests were not started by `cargo xtask test`; so do the other functions here.
#[must_use]
pub fn postgres_bin() -> PathBuf {
    required("REVOLVE_TEST_PG_BIN")
}

/// Further major versions of PostgreSQL, each with its programs in `bin`.
///
/// # Panics
///
/// As the others.
#[must_use]
pub fn other_postgres() -> Vec<PathBuf> {
    std::env::split_paths(&required("REVOLVE_TEST_PG_OTHERS")).collect()
}

/// The system's Python, for scripts that need only the standard library.
#[must_use]
pub fn python() -> PathBuf {
    server("python3")
}

/// The Python that has pytest, asyncpg, psycopg and psycopg2.
#[must_use]
pub fn drivers_python() -> PathBuf {
    required("REVOLVE_TEST_DRIVERS_PYTHON")
}

/// The sources of one of these drivers, with its tests in `tests`.
#[must_use]
pub fn driver_source(name: &str) -> PathBuf {
    required(&format!("REVOLVE_TEST_{}_SOURCE", name.to_uppercase()))
}

/// The Python that has psycopg and its pool.
#[must_use]
pub fn psycopg_python() -> PathBuf {
    required("REVOLVE_TEST_PSYCOPG_PYTHON")
}

/// The directory with the JDBC driver for PostgreSQL and the Hikari pool.
#[must_use]
pub fn jdbc_jars() -> PathBuf {
    required("REVOLVE_TEST_JDBC_JARS")
}

/// The directory of Node.js packages that has ioredis and mysql2.
#[must_use]
pub fn driver_modules() -> PathBuf {
    required("REVOLVE_TEST_DRIVER_MODULES")
}

/// The Python that has moto and boto3.
#[must_use]
pub fn moto_python() -> PathBuf {
    required("REVOLVE_TEST_MOTO")
}

/// The Python that has the libraries by which partners verify what they are sent.
#[must_use]
pub fn webhooks_python() -> PathBuf {
    required("REVOLVE_TEST_WEBHOOKS_PYTHON")
}

/// The folder of Node.js packages that has them for JavaScript.
#[must_use]
pub fn node_modules() -> PathBuf {
    required("REVOLVE_TEST_NODE_MODULES")
}

/// The folder of Node.js packages that drive a browser and examine pages.
#[must_use]
pub fn browser_modules() -> PathBuf {
    required("REVOLVE_TEST_BROWSER_MODULES")
}

/// The folder of Node.js packages that has a certified OpenID provider.
#[must_use]
pub fn openid_modules() -> PathBuf {
    required("REVOLVE_TEST_OPENID_MODULES")
}

/// The Python that has a mail server.
#[must_use]
pub fn mail_python() -> PathBuf {
    required("REVOLVE_TEST_MAIL")
}

/// The Python that has `scim2-tester`.
#[must_use]
pub fn scim_python() -> PathBuf {
    required("REVOLVE_TEST_SCIM_PYTHON")
}

/// What makes up requests from the description of an HTTP API.
#[must_use]
pub fn schemathesis() -> PathBuf {
    required("REVOLVE_TEST_SCHEMATHESIS")
}

/// The Python that validates an OpenAPI document and makes a client from it.
#[must_use]
pub fn generators_python() -> PathBuf {
    required("REVOLVE_TEST_GENERATORS_PYTHON")
}

/// The folder of Node.js packages that make a client for TypeScript and compile it.
#[must_use]
pub fn generators_modules() -> PathBuf {
    required("REVOLVE_TEST_GENERATORS_MODULES")
}

/// The Python with the SDK of MCP.
#[must_use]
pub fn mcp_python() -> PathBuf {
    required("REVOLVE_TEST_MCP_PYTHON")
}

/// The folder of Node.js packages with the SDK of MCP and its conformance suite.
#[must_use]
pub fn mcp_modules() -> PathBuf {
    required("REVOLVE_TEST_MCP_MODULES")
}

/// The program of OpenBao, which is server and client.
#[must_use]
pub fn openbao() -> PathBuf {
    required("REVOLVE_TEST_OPENBAO")
}

/// The server program of MySQL itself.
#[must_use]
pub fn mysqld() -> PathBuf {
    required("REVOLVE_TEST_MYSQL")
}

/// The `revolve` binary with crash points: `REVOLVE_BIN`, or the one that `cargo test --workspace` has built.
#[must_use]
pub fn revolve_bin() -> PathBuf {
    std::env::var_os("REVOLVE_BIN").map(PathBuf::from).unwrap_or_else(|| {
        // Cargo puts tests in `deps`, below the directory of the binaries.
        let test = std::env::current_exe().expect("the path of this test");
        let binary = test.ancestors().nth(2).expect("the test is in a build directory").join("revolve");
        assert!(binary.is_file(), "`{}` is not built: run `cargo test --workspace`", binary.display());
        binary
    })
}

/// A directory for what the tests of one run share. There is none outside `cargo xtask test`.
#[must_use]
pub fn shared_directory() -> Option<PathBuf> {
    std::env::var_os("REVOLVE_TEST_SHARED").map(PathBuf::from)
}

/// The library that keeps a journal of what a program does to a folder.
#[must_use]
pub fn volatile_layer() -> PathBuf {
    required("REVOLVE_TEST_VOLATILE")
}

/// The library that makes a program's wall clock jump.
#[must_use]
pub fn faketime() -> PathBuf {
    required("REVOLVE_TEST_FAKETIME")
}

/// Prometheus' own checker of figures and alerts.
#[must_use]
pub fn promtool() -> PathBuf {
    server("promtool")
}

/// The system's program `name`, which the suite of the test must have declared.
///
/// # Panics
///
/// When the suite has not declared it, even if it is installed: another host might not have it.
#[must_use]
pub fn server(name: &str) -> PathBuf {
    let declared = required("REVOLVE_TEST_PROGRAMS");
    let found = std::env::split_paths(&declared).find(|program| program.ends_with(name));
    found.unwrap_or_else(|| panic!("`{name}` was not prepared. {ADVICE}"))
}

const ADVICE: &str = "Run this test with `cargo xtask test SUITE`. If you did, add the tool to its suite in \
                      crates/xtask/src/test/suites.rs.";

fn required(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("`{variable}` is not set. {ADVICE}")).into()
}
