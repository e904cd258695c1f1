//! `revolve export` prints what `apply` takes.

use std::{fs, io::Write as _, net::TcpListener, os::unix::fs::OpenOptionsExt as _, path::Path};

use document::kind::Kind;
use harness::{
    Cluster, Setup,
    stage::{
        CREDENTIAL, LOOPBACK, TARGET,
        demo::{ADMIN_PASSWORD, DemoStage},
    },
};
use secrecy::ExposeSecret as _;
use serde_json::{Value, json};

use crate::verbs::succeed;

/// Text that YAML reads as something else unless it is quoted or escaped.
#[rustfmt::skip]
const ODD_TEXTS: [&str; 28] = [
    "~", "null", "true", "no", "1e3", "0x10", "007", "1_000", ".inf", "2027-01-31", "<<", "---", "...", "- a", "a: b", "a #b",
    "*a", "&a", "!a", "{a}", "[a", "'\"\\", " a ", "%a", "|", "ž\u{2028}🔑", "\u{feff}a", "? a",
];
const ODD_NAMES: [&str; 7] = ["null", "true", "no", "1e3", "0x10", "007", "2027-01-31"];
const SECRET: &str = "a-write-only-secret";

#[tokio::test]
async fn an_export_plans_no_change_and_fills_an_empty_cluster() {
    let setup = || Setup { configuration: LOOPBACK.to_owned(), ..Setup::default() };
    let stage = DemoStage::with_credential(setup()).await;
    let (cluster, dir) = (&stage.cluster, tempfile::tempdir().unwrap());
    // The address of the store, the notification and the identity provider.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let write = |name: &str, text: &str| write_private(&dir.path().join(name), text);
    write("secret", SECRET);
    write("url", &format!("{url}/{SECRET}"));
    let documents: Vec<_> = declarations(&url).iter().map(Value::to_string).collect();
    succeed(cluster, &["apply", "-f", &write("declared.yaml", &documents.join("\n---\n"))]);

    let auditor = write("auditor.token", cluster.token("auditor", "audrey", "auditor").await.expose_secret());
    let output = cluster.cli_as(auditor.as_ref(), ["export"]);
    assert!(output.status.success(), "{output:?}");
    let export = String::from_utf8(output.stdout).unwrap();
    let password = stage.secret().await.password;
    for absent in [SECRET, ADMIN_PASSWORD, &password, "status:", "generation:", "unrotated:", " ends:"] {
        assert!(!export.contains(absent), "`{absent}` is in:\n{export}");
    }
    let mut kinds: Vec<_> = export.lines().filter_map(|line| line.strip_prefix("kind: ")).collect();
    kinds.dedup();
    let mut expected = Kind::ALL;
    expected.sort();
    assert_eq!(kinds, expected.map(|kind| format!("{kind:?}")));
    // The exit code of `plan` is 0 only if nothing would change.
    succeed(cluster, &["plan", "-f", &write("export.yaml", &export)]);

    let by_kind = expected.map(|kind| succeed(cluster, &["export", kind.as_str()]));
    assert_eq!(by_kind.join("---\n"), export);
    let one = succeed(cluster, &["export", "identity", "007"]);
    assert!(export.contains(&one) && one.matches("apiVersion:").count() == 1, "{one}");
    assert_eq!(cluster.cli(["export", "identity", "unknown"]).status.code(), Some(5));

    write(&format!("target-{TARGET}.password"), ADMIN_PASSWORD);
    write(&format!("credential-{CREDENTIAL}.password"), &password);
    write("store-vault.token", SECRET);
    write("notification-chat.url", &format!("{url}/{SECRET}"));
    write("sign-in-corp.secret", SECRET);
    let empty = Cluster::start_with(setup()).await;
    succeed(&empty, &["apply", "-f", &write("complete.yaml", &with_secrets(&export, dir.path()))]);
    // Whether the adopted version is current yet changes only the comments.
    let declared =
        |text: &str| text.lines().filter(|line| !line.starts_with("  # ")).collect::<Vec<_>>().join("\n");
    let copy = succeed(&empty, &["export"]);
    assert_eq!(declared(&copy), declared(&export));
    assert_eq!(copy.matches("Secrets are never exported").count(), 4, "{copy}");
}

/// Follows the comments as a user would: uncomments `access`, and each secret whose file exists.
fn with_secrets(export: &str, dir: &Path) -> String {
    let has_file = |line: &str| {
        let file = line.split_once("{file: ").and_then(|(_, rest)| rest.split_once('}'));
        file.is_some_and(|(name, _)| dir.join(name).exists())
    };
    let lines = export.lines().map(|line| match line.strip_prefix("  # ") {
        Some(field) if field == "access:" || has_file(field) => format!("  {field}\n"),
        Some(_) | None => format!("{line}\n"),
    });
    lines.collect()
}

/// Returns resources of every kind that the stage lacks.
fn declarations(url: &str) -> Vec<Value> {
    let document = |kind: &str, name: &str, labels: Value, spec: Value| json!({ "apiVersion": "revolve/v1", "kind": kind, "metadata": { "name": name, "labels": labels }, "spec": spec });
    let review = (chrono::Utc::now() + chrono::Days::new(100)).format("%F").to_string();
    let identities = ODD_NAMES.iter().zip(ODD_TEXTS.chunks(4)).map(|(name, texts)| {
        let labels = texts.iter().map(|text| (*text, *text)).chain([("empty", "")]).collect();
        let spec = json!({ "owner": "no", "purpose": "a: b # c", "workload": name, "environment": "test", "reviewBy": review });
        document("Identity", name, labels, spec)
    });
    let policy = "  // a: b\n\nforbid (principal, action, resource)  \nwhen { false };\n\n";
    let exception = json!({ "owner": "shop", "reason": "vendor: fixed", "ends": review });
    let others = [
        (
            "Freeze",
            "sale",
            json!({ "owner": "shop", "reason": "#1", "timeZone": "Europe/Prague", "dates": [{ "from": "2099-11-26T18:00", "to": "2099-11-30" }] }),
        ),
        (
            "Store",
            "vault",
            json!({ "kind": "vault-kv", "params": { "url": url }, "access": { "token": { "file": "secret" } } }),
        ),
        (
            "Credential",
            "fixed",
            json!({ "identity": "007", "target": TARGET, "strategy": "overlapping", "usernames": ["123"], "unrotated": exception }),
        ),
        ("Consumer", "api", json!({ "owner": "shop", "subscription": { "credentials": [CREDENTIAL] } })),
        (
            "Notification",
            "chat",
            json!({ "owner": "shop", "kind": "slack", "access": { "url": { "file": "url" } } }),
        ),
        (
            "LeaseTemplate",
            "report",
            json!({ "target": TARGET, "role": "readonly", "maxTtl": "10m", "identities": ["007"] }),
        ),
        ("Policy", "never", json!({ "policy": policy })),
        (
            "SignIn",
            "corp",
            json!({ "issuer": url, "clientId": "123", "clientSecret": { "file": "secret" }, "roles": { "a: b": "auditor" } }),
        ),
    ];
    identities.chain(others.map(|(kind, name, spec)| document(kind, name, json!({}), spec))).collect()
}

/// Writes a file that only its owner can read, and returns its path.
pub fn write_private(path: &Path, text: &str) -> String {
    let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
    path.display().to_string()
}
