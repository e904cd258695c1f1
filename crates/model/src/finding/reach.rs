//! Findings about machine identities. Each clears when its cause does.

use std::{
    collections::{BTreeMap, BTreeSet},
    slice,
};

use super::{
    Finding, Kind, RecordedFinding,
    derive::FindingSearch,
    sanitize_line, sanitize_line_up_to,
    wording::{count_of, to_sentence},
};
use crate::{
    caps,
    name::{ConsumerName, CredentialName, IdentityName, TargetName, TemplateName},
    note::{Note, NoteCode},
    resource::identity::Identity,
    time::{Span, Time},
};

impl<'a> FindingSearch<'a> {
    /// Recorded findings that are still open.
    pub(super) fn recorded_findings(self, kind: Kind) -> impl Iterator<Item = Finding> + 'a {
        let findings = self.state.findings().values().filter(move |finding| finding.kind == kind);
        findings.filter_map(move |recorded| {
            let identity = recorded.identity.as_ref().and_then(|name| self.state.identities().get(name));
            let is_selected = match (identity, &recorded.target) {
                (Some(identity), Some(target)) => {
                    let mut owners = recorded.owners.iter().chain([&identity.owner]);
                    owners.any(|owner| self.selector.matches_owner(owner))
                        && self.selector.matches_environment(&identity.environment)
                        && self.selector.matches_target(target)
                }
                (None, Some(target)) => self.selected_owners_at(target).is_some(),
                (_, None) => {
                    self.selector.is_empty()
                        || recorded.owners.iter().any(|owner| self.selector.matches_owner(owner))
                            && self.selector.targets.is_empty()
                }
            };
            let text = describe_recorded(recorded);
            let next_step = match self.state.credential_with_lost_replacement(recorded) {
                Some(name) if self.state.blocking_rotation(name).is_some() => {
                    format!("revolve rotation get {name}")
                }
                Some(name) => format!("revolve rotate {name}"),
                None => format!("revolve finding close {} --reason REASON", recorded.id),
            };
            let finding = Finding {
                id: Some(recorded.id),
                code: recorded.text.code(),
                revision: if kind.is_sent_for_each_occurrence() { recorded.count } else { 1 },
                ..Finding::new(kind, recorded.object.clone(), recorded.since, text, next_step)
            };
            is_selected.then(|| finding.with_owners(recorded.owners.iter().cloned()))
        })
    }

    /// Standing logins whose identity could use leases instead.
    pub(super) fn standing_access(self) -> impl Iterator<Item = Finding> + 'a {
        let mut leased: BTreeMap<&TargetName, BTreeMap<&IdentityName, &TemplateName>> = BTreeMap::new();
        for template in self.state.templates().values() {
            let by_identity = leased.entry(&template.target).or_default();
            by_identity.extend(template.identities.iter().map(|identity| (identity, &template.name)));
        }
        leased.into_iter().flat_map(move |(target, identities)| {
            let credentials: BTreeSet<_> = self.state.index.credentials_at(target).collect();
            credentials.into_iter().filter_map(move |name| {
                let credential = self.state.credentials().get(name)?;
                let template = identities.get(&credential.identity)?;
                let identity = self.selected_identity(&credential.identity)?;
                let since = self.state.versions_of(name).next()?.created;
                let text = format!(
                    "`{name}` is a permanent login, but identity `{}` can also get temporary logins \
                     (leases) at `{target}` from template `{template}`. Once its applications use leases, \
                     release the credential from Revolve and remove its user at the target.",
                    identity.name
                );
                let next_step = format!("revolve credential release {name} --reason REASON");
                let object = format!("credential/{name}");
                Some(
                    Finding::new(Kind::StandingAccess, object, since, text, next_step)
                        .with_owners([identity.owner.clone()]),
                )
            })
        })
    }

    /// Consumers that have read logins of several environments, so that a breach of one exposes the others.
    pub(super) fn environments_mixed(self) -> impl Iterator<Item = Finding> + 'a {
        let mut by_consumer: BTreeMap<&ConsumerName, BTreeMap<String, (&CredentialName, Time)>> =
            BTreeMap::new();
        for credential in self.state.credentials_with_readers() {
            let Some(identity) = self.state.identities().get(&credential.identity) else { continue };
            let since = self
                .state
                .identity_activities()
                .get(&credential.identity)
                .map(|activity| activity.since)
                .unwrap_or_default();
            for consumer in self.state.readers_of(credential) {
                let environment = identity.environment.to_lowercase();
                by_consumer.entry(consumer).or_default().insert(environment, (&credential.name, since));
            }
        }
        by_consumer.into_iter().filter(|(_, environments)| environments.len() > 1).filter_map(
            move |(name, environments)| {
                let consumer = self
                    .state
                    .consumers()
                    .get(name)
                    .filter(|consumer| self.selector.matches_owner(&consumer.owner))?;
                let logins = environments.iter().map(|(environment, (credential, _))| {
                    format!("`{credential}` in {}", sanitize_line(environment))
                });
                let text = format!(
                    "Consumer `{name}` reads logins of several environments ({}). Declare a separate \
                     consumer for each environment.",
                    logins.collect::<Vec<_>>().join(", ")
                );
                let next_step = format!("revolve consumer get {name}");
                let object = format!("consumer/{name}/environments");
                let since = environments.values().map(|(_, since)| *since).max().unwrap_or_default();
                Some(
                    Finding::new(Kind::EnvironmentsMixed, object, since, text, next_step)
                        .with_owners([consumer.owner.clone()]),
                )
            },
        )
    }

    /// Identities with no recent activity. Reads from external stores are not visible here.
    pub(super) fn identities_unused(self) -> impl Iterator<Item = Finding> + 'a {
        let cutoff = Time(self.now.0.saturating_sub(caps::UNUSED_AFTER.0));
        let last_uses = self
            .state
            .idle_identities(self.now)
            .map(|(name, activity)| (name, activity.used.unwrap_or(activity.since)));
        let idle = last_uses.filter(move |(_, last_used)| *last_used <= cutoff);
        // A store or a running consumer holds the login, and has no reason to read it again before it rotates.
        let is_held = move |name: &CredentialName| {
            self.state.credentials().get(name).is_some_and(|credential| {
                let is_running =
                    |reader: &ConsumerName| self.state.running_instances(reader).next().is_some();
                !credential.stores.is_empty() || self.state.readers_of(credential).into_iter().any(is_running)
            })
        };
        idle.filter(move |(name, _)| !self.state.index.credentials_of(name).any(is_held)).filter_map(
            move |(name, last_used)| {
                let identity = self.selected_identity(name)?;
                let text = format!(
                    "Revolve has seen no use of identity `{name}` for {}. Ask its owner whether it is \
                     still needed, and delete it if it is not.",
                    count_of(self.now.since(last_used).0 / Span::days(1).0, "day")
                );
                let (object, next_step) =
                    (format!("identity/{name}"), format!("revolve identity delete {name}"));
                let since = last_used.plus(caps::UNUSED_AFTER);
                Some(
                    Finding::new(Kind::IdentityUnused, object, since, text, next_step)
                        .with_owners([identity.owner.clone()]),
                )
            },
        )
    }

    /// Logins with neither a schedule nor an exception.
    pub(super) fn never_rotated(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.index.unscheduled().filter_map(|name| self.state.credentials().get(name)).filter_map(
            move |credential| {
                let name = &credential.name;
                let (since, text) = match &credential.unrotated {
                    Some(exception) => (
                        exception.ends,
                        format!(
                            "No schedule rotates `{name}`, and the exception that allowed this has expired."
                        ),
                    ),
                    None => {
                        let first = self.state.versions_of(name).next()?.created;
                        (
                            first.plus(caps::UNSCHEDULED_CREDENTIAL_GRACE),
                            format!("No schedule rotates `{name}`, so its secret never changes."),
                        )
                    }
                };
                if self.now < since {
                    return None;
                }
                let owner = self.selected_owner_of(name)?;
                let next_step = format!("declare a schedule for `{name}`");
                let object = format!("credential/{name}");
                Some(Finding::new(Kind::RotationMissing, object, since, text, next_step).with_owners([owner]))
            },
        )
    }

    pub(crate) fn selected_identity(self, name: &IdentityName) -> Option<&'a Identity> {
        let identity = self.state.identities().get(name)?;
        (self.selects_identity(identity) && self.selector.targets.is_empty()).then_some(identity)
    }
}

