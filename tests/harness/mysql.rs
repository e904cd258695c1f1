//! A real MariaDB or MySQL server dedicated to one test, and a client for both.

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::User;
use rand::distr::{Alphanumeric, SampleString};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout};
use tokio::time::timeout;

use crate::process::Child;
use crate::{certificates, eventually, port, surroundings};

const SUPERUSER: &str = "superuser";
/// By default the servers allocate a hundred megabytes at startup and wait for disk syncs.
const SMALL_MARIADB: [&str; 2] = ["--innodb-log-file-size=4M", "--innodb-flush-log-at-trx-commit=0"];
const SMALL_MYSQL: [&str; 4] = [
    "--innodb-redo-log-capacity=32M",
    "--innodb-flush-method=nosync",
    "--innodb-doublewrite=OFF",
    "--secure-file-priv=",
];
const START_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// A marker that is selected after every statement. All output before it belongs to the statement.
const END_MARKER: &str = "that is all";

/// A server on a loopback port, with optional TLS. Dropping it stops the server and all its sessions, and removes its data.
#[derive(Debug)]
pub struct MySql {
    // Declared first, so that the process exits before its directory is removed.
    server: Mutex<Child>,
    folder: TempDir,
    port: u16,
    password: String,
    program: PathBuf,
    options: Vec<String>,
}

impl MySql {
    /// Initializes a data directory and starts MariaDB with additional `options`. Returns once the superuser can log in.
    ///
    /// # Panics
    ///
    /// If MariaDB is missing or does not start.
    pub async fn mariadb(options: &[&str]) -> Self {
        let data = DataDirectory::new();
        data.initialize_mariadb();
        data.start(&surroundings::server("mariadbd"), port::free(), &[&SMALL_MARIADB[..], options].concat())
            .await
    }

    /// Like [`MySql::mariadb`], but starts MySQL.
    ///
    /// # Panics
    ///
    /// If MySQL is missing or does not start.
    pub async fn start_mysql(options: &[&str]) -> Self {
        let data = DataDirectory::new();
        let program = surroundings::mysqld();
        data.initialize(&program, &[&SMALL_MYSQL[..], &["--initialize-insecure"]].concat());
        data.start(&program, port::free(), &[&SMALL_MYSQL[..], &["--mysqlx=OFF"], options].concat()).await
    }

    /// Starts a member of a MariaDB Galera cluster: either the first one, or one that joins `first` and copies its data. The
    /// first member has a higher weight, so that it keeps quorum on its own.
    ///
    /// # Panics
    ///
    /// If MariaDB is missing or does not start.
    pub async fn start_galera_member(first: Option<&Self>) -> Self {
        let port = port::free_range(4);
        let mut data = DataDirectory::new();
        match first {
            Some(first) => {
                data.password.clone_from(&first.password);
                data.joins_cluster = true;
            }
            None => data.initialize_mariadb(),
        }
        let joined = first.map(|first| format!("127.0.0.1:{}", first.port + 1)).unwrap_or_default();
        let provider = format!(
            "gmcast.listen_addr=tcp://127.0.0.1:{};ist.recv_addr=127.0.0.1:{};gcache.size=8M;pc.weight={};\
             evs.keepalive_period=PT0.2S;evs.inactive_check_period=PT0.2S;evs.suspect_timeout=PT1S;evs.inactive_timeout=PT3S",
            port + 1,
            port + 2,
            if first.is_some() { 1 } else { 2 }
        );
        let member_options = [
            format!("--wsrep-cluster-address=gcomm://{joined}"),
            format!("--wsrep-node-incoming-address=127.0.0.1:{port}"),
            format!("--wsrep-sst-receive-address=127.0.0.1:{}", port + 3),
            format!("--wsrep-provider-options={provider}"),
        ];
        let mut options = vec![
            "--wsrep-on=ON",
            "--wsrep-provider=/usr/lib/galera/libgalera_smm.so",
            "--wsrep-cluster-name=tests",
            "--wsrep-node-address=127.0.0.1",
            "--wsrep-sst-method=rsync",
            "--binlog-format=ROW",
            "--innodb-autoinc-lock-mode=2",
        ];
        options.extend(SMALL_MARIADB);
        options.extend(member_options.iter().map(String::as_str));
        data.start(&surroundings::server("mariadbd"), port, &options).await
    }

