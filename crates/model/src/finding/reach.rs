//! Findings about machine identities and break-glass. Each clears when its cause does.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, Kind, derive::FindingSearch, sanitize_line, sanitize_line_up_to};
use crate::{
    caps,
    name::{ConsumerName, CredentialName, IdentityName, TargetName, TemplateName},
    process::grant::{Grant, GrantStage},
    resource::{identity::Identity, notification::Notification},
    time::Time,
};

impl<'a> FindingSearch<'a> {
    /// Recorded findings that are still open.
    pub(super) fn recorded_findings(self, kind: Kind) -> impl Iterator<Item = Finding> + 'a {
        let rows = self.state.findings.values().filter(move |row| row.kind == kind);
        rows.filter_map(move |row| {
            let identity = row.identity.as_ref().and_then(|name| self.state.identities.get(name));
            let is_selected = match (identity, &row.target) {
                (Some(identity), Some(target)) => {
                    let mut owners = row.owners.iter().chain([&identity.owner]);
                    owners.any(|owner| self.selector.matches_owner(owner))
                        && self.selector.matches_environment(&identity.environment)
                        && self.selector.matches_target(target)
                }
                (None, Some(target)) => self.selected_owners_at(target).is_some(),
                (_, None) => {
                    self.selector.is_empty()
                        || row.owners.iter().any(|owner| self.selector.matches_owner(owner))
                            && self.selector.targets.is_empty()
                }
            };
            let times = if row.count > 1 { format!(" ({} times)", row.count) } else { String::new() };
            // This kind describes the privileges before and after the change, so it needs more room.
            let is_long = kind == Kind::PrivilegeGrown;
            let text = if is_long {
                sanitize_line_up_to(&row.text, caps::TEXT_BYTES)
            } else {
                sanitize_line(&row.text)
            };
            let text = format!("{text}{times}");
            let next = format!("revolve finding close {} --reason REASON", row.id);
            let finding = Finding::new(kind, row.object.clone(), row.since, text, next);
            is_selected.then(|| finding.with_owners(row.owners.iter().cloned()))
        })
    }

    /// Standing logins whose identity could use leases instead.
    pub(super) fn standing_access(self) -> impl Iterator<Item = Finding> + 'a {
        let mut leased: BTreeMap<&TargetName, BTreeMap<&IdentityName, &TemplateName>> = BTreeMap::new();
        for row in self.state.templates.values() {
            let at = leased.entry(&row.target).or_default();
            at.extend(row.identities.iter().map(|identity| (identity, &row.name)));
        }
        leased.into_iter().flat_map(move |(target, identities)| {
            let credentials: BTreeSet<_> = self.state.index.credentials_at(target).collect();
            credentials.into_iter().filter_map(move |name| {
                let row = self.state.credentials.get(name)?;
                let template = identities.get(&row.identity)?;
                let identity = self.selected_identity(&row.identity)?;
                let since = self.state.versions_of(name).next()?.created;
                let text = format!(
                    "`{name}` is permanent, though `{}` could lease a login at `{target}` for each task by template `{template}`",
                    identity.name
                );
                let next = format!("revolve credential release {name} --reason REASON");
                let object = format!("credential/{name}");
                Some(Finding::new(Kind::StandingAccess, object, since, text, next).with_owners([identity.owner.clone()]))
            })
        })
    }

    /// One finding per break-glass stage, so that even a short grant reports each.
    pub(super) fn breakglass_used(self, row: &'a Grant) -> Vec<Finding> {
        let Some((by, decided)) = row.decided.as_ref().filter(|_| row.lease.is_none()) else {
            return Vec::new();
        };
        let Some(mut owners) = self.selected_owners_at(&row.target) else { return Vec::new() };
        owners.extend(self.state.consumer_owners_at(&row.target));
        let (id, requester, target) = (row.id, sanitize_line(&row.requester), &row.target);
        let reason = format!("{} ({})", sanitize_line(&row.reason), sanitize_line(&row.ticket));
        let role = sanitize_line(&row.role);
        let approval_text = format!(
            "{} approved access for {requester} to `{target}` as `{role}` for {}: {reason}",
            sanitize_line(by),
            row.duration
        );
        let revealed =
            row.revealed.map(|at| ("seen", at, format!("{requester} has the login of {id} at `{target}`")));
        let ended = row.ended.as_ref();
        let ended = ended.map(|(_, at)| {
            ("over", *at, format!("{id} of {requester} at `{target}` has ended and needs a review"))
        });
        let approved = row.envelope.is_none().then_some(("approved", *decided, approval_text));
        let all = [approved, revealed, ended].into_iter().flatten();
        let described = all.map(|(step, since, text)| {
            let (object, next) = (format!("grant/{id}/{step}"), format!("revolve breakglass get {id}"));
            Finding::new(Kind::BreakglassUsed, object, since, text, next).with_owners(owners.iter().cloned())
        });
        described.collect()
    }

    /// Break-glass access should be reported on two channels, so that one broken or muted channel cannot hide it.
    pub(super) fn breakglass_underreported(self, row: &Grant) -> Option<Finding> {
        let owners = (row.lease.is_none() && row.stage == GrantStage::Active && !row.is_sealed())
            .then(|| self.selected_owners_at(&row.target))??;
        let reports_grant = |it: &&Notification| {
            (it.settings.events.is_empty() || it.settings.events.contains(&Kind::BreakglassUsed))
                && FindingSearch { selector: &it.settings.selector, ..self }
                    .selected_owners_at(&row.target)
                    .is_some()
        };
        let channels = self.state.notifications.values().filter(reports_grant).count();
        let text =
            format!("break-glass {} at `{}` is reported on {channels} of two channels", row.id, row.target);
        let next = "declare a notification with the event `breakglass-used`".to_owned();
        let object = format!("grant/{}/channels", row.id);
        (channels < 2).then(|| {
            Finding::new(Kind::BreakglassQuiet, object, row.requested, text, next).with_owners(owners)
        })
    }

    /// Working secrets that a person who has left still knows.
    pub(super) fn secrets_exposed(self) -> impl Iterator<Item = Finding> + 'a {
        let rows = (!self.state.departures.is_empty()).then(|| self.state.credentials.values());
        rows.into_iter().flatten().filter_map(move |row| {
            let (departure, name) = (self.state.exposing_departure(row)?, &row.name);
            let (status, next) = match row.rotation {
                Some(id) => (format!("{id} replaces it"), format!("revolve rotation get {id}")),
                None => (
                    "no rotation is under way".to_owned(),
                    format!("revolve revocation create credential {name} --reason-code key-compromise --reason REASON"),
                ),
            };
            let text = format!("{} has left and knows a value of `{name}` that still works; {status}", sanitize_line(&departure.owner));
            Some(Finding::new(Kind::SecretExposed, format!("credential/{name}"), departure.at, text, next).with_owners([self.selected_owner_of(name)?]))
        })
    }

    /// Consumers that have read logins of several environments, so that a breach of one exposes the others.
    pub(super) fn environments_mixed(self) -> impl Iterator<Item = Finding> + 'a {
        let mut read: BTreeMap<&ConsumerName, BTreeMap<String, (&CredentialName, Time)>> = BTreeMap::new();
        for row in self.state.credentials_with_readers() {
            let Some(identity) = self.state.identities.get(&row.identity) else { continue };
            let since = self.state.standings.get(&row.identity).map(|it| it.since).unwrap_or_default();
            for consumer in self.state.readers_of(row) {
                let environment = identity.environment.to_lowercase();
                read.entry(consumer).or_default().insert(environment, (&row.name, since));
            }
        }
        read.into_iter().filter(|(_, environments)| environments.len() > 1).filter_map(
            move |(name, environments)| {
                let row =
                    self.state.consumers.get(name).filter(|row| self.selector.matches_owner(&row.owner))?;
                let each = environments.iter().map(|(environment, (credential, _))| {
                    format!("`{credential}` of {}", sanitize_line(environment))
                });
                let text = format!("consumer `{name}` reads {}", each.collect::<Vec<_>>().join(" and "));
                let next = format!("revolve consumer get {name}");
                let object = format!("consumer/{name}/environments");
                let since = environments.values().map(|(_, since)| *since).max().unwrap_or_default();
                Some(
                    Finding::new(Kind::EnvironmentsMixed, object, since, text, next)
                        .with_owners([row.owner.clone()]),
                )
            },
        )
    }

    pub(super) fn owners_gone(self) -> impl Iterator<Item = Finding> + 'a {
        let departures = &self.state.departures;
        let all = (!departures.is_empty()).then(|| self.state.identities.values()).into_iter().flatten();
        all.filter_map(move |row| {
            let departure = departures.get(&row.owner.to_lowercase())?;
            let (name, until) = (&row.name, departure.at.plus(caps::ORPHANED_IDENTITY_GRACE));
            let identity = self.selected_identity(name)?;
            let text = format!(
                "{} has left, and nobody owns identity `{name}`: it cannot get leases after {until}",
                sanitize_line(&departure.owner)
            );
            let next = format!("declare identity {name} with another owner");
            let object = format!("identity/{name}");
            Some(
                Finding::new(Kind::OwnerGone, object, departure.at, text, next)
                    .with_owners([identity.owner.clone()]),
            )
        })
    }

    /// Identities with no recent activity. Reads from external stores are not visible here.
    pub(super) fn identities_unused(self) -> impl Iterator<Item = Finding> + 'a {
        let latest = Time(self.now.0.saturating_sub(caps::UNUSED_AFTER.0));
        let standings = self.state.standings.iter().map(|(name, row)| (name, row.used.unwrap_or(row.since)));
        let idle: Vec<_> = standings.filter(|(_, last)| *last <= latest).collect();
        // Scan the credentials only if needed: there are many of them, and idle identities are rare.
        let credentials = (!idle.is_empty()).then(|| self.state.credentials.values()).into_iter().flatten();
        let with_stores: BTreeSet<_> =
            credentials.filter(|row| !row.stores.is_empty()).map(|row| &row.identity).collect();
        idle.into_iter().filter(move |(name, _)| !with_stores.contains(name)).filter_map(
            move |(name, last)| {
                let identity = self.selected_identity(name)?;
                let text = format!("identity `{name}` has had no lease and read no secret since {last}");
                let (object, next) = (format!("identity/{name}"), format!("revolve identity remove {name}"));
                let since = last.plus(caps::UNUSED_AFTER);
                Some(
                    Finding::new(Kind::IdentityUnused, object, since, text, next)
                        .with_owners([identity.owner.clone()]),
                )
            },
        )
    }

    /// Logins with neither a schedule nor an exception.
    pub(super) fn never_rotated(self) -> impl Iterator<Item = Finding> + 'a {
        let rows = self.state.credentials.values();
        rows.filter(|row| self.state.index.schedule_of(&row.name).is_none()).filter_map(move |row| {
            let name = &row.name;
            let (since, text) = match &row.unrotated {
                Some(exception) => {
                    (exception.ends, format!("the rotation exception of `{name}` has expired"))
                }
                None => {
                    let first = self.state.versions_of(name).next()?.created;
                    (first.plus(caps::UNSCHEDULED_CREDENTIAL_GRACE), format!("no schedule rotates `{name}`"))
                }
            };
            let owner = (since <= self.now).then(|| self.selected_owner_of(name))??;
            let next =
                "declare a schedule, or `rotationException` with an owner, a reason and an expiry date"
                    .to_owned();
            let object = format!("credential/{name}");
            Some(Finding::new(Kind::RotationMissing, object, since, text, next).with_owners([owner]))
        })
    }

    /// Roles that are requested repeatedly through break-glass access.
    pub(super) fn breakglass_routine(self) -> impl Iterator<Item = Finding> + 'a {
        let first = Time(self.now.0.saturating_sub(caps::ROUTINE_GRANT_WINDOW.0));
        let mut requests: BTreeMap<(&TargetName, &str), Vec<Time>> = BTreeMap::new();
        for row in self.state.grants.values().filter(|row| row.lease.is_none() && row.requested >= first) {
            if row.expires.is_some() && row.envelope.is_none() && self.selector.matches_target(&row.target) {
                requests.entry((&row.target, &row.role)).or_default().push(row.requested);
            }
        }
        let is_for_all = self.selector.environments.is_empty() && self.selector.owners.is_empty();
        let often = requests
            .into_iter()
            .filter(move |(_, times)| is_for_all && times.len() > caps::ROUTINE_GRANT_THRESHOLD);
        often.map(|((target, role), times)| {
            let role = sanitize_line(role);
            let text = format!(
                "`{role}` at `{target}` was granted through break-glass {} times in 30 days: this is routine use",
                times.len()
            );
            let next = "declare a lease template, or provide another way to do this work".to_owned();
            let since = times.get(caps::ROUTINE_GRANT_THRESHOLD).copied().unwrap_or_default();
            Finding::new(Kind::BreakglassRoutine, format!("target/{target}/{role}"), since, text, next)
        })
    }

    pub(super) fn selected_identity(self, name: &IdentityName) -> Option<&'a Identity> {
        let row = self.state.identities.get(name)?;
        (self.selects_identity(row) && self.selector.targets.is_empty()).then_some(row)
    }
}
