//! The TLS modes of libpq, with a CA that is given inline.

use model::process::attempt::{FailureClass, Step};
use workers::task::RotationContext;

use super::stage::{ProviderFixture, expect_success, failure_class, self_signed_certificate};

#[tokio::test]
async fn verify_ca_checks_the_issuer_and_verify_full_also_the_host() {
    let stage = ProviderFixture::new().await;
    let run = RotationContext {
        candidate: Some(stage.prepare_version(&stage.single_user_rotation(), None, 1).await),
        ..stage.single_user_rotation()
    };
    let own = std::fs::read_to_string(stage.enable_tls("localhost").await).unwrap();
    let foreign = self_signed_certificate("localhost").0;
    stage.prepend_hba_rule("hostnossl all revolve,app 127.0.0.1/32 reject").await;
    for (host, tls, ca, advice) in [
        ("localhost", "verify-full", &own, None),
        ("127.0.0.1", "verify-ca", &own, None),
        ("127.0.0.1", "verify-full", &own, Some("tls: verify-ca")),
        ("localhost", "verify-ca", &foreign, Some("ca_cert")),
    ] {
        let params = [("host", host.to_owned()), ("tls", tls.to_owned()), ("ca_cert", ca.clone())];
        for step in [Step::Install, Step::Verify] {
            let outcome = stage.perform_with(step, &run, &params).await;
            let Some(advice) = advice else {
                expect_success(&outcome);
                continue;
            };
            assert_eq!(failure_class(&outcome), FailureClass::Permanent, "{host} {tls}: {outcome}");
            assert!(outcome.to_string().contains(advice), "{outcome}");
        }
    }
}
