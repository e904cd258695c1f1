//! Runs the conformance suite against a target, and compares the results with the coverage table in the README.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc, time::Duration};

use harness::{
    eventually,
    sweep::{FaultSweep, SweptCalls, WireProtocol},
};
use model::{
    process::attempt::FailureClass,
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
};
use provider_conformance::{CheckReport, CheckVerdict, ConformanceSuite, ServerOutage, TestApplication};
use provider_sdk::{Fault, InstallRequest, Login, Material, NodeSettings, Probe, RightsByName};
use secrecy::SecretString;
use workers::RealTools;

const README: &str = include_str!("../../README.md");

/// The kinds whose users can be listed.
const KINDS_THAT_LIST_USERS: [&str; 4] = ["mysql", "postgres", "rabbitmq", "redis"];

/// A target to run the conformance suite against.
pub struct TestTarget<'a> {
    pub kind: &'static str,
    pub params: BTreeMap<&'static str, String>,
    pub password: Option<&'a str>,
    pub strategy: Strategy,
    /// The role that break-glass grants use.
    pub role: Option<&'a str>,
    pub application: Option<&'a dyn TestApplication>,
    pub node: NodeSettings,
    /// A server that the suite may stop and restart.
    pub outage: Option<&'a dyn ServerOutage>,
}

