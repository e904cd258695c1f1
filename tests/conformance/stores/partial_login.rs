//! A rotation stops before it changes the target if a store of single values would not get a whole login. The
//! replacement of a revoked value never does.

use async_trait::async_trait;
use model::{
    process::attempt::Step,
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
};
use provider_sdk::{
    Capabilities, ClosedSessions, Fault, InstallRequest, Login, Material, Password, PreflightIssue, Probe,
    Provider, Requirements, RetireRequest, store::Store,
};
use workers::{RealTools, StepTools, placement::StorePlacement, task::OpenedVersion};

use super::{
    exam::{StoreFixture, demo_target},
    other_writer::{context, perform},
};

const URL: (&str, &str) = ("URL", "x://{{username}}:{{password|url}}@{{host}}");

pub async fn two_users_need_a_key_with_the_user_name(fixture: &dyn StoreFixture) {
    let (target, tools) = (demo_target("db.internal", 5432), AcceptingTarget::beside(fixture));
    for (key, is_revoked, is_stopped) in [(None, false, true), (None, true, false), (Some(URL), false, false)]
    {
        let mut rotation = context(fixture.store(), "MAIN", &target);
        rotation.strategy = Strategy::AlternatingUsers { usernames: ["other".into(), "app".into()] };
        rotation.placements[0].keys.extend(key.map(|(name, source)| (name.to_owned(), source.to_owned())));
        if is_revoked {
            (rotation.proof.keeps_evidence, rotation.proof.has_no_working_value) = (true, true);
            rotation.current = None;
        }
        let failure = perform(Step::Install, &mut rotation, &target, &tools).await.err();
        assert_eq!(failure.is_some(), is_stopped, "{key:?}, {is_revoked}: {failure:?}");
        assert!(failure.is_none_or(|message| message.contains("only the password")));
    }
    for source in ["username", "{{username}}", "{{ username }}"] {
        let mut rotation = context(fixture.store(), "MAIN", &target);
        rotation.strategy = Strategy::AlternatingUsers { usernames: ["other".into(), "app".into()] };
        let mut unmasked = context(fixture.store(), "URL", &target).placements.remove(0);
        unmasked.store.name = "unmasked".parse().unwrap();
        unmasked.keys.insert("URL".to_owned(), source.to_owned());
        rotation.placements.push(unmasked);
        let failure = perform(Step::Install, &mut rotation, &target, &tools).await.err();
        assert!(failure.is_none_or(|message| !message.contains("only the password")), "{source}");
    }
}

pub async fn an_access_key_needs_keys_for_its_id_and_secret(fixture: &dyn StoreFixture) {
    let params = [("region".into(), "us-east-1".into())].into();
    let target = Target { provider: "aws-iam".into(), params, ..demo_target("", 0) };
    let tools = AcceptingTarget::beside(fixture);
    let cases =
        [("URL", "username", "MAIN: secret_access_key"), ("MAIN", "secret_access_key", "{{username}}")];
    for (key, source, advice) in cases {
        let mut rotation = context(fixture.store(), "MAIN", &target);
        rotation.placements[0].keys.insert(key.to_owned(), source.to_owned());
        rotation.candidate = Some(OpenedVersion { number: 1, login: Login::new("app", Material::default()) });
        rotation.current = None;
        let failure = perform(Step::Install, &mut rotation, &target, &tools).await.unwrap_err();
        assert!(failure.contains(advice), "{failure}");
    }
}

/// Publishes a login of `other` after one of `app`, with the user name in the secret `USER`.
pub async fn publish_second_user(fixture: &dyn StoreFixture, path: &str) -> Result<bool, String> {
    let (target, tools) = (demo_target("db.internal", 5432), AcceptingTarget::beside(fixture));
    let mut rotation = context(fixture.store(), path, &target);
    rotation.strategy = Strategy::AlternatingUsers { usernames: ["other".into(), "app".into()] };
    rotation.placements[0].keys.insert("USER".to_owned(), "username".to_owned());
    let login = Login::new("other", secrecy::SecretString::from("password-number-2"));
    rotation.candidate = Some(OpenedVersion { number: 2, login });
    perform(Step::Publish, &mut rotation, &target, &tools).await
}

/// Real stores, and a target that accepts every password without being contacted.
#[derive(Clone)]
struct AcceptingTarget(RealTools);

impl AcceptingTarget {
    fn beside(fixture: &dyn StoreFixture) -> Self {
        Self(RealTools { node: fixture.store().node })
    }
}

#[async_trait]
impl Provider for AcceptingTarget {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn install(&self, _: &InstallRequest<'_>) -> Result<String, Fault> {
        Ok("installed".to_owned())
    }

    async fn probe(&self, _: &Login) -> Probe {
        Probe::Live
    }

    async fn retire(&self, _: &RetireRequest<'_>) -> Result<String, Fault> {
        unreachable!("an install retires nothing")
    }

    async fn sever(&self, _: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        unreachable!("an install closes no sessions")
    }
}

#[async_trait]
impl StepTools for AcceptingTarget {
    fn provider(&self, _: &Target, _: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        Ok(Box::new(self.clone()))
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        self.0.capabilities(target)
    }

    async fn store(&self, placement: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        self.0.store(placement).await
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        Password::generate(policy)
    }

    fn random_suffix(&self) -> String {
        self.0.random_suffix()
    }

    fn random_fraction(&self) -> f64 {
        0.5
    }
}
