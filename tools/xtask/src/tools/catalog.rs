//! Every server and tool, with where it comes from. Versions of libraries are pinned in `tools/xtask/pins`.

use super::{
    CondaEnvironment, DebianPackage, GoModules, MavenJars, NpmPackages, SidPackages, SourceOrigin,
    SourceTree, Tool, Venv,
};

macro_rules! venv {
    ($name:literal) => {
        &Venv { name: $name, requirements: include_str!(concat!("../../pins/python-", $name, ".txt")) }
    };
}

macro_rules! npm {
    ($name:literal) => {
        &NpmPackages { name: $name, packages: include_str!(concat!("../../pins/npm-", $name, ".txt")) }
    };
}

macro_rules! go_modules {
    ($name:literal) => {
        &GoModules {
            name: $name,
            go_mod: include_str!(concat!("../../pins/go-", $name, ".mod")),
            go_sum: include_str!(concat!("../../pins/go-", $name, ".sum")),
        }
    };
}

/// Tools that are used together.
pub type Tools = &'static [Tool];

/// A program and the Debian package that has it.
pub const fn program(file: &'static str, package: &'static str) -> Tool {
    Tool::Program(DebianPackage { name: package, file })
}

// Servers
pub const POSTGRES: Tools = &[
    Tool::File(
        "REVOLVE_TEST_PG_BIN",
        DebianPackage { name: "postgresql", file: "/usr/lib/postgresql/*/bin" },
    ),
    program("psql", "postgresql"),
];
pub const OTHER_POSTGRES: Tools = &[Tool::Conda(
    "REVOLVE_TEST_PG_OTHERS",
    &[
        CondaEnvironment { name: "postgres-13", package: "postgresql=13" },
        CondaEnvironment { name: "postgres-17", package: "postgresql=17" },
        CondaEnvironment { name: "postgres-18", package: "postgresql=18" },
    ],
    "",
)];
pub const PGBOUNCER: Tools = &[program("pgbouncer", "pgbouncer")];
/// Debian 12's PgBouncer has no `KILL_CLIENT`.
pub const NEWEST_PGBOUNCER: Tools = &[Tool::Sid(
    "REVOLVE_TEST_PGBOUNCER_BIN",
    &SidPackages { name: "pgbouncer", packages: "pgbouncer libc6 libldap2" },
)];
pub const MARIADB_CLIENT: Tools = &[program("mariadb", "mariadb-client-core")];
pub const MARIADB: Tools = &[
    program("mariadbd", "mariadb-server"),
    program("mariadb-install-db", "mariadb-server"),
    MARIADB_CLIENT[0],
];
pub const MYSQL: Tools = &[
    Tool::Conda(
        "REVOLVE_TEST_MYSQL",
        &[CondaEnvironment { name: "mysql", package: "mysql-server=9.6" }],
        "bin/mysqld",
    ),
    MARIADB_CLIENT[0],
];
pub const MINIO: Tools = &[Tool::Conda(
    "REVOLVE_TEST_MINIO",
    &[CondaEnvironment { name: "minio", package: "minio-server=2025.01.20.14.49.07" }],
    "bin/minio",
)];
pub const REDIS: Tools = &[program("redis-server", "redis-server")];
pub const MONGODB: Tools = &[
    Tool::Conda(
        "REVOLVE_TEST_MONGOD",
        &[CondaEnvironment { name: "mongodb", package: "mongodb=8.3" }],
        "bin/mongod",
    ),
    Tool::Python("REVOLVE_TEST_MONGODB_PYTHON", venv!("mongodb"), "python"),
];
pub const KAFKA: Tools = &[
    JDBC[0],
    Tool::Maven(
        "REVOLVE_TEST_KAFKA_JARS",
        &MavenJars { name: "kafka", artifacts: include_str!("../../pins/maven-kafka.txt") },
    ),
    Tool::Python("REVOLVE_TEST_KAFKA_PYTHON", venv!("kafka"), "python"),
];
pub const RABBITMQ: Tools = &[program("rabbitmq-env", "rabbitmq-server"), program("epmd", "rabbitmq-server")];
pub const OPENSSH: Tools = &[
    program("sshd", "openssh-server"),
    program("ssh", "openssh-client"),
    program("sudo", "sudo"),
    Tool::Root("give each SSH server its own accounts"),
];
pub const OPENLDAP: Tools = &[program("slapd", "slapd"), program("slapadd", "slapd")];
pub const OTHER_DIRECTORIES: Tools = &[
    program("ns-slapd", "389-ds-base"),
    program("ldapmodify", "ldap-utils"),
    program("certutil", "libnss3-tools"),
    program("openssl", "openssl"),
    program("samba", "samba-ad-dc"),
    program("samba-tool", "samba-ad-dc"),
    program("/usr/share/samba/setup/provision.ldif", "samba-ad-provision"),
    Tool::Root("provision a Samba domain"),
];
/// The AWS emulator, and the client that checks what it holds.
pub const MOTO: Tools = &[Tool::Python("REVOLVE_TEST_MOTO", venv!("moto"), "python")];
pub const OPENBAO: Tools = &[Tool::Python("REVOLVE_TEST_OPENBAO", venv!("openbao"), "bao")];
/// An ACME server, with the web server and the name server that it validates. Debian 12's Pebble has no renewal information.
pub const ACME: Tools = &[
    Tool::Sid("REVOLVE_TEST_PEBBLE_BIN", &SidPackages { name: "pebble", packages: "pebble" }),
    program("nginx", "nginx"),
    program("named", "bind9"),
    program("nsupdate", "bind9-dnsutils"),
    program("jq", "jq"),
    program("openssl", "openssl"),
];
pub const MAIL_SERVER: Tools = &[Tool::Python("REVOLVE_TEST_MAIL", venv!("mail"), "python")];
pub const TINYPROXY: Tools = &[program("tinyproxy", "tinyproxy-bin")];
pub const RSYSLOG: Tools = &[
    program("rsyslogd", "rsyslog"),
    program("/usr/lib/*/rsyslog/imrelp.so", "rsyslog-relp"),
    program("/usr/lib/*/rsyslog/lmnsd_gtls.so", "rsyslog-gnutls"),
];
/// The OTLP receiver of the OpenTelemetry Collector, as a library.
pub const OTLP_RECEIVER: Tools = &[GO, Tool::Go("REVOLVE_TEST_OTLP_MODULES", go_modules!("otlp"))];
/// A certified OpenID provider.
pub const OPENID_PROVIDER: Tools = &[Tool::Npm("REVOLVE_TEST_OPENID_MODULES", npm!("openid"))];
/// A Kubernetes cluster with running pods, and the contents of its images.
pub const KUBERNETES: Tools = &[
    Tool::Conda(
        "REVOLVE_TEST_KUBERNETES_BIN",
        &[CondaEnvironment {
            name: "kubernetes",
            package: "kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm=4 etcd=3.4 coredns=1.8",
        }],
        "bin",
    ),
    program("containerd", "containerd"),
    program("runc", "runc"),
    program("/usr/lib/cni/ptp", "containernetworking-plugins"),
    IPROUTE[0],
    program("iptables", "iptables"),
    program("openssl", "openssl"),
    program("strip", "binutils"),
    // The package `busybox` has the same program, but dynamically linked.
    program("/usr/share/doc/busybox-static/copyright", "busybox-static"),
    PYTHON[0],
    program("/usr/lib/python3/dist-packages/psycopg2", "python3-psycopg2"),
    Tool::Root("run a Kubernetes node"),
];
/// The API server, kubectl and Helm, which need no root.
pub const KUBERNETES_API: Tools = &[KUBERNETES[0]];
pub const GITEA: Tools = &[
    Tool::Conda(
        "REVOLVE_TEST_GITEA",
        &[CondaEnvironment { name: "gitea", package: "gitea=1.25" }],
        "bin/gitea",
    ),
    program("git", "git"),
];
/// The servers of the recipes that can run locally, and an OAuth client for Keycloak.
pub const RECIPE_SERVERS: Tools = &[
    Tool::Conda(
        "REVOLVE_TEST_CONSUL",
        &[CondaEnvironment { name: "consul", package: "consul=1.7" }],
        "bin/consul",
    ),
    Tool::Conda(
        "REVOLVE_TEST_NOMAD",
        &[CondaEnvironment { name: "nomad", package: "nomad=1.11" }],
        "bin/nomad",
    ),
    // The older etcdctl of `KUBERNETES` does not retry a request that coincides with a password change.
    program("etcd", "etcd-server"),
    program("etcdctl", "etcd-client"),
    program("influxd", "influxdb"),
    program("influx", "influxdb-client"),
    GITEA[0],
    GITEA[1],
    // Elasticsearch 8 and OpenSearch 2 need the security manager, which Java 24 has removed.
    Tool::File(
        "REVOLVE_TEST_JDK_17",
        DebianPackage { name: "default-jdk-headless", file: "/usr/lib/jvm/default-java" },
    ),
    Tool::Maven(
        "REVOLVE_TEST_ELASTICSEARCH",
        &MavenJars { name: "elasticsearch", artifacts: include_str!("../../pins/maven-elasticsearch.txt") },
    ),
    Tool::Maven(
        "REVOLVE_TEST_OPENSEARCH",
        &MavenJars { name: "opensearch", artifacts: include_str!("../../pins/maven-opensearch.txt") },
    ),
    program("openssl", "openssl"),
    Tool::Maven(
        "REVOLVE_TEST_KEYCLOAK",
        &MavenJars { name: "keycloak", artifacts: include_str!("../../pins/maven-keycloak.txt") },
    ),
    program("java", "default-jdk-headless"),
    Tool::Python("REVOLVE_TEST_OAUTH_PYTHON", venv!("oauth"), "python"),
    KUBERNETES[0],
    OPENBAO[0],
];
/// What runs and lints the mocks of the other recipes' services.
pub const RECIPE_MOCKS: Tools = &[Tool::Python("REVOLVE_TEST_RECIPES_PYTHON", venv!("recipes"), "python")];

