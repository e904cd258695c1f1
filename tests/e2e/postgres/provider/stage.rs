//! The fixture for the PostgreSQL provider tests, and helpers that inspect step outcomes.

use std::{
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use harness::{Postgres, Proxy, certificates, eventually};
use model::{
    name::CredentialName,
    process::attempt::{FailureClass, Liveness, Step, StepOutcome},
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
    sealed::associated,
    time::Time,
};
use provider_sdk::{Login, Material, NodeSettings, PreflightIssue, Provider, Requirements, target};
use secrecy::SecretString;
use tokio_postgres::Client;
use workers::{
    DataKey, RealTools, StepTask,
    task::{GrantContext, OpenedVersion, RotationContext, StepSubject},
};

pub const STEP_TIMEOUT: Duration = Duration::from_secs(60);
pub const POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// A server behind a proxy, with an administrator who is not a superuser and with roles to rotate.
pub struct ProviderFixture {
    pub postgres: Postgres,
    pub proxy: Proxy,
    pub target: Target,
    pub key: Arc<DataKey>,
}

pub const ADMIN_PASSWORD: &str = "the-administrator";

impl ProviderFixture {
    pub async fn new() -> Self {
        Self::with_server(Postgres::start().await).await
    }

    pub async fn with_server(postgres: Postgres) -> Self {
        let setup = format!(
            "CREATE ROLE revolve LOGIN CREATEROLE PASSWORD '{ADMIN_PASSWORD}'; \
             GRANT pg_signal_backend, pg_read_all_stats TO revolve; CREATE ROLE orders; \
             CREATE ROLE app LOGIN IN ROLE orders; CREATE ROLE app_a IN ROLE orders; CREATE ROLE app_b IN ROLE orders"
        );
        postgres.admin().await.batch_execute(&setup).await.unwrap();
        let proxy = Proxy::start(postgres.address()).await;
        let params = [
            ("host", "127.0.0.1".to_owned()),
            ("port", proxy.port().to_string()),
            ("admin_user", "revolve".to_owned()),
            ("connect_timeout", "5s".to_owned()),
        ];
        let target = Target {
            name: "orders".parse().unwrap(),
            provider: "postgres".into(),
            params: params.map(|(name, value)| (name.to_owned(), value)).into(),
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: vec!["orders".into()],
            network: None,
            profile: None,
            without_approver: None,
            requires_review: None,
        };
        target::find_target_kind("postgres").unwrap().check(&target).unwrap();
        Self { postgres, proxy, target, key: Arc::new(DataKey::generate(1)) }
    }

    pub fn provider(&self) -> Box<dyn Provider> {
        let access = Material::from(SecretString::from(ADMIN_PASSWORD));
        target::connect(&self.target, Some(&access), &NodeSettings::default()).unwrap()
    }

    pub fn set_param(&mut self, name: &str, value: impl ToString) {
        self.target.params.insert(name.to_owned(), value.to_string());
    }

    /// Returns the issues that `credential check` finds.
    pub async fn check(&self, run: &RotationContext, current: Option<&OpenedVersion>) -> Vec<PreflightIssue> {
        let current = current.map(|version| &version.login);
        self.provider()
            .check(Requirements { current, ..Requirements::rotation(&run.strategy) })
            .await
            .unwrap()
    }

    pub fn single_user_rotation(&self) -> RotationContext {
        rotation(Strategy::SingleUser { username: "app".into() })
    }

    pub fn alternating_rotation(&self) -> RotationContext {
        rotation(Strategy::AlternatingUsers { usernames: ["app_a".into(), "app_b".into()] })
    }

    pub async fn prepare_version(
        &self,
        run: &RotationContext,
        current: Option<&OpenedVersion>,
        number: u32,
    ) -> OpenedVersion {
        let former_user = current.map(|version| version.login.principal.clone());
        let prepare =
            RotationContext { next_version: number, former_user, current: current.cloned(), ..run.clone() };
        let prepared = self.perform(Step::Prepare, &prepare).await;
        let StepOutcome::Prepared { principal, sealed } = prepared else { panic!("{prepared:?}") };
        let password = self.key.open(&sealed, &associated::version(&run.credential, number)).unwrap();
        OpenedVersion { number, login: Login::new(principal, password) }
    }

    pub async fn publish_version(
        &self,
        run: &RotationContext,
        current: Option<&OpenedVersion>,
        number: u32,
    ) -> OpenedVersion {
        let version = self.prepare_version(run, current, number).await;
        let run =
            RotationContext { candidate: Some(version.clone()), current: current.cloned(), ..run.clone() };
        for step in [Step::Install, Step::Verify, Step::Publish] {
            expect_success(&self.perform(step, &run).await);
        }
        version
    }

    /// Opens a consumer's session directly, bypassing the proxy.
    pub async fn session(&self, version: &OpenedVersion) -> Client {
        let login = &version.login;
        self.postgres.client(&login.principal, login.password(), "postgres").await.unwrap()
    }

    /// Inserts a rule at the top of `pg_hba.conf`, and waits until it applies to new sessions.
    pub async fn prepend_hba_rule(&self, rule: &str) {
        let path = self.postgres.folder().join("data/pg_hba.conf");
        let rules = std::fs::read_to_string(&path).unwrap();
        let loaded = async || -> String {
            let row = self.postgres.admin().await.query_one("SELECT pg_conf_load_time()::text", &[]).await;
            row.unwrap().get(0)
        };
        let before = loaded().await;
        std::fs::write(&path, format!("{rule}\n{rules}")).unwrap();
        self.postgres.admin().await.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        eventually("the rule to take effect", POLL_TIMEOUT, async || loaded().await != before).await;
    }

    /// Enables TLS on the server with a self-signed certificate for `host`, and returns the certificate's path.
    pub async fn enable_tls(&self, host: &str) -> PathBuf {
        let data = self.postgres.folder().join("data");
        let owner = std::fs::metadata(&data).unwrap();
        let (certificate, key) = self_signed_certificate(host);
        for (name, text) in [("server.crt", certificate), ("server.key", key)] {
            let path = data.join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
            chown(&path, Some(owner.uid()), Some(owner.gid())).unwrap();
        }
        let admin = self.postgres.admin().await;
        admin.batch_execute("ALTER SYSTEM SET ssl = on").await.unwrap();
        admin.batch_execute("SELECT pg_reload_conf()").await.unwrap();
        eventually("the server to offer TLS", POLL_TIMEOUT, async || {
            let row = self.postgres.admin().await.query_one("SHOW ssl", &[]).await.unwrap();
            row.get::<_, String>(0) == "on"
        })
        .await;
        data.join("server.crt")
    }

    /// Makes the server trust a client's CA. This takes effect once a rule requires client certificates.
    pub async fn trust_client_ca(&self, client: &certificates::Client) {
        std::fs::write(self.postgres.folder().join("data/clients.crt"), &client.authority).unwrap();
        let admin = self.postgres.admin().await;
        admin.batch_execute("ALTER SYSTEM SET ssl_ca_file = 'clients.crt'").await.unwrap();
    }

    pub fn task(&self, step: Step, subject: StepSubject) -> StepTask {
        let access = Some(Material::from(SecretString::from(ADMIN_PASSWORD)));
        StepTask {
            step,
            subject,
            target: self.target.clone(),
            access,
            key: Arc::clone(&self.key) as Arc<_>,
            failures: 0,
        }
    }

    pub async fn perform(&self, step: Step, rotation: &RotationContext) -> StepOutcome {
        perform(&self.task(step, StepSubject::Rotation(rotation.clone()))).await
    }

    /// Performs a step with additional target parameters.
    pub async fn perform_with(
        &self,
        step: Step,
        rotation: &RotationContext,
        params: &[(&str, String)],
    ) -> StepOutcome {
        let mut task = self.task(step, StepSubject::Rotation(rotation.clone()));
        task.target.params.extend(params.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        perform(&task).await
    }

    pub async fn perform_grant_step(&self, step: Step, grant: &GrantContext) -> StepOutcome {
        perform(&self.task(step, StepSubject::Grant(grant.clone()))).await
    }
}

pub async fn perform(task: &StepTask) -> StepOutcome {
    workers::perform_step(task.clone(), Arc::new(RealTools::default()), STEP_TIMEOUT).await
}

fn rotation(strategy: Strategy) -> RotationContext {
    RotationContext {
        proof: workers::task::ProofContext::default(),
        credential: "orders-db".parse::<CredentialName>().unwrap(),
        strategy,
        former_user: None,
        next_version: 1,
        candidate: None,
        current: None,
        retiring: Vec::new(),
        survivor: None,
        placements: Vec::new(),
        install: workers::task::InstallProgress::Installed,
        is_reverting: false,
        last_used: None,
        is_own_login: false,
        inherited: Vec::new(),
        recorded_principals: Vec::new(),
        needed_until: Time(4_000_000_000_000),
        ring: None,
        watched_since: Time(0),
        placeholder: None,
        waited: Default::default(),
        lifetime: None,
        places: std::collections::BTreeMap::new(),
    }
}

/// Generates a self-signed certificate for a comma-separated list of hosts, and returns it with its key.
pub fn self_signed_certificate(hosts: &str) -> (String, String) {
    let hosts = Vec::from_iter(hosts.split(',').map(str::to_owned));
    let generated = rcgen::generate_simple_self_signed(hosts).unwrap();
    (generated.cert.pem(), generated.signing_key.serialize_pem())
}

pub async fn is_session_alive(client: &Client) -> bool {
    client.simple_query("SELECT 1").await.is_ok()
}

/// Returns the note of a successful step, and panics on any other outcome.
pub fn expect_success(outcome: &StepOutcome) -> &str {
    let (StepOutcome::Done { note } | StepOutcome::Observed { note, .. }) = outcome else {
        panic!("the step did not succeed: {outcome:?}")
    };
    note
}

pub fn probed_liveness(outcome: &StepOutcome) -> (Liveness, Liveness) {
    let StepOutcome::Probed(probed) = outcome else { panic!("not a probe outcome: {outcome:?}") };
    (probed.candidate, probed.current)
}

pub fn failure_class(outcome: &StepOutcome) -> FailureClass {
    let StepOutcome::Failed { failure, .. } = outcome else { panic!("the step did not fail: {outcome:?}") };
    failure.class
}
