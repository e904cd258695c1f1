//! `cargo xtask bench rotate`: rotates many PostgreSQL roles at once, compared with the same logins and statements in a bare
//! loop. It then kills the leader while many schedules are due at the same time.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use benches::{
    ADMIN, TIMEOUT, declare, declare_rotated_roles, declare_target, identity, prepare_postgres, rotate_all,
    scheduled_credential, target,
};
use clap::Args;
use futures::{StreamExt as _, stream};
use harness::{Cluster, Postgres, eventually};
use model::resource::target::SecretPolicy;
use provider_sdk::{Login, Password};
use revolve_client::{Client, v1};
use secrecy::SecretString;
use tokio::net::TcpListener;

/// The number of concurrent connections, which matches what three nodes open.
const CONNECTIONS: usize = 12;
/// One in this many schedules belongs to a target that never responds.
const HANGING_EVERY: usize = 100;

#[derive(Args)]
pub struct RotateOptions {
    /// Number of PostgreSQL roles to rotate at once
    #[arg(long, default_value_t = 300)]
    roles: usize,
    /// Number of schedules that are due at the same time
    #[arg(long, default_value_t = 10_000)]
    schedules: usize,
}

#[tokio::main]
pub async fn run(options: RotateOptions) {
    if options.roles > 0 {
        measure_roles(options.roles).await;
    }
    if options.schedules > 0 {
        measure_simultaneous_schedules(options.schedules).await;
    }
}

/// Rotates every role twice: first to give it a password, then for the measurement.
async fn measure_roles(count: usize) {
    let (cluster, postgres) = tokio::join!(Cluster::start_three_nodes(), Postgres::start());
    let client = cluster.admin();
    prepare_postgres(&postgres).await;
    declare_target(&client, &postgres).await;
    declare_rotated_roles(&client, &postgres, count).await;
    let took = rotate_all(&client, count).await;
    let bare = measure_bare_loop(&postgres, count).await;
    let rate = |took: Duration| count as f64 / took.as_secs_f64();
    println!("{count} roles on three nodes: {:.1} s, {:.1} a second", took.as_secs_f64(), rate(took));
    println!(
        "the same logins and statements in a bare loop: {:.1} s, {:.1} a second",
        bare.as_secs_f64(),
        rate(bare)
    );
    println!("ratio {:.2} (wanted: 0.8)", rate(took) / rate(bare));
}

/// Runs the essential steps of a rotation directly, on connections that stay open: change the password, log in with the
/// new one, terminate old sessions, and fail with another password.
async fn measure_bare_loop(postgres: &Postgres, count: usize) -> Duration {
    let started = Instant::now();
    let rotate = |first: usize| async move {
        let admin = postgres.client("revolve", ADMIN, "postgres").await.unwrap();
        for index in (first..count).step_by(CONNECTIONS) {
            let name = format!("app_{index}");
            let [new, old] = [(); 2].map(|()| Password::generate(&SecretPolicy::default()));
            let change = format!("ALTER ROLE {name} PASSWORD '{}'", new.expose());
            admin.batch_execute(&change).await.unwrap();
            postgres.try_login(&name, new.expose()).await.unwrap();
            let terminate = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1";
            admin.query(terminate, &[&name]).await.unwrap();
            postgres.try_login(&name, old.expose()).await.unwrap_err();
        }
    };
    stream::iter(0..CONNECTIONS).for_each_concurrent(None, rotate).await;
    started.elapsed()
}

/// All schedules are due in the same second, one in a hundred has a target that hangs, and the leader is killed. Each of the
/// others must rotate exactly once.
async fn measure_simultaneous_schedules(count: usize) {
    let mut cluster = Cluster::start_three_nodes().await;
    let client = cluster.admin();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let login = Login::new("admin", SecretString::from(ADMIN));
    let service = Arc::new(provider_demo::DemoService::start(listener, &login).unwrap());
    // This target accepts connections but never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent_port = silent.local_addr().unwrap().port().to_string();
    let targets = [("answers", &port), ("hangs", &silent_port)].map(|(name, port)| {
        target(name, "demo", [("host", "127.0.0.1"), ("port", port), ("admin_user", "admin")])
    });
    declare(&client, [vec![identity()], targets.to_vec()].concat()).await;
    let due = minute_after(count);
    let each = (0..count).flat_map(|index| {
        let name = if index % HANGING_EVERY == 0 { "hangs" } else { "answers" };
        let timing = v1::Timing { cron: due.clone(), ..Default::default() };
        scheduled_credential(index, name, "overlapping", format!("app{index}"), timing)
    });
    declare(&client, each.collect()).await;
    println!("{count} schedules are declared, due at `{due}` UTC");
    eventually("the first rotation", TIMEOUT, async || match rotations(&client, 1).await?.is_empty() {
        true => Err("none yet".to_owned()),
        false => Ok(()),
    })
    .await;
    let started = Instant::now();
    let leader = cluster.leader().await;
    cluster.kill_node(leader);
    println!("node {leader}, the leader, is killed");
    let healthy = count - count.div_ceil(HANGING_EVERY);
    let finished = eventually("every rotation to finish", TIMEOUT, async || {
        let all = rotations(&client, 2 * count).await?;
        let settled = all.iter().filter(|rotation| rotation.stage == "settled").count();
        if settled >= healthy { Ok(all) } else { Err(format!("{settled} of {healthy} have settled")) }
    })
    .await;
    let mut runs = BTreeMap::<&str, usize>::new();
    for rotation in &finished {
        *runs.entry(&rotation.credential).or_default() += 1;
    }
    let doubled = runs.values().filter(|runs| **runs > 1).count();
    println!(
        "{healthy} settled {:.1} s after that; {} missed, {doubled} doubled",
        started.elapsed().as_secs_f64(),
        count - runs.len()
    );
    drop((service, silent));
}

async fn rotations(client: &Client, limit: usize) -> Result<Vec<v1::Rotation>, String> {
    let request = v1::ListRotationsRequest { limit: u32::try_from(limit).unwrap(), ..Default::default() };
    client.list_rotations(request).await.map(|response| response.rotations).map_err(|error| error.to_string())
}

/// Returns a cron expression for a minute by which all resources will have been applied.
fn minute_after(count: usize) -> String {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
    let minute = (now + 90 + count as u64 / 200) / 60;
    format!("{} {} * * *", minute % 60, minute / 60 % 24)
}
