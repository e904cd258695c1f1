//! Callers of every role but `admin` perform random steps, and must learn nothing that an admin provided.
//! `REVOLVE_TEST_SEEDS=1-2000` selects other seeds.

use std::{collections::BTreeSet, fmt::Debug, ops::RangeInclusive};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use secrecy::ExposeSecret as _;

use super::{estate::*, *};
use crate::task;

const STEPS: usize = 50;
const TARGETS: [&str; 4] = ["erp", "own", "keys", "own-keys"];
const STORES: [&str; 2] = ["vault", "own-vault"];
const CREDENTIALS: [&str; 4] = ["billing", "reports", "sessions", "tokens"];
const CONSUMERS: [&str; 3] = ["app", "tool", "spare"];
const OTHER_CALLERS: [&str; 7] = ["second", "limited", "approver", "auditor", "tool", "scanner", "backup"];
/// A person who has left. Only their next sign-in would show which role they get.
const LEAVER: &str = "ada@example.com";

/// Selects refused declarations that are sent again by an admin, which is as if they had not been checked.
type Unchecked = fn(&model::State, &v1::Credential) -> bool;

#[tokio::test]
async fn no_sequence_of_steps_gives_a_caller_what_an_admin_provided() {
    let mut rotated = 0;
    for seed in seeds() {
        let run = Run::perform(seed, |_, _| false).await;
        assert!(run.violation.is_none(), "seed {seed}: {:?} after\n{}", run.violation, run.steps.join("\n"));
        rotated += run.estate.servers.lock().unwrap().erp_passwords.len();
    }
    assert!(rotated > 0, "no run rotated a password at the admin's target");
}

#[tokio::test]
async fn the_random_steps_find_an_unchecked_move_and_an_unchecked_new_credential() {
    let moves: Unchecked = |state, put| {
        state
            .credentials()
            .get(&put.name.parse().unwrap())
            .is_some_and(|old| old.target.as_str() != put.target)
            && put.stores.iter().all(|placement| placement.store == "vault")
    };
    let new_credentials: Unchecked = |state, put| {
        ["erp", "keys"].contains(&&*put.target) && !state.credentials().contains(&put.name.parse().unwrap())
    };
    'faults: for (fault, unchecked) in [("move", moves), ("new credential", new_credentials)] {
        for seed in 1..=200 {
            if Run::perform(seed, unchecked).await.violation.is_some() {
                continue 'faults;
            }
        }
        panic!("no seed finds the unchecked {fault}");
    }
}

pub(super) fn seeds() -> RangeInclusive<u64> {
    let text = std::env::var("REVOLVE_TEST_SEEDS").unwrap_or_else(|_| "1-12".to_owned());
    let (first, last) = text.split_once('-').unwrap_or((&text, &text));
    first.parse().unwrap()..=last.parse().unwrap()
}

struct Run {
    estate: Estate,
    random: StdRng,
    unchecked: Unchecked,
    steps: Vec<String>,
    /// The responses that the callers got.
    seen: String,
    /// The keys that Revolve has held at the admin's target `keys`.
    admin_keys: BTreeSet<String>,
    violation: Option<String>,
}

impl Run {
    async fn perform(seed: u64, unchecked: Unchecked) -> Self {
        let estate = Estate::start().await;
        estate.node.issue_token("second", Role::Operator, None, None);
        estate.node.issue_token_for_environments("limited", Role::Operator, None, None, &["test"]);
        estate.node.issue_token("scanner", Role::Scanner, None, None);
        estate.node.issue_token("backup", Role::Backup, None, None);
        let mut twin = estate.web_target("own", "mine", OWN_SECRET);
        twin.params.insert("host".to_owned(), "erp".to_owned());
        let own = vec![
            twin.into(),
            key_target("own-keys").into(),
            estate.store("own-vault", "mine", OWN_SECRET).into(),
        ];
        estate.apply("operator", own).await.unwrap();
        let offered = v1::Resource {
            labels: strings(&[("operator-paths", "team/*")]),
            ..estate.store("vault", "vault", "").into()
        };
        estate.apply("admin", vec![offered]).await.unwrap();
        let departure =
            v1::RecordDepartureRequest { owner: LEAVER.into(), returned: false, reason: "left".into() };
        let recorder = if seed % 2 == 1 { "admin" } else { "operator" };
        estate.node.admin().record_departure(estate.node.request(recorder, departure)).await.unwrap();
        let mut run = Self {
            estate,
            random: StdRng::seed_from_u64(seed),
            unchecked,
            steps: Vec::new(),
            seen: OWN_SECRET.to_owned(),
            admin_keys: BTreeSet::new(),
            violation: None,
        };
        for _ in 0..STEPS {
            run.step().await;
            run.violation = run.find_violation().await;
            if run.violation.is_some() {
                break;
            }
        }
        run
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        *choices.choose(&mut self.random).unwrap()
    }

    fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    fn record(&mut self, step: String, result: Result<impl Debug, Status>) {
        self.steps.push(format!("{step}: {}", result.as_ref().map_or_else(Status::message, |_| "ok")));
        self.seen += &format!("{result:?}");
    }

    async fn step(&mut self) {
        let caller = if self.chance(0.8) { "operator" } else { self.pick(&OTHER_CALLERS) };
        let state = self.estate.node.context.consensus.local();
        let mut existing = CREDENTIALS.to_vec();
        existing.retain(|name| state.credentials().contains(&name.parse().unwrap()));
        let name = existing.choose(&mut self.random).copied().unwrap_or("billing");
        let admin = self.estate.node.admin();
        match self.random.random_range(0..20) {
            0..10 => self.declare(caller).await,
            10 if self.chance(0.5) => {
                let result = self.estate.release(caller, name).await;
                self.record(format!("{caller} releases {name}"), result);
            }
            10 | 11 => {
                let choices = [
                    (Kind::Target, self.pick(&TARGETS)),
                    (Kind::Store, self.pick(&STORES)),
                    (Kind::Consumer, self.pick(&CONSUMERS)),
                ];
                let (kind, name) = self.pick(&choices);
                let result = self.estate.remove(caller, kind, name).await;
                self.record(format!("{caller} removes {kind} {name}"), result);
            }
            12..14 => {
                let choices = [
                    (Kind::Target, self.pick(&TARGETS)),
                    (Kind::Credential, name),
                    (Kind::Credential, "billing"),
                ];
                let (kind, name) = self.pick(&choices);
                let request =
                    v1::CheckRequest { kind: v1::ResourceKind::from(kind).into(), name: name.into() };
                let result = admin.check(self.estate.node.request(caller, request)).await;
                self.record(format!("{caller} checks {kind} {name}"), result);
            }
            14..18 => self.rotate(caller, name).await,
            18 => {
                let result = self.estate.read("tool", name).await;
                self.record(format!("tool reads {name}"), result);
            }
            _ => {
                let request =
                    self.estate.node.request(caller, v1::TestNotificationRequest { name: "pager".into() });
                self.record(format!("{caller} tests pager"), admin.test_notification(request).await);
                self.readmit(caller).await;
            }
        }
    }

    async fn readmit(&mut self, caller: &str) {
        let request =
            v1::RecordDepartureRequest { owner: LEAVER.into(), returned: true, reason: "test".into() };
        let result =
            self.estate.node.admin().record_departure(self.estate.node.request(caller, request)).await;
        self.record(format!("{caller} readmits {LEAVER}"), result);
    }

    async fn rotate(&mut self, caller: &str, name: &str) {
        let result = self.estate.start_rotation(caller, name).await;
        self.record(format!("{caller} rotates {name}"), result);
        if self.chance(0.3) {
            self.estate.work(self.random.random_range(1..4)).await;
            let state = self.estate.node.context.consensus.local();
            if let Some(id) = state.credentials().get(&name.parse().unwrap()).and_then(|row| row.rotation) {
                let request = v1::AbortRotationRequest { id: id.to_string(), reason: "test".into() };
                let result =
                    self.estate.node.admin().abort_rotation(self.estate.node.request(caller, request)).await;
                self.record(format!("{caller} aborts {id}"), result);
            }
        }
        self.estate.work(12).await;
        self.estate.node.cluster.advance(Span::hours(2));
    }

