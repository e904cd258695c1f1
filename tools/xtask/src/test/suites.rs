//! The named suites: what each shows, what it needs, and which tests belong to it.

use crate::tools::Tool;
use crate::tools::catalog::{self as tools, Tools};

/// The suite that runs when none is named. It runs on the slim build.
pub const QUICK: &str = "quick";
/// The unit tests that only the full build has, the slower ones of the slim build, and the tests of all kinds.
pub const FULL: &str = "full";
/// The unit tests that are too slow for CI.
const SCALE: &str = "scale";
/// The end-to-end tests that need both builds.
pub const SLIM: &str = "slim";
/// The tests that drive a browser.
pub const DASHBOARD: &str = "dashboard";
/// The suites whose tests each keep a processor busy for minutes. They run first, with one test for each processor.
pub const HEAVY: &[&str] = &["clients", "kubernetes", SCALE];

/// Tests that take too long for every run, or start a node with a kind that the slim build lacks, by their target and the
/// start of their name. They are in [`FULL`].
const NOT_QUICK: &[(&str, &str)] = &[
    ("cluster", "admission::"),
    ("cluster", "cut_off::"),
    ("cluster", "mutations::"),
    ("cluster", "resume::"),
    ("cluster", "trim::"),
    ("damage", ""),
    ("http_api", "tests::reading_before_the_retained_history"),
    ("model", "apply::tests::alerts::a_flood"),
    ("model", "apply::tests::properties::replicas_agree"),
    ("model", "apply::tests::properties::restore::"),
    ("model", "apply::tests::properties::seen::"),
    ("model", "apply::tests::properties::the_moves_reach"),
    ("node", "service::admin::tests::routes::random::the_random_steps_find"),
    ("node", "service::feed::tests::snapshots::a_consumer_behind_the_retained_history"),
    ("quick", "export::"),
    ("quick", "fingerprints::"),
];

/// A set of tests that need the same servers and tools.
pub struct Suite {
    pub name: &'static str,
    pub description: &'static str,
    /// Whether `--core`, and so CI, runs it.
    pub is_core: bool,
    /// The test targets of the package `tests` that have tests of this suite.
    pub targets: &'static [&'static str],
    /// Scripts that take the `revolve` binary and run tests in another language. Further arguments follow the path.
    pub scripts: &'static [&'static str],
    needs: &'static [Tools],
}

const E2E: &[&str] = &["e2e"];
const CONFORMANCE: &[&str] = &["conformance"];
const BOTH: &[&str] = &["e2e", "conformance"];

