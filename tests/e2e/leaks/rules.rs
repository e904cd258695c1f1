//! With the shipped rules, each scanner finds Revolve's values and tokens, and `revolve leak check` reads its reports.

use std::fs;

use harness::stage::{
    CREDENTIAL, ROTATOR_PASSWORD, Setup, Stage, break_glass::People, no_overlap, single_user,
};
use model::resource::target::SecretPolicy;
use provider_sdk::{Password, findable::is_findable_value};
use revolve_client::v1;
use secrecy::ExposeSecret as _;

use super::scanner::{Repository, Scanner};

#[tokio::test]
async fn every_report_of_every_scanner_names_all_leaked_values() {
    let stage = Stage::start(Setup::default(), &single_user(), no_overlap()).await;
    let first = stage.secret().await.password;
    let secrets = Some(v1::SecretPolicy { length: 32, alphabet: "symbols".into(), findable: Some(true) });
    stage.apply(vec![v1::Target { secrets, ..stage.target(ROTATOR_PASSWORD) }.into()]).await;
    let (grant, granted) = People::create(&stage).await.activate_grant(600_000).await;
    let token = stage.cluster.token("ci.deploy-1", "ci", "operator").await;
    let invitation = stage.cluster.cli(["cluster", "invite", "--reason", "test"]).stdout;
    let invitation = String::from_utf8(invitation).unwrap();
    let foreign =
        Password::generate(&SecretPolicy { length: 256, findable: Some(true), ..Default::default() });
    let values = [&first, &granted.password, token.expose_secret(), invitation.trim(), foreign.expose()];
    // No word in the file suggests a secret, so only the values' own form can reveal them.
    let repository =
        Repository::commit("notes.txt", &values.map(|value| format!("try {value},then\n")).concat());

    let check = |report: Vec<u8>, expected: &[&str]| {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, report).unwrap();
        let output = stage.cluster.cli(["leak", "check", file.path().to_str().unwrap()]);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(!output.status.success() && expected.iter().all(|part| text.contains(part)), "{text}");
        assert!(!values.iter().any(|value| text.contains(value)), "{text}");
    };
    // Compiling Kingfisher's own rules takes long.
    for (scanner, formats, options) in [
        (Scanner::Gitleaks, &["json", "sarif"][..], &[][..]),
        (Scanner::TruffleHog, &["json"], &[]),
        (Scanner::Kingfisher, &["json", "jsonl", "sarif"], &["--load-builtins=false"]),
    ] {
        for format in formats {
            eprintln!("{scanner:?}, {format}");
            let expected =
                [CREDENTIAL, &grant, "ci.deploy-1", "revolve-join-token", "valid checksum", "notes.txt"];
            check(repository.scan(scanner, format, options), &expected);
            if scanner != Scanner::TruffleHog {
                check(repository.scan(scanner, format, &[options, &["--redact"]].concat()), &["redacted"]);
            }
        }
    }
}

#[tokio::test]
async fn the_prefix_stays_until_it_is_switched_off() {
    let stage = Stage::start(Setup::default(), &single_user(), no_overlap()).await;
    for (findable, action, is_findable) in [
        (None, v1::ChangeAction::Unchanged, true),
        (Some(false), v1::ChangeAction::Changed, false),
        (None, v1::ChangeAction::Unchanged, false),
        (Some(true), v1::ChangeAction::Changed, true),
    ] {
        let secrets = Some(v1::SecretPolicy { findable, ..Default::default() });
        let resources = vec![v1::Target { secrets, ..stage.target(ROTATOR_PASSWORD) }.into()];
        let response =
            stage.client.apply(v1::ApplyRequest { resources, ..Default::default() }).await.unwrap();
        assert_eq!(response.changes[0].action(), action);
        stage.rotate().await;
        assert_eq!(is_findable_value(&stage.secret().await.password), is_findable);
    }
}
