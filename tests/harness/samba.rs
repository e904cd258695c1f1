//! A real Samba Active Directory domain controller dedicated to one test.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const TLS_PORT: u16 = 636;
const PASSWORD: &str = "Administrat0r";

/// A domain controller for `DC=example,DC=com` that serves only LDAP. Dropping it stops the server and removes its data.
#[derive(Debug)]
pub struct Samba {
    // Declared first, so that the process exits before its directory is removed.
    _server: Child,
    folder: TempDir,
    host: Ipv4Addr,
}

impl Samba {
    /// Provisions a domain and starts the server.
    ///
    /// # Panics
    ///
    /// If Samba is missing (`samba-ad-dc` and `samba-ad-provision`), is not allowed to bind port 636, or does not start.
    pub async fn start() -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-samba-").tempdir().expect("a temporary directory");
        // Samba's LDAP ports are not configurable, so each server gets its own loopback address.
        let [.., high, low] = std::process::id().to_be_bytes();
        let host = Ipv4Addr::new(127, 9, high, low.clamp(1, 254));
        let generated = rcgen::generate_simple_self_signed([host.to_string()]).expect("a certificate");
        let key = folder.path().join("key.pem");
        std::fs::write(folder.path().join("certificate.pem"), generated.cert.pem())
            .expect("the test directory is writable");
        std::fs::write(&key, generated.signing_key.serialize_pem()).expect("the test directory is writable");
        std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .expect("the test file is accessible");
        provision(&folder, host);

        let mut command = Command::new(surroundings::server("samba"));
        command.args(["-i", "-M", "single", "--option=server services=ldap", "--option=tls enabled=yes"]);
        command.arg("-s").arg(folder.path().join("domain/etc/smb.conf")).current_dir(folder.path());
        for (option, file) in [("keyfile", "key"), ("certfile", "certificate"), ("cafile", "certificate")] {
            command.arg(format!("--option=tls {option}={}/{file}.pem", folder.path().display()));
        }
        let mut server = Child::spawn("samba", folder.path(), command);
        eventually("Samba to listen", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("Samba exited with {status}\n{}", server.tail());
            }
            TcpStream::connect((host, TLS_PORT)).await
        })
        .await;
        Self { _server: server, folder, host }
    }

    /// The server's address. It listens on the standard LDAPS port.
    #[must_use]
    pub fn host(&self) -> String {
        self.host.to_string()
    }

    /// The password of `CN=Administrator,CN=Users,DC=example,DC=com`.
    #[must_use]
    pub const fn password(&self) -> &'static str {
        PASSWORD
    }

    /// The self-signed certificate for the address.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.path().join("certificate.pem")
    }

    /// Adds a user or a group below `CN=Users`.
    ///
    /// # Panics
    ///
    /// If it cannot be created.
    pub fn add(&self, kind: &str, name: &str) {
        let options: &[&str] = if kind == "user" { &["--random-password"] } else { &[] };
        self.tool(&[&[kind, "add", name], options].concat());
    }

    /// Runs `samba-tool` on the domain.
    ///
    /// # Panics
    ///
    /// If it fails.
    pub fn tool(&self, arguments: &[&str]) {
        let domain = self.folder.path().join("domain");
        let mut command = Command::new(surroundings::server("samba-tool"));
        command.args(arguments).arg("-s").arg(domain.join("etc/smb.conf"));
        command.arg("-H").arg(domain.join("private/sam.ldb"));
        run(command);
    }

    /// Adds the computer account of a read-only domain controller at `host`, without starting one.
    ///
    /// # Panics
    ///
    /// If it cannot be added.
    pub fn add_read_only_controller(&self, host: &str) {
        // WORKSTATION_TRUST_ACCOUNT and PARTIAL_SECRETS_ACCOUNT
        const FLAGS: u32 = 0x1000 | 0x400_0000;
        let file = self.folder.path().join("controller.ldif");
        let entry = format!(
            "dn: CN=BRANCH,OU=Domain Controllers,DC=example,DC=com\nobjectClass: computer\nsAMAccountName: BRANCH$\n\
             userAccountControl: {FLAGS}\ndNSHostName: {host}\n"
        );
        std::fs::write(&file, entry).expect("the test directory is writable");
        let mut command = Command::new(surroundings::server("ldapmodify"));
        command.env("LDAPTLS_CACERT", self.certificate()).arg("-H").arg(format!("ldaps://{}", self.host));
        command.args(["-a", "-x", "-D", "Administrator@example.com", "-w", PASSWORD, "-f"]).arg(file);
        run(command);
    }
}

fn provision(folder: &TempDir, host: Ipv4Addr) {
    let mut command = Command::new(surroundings::server("samba-tool"));
    command.args(["domain", "provision", "--realm=EXAMPLE.COM", "--domain=EXAMPLE", "--server-role=dc"]);
    command.args(["--dns-backend=NONE", "--host-name=dc1", &format!("--host-ip={host}")]);
    command.arg(format!("--adminpass={PASSWORD}"));
    command.arg(format!("--targetdir={}/domain", folder.path().display()));
    command.args([&format!("--option=interfaces={host}/8"), "--option=bind interfaces only=yes"]);
    command.arg(format!("--option=log file={}/log.%m", folder.path().display()));
    run(command);
}

fn run(mut command: Command) {
    let output = command.output().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} exited with {}\n{stderr}", output.status);
}
