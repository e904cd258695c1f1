//! Lease templates. Each lets the listed identities lease one role, or a set of permissions, at one target.

mod breadth;
mod gates;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    Actor, State,
    access::scope::{ChangeScope, TargetUse},
    apply::{Apply, check, put_if_changed, refuse},
    caps,
    finding::Kind,
    hooks::{self, CoreEvent},
    level::Level,
    name::{ConsumerName, IdentityName, TargetName, TemplateName},
    note::{Note, NoteCode, note},
    outcome::{CommandEffect, CommandOutcome},
    refusal::{Code, Refusal},
    resource::{
        credential::RuleException,
        identity::{Autonomy, Identity},
        permissions::LeasePermissions,
    },
    table::Row,
    time::{Span, Time},
    timing::{CronRules, Timing},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTemplate {
    pub name: TemplateName,
    pub target: TargetName,
    /// The role at the target whose privileges a lease gets. With `may`, it is only the name used to request a lease.
    pub role: String,
    /// The maximum time until a lease expires or is renewed.
    pub max_ttl: Span,
    /// The identities that may request a lease.
    pub identities: BTreeSet<IdentityName>,
    /// The maximum number of concurrent leases; 0 means unlimited.
    pub at_once: u32,
    /// The maximum number of leases per minute for each identity; 0 means unlimited. One that exceeds it is locked.
    pub per_minute: u32,
    /// The minutes in which leases are issued and renewed. `None` means any time.
    pub window: Option<Timing>,
    /// The highest autonomy level that an identity may have.
    pub autonomy: Autonomy,
    /// Allows a longer ttl than the identity's autonomy permits, and more than one action on one data set.
    pub exception: Option<RuleException>,
    /// The exact permissions of a lease, instead of a role. Declarations call this block `may`.
    pub may: Option<LeasePermissions>,
    /// If not empty, leases are issued only through these gates, so that the workload never has the password.
    pub gates: BTreeSet<ConsumerName>,
}

impl Row for LeaseTemplate {
    type Key = TemplateName;
    const TAG: u8 = 71;
    const IN_LEDGER: bool = true;
}

pub type PutLeaseTemplate = LeaseTemplate;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveLeaseTemplate {
    pub name: TemplateName,
}

impl LeaseTemplate {
    /// Returns the maximum ttl of a lease for `identity` at `now`.
    #[must_use]
    pub fn max_ttl_for(&self, identity: &Identity, now: Time) -> Span {
        if self.has_valid_exception(now) {
            self.max_ttl
        } else {
            self.max_ttl.min(identity.autonomy.max_lease_ttl())
        }
    }

    /// Whether leases are issued at `now`.
    pub(crate) fn is_in_window(&self, rules: CronRules<'_>, now: Time) -> bool {
        self.window.as_ref().is_none_or(|window| window.matches_minute(rules, now))
    }

    pub(crate) fn has_valid_exception(&self, now: Time) -> bool {
        self.exception.as_ref().is_some_and(|exception| exception.ends > now)
    }

    /// Describes the role or the permissions that a lease gets.
    fn describe_access(&self) -> Note {
        self.may.as_ref().map_or_else(|| note!(RoleNamed, self.role), |may| Note::Text(may.to_string()))
    }

    fn check_autonomy(&self, identity: &Identity) -> Result<(), Refusal> {
        let (name, autonomy) = (&identity.name, identity.autonomy);
        if autonomy > self.autonomy {
            let message = note!(TooAutonomous, name, autonomy.as_str());
            return refuse(Code::NotLeased, message);
        }
        Ok(())
    }

    /// Tasks and policies identify a login by target and role, so that pair must mean the same for every identity.
    fn check_unambiguous(&self, state: &State) -> Result<(), Refusal> {
        let conflicts = |other: &&Self| {
            (&other.target, &other.role) == (&self.target, &self.role)
                && other.name != self.name
                && (other.may.is_some() || self.may.is_some())
        };
        state.templates().values().find(conflicts).map_or(Ok(()), |template| {
            let message = format!(
                "template `{}` is leased as `{}/{}` already: with `may`, each template needs a `role` name of its own",
                template.name, template.target, template.role
            );
            refuse(Code::TakenByAnother, message)
        })
    }

