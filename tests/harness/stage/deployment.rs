//! A cluster and an admin's client, with the calls that do not depend on the kind of target.

use client::{Client, Error, SubscribeOptions, Update, v1};

use super::{CREDENTIAL, Login, WITHIN, told};
use crate::{Cluster, eventually, granted};

/// A running cluster on which the credential [`CREDENTIAL`] is, or will be, declared.
#[derive(Debug)]
pub struct Deployment {
    /// A client of all nodes, as admin.
    pub client: Client,
    /// The nodes.
    pub cluster: Cluster,
}

impl Deployment {
    /// Connects to `cluster` as admin.
    pub fn new(cluster: Cluster) -> Self {
        Self { client: cluster.admin(), cluster }
    }

    /// Declares resources.
    pub async fn apply(&self, resources: Vec<v1::Resource>) {
        let request = v1::ApplyRequest { resources, ..Default::default() };
        self.client.apply(request).await.unwrap_or_else(|error| panic!("not declared: {error:?}"));
    }

    /// Starts a rotation, and returns its id.
    pub async fn trigger(&self) -> String {
        let request = || v1::TriggerScheduleRequest { name: CREDENTIAL.into() };
        let mut is_repeat = false;
        self.asked("a rotation to be started", async || match self.client.trigger_schedule(request()).await {
            // The first try was carried out, and its answer lost.
            Err(error) if is_repeat && error.refused().is_some_and(|it| it.code == "rotation_in_flight") => {
                Ok(self.rotations().await.remove(0).id)
            }
            answer => {
                is_repeat = true;
                answer.map(|started| started.rotation)
            }
        })
        .await
    }

    /// Lets a rotation go on that was quarantined.
    pub async fn retry(&self, id: &str) {
        let request = || v1::RetryRotationRequest { id: id.into() };
        let mut is_repeat = false;
        self.asked("a rotation to go on", async || match self.client.retry_rotation(request()).await {
            // The first try was carried out, and its answer lost.
            Err(error) if is_repeat && error.refused().is_some_and(|it| it.code == "wrong_stage") => Ok(()),
            answer => {
                is_repeat = true;
                answer.map(drop)
            }
        })
        .await;
    }

    /// Rotates once, and returns the rotation when it has settled.
    pub async fn rotate(&self) -> v1::Rotation {
        let id = self.trigger().await;
        self.settled(&id).await
    }

    /// A rotation as it stands.
    pub async fn rotation(&self, id: &str) -> v1::Rotation {
        let request = || v1::GetRotationRequest { id: id.into() };
        let answer = self.asked("a rotation", async || self.client.get_rotation(request()).await).await;
        answer.rotation.expect("the answer holds the rotation")
    }

    /// All rotations of the credential, newest first.
    pub async fn rotations(&self) -> Vec<v1::Rotation> {
        let request = || v1::ListRotationsRequest { credential: CREDENTIAL.into(), ..Default::default() };
        self.asked("the rotations", async || self.client.list_rotations(request()).await).await.rotations
    }

    /// The rotation, once it has settled.
    ///
    /// # Panics
    ///
    /// At once when it ends or stops in another way, with its history.
    pub async fn settled(&self, id: &str) -> v1::Rotation {
        self.reached(id, "settled").await
    }

    /// The rotation, once it is in `stage`.
    ///
    /// # Panics
    ///
    /// At once when it ends or is quarantined in place of that, with its history.
    pub async fn reached(&self, id: &str, stage: &str) -> v1::Rotation {
        self.seen(id, stage, |rotation| rotation.stage == stage).await
    }

    /// The rotation, once it is as `awaited`.
    ///
    /// # Panics
    ///
    /// At once when it ends or is quarantined before that, with its history.
    pub async fn seen(&self, id: &str, what: &str, awaited: impl Fn(&v1::Rotation) -> bool) -> v1::Rotation {
        eventually(format!("{id} to be seen: {what}"), WITHIN, async || {
            let rotation = self.rotation(id).await;
            if awaited(&rotation) {
                return Ok(rotation);
            }
            let stuck = ["settled", "aborted", "quarantined"].contains(&rotation.stage.as_str());
            assert!(!stuck, "{id} was to be seen: {what}; {}", told(&rotation));
            Err(told(&rotation))
        })
        .await
    }

