//! Reminds the user of holds, which keep applications from reading a secret until someone lifts them.

use api::v1;
use model::feed::event::ReasonCode;
use revolve_client::Client;

use crate::app::App;

/// Prints the active holds, however old they are. With `credential`, prints only those that cover it.
pub async fn note_holds(app: &App, client: &Client, credential: Option<&v1::Credential>) {
    let all = v1::ListRevocationsRequest { limit: u32::MAX, ..Default::default() };
    let revocations = match client.revocations(all).await {
        Ok(response) => response.revocations,
        Err(error) => return app.output.print_note(&format!("holds could not be listed: {error}")),
    };
    for revocation in revocations {
        if revocation.reason_code == ReasonCode::Hold.as_str()
            && revocation.lifted_ms == 0
            && credential.is_none_or(|credential| covers_all_versions(&revocation.subject, credential))
        {
            app.output.print_note(&describe_hold(&revocation.subject, &revocation.id));
        }
    }
}

/// Every hold on an identity locks it. Unlocking lifts the hold, and also replaces the values that a lock has revoked.
fn describe_hold(subject: &str, id: &str) -> String {
    match subject.strip_prefix("identity/") {
        Some(name) => format!(
            "{subject} is locked. Revolve issues nothing to it until you run \
             `revolve identity unlock {name} --reason REASON`."
        ),
        None => format!("{subject} is on hold. {}", explain_hold(id)),
    }
}

pub fn explain_hold(id: &str) -> String {
    format!("Applications cannot read it until you run `revolve revocation lift {id} --reason REASON`.")
}

fn covers_all_versions(subject: &str, credential: &v1::Credential) -> bool {
    match subject.split_once('/') {
        Some(("identity", name)) => name == credential.identity,
        Some(("credential" | "credentials", names)) => {
            // A long list is cut short, as in `a,b and 2 more`, so only its first word holds names.
            names.split(' ').take(1).flat_map(|list| list.split(',')).any(|name| name == credential.name)
        }
        Some(_) | None => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_identity_is_unlocked_and_another_hold_is_lifted() {
        assert_eq!(
            describe_hold("identity/shop", "rev-3"),
            "identity/shop is locked. Revolve issues nothing to it until you run \
             `revolve identity unlock shop --reason REASON`."
        );
        assert_eq!(
            describe_hold("credential/db", "rev-3"),
            "credential/db is on hold. Applications cannot read it until you run \
             `revolve revocation lift rev-3 --reason REASON`."
        );
    }

    #[test]
    fn only_a_hold_on_the_credential_or_its_identity_covers_a_replacement() {
        let credential = v1::Credential { name: "db".into(), identity: "shop".into(), ..Default::default() };
        for subject in ["credential/db", "identity/shop", "credentials/a,db and 2 more"] {
            assert!(covers_all_versions(subject, &credential), "{subject}");
        }
        for subject in ["credential/db-2", "identity/db", "version/db@1"] {
            assert!(!covers_all_versions(subject, &credential), "{subject}");
        }
    }
}
