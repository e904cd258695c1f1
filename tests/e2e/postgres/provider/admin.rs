//! Revolve never locks itself out.

use model::process::attempt::{FailureClass, Step};
use secrecy::SecretString;
use workers::{
    Login,
    task::{OpenedVersion, Rotation},
};

use super::stage::{ADMIN_PASSWORD, Stage, alive, class};

#[tokio::test]
async fn no_step_disables_the_administrative_user() {
    let stage = Stage::new().await;
    let session = stage.postgres.client("revolve", ADMIN_PASSWORD, "postgres").await.unwrap();
    let login = Login::new("revolve", SecretString::from("unknown"));
    let ending =
        Rotation { retiring: vec![OpenedVersion { number: 1, login: login.clone() }], ..stage.single() };
    for step in [Step::Retire, Step::Sever] {
        assert_eq!(class(&stage.perform(step, &ending).await), FailureClass::Permanent);
    }
    assert!(stage.provider().close_user(&login).await.is_err());
    assert!(alive(&session).await);
    stage.introduced(&stage.single(), None, 1).await;
}
