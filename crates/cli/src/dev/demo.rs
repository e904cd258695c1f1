//! The script of `revolve dev`. Each printed line is an observed event with its time.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, anyhow, bail};
use api::v1::{self, resource::Kind};
use document::{
    TestResult,
    rotation::{has_code, step_result},
    wording,
};
use model::{note::NoteCode, process::attempt::PlaceStatus};
use provider_sdk::http::OutboundHttpClient;
use revolve_client::Client;
use tokio::sync::mpsc;

use super::consumer;
use super::consumer::ConsumerAction;
#[cfg(feature = "full")]
use super::gate::DemoGate;
use super::lease;
use super::nodes::DevCluster;
use super::previous_gate::remove_previous_gate;
use super::print_line;
use super::target::ADMIN;
use super::target::DemoSession;
use super::target::DemoTarget;
use crate::dev::pending_work;
use crate::{app, dashboard};

pub const CREDENTIAL: &str = "demo";
const CONSUMER: &str = "demo-app";
const USERNAME: &str = "app";
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Polling interval between rotations.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 86_400_000;

pub struct DemoScript {
    nodes: Option<DevCluster>,
    target: DemoTarget,
    #[cfg(feature = "full")]
    gate: Option<DemoGate>,
    is_persistent: bool,
    printed_rotations: BTreeSet<String>,
    /// The consumer's actions, buffered so that they print in order.
    received_actions: BTreeSet<ConsumerAction>,
    leader: u64,
}

impl DemoScript {
    /// `is_persistent` is whether the nodes' state persists after the run.
    pub const fn new(nodes: DevCluster, target: DemoTarget, is_persistent: bool) -> Self {
        Self {
            nodes: Some(nodes),
            target,
            #[cfg(feature = "full")]
            gate: None,
            is_persistent,
            printed_rotations: BTreeSet::new(),
            received_actions: BTreeSet::new(),
            leader: 0,
        }
    }

    /// Runs the demo forever.
    pub async fn run(&mut self, with_gate: bool) -> anyhow::Result<()> {
        let admin = self.nodes().admin_client()?;
        self.print_title()?;
        self.leader =
            self.nodes.as_mut().context("the nodes run until the demo ends")?.wait_for_leader(&admin).await?;
        self.print_event(&format!(
            "cluster formed    {}, leader node-{}",
            nodes_text(self.nodes().count()),
            self.leader
        ))?;
        if self.is_persistent {
            check_restore_confirmed(&admin).await?;
            remove_previous_gate(&admin).await?;
        }
        self.declare_resources(&admin).await?;

        let (sender, mut actions) = mpsc::channel(64);
        let token = issue_consumer_token(&admin, CONSUMER).await?;
        let follower = tokio::spawn(consumer::run(self.nodes().client(token)?, self.target.port(), sender));
        let first = self.ensure_first_version(&admin, &mut actions).await?;
        self.show_rotation(&admin, &mut actions, first).await?;
        let line = |text: &str| self.print_event(text);
        lease::run_lease_demo(&admin, self.target.port(), CREDENTIAL, line).await?;
        pending_work::set_up(self.nodes(), &admin).await?;
        self.print_event(
            "waits for you     sam requests emergency access, and a rotation waits for demo-reports",
        )?;
        if with_gate {
            #[cfg(feature = "full")]
            {
                self.gate = Some(DemoGate::start(self.nodes(), &admin, self.target.port()).await?);
            }
            self.print_event(
                "gate opened       accepts a fixed password, and logs in with the one that rotates",
            )?;
        }
        self.print_next_commands(&self.sign_in_link().await?)?;
        let result = self.watch_cluster(&admin, &mut actions).await;
        follower.abort();
        result
    }

    pub async fn stop(&mut self) {
        #[cfg(feature = "full")]
        if let Some(gate) = self.gate.take() {
            gate.stop().await;
        }
        if let Some(nodes) = self.nodes.take() {
            nodes.stop().await;
        }
    }

    fn nodes(&self) -> &DevCluster {
        self.nodes.as_ref().expect("the nodes run until the demo ends")
    }

