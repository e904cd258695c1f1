//! A job with three steps on PostgreSQL and Redis. Each login has only its step's privileges, the receipt lists the privileges
//! that were used, and the next run gets fewer.

use std::process::Output;

use harness::{eventually, redis::Redis};
use serde_json::Value;

use harness::stage::{Login, ROTATOR_PASSWORD, Setup, Stage, TARGET, WITHIN};

const REDIS_PASSWORD: &str = "password-of-the-cache";
const TABLES: &str = "CREATE EXTENSION pg_stat_statements; CREATE SCHEMA shop; CREATE SCHEMA reports; \
    CREATE TABLE shop.orders (id int); CREATE TABLE shop.items (id int); CREATE TABLE shop.customers (id int); \
    CREATE TABLE reports.daily (id int); \
    GRANT USAGE ON SCHEMA shop, reports TO revolve WITH GRANT OPTION; \
    GRANT ALL ON ALL TABLES IN SCHEMA shop, reports TO revolve WITH GRANT OPTION";
const STATEMENTS: [&str; 6] = [
    "SELECT * FROM shop.orders",
    "INSERT INTO reports.daily VALUES (1)",
    "SELECT * FROM shop.customers",
    "DELETE FROM shop.orders",
    "CREATE TABLE shop.mine (id int)",
    "SELECT * FROM pg_authid",
];

#[tokio::test]
async fn nightly_job_gets_per_step_privileges_a_receipt_and_narrower_reruns() {
    let job = Job::start().await;
    job.run("night-1", false).await;

    let receipt = job.path("night-1.receipt");
    job.admin(&format!("task receipt night-1 --wait --out {receipt}"));
    let head: Value = serde_json::from_str(&job.admin("ledger head --output json")).unwrap();
    let key = head["publicKey"].as_str().unwrap_or_else(|| panic!("{head}"));
    let verified = job.admin(&format!("receipt verify {receipt} --key {key} --output json"));
    let verified: Value = serde_json::from_str(&verified).unwrap();
    let logins = verified[0]["receipt"]["logins"].as_array().unwrap();
    let used: Vec<_> = logins.iter().map(|login| login["usage"]["used"].to_string()).collect();
    assert!(used[0].contains("shop.orders") && !used[0].contains("shop.items"), "{verified}");
    assert!(used[1].contains("reports.daily"), "{verified}");
    assert_eq!(logins.len(), 3, "{verified}");

    let narrower = job.admin("template suggest extract --min-tasks 1 --min-age 0s");
    assert!(narrower.contains("shop.orders"), "{narrower}");
    job.apply(&narrower);
    job.run("night-2", true).await;
    // Failed statements are not counted, so the run that tried every statement cannot be used for a suggestion.
    job.admin(&format!("task receipt night-2 --wait --out {receipt}"));
    let reach = job.admin("identity reach nightly");
    assert!(
        reach.contains("1 of 2 tasks wholly measured") && reach.contains("statements that fail"),
        "{reach}"
    );

    job.declare("night-3");
    let session = job.enter_step("night-3", "extract").session(&job.stage.postgres).await;
    let refused = session.batch_execute("SELECT * FROM shop.items").await.unwrap_err();
    assert_eq!(refused.code().unwrap().code(), "42501", "{refused:?}");
}

struct Job {
    stage: Stage,
    redis: Redis,
}

impl Job {
    async fn start() -> Self {
        let mut stage = Stage::start_empty(Setup::default()).await;
        let preload = "ALTER SYSTEM SET shared_preload_libraries = 'pg_stat_statements'";
        stage.postgres.admin().await.batch_execute(preload).await.unwrap();
        stage.postgres.stop().await;
        stage.postgres.start_existing().await;
        stage.postgres.admin().await.batch_execute(TABLES).await.unwrap();
        stage.apply(vec![stage.target(ROTATOR_PASSWORD).into()]).await;
        let job = Self { stage, redis: Redis::start(REDIS_PASSWORD).await };
        job.apply(&job.declarations());
        job.admin(&format!("token issue job --role workload --identity nightly --out {}", job.path("token")));
        job
    }

