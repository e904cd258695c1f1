//! A real PostgreSQL server dedicated to one test.

use std::fs::File;
use std::io::Write as _;
use std::net::SocketAddr;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::User;
use rand::distr::{Alphanumeric, SampleString};
use tempfile::TempDir;
use tokio_postgres::{Client, Config, Error, NoTls};

use crate::process::Child;
use crate::{eventually, port, surroundings};

const SUPERUSER: &str = "postgres";
const START_TIMEOUT: Duration = Duration::from_secs(120);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A PostgreSQL server on a loopback port that accepts only password logins (SCRAM) and logs every statement. Dropping it stops
/// the server and all its sessions, and removes its data.
#[derive(Debug)]
pub struct Postgres {
    // Declared first, so that the process exits before its directory is removed.
    server: Option<Child>,
    folder: TempDir,
    address: SocketAddr,
    password: String,
    account: Option<User>,
    bin_dir: PathBuf,
    /// Whether it syncs its writes and logs little, as in production.
    is_durable: bool,
}

impl Postgres {
    /// Creates a database cluster and starts it. Returns once the superuser can log in.
    ///
    /// # Panics
    ///
    /// If PostgreSQL is missing or does not start.
    pub async fn start() -> Self {
        Self::create_and_start(surroundings::postgres_bin(), surroundings::shared_directory()).await
    }

    /// Like [`Postgres::start`], with the installation whose binaries are in `version/bin`.
    ///
    /// # Panics
    ///
    /// Same as [`Postgres::start`].
    pub async fn start_version(version: &Path) -> Self {
        Self::create_and_start(version.join("bin"), None).await
    }

    async fn create_and_start(bin_dir: PathBuf, shared: Option<PathBuf>) -> Self {
        let account = server_account();
        let password = Alphanumeric.sample_string(&mut rand::rng(), 24);
        let address = port::loopback(port::free());
        let mut postgres =
            Self { server: None, folder: folder(), address, password, account, bin_dir, is_durable: false };
        match shared {
            Some(shared) => postgres.copy_shared_data(&shared),
            None => postgres.run_initdb(),
        }
        postgres.start_existing().await;
        postgres
    }

    /// Restarts the server with `pg_stat_statements`, created in the database `postgres`. Later standbys have it too.
    ///
    /// # Panics
    ///
    /// Same as [`Postgres::start`].
    pub async fn with_statistics(mut self) -> Self {
        let admin = self.admin().await;
        for statement in [
            "CREATE EXTENSION pg_stat_statements",
            "ALTER SYSTEM SET shared_preload_libraries = pg_stat_statements",
        ] {
            admin.batch_execute(statement).await.expect("PostgreSQL comes with the extension");
        }
        self.stop().await;
        self.start_existing().await;
        self
    }

    /// Restarts the server with its default settings for syncing and logging.
    ///
    /// # Panics
    ///
    /// Same as [`Postgres::start`].
    pub async fn durable(mut self) -> Self {
        self.stop().await;
        self.is_durable = true;
        self.start_existing().await;
        self
    }

    /// Starts a standby of this server that replicates as the superuser.
    ///
    /// # Panics
    ///
    /// Same as [`Postgres::start`]. This also applies to the methods below.
    pub async fn start_standby(&self) -> Self {
        self.start_standby_as(SUPERUSER, &self.password).await
    }

    /// Starts a standby that replicates as `user`.
    pub async fn start_standby_as(&self, user: &str, password: &str) -> Self {
        self.start_from_base_backup(port::loopback(port::free()), self.address, user, password).await
    }

    /// Starts a standby that listens on `address` and connects to this server through `upstream`.
    pub async fn start_standby_at(&self, address: SocketAddr, upstream: SocketAddr) -> Self {
        self.start_from_base_backup(address, upstream, SUPERUSER, &self.password).await
    }

    /// Promotes this standby to a primary.
    pub async fn promote(&self) {
        let promoted = self.admin().await.query_one("SELECT pg_promote()", &[]).await;
        assert!(promoted.expect("the server is a standby").get::<_, bool>(0), "the promotion timed out");
    }

    /// Starts this stopped server as a standby of `primary`, which had all its changes when it was promoted.
    pub async fn rejoin(&mut self, primary: &Self) {
        let (host, port, password) = (primary.address.ip(), primary.port(), &primary.password);
        let setting =
            format!("primary_conninfo = 'host={host} port={port} user={SUPERUSER} password={password}'");
        let settings = File::options().append(true).open(self.data().join("postgresql.auto.conf"));
        writeln!(settings.expect("initdb has created it"), "{setting}")
            .expect("the data directory is writable");
        let signal = self.data().join("standby.signal");
        File::create(&signal).expect("the data directory is writable");
        self.chown_to_server(&signal);
        self.start_existing().await;
    }

