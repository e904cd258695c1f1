//! A cluster with an admin's systems and secrets, beside a server of the operators that records what it receives.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock, Mutex},
};

use axum::{
    extract::State as Shared,
    http::{HeaderMap, Method, StatusCode, Uri},
};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use model::{
    command::{AnnounceNode, BeginAttempt, FinishAttempt, ReportReachable, Tick},
    name::NodeId,
    outcome::CommandEffect,
};
use provider_sdk::http::guard::AddressGuard;

use super::*;
use crate::task;

pub(super) const ERP_TOKEN: &str = "planted-erp-token";
pub(super) const VAULT_TOKEN: &str = "planted-vault-token";
pub(super) const PAGER_KEY: &str = "planted0pager0key0123456789abcde";
pub(super) const BILLING_PASSWORD: &str = "planted-billing-password";
pub(super) const SESSION_KEY: &str = "planted0session0key0123456789abc";
/// The only secret that operators know at first.
pub(super) const OWN_SECRET: &str = "chosen0by0the0operator0123456789";

const REQUESTS: &str = "
headers: {Authorization: 'Bearer {access.token}'}
install: {method: PUT, path: '/users/{account}', body: {password: '{password}'}}
retire: {method: DELETE, path: '/users/{account}/password'}
lend: {method: PUT, path: '/users/{account}', body: {password: '{password}'}}
remove: {method: DELETE, path: '/users/{account}/password'}
probe: {path: /me, basic: '{account}:{password}'}";

/// Saves loading the system's certificates for each request.
static CA: LazyLock<String> = LazyLock::new(|| rcgen::generate_simple_self_signed([]).unwrap().cert.pem());

/// What the servers hold. Each has its own first path segment: `erp` and `vault` are the admin's, `mine` the operators'.
#[derive(Default)]
pub(super) struct Servers {
    /// By server and user.
    pub passwords: BTreeMap<(String, String), String>,
    /// The users that can log in with any password.
    pub trusted_users: BTreeSet<String>,
    /// Every password that has ever worked at `erp`.
    pub erp_passwords: BTreeSet<String>,
    /// The secrets in the stores, by URL path.
    pub entries: BTreeMap<String, String>,
    /// The requests to `mine`.
    pub received: String,
    pub request_count: usize,
}

pub(super) struct Estate {
    pub node: TestNode,
    pub servers: Arc<Mutex<Servers>>,
    url: String,
    server: tokio::task::JoinHandle<()>,
}

impl Drop for Estate {
    fn drop(&mut self) {
        self.server.abort();
        self.node.shutdown.cancel();
    }
}

impl Estate {
    pub(super) async fn start() -> Self {
        let estate = Self::start_empty(TestNode::upgraded).await;
        estate.declare_admins_resources().await;
        estate
    }

    /// `prepare` can raise the feature level.
    pub(super) async fn start_empty(prepare: fn(TestNode) -> TestNode) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let passwords = [(("erp".to_owned(), "billing".to_owned()), BILLING_PASSWORD.to_owned())].into();
        let servers = Arc::new(Mutex::new(Servers { passwords, ..Servers::default() }));
        let router = axum::Router::new().fallback(respond).with_state(Arc::clone(&servers));
        let server = tokio::spawn(async { axum::serve(listener, router).await.unwrap() });
        let allowed_addresses = AddressGuard::new(vec!["127.0.0.0/8".parse().unwrap()]);
        let node = prepare(TestNode::start_with(ServiceLimits { allowed_addresses, ..Default::default() }));
        let announce =
            AnnounceNode { id: NodeId(1), client_address: "127.0.0.1:1".into(), version: "0".into() };
        node.cluster.apply("node-1", announce.into()).unwrap();
        node.cluster.apply("node-1", ReportReachable { nodes: [NodeId(1)].into() }.into()).unwrap();

