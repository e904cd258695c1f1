//! The server topologies that each target kind is tested with. Each one passes the conformance suite, including a server outage.
//! docs/reference/proven.md is generated from this list.

pub mod mysql;

use std::fmt::Write as _;

/// One arrangement of servers.
struct Topology {
    kind: &'static str,
    /// The server software and its version.
    server: &'static str,
    description: &'static str,
}

macro_rules! topologies {
    ($($name:ident: $kind:literal, $server:literal, $description:literal => $run:path;)*) => {
        const ALL: &[Topology] = &[$(Topology { kind: $kind, server: $server, description: $description }),*];

        $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            $run().await;
        })*
    };
}

topologies! {
    ldap_with_policies: "ldap", "OpenLDAP 2.5", "password policies that refuse hashes" => crate::ldap::openldap_with_policies;
    ldap_with_a_replica: "ldap", "OpenLDAP 2.5", "a provider with a replica" => crate::ldap::openldap_with_a_replica;
    ldap_389: "ldap", "389 Directory Server 2.3", "one server" => crate::ldap::directory_server_389;
    ldap_active_directory: "ldap", "Samba 4.17", "one domain controller of Active Directory" => crate::ldap::active_directory;
    redis_with_a_replica: "redis", "Redis 7.0", "a primary and a replica" => crate::redis::servers::with_a_replica;
    redis_cluster: "redis", "Redis 7.0", "a cluster of three masters, declared by one" => crate::redis::servers::with_a_cluster;
    redis_with_sentinel: "redis", "Redis 7.0", "Sentinel, which puts the replica in its primary's place" => crate::redis::servers::with_sentinel;
    postgres_with_a_standby_and_a_pooler: "postgres", "PostgreSQL 15, PgBouncer 1.18", "a standby, and a pooler where consumers connect"
        => crate::postgres::with_a_standby_and_a_pooler;
    mariadb_in_a_galera_cluster: "mysql", "MariaDB 10.11", "a Galera cluster of two, declared by one of them" => mysql::galera;
    mariadb_with_a_replica: "mysql", "MariaDB 10.11", "a primary with a replica" => mysql::mariadb_with_a_replica;
    mysql_with_a_replica: "mysql", "MySQL 9.6", "a primary with a replica" => mysql::mysql_with_a_replica;
}

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/proven.md");

/// Run with `TRYCMD=overwrite` to regenerate the page.
#[test]
fn reference_page_lists_every_tested_topology() {
    let mut text = String::from(
        "# What each kind of target is proven with\n\n\
         [The reference of kinds](kinds.md) says for every kind of target and store whether it was tested against a real server, against a mock that\n\
         was checked with the service's API description or SDK, or only against an emulator. This page lists the topologies of real servers.\n\n\
         Each of these passes the conformance suite: a rotation, a revocation, and both while one server is away, where there are several.\n\n\
         | kind | server | topology |\n|---|---|---|\n",
    );
    for Topology { kind, server, description } in ALL {
        writeln!(text, "| `{kind}` | {server} | {description} |").unwrap();
    }
    if std::env::var("TRYCMD").is_ok_and(|mode| mode == "overwrite") {
        std::fs::write(PAGE, &text).unwrap();
    }
    assert_eq!(
        std::fs::read_to_string(PAGE).unwrap_or_default(),
        text,
        "rerun with TRYCMD=overwrite to update the page"
    );
}
