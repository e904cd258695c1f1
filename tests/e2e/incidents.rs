//! What people do in an incident, one thing in each grant, beside a running application. The tables are in the suites of
//! the databases.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use harness::{
    MySql, Postgres, eventually,
    stage::{SingleNode, WITHIN},
};
use serde_json::Value;

use crate::adoption::Adopter;

const TRAFFIC_INTERVAL: Duration = Duration::from_millis(200);
const TRAFFIC: &str = "INSERT INTO orders (total) VALUES (1); SELECT count(*) FROM orders";

/// A server with the database `shop`, its table `orders`, the login `app` and the break-glass role `repair`.
pub enum Database {
    Postgres(Postgres),
    MySql(MySql),
}

#[derive(Clone, Copy, Default)]
pub struct Incident {
    pub name: &'static str,
    /// What the person runs. `{user}` stands for the grant's user, here and below.
    pub statements: &'static str,
    /// What an administrator runs for the person first.
    pub by_superuser: &'static str,
    /// Whether the statements themselves make the application fail while the grant is active.
    pub disturbs_application: bool,
    /// Whether a long report reads `orders` while the grant ends.
    pub ends_during_report: bool,
    /// What the application must be able to run afterwards.
    pub application_runs: &'static str,
    /// A user for which the person has chosen the password `chosen`, which must be refused afterwards.
    pub closed_login: &'static str,
    /// Text that the review must contain.
    pub review: &'static [&'static str],
    /// Text of each finding.
    pub leftovers: &'static [&'static str],
    /// What a superuser runs to resolve the findings.
    pub cleanup: &'static [&'static str],
}

impl Database {
    async fn run_as(&self, user: &str, password: &str, statements: &str) -> Result<(), String> {
        match self {
            Self::Postgres(server) => {
                let client =
                    server.client(user, password, "shop").await.map_err(|error| format!("{error:?}"))?;
                client.batch_execute(statements).await.map_err(|error| format!("{error:?}"))
            }
            Self::MySql(server) => {
                server.open(user, password).await?.query(&format!("USE shop; {statements}")).await.map(drop)
            }
        }
    }

    async fn run_as_superuser(&self, statements: &str) {
        match self {
            Self::Postgres(server) => {
                self.run_as(server.superuser(), server.password(), statements).await.unwrap()
            }
            Self::MySql(server) => drop(server.run(&format!("USE shop; {statements}")).await),
        }
    }
}

struct Application {
    database: Database,
    login_file: PathBuf,
    failures: Mutex<Vec<String>>,
}

impl Application {
    async fn run(&self, statements: &str) -> Result<(), String> {
        let login = fs::read_to_string(&self.login_file).map_err(|error| error.to_string())?;
        let (user, password) = login.trim().split_once(' ').unwrap();
        let limit = match self.database {
            Database::Postgres(_) => "SET lock_timeout = '3s'",
            Database::MySql(_) => "SET lock_wait_timeout = 3",
        };
        self.database.run_as(user, password, &format!("{limit}; {statements}")).await
    }

    /// Runs `action` during a transaction that has read `orders`.
    async fn report_during(&self, action: impl Future<Output = ()>) {
        const READ: &str = "START TRANSACTION; SELECT count(*) FROM orders";
        let login = fs::read_to_string(&self.login_file).unwrap();
        let (user, password) = login.trim().split_once(' ').unwrap();
        match &self.database {
            Database::Postgres(server) => {
                let client = server.client(user, password, "shop").await.unwrap();
                client.batch_execute(READ).await.unwrap();
                action.await;
                client.batch_execute("COMMIT").await.unwrap();
            }
            Database::MySql(server) => {
                let mut client = server.open(user, password).await.unwrap();
                client.query(&format!("USE shop; {READ}")).await.unwrap();
                action.await;
                client.query("COMMIT").await.unwrap();
            }
        }
    }
}

/// Adopts the application at `url`, and goes through the incidents. No grant is reviewed, which must not stop the next one.
pub async fn go_through(
    database: Database,
    adopter: &Adopter,
    url: &str,
    allow_granting: &str,
    incidents: &[Incident],
) {
    assert!(incidents.len() >= 15);
    let node = &adopter.node;
    let _agent = adopter.adopt_and_start(url);
    database.run_as_superuser(allow_granting).await;
    let target = node.run("revolve target list -o name | sed 's,.*/,,'");
    let target = target.trim();
    node.run(&format!(
        "revolve target get {target} -o json | jq 'del(.status) | .spec += {{breakGlassRoles: [\"repair\"], \
         breakGlassWithoutApprover: {{roles: [\"repair\"]}}}}' | revolve apply -f -"
    ));
    let application =
        Arc::new(Application { database, login_file: node.path("login"), failures: Mutex::default() });
    eventually("the application to work", WITHIN, async || application.run(TRAFFIC).await).await;
    let traffic = tokio::spawn({
        let application = Arc::clone(&application);
        async move {
            loop {
                let result = application.run(TRAFFIC).await;
                application.failures.lock().unwrap().extend(result.err());
                tokio::time::sleep(TRAFFIC_INTERVAL).await;
            }
        }
    });
    for incident in incidents {
        try_incident(adopter, target, &application, incident).await;
    }
    traffic.abort();
    assert!(traffic.await.unwrap_err().is_cancelled());
    check_that_a_lease_warns(node, target);
}

