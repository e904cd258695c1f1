//! The tools that `cargo xtask test` found or built for the tests. It passes their paths in environment variables.

use std::path::PathBuf;

/// The directory with the PostgreSQL server binaries.
///
/// # Panics
///
/// If the tests were not started by `cargo xtask test`. The same holds for the other functions in this module.
#[must_use]
pub fn postgres_bin() -> PathBuf {
    required("REVOLVE_TEST_PG_BIN")
}

/// The installations of other major versions of PostgreSQL, each with its binaries in `bin`.
///
/// # Panics
///
/// If the tests were not started by `cargo xtask test`.
#[must_use]
pub fn other_postgres() -> Vec<PathBuf> {
    std::env::split_paths(&required("REVOLVE_TEST_PG_OTHERS")).collect()
}

/// The system's Python, for scripts that need only the standard library.
#[must_use]
pub fn python() -> PathBuf {
    server("python3")
}

/// The Python interpreter that has pytest, asyncpg, psycopg and psycopg2.
#[must_use]
pub fn drivers_python() -> PathBuf {
    required("REVOLVE_TEST_DRIVERS_PYTHON")
}

/// The sources of one of these drivers, with its tests in `tests`.
#[must_use]
pub fn driver_source(name: &str) -> PathBuf {
    required(&format!("REVOLVE_TEST_{}_SOURCE", name.to_uppercase()))
}

/// The Python interpreter that has psycopg and its pool.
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

/// The Python interpreter that has moto and boto3.
#[must_use]
pub fn moto_python() -> PathBuf {
    required("REVOLVE_TEST_MOTO")
}

/// The Python interpreter that has the libraries with which receivers verify webhooks.
#[must_use]
pub fn webhooks_python() -> PathBuf {
    required("REVOLVE_TEST_WEBHOOKS_PYTHON")
}

/// The directory of Node.js packages with the webhook verification libraries for JavaScript.
#[must_use]
pub fn node_modules() -> PathBuf {
    required("REVOLVE_TEST_NODE_MODULES")
}

/// The directory of Node.js packages that drive a browser and check pages.
#[must_use]
pub fn browser_modules() -> PathBuf {
    required("REVOLVE_TEST_BROWSER_MODULES")
}

/// The directory of Node.js packages that has a certified OpenID provider.
#[must_use]
pub fn openid_modules() -> PathBuf {
    required("REVOLVE_TEST_OPENID_MODULES")
}

/// The Python interpreter that has a mail server.
#[must_use]
pub fn mail_python() -> PathBuf {
    required("REVOLVE_TEST_MAIL")
}

/// The home directory of a JDK 17.
#[must_use]
pub fn jdk_17() -> PathBuf {
    required("REVOLVE_TEST_JDK_17")
}

/// The Go compiler.
#[must_use]
pub fn go() -> PathBuf {
    required("REVOLVE_TEST_GO")
}

/// The directory with `go.mod`, `go.sum` and the module cache of the OTLP receiver.
#[must_use]
pub fn otlp_modules() -> PathBuf {
    required("REVOLVE_TEST_OTLP_MODULES")
}

/// The Python interpreter that has `scim2-tester`.
#[must_use]
pub fn scim_python() -> PathBuf {
    required("REVOLVE_TEST_SCIM_PYTHON")
}

/// Schemathesis, which generates requests from an OpenAPI document.
#[must_use]
pub fn schemathesis() -> PathBuf {
    required("REVOLVE_TEST_SCHEMATHESIS")
}

/// The Python interpreter that validates an OpenAPI document and generates a client from it.
#[must_use]
pub fn generators_python() -> PathBuf {
    required("REVOLVE_TEST_GENERATORS_PYTHON")
}

/// The directory of Node.js packages that generate and compile a TypeScript client.
#[must_use]
pub fn generators_modules() -> PathBuf {
    required("REVOLVE_TEST_GENERATORS_MODULES")
}

/// The Python interpreter with the MCP SDK.
#[must_use]
pub fn mcp_python() -> PathBuf {
    required("REVOLVE_TEST_MCP_PYTHON")
}

/// The directory of Node.js packages with the MCP SDK and its conformance suite.
#[must_use]
pub fn mcp_modules() -> PathBuf {
    required("REVOLVE_TEST_MCP_MODULES")
}

/// The OpenBao binary, which is both server and client.
#[must_use]
pub fn openbao() -> PathBuf {
    required("REVOLVE_TEST_OPENBAO")
}

/// The server binary of MySQL, as opposed to MariaDB.
#[must_use]
pub fn mysqld() -> PathBuf {
    required("REVOLVE_TEST_MYSQL")
}

/// The directory with the Kubernetes components, kubectl, Helm, etcd and CoreDNS.
#[must_use]
pub fn kubernetes_bin() -> PathBuf {
    required("REVOLVE_TEST_KUBERNETES_BIN")
}

/// The MongoDB server.
#[must_use]
pub fn mongod() -> PathBuf {
    required("REVOLVE_TEST_MONGOD")
}

