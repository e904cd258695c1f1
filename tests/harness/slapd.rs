//! A real OpenLDAP server dedicated to one test.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
const CLIENT_CERTIFICATE_CONFIG: &str = "TLSCACertificateFile certificate.pem\nTLSVerifyClient demand\nauthz-regexp ^cn=.* cn=revolve,dc=example,dc=com";
const SCHEMAS: [&str; 3] = ["core", "cosine", "inetorgperson"];

/// A server for `dc=example,dc=com` on loopback ports, with and without TLS. Dropping it stops the server and removes its data.
#[derive(Debug)]
pub struct Slapd {
    // Declared first, so that the process exits before its directory is removed.
    server: Option<Child>,
    folder: TempDir,
    port: u16,
}

impl Slapd {
    /// Starts a server with these `entries` (LDIF) and `access` rules (as in slapd.access(5), one per line).
    ///
    /// # Panics
    ///
    /// If OpenLDAP is missing or does not start.
    pub async fn start(entries: &str, access: &str) -> Self {
        Self::start_with_overlays(entries, access, "").await
    }

    /// Like [`Slapd::start`], with `overlays`: configuration lines, the first of which names an overlay. `entries` may be empty.
    ///
    /// # Panics
    ///
    /// Same as [`Slapd::start`].
    pub async fn start_with_overlays(entries: &str, access: &str, overlays: &str) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-slapd-").tempdir().expect("a temporary directory");
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
        let write = |name: &str, text: &str| {
            std::fs::write(folder.path().join(name), text).expect("the test directory is writable")
        };
        write("certificate.pem", &generated.cert.pem());
        write("key.pem", &generated.signing_key.serialize_pem());
        write("slapd.conf", &configuration(&folder.path().display().to_string(), access, overlays));
        write("entries.ldif", entries);
        std::fs::create_dir(folder.path().join("data")).expect("the test directory is writable");
        let mut slapd = Self { server: None, folder, port: port::free_range(2) };
        if !entries.is_empty() {
            slapd.load();
        }
        slapd.start_existing().await;
        slapd
    }

    /// Starts a server that requires clients to present the server's own certificate, which it maps to
    /// `cn=revolve,dc=example,dc=com`.
    ///
    /// # Panics
    ///
    /// Same as [`Slapd::start`].
    pub async fn start_with_mutual_tls(entries: &str, access: &str) -> Self {
        Self::start_with_overlays(entries, access, CLIENT_CERTIFICATE_CONFIG).await
    }

    /// Starts the server after [`Slapd::stop`], on the same ports and data.
    ///
    /// # Panics
    ///
    /// If it is already running or does not start.
    pub async fn start_existing(&mut self) {
        assert!(self.server.is_none(), "OpenLDAP is already running");
        let mut command = self.program("slapd");
        let addresses = format!("ldap://127.0.0.1:{} ldaps://127.0.0.1:{}", self.port(), self.tls_port());
        // Setting a log level keeps the server in the foreground.
        command.args(["-d", "0", "-h", &addresses]);
        let mut server = Child::spawn("slapd", self.folder.path(), command);
        eventually("OpenLDAP to listen", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("OpenLDAP exited with {status}\n{}", server.tail());
            }
            TcpStream::connect(port::loopback(self.tls_port())).await
        })
        .await;
        self.server = Some(server);
    }

    /// Stops the server, closing all connections.
    ///
    /// # Panics
    ///
    /// If it is not running or does not stop.
    pub async fn stop(&mut self) {
        self.server.take().expect("OpenLDAP is running").stop(STOP_TIMEOUT).await;
    }

    /// The plaintext LDAP port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// The LDAPS port.
    #[must_use]
    pub const fn tls_port(&self) -> u16 {
        self.port + 1
    }

    /// The self-signed certificate for 127.0.0.1.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.path().join("certificate.pem")
    }

    /// The key of the certificate.
    #[must_use]
    pub fn key(&self) -> PathBuf {
        self.folder.path().join("key.pem")
    }

    fn load(&self) {
        let mut command = self.program("slapadd");
        let output = command.arg("-l").arg(self.folder.path().join("entries.ldif")).output();
        let output = output.expect("slapadd comes with slapd");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "slapadd exited with {}\n{stderr}", output.status);
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(surroundings::server(name));
        command.current_dir(self.folder.path()).arg("-f").arg(self.folder.path().join("slapd.conf"));
        command
    }
}

fn configuration(folder: &str, access: &str, overlays: &str) -> String {
    let mut text = "modulepath /usr/lib/ldap\nmoduleload back_mdb\n".to_owned();
    for schema in SCHEMAS {
        writeln!(text, "include /etc/ldap/schema/{schema}.schema").expect("a string can be written to");
    }
    for overlay in overlays.lines().filter_map(|line| line.strip_prefix("overlay ")) {
        writeln!(text, "moduleload {overlay}").expect("a string can be written to");
    }
    text + &format!(
        "TLSCertificateFile {folder}/certificate.pem\nTLSCertificateKeyFile {folder}/key.pem\n\
         database mdb\nsuffix dc=example,dc=com\nrootdn cn=root,dc=example,dc=com\ndirectory {folder}/data\ndbnosync\n\
         {access}\n{overlays}\n"
    )
}
