//! Names the access that a revoked value may still give, although the target refuses the test login.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::resource::Kind as Message;
use document::{Evidence, Leak, RevocationStatus, kind::Kind};
use provider_sdk::target::{TargetKind, UNKNOWN_REMAINING_ACCESS, find_target_kind};
use revolve_client::Client;

use crate::{
    command::readers::fetch_target, exit::CommandError, output::Output, query, show::leak::LeakView,
};

/// Prints the note for a target at which a value was revoked.
pub async fn note_at_target(output: &Output, client: &Client, target: &str) {
    if let Some(note) = describe(target, fetch_kind(client, target).await) {
        output.print_note(&note);
    }
}

/// Like [`note_at_target`], but also says if Revolve cannot see the target's sessions.
pub async fn note_after_leak(output: &Output, client: &Client, target: &str) {
    if let Some(note) = describe_after_leak(target, fetch_kind(client, target).await) {
        output.print_note(&note);
    }
}

/// Prints the note for each target at which the revocation has ended a version. A failure is only reported.
pub async fn note_at_all_targets(output: &Output, client: &Client, status: &RevocationStatus) {
    let targets: BTreeSet<String> = match fetch_targets(client, status).await {
        Ok(targets) => targets.into_values().collect(),
        Err(error) => {
            return output.print_note(&format!("warning: failed to check which access may remain: {error}"));
        }
    };
    for target in targets {
        note_at_target(output, client, &target).await;
    }
}

/// Sets `remainingAccess` of each ended version, if the output is for a script.
pub async fn add_to_status(output: &Output, client: &Client, status: &mut RevocationStatus) {
    if !output.is_machine_readable() {
        return;
    }
    // A target that cannot be read counts as unknown.
    let targets = fetch_targets(client, status).await.unwrap_or_default();
    let mut known = AccessByTarget::new();
    for evidence in &mut status.evidence {
        let Some(credential) = evidence.ended_credential() else { continue };
        evidence.remaining_access = match targets.get(credential) {
            Some(target) => fetch_access(client, target, &mut known).await,
            None => Some(UNKNOWN_REMAINING_ACCESS),
        };
    }
}

/// Sets `remainingAccess` of each refused value, if the output is for a script.
pub async fn add_to_leaks(output: &Output, client: &Client, leaks: &mut [LeakView]) {
    if !output.is_machine_readable() {
        return;
    }
    let mut known = AccessByTarget::new();
    for leak in leaks {
        let document = Leak::from(&leak.0);
        if let Some(target) = document.refusing_target() {
            leak.1 = fetch_access(client, target, &mut known).await;
        }
    }
}

type AccessByTarget = BTreeMap<String, Option<&'static str>>;

async fn fetch_access(client: &Client, target: &str, known: &mut AccessByTarget) -> Option<&'static str> {
    if let Some(access) = known.get(target) {
        return *access;
    }
    let access = match fetch_kind(client, target).await {
        Some(kind) => kind.remaining_access(),
        None => Some(UNKNOWN_REMAINING_ACCESS),
    };
    known.insert(target.to_owned(), access);
    access
}

/// Returns the target of each credential of which the revocation has ended a version.
async fn fetch_targets(
    client: &Client,
    status: &RevocationStatus,
) -> Result<BTreeMap<String, String>, CommandError> {
    let names: BTreeSet<&str> = status.evidence.iter().filter_map(Evidence::ended_credential).collect();
    let mut targets = BTreeMap::new();
    if names.is_empty() {
        return Ok(targets);
    }
    for resource in query::fetch_all_resources(client, Kind::Credential).await? {
        if let Some(Message::Credential(credential)) = resource.kind
            && names.contains(credential.name.as_str())
        {
            targets.insert(credential.name, credential.target);
        }
    }
    Ok(targets)
}

/// Returns `None` if the token may not read the target, or if this build does not have its kind.
async fn fetch_kind(client: &Client, target: &str) -> Option<&'static dyn TargetKind> {
    find_target_kind(&fetch_target(client, target).await?.provider).ok()
}

fn describe(target: &str, kind: Option<&dyn TargetKind>) -> Option<String> {
    match kind {
        Some(kind) => kind.remaining_access().map(|access| format!("note: at target `{target}`, {access}")),
        None => Some(describe_unseen_sessions(target, "may be unable to", UNKNOWN_REMAINING_ACCESS)),
    }
}

fn describe_after_leak(target: &str, kind: Option<&dyn TargetKind>) -> Option<String> {
    match kind {
        Some(kind) if !kind.can_list_sessions() => {
            let access = kind.remaining_access().unwrap_or(UNKNOWN_REMAINING_ACCESS);
            Some(describe_unseen_sessions(target, "cannot", access))
        }
        Some(_) | None => describe(target, kind),
    }
}

fn describe_unseen_sessions(target: &str, ability: &str, access: &str) -> String {
    format!("note: Revolve {ability} verify the end of sessions at target `{target}`, and {access}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revocations_and_leaks_name_the_access_that_may_remain() {
        for (name, expected) in [
            ("postgres", None),
            ("rabbitmq", Some("rabbit_auth_backend_cache")),
            ("ldap", Some("Kerberos")),
            ("http", Some("cached login, session or token")),
            ("vault-approle-secret-id", Some("session or token")),
            ("of-a-later-release", Some("may be unable to")),
        ] {
            let kind = find_target_kind(name).ok();
            for note in [describe("main", kind), describe_after_leak("main", kind)] {
                assert_eq!(note.is_some(), expected.is_some(), "{name}: {note:?}");
                assert!(note.unwrap_or_default().contains(expected.unwrap_or_default()), "{name}");
            }
        }
    }
}
