//! Two applications that receive the credential `shop` from their agents. Each mishap affects the second.

use std::{fs, time::Duration};

use harness::{
    Child, eventually,
    stage::{LOOPBACK, SingleNode, WITHIN, describe_rotation},
};
use revolve_client::{Client, v1};
use serde_json::json;

pub const APPLICATIONS: [&str; 2] = ["web1", "web2"];
/// The hook of an agent fails with this while the file `NAME.stuck` exists.
const HOOK: &str = r#"test ! -e $0.stuck || { echo "no space left on device"; exit 1; }
    test ! -e $0.$1.new || { cp $0.$1.new $0.$1.copy && mv $0.$1.copy $0.$1; }
    test ! -e $0.pid || kill -HUP $(cat $0.pid)"#;
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mishap {
    PlaceDown,
    PlaceRejects,
    ConsumerDead,
    /// It lasts until Revolve has reported a failure.
    IssuerFails,
}

/// A kind of secret at real servers. An application `NAME` has the value of `shop` in the file `NAME.value`.
pub trait SecretKind {
    const HAS_KEY_RING: bool = false;
    /// The credentials that an agent delivers, each with the extension of its file and a template, or else as JSON.
    const FILES: &[(&str, &str, Option<&str>)];

    /// Starts the servers, and declares the credentials with [`declare`].
    async fn start(node: &SingleNode) -> Self;

    /// Runs when the agents have written their files.
    async fn start_applications(&mut self, _: &SingleNode) {}

    /// Further fields of an application's consumer.
    fn consumer_fields(&self, _application: usize) -> String {
        String::new()
    }

    /// A script that succeeds if the application's value works at every place that is healthy.
    fn use_value(&self, application: &str) -> String;

    /// A script that succeeds if the value in `copy.value` works at any place.
    fn use_copy(&self) -> String;

    /// Begins or ends a mishap other than a dead consumer. Returns the text by which a finding names it.
    async fn set_mishap(&mut self, node: &SingleNode, mishap: Mishap, is_on: bool) -> String;
}

/// Declares a target and a credential with a schedule, and creates the first value. `credential` has additional fields.
pub fn declare(node: &SingleNode, name: &str, target: &str, credential: &str) {
    let identity =
        "owner: web, purpose: runs the shop, workload: shop, environment: test, reviewBy: 2099-12-31";
    let for_readers = if credential.contains("stores:") { "overlapMin: 1s, " } else { "" };
    let policy = format!("{for_readers}overlapMax: 1h, overlapQuiet: 1s, ackWithin: 5s, stepTimeout: 12s");
    for (kind, spec) in [
        ("Identity", identity.to_owned()),
        ("Target", target.to_owned()),
        ("Credential", format!("identity: {name}, target: {name}, {credential}")),
        ("Schedule", format!("credential: {name}, timing: {{every: 365d}}, policy: {{{policy}}}")),
    ] {
        node.run(&SingleNode::apply(kind, name, &spec));
    }
    node.run(&format!("revolve rotate {name} --timeout 1m"));
}

/// Lets the second application's agent fail to deliver, and returns the text by which a finding names that.
pub fn set_delivery_failing(node: &SingleNode, is_on: bool) -> String {
    node.run(if is_on { "touch web2.stuck" } else { "rm web2.stuck" });
    "`web2`".to_owned()
}

pub struct Site<K> {
    agents: [Option<Child>; 2],
    kind: K,
    client: Client,
    /// Whether each application is expected to have a working value.
    is_judged: [bool; 2],
    cause: String,
    _process: Child,
    pub node: SingleNode,
}

impl<K: SecretKind> Site<K> {
    pub async fn start() -> Self {
        let node = SingleNode::init();
        node.run(&format!("cat >>node-1.toml <<'END'\n{LOOPBACK}END"));
        let process = node.start("REVOLVE_PAUSE_FILE=pause").await;
        let (kind, client) = (K::start(&node).await, node.admin());
        let mut site = Self {
            agents: [None, None],
            kind,
            client,
            is_judged: [true; 2],
            cause: String::new(),
            _process: process,
            node,
        };
        for application in 0..2 {
            site.configure_agent(application);
            site.start_agent(application);
        }
        for (name, (_, extension, _)) in
            APPLICATIONS.iter().flat_map(|name| K::FILES.iter().map(move |it| (name, it)))
        {
            site.node.run_until_success(&format!("test -s {name}.{extension}")).await;
        }
        site.kind.start_applications(&site.node).await;
        site
    }

