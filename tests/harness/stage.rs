//! The standard fixture of the end-to-end tests: a cluster, a PostgreSQL server with a limited admin role and roles to
//! rotate, and one credential, `orders-db`. [`demo::DemoStage`] is the equivalent without a database server.
//!
//! A test starts a [`Stage`], declares its resources, sends requests through `stage.client`, and waits with the methods of
//! [`Deployment`], which report the last observed state on a timeout. Dropping the stage stops everything.

pub mod break_glass;
mod consumer;
pub mod demo;
mod deployment;
mod issuer;
mod login;
pub mod revocation;
mod single;
mod witness;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use crate::{Cluster, Moto, Postgres, Proxy};
use model::resource::credential::Strategy;
use revolve_client::v1;

pub use consumer::Consumer;
pub use deployment::Deployment;
pub use issuer::{AUDIENCE, Issuer, LOOPBACK, SUBJECT};
pub use login::{Login, is_session_alive};
pub use single::SingleNode;
pub use witness::PasswordMonitor;

/// The timeout for reaching an expected state, generous enough for a busy host.
pub const WITHIN: Duration = Duration::from_secs(120);

/// The name of the stage's only credential, and of the schedule that rotates it.
pub const CREDENTIAL: &str = "orders-db";
/// The target that accepts the credential.
pub const TARGET: &str = "orders";
/// The group role of the application users. Break-glass grants may request it.
pub const GROUP: &str = "orders";
/// The admin role that Revolve uses. It is not a superuser.
pub const ROTATOR: &str = "revolve";
/// The password of [`ROTATOR`].
pub const ROTATOR_PASSWORD: &str = "the-administrator-of-orders";
/// All roles that exist before and after a test.
pub const ROLES: [&str; 5] = ["app", "app_a", "app_b", GROUP, ROTATOR];
/// The name of the secret in the AWS store.
pub const AWS_PATH: &str = "prod/orders-db";

/// One year, so that the schedule never becomes due during a test.
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// Optional components in addition to the cluster and PostgreSQL.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// Whether to put a proxy between the nodes and PostgreSQL, to inject network faults.
    pub proxy: bool,
    /// Whether to start a mock Secrets Manager as a store for the credential.
    pub moto: bool,
    /// The cluster's configuration.
    pub cluster: crate::Setup,
}

impl Setup {
    /// See [`crate::Setup::three_nodes`].
    pub fn three_nodes() -> Self {
        Self { cluster: crate::Setup::three_nodes(), ..Self::default() }
    }
}

/// A cluster and a PostgreSQL server, prepared as described in docs/guides/postgres.md.
#[derive(Debug)]
pub struct Stage {
    /// The cluster, which the stage dereferences to.
    pub deployment: Deployment,
    /// The server whose roles are rotated.
    pub postgres: Postgres,
    /// The proxy in front of the server, if enabled.
    pub proxy: Option<Proxy>,
    /// The mock Secrets Manager, if enabled.
    pub moto: Option<Moto>,
}

/// The strategy that uses the single role `app`.
pub fn single_user() -> Strategy {
    Strategy::SingleUser { username: "app".into() }
}

/// The strategy that alternates between the roles `app_a` and `app_b`.
pub fn alternating_users() -> Strategy {
    Strategy::AlternatingUsers { usernames: ["app_a".into(), "app_b".into()] }
}

impl Deref for Stage {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.deployment
    }
}

impl DerefMut for Stage {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.deployment
    }
}

impl Stage {
    /// Starts a stage without declaring any resources.
    pub async fn start_empty(setup: Setup) -> Self {
        let (cluster, postgres) = tokio::join!(Cluster::start_with(setup.cluster), Postgres::start());
        let roles = format!(
            "CREATE ROLE {ROTATOR} LOGIN CREATEROLE PASSWORD '{ROTATOR_PASSWORD}'; \
             GRANT pg_signal_backend, pg_read_all_stats TO {ROTATOR}; CREATE ROLE {GROUP}; \
             CREATE ROLE app LOGIN IN ROLE {GROUP}; \
             CREATE ROLE app_a LOGIN IN ROLE {GROUP}; CREATE ROLE app_b LOGIN IN ROLE {GROUP}"
        );
        postgres.admin().await.batch_execute(&roles).await.unwrap();
        let proxy = if setup.proxy { Some(Proxy::start(postgres.address()).await) } else { None };
        let moto = if setup.moto { Some(Moto::start().await) } else { None };
        Self { deployment: Deployment::new(cluster), postgres, proxy, moto }
    }

    /// Starts a stage, declares the credential and activates its first version.
    pub async fn start(setup: Setup, strategy: &Strategy, policy: v1::RotationPolicy) -> Self {
        let stage = Self::start_empty(setup).await;
        stage.declare(strategy, policy).await;
        stage.rotate().await;
        stage
    }

