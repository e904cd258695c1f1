//! A real 389 Directory Server dedicated to one test.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::process::Child;
use crate::{eventually, port, surroundings};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const TEMPLATE: &str = "/usr/share/dirsrv/data/template-dse.ldif";
const MANAGER: &str = "cn=Directory Manager";
const PASSWORD: &str = "of the manager";
/// The hash of `PASSWORD`, in the form that the configuration expects.
const PASSWORD_HASH: &str = "{SSHA}fpWrYR/Gr29jadgUp7sncgL8+u8n9NAB";
/// The only log level at which the server stays in the foreground and is quiet.
const QUIET_LOG_LEVEL: &str = "16384";
const BACKEND: &str = "\
dn: cn=userRoot,cn=ldbm database,cn=plugins,cn=config
objectClass: top
objectClass: extensibleObject
objectClass: nsBackendInstance
cn: userRoot
nsslapd-suffix: dc=example,dc=com

dn: cn=dc\\3Dexample\\2Cdc\\3Dcom,cn=mapping tree,cn=config
objectClass: top
objectClass: extensibleObject
objectClass: nsMappingTree
cn: dc=example,dc=com
nsslapd-state: backend
nsslapd-backend: userRoot

";

/// A server for `dc=example,dc=com` on loopback ports, with and without TLS. Dropping it stops the server and removes its data.
#[derive(Debug)]
pub struct DirectoryServer {
    // Declared first, so that the process exits before its directory is removed.
    _server: Child,
    folder: TempDir,
    port: u16,
}

impl DirectoryServer {
    /// Starts a server with these `entries` (LDIF).
    ///
    /// # Panics
    ///
    /// If 389 Directory Server is missing (`389-ds-base`) or does not start.
    pub async fn start(entries: &str) -> Self {
        let folder =
            tempfile::Builder::new().prefix("revolve-389-").tempdir().expect("a temporary directory");
        let port = port::free_range(2);
        for name in ["schema", "db", "log", "lock", "ldif", "bak", "run"] {
            fs::create_dir(folder.path().join(name)).expect("the test directory is writable");
        }
        // The last file is the part of the schema that the server may write to.
        for name in ["config/slapd-collations.conf", "config/certmap.conf", "schema/99user.ldif"] {
            let to = folder.path().join(name.trim_start_matches("config/"));
            fs::copy(format!("/etc/dirsrv/{name}"), to).expect("the file is installed with the server");
        }
        configure(&folder, port);
        install_certificate(&folder);
        let mut command = Command::new(surroundings::server("ns-slapd"));
        command
            .arg("-D")
            .arg(folder.path())
            .arg("-i")
            .arg(folder.path().join("pid"))
            .args(["-d", QUIET_LOG_LEVEL]);
        let mut server = Child::spawn("ns-slapd", folder.path(), command);
        eventually("389 Directory Server to respond", START_TIMEOUT, async || {
            if let Some(status) = server.exit_status() {
                panic!("389 Directory Server exited with {status}\n{}", server.tail());
            }
            let status = as_manager("ldapwhoami", port).stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.expect("`ldap-utils` comes with the server").success().then_some(())
        })
        .await;
        let started = Self { _server: server, folder, port };
        started.change("ldapadd", &format!("{BACKEND}{entries}"));
        started
    }

    /// Applies LDIF changes as the directory manager. `program` is `ldapadd` or `ldapmodify`.
    ///
    /// # Panics
    ///
    /// If a change is rejected.
    pub fn change(&self, program: &str, ldif: &str) {
        let mut command = as_manager(program, self.port);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().expect("the LDAP client starts");
        child
            .stdin
            .take()
            .expect("stdin is piped")
            .write_all(ldif.as_bytes())
            .expect("the client reads the LDIF");
        assert!(child.wait().expect("the client exits").success(), "a change was refused:\n{ldif}");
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
}

fn as_manager(program: &str, port: u16) -> Command {
    let mut command = Command::new(program);
    command.args(["-x", "-H", &format!("ldap://127.0.0.1:{port}"), "-D", MANAGER, "-w", PASSWORD]);
    command
}

/// Fills in the template of the server's own installer. The installer itself only supports the system directories.
fn configure(folder: &TempDir, port: u16) {
    let template = fs::read_to_string(TEMPLATE).expect("the file is installed with the server");
    let directory = folder.path().display().to_string();
    let subpath = |name: &str| format!("{directory}/{name}");
    let owner = if nix::unistd::geteuid().is_root() { "root".to_owned() } else { whoami() };
    let filled = [
        ("schema_dir", "/etc/dirsrv/schema".to_owned()),
        ("lock_dir", subpath("lock")),
        ("tmp_dir", directory.clone()),
        ("cert_dir", directory.clone()),
        ("config_dir", directory.clone()),
        ("inst_dir", directory.clone()),
        ("ldif_dir", subpath("ldif")),
        ("bak_dir", subpath("bak")),
        ("run_dir", subpath("run")),
        ("log_dir", subpath("log")),
        ("db_dir", subpath("db")),
        ("db_home_dir", subpath("db")),
        ("db_lib", "bdb".to_owned()),
        ("fqdn", "localhost".to_owned()),
        ("ds_port", port.to_string()),
        ("ds_user", owner),
        ("ds_passwd", PASSWORD_HASH.to_owned()),
        ("ds_suffix", "dc=example,dc=com".to_owned()),
        ("rootdn", MANAGER.to_owned()),
        ("ldapi_enabled", "off".to_owned()),
        ("ldapi_autobind", "off".to_owned()),
        ("ldapi", subpath("run/socket")),
    ];
    let text = filled.iter().fold(template, |text, (name, value)| text.replace(&format!("%{name}%"), value));
    let listeners = format!(
        "nsslapd-port: {port}\nnsslapd-security: on\nnsslapd-secureport: {}\nnsslapd-listenhost: 127.0.0.1\n\
         nsslapd-securelistenhost: 127.0.0.1\n",
        port + 1
    );
    fs::write(folder.path().join("dse.ldif"), text.replace(&format!("nsslapd-port: {port}\n"), &listeners))
        .expect("the test directory is writable");
}

fn whoami() -> String {
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).expect("users can be looked up");
    user.expect("this process has a user").name
}

/// Creates a certificate and imports it into the database from which the server reads it.
fn install_certificate(folder: &TempDir) {
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).expect("a certificate");
    let path = |name: &str| folder.path().join(name).display().to_string();
    fs::write(path("certificate.pem"), generated.cert.pem()).expect("the test directory is writable");
    fs::write(path("key.pem"), generated.signing_key.serialize_pem())
        .expect("the test directory is writable");
    let (certificate, key, bundle, directory) =
        (path("certificate.pem"), path("key.pem"), path("both.p12"), path(""));
    run("certutil", &["-N", "-d", &directory, "--empty-password"]);
    let export = [
        "pkcs12",
        "-export",
        "-name",
        "Server-Cert",
        "-passout",
        "pass:",
        "-in",
        &certificate,
        "-inkey",
        &key,
        "-out",
        &bundle,
    ];
    run("openssl", &export);
    run("pk12util", &["-i", &bundle, "-d", &directory, "-W", ""]);
}

fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output();
    let output = output.unwrap_or_else(|error| panic!("cannot start `{program}`: {error}"));
    assert!(output.status.success(), "`{program}`: {}", String::from_utf8_lossy(&output.stderr));
}
