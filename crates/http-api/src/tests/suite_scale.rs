//! Checks a large scanner report and a large log against a large cluster, without the network and Raft.

use std::time::Duration;

use api::v1::{self, admin_service_server::AdminService as _};
use model::{
    caps,
    command::{AttachFingerprints, RaiseLevel},
    level::Level,
    resource::target::{Alphabet, SecretPolicy},
};
use node::consensus::Consensus as _;
use node::testing::{TestNode, adopt_credential, declare_credentials};
use provider_sdk::Password;
use rand::prelude::*;
use serde_json::json;

const COUNT: usize = 100_000;

/// The time that this process has run. Unlike the clock, it leaves out the tests that run beside it.
fn processor_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let user_and_system = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11).take(2);
    user_and_system.map(|ticks| Duration::from_millis(10) * ticks.parse::<u32>().unwrap()).sum()
}

fn credential(number: usize) -> String {
    format!("login-{number}")
}

fn password(number: usize) -> String {
    format!("Zq7vK2mXw9LpT4nRb8YcH3sJd6FgA5eU1o{number:06}")
}

/// Declares the credentials before the upgrade, because the fake cluster slows down with each audit record after it.
fn upgraded_node_with_credentials(password: fn(usize) -> String) -> TestNode {
    let node = TestNode::start();
    let (cluster, keys) = (&node.cluster, &node.context.keys);
    declare_credentials(cluster, keys, []);
    for number in 0..COUNT {
        adopt_credential(cluster, keys, &credential(number), &password(number).into());
    }
    cluster.apply("system", RaiseLevel { to: Level::NEWEST }.into()).unwrap();
    cluster.apply("system", keys.new_fingerprint_key(&cluster.local()).unwrap().into()).unwrap();
    let state = cluster.local();
    let values: Vec<_> = state
        .values_without_fingerprints(None)
        .map(|(location, sealed)| keys.fingerprint_stored(&state, &location, sealed).unwrap().unwrap())
        .collect();
    for batch in values.chunks(caps::MAX_RESEALED_VALUES) {
        cluster.apply("system", AttachFingerprints { values: batch.to_vec() }.into()).unwrap();
    }
    node
}

fn gitleaks_report() -> Vec<u8> {
    let findings = (0..COUNT).map(|number| {
        json!({
            "RuleID": "generic-api-key",
            "File": format!("services/{number}/.env"),
            "StartLine": 3,
            "Match": format!("DB_PASSWORD={}", password(number)),
            "Secret": password(number),
            "Commit": format!("{number:040x}"),
            "Date": "2026-01-02T03:04:05Z",
            "Fingerprint": format!("{number:040x}:services/{number}/.env:generic-api-key:3"),
        })
    });
    serde_json::to_vec_pretty(&findings.collect::<Vec<_>>()).unwrap()
}

/// One credential in a hundred has an adopted password of letters and digits, and 20 have one with symbols.
fn mixed_password(number: usize) -> String {
    let mut random = StdRng::seed_from_u64(number as u64);
    let (alphabet, length) = match number {
        ..20 => (format!("{}!@#$%&*()-_=+[]{{}}<>:?", Alphabet::Alphanumeric.characters()), 12 + number),
        _ if number.is_multiple_of(100) => {
            (Alphabet::Alphanumeric.characters().to_owned(), 16 + number / 100 % 33)
        }
        _ => {
            return Password::generate(&SecretPolicy { findable: Some(true), ..Default::default() })
                .expose()
                .into();
        }
    };
    (0..length).map(|_| char::from(*alphabet.as_bytes().choose(&mut random).unwrap())).collect()
}