/// One sentence for each note of a recorded finding, and one for the number of its occurrences.
fn describe_recorded(recorded: &RecordedFinding) -> String {
    let notes = match &recorded.text {
        Note::Coded(NoteCode::List, notes) => notes.as_slice(),
        Note::Coded(..) | Note::Text(_) => slice::from_ref(&recorded.text),
    };
    // These kinds list privileges or statements, so they need more room.
    let is_long = matches!(recorded.kind, Kind::PrivilegeGrown | Kind::GrantLeftover);
    let bytes = if is_long { 2 * caps::TEXT_BYTES } else { caps::TEXT_BYTES / 2 };
    let mut sentences =
        Vec::from_iter(notes.iter().map(|note| to_sentence(sanitize_line_up_to(&note.describe(), bytes))));
    // When its list is full, a new finding continues the count, which then includes the changes of the earlier one.
    let lists_occurrences = recorded.kind == Kind::PrivilegeGrown && matches!(recorded.text, Note::Coded(..));
    let count =
        if lists_occurrences { notes.len().min(recorded.count as usize) } else { recorded.count as usize };
    if count > 1 {
        sentences.push(format!("Revolve has recorded this {count} times."));
    }
    // Its notes are listed, so each would repeat this advice.
    if recorded.kind == Kind::PrivilegeGrown {
        sentences.push("Check that this access is intended.".to_owned());
    }
    // Its note is shared with a kind that locks nothing.
    if recorded.kind == Kind::LeaseBurst {
        let identity = recorded.identity.as_ref().map_or("IDENTITY", IdentityName::as_str);
        sentences.push(format!(
            "Once the cause is fixed, unlock the identity with `revolve identity unlock {identity} \
             --reason REASON`."
        ));
    }
    sentences.join(" ")
}
