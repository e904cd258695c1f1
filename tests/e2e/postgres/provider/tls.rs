//! The TLS modes of libpq, with a CA that is given inline.

use model::process::attempt::{FailureClass, Step};
use workers::task::RotationContext;

use super::stage::{Stage, certificate, class, note};

#[tokio::test]
async fn verify_ca_checks_the_issuer_and_verify_full_also_the_host() {
    let stage = Stage::new().await;
    let run =
        RotationContext { candidate: Some(stage.prepared(&stage.single(), None, 1).await), ..stage.single() };
    let own = std::fs::read_to_string(stage.speak_tls("localhost").await).unwrap();
    let foreign = certificate("localhost").0;
    stage.rule("hostnossl all revolve,app 127.0.0.1/32 reject").await;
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
                note(&outcome);
                continue;
            };
            assert_eq!(class(&outcome), FailureClass::Permanent, "{host} {tls}: {outcome}");
            assert!(outcome.to_string().contains(advice), "{outcome}");
        }
    }
}