    fn print_title(&self) -> anyhow::Result<()> {
        let data = if self.is_persistent { "kept" } else { "temporary, use --data DIR to keep it" };
        let version = env!("CARGO_PKG_VERSION");
        print_line(&format!("revolve {version} dev    data: {data}    NOT for production"))
    }

    /// Declares the demo resources. The target's port and admin password are new in every run.
    async fn declare_resources(&self, admin: &Client) -> anyhow::Result<()> {
        // The demo target starts empty, so give it the current login of a cluster whose data was kept.
        let existing = admin.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await;
        if let Ok(secret) = existing {
            self.target.restore_login(&secret.username, &secret.password.into());
        }
        let resources = demo_resources(self.target.port(), self.target.admin_password());
        let resources = resources
            .into_iter()
            .map(|kind| v1::Resource { kind: Some(kind), ..Default::default() })
            .collect();
        admin
            .apply_resources(v1::ApplyRequest { resources, ..Default::default() })
            .await
            .context("cannot declare the demo")?;
        let reason = "the demo target of the last run has ended".to_owned();
        match admin.forget_old_servers(v1::ForgetOldServersRequest { name: "demo".into(), reason }).await {
            Ok(_) => {}
            // The cluster tracks a target's old servers only from feature level 4.
            Err(revolve_client::Error::Refused(refused)) if refused.code == "unsupported" => {}
            Err(error) => return Err(error).context("failed to remove the previous run's demo target"),
        }
        self.print_event(
            "declared          target demo, credential demo (rotates every minute), consumer demo-app",
        )?;
        Ok(())
    }

    /// Returns the active version. If there is none yet, runs a first rotation without printing its stages.
    async fn ensure_first_version(
        &mut self,
        admin: &Client,
        actions: &mut mpsc::Receiver<ConsumerAction>,
    ) -> anyhow::Result<u32> {
        if let Some(current) = current_version(admin).await? {
            return Ok(current);
        }
        let rotation = self.trigger_rotation(admin).await?;
        self.wait_until_settled(admin, &rotation, actions, false).await?;
        let first = current_version(admin).await?.context("the first version was not published")?;
        self.print_when_switched(actions, first).await?;
        Ok(first)
    }

    /// Prints one rotation stage by stage, and checks that a session on the old version is cut.
    async fn show_rotation(
        &mut self,
        admin: &Client,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        old_version: u32,
    ) -> anyhow::Result<()> {
        let secret = admin.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await?;
        let session =
            DemoSession::open(self.target.port(), &secret.username, &secret.password.into()).await?;
        self.print_event(&format!(
            "session opened    with v{old_version} at the demo target; the rotation must close it"
        ))?;
        let session_closed = tokio::spawn(session.wait_until_closed());
        let rotation = self.trigger_rotation(admin).await?;
        self.wait_until_settled(admin, &rotation, actions, true).await?;
        session_closed.await.context("failed to wait for the old version's session to close")?;
        self.print_event(&format!(
            "session closed    the application saw its session with v{old_version} end"
        ))?;
        self.print_when_revocation_acknowledged(actions, old_version).await
    }

    async fn trigger_rotation(&self, admin: &Client) -> anyhow::Result<String> {
        match admin.trigger_schedule(v1::TriggerScheduleRequest { name: CREDENTIAL.into() }).await {
            Ok(started) => Ok(started.rotation),
            // The schedule has just fired on its own, so use that rotation.
            Err(revolve_client::Error::Refused(refused)) if refused.code == "rotation_in_flight" => {
                let open = v1::ListRotationsRequest {
                    credential: CREDENTIAL.into(),
                    open_only: true,
                    limit: 1,
                    ..Default::default()
                };
                let open = admin.rotations(open).await?.rotations;
                open.into_iter().next().map(|rotation| rotation.id).context("no rotation is in progress")
            }
            Err(error) => Err(error).context("cannot start a rotation"),
        }
    }

