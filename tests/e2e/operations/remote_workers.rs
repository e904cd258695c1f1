//! A target that no node can reach is served by the workers of its network, and by nobody else.

mod enrollment;

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use client::v1;
use harness::{
    Child, Cluster, Postgres,
    canary::{self, Canary},
    cluster::revolve,
    eventually,
    private_network::PrivateNetwork,
};
use serde_json::Value;

use harness::{
    stage::break_glass::{People, SHORT_GRANT_MS, ended},
    stage::{
        CREDENTIAL, GROUP, Login, ROTATOR, ROTATOR_PASSWORD, Stage, TARGET, WITHIN, alternating_users,
        credential, identity, no_overlap, schedule,
    },
};

/// The time limit of a step: the other worker must not have to wait for it.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a worker whose access has ended.
const DENIED: i32 = 4;

struct Scene {
    stage: Stage,
    network: PrivateNetwork,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_server_with_no_way_in_is_rotated_by_its_workers_while_one_is_killed() {
    let scene = Scene::start().await;
    let stage = &scene.stage;
    let _stranger = scene.worker("stranger", "office").await;
    assert!(scene.said(&["target", "check", TARGET]).contains("no worker of network `dmz`"));
    assert!(scene.said(&["finding", "list", "-o", "json"]).contains("network `dmz` has no worker"));
    assert_eq!(stage.postgres.logged(&format!("user={ROTATOR}")), 0, "nobody has been there");

    let (mut one, mut two) = tokio::join!(scene.worker("one", "dmz"), scene.worker("two", "dmz"));
    assert!(!scene.said(&["finding", "list", "-o", "json"]).contains("worker-missing"));
    let mut thief = scene.spawn("thief", "one");
    assert_eq!(thief.wait(WITHIN).await.code(), Some(DENIED), "an invitation admits one worker");
    let unspent =
        v1::InviteWorkerRequest { name: "idle".into(), network: "dmz".into(), ..Default::default() };
    let unspent = stage.cluster.client(stage.client.invite_worker(unspent).await.unwrap().token.into());
    assert!(matches!(unspent.attach_worker().await, Err(client::Error::PermissionDenied(_))));
    assert!(stage.cluster.cli(["target", "check", TARGET]).status.success());
    stage.rotate().await;
    let first = stage.secret().await;
    assert!(scene.works(&first));
    assert!([&one, &two].iter().all(|worker| worker.stderr().contains("calling")), "they share the work");

    // Frozen first, so that it dies with a call of the step.
    one.pause();
    let (begun, id) = (Instant::now(), stage.trigger().await);
    stage
        .seen(&id, "a step at the target", |it| {
            it.stage != "prepare" && !it.attempt_node.is_empty() || it.stage == "settled"
        })
        .await;
    one.kill();
    stage.settled(&id).await;
    assert!(begun.elapsed() < STEP_TIMEOUT);
    let second = stage.secret().await;
    assert!(scene.works(&second) && !scene.works(&first));

    let (emergency, leased) = (scene.break_glass().await, scene.lease().await);

    // It starts again with what it has kept, and takes over from one that is revoked.
    std::fs::remove_file(scene.invitation("one")).unwrap();
    let _one = scene.spawn("one", "one");
    scene.said(&["token", "revoke", "two", "--reason", "replaced", "--yes"]);
    assert_eq!(two.wait(WITHIN).await.code(), Some(DENIED));
    scene.connected("one").await;
    let leaked = ["--reason-code", "key-compromise", "--reason", "leaked", "--yes"];
    scene.said(&[&["revocation", "create", "credential", CREDENTIAL], &leaked[..]].concat());
    eventually("the revoked login to be refused", WITHIN, async || !scene.works(&second)).await;

    let secrets =
        [ROTATOR_PASSWORD, &first.password, &second.password, &emergency.password, &leased.password];
    let found = canary::search(&secrets.map(|secret| Canary::new("a password", secret)), &scene.folder());
    assert!(found.as_ref().unwrap().is_empty(), "{found:?}");
}

impl Scene {
    async fn start() -> Self {
        let mut network = PrivateNetwork::make();
        let postgres = network.inside(async || {
            let postgres = Postgres::start().await;
            let roles = format!(
                "CREATE ROLE {ROTATOR} LOGIN CREATEROLE PASSWORD '{ROTATOR_PASSWORD}'; \
                 GRANT pg_signal_backend, pg_read_all_stats TO {ROTATOR}; CREATE ROLE {GROUP}; \
                 CREATE ROLE app_a LOGIN IN ROLE {GROUP}; CREATE ROLE app_b LOGIN IN ROLE {GROUP}"
            );
            postgres.admin().await.batch_execute(&roles).await.unwrap();
            postgres
        });
        assert_eq!(std::net::TcpStream::connect(postgres.address()).is_err(), network.is_sealed());
        let cluster = Cluster::start_with(harness::Setup { mutual_tls: true, ..Default::default() }).await;
        for id in cluster.ids() {
            network.let_out_to(cluster.client_address(id).parse().unwrap());
        }
        let stage =
            Stage { deployment: harness::stage::Deployment::new(cluster), postgres, proxy: None, moto: None };
        let target = v1::Target { network: "dmz".into(), ..stage.target(ROTATOR_PASSWORD) };
        let policy = v1::RotationPolicy { step_timeout_ms: STEP_TIMEOUT.as_secs() * 1_000, ..no_overlap() };
        let credential = credential(&alternating_users());
        stage.apply(vec![identity().into(), target.into(), credential.into(), schedule(policy).into()]).await;
        let scene = Self { stage, network };
        std::fs::create_dir(scene.folder()).unwrap();
        scene
    }

