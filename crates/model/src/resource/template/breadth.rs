//! Limits a template to one action on one data set of one system. Anything broader needs an exception, and expires
//! with it.

use super::LeaseTemplate;
use crate::{
    State,
    apply::refuse,
    level::Level,
    name::IdentityName,
    note::note,
    process::grant::Grant,
    refusal::{Code, Refusal},
    resource::{
        identity::{Autonomy, Identity},
        permissions::ObjectNaming,
    },
    time::Time,
};

impl LeaseTemplate {
    pub(super) fn check_breadth(&self, naming: ObjectNaming) -> Result<(), Refusal> {
        if self.exception.is_some() {
            return Ok(());
        }
        let reason = self.may.as_ref().and_then(|permissions| permissions.too_broad_reason(naming));
        reason.map_or(Ok(()), |reason| {
            let message = format!(
                "`may` {reason}: declare a template for each action on one data set, or an `exception` with owner, reason and end"
            );
            refuse(Code::ExceptionRequired, message)
        })
    }
}

impl State {
    /// Whether `identity` may lease the role of `template` only if that role cannot access all data. The model does not
    /// know what a role allows, so this has to be checked at the target.
    #[must_use]
    pub fn requires_narrow_role(&self, template: &LeaseTemplate, identity: &IdentityName) -> bool {
        template.may.is_none() && !template.has_valid_exception(self.now()) && self.is_autonomous(identity)
    }

    /// Like [`Self::requires_narrow_role`], for an existing lease and the template that issued it.
    #[must_use]
    pub fn lease_requires_narrow_role(&self, grant: &Grant) -> bool {
        grant.lease.as_ref().is_some_and(|lease| {
            let template =
                self.templates().get(&lease.template).filter(|template| template.role == grant.role);
            let has_exception = template.is_some_and(|template| template.has_valid_exception(self.now()));
            grant.may.is_none() && !has_exception && self.is_autonomous(&lease.identity)
        })
    }

    /// Returns the latest allowed expiry of a lease that `template` issues to `identity` now, or refuses the lease.
    pub(crate) fn latest_lease_expiry(
        &self,
        template: &LeaseTemplate,
        identity: &Identity,
    ) -> Result<Time, Refusal> {
        // Breadth and autonomy limit each lease from level 3 on.
        if self.level() < Level::THIRD {
            return Ok(Time::MAX);
        }
        // The identity may have become more autonomous since the template was declared.
        template.check_autonomy(identity)?;
        let naming = self.require_target(&template.target)?.profile().naming;
        let expiry =
            template.exception.as_ref().map(|exception| exception.ends).filter(|ends| *ends > self.now());
        // `Some(Some(_))` is a `may` that is too broad, and `None` is a role. A lease that needs the exception expires with it.
        match (template.may.as_ref().map(|permissions| permissions.too_broad_reason(naming)), expiry) {
            (Some(Some(reason)), None) => {
                let message = note!(ExceptionEnded, template.name, reason);
                refuse(Code::NotLeased, message)
            }
            (Some(Some(_)), Some(expiry)) => Ok(expiry),
            (None, Some(expiry)) if identity.autonomy == Autonomy::Autonomous => Ok(expiry),
            (Some(None) | None, _) => Ok(Time::MAX),
        }
    }

    fn is_autonomous(&self, identity: &IdentityName) -> bool {
        self.identities().get(identity).is_some_and(|identity| identity.autonomy == Autonomy::Autonomous)
    }
}