    /// Kills the server to simulate a crash.
    pub fn kill(&self) {
        self.server().kill();
    }

    /// Restarts the server with its existing data.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn start_existing(&self) {
        let server = spawn(&self.program, self.folder.path(), &self.options);
        *self.server() = server;
        self.wait_until_ready().await;
    }

    async fn wait_until_ready(&self) {
        eventually("the server to accept a login", START_TIMEOUT, async || {
            let ended = self.server().exit_status();
            if let Some(status) = ended {
                panic!("the server exited with {status}\n{}", self.server().tail());
            }
            // A cluster member may accept a login before it has caught up with the others.
            Client::open(self.port, SUPERUSER, &self.password)
                .await?
                .query("SELECT 1 FROM mysql.user LIMIT 1")
                .await
        })
        .await;
    }

    fn server(&self) -> MutexGuard<'_, Child> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The port on the loopback address.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The server's self-signed certificate.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.path().join(certificates::SERVER_CERTIFICATE_FILE)
    }

    /// Opens a session as `user`.
    ///
    /// # Errors
    ///
    /// The error output of the `mariadb` client.
    pub async fn open(&self, user: &str, password: &str) -> Result<Client, String> {
        Client::open(self.port, user, password).await
    }

    /// Runs statements as the superuser and returns their output.
    ///
    /// # Panics
    ///
    /// If a statement fails.
    pub async fn run(&self, statements: &str) -> String {
        let client = self.open(SUPERUSER, &self.password).await;
        let response = client.expect("the superuser logs in").query(statements).await;
        response.unwrap_or_else(|error| panic!("{statements}: {error}"))
    }
}

impl Drop for MySql {
    fn drop(&mut self) {
        self.server().stop_blocking(Signal::SIGTERM, STOP_TIMEOUT);
    }
}

/// The data directory of a server that has not been started yet.
struct DataDirectory {
    folder: TempDir,
    password: String,
    /// The options that point each server binary to the directory.
    options: Vec<String>,
    /// Whether the server copies its data, including the superuser, from another server.
    joins_cluster: bool,
}

impl DataDirectory {
    fn new() -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-mysql-").tempdir().expect("a temporary directory");
        let (root, data) = (folder.path(), folder.path().join("data"));
        std::fs::create_dir(&data).expect("the test directory is writable");
        // At startup a server would remove the temporary tables of all other servers from a shared directory.
        let mut options =
            vec![format!("--datadir={}", data.display()), format!("--tmpdir={}", root.display())];
        if let Some(account) = server_account() {
            for folder in [root, &data] {
                chown(folder, Some(account.uid.as_raw()), Some(account.gid.as_raw()))
                    .expect("root may change the owner");
            }
            options.push(format!("--user={}", account.name));
        }
        Self {
            folder,
            password: Alphanumeric.sample_string(&mut rand::rng(), 24),
            options,
            joins_cluster: false,
        }
    }

    fn initialize_mariadb(&self) {
        let options = ["--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve"];
        self.initialize(
            &surroundings::server("mariadb-install-db"),
            &[&options[..], &SMALL_MARIADB[..1]].concat(),
        );
    }

    fn initialize(&self, program: &Path, options: &[&str]) {
        let mut command = Command::new(program);
        command.current_dir(self.folder.path()).env("LC_ALL", "C").arg("--no-defaults");
        command.args(&self.options).args(options);
        let output = command.stdin(Stdio::null()).output().expect("the initialization command starts");
        let stderr_text = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{} exited with {}\n{stderr_text}",
            program.display(),
            output.status
        );
    }

    async fn start(self, program: &Path, port: u16, extra_options: &[&str]) -> MySql {
        let Self { folder, password, mut options, joins_cluster } = self;
        let setup = folder.path().join("setup.sql");
        // Every login needs a password. The statements are not replicated, so a replica keeps its own superuser.
        let statements = format!(
            "SET sql_log_bin = 0;\nDROP USER IF EXISTS root@'127.0.0.1', root@'::1', {SUPERUSER}@'%';\n\
             CREATE USER {SUPERUSER}@'%' IDENTIFIED BY '{password}';\n\
             GRANT ALL ON *.* TO {SUPERUSER}@'%' WITH GRANT OPTION;\n"
        );
        std::fs::write(&setup, statements).expect("the test directory is writable");
        let [certificate, key] = certificates::write_self_signed(folder.path());
        if !joins_cluster {
            options.push(format!("--init-file={}", setup.display()));
        }
        options.extend([
            format!("--port={port}"),
            format!("--ssl-cert={}", certificate.display()),
            format!("--ssl-ca={}", certificate.display()),
            format!("--ssl-key={}", key.display()),
            format!("--socket={}", folder.path().join("server.sock").display()),
        ]);
        options.extend(
            ["--bind-address=127.0.0.1", "--skip-name-resolve", "--innodb-buffer-pool-size=16M"]
                .map(str::to_owned),
        );
        options.extend(extra_options.iter().map(|option| (*option).to_owned()));
        let server = Mutex::new(spawn(program, folder.path(), &options));
        let started = MySql { server, folder, port, password, program: program.to_owned(), options };
        started.wait_until_ready().await;
        started
    }
}

