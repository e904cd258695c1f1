//! Two replicas of a web application with two logins, and a client that sends them requests.

use std::{
    fs,
    io::Read as _,
    net::TcpStream,
    process::Command,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

use harness::stage::{CREDENTIAL, WITHIN, schedule};
use harness::{Child, eventually, port};
use revolve_client::v1;
use serde_json::json;

use crate::cluster::agent::{self, AgentEnv, CONSUMER, policy, read};

pub const SECOND_CREDENTIAL: &str = "cache";
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// Logs in for each request, and answers with its passwords. It does not start while `blocked-PORT` exists.
const APPLICATION: &str = r#"
import os, socket, sys, time
port = sys.argv[1]
logins = [[os.environ[f"{name}_{field}"] for field in ("PORT", "USERNAME", "PASSWORD")] for name in ("ORDERS_DB", "CACHE")]
def works(at, user, password):
    with socket.create_connection(("127.0.0.1", int(at))) as target:
        target.sendall(f"LOGIN {user} {password}\n".encode())
        return target.recv(99).startswith(b"OK")
open(f"pid-{port}", "w").write(str(os.getpid()))
while os.path.exists(f"blocked-{port}"):
    open(f"starting-{port}", "w").close()
    time.sleep(0.05)
time.sleep(0.3)
server = socket.create_server(("127.0.0.1", int(port)))
server.settimeout(1)
while os.path.exists("app.py"):
    try:
        with server.accept()[0] as client:
            if all(works(*login) for login in logins):
                client.sendall(" ".join(login[2] for login in logins).encode())
    except OSError:
        continue
"#;
const KILL: &str =
    r#"pid=$(cat pid-$PORT 2>/dev/null); ! grep -qsa "app.py.$PORT" /proc/$pid/cmdline || kill -9 $pid"#;
const START: &str = r#"set -a; . ./orders-db-$PORT.env && . ./cache-$PORT.env || exit 0
    setsid "$PYTHON" -S app.py $PORT >>app-$PORT.log 2>&1 & echo $! >pid-$PORT"#;
const CHECK: &str = "#!/bin/bash\nexec 3<>/dev/tcp/127.0.0.1/$PORT && grep -q . <&3";

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Exec,
    Agent,
}

pub struct Service {
    /// `revolve exec` or the agent.
    replicas: Vec<Child>,
    pub env: AgentEnv,
    delivery: Delivery,
    ports: [u16; 2],
    /// Whether each request was answered. The client stops when this is dropped.
    requests: Arc<Mutex<Vec<bool>>>,
    is_outage_expected: bool,
    situation: String,
}

pub fn consumer() -> v1::Consumer {
    let mut consumer = agent::consumer();
    consumer.subscription.as_mut().unwrap().credentials.push(SECOND_CREDENTIAL.into());
    consumer
}

impl Service {
    pub async fn start(delivery: Delivery, situation: String) -> Self {
        let env = AgentEnv::start().await;
        let second = v1::Schedule {
            name: SECOND_CREDENTIAL.into(),
            credential: SECOND_CREDENTIAL.into(),
            ..schedule(policy())
        };
        env.stage.declare(&[(SECOND_CREDENTIAL.to_owned(), second.timing.clone().unwrap())]).await;
        env.stage.apply(vec![second.into(), consumer().into()]).await;
        env.rotate_to(1).await;
        env.write("app.py", APPLICATION, 0o600);
        env.write("check", CHECK, 0o700);
        let (ports, requests) = ([port::free(), port::free()], Arc::default());
        let mut service = Self {
            replicas: Vec::new(),
            env,
            delivery,
            ports,
            requests,
            is_outage_expected: false,
            situation,
        };
        let request = v1::TriggerScheduleRequest { name: SECOND_CREDENTIAL.into() };
        service
            .env
            .wait_until_settled(&service.env.stage.client.trigger_schedule(request).await.unwrap().rotation)
            .await;
        service.replicas = (0..2).map(|replica| service.spawn(replica, "web")).collect();
        let has_started = |replica: &Child| replica.stderr().matches("acknowledged").count() >= 2;
        eventually("both replicas to serve", WITHIN, async || service.replicas.iter().all(has_started)).await;
        let requests = Arc::downgrade(&service.requests);
        thread::spawn(move || {
            while let Some(requests) = requests.upgrade() {
                // Like a load balancer, it tries the first replica again, which may have come back meanwhile.
                let is_answered = [0, 1, 0].iter().any(|replica| request_from(ports[*replica]).is_some());
                requests.lock().unwrap().push(is_answered);
                thread::sleep(REQUEST_INTERVAL);
            }
        });
        service
    }

    /// Waits for more requests, and asserts that every request so far was answered.
    pub async fn wait_for_requests(&self, count: usize) {
        let sent = || self.requests.lock().unwrap().clone();
        let wanted = sent().len() + count;
        eventually("more requests", WITHIN, async || sent().len() >= wanted).await;
        let failed = sent().iter().filter(|is_answered| !**is_answered).count();
        assert!(failed == 0 || self.is_outage_expected, "{}: {failed} requests failed", self.situation);
    }

    pub async fn wait_for_current_values(&self) {
        eventually(format!("the current values after {}", self.situation), WITHIN, async || {
            let request = v1::GetSecretRequest { credential: SECOND_CREDENTIAL.into() };
            let second = self.env.stage.client.get_secret(request).await.unwrap().password;
            let expected = format!("{} {second}", self.env.secret().await.password);
            self.ports.iter().all(|port| request_from(*port).as_ref() == Some(&expected))
        })
        .await;
    }

