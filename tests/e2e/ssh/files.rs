//! How `authorized_keys` is edited.

use std::fs::File;

use harness::{eventually, stage::WITHIN};

use super::fixture::{DEPLOY_ID, KEY_FILE, SshStage, credential, try_run_in};

#[tokio::test]
async fn other_lines_the_link_the_owner_and_the_mode_are_preserved() {
    let stage = SshStage::start(1).await;
    let server = &stage.servers[0];
    server.authorize(r#"printf '# caf\351\r\n\r\ncommand="echo a b" %s' "$(cat ../colleague.pub)""#);
    let name = r#"-a b'"$(exit 1)`exit 1`;\n*"#;
    server.run(&format!("mv {KEY_FILE} home/deploy/real; ln -s ../real {KEY_FILE}; chmod 440 {KEY_FILE}"));
    std::os::unix::fs::symlink("real", server.directory.join("home/deploy").join(name)).unwrap();
    let before = server.read(KEY_FILE);

    let params = [("login_user", "root"), ("authorized_keys_file", name), ("key_type", "ecdsa")];
    stage.declare(stage.target(&params), credential("")).await.unwrap();
    stage.rotate().await;
    stage.rotate().await;
    stage.save_current_key("key").await;
    assert!(stage.accepts(server, "key") && stage.accepts(server, "colleague"));
    assert_eq!(server.managed_key_count(), 1);
    let after = server.read(KEY_FILE);
    let others = after.split_inclusive(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"ecdsa-"));
    assert_eq!(others.collect::<Vec<_>>().concat(), before);
    assert_eq!(server.run("stat -c %u:%g:%a home/deploy/real"), format!("{DEPLOY_ID}:{DEPLOY_ID}:440\n"));
    assert_eq!(server.run("cd home/deploy; echo real*"), "real real.lock\n");
}

#[tokio::test]
async fn a_line_that_is_added_during_an_edit_is_kept() {
    let stage = SshStage::start(1).await;
    let server = &stage.servers[0];
    server.authorize(&format!("touch {KEY_FILE}.lock"));
    let lock = File::open(server.directory.join(format!("{KEY_FILE}.lock"))).unwrap();
    lock.lock().unwrap();
    stage.declare(stage.target(&[]), credential("")).await.unwrap();
    let id = stage.trigger().await;
    eventually("the edit to wait for the lock", WITHIN, async || {
        server.run("ls home/deploy/.ssh").lines().count() > 2
    })
    .await;
    assert_eq!(server.managed_key_count(), 0);
    server.run(&format!("cat ../colleague.pub >>{KEY_FILE}"));
    drop(lock);
    stage.wait_until_settled(&id).await;
    assert!(stage.accepts(server, "colleague"));
}

#[tokio::test]
async fn missing_rights_are_reported_and_root_edits_only_its_own_directories() {
    let stage = SshStage::start(1).await;
    let (root, owner, central) =
        (("login_user", "root"), ("file_owner", "root"), ("authorized_keys_file", "/home/keys/%u"));
    for (params, cause) in [
        (&[("login_user", "deploy")][..], "`deploy` cannot log in"),
        (&[owner, central], "sudo: a password is required"),
        (&[root, central], "/home/keys is missing or not writable"),
        (&[root, owner], "/home/deploy belongs to deploy"),
    ] {
        stage.declare(stage.target(params), credential("")).await.unwrap();
        let output = stage.cluster.cli(["credential", "check", harness::stage::CREDENTIAL, "-o", "json"]);
        assert!(format!("{output:?}").contains(cause), "{cause}: {output:?}");
    }
    stage.declare(stage.target(&[root, owner, central]), credential("")).await.unwrap();
    stage.rotate().await;
    assert_eq!(stage.servers[0].run("stat -c %u:%a home/keys/deploy"), "0:644\n");
}

#[tokio::test]
async fn a_key_in_a_file_that_sshd_ignores_is_not_published_and_an_abort_removes_it() {
    let stage = SshStage::start(1).await;
    stage.declare(stage.target(&[("authorized_keys_file", "ignored")]), credential("")).await.unwrap();
    let id = stage.trigger().await;
    stage.wait_for_failure(&id, "`AuthorizedKeysFile`").await;
    let output = stage.cluster.cli(["rotation", "abort", &id, "--reason", "test", "--yes"]);
    assert!(output.status.success(), "{output:?}");
    stage.wait_for_rotation_stage(&id, "aborted").await;
    assert_eq!(stage.servers[0].read("home/deploy/ignored"), b"");
}

#[test]
fn input_that_is_cut_off_leaves_the_file_as_it_was() {
    let directory = tempfile::tempdir().unwrap();
    let script = include_str!("../../../crates/providers/ssh/src/key_file.sh");
    std::fs::write(directory.path().join("script"), script).unwrap();
    let run = |script: &str| try_run_in(directory.path(), script);
    run(r#"echo old >keys; printf '%s\n' "$(id -un)" "$PWD/keys" "write 4 $(cksum <keys)" new >input"#)
        .unwrap();
    for missing_bytes in [1, 4, 5] {
        run(&format!("head -c -{missing_bytes} input | sh script")).unwrap_err();
        assert_eq!(run("cat keys*").unwrap(), "old\n");
    }
    run("sh script <input").unwrap();
    assert_eq!(run("cat keys").unwrap(), "new\n");
}