#[rustfmt::skip]
pub const SUITES: &[Suite] = &[
    Suite::new(QUICK, &[], &[],
        "Unit and property tests of the slim build's libraries, and clusters with the demo target").core(),
    Suite::new(FULL, &["full"], &[],
        "Unit tests of the command line and the full build, slow unit tests, the simulation, and the doctests").core(),
    Suite::new(SLIM, E2E, &[tools::POSTGRES], "The README's three commands on the slim build, and its refusal of a full node's data").core(),
    Suite::new("postgres", BOTH, &[tools::POSTGRES, tools::PGBOUNCER],
        "Rotations, crashes, revocations, grants and leases at PostgreSQL; the README's quick start").core(),
    Suite::new("no-outage", E2E, &[tools::POSTGRES, tools::PSYCOPG, tools::JDBC, tools::CURL],
        "Real services under traffic through random rotations, aborts, crashes, scaling and a switchover").core(),
    Suite::new("rollouts", &["e2e", "full"], &[tools::POSTGRES, tools::PSYCOPG, tools::JDBC, tools::CURL, tools::XZ, &[Tool::Releases]],
        "Every disturbance at every moment of a rollout, larger models of the restart budget, and released agents"),
    Suite::new("mariadb", BOTH, &[tools::MARIADB], "The `mysql` kind at MariaDB").core(),
    Suite::new("redis", BOTH, &[tools::REDIS, tools::POSTGRES], "The `redis` kind, and a job that uses Redis and PostgreSQL").core(),
    Suite::new("gate", E2E, &[tools::POSTGRES, tools::PGBOUNCER, tools::CURL, tools::MCP, tools::GENERATORS],
        "The gate between real PostgreSQL, HTTP and MCP clients and servers").core(),
    Suite::new(DASHBOARD, E2E, &[tools::BROWSER, tools::POSTGRES], "The dashboard in Chromium, with accessibility checks").core(),
    Suite::new("sdk", E2E, &[tools::PYTHON_CLIENT_TOOLS, tools::GENERATORS, tools::GO_CHECKS, tools::JAVA],
        "Linters, unit tests and generated code of the clients, the Terraform provider and the GitHub Action")
        .with_scripts(&["clients/python/test.sh", "clients/check-node.sh", "clients/go/check.sh", "clients/java/check.sh",
            "clients/check-protos.sh", "integrations/terraform/check.sh"]).core(),
    Suite::new("upgrade", &["upgrade"],
        &[&[Tool::Releases], tools::XZ, tools::FAKETIME, tools::POSTGRES, tools::AGE, tools::PYTHON, tools::GENERATORS],
        "Data, rolling upgrades, scripts and APIs of every earlier release").core(),
    Suite::new(SCALE, &[], &[], "The unit tests that take long: more simulated worlds, and 100,000 credentials"),
    Suite::new("cluster", E2E, &[tools::FAKETIME], "Agents, membership, restarts, TLS, backup and restore").core(),
    Suite::new("durability", E2E, &[tools::IPROUTE], "Power cuts, and linearizability under node and network faults").core(),
    Suite::new("generic-targets", CONFORMANCE, &[], "The `demo`, `exec` and `http` kinds").core(),
    Suite::new("recipes", CONFORMANCE, &[tools::RECIPE_MOCKS], "The recipes for hosted services, against mocks").core(),
    Suite::new("operations", E2E, &[tools::POSTGRES, tools::PROMTOOL, tools::AGE, tools::GNUPG, tools::IPROUTE, tools::CURL],
        "The operator's manual as written, `deploy/`, key rotation, envelopes and remote workers"),
    Suite::new("faults", E2E, &[tools::FAKETIME, tools::POSTGRES, tools::PYTHON, tools::IPROUTE],
        "Wrong clocks, daylight saving time, failing disks, interrupted membership changes, and a long test of linearizability"),
    Suite::new("integrations", E2E,
        &[tools::WEBHOOK_LIBRARIES, tools::MAIL_SERVER, tools::TINYPROXY, tools::OPENID_PROVIDER, tools::SCIM_TESTER, tools::MOTO,
            tools::POSTGRES, tools::RSYSLOG, tools::OTLP_RECEIVER],
        "Webhooks, shared signals, notifications, audit streams, outbound proxies, sign-in, SCIM and pipelines"),
    Suite::new("drivers", E2E,
        &[tools::POSTGRES, tools::MARIADB, tools::MYSQL, tools::REDIS, tools::DRIVER_TESTS, tools::PSYCOPG, tools::JDBC, tools::NODE_DRIVERS],
        "The tests of asyncpg and psycopg2 through a rotating gate, and the recorded use of real drivers"),
    Suite::new("frameworks", E2E, &[tools::POSTGRES, tools::REDIS, tools::FRAMEWORKS],
        "The guide's snippets for Django, Rails, Spring, Node.js and Go under traffic, and running tasks and requests under `exec`"),
    Suite::new("clients", &[], &[tools::POSTGRES, tools::PYTHON_CLIENT_TOOLS, &[tools::GO], tools::JAVA, tools::NODE],
        "The shared scenarios of the Go, Java, Python and TypeScript clients, and their pools under traffic")
        .with_scripts(&["clients/scenarios/test.sh --language python", "clients/scenarios/test.sh --language java",
            "clients/scenarios/test.sh --language go", "clients/scenarios/test.sh --language typescript"]),
    Suite::new("terraform", &[], &[tools::POSTGRES, tools::PYTHON_CLIENT_TOOLS, &[tools::GO], tools::OPENTOFU],
        "The Terraform provider with OpenTofu: apply, import, drift, and a search of state and plan for secrets")
        .with_scripts(&["integrations/terraform/test.sh"]),
    Suite::new("github-action", &[], &[tools::POSTGRES, tools::PYTHON_CLIENT_TOOLS, tools::NODE, tools::WORKFLOWS],
        "The GitHub Action in act, with a local OIDC issuer").with_scripts(&["integrations/github-action/test.sh"]),
    Suite::new("psycopg", E2E, &[tools::POSTGRES, tools::PSYCOPG_TESTS], "The tests of psycopg 3 through a rotating gate"),
    Suite::new("http-api", E2E, &[tools::SCHEMATHESIS, tools::BROWSER, tools::IPROUTE], "The HTTP API under schemathesis, and from another origin"),
    Suite::new("aws", BOTH, &[tools::MOTO, tools::POSTGRES], "AWS access keys and Secrets Manager at the moto emulator; searches for leaks"),
    Suite::new("stores", BOTH, &[tools::OPENBAO, tools::PYTHON, tools::REDIS, tools::MINIO, tools::CURL, tools::POSTGRES],
        "Vault, Kubernetes and `exec` stores, store scans, and the archive at MinIO"),
    Suite::new("kubernetes", &["kubernetes"], &[tools::KUBERNETES, tools::POSTGRES],
        "The Helm chart and the operator in a Kubernetes cluster with running pods"),
    Suite::new("operator", E2E, &[tools::KUBERNETES_API, tools::POSTGRES, tools::CURL, tools::FAKETIME],
        "The operator's decisions, against a Kubernetes API server without running pods").core(),
    Suite::new("recipe-servers", BOTH, &[tools::RECIPE_SERVERS, tools::CURL],
        "The recipes whose services can run locally, such as Keycloak, Gitea, Nomad and OpenBao, against real servers"),
    Suite::new("leaks", E2E, &[tools::SECRET_SCANNERS, tools::GITEA, tools::POSTGRES, tools::CURL],
        "The rules and reports of gitleaks, TruffleHog and Kingfisher; the response to a leak at Gitea and PostgreSQL"),
    Suite::new("keys", E2E, &[tools::SIGNING_LIBRARIES],
        "The examples of the signing keys guide under traffic: PyJWT, `jose`, Django, webhooks and encrypted data"),
    Suite::new("certificates", E2E, &[tools::ACME, tools::OPENBAO, tools::CURL],
        "Certificates from Pebble and OpenBao at nginx under traffic, and mutual TLS through a change of CA"),
    Suite::new("mishaps", E2E,
        &[tools::POSTGRES, tools::GITEA, tools::OPENBAO, tools::OPENSSH, tools::ACME, tools::SIGNING_LIBRARIES, tools::CURL],
        "Six kinds of secrets through rotations, aborts and revocations while one party is broken"),
    Suite::new("mysql", BOTH, &[tools::MYSQL], "The `mysql` kind at MySQL"),
    Suite::new("rabbitmq", CONFORMANCE, &[tools::RABBITMQ], "The `rabbitmq` kind"),
    Suite::new("mongodb", CONFORMANCE, &[tools::MONGODB, tools::RECIPE_MOCKS],
        "The `mongodb` kind, standalone and as a replica set, and the recipe for Atlas users"),
    Suite::new("kafka", CONFORMANCE, &[tools::KAFKA], "The `kafka` kind"),
    Suite::new("ldap", CONFORMANCE, &[tools::OPENLDAP], "The `ldap` kind at OpenLDAP"),
    Suite::new("ssh", E2E, &[tools::OPENSSH], "The `ssh` kind, with OpenSSH's server and client"),
    Suite::new("topologies", BOTH,
        &[tools::POSTGRES, tools::OTHER_POSTGRES, tools::PGBOUNCER, tools::MARIADB, tools::MYSQL, tools::REDIS, tools::OPENLDAP,
          tools::OTHER_DIRECTORIES, tools::NEWEST_PGBOUNCER],
        "Replicas, clusters, Active Directory, 389 Directory Server, and PostgreSQL 13, 17 and 18"),
    Suite::new("test-tools", E2E, &[tools::POSTGRES, tools::MOTO, tools::PYTHON], "The test harness and the simulated disk"),
    Suite::new(ARM64, &[],
        &[tools::ARM64_COMPILER, tools::QEMU, tools::COSIGN, tools::IPROUTE, tools::LINUX_PACKAGING, &[Tool::Root("keep the tests off the network")]],
        "The slim build for arm64 and its packages under QEMU, and the signing of a release").with_scripts(&["tests/arm64/test.sh"]),
    Suite::new(PACKAGES, &[], &[tools::PACKAGING, tools::CONTAINERS, tools::XZ, &[Tool::Releases]],
        "The .deb, the image and the Compose file, installed and run in containers").with_scripts(&["tests/packages/test.sh"]),
];

