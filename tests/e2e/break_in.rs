//! Many logins are revoked at once, and ended together. The tests are in the suites of the servers.

use std::time::Duration;

use harness::{
    Cluster,
    break_in::{FIRST_PASSWORD, LoginServer, adopted_credential, user_names},
    eventually,
};
use revolve_client::v1;

const LOGINS: usize = 12;
const WITHIN: Duration = Duration::from_secs(120);

/// One node that manages the logins `app0` to `app11`, whose passwords have leaked.
pub struct BreakIn {
    pub server: LoginServer,
    pub cluster: Cluster,
}

impl BreakIn {
    pub async fn start(mut server: LoginServer) -> Self {
        let (cluster, users) = (Cluster::start().await, user_names("app", LOGINS));
        server.create(&users).await;
        server.create(&["bystander".to_owned()]).await;
        let identity = v1::Identity {
            name: "apps".into(),
            owner: "shop".into(),
            purpose: "takes orders".into(),
            workload: "apps".into(),
            environment: "production".into(),
            review_by_ms: 4_000_000_000_000,
            ..Default::default()
        };
        let mut resources = vec![identity.into(), server.target("main")];
        resources.extend(users.iter().map(|user| adopted_credential(user, "main")));
        cluster.admin().apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
        server.leak(&users).await;
        assert_eq!(server.count_working().await, LOGINS);
        Self { server, cluster }
    }

    pub fn revoke(&self) {
        let line =
            "revocation create --selector target=main --reason-code key-compromise --reason break-in --yes";
        let output = self.cluster.cli(line.split(' '));
        assert!(output.status.success(), "{output:?}");
    }

    pub async fn wait_until_working(&mut self, count: usize) {
        eventually("the leaked passwords to end", WITHIN, async || match self.server.count_working().await {
            working if working == count => Ok(()),
            working => Err(format!("{working} work")),
        })
        .await;
    }

    pub async fn wait_for_progress(&self, progress: &str) {
        self.wait_for_progress_of("rev-1", progress).await;
    }

    /// Waits until `revocation status` reports this progress.
    pub async fn wait_for_progress_of(&self, id: &str, progress: &str) {
        eventually(progress, WITHIN, async || {
            let text = String::from_utf8(self.cluster.cli(["revocation", "status", id]).stdout).unwrap();
            if text.lines().any(|line| line.starts_with(progress)) { Ok(()) } else { Err(text) }
        })
        .await;
    }

    /// Revokes all logins, and checks that each was ended in the batch, with its sessions, and then proven and replaced.
    pub async fn check_all_are_ended_together(mut self) {
        let mut sessions = Vec::new();
        for user in ["app3", "app7", "bystander"] {
            sessions.push(Session::open(&self.server, user, FIRST_PASSWORD).await.unwrap());
        }
        self.revoke();
        self.wait_until_working(0).await;
        self.wait_for_progress("12 of 12 logins ended, 12 proven, 12 replaced").await;
        for (session, stays) in sessions.iter_mut().zip([false, false, true]) {
            assert_eq!(session.is_alive().await, stays);
        }
        assert!(Session::open(&self.server, "app3", FIRST_PASSWORD).await.is_none());
        let secret = self.cluster.cli(["secret", "get", "app3", "-o", "json"]);
        let secret: serde_json::Value = serde_json::from_slice(&secret.stdout).unwrap();
        assert!(Session::open(&self.server, "app3", secret["password"].as_str().unwrap()).await.is_some());

        let audit = self.audit_log();
        assert_eq!(audit.matches("done: 1 session closed").count(), 2, "{audit}");
        assert!(!audit.contains("left for an attempt of its own"), "{audit}");
        // The attempts of a batch have consecutive numbers.
        assert!(
            audit.contains("retire on node-1; attempt 12") && audit.contains("sever on node-1; attempt 24"),
            "{audit}"
        );
    }

    pub fn audit_log(&self) -> String {
        String::from_utf8(self.cluster.cli(["audit", "list", "-n", "1000", "-o", "json"]).stdout).unwrap()
    }
}

enum Session {
    Postgres(tokio_postgres::Client),
    MySql(Box<harness::mysql::Client>),
    Redis(harness::redis::Connection),
}

impl Session {
    async fn open(server: &LoginServer, user: &str, password: &str) -> Option<Self> {
        Some(match server {
            LoginServer::Postgres(server, _) => {
                Self::Postgres(server.client(user, password, "postgres").await.ok()?)
            }
            LoginServer::MySql(server, _) => Self::MySql(Box::new(server.open(user, password).await.ok()?)),
            LoginServer::Redis(server, ..) => Self::Redis(server.open(user, password).await.ok()?),
        })
    }

    async fn is_alive(&mut self) -> bool {
        match self {
            Self::Postgres(session) => session.batch_execute("SELECT 1").await.is_ok(),
            Self::MySql(session) => session.query("SELECT 1").await.is_ok(),
            Self::Redis(session) => session.command("PING").await.is_ok(),
        }
    }
}
