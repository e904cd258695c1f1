//! Runs a shell script on a host.
//!
//! The remote command is a constant. Names, paths and secrets are sent on its standard input, so no shell parses them
//! and no process list shows them.

use provider_sdk::shell::shell_quote;

use crate::connection::{HostError, SshConnection};

/// Runs the script in `$1` as the user on the first line of the input, so that it has only that user's rights. The
/// script's arguments are the addresses and ports of the connection, which sudo removes from the environment.
const RUN_AS_USER: &str = r#"IFS= read -r user; cd /; PATH=$PATH:/usr/sbin:/sbin
set -- /bin/sh -c "$1" revolve $SSH_CONNECTION
if [ "$(id -un)" = "$user" ]; then exec "$@"; fi
if [ "$(id -u)" = 0 ] && command -v runuser >/dev/null; then exec runuser -u "$user" -- "$@"; fi
exec sudo -n -u "$user" -- "$@""#;
/// These enclose the script's output, because a login shell may print text of its own.
const OUTPUT_START: &[u8] = b"revolve-output:";
const OUTPUT_END: &[u8] = b":revolve-end";
/// The script's exit status if a file is locked, or has changed since it was read.
const CONFLICT_STATUS: u32 = 75;
const MAX_ERROR_CHARS: usize = 300;

impl SshConnection<'_> {
    /// Returns the script's output. `purpose` follows "cannot" in the message of a failure.
    pub(crate) async fn run_script(
        &self,
        script: &str,
        user: &str,
        input: &[u8],
        purpose: &str,
    ) -> Result<Vec<u8>, HostError> {
        let command = format!("/bin/sh -c {} revolve {}", shell_quote(RUN_AS_USER), shell_quote(script));
        let output = self.run(&command, [user.as_bytes(), b"\n", input].concat()).await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let cause = match (output.status, script_output(&output.stdout), stderr.trim().lines().last()) {
            (0, Some(output), _) => return Ok(output.to_vec()),
            (CONFLICT_STATUS, ..) => return Err(HostError::Contended),
            (1.., _, Some(line)) => line.chars().filter(|c| !c.is_control()).take(MAX_ERROR_CHARS).collect(),
            _ => "`login_user` needs a POSIX shell, and no forced command".to_owned(),
        };
        Err(HostError::Rejected(format!("cannot {purpose} as `{user}`: {cause}")))
    }
}

fn script_output(stdout: &[u8]) -> Option<&[u8]> {
    let start = stdout.windows(OUTPUT_START.len()).position(|window| window == OUTPUT_START)?;
    let end = stdout.windows(OUTPUT_END.len()).rposition(|window| window == OUTPUT_END)?;
    stdout.get(start + OUTPUT_START.len()..end)
}
