//! Lease templates. Each lets named identities lease one role, or some data, at one target for a limited time.

mod breadth;
mod gates;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    State,
    access::scope::Scope,
    apply::{Apply, check, clip, put, refuse},
    caps,
    finding::Kind,
    growth::AddedFields,
    level::Level,
    name::{ConsumerName, GrantId, IdentityName, TargetName, TemplateName},
    outcome::{CommandEffect, Outcome},
    process::{grant::GrantEnd, lease::Lease},
    refusal::{Code, Refusal},
    resource::{
        credential::Exception,
        identity::{Autonomy, Identity},
        permissions::{Naming, Permissions},
    },
    table::Row,
    time::{Span, Time},
    timing::{Clock, Timing},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTemplate {
    pub name: TemplateName,
    pub target: TargetName,
    /// The role at the target whose rights a lease has. With `may`, only the name by which leases are asked for.
    pub role: String,
    /// Longest time until a lease ends or is renewed.
    pub max_ttl: Span,
    /// Who may have one.
    pub identities: BTreeSet<IdentityName>,
    /// Most leases of this template at the same time; any number when 0.
    pub at_once: u32,
    /// Most leases per minute; 0 means unlimited. An identity that exceeds it is locked.
    pub per_minute: u32,
    /// The minutes in which leases are issued and renewed; all of them when there is none.
    pub window: Option<Timing>,
    /// The most autonomous identities that it is for.
    pub autonomy: Autonomy,
    /// Allows longer leases than the identity's autonomy permits, and wider ones than one action on one data set.
    pub exception: Option<Exception>,
    /// Exactly what a lease may do, in place of a role.
    pub may: Option<Permissions>,
    /// If there are any, it lends only through them, so that the workload never has the password.
    pub gates: BTreeSet<ConsumerName>,
}

impl Row for LeaseTemplate {
    type Key = TemplateName;
    const TAG: u8 = 71;
    const IN_LEDGER: bool = true;

    fn added_fields(&self) -> AddedFields {
        self.later()
    }
}

pub type PutLeaseTemplate = LeaseTemplate;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveLeaseTemplate {
    pub name: TemplateName,
}

impl LeaseTemplate {
    /// The longest lease that `identity` may have by it at `now`.
    #[must_use]
    pub fn longest_for(&self, identity: &Identity, now: Time) -> Span {
        if self.is_excused(now) { self.max_ttl } else { self.max_ttl.min(identity.autonomy.longest_lease()) }
    }

    /// Whether leases are issued at `now`.
    pub(crate) fn is_open(&self, clock: Clock<'_>, now: Time) -> bool {
        self.window.as_ref().is_none_or(|window| window.has_minute(clock, now))
    }

    fn is_excused(&self, now: Time) -> bool {
        self.exception.as_ref().is_some_and(|it| it.ends > now)
    }

    fn later(&self) -> AddedFields {
        AddedFields::default().with(3, &self.may).with(3, &self.gates)
    }

    /// What a lease gets, in words.
    fn access(&self) -> String {
        self.may.as_ref().map_or_else(|| format!("role `{}`", self.role), ToString::to_string)
    }

    fn check_autonomy(&self, identity: &Identity) -> Result<(), Refusal> {
        let (name, kind) = (&identity.name, identity.autonomy);
        if kind > self.autonomy {
            let message = format!("identity `{name}` is {}, and the template is not for such", kind.as_str());
            return refuse(Code::NotLeased, message);
        }
        Ok(())
    }

    /// Tasks and policies know a login by target and role, so these must mean the same for every identity.
    fn check_unambiguous(&self, state: &State) -> Result<(), Refusal> {
        let is_rival = |row: &&Self| {
            (&row.target, &row.role) == (&self.target, &self.role)
                && row.name != self.name
                && (row.may.is_some() || self.may.is_some())
        };
        state.templates.values().find(is_rival).map_or(Ok(()), |row| {
            let message = format!(
                "template `{}` is leased as `{}/{}` already: with `may`, each template needs a `role` name of its own",
                row.name, row.target, row.role
            );
            refuse(Code::TakenByAnother, message)
        })
    }