        Self { node, servers, url, server }
    }

    async fn declare_admins_resources(&self) {
        let resources = vec![
            identity(),
            self.web_target("erp", "erp", ERP_TOKEN).into(),
            key_target("keys").into(),
            self.store("vault", "vault", VAULT_TOKEN).into(),
            self.pager("pager", "vault", PAGER_KEY).into(),
            v1::Credential {
                adopt_password: BILLING_PASSWORD.into(),
                ..login("billing", "erp", &[("vault", "billing")])
            }
            .into(),
            v1::Credential { adopt_password: SESSION_KEY.into(), ..ring("sessions", "keys") }.into(),
            v1::Consumer { key_role: "both".into(), ..subscriber("app", &["billing", "sessions"]) }.into(),
            by_label("tool", "team", "tools").into(),
        ];
        self.apply("admin", resources).await.unwrap();
        self.node.issue_token("app", Role::Consumer, Some("app"), None);
        self.node.issue_token_with("tool", Role::Consumer, |token| {
            (token.consumer, token.principal) = (Some("tool".parse().unwrap()), "operator".into());
        });
    }

    pub(super) fn url(&self, server: &str) -> String {
        format!("{}/{server}", self.url)
    }

    pub(super) fn web_target(&self, name: &str, server: &str, token: &str) -> v1::Target {
        let params =
            [("url", &*self.url(server)), ("host", server), ("requests", REQUESTS), ("ca_cert", &CA)];
        let (params, access) = (strings(&params), strings(&[("token", token)]));
        v1::Target { name: name.into(), provider: "http".into(), params, access, ..Default::default() }
    }

    pub(super) fn store(&self, name: &str, server: &str, token: &str) -> v1::Store {
        let params = strings(&[("url", &self.url(server)), ("ca_cert", &CA)]);
        let access = strings(&[("token", token)]);
        v1::Store { name: name.into(), kind: "vault-kv1".into(), params, access, ..Default::default() }
    }

    pub(super) fn pager(&self, name: &str, server: &str, key: &str) -> v1::Notification {
        v1::Notification {
            name: name.into(),
            owner: "ann".into(),
            kind: "pagerduty".into(),
            params: strings(&[("url", &self.url(server))]),
            access: strings(&[("routing_key", key)]),
            ..Default::default()
        }
    }

    pub(super) async fn apply(
        &self,
        token: &str,
        resources: Vec<v1::Resource>,
    ) -> Result<v1::ApplyResponse, Status> {
        self.send(token, v1::ApplyRequest { resources, ..Default::default() }).await
    }

    pub(super) async fn send(
        &self,
        token: &str,
        request: v1::ApplyRequest,
    ) -> Result<v1::ApplyResponse, Status> {
        self.node.admin().apply(self.node.request(token, request)).await.map(Response::into_inner)
    }

    pub(super) async fn release(&self, token: &str, name: &str) -> Result<(), Status> {
        let request = v1::ReleaseCredentialRequest { name: name.into(), reason: "test".into() };
        self.node.admin().release_credential(self.node.request(token, request)).await.map(drop)
    }

    pub(super) async fn remove(&self, token: &str, kind: Kind, name: &str) -> Result<(), Status> {
        let request =
            v1::RemoveResourceRequest { kind: v1::ResourceKind::from(kind).into(), name: name.into() };
        self.node.admin().remove_resource(self.node.request(token, request)).await.map(drop)
    }

    pub(super) async fn read(&self, token: &str, name: &str) -> Result<v1::GetSecretResponse, Status> {
        let mut request = self.node.request(token, v1::GetSecretRequest { credential: name.into() });
        request.metadata_mut().insert(api::KEY_RINGS, "1".parse().unwrap());
        self.node.admin().get_secret(request).await.map(Response::into_inner)
    }

    pub(super) async fn revoke(&self, token: &str, name: &str) -> Result<(), Status> {
        let subject = Some(v1::revocation_subject::Subject::Credential(name.into()));
        let request = v1::CreateRevocationRequest {
            subject: Some(v1::RevocationSubject { subject }),
            reason_code: "key-compromise".into(),
            reason: "test".into(),
            ..Default::default()
        };
        self.node.admin().create_revocation(self.node.request(token, request)).await.map(drop)
    }

    /// Declares a schedule for the credential, and triggers it.
    pub(super) async fn start_rotation(&self, token: &str, name: &str) -> Result<(), Status> {
        self.apply(
            token,
            vec![v1::Schedule { name: name.into(), credential: name.into(), ..schedule() }.into()],
        )
        .await?;
        let request = self.node.request(token, v1::TriggerScheduleRequest { name: name.into() });
        self.node.admin().trigger_schedule(request).await.map(drop)
    }

    /// Performs the steps that are ready, as a node's worker does, but at most `limit` of them.
    pub(super) async fn work(&self, limit: usize) {
        let (cluster, context) = (&self.node.cluster, &self.node.context);
        cluster.apply("system", Tick {}.into()).unwrap();
        for _ in 0..limit {
            let next = context.consensus.local().ready_work(NodeId(1), context.consensus.now()).next();
            let Some(work) = next else { return };
            let begin = BeginAttempt { job: work.job, step: work.step, node: NodeId(1), measured: None };
            let Ok(CommandEffect::Begun { fence }) = cluster.apply("node-1", begin.into()) else { continue };
            let outcome = match task::build_task(&context.consensus.local(), &*context.keys, &work) {
                Ok(task) => {
                    workers::perform_step(task, Arc::clone(&context.tools), Duration::from_secs(30)).await
                }
                Err(error) => error.to_outcome(),
            };
            let finish = FinishAttempt { job: work.job, fence, outcome, begin_next_on: None };
            cluster.apply("node-1", finish.into()).unwrap();
        }
    }
}

