//! A stage without PostgreSQL: a cluster, the demo service, and any number of credentials, each with a schedule of the same
//! name. Rotations are fast, so a test can observe many schedules.

use std::{
    ops::{Deref, DerefMut},
    time::{SystemTime, UNIX_EPOCH},
};

use provider_demo::DemoService;
use provider_sdk::Login;
use revolve_client::v1;
use secrecy::SecretString;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpListener, TcpStream},
};

use super::{
    CREDENTIAL, Deployment, GROUP, TARGET, WITHIN, describe_rotation, identity, no_overlap, schedule,
};
use crate::{Cluster, eventually};

const ADMIN: &str = "admin";
/// The password of the service's administrator.
pub const ADMIN_PASSWORD: &str = "the-administrator-of-the-demo";

/// A cluster and a demo service.
pub struct DemoStage {
    deployment: Deployment,
    service: DemoService,
}

impl Deref for DemoStage {
    type Target = Deployment;

    fn deref(&self) -> &Deployment {
        &self.deployment
    }
}

impl DerefMut for DemoStage {
    fn deref_mut(&mut self) -> &mut Deployment {
        &mut self.deployment
    }
}

impl DemoStage {
    /// Starts a stage without declaring any resources.
    pub async fn start(mut setup: crate::Setup) -> Self {
        // Several clusters may run at once, so keep the logs short, unless the test has chosen a filter.
        setup.environment.insert(0, ("REVOLVE_LOG".into(), "info,openraft=warn,chunked_wal=warn".into()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = Login::new(ADMIN, SecretString::from(ADMIN_PASSWORD));
        let service = DemoService::start(listener, &admin).unwrap();
        let cluster = Cluster::start_with(setup).await;
        Self { deployment: Deployment::new(cluster), service }
    }

    /// Starts a stage, declares [`CREDENTIAL`] and activates its first version. The credential rotates only when triggered,
    /// and each rotation waits for the consumers.
    pub async fn with_credential(setup: crate::Setup) -> Self {
        let stage = Self::start(setup).await;
        let schedule = schedule(v1::RotationPolicy::default());
        stage.declare(&[(CREDENTIAL.into(), schedule.timing.clone().unwrap())]).await;
        stage.apply(vec![schedule.into()]).await;
        stage.rotate().await;
        stage
    }

    /// Logs in at the demo service as an application does; `None` if the service refuses the login.
    pub async fn log_in(&self, login: &super::Login) -> Option<DemoSession> {
        let stream = TcpStream::connect(self.service.address()).await.unwrap();
        let mut session = DemoSession(BufReader::new(stream));
        match session.send(&format!("LOGIN {} {}", login.username, login.password)).await.unwrap().as_str() {
            "OK" => Some(session),
            "REFUSED" => None,
            other => panic!("{login:?} was neither accepted nor refused: `{other}`"),
        }
    }

    /// Replaces all passwords of a user, as an administrator would without telling Revolve.
    pub async fn set_passwords(&self, user: &str, passwords: &[&str]) {
        let admin = super::Login { version: 0, username: ADMIN.into(), password: ADMIN_PASSWORD.into() };
        let mut session = self.log_in(&admin).await.unwrap();
        assert_eq!(session.send(&format!("FORGET {user}")).await.unwrap(), "OK");
        for password in passwords {
            self.service.add_password(&Login::new(user, SecretString::from(*password)));
        }
    }

    /// Declares a credential and its schedule for each name and timing.
    pub async fn declare(&self, timings: &[(String, v1::Timing)]) {
        let mut resources = vec![identity().into(), self.target().into()];
        for (name, timing) in timings {
            let credential = v1::Credential {
                name: name.clone(),
                identity: identity().name,
                target: TARGET.into(),
                strategy: "overlapping".into(),
                usernames: vec![name.clone()],
                ..v1::Credential::default()
            };
            let schedule = v1::Schedule {
                name: name.clone(),
                credential: name.clone(),
                timing: Some(timing.clone()),
                policy: Some(no_overlap()),
                ..v1::Schedule::default()
            };
            resources.extend([credential.into(), schedule.into()]);
        }
        let request = || v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
        let declared = async || self.client.apply(request()).await.map(drop);
        eventually("the schedules to be declared", WITHIN, declared).await;
    }

    /// The rotations of a credential, oldest first.
    pub async fn rotations_of(&self, credential: &str) -> Vec<v1::Rotation> {
        let request = || v1::ListRotationsRequest { credential: credential.into(), ..Default::default() };
        let list = async || self.client.list_rotations(request()).await;
        let mut rotations = eventually("the rotations", WITHIN, list).await.rotations;
        rotations.reverse();
        for rotation in &rotations {
            assert_ne!(rotation.stage, "quarantined", "{}", describe_rotation(rotation));
            assert!(
                rotation.started_ms >= rotation.due_ms,
                "the rotation started early: {}",
                describe_rotation(rotation)
            );
        }
        rotations
    }

    /// Reads all runs of a schedule and their outcomes from the audit log, oldest first. Asserts that none was early.
    pub async fn due_runs(&self, schedule: &str) -> Vec<Due> {
        let object = format!("schedule/{schedule}");
        let records = eventually("the audit log", WITHIN, async || {
            let mut stream =
                self.client.watch_audit(v1::WatchAuditRequest::default()).await.map_err(error_text)?;
            let mut records = Vec::new();
            while let Some(message) = stream.message().await.map_err(error_text)? {
                records.extend(message.record);
            }
            Ok::<_, String>(records)
        })
        .await;
        let schedule_records =
            records.iter().filter(|record| record.action == "schedule.due" && record.object == object);
        let due: Vec<Due> = schedule_records.map(Due::from_audit_record).collect();
        assert!(due.iter().all(|due| due.seen_ms >= due.at_ms), "a run was early: {due:?}");
        due
    }

    /// Fetches a schedule.
    pub async fn schedule(&self, name: &str) -> v1::Schedule {
        let kind = v1::ResourceKind::Schedule.into();
        let request = || v1::GetResourceRequest { kind, name: name.into() };
        let found =
            eventually("the schedule", WITHIN, async || self.client.get_resource(request()).await).await;
        match found.resource.and_then(|resource| resource.kind) {
            Some(v1::resource::Kind::Schedule(schedule)) => schedule,
            other => panic!("not a schedule: {other:?}"),
        }
    }

    /// Pauses the named schedules.
    pub async fn pause(&self, names: &[String]) {
        for name in names {
            let request = || v1::PauseScheduleRequest { name: name.clone(), reason: "seen enough".into() };
            let paused = async || self.client.pause_schedule(request()).await.map(drop);
            eventually("a schedule to pause", WITHIN, paused).await;
        }
    }

    fn target(&self) -> v1::Target {
        let address = self.service.address();
        let params = [("host", address.ip().to_string()), ("port", address.port().to_string())];
        v1::Target {
            name: TARGET.into(),
            provider: "demo".into(),
            params: params.map(|(name, value)| (name.to_owned(), value)).into(),
            admin_password: ADMIN_PASSWORD.into(),
            break_glass_roles: vec![GROUP.into()],
            ..v1::Target::default()
        }
    }
}

/// An open session at the demo service.
pub struct DemoSession(BufReader<TcpStream>);

impl DemoSession {
    /// Whether the service still responds in this session.
    pub async fn is_alive(&mut self) -> bool {
        self.send("PING").await.is_ok_and(|response| response == "PONG")
    }

    async fn send(&mut self, request: &str) -> std::io::Result<String> {
        self.0.write_all(format!("{request}\n").as_bytes()).await?;
        let mut response = String::new();
        self.0.read_line(&mut response).await?;
        Ok(response.trim_end().to_owned())
    }
}

/// A time at which a schedule was due, and the outcome.
#[derive(Clone, Debug)]
pub struct Due {
    /// The scheduled time.
    pub at_ms: u64,
    /// When the cluster processed the run, in cluster time.
    pub seen_ms: u64,
    /// The outcome, such as `rot-3 started`.
    pub effect: String,
}

impl Due {
    /// Parses a `schedule.due` audit record.
    ///
    /// # Panics
    ///
    /// Panics if the record has a different format.
    pub fn from_audit_record(record: &v1::AuditRecord) -> Self {
        let parts = record.detail.strip_prefix("due ").and_then(|rest| rest.split_once(": "));
        let (at, effect) = parts.unwrap_or_else(|| panic!("{record:?}"));
        let at = chrono::DateTime::parse_from_rfc3339(at).unwrap().timestamp_millis();
        Self { at_ms: at.try_into().unwrap(), seen_ms: record.at_ms, effect: effect.to_owned() }
    }

    /// Whether this run started a rotation. It does not if the previous rotation was still in progress.
    pub fn has_started(&self) -> bool {
        self.effect.ends_with(" started")
    }
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// A fixed interval that is aligned to the Unix epoch.
pub fn every(period_ms: u64) -> v1::Timing {
    v1::Timing { every_ms: period_ms, ..v1::Timing::default() }
}

/// Asserts that each interval from the first to the last has exactly one run, and that at least `least` runs started a
/// rotation.
pub fn assert_none_missed_none_doubled(due: &[Due], period_ms: u64, least: usize) {
    let mut steps = due.windows(2).map(|pair| pair[1].at_ms.wrapping_sub(pair[0].at_ms));
    assert!(steps.all(|step| step == period_ms), "a run was missed or duplicated: {due:#?}");
    let started = due.iter().filter(|due| due.has_started()).count();
    assert!(started >= least, "only {started} runs started a rotation: {due:#?}");
}

/// The current time of the test process, whose clock is never skewed.
pub fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}