    /// Declares the identity, the target, the credential and a schedule that runs only when triggered.
    pub async fn declare(&self, strategy: &Strategy, policy: v1::RotationPolicy) {
        let mut resources = vec![identity().into(), self.target(ROTATOR_PASSWORD).into()];
        let mut credential = credential(strategy);
        if let Some(moto) = &self.moto {
            resources.push(aws_store(moto).into());
            credential.stores =
                vec![v1::Placement { store: "aws".into(), path: AWS_PATH.into(), ..Default::default() }];
        }
        resources.extend([credential.into(), schedule(policy).into()]);
        self.apply(resources).await;
    }

    /// The target resource, with the given password for its admin role.
    pub fn target(&self, admin_password: &str) -> v1::Target {
        let params = [
            ("host", self.postgres.host().to_owned()),
            ("port", self.target_port().to_string()),
            ("admin_user", ROTATOR.to_owned()),
            ("connect_timeout", "5s".to_owned()),
        ];
        v1::Target {
            name: TARGET.into(),
            provider: "postgres".into(),
            params: params.map(|(name, value)| (name.to_owned(), value)).into(),
            admin_password: admin_password.into(),
            break_glass_roles: vec![GROUP.into()],
            ..v1::Target::default()
        }
    }

    /// The port on which the nodes connect to PostgreSQL. This is the proxy's port if there is a proxy.
    pub fn target_port(&self) -> u16 {
        self.proxy.as_ref().map_or_else(|| self.postgres.port(), Proxy::port)
    }

    /// The proxy in front of PostgreSQL.
    pub fn proxy(&self) -> &Proxy {
        self.proxy.as_ref().expect("the stage should be set up with a proxy")
    }

    /// The mock Secrets Manager.
    pub fn moto(&self) -> &Moto {
        self.moto.as_ref().expect("the stage should be set up with moto")
    }
}

/// The stage's only identity.
pub fn identity() -> v1::Identity {
    v1::Identity {
        name: "orders-service".into(),
        owner: "team-orders".into(),
        purpose: "reads and writes orders".into(),
        workload: "orders".into(),
        environment: "test".into(),
        review_by_ms: 4_102_444_800_000,
        ..Default::default()
    }
}

/// The credential resource with the given strategy and only the `builtin` store.
pub fn credential(strategy: &Strategy) -> v1::Credential {
    v1::Credential {
        name: CREDENTIAL.into(),
        identity: identity().name,
        target: TARGET.into(),
        strategy: strategy.as_str().into(),
        usernames: strategy.usernames().into_iter().map(str::to_owned).collect(),
        ..v1::Credential::default()
    }
}

/// A schedule that runs only when triggered.
pub fn schedule(policy: v1::RotationPolicy) -> v1::Schedule {
    let in_half_a_year = (now_ms() + YEAR_MS / 2) % YEAR_MS;
    let timing = v1::Timing { every_ms: YEAR_MS, phase_ms: in_half_a_year, ..v1::Timing::default() };
    v1::Schedule {
        name: CREDENTIAL.into(),
        credential: CREDENTIAL.into(),
        timing: Some(timing),
        policy: Some(policy),
        ..v1::Schedule::default()
    }
}

/// A policy with the shortest overlap, for tests that have no consumers and check what happens after the overlap.
pub fn no_overlap() -> v1::RotationPolicy {
    v1::RotationPolicy { overlap_max_ms: 1, on_overlap_end: "retire".into(), ..v1::RotationPolicy::default() }
}

/// The store `aws`.
pub fn aws_store(moto: &Moto) -> v1::Store {
    let key = || "testing".to_owned();
    v1::Store {
        name: "aws".into(),
        kind: "aws-secrets-manager".into(),
        params: [("region".into(), "us-east-1".into()), ("endpoint_url".into(), moto.endpoint())].into(),
        access: [("access_key_id".into(), key()), ("secret_access_key".into(), key())].into(),
        ..Default::default()
    }
}

/// Describes a rotation and its history for failure messages.
pub fn describe_rotation(rotation: &v1::Rotation) -> String {
    let history = rotation.history.iter().map(|entry| format!("\n  {}: {}", entry.stage, entry.note));
    format!(
        "the rotation is in `{}` after {} failed attempts ({}), attempt by {:?}, waiting for {:?}:{}",
        rotation.stage,
        rotation.failed_attempts,
        rotation.failure,
        rotation.attempt_node,
        rotation.waiting_for,
        history.collect::<String>()
    )
}

/// Counts the entries for `stage` in a rotation's history whose note starts with `note`.
pub fn count_history_entries(rotation: &v1::Rotation, stage: &str, note: &str) -> usize {
    rotation.history.iter().filter(|entry| entry.stage == stage && entry.note.starts_with(note)).count()
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(now.expect("the time should be after 1970").as_millis())
        .expect("the time should fit in a u64")
}
