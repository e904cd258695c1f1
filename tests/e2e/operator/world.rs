//! The servers of the suite, and one application at them.

use std::{fmt::Display, fs, process::Command, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use chrono::{SecondsFormat, Utc};
use harness::{
    CheckResult, Child, Postgres, eventually, port,
    stage::{SingleNode, WITHIN},
    surroundings,
};
use revolve_client::{Client, proto};
use serde_json::{Value, json};

use crate::recipe_servers::{
    kubernetes::{ADMIN_TOKEN, start_api_server, write_kubeconfig},
    server::{Curl, text},
};

pub const FIRST_PASSWORD: &str = "chosen-long-before-revolve";
const ACCOUNT: &str = "/api/v1/namespaces/revolve/serviceaccounts/revolve-operator";

pub struct World {
    operator: Option<Child>,
    pub api: Curl,
    pub metrics: Curl,
    probe_port: u16,
    admin: Client,
    postgres: Postgres,
    _servers: (Child, [Child; 2]),
    /// It is dropped last, because its directory holds the logs of the servers.
    pub node: SingleNode,
}

/// A namespace, with a credential of the same name. Its Secret and its binding are called `db`.
pub struct App<'a> {
    world: &'a World,
    pub name: &'static str,
}

impl World {
    pub async fn start() -> Self {
        let (node, probe_port) = (SingleNode::init(), port::free());
        let directory = node.path("");
        let ((control_plane, api), postgres, server) =
            tokio::join!(start_api_server(&directory), Postgres::start(), node.start(""));
        let (api, metrics) = (api.with_token(ADMIN_TOKEN), Curl::new("http", probe_port));
        // The scenarios share one task and block it with commands, which would make a later connection time out.
        let admin = node.admin();
        admin.findings(proto::ListFindingsRequest::default()).await.unwrap();
        let mut world = Self {
            operator: None,
            api,
            metrics,
            node,
            probe_port,
            admin,
            postgres,
            _servers: (server, control_plane),
        };
        world.install_chart().await;
        world.declare_identity_and_target();
        world.start_operator();
        world
    }

    /// Also deletes its Lease, so that the next operator starts at once.
    pub fn kill_operator(&mut self) {
        self.operator.take().unwrap().kill();
        self.api.call("DELETE", "/apis/coordination.k8s.io/v1/namespaces/revolve/leases/revolve-operator");
    }

    pub fn start_operator(&mut self) {
        self.start_operator_with("");
    }

    /// The operator has the permissions that the chart gives it.
    pub fn start_operator_with(&mut self, variables: &str) {
        let token = |spec| {
            text(
                &self.api.send("POST", &format!("{ACCOUNT}/token"), json!({ "spec": spec }))["status"]["token"],
            )
        };
        write_kubeconfig(&self.node.path(""), &self.api, &token(json!({})));
        fs::write(self.node.path("proof"), token(json!({ "audiences": ["revolve"] }))).unwrap();
        let line = format!(
            "env -u REVOLVE_TOKEN_FILE {variables} KUBECONFIG=kubeconfig revolve operator --namespace revolve --proof proof --probe-port {}",
            self.probe_port
        );
        self.operator = Some(self.node.spawn("operator", &line));
    }

