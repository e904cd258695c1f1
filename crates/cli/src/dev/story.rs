//! The script of `revolve dev`. Each printed line is an observed event with its time.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, anyhow, bail};
use api::v1::{self, resource::Kind};
use client::Client;
use provider_sdk::http::Http;
use tokio::sync::mpsc;

use super::{
    consumer::{self, ConsumerAction},
    gate::{self, DemoGate},
    lease,
    nodes::Nodes,
    say,
    target::{ADMIN, DemoTarget, Session},
    waiting,
};
use crate::{app, dashboard};

pub const CREDENTIAL: &str = "demo";
const CONSUMER: &str = "demo-app";
const USERNAME: &str = "app";
/// Polling interval during a rotation.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Polling interval between rotations.
const IDLE_EVERY: Duration = Duration::from_millis(500);
const SETTLED_WITHIN: Duration = Duration::from_secs(60);
const DAY_MS: u64 = 86_400_000;

pub struct Story {
    nodes: Option<Nodes>,
    target: DemoTarget,
    gate: Option<DemoGate>,
    kept: bool,
    printed: BTreeSet<String>,
    /// The consumer's actions, buffered so that they print in order.
    heard: BTreeSet<ConsumerAction>,
    leader: u64,
}

impl Story {
    /// `kept` is whether the nodes' state persists after the run.
    pub const fn new(nodes: Nodes, target: DemoTarget, kept: bool) -> Self {
        Self {
            nodes: Some(nodes),
            target,
            gate: None,
            kept,
            printed: BTreeSet::new(),
            heard: BTreeSet::new(),
            leader: 0,
        }
    }

    /// Runs the demo forever.
    pub async fn tell(&mut self, with_gate: bool) -> anyhow::Result<()> {
        let admin = self.nodes().admin()?;
        self.title()?;
        self.leader =
            self.nodes.as_mut().context("the nodes run until the demo ends")?.formed(&admin).await?;
        self.line(&format!(
            "cluster formed    {}, leader node-{}",
            nodes_text(self.nodes().count()),
            self.leader
        ))?;
        if self.kept {
            gate::forget(&admin).await?;
        }
        self.declare(&admin).await?;

        let (sender, mut actions) = mpsc::channel(64);
        let token = consumer_token(&admin, CONSUMER).await?;
        let follower = tokio::spawn(consumer::run(self.nodes().client(token)?, self.target.port(), sender));
        let first = self.first_version(&admin, &mut actions).await?;
        self.rotate(&admin, &mut actions, first).await?;
        let line = |text: &str| self.line(text);
        lease::live_and_die(&admin, self.target.port(), CONSUMER, CREDENTIAL, line).await?;
        waiting::begin(self.nodes(), &admin).await?;
        self.line("waits for you     demo-reports sleeps while its login rotates, and sam asks for access")?;
        if with_gate {
            self.gate = Some(DemoGate::start(self.nodes(), &admin, self.target.port()).await?);
            self.line("gate opened       takes a fixed password, and puts in the one that rotates")?;
        }
        self.next_commands(&self.link().await?)?;
        let result = self.follow(&admin, &mut actions).await;
        follower.abort();
        result
    }

    pub async fn end(&mut self) {
        if let Some(gate) = self.gate.take() {
            gate.stop().await;
        }
        if let Some(nodes) = self.nodes.take() {
            nodes.stop().await;
        }
    }

    fn nodes(&self) -> &Nodes {
        self.nodes.as_ref().expect("the nodes run until the demo ends")
    }

    fn title(&self) -> anyhow::Result<()> {
        let data = if self.kept { "kept" } else { "temporary, use --data DIR to keep it" };
        let version = env!("CARGO_PKG_VERSION");
        say(&format!("revolve {version} dev    data: {data}    NOT for production"))
    }

    /// Declares the demo resources. The target's port and admin password are new in every run.
    async fn declare(&self, admin: &Client) -> anyhow::Result<()> {
        let existing = admin.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await;
        if let Ok(secret) = existing {
            self.target.honour(&secret.username, &secret.password.into());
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
            // Below feature level 4 no old server is remembered.
            Err(client::Error::Refused(refused)) if refused.code == "unsupported" => {}
            Err(error) => return Err(error).context("failed to remove the previous run's demo target"),
        }
        self.line(
            "declared          target demo, credential demo (rotates every minute), consumer demo-app",
        )?;
        Ok(())
    }

    /// Ensures that a version is active, as it would be in a real system, and returns it.
    async fn first_version(
        &mut self,
        admin: &Client,
        actions: &mut mpsc::Receiver<ConsumerAction>,
    ) -> anyhow::Result<u32> {
        if let Some(current) = current_version(admin).await? {
            return Ok(current);
        }
        let rotation = self.trigger(admin).await?;
        self.settled(admin, &rotation, actions, false).await?;
        let first = current_version(admin).await?.context("the first version was not published")?;
        self.moved(actions, first).await?;
        Ok(first)
    }

