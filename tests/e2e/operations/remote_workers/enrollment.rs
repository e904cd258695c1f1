//! Tests the enrollment of workers that are recreated, share an invitation, or run behind a proxy.

use std::{fs, path::PathBuf, process::Output};

use harness::{Child, Cluster, Setup, cluster::revolve, eventually, stage::WITHIN};

use super::DENIED;

/// The exit code of a request that the cluster refuses.
const EXIT_REFUSED: i32 = 5;

#[tokio::test]
async fn a_worker_is_invited_again_under_its_name() {
    let fixture = Fixture::start().await;
    assert!(fixture.invite("one", "first", &[]).status.success());
    let mut old = fixture.worker("old", "first", &[], &[]);
    fixture.wait_for_workers(1).await;
    let refused = fixture.invite("one", "second", &[]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is connected; add --replace"), "{refused:?}");
    assert!(fixture.invite("one", "second", &["--replace"]).status.success());
    assert_eq!(old.wait(WITHIN).await.code(), Some(DENIED));
    assert!(old.stderr().contains("`revolve worker invite one`"), "{}", old.tail());

    // The directory still holds the old token.
    fixture.wait_for_workers(0).await;
    let mut restarted = fixture.worker("old", "second", &[], &[]);
    assert_eq!(fixture.wait_for_workers(1).await, ["one"]);
    restarted.kill();
    fixture.wait_for_workers(0).await;
    assert!(fixture.invite("one", "third", &[]).status.success());
    let _recreated = fixture.worker("new", "third", &[], &[]);
    assert_eq!(fixture.wait_for_workers(1).await, ["one"]);
}

#[tokio::test]
async fn workers_share_a_reusable_invitation_and_are_revoked_with_it() {
    let fixture = Fixture::start().await;
    assert!(fixture.invite("pods", "shared", &["--reusable", "--max-workers", "2"]).status.success());
    let pods = ["a", "b"].map(|dir| fixture.worker(dir, "shared", &[], &[]));
    let names = fixture.wait_for_workers(2).await;
    assert!(names.iter().all(|name| name.starts_with("pods.")), "{names:?}");
    let mut third = fixture.worker("c", "shared", &[], &[]);
    assert_eq!(third.wait(WITHIN).await.code(), Some(EXIT_REFUSED));
    assert!(third.stderr().contains("a higher --max-workers"), "{}", third.tail());

    // This simulates a token that expires during a long outage.
    fixture.revoke(&names[0]);
    assert!(
        !fixture.wait_for_workers(2).await.contains(&names[0]),
        "the worker enrolls again under a new name"
    );

    fixture.revoke("pods");
    for mut pod in pods {
        assert_eq!(pod.wait(WITHIN).await.code(), Some(DENIED));
    }
    assert!(fixture.0.admin().workers().await.unwrap().is_empty());
}

mod suite_integrations {
    use harness::tinyproxy::{PASSWORD, Tinyproxy, USER};

    use super::*;

    #[tokio::test]
    async fn a_worker_enrolls_and_works_through_a_proxy() {
        let (fixture, mut proxy) = tokio::join!(Fixture::start(), Tinyproxy::start());
        assert!(fixture.invite("pods", "shared", &["--reusable"]).status.success());
        let address = proxy.address();
        let (right, wrong) =
            (format!("http://{USER}:{PASSWORD}@{address}"), format!("http://{USER}:x@hunter2@{address}"));

        let mut refused = fixture.worker("refused", "shared", &[], &[("HTTPS_PROXY", &wrong)]);
        assert!(!refused.wait(WITHIN).await.success());
        let error = refused.stderr();
        assert!(error.contains("check its user and password") && !error.contains("hunter2"), "{error}");
        let mut in_flag = fixture.worker("in-flag", "shared", &["--proxy", &right], &[]);
        assert!(!in_flag.wait(WITHIN).await.success());
        assert!(in_flag.stderr().contains("--proxy-password-file"), "{}", in_flag.tail());

        let (url, file) = (format!("http://{address}"), fixture.path("proxy.password"));
        fs::write(&file, PASSWORD).unwrap();
        let flags = ["--proxy", &url, "--proxy-user", USER, "--proxy-password-file", file.to_str().unwrap()];
        let proxied = [
            fixture.worker("by-variable", "shared", &[], &[("https_proxy", &right)]),
            fixture.worker("by-flag", "shared", &flags, &[("HTTPS_PROXY", &wrong)]),
        ];
        let direct = fixture.worker("direct", "shared", &[], &[("HTTPS_PROXY", &wrong), ("NO_PROXY", "*")]);
        fixture.wait_for_workers(3).await;
        assert!(proxy.connect_targets().contains(&fixture.0.client_address(1)));

        proxy.kill();
        assert!(
            direct.stderr().contains(&fixture.wait_for_workers(1).await[0]),
            "only the direct worker stays"
        );
        assert!(proxied.iter().chain([&in_flag]).all(|worker| !worker.stderr().contains(PASSWORD)));
    }
}

/// One node that requires client certificates.
struct Fixture(Cluster);

impl Fixture {
    async fn start() -> Self {
        Self(Cluster::start_with(Setup { mutual_tls: true, ..Setup::default() }).await)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.folder().join(name)
    }

    fn invite(&self, name: &str, file: &str, flags: &[&str]) -> Output {
        let out = self.path(file);
        let invite =
            ["worker", "invite", name, "--network", "dmz", "--reason", "new", "--out", out.to_str().unwrap()];
        self.0.cli(invite.into_iter().chain(flags.iter().copied()))
    }

    fn revoke(&self, name: &str) {
        assert!(self.0.cli(["token", "revoke", name, "--reason", "done", "--yes"]).status.success());
    }

    fn worker(&self, dir: &str, invitation: &str, flags: &[&str], environment: &[(&str, &str)]) -> Child {
        let mut command = revolve(["worker", "--invitation"]);
        command.arg(self.path(invitation)).arg("--dir").arg(self.path(dir)).args(flags);
        command.env_clear().env("HOME", self.0.folder()).envs(environment.iter().copied());
        Child::spawn(dir, self.0.folder(), command)
    }

    /// Waits until exactly `count` workers are connected, and returns their names.
    async fn wait_for_workers(&self, count: usize) -> Vec<String> {
        let admin = self.0.admin();
        eventually(format!("{count} connected workers"), WITHIN, async || {
            let workers = admin.workers().await.map_err(|error| error.to_string())?;
            let connected = workers.iter().filter(|worker| !worker.nodes.is_empty());
            let names: Vec<String> = connected.map(|worker| worker.name.clone()).collect();
            if names.len() == count { Ok(names) } else { Err(format!("{workers:?}")) }
        })
        .await
    }
}