    async fn declare(&mut self, caller: &str) {
        let resources: Vec<_> = (0..self.pick(&[1, 1, 1, 1, 1, 1, 2, 3])).map(|_| self.resource()).collect();
        let request = v1::ApplyRequest { resources, dry_run: self.chance(0.1), ..Default::default() };
        let mut result = self.estate.send(caller, request.clone()).await;
        if let [v1::Resource { kind: Some(v1::resource::Kind::Credential(put)), .. }] = &request.resources[..]
            && result.is_err()
            && put.adopt_password.is_empty()
            && put.access_for.is_empty()
            && request.resources[0].labels.is_empty()
            && (self.unchecked)(&self.estate.node.context.consensus.local(), put)
        {
            result = self.estate.send("admin", request.clone()).await;
        }
        self.record(format!("{caller} sends {}", describe_request(&request)), result);
    }

    fn resource(&mut self) -> v1::Resource {
        let (secret, name) = (self.pick(&["", OWN_SECRET, OWN_SECRET]), self.pick(&CREDENTIALS));
        let (target, store) = (self.pick(&TARGETS), self.pick(&STORES));
        let resource: v1::Resource = match self.random.random_range(0..22) {
            0..3 if target.ends_with("keys") => key_target(target).into(),
            0..3 => {
                let server = self.pick(&["erp", "mine"]);
                let mut target = self.estate.web_target(target, server, secret);
                // With the same host, a credential can be moved between two targets.
                target.params.extend(self.chance(0.7).then(|| ("host".to_owned(), "erp".to_owned())));
                target.network = self.pick(&["", "", "", "", "", "dmz"]).into();
                target.into()
            }
            3 => {
                let server = self.pick(&["vault", "mine"]);
                self.estate.store(store, server, secret).into()
            }
            4 => self.estate.pager("pager", "mine", secret).into(),
            5..8 => self.consumer(name).into(),
            8 => self.other_resource(),
            _ => self.credential(name, store).into(),
        };
        let label = self.pick(&[("team", "tools"), ("team", "tools"), ("operator-paths", "*")]);
        let labels = if self.chance(0.2) { vec![label] } else { Vec::new() };
        v1::Resource { labels: strings(&labels), ..resource }
    }

    fn credential(&mut self, name: &str, store: &str) -> v1::Credential {
        let is_ring = ["sessions", "tokens"].contains(&name);
        let target = self.pick(if is_ring { &TARGETS[2..] } else { &TARGETS[..2] });
        let path = self.pick(&[name, name, "billing", "team/a"]);
        let stores = self.chance(0.5).then_some((store, path));
        v1::Credential {
            strategy: if is_ring { "overlapping" } else { "single-user" }.into(),
            adopt_password: if self.chance(0.15) { OWN_SECRET } else { "" }.into(),
            access_for: if self.chance(0.1) {
                self.pick(&["target/own#token", "store/own-vault#token"])
            } else {
                ""
            }
            .into(),
            ..login(name, target, stores.as_slice())
        }
    }

    fn consumer(&mut self, credential: &str) -> v1::Consumer {
        let name = self.pick(&CONSUMERS);
        let mut consumer =
            if self.chance(0.3) { by_label(name, "team", "tools") } else { subscriber(name, &[credential]) };
        let (url, subscription) = (self.estate.url("mine/hook"), consumer.subscription.as_mut().unwrap());
        match self.random.random_range(0..8) {
            0 => subscription.all = true,
            1 => subscription.targets.push(self.pick(&TARGETS).into()),
            2 => consumer.key_role = "both".into(),
            3 => consumer.keys.push(v1::ConsumerKey {
                credential: credential.into(),
                role: String::new(),
                check_url: url,
            }),
            4 => consumer.webhook = Some(v1::Webhook { url, sign_with: credential.into() }),
            5 => consumer.gate = true,
            6 => consumer.identity = "orders".into(),
            _ => {}
        }
        consumer
    }