    /// Prints one rotation stage by stage, and checks that a session on the old version is cut.
    async fn rotate(
        &mut self,
        admin: &Client,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        from: u32,
    ) -> anyhow::Result<()> {
        let secret = admin.get_secret(v1::GetSecretRequest { credential: CREDENTIAL.into() }).await?;
        let session = Session::open(self.target.port(), &secret.username, &secret.password.into()).await?;
        self.line(&format!("session opened    with v{from} at the demo target; it must be cut"))?;
        let cut = tokio::spawn(session.cut());
        let rotation = self.trigger(admin).await?;
        self.settled(admin, &rotation, actions, true).await?;
        cut.await.context("failed to wait for the old version's session to close")?;
        self.line(&format!(
            "session ended     the one opened with v{from}: seen from the application's side"
        ))?;
        self.acknowledged(actions, from).await
    }

    async fn trigger(&self, admin: &Client) -> anyhow::Result<String> {
        match admin.trigger_schedule(v1::TriggerScheduleRequest { name: CREDENTIAL.into() }).await {
            Ok(started) => Ok(started.rotation),
            // The schedule has just fired on its own, so use that rotation.
            Err(client::Error::Refused(refused)) if refused.code == "rotation_in_flight" => {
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
    async fn settled(
        &mut self,
        admin: &Client,
        id: &str,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        print_stages: bool,
    ) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + SETTLED_WITHIN;
        let (mut seen_entries, mut has_moved) = (0, false);
        loop {
            let request = v1::GetRotationRequest { id: id.to_owned() };
            if let Ok(response) = admin.get_rotation(request).await
                && let Some(rotation) = response.rotation
            {
                for entry in rotation.history.iter().skip(seen_entries).filter(|_| print_stages) {
                    if entry.stage == "drain" && !std::mem::replace(&mut has_moved, true) {
                        self.moved(actions, rotation.to_version).await?;
                    }
                    if let Some(text) = stage_text(&rotation, entry) {
                        self.line(&text)?;
                    }
                }
                seen_entries = rotation.history.len();
                match rotation.stage.as_str() {
                    "settled" => {
                        self.printed.insert(rotation.id);
                        return Ok(());
                    }
                    "aborted" | "quarantined" => bail!("{id} is {}: {}", rotation.stage, rotation.failure),
                    _ => {}
                }
            }
            if tokio::time::Instant::now() > deadline {
                bail!("{id} has not settled after {} s; run with --log to see why", SETTLED_WITHIN.as_secs());
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn moved(
        &mut self,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        version: u32,
    ) -> anyhow::Result<()> {
        self.hear(actions, ConsumerAction::Moved { version }).await?;
        self.line(&format!("{CONSUMER:<17} {}", ConsumerAction::Moved { version }))
    }

    async fn acknowledged(
        &mut self,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        version: u32,
    ) -> anyhow::Result<()> {
        self.hear(actions, ConsumerAction::Dropped { version }).await?;
        self.line(&format!("{CONSUMER:<17} {}", ConsumerAction::Dropped { version }))
    }

    /// Waits until the consumer reports `expected`, unless it already has.
    async fn hear(
        &mut self,
        actions: &mut mpsc::Receiver<ConsumerAction>,
        expected: ConsumerAction,
    ) -> anyhow::Result<()> {
        let deadline = tokio::time::Instant::now() + SETTLED_WITHIN;
        while !self.heard.contains(&expected) {
            match tokio::time::timeout_at(deadline, actions.recv()).await {
                Ok(Some(failed @ ConsumerAction::Failed(_))) => {
                    self.line(&format!("{CONSUMER:<17} {failed}"))?
                }
                Ok(Some(action)) => drop(self.heard.insert(action)),
                Ok(None) | Err(_) => bail!("{CONSUMER} did not report {expected:?}"),
            }
        }
        Ok(())
    }

    /// Returns a one-time sign-in link for the dashboard.
    async fn link(&self) -> anyhow::Result<String> {
        let http = Http::new(None, SETTLED_WITHIN).map_err(|fault| anyhow!("{fault}"))?;
        let addresses = self.nodes().addresses();
        let first = addresses.split(',').next().unwrap_or_default();
        Ok(dashboard::link(&http, first, &self.nodes().token()?).await?)
    }

    fn next_commands(&self, link: &str) -> anyhow::Result<()> {
        let (addresses, token) = (self.nodes().addresses(), self.nodes().token_file());
        say("")?;
        say("Open this in a browser. It works once; `revolve ui` gives another:")?;
        say(&format!("  {link}"))?;
        say("")?;
        say(&format!("  address     {addresses}"))?;
        say(&format!("  token file  {}", token.display()))?;
        say("")?;
        say("Try, in another terminal:")?;
        say(&format!("  export REVOLVE_ADDR={addresses} REVOLVE_TOKEN_FILE={}", token.display()))?;
        say("  revolve status")?;
        say("  revolve schedule trigger demo --wait")?;
        say(
            "  revolve revocation create credential demo --reason-code key-compromise --reason test --yes --wait=acked",
        )?;
        match &self.gate {
            Some(gate) => say(&gate.commands())?,
            None => {
                say("Start with --gate to try a gate, which lets a caller use the login without having it.")?
            }
        }
        // If one node is already dead, killing another could lose the majority.
        let alive = (1..).take(self.nodes().count()).filter(|id| self.nodes().pid(*id).is_some()).count();
        if alive > 1 && alive == self.nodes().count() {
            self.kill_hint()?;
        }
        say("")
    }

    fn kill_hint(&self) -> anyhow::Result<()> {
        if let Some(pid) = self.nodes().pid(self.leader) {
            say(&format!(
                "Kill the leader and see a rotation finish exactly once:\n  revolve schedule trigger demo && kill -9 {pid}",
            ))?;
        }
        Ok(())
    }

    /// Prints a line for each finished rotation and each leader change.
    async fn follow(
        &mut self,
        admin: &Client,
        actions: &mut mpsc::Receiver<ConsumerAction>,
    ) -> anyhow::Result<()> {
        loop {
            while let Ok(action) = actions.try_recv() {
                self.line(&format!("{CONSUMER:<17} {action}"))?;
            }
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
                    if ended && self.printed.insert(rotation.id.clone()) {
                        self.line(&ended_text(rotation))?;
                    }
                }
            }
            if let Ok(cluster) = admin.get_cluster(v1::GetClusterRequest {}).await
                && cluster.leader != 0
                && cluster.leader != self.leader
            {
                self.leader = cluster.leader;
                self.line(&format!("new leader        node-{} in term {}", cluster.leader, cluster.term))?;
                self.kill_hint()?;
            }
            tokio::time::sleep(IDLE_EVERY).await;
        }
    }

    fn line(&self, text: &str) -> anyhow::Result<()> {
        say(&format!("{}  {text}", clock_time()))
    }
}

pub async fn consumer_token(admin: &Client, consumer: &str) -> anyhow::Result<secrecy::SecretString> {
    let tokens = admin.tokens(v1::ListTokensRequest::default()).await?.tokens;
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
    let done = entry.note.strip_prefix("done: ");
    match (entry.stage.as_str(), done) {
        ("prepare", None) => Some(format!("candidate sealed  v{to}, committed before the target is touched")),
        ("install", Some(_)) => Some(format!("installed         v{to} at the demo target")),
        ("verify", Some(_)) => Some(format!("verified          v{to} logs in")),
        ("publish", Some(_)) => {
            Some(format!("rotated           v{from} → v{to}, credential-rotated sent to consumers"))
        }
        ("drain", None) => Some(format!("drained           {}", entry.note)),
        ("retire", Some(_)) => Some(format!("retired           v{from} at the demo target")),
        ("sever", Some(note)) => Some(format!("severed           {note}")),
        ("prove-refused", Some(note)) if note.contains(": not reached") => {
            Some(format!("not yet proven    {note}"))
        }
        ("prove-refused", Some(_)) => {
            Some(format!("proven refused    a login with v{from} was refused (probe)"))
        }
        _ => None,
    }
}

fn ended_text(rotation: &v1::Rotation) -> String {
    let took = rotation.ended_ms.saturating_sub(rotation.started_ms);
    let versions = format!("v{} → v{}", rotation.from_version, rotation.to_version);
    match rotation.stage.as_str() {
        "settled" => format!("{:<17} {versions} settled in {took} ms ({})", rotation.id, rotation.cause),
        stage => format!("{:<17} {versions} {stage}: {}", rotation.id, rotation.failure),
    }
}

fn demo_resources(port: u16, admin_password: String) -> Vec<Kind> {
    let review_by_ms = app::now().0 + 365 * DAY_MS;
    let params =
        [("host", "127.0.0.1".to_owned()), ("port", port.to_string()), ("admin_user", ADMIN.to_owned())];
    vec![
        Kind::Identity(v1::Identity {
            name: "demo-app".into(),
            owner: "you".into(),
            purpose: "show a rotation".into(),
            workload: "demo-app".into(),
            environment: "dev".into(),
            review_by_ms,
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
