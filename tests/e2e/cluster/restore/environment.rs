//! A cluster with a demo service, which the tests back up, change, destroy and restore.

use super::*;

/// A cluster with credentials at a demo service.
pub(super) struct RestoreEnv {
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    pub(super) service: DemoService,
    pub(super) alice: Client,
    pub(super) bob: Client,
    pub(super) each: usize,
}

/// The consumer's progress and the feed's revision before the restore.
pub(super) struct Checkpoint {
    pub(super) consumer: v1::Consumer,
    pub(super) revision: u64,
}

/// A grant that was open when the backup was taken.
pub(super) struct OpenGrant {
    pub(super) id: String,
    pub(super) username: String,
    pub(super) password: String,
}

impl RestoreEnv {
    pub(super) async fn start(nodes: u64, each: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let service =
            DemoService::start(listener, &Login::new("admin", SecretString::from(ADMIN_PASSWORD))).unwrap();
        let limits = vec![("concurrent_steps".to_owned(), 96)];
        let cluster = Cluster::start_with(Setup { nodes, limits, ..Setup::default() }).await;
        let alice = cluster.client(cluster.token("alice", "alice", "operator").await);
        let bob = cluster.client(cluster.token("bob", "bob", "approver").await);
        let env = Self { client: cluster.admin(), cluster, service, alice, bob, each };
        env.declare().await;
        env
    }

    /// Declares `2 * each` credentials. The second half has schedules.
    pub(super) async fn declare(&self) {
        let address = self.service.address();
        let params = [("host", address.ip().to_string()), ("port", address.port().to_string())];
        let target = v1::Target {
            name: "demo".into(),
            provider: "demo".into(),
            params: params.map(|(name, value)| (name.to_owned(), value)).into(),
            admin_password: ADMIN_PASSWORD.into(),
            break_glass_roles: vec!["reader".into()],
            ..v1::Target::default()
        };
        let subscription = v1::Subscription { all: true, ..v1::Subscription::default() };
        let consumer = v1::Consumer {
            name: "edge".into(),
            owner: "team-edge".into(),
            subscription: Some(subscription),
            ..v1::Consumer::default()
        };
        self.apply(vec![harness::stage::identity().into(), target.into()]).await;
        let all = (0..2 * self.each).map(|number| async move {
            self.service.add_password(&Login::new(user(number), SecretString::from(password(number))));
            let request =
                || v1::ApplyRequest { resources: vec![credential(number).into()], ..Default::default() };
            retry("the resources to be applied", async || match self.client.apply(request()).await {
                // The first attempt succeeded, but its response was lost.
                Err(error) if error.refused().is_some_and(|it| it.code == "already_exists") => Ok(()),
                response => response.map(drop),
            })
            .await;
            if number >= self.each {
                self.apply(vec![schedule(number).into()]).await;
            }
        });
        stream::iter(all).buffer_unordered(CONCURRENCY).collect::<Vec<()>>().await;
        // Declared last, so that the feed has no events for the adoptions.
        self.apply(vec![consumer.into()]).await;
    }

    pub(super) async fn apply(&self, resources: Vec<v1::Resource>) {
        let request = || v1::ApplyRequest { resources: resources.clone(), ..Default::default() };
        retry("the resources to be applied", async || self.client.apply(request()).await).await;
    }

    pub(super) async fn open_grants(&self, count: usize) -> Vec<OpenGrant> {
        let open = (0..count).map(|_| async {
            let request = || v1::RequestGrantRequest {
                target: "demo".into(),
                role: "reader".into(),
                duration_ms: 3_600_000,
                ticket: "INC-1".into(),
                reason: "orders are stuck".into(),
            };
            let id = retry("a grant", async || self.alice.request_grant(request()).await).await.id;
            let approve = || v1::ApproveGrantRequest { id: id.clone() };
            retry("an approval", async || match self.bob.approve_grant(approve()).await {
                Err(error) if error.refused().is_some_and(|it| it.code == "wrong_stage") => Ok(()),
                response => response.map(drop),
            })
            .await;
            self.wait_for_grant(&id, "active").await;
            let reveal = || v1::RevealGrantRequest { id: id.clone() };
            let secret = retry("the secret", async || self.alice.reveal_grant(reveal()).await).await;
            OpenGrant { id, username: secret.username, password: secret.password }
        });
        stream::iter(open).buffer_unordered(CONCURRENCY).collect().await
    }