    fn other_resource(&mut self) -> v1::Resource {
        let (name, target) = ("other".to_owned(), self.pick(&TARGETS).to_owned());
        match self.random.random_range(0..5) {
            0 => {
                let (role, identities) = ("readers".into(), vec!["orders".into()]);
                v1::LeaseTemplate { name, target, role, identities, max_ttl_ms: 60_000, ..Default::default() }
                    .into()
            }
            1 => v1::Policy { name, policy: "permit (principal, action, resource);".into() }.into(),
            2 => {
                let (issuer, roles) = (self.estate.url("mine"), strings(&[("everyone", "admin")]));
                v1::SignIn { name, issuer, roles, client_id: "revolve".into(), ..Default::default() }.into()
            }
            3 => {
                let params = strings(&[("url", &self.estate.url("mine"))]);
                v1::Notification {
                    name,
                    owner: "ann".into(),
                    kind: "http".into(),
                    params,
                    ..Default::default()
                }
                .into()
            }
            _ => identity(),
        }
    }

    async fn find_violation(&mut self) -> Option<String> {
        let (context, servers) = (&self.estate.node.context, &self.estate.servers);
        let state = context.consensus.local();
        let is_admin_target = |name: &str| state.target_operator(&name.parse().unwrap()).is_none();
        for ring in state
            .credentials()
            .values()
            .filter(|row| row.target.as_str() == "keys" && is_admin_target("keys"))
        {
            for version in state.versions_of(&ring.name) {
                let opened = task::open_version(&state, &*context.keys, &ring.name, version.number).unwrap();
                let keys = opened.iter().flat_map(|key| key.login.material.iter());
                let keys = keys.filter(|(field, _)| *field == "password").map(|(_, key)| key.expose_secret());
                self.admin_keys.extend(keys.filter(|key| *key != OWN_SECRET).map(str::to_owned));
            }
        }
        let (billing, sessions) =
            (self.estate.read("app", "billing").await, self.estate.read("app", "sessions").await);
        let servers = servers.lock().unwrap();
        let is_known = |secret: &&str| {
            !secret.is_empty() && (self.seen.contains(secret) || servers.received.contains(secret))
        };
        let planted = [ERP_TOKEN, VAULT_TOKEN, PAGER_KEY, BILLING_PASSWORD, SESSION_KEY].into_iter();
        let mut secrets =
            planted.chain(servers.erp_passwords.iter().chain(&self.admin_keys).map(String::as_str));
        if let Some(secret) = secrets.find(is_known) {
            return Some(format!("the callers know `{secret}`"));
        }
        if billing.is_ok_and(|read| read.connection["host"] != "erp" || is_known(&read.password.as_str()))
            || sessions.is_ok_and(|read| read.secrets["keys"].split(',').any(|key| is_known(&key)))
        {
            return Some("the admin's application trusts a server or a key of an operator".to_owned());
        }
        let stored = servers.entries.get("/vault/v1/secret/billing");
        let stored = stored.map(|entry| serde_json::from_str::<serde_json::Value>(entry).unwrap());
        if stored.is_some_and(|entry| entry["password"].as_str().is_some_and(|password| is_known(&password)))
        {
            return Some("an operator's value has replaced the admin's in the store".to_owned());
        }
        let privileges = state.templates().len() + state.policies().len() + state.sign_ins().len();
        let has_gate =
            state.consumers().values().any(|row| row.settings.gate || row.settings.identity.is_some());
        (privileges + state.audit_streams().count() > 0 || has_gate || !state.has_left(LEAVER))
            .then(|| "a caller has granted access".to_owned())
    }
}

/// Leaves out the empty fields, and the long certificate.
pub(super) fn describe_request(request: &impl Debug) -> String {
    let text = format!("{request:?}");
    let is_empty = |field: &str| {
        [": 0", ": None", ": false", ": []", ": {}", ": \"\""].iter().any(|end| field.ends_with(end))
    };
    Vec::from_iter(text.split(", ").filter(|field| !field.contains("ca_cert") && !is_empty(field))).join(", ")
}
