//! Legacy keys: credentials that no schedule rotates. Each needs an owner, a compensating control and an exit date.

use std::collections::BTreeMap;

use super::{Finding, Kind, derive::FindingSearch};
use crate::{
    State, caps,
    name::CredentialName,
    resource::credential::{Credential, NO_SCHEDULE_WARNING, RuleException},
    time::Time,
};

impl State {
    #[must_use]
    pub fn lacks_schedule_and_exception(&self, name: &CredentialName) -> bool {
        self.credentials().get(name).is_some_and(|row| self.is_legacy(row) && row.unrotated.is_none())
    }

    /// Warnings about what a credential without a schedule lacks. These are not refusals, because declarations written
    /// for earlier releases lack the same things.
    #[must_use]
    pub fn legacy_warnings(&self, name: &CredentialName) -> Vec<String> {
        let Some(credential) = self.credentials().get(name).filter(|credential| self.is_legacy(credential))
        else {
            return Vec::new();
        };
        let Some(exception) = credential.unrotated.as_deref() else {
            return vec![NO_SCHEDULE_WARNING.to_owned()];
        };
        let (now, unreachable_nodes) = (self.now(), BTreeMap::new());
        let is_paged = self.finding_channels().any(|notification| {
            (notification.settings.events.is_empty()
                || notification.settings.events.contains(&Kind::LegacyKeyOverdue))
                && FindingSearch {
                    state: self,
                    selector: &notification.settings.selector,
                    now,
                    clock: now,
                    unreachable_nodes: &unreachable_nodes,
                }
                .legacy_key(credential)
                .is_some()
        });
        let warnings = [
            (
                credential.settings.controls.is_none(),
                "nothing makes up for the missing rotation: declare `compensatingControls`",
            ),
            (
                credential
                    .settings
                    .controls
                    .as_ref()
                    .is_some_and(|controls| !controls.has_verifiable_controls()),
                "Revolve sees none of its controls, and reports call them unverified",
            ),
            (exception.ends <= now, "its exit date has passed: replace the key"),
            (!is_paged, "nobody is paged at its exit date: declare a notification for `legacy-key-overdue`"),
        ];
        warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
    }

    /// Whether the credential has no schedule and is still in use. A key with no live version left has been phased out.
    fn is_legacy(&self, credential: &Credential) -> bool {
        let versions = || self.versions_of(&credential.name);
        self.index.schedule_of(&credential.name).is_none()
            && (versions().next().is_none() || versions().any(|version| version.state.is_live()))
    }
}

pub(crate) struct LegacyKey<'a> {
    pub(crate) credential: &'a Credential,
    pub(crate) exception: &'a RuleException,
    /// The owners of the exception and of the identity.
    owners: [&'a String; 2],
}

impl LegacyKey<'_> {
    pub(crate) fn finding(&self, kind: Kind, since: Time, problem: &str, next_step: String) -> Finding {
        let name = &self.credential.name;
        Finding::new(
            kind,
            format!("credential/{name}"),
            since,
            format!("Legacy key `{name}` {problem}"),
            next_step,
        )
        .with_owners(self.owners.map(String::clone))
    }
}

impl<'a> FindingSearch<'a> {
    /// Keys near their exit date, or past it.
    pub(super) fn legacy_keys_due(self, kind: Kind) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter_map(move |key| {
            let (name, exit_date) = (&key.credential.name, key.exception.ends);
            let (actual_kind, since, verb) = if exit_date <= self.now {
                (Kind::LegacyKeyOverdue, exit_date, "passed")
            } else {
                let warning_start = Time(exit_date.0.saturating_sub(caps::EXIT_DATE_WARNING.0));
                (Kind::LegacyKeyDue, warning_start, "reaches")
            };
            (actual_kind == kind && since <= self.now).then(|| {
                let next_step =
                    format!("revolve revoke {name} --reason-code cessation-of-operation --reason REASON");
                let problem = format!(
                    "{verb} its exit date {}. Move its applications to a replacement first, and then \
                     revoke it.",
                    self.describe_time(exit_date)
                );
                key.finding(kind, since, &problem, next_step)
            })
        })
    }

    pub(super) fn controls_missing(self) -> impl Iterator<Item = Finding> + 'a {
        self.legacy_keys().filter(|key| key.credential.settings.controls.is_none()).map(move |key| {
            let first = self.state.versions_of(&key.credential.name).next();
            let since = first.map_or_else(|| self.state.founded_at(), |version| version.created);
            let next_step = "declare `compensatingControls` for the credential".to_owned();
            let problem =
                "is never rotated, and has no compensating control, such as a list of the networks that \
                 may use it.";
            key.finding(Kind::ControlMissing, since, problem, next_step)
        })
    }

    pub(crate) fn legacy_keys(self) -> impl Iterator<Item = LegacyKey<'a>> + 'a {
        self.state.credentials().marked().filter_map(move |(_, credential)| self.legacy_key(credential))
    }

    /// The credential, if it is a legacy key and selected by either of its owners.
    fn legacy_key(self, credential: &'a Credential) -> Option<LegacyKey<'a>> {
        let exception = credential.unrotated.as_deref()?;
        if !self.state.is_legacy(credential) {
            return None;
        }
        let identity = self.state.identities().get(&credential.identity)?;
        let owners = [&exception.owner, &identity.owner];
        let is_selected = self.selector.matches_target(&credential.target)
            && self.selector.matches_environment(&identity.environment)
            && owners.iter().any(|owner| self.selector.matches_owner(owner));
        is_selected.then_some(LegacyKey { credential, exception, owners })
    }
}
