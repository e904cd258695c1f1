//! A second copy of the cluster at the same archive: a rehearsal, or a restore that takes the archive over.

use harness::{
    Child,
    stage::{SingleNode, WITHIN},
    surroundings,
};

use super::{BackedUpNode, IDENTITY, RESTORE, UP_TO_DATE};

const CONFIRM: &str = "revolve cluster snapshot confirm --reason checked --yes";
const REFUSED_START: &str = "timeout 60 revolve server --config node-1.toml";

/// Restores the site's archive on another host, and starts that node.
async fn restore_beside(site: &BackedUpNode, flags: &str) -> (Child, SingleNode) {
    site.node.run_until_success(UP_TO_DATE).await;
    let (copy, from) = (SingleNode::init(), site.node.path(""));
    let from = from.display();
    copy.run(&format!(
        "for file in root.key admin.token admin.pem admin.key ca.pem; do cp -f {from}/$file .; done
         printf '[history]\\narchive = \"{from}/archive\"\\nbackup_days = 14\\n' >>node-1.toml; {RESTORE} {flags}"
    ));
    (copy.start("").await, copy)
}

#[tokio::test]
async fn a_rehearsal_can_be_inspected_and_touches_nothing() {
    let mut site = BackedUpNode::start("tokenLifetime: 1s").await;
    let (_server, rehearsal) = restore_beside(&site, "--rehearsal").await;
    site.stop().await;
    let files = "find archive -type f | sort | xargs sha256sum";
    let before = site.node.run(files);
    rehearsal.run("revolve credential get shop");
    rehearsal.assert_refused("revolve credential check shop", "rehearsal");
    rehearsal.assert_refused(&format!("{CONFIRM} --force"), "rehearsal");
    rehearsal.assert_refused("revolve cluster snapshot save copy.backup --reason nightly", "rehearsal");
    rehearsal.assert_refused(
        "revolve ledger export copy.ledger",
        "export the ledger: this cluster is a rehearsal",
    );
    assert_eq!(site.node.run(files), before);
}

#[tokio::test]
async fn a_confirmation_is_refused_while_the_original_runs_or_has_newer_changes() {
    let mut site = BackedUpNode::start("tokenLifetime: 1s").await;
    let (_server, copy) = restore_beside(&site, "").await;
    copy.assert_refused(CONFIRM, "--force");
    // An original that has stalled writes no heartbeats, but may continue at any time.
    site.server.as_mut().unwrap().pause();
    copy.assert_refused(CONFIRM, "--force");
    site.server.as_mut().unwrap().resume();
    site.node.run(&SingleNode::apply("Identity", "later", IDENTITY));
    site.stop().await;
    copy.assert_refused(CONFIRM, "that this one lacks");
    site.start_restored().await;
    site.node.run_until_success(UP_TO_DATE).await;
    site.node.run("revolve cluster snapshot drill --config node-1.toml");
}

#[tokio::test]
async fn a_superseded_node_stops_and_stays_stopped_without_its_archive() {
    let mut site = BackedUpNode::start("tokenLifetime: 1s").await;
    let (_server, copy) = restore_beside(&site, "").await;
    copy.run(&format!("{CONFIRM} --force"));
    assert_eq!(site.server.take().unwrap().wait(WITHIN).await.code(), Some(5));
    copy.run_until_success(UP_TO_DATE).await;
    copy.run("revolve cluster snapshot drill --config node-1.toml");
    site.node.assert_refused(REFUSED_START, "a restored cluster has replaced this one");
    site.node.run("mv archive unmounted");
    site.node.assert_refused(REFUSED_START, "a restored cluster has replaced this one");
}

#[tokio::test]
async fn a_restore_that_was_forced_without_the_archive_takes_it_over_later() {
    let mut site = BackedUpNode::start("tokenLifetime: 1s").await;
    let (_server, copy) = restore_beside(&site, "").await;
    site.lose_disk();
    site.node.run("mv archive unmounted");
    copy.assert_refused(CONFIRM, "cannot be used");
    copy.assert_refused(&format!("{CONFIRM} --force"), "is confirmed, but the archive was not taken over");
    site.node.run("mv unmounted archive");
    copy.run(&format!("{CONFIRM} --force"));
    copy.run_until_success(UP_TO_DATE).await;
    copy.assert_refused(CONFIRM, "nothing waits to be confirmed");
}

