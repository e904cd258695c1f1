//! The checks that all recipes share, through the `revolve` binary.

use std::collections::BTreeMap;
use std::fs;

use harness::cluster::revolve;
use harness::stage::revocation::{revoke, wait_for_revocation_state};
use harness::stage::{
    CREDENTIAL, Consumer, Deployment, Login, TARGET, WITHIN, credential, describe_rotation, identity,
    no_overlap, schedule,
};
use harness::{
    Cluster, eventually, sample_until,
    sweep::{FaultSweep, SweptCalls},
};
use model::resource::credential::Strategy;
use revolve_client::v1;
use serde_json::json;

#[derive(Clone)]
pub struct RecipeTarget {
    pub recipe: &'static str,
    pub params: BTreeMap<&'static str, String>,
    /// The name and the value of Revolve's own secret.
    pub access: (&'static str, String),
}

impl RecipeTarget {
    pub fn with_param(&self, name: &'static str, value: &str) -> Self {
        let mut target = self.clone();
        target.params.insert(name, value.into());
        target
    }

    pub fn with_access(&self, secret: &str) -> Self {
        Self { access: (self.access.0, secret.into()), ..self.clone() }
    }

    pub fn assert_conforms(&self, accounts: &[&str]) {
        let output = self.assert_conforms_with_any_account(accounts);
        assert!(!output.contains("accepts any account"), "{output}");
    }

    /// For a recipe whose account is only the name of its keys. Returns the report.
    pub fn assert_conforms_with_any_account(&self, accounts: &[&str]) -> String {
        let (has_passed, output) = self.run_conformance_suite(accounts, &[]);
        assert!(has_passed && output.contains("both logged in"), "{output}");
        output
    }

    /// For a recipe that replaces an account's only password. `passwords` are those of the accounts.
    pub fn assert_conforms_only_with_passwords(&self, accounts: &[&str], passwords: &[&str]) {
        for count in 0..passwords.len() {
            let (has_passed, output) = self.run_conformance_suite(accounts, &passwords[..count]);
            let unwrapped = Vec::from_iter(output.split_whitespace()).join(" ");
            assert!(!has_passed && unwrapped.contains("nothing was changed"), "{output}");
        }
        let (has_passed, output) = self.run_conformance_suite(accounts, passwords);
        assert!(has_passed && output.contains("both logged in"), "{output}");
        assert!(!output.contains("accepts any account"), "{output}");
    }

    /// Fails each call to the server in turn.
    pub async fn sweep(&self, accounts: &[&str]) {
        let calls = SweptCalls::default();
        let mut params = self.with_param("url", &calls.relay_url(&self.params["url"])).params;
        params.remove("ca_cert");
        FaultSweep::for_accounts(&calls, self.recipe, params, &[(self.access.0, &self.access.1)], accounts)
            .run()
            .await;
    }

    pub fn assert_test_fails(&self, account: &str, message: &str) {
        self.assert_test_fails_with_accounts(&[account], message);
    }

    pub fn assert_test_fails_with_accounts(&self, accounts: &[&str], message: &str) {
        let (has_passed, output) = self.run_conformance_suite(accounts, &[]);
        let unwrapped = Vec::from_iter(output.split_whitespace()).join(" ");
        assert!(!has_passed && unwrapped.contains(message), "expected {message:?} in:\n{output}");
    }

