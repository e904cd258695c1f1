//! Tests the `exec` target with shell scripts.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path, time::Duration};

use tempfile::TempDir;
use types::{observation::FailureClass, target::SecretPolicy};

use super::*;

fn target(params: &[(&str, &str)]) -> Target {
    let params = [("programs", "erp")].iter().chain(params);
    Target {
        name: "erp".parse().unwrap(),
        provider: "exec".into(),
        params: params.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        admin: None,
        secrets: SecretPolicy::default(),
        break_glass_roles: Vec::new(),
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
}

/// Creates a directory with these programs as shell scripts.
fn programs(scripts: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("erp")).unwrap();
    fs::set_permissions(directory.path().join("erp"), fs::Permissions::from_mode(0o755)).unwrap();
    for (verb, script) in scripts {
        let path = directory.path().join("erp").join(verb);
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }
    directory
}

fn connect(directory: &Path, params: &[(&str, &str)]) -> Box<dyn Provider> {
    let node = NodeSettings { exec_folder: Some(directory.to_owned()), ..NodeSettings::default() };
    let access = Material::new([("token".to_owned(), "the-access".into())]);
    Exec.connect(&target(params), access, &node).unwrap_or_else(|fault| panic!("{fault}"))
}

fn login() -> Login {
    Login::new("app", SecretString::from("hunter2"))
}

#[tokio::test]
async fn a_program_gets_secrets_only_on_stdin_and_prints_json() {
    let script = r#"in=$(cat)
        case "$*$(env)" in *hunter2*|*the-access*) exit 9;; esac
        case "$in" in
            *'"access":{"token":"the-access"}'*'"secrets":{"password":"hunter2"}'*'"verb":"probe"'*) echo '{"answer":"live"}';;
            *) echo '{"answer":"refused","why":"another password"}';;
        esac"#;
    let directory = programs(&[("probe", script)]);
    let provider = connect(directory.path(), &[("region", "eu")]);
    assert_eq!(provider.probe(&login()).await, Probe::Live);
    assert_eq!(
        provider.verify(&login()).await.unwrap().note,
        "`app` logged in 2 times; a wrong password was refused"
    );
}

#[tokio::test]
async fn exec_folder_may_be_a_relative_path() {
    let directory = programs(&[("probe", "cat >/dev/null; echo '{\"answer\":\"live\"}'")]);
    let up = "../".repeat(std::env::current_dir().unwrap().components().count());
    let relative = Path::new(&up).join(directory.path().strip_prefix("/").unwrap());
    assert_eq!(connect(&relative, &[]).probe(&login()).await, Probe::Live);
}

#[tokio::test]
async fn a_failure_has_its_class_and_shows_no_secret() {
    let failing_script = r#"cat >/dev/null; echo '{"failed":"no such user, not even with hunter2","class":"rejected-by-target"}'"#;
    let directory =
        programs(&[("install", failing_script), ("retire", "cat >&2; exit 3"), ("sever", "echo nonsense")]);
    let (provider, login) = (connect(directory.path(), &[]), login());
    let request = RetireRequest { login: &login, survivor: None };
    let fault = provider.install(&InstallRequest::initial(&login)).await.unwrap_err();
    assert_eq!(fault, Fault::rejected("no such user, not even with …"));
    let fault = provider.retire(&request).await.unwrap_err();
    assert!(
        fault.message.starts_with("`retire` failed with exit status: 3: {")
            && !fault.message.contains("hunter2"),
        "{fault}"
    );
    assert_eq!((fault.class, fault.effect), (FailureClass::Retryable, provider_sdk::Effect::Unknown));
    assert!(provider.sever(&request).await.unwrap_err().message.contains("JSON"));
}

