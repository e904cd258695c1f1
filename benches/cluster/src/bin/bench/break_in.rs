//! `cargo xtask bench break-in`: revokes many logins at once, and times at the servers how long the last leaked password works.
//! It is compared with a plain loop on one connection, and with OpenBao rotating as many static roles.

use std::time::{Duration, Instant};

use benches::{TIMEOUT, declare, identity, median, wait_for_rotations};
use clap::{Args, ValueEnum};
use futures::{
    StreamExt as _,
    future::{join, join_all},
    stream,
};
use harness::{
    Cluster, MySql, Postgres, Setup,
    break_in::{LoginServer, adopted_credential, user_names},
};
use model::caps::MAX_LIST_ENTRIES;
use revolve_client::{Client, v1};
use tokio::time::sleep;

use crate::openbao::{SecretManager as _, peer::OpenbaoCluster};

/// How many servers the large estate has.
const SERVERS: usize = 10;
/// After this long without work, the nodes have closed their sessions at the server.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// The time between two single revocations while the routine rotations run.
const BUSY_PAUSE: Duration = Duration::from_millis(500);
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

#[derive(Args)]
pub struct BreakInOptions {
    /// Number of logins at each server
    #[arg(long, default_value_t = 1_000)]
    logins: usize,
    /// Number of rounds, of which the median is shown
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The parts to run; all by default
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Until all logins at a PostgreSQL server are ended, and until they are replaced
    Postgres,
    Openbao,
    Mariadb,
    Redis,
    /// Ten PostgreSQL servers, compared with one
    Estate,
    /// One revocation while all routine rotations are due, compared with an idle cluster
    Busy,
}

#[tokio::main]
pub async fn run(options: BreakInOptions) {
    let postgres = async || LoginServer::postgres(Postgres::start().await.durable().await).await;
    let parts = if options.only.is_empty() { Part::value_variants() } else { &options.only };
    println!("| median of {} rounds | seconds | each round |\n|---|---|---|", options.rounds);
    for part in parts {
        match part {
            Part::Postgres => measure_replacement(postgres().await, &options).await,
            Part::Openbao => measure_openbao(postgres().await, &options).await,
            Part::Mariadb => {
                measure_kind("MariaDB", LoginServer::mysql(MySql::mariadb(&[]).await).await, &options).await
            }
            Part::Redis => measure_kind("Redis", LoginServer::redis().await, &options).await,
            Part::Estate => measure_estate(join_all((0..SERVERS).map(|_| postgres())).await, &options).await,
            Part::Busy => measure_single_revocation(postgres().await, &options).await,
        }
    }
}

/// Three nodes that manage the same number of logins at each server.
struct Estate {
    client: Client,
    /// For each server, its users, which have the names of their credentials.
    users: Vec<Vec<String>>,
    _cluster: Cluster,
}

impl Estate {
    async fn start(servers: &mut [LoginServer], logins: usize) -> Self {
        // The tests' log level would be measured too.
        let environment = vec![("REVOLVE_LOG".to_owned(), "info,openraft=warn".to_owned())];
        let cluster = Cluster::start_with(Setup { environment, ..Setup::three_nodes() }).await;
        let client = cluster.client_of(cluster.leader().await);
        let (mut resources, mut users) = (vec![identity()], Vec::new());
        for (index, server) in servers.iter_mut().enumerate() {
            let (target, names) = (format!("server{index}"), user_names(&format!("s{index}app"), logins));
            server.create(&names).await;
            resources.push(server.target(&target));
            resources.extend(names.iter().map(|user| adopted_credential(user, &target)));
            users.push(names);
        }
        declare(&client, resources).await;
        Self { client, users, _cluster: cluster }
    }

    /// Revokes the users of each server, and returns the seconds until no server has one of their passwords.
    async fn revoke(&self, servers: &mut [LoginServer], users: &[Vec<String>]) -> f64 {
        for (server, users) in servers.iter_mut().zip(users) {
            server.leak(users).await;
            assert_eq!(server.count_working().await, users.len());
        }
        let revoke = async {
            for names in users.concat().chunks(MAX_LIST_ENTRIES) {
                let (reason_code, reason) = ("key-compromise".to_owned(), "a break-in".to_owned());
                let request = v1::RevokeCredentialsRequest {
                    credentials: names.to_vec(),
                    reason_code,
                    reason,
                    ack_within_ms: 0,
                };
                self.client.revoke_credentials(request).await.unwrap();
            }
        };
        join(seconds_until_ended(servers), revoke).await.0
    }

    /// Stops the nodes in the middle of the replacements, and removes the users.
    async fn remove(self, servers: &mut [LoginServer]) {
        let users = self.users.clone();
        drop(self);
        for (server, users) in servers.iter_mut().zip(&users) {
            server.remove(users).await;
        }
    }
}

/// Reading a server's users takes processor time from the work, so the pause is three times as long as the read.
async fn seconds_until_ended(servers: &mut [LoginServer]) -> f64 {
    let started = Instant::now();
    for server in servers {
        let mut read_at = Instant::now();
        while server.count_working().await > 0 {
            assert!(started.elapsed() < TIMEOUT, "a leaked password still works");
            sleep((3 * read_at.elapsed()).min(Duration::from_millis(30))).await;
            read_at = Instant::now();
        }
    }
    started.elapsed().as_secs_f64()
}

