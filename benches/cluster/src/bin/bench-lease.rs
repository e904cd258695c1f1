//! What `cargo xtask bench lease` runs: PostgreSQL logins issued and ended, beside the same statements and logins in a bare loop and
//! beside OpenBao's dynamic credentials; then decisions with many policies.
#![expect(clippy::print_stdout, reason = "it talks to its terminal")]
#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on ends")]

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
const WITHIN: Duration = Duration::from_secs(600);
const CALL_WITHIN: Duration = Duration::from_secs(30);

#[derive(Parser)]
struct Options {
    /// Logins that are issued and ended
    #[arg(long, default_value_t = 300)]
    leases: usize,
    /// Those at the same time
    #[arg(long, default_value_t = 12)]
    at_once: usize,
    /// Policies that are asked for each decision
    #[arg(long, default_value_t = 1_000)]
    policies: usize,
}

#[tokio::main]
async fn main() {
    let options = Options::parse();
    if options.policies > 0 {
        decisions(options.policies);
    }
    if options.leases > 0 {
        leases(&options).await;
    }
}

async fn leases(options: &Options) {
    let (cluster, postgres) = tokio::join!(Cluster::start(), Postgres::start());
    let admin = postgres.admin().await;
    let setup = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'the-administrator'; CREATE ROLE readonly; \
        GRANT pg_signal_backend, pg_read_all_stats TO revolve; GRANT readonly TO revolve WITH ADMIN OPTION";
    admin.batch_execute(setup).await.unwrap();
    let client = cluster.admin();
    declare(&client, &postgres).await;
    let ours = lend(&client, options).await;
    let bare = bare(&postgres, options).await;
    println!(
        "{} logins, {} at a time, issued and ended until nothing is left of them",
        options.leases, options.at_once
    );
    println!("Revolve, three nodes: {ours:.1} a second");
    println!("the same statements and logins in a bare loop: {bare:.1} a second");
    println!("ratio {:.2} (wanted: 0.8)", ours / bare);
    if std::env::var_os("REVOLVE_TEST_OPENBAO").is_some() {
        let theirs = dynamic(&postgres, options).await;
        println!("OpenBao, one server in memory, which proves no refusal: {theirs:.1} a second");
    }
}

fn rate(count: usize, began: Instant) -> f64 {
    count as f64 / began.elapsed().as_secs_f64()
}

async fn lend(client: &Client, options: &Options) -> f64 {
    let began = Instant::now();
    let one = |at: usize| async move {
        let wanted = v1::IssueLeaseRequest {
            identity: "apps".into(),
            target: "pg".into(),
            role: "readonly".into(),
            task: format!("task-{at}"),
            ..Default::default()
        };
        let id = client.issue_lease(wanted).await.unwrap().id;
        let done = v1::EndLeasesRequest { id, reason: "done".into(), ..Default::default() };
        client.end_leases(done).await.unwrap();
    };
    stream::iter(0..options.leases).for_each_concurrent(options.at_once, one).await;
    eventually("every login to be gone", WITHIN, async || {
        let open = v1::ListLeasesRequest { open_only: true, limit: 1, ..Default::default() };
        let open = client.list_leases(open).await.map_err(|error| error.to_string())?.leases;
        if open.is_empty() { Ok(()) } else { Err(format!("{open:?}")) }
    })
    .await;
    rate(options.leases, began)
}

/// What a lease consists of: the role, a login with it, one with a wrong password that must fail, its lock, the end of its sessions, another
/// login that must fail, and its end.
async fn bare(postgres: &Postgres, options: &Options) -> f64 {
    let began = Instant::now();
    let one = |at: usize| async move {
        let (name, password) = (format!("bare_{at}"), Password::generate(&SecretPolicy::default()));
        let admin = postgres.client("revolve", ADMIN, "postgres").await.unwrap();
        let create =
            format!("CREATE ROLE {name} LOGIN PASSWORD '{}'; GRANT readonly TO {name}", password.expose());
        admin.batch_execute(&create).await.unwrap();
        postgres.try_login(&name, password.expose()).await.unwrap();
        postgres.try_login(&name, "wrong").await.unwrap_err();
        admin.batch_execute(&format!("ALTER ROLE {name} NOLOGIN")).await.unwrap();
        let cut = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1";
        admin.query(cut, &[&name]).await.unwrap();
        postgres.try_login(&name, password.expose()).await.unwrap_err();
        admin.batch_execute(&format!("DROP ROLE {name}")).await.unwrap();
    };
    stream::iter(0..options.leases).for_each_concurrent(options.at_once, one).await;
    rate(options.leases, began)
}

/// The same with the peer. It creates and drops the role, and tries no login.
async fn dynamic(postgres: &Postgres, options: &Options) -> f64 {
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
    let (http, url) = (Arc::new(OutboundHttpClient::new(None, CALL_WITHIN).unwrap()), bao.url());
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
    let began = Instant::now();
    let one = |_| async {
        let lease = call("GET", "database/creds/readonly", String::new()).await;
        let id = serde_json::json!({ "lease_id": lease["lease_id"], "sync": true });
        call("PUT", "sys/leases/revoke", id.to_string()).await;
    };
    stream::iter(0..options.leases).for_each_concurrent(options.at_once, one).await;
    rate(options.leases, began)
}

/// Policies of which the last one decides.
fn decisions(count: usize) {
    let texts: Vec<(String, String)> = (0..count)
        .map(|at| {
            let text = format!(
                "forbid (principal is Identity, action == Action::\"issue\", resource)
                 when {{ principal.owner == \"team-{at}\" && context.now.toTime() < duration(\"6h\") }};"
            );
            (format!("night-{at}"), text)
        })
        .collect();
    let policies =
        PolicyEngine::parse(texts.iter().map(|(name, text)| (name.as_str(), text.as_str()))).unwrap();
    let identity = PolicyEntity::new(Kind::Identity, "report").with("owner", format!("team-{}", count - 1));
    let question =
        PolicyRequest::new(Action::Issue, identity, PolicyEntity::new(Kind::Target, "pg"), Time(0));
    let mut times: Vec<Duration> = (0..2_000)
        .map(|_| {
            let began = Instant::now();
            let verdict = policies.authorize(&question);
            assert!(matches!(verdict, model::access::decision::DecisionVerdict::Denied { .. }));
            began.elapsed()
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
    eventually("the declarations", WITHIN, async || {
        let request = api::v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
        client.apply_resources(request).await.map(drop).map_err(|error| error.to_string())
    })
    .await;
}