pub const ARM64: &str = "arm64";
pub const PACKAGES: &str = "packages";

impl Suite {
    const fn new(
        name: &'static str,
        targets: &'static [&'static str],
        needs: &'static [Tools],
        description: &'static str,
    ) -> Self {
        Self { name, description, is_core: false, targets, scripts: &[], needs }
    }

    const fn core(self) -> Self {
        Self { is_core: true, ..self }
    }

    const fn with_scripts(self, scripts: &'static [&'static str]) -> Self {
        Self { scripts, ..self }
    }

    /// Whether it has tests in the targets that a plain `cargo test` builds.
    pub fn has_unit_tests(&self) -> bool {
        [QUICK, FULL, SCALE].contains(&self.name)
    }

    pub fn tools(&self) -> Vec<Tool> {
        self.needs.concat()
    }
}

/// The suite of a test in the test target `target`, or `None` if its module is named after no suite that runs this target.
pub fn suite_of(target: &str, test: &str) -> Option<&'static Suite> {
    let is_default_target = !SUITES.iter().any(|suite| suite.targets.contains(&target));
    let modules = test.rsplit_once("::").map_or("", |(modules, _)| modules);
    let name = match modules.split("::").find_map(|module| module.strip_prefix("suite_")) {
        Some(name) => name,
        None if NOT_QUICK.iter().any(|(name, start)| *name == target && test.starts_with(start)) => FULL,
        None if is_default_target => QUICK,
        None if SUITES.iter().any(|suite| suite.name == target) => target,
        None => modules.split("::").next()?,
    };
    let suite = SUITES.iter().find(|suite| suite.name == name.replace('_', "-"))?;
    (suite.targets.contains(&target) || (is_default_target && suite.has_unit_tests())).then_some(suite)
}

