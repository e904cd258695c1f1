//! Names the access that a revoked value may still give, although the target refuses the test login.

use std::collections::BTreeSet;

use api::v1::resource::Kind as Message;
use document::{RevocationStatus, kind::Kind};
use provider_sdk::target::{TargetKind, UNKNOWN_REMAINING_ACCESS, find_target_kind};
use revolve_client::Client;

use crate::{command::readers::fetch_target, output::Output, query};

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
    let ended = status.evidence.iter().filter(|evidence| evidence.ended);
    let versions = ended.filter_map(|evidence| evidence.subject.split_once('@'));
    let names: BTreeSet<&str> = versions.map(|(credential, _)| credential).collect();
    if names.is_empty() {
        return;
    }
    let resources = match query::fetch_all_resources(client, Kind::Credential).await {
        Ok(resources) => resources,
        Err(error) => {
            return output.print_note(&format!("warning: failed to check which access may remain: {error}"));
        }
    };
    let mut targets = BTreeSet::new();
    for resource in resources {
        if let Some(Message::Credential(credential)) = resource.kind
            && names.contains(credential.name.as_str())
        {
            targets.insert(credential.target);
        }
    }
    for target in targets {
        note_at_target(output, client, &target).await;
    }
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