/// Issues the token `name`, and revokes it.
fn revoke_new_token(node: &SingleNode, name: &str) {
    node.run(&format!(
        "revolve token issue {name} --role admin --out {name}.token
         revolve token revoke {name} --reason stolen --yes"
    ));
}

#[tokio::test]
async fn the_files_of_a_copy_do_not_undo_what_the_original_has_archived_since() {
    for has_own_backup in [false, true] {
        let mut site = BackedUpNode::start("tokenLifetime: 1s").await;
        let (backup, ledger) = (site.node.path("saved.backup"), site.node.path("copy.ledger"));
        let save = format!("revolve cluster snapshot save {} --reason nightly", backup.display());
        if !has_own_backup {
            site.node.run(&save);
        }
        let (_server, copy) = restore_beside(&site, "").await;
        if has_own_backup {
            copy.run(&save);
        }
        // The copy's ledger becomes longer than the original's.
        for number in 0..8 {
            revoke_new_token(&copy, &format!("copy-{number}"));
        }
        copy.run(&format!("revolve ledger export {}", ledger.display()));
        revoke_new_token(&site.node, "stolen");
        site.stop().await;
        site.discard_disk();
        site.node.assert_refused(&format!("{RESTORE} saved.backup --ledger copy.ledger"), "has diverged");
    }
}

#[tokio::test]
async fn a_former_node_stays_stopped_and_names_its_revocations_whichever_writer_files_have_expired() {
    for expired in ["none", "*.superseded", "0000000000000.*", "*.superseded [1-9]*.head", "*"] {
        let mut site = BackedUpNode::start("tokenLifetime: 1s").await;
        let (mut server, copy) = restore_beside(&site, "").await;
        site.node.run("mv archive unmounted");
        revoke_new_token(&site.node, "stolen");
        site.server.take().unwrap().kill();
        site.node.run("mv unmounted archive");
        copy.run(&format!("{CONFIRM} --force"));
        copy.run_until_success(UP_TO_DATE).await;
        assert!(server.stop(WITHIN).await.success());
        site.node.run(&format!("cd archive/*/writers; rm -f {expired}"));
        for reason in ["a restored cluster has replaced this one", "token/stolen"] {
            site.node.assert_refused(REFUSED_START, reason);
        }
    }
}

#[tokio::test]
async fn an_old_disk_serves_nothing_until_the_archive_has_shown_whether_it_was_rolled_back() {
    for is_rolled_back in [false, true] {
        let mut site = BackedUpNode::start("tokenLifetime: 1s").await;
        let put_back = r#"cp -a earlier "$(sed -n 's/^data = "\(.*\)"/\1/p' node-1.toml)""#;
        site.stop().await;
        if is_rolled_back {
            site.discard_disk();
            site.node.run(&format!("mv lost earlier; {put_back}"));
            site.start_restored().await;
            revoke_new_token(&site.node, "stolen");
            site.stop().await;
            site.discard_disk();
            site.node.run(put_back);
        }
        site.node.run("mv archive unmounted");
        let an_hour_later = format!(
            "env LD_PRELOAD={} FAKETIME=+1h FAKETIME_DONT_FAKE_MONOTONIC=1",
            surroundings::faketime().display()
        );
        let start = format!("{an_hour_later} revolve server --config node-1.toml 2>start.log");
        let _server = site.node.spawn("node", &start);
        site.node.run_until_success("grep -qa 'serves nothing until' start.log").await;
        for command in ["identity list", "status"] {
            let script = format!("{an_hour_later} revolve --request-timeout 3s {command}");
            site.node.assert_refused(&script, "until it can read its archive");
        }
        let probe = format!("{an_hour_later} revolve health --ready --config node-1.toml");
        assert!(site.node.try_run(&probe).is_err());
        site.node.run("mv unmounted archive");
        let outcome = if is_rolled_back {
            "grep -qa 'refuses to run.*rollback of its disks' start.log".to_owned()
        } else {
            format!("{an_hour_later} revolve identity list")
        };
        site.node.run_until_success(&outcome).await;
    }
}
