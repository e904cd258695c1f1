//! `cargo xtask bench lease`: issues and revokes PostgreSQL logins, compared with the same statements and logins in a bare loop.
//! It also measures policy decisions with many policies.

use std::time::{Duration, Instant};

use benches::{ADMIN, declare_target, issue_and_end_lease, prepare_postgres, wait_for_leases_to_end};
use clap::Args;
use futures::{StreamExt as _, stream};
use harness::{Cluster, Postgres};
use model::{resource::target::SecretPolicy, time::Time};
use policy::{Action, Kind, PolicyEngine, PolicyEntity, PolicyRequest};
use provider_sdk::Password;
use revolve_client::Client;

#[derive(Args)]
pub struct LeaseOptions {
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
pub async fn run(options: LeaseOptions) {
    if options.policies > 0 {
        measure_decisions(options.policies);
    }
    if options.leases > 0 {
        measure_leases(&options).await;
    }
}

async fn measure_leases(options: &LeaseOptions) {
    let (cluster, postgres) = tokio::join!(Cluster::start_three_nodes(), Postgres::start());
    let client = cluster.admin();
    prepare_postgres(&postgres).await;
    declare_target(&client, &postgres).await;
    let ours = measure_revolve(&client, options).await;
    let bare = measure_bare_loop(&postgres, options).await;
    println!(
        "{} logins, {} at a time, issued and ended until nothing is left of them",
        options.leases, options.at_once
    );
    println!("Revolve, three nodes: {ours:.1} a second");
    println!("the same statements and logins in a bare loop: {bare:.1} a second");
    println!("ratio {:.2} (wanted: 0.8)", ours / bare);
}

fn rate(count: usize, started: Instant) -> f64 {
    count as f64 / started.elapsed().as_secs_f64()
}

async fn measure_revolve(client: &Client, options: &LeaseOptions) -> f64 {
    let started = Instant::now();
    let run_lease = |index| issue_and_end_lease(client, index);
    stream::iter(0..options.leases).for_each_concurrent(options.at_once, run_lease).await;
    wait_for_leases_to_end(client).await;
    rate(options.leases, started)
}

/// Runs the steps of a lease directly, on connections that stay open: create the role, lock it, terminate its sessions,
/// fail to log in, and drop the role.
async fn measure_bare_loop(postgres: &Postgres, options: &LeaseOptions) -> f64 {
    let started = Instant::now();
    let run_leases = |first: usize| async move {
        let admin = postgres.client("revolve", ADMIN, "postgres").await.unwrap();
        for index in (first..options.leases).step_by(options.at_once) {
            let (name, password) = (format!("bare_{index}"), Password::generate(&SecretPolicy::default()));
            let create = format!(
                "CREATE ROLE {name} LOGIN PASSWORD '{}'; GRANT readonly TO {name}",
                password.expose()
            );
            admin.batch_execute(&create).await.unwrap();
            admin.batch_execute(&format!("ALTER ROLE {name} NOLOGIN PASSWORD NULL")).await.unwrap();
            let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1";
            admin.query(terminate, &[&name]).await.unwrap();
            postgres.try_login(&name, password.expose()).await.unwrap_err();
            admin.batch_execute(&format!("DROP ROLE {name}")).await.unwrap();
        }
    };
    stream::iter(0..options.at_once).for_each_concurrent(None, run_leases).await;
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
