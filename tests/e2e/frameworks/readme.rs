//! The README's three commands, with a Django application that opens one short connection for each request.

use std::{
    path::Path,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use harness::{Child, Postgres, eventually, port, stage::WITHIN};
use nix::sys::signal::Signal;

use super::application::{request, run, tool};
use crate::adoption::{Adopter, OLD_PASSWORD};

const LIGHT_TRAFFIC: Duration = Duration::from_secs(2);

struct Shop {
    replicas: Vec<(u16, Child)>,
    request_count: AtomicUsize,
    adopter: Adopter,
    postgres: Postgres,
    /// The second command, as `adopt` printed it.
    exec: String,
}

impl Shop {
    /// The application takes its login from `variable`. `OWN_URL` holds the adopted one.
    async fn adopt(variable: &str) -> Self {
        let postgres = Postgres::start().await;
        let statement = format!("CREATE ROLE app LOGIN PASSWORD '{OLD_PASSWORD}'");
        postgres.admin().await.batch_execute(&statement).await.unwrap();
        let adopter = Adopter::start(postgres.password()).await;
        let (node, address) = (&adopter.node, format!("127.0.0.1:{}/postgres", postgres.port()));
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/frameworks/django/orders");
        run(std::process::Command::new("cp").arg("-R").arg(sources).arg(node.path("orders")));
        node.run(&format!(
            "printf 'import dj_database_url\\nDATABASES = {{\"default\": dj_database_url.config(\"{variable}\")}}\\n' \
             >>orders/settings.py; echo OWN_URL=postgres://app:{OLD_PASSWORD}@{address} >own.env"
        ));
        let output = node.run(&Adopter::command(&format!("postgres://app@{address}"), "--yes --name shop"));
        Self {
            replicas: Vec::new(),
            request_count: AtomicUsize::new(0),
            exec: output.lines().next().unwrap().to_owned(),
            adopter,
            postgres,
        }
    }

    /// Starts a replica that needs `restart_seconds` until it listens again.
    async fn start_replica(&mut self, restart_seconds: u32) {
        let (port, gunicorn) = (port::free(), tool("REVOLVE_TEST_GUNICORN"));
        let application = format!(
            "sh -c 'test ! -e ran-{port} || sleep {restart_seconds}; touch ran-{port}; \
             exec env $(cat own.env) QUERY=\"SELECT session_user\" {} --bind 127.0.0.1:{port} orders.wsgi'",
            gunicorn.display()
        );
        let line = self.exec.replace("YOUR-APPLICATION", &application);
        self.replicas.push((port, self.adopter.node.spawn(&format!("replica-{port}"), &line)));
        assert_eq!(eventually("the replica to serve", WITHIN, async || request(port).await).await, "app");
    }

    /// Spreads requests over the replicas that answer, as a load balancer does. Returns the database user that served the request.
    async fn request(&self) -> Option<String> {
        let first = self.request_count.fetch_add(1, Ordering::Relaxed) % self.replicas.len();
        for (port, _) in self.replicas[first..].iter().chain(&self.replicas[..first]) {
            if let Ok(user) = request(*port).await {
                return Some(user);
            }
        }
        None
    }

    /// Runs `rotate` under traffic. Returns its exit code, its output and the number of failed requests.
    async fn rotate(&self, flags: &str, interval: Duration) -> (Option<i32>, String, usize) {
        let (mut rotate, mut failures) =
            (self.adopter.node.spawn("rotate", &format!("revolve rotate shop {flags}")), 0);
        loop {
            if let Some(status) = rotate.exit_status() {
                return (status.code(), rotate.stdout() + &rotate.stderr(), failures);
            }
            failures += usize::from(self.request().await.is_none());
            tokio::time::sleep(interval).await;
        }
    }
}

impl Drop for Shop {
    /// SIGKILL would leave Gunicorn running.
    fn drop(&mut self) {
        for (_, replica) in &mut self.replicas {
            replica.stop_blocking(Signal::SIGTERM, WITHIN);
        }
    }
}

#[tokio::test]
async fn short_connections_under_light_traffic_finish_within_a_minute() {
    let mut shop = Shop::adopt("DATABASE_URL").await;
    let started = Instant::now();
    shop.start_replica(0).await;
    let (code, output, _) = shop.rotate("", LIGHT_TRAFFIC).await;
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains("`shop` now uses version 2, and the target refuses version 1."), "{output}");
    assert!(started.elapsed() < Duration::from_secs(55), "{:?}\n{output}", started.elapsed());
    assert_eq!(shop.request().await.as_deref(), Some("app_b"));
    let evidence = shop.adopter.node.run("revolve rotation get rot-1");
    assert!(evidence.contains("seen in use") && !evidence.contains("not seen"), "{evidence}");
}

#[tokio::test]
async fn a_cron_job_with_one_short_query_finishes_its_rotation() {
    let shop = Shop::adopt("DATABASE_URL").await;
    let (node, (exec, _)) = (&shop.adopter.node, shop.exec.split_once(" -- ").unwrap());
    let _rotate = node.spawn("rotate", "revolve rotate shop");
    let is_in_stage =
        |stage: &str| node.run("revolve rotation list -o json").contains(&format!(r#""stage": "{stage}""#));
    eventually("the new login", WITHIN, async || is_in_stage("drain")).await;
    // A busy host can miss a session of a few milliseconds, so the job keeps running as it would under cron.
    eventually("the rotation to finish", WITHIN, async || {
        let output =
            node.run(&format!(r#"{exec} -- sh -c 'psql -tA "$DATABASE_URL" -c "SELECT session_user"'"#));
        assert!(output.contains("app_b"), "{output}");
        is_in_stage("settled")
    })
    .await;
    assert!(shop.postgres.try_login("app", OLD_PASSWORD).await.is_err());
}

#[tokio::test]
async fn an_application_that_ignores_the_variable_keeps_its_login() {
    let mut shop = Shop::adopt("OWN_URL").await;
    shop.start_replica(0).await;
    let (code, output, _) = shop.rotate("", LIGHT_TRAFFIC).await;
    assert_eq!(code, Some(2), "{output}");
    assert!(output.contains("no application has been seen with the new login"), "{output}");
    assert_eq!(shop.request().await.as_deref(), Some("app"));

    shop.adopter.node.run("revolve revoke shop@1 --reason-code superseded --yes");
    assert!(shop.postgres.try_login("app", OLD_PASSWORD).await.is_err());
}

#[tokio::test]
async fn two_replicas_that_need_40_seconds_to_start_lose_no_request() {
    let mut shop = Shop::adopt("DATABASE_URL").await;
    shop.start_replica(40).await;
    shop.start_replica(40).await;
    let (code, output, failures) = shop.rotate("--timeout 4m", Duration::from_millis(100)).await;
    assert_eq!((code, failures), (Some(0), 0), "{output}");
}