    fn configure_agent(&self, application: usize) {
        let (name, fields) = (APPLICATIONS[application], self.kind.consumer_fields(application));
        let subscribed = Vec::from_iter(K::FILES.iter().map(|(credential, ..)| *credential)).join(", ");
        let spec = format!("owner: web, subscription: {{credentials: [{subscribed}]}}, {fields}");
        self.node.run(&SingleNode::apply("Consumer", name, &spec));
        self.node
            .run(&format!("revolve token issue {name} --role consumer --consumer {name} --out {name}.token"));
        let path = self.node.path(name).display().to_string();
        let credentials = K::FILES.iter().map(|(credential, extension, template)| {
            let new = format!("{path}.{extension}.new");
            let file = match template {
                Some(template) => json!({ "path": new, "format": "template", "template": template }),
                None => json!({ "path": new, "format": "json" }),
            };
            json!({ "name": credential, "files": [file], "exec": ["sh", "-c", HOOK, path, extension], "grace": "1s" })
        });
        let configuration = json!({
            "cluster": { "tokenFile": format!("{name}.token") },
            "state": format!("{name}.state"),
            "credentials": Vec::from_iter(credentials),
        });
        fs::write(self.node.path(&format!("{name}.yaml")), configuration.to_string()).unwrap();
    }

    fn start_agent(&mut self, application: usize) {
        let name = APPLICATIONS[application];
        let command = format!("env -u REVOLVE_TOKEN_FILE revolve agent --config {name}.yaml");
        self.agents[application] = Some(self.node.spawn(&format!("{name}-agent"), &command));
    }

    pub async fn begin(&mut self, mishap: Mishap) {
        self.cause = if mishap == Mishap::ConsumerDead {
            self.agents[1].take().unwrap().kill();
            "`web2`".to_owned()
        } else {
            self.kind.set_mishap(&self.node, mishap, true).await
        };
    }

    pub async fn end(&mut self, mishap: Mishap) {
        if mishap == Mishap::ConsumerDead {
            self.start_agent(1);
        } else {
            self.kind.set_mishap(&self.node, mishap, false).await;
        }
    }

    pub fn trigger(&self) -> String {
        self.node.run("revolve schedule trigger shop -o json | jq -ej '.rotation // .id'")
    }

    /// A consumer that never acknowledges holds the stages that wait, and the node itself holds the others.
    pub async fn trigger_and_stop_in(&self, stage: &str) -> String {
        let role = if stage == "distribute" { "--key-role verifier" } else { "--key-role signer" };
        let role = if K::HAS_KEY_RING { role } else { "" };
        self.node.run(&match stage {
            "distribute" | "drain" => {
                format!("revolve consumer register slow --owner web --credential shop {role}")
            }
            step => format!("printf {step} >pause"),
        });
        let id = self.trigger();
        self.watch(&format!("{id} to reach `{stage}`"), async |site| {
            let response = site.client.get_rotation(v1::GetRotationRequest { id: id.clone() }).await;
            let rotation = response.unwrap().rotation.unwrap();
            rotation.stage == stage
                && (!["distribute", "drain"].contains(&stage) || rotation.waiting_for == ["slow"])
        })
        .await;
        id
    }

    pub fn release(&self, stage: &str) {
        self.node.run(if ["distribute", "drain"].contains(&stage) {
            // A rotation would wait two more minutes for a consumer that is still required when it is deleted.
            "revolve consumer register slow --owner web --credential shop --optional && revolve consumer delete slow --yes"
        } else {
            "rm pause"
        });
    }

    /// From now on, an application is judged only once it has the replacement.
    pub fn stop_judging(&mut self) {
        self.is_judged = [false; 2];
    }

    pub fn revoke(&self) {
        self.node.run(
            "revolve revocation create credential shop --reason-code key-compromise --reason leaked --ack-within 5s --yes",
        );
    }

