//! Labels group resources. They have their own table, so that every kind supports them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::ChangeScope,
    apply::{Apply, check, refuse},
    caps,
    hooks::{self, CoreEvent},
    level::Level,
    name::{CredentialName, IdentityName},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    table::Row,
};

pub type Labels = BTreeMap<String, String>;

static NO_LABELS: Labels = Labels::new();

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceLabels {
    /// Its kind and name, such as `credential/orders-db`.
    pub resource: String,
    pub labels: Labels,
}

impl Row for ResourceLabels {
    type Key = smol_str::SmolStr;
    const TAG: u8 = 70;
}

/// The label selector of a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelSubscription {
    pub labels: Labels,
    /// The credentials that the subscription lists by name.
    pub named: BTreeSet<CredentialName>,
}

/// Replaces the labels of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetLabels {
    /// Its kind and name, such as `credential/orders-db`.
    pub resource: String,
    pub labels: Labels,
}

impl Apply for SetLabels {
    const SINCE: Level = Level::SECOND;
    const CHANGES_DECLARATION: bool = true;

    fn object(&self) -> String {
        self.resource.clone()
    }

    fn detail(&self) -> String {
        let labels: Vec<String> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        labels.join(",")
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.resource_scopes(&self.resource).unwrap_or_default()
    }

    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        check_labels(&self.labels)?;
        if state.resource_scopes(&self.resource).is_none() {
            return refuse(Code::InvalidRequest, format!("there is no `{}` to be labelled", self.resource));
        }
        if *state.labels_of(&self.resource) == self.labels {
            return Ok(CommandEffect::Unchanged);
        }
        state.put_labels(&self.resource, self.labels.clone());
        Ok(CommandEffect::Changed)
    }
}

/// Labels are typed after `--selector`, so they must not contain `,` or `=`.
pub(crate) fn check_labels(labels: &Labels) -> Result<(), Refusal> {
    check::max_count("labels", labels.len(), caps::MAX_LABELS)?;
    for (key, value) in labels {
        let is_plain = |text: &str| {
            text.len() <= caps::LABEL_BYTES && !text.chars().any(|c| c.is_control() || c == ',' || c == '=')
        };
        if key.trim().is_empty() || !is_plain(key) || !is_plain(value) {
            let max_bytes = caps::LABEL_BYTES;
            let message =
                format!("label `{key}`: use up to {max_bytes} bytes without `,`, `=` and control characters");
            return refuse(Code::InvalidRequest, message);
        }
    }
    Ok(())
}

impl State {
    #[must_use]
    pub fn labels_of(&self, resource: &str) -> &Labels {
        self.labels().get_by_text(resource).map_or(&NO_LABELS, |row| &row.labels)
    }

    pub(crate) fn remove_labels(&mut self, resource: &str) {
        if !self.labels_of(resource).is_empty() {
            self.put_labels(resource, Labels::new());
        }
    }

    fn put_labels(&mut self, resource: &str, labels: Labels) {
        if labels.is_empty() {
            self.resource.labels.remove(&resource.into());
        } else {
            self.resource
                .labels
                .put(resource.into(), ResourceLabels { resource: resource.to_owned(), labels });
        }
        match resource.split_once('/') {
            Some(("credential", name)) => {
                name.parse().into_iter().for_each(|name| self.reevaluate_selectors(&name))
            }
            Some(("identity", name)) => {
                name.parse().into_iter().for_each(|name| self.reevaluate_identity_selectors(&name))
            }
            Some(_) | None => {}
        }
    }

    pub(super) fn reevaluate_identity_selectors(&mut self, identity: &IdentityName) {
        let credentials: Vec<CredentialName> = self.index.credentials_of(identity).cloned().collect();
        credentials.iter().for_each(|name| self.reevaluate_selectors(name));
    }

    /// Whether the credential has all of these labels, either directly or through its identity.
    pub(crate) fn has_labels(&self, credential: &CredentialName, labels: &Labels) -> bool {
        let Some(stored) = self.credentials().get(credential) else { return false };
        let direct = self.labels_of(&format!("credential/{credential}"));
        let inherited = self.labels_of(&format!("identity/{}", stored.identity));
        labels.iter().all(|(key, value)| direct.get(key).or_else(|| inherited.get(key)) == Some(value))
    }

    /// Re-evaluates which subscriptions cover a credential, and which freezes apply to it.
    pub(crate) fn reevaluate_selectors(&mut self, credential: &CredentialName) {
        hooks::announce(self, CoreEvent::StartLimitsChanged(Some(credential)));
        self.update_subscriptions_to(credential);
    }
}