    pub const fn expect_outage(&mut self) {
        self.is_outage_expected = true;
    }

    pub fn run(&self, line: &str) {
        let output = self.env.stage.cluster.cli(line.split(' '));
        assert!(output.status.success(), "{}: {output:?}", self.situation);
    }

    pub fn block_starts(&self) {
        self.ports.iter().for_each(|port| self.env.write(&format!("blocked-{port}"), "", 0o600));
    }

    pub fn allow_start(&self, replica: usize) {
        fs::remove_file(self.env.path(&format!("blocked-{}", self.ports[replica]))).unwrap();
    }

    pub fn allow_starts(&self) {
        (0..2).for_each(|replica| self.allow_start(replica));
    }

    pub fn is_starting(&self, replica: usize) -> bool {
        self.env.path(&format!("starting-{}", self.ports[replica])).exists()
    }

    /// Freezes `exec` or the agent, but not the application.
    pub fn pause(&mut self, replica: usize) {
        self.replicas[replica].pause();
    }

    pub fn resume_replicas(&mut self) {
        self.replicas.iter_mut().for_each(Child::resume);
    }

    pub async fn stop(&mut self, replica: usize) {
        self.replicas[replica].resume();
        self.replicas[replica].stop(WITHIN).await;
    }

    pub fn kill_application(&self, replica: usize) {
        self.run_script(replica, KILL);
    }

    /// Returns once the crash was noticed, because no rule can allow for it earlier.
    pub async fn crash_application(&mut self, replica: usize) {
        let was_serving = request_from(self.ports[replica]).is_some();
        self.kill_application(replica);
        let process = &mut self.replicas[replica];
        process.resume();
        if self.delivery == Delivery::Exec {
            process.wait(WITHIN).await;
        } else if was_serving {
            eventually("a failed check", WITHIN, async || {
                // On a busy host, a check may also have timed out before the last restart.
                let log = process.stderr();
                log.rsplit_once("acknowledged")
                    .is_some_and(|(_, rest)| rest.contains("no longer passes its check"))
            })
            .await;
            eventually("the agent's report", WITHIN, async || {
                !agent::rollout::instances_with(&self.env, &["serving"])
                    .await
                    .contains(&format!("web-{replica}"))
            })
            .await;
        }
    }

    pub async fn kill_host(&mut self, replica: usize) {
        self.replicas[replica].kill();
        self.kill_application(replica);
        eventually("the rollout to halt", WITHIN, async || {
            self.env.stage.status().await.findings.iter().any(|it| it.kind == "rollout-halted")
        })
        .await;
    }

    /// Starts whatever does not run, as a supervisor would.
    pub fn revive(&mut self, replica: usize, name: &str) {
        let pid = read(&self.env.path(&format!("pid-{}", self.ports[replica])));
        if self.delivery == Delivery::Agent
            && !read(format!("/proc/{}/cmdline", pid.trim()).as_ref()).contains("app.py")
        {
            self.run_script(replica, START);
        }
        if self.replicas[replica].exit_status().is_some() {
            self.replicas[replica] = self.spawn(replica, name);
        }
    }

    fn spawn(&self, replica: usize, name: &str) -> Child {
        let (port, name, check) = (self.ports[replica], format!("{name}-{replica}"), self.env.path("check"));
        let mut command = self.env.revolve([]);
        if self.delivery == Delivery::Exec {
            command.args(["exec", "--credential", CREDENTIAL, "--credential", SECOND_CREDENTIAL]);
            command.args(["--consumer", CONSUMER, "--instance", &name, "--check"]).arg(check);
            command.arg("--").arg(python()).args(["-S", "app.py", &port.to_string()]);
        } else {
            let credentials = [CREDENTIAL, SECOND_CREDENTIAL].map(|credential| {
                let files = [json!({"path": format!("{credential}-{port}.env"), "format": "env"})];
                json!({"name": credential, "files": files, "exec": ["bash", "-c", format!("{KILL}; {START}")], "check": [check]})
            });
            let config =
                json!({"instance": name, "state": format!("state-{name}"), "credentials": credentials});
            self.env.write(&format!("{name}.yaml"), &config.to_string(), 0o600);
            command.args(["agent", "--config", &format!("{name}.yaml")]);
        }
        command.env("PORT", port.to_string()).env("PYTHON", python()).env("REVOLVE_LOG", "revolve=info");
        Child::spawn(&name, self.env.folder.path(), command)
    }

    fn run_script(&self, replica: usize, script: &str) {
        let mut command = Command::new("bash");
        command.args(["-c", script]).env("PORT", self.ports[replica].to_string()).env("PYTHON", python());
        assert!(command.current_dir(self.env.folder.path()).status().unwrap().success());
    }
}

fn python() -> std::ffi::OsString {
    std::env::var_os("REVOLVE_TEST_PSYCOPG_PYTHON").expect("the suite to provide Python")
}

fn request_from(port: u16) -> Option<String> {
    let (mut stream, mut answer) = (TcpStream::connect(port::loopback(port)).ok()?, String::new());
    stream.set_read_timeout(Some(WITHIN)).ok()?;
    stream.read_to_string(&mut answer).ok()?;
    Some(answer).filter(|answer| !answer.is_empty())
}
