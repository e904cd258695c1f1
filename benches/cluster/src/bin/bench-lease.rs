//! `cargo xtask bench lease`: issues and revokes PostgreSQL logins, compared with the same statements and logins in a bare loop
//! and with OpenBao's dynamic credentials. It also measures policy decisions with many policies.
#![expect(clippy::print_stdout, reason = "the benchmark prints its results")]
#![expect(clippy::unwrap_used, reason = "the benchmark aborts on any error")]

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use clap::Parser;
use client::{Client, v1};
use futures::{StreamExt as _, stream};
use harness::{Cluster, Postgres, eventually, openbao::Openbao};
use model::{resource::target::SecretPolicy, time::Time};
use policy::{Action, Kind, PolicyEngine, PolicyEntity, PolicyRequest};
use provider_sdk::{Password, http::OutboundHttpClient};
use serde_json::Value;

const ADMIN: &str = "the-administrator";
const TIMEOUT: Duration = Duration::from_secs(600);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Parser)]
struct Options {
    /// Number of logins to issue and revoke
    #[arg(long, default_value_t = 300)]
    leases: usize,
    /// Number of concurrent leases
    #[arg(long, default_value_t = 12)]
    at_once: usize,
    /// Number of policies to evaluate for each decision
    #[arg(long, default_value_t = 1_000)]
    policies: usize,
}

#[tokio::main]
async fn main() {
    let options = Options::parse();
    if options.policies > 0 {
        measure_decisions(options.policies);
    }
    if options.leases > 0 {
        measure_leases(&options).await;
    }
}

async fn measure_leases(options: &Options) {
    let (cluster, postgres) = tokio::join!(Cluster::start(), Postgres::start());
    let admin = postgres.admin().await;
    let setup = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'the-administrator'; CREATE ROLE readonly; \
        GRANT pg_signal_backend, pg_read_all_stats TO revolve; GRANT readonly TO revolve WITH ADMIN OPTION";
    admin.batch_execute(setup).await.unwrap();
    let client = cluster.admin();
    declare(&client, &postgres).await;
    let ours = measure_revolve(&client, options).await;
    let bare = measure_bare_loop(&postgres, options).await;
    println!(
        "{} logins, {} at a time, issued and ended until nothing is left of them",
        options.leases, options.at_once
    );
    println!("Revolve, three nodes: {ours:.1} a second");
    println!("the same statements and logins in a bare loop: {bare:.1} a second");
    println!("ratio {:.2} (wanted: 0.8)", ours / bare);
    if std::env::var_os("REVOLVE_TEST_OPENBAO").is_some() {
        let theirs = measure_openbao(&postgres, options).await;
        println!("OpenBao, one server in memory, which proves no refusal: {theirs:.1} a second");
    }
}

fn rate(count: usize, started: Instant) -> f64 {
    count as f64 / started.elapsed().as_secs_f64()
}

async fn measure_revolve(client: &Client, options: &Options) -> f64 {
    let started = Instant::now();
    let run_lease = |index: usize| async move {
        let issue_request = v1::IssueLeaseRequest {
            identity: "apps".into(),
            target: "pg".into(),
            role: "readonly".into(),
            task: format!("task-{index}"),
            ..Default::default()
        };
        let id = client.issue_lease(issue_request).await.unwrap().id;
        let end_request = v1::EndLeasesRequest { id, reason: "done".into(), ..Default::default() };
        client.end_leases(end_request).await.unwrap();
    };
    stream::iter(0..options.leases).for_each_concurrent(options.at_once, run_lease).await;
    eventually("every login to be gone", TIMEOUT, async || {
        let open = v1::ListLeasesRequest { open_only: true, limit: 1, ..Default::default() };
        let open = client.list_leases(open).await.map_err(|error| error.to_string())?.leases;
        if open.is_empty() { Ok(()) } else { Err(format!("{open:?}")) }
    })
    .await;
    rate(options.leases, started)
}

/// Runs the steps of a lease directly: create the role, log in, fail with a wrong password, lock the role, terminate its
/// sessions, fail to log in again, and drop the role.
async fn measure_bare_loop(postgres: &Postgres, options: &Options) -> f64 {
    let started = Instant::now();
    let run_lease = |index: usize| async move {
        let (name, password) = (format!("bare_{index}"), Password::generate(&SecretPolicy::default()));
        let admin = postgres.client("revolve", ADMIN, "postgres").await.unwrap();
        let create =
            format!("CREATE ROLE {name} LOGIN PASSWORD '{}'; GRANT readonly TO {name}", password.expose());
        admin.batch_execute(&create).await.unwrap();
        postgres.try_login(&name, password.expose()).await.unwrap();
        postgres.try_login(&name, "wrong").await.unwrap_err();
        admin.batch_execute(&format!("ALTER ROLE {name} NOLOGIN")).await.unwrap();
        let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1";
        admin.query(terminate, &[&name]).await.unwrap();
        postgres.try_login(&name, password.expose()).await.unwrap_err();
        admin.batch_execute(&format!("DROP ROLE {name}")).await.unwrap();
    };
    stream::iter(0..options.leases).for_each_concurrent(options.at_once, run_lease).await;
    rate(options.leases, started)
}

