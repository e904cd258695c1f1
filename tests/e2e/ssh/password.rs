//! The passwords of Unix accounts, with PAM. The first host offers `password`, and the second `keyboard-interactive`.

use std::{path::Path, sync::Arc};

use harness::{
    eventually,
    stage::{
        self, CREDENTIAL, TARGET, WITHIN,
        revocation::{revoke, wait_for_revocation_state},
    },
};
use model::resource::{
    credential::Strategy,
    target::{SecretPolicy, Target},
};
use provider_conformance::{CheckVerdict, ConformanceSuite};
use provider_sdk::{Material, NodeSettings};
use revolve_client::v1;
use workers::RealTools;

use super::{
    fixture::{SshServer, SshStage, try_run_in},
    rotation::{Traffic, start_agent, wait_until_proven},
};

const ADOPTED: &str = r#"a:b \n$(exit 1) '"é"#;

#[tokio::test]
async fn both_strategies_pass_the_conformance_suite() {
    let stage = start(2).await;
    for (strategy, login_user) in [(single_user(), "root"), (alternating_users(), "revolve")] {
        let declared = stage.target(&[("secret", "password"), ("login_user", login_user)]);
        let suite = ConformanceSuite {
            target: Target {
                name: TARGET.parse().unwrap(),
                provider: declared.provider,
                params: declared.params.into_iter().collect(),
                admin: None,
                secrets: SecretPolicy::default(),
                break_glass_roles: Vec::new(),
                network: None,
                profile: None,
                without_approver: None,
                requires_review: None,
            },
            access: Some(Material::new([("private_key".to_owned(), stage.run("cat revolve").into())])),
            strategy,
            tools: Arc::new(RealTools { node: NodeSettings::default() }),
            application: None,
            outage: None,
            step_timeout: WITHIN,
        };
        let reports = suite.run(&mut |report| println!("{report:?}")).await;
        assert!(
            !reports.iter().any(|report| matches!(report.verdict, CheckVerdict::Failed(_))),
            "{reports:#?}"
        );
    }
}

#[tokio::test]
async fn no_login_fails_through_three_rotations_and_keys_keep_working() {
    let stage = start(2).await;
    adopt(&stage, &alternating_users()).await;
    let _agent = start_agent(&stage, "{{username}}:{{password}}").await;
    stage.run("cp askpass app");
    let app = stage.directory.path().join("app");
    let traffic: Vec<_> =
        stage.servers.iter().map(|server| Traffic::start(&app, server.port, log_in)).collect();
    for _ in 0..3 {
        save_current(&stage, "old").await;
        stage.rotate().await;
        assert_eq!(accepted_by(&stage, "old"), [false; 2]);
    }
    traffic.into_iter().for_each(Traffic::assert_no_failure);
    assert_eq!(stage.servers[0].run("grep ^deploy: etc/shadow | cut -d: -f2"), "*\n");
    assert_eq!(stage.accepted_by("colleague"), [true; 2]);
}

#[tokio::test]
async fn a_host_that_is_down_delays_a_rotation_but_catches_up_after_a_revocation() {
    for strategy in [single_user(), alternating_users()] {
        let mut stage = start(2).await;
        adopt(&stage, &strategy).await;
        let stopped = stage.servers[1].address();
        stage.servers[1].stop();
        let id = stage.trigger().await;
        stage.wait_for_failure(&id, &stopped).await;
        assert!(accepts(&stage, &stage.servers[0], "adopted"));
        stage.servers[1].start().await;
        stage.wait_until_settled(&id).await;
        save_current(&stage, "leaked").await;

        stage.servers[1].stop();
        let id = revoke(&stage, "key-compromise", 3_600_000).await;
        eventually("the replacement", WITHIN, async || {
            stage.versions().await.contains(&(3, "active".into()))
        })
        .await;
        save_current(&stage, "new").await;
        assert!(accepts(&stage, &stage.servers[0], "new") && !accepts(&stage, &stage.servers[0], "leaked"));
        wait_for_revocation_state(&stage, &id, "unproven at the stopped host", |status| {
            status.evidence.iter().any(|row| row.refused_ms == 0 && format!("{row:?}").contains(&stopped))
        })
        .await;

        stage.servers[1].start().await;
        wait_until_proven(&stage, &id).await;
        assert_eq!([accepted_by(&stage, "new"), accepted_by(&stage, "leaked")], [[true; 2], [false; 2]]);
    }
}

