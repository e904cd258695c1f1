//! OpenSSH servers, and a node that manages the key of their account `deploy`.

use std::{
    fs::{self, Permissions},
    net::TcpStream,
    ops::Deref,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use harness::{
    Child, Cluster, Setup, eventually, port,
    stage::{self, CREDENTIAL, Deployment, TARGET, WITHIN},
    surroundings,
};
use model::resource::credential::Strategy;
use revolve_client::v1;
use tempfile::TempDir;

pub const KEY_FILE: &str = "home/deploy/.ssh/authorized_keys";
/// The user and group id of `deploy`.
pub const DEPLOY_ID: u32 = 61001;

/// Creates a host on which Revolve's key logs in as `root`, and as `revolve`, which may use sudo to become `deploy`.
const CREATE_HOST: &str = r"
mkdir -p home/deploy home/keys
for user in root:0 sshd:61000 deploy:61001 revolve:61002; do
  name=${user%:*} id=${user#*:}
  echo $name:x:$id:$id::/home/$name:/bin/bash >>passwd
  echo $name:x:$id: >>group
  echo $name:'*:::::::' >>shadow
done
for name in root revolve; do
  mkdir home/$name
  cp ../revolve.pub home/keys/$name
  echo 'printf Welcome' >home/$name/.bashrc
done
chown 61001:61001 home/deploy
printf 'Defaults !fqdn\nrevolve ALL=(deploy) NOPASSWD: /bin/sh\n' >sudoers
for type in ed25519 ecdsa; do ssh-keygen -q -N '' -t $type -f $type; done
ssh-keygen -q -N '' -t rsa -b 2048 -f rsa
cat >config <<END
HostKey /run/host/ed25519
HostKey /run/host/ecdsa
HostKey /run/host/rsa
AuthorizedKeysFile .ssh/authorized_keys /home/keys/%u
PasswordAuthentication no
KbdInteractiveAuthentication no
END";

/// Runs in a mount namespace, so that each server has its own accounts and the machine's are untouched.
const START_HOST: &str = r#"
if [ -d etc ]; then
  mount --bind etc /etc
else
  for file in passwd group shadow sudoers; do mount --bind $file /etc/$file; done
fi
mount -t tmpfs -o mode=755 tmpfs /run
mkdir /run/faillock /run/sshd /run/host
mount --bind . /run/host
mount --bind home /home
set -- -f /run/host/config -o "ListenAddress=127.0.0.1:$1"
if "$0" -T "$@" | grep -q persourcepenalties; then set -- "$@" -o PerSourcePenalties=no; fi
exec "$0" -D -e "$@""#;

pub struct SshServer {
    process: Option<Child>,
    pub directory: PathBuf,
    pub port: u16,
}

impl SshServer {
    pub async fn start(&mut self) {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-ec", START_HOST]).arg(surroundings::server("sshd"));
        command.arg(self.port.to_string()).current_dir(&self.directory);
        self.process = Some(Child::spawn("sshd", &self.directory, command));
        eventually("sshd to listen", WITHIN, async || TcpStream::connect(self.address()).is_ok()).await;
    }

    pub fn stop(&mut self) {
        self.process = None;
    }

    pub fn address(&self) -> String {
        port::loopback(self.port).to_string()
    }

    pub fn run(&self, script: &str) -> String {
        run_in(&self.directory, script)
    }

    pub fn read(&self, file: &str) -> Vec<u8> {
        fs::read(self.directory.join(file)).unwrap()
    }

    /// Writes the output of `script` to the `authorized_keys` of `deploy`.
    pub fn authorize(&self, script: &str) {
        self.run(&format!(
            "mkdir -p home/deploy/.ssh; ({script}) >{KEY_FILE}; chown -R {DEPLOY_ID}:{DEPLOY_ID} home/deploy"
        ));
    }

    /// The number of lines that Revolve has written for `deploy`.
    pub fn managed_key_count(&self) -> usize {
        String::from_utf8_lossy(&self.read(KEY_FILE)).matches("managed-by-revolve").count()
    }
}

pub struct SshStage {
    pub servers: Vec<SshServer>,
    deployment: Deployment,
    pub directory: TempDir,
}

impl Deref for SshStage {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.deployment
    }
}

impl SshStage {
    pub async fn start(server_count: usize) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let servers = start_servers(directory.path(), server_count).await;
        let environment =
            vec![("REVOLVE_PAUSE_FILE".into(), directory.path().join("pause").display().to_string())];
        let cluster = Cluster::start_with(Setup { environment, ..Setup::default() }).await;
        Self { servers, deployment: Deployment::new(cluster), directory }
    }

    pub fn target(&self, params: &[(&str, &str)]) -> v1::Target {
        let hosts = self.servers.iter().map(SshServer::address).collect::<Vec<_>>().join(",");
        let known_hosts = self.run("cat known_hosts");
        let defaults = [
            ("hosts", &*hosts),
            ("known_hosts", &known_hosts),
            ("login_user", "revolve"),
            ("connect_timeout", "20s"),
        ];
        v1::Target {
            name: TARGET.into(),
            provider: "ssh".into(),
            params: defaults
                .iter()
                .chain(params)
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
            access: [("private_key".into(), self.run("cat revolve"))].into(),
            ..v1::Target::default()
        }
    }

    /// Declares the resources with a schedule that waits for no consumer.
    pub async fn declare(&self, target: v1::Target, credential: v1::Credential) -> Result<(), String> {
        let resources = vec![
            stage::identity().into(),
            target.into(),
            credential.into(),
            stage::schedule(stage::no_overlap()).into(),
        ];
        let response = self.client.apply(v1::ApplyRequest { resources, ..Default::default() }).await;
        response.map(drop).map_err(|error| error.to_string())
    }

    pub fn run(&self, script: &str) -> String {
        run_in(self.directory.path(), script)
    }

    pub fn write_private(&self, name: &str, text: &str) {
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    }

    pub async fn save_current_key(&self, name: &str) {
        let secret = self.client.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await;
        self.write_private(name, &secret.unwrap().secrets["private_key"]);
    }

    /// Whether the server accepts the key in the file `key`. Panics if it neither accepts nor refuses it.
    pub fn accepts(&self, server: &SshServer, key: &str) -> bool {
        match log_in(self.directory.path(), server.port, key) {
            Ok(_) => true,
            Err(error) if error.trim() == "deploy@127.0.0.1: Permission denied (publickey)." => false,
            Err(error) => panic!("{error}"),
        }
    }

    pub fn accepted_by(&self, key: &str) -> Vec<bool> {
        self.servers.iter().map(|server| self.accepts(server, key)).collect()
    }

    pub async fn wait_for_failure(&self, id: &str, cause: &str) -> v1::Rotation {
        self.wait_for_rotation_state(id, cause, |rotation| rotation.failure.contains(cause)).await
    }
}