    /// The login of a grant that has worked, and has ended.
    async fn break_glass(&self) -> Login {
        let people = People::of(&self.stage).await;
        let (id, login) = people.granted(SHORT_GRANT_MS).await;
        assert!(self.works(&login));
        people.alice.end_grant(v1::EndGrantRequest { id: id.clone(), reason: "done".into() }).await.unwrap();
        ended(&self.stage, &people.bob, &id).await;
        assert!(!self.works(&login));
        login
    }

    /// The same of a lease.
    async fn lease(&self) -> Login {
        let template = v1::LeaseTemplate {
            name: "read-orders".into(),
            target: TARGET.into(),
            role: GROUP.into(),
            max_ttl_ms: 3_600_000,
            identities: vec![identity().name],
            ..Default::default()
        };
        let request = api::v1::ApplyRequest { resources: vec![template.into()], ..Default::default() };
        self.stage.client.apply_resources(request).await.unwrap();
        let wanted = v1::IssueLeaseRequest {
            identity: identity().name,
            target: TARGET.into(),
            role: GROUP.into(),
            task: "report".into(),
            ..Default::default()
        };
        let lease =
            self.stage.asked("a lease", async || self.stage.client.issue_lease(wanted.clone()).await).await;
        let login = Login { version: 0, username: lease.username, password: lease.password };
        assert!(self.works(&login));
        self.said(&["lease", "end", &lease.id]);
        eventually("the end of the lease", WITHIN, async || !self.works(&login)).await;
        login
    }

    /// Invites and starts a worker. It is told of one node, and finds the others.
    async fn worker(&self, name: &str, network: &str) -> Child {
        let (out, via) = (self.invitation(name), format!("https://{}", self.stage.cluster.client_address(1)));
        let out = out.to_str().unwrap();
        let said = self.said(&[
            "worker",
            "invite",
            name,
            "--network",
            network,
            "--out",
            out,
            "--via",
            &via,
            "--reason",
            "new",
        ]);
        assert!(said.contains("admits one worker"), "{said}");
        let worker = self.spawn(name, name);
        self.connected(name).await;
        worker
    }

    fn spawn(&self, name: &str, invited_as: &str) -> Child {
        let (folder, mut command) = (self.folder(), revolve(["worker", "--invitation"]));
        command.arg(self.invitation(invited_as)).arg("--dir").arg(folder.join(name));
        command.env("REVOLVE_LOG", "info,workers=debug,provider=debug").env("XDG_CONFIG_HOME", &folder);
        self.network.inside(async move || Child::spawn(name, &folder, command))
    }

    async fn connected(&self, name: &str) {
        eventually(format!("worker `{name}` at all nodes"), WITHIN, async || {
            let workers = self.stage.client.workers().await.map_err(|error| error.to_string())?;
            let is_there = workers.iter().any(|worker| worker.name == name && worker.nodes == [1, 2, 3]);
            if is_there { Ok(()) } else { Err(format!("{workers:?}")) }
        })
        .await;
        let listed: Value = serde_json::from_str(&self.said(&["worker", "list", "-o", "json"])).unwrap();
        assert!(listed.as_array().unwrap().iter().any(|it| it["name"] == name && it["state"] == "connected"));
    }

    /// Both outputs of a command.
    fn said(&self, arguments: &[&str]) -> String {
        let output = self.stage.cluster.cli(arguments.iter().copied());
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn works(&self, login: &Login) -> bool {
        let postgres = &self.stage.postgres;
        self.network.inside(async || login.works(postgres).await)
    }

    fn invitation(&self, name: &str) -> PathBuf {
        self.folder().join(format!("{name}.invitation"))
    }

    /// Where workers keep their files and logs.
    fn folder(&self) -> PathBuf {
        self.stage.cluster.folder().join("workers")
    }
}
