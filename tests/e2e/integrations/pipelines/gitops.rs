//! The identities in docs/guides/gitops.md let a pull request plan and the default branch apply, and nothing more.

use std::process::Command;

use super::*;

const GITOPS_GUIDE: &str = include_str!("../../../../docs/guides/gitops.md");
const TARGET_YAML: &str = "{apiVersion: revolve/v1, kind: Target, metadata: {name: db}, \
    spec: {provider: postgres, params: {host: 127.0.0.1, port: 1, admin_user: revolve}, adminPassword: {env: ADMIN}}}\n";

#[tokio::test]
async fn a_pull_request_plans_and_only_the_default_branch_applies() {
    let (web, signer) = (TrustedServer::start().await, Signer::rsa("one"));
    let cluster = Cluster::start_with(web.setup()).await;
    let issuer = web.site.mock_issuer(GITHUB, &signer);
    let dir = web.folder.path();
    let identities =
        GITOPS_GUIDE.split("```yaml\n").nth(1).unwrap().split_once("```").unwrap().0.replace(GITHUB, &issuer);
    fs::write(dir.join("identities.yaml"), &identities).unwrap();
    eventually("the newest feature level", WITHIN, async || {
        cluster.cli(["apply", "-f", path_str(&dir.join("identities.yaml"))]).status.success()
    })
    .await;
    fs::write(dir.join("db.yaml"), TARGET_YAML).unwrap();
    let git = "git init -q && git add db.yaml && git remote add origin https://ci:s3cret@git.example/ops.git";
    assert!(Command::new("sh").args(["-c", git]).current_dir(dir).status().unwrap().success());

    let proof = |event: &str| {
        let claims = json!({ "iss": issuer, "event_name": event, "ref": "refs/heads/main" });
        signer.sign(&merge_claims(&github("456789", "ops"), &claims))
    };
    let job = |event: &str, verb: &str, file: &str, has_secret: bool| {
        fs::write(dir.join("proof"), proof(event)).unwrap();
        let mut command = revolve([verb, "-f", file, "--proof", "proof"]);
        command.current_dir(dir).env("REVOLVE_ADDR", format!("http://{}", cluster.client_address(1)));
        command.env("XDG_CONFIG_HOME", dir).envs(has_secret.then_some(("ADMIN", "password")));
        let output = command.output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let expect = |(code, text): (i32, String), expected: (i32, &str)| {
        assert!(code == expected.0 && text.contains(expected.1), "{code}: {text}");
    };
    expect(job("pull_request", "plan", "db.yaml", false), (2, "`$ADMIN` is not available"));
    expect(job("pull_request", "plan", "db.yaml", true), (2, "this token may not apply"));
    expect(job("pull_request", "apply", "db.yaml", true), (4, "role `auditor`"));
    expect(job("push", "apply", "db.yaml", true), (0, "created"));
    expect(job("pull_request", "plan", "db.yaml", false), (0, "0 of 1 would change"));
    let request = v1::GetResourceRequest { kind: v1::ResourceKind::Target.into(), name: "db".into() };
    let target = cluster.admin().resource(request).await.unwrap().resource.unwrap();
    assert_eq!(target.source.as_deref(), Some("git:git.example/ops//db.yaml"));

    fs::write(dir.join("more.yaml"), identities.replace("role: operator", "role: admin")).unwrap();
    expect(job("push", "apply", "more.yaml", false), (4, "an admin has to declare it"));

    let response = exchange(&cluster, &format!("{}&scope=revolve.manage", proof("push"))).await;
    let token = response.json::<Value>().unwrap()["access_token"].as_str().unwrap().to_owned();
    let client = cluster.client(token.into());
    let read = async || {
        client
            .resource(v1::GetResourceRequest { kind: v1::ResourceKind::Target.into(), name: "db".into() })
            .await
    };
    read().await.unwrap();
    let locked = cluster.cli(["identity", "lock", "ci-apply", "--reason", "test", "--yes"]);
    assert!(locked.status.success(), "{locked:?}");
    assert!(read().await.is_err(), "the token of a locked identity still works");
    assert!(job("push", "apply", "db.yaml", true).1.contains("is locked"));
}