/// Starts up to three servers. Each is trusted by another type of host key.
pub async fn start_servers(directory: &Path, server_count: usize) -> Vec<SshServer> {
    run_in(directory, "for name in revolve colleague; do ssh-keygen -q -N '' -t ed25519 -f $name; done");
    let mut servers = Vec::new();
    for key_type in &["ed25519", "ecdsa", "rsa"][..server_count] {
        let mut server = SshServer { process: None, directory: directory.join(key_type), port: port::free() };
        fs::create_dir(&server.directory).unwrap();
        server.run(CREATE_HOST);
        server.run(&format!("echo \"[127.0.0.1]:{} $(cat {key_type}.pub)\" >>../known_hosts", server.port));
        server.start().await;
        servers.push(server);
    }
    servers
}

/// The credential of `deploy`. It takes over `adopted_key` unless that is empty.
pub fn credential(adopted_key: &str) -> v1::Credential {
    let credential = stage::credential(&Strategy::Overlapping { username: "deploy".into() });
    v1::Credential { adopt_password: adopted_key.into(), ..credential }
}

/// Runs `id -un` as `deploy`, with the files `key` and `known_hosts` in `directory`.
pub fn log_in(directory: &Path, port: u16, key: &str) -> Result<String, String> {
    try_run_in(directory, &login_command(port, key))
}

pub fn login_command(port: u16, key: &str) -> String {
    let options = "-F none -oBatchMode=yes -oIdentitiesOnly=yes -oIdentityAgent=none -oStrictHostKeyChecking=yes \
                   -oUserKnownHostsFile=known_hosts -oKexAlgorithms=curve25519-sha256 -oLogLevel=ERROR";
    format!("ssh {options} -p {port} -i {key} deploy@127.0.0.1 id -un")
}

fn run_in(directory: &Path, script: &str) -> String {
    try_run_in(directory, script).unwrap_or_else(|error| panic!("{script}\n{error}"))
}

pub fn try_run_in(directory: &Path, script: &str) -> Result<String, String> {
    let output = Command::new("sh")
        .args(["-ec", &format!("umask 022; {script}")])
        .current_dir(directory)
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
