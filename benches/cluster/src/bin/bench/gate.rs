//! `cargo xtask bench gate`: runs pgbench's one-row `SELECT` through PgBouncer and through three gate listeners. `passed` only
//! counts it, `recorded` has the default settings and no matching policy, and `judged` has a matching policy.

use std::{fs, process::Command, time::Duration};

use benches::{cpu_seconds, median};
use clap::Args;
use harness::{Cluster, Postgres, Setup, eventually, gate::Gate, pgbouncer::PgBouncer, surroundings};

const TIMEOUT: Duration = Duration::from_secs(120);
const USER: &str = "old";
const PASSWORD: &str = "the-password-in-the-code";
const ROLES: &str = "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD 'the-password-in-the-code'; \
    GRANT pg_signal_backend, pg_read_all_stats TO revolve; \
    CREATE ROLE old LOGIN PASSWORD 'the-password-in-the-code'; GRANT CREATE ON SCHEMA public TO old; \
    CREATE ROLE app_a LOGIN IN ROLE old; CREATE ROLE app_b LOGIN IN ROLE old; \
    GRANT app_a, app_b TO revolve WITH ADMIN OPTION";
const RESOURCES: [(&str, &str); 6] = [
    (
        "Target",
        "provider: postgres, params: {host: 127.0.0.1, port: 'PORT', admin_user: revolve}, adminPassword: {file: password}",
    ),
    (
        "Identity",
        "owner: team, purpose: is measured, workload: bench, environment: test, reviewBy: 2099-01-01",
    ),
    ("Credential", "identity: bench, target: bench, strategy: alternating-users, usernames: [app_a, app_b]"),
    ("Schedule", "credential: bench, timing: {every: 365d}"),
    ("Consumer", "owner: team, gate: true, required: false, subscription: {all: true}"),
    (
        "Policy",
        r#"policy: 'forbid (principal, action == Action::"query", resource) when { context.listener == "judged" && context.tables.contains("public.pgbench_history") };'"#,
    ),
];

#[derive(Args)]
pub struct GateOptions {
    /// Duration of each measurement
    #[arg(long, default_value_t = 2)]
    seconds: u32,
    /// Connections for the throughput measurement; latency is measured with one
    #[arg(long, default_value_t = 16)]
    clients: u32,
    /// pgbench's protocol modes; each is measured separately
    #[arg(long, value_delimiter = ',', default_value = "simple,prepared")]
    modes: Vec<String>,
    /// Number of rounds, of which the median is shown
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
}

struct Measurement {
    per_second: f64,
    /// Transactions per second of the proxy's own CPU time.
    per_core: f64,
    p50_ms: f64,
}

#[tokio::main]
pub async fn run(options: GateOptions) {
    let setup = Setup::default();
    let (cluster, postgres) = tokio::join!(Cluster::start_with(setup), Postgres::start());
    postgres.admin().await.batch_execute(ROLES).await.unwrap();
    pgbench(postgres.port(), "--initialize --quiet");
    let pooler = PgBouncer::start_with_auth_file(&postgres, &[(USER, PASSWORD)]).await;
    let mut gate = start_gate(&cluster, &postgres).await;
    let pid = gate.process().pid();
    println!("mode      through      a second    a core  ratio  p50 ms    more");
    for mode in &options.modes {
        let proxies = [("PgBouncer", pooler.port(), pooler.pid())].into_iter();
        let listeners = ["passed", "recorded", "judged"].map(|name| (name, gate.address(name).port(), pid));
        let proxies: Vec<_> = proxies.chain(listeners).collect();
        let round = |_| proxies.iter().map(|(_, port, pid)| measure(&options, mode, *port, *pid)).collect();
        let rounds: Vec<Vec<Measurement>> = (0..options.rounds).map(round).collect();
        for (index, (name, ..)) in proxies.iter().enumerate() {
            print_row(mode, name, &rounds.iter().map(|round| [&round[index], &round[0]]).collect::<Vec<_>>());
        }
    }
}

