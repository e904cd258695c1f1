//! The usual setup of an end-to-end test: three nodes, a PostgreSQL server with an administrator of limited rights and
//! roles to rotate, and one credential `orders-db`. [`demo::DemoStage`] is the same without a database server.
//!
//! A test starts a [`Stage`], declares what it needs, acts through `stage.client`, and waits with the methods of
//! [`Deployment`], which report what they saw if a state does not come. Dropping the stage stops everything.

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
use client::v1;
use model::resource::credential::Strategy;

pub use consumer::Consumer;
pub use deployment::Deployment;
pub use issuer::{AUDIENCE, Issuer, LOOPBACK, SUBJECT};
pub use login::{Login, alive};
pub use single::SingleNode;
pub use witness::Witness;

/// How long a state may take to come, on a busy machine.
pub const WITHIN: Duration = Duration::from_secs(120);

/// The one credential of the stage, and the schedule that rotates it.
pub const CREDENTIAL: &str = "orders-db";
/// The target on which it is honoured.
pub const TARGET: &str = "orders";
/// The group role whose members the applications are; break-glass may hand it out.
pub const GROUP: &str = "orders";
/// The administrative role that Revolve uses, without superuser rights, and its password.
pub const ROTATOR: &str = "revolve";
/// The password of [`ROTATOR`].
pub const ROTATOR_PASSWORD: &str = "the-administrator-of-orders";
/// Every role there is, before and after any story.
pub const ROLES: [&str; 5] = ["app", "app_a", "app_b", GROUP, ROTATOR];
/// The name of the secret in the AWS store.
pub const AWS_PATH: &str = "prod/orders-db";

/// A year: the schedule never falls due by itself.
const SELDOM_MS: u64 = 365 * 24 * 3_600_000;

/// What a stage has beside three nodes and PostgreSQL.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// A proxy between the nodes and PostgreSQL, to break the network.
    pub proxy: bool,
    /// Secrets Manager, as a store of the credential.
    pub moto: bool,
    /// How the cluster is set up.
    pub cluster: crate::Setup,
}

/// A cluster and a PostgreSQL server, prepared as docs/guides/postgres.md asks.
#[derive(Debug)]
pub struct Stage {
    /// The cluster, which the stage dereferences to.
    pub deployment: Deployment,
    /// The server whose roles are rotated.
    pub postgres: Postgres,
    /// What stands before the server, if asked for.
    pub proxy: Option<Proxy>,
    /// The Secrets Manager, if asked for.
    pub moto: Option<Moto>,
}

/// The strategy of one role, `app`.
pub fn single_user() -> Strategy {
    Strategy::SingleUser { username: "app".into() }
}

/// The strategy of two roles in turn, `app_a` and `app_b`.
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
    /// A stage on which nothing is declared yet.
    pub async fn bare(setup: Setup) -> Self {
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

    /// A stage with the credential declared and its first version in use.
    pub async fn start(setup: Setup, strategy: &Strategy, policy: v1::RotationPolicy) -> Self {
        let stage = Self::bare(setup).await;
        stage.declare(strategy, policy).await;
        stage.rotate().await;
        stage
    }

    /// Declares identity, target, credential and a schedule that fires only when triggered.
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

    /// The target, with the password of its administrative role.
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

    /// The port at which the nodes find PostgreSQL: the proxy's, where there is one.
    pub fn target_port(&self) -> u16 {
        self.proxy.as_ref().map_or_else(|| self.postgres.port(), Proxy::port)
    }

    /// The proxy before PostgreSQL.
    pub fn proxy(&self) -> &Proxy {
        self.proxy.as_ref().expect("the stage was set up with a proxy")
    }

    /// The Secrets Manager.
    pub fn moto(&self) -> &Moto {
        self.moto.as_ref().expect("the stage was set up with moto")
    }
}

/// The only identity.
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

/// The credential under a strategy, in no store but `builtin`.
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

/// A schedule that fires only when triggered.
pub fn schedule(policy: v1::RotationPolicy) -> v1::Schedule {
    let half_a_year_on = (now_ms() + SELDOM_MS / 2) % SELDOM_MS;
    let timing = v1::Timing { every_ms: SELDOM_MS, phase_ms: half_a_year_on, ..v1::Timing::default() };
    v1::Schedule {
        name: CREDENTIAL.into(),
        credential: CREDENTIAL.into(),
        timing: Some(timing),
        policy: Some(policy),
        ..v1::Schedule::default()
    }
}

/// The shortest overlap, for stories without consumers: what comes after it is what they are about.
pub fn no_overlap() -> v1::RotationPolicy {
    v1::RotationPolicy { overlap_max_ms: 1, ..v1::RotationPolicy::default() }
}

/// The store `aws`.
pub fn aws_store(moto: &Moto) -> v1::Store {
    let key = || "testing".to_owned();
    v1::Store {
        name: "aws".into(),
        kind: "aws-secrets-manager".into(),
        params: [("region".into(), "us-east-1".into()), ("endpoint_url".into(), moto.endpoint())].into(),
        access: [("access_key_id".into(), key()), ("secret_access_key".into(), key())].into(),
        has_access: false,
    }
}

/// A rotation in words, with its history.
pub fn told(rotation: &v1::Rotation) -> String {
    let passages = rotation.history.iter().map(|passage| format!("\n  {}: {}", passage.stage, passage.note));
    format!(
        "it is in `{}` after {} failed attempts ({}), attempt by {:?}, waiting for {:?}:{}",
        rotation.stage,
        rotation.failed_attempts,
        rotation.failure,
        rotation.attempt_node,
        rotation.waiting_for,
        passages.collect::<String>()
    )
}

/// How often `stage` is in a rotation's history with a note that begins so.
pub fn passages(rotation: &v1::Rotation, stage: &str, note: &str) -> usize {
    rotation.history.iter().filter(|passage| passage.stage == stage && passage.note.starts_with(note)).count()
}

fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(now.expect("the clock is past 1970").as_millis()).expect("the clock is not far ahead")
}