    async fn start_from_base_backup(
        &self,
        address: SocketAddr,
        upstream: SocketAddr,
        user: &str,
        password: &str,
    ) -> Self {
        let (superuser_password, account, bin_dir) =
            (self.password.clone(), self.account.clone(), self.bin_dir.clone());
        let mut standby = Self {
            server: None,
            folder: folder(),
            address,
            password: superuser_password,
            account,
            bin_dir,
            is_durable: false,
        };
        standby.chown_to_server(standby.folder.path());
        let mut command = standby.program("pg_basebackup");
        command.env("PGPASSWORD", password).arg("-D").arg(standby.data());
        command.args(["-h", &upstream.ip().to_string(), "-p", &upstream.port().to_string(), "-U", user]);
        command.args(["--write-recovery-conf", "--checkpoint=fast", "--no-sync"]);
        let mut backup = Child::spawn("pg_basebackup", standby.folder.path(), command);
        let status = backup.wait(START_TIMEOUT).await;
        assert!(status.success(), "pg_basebackup exited with {status}\n{}", backup.tail());
        standby.start_existing().await;
        standby
    }

    /// Starts the server after [`Postgres::stop`], on the same port and data.
    ///
    /// # Panics
    ///
    /// If the server is already running or does not start.
    pub async fn start_existing(&mut self) {
        assert!(self.server.is_none(), "PostgreSQL is already running");
        let mut command = self.program("postgres");
        command.arg("-D").arg(self.data()).args(["-p", &self.port().to_string()]);
        command.args(["-c", &format!("listen_addresses={}", self.address.ip())]);
        command.args(["-c", "unix_socket_directories="]);
        let for_tests = ["fsync=off", "log_connections=on", "log_disconnections=on", "log_statement=all"];
        if !self.is_durable {
            command.args(for_tests.into_iter().flat_map(|setting| ["-c", setting]));
        }
        let mut server = Child::spawn("postgres", self.folder.path(), command);
        eventually("PostgreSQL to accept a login", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("PostgreSQL exited with {status}\n{}", server.tail());
            }
            self.try_login(SUPERUSER, &self.password).await
        })
        .await;
        self.server = Some(server);
    }

    /// Stops the server, closing all sessions: connections are refused until [`Postgres::start_existing`].
    ///
    /// # Panics
    ///
    /// If it is not running or does not stop.
    pub async fn stop(&mut self) {
        let mut server = self.server.take().expect("PostgreSQL is running");
        // SIGINT is PostgreSQL's fast shutdown; SIGTERM would wait for the sessions.
        server.signal(Signal::SIGINT);
        server.wait(STOP_TIMEOUT).await;
    }

    /// The loopback address, as a host name for connection strings.
    #[must_use]
    pub fn host(&self) -> &'static str {
        "127.0.0.1"
    }

    /// The port, which stays the same across restarts.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Host and port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The superuser's name.
    #[must_use]
    pub fn superuser(&self) -> &'static str {
        SUPERUSER
    }

    /// The superuser's password, random for each server.
    #[must_use]
    pub fn password(&self) -> &str {
        &self.password
    }

    /// The id of the main process, if the server is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.server.as_ref().map(Child::pid)
    }

    /// The directory that holds the data and the log, to be searched for leaked secrets.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Opens a session. Its connection is driven in the background and closes when the client is dropped.
    ///
    /// # Errors
    ///
    /// The error from PostgreSQL or the network.
    pub async fn client(&self, user: &str, password: &str, database: &str) -> Result<Client, Error> {
        connect(self.address(), user, password, database).await
    }

    /// Logs in to the database `postgres` and out again.
    ///
    /// # Errors
    ///
    /// The error from PostgreSQL or the network.
    pub async fn try_login(&self, user: &str, password: &str) -> Result<(), Error> {
        let client = self.client(user, password, "postgres").await?;
        client.batch_execute("SELECT 1").await
    }

    /// Opens a superuser session in the database `postgres`.
    ///
    /// # Panics
    ///
    /// If the server is down.
    pub async fn admin(&self) -> Client {
        let client = self.client(SUPERUSER, &self.password, "postgres").await;
        client.unwrap_or_else(|error| panic!("the superuser cannot log in: {error:?}"))
    }

    /// The sorted names of all roles except the built-in ones (`pg_…`) and the superuser.
    ///
    /// # Panics
    ///
    /// If the server is down.
    pub async fn roles(&self) -> Vec<String> {
        let query = "SELECT rolname FROM pg_roles WHERE rolname !~ '^pg_' AND rolname <> $1 ORDER BY rolname";
        let rows = self.admin().await.query(query, &[&SUPERUSER]).await;
        rows.expect("the roles can be listed").iter().map(|row| row.get(0)).collect()
    }

    /// How many sessions `user` has open.
    ///
    /// # Panics
    ///
    /// If the server is down.
    pub async fn sessions(&self, user: &str) -> usize {
        let query = "SELECT pid FROM pg_stat_activity WHERE usename = $1";
        self.admin().await.query(query, &[&user]).await.expect("the sessions can be listed").len()
    }

    /// Counts the occurrences of `text` in the server's log, which contains every statement.
    ///
    /// # Panics
    ///
    /// If the server has never run.
    #[must_use]
    pub fn count_in_log(&self, text: &str) -> usize {
        let log = std::fs::read_to_string(self.folder.path().join("postgres.stderr"));
        log.expect("the server has a log").matches(text).count()
    }

    fn data(&self) -> std::path::PathBuf {
        self.folder.path().join("data")
    }

    /// Copies the data directory that the first test of the run has initialized, and sets this server's password in it.
    /// Tests cannot share a running server, because they change its roles and `pg_hba.conf`, or stop it.
    fn copy_shared_data(&self, shared: &Path) {
        let template = shared.join("postgres");
        let lock = File::create(template.with_extension("lock")).expect("the shared directory is writable");
        lock.lock().expect("the template can be locked");
        if !template.exists() {
            self.run_initdb();
            return copy_directory(&self.data(), &template);
        }
        drop(lock);
        self.chown_to_server(self.folder.path());
        copy_directory(&template, &self.data());
        let mut command = self.program("postgres");
        command.args(["--single", "-F", "-c", "exit_on_error=on", "-D"]).arg(self.data()).arg("postgres");
        let mut backend =
            command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("PostgreSQL starts");
        let input = backend.stdin.as_mut().expect("stdin is a pipe");
        writeln!(input, "ALTER ROLE {SUPERUSER} PASSWORD '{}'", self.password).expect("PostgreSQL reads it");
        assert!(
            backend.wait().expect("PostgreSQL exits").success(),
            "failed to set the superuser's password"
        );
    }

    /// Runs initdb. The password is passed in a file, which is removed before the server starts.
    fn run_initdb(&self) {
        let secret = self.folder.path().join("password");
        std::fs::write(&secret, &self.password).expect("the test directory is writable");
        self.chown_to_server(self.folder.path());
        self.chown_to_server(&secret);
        let mut command = self.program("initdb");
        command.arg("-D").arg(self.data()).arg("--pwfile").arg(&secret);
        command.args(["--username", SUPERUSER, "--encoding=UTF8", "--locale=C", "--no-sync"]);
        command.args(["--auth-host=scram-sha-256", "--auth-local=reject"]).stdin(Stdio::null());
        let output = command.output().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "initdb exited with {}\n{stderr}", output.status);
        std::fs::remove_file(secret).expect("the password file can be removed");
    }

    /// Returns a command that runs a PostgreSQL binary in the server's directory and under its account.
    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(self.bin_dir.join(name));
        command.current_dir(self.folder.path()).env("LC_ALL", "C");
        if let Some(account) = &self.account {
            command.uid(account.uid.as_raw()).gid(account.gid.as_raw());
        }
        command
    }

    fn chown_to_server(&self, path: &Path) {
        if let Some(account) = &self.account {
            chown(path, Some(account.uid.as_raw()), Some(account.gid.as_raw()))
                .expect("root may change the owner");
        }
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Some(server) = &mut self.server {
            // SIGQUIT is PostgreSQL's immediate shutdown. It stops the child processes, which `kill -9` would leave behind.
            server.stop_blocking(Signal::SIGQUIT, STOP_TIMEOUT);
        }
    }
}