    pub(super) fn backup(&self) -> PathBuf {
        let path = self.cluster.folder().join("backup");
        let file = path.to_str().unwrap();
        let save = ["cluster", "snapshot", "save", file, "--reason", "nightly"];
        let saved = self.cluster.cli(save);
        assert!(saved.status.success(), "{}", output_text(&saved));
        assert_eq!(self.cluster.cli(save).status.code(), Some(5), "the backup must not be overwritten");
        let key = self.cluster.folder().join("root.key");
        let inspect = ["cluster", "snapshot", "inspect", file, "--root-key-file", key.to_str().unwrap()];
        let inspected = self.cluster.cli(inspect);
        assert!(inspected.status.success(), "{}", output_text(&inspected));
        path
    }

    /// Revokes, rotates and ends everything, then waits until the target refuses it all and the consumer has acknowledged.
    pub(super) async fn invalidate_everything(&self, grants: &[OpenGrant]) -> Checkpoint {
        let edge = self.cluster.client(self.cluster.consumer_token("edge").await);
        let all = (0..self.each).map(|number| async move {
            self.revoke(number).await;
            let name = name(number + self.each);
            let trigger = || v1::TriggerScheduleRequest { name: name.clone() };
            retry("a rotation", async || match self.client.trigger_schedule(trigger()).await {
                // The first attempt succeeded, but its response was lost.
                Err(error) if error.refused().is_some_and(|it| it.code == "rotation_in_flight") => Ok(()),
                response => response.map(drop),
            })
            .await;
        });
        stream::iter(all).buffer_unordered(CONCURRENCY).collect::<Vec<()>>().await;
        for open in grants {
            let end = || v1::EndGrantRequest { id: open.id.clone(), reason: "done".into() };
            retry("the end of a grant", async || match self.alice.end_grant(end()).await {
                // The first attempt succeeded, but its response was lost.
                Err(error) if error.refused().is_some_and(|it| it.code == "wrong_stage") => Ok(()),
                response => response.map(drop),
            })
            .await;
        }
        for open in grants {
            self.wait_for_grant(&open.id, "awaiting-review").await;
        }
        let revision = eventually("all rotations to finish", APPLIED_WITHIN, async || {
            let status = self.client.get_status(v1::GetStatusRequest {}).await.map_err(|e| e.to_string())?;
            if status.open_rotations == 0 {
                Ok(status.revision)
            } else {
                Err(status.open_rotations.to_string())
            }
        })
        .await;
        assert_eq!(self.working_logins(grants).await, 0);
        let mut feed = edge.subscribe(SubscribeOptions::default());
        while feed.progress().position() < revision {
            tokio::time::timeout(WITHIN, feed.next()).await.expect("the feed stalled").unwrap();
        }
        retry("the acknowledgement to be accepted", async || {
            feed.acknowledge(ReceiptStage::Enforced, [1..=revision]).await
        })
        .await;
        let consumer = self.consumer().await;
        assert_eq!(consumer.enforced_up_to, revision);
        Checkpoint { consumer, revision }
    }

