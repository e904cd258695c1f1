//! The resources and operations that several benchmarks share.
#![expect(clippy::unwrap_used, reason = "a benchmark aborts on any error")]

use std::{
    fs,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream};
use harness::{Postgres, eventually, sample_until};
use provider_demo::DemoService;
use provider_sdk::Login;
use revolve_client::{Client, v1};

/// The password of the admin user `revolve` at every target.
pub const ADMIN: &str = harness::break_in::ADMIN_PASSWORD;
/// How long a benchmark waits for work to finish.
pub const TIMEOUT: Duration = Duration::from_secs(900);
const YEAR_MS: u64 = 365 * 24 * 3_600_000;
/// The number of resources per request.
const BATCH_SIZE: usize = 400;

/// Creates the admin user, and the role `readonly` for leases.
pub async fn prepare_postgres(postgres: &Postgres) {
    let setup = format!(
        "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD '{ADMIN}'; CREATE ROLE readonly; \
         GRANT pg_signal_backend, pg_read_all_stats TO revolve; GRANT readonly TO revolve WITH ADMIN OPTION"
    );
    postgres.admin().await.batch_execute(&setup).await.unwrap();
}

/// Declares the identity `apps`, the target `pg`, and a template that leases `readonly` there.
pub async fn declare_target(client: &Client, postgres: &Postgres) {
    let port = postgres.port().to_string();
    let target =
        target("pg", "postgres", [("host", "127.0.0.1"), ("port", &port), ("admin_user", "revolve")]);
    declare_lease_target(client, target).await;
}

/// Like [`declare_target`], with a `demo` target that runs in this process.
pub async fn declare_demo_target(client: &Client) -> DemoService {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let service =
        DemoService::start(listener, &Login::new("admin", secrecy::SecretString::from(ADMIN))).unwrap();
    let demo = target("pg", "demo", [("host", "127.0.0.1"), ("port", &port), ("admin_user", "admin")]);
    declare_lease_target(client, demo).await;
    service
}

async fn declare_lease_target(client: &Client, target: v1::Resource) {
    let template = v1::LeaseTemplate {
        name: "read".into(),
        target: "pg".into(),
        role: "readonly".into(),
        max_ttl_ms: 3_600_000,
        identities: vec!["apps".into()],
        ..Default::default()
    };
    declare(client, vec![identity(), target]).await;
    let request = api::v1::ApplyRequest { resources: vec![template.into()], ..Default::default() };
    // A new cluster refuses templates until it has raised its feature level.
    eventually("the template to be applied", TIMEOUT, async || client.apply_resources(request.clone()).await)
        .await;
}

/// Creates the roles `app_INDEX`, and rotates each once to give it a password.
pub async fn declare_rotated_roles(client: &Client, postgres: &Postgres, count: usize) {
    let create_roles: String = (0..count).map(|index| format!("CREATE ROLE app_{index} LOGIN; ")).collect();
    postgres.admin().await.batch_execute(&create_roles).await.unwrap();
    let each = (0..count).flat_map(|index| {
        let timing = v1::Timing { every_ms: YEAR_MS, phase_ms: YEAR_MS / 2, ..Default::default() };
        scheduled_credential(index, "pg", "single-user", format!("app_{index}"), timing)
    });
    declare(client, each.collect()).await;
    rotate_all(client, count).await;
}

/// Rotates the first `count` credentials, and returns how long it took until all were proven.
pub async fn rotate_all(client: &Client, count: usize) -> Duration {
    let started = Instant::now();
    let trigger = |index| async move {
        client.trigger_schedule(v1::TriggerScheduleRequest { name: format!("app-{index}") }).await.unwrap();
    };
    stream::iter(0..count).for_each_concurrent(32, trigger).await;
    wait_for_rotations(client).await;
    started.elapsed()
}

/// Waits until no rotation is open.
pub async fn wait_for_rotations(client: &Client) {
    sample_until("every rotation to finish", TIMEOUT, async || {
        let request = v1::ListRotationsRequest { open_only: true, limit: 1, ..Default::default() };
        let open = client.list_rotations(request).await.map_err(|error| error.to_string())?.rotations;
        if open.is_empty() { Ok(()) } else { Err(format!("{open:?}")) }
    })
    .await;
}

/// Issues a lease of `readonly` for the task `task-INDEX`, and ends it.
pub async fn issue_and_end_lease(client: &Client, index: usize) {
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
}

/// Waits until the login of every lease is proven to be refused, and removed.
pub async fn wait_for_leases_to_end(client: &Client) {
    sample_until("every login to be gone", TIMEOUT, async || {
        let open = v1::ListLeasesRequest { open_only: true, limit: 1, ..Default::default() };
        let open = client.list_leases(open).await.map_err(|error| error.to_string())?.leases;
        if open.is_empty() { Ok(()) } else { Err(format!("{open:?}")) }
    })
    .await;
}

/// Applies resources in batches.
pub async fn declare(client: &Client, resources: Vec<v1::Resource>) {
    for batch in resources.chunks(BATCH_SIZE) {
        let request = v1::ApplyRequest { resources: batch.to_vec(), ..Default::default() };
        client.apply(request).await.unwrap();
    }
}

/// The identity `apps`, which owns everything.
#[must_use]
pub fn identity() -> v1::Resource {
    v1::Identity {
        name: "apps".into(),
        owner: "bench".into(),
        purpose: "is measured".into(),
        workload: "apps".into(),
        environment: "bench".into(),
        review_by_ms: 4_000_000_000_000,
        ..Default::default()
    }
    .into()
}

/// A target whose admin password is [`ADMIN`].
#[must_use]
pub fn target(name: &str, provider: &str, params: [(&str, &str); 3]) -> v1::Resource {
    v1::Target {
        name: name.into(),
        provider: provider.into(),
        params: params.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        admin_password: ADMIN.into(),
        ..Default::default()
    }
    .into()
}

/// The credential `app-INDEX` and its schedule, without an overlap.
#[must_use]
pub fn scheduled_credential(
    index: usize,
    target: &str,
    strategy: &str,
    user: String,
    timing: v1::Timing,
) -> [v1::Resource; 2] {
    let credential = v1::Credential {
        name: format!("app-{index}"),
        identity: "apps".into(),
        target: target.into(),
        strategy: strategy.into(),
        usernames: vec![user],
        ..Default::default()
    };
    let schedule = v1::Schedule {
        name: format!("app-{index}"),
        credential: format!("app-{index}"),
        timing: Some(timing),
        policy: Some(v1::RotationPolicy {
            overlap_max_ms: 1,
            on_overlap_end: "retire".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    [credential.into(), schedule.into()]
}

/// The processor time that a process has used, from `utime` and `stime` in ticks of 10 ms.
#[must_use]
pub fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    fields.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<f64>().unwrap()).sum::<f64>() / 100.0
}

/// The middle value.
#[must_use]
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The resident memory of a process.
#[must_use]
pub fn resident_mib(pid: u32) -> f64 {
    status_mib(pid, "VmRSS:")
}

/// The resident memory without the pages of files, such as the binary, which the kernel can drop and share.
#[must_use]
pub fn anonymous_mib(pid: u32) -> f64 {
    status_mib(pid, "RssAnon:")
}

fn status_mib(pid: u32, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix("kB")).unwrap();
    kib.trim().parse::<f64>().unwrap() / 1024.0
}