/// Fails if an entry of [`NOT_QUICK`] matches none of `tests`, which are pairs of a test target and a test.
pub fn check_not_quick_list(tests: &[(&str, String)]) -> anyhow::Result<()> {
    for (name, start) in NOT_QUICK {
        anyhow::ensure!(
            tests.iter().any(|(target, test)| target == name && test.starts_with(start)),
            "no test of `{name}` starts with `{start}`; correct `NOT_QUICK` in tools/xtask/src/test/suites.rs"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cargo::workspace_root;

    #[test]
    fn a_test_belongs_to_the_suite_of_its_module() {
        let name = |target, test| suite_of(target, test).map(|suite| suite.name);
        assert_eq!(name("model", "postgres::tests::one"), Some(QUICK));
        assert_eq!(name("model", "tests::suite_scale::one"), Some("scale"));
        assert_eq!(name("cluster", "trim::one"), Some(FULL));
        assert_eq!(name("full", "forms::one"), Some(FULL));
        assert_eq!(name("e2e", "gate::postgres::one"), Some("gate"));
        assert_eq!(name("e2e", "http_api::one"), Some("http-api"));
        assert_eq!(name("e2e", "postgres::crash::suite_aws::one"), Some("aws"));
        assert_eq!(name("upgrade", "data::one"), Some("upgrade"));
        assert_eq!(name("e2e", "misspelled::one"), None);
        assert_eq!(name("e2e", "ldap::one"), None, "that suite does not build this target");
    }

    #[test]
    fn the_testing_guide_has_a_row_for_every_suite() {
        let guide = std::fs::read_to_string(workspace_root().join("docs/testing.md")).unwrap();
        for suite in SUITES {
            let row = format!("| `{}` | {} |", suite.name, if suite.is_core { "yes" } else { "no" });
            assert!(guide.contains(&row), "docs/testing.md lacks {row}");
        }
    }
}