/// Prints the medians of `rounds`, each of which has a measurement and PgBouncer's.
fn print_row(mode: &str, through: &str, rounds: &[[&Measurement; 2]]) {
    let of = |figure: fn(&Measurement, &Measurement) -> f64| {
        median(rounds.iter().map(|[ours, theirs]| figure(ours, theirs)).collect())
    };
    let (per_second, per_core) = (of(|ours, _| ours.per_second), of(|ours, _| ours.per_core));
    let ratio = of(|ours, theirs| ours.per_core / theirs.per_core);
    let (p50_ms, added_ms) = (of(|ours, _| ours.p50_ms), of(|ours, theirs| ours.p50_ms - theirs.p50_ms));
    println!(
        "{mode:8}  {through:9}  {per_second:10.0}  {per_core:8.0}  {ratio:5.2}  {p50_ms:6.3}  {added_ms:6.3}"
    );
}

async fn start_gate(cluster: &Cluster, postgres: &Postgres) -> Gate {
    let listener = |name: &str, judge: bool| {
        format!(
            "  - {{name: {name}, listen: 127.0.0.1:0, credential: bench, password: {{username: {USER}, file: password}}, \
             postgres: {{judge: {judge}}}}}\n"
        )
    };
    let token = cluster.folder().join("gate.token");
    let listeners = [listener("passed", false), listener("recorded", true), listener("judged", true)];
    let mut gate = Gate::new(cluster, &token, &format!("listeners:\n{}", listeners.concat()));
    let documents = RESOURCES.map(|(kind, spec)| {
        format!("apiVersion: revolve/v1\nkind: {kind}\nmetadata: {{name: bench}}\nspec: {{{spec}}}\n")
    });
    gate.write("password", PASSWORD);
    gate.write("resources.yaml", &documents.join("---\n").replace("PORT", &postgres.port().to_string()));
    let run = |line: &str| {
        let output = cluster.cli(line.split(' '));
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    };
    run(&format!("apply -f {}", gate.folder().join("resources.yaml").display())).unwrap();
    run(&format!("token issue bench --role consumer --consumer bench --out {}", token.display())).unwrap();
    run("schedule trigger bench").unwrap();
    eventually("a first version", TIMEOUT, async || run("secret get bench")).await;
    gate.start().await;
    gate
}

fn measure(options: &GateOptions, mode: &str, port: u16, proxy: u32) -> Measurement {
    let common = format!("--no-vacuum --select-only --protocol {mode} --time {}", options.seconds);
    let before = cpu_seconds(proxy);
    let report = pgbench(port, &format!("{common} --client {}", options.clients));
    let used = cpu_seconds(proxy) - before;
    let number = |label: &str| -> f64 {
        report.split_once(label).unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    };
    let folder = tempfile::tempdir().unwrap();
    pgbench(port, &format!("{common} --log --log-prefix {}/log", folder.path().display()));
    let log =
        fs::read_to_string(fs::read_dir(folder.path()).unwrap().next().unwrap().unwrap().path()).unwrap();
    let mut micros: Vec<u32> =
        log.lines().map(|line| line.split(' ').nth(2).unwrap().parse().unwrap()).collect();
    micros.sort_unstable();
    Measurement {
        per_second: number("tps = "),
        per_core: number("actually processed: ") / used,
        p50_ms: f64::from(micros[micros.len() / 2]) / 1_000.0,
    }
}

fn pgbench(port: u16, arguments: &str) -> String {
    let mut command = Command::new(surroundings::postgres_bin().join("pgbench"));
    command.args(["--host", "127.0.0.1", "--username", USER, "--port", &port.to_string()]);
    command.args(arguments.split(' ')).arg("postgres").env("PGPASSWORD", PASSWORD);
    let output = command.output().unwrap();
    assert!(output.status.success(), "pgbench {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
