//! A real Redis server dedicated to one test.

use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::process::Child;
use crate::{certificates, eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A Redis server on a loopback port. Dropping it stops the server, and removes its files.
#[derive(Debug)]
pub struct Redis {
    // Declared first, so that the process exits before its directory is removed.
    server: Option<Child>,
    folder: TempDir,
    port: u16,
    password: &'static str,
}

impl Redis {
    /// Starts a server with a configuration file; the user `default` has `password`.
    ///
    /// # Panics
    ///
    /// If Redis is missing or does not start.
    pub async fn start(password: &'static str) -> Self {
        Self::start_with(password, |_| String::new()).await
    }

    /// Like [`Redis::start`], with extra configuration lines that are generated from the server's port.
    ///
    /// # Panics
    ///
    /// Same as [`Redis::start`].
    pub async fn start_with(password: &'static str, extra_config: impl Fn(u16) -> String) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-redis-").tempdir().expect("a temporary directory");
        let mut redis = Self { server: None, folder, port: port::free_range(3), password };
        let directory = redis.folder.path().display();
        let [certificate, key] =
            certificates::write_self_signed(redis.folder.path()).map(|path| path.display().to_string());
        let lines = format!(
            "bind 127.0.0.1\nport {}\ndir {directory}\nsave \"\"\nappendonly no\nrepl-diskless-sync-delay 0\nrequirepass {password}\n\
             tls-port {}\ntls-cert-file {certificate}\ntls-key-file {key}\ntls-ca-cert-file {certificate}\ntls-auth-clients no\n{}",
            redis.port,
            redis.tls_port(),
            extra_config(redis.port)
        );
        std::fs::write(redis.folder.path().join("redis.conf"), lines)
            .expect("the test directory is writable");
        redis.start_existing().await;
        redis
    }

    /// Starts three masters of one cluster, each with a third of the keys.
    ///
    /// # Panics
    ///
    /// If they do not form a cluster.
    pub async fn start_cluster(password: &'static str) -> [Self; 3] {
        let member = |port| format!("cluster-enabled yes\ncluster-port {}\n", port + 2);
        let start = || Self::start_with(password, member);
        let all = <[Self; 3]>::from(tokio::join!(start(), start(), start()));
        for (number, (server, slots)) in all.iter().zip(["0 5461", "5462 10922", "10923 16383"]).enumerate() {
            server.run(&format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1)).await;
            server.run(&format!("CLUSTER ADDSLOTSRANGE {slots}")).await;
            all[0].run(&format!("CLUSTER MEET 127.0.0.1 {} {}", server.port, server.port + 2)).await;
        }
        for server in &all {
            eventually("the Redis cluster to form", START_TIMEOUT, async || {
                let info = server.read("CLUSTER INFO").await?;
                let is_formed = info.contains("cluster_state:ok") && info.contains("cluster_known_nodes:3");
                if is_formed { Ok(()) } else { Err(info) }
            })
            .await;
        }
        all
    }

    /// Makes this server a replica of `primary`, with a dedicated replication user.
    ///
    /// # Panics
    ///
    /// If a command is rejected.
    pub async fn replicate_from(&self, primary: &Self) {
        for server in [self, primary] {
            server.run("ACL SETUSER replication on >replication +psync +replconf +ping").await;
            server.run("CONFIG SET masteruser replication").await;
            server.run("CONFIG SET masterauth replication").await;
        }
        self.run(&format!("REPLICAOF 127.0.0.1 {}", primary.port)).await;
        for server in [self, primary] {
            server.run("CONFIG REWRITE").await;
        }
        self.wait_for_replication().await;
    }

    /// Waits until the replication link to the primary is up.
    ///
    /// # Panics
    ///
    /// If the link does not come up.
    pub async fn wait_for_replication(&self) {
        eventually("the replication link to come up", START_TIMEOUT, async || {
            let info = self.read("INFO replication").await?;
            if info.contains("master_link_status:up") { Ok(()) } else { Err(info) }
        })
        .await;
    }

    /// Kills the server to simulate a crash.
    ///
    /// # Panics
    ///
    /// If it is not running.
    pub fn kill(&mut self) {
        self.server.take().expect("Redis is running").kill();
    }

    /// Stops the server and starts it again from its files.
    ///
    /// # Panics
    ///
    /// If it does not stop or start.
    pub async fn restart(&mut self) {
        self.server.take().expect("Redis is running").stop(STOP_TIMEOUT).await;
        self.start_existing().await;
    }

    /// Starts it again after it was killed.
    ///
    /// # Panics
    ///
    /// If it does not start.
    pub async fn start_existing(&mut self) {
        let mut command = Command::new(surroundings::server("redis-server"));
        command.arg(self.folder.path().join("redis.conf"));
        let mut server = Child::spawn("redis", self.folder.path(), command);
        eventually("Redis to accept a login", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("Redis exited with {status}\n{}", server.tail());
            }
            self.open("default", self.password).await.map(drop)
        })
        .await;
        self.server = Some(server);
    }

    /// The port on the loopback address.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The TLS port.
    #[must_use]
    pub const fn tls_port(&self) -> u16 {
        self.port + 1
    }

    /// The server's self-signed certificate.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.path().join(certificates::SERVER_CERTIFICATE_FILE)
    }

    /// Opens a connection as `user`.
    ///
    /// # Errors
    ///
    /// The error from the server or the network.
    pub async fn open(&self, user: &str, password: &str) -> Result<Connection, String> {
        let stream =
            TcpStream::connect(port::loopback(self.port)).await.map_err(|error| error.to_string())?;
        let mut connection = Connection(BufReader::new(stream));
        connection.command(&format!("AUTH {user} {password}")).await?;
        Ok(connection)
    }

    /// Runs a command that has a single-line reply, as the user `default`.
    ///
    /// # Panics
    ///
    /// If a command is rejected.
    pub async fn run(&self, command: &str) -> String {
        let mut connection = self.open("default", self.password).await.expect("`default` logs in");
        connection.command(command).await.unwrap_or_else(|error| panic!("{command}: {error}"))
    }

    /// Runs a command that returns a bulk string, as the user `default`.
    ///
    /// # Errors
    ///
    /// The error from the server or the network. Sentinel closes connections when a server changes its role.
    pub async fn read(&self, command: &str) -> Result<String, String> {
        self.open("default", self.password).await?.read(command).await
    }
}