    /// Waits for a rotation to settle. With `print_stages`, prints each stage.
    async fn wait_until_settled(
        &mut self,
        admin: &Client,
        id: &str,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        print_stages: bool,
    ) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + SETTLE_TIMEOUT;
        let (mut seen_entries, mut has_switched) = (0, false);
        loop {
            let request = v1::GetRotationRequest { id: id.to_owned() };
            if let Ok(response) = admin.get_rotation(request).await
                && let Some(rotation) = response.rotation
            {
                if print_stages {
                    for entry in rotation.history.iter().skip(seen_entries) {
                        if entry.stage == "drain" && !std::mem::replace(&mut has_switched, true) {
                            self.print_when_switched(actions, rotation.to_version).await?;
                        }
                        if let Some(text) = stage_text(&rotation, entry) {
                            self.print_event(&text)?;
                        }
                    }
                }
                seen_entries = rotation.history.len();
                match rotation.stage.as_str() {
                    "settled" => {
                        self.printed_rotations.insert(rotation.id);
                        return Ok(());
                    }
                    "aborted" | "quarantined" => bail!("{id} is {}: {}", rotation.stage, rotation.failure),
                    _ => {}
                }
            }
            if tokio::time::Instant::now() > deadline {
                bail!("{id} has not settled after {} s; run with --log to see why", SETTLE_TIMEOUT.as_secs());
            }
            tokio::time::sleep(ROTATION_POLL_INTERVAL).await;
        }
    }

    async fn print_when_switched(
        &mut self,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        version: u32,
    ) -> anyhow::Result<()> {
        self.wait_for_action(actions, ConsumerAction::Switched { version }).await?;
        self.print_event(&format!("{CONSUMER:<17} {}", ConsumerAction::Switched { version }))
    }

    async fn print_when_revocation_acknowledged(
        &mut self,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        version: u32,
    ) -> anyhow::Result<()> {
        self.wait_for_action(actions, ConsumerAction::AcknowledgedRevocation { version }).await?;
        self.print_event(&format!("{CONSUMER:<17} {}", ConsumerAction::AcknowledgedRevocation { version }))
    }

    /// Waits until the consumer reports `expected`, unless it already has.
    async fn wait_for_action(
        &mut self,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        expected: ConsumerAction,
    ) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + SETTLE_TIMEOUT;
        while !self.received_actions.contains(&expected) {
            match tokio::time::timeout_at(deadline, actions.recv()).await {
                Ok(Some(failed @ ConsumerAction::Failed(_))) => {
                    self.print_event(&format!("{CONSUMER:<17} {failed}"))?
                }
                Ok(Some(action)) => drop(self.received_actions.insert(action)),
                Ok(None) | Err(_) => bail!("{CONSUMER} did not report {expected:?}"),
            }
        }
        Ok(())
    }

    /// Returns a one-time sign-in link for the dashboard.
    async fn sign_in_link(&self) -> anyhow::Result<String> {
        let http = OutboundHttpClient::new(None, SETTLE_TIMEOUT).map_err(|fault| anyhow!("{fault}"))?;
        let addresses = self.nodes().addresses();
        let first = addresses.split(',').next().unwrap_or_default();
        Ok(dashboard::request_sign_in_link(&http, first, &self.nodes().admin_token()?).await?)
    }

    fn print_next_commands(&self, link: &str) -> anyhow::Result<()> {
        let (addresses, token) = (self.nodes().addresses(), self.nodes().token_file());
        print_line("")?;
        print_line("Open this in a browser. It works once; `revolve ui` gives another:")?;
        print_line(&format!("  {link}"))?;
        print_line("")?;
        print_line(&format!("  address     {addresses}"))?;
        print_line(&format!("  token file  {}", token.display()))?;
        print_line("")?;
        print_line("Try, in another terminal:")?;
        print_line(&format!(
            "  export REVOLVE_ADDR={addresses} REVOLVE_TOKEN_FILE={}{}",
            provider_sdk::shell::shell_quote(&token.to_string_lossy()),
            super::path_assignment()
        ))?;
        print_line("  revolve status")?;
        print_line("  revolve rotate demo")?;
        print_line("  revolve revoke demo")?;
        print_line("  revolve adopt postgres://USER@127.0.0.1/DATABASE")?;
        #[cfg(feature = "full")]
        match &self.gate {
            Some(gate) => print_line(&gate.example_commands())?,
            None => print_line(
                "Start with --gate to try a gate, which lets a caller use the login without having it.",
            )?,
        }
        self.print_kill_hint()?;
        print_line("")
    }

    /// Printed only at the start, because after one crash a second one could cost the cluster its quorum.
    fn print_kill_hint(&self) -> anyhow::Result<()> {
        if self.nodes().count() >= 3
            && let Some(pid) = self.nodes().pid(self.leader)
        {
            print_line(&format!(
                "Kill the leader and see a rotation finish exactly once:\n  revolve schedule trigger demo && kill -9 {pid}",
            ))?;
        }
        Ok(())
    }

    /// Prints a line for each finished rotation and each leader change.
    async fn watch_cluster(
        &mut self,
        admin: &Client,
        actions: &mut mpsc::Receiver<ConsumerAction>,
    ) -> anyhow::Result<()> {
        loop {
            while let Ok(action) = actions.try_recv() {
                self.print_event(&format!("{CONSUMER:<17} {action}"))?;
            }
            #[cfg(feature = "full")]
            if let Some(gate) = &mut self.gate {
                gate.check().await?;
            }
            let recent = v1::ListRotationsRequest {
                credential: CREDENTIAL.into(),
                open_only: false,
                limit: 5,
                ..Default::default()
            };
            if let Ok(response) = admin.rotations(recent).await {
                for rotation in response.rotations.iter().rev() {
                    let ended = rotation.ended_ms > 0 || rotation.stage == "quarantined";
                    if ended && self.printed_rotations.insert(rotation.id.clone()) {
                        self.print_event(&outcome_text(rotation))?;
                    }
                }
            }
            if let Ok(cluster) = admin.get_cluster(v1::GetClusterRequest {}).await
                && cluster.leader != 0
                && cluster.leader != self.leader
            {
                self.leader = cluster.leader;
                self.print_event(&format!(
                    "new leader        node-{} in term {}",
                    cluster.leader, cluster.term
                ))?;
            }
            tokio::time::sleep(IDLE_POLL_INTERVAL).await;
        }
    }

    fn print_event(&self, text: &str) -> anyhow::Result<()> {
        print_line(&format!("{}  {text}", clock_time()))
    }
}

