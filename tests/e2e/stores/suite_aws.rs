//! Secrets Manager, at the moto emulator.

use harness::{
    Moto, eventually,
    stage::{SingleNode, WITHIN},
};
use serde_json::json;

use super::{
    fixture::{ADOPT, Estate, log_in, secret_with_keys, secret_with_url},
    readers::{check_other_writer, check_startup_reader},
};

async fn add_secrets_manager(estate: &Estate) -> Moto {
    let moto = Moto::start().await;
    let access = "access: {access_key_id: {env: SECRET}, secret_access_key: {env: SECRET}}";
    let spec = format!(
        "kind: aws-secrets-manager, params: {{region: us-east-1, endpoint_url: '{}'}}, {access}",
        moto.endpoint()
    );
    estate.declare("Store", "estate", &spec, "testing");
    moto
}

#[tokio::test]
async fn a_reader_that_reads_only_at_startup_survives_the_deadline() {
    let estate = Estate::start().await;
    check_startup_reader(&estate, &add_secrets_manager(&estate).await).await;
}

/// Each call of the emulator's client starts a process, so this covers only the two steps that can lock readers out.
#[tokio::test]
async fn another_writer_never_locks_readers_out() {
    let estate = Estate::start().await;
    check_other_writer(&estate, &add_secrets_manager(&estate).await, &["retire", "publish"]).await;
}

fn add_iam(estate: &Estate, moto: &Moto) {
    let target = format!(
        "provider: aws-iam, params: {{region: us-east-1, endpoint_url: '{}'}}, \
         access: {{access_key_id: {{env: SECRET}}, secret_access_key: {{env: SECRET}}}}",
        moto.endpoint()
    );
    estate.declare("Target", "iam", &target, "testing");
}

#[tokio::test]
async fn an_access_key_is_adopted_with_its_id() {
    let estate = Estate::start().await;
    let moto = add_secrets_manager(&estate).await;
    add_iam(&estate, &moto);
    moto.iam("create_user", json!({ "UserName": "deploy" })).await.unwrap();
    let key =
        moto.iam("create_access_key", json!({ "UserName": "deploy" })).await.unwrap()["AccessKey"].take();
    let secret =
        json!({ "AWS_ACCESS_KEY_ID": key["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"] });
    moto.call("create_secret", json!({ "Name": "deploy", "SecretString": secret.to_string() }))
        .await
        .unwrap();

    let selection = "--secret 'deploy#AWS_SECRET_ACCESS_KEY' --target iam --account deploy";
    assert_eq!(estate.report(&format!("{ADOPT} {selection}"), 0).count("adopted"), 1);
    let declared = estate.node.run("revolve credential get deploy -o json");
    assert!(declared.contains("AWS_ACCESS_KEY_ID") && !declared.contains("in-place"), "{declared}");
}

#[tokio::test]
async fn a_scan_raises_a_finding_for_a_copy_that_no_rotation_writes() {
    let estate = Estate::start().await;
    let (moto, postgres) = tokio::join!(add_secrets_manager(&estate), estate.add_postgres(&["shop"]));
    let secret = |name: &str| json!({ "Name": name, "SecretString": secret_with_keys(postgres.port(), "shop").to_string() });
    moto.call("create_secret", secret("prod/shop")).await.unwrap();
    estate.report(&format!("{ADOPT} --secret prod/shop"), 0);
    moto.call("create_secret", secret("worker/shop")).await.unwrap();

    estate.report("store scan estate", 0).expect("worker/shop", "blocked", "does not write");
    let findings = estate.node.run("revolve finding list -o json || [ $? = 2 ]");
    assert!(findings.contains("store-outdated") && findings.contains("worker/shop"), "{findings}");
}

#[tokio::test]
async fn an_access_key_cannot_be_rotated_in_place() {
    let estate = Estate::start().await;
    let moto = add_secrets_manager(&estate).await;
    add_iam(&estate, &moto);
    let identity = "owner: team, purpose: deploys, workload: deployer, environment: production";
    estate.declare("Identity", "deployer", identity, "");
    let credential = "identity: deployer, target: iam, strategy: overlapping, usernames: [deploy], \
                      stores: [{store: estate, path: deploy, keys: {AWS_SECRET_ACCESS_KEY: in-place}}]";
    let declare = SingleNode::apply("Credential", "deploy", credential);
    estate.node.assert_refused(&declare, "`secret_access_key`");
}