/// Leaves out the pairs whose value is empty.
pub(super) fn strings(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let given = pairs.iter().filter(|(_, value)| !value.is_empty());
    given.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

pub(super) fn key_target(name: &str) -> v1::Target {
    v1::Target { name: name.into(), provider: "signing-key".into(), ..Default::default() }
}

/// A credential whose user has the same name. `stores` has pairs of a store and a path.
pub(super) fn login(name: &str, target: &str, stores: &[(&str, &str)]) -> v1::Credential {
    let placement = |(store, path): &(&str, &str)| v1::Placement {
        store: (*store).into(),
        path: (*path).into(),
        ..Default::default()
    };
    v1::Credential {
        name: name.into(),
        identity: "orders".into(),
        target: target.into(),
        strategy: "single-user".into(),
        usernames: vec![name.into()],
        stores: stores.iter().map(placement).collect(),
        ..Default::default()
    }
}

pub(super) fn ring(name: &str, target: &str) -> v1::Credential {
    v1::Credential { strategy: "overlapping".into(), ..login(name, target, &[]) }
}

pub(super) fn subscriber(name: &str, credentials: &[&str]) -> v1::Consumer {
    let credentials = credentials.iter().map(ToString::to_string).collect();
    let subscription = Some(v1::Subscription { credentials, ..Default::default() });
    v1::Consumer { name: name.into(), owner: "team-orders".into(), subscription, ..Default::default() }
}

pub(super) fn by_label(name: &str, key: &str, value: &str) -> v1::Consumer {
    let subscription = Some(v1::Subscription { labels: strings(&[(key, value)]), ..Default::default() });
    v1::Consumer { subscription, ..subscriber(name, &[]) }
}

/// Plays an application with passwords, and a store of version 1 of Vault's KV engine.
async fn respond(
    Shared(servers): Shared<Arc<Mutex<Servers>>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: String,
) -> (StatusCode, String) {
    let mut servers = servers.lock().unwrap();
    let authorization = headers.get("authorization").map_or("", |value| value.to_str().unwrap());
    let basic = authorization.strip_prefix("Basic ").map(|text| BASE64_STANDARD.decode(text).unwrap());
    let basic = String::from_utf8(basic.unwrap_or_default()).unwrap();
    let segments: Vec<_> = uri.path().split('/').skip(1).collect();
    let server = segments[0].to_owned();
    servers.request_count += 1;
    if server == "mine" {
        servers.received += &format!("{uri} {headers:?} {authorization} {basic} {body}\n");
    }
    let reply = |is_accepted: bool, text: &str| {
        (if is_accepted { StatusCode::OK } else { StatusCode::UNAUTHORIZED }, text.to_owned())
    };
    if segments[1..] == ["me"] {
        let (user, password) = basic.split_once(':').unwrap();
        return reply(
            servers.trusted_users.contains(user)
                || servers.passwords.get(&(server, user.to_owned())).is_some_and(|it| it == password),
            "{}",
        );
    }
    let token = if server == "erp" { ERP_TOKEN } else { VAULT_TOKEN };
    if server != "mine" && authorization != format!("Bearer {token}") {
        return reply(false, "{}");
    }
    match (method, &segments[1..]) {
        (Method::PUT, ["users", user]) => {
            let password =
                serde_json::from_str::<BTreeMap<String, String>>(&body).unwrap()["password"].clone();
            servers.erp_passwords.extend((server == "erp").then(|| password.clone()));
            servers.passwords.insert((server, (*user).to_owned()), password);
        }
        (Method::DELETE, ["users", user, "password"]) => {
            drop(servers.passwords.remove(&(server, (*user).to_owned())))
        }
        (_, ["v1", "sys", ..]) => {
            return reply(
                true,
                r#"{"capabilities":["root"],"data":{"type":"kv","options":{"version":"1"}}}"#,
            );
        }
        (Method::GET, ["v1", ..]) => {
            let entry = servers.entries.get(uri.path());
            let missing = (StatusCode::NOT_FOUND, "{}".to_owned());
            return entry.map_or(missing, |entry| reply(true, &format!(r#"{{"data":{entry}}}"#)));
        }
        (Method::DELETE, ["v1", ..]) => drop(servers.entries.remove(uri.path())),
        (_, ["v1", ..]) => drop(servers.entries.insert(uri.path().to_owned(), body)),
        _ => {}
    }
    reply(true, "{}")
}
