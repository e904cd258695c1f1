//! A target that issues its own values through the `exec` provider. Whichever node dies along the way, each live version has
//! exactly one value.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use harness::{Cluster, eventually};
use revolve_client::v1;
use secrecy::ExposeSecret as _;

use harness::stage::{WITHIN, describe_rotation, identity, no_overlap, schedule};

const PROGRAMS: [(&str, &str); 4] = [
    ("list", include_str!("../../programs/list")),
    ("issue", include_str!("../../programs/issue")),
    ("probe", include_str!("../../programs/probe")),
    ("retire", include_str!("../../programs/retire")),
];

#[tokio::test]
async fn a_crash_around_issuing_leaves_exactly_one_value() {
    let dir = tempfile::tempdir().unwrap();
    let crash_file = dir.path().join("die-at");
    let environment = vec![("REVOLVE_CRASH_FILE".to_owned(), crash_file.display().to_string())];
    let mut cluster =
        Cluster::start_with(harness::Setup { environment, ..harness::Setup::three_nodes() }).await;
    let programs = cluster.folder().join("programs/keys-of-it");
    install(&programs);
    let client = cluster.admin();
    client.apply(v1::ApplyRequest { resources: declared(), ..Default::default() }).await.unwrap();

    for (version, point) in [(1, "install.issued"), (2, "install.before"), (3, "install.after")] {
        let draft = crash_file.with_extension("draft");
        fs::write(&draft, point).unwrap();
        fs::rename(&draft, &crash_file).unwrap();
        let request = v1::TriggerScheduleRequest { name: "erp".into() };
        let id = client.trigger_schedule(request).await.unwrap().rotation;
        let dead = eventually(format!("a node to die at {point}"), WITHIN, async || {
            let ended = cluster.reap();
            if ended.is_empty() { None } else { Some(ended) }
        })
        .await;
        dead.into_iter().for_each(|node| cluster.start_node(node));
        eventually(format!("{id} to settle after a crash at {point}"), WITHIN, async || {
            let request = v1::GetRotationRequest { id: id.clone() };
            let rotation = client.get_rotation(request).await.map_err(|error| format!("{error:?}"))?.rotation;
            let rotation = rotation.ok_or("no rotation")?;
            if rotation.stage == "settled" { Ok(()) } else { Err(describe_rotation(&rotation)) }
        })
        .await;

        let secret = client.get_secret(v1::GetSecretRequest { credential: "erp".into() }).await.unwrap();
        assert_eq!((secret.version, secret.password.as_str()), (version, ""), "{point}");
        assert_eq!(secret.secrets["id"], secret.username, "{point}");
        let keys: Vec<_> =
            fs::read_dir(programs.join("keys")).unwrap().map(|key| key.unwrap().path()).collect();
        assert_eq!(keys, [programs.join("keys").join(&secret.username)], "{point}: no other key may remain");
        let stored = fs::read_to_string(&keys[0]).unwrap();
        assert_eq!(stored.trim_end(), secret.secrets["secret"], "{point}");
    }
}

#[tokio::test]
async fn an_adopted_value_is_matched_to_its_id_and_deleted_when_revoked() {
    let cluster = Cluster::start().await;
    let programs = cluster.folder().join("programs/keys-of-it");
    install(&programs);
    let probe = r#"#!/bin/sh
if grep -q in-use && [ -e keys/by-hand ]; then echo '{"answer":"live"}'; else echo '{"answer":"refused","why":"no such key"}'; fi"#;
    fs::write(programs.join("probe"), probe).unwrap();
    let key = |id: &str| programs.join("keys").join(id);
    let (client, mut resources) = (cluster.admin(), declared());
    let Some(v1::resource::Kind::Credential(credential)) = &mut resources[2].kind else {
        panic!("{resources:?}")
    };
    credential.adopt_password = "in-use".into();
    let request = v1::ApplyRequest { resources, ..Default::default() };

    for id in ["by-hand", "another"] {
        fs::write(key(id), "").unwrap();
    }
    let refusal = client.apply(request.clone()).await.unwrap_err().to_string();
    assert!(refusal.contains("cannot be matched to its id") && refusal.contains("another"), "{refusal}");
    fs::remove_file(key("another")).unwrap();
    let checks_id = probe.replace("grep -q in-use", "grep by-hand | grep -q in-use");
    for (probe, is_confirmed) in [(probe, false), (&checks_id, true)] {
        fs::write(programs.join("probe"), probe).unwrap();
        let plan = client.apply(v1::ApplyRequest { dry_run: true, ..request.clone() }).await.unwrap();
        let has_warning =
            format!("{plan:?}").contains("does not confirm that the adopted value is the key `by-hand`");
        assert_eq!(has_warning, !is_confirmed, "{plan:?}");
    }
    client.apply(request).await.unwrap();

    fs::write(key("later"), "").unwrap();
    let check = cluster.cli(["credential", "check", "erp"]);
    assert_eq!(check.status.code(), Some(2), "a value that would block the next rotation: {check:?}");
    let revoke =
        "revocation create credential erp --reason-code cessation-of-operation --reason leaked --yes";
    assert!(cluster.cli(revoke.split(' ')).status.success());
    eventually("the adopted value to be deleted", WITHIN, async || !key("by-hand").exists()).await;
    assert!(key("later").exists());

    let token = cluster.admin_token();
    eventually("JSON to name the access that may remain", WITHIN, async || {
        let from_cli = harness::siem::cli_json(&cluster, &["revocation", "status", "rev-1"]);
        let (_, body) =
            harness::http::get(&cluster, 1, "/v1/revocations/rev-1", Some(token.expose_secret())).await;
        let from_http: serde_json::Value = serde_json::from_str(&body).unwrap();
        [from_cli, from_http].iter().all(|status| {
            let access = status["evidence"][0]["remainingAccess"].as_str();
            access.is_some_and(|access| access.contains("cached login"))
        })
    })
    .await;
}

fn install(programs: &Path) {
    fs::create_dir_all(programs.join("keys")).unwrap();
    for dir in [programs.parent().unwrap(), programs] {
        fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).unwrap();
    }
    for (verb, script) in PROGRAMS {
        fs::write(programs.join(verb), script).unwrap();
        fs::set_permissions(programs.join(verb), fs::Permissions::from_mode(0o755)).unwrap();
    }
}

fn declared() -> Vec<v1::Resource> {
    let params = [("programs", "keys-of-it"), ("value", "issued"), ("overlap", "many")];
    let target = v1::Target {
        name: "erp".into(),
        provider: "exec".into(),
        params: params.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
        ..v1::Target::default()
    };
    let credential = v1::Credential {
        name: "erp".into(),
        identity: identity().name,
        target: "erp".into(),
        strategy: "overlapping".into(),
        usernames: vec!["erp".into()],
        ..v1::Credential::default()
    };
    let schedule = v1::Schedule { name: "erp".into(), credential: "erp".into(), ..schedule(no_overlap()) };
    vec![identity().into(), target.into(), credential.into(), schedule.into()]
}
