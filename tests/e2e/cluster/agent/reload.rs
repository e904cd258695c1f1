//! After a signal, an old worker may answer the check before the application fails on the new value.

use harness::stage::{CREDENTIAL, WITHIN};
use harness::{Child, eventually};

use super::{AgentEnv, CONSUMER, read};

/// While `broken` exists, it counts its runs and passes only the first.
const CHECK: &str = "#!/bin/bash\n[ -e broken ] || exit 0\necho >>runs\n[ $(wc -l <runs) -eq 1 ]";

#[tokio::test]
async fn a_check_that_passes_only_once_after_a_signal_earns_no_acknowledgement() {
    for uses_agent in [true, false] {
        let env = AgentEnv::start().await;
        env.write("check", CHECK, 0o700);
        env.rotate_to(1).await;
        let _processes = if uses_agent { vec![env.application(), env.agent()] } else { vec![exec(&env)] };
        eventually("the instance to serve", WITHIN, async || {
            super::rollout::instances_with(&env, &["serving"]).await.len() == 1
        })
        .await;

        env.write("broken", "", 0o600);
        let id = env.trigger().await;
        eventually("more checks", WITHIN, async || read(&env.path("runs")).lines().count() >= 3).await;
        assert_eq!(env.rotation(&id).await.waiting_for, [CONSUMER]);

        std::fs::remove_file(env.path("broken")).unwrap();
        env.wait_until_settled(&id).await;
    }
}

fn exec(env: &AgentEnv) -> Child {
    let mut command = env.revolve(["exec", "--credential", CREDENTIAL, "--consumer", CONSUMER]);
    command.args(["--on-rotation", "signal", "HUP", "--files", "files", "--check"]).arg(env.path("check"));
    command.args(["--", "bash", "-c", "trap : HUP; while kill -0 $PPID; do sleep 0.2 & wait $!; done"]);
    Child::spawn("exec", env.folder.path(), command)
}
