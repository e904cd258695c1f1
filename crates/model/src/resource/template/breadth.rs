//! Limits a template to one action on one data set of one system. Anything broader needs an exception, and expires
//! with it.

use super::LeaseTemplate;
use crate::{
    State,
    apply::refuse,
    level::Level,
    name::IdentityName,
    process::grant::Grant,
    refusal::{Code, Refusal},
    resource::{
        identity::{Autonomy, Identity},
        permissions::Naming,
    },
    time::Time,
};

impl LeaseTemplate {
    pub(super) fn check_narrow(&self, naming: Naming) -> Result<(), Refusal> {
        let reason =
            self.may.as_ref().and_then(|may| may.why_wide(naming)).filter(|_| self.exception.is_none());
        reason.map_or(Ok(()), |why| {
            let message = format!(
                "`may` {why}: declare a template for each action on one data set, or an `exception` with owner, reason and end"
            );
            refuse(Code::ExceptionRequired, message)
        })
    }
}

impl State {
    /// Whether the role of `template` must not have access to all data when `identity` leases it. Only the target
    /// knows whether it does.
    #[must_use]
    pub fn is_confined(&self, template: &LeaseTemplate, identity: &IdentityName) -> bool {
        template.may.is_none() && !template.is_excused(self.now()) && self.is_autonomous(identity)
    }

    /// Like [`Self::is_confined`], for an existing lease and the template that issued it.
    #[must_use]
    pub fn is_lease_confined(&self, grant: &Grant) -> bool {
        grant.lease.as_ref().is_some_and(|lease| {
            let template = self.templates.get(&lease.template).filter(|row| row.role == grant.role);
            let has_exception = template.is_some_and(|row| row.is_excused(self.now()));
            grant.may.is_none() && !has_exception && self.is_autonomous(&lease.identity)
        })
    }

    /// Returns the latest allowed expiry of a lease that `template` issues to `identity` now, or refuses the lease.
    pub(crate) fn offered_until(
        &self,
        template: &LeaseTemplate,
        identity: &Identity,
    ) -> Result<Time, Refusal> {
        if self.level() < Level::THIRD {
            return Ok(Time::MAX);
        }
        // The identity may have become more autonomous since the template was declared.
        template.check_autonomy(identity)?;
        let naming = self.known_target(&template.target)?.profile().naming;
        let expiry = template.exception.as_ref().map(|it| it.ends).filter(|ends| *ends > self.now());
        match (template.may.as_ref().map(|may| may.why_wide(naming)), expiry) {
            (Some(Some(why)), None) => {
                let message = format!(
                    "the exception of template `{}` has ended, and its `may` {why}: narrow it, or declare another `exception`",
                    template.name
                );
                refuse(Code::NotLeased, message)
            }
            (Some(Some(_)), Some(expiry)) => Ok(expiry),
            (None, Some(expiry)) if identity.autonomy == Autonomy::Autonomous => Ok(expiry),
            (Some(None) | None, _) => Ok(Time::MAX),
        }
    }

    fn is_autonomous(&self, identity: &IdentityName) -> bool {
        self.identities.get(identity).is_some_and(|row| row.autonomy == Autonomy::Autonomous)
    }
}
