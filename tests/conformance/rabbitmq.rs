//! Tests against RabbitMQ with alternating users.

use std::time::Duration;

use async_trait::async_trait;
use harness::{
    RabbitMq,
    certificates::{Client, now},
    eventually,
    sweep::{SweptCalls, WireProtocol},
};
use model::{
    features::usage::{AccessAction, AccessRight, UsageCoverage},
    resource::credential::Strategy,
    time::Time,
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
    exam::{TestTarget, assert_covered},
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

fn test_target<'a>(
    broker: &RabbitMq,
    tls: bool,
    application: Option<&'a dyn TestApplication>,
) -> TestTarget<'a> {
    TestTarget {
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

fn provider(subject: &TestTarget<'_>) -> Box<dyn Provider> {
    let access = SecretString::from("administrator").into();
    target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap()
}

#[tokio::test]
async fn rabbitmq_passes_the_conformance_suite() {
    let broker = RabbitMq::start(&definitions()).await;
    let application = App(broker.amqp(false));
    let reports = test_target(&broker, false, Some(&application)).run_suite().await;
    assert_covered("rabbitmq", "RabbitMQ 3.10", &reports);
    messages_are_counted_while_their_channel_is_open(&broker).await;
    a_refusal_names_the_nodes_that_a_refused_admin_cannot_list(&broker).await;

    let server = provider(&test_target(&broker, false, None));
    checks::admin_is_never_disabled(&*server, &Login::new("revolve", SecretString::from("administrator")))
        .await;
    let protected = Strategy::SingleUser { username: "operators".into() };
    let issues = server.check(Requirements::rotation(&protected)).await.unwrap();
    assert!(issues.len() == 1 && issues[0].message.contains("`protected`"), "{issues:?}");
    assert_eq!(issues[0].fix.as_deref(), Some("rabbitmqctl set_user_tags operators monitoring"));
}

async fn a_refusal_names_the_nodes_that_a_refused_admin_cannot_list(broker: &RabbitMq) {
    let subject = test_target(broker, false, None);
    let server = provider(&subject);
    let [current, old] = ["a password of 24 letters", "the old password"]
        .map(|text| Login::new("shop_a", SecretString::from(text)));
    server.install(&InstallRequest::initial(&current)).await.unwrap();
    assert!(matches!(server.probe_everywhere(&old).await[..], [(_, Probe::Refused(_))]));

    let access = SecretString::from("an outdated password").into();
    let without_admin = target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap();
    assert!(matches!(without_admin.probe_everywhere(&current).await[..], [(_, Probe::Live)]));
    let probes = without_admin.probe_everywhere(&old).await;
    let [(_, Probe::Refused(_)), (place, Probe::Untestable(reason))] = &probes[..] else {
        panic!("{probes:?}")
    };
    assert!(place == "other servers" && reason.contains("`revolve` is refused"), "{probes:?}");
}

async fn messages_are_counted_while_their_channel_is_open(broker: &RabbitMq) {
    let server = provider(&test_target(broker, false, None));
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
async fn user_differences_come_with_fixes_and_a_restart_is_no_refusal() {
    let mut broker = RabbitMq::start(&definitions()).await;
    let mut subject = test_target(&broker, false, None);
    let server = provider(&subject);

    checks::assert_rights_lost(&*server, ["shop_a", "shop_b"], "amq.topic").await;
    let shop = Strategy::AlternatingUsers { usernames: ["shop_a".into(), "shop_b".into()] };
    let issues = server
        .check(Requirements { break_glass_roles: &["revolve".into()], ..Requirements::rotation(&shop) })
        .await;
    let mut fixes: Vec<_> = issues.unwrap().into_iter().map(|issue| (issue.severity, issue.fix)).collect();
    fixes.sort();
    let refused_with_fix = |command: &str| (IssueSeverity::Refused, Some(command.to_owned()));
    assert_eq!(
        fixes,
        [
            (IssueSeverity::Refused, None),
            refused_with_fix("rabbitmqctl set_permissions -p / shop_b '.*' '.*' '.*'"),
            refused_with_fix("rabbitmqctl set_topic_permissions -p / shop_b amq.topic '^shop' ''"),
            refused_with_fix("rabbitmqctl set_user_tags shop_b"),
        ]
    );
    subject.params.insert("admin_user", "watcher".into());
    let fault = provider(&subject).check(Requirements::default()).await.unwrap_err();
    assert!(fault.message.contains("rabbitmqctl set_user_tags watcher administrator"), "{fault}");
    subject.params.insert("admin_user", "revolve".into());

    let login = Login::new("orders_a", SecretString::from("a password of 24 letters"));
    server.install(&InstallRequest::initial(&login)).await.unwrap();
    assert_eq!(server.probe(&login).await, Probe::Live);
    broker.stop().await;
    assert!(matches!(server.probe(&login).await, Probe::Unknown(_)));
    let client_identity = Client::named("revolve");
    broker.require_client_certificates(&client_identity.authority, "/broker");
    broker.start_existing().await;
    assert_eq!(server.probe(&login).await, Probe::Live);

    subject.params.insert("path_prefix", "/broker".into());
    let _before = App(broker.amqp(false)).open(&login).await.unwrap();
    let published = Time(u64::try_from(now().as_millis()).unwrap());
    let (server, application) = (provider(&subject), App(broker.amqp(false)));
    assert_eq!(
        server.inspector().logins_since(&login, published).await,
        Ok(LoginActivity::Idle),
        "a connection opened earlier does not count, as it may be about to close"
    );
    let _after = application.open(&login).await.unwrap();
    let used = server.inspector().logins_since(&login, published).await;
    assert!(
        matches!(&used, Ok(LoginActivity::Active(clients)) if clients.contains("1 session of") && clients.contains("127.0.0.1")),
        "{used:?}"
    );

    subject.params.insert("port", broker.management(true).to_string());
    subject.params.insert("amqp_port", broker.amqp(true).to_string());
    subject.params.insert("ca_file", broker.certificate().display().to_string());
    let without_certificate = provider(&subject);
    assert!(
        without_certificate.verify(&login).await.is_err()
            && without_certificate.check(Requirements::default()).await.is_err()
    );
    let access = client_identity.admin_secrets("administrator");
    let encrypted = target::connect(&subject.target(), Some(&access), &NodeSettings::default()).unwrap();
    encrypted.verify(&login).await.unwrap();
    encrypted.preflight(Requirements::rotation(&subject.strategy)).await.unwrap();
    checks::tls_modes(&subject, &access, &broker.certificate()).await;
}

/// A consumer application. Its AMQP client shares no code with the provider's.
struct App(u16);

/// An open session. The task finishes when the connection closes.
struct OpenSession(JoinHandle<()>);

#[async_trait]
impl TestApplication for App {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError> {
        let stream = TcpStream::connect(("127.0.0.1", self.0)).await.map_err(|error| error.to_string())?;
        let mut stream = log_in(stream, login).await?;
        // Like any AMQP client, it responds to `close` with `close-ok`.
        let serving = tokio::spawn(async move {
            while let Ok(method) = read_frame(&mut stream).await {
                if method[..4] == [0, 10, 0, 50] {
                    drop(stream.write_all(&frame(51, &[])).await);
                    break;
                }
            }
        });
        Ok(Box::new(OpenSession(serving)))
    }
}

#[async_trait]
impl ApplicationSession for OpenSession {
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
    let mut reply = Vec::new();
    for sent in [b"AMQP\0\0\x09\x01".to_vec(), frame(11, &start_ok), [tune_ok, open].concat()] {
        stream.write_all(&sent).await.map_err(|error| error.to_string())?;
        reply = read_frame(&mut stream).await.map_err(|error| error.to_string())?;
    }
    if reply[..4] == [0, 10, 0, 41] { Ok(stream) } else { Err(format!("{reply:?}")) }
}

async fn read_frame(stream: &mut TcpStream) -> std::io::Result<Vec<u8>> {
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

#[tokio::test]
async fn rabbitmq_passes_the_sweep() {
    let (broker, calls) = (RabbitMq::start(&definitions()).await, SweptCalls::default());
    let application = App(broker.amqp(false));
    let mut subject = test_target(&broker, false, Some(&application));
    subject.params.insert("amqp_port", calls.relay(WireProtocol::Opaque, broker.amqp(false)).to_string());
    subject.sweep(&calls, WireProtocol::Http).run().await;
}
