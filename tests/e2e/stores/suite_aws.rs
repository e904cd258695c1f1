//! Secrets Manager, at the moto emulator.

use harness::Moto;
use serde_json::json;

use super::fixture::{ADOPT, Estate, log_in, secret_with_keys, secret_with_url};

#[tokio::test]
async fn json_secrets_are_adopted_and_others_are_reported() {
    let estate = Estate::start().await;
    let (moto, postgres) = tokio::join!(Moto::start(), estate.add_postgres(&["shop", "mail"]));
    let access = "access: {access_key_id: {env: SECRET}, secret_access_key: {env: SECRET}}";
    let spec = format!(
        "kind: aws-secrets-manager, params: {{region: us-east-1, endpoint_url: '{}'}}, {access}",
        moto.endpoint()
    );
    estate.declare("Store", "estate", &spec, "testing");
    for secret in [
        json!({ "Name": "prod/shop", "SecretString": secret_with_keys(postgres.port(), "shop").to_string() }),
        json!({ "Name": "prod/mail", "SecretString": secret_with_url(postgres.port(), "mail")["DATABASE_URL"] }),
        json!({ "Name": "keystore", "SecretBinary": "bytes" }),
    ] {
        moto.call("create_secret", secret).await.unwrap();
    }

    let scan = estate.report("store scan estate", 2);
    assert!(scan.expect("prod/shop", "ready", "")["changed"].is_string());
    scan.expect("prod/mail", "blocked", "not a JSON object");
    scan.expect("keystore", "unreadable", "binary");

    estate.report(&format!("{ADOPT} --prefix prod/ --secret prod/shop"), 0);
    estate.node.run("revolve rotate prod-shop");
    let current = moto.secret("prod/shop").await["stages"]["AWSCURRENT"]["value"].take();
    assert_eq!(log_in(&serde_json::from_str(current.as_str().unwrap()).unwrap()).await.unwrap(), "shop_b");
}