impl<'a> TestTarget<'a> {
    /// Prepares a sweep with a relay before the target's `port`.
    pub fn sweep(&self, calls: &SweptCalls, protocol: WireProtocol) -> FaultSweep<'a> {
        let mut params = self.params.clone();
        params.insert("port", calls.relay(protocol, params["port"].parse().unwrap()).to_string());
        let access = [("password", self.password.unwrap())];
        let mut sweep = FaultSweep::new(calls, self.kind, params, &access, self.strategy.clone());
        sweep.applications.extend(self.application);
        sweep
    }

    pub fn target(&self) -> Target {
        let params = self.params.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        Target {
            name: "examined".parse().unwrap(),
            provider: self.kind.into(),
            params: params.collect(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: self.role.map(str::to_owned).into_iter().collect(),
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        }
    }

    /// If the kind can list its users, checks that the list includes the rotated users and excludes the admin.
    async fn check_listed_users(&self, suite: &ConformanceSuite<'_>) {
        if !KINDS_THAT_LIST_USERS.contains(&self.kind) {
            return;
        }
        let provider = suite.tools.provider(&suite.target, suite.access.as_ref()).unwrap();
        let logins = provider.inspector().list_logins().await.unwrap();
        // The Redis users are disabled until their first rotation.
        let expected = if self.kind == "redis" { vec!["default"] } else { self.strategy.usernames() };
        for name in expected {
            assert!(logins.iter().any(|login| login == name), "`{name}` is not in {logins:?}");
        }
        let admin = self.params.get("admin_user");
        assert!(!logins.iter().any(|login| Some(login) == admin), "{logins:?}");
    }

    /// Checks that the requests behind a target's health succeed with Revolve's rights, and fail with a wrong password.
    async fn check_health(&self, suite: &ConformanceSuite<'_>) {
        let is_tested = self.request_health(suite, suite.access.as_ref()).await.unwrap();
        // Their read-only requests are optional.
        if ["exec", "http"].contains(&self.kind) {
            return;
        }
        assert!(is_tested);
        if self.password.is_some() {
            let wrong = Material::from(SecretString::from("not-the-password"));
            let fault = self.request_health(suite, Some(&wrong)).await.unwrap_err();
            assert_eq!(fault.class, FailureClass::WrongCredential, "{fault}");
        }
    }

    async fn request_health(
        &self,
        suite: &ConformanceSuite<'_>,
        access: Option<&Material>,
    ) -> Result<bool, Fault> {
        let provider = suite.tools.provider(&suite.target, access)?;
        if KINDS_THAT_LIST_USERS.contains(&self.kind) {
            return provider.inspector().list_logins().await.map(|_| true);
        }
        provider.inspector().test_access(self.strategy.usernames()[0]).await
    }

    /// Checks that a login's session and rights are listed, that rotation kept the rights, and that closing needs no password.
    async fn check_sessions_and_close_user(
        &self,
        suite: &ConformanceSuite<'_>,
        rights_before: &RightsByName,
    ) {
        let provider = suite.tools.provider(&suite.target, suite.access.as_ref()).unwrap();
        let user = self.strategy.usernames()[0];
        let random = |name: &str| Login::new(name, suite.tools.generate_password(&suite.target.secrets));
        let login = random(user);
        provider.install(&InstallRequest::initial(&login)).await.unwrap();
        eventually("the login to work", suite.step_timeout, async || {
            provider.probe(&login).await == Probe::Live
        })
        .await;
        if let Some(application) = self.application
            && KINDS_THAT_LIST_USERS.contains(&self.kind)
        {
            let mut open =
                eventually("a session to open", suite.step_timeout, async || application.open(&login).await)
                    .await;
            // A pooler connects to the server at the first query.
            assert!(open.is_alive().await);
            eventually("the session to be listed", suite.step_timeout, async || {
                provider
                    .inspector()
                    .list_sessions()
                    .await
                    .unwrap()
                    .unwrap()
                    .iter()
                    .any(|it| it.user == user && !it.client.is_empty())
            })
            .await;
            assert!(!rights_before[user].is_empty());
            assert_eq!(&self.rights(suite).await, rights_before);
        }
        provider.accounts().close_user(&random(user)).await.unwrap();
        eventually("the login to be refused", suite.step_timeout, async || {
            matches!(provider.probe(&login).await, Probe::Refused(_))
        })
        .await;
        provider.accounts().close_user(&random(&self.params["admin_user"])).await.unwrap_err();
    }

    async fn rights(&self, suite: &ConformanceSuite<'_>) -> RightsByName {
        let names = self.strategy.usernames().into_iter().chain(self.role).map(str::to_owned).collect();
        suite
            .tools
            .provider(&suite.target, suite.access.as_ref())
            .unwrap()
            .inspector()
            .list_rights(&names)
            .await
            .unwrap()
    }

    /// Runs the conformance suite, and panics with all reports if any check fails.
    pub async fn run_suite(&self) -> Vec<CheckReport> {
        self.run_suite_with_access(self.password.map(|password| SecretString::from(password).into())).await
    }

    /// Runs the conformance suite for a kind whose admin credentials are more than a password.
    pub async fn run_suite_with_access(&self, access: Option<Material>) -> Vec<CheckReport> {
        let kind = provider_sdk::target::find_target_kind(self.kind).unwrap();
        let target = self.target();
        assert_eq!(kind.check(&target), Ok(()));
        assert_eq!(kind.check_strategy(&target, &self.strategy), Ok(()));
        let suite = ConformanceSuite {
            target,
            access,
            strategy: self.strategy.clone(),
            tools: Arc::new(RealTools { node: self.node.clone() }),
            application: self.application,
            outage: self.outage,
            step_timeout: Duration::from_secs(30),
        };
        self.check_listed_users(&suite).await;
        self.check_health(&suite).await;
        let rights = self.rights(&suite).await;
        let reports = suite.run(&mut |report| println!("{report:?}")).await;
        let failed = |report: &CheckReport| matches!(report.verdict, CheckVerdict::Failed(_));
        assert!(!reports.iter().any(failed), "{reports:#?}");
        if KINDS_THAT_LIST_USERS.contains(&self.kind) || self.kind == "ldap" {
            self.check_sessions_and_close_user(&suite, &rights).await;
        }
        reports
    }
}

/// Asserts that the README's coverage table matches the reports. `server` is the name and version of the tested server.
pub fn assert_covered(kind: &str, server: &str, reports: &[CheckReport]) {
    let coverage = |check: &str| {
        let report = reports.iter().find(|report| report.check.contains(check)).unwrap();
        match &report.verdict {
            CheckVerdict::Passed(note) if note.contains("not checked") => "not seen",
            CheckVerdict::Passed(_) => "yes",
            CheckVerdict::Failed(_) | CheckVerdict::Skipped(_) => "no",
        }
    };
    // The example program from the guide creates missing accounts on demand.
    assert!(kind == "exec" || coverage("missing account") == "yes");
    let mut row = format!("| `{kind}` |");
    for check in ["until it is retired", "sessions are closed", "temporary user"] {
        write!(row, " {} |", coverage(check)).unwrap();
    }
    write!(row, " {server} |").unwrap();
    assert!(README.contains(&row), "README.md lacks this row in \"What it covers\":\n{row}");
}
