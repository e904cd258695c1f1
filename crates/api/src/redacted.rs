//! `Debug` implementations that redact secrets in messages.

use std::fmt;

use crate::v1;

/// Returns the placeholder for a secret, or an empty string if there is no secret.
const fn redacted(present: bool) -> &'static str {
    if present { "[redacted]" } else { "" }
}

macro_rules! redacted {
    ($($message:ident { $($field:ident),* ; $($secret:ident),* })*) => {$(
        impl fmt::Debug for v1::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))*
                    $(.field(stringify!($secret), &redacted(!self.$secret.is_empty())))*
                    .finish()
            }
        }
    )*};
}

redacted! {
    IssueTokenResponse { expires_ms, warnings; token }
    InviteWorkerResponse { expires_ms; token }
    EnrollWorkerResponse { certificate_pem; token }
    AdmitRequest { identities, task, target, role, address, listener; token }
    AdmitResponse { session, identity, username, connection, expires_ms; password }
    WorkerCall { id, deadline_ms; payload }
    WorkerAnswer { id; payload }
    CreateJoinTokenResponse { name, expires_ms; token }
    IssueLeaseResponse { id, username, expires_ms, connection, target, role; password }
    RevealGrantResponse { username, expires_ms, connection; password }
    GetSecretResponse { version, username, connection; password, secrets }
    GetPreviousLoginResponse { version, username; password }
    Target { name, provider, params, secrets, break_glass_roles, network; admin_password, access }
    Store { name, kind, params; access }
    SignIn { name, issuer, client_id, roles, flow; client_secret }
    Credential { name, identity, target, strategy, usernames, stores, current_version, versions, rotation; adopt_password }
    Notification { name, owner, kind, params, events, selector, failure; access }
}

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
