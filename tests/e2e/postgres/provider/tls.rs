//! The TLS modes, with a CA that is given inline or as a file.

use std::path::Path;

use model::process::attempt::{FailureClass, Step};
use workers::task::{RotationContext, StepSubject};

use super::stage::{ProviderFixture, expect_success, failure_class, perform, self_signed_certificate};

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

#[tokio::test]
async fn tls_requires_a_verified_certificate_or_channel_binding() {
    let stage = ProviderFixture::new().await;
    let first = stage.publish_version(&stage.single_user_rotation(), None, 1).await;
    let both = RotationContext { candidate: Some(first), ..stage.single_user_rotation() };
    let own = stage.enable_tls("localhost").await;
    let foreign = stage.postgres.folder().join("foreign.pem");
    std::fs::write(&foreign, self_signed_certificate("localhost").0).unwrap();

    let verified = async |host: &str, tls: &str, ca_file: Option<&Path>| {
        let mut task = stage.task(Step::Verify, StepSubject::Rotation(both.clone()));
        let mut set = |name: &str, value: &str| task.target.params.insert(name.to_owned(), value.to_owned());
        set("host", host);
        set("port", &stage.postgres.port().to_string());
        set("tls", tls);
        ca_file.map(|path| set("ca_file", path.to_str().unwrap()));
        perform(&task).await
    };
    expect_success(&verified("localhost", "verify", Some(&own)).await);
    expect_success(&verified("127.0.0.1", "require", None).await);
    for (host, ca_file) in [("127.0.0.1", &own), ("localhost", &foreign)] {
        let outcome = verified(host, "verify", Some(ca_file)).await;
        assert_eq!(failure_class(&outcome), FailureClass::Permanent, "{host}: {outcome:?}");
    }
    stage.prepend_hba_rule("hostnossl all app 127.0.0.1/32 reject").await;
    let outcome = verified("localhost", "disable", None).await;
    assert_eq!(failure_class(&outcome), FailureClass::RejectedByTarget, "{outcome:?}");
    expect_success(&verified("localhost", "verify", Some(&own)).await);

    // Channel binding needs SCRAM, so without it the server is not authenticated.
    stage.prepend_hba_rule("hostssl all app 127.0.0.1/32 password").await;
    let outcome = verified("127.0.0.1", "require", None).await;
    assert_eq!(failure_class(&outcome), FailureClass::Permanent, "{outcome:?}");
}