/// Opens a session at `address`, which may belong to a [`crate::Proxy`] in front of the server.
///
/// # Errors
///
/// The error from PostgreSQL or the network.
pub async fn connect(
    address: SocketAddr,
    user: &str,
    password: &str,
    database: &str,
) -> Result<Client, Error> {
    let mut config = Config::new();
    config.host(address.ip().to_string()).port(address.port()).user(user).password(password).dbname(database);
    config.connect_timeout(CONNECT_TIMEOUT);
    let (client, connection) = config.connect(NoTls).await?;
    // A connection error is also reported to the client's pending call.
    tokio::spawn(async { drop(connection.await) });
    Ok(client)
}

fn copy_directory(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").arg(from).arg(to).status();
    assert!(status.expect("`cp` can be run").success(), "failed to copy {}", from.display());
}

fn folder() -> TempDir {
    tempfile::Builder::new().prefix("revolve-postgres-").tempdir().expect("a temporary directory")
}

/// PostgreSQL refuses to run as root, so under root it runs as the account that its package created, or as `nobody`.
pub(crate) fn server_account() -> Option<User> {
    if !nix::unistd::geteuid().is_root() {
        return None;
    }
    let found = ["postgres", "nobody"].iter().find_map(|name| User::from_name(name).ok().flatten());
    Some(found.expect("this system has an account `postgres` or `nobody`"))
}
