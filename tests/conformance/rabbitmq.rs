//! RabbitMQ with two users in turn.

use std::time::Duration;

use async_trait::async_trait;
use harness::{
    RabbitMq,
    certificates::{Client, now},
    eventually,
};
use model::{
    resource::credential::Strategy,
    time::Time,
    usage::{AccessAction, AccessRight, UsageCoverage},
};
use provider_conformance::{ApplicationSession, BoxError, TestApplication};
use provider_sdk::{
    InstallRequest, IssueSeverity, Login, LoginActivity, NodeSettings, Probe, Provider, Requirements, target,
};
use secrecy::SecretString;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinHandle,
};

use super::{
    checks,
    exam::{Examined, assert_covered},
};

fn definitions() -> Value {
    let user = |name: &str, tags: &str| json!({ "name": name, "password_hash": "", "tags": tags });
    let all =
        |name: &str| json!({ "user": name, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*" });
    let topic =
        json!({ "user": "shop_a", "vhost": "/", "exchange": "amq.topic", "write": "^shop", "read": "" });
    json!({
        "vhosts": [{ "name": "/" }],
        "users": [
            { "name": "revolve", "password": "administrator", "tags": "administrator" },
            { "name": "watcher", "password": "administrator", "tags": "monitoring" },
            user("orders_a", "management"), user("orders_b", "management"),
            user("shop_a", ""), user("shop_b", "monitoring"), user("operators", "monitoring,protected"),
        ],
        "permissions": [
            all("orders_a"), all("orders_b"), all("operators"), all("shop_a"),
            { "user": "shop_b", "vhost": "/", "configure": "", "write": "^shop", "read": ".*" },
        ],
        "topic_permissions": [topic],
    })
}

fn examined<'a>(broker: &RabbitMq, tls: bool, application: Option<&'a dyn TestApplication>) -> Examined<'a> {
    Examined {
        kind: "rabbitmq",
        params: [
            ("host", "127.0.0.1".to_owned()),
            ("port", broker.management(tls).to_string()),
            ("amqp_port", broker.amqp(tls).to_string()),
            ("admin_user", "revolve".to_owned()),
        ]
        .into(),
        password: Some("administrator"),
        strategy: Strategy::AlternatingUsers { usernames: ["orders_a".into(), "orders_b".into()] },
        role: Some("operators"),
        application,
        node: NodeSettings::default(),
        outage: None,
    }
}

fn provider(examined: &Examined<'_>) -> Box<dyn Provider> {
    let access = SecretString::from("administrator").into();
    target::connect(&examined.target(), Some(&access), &NodeSettings::default()).unwrap()
}

#[tokio::test]
async fn rabbitmq_keeps_every_promise_of_a_target() {
    let broker = RabbitMq::start(&definitions()).await;
    let application = App(broker.amqp(false));
    let found = examined(&broker, false, Some(&application)).pass().await;
    assert_covered("rabbitmq", "RabbitMQ 3.10", &found);
    messages_are_counted_while_their_channel_is_open(&broker).await;

    let server = provider(&examined(&broker, false, None));
    checks::admin_is_never_disabled(&*server, &Login::new("revolve", SecretString::from("administrator")))
        .await;
    let protected = Strategy::SingleUser { username: "operators".into() };
    let found = server.check(Requirements::rotation(&protected)).await.unwrap();
    assert!(found.len() == 1 && found[0].message.contains("`protected`"), "{found:?}");
    assert_eq!(found[0].fix.as_deref(), Some("rabbitmqctl set_user_tags operators monitoring"));
}

async fn messages_are_counted_while_their_channel_is_open(broker: &RabbitMq) {
    let server = provider(&examined(broker, false, None));
    let granted = [
        AccessRight::new(AccessAction::Read, ".* in /"),
        AccessRight::new(AccessAction::Write, "^shop in /"),
    ];
    assert_eq!(server.inspector().granted_rights("shop_b").await.unwrap(), granted.into());
    assert_eq!(server.inspector().access_stats("shop_a").await.unwrap().coverage, UsageCoverage::Unmeasured);

    let login = Login::new("shop_a", SecretString::from("a password of 24 letters"));
    server.install(&InstallRequest::initial(&login)).await.unwrap();
    let stream = TcpStream::connect(("127.0.0.1", broker.amqp(false))).await.unwrap();
    let mut stream = log_in(stream, &login).await.unwrap();
    // On channel 1: `channel.open`, `basic.publish` to the default exchange, and the header of an empty message.
    let header = [&[0, 60][..], &[0; 12]].concat();
    for (kind, payload) in [(1, &[0, 20, 0, 10, 0][..]), (1, &[0, 60, 0, 40, 0, 0, 0, 0, 0]), (2, &header)] {
        let size = u8::try_from(payload.len()).unwrap();
        stream.write_all(&[&[kind, 0, 1, 0, 0, 0, size], payload, &[0xCE]].concat()).await.unwrap();
    }
    eventually("the message in the statistics", Duration::from_secs(60), async || {
        let usage = server.inspector().access_stats("shop_a").await.unwrap();
        usage.coverage == UsageCoverage::Partial
            && usage.used == [(AccessRight::new(AccessAction::Write, ".* in /"), 1)]
    })
    .await;
}