    pub async fn wait_for_replacement(&mut self, application: usize) {
        let name = APPLICATIONS[application];
        let script = format!("cmp -s {name}.value copy.value && exit 1; {}", self.kind.use_value(name));
        self.watch(&format!("{name} to have a replacement that works"), async |site| {
            site.node.try_run(&script).is_ok()
        })
        .await;
        self.is_judged[application] = true;
    }

    pub fn keep_copy_of_value(&self) {
        for (_, extension, _) in K::FILES {
            self.node.run(&format!("cp web1.{extension} copy.{extension}"));
        }
        self.node.run(&self.kind.use_copy());
    }

    /// Both applications have a new value, and the old one works nowhere.
    pub async fn assert_replaced(&self) {
        self.node.run("cmp -s web1.value copy.value && exit 1; cmp -s web2.value copy.value && exit 1; true");
        let script = self.kind.use_copy();
        self.watch("the old value to be refused", async |site| site.node.try_run(&script).is_err()).await;
    }

    /// Waits for a condition, and asserts meanwhile that the applications work.
    pub async fn watch(&self, what: &str, condition: impl AsyncFn(&Self) -> bool) {
        eventually(what.to_owned(), WITHIN, async || {
            let is_met = condition(self).await;
            for (name, _) in APPLICATIONS.iter().zip(self.is_judged).filter(|(_, is_judged)| *is_judged) {
                if let Err(error) = self.use_value(name) {
                    panic!(
                        "{name} does not work while waiting for {what}: {error}\n{}",
                        self.describe().await
                    );
                }
            }
            if is_met {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            Err(self.describe().await)
        })
        .await;
    }

    /// A client that has read its files just before they changed tries again.
    fn use_value(&self, name: &str) -> Result<String, String> {
        let read_files = || {
            let paths = APPLICATIONS
                .iter()
                .flat_map(|name| K::FILES.iter().map(move |it| format!("{name}.{}", it.1)));
            Vec::from_iter(paths.map(|path| fs::read(self.node.path(&path)).unwrap()))
        };
        loop {
            let before = read_files();
            let result = self.node.try_run(&self.kind.use_value(name));
            if result.is_ok() || read_files() == before {
                return result;
            }
        }
    }

    pub async fn is_cause_named(&self) -> bool {
        self.findings().await.iter().any(|finding| finding.contains(&self.cause))
    }

    pub async fn waits_for(&self, id: &str, consumer: &str) -> bool {
        let rotations = self.open_rotations().await;
        rotations.iter().any(|it| it.id == id && it.waiting_for.iter().any(|name| name == consumer))
    }

    pub async fn is_idle(&self) -> bool {
        self.open_rotations().await.is_empty()
    }

    pub async fn current_version(&self) -> u32 {
        self.client.get_secret(v1::GetSecretRequest { credential: "shop".into() }).await.unwrap().version
    }

    /// The id of the finding that Revolve has repaired a store. Findings about a lasting state have no id.
    pub async fn store_repair_finding(&self) -> Option<String> {
        let findings = self.client.list_findings(v1::ListFindingsRequest::default()).await.unwrap().findings;
        findings.into_iter().find(|it| it.kind == "store-outdated" && !it.id.is_empty()).map(|it| it.id)
    }

    async fn findings(&self) -> Vec<String> {
        let findings = self.client.list_findings(v1::ListFindingsRequest::default()).await.unwrap().findings;
        findings.into_iter().map(|finding| format!("{}: {}", finding.kind, finding.text)).collect()
    }

    async fn open_rotations(&self) -> Vec<v1::Rotation> {
        let mut rotations =
            self.client.list_rotations(v1::ListRotationsRequest::default()).await.unwrap().rotations;
        rotations.retain(|rotation| !["settled", "aborted"].contains(&rotation.stage.as_str()));
        rotations
    }

    async fn describe(&self) -> String {
        let rotations = self.open_rotations().await;
        let rotations =
            rotations.iter().map(|it| format!("{} of {}: {}", it.id, it.credential, describe_rotation(it)));
        Vec::from_iter(rotations.chain(self.findings().await)).join("\n")
    }
}

/// Cuts Revolve off from a server, or lets it through again. Returns the text by which a finding names that.
pub fn set_unreachable(proxy: &harness::Proxy, is_on: bool) -> String {
    if is_on {
        proxy.refuse();
        proxy.cut_all();
    } else {
        proxy.pass();
    }
    proxy.port().to_string()
}