    fn check_identity(&self, state: &State, name: &IdentityName) -> Result<(), Refusal> {
        let identity = state.require_identity(name)?;
        let autonomy = identity.autonomy;
        self.check_autonomy(identity)?;
        if self.max_ttl_for(identity, state.now()) < self.max_ttl {
            let message = format!(
                "identity `{name}` is {}, and has leases of {} at most; a longer `maxTtl` needs an `exception` with owner, reason and end",
                autonomy.as_str(),
                autonomy.max_lease_ttl()
            );
            return refuse(Code::LeaseTooLong, message);
        }
        Ok(())
    }

    /// Describes the access that a new template gives to established identities.
    fn describe_new_access(&self, state: &State) -> Option<Note> {
        let established = self.identities.iter().filter(|name| state.is_established(name));
        let names: Vec<_> = established.map(IdentityName::as_str).collect();
        (!names.is_empty()).then(|| note!(AccessGiven, self.describe_access(), names.join(", ")))
    }

    /// Describes how this template widens access compared with `old`, if it does.
    fn describe_widening(&self, old: &Self, level: Level) -> Option<Note> {
        let mut widenings = Vec::new();
        if (&self.target, &self.role) != (&old.target, &old.role) {
            widenings.push(note!(OtherRole, self.role, self.target, old.role, old.target));
        }
        widenings.extend(self.describe_permission_widening(old, level));
        widenings.extend(self.describe_gate_widening(old));
        if self.max_ttl > old.max_ttl {
            widenings.push(note!(LongerLeases, self.max_ttl, old.max_ttl));
        }
        let added_identities: Vec<_> =
            self.identities.difference(&old.identities).map(IdentityName::as_str).collect();
        if !added_identities.is_empty() {
            widenings.push(note!(MoreIdentities, added_identities.join(", ")));
        }
        // A limit of 0 means unlimited.
        let is_raised = |new: u32, old: u32| old > 0 && (new == 0 || new > old);
        let exception_expiry = |template: &Self| template.exception.as_ref().map(|exception| exception.ends);
        let limits = [
            (is_raised(self.at_once, old.at_once), NoteCode::MoreAtOnce),
            (is_raised(self.per_minute, old.per_minute), NoteCode::MorePerMinute),
            (old.window.is_some() && self.window != old.window, NoteCode::OtherWindow),
            (self.autonomy > old.autonomy, NoteCode::HigherAutonomy),
            (exception_expiry(self) > exception_expiry(old), NoteCode::LongerException),
        ];
        // Relaxed limits are reported from level 3 on.
        if level >= Level::THIRD {
            let relaxed = limits.into_iter().filter(|(applies, _)| *applies);
            widenings.extend(relaxed.map(|(_, code)| Note::from(code)));
        }
        (!widenings.is_empty()).then(|| Note::list(widenings))
    }

    /// The model does not know what a role allows, so a switch between a role and `may` always counts as widening.
    fn describe_permission_widening(&self, old: &Self, level: Level) -> Option<Note> {
        let gained = match (&old.may, &self.may) {
            (None, None) => return None,
            (Some(before), Some(after)) => Note::Text(after.excess_over(before).join(", ")),
            (None, Some(_)) | (Some(_), None) => note!(UncomparedRights),
        };
        let [gained, before, after] = [gained, old.describe_access(), self.describe_access()]
            .map(|note| note.stored_at(level).truncated(caps::TEXT_BYTES / 4));
        (!gained.is_empty()).then(|| note!(BeforeAndAfter, gained, before, after))
    }
}

impl Apply for PutLeaseTemplate {
    const SINCE: Level = Level::SECOND;

    fn object(&self) -> String {
        format!("template/{}", self.name)
    }