/// A restored cluster rotates nothing until it is confirmed, so the demo could not run.
async fn check_restore_confirmed(admin: &Client) -> anyhow::Result<()> {
    if admin.get_status(v1::GetStatusRequest {}).await?.observing.is_some() {
        bail!(
            "this data comes from a restore that is not confirmed: start each node with `revolve server --config FILE`, \
             confirm the restore as `revolve help restore` describes, stop the nodes, and try again"
        );
    }
    Ok(())
}

pub async fn issue_consumer_token(admin: &Client, consumer: &str) -> anyhow::Result<secrecy::SecretString> {
    let tokens = admin.tokens(v1::ListTokensRequest::default()).await?.tokens;
    // The number keeps the name unique when the data of an earlier run was kept.
    let name = format!("{consumer}-{}", tokens.len() + 1);
    let request = v1::IssueTokenRequest {
        name,
        role: "consumer".into(),
        consumer: consumer.into(),
        ttl_ms: DAY_MS,
        ..Default::default()
    };
    Ok(admin.create_token(request).await.context("cannot issue the consumer's token")?.token.into())
}

/// The time of day in UTC, to tenths of a second.
fn clock_time() -> String {
    let text = app::now().to_string();
    // Takes `09:00:00.0` from `2026-12-01T09:00:00.000Z`.
    text.get(11..21).unwrap_or(&text).to_owned()
}

fn nodes_text(count: usize) -> String {
    if count == 1 { "1 node".into() } else { format!("{count} nodes") }
}