#[tokio::test]
async fn the_check_names_what_would_break_a_login() {
    let stage = start(1).await;
    adopt(&stage, &alternating_users()).await;
    let server = &stage.servers[0];
    server.run("mkdir saved; cp -a etc/group etc/shadow etc/ssh etc/sudoers saved");
    for (change, cause) in [
        ("sed -i s/,deploy_b// etc/group", "`groups` loses `release`"),
        ("echo 'deploy_b ALL=(root) /bin/ls' >>etc/sudoers", "`sudo` gains"),
        (r"printf 'Match User deploy_b\nForceCommand id\n' >>config", "forcecommand id"),
        ("echo 'NoSuchOption yes' >>config", "sshd -T failed"),
        ("echo 'Defaults !root_sudo' >>etc/sudoers", "sudo -l failed"),
        ("echo 'DenyUsers *_b' >>config", "DenyUsers"),
        ("sed -i /^deploy_b/d etc/shadow", "not in /etc/shadow"),
        ("sed -i 's/^deploy_b:!/&$6$a$b/' etc/shadow", "usermod -U deploy_b"),
        ("sed -i '/^deploy_b/s/:$/1:/' etc/shadow", "the account has expired"),
        ("sed -i 's/^deploy_b:!:/&0/' etc/shadow", "`deploy_b` has expired"),
        ("sed -i 's/^deploy_b:!:::/deploy_b:!:99999::7/' etc/shadow", "expire after 7 days"),
    ] {
        server.run(change);
        assert_check_reports(&stage, cause).await;
        server.run("cp -a saved/. etc");
    }
}

#[tokio::test]
async fn a_host_without_password_logins_stops_a_rotation_and_proves_no_refusal() {
    let mut stage = start(2).await;
    adopt(&stage, &single_user()).await;
    stage.servers[1].stop();
    stage.servers[1].run(r"printf 'Match User deploy\nKbdInteractiveAuthentication no\n' >>config");
    stage.servers[1].start().await;
    let (cause, before) = ("offers no password login", stage.run("cat */etc/shadow"));
    assert_check_reports(&stage, cause).await;
    stage.wait_for_failure(&stage.trigger().await, cause).await;
    assert_eq!(stage.run("cat */etc/shadow"), before);

    let id = revoke(&stage, "key-compromise", 3_600_000).await;
    wait_for_revocation_state(&stage, &id, "unproven", |status| {
        status.evidence.iter().any(|row| row.refused_ms == 0 && format!("{row:?}").contains(cause))
    })
    .await;
}

#[tokio::test]
async fn a_failure_to_restore_the_current_password_is_reported() {
    let stage = start(1).await;
    adopt(&stage, &single_user()).await;
    // chpasswd needs this name for its temporary file.
    stage.servers[0].run("mkdir etc/shadow+");
    stage.wait_for_failure(&stage.trigger().await, "failed to restore the current password").await;
}

