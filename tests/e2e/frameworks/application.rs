//! Builds a small application from its directory here and the guide's snippets, and runs it with the guide's command.

use std::cell::RefCell;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use harness::stage::WITHIN;
use harness::{Child, console, port, surroundings};
use nix::sys::signal::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const GUIDE: &str = include_str!("../../../docs/guides/connection-pools.md");

/// It takes a moment, so that concurrent requests need several connections.
const QUERY: &str = "SELECT session_user FROM pg_sleep(0.05)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framework {
    Django,
    Rails,
    Spring,
    Node,
    Go,
}

/// How an application receives its login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    Exec,
    Agent,
}

pub struct Application {
    pub name: String,
    pub delivery: Delivery,
    pub process: RefCell<Child>,
    port: u16,
}

/// The directory and the environment that the agent and the applications share.
pub struct Host {
    pub directory: tempfile::TempDir,
    pub cluster_addresses: String,
}

impl Host {
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The guide's blocks for `story`, with their absolute paths moved into this host's directory.
    pub fn snippets(&self, story: &str) -> Vec<String> {
        let directory = self.directory.path().to_str().unwrap();
        let relocate =
            |block: &str| block.replace("/run/orders", directory).replace("/var/lib/orders-agent", directory);
        console::blocks(GUIDE, story).into_iter().map(relocate).collect()
    }

    pub fn shell(&self, script: &str) -> Command {
        let programs = [surroundings::revolve_bin(), tool("REVOLVE_TEST_GUNICORN")];
        let directories = programs.iter().map(|program| program.parent().unwrap().to_owned());
        let inherited = std::env::var_os("PATH").unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&self.directory);
        command
            .env("PATH", std::env::join_paths(directories.chain(std::env::split_paths(&inherited))).unwrap());
        command.env("REVOLVE_ADDR", &self.cluster_addresses).env("REVOLVE_TOKEN_FILE", self.path("token"));
        command.env("XDG_CONFIG_HOME", self.directory.path()).env("XDG_RUNTIME_DIR", self.directory.path());
        command.env_remove("DATABASE_URL");
        command
    }

    /// Writes and compiles an application, and returns its directory.
    fn build(&self, name: &str, framework: Framework, delivery: Delivery) -> PathBuf {
        let directory = self.path(name);
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("e2e/frameworks").join(lowercase(framework));
        run(Command::new("cp").arg("-R").arg(sources).arg(&directory));
        let check = directory.join("check");
        fs::write(&check, self.snippets("check")[0].replace("/health", "/")).unwrap();
        fs::set_permissions(&check, fs::Permissions::from_mode(0o755)).unwrap();
        let needs_no_code =
            delivery == Delivery::Exec && matches!(framework, Framework::Rails | Framework::Spring);
        for snippet in if needs_no_code { Vec::new() } else { self.snippets(name) } {
            // The first line is a comment with the name of the file.
            let path = directory.join(snippet.lines().next().unwrap().split_once(' ').unwrap().1);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let package = if framework == Framework::Spring { "package orders;\n" } else { "" };
            let mut file = fs::File::options().create(true).append(true).open(path).unwrap();
            writeln!(file, "{package}{snippet}").unwrap();
        }
        match framework {
            Framework::Django | Framework::Rails => {}
            Framework::Spring => {
                let mut javac = self.shell("javac -J-XX:TieredStopAtLevel=1 -d classes *.java");
                run(javac.env("CLASSPATH", class_path()).current_dir(&directory));
            }
            Framework::Node => {
                std::os::unix::fs::symlink(tool("REVOLVE_TEST_PG_MODULES"), directory.join("node_modules"))
                    .unwrap();
            }
            Framework::Go => {
                let modules = tool("REVOLVE_TEST_PGX_MODULES");
                run(Command::new("cp").args([&modules.join("go.mod"), &modules.join("go.sum"), &directory]));
                let mut go = Command::new(tool("REVOLVE_TEST_GO"));
                go.args(["build", "-o", "orders"]).env("GOMODCACHE", modules.join("modules"));
                run(go.env("GOPROXY", "off").env("CGO_ENABLED", "0").current_dir(&directory));
            }
        }
        directory
    }

    pub fn start(&self, framework: Framework, delivery: Delivery) -> Application {
        let name = format!("{}-{}", lowercase(framework), lowercase(delivery));
        let directory = self.build(&name, framework, delivery);
        let exec = self.snippets(&format!("{}-command", lowercase(framework))).remove(0);
        let exec = exec
            .replace("-jar orders.jar", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx128m orders.Orders");
        let program = exec.split_once(" -- ").unwrap().1;
        let script = match delivery {
            Delivery::Exec => format!("exec {exec}"),
            Delivery::Agent if matches!(framework, Framework::Django | Framework::Rails) => {
                format!("{}\nexec {program}", self.snippets("libpq")[0])
            }
            Delivery::Agent => format!("exec {program}"),
        };
        let (mut command, port) = (self.shell(&script), port::free());
        command.current_dir(&directory).env("PORT", port.to_string()).env("QUERY", QUERY);
        command.env("GUNICORN_CMD_ARGS", format!("--bind=127.0.0.1:{port}")).env("CLASSPATH", class_path());
        command.env("XDG_RUNTIME_DIR", &directory);
        let process = RefCell::new(Child::spawn(&name, self.directory.path(), command));
        Application { name, delivery, process, port }
    }
}

impl Application {
    pub async fn request(&self) -> Result<String, String> {
        request(self.port).await
    }
}

/// Returns the database user that served a request, or else the response, which is empty if there was none.
pub async fn request(port: u16) -> Result<String, String> {
    let mut response = String::new();
    let exchange = async {
        let mut stream = TcpStream::connect(port::loopback(port)).await?;
        stream.write_all(b"GET / HTTP/1.0\r\nHost: localhost\r\n\r\n").await?;
        stream.read_to_string(&mut response).await
    };
    if tokio::time::timeout(WITHIN, exchange).await.is_err() {
        return Err(format!("no response within {WITHIN:?}"));
    }
    match response.split_once("\r\n\r\nok ") {
        Some((_, user)) => Ok(user.to_owned()),
        None => Err(response),
    }
}

impl Drop for Application {
    /// SIGKILL would leave the children of `revolve exec` and of Gunicorn running.
    fn drop(&mut self) {
        self.process.get_mut().stop_blocking(Signal::SIGTERM, Duration::from_secs(40));
    }
}

fn lowercase(value: impl std::fmt::Debug) -> String {
    format!("{value:?}").to_lowercase()
}

fn class_path() -> String {
    format!("classes:{}/*", tool("REVOLVE_TEST_SPRING_JARS").display())
}

pub fn tool(variable: &str) -> PathBuf {
    let path = std::env::var_os(variable);
    path.unwrap_or_else(|| panic!("`{variable}` is not set; run `cargo xtask test frameworks`")).into()
}

pub fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}
