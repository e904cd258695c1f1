//! Workers that are recreated, that share an invitation, or that are behind a proxy.

use std::{fs, path::PathBuf, process::Output};

use harness::{Child, Cluster, Setup, cluster::revolve, eventually, stage::WITHIN};

use super::DENIED;

/// The exit code of a request that the cluster refuses.
const REFUSED: i32 = 5;

#[tokio::test]
async fn a_worker_is_invited_again_under_its_name() {
    let site = Site::start().await;
    assert!(site.invite("one", "first", &[]).status.success());
    let mut old = site.worker("old", "first", &[], &[]);
    site.connected(1).await;
    let refused = site.invite("one", "second", &[]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is connected; add --replace"), "{refused:?}");
    assert!(site.invite("one", "second", &["--replace"]).status.success());
    assert_eq!(old.wait(WITHIN).await.code(), Some(DENIED));
    assert!(old.stderr().contains("`revolve worker invite one`"), "{}", old.tail());

    // The directory still holds the old token.
    site.connected(0).await;
    let mut restarted = site.worker("old", "second", &[], &[]);
    assert_eq!(site.connected(1).await, ["one"]);
    restarted.kill();
    site.connected(0).await;
    assert!(site.invite("one", "third", &[]).status.success());
    let _recreated = site.worker("new", "third", &[], &[]);
    assert_eq!(site.connected(1).await, ["one"]);
}

#[tokio::test]
async fn workers_share_a_reusable_invitation_and_are_revoked_with_it() {
    let site = Site::start().await;
    assert!(site.invite("pods", "shared", &["--reusable", "--max-workers", "2"]).status.success());
    let pods = ["a", "b"].map(|dir| site.worker(dir, "shared", &[], &[]));
    let names = site.connected(2).await;
    assert!(names.iter().all(|name| name.starts_with("pods.")), "{names:?}");
    let mut third = site.worker("c", "shared", &[], &[]);
    assert_eq!(third.wait(WITHIN).await.code(), Some(REFUSED));
    assert!(third.stderr().contains("a higher --max-workers"), "{}", third.tail());

    // As when its token expires during a long outage.
    site.revoke(&names[0]);
    assert!(!site.connected(2).await.contains(&names[0]), "it enrolls again under a new name");

    site.revoke("pods");
    for mut pod in pods {
        assert_eq!(pod.wait(WITHIN).await.code(), Some(DENIED));
    }
    assert!(site.0.admin().workers().await.unwrap().is_empty());
}

mod suite_integrations {
    use harness::tinyproxy::{PASSWORD, Tinyproxy, USER};

    use super::*;

    #[tokio::test]
    async fn a_worker_enrolls_and_works_through_a_proxy() {
        let (site, mut proxy) = tokio::join!(Site::start(), Tinyproxy::start());
        assert!(site.invite("pods", "shared", &["--reusable"]).status.success());
        let address = proxy.address();
        let (right, wrong) =
            (format!("http://{USER}:{PASSWORD}@{address}"), format!("http://{USER}:x@hunter2@{address}"));

        let mut refused = site.worker("refused", "shared", &[], &[("HTTPS_PROXY", &wrong)]);
        assert!(!refused.wait(WITHIN).await.success());
        let error = refused.stderr();
        assert!(error.contains("check its user and password") && !error.contains("hunter2"), "{error}");
        let mut in_flag = site.worker("in-flag", "shared", &["--proxy", &right], &[]);
        assert!(!in_flag.wait(WITHIN).await.success());
        assert!(in_flag.stderr().contains("--proxy-password-file"), "{}", in_flag.tail());

        let (url, file) = (format!("http://{address}"), site.path("proxy.password"));
        fs::write(&file, PASSWORD).unwrap();
        let flags = ["--proxy", &url, "--proxy-user", USER, "--proxy-password-file", file.to_str().unwrap()];
        let proxied = [
            site.worker("by-variable", "shared", &[], &[("https_proxy", &right)]),
            site.worker("by-flag", "shared", &flags, &[("HTTPS_PROXY", &wrong)]),
        ];
        let direct = site.worker("direct", "shared", &[], &[("HTTPS_PROXY", &wrong), ("NO_PROXY", "*")]);
        site.connected(3).await;
        assert!(proxy.asked().contains(&site.0.client_address(1)));

        proxy.kill();
        assert!(direct.stderr().contains(&site.connected(1).await[0]), "only the direct worker stays");
        assert!(proxied.iter().chain([&in_flag]).all(|worker| !worker.stderr().contains(PASSWORD)));
    }
}

/// One node that requires client certificates.
struct Site(Cluster);

impl Site {
    async fn start() -> Self {
        Self(Cluster::start_with(Setup { nodes: 1, mutual_tls: true, ..Setup::default() }).await)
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
    async fn connected(&self, count: usize) -> Vec<String> {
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