#[tokio::test]
async fn users_that_differ_are_named_with_the_commands_that_mend_it_and_a_restart_is_no_refusal() {
    let mut broker = RabbitMq::start(&definitions()).await;
    let mut examined = examined(&broker, false, None);
    let server = provider(&examined);

    let shop = Strategy::AlternatingUsers { usernames: ["shop_a".into(), "shop_b".into()] };
    let found = server
        .check(Requirements { break_glass_roles: &["revolve".into()], ..Requirements::rotation(&shop) })
        .await;
    let mut mends: Vec<_> = found.unwrap().into_iter().map(|one| (one.severity, one.fix)).collect();
    mends.sort();
    let mend = |command: &str| (IssueSeverity::Refused, Some(command.to_owned()));
    assert_eq!(
        mends,
        [
            (IssueSeverity::Refused, None),
            mend("rabbitmqctl set_permissions -p / shop_b '.*' '.*' '.*'"),
            mend("rabbitmqctl set_topic_permissions -p / shop_b amq.topic '^shop' ''"),
            mend("rabbitmqctl set_user_tags shop_b"),
        ]
    );
    examined.params.insert("admin_user", "watcher".into());
    let lacking = provider(&examined).check(Requirements::default()).await.unwrap_err();
    assert!(lacking.message.contains("rabbitmqctl set_user_tags watcher administrator"), "{lacking}");
    examined.params.insert("admin_user", "revolve".into());

    let login = Login::new("orders_a", SecretString::from("a password of 24 letters"));
    server.install(&InstallRequest::initial(&login)).await.unwrap();
    assert_eq!(server.probe(&login).await, Probe::Live);
    broker.stop().await;
    assert!(matches!(server.probe(&login).await, Probe::Unknown(_)));
    let own = Client::named("revolve");
    broker.ask_for_certificates(&own.authority, "/broker");
    broker.start_again().await;
    assert_eq!(server.probe(&login).await, Probe::Live);

    examined.params.insert("path_prefix", "/broker".into());
    let _before = App(broker.amqp(false)).open(&login).await.unwrap();
    let published = Time(u64::try_from(now().as_millis()).unwrap());
    let (server, application) = (provider(&examined), App(broker.amqp(false)));
    assert_eq!(
        server.inspector().logins_since(&login, published).await,
        Ok(LoginActivity::Idle),
        "what was open before may be about to close"
    );
    let _after = application.open(&login).await.unwrap();
    let used = server.inspector().logins_since(&login, published).await;
    assert!(
        matches!(&used, Ok(LoginActivity::Active(by)) if by.contains("1 session of") && by.contains("127.0.0.1")),
        "{used:?}"
    );

    examined.params.insert("port", broker.management(true).to_string());
    examined.params.insert("amqp_port", broker.amqp(true).to_string());
    examined.params.insert("ca_file", broker.certificate().display().to_string());
    let shut_out = provider(&examined);
    assert!(shut_out.verify(&login).await.is_err() && shut_out.check(Requirements::default()).await.is_err());
    let access = own.access("administrator");
    let encrypted = target::connect(&examined.target(), Some(&access), &NodeSettings::default()).unwrap();
    encrypted.verify(&login).await.unwrap();
    encrypted.preflight(Requirements::rotation(&examined.strategy)).await.unwrap();
    checks::tls_modes(&examined, &access, &broker.certificate()).await;
}

/// What consumes messages, by a client that owes nothing to ours.
struct App(u16);

/// Its end is that of the connection.
struct Open(JoinHandle<()>);

#[async_trait]
impl TestApplication for App {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError> {
        let stream = TcpStream::connect(("127.0.0.1", self.0)).await.map_err(|error| error.to_string())?;
        let mut stream = log_in(stream, login).await?;
        // As every client does, it answers `close` with `close-ok`.
        let serving = tokio::spawn(async move {
            while let Ok(method) = next(&mut stream).await {
                if method[..4] == [0, 10, 0, 50] {
                    drop(stream.write_all(&frame(51, &[])).await);
                    break;
                }
            }
        });
        Ok(Box::new(Open(serving)))
    }
}

#[async_trait]
impl ApplicationSession for Open {
    async fn is_alive(&mut self) -> bool {
        !self.0.is_finished()
    }
}

/// Logs in and opens the virtual host `/` (AMQP 0-9-1).
async fn log_in(mut stream: TcpStream, login: &Login) -> Result<TcpStream, String> {
    let response = format!("\0{}\0{}", login.principal, login.password());
    let length = u8::try_from(response.len()).unwrap();
    let start_ok = [b"\0\0\0\0\x05PLAIN\0\0\0", &[length][..], response.as_bytes(), b"\x05en_US"].concat();
    let tune_ok = frame(31, &[7, 255, 0, 2, 0, 0, 0, 0]);
    let open = frame(40, b"\x01/\0\0");
    let mut answer = Vec::new();
    for sent in [b"AMQP\0\0\x09\x01".to_vec(), frame(11, &start_ok), [tune_ok, open].concat()] {
        stream.write_all(&sent).await.map_err(|error| error.to_string())?;
        answer = next(&mut stream).await.map_err(|error| error.to_string())?;
    }
    if answer[..4] == [0, 10, 0, 41] { Ok(stream) } else { Err(format!("{answer:?}")) }
}

async fn next(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut head = [0; 7];
    stream.read_exact(&mut head).await?;
    let size = u32::from_be_bytes([head[3], head[4], head[5], head[6]]);
    let mut payload = vec![0; usize::try_from(size).unwrap() + 1];
    stream.read_exact(&mut payload).await?;
    Ok(payload)
}

fn frame(number: u16, arguments: &[u8]) -> Vec<u8> {
    let size = u32::try_from(arguments.len() + 4).unwrap().to_be_bytes();
    [&[1, 0, 0], &size[..], &[0, 10], &number.to_be_bytes(), arguments, &[0xCE]].concat()
}
