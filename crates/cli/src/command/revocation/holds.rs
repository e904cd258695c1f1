//! Reminds the user of holds, which keep applications from reading a secret until someone lifts them.

use api::v1;
use document::kind::Kind;
use model::feed::event::ReasonCode;
use revolve_client::Client;

use crate::{app::App, exit::CommandError, query};

/// Prints the active holds, however old they are. With `credential`, prints only those that cover it.
pub async fn note_holds(app: &App, client: &Client, credential: Option<&v1::Credential>) {
    let revocations = match fetch_revocations(client).await {
        Ok(revocations) => revocations,
        Err(error) => return app.output.print_note(&format!("holds could not be listed: {error}")),
    };
    for hold in revocations.iter().filter(|it| is_active_hold(it)) {
        if credential.is_none_or(|credential| covers_all_versions(&hold.subject, credential)) {
            app.output.print_note(&describe_hold(&hold.subject, &hold.id));
        }
    }
}

/// Prints what still keeps applications from reading the credentials of a lifted hold. A failure is only reported,
/// because the hold is already lifted.
pub async fn note_after_lift(app: &App, client: &Client, id: &str) {
    let lists =
        tokio::try_join!(fetch_revocations(client), query::fetch_all_resources(client, Kind::Credential));
    let (revocations, resources) = match lists {
        Ok(lists) => lists,
        Err(error) => return app.output.print_note(&format!("other holds could not be listed: {error}")),
    };
    let Some(lifted) = revocations.iter().find(|it| it.id == id) else { return };
    let mut credentials: Vec<&v1::Credential> = Vec::new();
    for resource in &resources {
        if let Some(v1::resource::Kind::Credential(credential)) = &resource.kind {
            credentials.push(credential);
        }
    }
    for note in describe_next_steps(&lifted.subject, &revocations, credentials) {
        app.output.print_note(&note);
    }
}

async fn fetch_revocations(client: &Client) -> Result<Vec<v1::Revocation>, CommandError> {
    let all = v1::ListRevocationsRequest { limit: u32::MAX, ..Default::default() };
    Ok(client.revocations(all).await?.revocations)
}

fn is_active_hold(revocation: &v1::Revocation) -> bool {
    revocation.reason_code == ReasonCode::Hold.as_str() && revocation.lifted_ms == 0
}

/// `lifted` is the subject of the hold that was lifted.
fn describe_next_steps(
    lifted: &str,
    revocations: &[v1::Revocation],
    mut credentials: Vec<&v1::Credential>,
) -> Vec<String> {
    credentials.retain(|it| may_affect(lifted, it));
    let holds = Vec::from_iter(revocations.iter().filter(|it| is_active_hold(it)));
    let related = holds
        .iter()
        .filter(|hold| hold.subject == lifted || credentials.iter().any(|it| may_affect(&hold.subject, it)));
    let mut notes = Vec::from_iter(related.map(|hold| describe_hold(&hold.subject, &hold.id)));
    let is_unlocked = lifted.starts_with("identity/") && holds.iter().all(|hold| hold.subject != lifted);
    if is_unlocked {
        // A lock reuses an earlier hold, so the user may not expect that lifting the hold ends the lock.
        notes.push(format!("{lifted} is now unlocked, even if it was locked after this hold began."));
        let without_value = credentials.iter().filter(|it| it.current_version == 0);
        notes.extend(without_value.map(|it| describe_missing_value(it)));
    }
    notes
}

fn describe_missing_value(credential: &v1::Credential) -> String {
    let v1::Credential { name, rotation, .. } = credential;
    if rotation.is_empty() {
        format!("Credential `{name}` has no value. To give it one, run `revolve rotate {name}`.")
    } else {
        format!(
            "Credential `{name}` has no value yet. Follow its rotation with `revolve rotation get {rotation}`."
        )
    }
}

/// Whether a hold on `subject` may cover a version of the credential. A list that is cut short may include any.
fn may_affect(subject: &str, credential: &v1::Credential) -> bool {
    let version = subject.strip_prefix("version/").and_then(|it| it.split_once('@'));
    covers_all_versions(subject, credential)
        || version.is_some_and(|(name, _)| name == credential.name)
        || subject.contains(' ')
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
    fn a_lift_names_only_related_holds_and_the_credentials_that_a_lock_left_without_a_value() {
        let holds = ["identity/other", "credential/other", "version/db@1"].map(|subject| v1::Revocation {
            id: "rev-3".into(),
            subject: subject.into(),
            reason_code: "hold".into(),
            ..Default::default()
        });
        let db = v1::Credential {
            name: "db".into(),
            identity: "shop".into(),
            current_version: 1,
            ..Default::default()
        };
        let cache = v1::Credential { name: "cache".into(), current_version: 0, ..db.clone() };
        let queue = v1::Credential { name: "queue".into(), rotation: "rot-7".into(), ..cache.clone() };
        let notes = |lifted: &str| describe_next_steps(lifted, &holds, vec![&db, &cache, &queue]);
        assert_eq!(notes("credential/cache"), [""; 0]);
        assert_eq!(notes("credential/db"), [describe_hold("version/db@1", "rev-3")]);
        assert_eq!(
            notes("identity/shop"),
            [
                describe_hold("version/db@1", "rev-3").as_str(),
                "identity/shop is now unlocked, even if it was locked after this hold began.",
                "Credential `cache` has no value. To give it one, run `revolve rotate cache`.",
                "Credential `queue` has no value yet. Follow its rotation with `revolve rotation get rot-7`.",
            ]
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
