//! A cluster and an admin client, with the operations that do not depend on the kind of target.

use revolve_client::{Client, Error, SubscribeOptions, Update, v1};

use super::{CREDENTIAL, Login, WITHIN, describe_rotation};
use crate::{Cluster, eventually, retry_expecting_success};

/// A running cluster on which the credential [`CREDENTIAL`] is, or will be, declared.
#[derive(Debug)]
pub struct Deployment {
    /// An admin client for all nodes.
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
        self.client
            .apply(request)
            .await
            .unwrap_or_else(|error| panic!("failed to apply the resources: {error:?}"));
    }

    /// Starts a rotation, and returns its id.
    pub async fn trigger(&self) -> String {
        let request = || v1::TriggerScheduleRequest { name: CREDENTIAL.into() };
        let mut is_retry = false;
        self.call_with_retry("a rotation to be started", async || {
            match self.client.trigger_schedule(request()).await {
                // The first attempt succeeded, but its response was lost.
                Err(error)
                    if is_retry && error.refused().is_some_and(|it| it.code == "rotation_in_flight") =>
                {
                    Ok(self.rotations().await.remove(0).id)
                }
                response => {
                    is_retry = true;
                    response.map(|started| started.rotation)
                }
            }
        })
        .await
    }

    /// Resumes a quarantined rotation.
    pub async fn retry(&self, id: &str) {
        let request = || v1::RetryRotationRequest { id: id.into() };
        let mut is_retry = false;
        self.call_with_retry("a rotation to resume", async || {
            match self.client.retry_rotation(request()).await {
                // The first attempt succeeded, but its response was lost.
                Err(error) if is_retry && error.refused().is_some_and(|it| it.code == "wrong_stage") => {
                    Ok(())
                }
                response => {
                    is_retry = true;
                    response.map(drop)
                }
            }
        })
        .await;
    }

    /// Rotates once, and returns the rotation when it has settled.
    pub async fn rotate(&self) -> v1::Rotation {
        let id = self.trigger().await;
        self.wait_until_settled(&id).await
    }

    /// Fetches a rotation.
    pub async fn rotation(&self, id: &str) -> v1::Rotation {
        let request = || v1::GetRotationRequest { id: id.into() };
        let response =
            self.call_with_retry("a rotation", async || self.client.get_rotation(request()).await).await;
        response.rotation.expect("the response should contain the rotation")
    }

    /// All rotations of the credential, newest first.
    pub async fn rotations(&self) -> Vec<v1::Rotation> {
        let request = || v1::ListRotationsRequest { credential: CREDENTIAL.into(), ..Default::default() };
        self.call_with_retry("the rotations", async || self.client.list_rotations(request()).await)
            .await
            .rotations
    }

    /// Waits until the rotation has settled, and returns it.
    ///
    /// # Panics
    ///
    /// Panics immediately, with the rotation's history, if it is aborted or quarantined.
    pub async fn wait_until_settled(&self, id: &str) -> v1::Rotation {
        self.wait_for_rotation_stage(id, "settled").await
    }

    /// Waits until the rotation is in `stage`, and returns it.
    ///
    /// # Panics
    ///
    /// Panics immediately, with the rotation's history, if it finishes or is quarantined first.
    pub async fn wait_for_rotation_stage(&self, id: &str, stage: &str) -> v1::Rotation {
        self.wait_for_rotation_state(id, stage, |rotation| rotation.stage == stage).await
    }

    /// Waits until the rotation satisfies `condition`, and returns it.
    ///
    /// # Panics
    ///
    /// Panics immediately, with the rotation's history, if it finishes or is quarantined first.
    pub async fn wait_for_rotation_state(
        &self,
        id: &str,
        what: &str,
        condition: impl Fn(&v1::Rotation) -> bool,
    ) -> v1::Rotation {
        eventually(format!("{id} to reach the expected state: {what}"), WITHIN, async || {
            let rotation = self.rotation(id).await;
            if condition(&rotation) {
                return Ok(rotation);
            }
            let stuck = ["settled", "aborted", "quarantined"].contains(&rotation.stage.as_str());
            assert!(
                !stuck,
                "{id} stopped before the expected state: {what}; {}",
                describe_rotation(&rotation)
            );
            Err(describe_rotation(&rotation))
        })
        .await
    }

    /// The credential, with its versions.
    pub async fn credential(&self) -> v1::Credential {
        let kind = v1::ResourceKind::Credential.into();
        let request = || v1::GetResourceRequest { kind, name: CREDENTIAL.into() };
        let response =
            self.call_with_retry("the credential", async || self.client.get_resource(request()).await).await;
        match response.resource.and_then(|resource| resource.kind) {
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
        let secret =
            self.call_with_retry("the secret", async || self.client.get_secret(request()).await).await;
        Login { version: secret.version, username: secret.username, password: secret.password }
    }

    /// The status report, which lists what needs attention.
    pub async fn status(&self) -> v1::GetStatusResponse {
        self.call_with_retry("the status", async || self.client.get_status(v1::GetStatusRequest {}).await)
            .await
    }

    /// All events of the feed, in order.
    pub async fn events(&self) -> Vec<v1::Event> {
        let last = self.status().await.revision;
        let options = SubscribeOptions { all: true, ..SubscribeOptions::default() };
        let mut feed = self.client.subscribe(options);
        let mut events = Vec::new();
        while feed.progress().position() < last {
            let next = tokio::time::timeout(WITHIN, feed.next()).await.expect("timed out reading the feed");
            if let Update::Event(event) = next.expect("failed to read the feed") {
                events.push(event);
            }
        }
        events
    }

    /// Returns the kind and credential version of every event, after asserting that no revision is missing.
    pub async fn event_kinds_and_versions(&self) -> Vec<(v1::EventKind, u32)> {
        let events = self.events().await;
        let revisions: Vec<u64> = events.iter().map(|event| event.revision).collect();
        assert_eq!(revisions, (1..).take(events.len()).collect::<Vec<u64>>(), "the feed has gaps");
        events.iter().map(|event| (event.kind(), event.version)).collect()
    }

    /// The audit records for `object`, such as `rotation/rot-3`, or all records if `object` is empty.
    pub async fn audit(&self, object: &str) -> Vec<v1::AuditRecord> {
        self.call_with_retry("the audit log", async || {
            let mut stream = self.client.watch_audit(v1::WatchAuditRequest::default()).await?;
            let mut records = Vec::new();
            // If the stream fails, the retry reads it again from the start.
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

    /// Waits until all running nodes have applied the same entries, and asserts that their states are equal.
    ///
    /// # Panics
    ///
    /// Panics if the states differ.
    pub async fn assert_nodes_agree(&self) {
        let clients: Vec<Client> =
            self.cluster.running().into_iter().map(|id| self.cluster.client_of(id)).collect();
        let digests = eventually("all nodes to apply the same entries", WITHIN, async || {
            let mut states = Vec::new();
            for client in &clients {
                let node = client.get_cluster(v1::GetClusterRequest {}).await;
                let node = node.map_err(|error| error.to_string())?;
                states.push((node.applied, node.digest));
            }
            let (applied, _) = states[0];
            if states.iter().all(|(other, _)| *other == applied) {
                Ok(states)
            } else {
                Err(format!("{states:?}"))
            }
        })
        .await;
        assert!(digests.iter().all(|node| *node == digests[0]), "states differ: {digests:?}");
    }

    /// Retries a request until the cluster responds, which it may not during an election or a connection failure.
    ///
    /// # Panics
    ///
    /// Panics immediately if the cluster refuses the request.
    pub async fn call_with_retry<T>(&self, what: &str, send: impl AsyncFnMut() -> Result<T, Error>) -> T {
        retry_expecting_success(what, WITHIN, send).await
    }

    /// Kills the leader with SIGKILL, and returns its id once another node has been elected.
    pub async fn kill_leader(&mut self) -> u64 {
        let leader = self.cluster.leader().await;
        self.cluster.kill_node(leader);
        assert_ne!(self.cluster.leader().await, leader);
        leader
    }
}