#[tokio::test]
async fn a_password_cannot_have_two_lines_or_replace_the_key_of_revolve() {
    let stage = start(1).await;
    for (password, access_for, cause) in [
        ("one\ndeploy_b:two", String::new(), "one line"),
        (ADOPTED, format!("target/{TARGET}#private_key"), "logs in with a key"),
    ] {
        let credential = v1::Credential {
            adopt_password: password.into(),
            access_for,
            ..stage::credential(&single_user())
        };
        let refusal = stage.declare(stage.target(&[("secret", "password")]), credential).await.unwrap_err();
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[tokio::test]
async fn a_revocation_fails_while_the_target_is_switched_to_keys() {
    let stage = start(1).await;
    adopt(&stage, &single_user()).await;
    stage.apply(vec![stage.target(&[]).into()]).await;
    let cause = "`secret` has changed";
    assert_check_reports(&stage, cause).await;
    revoke(&stage, "key-compromise", 3_600_000).await;
    eventually(cause, WITHIN, async || stage.rotations().await.iter().any(|it| it.failure.contains(cause)))
        .await;
    assert_eq!(accepted_by(&stage, "adopted"), [true]);
}

#[tokio::test]
async fn a_renamed_host_keeps_its_password_when_another_host_is_removed() {
    let stage = start(2).await;
    adopt(&stage, &single_user()).await;
    let renamed = format!("localhost:{}", stage.servers[0].port);
    let known_hosts = stage.run("sed s/127.0.0.1/localhost/ known_hosts");
    let params = [("secret", "password"), ("hosts", &renamed), ("known_hosts", &known_hosts)];
    stage.apply(vec![stage.target(&params).into()]).await;
    stage.trigger().await;
    eventually("the removed host to be reported", WITHIN, async || {
        let status = format!("{:?} {:?}", stage.status().await, stage.credential().await);
        if status.contains("only renamed") { Ok(()) } else { Err(status) }
    })
    .await;
    save_current(&stage, "new").await;
    assert!(accepts(&stage, &stage.servers[0], "new"));
}

fn single_user() -> Strategy {
    Strategy::SingleUser { username: "deploy".into() }
}

pub(super) fn alternating_users() -> Strategy {
    Strategy::AlternatingUsers { usernames: ["deploy".into(), "deploy_b".into()] }
}

pub(super) async fn start(server_count: usize) -> SshStage {
    let mut stage = SshStage::start(server_count).await;
    for (server, disabled) in stage.servers.iter_mut().zip(["KbdInteractive", "Password"]) {
        server.stop();
        server.run(include_str!("password_host.sh"));
        server.run(&format!("echo {disabled}Authentication no >>config"));
        server.start().await;
    }
    stage
}

/// Gives `deploy` the login in the file `adopted`, and declares a credential that takes it over.
async fn adopt(stage: &SshStage, strategy: &Strategy) {
    stage.write_private("adopted", &format!("deploy:{ADOPTED}\n"));
    for server in &stage.servers {
        server
            .run("unshare --mount sh -c 'mount --bind etc /etc && /usr/sbin/chpasswd -c SHA512' <../adopted");
    }
    let credential = v1::Credential { adopt_password: ADOPTED.into(), ..stage::credential(strategy) };
    stage.declare(stage.target(&[("secret", "password")]), credential).await.unwrap();
}

async fn save_current(stage: &SshStage, file: &str) {
    let login = stage.secret().await;
    stage.write_private(file, &format!("{}:{}", login.username, login.password));
}

/// Repeats the check, because a busy host can respond too late.
async fn assert_check_reports(stage: &SshStage, cause: &str) {
    eventually(cause, WITHIN, async || {
        let output = format!("{:?}", stage.cluster.cli(["credential", "check", CREDENTIAL, "-o", "json"]));
        if output.contains(cause) { Ok(()) } else { Err(output) }
    })
    .await;
}

/// Runs `id -un` with the login in `file`, which has the form `USER:PASSWORD`.
fn log_in(directory: &Path, port: u16, file: &str) -> Result<String, String> {
    let command = format!(
        "PASSWORD=$(cut -d: -f2- {file}) SSH_ASKPASS=./askpass SSH_ASKPASS_REQUIRE=force ssh -F none \
         -oPubkeyAuthentication=no -oNumberOfPasswordPrompts=1 -oStrictHostKeyChecking=yes \
         -oUserKnownHostsFile=known_hosts -oKexAlgorithms=curve25519-sha256 -oLogLevel=ERROR \
         -p {port} -l $(cut -d: -f1 {file}) 127.0.0.1 id -un"
    );
    try_run_in(directory, &command)
}

fn accepts(stage: &SshStage, server: &SshServer, file: &str) -> bool {
    log_in(stage.directory.path(), server.port, file)
        .inspect_err(|error| assert!(error.contains("Permission denied"), "{error}"))
        .is_ok()
}

fn accepted_by(stage: &SshStage, file: &str) -> Vec<bool> {
    stage.servers.iter().map(|server| accepts(stage, server, file)).collect()
}