    /// `users` is 1 for `single-user`, and 2 for `alternating-users`.
    pub async fn app(&self, name: &'static str, users: usize) -> App<'_> {
        let roles = format!(
            "CREATE ROLE {name}; CREATE ROLE {name}_a LOGIN PASSWORD '{FIRST_PASSWORD}' IN ROLE {name}; CREATE ROLE {name}_b IN ROLE {name}"
        );
        self.postgres.admin().await.batch_execute(&roles).await.unwrap();
        let (strategy, usernames) = if users == 1 {
            ("single-user", format!("{name}_a"))
        } else {
            ("alternating-users", format!("{name}_a, {name}_b"))
        };
        let credential = format!(
            "identity: kubernetes, target: pg, strategy: {strategy}, usernames: [{usernames}], adoptPassword: {{file: first.pw}}"
        );
        self.node.run(&SingleNode::apply("Credential", name, &credential));
        let schedule = format!("credential: {name}, timing: {{every: 3650d}}, policy: {{overlapQuiet: 1s}}");
        self.node.run(&SingleNode::apply("Schedule", name, &schedule));
        self.namespace(name, name)
    }

    pub const fn existing_app(&self, name: &'static str) -> App<'_> {
        App { world: self, name }
    }

    /// Creates a namespace that may bind the credential.
    pub fn namespace(&self, name: &'static str, credential: &str) -> App<'_> {
        self.api.send("POST", "/api/v1/namespaces", json!({ "metadata": { "name": name } }));
        let app = self.existing_app(name);
        app.create("serviceaccounts", json!({ "metadata": { "name": "default" } }));
        let spec = json!({ "namespaces": [name], "credentials": [credential] });
        let access = json!({ "apiVersion": "revolve.dev/v1", "kind": "NamespaceAccess", "metadata": { "name": name }, "spec": spec });
        self.existing_app("revolve").create("namespaceaccesses", access);
        app
    }

    async fn install_chart(&self) {
        self.api.send("POST", "/api/v1/namespaces", json!({ "metadata": { "name": "revolve" } }));
        write_kubeconfig(&self.node.path(""), &self.api, ADMIN_TOKEN);
        let (bin, chart) =
            (surroundings::kubernetes_bin(), concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/revolve"));
        let mut helm = Command::new(bin.join("helm"));
        helm.args(["template", "revolve", chart, "--namespace=revolve", "--set=trial=true"]);
        let rendered = helm
            .args(["-s", "templates/operator/crds.yaml", "-s", "templates/operator/rbac.yaml"])
            .output()
            .unwrap();
        assert!(rendered.status.success(), "{rendered:?}");
        fs::write(self.node.path("chart.yaml"), rendered.stdout).unwrap();
        self.node.run(&format!(
            "HOME=. {}/kubectl --kubeconfig kubeconfig create --validate=false -f chart.yaml",
            bin.display()
        ));

        let schema =
            json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let versions = json!([{ "name": "v1alpha1", "served": true, "storage": true, "schema": schema }]);
        let names = json!({ "kind": "Rollout", "plural": "rollouts" });
        let spec =
            json!({ "group": "argoproj.io", "scope": "Namespaced", "names": names, "versions": versions });
        let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        self.api.send(
            "POST",
            definitions,
            json!({ "metadata": { "name": "rollouts.argoproj.io" }, "spec": spec }),
        );
        for definition in self.api.call("GET", definitions)["items"].as_array().unwrap() {
            let spec = &definition["spec"];
            let (group, version) = (text(&spec["group"]), text(&spec["versions"][0]["name"]));
            let (path, plural) = (format!("/apis/{group}/{version}"), spec["names"]["plural"].to_string());
            wait_for(&plural, async || self.api.request("GET", &path).1.contains(&plural)).await;
        }
    }

    fn declare_identity_and_target(&self) {
        let (issuer, keys) = (&self.api.url, self.api.call("GET", "/openid/v1/jwks"));
        let identity = format!(
            "owner: team, purpose: operator, workload: operator, environment: test, reviewBy: 2099-01-01, apiAccess: {{role: admin}}, \
             authentication: {{issuer: '{issuer}', audience: revolve, keys: '{keys}', claims: {{sub: 'system:serviceaccount:revolve:revolve-operator'}}}}"
        );
        self.node.run(&SingleNode::apply("Identity", "kubernetes", &identity));
        self.node.run(&format!(
            "printf %s '{}' >admin.pw; printf %s {FIRST_PASSWORD} >first.pw",
            self.postgres.password()
        ));
        let target = format!(
            "provider: postgres, adminPassword: {{file: admin.pw}}, \
             params: {{host: {}, port: '{}', database: postgres, admin_user: {}, tls: disable}}",
            self.postgres.host(),
            self.postgres.port(),
            self.postgres.superuser()
        );
        self.node.run(&SingleNode::apply("Target", "pg", &target));
    }
}

impl App<'_> {
    pub fn path(&self, object: &str) -> String {
        let group = match object.split('/').next().unwrap() {
            "deployments" | "statefulsets" => "apis/apps/v1",
            "poddisruptionbudgets" => "apis/policy/v1",
            "rollouts" => "apis/argoproj.io/v1alpha1",
            "credentialbindings" | "namespaceaccesses" => "apis/revolve.dev/v1",
            _ => "api/v1",
        };
        format!("/{group}/namespaces/{}/{object}", self.name)
    }

    pub fn get(&self, object: &str) -> Value {
        self.world.api.call("GET", &self.path(object))
    }

    pub fn create(&self, plural: &str, object: Value) {
        self.world.api.send("POST", &format!("{}?fieldManager=kubectl-create", self.path(plural)), object);
    }

    pub fn patch_as(&self, manager: &str, object: &str, patch: &Value) {
        let client = self.world.api.with("--header", "Content-Type: application/merge-patch+json");
        client
            .with("--data", &patch.to_string())
            .call("PATCH", &format!("{}?fieldManager={manager}", self.path(object)));
    }

    pub fn delete(&self, object: &str) {
        self.world.api.call("DELETE", &format!("{}?gracePeriodSeconds=0", self.path(object)));
    }

    /// Creates the Secret with the first login, and a key that no binding writes.
    pub fn create_secret(&self, fields: &Value) {
        let data = json!({ "username": format!("{}_a", self.name), "password": FIRST_PASSWORD, "root": "of-the-superuser" });
        self.create("secrets", merged(json!({ "metadata": { "name": "db" }, "stringData": data }), fields));
    }

    pub fn secret(&self, key: &str) -> String {
        String::from_utf8(BASE64_STANDARD.decode(text(&self.get("secrets/db")["data"][key])).unwrap())
            .unwrap()
    }

    pub fn bind(&self, fields: &Value) {
        let keys = json!({ "username": "username", "password": "password" });
        let spec = merged(json!({ "credential": self.name, "minReady": "0s", "keys": keys }), fields);
        let binding = json!({ "apiVersion": "revolve.dev/v1", "kind": "CredentialBinding", "metadata": { "name": "db" }, "spec": spec });
        self.create("credentialbindings", binding);
    }

    /// Creates a Deployment that reads all keys, unless `fields` say otherwise, and its pod `NAME-1`.
    pub async fn deploy(&self, name: &str, fields: &Value) {
        let template = json!({ "metadata": { "labels": { "app": name } }, "spec": reading_all_keys() });
        let spec = json!({ "selector": { "matchLabels": { "app": name } }, "template": template });
        self.create("deployments", merged(json!({ "metadata": { "name": name }, "spec": spec }), fields));
        self.add_replica(name, 1).await;
    }

    pub async fn add_replica(&self, deployment: &str, number: u32) {
        let mut pod = self.get(&format!("deployments/{deployment}"))["spec"]["template"].take();
        pod["metadata"]["labels"]["pod-template-hash"] = "h".into();
        pod["metadata"]["ownerReferences"] = owned_by("ReplicaSet", &format!("{deployment}-h"));
        self.start_pod(&format!("{deployment}-{number}"), pod).await;
    }

    pub async fn start_pod(&self, name: &str, pod: Value) {
        self.create(
            "pods",
            merged(pod, &json!({ "metadata": { "name": name }, "spec": { "nodeName": "node" } })),
        );
        let started = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true);
        let container = json!({
            "name": "app", "image": "app", "imageID": "", "ready": true, "restartCount": 0, "state": { "running": { "startedAt": started } },
        });
        let conditions = json!([{ "type": "Ready", "status": "True", "lastTransitionTime": started }]);
        let status =
            json!({ "phase": "Running", "conditions": conditions, "containerStatuses": [container] });
        self.patch_as("kubelet", &format!("pods/{name}/status"), &json!({ "status": status }));
        next_second().await;
    }

    pub fn is_terminating(&self, pod: &str) -> bool {
        self.get(&format!("pods/{pod}"))["metadata"]["deletionTimestamp"].is_string()
    }

    /// The annotation with which the operator has restarted a Deployment, if it has.
    pub fn restart_of(&self, deployment: &str) -> Option<String> {
        let template = &self.get(&format!("deployments/{deployment}"))["spec"]["template"];
        template["metadata"]["annotations"].get("rollout.revolve.dev/db").map(text)
    }

    /// Waits until the Deployment is restarted for `version`, and replaces its pod with this number by the next one.
    pub async fn replace_pod(&self, deployment: &str, number: u32, version: u32) {
        let is_restarted = |annotation: String| annotation.starts_with(&format!("version {version} "));
        wait_for("the restart", async || self.restart_of(deployment).is_some_and(is_restarted)).await;
        self.add_replica(deployment, number + 1).await;
        self.delete(&format!("pods/{deployment}-{number}"));
    }

    /// Waits until `TYPE REASON: MESSAGE` of a true condition of the binding contains `expected`. Returns the status.
    pub async fn wait_for_binding(&self, expected: &str) -> Value {
        wait_for(format!("the binding in `{}` to show `{expected}`", self.name), async || {
            let status = self.get("credentialbindings/db")["status"].take();
            let conditions =
                status["conditions"].as_array().into_iter().flatten().filter(|it| it["status"] == "True");
            let shown = Vec::from_iter(conditions.map(|it| {
                format!("{} {}: {}", text(&it["type"]), text(&it["reason"]), text(&it["message"]))
            }));
            if matches!(&shown[..], [one] if one.contains(expected)) { Ok(status) } else { Err(shown) }
        })
        .await
    }

    /// The warnings and critical findings about the credential or its consumer, as `SEVERITY KIND: TEXT`.
    pub async fn findings(&self) -> Vec<String> {
        let findings =
            self.world.admin.findings(proto::ListFindingsRequest::default()).await.unwrap().findings;
        let own = findings
            .iter()
            .filter(|it| it.severity != "notice" && it.text.contains(&format!("`{}`", self.name)));
        own.map(|it| format!("{} {}: {}", it.severity, it.kind, it.text)).collect()
    }

    /// Waits until the operator has acknowledged every event for the binding `db`.
    pub async fn wait_for_acknowledgements(&self) {
        wait_for("the acknowledgements", async || {
            let name = format!("kubernetes.{}.db", self.name);
            let request = proto::GetResourceRequest { kind: proto::ResourceKind::Consumer.into(), name };
            let consumer = self.world.admin.resource(request).await.unwrap().resource.unwrap().kind;
            matches!(consumer, Some(proto::resource::Kind::Consumer(it)) if it.outstanding == 0)
        })
        .await;
    }

    /// Waits for a single finding that contains all the parts.
    pub async fn wait_for_finding(&self, parts: &[&str]) {
        wait_for(format!("a finding with {parts:?}"), async || {
            let findings = self.findings().await;
            let is_found = matches!(&findings[..], [one] if parts.iter().all(|part| one.contains(part)));
            if is_found { Ok(()) } else { Err(findings) }
        })
        .await;
    }

    pub async fn start_rotation(&self) -> String {
        let request = proto::TriggerScheduleRequest { name: self.name.into() };
        self.world.admin.trigger_schedule(request).await.unwrap().rotation
    }

    pub async fn wait_for_rotation(&self, id: &str, is_reached: impl Fn(&proto::Rotation) -> bool) {
        wait_for(format!("the rotation of `{}`", self.name), async || {
            let response =
                self.world.admin.get_rotation(proto::GetRotationRequest { id: id.into() }).await.unwrap();
            let rotation = response.rotation.unwrap();
            if is_reached(&rotation) { Ok(()) } else { Err(rotation) }
        })
        .await;
    }

    pub async fn can_log_in(&self, user: &str, password: &str) -> bool {
        let error = self.world.postgres.try_login(user, password).await.err();
        assert!(error.as_ref().is_none_or(|error| error.as_db_error().is_some()), "{error:?}");
        error.is_none()
    }

    pub async fn has_first_login(&self) -> bool {
        self.can_log_in(&format!("{}_a", self.name), FIRST_PASSWORD).await
    }
}

/// Like [`eventually()`], with a pause between the checks, because most of them start curl.
#[track_caller]
pub fn wait_for<R: CheckResult>(
    what: impl Display,
    mut check: impl AsyncFnMut() -> R,
) -> impl Future<Output = R::Value> {
    let mut pause = Duration::ZERO;
    eventually(what, WITHIN, async move || {
        tokio::time::sleep(std::mem::replace(&mut pause, Duration::from_millis(300))).await;
        check().await
    })
}

/// Orders two events for Kubernetes, which records whole seconds.
pub async fn next_second() {
    let started = Utc::now().timestamp();
    wait_for("the next second", async || Utc::now().timestamp() > started).await;
}

pub fn reading_all_keys() -> Value {
    json!({ "containers": [{ "name": "app", "image": "app", "envFrom": [{ "secretRef": { "name": "db" } }] }] })
}

pub fn owned_by(kind: &str, name: &str) -> Value {
    json!([{ "apiVersion": "example.com/v1", "kind": kind, "name": name, "uid": name, "controller": true }])
}

/// Merges objects, and replaces everything else.
pub fn merged(mut base: Value, changes: &Value) -> Value {
    let (true, Some(fields)) = (base.is_object(), changes.as_object()) else { return changes.clone() };
    for (name, change) in fields {
        base[name] = merged(base[name].take(), change);
    }
    base
}
