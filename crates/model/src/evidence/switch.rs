//! Decides whether applications have really switched to a rotation's new login.
//!
//! A consumer may acknowledge a new login although its application ignores it and keeps the old one. Retiring the old
//! login would then lock the application out. So a rotation collects two kinds of evidence:
//!
//! - `acknowledgement`: what each consumer checked before it acknowledged. Some checks are *weak*, such as the fact that
//!   the process is still alive.
//! - `use_check`: whether the target shows a session with the new login.
//!
//! The switch is *in doubt* if an acknowledgement is weak, and no login from a rotation of the credential has ever been seen
//! in use. If the schedule sets `requireUse`, the rotation then keeps the old login and searches for that *first use*.

mod acknowledgement;
mod use_check;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::{
    acknowledgement::AckBasis,
    use_check::{UseCheck, UseCheckResult, describe_login_use},
};
use crate::{
    State, caps,
    name::{ConsumerName, CredentialName},
    process::rotation::{Rotation, RotationStage},
    resource::consumer::Consumer,
    time::{Span, Time},
};

const MIN_SEARCH_PAUSE: Span = Span(100);
/// The pause between searches is the time that has passed since the end of [`caps::FIRST_USE_SEARCH`], divided by this.
const SEARCH_PAUSE_DIVISOR: u64 = 50;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SwitchEvidence {
    /// The basis and the time of each required consumer's latest acknowledgement.
    pub acknowledgements: BTreeMap<ConsumerName, (AckBasis, Time)>,
    pub use_check: Option<UseCheck>,
}

impl State {
    /// Whether an application may be ignoring the new login, and the target could still show that it uses it.
    #[must_use]
    pub fn is_switch_in_doubt(&self, rotation: &Rotation) -> bool {
        let has_weak_acknowledgement = rotation.acknowledgements().any(|(_, basis, _)| basis.is_weak());
        if !has_weak_acknowledgement || self.was_seen_in_use(&rotation.credential) {
            return false;
        }
        let credential = self.credentials().get(&rotation.credential);
        let has_two_logins =
            rotation.ring.is_none() && credential.is_some_and(|row| row.strategy.has_overlap());
        let is_aborted = rotation.reverting.is_some();
        let may_still_be_seen =
            rotation.use_check().is_none_or(|check| check.result == UseCheckResult::NotSeen);
        has_two_logins && !is_aborted && may_still_be_seen
    }

    /// Whether the old version is kept until the new one is seen in use.
    #[must_use]
    pub fn awaits_first_use(&self, rotation: &Rotation) -> bool {
        rotation.stage == RotationStage::Drain
            && self.schedule_of(&rotation.credential).is_some_and(|schedule| schedule.settings.require_use)
            && self.is_switch_in_doubt(rotation)
    }

    /// Explains why the old version is kept and how to go on, once the first search for the new version has ended.
    #[must_use]
    pub fn first_use_advice(&self, rotation: &Rotation) -> Option<String> {
        let check = rotation.use_check()?;
        let has_searched = check.at.since(check.began) >= caps::FIRST_USE_SEARCH;
        let waits_only_for_use = rotation.is_acknowledged && self.awaits_first_use(rotation);
        if !has_searched || !waits_only_for_use {
            return None;
        }
        let (id, name, old) = (rotation.id, &rotation.credential, rotation.from?);
        let was_old_login_seen = rotation.last_used.is_some() || !rotation.used_by.is_empty();
        let old_use = if was_old_login_seen {
            ""
        } else {
            " No client has been seen with the old login either, but short sessions, such as a cron job's, can be missed."
        };
        Some(format!(
            "no application has been seen with the new login of `{name}`, so Revolve keeps the old login.{old_use} \
             Send the application some requests, or run it with a `--check`. If you know that it reads the login that \
             Revolve delivers, finish with `revolve revoke {name}@{old} --reason-code superseded`, and turn off the \
             schedule's `policy.requireUse` so that later rotations do not wait. To go back, run \
             `revolve rotation abort {id} --reason REASON`"
        ))
    }

    /// Whether nothing has ever read the consumer's feed or one of its credentials under its name.
    #[must_use]
    pub fn has_never_connected(&self, consumer: &Consumer) -> bool {
        let has_read = |name: &CredentialName| {
            let activity =
                self.credentials().get(name).and_then(|row| self.identity_activities().get(&row.identity));
            activity.is_some_and(|activity| activity.readers.get(name) == Some(&consumer.name))
        };
        let has_used_feed = consumer.last_answer.is_some()
            || consumer.delivered > consumer.since
            || self.running_instances(&consumer.name).next().is_some();
        !consumer.channel.has_server_cursor()
            && !has_used_feed
            && !consumer.subscription.credentials.iter().any(has_read)
    }

    /// The pause before the next search. It is short at first, so that few short sessions are missed, and then grows.
    pub(crate) fn first_use_pause(&self, rotation: &Rotation) -> Span {
        if self.is_searching(rotation) {
            return MIN_SEARCH_PAUSE;
        }
        let searched = rotation.use_check().map_or(Span(0), |check| self.now().since(check.began));
        let overtime_ms = searched.0.saturating_sub(caps::FIRST_USE_SEARCH.0);
        Span(overtime_ms / SEARCH_PAUSE_DIVISOR).clamp(MIN_SEARCH_PAUSE, caps::WATCH_INTERVAL)
    }
}