// Third-party clients
pub const CURL: Tools = &[program("curl", "curl")];
pub const SECRET_SCANNERS: Tools = &[
    Tool::Sid(
        "REVOLVE_TEST_SCANNERS_BIN",
        &SidPackages { name: "scanners", packages: "gitleaks trufflehog" },
    ),
    Tool::Python("REVOLVE_TEST_KINGFISHER", venv!("kingfisher"), "kingfisher"),
    program("git", "git"),
];
pub const BROWSER: Tools = &[
    Tool::File(
        "REVOLVE_TEST_CHROMIUM",
        DebianPackage { name: "chromium-headless-shell", file: "chromium-headless-shell" },
    ),
    Tool::Npm("REVOLVE_TEST_BROWSER_MODULES", npm!("browser")),
];
/// psycopg with its pool.
pub const PSYCOPG: Tools = &[Tool::Python("REVOLVE_TEST_PSYCOPG_PYTHON", venv!("psycopg"), "python")];
const DRIVERS_VENV: &Venv = venv!("drivers");
/// asyncpg and psycopg2 with their own tests, in the versions of `python-drivers.txt`.
pub const DRIVER_TESTS: Tools = &[
    Tool::Python("REVOLVE_TEST_DRIVERS_PYTHON", DRIVERS_VENV, "python"),
    Tool::Source(
        "REVOLVE_TEST_ASYNCPG_SOURCE",
        &SourceTree { name: "asyncpg", version: "0.32.0", origin: SourceOrigin::PyPi(DRIVERS_VENV) },
    ),
    Tool::Source(
        "REVOLVE_TEST_PSYCOPG2_SOURCE",
        &SourceTree { name: "psycopg2", version: "2.9.13", origin: SourceOrigin::PyPi(DRIVERS_VENV) },
    ),
];
/// psycopg 3 with its own tests, which its source distribution does not include.
pub const PSYCOPG_TESTS: Tools = &[
    DRIVER_TESTS[0],
    program("git", "git"),
    Tool::Source(
        "REVOLVE_TEST_PSYCOPG_SOURCE",
        &SourceTree {
            name: "psycopg",
            version: "3.3.11",
            origin: SourceOrigin::Git("https://github.com/psycopg/psycopg.git"),
        },
    ),
];
/// The JDBC driver for PostgreSQL with the Hikari pool, and a JDK.
pub const JDBC: Tools = &[
    program("java", "default-jdk-headless"),
    program("javac", "default-jdk-headless"),
    Tool::Maven(
        "REVOLVE_TEST_JDBC_JARS",
        &MavenJars { name: "jdbc", artifacts: include_str!("../../pins/maven-jdbc.txt") },
    ),
];
/// ioredis and mysql2.
pub const NODE_DRIVERS: Tools = &[NODE[0], Tool::Npm("REVOLVE_TEST_DRIVER_MODULES", npm!("drivers"))];
/// Django, Celery, Rails, Spring Boot, node-postgres and pgx, with the servers and compilers that they need.
pub const FRAMEWORKS: Tools = &[
    Tool::Python("REVOLVE_TEST_GUNICORN", venv!("django"), "gunicorn"),
    program("puma", "puma"),
    program("/usr/share/rubygems-integration/all/gems/*/lib/rails.rb", "ruby-railties"),
    program("/usr/share/rubygems-integration/all/gems/*/lib/active_record.rb", "ruby-activerecord"),
    program("/usr/lib/ruby/vendor_ruby/pg.rb", "ruby-pg"),
    JDBC[0],
    JDBC[1],
    Tool::Maven(
        "REVOLVE_TEST_SPRING_JARS",
        &MavenJars { name: "spring", artifacts: include_str!("../../pins/maven-spring.txt") },
    ),
    NODE[0],
    NODE[1],
    Tool::Npm("REVOLVE_TEST_PG_MODULES", npm!("pg")),
    GO,
    Tool::Go("REVOLVE_TEST_PGX_MODULES", go_modules!("pgx")),
];
/// The libraries with which partners verify webhooks, shared signals and status lists.
pub const WEBHOOK_LIBRARIES: Tools = &[
    Tool::Python("REVOLVE_TEST_WEBHOOKS_PYTHON", venv!("webhooks"), "python"),
    Tool::Npm("REVOLVE_TEST_NODE_MODULES", npm!("webhooks")),
];
/// Django, Flask, PyJWT, `jose` and Standard Webhooks.
pub const SIGNING_LIBRARIES: Tools = &[
    Tool::Python("REVOLVE_TEST_KEYS_PYTHON", venv!("keys"), "python"),
    NODE[0],
    WEBHOOK_LIBRARIES[1],
    program("ssh-keygen", "openssh-client"),
];
pub const SCIM_TESTER: Tools = &[Tool::Python("REVOLVE_TEST_SCIM_PYTHON", venv!("scim"), "python")];
pub const SCHEMATHESIS: Tools =
    &[Tool::Python("REVOLVE_TEST_SCHEMATHESIS", venv!("schemathesis"), "schemathesis")];