    fn run_conformance_suite(&self, accounts: &[&str], values: &[&str]) -> (bool, String) {
        let access = json!({ self.access.0: { "env": "ACCESS" } });
        let spec = json!({ "provider": self.recipe, "params": self.params, "access": access });
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(
            &file,
            format!("apiVersion: revolve/v1\nkind: Target\nmetadata: {{name: tested}}\nspec: {spec}\n"),
        )
        .unwrap();
        let mut command = revolve(["target", "test", "--yes", "-f"]);
        command.arg(file.path()).args(accounts.iter().flat_map(|account| ["--account", account]));
        let value_files = Vec::from_iter(values.iter().map(|_| tempfile::NamedTempFile::new().unwrap()));
        for (value_file, value) in value_files.iter().zip(values) {
            fs::write(value_file, value).unwrap();
            command.arg("--value-file").arg(value_file.path());
        }
        let output = command.env("ACCESS", &self.access.1).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Declares the target, and a credential that adopts `value`.
    pub fn resources(&self, account: &str, value: &str) -> Vec<v1::Resource> {
        self.resources_with_strategy(&Strategy::Overlapping { username: account.into() }, value)
    }

    /// With `alternating-users`, `value` is the password of the first user.
    pub fn resources_with_strategy(&self, strategy: &Strategy, value: &str) -> Vec<v1::Resource> {
        let target = v1::Target {
            name: TARGET.into(),
            provider: self.recipe.into(),
            params: self.params.iter().map(|(name, value)| ((*name).into(), value.clone())).collect(),
            access: [(self.access.0.into(), self.access.1.clone())].into(),
            ..Default::default()
        };
        let credential = v1::Credential { adopt_password: value.into(), ..credential(strategy) };
        vec![identity().into(), target.into(), credential.into(), schedule(no_overlap()).into()]
    }
}

pub async fn start_single_node() -> Deployment {
    Deployment::new(Cluster::start().await)
}

/// Rotates the credential. `works` tries a value at the server.
pub async fn assert_rotates(deployment: &Deployment, works: impl Fn(&str) -> bool) {
    let old = deployment.secret().await;
    assert!(works(&old.password), "the value should work before the rotation");
    deployment.rotate().await;
    eventually("the refusal to be final", WITHIN, async || {
        deployment.credential().await.versions.iter().any(|it| it.number == old.version && it.refused_ms > 0)
    })
    .await;
    assert!(!works(&old.password), "the retired value should be refused");
    assert!(works(&deployment.secret().await.password), "the new value should work");
}

/// Rotates three times while an application works continuously. `works` does one piece of its work, and returns false
/// if the server refuses the login. The application is a required consumer, which acknowledges after it has switched.
pub async fn assert_rotates_under_traffic(deployment: &Deployment, works: impl Fn(&Login) -> bool) {
    let client = deployment.consumer("application").await;
    // Without a minimum, a local rotation ends within a request or two.
    let policy = v1::RotationPolicy { overlap_min_ms: 2_000, ..Default::default() };
    deployment.apply(vec![schedule(policy).into()]).await;
    for _ in 0..3 {
        let old = deployment.secret().await;
        let id = deployment.trigger().await;
        work_until_stage(deployment, &id, "drain", || works(&old)).await;
        let new = deployment.secret().await;
        let _acknowledging = Consumer::follow(&client);
        work_until_stage(deployment, &id, "settled", || works(&new)).await;
        assert!(!works(&old), "{old:?} should be refused");
    }
}

async fn work_until_stage(deployment: &Deployment, id: &str, stage: &str, works: impl Fn() -> bool) {
    sample_until(format!("{id} to reach `{stage}`"), WITHIN, async || {
        let rotation = deployment.rotation(id).await;
        assert!(works(), "the application was refused; {}", describe_rotation(&rotation));
        if rotation.stage == stage { Ok(()) } else { Err(describe_rotation(&rotation)) }
    })
    .await;
}

/// Revokes the credential, and waits for the proof and for a replacement.
pub async fn assert_revokes(deployment: &Deployment, works: impl Fn(&str) -> bool) {
    assert_revokes_login(deployment, |login| works(&login.password)).await;
}

/// Like [`assert_revokes`], for a server that also needs the user name.
pub async fn assert_revokes_login(deployment: &Deployment, works: impl Fn(&Login) -> bool) {
    let revoked = deployment.secret().await;
    let id = revoke(deployment, "key-compromise", 120_000).await;
    wait_for_revocation_state(deployment, &id, "the refusal is proven", |status| {
        !status.evidence.is_empty() && status.evidence.iter().all(|evidence| evidence.refused_ms > 0)
    })
    .await;
    assert!(!works(&revoked), "the revoked value should be refused");
    eventually("a replacement", WITHIN, async || {
        deployment.client.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await
    })
    .await;
    assert!(works(&deployment.secret().await), "the replacement should work");
    assert!(!works(&revoked), "the replacement should not bring the revoked value back");
}