async fn time_plain_loop(server: &mut LoginServer, logins: usize) -> f64 {
    let users = user_names("plain", logins);
    server.create(&users).await;
    let started = Instant::now();
    for user in &users {
        server.end_by_hand(user).await;
    }
    let seconds = started.elapsed().as_secs_f64();
    server.remove(&users).await;
    seconds
}

/// Revokes every login of a new cluster.
async fn time_break_in(servers: &mut [LoginServer], logins: usize) -> f64 {
    let estate = Estate::start(servers, logins).await;
    let seconds = estate.revoke(servers, &estate.users).await;
    estate.remove(servers).await;
    seconds
}

async fn measure_replacement(server: LoginServer, options: &BreakInOptions) {
    let (servers, mut plain, mut ended, mut replaced) = (&mut [server], Vec::new(), Vec::new(), Vec::new());
    let estate = Estate::start(servers, options.logins).await;
    for _ in 0..options.rounds {
        plain.push(time_plain_loop(&mut servers[0], options.logins).await);
        let seconds = estate.revoke(servers, &estate.users).await;
        let ended_at = Instant::now();
        wait_for_rotations(&estate.client).await;
        ended.push(seconds);
        replaced.push(seconds + ended_at.elapsed().as_secs_f64());
    }
    print_ratio(print_row("PostgreSQL: a plain loop", plain), print_row("Revolve, until none works", ended));
    print_row("Revolve, until all are proven and replaced", replaced);
}

async fn measure_kind(kind: &str, server: LoginServer, options: &BreakInOptions) {
    let (servers, mut plain, mut ended) = (&mut [server], Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        plain.push(time_plain_loop(&mut servers[0], options.logins).await);
        ended.push(time_break_in(servers, options.logins).await);
    }
    print_ratio(
        print_row(&format!("{kind}: a plain loop"), plain),
        print_row("Revolve, until none works", ended),
    );
}

async fn measure_openbao(server: LoginServer, options: &BreakInOptions) {
    rustls::crypto::aws_lc_rs::default_provider().install_default().unwrap();
    let LoginServer::Postgres(postgres, _) = &server else { unreachable!("it is started for PostgreSQL") };
    let openbao = OpenbaoCluster::start(postgres, options.logins).await;
    let (servers, mut ended) = (&mut [server], Vec::new());
    for _ in 0..options.rounds {
        servers[0].leak(&user_names("bao_", options.logins)).await;
        ended.push(join(seconds_until_ended(servers), openbao.rotate(options.logins)).await.0);
    }
    print_row("PostgreSQL: OpenBao, until none works", ended);
}

async fn measure_estate(mut servers: Vec<LoginServer>, options: &BreakInOptions) {
    let (mut one, mut all) = (Vec::new(), Vec::new());
    for _ in 0..options.rounds {
        one.push(time_break_in(&mut servers[..1], options.logins).await);
        all.push(time_break_in(&mut servers, options.logins).await);
    }
    print_ratio(print_row("ten servers, until none works", all), print_row("one server", one));
}

async fn measure_single_revocation(server: LoginServer, options: &BreakInOptions) {
    let (servers, mut idle, mut busy) = (&mut [server], Vec::new(), Vec::new());
    let estate = Estate::start(servers, options.logins).await;
    let (client, users) = (&estate.client, &estate.users[0]);
    let timing = v1::Timing { every_ms: YEAR_MS, phase_ms: YEAR_MS / 2, ..Default::default() };
    let schedule = |user: &String| {
        v1::Schedule {
            name: user.clone(),
            credential: user.clone(),
            timing: Some(timing.clone()),
            ..Default::default()
        }
        .into()
    };
    declare(client, users.iter().map(schedule).collect()).await;
    for user in users.iter().take(options.rounds.into()) {
        sleep(IDLE_AFTER).await;
        idle.push(estate.revoke(servers, &[vec![user.clone()]]).await);
        wait_for_rotations(client).await;
    }
    let trigger = |name: String| async move {
        client.trigger_schedule(v1::TriggerScheduleRequest { name }).await.unwrap();
    };
    stream::iter(users.clone()).for_each_concurrent(32, trigger).await;
    // The rotations of the last users are still waiting.
    for user in users.iter().rev().take(options.rounds.into()) {
        sleep(BUSY_PAUSE).await;
        busy.push(estate.revoke(servers, &[vec![user.clone()]]).await);
    }
    print_ratio(
        print_row("one revocation while all rotations are due", busy),
        print_row("on an idle cluster", idle),
    );
}

/// Prints the rounds with their median, and returns that.
fn print_row(name: &str, rounds: Vec<f64>) -> f64 {
    let each: Vec<String> = rounds.iter().map(|seconds| format!("{seconds:.3}")).collect();
    let middle = median(rounds);
    println!("| {name} | {middle:.3} | {} |", each.join(", "));
    middle
}

fn print_ratio(first: f64, second: f64) {
    println!("| the first divided by the second | {:.2} | |", first / second);
}