#[tokio::test]
async fn a_key_that_a_target_or_store_is_declared_with_is_reported() {
    const KEY: &str = "0123456789abcdefghij0123456789abcdefghij";
    let (estate, moto) = (Estate::start().await, Moto::start().await);
    let connection = format!(
        "params: {{region: us-east-1, endpoint_url: '{}'}}, \
         access: {{access_key_id: {{env: SECRET}}, secret_access_key: {{env: SECRET}}}}",
        moto.endpoint()
    );
    estate.declare("Target", "iam", &format!("provider: aws-iam, {connection}"), KEY);
    estate.declare("Store", "estate", &format!("kind: aws-secrets-manager, {connection}"), KEY);
    estate.declare("Target", "console", "provider: manual", "");
    let identity = "owner: team, purpose: deploys, workload: deployer, environment: production";
    estate.declare("Identity", "deployer", identity, "");
    let credential = "identity: deployer, target: console, strategy: overlapping, usernames: [deploy], \
                      adoptPassword: {env: SECRET}";
    estate.declare("Credential", "deploy", credential, KEY);
    for system in ["target/iam", "store/estate"] {
        estate
            .node
            .assert_refused("revolve credential check deploy", &format!("`{system}` is declared with"));
    }
}

#[tokio::test]
async fn text_secrets_keep_their_shape_and_others_are_reported() {
    let estate = Estate::start().await;
    let (moto, postgres) = tokio::join!(add_secrets_manager(&estate), estate.add_postgres(&["shop", "mail"]));
    for secret in [
        json!({ "Name": "prod/shop", "SecretString": secret_with_keys(postgres.port(), "shop").to_string() }),
        json!({ "Name": "prod/mail", "SecretString": secret_with_url(postgres.port(), "mail")["DATABASE_URL"] }),
        json!({ "Name": "keystore", "SecretBinary": "bytes" }),
    ] {
        moto.call("create_secret", secret).await.unwrap();
    }

    let scan = estate.report("store scan estate", 2);
    assert!(scan.expect("prod/shop", "ready", "")["changed"].is_string());
    scan.expect("prod/mail", "ready", "");
    scan.expect("keystore", "unreadable", "binary");

    estate.report(&format!("{ADOPT} --prefix prod/ --secret prod/shop"), 0);
    estate.node.run("revolve rotate prod-shop");
    let current =
        async || moto.secret("prod/shop").await["stages"]["AWSCURRENT"]["value"].as_str().unwrap().to_owned();
    let (mut expected, rotated) = (secret_with_keys(postgres.port(), "shop"), current().await);
    let fields: serde_json::Value = serde_json::from_str(&rotated).unwrap();
    assert_eq!(log_in(&fields).await.unwrap(), "shop_b");
    (expected["DB_USER"], expected["DB_PASSWORD"]) = ("shop_b".into(), fields["DB_PASSWORD"].clone());
    assert_eq!(rotated, expected.to_string());

    // An abort takes the login back, and leaves an edit that someone has made meanwhile.
    let edit = |text: String| text.replace('{', "{ \"NEW\": 1,\n");
    // The emulator would leave the label on both versions if the write took it.
    let promoted = moto.secret("prod/shop").await["stages"]["AWSCURRENT"]["version"].take();
    let write = json!({ "SecretId": "prod/shop", "SecretString": edit(rotated), "VersionStages": ["EDIT"] });
    let edited = moto.call("put_secret_value", write).await.unwrap()["VersionId"].take();
    let label = json!({
        "SecretId": "prod/shop", "VersionStage": "AWSCURRENT", "RemoveFromVersionId": promoted, "MoveToVersionId": edited,
    });
    moto.call("update_secret_version_stage", label).await.unwrap();
    estate.node.run("revolve rotation abort prod-shop --reason test --yes");
    let restored = edit(secret_with_keys(postgres.port(), "shop").to_string());
    eventually("the old login to return", WITHIN, async || current().await == restored).await;
}
