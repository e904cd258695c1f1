//! An account's file of authorized keys on one host.
//!
//! The remote command is a constant. Names, paths and content are sent on its standard input, so no shell parses them.

use provider_sdk::{Probe, shell::shell_quote};

use crate::{
    connection::{HostError, SshConnection},
    provider::SshProvider,
    settings::SshHost,
};

/// Runs the script in `$1` as the user on the first line of the input, so that an edit has only that user's rights.
const RUN_AS_OWNER: &str = r#"IFS= read -r owner; cd /; PATH=$PATH:/usr/sbin:/sbin
if [ "$(id -un)" = "$owner" ]; then exec /bin/sh -c "$1"; fi
if [ "$(id -u)" = 0 ] && command -v runuser >/dev/null; then exec runuser -u "$owner" -- /bin/sh -c "$1"; fi
exec sudo -n -u "$owner" -- /bin/sh -c "$1""#;
const SCRIPT: &str = include_str!("key_file.sh");
/// These enclose the script's output, because a login shell may print text of its own.
const OUTPUT_START: &[u8] = b"revolve-output:";
const OUTPUT_END: &[u8] = b":revolve-end";
/// The script's exit status if the file is locked, or has changed since it was read.
const CONFLICT_STATUS: u32 = 75;
const MAX_EDIT_ATTEMPTS: usize = 4;
const MAX_ERROR_CHARS: usize = 300;

pub(crate) struct KeyFile<'a> {
    pub(crate) content: Vec<u8>,
    checksum: String,
    connection: SshConnection<'a>,
    account: &'a str,
    owner: &'a str,
    path: String,
}

impl<'a> KeyFile<'a> {
    /// Reads the file, and checks that it can be replaced. A missing file is empty.
    pub(crate) async fn open(
        provider: &'a SshProvider,
        host: &SshHost,
        account: &'a str,
    ) -> Result<Self, HostError> {
        let mut file = Self {
            content: Vec::new(),
            checksum: String::new(),
            connection: provider.connect_as_login_user(host).await?,
            account,
            owner: provider.settings.file_owner.as_deref().unwrap_or(account),
            path: provider.settings.authorized_keys_file.replace("%u", account),
        };
        file.read().await?;
        Ok(file)
    }

    /// Replaces the file atomically, and starts over if another program has changed it in the meantime.
    pub(crate) async fn edit(mut self, change: impl Fn(&[u8]) -> Vec<u8>) -> Result<(), HostError> {
        for _ in 0..MAX_EDIT_ATTEMPTS {
            let changed = change(&self.content);
            if changed == self.content {
                return Ok(());
            }
            match self.run_script(&format!("write {} {}", changed.len(), self.checksum), &changed).await {
                Err(HostError::Contended) => self.read().await?,
                written => return written.map(drop),
            }
        }
        Err(HostError::Contended)
    }

    async fn read(&mut self) -> Result<(), HostError> {
        let output = self.run_script("read", &[]).await?;
        let mut parts = output.splitn(2, |byte| *byte == b'\n');
        self.checksum = String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned();
        self.content = parts.next().unwrap_or_default().to_vec();
        Ok(())
    }

    async fn run_script(&self, action: &str, content: &[u8]) -> Result<Vec<u8>, HostError> {
        let Self { owner, account, path, .. } = self;
        let command = format!("/bin/sh -c {} revolve {}", shell_quote(RUN_AS_OWNER), shell_quote(SCRIPT));
        let arguments = format!("{owner}\n{account}\n{path}\n{action}\n");
        let output = self.connection.run(&command, [arguments.as_bytes(), content].concat()).await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let cause = match (output.status, script_output(&output.stdout), stderr.trim().lines().last()) {
            (0, Some(output), _) => return Ok(output.to_vec()),
            (CONFLICT_STATUS, ..) => return Err(HostError::Contended),
            (1.., _, Some(line)) => line.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect(),
            _ => "`login_user` needs a POSIX shell, and no forced command".to_owned(),
        };
        Err(HostError::Rejected(format!("cannot edit `{path}` as `{owner}`: {cause}")))
    }
}

impl SshProvider {
    pub(crate) async fn connect_as_login_user(&self, host: &SshHost) -> Result<SshConnection<'_>, HostError> {
        let user = &self.settings.login_user;
        let mut connection = SshConnection::open(&self.settings, host).await?;
        if connection.log_in(user, &self.login_key).await? != Probe::Live {
            return Err(HostError::LoginRefused(user.clone()));
        }
        Ok(connection)
    }
}

fn script_output(stdout: &[u8]) -> Option<&[u8]> {
    let start = stdout.windows(OUTPUT_START.len()).position(|window| window == OUTPUT_START)?;
    let end = stdout.windows(OUTPUT_END.len()).rposition(|window| window == OUTPUT_END)?;
    stdout.get(start + OUTPUT_START.len()..end)
}