    fn declarations(&self) -> String {
        use std::os::unix::fs::PermissionsExt as _;
        let password = self.path("redis.password");
        std::fs::write(&password, REDIS_PASSWORD).unwrap();
        std::fs::set_permissions(&password, std::fs::Permissions::from_mode(0o600)).unwrap();
        let template =
            |target, may| format!("target: {target}, maxTtl: 10m, identities: [nightly], may: {may}");
        let identity = "owner: team-reports, purpose: writes the report, workload: cron, environment: test, \
                        reviewBy: 2099-01-01, tasks: declared";
        let cache = format!(
            "provider: redis, params: {{host: 127.0.0.1, port: {}}}, adminPassword: {{file: {password}}}",
            self.redis.port()
        );
        let documents = [
            ("Identity", "nightly", identity.to_owned()),
            ("Target", "cache", cache),
            ("LeaseTemplate", "extract", template(TARGET, "{read: [shop.orders, shop.items]}")),
            ("LeaseTemplate", "load", template(TARGET, "{write: [reports.daily]}")),
            ("LeaseTemplate", "publish", template("cache", "{write: ['report:*']}")),
        ];
        let documents = documents.map(|(kind, name, spec)| {
            format!("apiVersion: revolve/v1\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {{{spec}}}\n")
        });
        documents.join("---\n")
    }

    async fn run(&self, task: &str, tries_everything: bool) {
        self.declare(task);
        for (allowed, step) in ["extract", "load"].into_iter().enumerate() {
            let session = self.enter_step(task, step).session(&self.stage.postgres).await;
            for (at, statement) in
                STATEMENTS.iter().enumerate().filter(|(at, _)| tries_everything || *at == allowed)
            {
                let refusal = session.batch_execute(statement).await.err();
                let code = refusal.as_ref().map(|it| it.code().unwrap().code());
                assert_eq!(code, (at != allowed).then_some("42501"), "{step}: {statement}: {refusal:?}");
            }
        }
        let Login { username, password, .. } = self.enter_step(task, "publish");
        let mut cache = self.redis.open(&username, &password).await.unwrap();
        assert_eq!(cache.command("SET report:today 1").await.unwrap(), "OK");
        for command in ["GET report:today", "SET session:1 x", "KEYS *", "FLUSHALL", "ACL LIST"] {
            assert!(cache.command(command).await.unwrap_err().contains("NOPERM"), "{command}");
        }
        self.run_as_workload(&format!("task complete {task}"));
        eventually("the last login to be refused", WITHIN, async || {
            self.redis.open(&username, &password).await.is_err()
        })
        .await;
    }

    fn declare(&self, task: &str) {
        let steps =
            format!("--step extract={TARGET}/extract --step load={TARGET}/load --step publish=cache/publish");
        self.admin(&format!("task declare {task} --identity nightly {steps}"));
    }

    fn enter_step(&self, task: &str, step: &str) -> Login {
        let logins = self.run_as_workload(&format!("task step {task} {step} --output json"));
        let logins: Value = serde_json::from_str(&logins).unwrap();
        let field = |name: &str| logins[0][name].as_str().unwrap().to_owned();
        Login { version: 0, username: field("username"), password: field("password") }
    }

    fn apply(&self, yaml: &str) {
        let file = self.path("declared.yaml");
        std::fs::write(&file, yaml).unwrap();
        self.admin(&format!("apply -f {file}"));
    }

    fn admin(&self, line: &str) -> String {
        assert_success(line, self.stage.cluster.cli(line.split(' ')))
    }

    fn run_as_workload(&self, line: &str) -> String {
        assert_success(line, self.stage.cluster.cli_as(self.path("token").as_ref(), line.split(' ')))
    }

    fn path(&self, name: &str) -> String {
        self.stage.cluster.folder().join(name).display().to_string()
    }
}

fn assert_success(line: &str, output: Output) -> String {
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{line}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}
