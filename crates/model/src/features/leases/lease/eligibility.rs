//! Decides which template issues a lease to an identity, for how long, and how often.

use crate::{
    State,
    apply::{check, refuse},
    caps,
    features::leases::task::TaskLogin,
    feed::event::RevocationSubject,
    level::Level,
    name::{GrantId, IdentityName, TargetName},
    note::note,
    process::grant::Grant,
    refusal::{Code, Refusal},
    resource::{identity::Identity, template::LeaseTemplate},
    time::{Span, Time},
};

impl State {
    /// Checks that `identity` may have this lease now, and returns the template and the ttl.
    pub(crate) fn check_lease_allowed(
        &self,
        identity: &IdentityName,
        target: &TargetName,
        role: &str,
        ttl: Span,
    ) -> Result<(&LeaseTemplate, Span), Refusal> {
        let identity_row = self.require_identity(identity)?;
        self.require_target(target)?;
        let now = self.now();
        let until = self.check_review_current(identity_row, now)?;
        self.check_unlocked(identity)?;
        let template = self.find_lease_template(identity, target, role)?;
        if !template.is_in_window(self.cron_rules(), now) {
            return refuse(Code::OffSchedule, note!(TemplateClosed, template.name));
        }
        let until = until.min(self.latest_lease_expiry(template, identity_row)?);
        let max_ttl = template.max_ttl_for(identity_row, now);
        // A ttl of 0 selects the maximum.
        let is_too_short = ttl != Span(0) && ttl < caps::GRANT_MIN;
        if is_too_short && !self.calls_short_ttl_too_long_below_level_6() {
            check::span_in_range("ttl", ttl, caps::GRANT_MIN, max_ttl)?;
        }
        if ttl > max_ttl || is_too_short {
            let message =
                format!("template `{}` allows `{identity}` {max_ttl} at most, not {ttl}", template.name);
            return refuse(Code::LeaseTooLong, message);
        }
        let ttl = if ttl == Span(0) { max_ttl } else { ttl };
        // A lease must not outlive the identity's review date, or an exception that the lease depends on.
        Ok((template, ttl.min(until.since(now))))
    }

    /// The ttl that a lease would get if issued or renewed at `now`. A `requested` ttl of 0 selects the template's
    /// maximum.
    #[must_use]
    pub fn effective_lease_ttl(
        &self,
        identity: &IdentityName,
        login: &TaskLogin,
        task: &str,
        requested: Span,
        now: Time,
    ) -> Span {
        let template = self.find_lease_template(identity, &login.target, &login.role).ok();
        let Some((identity_row, template)) = self.identities().get(identity).zip(template) else {
            return requested;
        };
        let ttl = if requested == Span(0) { template.max_ttl_for(identity_row, now) } else { requested };
        let task_end = self.step_for_login(task, identity, login).ok().flatten().map(|(task, _)| task.ends);
        let ends = task_end.into_iter().chain([self.needed_until(identity_row)]);
        ends.filter(|end| *end > now).map(|end| end.since(now)).fold(ttl, Span::min)
    }

    /// Checks that the identity's review is not overdue, and returns when it is due.
    pub(crate) fn check_review_current(&self, identity: &Identity, now: Time) -> Result<Time, Refusal> {
        let until = self.needed_until(identity);
        if until <= now {
            let message =
                format!("nobody has said since {until} that identity `{}` is needed", identity.name);
            return refuse(Code::ReviewOverdue, message);
        }
        Ok(until)
    }

    pub(crate) fn check_unlocked(&self, identity: &IdentityName) -> Result<(), Refusal> {
        if self.is_locked(identity) {
            return refuse(Code::IdentityLocked, format!("identity `{identity}` is on hold"));
        }
        Ok(())
    }

    /// Whether `identity` can use this login only through a gate.
    #[must_use]
    pub fn is_gated(&self, identity: &IdentityName, login: &TaskLogin) -> bool {
        self.find_lease_template(identity, &login.target, &login.role)
            .is_ok_and(|template| !template.gates.is_empty())
    }

    fn find_lease_template(
        &self,
        identity: &IdentityName,
        target: &TargetName,
        role: &str,
    ) -> Result<&LeaseTemplate, Refusal> {
        let templates = || {
            self.templates().values().filter(|template| template.target == *target && template.role == role)
        };
        templates().find(|template| template.identities.contains(identity)).ok_or_else(|| {
            let message = match templates().next() {
                Some(other) => note!(TemplateForOthers, other.name, identity),
                None => note!(NoTemplateForRole, role, target),
            };
            Refusal::from_note(Code::NotLeased, message)
        })
    }

    /// Checks that a template offers this login to `identity`, regardless of the template's schedule.
    pub(crate) fn check_lease_template_exists(
        &self,
        identity: &IdentityName,
        target: &TargetName,
        role: &str,
    ) -> Result<(), Refusal> {
        self.find_lease_template(identity, target, role).map(drop)
    }

    /// Enforces the template's limits on its concurrent leases, and on each identity's leases per minute.
    pub(super) fn check_lease_limits(
        &self,
        template: &LeaseTemplate,
        identity: &IdentityName,
    ) -> Result<(), Refusal> {
        let count_open = || self.open_leases().filter(|(_, lease)| lease.template == template.name).count();
        if template.at_once > 0
            && let open_count = count_open()
            && open_count >= template.at_once as usize
        {
            let message = format!("there are {open_count} leases of template `{}` already", template.name);
            return refuse(Code::TooManyLeases, message);
        }
        if template.per_minute == 0 {
            return Ok(());
        }
        let minute_ago = Time(self.now().0.saturating_sub(Span::minutes(1).0));
        let is_shared = self.shares_lease_rate_below_level_6();
        let is_counted = |grant: &Grant| {
            grant.lease.as_ref().is_some_and(|lease| {
                lease.template == template.name && (is_shared || lease.identity == *identity)
            })
        };
        let count_since = |start: Time| {
            let newest_first = self.grants().range(GrantId::FIRST_LEASE..).rev();
            newest_first
                .take_while(|(_, grant)| grant.requested > start)
                .filter(|(_, grant)| is_counted(grant))
                .count()
        };
        let is_full = |count: usize| count >= template.per_minute as usize;
        // Leases from before an unlock do not count. Finding that unlock scans all revocations, so it comes second.
        if is_full(count_since(minute_ago))
            && is_full(count_since(minute_ago.max(self.last_unlocked_at(identity))))
        {
            let message = note!(TemplateRateExceeded, template.name, template.per_minute);
            return refuse(Code::LeaseBurst, message);
        }
        Ok(())
    }

    /// When the last hold on an identity was lifted. Below feature level 3, an unlock does not reset the rate limit.
    fn last_unlocked_at(&self, identity: &IdentityName) -> Time {
        if self.level() < Level::THIRD {
            return Time(0);
        }
        let holds = self
            .revocations()
            .values()
            .filter(|revocation| revocation.subject == RevocationSubject::Identity(identity.clone()));
        holds.filter_map(|revocation| Some(revocation.lifted.as_ref()?.0)).max().unwrap_or_default()
    }
}