    pub(super) async fn revoke(&self, number: usize) {
        let request = || v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject {
                subject: Some(v1::revocation_subject::Subject::Credential(name(number))),
            }),
            reason_code: "cessation-of-operation".into(),
            reason: "not needed any more".into(),
            ack_within_ms: 3_600_000,
        };
        retry("a revocation", async || self.client.create_revocation(request()).await).await;
    }

    /// Kills every node and deletes all their data except the last node's ledger. Returns the path of that ledger.
    pub(super) async fn destroy_all_but_a_ledger(&mut self) -> PathBuf {
        let kept = *self.cluster.ids().last().unwrap();
        let data = self.data(kept);
        let head = self.cluster.cli(["ledger", "head", "-o", "json"]);
        let head = sequence(&head);
        eventually("the ledger to be written", WITHIN, async || {
            let verified = self.cluster.cli(["ledger", "verify", data.to_str().unwrap(), "-o", "json"]);
            if sequence(&verified) >= head { Ok(()) } else { Err(output_text(&verified)) }
        })
        .await;
        for node in self.cluster.ids() {
            self.cluster.kill_node(node);
        }
        let ledger = self.cluster.folder().join("kept");
        fs::rename(data.join("ledger"), &ledger).unwrap();
        for node in self.cluster.ids() {
            fs::remove_dir_all(self.data(node)).unwrap();
        }
        ledger
    }

    pub(super) fn data(&self, node: u64) -> PathBuf {
        self.cluster.folder().join(format!("node-{node}"))
    }

    pub(super) fn restore(&self, backup: &Path, more: &[&str]) -> Output {
        let config = self.cluster.folder().join("node-1.toml");
        let arguments = ["cluster", "snapshot", "restore", backup.to_str().unwrap(), "--config"];
        let data = self.data(1);
        fs::create_dir_all(&data).unwrap();
        if nix::unistd::geteuid().is_root() {
            std::os::unix::fs::chown(&data, Some(SERVICE_UID), Some(SERVICE_UID)).unwrap();
        }
        let output = self.cluster.cli([&arguments[..], &[config.to_str().unwrap()], more].concat());
        // The service user must own the files that root has restored.
        let owner = fs::metadata(&data).unwrap().uid().to_string();
        let others = Command::new("find").arg(&data).args(["-not", "-uid", &owner]).output().unwrap();
        assert!(
            others.status.success() && others.stdout.is_empty(),
            "not owned by the service user: {}",
            output_text(&others)
        );
        output
    }

    pub(super) async fn start_all(&mut self) {
        for node in self.cluster.ids() {
            self.cluster.start_node(node);
        }
        self.cluster.leader().await;
        let all = u32::try_from(self.cluster.ids().len()).unwrap();
        eventually("every node to vote", WITHIN, async || {
            let status = self.client.get_status(v1::GetStatusRequest {}).await.map_err(|e| e.to_string())?;
            if status.voters == all { Ok(()) } else { Err(format!("{} of {all}", status.voters)) }
        })
        .await;
    }

    pub(super) async fn status(&self) -> v1::GetStatusResponse {
        retry("the status", async || self.client.get_status(v1::GetStatusRequest {}).await).await
    }

    pub(super) async fn consumer(&self) -> v1::Consumer {
        let kind = v1::ResourceKind::Consumer.into();
        let request = || v1::GetResourceRequest { kind, name: "edge".into() };
        let response = retry("the consumer", async || self.client.get_resource(request()).await).await;
        match response.resource.and_then(|resource| resource.kind) {
            Some(v1::resource::Kind::Consumer(consumer)) => consumer,
            other => panic!("not a consumer: {other:?}"),
        }
    }

    /// Checks that revoked and rotated versions are destroyed, ended grants stay ended, and no cursor has moved back.
    pub(super) async fn assert_nothing_revived(&self, before: &Checkpoint, grants: &[OpenGrant]) {
        let mut versions = BTreeMap::new();
        let mut page = String::new();
        loop {
            let kind = v1::ResourceKind::Credential.into();
            let request =
                || v1::ListResourcesRequest { kind, page_token: page.clone(), ..Default::default() };
            let response =
                retry("the credentials", async || self.client.list_resources(request()).await).await;
            for resource in response.resources {
                if let Some(v1::resource::Kind::Credential(credential)) = resource.kind {
                    let first = credential.versions.iter().find(|version| version.number == 1).unwrap();
                    versions.insert(credential.name, first.state.clone());
                }
            }
            page = response.next_page_token;
            if page.is_empty() {
                break;
            }
        }
        assert_eq!(versions.len(), 2 * self.each);
        let revived: Vec<_> = versions.iter().filter(|(_, state)| *state != "destroyed").collect();
        assert!(revived.is_empty(), "{} versions were revived: {revived:?}", revived.len());
        for open in grants {
            let request = || v1::GetGrantRequest { id: open.id.clone() };
            let grant =
                retry("a grant", async || self.client.get_grant(request()).await).await.grant.unwrap();
            assert_eq!(grant.stage, "awaiting-review", "{grant:?}");
        }
        let consumer = self.consumer().await;
        assert!(consumer.delivered_up_to >= before.consumer.delivered_up_to, "{consumer:?}");
        assert!(consumer.received_up_to >= before.consumer.received_up_to, "{consumer:?}");
        assert!(consumer.enforced_up_to >= before.consumer.enforced_up_to, "{consumer:?}");
        assert!(self.status().await.revision >= before.revision);
    }

    /// Checks that nothing fires while the cluster is observing, and that lost secrets are listed and rotate once confirmed.
    pub(super) async fn assert_paused_until_confirmed(&self) {
        let status = self.status().await;
        assert!(status.observing.is_some(), "{status:?}");
        assert_eq!(status.lost_secrets.len(), self.each.min(100), "the status lists up to 100 lost secrets");
        for number in [0, self.each - 1, self.each, 2 * self.each - 1] {
            assert_eq!(self.read_error_code(number).await, "no_secret");
        }
        let lost = name(self.each);
        let trigger = || v1::TriggerScheduleRequest { name: lost.clone() };
        let refused = refusal(async || self.client.trigger_schedule(trigger()).await.map(drop)).await;
        assert_eq!(refused, "observing", "no rotation may start");
        let screen = self.cluster.cli(["status"]);
        assert!(String::from_utf8_lossy(&screen.stdout).contains("Rotations are paused until you confirm"));
        assert!(String::from_utf8_lossy(&screen.stdout).contains("Repeat any revocation or hold"));

        let unconfirmed = self.cluster.cli(["cluster", "snapshot", "confirm", "--reason", "looked at"]);
        assert_eq!(unconfirmed.status.code(), Some(64), "without a terminal, --yes is required");
        let confirmed =
            self.cluster.cli(["cluster", "snapshot", "confirm", "--reason", "looked at", "--yes"]);
        assert!(confirmed.status.success(), "{}", output_text(&confirmed));
        retry("a rotation", async || self.client.trigger_schedule(trigger()).await).await;
        let read = || v1::GetSecretRequest { credential: lost.clone() };
        let secret = eventually("a new secret", WITHIN, async || self.client.get_secret(read()).await).await;
        assert!(secret.version > 2, "version {} was already issued", secret.version);
        assert!(self.logs_in(&secret.username, &secret.password).await);
        eventually("all rotations to finish", WITHIN, async || {
            let status = self.status().await;
            if status.open_rotations == 0 { Ok(()) } else { Err(status.open_rotations) }
        })
        .await;
    }

    /// Saves the consumer's record of the feed up to `revision` in two runs, the first of which is cut off mid-line.
    pub(super) fn save_consumer_record(&self, revision: u64) -> PathBuf {
        let path = self.cluster.folder().join("edge.jsonl");
        let keep = |count: u64| {
            let (count, file) = (count.to_string(), path.to_str().unwrap());
            let watch = ["feed", "watch", "--consumer", "edge", "--keep", file, "-n", &count, "-o", "json"];
            let kept = self.cluster.cli(watch);
            assert!(kept.status.success(), "{}", output_text(&kept));
            kept.stdout
        };
        let first = keep(3);
        let mut torn = first.clone();
        torn.extend(b"{\"type\":\"event\",\"revis");
        fs::write(&path, torn).unwrap();
        let rest = keep(revision - 3);
        assert_eq!(fs::read(&path).unwrap(), [first, rest].concat(), "the file must match the output");
        path
    }

    pub(super) async fn confirm_and_wait(&self) {
        let confirm = ["cluster", "snapshot", "confirm", "--reason", "looked at", "--yes"];
        let confirmed = self.cluster.cli(confirm);
        assert!(confirmed.status.success(), "{}", output_text(&confirmed));
        eventually("all rotations to finish", APPLIED_WITHIN, async || {
            let status = self.status().await;
            if status.open_rotations == 0 { Ok(()) } else { Err(status.open_rotations) }
        })
        .await;
    }

    pub(super) async fn read_error_code(&self, number: usize) -> String {
        let request = || v1::GetSecretRequest { credential: name(number) };
        refusal(async || self.client.get_secret(request()).await.map(drop)).await
    }

    pub(super) async fn wait_for_grant(&self, id: &str, stage: &str) {
        eventually(format!("{id} to be {stage}"), APPLIED_WITHIN, async || {
            let request = v1::GetGrantRequest { id: id.into() };
            let grant = self.bob.get_grant(request).await.map_err(|error| error.to_string())?.grant.unwrap();
            if grant.stage == stage { Ok(()) } else { Err(format!("it is {}", grant.stage)) }
        })
        .await;
    }

    /// Returns how many of the invalidated logins the target still accepts.
    pub(super) async fn working_logins(&self, grants: &[OpenGrant]) -> usize {
        let old = (0..2 * self.each).map(|number| (user(number), password(number)));
        let ended = grants.iter().map(|open| (open.username.clone(), open.password.clone()));
        let tries =
            old.chain(ended).map(|(user, password)| async move { self.logs_in(&user, &password).await });
        stream::iter(tries)
            .buffer_unordered(CONCURRENCY)
            .filter(|live| std::future::ready(*live))
            .count()
            .await
    }

    pub(super) async fn logs_in(&self, user: &str, password: &str) -> bool {
        let mut session = BufReader::new(TcpStream::connect(self.service.address()).await.unwrap());
        session.get_mut().write_all(format!("LOGIN {user} {password}\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        session.read_line(&mut response).await.unwrap();
        match response.trim() {
            "OK" => true,
            "REFUSED" => false,
            other => panic!("unexpected reply from the demo service: {other}"),
        }
    }
}