    /// The credential, with its versions.
    pub async fn credential(&self) -> v1::Credential {
        let kind = v1::ResourceKind::Credential.into();
        let request = || v1::GetResourceRequest { kind, name: CREDENTIAL.into() };
        let answer = self.asked("the credential", async || self.client.get_resource(request()).await).await;
        match answer.resource.and_then(|resource| resource.kind) {
            Some(v1::resource::Kind::Credential(credential)) => credential,
            other => panic!("not a credential: {other:?}"),
        }
    }

    /// The state of every version, by number.
    pub async fn versions(&self) -> Vec<(u32, String)> {
        let versions = self.credential().await.versions;
        versions.into_iter().map(|version| (version.number, version.state)).collect()
    }

    /// The current secret, as consumers read it.
    pub async fn secret(&self) -> Login {
        let request = || v1::GetSecretRequest { credential: CREDENTIAL.into() };
        let secret = self.asked("the secret", async || self.client.get_secret(request()).await).await;
        Login { version: secret.version, username: secret.username, password: secret.password }
    }

    /// What needs attention.
    pub async fn status(&self) -> v1::GetStatusResponse {
        self.asked("the status", async || self.client.get_status(v1::GetStatusRequest {}).await).await
    }

    /// Every event there is, in order.
    pub async fn events(&self) -> Vec<v1::Event> {
        let last = self.status().await.revision;
        let options = SubscribeOptions { all: true, ..SubscribeOptions::default() };
        let mut feed = self.client.subscribe(options);
        let mut events = Vec::new();
        while feed.progress().position() < last {
            let next = tokio::time::timeout(WITHIN, feed.next()).await.expect("the feed goes on");
            if let Update::Event(event) = next.expect("the feed can be read") {
                events.push(event);
            }
        }
        events
    }

    /// The kinds of all events and the versions they speak of, after the check that no revision is missing.
    pub async fn told_by_feed(&self) -> Vec<(v1::EventKind, u32)> {
        let events = self.events().await;
        let revisions: Vec<u64> = events.iter().map(|event| event.revision).collect();
        assert_eq!(revisions, (1..).take(events.len()).collect::<Vec<u64>>(), "the feed has gaps");
        events.iter().map(|event| (event.kind(), event.version)).collect()
    }

    /// The audit records whose object is `object`, such as `rotation/rot-3`; all of them when it is empty.
    pub async fn audit(&self, object: &str) -> Vec<v1::AuditRecord> {
        self.asked("the audit log", async || {
            let mut stream = self.client.watch_audit(v1::WatchAuditRequest::default()).await?;
            let mut records = Vec::new();
            // A stream that breaks is read again from its beginning.
            while let Ok(message) = stream.message().await {
                let Some(message) = message else { return Ok(records) };
                records.extend(message.record);
            }
            Err(Error::Unknown { message: "the stream of audit records broke".into() })
        })
        .await
        .into_iter()
        .filter(|record| object.is_empty() || record.object == object)
        .collect()
    }

    /// Waits until all nodes that run have applied the same entries, and checks that their states are equal.
    ///
    /// # Panics
    ///
    /// When they are not.
    pub async fn assert_nodes_agree(&self) {
        let clients: Vec<Client> =
            self.cluster.running().into_iter().map(|id| self.cluster.client_of(id)).collect();
        let digests = eventually("all nodes at one entry", WITHIN, async || {
            let mut seen = Vec::new();
            for client in &clients {
                let node = client.get_cluster(v1::GetClusterRequest {}).await;
                let node = node.map_err(|error| error.to_string())?;
                seen.push((node.applied, node.digest));
            }
            let (applied, _) = seen[0];
            if seen.iter().all(|(other, _)| *other == applied) { Ok(seen) } else { Err(format!("{seen:?}")) }
        })
        .await;
        assert!(digests.iter().all(|node| *node == digests[0]), "states differ: {digests:?}");
    }

    /// Asks until the cluster answers: between two leaders, and while a connection breaks, it may not.
    ///
    /// # Panics
    ///
    /// At once when the cluster refuses.
    pub async fn asked<T>(&self, what: &str, ask: impl AsyncFnMut() -> Result<T, Error>) -> T {
        granted(what, WITHIN, ask).await
    }

    /// Kills the leader with SIGKILL, and returns its id once another node leads.
    pub async fn kill_leader(&mut self) -> u64 {
        let leader = self.cluster.leader().await;
        self.cluster.kill_node(leader);
        assert_ne!(self.cluster.leader().await, leader);
        leader
    }
}
