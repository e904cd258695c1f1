//! A cluster with mutual TLS, an agent, `exec`, a gate, a worker, leases, backups and a ledger export runs for three years without
//! help. All processes share one fake clock, which advances in steps. The nodes restart at each step, because a running node ignores
//! a jump of its clock. The clients are never restarted, and until the last day the admin only watches.

use std::{
    fs,
    path::PathBuf,
    process::Command,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use harness::{
    Child,
    certificates::Authorities,
    eventually, port, postgres,
    stage::{GROUP, ROTATOR, ROTATOR_PASSWORD, Setup, Stage, WITHIN},
    surroundings,
};
use model::time::Time;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use serde_json::Value;
use tempfile::TempDir;
use tls::AuthorityKind;

/// Longer than the schedule's interval, and shorter than half the lifetime of a certificate.
const STEP_DAYS: u64 = 41;
const STEPS: u64 = 27;
const GATE_PASSWORD: &str = "the-password-in-the-code";
/// The exit code of a client whose token is refused.
const DENIED: i32 = 4;

const RESOURCES: &str = "
{apiVersion: revolve/v1, kind: Identity, metadata: {name: orders},
 spec: {owner: team, purpose: orders, workload: orders, environment: test, reviewBy: 2099-01-01}}
---
{apiVersion: revolve/v1, kind: Target, metadata: {name: pg},
 spec: {provider: postgres, network: dmz, params: {host: 127.0.0.1, port: '$PG_PORT', admin_user: $ROTATOR},
        adminPassword: {file: rotator.password}}}
---
{apiVersion: revolve/v1, kind: Credential, metadata: {name: db},
 spec: {identity: orders, target: pg, strategy: alternating-users, usernames: [app_a, app_b]}}
---
{apiVersion: revolve/v1, kind: Schedule, metadata: {name: db},
 spec: {credential: db, timing: {every: 30d}, policy: {overlapQuiet: 1s}}}
---
{apiVersion: revolve/v1, kind: LeaseTemplate, metadata: {name: report},
 spec: {target: pg, role: $GROUP, maxTtl: 1h, identities: [orders]}}
";
const CONSUMERS: &str = "
{apiVersion: revolve/v1, kind: Consumer, metadata: {name: agent}, spec: {owner: team, subscription: {credentials: [db]}}}
---
{apiVersion: revolve/v1, kind: Consumer, metadata: {name: exec}, spec: {owner: team, subscription: {credentials: [db]}}}
---
{apiVersion: revolve/v1, kind: Consumer, metadata: {name: gate}, spec: {owner: team, gate: true, subscription: {credentials: [db]}}}
";
/// The files of `exec` and of the backup job are read-only, like a Kubernetes Secret. Permissions do not stop root, so a directory
/// takes the place of the temporary file with which a certificate would be replaced.
const ACCESS: &str = "
    for client in agent exec gate job backup ledger; do revolve certificate issue $client --out $client; done
    revolve token issue agent --role consumer --consumer agent --ttl 90d --out agent/token
    revolve token issue exec --role consumer --consumer exec --ttl 90d --out exec/token
    revolve token issue gate --role consumer --consumer gate --out gate/token
    revolve token issue job --role workload --identity orders --out job/token
    revolve token issue backup --role backup --out backup/token
    revolve token issue ledger --role backup --out ledger/token
    for client in exec backup; do chmod 400 $client/token; mkdir $client/.$client.pem.new; done
    for client in agent exec gate job backup ledger worker; do cp $client/token $client.first-token; done
    mkdir backups
";
const AGENT_CONFIG: &str = "{state: agent/state, credentials: [{name: db, grace: 100ms, files: [{path: agent.login, format: template, \
    template: '{{username}} {{password}}'}]}]}";
const EXEC: &str = "revolve exec --credential db --consumer exec --grace 100ms -- \
    sh -c 'printf %s \"$DB_USERNAME $DB_PASSWORD\" > exec.login; exec tail --pid=$PPID -f /dev/null'";
const BACKUP: &str = "revolve cluster snapshot save backups --keep 2 --reason nightly";

#[tokio::test]
async fn a_cluster_and_its_clients_run_for_three_years_without_help() {
    let mut site = Site::start().await;
    let mut clients = site.start_clients().await;
    let mut login = site.wait_for_new_login(None).await;
    for day in (1..=STEPS).map(|step| step * STEP_DAYS) {
        let exported = site.read("export.ledger").len();
        site.advance_to(day);
        login = site.wait_for_new_login(Some(&login)).await;
        site.run_until_success("job", &format!("revolve exec --lease pg/{GROUP} --task day-{day} -- true"))
            .await;
        site.run_until_success("backup", BACKUP).await;
        eventually("the ledger export to grow", WITHIN, async || site.read("export.ledger").len() > exported)
            .await;
        site.wait_for_renewed_certificates(day).await;
        site.wait_for_extended_tokens(day).await;
        for client in &mut clients {
            assert!(client.exit_status().is_none(), "a client has exited on day {day}: {}", client.tail());
        }
    }

    site.assert_tokens_were_replaced_where_writable();
    let findings = site.run_until_success("admin", "revolve finding list --kind access-ending -o json").await;
    assert!(!findings.contains("access-ending"), "{findings}");
    site.run_until_success("admin", "revolve ledger verify export.ledger").await;
    let root_key = site.stage.cluster.root_key_file(1);
    let inspect = format!(
        "revolve cluster snapshot inspect backups --max-age 1h --root-key-file {}",
        root_key.display()
    );
    site.run_until_success("admin", &inspect).await;

    // A revocation ends the secret that replaced the issued one.
    for name in ["ledger", "worker"] {
        site.run_until_success("admin", &format!("revolve token revoke {name} --reason retired --yes")).await;
    }
    let [worker, _, _, _, ledger] = &mut clients;
    assert_eq!(
        (worker.wait(WITHIN).await.code(), ledger.wait(WITHIN).await.code()),
        (Some(DENIED), Some(DENIED))
    );
}

struct Site {
    stage: Stage,
    folder: TempDir,
    gate_port: u16,
}

impl Site {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("clock"), "+0d\n").unwrap();
        let cluster = harness::Setup {
            mutual_tls: true,
            environment: fake_clock(&folder),
            ..harness::Setup::three_nodes()
        };
        let stage = Stage::start_empty(Setup { cluster, ..Setup::default() }).await;
        let site = Self { stage, folder, gate_port: port::free() };
        let setup = format!(
            "mkdir admin; cp {0}/admin.pem {0}/admin.key {0}/ca.pem admin; cp {0}/admin.token admin/token
            printf %s {ROTATOR_PASSWORD} > rotator.password; printf %s {GATE_PASSWORD} > gate.password",
            site.stage.cluster.folder().display()
        );
        site.run("admin", &setup).unwrap();
        site
    }

    /// Returns the worker, the agent, `exec`, the gate and the ledger export.
    async fn start_clients(&self) -> [Child; 5] {
        let invite = "revolve worker invite worker --network dmz --out invitation --reason setup";
        self.run_until_success("admin", invite).await;
        let worker = self.spawn(
            "worker",
            "env -u REVOLVE_CACERT -u REVOLVE_CLIENT_CERT -u REVOLVE_CLIENT_KEY \
            revolve worker --invitation invitation --dir worker",
        );
        eventually("the worker to connect", WITHIN, async || worker.stderr().contains("connected")).await;
        let resources = RESOURCES.replace("$PG_PORT", &self.stage.postgres.port().to_string());
        fs::write(
            self.path("resources.yaml"),
            resources.replace("$ROTATOR", ROTATOR).replace("$GROUP", GROUP),
        )
        .unwrap();
        fs::write(self.path("consumers.yaml"), CONSUMERS).unwrap();
        fs::write(self.path("agent.yaml"), AGENT_CONFIG).unwrap();
        let gate_config = format!(
            "{{state: gate/state, listeners: [{{name: app, listen: '127.0.0.1:{}', credential: db, \
             password: {{username: app, file: gate.password}}, postgres: {{}}}}]}}",
            self.gate_port
        );
        fs::write(self.path("gate.yaml"), gate_config).unwrap();
        for script in
            ["revolve apply -f resources.yaml", "revolve rotate db", "revolve apply -f consumers.yaml"]
        {
            self.run_until_success("admin", script).await;
        }
        self.run("admin", ACCESS).unwrap();
        [
            worker,
            self.spawn("agent", "revolve agent --config agent.yaml"),
            self.spawn("exec", EXEC),
            self.spawn("gate", "revolve gate --config gate.yaml"),
            self.spawn("ledger", "revolve ledger export --follow export.ledger"),
        ]
    }

    fn advance_to(&mut self, day: u64) {
        let ids = self.stage.cluster.ids();
        ids.iter().for_each(|id| self.stage.cluster.kill_node(*id));
        fs::write(self.path("clock.new"), format!("+{day}d\n")).unwrap();
        fs::rename(self.path("clock.new"), self.path("clock")).unwrap();
        ids.iter().for_each(|id| self.stage.cluster.start_node(*id));
        self.issue_admin_certificate(day);
    }

    /// Waits until every application has a working login, and the previous one is refused.
    async fn wait_for_new_login(&self, previous: Option<&str>) -> String {
        let works = async |login: &str| match login.split_once(' ') {
            Some((user, password)) => self.stage.postgres.try_login(user, password).await.is_ok(),
            None => false,
        };
        let day = self.read("clock").trim().to_owned();
        let login =
            eventually(format!("a new login at the agent and at `exec` on day {day}"), WITHIN, async || {
                let login = self.read("agent.login");
                let is_new = Some(login.as_str()) != previous && login == self.read("exec.login");
                (is_new && works(&login).await).then_some(login)
            })
            .await;
        // Trying the old login before the rotation has settled would count as a use, and keep it alive.
        eventually(format!("the rotation to settle on day {day}"), WITHIN, async || {
            let listed = self.run("admin", "revolve rotation list -o json")?;
            let rotations: Vec<Value> = serde_json::from_str(&listed).unwrap();
            if rotations.iter().all(|rotation| rotation["stage"] == "settled") { Ok(()) } else { Err(listed) }
        })
        .await;
        assert!(!works(previous.unwrap_or_default()).await, "the old login still works on day {day}");
        eventually(format!("a login through the gate on day {day}"), WITHIN, async || {
            let session =
                postgres::connect(port::loopback(self.gate_port), "app", GATE_PASSWORD, "postgres").await?;
            session.batch_execute("SELECT 1").await
        })
        .await;
        login
    }

    /// The clock may only move on once the running clients have had their chance to renew.
    async fn wait_for_renewed_certificates(&self, day: u64) {
        for client in ["agent", "exec", "gate", "ledger", "worker"] {
            eventually(
                format!("the certificate of `{client}` to outlast the step after day {day}"),
                WITHIN,
                async || {
                    let renewed = fs::read_dir(self.path(client).join("renewed")).into_iter().flatten();
                    let files = renewed.map(|entry| entry.unwrap().path());
                    files.chain([self.path(client).join(format!("{client}.pem"))]).any(|path| {
                        let info = CertificateDer::from_pem_file(path)
                            .ok()
                            .and_then(|der| tls::parse_certificate(&der).ok());
                        info.is_some_and(|info| {
                            info.name == client && info.not_after > time_on(day + STEP_DAYS + 1)
                        })
                    })
                },
            )
            .await;
        }
    }

    async fn wait_for_extended_tokens(&self, day: u64) {
        let needed = Time(time_on(day + STEP_DAYS + 1).as_millis().try_into().unwrap()).to_string();
        eventually(format!("every token to outlast the step after day {day}"), WITHIN, async || {
            let listed = self.run("admin", "revolve token list -o json")?;
            let tokens: Vec<Value> = serde_json::from_str(&listed).unwrap();
            let mut expiries = tokens.iter().filter_map(|token| token["expires"].as_str());
            if expiries.all(|expires| expires > needed.as_str()) { Ok(()) } else { Err(listed) }
        })
        .await;
    }

    fn assert_tokens_were_replaced_where_writable(&self) {
        for client in ["agent", "exec", "gate", "job", "backup", "ledger", "worker"] {
            let is_replaced =
                self.read(&format!("{client}/token")) != self.read(&format!("{client}.first-token"));
            assert_eq!(is_replaced, !["exec", "backup"].contains(&client), "{client}");
        }
        let stale = self.run("ledger", "revolve --token-file ledger.first-token ledger head").unwrap_err();
        assert!(stale.contains("has expired or was revoked"), "{stale}");
    }

    /// An admin's certificate is not renewed, so the holder of the root key issues another.
    fn issue_admin_certificate(&self, day: u64) {
        let authorities = Authorities::of(self.stage.cluster.folder());
        let admin = authorities.issue(AuthorityKind::Client, "admin", move || time_on(day));
        fs::write(self.path("admin/admin.pem"), &admin.pem).unwrap();
        fs::write(self.path("admin/admin.key"), admin.key_pem.as_str()).unwrap();
    }

    fn spawn(&self, client: &str, line: &str) -> Child {
        Child::spawn(client, self.folder.path(), self.shell(client, &format!("exec {line}")))
    }

    fn run(&self, client: &str, script: &str) -> Result<String, String> {
        let output = self.shell(client, script).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    async fn run_until_success(&self, client: &str, script: &str) -> String {
        eventually(script.to_owned(), WITHIN, async || self.run(client, script)).await
    }

    /// A shell with the fake clock, and with the token and certificate in the directory `client`.
    fn shell(&self, client: &str, script: &str) -> Command {
        let (cluster, binary) = (&self.stage.cluster, fs::canonicalize(surroundings::revolve_bin()).unwrap());
        let nodes = cluster.ids().into_iter().map(|id| format!("https://{}", cluster.client_address(id)));
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("umask 077; {script}")]).current_dir(self.folder.path()).env_clear();
        shell.env("PATH", format!("{}:/usr/bin:/bin", binary.parent().unwrap().display()));
        shell.env("REVOLVE_ADDR", nodes.collect::<Vec<_>>().join(",")).env("REVOLVE_TIMEOUT", "30s");
        shell.envs(fake_clock(&self.folder)).envs([
            ("REVOLVE_TOKEN_FILE", format!("{client}/token")),
            ("REVOLVE_CACERT", format!("{client}/ca.pem")),
            ("REVOLVE_CLIENT_CERT", format!("{client}/{client}.pem")),
            ("REVOLVE_CLIENT_KEY", format!("{client}/{client}.key")),
            ("REVOLVE_STATE_DIR", format!("{client}/renewed")),
        ]);
        shell
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }
}

fn fake_clock(folder: &TempDir) -> Vec<(String, String)> {
    let variables = [
        ("LD_PRELOAD", surroundings::faketime().display().to_string()),
        ("FAKETIME_TIMESTAMP_FILE", folder.path().join("clock").display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
        ("NO_FAKE_STAT", "1".to_owned()),
    ];
    variables.map(|(name, value)| (name.to_owned(), value)).into()
}

/// The fake time on `day`, since the Unix epoch.
fn time_on(day: u64) -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + Duration::from_secs(day * 86_400)
}
