//! Revolve never locks itself out.

use model::process::attempt::{FailureClass, Step};
use provider_sdk::Login;
use secrecy::SecretString;
use workers::task::{OpenedVersion, RotationContext};

use super::stage::{ADMIN_PASSWORD, ProviderFixture, expect_success, failure_class, is_session_alive};

#[tokio::test]
async fn no_step_disables_the_administrative_user() {
    let stage = ProviderFixture::new().await;
    let session = stage.postgres.client("revolve", ADMIN_PASSWORD, "postgres").await.unwrap();
    let retirement = |login: &Login| RotationContext {
        retiring: vec![OpenedVersion { number: 1, login: login.clone() }],
        ..stage.single_user_rotation()
    };
    let login = Login::new("revolve", SecretString::from(ADMIN_PASSWORD));
    assert_eq!(
        failure_class(&stage.perform(Step::Retire, &retirement(&login)).await),
        FailureClass::Permanent
    );
    let never_installed = Login::new("revolve", SecretString::from("unknown"));
    let retired = stage.perform(Step::Retire, &retirement(&never_installed)).await;
    assert!(expect_success(&retired).ends_with("it is unchanged"), "{retired:?}");
    let severed = stage.perform(Step::Sever, &retirement(&login)).await;
    assert!(expect_success(&severed).starts_with("0 sessions closed"), "{severed:?}");
    assert!(stage.provider().accounts().close_user(&login).await.is_err());
    assert!(is_session_alive(&session).await);
    stage.publish_version(&stage.single_user_rotation(), None, 1).await;
}