    /// Ends the open leases by its name that have more than it allows now.
    fn end_wider_leases(&self, state: &mut State, actor: &str) {
        let has_more = |may: Option<&Permissions>| match (may, &self.may) {
            (Some(had), Some(allowed)) => !had.beyond(allowed).is_empty(),
            (had, allowed) => had.is_some() != allowed.is_some(),
        };
        let was_excused = state.level() >= Level::THIRD
            && state.templates.get(&self.name).is_some_and(|old| old.is_excused(state.now()));
        let is_wider = |(id, lease): &(GrantId, &Lease)| {
            let row = state.grants.get(id).filter(|row| row.target == self.target && row.role == self.role);
            let loses_exception =
                was_excused && lease.template == self.name && state.is_confined(self, &lease.identity);
            row.is_some_and(|row| loses_exception || has_more(row.may.as_deref()))
        };
        let wider = state.open_leases().filter(is_wider).map(|(id, _)| id).collect();
        state.end_leases(wider, &GrantEnd::Ended { by: actor.to_owned() });
    }

    fn check_identity(&self, state: &State, name: &IdentityName) -> Result<(), Refusal> {
        let identity = state.known_identity(name)?;
        let kind = identity.autonomy;
        self.check_autonomy(identity)?;
        if self.longest_for(identity, state.now()) < self.max_ttl {
            let message = format!(
                "identity `{name}` is {}, and has leases of {} at most; a longer `maxTtl` needs an `exception` with owner, reason and end",
                kind.as_str(),
                kind.longest_lease()
            );
            return refuse(Code::LeaseTooLong, message);
        }
        Ok(())
    }

    /// What a new template adds for identities that are set up already: they were at work, are older than an hour, or have a
    /// template.
    fn adds_to(&self, state: &State) -> Option<String> {
        let is_set_up = |name: &&IdentityName| {
            let standing = state.standing_of(name);
            standing.used.is_some()
                || state.now().since(standing.since) > Span::hours(1)
                || state.level() >= Level::FOURTH && state.may_lease(name)
        };
        let names: Vec<_> = self.identities.iter().filter(is_set_up).map(IdentityName::as_str).collect();
        (state.level() >= Level::THIRD && !names.is_empty())
            .then(|| format!("{} for {}", self.access(), names.join(", ")))
    }

    /// How it widens access compared with `old`.
    fn grows_from(&self, old: &Self, level: Level) -> Option<String> {
        let mut more = Vec::new();
        if (&self.target, &self.role) != (&old.target, &old.role) {
            more.push(format!(
                "role `{}` at `{}` instead of `{}` at `{}`",
                self.role, self.target, old.role, old.target
            ));
        }
        more.extend(self.may_grows_from(old));
        more.extend(self.ways_grow_from(old));
        if self.max_ttl > old.max_ttl {
            more.push(format!("{} instead of {}", self.max_ttl, old.max_ttl));
        }
        let others: Vec<_> = self.identities.difference(&old.identities).map(IdentityName::as_str).collect();
        if !others.is_empty() {
            more.push(format!("also for {}", others.join(", ")));
        }
        let is_raised = |new: u32, old: u32| old > 0 && (new == 0 || new > old);
        let excepted = |it: &Self| it.exception.as_ref().map(|it| it.ends);
        let limits = [
            (is_raised(self.at_once, old.at_once), "more at once"),
            (is_raised(self.per_minute, old.per_minute), "more in a minute"),
            (old.window.is_some() && self.window != old.window, "at other times"),
            (self.autonomy > old.autonomy, "for more autonomous identities"),
            (excepted(self) > excepted(old), "by an exception that ends later"),
        ];
        let lifted = limits.into_iter().filter(|(is_so, _)| *is_so && level >= Level::THIRD);
        more.extend(lifted.map(|(_, what)| what.to_owned()));
        (!more.is_empty()).then(|| more.join("; "))
    }