/// Measures OpenBao, which creates and drops the role without testing any login.
async fn measure_openbao(postgres: &Postgres, options: &Options) -> f64 {
    let bao = Openbao::start().await;
    bao.run(&["secrets", "enable", "database"], "").await.unwrap();
    let url = format!(
        "connection_url=postgresql://{{{{username}}}}:{{{{password}}}}@127.0.0.1:{}/postgres",
        postgres.port()
    );
    let password = format!("password={ADMIN}");
    let config = [
        "write",
        "database/config/pg",
        "plugin_name=postgresql-database-plugin",
        "allowed_roles=readonly",
        "username=revolve",
        &password,
        &url,
    ];
    bao.run(&config, "").await.unwrap();
    let create = "creation_statements=CREATE ROLE \"{{name}}\" LOGIN PASSWORD '{{password}}' VALID UNTIL '{{expiration}}'; \
        GRANT readonly TO \"{{name}}\"";
    let revoke = "revocation_statements=DROP ROLE \"{{name}}\"";
    bao.run(&["write", "database/roles/readonly", "db_name=pg", create, revoke], "").await.unwrap();
    let (http, url) = (Arc::new(OutboundHttpClient::new(None, CALL_TIMEOUT).unwrap()), bao.url());
    let call = |method: &'static str, path: &'static str, body: String| {
        let (http, url) = (Arc::clone(&http), format!("{url}/v1/{path}"));
        async move {
            let request = http
                .request(method.parse().unwrap(), &url)
                .header("x-vault-token", harness::openbao::ROOT_TOKEN);
            let reply = http.send(request.body(body)).await.unwrap();
            assert!(reply.status.is_success(), "{}: {}", reply.status, String::from_utf8_lossy(&reply.body));
            serde_json::from_slice::<Value>(&reply.body).unwrap_or_default()
        }
    };
    let started = Instant::now();
    let run_lease = |_| async {
        let lease = call("GET", "database/creds/readonly", String::new()).await;
        let id = serde_json::json!({ "lease_id": lease["lease_id"], "sync": true });
        call("PUT", "sys/leases/revoke", id.to_string()).await;
    };
    stream::iter(0..options.leases).for_each_concurrent(options.at_once, run_lease).await;
    rate(options.leases, started)
}

/// Measures decisions over `count` policies, of which only the last one matches.
fn measure_decisions(count: usize) {
    let texts: Vec<(String, String)> = (0..count)
        .map(|index| {
            let text = format!(
                "forbid (principal is Identity, action == Action::\"issue\", resource)
                 when {{ principal.owner == \"team-{index}\" && context.now.toTime() < duration(\"6h\") }};"
            );
            (format!("night-{index}"), text)
        })
        .collect();
    let policies =
        PolicyEngine::parse(texts.iter().map(|(name, text)| (name.as_str(), text.as_str()))).unwrap();
    let identity = PolicyEntity::new(Kind::Identity, "report").with("owner", format!("team-{}", count - 1));
    let policy_request =
        PolicyRequest::new(Action::Issue, identity, PolicyEntity::new(Kind::Target, "pg"), Time(0));
    let mut times: Vec<Duration> = (0..2_000)
        .map(|_| {
            let started = Instant::now();
            let verdict = policies.authorize(&policy_request);
            assert!(matches!(verdict, model::access::decision::DecisionVerdict::Denied { .. }));
            started.elapsed()
        })
        .collect();
    times.sort_unstable();
    let all: Duration = times.iter().sum();
    println!(
        "{count} policies: {:.0} decisions a second on one core, p99 {:.2} ms",
        times.len() as f64 / all.as_secs_f64(),
        times[times.len() * 99 / 100].as_secs_f64() * 1_000.0
    );
}

async fn declare(client: &Client, postgres: &Postgres) {
    let identity = v1::Identity {
        name: "apps".into(),
        owner: "bench".into(),
        purpose: "is measured".into(),
        workload: "apps".into(),
        environment: "bench".into(),
        review_by_ms: 4_000_000_000_000,
        ..Default::default()
    };
    let params = [
        ("host", "127.0.0.1".to_owned()),
        ("port", postgres.port().to_string()),
        ("admin_user", "revolve".to_owned()),
    ];
    let target = v1::Target {
        name: "pg".into(),
        provider: "postgres".into(),
        params: params.map(|(name, value)| (name.to_owned(), value)).into(),
        admin_password: ADMIN.into(),
        ..Default::default()
    };
    let template = v1::LeaseTemplate {
        name: "read".into(),
        target: "pg".into(),
        role: "readonly".into(),
        max_ttl_ms: 3_600_000,
        identities: vec!["apps".into()],
        ..Default::default()
    };
    let resources = vec![identity.into(), target.into(), template.into()];
    eventually("the resources to be applied", TIMEOUT, async || {
        let request = api::v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
        client.apply_resources(request).await.map(drop).map_err(|error| error.to_string())
    })
    .await;
}