/// An OpenAPI validator and client generators, with ruff and the TypeScript compiler.
pub const GENERATORS: Tools = &[
    Tool::Python("REVOLVE_TEST_GENERATORS_PYTHON", venv!("generators"), "python"),
    Tool::Npm("REVOLVE_TEST_GENERATORS_MODULES", npm!("generators")),
];
/// The MCP SDKs and the MCP conformance suite.
pub const MCP: Tools = &[
    Tool::Python("REVOLVE_TEST_MCP_PYTHON", venv!("mcp"), "python"),
    Tool::Npm("REVOLVE_TEST_MCP_MODULES", npm!("mcp")),
];

// Other tools
/// The programs that the suites do not install, each with the release that they need.
pub const NEWER_THAN_DEBIAN: &[(&str, &str)] = &[
    ("python3", "Python 3.15"),
    ("go", "Go 1.27"),
    ("java", "JDK 25"),
    ("javac", "JDK 25"),
    ("node", "Node.js 26"),
    ("npm", "Node.js 26"),
];
pub const PYTHON: Tools = &[program("python3", "python3")];
pub const NODE: Tools = &[program("node", "nodejs"), program("npm", "npm")];
pub const MAVEN: Tool = program("mvn", "maven");
pub const GO_VARIABLE: &str = "REVOLVE_TEST_GO";
pub const GO: Tool = Tool::File(GO_VARIABLE, DebianPackage { name: "golang-go", file: "go" });
/// Go with staticcheck, and protoc with the Go plugins. These use the Terraform provider's version of gRPC, so that it
/// is compiled only once.
pub const GO_CHECKS: Tools = &[
    GO,
    Tool::Go("REVOLVE_TEST_STATICCHECK_MODULES", go_modules!("staticcheck")),
    Tool::Go("REVOLVE_TEST_PROTOBUF_MODULES", go_modules!("protobuf")),
    // Debian 12's protoc is too old for the option `debug_redact`.
    Tool::Conda(
        "REVOLVE_TEST_PROTOC",
        &[CondaEnvironment { name: "protoc", package: "libprotobuf=7.35" }],
        "bin/protoc",
    ),
];
pub const JAVA: Tools = &[JDBC[0], JDBC[1], MAVEN];
pub const OPENTOFU: Tools = &[Tool::Conda(
    "REVOLVE_TEST_TOFU",
    &[CondaEnvironment { name: "opentofu", package: "opentofu=1.11.5" }],
    "bin/tofu",
)];
/// The tools that build, lint and test the Python client.
pub const PYTHON_CLIENT_TOOLS: Tools = &[Tool::Python(
    "REVOLVE_TEST_CLIENT_PYTHON",
    &Venv { name: "client", requirements: include_str!("../../../../clients/python/requirements.txt") },
    "python",
)];
pub const AGE: Tools = &[program("age", "age")];
pub const GNUPG: Tools = &[program("gpg", "gpg"), program("gpg-agent", "gpg-agent")];
pub const IPROUTE: Tools = &[program("ip", "iproute2")];
pub const XZ: Tools = &[program("xz", "xz-utils")];
pub const FAKETIME: Tools = &[Tool::File(
    "REVOLVE_TEST_FAKETIME",
    DebianPackage { name: "libfaketime", file: "/usr/lib/*/faketime/libfaketimeMT.so.1" },
)];
pub const PROMTOOL: Tools = &[program("promtool", "prometheus")];