    /// What a role allows is not known here, so a change between a role and `may` counts in either direction.
    fn may_grows_from(&self, old: &Self) -> Option<String> {
        let gained = match (&old.may, &self.may) {
            (None, None) => return None,
            (Some(before), Some(after)) => after.beyond(before).join(", "),
            (None, Some(_)) | (Some(_), None) => "other rights".to_owned(),
        };
        let [gained, before, after] =
            [gained, old.access(), self.access()].map(|it| clip(&it, caps::TEXT_BYTES / 4).to_owned());
        (!gained.is_empty()).then(|| format!("{gained} (before: {before}; after: {after})"))
    }
}

impl Apply for PutLeaseTemplate {
    const SINCE: Level = Level::SECOND;

    fn added_fields(&self) -> AddedFields {
        self.later()
    }

    fn object(&self) -> String {
        format!("template/{}", self.name)
    }

    fn detail(&self) -> String {
        let may = self.may.as_ref().map(|may| format!(": {may}")).unwrap_or_default();
        let gates = if self.gates.is_empty() { String::new() } else { format!(" through {}", self.ways()) };
        format!("role {} at {} for at most {}{gates}{may}", self.role, self.target, self.max_ttl)
    }

    fn scopes<'a>(&'a self, _: &'a State) -> Vec<Scope<'a>> {
        let identities = self.identities.iter().map(Scope::Identity);
        identities.chain([Scope::Target(&self.target)]).collect()
    }

    fn apply(&self, state: &mut State, actor: &str) -> Outcome {
        let naming = Naming::at(state.known_target(&self.target)?);
        self.may.as_ref().map_or(Ok(()), |may| may.check(naming))?;
        check::text("role", &self.role, Code::TextRequired)?;
        check::span("maxTtl", self.max_ttl, caps::GRANT_MIN, caps::LEASE_MAX)?;
        if self.identities.is_empty() {
            return refuse(Code::TextRequired, "`identities` names nobody who may have such a lease");
        }
        check::count("identities", self.identities.len(), caps::LIST)?;
        self.check_gates(state)?;
        let old = state.templates.get(&self.name);
        if old == Some(self) {
            return Ok(CommandEffect::Unchanged);
        }
        if let Some(exception) = &self.exception {
            exception.check("exception", Code::ExceptionRequired, state.now())?;
        }
        self.check_narrow(naming)?;
        self.check_unambiguous(state)?;
        self.identities.iter().try_for_each(|name| self.check_identity(state, name))?;
        if old.is_none() {
            check::count("templates", state.templates.len() + 1, caps::TEMPLATES)?;
        }
        let more = old.map_or_else(|| self.adds_to(state), |old| self.grows_from(old, state.level()));
        if let Some(more) = more {
            let text =
                format!("{actor} lets template `{}` lease more at `{}`: {more}", self.name, self.target);
            state.note_finding(Kind::PrivilegeGrown, self.object(), text, state.owners_of(&self.identities));
        }
        self.end_wider_leases(state, actor);
        self.end_leases_of_other_ways(state, actor);
        Ok(put(&mut state.templates, self.name.clone(), self.clone()))
    }
}

impl Apply for RemoveLeaseTemplate {
    const SINCE: Level = Level::SECOND;
    const REMOVES: bool = true;

    fn object(&self) -> String {
        format!("template/{}", self.name)
    }

    fn scopes<'a>(&'a self, state: &'a State) -> Vec<Scope<'a>> {
        state.templates.get(&self.name).map_or_else(Vec::new, |row| row.scopes(state))
    }

    /// The leader ends its leases when it evaluates them again.
    fn apply(&self, state: &mut State, _: &str) -> Outcome {
        match state.templates.remove(&self.name) {
            Some(_) => Ok(CommandEffect::Changed),
            None => refuse(Code::UnknownTemplate, format!("there is no template `{}`", self.name)),
        }
    }
}

impl State {
    /// Refuses to remove what a template refers to.
    pub(crate) fn check_unleased(&self, speaks_of: impl Fn(&LeaseTemplate) -> bool) -> Result<(), Refusal> {
        match self.templates.values().find(|row| speaks_of(row)) {
            Some(row) => refuse(Code::InUse, format!("template `{}` speaks of it", row.name)),
            None => Ok(()),
        }
    }
}
