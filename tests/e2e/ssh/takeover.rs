//! Taking over keys that already exist.

use harness::{
    eventually,
    stage::{CREDENTIAL, TARGET, WITHIN, identity},
};
use revolve_client::v1;

use super::fixture::{KEY_FILE, SshStage, credential, log_in};

#[tokio::test]
async fn an_existing_key_is_replaced_without_losing_its_restrictions() {
    let stage = SshStage::start(1).await;
    let (server, options) = (&stage.servers[0], r#"restrict,command="echo only backups""#);
    let key = stage.run("ssh-keygen -q -N '' -t rsa -b 2048 -m PEM -f old; cat old").replace('\n', "\r\n");
    server.authorize(&format!("cat ../revolve.pub; printf '{options} '; cat ../old.pub"));
    let login_user = ("login_user", "deploy");
    assert_refused(
        &stage,
        stage.target(&[login_user]),
        credential(&key),
        &format!("`key_options` to `{options}`"),
    )
    .await;

    stage.declare(stage.target(&[login_user, ("key_options", options)]), credential(&key)).await.unwrap();
    let check = stage.cluster.cli(["leak", "check", stage.directory.path().join("old").to_str().unwrap()]);
    assert_eq!(check.status.code(), Some(2), "the original file is recognized: {check:?}");
    stage.save_current_key("adopted").await;
    assert!(stage.accepts(server, "adopted"));
    stage.rotate().await;
    stage.save_current_key("new").await;
    assert!(!stage.accepts(server, "old"));
    assert_eq!(log_in(stage.directory.path(), server.port, "new").unwrap(), "only backups\n");
}

#[tokio::test]
async fn a_key_that_is_listed_in_another_file_is_not_adopted() {
    let stage = SshStage::start(1).await;
    stage.servers[0]
        .run(r#"(printf 'command="echo only backups" '; cat ../colleague.pub) >home/keys/deploy"#);
    let adopting = credential(&stage.run("cat colleague"));
    assert_refused(&stage, stage.target(&[]), adopting, "is not listed in `.ssh/authorized_keys`").await;
}

#[tokio::test]
async fn unusable_keys_are_refused_with_the_cause() {
    let stage = SshStage::start(1).await;
    for (script, cause) in [
        ("ssh-keygen -q -N passphrase -t ed25519 -f a; cat a", "is encrypted"),
        ("ssh-keygen -q -N passphrase -t ecdsa -m PEM -f b; cat b", "is encrypted"),
        ("ssh-keygen -q -N passphrase -t ecdsa -m PKCS8 -f c; cat c", "is encrypted"),
        ("cat colleague.pub", "is a public key"),
        ("head -n 4 colleague", "damaged or incomplete"),
        ("head -n 3 colleague; tail -n +4 revolve", "damaged or incomplete"),
        ("cat colleague revolve", "but found 2"),
        ("echo hunter2", "but found 0"),
    ] {
        let key = stage.run(script);
        let as_access =
            v1::Target { access: [("private_key".into(), key.clone())].into(), ..stage.target(&[]) };
        for (target, credential) in [(stage.target(&[]), credential(&key)), (as_access, credential(""))] {
            let refusal = stage.declare(target, credential).await.unwrap_err();
            assert!(refusal.contains(cause), "{script}: {refusal}");
            assert!(!key.lines().any(|line| !line.is_empty() && refusal.contains(line)), "{refusal}");
        }
    }
    assert_refused(
        &stage,
        stage.target(&[]),
        credential(&stage.run("cat colleague")),
        &format!("{}: permission denied", stage.servers[0].address()),
    )
    .await;
}

#[tokio::test]
async fn the_key_that_revolve_logs_in_with_rotates_only_with_access_for() {
    let stage = SshStage::start(1).await;
    stage.servers[0].authorize("cat ../revolve.pub");
    let (target, credential) =
        (stage.target(&[("login_user", "deploy")]), credential(&stage.run("cat revolve")));
    assert_refused(&stage, target.clone(), credential.clone(), "would lock Revolve out").await;

    let access_for = format!("target/{TARGET}#private_key");
    stage.declare(target, v1::Credential { access_for, ..credential }).await.unwrap();
    stage.rotate().await;
    stage.rotate().await;
    assert_eq!((stage.accepted_by("revolve"), stage.servers[0].managed_key_count()), (vec![false], 1));
}

#[tokio::test]
async fn a_second_target_follows_the_own_key_or_stops_its_rotation() {
    let stage = SshStage::start(2).await;
    stage.servers.iter().for_each(|server| server.authorize("cat ../revolve.pub"));
    let [first, second] = [0, 1].map(|index| stage.servers[index].address());
    let target = |hosts: &str| stage.target(&[("login_user", "deploy"), ("hosts", hosts)]);
    let other = |hosts: &str| v1::Target { name: "other".into(), ..target(hosts) };
    let access_for = format!("target/{TARGET}#private_key");
    let own = v1::Credential { access_for, ..credential(&stage.run("cat revolve")) };
    let check = |kind: &str, name: &str| stage.cluster.cli([kind, "check", name, "-o", "json"]);

    let forced = stage.target(&[("login_user", "deploy"), ("key_options", r#"command="backup""#)]);
    assert_refused(&stage, forced, own.clone(), "which needs a shell").await;

    stage.declare(target(&first), own).await.unwrap();
    stage.apply(vec![other(&format!("{first},{second}")).into()]).await;
    let output = check("credential", CREDENTIAL);
    assert!(format!("{output:?}").contains("would lock Revolve out there"), "{output:?}");

    stage.apply(vec![other(&first).into()]).await;
    stage.rotate().await;
    assert_eq!(stage.accepted_by("revolve"), [false, true]);
    let output = check("target", "other");
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
async fn options_that_were_added_by_hand_stop_a_rotation() {
    let stage = SshStage::start(1).await;
    stage.declare(stage.target(&[("key_options", "no-pty")]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.servers[0].run(&format!(r#"sed -i 's/^no-pty/&,command="id"/' {KEY_FILE}"#));
    stage.wait_for_failure(&stage.trigger().await, r#"`key_options` to `no-pty,command="id"`"#).await;
}

#[tokio::test]
async fn options_that_the_replacement_of_a_revoked_key_lacks_are_a_finding() {
    let stage = SshStage::start(1).await;
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    stage.rotate().await;
    stage.servers[0].run(&format!("sed -i 's/^/no-pty /' {KEY_FILE}"));
    assert!(!stage.cluster.cli(["credential", "check", CREDENTIAL]).status.success());

    let revoked = stage.cluster.cli(["revoke", CREDENTIAL, "--yes"]);
    assert_eq!(revoked.status.code(), Some(2), "{revoked:?}");
    assert!(
        String::from_utf8_lossy(&revoked.stdout).contains("refused except at open sessions"),
        "{revoked:?}"
    );
    stage.save_current_key("replacement").await;
    assert_eq!(stage.accepted_by("replacement"), [true]);
    let findings = stage.cluster.cli(["finding", "list", "--kind=rights-changed", "--output=json"]).stdout;
    assert!(String::from_utf8_lossy(&findings).contains("no-pty"), "{}", String::from_utf8_lossy(&findings));
}

/// Repeats a dry run until it is refused, because `apply` only warns if a busy host responds too late.
async fn assert_refused(stage: &SshStage, target: v1::Target, credential: v1::Credential, cause: &str) {
    let resources = vec![identity().into(), target.into(), credential.into()];
    let request = v1::ApplyRequest { resources, dry_run: true, ..Default::default() };
    let refusal =
        eventually("a refusal", WITHIN, async || stage.client.apply(request.clone()).await.err()).await;
    assert!(refusal.to_string().contains(cause), "{refusal}");
}
