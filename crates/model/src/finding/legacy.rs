//! Legacy keys: credentials that no schedule rotates. Each needs an owner, a compensating control and an exit date.

use std::collections::BTreeMap;

use super::{
    Finding, Kind,
    derive::{FindingSearch, format_to_second},
    sanitize_line,
};
use crate::{
    State, caps,
    name::CredentialName,
    resource::credential::{Credential, NO_SCHEDULE_WARNING, RuleException},
    time::Time,
};

impl State {
    /// Warnings about what a credential without a schedule lacks. These are not refusals, because declarations written
    /// for earlier releases lack the same things.
    #[must_use]
    pub fn legacy_warnings(&self, name: &CredentialName) -> Vec<String> {
        let Some(row) = self.credentials.get(name).filter(|row| self.is_legacy(row)) else {
            return Vec::new();
        };
        let Some(exception) = row.unrotated.as_deref() else {
            return vec![NO_SCHEDULE_WARNING.to_owned()];
        };
        let (now, silent) = (self.now(), BTreeMap::new());
        let is_paged = self.notifications.values().any(|it| {
            (it.settings.events.is_empty() || it.settings.events.contains(&Kind::LegacyKeyOverdue))
                && FindingSearch {
                    state: self,
                    selector: &it.settings.selector,
                    now,
                    unreachable_nodes: &silent,
                }
                .legacy_key(row)
                .is_some()
        });
        let warnings = [
            (
                row.settings.controls.is_none(),
                "nothing makes up for the missing rotation: declare `compensatingControls`",
            ),
            (
                row.settings.controls.as_ref().is_some_and(|it| !it.has_verifiable_controls()),
                "Revolve sees none of its controls, and reports call them unverified",
            ),
            (exception.ends <= now, "its exit date has passed: replace the key"),
            (!is_paged, "nobody is paged at its exit date: declare a notification for `legacy-key-overdue`"),
        ];
        warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
    }

    /// Whether the credential has no schedule and is still in use. A key with no live version left has been phased out.
    fn is_legacy(&self, row: &Credential) -> bool {
        let versions = || self.versions_of(&row.name);
        self.index.schedule_of(&row.name).is_none()
            && (versions().next().is_none() || versions().any(|it| it.state.is_live()))
    }
}

struct LegacyKey<'a> {
    row: &'a Credential,
    exception: &'a RuleException,
    /// The owners of the exception and of the identity.
    owners: [&'a String; 2],
}

impl LegacyKey<'_> {
    fn finding(&self, kind: Kind, since: Time, problem: &str, next: String) -> Finding {
        let name = &self.row.name;
        Finding::new(
            kind,
            format!("credential/{name}"),
            since,
            format!("legacy key `{name}` {problem}"),
            next,
        )
        .with_owners(self.owners.map(String::clone))
    }
}

impl<'a> FindingSearch<'a> {
    /// Keys near their exit date, or past it.
    pub(super) fn legacy_keys_due(self, kind: Kind) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter_map(move |key| {
            let (name, ends) = (&key.row.name, key.exception.ends);
            let (actual, since, problem) = if ends <= self.now {
                (Kind::LegacyKeyOverdue, ends, "is past its exit date")
            } else {
                let warned = Time(ends.0.saturating_sub(caps::EXIT_DATE_WARNING.0));
                (Kind::LegacyKeyDue, warned, "is near its exit date")
            };
            (actual == kind && since <= self.now).then(|| {
                let next = format!(
                    "revolve revocation create credential {name} --reason-code cessation-of-operation --reason REASON"
                );
                let problem = format!("{problem}, {}: replace it, then revoke it", format_to_second(ends));
                key.finding(kind, since, &problem, next)
            })
        })
    }

    pub(super) fn controls_missing(self) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter(|key| key.row.settings.controls.is_none()).map(move |key| {
            let first = self.state.versions_of(&key.row.name).next();
            let since = first.map_or_else(|| self.state.founded_at(), |it| it.created);
            let next = "declare `compensatingControls`".to_owned();
            key.finding(Kind::ControlMissing, since, "has no compensating control", next)
        })
    }

    /// A control counts only while the target reports on it. The absence of reports proves nothing.
    pub(super) fn controls_unmonitored(self) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter(|key| key.row.watched_controls().is_some()).filter_map(move |key| {
            let (watch, target) = (self.state.control_watches.get(&key.row.name), &key.row.target);
            let (since, when) = match watch.and_then(|it| it.seen) {
                Some(seen) => {
                    (seen.plus(caps::CONTROL_UNSEEN_AFTER), format!("since {}", format_to_second(seen)))
                }
                None => (watch.map_or_else(|| self.state.founded_at(), |it| it.since), "yet".to_owned()),
            };
            let problem =
                format!("is not monitored: `{target}` has not reported its sessions and rights {when}");
            let next = format!("revolve target check {target}");
            (since <= self.now).then(|| key.finding(Kind::ControlUnseen, since, &problem, next))
        })
    }

    pub(super) fn privileges_exceeded(self) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter_map(move |key| {
            let (rights, since) = self.state.control_watches.get(&key.row.name)?.excess.as_ref()?;
            let problem = format!("exceeds its declared privileges: {}", sanitize_line(rights));
            let next =
                "revoke them at the target, or add them to `compensatingControls.privileges`".to_owned();
            Some(key.finding(Kind::ControlBreached, *since, &problem, next))
        })
    }

    pub(super) fn legacy_owners_gone(self) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter_map(move |key| {
            let departure = self.state.departures.get(&key.exception.owner.to_lowercase())?;
            let problem = format!("has no owner: {} has left", sanitize_line(&departure.owner));
            Some(key.finding(
                Kind::OwnerGone,
                departure.at,
                &problem,
                "declare another `rotationException.owner`".to_owned(),
            ))
        })
    }

    fn legacy_keys(self) -> impl Iterator<Item = LegacyKey<'a>> + 'a {
        self.state.credentials.values().filter_map(move |row| self.legacy_key(row))
    }

    /// The credential, if it is a legacy key and selected by either of its owners.
    fn legacy_key(self, row: &'a Credential) -> Option<LegacyKey<'a>> {
        let exception = row.unrotated.as_deref().filter(|_| self.state.is_legacy(row))?;
        let identity = self.state.identities.get(&row.identity)?;
        let owners = [&exception.owner, &identity.owner];
        let is_selected = self.selector.matches_target(&row.target)
            && self.selector.matches_environment(&identity.environment)
            && owners.iter().any(|owner| self.selector.matches_owner(owner));
        is_selected.then_some(LegacyKey { row, exception, owners })
    }
}
