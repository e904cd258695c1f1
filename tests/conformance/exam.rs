//! Holds a target against what every kind promises, and README's table of coverage against what came of it.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc, time::Duration};

use harness::eventually;
use model::resource::{
    credential::Strategy,
    target::{SecretPolicy, Target},
};
use provider_conformance::{CheckReport, CheckVerdict, ConformanceSuite, ServerOutage, TestApplication};
use provider_sdk::{InstallRequest, Login, Material, NodeSettings, Probe, RightsByName};
use secrecy::SecretString;
use workers::RealTools;

const README: &str = include_str!("../../README.md");

/// The kinds whose users can be listed.
const TELLING: [&str; 4] = ["mysql", "postgres", "rabbitmq", "redis"];

/// A target to be examined.
pub struct Examined<'a> {
    pub kind: &'static str,
    pub params: BTreeMap<&'static str, String>,
    pub password: Option<&'a str>,
    pub strategy: Strategy,
    /// What break-glass lends.
    pub role: Option<&'a str>,
    pub application: Option<&'a dyn TestApplication>,
    pub node: NodeSettings,
    /// A server that can be taken away.
    pub outage: Option<&'a dyn ServerOutage>,
}

impl Examined<'_> {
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
        }
    }

    /// Where a kind can tell its users, those to be rotated are among them, and the administrator is not.
    async fn find_accounts(&self, exam: &ConformanceSuite<'_>) {
        if !TELLING.contains(&self.kind) {
            return;
        }
        let provider = exam.tools.provider(&exam.target, exam.access.as_ref()).unwrap();
        let found = provider.inspector().list_logins().await.unwrap();
        for name in self.strategy.usernames() {
            assert!(found.iter().any(|login| login == name), "`{name}` is not in {found:?}");
        }
        let admin = self.params.get("admin_user");
        assert!(!found.iter().any(|login| Some(login) == admin), "{found:?}");
    }

    /// A login is seen with its session and rights, which no new password changes, and it is closed by somebody who lacks its password.
    async fn watch_and_close(&self, exam: &ConformanceSuite<'_>, rights_before: &RightsByName) {
        let provider = exam.tools.provider(&exam.target, exam.access.as_ref()).unwrap();
        let user = self.strategy.usernames()[0];
        let random = |name: &str| Login::new(name, exam.tools.generate_password(&exam.target.secrets));
        let login = random(user);
        provider.install(&InstallRequest::initial(&login)).await.unwrap();
        eventually("the login to work", exam.step_timeout, async || {
            provider.probe(&login).await == Probe::Live
        })
        .await;
        if let Some(application) = self.application.filter(|_| TELLING.contains(&self.kind)) {
            let mut open =
                eventually("a session", exam.step_timeout, async || application.open(&login).await).await;
            // A pooler connects to the server at the first query.
            assert!(open.is_alive().await);
            eventually("the session to show", exam.step_timeout, async || {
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
            assert_eq!(&self.rights(exam).await, rights_before);
        }
        provider.accounts().close_user(&random(user)).await.unwrap();
        eventually("its refusal", exam.step_timeout, async || {
            matches!(provider.probe(&login).await, Probe::Refused(_))
        })
        .await;
        provider.accounts().close_user(&random(&self.params["admin_user"])).await.unwrap_err();
    }

    async fn rights(&self, exam: &ConformanceSuite<'_>) -> RightsByName {
        let names = self.strategy.usernames().into_iter().chain(self.role).map(str::to_owned).collect();
        exam.tools
            .provider(&exam.target, exam.access.as_ref())
            .unwrap()
            .inspector()
            .list_rights(&names)
            .await
            .unwrap()
    }

    /// Runs the examination, and fails with everything that was found when one check fails.
    pub async fn pass(&self) -> Vec<CheckReport> {
        self.pass_with(self.password.map(|password| SecretString::from(password).into())).await
    }

    /// The same for a kind that is opened by more than a password.
    pub async fn pass_with(&self, access: Option<Material>) -> Vec<CheckReport> {
        let kind = provider_sdk::target::find_target_kind(self.kind).unwrap();
        let target = self.target();
        assert_eq!(kind.check(&target), Ok(()));
        assert_eq!(kind.check_strategy(&target, &self.strategy), Ok(()));
        let exam = ConformanceSuite {
            target,
            access,
            strategy: self.strategy.clone(),
            tools: Arc::new(RealTools { node: self.node.clone() }),
            application: self.application,
            outage: self.outage,
            step_timeout: Duration::from_secs(30),
        };
        self.find_accounts(&exam).await;
        let rights = self.rights(&exam).await;
        let found = exam.run(&mut |finding| println!("{finding:?}")).await;
        let failed = |finding: &CheckReport| matches!(finding.verdict, CheckVerdict::Failed(_));
        assert!(!found.iter().any(failed), "{found:#?}");
        if TELLING.contains(&self.kind) || self.kind == "ldap" {
            self.watch_and_close(&exam, &rights).await;
        }
        found
    }
}

/// Holds README's table of coverage against what was found. `server` is what it was found on, with its version.
pub fn assert_covered(kind: &str, server: &str, found: &[CheckReport]) {
    let held = |check: &str| {
        let finding = found.iter().find(|finding| finding.check.contains(check)).unwrap();
        match &finding.verdict {
            CheckVerdict::Passed(said) if said.contains("not checked") => "not seen",
            CheckVerdict::Passed(_) => "yes",
            CheckVerdict::Failed(_) | CheckVerdict::Skipped(_) => "no",
        }
    };
    // The program of the guide makes the accounts that it is asked for.
    assert!(kind == "exec" || held("missing account") == "yes");
    let mut row = format!("| `{kind}` |");
    for check in ["until it is retired", "sessions are closed", "temporary user"] {
        write!(row, " {} |", held(check)).unwrap();
    }
    write!(row, " {server} |").unwrap();
    assert!(README.contains(&row), "README.md lacks this row in \"What it covers\":\n{row}");
}