async fn current_version(admin: &Client) -> anyhow::Result<Option<u32>> {
    let kind = v1::ResourceKind::Credential.into();
    let response = admin.resource(v1::GetResourceRequest { kind, name: CREDENTIAL.into() }).await?;
    match response.resource.and_then(|resource| resource.kind) {
        Some(Kind::Credential(credential)) => {
            Ok(Some(credential.current_version).filter(|version| *version > 0))
        }
        _ => bail!("credential {CREDENTIAL} is gone"),
    }
}

/// Describes an entry of a rotation's history. Returns `None` for entries that are not worth printing.
fn stage_text(rotation: &v1::Rotation, entry: &v1::Passage) -> Option<String> {
    let (from, to) = (rotation.from_version, rotation.to_version);
    let done = if has_code(entry, NoteCode::Done) { step_result(entry) } else { None };
    let mut tests = rotation.evidence.iter().map(TestResult::from);
    let is_unproven =
        tests.any(|test| test.has_status(PlaceStatus::NotReached) || test.has_status(PlaceStatus::NotProven));
    match (entry.stage.as_str(), done) {
        ("prepare", None) => {
            Some(format!("new password      v{to}, stored encrypted before the target is changed"))
        }
        ("install", Some(_)) => Some(format!("installed         v{to} at the demo target")),
        ("verify", Some(_)) => Some(format!("verified          v{to} logs in")),
        ("publish", Some(_)) => Some(format!("rotated           v{from} → v{to}, published to applications")),
        ("drain", None) => Some(format!("wait ended        {}", entry.note)),
        ("retire", Some(_)) => Some(format!("disabled          v{from} at the demo target")),
        ("sever", Some(note)) => Some(format!("old sessions      {note}")),
        ("prove-refused", Some(note)) if is_unproven => Some(format!("not yet proven    {note}")),
        ("prove-refused", Some(_)) => Some(format!("proven refused    a login with v{from} was refused")),
        _ => None,
    }
}

fn outcome_text(rotation: &v1::Rotation) -> String {
    let duration_ms = rotation.ended_ms.saturating_sub(rotation.started_ms);
    let versions = format!("v{} → v{}", rotation.from_version, rotation.to_version);
    match rotation.stage.as_str() {
        "settled" => {
            format!("{:<17} {versions} completed in {duration_ms} ms ({})", rotation.id, rotation.cause)
        }
        stage => format!("{:<17} {versions} {}: {}", rotation.id, wording::stage(stage), rotation.failure),
    }
}

fn demo_resources(port: u16, admin_password: String) -> Vec<Kind> {
    let params =
        [("host", "127.0.0.1".to_owned()), ("port", port.to_string()), ("admin_user", ADMIN.to_owned())];
    vec![
        Kind::Identity(v1::Identity {
            name: "demo-app".into(),
            owner: "you".into(),
            purpose: "show a rotation".into(),
            workload: "demo-app".into(),
            environment: "dev".into(),
            ..Default::default()
        }),
        Kind::Target(v1::Target {
            name: "demo".into(),
            provider: "demo".into(),
            params: params.into_iter().map(|(key, value)| (key.to_owned(), value)).collect(),
            admin_password,
            break_glass_roles: vec!["readonly".into()],
            ..Default::default()
        }),
        Kind::Credential(v1::Credential {
            name: CREDENTIAL.into(),
            identity: "demo-app".into(),
            target: "demo".into(),
            strategy: "overlapping".into(),
            usernames: vec![USERNAME.into()],
            ..Default::default()
        }),
        Kind::Consumer(v1::Consumer {
            name: CONSUMER.into(),
            owner: "you".into(),
            subscription: Some(v1::Subscription {
                credentials: vec![CREDENTIAL.into()],
                ..Default::default()
            }),
            required: true,
            ..Default::default()
        }),
        Kind::Schedule(v1::Schedule {
            name: CREDENTIAL.into(),
            credential: CREDENTIAL.into(),
            timing: Some(v1::Timing { every_ms: 60_000, ..Default::default() }),
            policy: Some(v1::RotationPolicy {
                overlap_max_ms: 30_000,
                on_overlap_end: "retire".into(),
                step_timeout_ms: 5_000,
                ..Default::default()
            }),
            ..Default::default()
        }),
    ]
}
