//! Findings about keys that expire at their target before a rotation replaces them.

use super::{Finding, Kind, Severity, derive::FindingSearch, sanitize_line, wording::quote};
use crate::{
    caps,
    process::rotation::RotationStage,
    resource::{
        credential::{Version, VersionState},
        schedule::ForecastHorizon,
    },
    time::{Span, Time},
};

impl<'a> FindingSearch<'a> {
    pub(super) fn expiries_at_targets(self) -> impl Iterator<Item = Finding> + 'a {
        self.keys_expiring().chain(self.own_access_expiring())
    }

    fn keys_expiring(self) -> impl Iterator<Item = Finding> + 'a {
        self.state.versions().marked().filter_map(move |(_, version)| {
            if version.state != VersionState::Active {
                return None;
            }
            let expires = version.times.expires?;
            let warn_from = Time(expires.0.saturating_sub(caps::KEY_EXPIRY_WARNING.0));
            if self.now < warn_from {
                return None;
            }
            let (name, number) = (&version.credential, version.number);
            let owner = self.selected_owner_of(name)?;
            let (reason, next_step) = self.why_not_replaced(version, expires)?;
            let text =
                format!("Version {number} of `{name}` {}, and {reason}", self.describe_expiry(expires));
            let (object, since) = (format!("credential/{name}"), warn_from.max(version.created));
            let finding =
                Finding::new(Kind::KeyExpiring, object, since, text, next_step).with_owners([owner]);
            let critical_within = Span(expires.since(version.created).0 / 4).min(caps::KEY_EXPIRY_CRITICAL);
            Some(self.escalate(finding, expires, critical_within))
        })
    }

    fn own_access_expiring(self) -> impl Iterator<Item = Finding> + 'a {
        let unrotated = self
            .state
            .access_expiries()
            .iter()
            .filter(move |(system, _)| self.state.access_credential(system).is_none());
        unrotated.filter_map(move |(system, row)| {
            if row.expires.since(self.now) > caps::ACCESS_EXPIRY_WARNING {
                return None;
            }
            let text = format!(
                "Revolve's own access to `{system}` {}, and nothing can be rotated or revoked there \
                 without it. Declare a new secret for that access, or let Revolve rotate it with \
                 `accessFor`.",
                self.describe_expiry(row.expires)
            );
            let since = Time(row.expires.0.saturating_sub(caps::ACCESS_EXPIRY_WARNING.0)).max(row.recorded);
            let next_step = "revolve help own-logins".to_owned();
            let finding = Finding::new(Kind::KeyExpiring, system.to_string(), since, text, next_step);
            Some(self.escalate(finding, row.expires, caps::KEY_EXPIRY_CRITICAL))
        })
    }

    /// Makes the finding critical from `within` before the expiry.
    fn escalate(self, finding: Finding, expires: Time, within: Span) -> Finding {
        let since = Time(expires.0.saturating_sub(within.0)).max(finding.since);
        if since <= self.now { Finding { severity: Severity::Critical, since, ..finding } } else { finding }
    }

    /// Returns the reason and the next step, or `None` if the version will be replaced in time.
    fn why_not_replaced(self, version: &Version, expires: Time) -> Option<(String, String)> {
        let (state, name) = (self.state, &version.credential);
        if let Some(rotation) = state.blocking_rotation(name).and_then(|id| state.rotations().get(&id)) {
            let is_late = expires.since(self.now).0 <= version.expiry_margin(expires).0 / 2
                || rotation.stage == RotationStage::Quarantined
                || rotation.from == Some(version.number)
                    && (rotation.progress.retry.count > 1
                        || self.now.since(rotation.started) >= expires.since(self.now))
                || rotation.deferred_until.max(rotation.job_wait_until).max(rotation.held_until)
                    >= Some(expires);
            if is_late || rotation.from == Some(version.number) {
                let (id, failure) = (rotation.id, rotation.progress.retry.last_failure.as_ref());
                let error = failure.map(|it| sanitize_line(&it.message.describe())).unwrap_or_default();
                let cause = quote("Its last error was", &error);
                return is_late.then(|| {
                    (
                        format!(
                            "rotation {id} has not finished replacing it. Find out what the rotation waits \
                             for.{cause}"
                        ),
                        format!("revolve rotation get {id}"),
                    )
                });
            }
        }
        let Some(schedule) = state.schedule_of(name) else {
            return Some((
                "no schedule rotates it. Declare a schedule for the credential.".to_owned(),
                "revolve help rotations".to_owned(),
            ));
        };
        let identity = &state.credentials().get(name)?.identity;
        if state.is_locked(identity) {
            return Some((
                format!("its identity `{identity}` is locked. Unlock it once that is safe."),
                format!("revolve identity unlock {identity} --reason REASON"),
            ));
        }
        if state.is_held(name, state.next_version(name)) {
            let reason = "the credential is on hold. Find the revocation that holds it, and undo that with \
                          `revolve revocation lift ID --reason REASON`.";
            return Some((reason.to_owned(), "revolve revocation list".to_owned()));
        }
        let horizon = ForecastHorizon { from: self.now, until: expires, max_per_schedule: 1 };
        let planned = state.forecast(state.cron_rules(), self.now, horizon, [schedule]).pop();
        let reason = match planned.map(|run| (run.at, run.deferred_by)) {
            Some((at, _)) if at < expires => return None,
            _ if schedule.paused.is_some() => "is paused".to_owned(),
            Some((_, Some(deferred_by))) => format!("cannot run before then because of {deferred_by}"),
            Some((_, None)) | None => "does not run before then".to_owned(),
        };
        Some((format!("schedule `{}` {reason}.", schedule.name), format!("revolve rotate {name}")))
    }
}
