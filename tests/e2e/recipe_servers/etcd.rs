//! Passwords of etcd users.

use std::{path::Path, process::Command};

use harness::stage::{CREDENTIAL, Login, TARGET};
use harness::{Child, port, surroundings};
use model::resource::credential::Strategy;
use revolve_client::v1;

use super::server::{Curl, run_checked, run_client};
use super::target::{RecipeTarget, assert_revokes_login, assert_rotates_under_traffic, start_single_node};

const USERS: [&str; 2] = ["orders", r#"shop/o'brien "b""#];

#[tokio::test]
async fn passwords_conform_and_are_adopted_rotated_and_revoked() {
    let directory = tempfile::tempdir().unwrap();
    let (_server, url) = start_etcd(directory.path()).await;
    let etcdctl = |arguments: &[&str]| {
        let mut command = Command::new(surroundings::server("etcdctl"));
        command.args(["--endpoints", &url, "--dial-timeout=60s", "--command-timeout=60s"]).args(arguments);
        command
    };
    let run = |arguments: &[&str]| run_checked(&mut etcdctl(arguments));
    run(&["role", "add", "writer"]);
    run(&["role", "grant-permission", "writer", "readwrite", "currency"]);
    run(&["user", "add", "guest:password-of-guest"]);
    for (role, users) in
        [("root", ["root", "revolve"]), ("writer", USERS), ("writer", ["spare_a", "spare_b"])]
    {
        for user in users {
            run(&["user", "add", &format!("{user}:password-of-{user}")]);
            run(&["user", "grant-role", user, role]);
        }
    }
    let target = RecipeTarget {
        recipe: "etcd-user",
        params: [("url", url.clone()), ("admin_user", "revolve".into())].into(),
        access: ("password", "password-of-revolve".into()),
    };
    target.assert_test_fails("spare_a", "authentication is turned off");
    run(&["auth", "enable"]);

    target.assert_conforms_only_with_passwords(
        &["spare_a", "spare_b"],
        &["password-of-spare_a", "password-of-spare_b"],
    );
    target.sweep(&["spare_a", "spare_b"]).await;
    target.assert_test_fails("revolve", "is Revolve's own user");
    target
        .with_param("admin_user", "guest")
        .with_access("password-of-guest")
        .assert_test_fails("spare_a", "needs the role `root`");
    target.assert_test_fails_with_accounts(&["spare_a", "guest"], "`roles` loses `writer`");

    let works = |login: &Login| {
        let mut put = etcdctl(&["put", "currency", "EUR"]);
        put.env("ETCDCTL_USER", &login.username).env("ETCDCTL_PASSWORD", &login.password);
        run_client(&mut put, "invalid user ID or password").is_some()
    };
    let strategy = Strategy::AlternatingUsers { usernames: USERS.map(String::from) };
    let deployment = start_single_node().await;
    deployment.apply(target.resources_with_strategy(&strategy, "password-of-orders")).await;
    assert_rotates_under_traffic(&deployment, works).await;
    let request = v1::CheckRequest { kind: v1::ResourceKind::Credential.into(), name: CREDENTIAL.into() };
    let issues = deployment.client.check(request).await.unwrap().obstacles;
    assert!(issues.iter().any(|issue| issue.what.contains("a former password of `orders`")), "{issues:?}");
    let request = v1::CheckRequest { kind: v1::ResourceKind::Target.into(), name: TARGET.into() };
    let issues = deployment.client.check(request).await.unwrap().obstacles;
    assert!(issues.iter().any(|issue| issue.what.contains("a former password or key")), "{issues:?}");
    assert_revokes_login(&deployment, works).await;
}

async fn start_etcd(directory: &Path) -> (Child, String) {
    let (etcd, peer) = (Curl::new("http", port::free()), format!("http://127.0.0.1:{}", port::free()));
    let mut command = Command::new(surroundings::server("etcd"));
    command.args(["--listen-client-urls", &etcd.url, "--advertise-client-urls", &etcd.url]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--bcrypt-cost=4", &format!("--initial-cluster=default={peer}")]).current_dir(directory);
    let mut server = Child::spawn("etcd", directory, command);
    etcd.wait_until_ready(&mut server, "/health").await;
    (server, etcd.url)
}
