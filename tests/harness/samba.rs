//! A real domain controller of Active Directory for one test, by Samba.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::process::Child;
use crate::{eventually, surroundings};

const START_WITHIN: Duration = Duration::from_secs(60);
const TLS_PORT: u16 = 636;
const PASSWORD: &str = "Administrat0r";

/// A domain controller for `DC=example,DC=com` that serves LDAP alone. Dropping it ends the server and removes its data.
#[derive(Debug)]
pub struct Samba {
    // Dropped first: the server ends before its folder goes.
    _server: Child,
    folder: TempDir,
    host: Ipv4Addr,
}

impl Samba {
    /// Makes a domain and serves it.
    ///
    /// # Panics
    ///
    /// When Samba is missing (`samba-ad-dc` and `samba-ad-provision`), may not take port 636, or does not start.
    pub async fn start() -> Self {
        let folder = tempfile::Builder::new().prefix("revolve-samba-").tempdir().expect("a folder");
        // Samba lets nobody choose the ports for LDAP, so each server has a loopback address of its own.
        let [.., high, low] = std::process::id().to_be_bytes();
        let host = Ipv4Addr::new(127, 9, high, low.clamp(1, 254));
        let made = rcgen::generate_simple_self_signed([host.to_string()]).expect("a certificate");
        let key = folder.path().join("key.pem");
        std::fs::write(folder.path().join("certificate.pem"), made.cert.pem()).expect("our folder");
        std::fs::write(&key, made.signing_key.serialize_pem()).expect("our folder");
        std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .expect("our file");
        provision(&folder, host);

        let mut command = Command::new(surroundings::server("samba"));
        command.args(["-i", "-M", "single", "--option=server services=ldap", "--option=tls enabled=yes"]);
        command.arg("-s").arg(folder.path().join("domain/etc/smb.conf")).current_dir(folder.path());
        for (option, file) in [("keyfile", "key"), ("certfile", "certificate"), ("cafile", "certificate")] {
            command.arg(format!("--option=tls {option}={}/{file}.pem", folder.path().display()));
        }
        let mut server = Child::spawn("samba", folder.path(), command);
        eventually("an open port of Samba", START_WITHIN, async || {
            if let Some(status) = server.ended() {
                panic!("Samba ended with {status}\n{}", server.tail());
            }
            TcpStream::connect((host, TLS_PORT)).await
        })
        .await;
        Self { _server: server, folder, host }
    }

    /// The address, with the usual port for TLS.
    #[must_use]
    pub fn host(&self) -> String {
        self.host.to_string()
    }

    /// The password of `CN=Administrator,CN=Users,DC=example,DC=com`.
    #[must_use]
    pub const fn password(&self) -> &'static str {
        PASSWORD
    }

    /// The certificate for the address, which is its own authority.
    #[must_use]
    pub fn certificate(&self) -> PathBuf {
        self.folder.path().join("certificate.pem")
    }

    /// Adds a user or a group below `CN=Users`.
    ///
    /// # Panics
    ///
    /// When it cannot be made.
    pub fn add(&self, kind: &str, name: &str) {
        let options: &[&str] = if kind == "user" { &["--random-password"] } else { &[] };
        self.tool(&[&[kind, "add", name], options].concat());
    }

    /// Runs `samba-tool` on the domain.
    ///
    /// # Panics
    ///
    /// When it fails.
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
    /// When it cannot be added.
    pub fn add_read_only_controller(&self, host: &str) {
        // WORKSTATION_TRUST_ACCOUNT and PARTIAL_SECRETS_ACCOUNT
        const FLAGS: u32 = 0x1000 | 0x400_0000;
        let file = self.folder.path().join("controller.ldif");
        let entry = format!(
            "dn: CN=BRANCH,OU=Domain Controllers,DC=example,DC=com\nobjectClass: computer\nsAMAccountName: BRANCH$\n\
             userAccountControl: {FLAGS}\ndNSHostName: {host}\n"
        );
        std::fs::write(&file, entry).expect("our folder");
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
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?} ended with {}\n{said}", output.status);
}