fn check_that_a_lease_warns(node: &SingleNode, target: &str) {
    let identity = "owner: team, purpose: test, workload: job, environment: test";
    node.run(&SingleNode::apply("Identity", "migration", identity));
    let template = format!("target: {target}, role: repair, maxTtl: 1h, identities: [migration]");
    node.run(&SingleNode::apply("LeaseTemplate", "repair", &template));
    node.run("revolve token issue migration --role workload --identity migration --out migration.token");
    for command in [
        format!("lease issue --target {target} --role repair --task first"),
        format!("exec --lease {target}/repair --task second --env DB_USER=username -- true"),
    ] {
        let notes = node.run(&format!("revolve --token-file migration.token {command} 2>&1 >/dev/null"));
        assert!(notes.contains(" you create") || notes.contains("CURRENT_ROLE"), "{command}: {notes}");
    }
}

async fn try_incident(adopter: &Adopter, target: &str, application: &Application, incident: &Incident) {
    let (node, database, name) = (&adopter.node, &application.database, incident.name);
    let json =
        |script: &str| serde_json::from_str::<Value>(&node.run(&format!("{script} 2>stderr"))).unwrap();
    let request = format!(
        "revolve breakglass request --target {target} --role repair --ttl 10m --ticket INC-1 --reason '{name}'"
    );
    let id = json(&format!("{request} --without-approver -o json"))["id"].as_str().unwrap().to_owned();
    let login = json(&format!("revolve breakglass reveal {id} -o json"));
    assert!(node.run("cat stderr").contains("warning: "), "{name}: the person is not warned");
    let [user, password] = ["username", "password"].map(|field| login[field].as_str().unwrap());
    let with_user = |text: &str| text.replace("{user}", user);
    if !incident.by_superuser.is_empty() {
        database.run_as_superuser(&with_user(incident.by_superuser)).await;
    }
    assert_eq!(database.run_as(user, password, &with_user(incident.statements)).await, Ok(()), "{name}");

    let end = || drop(node.run(&format!("revolve breakglass end {id} --reason done --yes")));
    if incident.ends_during_report {
        let has_met_lock = format!("revolve breakglass get {id} -o json | jq -e '.failure | length > 0'");
        let end_until_blocked = async {
            end();
            node.run_until_success(&has_met_lock).await;
        };
        application.report_during(end_until_blocked).await;
    } else {
        end();
    }
    let has_ended =
        format!("revolve breakglass get {id} -o json >grant; cat grant; grep -q awaiting-review grant");
    let review = node.run_until_success(&has_ended).await;
    let grant: Value = serde_json::from_str(&review).unwrap();
    for field in ["revealed", "compared", "refused"] {
        assert!(grant[field].is_string(), "{name}: {review}");
    }
    assert_eq!(grant["tests"][0]["result"], "refused", "{name}: {review}");
    for text in incident.review {
        assert!(review.contains(&with_user(text)), "{name}: `{text}` is not in {review}");
    }
    let findings = json("{ revolve finding list -o json || true; }");
    let is_leftover = |it: &&Value| {
        it["kind"] == "grant-leftover" && it["object"].as_str().unwrap().contains(&format!("/{id}/"))
    };
    let findings = Vec::from_iter(findings.as_array().unwrap().iter().filter(is_leftover));
    assert_eq!(findings.len(), incident.leftovers.len(), "{name}: {review}");
    for text in incident.leftovers.iter().map(|text| with_user(text)) {
        let finding = findings.iter().find(|it| it["text"].as_str().unwrap().contains(&text));
        assert_eq!(
            finding.map(|it| &it["severity"]),
            Some(&"critical".into()),
            "{name}: `{text}` is not in {findings:?}"
        );
    }

    for password in [password, "chosen"] {
        assert!(database.run_as(user, password, "SELECT 1").await.is_err(), "{name}: the person gets in");
    }
    if !incident.closed_login.is_empty() {
        let is_refused = async || database.run_as(incident.closed_login, "chosen", "SELECT 1").await.is_err();
        eventually("the chosen password to be refused", WITHIN, is_refused).await;
    }
    check_application(application, incident, user).await;
}

async fn check_application(application: &Application, incident: &Incident, user: &str) {
    let (database, name) = (&application.database, incident.name);
    let with_user = |text: &str| text.replace("{user}", user);
    // Only the person's own disturbance may be undone before the application is checked.
    let (before_check, after_check) =
        if incident.disturbs_application { (incident.cleanup, &[][..]) } else { (&[][..], incident.cleanup) };
    for statements in before_check {
        database.run_as_superuser(&with_user(statements)).await;
    }
    if incident.disturbs_application {
        eventually("the application to recover", WITHIN, async || {
            let failures = std::mem::take(&mut *application.failures.lock().unwrap());
            application.run(TRAFFIC).await?;
            if failures.is_empty() { Ok(()) } else { Err(format!("{failures:?}")) }
        })
        .await;
    }
    assert_eq!(
        application.run(&format!("{TRAFFIC}; {}", or_nothing(incident.application_runs))).await,
        Ok(()),
        "{name}"
    );
    let failures = std::mem::take(&mut *application.failures.lock().unwrap());
    assert!(incident.disturbs_application || failures.is_empty(), "{name}: {failures:?}");
    for statements in after_check {
        database.run_as_superuser(&with_user(statements)).await;
    }
}

const fn or_nothing(statements: &str) -> &str {
    if statements.is_empty() { "SELECT 1" } else { statements }
}