/// A Redis Sentinel, which monitors a primary and promotes a replica when the primary is down.
#[derive(Debug)]
pub struct Sentinel {
    _server: Child,
    _folder: TempDir,
    port: u16,
}

impl Sentinel {
    /// Starts monitoring `primary` as a dedicated user, which is also created on the replicas.
    ///
    /// # Panics
    ///
    /// If it does not start, or does not find the replicas.
    pub async fn start(primary: &Redis, replicas: &[&Redis]) -> Self {
        for server in replicas.iter().chain([&primary]) {
            server
                .run(
                    "ACL SETUSER sentinel on >sentinel allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role +publish \
                     +info +client|setname +client|kill +script|kill",
                )
                .await;
            server.run("CONFIG REWRITE").await;
        }
        let folder =
            tempfile::Builder::new().prefix("revolve-sentinel-").tempdir().expect("a temporary directory");
        let port = port::free();
        let lines = format!(
            "port {port}\nbind 127.0.0.1\ndir {}\nsentinel monitor main 127.0.0.1 {} 1\nsentinel auth-user main sentinel\n\
             sentinel auth-pass main sentinel\nsentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 1000\n",
            folder.path().display(),
            primary.port
        );
        let configuration = folder.path().join("sentinel.conf");
        std::fs::write(&configuration, lines).expect("the test directory is writable");
        let mut command = Command::new(surroundings::server("redis-server"));
        command.arg(configuration).arg("--sentinel");
        let server = Child::spawn("sentinel", folder.path(), command);
        eventually("Sentinel to discover the replicas", START_TIMEOUT, async || {
            let stream = TcpStream::connect(port::loopback(port)).await.map_err(|error| error.to_string())?;
            let mut connection = Connection(BufReader::new(stream));
            // By default Sentinel polls only every ten seconds.
            connection.command("SENTINEL DEBUG info-period 100 publish-period 100 ask-period 100").await?;
            let info = connection.read("INFO sentinel").await?;
            let all = format!("slaves={}", replicas.len());
            if info.contains(&all) { Ok(()) } else { Err(info) }
        })
        .await;
        Self { _server: server, _folder: folder, port }
    }

    /// The port on the loopback address.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }
}

/// One connection.
#[derive(Debug)]
pub struct Connection(BufReader<TcpStream>);

impl Connection {
    /// Runs a command that has a single-line reply.
    ///
    /// # Errors
    ///
    /// The error from the server or the network.
    pub async fn command(&mut self, command: &str) -> Result<String, String> {
        let reply = timeout(RESPONSE_TIMEOUT, self.send_command(command)).await;
        let line = reply.map_err(|_| "no answer".to_owned())?.map_err(|error| error.to_string())?;
        match line.trim_end().split_at_checked(1) {
            Some(("+" | ":", reply)) => Ok(reply.to_owned()),
            _ => Err(line),
        }
    }

    /// Runs a command that returns a bulk string.
    ///
    /// # Errors
    ///
    /// The error from the server or the network.
    pub async fn read(&mut self, command: &str) -> Result<String, String> {
        let first = self.send_command(command).await.map_err(|error| error.to_string())?;
        let length: usize = first.trim_end().strip_prefix('$').and_then(|it| it.parse().ok()).ok_or(first)?;
        let mut text = vec![0; length + "\r\n".len()];
        let result = timeout(RESPONSE_TIMEOUT, self.0.read_exact(&mut text))
            .await
            .map_err(|_| "no answer".to_owned())?;
        result.map_err(|error| error.to_string())?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Sends all commands before it reads their single-line replies, and returns how many have succeeded.
    ///
    /// # Errors
    ///
    /// The error from the network.
    pub async fn count_successes(&mut self, commands: &[String]) -> io::Result<usize> {
        self.0.write_all((commands.join("\r\n") + "\r\n").as_bytes()).await?;
        let mut successes = 0;
        for _ in commands {
            let mut reply = String::new();
            if self.0.read_line(&mut reply).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            successes += usize::from(reply.starts_with('+'));
        }
        Ok(successes)
    }

    async fn send_command(&mut self, command: &str) -> io::Result<String> {
        self.0.write_all(format!("{command}\r\n").as_bytes()).await?;
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        Ok(line)
    }
}