#[tokio::test]
async fn shortening_the_error_output_leaves_no_part_of_a_secret() {
    let long_error_script = format!("printf '{}hunter2' >&2; exit 1", "x".repeat((8 << 10) - 6));
    let directory = programs(&[
        ("install", &long_error_script),
        ("retire", r"printf 'bad key: first\nsecond\n' >&2; exit 1"),
    ]);
    let provider = connect(directory.path(), &[]);
    let fault = provider.install(&InstallRequest::initial(&login())).await.unwrap_err();
    assert_eq!(
        fault.message,
        "`install` failed with exit status: 1: its error output exceeds 8 KiB and is not shown"
    );
    let two_lines = Login::new("app", SecretString::from("first\nsecond"));
    let fault = provider.retire(&RetireRequest { login: &two_lines, survivor: None }).await.unwrap_err();
    assert_eq!(fault.message, "`retire` failed with exit status: 1: bad key: …");
}

#[tokio::test]
async fn output_is_redacted_and_preflight_finds_missing_programs() {
    let probe = r#"echo '{"answer":"refused","why":"not hunter2 with the-access"}'"#;
    let issue = r#"echo "made s3cret" >&2; exit 1"#;
    let directory = programs(&[("probe", probe), ("issue", issue)]);
    let provider = connect(directory.path(), &[("value", "issued")]);
    assert_eq!(provider.probe(&login()).await, Probe::Refused("not … with …".to_owned()));
    let fault = provider.issuer().issue_key(&IssueRequest::initial("app", "key")).await.unwrap_err();
    assert!(fault.message.contains("not shown") && !fault.message.contains("s3cret"), "{fault}");
    let missing = provider.check(Requirements::default()).await.unwrap();
    let missing: Vec<_> =
        missing.iter().map(|issue| issue.message.split('`').nth(1).unwrap_or_default()).collect();
    assert_eq!(missing, ["retire", "list"]);
}

#[tokio::test]
async fn a_program_that_hangs_or_prints_forever_is_killed_with_its_children() {
    let pid_directory = tempfile::tempdir().unwrap();
    let pid_file = pid_directory.path().join("started");
    let hang = format!("(sleep 600 & echo $! >{}; wait)", pid_file.display());
    let directory = programs(&[("probe", &hang), ("install", "yes")]);
    let provider = connect(directory.path(), &[]);
    let probe_result = tokio::time::timeout(Duration::from_secs(2), provider.probe(&login())).await;
    assert!(probe_result.is_err(), "{probe_result:?}");
    let id = fs::read_to_string(&pid_file).unwrap();
    let is_running = || Path::new(&format!("/proc/{}/fd/0", id.trim())).exists();
    for _ in 0..1_000 {
        if !is_running() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!is_running(), "its child was killed too");
    let install_result =
        tokio::time::timeout(Duration::from_secs(2), provider.install(&InstallRequest::initial(&login())))
            .await;
    assert!(install_result.is_err() || install_result.unwrap().is_err());
}

#[tokio::test]
async fn a_program_that_others_could_change_is_not_run() {
    let directory = programs(&[("probe", "echo '{\"answer\":\"live\"}'")]);
    fs::set_permissions(directory.path().join("erp/probe"), fs::Permissions::from_mode(0o777)).unwrap();
    let Probe::Unknown(fault) = connect(directory.path(), &[]).probe(&login()).await else {
        panic!("the program should not have run")
    };
    assert!(fault.message.contains("could be changed by others"), "{fault}");
    let missing =
        connect(directory.path(), &[]).install(&InstallRequest::initial(&login())).await.unwrap_err();
    assert!(missing.message.contains("there is no program `install`"), "{missing}");
}

#[test]
fn invalid_declarations_are_rejected() {
    for bad in [[("programs", "../bin")], [("value", "found")], [("overlap", "two")], [("api_token", "x")]] {
        assert!(Exec.check(&target(&bad)).is_err(), "{bad:?}");
    }
    let with_roles = Target { break_glass_roles: vec!["dba".into()], ..target(&[("value", "issued")]) };
    assert!(Exec.check(&with_roles).is_err());
    assert!(
        Exec.connect(&target(&[]), Material::default(), &NodeSettings::default()).is_err(),
        "`exec_folder` is not configured"
    );
}