fn spawn(program: &Path, folder: &Path, options: &[String]) -> Child {
    let mut command = Command::new(program);
    command.current_dir(folder).env("LC_ALL", "C").arg("--no-defaults").args(options);
    Child::spawn("server", folder, command)
}

/// A session of the `mariadb` command-line client.
#[derive(Debug)]
pub struct Client {
    process: tokio::process::Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
}

impl Client {
    async fn open(port: u16, user: &str, password: &str) -> Result<Self, String> {
        let mut command = tokio::process::Command::new(surroundings::server("mariadb"));
        command.args(["--no-defaults", "--host=127.0.0.1", "--batch", "--skip-column-names", "--unbuffered"]);
        command.args(["--skip-reconnect", "--user", user]).arg(format!("--port={port}"));
        command.env("MYSQL_PWD", password).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().expect("the `mariadb` client starts");
        let input = process.stdin.take().expect("the stream is piped");
        let output = BufReader::new(process.stdout.take().expect("the stream is piped")).lines();
        let mut client = Self { process, input, output };
        client.query("").await.map(|_| client)
    }

    /// Runs statements and returns their output lines. An error ends the session.
    ///
    /// # Errors
    ///
    /// The error output of the `mariadb` client.
    ///
    /// # Panics
    ///
    /// If the server does not respond in time.
    pub async fn query(&mut self, statements: &str) -> Result<String, String> {
        timeout(RESPONSE_TIMEOUT, self.exchange(statements)).await.expect("the server responds")
    }

    async fn exchange(&mut self, statements: &str) -> Result<String, String> {
        // The write fails if the client has exited. Its error output, read below, gives the reason.
        drop(self.input.write_all(format!("{statements};\nSELECT '{END_MARKER}';\n").as_bytes()).await);
        let mut response = Vec::new();
        while let Some(line) = self.output.next_line().await.map_err(|error| error.to_string())? {
            if line == END_MARKER {
                return Ok(response.join("\n"));
            }
            response.push(line);
        }
        let mut stderr_text = String::new();
        if let Some(errors) = &mut self.process.stderr {
            errors.read_to_string(&mut stderr_text).await.map_err(|error| error.to_string())?;
        }
        Err(stderr_text)
    }
}

/// Both servers refuse to run as root, so under root they run as the account that their package created, or as `nobody`.
fn server_account() -> Option<User> {
    if !nix::unistd::geteuid().is_root() {
        return None;
    }
    let found = ["mysql", "nobody"].iter().find_map(|name| User::from_name(name).ok().flatten());
    Some(found.expect("this system has an account `mysql` or `nobody`"))
}