    fn detail(&self) -> String {
        let permissions = self.may.as_ref().map(|permissions| format!(": {permissions}")).unwrap_or_default();
        let gates = if self.gates.is_empty() {
            String::new()
        } else {
            format!(" through {}", self.describe_gates().frozen_text())
        };
        format!("role {} at {} for at most {}{gates}{permissions}", self.role, self.target, self.max_ttl)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<ChangeScope<'a>> {
        let identities = self.identities.iter().map(ChangeScope::Identity);
        identities.chain([ChangeScope::Target(&self.target, TargetUse::Everything)]).collect()
    }

    fn apply(&self, state: &mut State, actor: &Actor) -> CommandOutcome {
        let actor = actor.principal.as_str();
        let naming = state.require_target(&self.target)?.profile().naming;
        self.may.as_ref().map_or(Ok(()), |may| super::permissions::check_permissions(may, naming))?;
        check::required_text("role", &self.role, Code::TextRequired)?;
        check::span_in_range("maxTtl", self.max_ttl, caps::GRANT_MIN, caps::LEASE_MAX)?;
        if self.identities.is_empty() {
            return refuse(Code::TextRequired, "`identities` names nobody who may have such a lease");
        }
        check::max_count("identities", self.identities.len(), caps::MAX_LIST_ENTRIES)?;
        self.check_gates(state)?;
        let old = state.templates().get(&self.name);
        if old == Some(self) {
            return Ok(CommandEffect::Unchanged);
        }
        if let Some(exception) = &self.exception {
            exception.check("exception", Code::ExceptionRequired, state)?;
        }
        self.check_breadth(naming)?;
        self.check_unambiguous(state)?;
        self.identities.iter().try_for_each(|name| self.check_identity(state, name))?;
        if old.is_none() {
            check::max_count("templates", state.templates().len() + 1, caps::MAX_TEMPLATES)?;
        }
        let widening = old.map_or_else(
            || self.describe_new_access(state),
            |old| self.describe_widening(old, state.level()),
        );
        if let Some(description) = widening {
            let text = note!(TemplateWidened, actor, self.name, self.target, description);
            state.record_finding(
                Kind::PrivilegeGrown,
                self.object(),
                text,
                state.owners_of(&self.identities),
            );
        }
        hooks::announce(state, CoreEvent::TemplateDeclared { template: self, actor });
        Ok(put_if_changed(&mut state.resource.templates, self.name.clone(), self.clone()))
    }
}

impl Apply for RemoveLeaseTemplate {
    const SINCE: Level = Level::SECOND;
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("template/{}", self.name)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<ChangeScope<'a>> {
        state.templates().get(&self.name).map_or_else(Vec::new, |template| template.scopes(state))
    }

    /// The template's leases are revoked when the leader next evaluates them.
    fn apply(&self, state: &mut State, _: &Actor) -> CommandOutcome {
        match state.resource.templates.remove(&self.name) {
            Some(_) => Ok(CommandEffect::Changed),
            None => refuse(Code::UnknownTemplate, format!("there is no template `{}`", self.name)),
        }
    }
}

impl State {
    /// Refuses to remove a resource that a template refers to.
    pub(crate) fn check_no_template_refers_to(
        &self,
        refers_to: impl Fn(&LeaseTemplate) -> bool,
    ) -> Result<(), Refusal> {
        match self.templates().values().find(|template| refers_to(template)) {
            Some(template) => refuse(Code::InUse, format!("template `{}` speaks of it", template.name)),
            None => Ok(()),
        }
    }

    /// Whether the identity has been used, is older than an hour, or already has a template.
    fn is_established(&self, name: &IdentityName) -> bool {
        if self.level() < Level::FOURTH {
            return self.is_established_below_level_4(name);
        }
        let activity = self.identity_activity(name);
        activity.used.is_some()
            || self.now().since(activity.since) > Span::hours(1)
            || self.has_lease_template(name)
    }

    pub(crate) fn has_lease_template(&self, identity: &IdentityName) -> bool {
        self.templates().values().any(|template| template.identities.contains(identity))
    }
}