/// Every line has its own ids and time, and escapes of JSON and URLs. The last one has a password.
fn request_log(bytes: usize) -> Vec<u8> {
    let (mut random, mut log) = (StdRng::seed_from_u64(1), Vec::with_capacity(bytes + 1024));
    while log.len() < bytes {
        let (trace, user, ms) = (random.random::<u128>(), random.random_range(0..1_000_000), log.len() / 50);
        let time = format!(
            "2026-12-01T{:02}:{:02}:{:02}.{:03}Z",
            ms / 3_600_000,
            ms / 60_000 % 60,
            ms / 1000 % 60,
            ms % 1000
        );
        let message =
            format!(r#"GET \"/v1/orders?user={user}&next=%2Fcart%2F{}\" 200"#, random.random::<u32>());
        let line = format!(
            r#"{{"time":"{time}","level":"INFO","traceId":"{trace:032x}","msg":"{message}","ip":"10.2.{}.7"}}"#,
            user % 256
        );
        log.extend(line.bytes().chain(*b"\n"));
    }
    log.extend(json!({"msg": format!("mysql -p{} shop", mixed_password(7))}).to_string().bytes());
    log
}

/// Returns the report of the input, and each match with its position in it.
async fn check(node: &TestNode, input: &[u8]) -> (leak::Report, Vec<(usize, v1::LeakedSecret)>) {
    let look_up = async |digests: &[[u8; 32]]| {
        let request = v1::CheckLeaksRequest { digests: digests.iter().map(Vec::from).collect() };
        let response = node.admin().check_leaks(node.request("admin", request)).await.unwrap().into_inner();
        assert!(!response.is_incomplete && !response.has_unknown_shapes);
        response
    };
    let shapes = look_up(&[]).await.shapes.into_iter();
    let shapes =
        shapes.map(|shape| leak::ValueShape { length: shape.length, classes: shape.classes }).collect();
    let mut report = leak::Report::new(&leak::KnownValues { shapes, ..Default::default() });
    report.add_input("input", input).unwrap();
    let mut matches = Vec::new();
    for (batch, digests) in report.digests().chunks(caps::LEAK_CHECK_BATCH).enumerate() {
        let found = look_up(digests).await.matches.into_iter();
        matches
            .extend(found.map(|it| (batch * caps::LEAK_CHECK_BATCH + it.index as usize, it.secret.unwrap())));
    }
    (report, matches)
}

#[tokio::test]
#[ignore = "`cargo xtask test scale` runs it"]
async fn a_report_of_100_000_findings_is_checked_against_100_000_credentials_within_a_minute() {
    let node = upgraded_node_with_credentials(password);
    let input = gitleaks_report();

    let started = processor_time();
    let (report, matches) = check(&node, &input).await;
    assert_eq!(matches.len(), COUNT);
    let scrubber = report.scrubber(matches.iter().map(|(index, _)| *index));
    for (index, secret) in &matches {
        let number = report.findings_of(*index)[0];
        assert_eq!(secret.name, credential(number));
        assert!(scrubber.location(*index).contains(&format!("services/{number}/")));
    }
    let elapsed = processor_time().saturating_sub(started);
    assert!(elapsed < Duration::from_secs(60), "the check took {elapsed:?}");
}

#[tokio::test]
#[ignore = "`cargo xtask test scale` runs it"]
async fn a_log_of_250_mib_is_checked_against_100_000_credentials_within_a_minute() {
    let node = upgraded_node_with_credentials(mixed_password);
    let mut times = Vec::new();
    for mib in [25, 250] {
        let (input, started) = (request_log(mib << 20), processor_time());
        let (report, matches) = check(&node, &input).await;
        let elapsed = processor_time().saturating_sub(started);
        times.push(elapsed);
        let [(index, secret)] = &matches[..] else { panic!("{matches:?}") };
        assert_eq!((&secret.name, report.scrubber([*index]).warnings()), (&credential(7), Vec::new()));
        println!("{mib} MiB: {} lookups in {elapsed:?}", report.digests().len());
    }
    assert!(times[1] < Duration::from_secs(60) && times[1] < 15 * times[0], "{times:?}");
}