// Linters and packaging
/// The published binary in a Python wheel, which installs in seconds where compiling it takes minutes.
pub const CARGO_DENY_VENV: &Venv = venv!("cargo-deny");
/// hadolint, Docker Compose, kubectl and the Kubernetes schemas.
pub const DEPLOY_VENV: &Venv = venv!("deploy");
pub const PACKAGE_VENV: &Venv = venv!("package");
pub const SYSTEMD_ANALYZE: Tools = &[program("systemd-analyze", "systemd")];
pub const ACTIONLINT_VARIABLE: &str = "REVOLVE_TEST_ACTIONLINT";
pub const MDBOOK_VARIABLE: &str = "REVOLVE_TEST_MDBOOK";
pub const LYCHEE_VARIABLE: &str = "REVOLVE_TEST_LYCHEE";
/// The tools that build the manual's site and check its links.
pub const SITE: Tools = &[
    Tool::Conda(
        MDBOOK_VARIABLE,
        &[CondaEnvironment { name: "mdbook", package: "mdbook=0.5.2" }],
        "bin/mdbook",
    ),
    Tool::Conda(
        LYCHEE_VARIABLE,
        &[CondaEnvironment { name: "lychee", package: "lychee=0.23.0" }],
        "bin/lychee",
    ),
];
pub const LINTERS: Tools = &[
    SITE[0],
    SITE[1],
    Tool::Python("REVOLVE_TEST_CARGO_DENY", CARGO_DENY_VENV, "cargo-deny"),
    Tool::Python("REVOLVE_TEST_HADOLINT", DEPLOY_VENV, "hadolint"),
    PACKAGING[0],
    PROMTOOL[0],
    SYSTEMD_ANALYZE[0],
    WORKFLOWS[0],
];
/// The tools that lint and run GitHub workflows.
pub const WORKFLOWS: Tools = &[
    Tool::Conda(
        ACTIONLINT_VARIABLE,
        &[CondaEnvironment { name: "actionlint", package: "actionlint=1.7" }],
        "bin/actionlint",
    ),
    Tool::Conda("REVOLVE_TEST_ACT", &[CondaEnvironment { name: "act", package: "act=0.2.87" }], "bin/act"),
];
pub const PACKAGING: Tools = &[
    Tool::Python("REVOLVE_TEST_PACKAGE_PYTHON", PACKAGE_VENV, "python"),
    program("dpkg-deb", "dpkg"),
    program("rpmbuild", "rpm"),
    program("strip", "binutils"),
    program("podman", "podman"),
    program("runc", "runc"),
    program("npm", "npm"),
    program("javac", "default-jdk-headless"),
    MAVEN,
    GO,
];
/// What builds the archive, the .deb and the image.
pub const LINUX_PACKAGING: Tools =
    &[PACKAGING[0], PACKAGING[1], program("podman", "podman"), program("runc", "runc")];
pub const ARM64_COMPILER: Tools = &[
    program("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu"),
    program("/usr/aarch64-linux-gnu/include/stdio.h", "libc6-dev-arm64-cross"),
];
pub const QEMU: Tools = &[program("qemu-aarch64", "qemu-user")];
pub const COSIGN: Tools = &[Tool::Conda(
    "REVOLVE_TEST_COSIGN",
    &[CondaEnvironment { name: "cosign", package: "cosign=3.0" }],
    "bin/cosign",
)];
/// The tools that run containers on their own network.
pub const CONTAINERS: Tools = &[
    program("debootstrap", "debootstrap"),
    IPROUTE[0],
    program("iptables", "iptables"),
    program("catatonit", "catatonit"),
    program("openssl", "openssl"),
    program("/usr/lib/podman/netavark", "netavark"),
    program("/usr/lib/podman/aardvark-dns", "aardvark-dns"),
    Tool::Root("run containers"),
];
