//! An `http` target whose keys expire, and which reports their last use.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use harness::{
    Cluster, eventually,
    stage::{
        CREDENTIAL, Consumer, TARGET, WITHIN, credential, demo::now_ms, describe_rotation, identity, schedule,
    },
};
use model::resource::credential::Strategy;
use revolve_client::{Client, v1};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpListener,
};

const REQUESTS: &str = "
issue: {method: POST, path: /keys, principal: /id, secret: /token, expires: /expires}
list: {path: /keys, id: /id, expires: /expires, lastUsed: /used}
retire: {method: DELETE, path: '/keys/{principal}'}
probe: {path: /me, headers: {x-token: '{password}'}}
";
const HOUR_MS: u64 = 3_600_000;
/// The adopted key rotates after half of this.
const FIRST_LIFETIME_MS: u64 = 30_000;

struct KeyService {
    /// The expiry of each key, by id. Its token is `token-ID`.
    keys: BTreeMap<String, u64>,
    is_first_key_in_use: bool,
    first_key_used_ms: u64,
}

#[tokio::test]
async fn a_key_rotates_before_it_expires_and_its_use_holds_the_overlap() {
    let cluster = Cluster::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let resources = declared(&format!("http://{}", listener.local_addr().unwrap()));
    let expires_ms = now_ms() + FIRST_LIFETIME_MS;
    let keys = [("first".to_owned(), expires_ms)].into();
    let service = Arc::new(Mutex::new(KeyService { keys, is_first_key_in_use: true, first_key_used_ms: 0 }));
    tokio::spawn(serve(listener, Arc::clone(&service)));
    let client = cluster.admin();
    client.apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
    let _consumer = Consumer::follow(&cluster.client(cluster.consumer_token("app").await));

    let held = wait_for_rotation(&client, "the old key's use to be seen", |rotation| {
        rotation.history.iter().any(|entry| entry.note.starts_with("still in use: `first`"))
    })
    .await;
    assert!(held.stage == "drain" && held.due_ms < expires_ms, "{held:?}");
    assert_eq!(service.lock().unwrap().keys.len(), 2);

    service.lock().unwrap().is_first_key_in_use = false;
    wait_for_rotation(&client, "the rotation to settle", |rotation| rotation.stage == "settled").await;
    let keys = service.lock().unwrap().keys.clone();
    assert_eq!(Vec::from_iter(keys.keys()), ["second"]);

    let get = async |kind: v1::ResourceKind| {
        let request = v1::GetResourceRequest { kind: kind.into(), name: CREDENTIAL.into() };
        client.get_resource(request).await.unwrap().resource.unwrap().kind.unwrap()
    };
    let v1::resource::Kind::Credential(credential) = get(v1::ResourceKind::Credential).await else {
        panic!()
    };
    let version = |number| credential.versions.iter().find(|version| version.number == number).unwrap();
    assert_eq!([version(1).expires_ms, version(2).expires_ms], [expires_ms, keys["second"]]);
    assert!(version(1).last_used_ms > version(2).created_ms);
    let v1::resource::Kind::Schedule(schedule) = get(v1::ResourceKind::Schedule).await else { panic!() };
    assert_eq!((schedule.is_early, schedule.next_ms), (true, keys["second"] - 25 * HOUR_MS));
}

async fn wait_for_rotation(
    client: &Client,
    what: &str,
    is_reached: fn(&v1::Rotation) -> bool,
) -> v1::Rotation {
    eventually(what, WITHIN, async || {
        let response =
            client.get_rotation(v1::GetRotationRequest { id: model::name::RotationId(1).to_string() }).await;
        let rotation = response.map_err(|error| error.to_string())?.rotation.ok_or("no rotation")?;
        if is_reached(&rotation) { Ok(rotation) } else { Err(describe_rotation(&rotation)) }
    })
    .await
}

fn declared(url: &str) -> Vec<v1::Resource> {
    let params = [("url", url), ("requests", REQUESTS), ("value", "issued"), ("overlap", "many")];
    let params = params.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let strategy = Strategy::Overlapping { username: "app".into() };
    let subscription = Some(v1::Subscription { credentials: vec![CREDENTIAL.into()], ..Default::default() });
    vec![
        identity().into(),
        v1::Target { name: TARGET.into(), provider: "http".into(), params, ..Default::default() }.into(),
        v1::Credential { adopt_password: "token-first".into(), ..credential(&strategy) }.into(),
        v1::Consumer {
            name: "app".into(),
            owner: "team".into(),
            subscription,
            required: true,
            ..Default::default()
        }
        .into(),
        schedule(v1::RotationPolicy { overlap_quiet_ms: 1_000, ..Default::default() }).into(),
    ]
}

async fn serve(listener: TcpListener, service: Arc<Mutex<KeyService>>) {
    loop {
        let mut stream = BufReader::new(listener.accept().await.unwrap().0);
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > "\r\n".len() {}
        let (status, body) = service.lock().unwrap().respond(&head);
        stream
            .write_all(format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{body}").as_bytes())
            .await
            .unwrap();
    }
}

impl KeyService {
    fn respond(&mut self, head: &str) -> (u16, Value) {
        if self.is_first_key_in_use {
            self.first_key_used_ms = now_ms();
        }
        match head.split(' ').collect::<Vec<_>>()[..] {
            ["POST", ..] => {
                self.keys.insert("second".to_owned(), now_ms() + 7 * 24 * HOUR_MS);
                (201, json!({ "id": "second", "token": "token-second", "expires": self.keys["second"] }))
            }
            ["GET", "/keys", ..] => {
                let used = |id: &str| (id == "first").then_some(self.first_key_used_ms);
                (
                    200,
                    self.keys
                        .iter()
                        .map(|(id, at)| json!({ "id": id, "expires": at, "used": used(id) }))
                        .collect(),
                )
            }
            ["DELETE", path, ..] => (200, json!(self.keys.remove(path.trim_start_matches("/keys/")))),
            _ if self.keys.keys().any(|id| head.contains(&format!("x-token: token-{id}\r"))) => {
                (200, Value::Null)
            }
            _ => (401, Value::Null),
        }
    }
}
