//! Fails each call to two SSH hosts in turn.

use std::fs;

use harness::sweep::{FaultSweep, SweptCalls, WireProtocol};

use super::{fixture::SshStage, password};

/// A relay sees only connections, so the hosts run each of Revolve's commands through this script.
const FAILING_COMMAND: &str = r#"case $fault in
  Cut) bash -c "$SSH_ORIGINAL_COMMAND" >/dev/null 2>&1; kill -KILL $PPID ;;
  Deny) echo 'sudo: a password is required' >&2; exit 1 ;;
  *) exec bash -c "$SSH_ORIGINAL_COMMAND" ;;
esac"#;

#[tokio::test]
async fn keys() {
    sweep(SshStage::start(2).await, &[], &["deploy"]).await;
}

#[tokio::test]
async fn passwords() {
    sweep(password::start(2).await, &[("secret", "password")], &password::alternating_users().usernames())
        .await;
}

async fn sweep(mut stage: SshStage, params: &[(&str, &str)], accounts: &[&str]) {
    let (calls, mut target) = (SweptCalls::default(), stage.target(params));
    for server in &mut stage.servers {
        let script = format!(
            "call=\"command $(cksum <<<\"$SSH_ORIGINAL_COMMAND\")\"; {}\n{FAILING_COMMAND}",
            calls.shell_hook()
        );
        fs::write(server.directory.join("home/command"), script).unwrap();
        server.stop();
        server.run("chmod 644 home/command; printf 'Match User revolve\\nForceCommand exec bash /home/command\\n' >>config");
        server.start().await;
        let relay = calls.relay(WireProtocol::Opaque, server.port);
        for value in target.params.values_mut() {
            *value = value.replace(&format!(":{}", server.port), &format!(":{relay}"));
        }
    }
    let access = [("private_key", target.access["private_key"].as_str())];
    FaultSweep::for_accounts(&calls, "ssh", target.params, &access, accounts).run().await;
}