/// The Python interpreter that has PyMongo.
#[must_use]
pub fn mongodb_python() -> PathBuf {
    required("REVOLVE_TEST_MONGODB_PYTHON")
}

/// The directory with the Kafka broker and its libraries.
#[must_use]
pub fn kafka_jars() -> PathBuf {
    required("REVOLVE_TEST_KAFKA_JARS")
}

/// The Python interpreter that has kafka-python.
#[must_use]
pub fn kafka_python() -> PathBuf {
    required("REVOLVE_TEST_KAFKA_PYTHON")
}

/// The Consul binary.
#[must_use]
pub fn consul() -> PathBuf {
    required("REVOLVE_TEST_CONSUL")
}

/// The Nomad binary, which is both server and client.
#[must_use]
pub fn nomad() -> PathBuf {
    required("REVOLVE_TEST_NOMAD")
}

/// The binary of `gitleaks`, `trufflehog` or `kingfisher`.
#[must_use]
pub fn scanner(name: &str) -> PathBuf {
    match name {
        "kingfisher" => required("REVOLVE_TEST_KINGFISHER"),
        _ => required("REVOLVE_TEST_SCANNERS_BIN").join(name),
    }
}

/// The `usr` directory with a current PgBouncer and its libraries.
#[must_use]
pub fn newest_pgbouncer_root() -> PathBuf {
    required("REVOLVE_TEST_PGBOUNCER_BIN").with_file_name("")
}

/// The binary of Pebble, an ACME server.
#[must_use]
pub fn pebble() -> PathBuf {
    required("REVOLVE_TEST_PEBBLE_BIN").join("pebble")
}

/// A Python with Django, Flask, Gunicorn and the libraries that sign tokens and webhooks.
#[must_use]
pub fn keys_python() -> PathBuf {
    required("REVOLVE_TEST_KEYS_PYTHON")
}

/// The Gitea binary.
#[must_use]
pub fn gitea() -> PathBuf {
    required("REVOLVE_TEST_GITEA")
}

/// The directory that holds only the archive of Elasticsearch's test distribution.
#[must_use]
pub fn elasticsearch() -> PathBuf {
    required("REVOLVE_TEST_ELASTICSEARCH")
}

/// The directory with the archives of OpenSearch's test distribution and its security plugin.
#[must_use]
pub fn opensearch() -> PathBuf {
    required("REVOLVE_TEST_OPENSEARCH")
}

/// The directory that holds only the archive of Keycloak's distribution.
#[must_use]
pub fn keycloak() -> PathBuf {
    required("REVOLVE_TEST_KEYCLOAK")
}

/// The Python interpreter that has requests-oauthlib.
#[must_use]
pub fn oauth_python() -> PathBuf {
    required("REVOLVE_TEST_OAUTH_PYTHON")
}

/// The Python interpreter that runs and lints the mocks of recipes.
#[must_use]
pub fn recipes_python() -> PathBuf {
    required("REVOLVE_TEST_RECIPES_PYTHON")
}

/// The MinIO server.
#[must_use]
pub fn minio() -> PathBuf {
    required("REVOLVE_TEST_MINIO")
}

/// The `revolve` binary: `REVOLVE_BIN`, or the one that `cargo test --workspace` has built.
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

/// The `revolve` binary of the slim build.
///
/// # Panics
///
/// Outside the suite `slim`.
#[must_use]
pub fn slim_revolve_bin() -> PathBuf {
    std::env::var_os("REVOLVE_SLIM_BIN").expect("`cargo xtask test slim` builds the slim binary").into()
}

/// A directory for what the tests of one run share. There is none outside `cargo xtask test`.
#[must_use]
pub fn shared_directory() -> Option<PathBuf> {
    std::env::var_os("REVOLVE_TEST_SHARED").map(PathBuf::from)
}

/// The preloaded library that journals the changes a process makes to a directory.
#[must_use]
pub fn volatile_layer() -> PathBuf {
    required("REVOLVE_TEST_VOLATILE")
}

/// libfaketime, which shifts the wall clock of a process.
#[must_use]
pub fn faketime() -> PathBuf {
    required("REVOLVE_TEST_FAKETIME")
}

/// Prometheus' checker for metrics and alert rules.
#[must_use]
pub fn promtool() -> PathBuf {
    server("promtool")
}

/// The path of the system binary `name`, which the test's suite must declare.
///
/// # Panics
///
/// If the suite has not declared it, even if it is installed: another host might not have it.
#[must_use]
pub fn server(name: &str) -> PathBuf {
    let declared = required("REVOLVE_TEST_PROGRAMS");
    let found = std::env::split_paths(&declared).find(|program| program.ends_with(name));
    found.unwrap_or_else(|| panic!("`{name}` was not prepared. {ADVICE}"))
}

const ADVICE: &str = "Run this test with `cargo xtask test SUITE`. If you did, add the tool to its suite in \
                      tools/xtask/src/test/suites.rs.";

fn required(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("`{variable}` is not set. {ADVICE}")).into()
}
