//! `Debug` implementations that hide the fields marked `debug_redact` in `proto/`.

use std::fmt;

use crate::v1;

/// Returns the placeholder for a secret, or an empty string if there is no secret.
const fn redacted(present: bool) -> &'static str {
    if present { "[redacted]" } else { "" }
}

include!(concat!(env!("OUT_DIR"), "/redacted.rs"));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_secret_is_printed() {
        const CANARY: &str = "canary-7f3a";
        let texts = [
            format!("{:?}", v1::Target { admin_password: CANARY.into(), ..Default::default() }),
            format!(
                "{:?}",
                v1::Store { access: [("key".into(), CANARY.into())].into(), ..Default::default() }
            ),
            format!(
                "{:?}",
                v1::Notification { access: [("url".into(), CANARY.into())].into(), ..Default::default() }
            ),
            format!("{:?}", v1::SignIn { client_secret: CANARY.into(), ..Default::default() }),
            format!("{:?}", v1::Credential { adopt_password: CANARY.into(), ..Default::default() }),
            format!("{:?}", v1::ConfirmRotationRequest { secret: CANARY.into(), ..Default::default() }),
            format!("{:?}", v1::IssueTokenResponse { token: CANARY.into(), ..Default::default() }),
            format!("{:?}", v1::RevealGrantResponse { password: CANARY.into(), ..Default::default() }),
            format!("{:?}", v1::IssueLeaseResponse { password: CANARY.into(), ..Default::default() }),
            format!("{:?}", v1::GetSecretResponse { password: CANARY.into(), ..Default::default() }),
            format!(
                "{:?}",
                v1::GetSecretResponse {
                    secrets: [("token".into(), CANARY.into())].into(),
                    ..Default::default()
                }
            ),
            format!(
                "{:?}",
                v1::Target { access: [("token".into(), CANARY.into())].into(), ..Default::default() }
            ),
        ];
        for text in texts {
            assert!(!text.contains(CANARY) && text.contains("[redacted]"), "{text}");
        }
    }
}
