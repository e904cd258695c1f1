//! Deploys one example of the guide. Only its paths, addresses and durations are replaced.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fs,
    io::Write as _,
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::Duration,
};

use harness::{
    Child, Cluster, Setup, console, eventually, port,
    stage::{Deployment, LOOPBACK, WITHIN},
    surroundings,
};
use nix::sys::signal::Signal;
use revolve_client::v1;
use serde_json::Value;

use super::traffic;

pub const TOKEN_LIFETIME: Duration = Duration::from_secs(8);
/// It has the punctuation of the keys that Django generates.
pub const IMPORTED_SECRET: &str = "django-insecure-only(for)this_test!@#$%^&*-=+0123456789abcdefghij";

const GUIDE: &str = include_str!("../../../docs/guides/signing-keys.md");
const HOSTS_WITH_CHECK_URL: [&str; 4] = ["orders", "billing", "web", "shipping"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Signer,
    Verifier,
    Both,
    /// A verifier without a consumer or an agent.
    JwksPoller,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Program {
    Django,
    Flask(&'static str),
    Node(&'static str),
}

pub struct Site {
    /// The first one is a verifier, and commands run in its directory.
    pub services: Vec<Service>,
    pub stage: Deployment,
    credential: &'static str,
    check_ports: BTreeMap<&'static str, u16>,
    commands_run: Cell<u32>,
    directory: tempfile::TempDir,
}

/// An application with its agent.
pub struct Service {
    /// The consumer's name, followed by `-2` for its second instance.
    pub name: &'static str,
    pub port: u16,
    pub receives_traffic: Cell<bool>,
    role: Role,
    program: Program,
    directory: PathBuf,
    agent: RefCell<Option<Child>>,
    application: RefCell<Option<Child>>,
}

impl Site {
    pub async fn declare(credential: &'static str) -> Self {
        let setup = Setup { configuration: LOOPBACK.into(), ..Setup::default() };
        let site = Self {
            services: Vec::new(),
            stage: Deployment::new(Cluster::start_with(setup).await),
            credential,
            check_ports: HOSTS_WITH_CHECK_URL.map(|host| (host, port::free())).into(),
            commands_run: Cell::new(0),
            directory: tempfile::tempdir().unwrap(),
        };
        let secret_file = site.directory.path().join("secret-key.txt");
        append(&secret_file, IMPORTED_SECRET);
        fs::set_permissions(secret_file, fs::Permissions::from_mode(0o600)).unwrap();
        for story in ["resources", credential] {
            append(&site.directory.path().join("keys.yaml"), &site.snippet(story));
        }
        site.run_guide_command("apply", &[]).await;
        site
    }

    pub async fn add(&mut self, name: &'static str, role: Role, program: Program) {
        let service = Service {
            name,
            port: self.check_ports.get(name).copied().unwrap_or_else(port::free),
            receives_traffic: Cell::new(false),
            role,
            program,
            directory: self.directory.path().join(name),
            agent: RefCell::default(),
            application: RefCell::default(),
        };
        let directory = service.directory.display();
        self.run(&format!("cp -R '{}/e2e/keys/apps' '{directory}'", env!("CARGO_MANIFEST_DIR"))).await;
        symlink(surroundings::node_modules(), service.directory.join("node_modules")).unwrap();
        for block in console::blocks(GUIDE, "files").into_iter().chain(console::blocks(GUIDE, "agent")) {
            // The first line is a comment with the name of the file.
            let file = block.lines().next().unwrap().split_once(' ').unwrap().1;
            service.append(file, &self.localize(block));
        }
        if program == Program::Django {
            service.append("agent.yaml", &self.snippet("django-signal"));
        }
        service.append("agent.yaml", &format!("instance: {name}"));
        if role != Role::JwksPoller {
            let (issue, token_file) = (format!("issue {name}"), format!("'{directory}/app.token'"));
            let consumer = name.trim_end_matches("-2");
            let names = [("issue orders", &*issue), ("orders", consumer), ("app.token", &token_file)];
            self.run_guide_command("token", &names).await;
            self.start_agent(&service);
        }
        if program == Program::Django {
            eventually("the agent's file", WITHIN, async || !service.ring().is_null()).await;
        }
        self.start_application(&service).await;
        self.services.push(service);
    }

    pub fn start_agent(&self, service: &Service) {
        service.agent.replace(Some(self.spawn(service, "agent", &self.snippet("agent-command"))));
    }

    pub async fn start_application(&self, service: &Service) {
        let script = match service.program {
            Program::Django => self.snippet("django-command"),
            Program::Flask(application) => format!("gunicorn {application}"),
            Program::Node(module) => format!("node token_server.mjs {module} {}", service.port),
        };
        service.application.replace(Some(self.spawn(service, "application", &script)));
        eventually(format!("{} to serve", service.name), WITHIN, async || {
            traffic::post(service, "/", "").await
        })
        .await;
        service.receives_traffic.set(true);
    }

    pub fn signers(&self) -> impl Iterator<Item = &Service> {
        self.services
            .iter()
            .filter(|it| it.receives_traffic.get() && matches!(it.role, Role::Signer | Role::Both))
    }

    pub fn verifiers(&self) -> impl Iterator<Item = &Service> {
        self.services.iter().filter(|it| it.receives_traffic.get() && it.role != Role::Signer)
    }

    /// Without an old key to drain, a rotation does not wait for signers.
    pub async fn create_first_key(&self) {
        self.run_guide_command("first-key", &[]).await;
        self.wait_for_ring("1").await;
    }

    /// Waits until each agent has written exactly these versions, with the first as the current key.
    pub async fn wait_for_ring(&self, versions: &str) {
        for service in self.services.iter().filter(|service| service.role != Role::JwksPoller) {
            eventually(format!("{} to have the ring {versions}", service.name), WITHIN, async || {
                let ring = service.ring();
                (ring["ring"] == versions && ring["version"] != 0)
                    .then_some(())
                    .ok_or_else(|| ring["ring"].clone())
            })
            .await;
        }
    }

    /// Lets phase 2 end. A lifetime that was short from the start could pass between two requests on a slow host.
    pub async fn shorten_token_lifetime(&self) {
        let edit = format!("s/tokenLifetime: [0-9a-z]*/tokenLifetime: {}s/", TOKEN_LIFETIME.as_secs());
        self.run(&format!(
            "cd .. && sed '{edit}' keys.yaml >short.yaml && revolve apply --accept-loss -f short.yaml"
        ))
        .await;
    }

    /// Starts a rotation with the guide's token lifetime.
    pub async fn trigger(&self) -> String {
        self.run("cd .. && revolve apply -f keys.yaml").await;
        let request = v1::TriggerScheduleRequest { name: self.credential.into() };
        self.stage.client.trigger_schedule(request).await.unwrap().rotation
    }

    pub async fn newest_rotation(&self) -> String {
        let response = self.stage.client.list_rotations(v1::ListRotationsRequest::default()).await;
        response.unwrap().rotations.remove(0).id
    }

    pub fn snippet(&self, story: &str) -> String {
        self.localize(console::blocks(GUIDE, story)[0])
    }

    /// Runs a console block, and expects each line of output that it shows.
    pub async fn run_guide_command(&self, story: &str, replacements: &[(&str, &str)]) {
        let block = replacements.iter().fold(self.snippet(story), |text, (from, to)| text.replace(from, to));
        for shown in console::commands(&block) {
            let output = self.run(&format!("exec 2>&1; {}", shown.command)).await;
            for expected in shown.output.lines().filter(|line| *line != "...") {
                assert!(output.lines().any(|line| line == expected), "no {expected:?} in:\n{output}");
            }
        }
    }

    /// Runs a script that must succeed, and returns its output.
    pub async fn run(&self, script: &str) -> String {
        let (status, process) = self.try_run(script).await;
        assert!(status.success(), "`{script}`: {status}");
        process.stdout()
    }

    pub async fn try_run(&self, script: &str) -> (ExitStatus, Child) {
        let directory = self.services.first().map_or_else(|| self.directory.path(), |first| &first.directory);
        let mut command = self.shell(directory, script);
        command.env("REVOLVE_TOKEN_FILE", self.stage.cluster.token_file());
        let number = self.commands_run.replace(self.commands_run.get() + 1);
        let mut process = Child::spawn(&format!("command-{number}"), self.directory.path(), command);
        (process.wait(WITHIN).await, process)
    }

    fn spawn(&self, service: &Service, kind: &str, script: &str) -> Child {
        let mut command = self.shell(&service.directory, &format!("exec {}", service.relocate(script)));
        command.env("GUNICORN_CMD_ARGS", format!("--bind=127.0.0.1:{}", service.port));
        Child::spawn(&format!("{}-{kind}", service.name), self.directory.path(), command)
    }

    fn shell(&self, directory: &Path, script: &str) -> Command {
        let programs = [surroundings::revolve_bin(), surroundings::keys_python()];
        let directories = programs.iter().map(|program| program.parent().unwrap().to_owned());
        let inherited = std::env::var_os("PATH").unwrap();
        let path = std::env::join_paths(directories.chain(std::env::split_paths(&inherited))).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(directory).env("PATH", path);
        command.env("REVOLVE_ADDR", format!("http://{}", self.stage.cluster.client_address(1)));
        command.env("XDG_CONFIG_HOME", directory).env("XDG_RUNTIME_DIR", directory);
        command.env("DJANGO_SETTINGS_MODULE", "shop.settings");
        command
    }

    fn localize(&self, block: &str) -> String {
        let mut text = block
            .replace("access-tokens", self.credential)
            // Longer than the agents' grace, so that only this wait protects the poller.
            .replace("jwksMaxAge: 5m", "jwksMaxAge: 4s")
            .replace("cacheMaxAge: 240_000", "cacheMaxAge: 3_000")
            .replace("grace: 10s", "grace: 1s")
            .replace("/srv/", "../")
            .replace(
                "https://revolve.example.com",
                &format!("http://{}", self.stage.cluster.client_address(1)),
            );
        for (host, port) in &self.check_ports {
            text = text.replace(&format!("https://{host}.example.com"), &format!("http://127.0.0.1:{port}"));
        }
        assert!(!text.contains("https://"), "the guide names a host that the test does not run:\n{text}");
        text
    }
}

impl Service {
    /// The content of the agent's file, or null if there is none.
    pub fn ring(&self) -> Value {
        fs::read(self.directory.join("keys.json"))
            .map_or(Value::Null, |json| serde_json::from_slice(&json).unwrap())
    }

    pub fn kill_agent(&self) {
        self.agent.take().unwrap().kill();
    }

    /// SIGKILL would leave Gunicorn's workers running.
    pub fn stop_application(&self) {
        if let Some(mut application) = self.application.take() {
            application.stop_blocking(Signal::SIGTERM, WITHIN);
        }
    }

    fn append(&self, file: &str, text: &str) {
        append(&self.directory.join(file), &self.relocate(text));
    }

    fn relocate(&self, text: &str) -> String {
        let directory = self.directory.to_str().unwrap();
        text.replace("/var/lib", "/run/app").replace("/run/app", directory)
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.stop_application();
    }
}

fn append(path: &Path, text: &str) {
    writeln!(fs::File::options().create(true).append(true).open(path).unwrap(), "{text}").unwrap();
}
