//! A real PgBouncer dedicated to one test, in front of a PostgreSQL server.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::postgres::{Postgres, server_account};
use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Sets up the function with which PgBouncer looks up passwords, as described in docs/guides/postgres.md.
const LOOKUP_SETUP_SQL: &str = "CREATE ROLE pooler LOGIN PASSWORD 'pooler'; CREATE SCHEMA pooler; GRANT USAGE ON SCHEMA pooler TO pooler; \
    CREATE FUNCTION pooler.lookup(name text) RETURNS TABLE (usename name, passwd text) LANGUAGE sql SECURITY DEFINER \
        SET search_path = pg_catalog AS 'SELECT usename, passwd FROM pg_shadow WHERE usename = name'; \
    REVOKE ALL ON FUNCTION pooler.lookup FROM PUBLIC; GRANT EXECUTE ON FUNCTION pooler.lookup TO pooler";

/// A pooler on a loopback port. Dropping it stops the process.
#[derive(Debug)]
pub struct PgBouncer {
    // Declared first, so that the process exits before its directory is removed.
    server: Child,
    folder: TempDir,
    port: u16,
}

impl PgBouncer {
    /// Starts a pooler that looks up passwords on the server.
    ///
    /// # Panics
    ///
    /// If PgBouncer is missing or does not start. The same holds for the other constructors.
    pub async fn start(server: &Postgres) -> Self {
        server.admin().await.batch_execute(LOOKUP_SETUP_SQL).await.expect("the superuser may do anything");
        Self::start_for_standby(server).await
    }

    /// Starts a pooler for a standby that has replicated what [`PgBouncer::start`] creates on its primary.
    pub async fn start_for_standby(server: &Postgres) -> Self {
        let lines = "auth_user = pooler\nauth_query = SELECT * FROM pooler.lookup($1)\n";
        Self::launch(server, "\"pooler\" \"pooler\"\n", lines).await
    }

    /// Starts a pooler that accepts only the passwords in its auth file.
    pub async fn start_with_auth_file(server: &Postgres, logins: &[(&str, &str)]) -> Self {
        Self::launch(server, &auth_file(logins), "").await
    }

    /// Starts a current version, whose admin console admits `revolve`. Its database `unrelated` is at another server.
    pub async fn start_newest(server: &Postgres, unrelated: &Postgres, logins: &[(&str, &str)]) -> Self {
        let lines = format!(
            "admin_users = revolve\n[databases]\nunrelated = host={} port={} dbname=postgres\n",
            unrelated.host(),
            unrelated.port()
        );
        // It needs a newer C library than the host's, which is unpacked with it.
        let root = surroundings::newest_pgbouncer_root();
        let libraries = root.join(format!("lib/{}-linux-gnu", std::env::consts::ARCH));
        let loader =
            if cfg!(target_arch = "aarch64") { "ld-linux-aarch64.so.1" } else { "ld-linux-x86-64.so.2" };
        let mut command = Command::new(libraries.join(loader));
        command.arg("--library-path").arg(libraries).arg(root.join("sbin/pgbouncer"));
        Self::launch_command(command, server, &auth_file(logins), &lines).await
    }

    /// Replaces the auth file and makes the pooler reload it.
    pub fn set_auth_file(&mut self, logins: &[(&str, &str)]) {
        // PgBouncer does not notice a file that is rewritten with the same size within a second. It notices a new one.
        let (staged, list) = (self.folder.path().join("users.new"), self.folder.path().join("users"));
        std::fs::write(&staged, auth_file(logins)).expect("the test directory is writable");
        std::fs::rename(staged, list).expect("the test directory is writable");
        self.server.signal(Signal::SIGHUP);
    }

    /// The port on the loopback address.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.server.pid()
    }

    async fn launch(server: &Postgres, list: &str, lines: &str) -> Self {
        Self::launch_command(Command::new(surroundings::server("pgbouncer")), server, list, lines).await
    }

    async fn launch_command(mut command: Command, server: &Postgres, list: &str, lines: &str) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-pgbouncer-").tempdir().expect("a temporary directory");
        let (port, directory) = (port::free(), folder.path().display());
        let settings = format!(
            "[databases]\n* = host={} port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_type = scram-sha-256\nauth_file = {directory}/users\n{lines}",
            server.host(),
            server.port(),
        );
        command.arg(folder.path().join("pgbouncer.ini"));
        let account = server_account();
        for (name, text) in [("users", list), ("pgbouncer.ini", settings.as_str())] {
            std::fs::write(folder.path().join(name), text).expect("the test directory is writable");
        }
        if let Some(account) = account {
            let (user, group) = (account.uid.as_raw(), account.gid.as_raw());
            for name in ["", "users", "pgbouncer.ini"] {
                chown(folder.path().join(name), Some(user), Some(group)).expect("root may change the owner");
            }
            command.uid(user).gid(group);
        }
        let mut server = Child::spawn("pgbouncer", folder.path(), command);
        eventually("PgBouncer to listen", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("PgBouncer exited with {status}\n{}", server.tail());
            }
            TcpStream::connect(port::loopback(port)).await
        })
        .await;
        Self { server, folder, port }
    }
}

fn auth_file(logins: &[(&str, &str)]) -> String {
    logins.iter().map(|(user, password)| format!("\"{user}\" \"{password}\"\n")).collect()
}
