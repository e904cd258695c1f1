//! Describes the progress of an incident, and what it waits for.

use super::{Leak, LeakedSecret, SecretStatus, status::REFUSED_SO_FAR};
use crate::{
    State,
    features::leaks::fingerprint::FingerprintMatch,
    name::ConsumerName,
    process::{attempt::Job, rotation::RotationStage},
    resource::credential::LeakAction,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeakProgress {
    pub secret: LeakedSecret,
    pub state: LeakState,
    /// What the incident waits for, with the next step.
    pub detail: String,
    pub awaited_consumers: Vec<ConsumerName>,
    /// Whether nothing is left but the target's delay before the refusal is final.
    pub is_refused_so_far: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeakState {
    /// A person must act.
    Open,
    Responding,
    Closed,
}

impl LeakState {
    crate::enum_names! {
        Open = "open",
        Responding = "responding",
        Closed = "closed",
    }
}

impl State {
    #[must_use]
    pub fn leak_progress(&self, leak: &Leak) -> LeakProgress {
        let secret = self.leaked_secret(&leak.found, None);
        if leak.closed_at.is_none() {
            let (state, detail) = self.describe_open_leak(leak, secret.status);
            let awaited_consumers: Vec<_> = self.consumers_awaited_by(leak).cloned().collect();
            let is_refused_so_far = self.is_refused_so_far(&leak.found)
                && awaited_consumers.is_empty()
                && (leak.replacement.is_some()
                    || self.leaked_credential(&leak.found).is_none_or(|row| row.rotation.is_none()));
            return LeakProgress { secret, state, detail, awaited_consumers, is_refused_so_far };
        }
        let (state, detail) = match self.recorded_leak_finding(leak.id) {
            Some(id) => {
                let step =
                    self.manual_leak_step(&leak.found).unwrap_or_else(|| "disable it at the target".into());
                let close = format!("then run `revolve finding close {id} --reason REASON`");
                let detail = match self.describe_exceptions(&leak.found) {
                    Some(exceptions) => format!("{exceptions}: end its access there, {close}"),
                    None => format!("Revolve cannot revoke it: {step}, {close}"),
                };
                (LeakState::Open, detail)
            }
            None => match self.doubt_about_refusal(&leak.found) {
                Some(doubt) => (LeakState::Open, format!("{}: {}", doubt.reason, doubt.next_step)),
                None => self.describe_closed_leak(&leak.found, secret.status),
            },
        };
        LeakProgress { secret, state, detail, awaited_consumers: Vec::new(), is_refused_so_far: false }
    }

    /// An incident does not count as closed while its value is back, as after a restore of the target.
    fn describe_closed_leak(&self, found: &FingerprintMatch, status: SecretStatus) -> (LeakState, String) {
        match self.leaked_version(found) {
            Some(version) if version.is_revived() => (
                LeakState::Responding,
                "it was enabled again: waiting for the target to refuse it".to_owned(),
            ),
            Some(version) if status == SecretStatus::Unknown && self.has_revival_finding(version) => {
                (LeakState::Open, "it may work again at the target: see `revolve finding list`".to_owned())
            }
            Some(_) | None => (LeakState::Closed, String::new()),
        }
    }

    fn describe_open_leak(&self, leak: &Leak, status: SecretStatus) -> (LeakState, String) {
        let works = status == SecretStatus::Works;
        let rotation =
            self.leaked_credential(&leak.found).and_then(|row| self.rotations().get(&row.rotation?));
        let revoke_by = if works { leak.revoke_by } else { None };
        let deadline = match revoke_by {
            Some(_) if self.would_lock_out(leak) => {
                "; Revolve logs in with it, so it is revoked only after its replacement".to_owned()
            }
            Some(_)
                if self.leaked_version(&leak.found).is_some_and(|version| self.protects_data(version)) =>
            {
                "; it encrypts data, so it is retired only after that data is re-encrypted".to_owned()
            }
            Some(at) => format!("; the leaked version will be revoked no later than {at}"),
            None => String::new(),
        };
        let open = |text: &str| (LeakState::Open, format!("{text}{deadline}"));
        let responding = |text: &str| (LeakState::Responding, format!("{text}{deadline}"));
        let revoke = format!("`revolve leak revoke --incident {}`", leak.id);
        if works && let Some(refusal) = &leak.refusal {
            let refusal = refusal.describe();
            return open(&format!("not revoked, because {refusal}: replace it, then run {revoke}"));
        }
        if works && leak.action == LeakAction::Alert {
            return open(&format!("the policy only alerts: revoke it with {revoke}"));
        }
        if self.credential_open_only_at_gates(leak).is_some() {
            return open(
                "a gate accepts it: give the application and the listener's `password.file` a new password",
            );
        }
        if self.is_observing() {
            return open("waiting for `revolve cluster snapshot confirm` after a restore");
        }
        match rotation.map(|rotation| (rotation.id, rotation.stage)) {
            Some((id, RotationStage::Quarantined)) => {
                open(&format!("the rotation has stopped: see `revolve rotation get {id}`"))
            }
            Some((id, _)) if self.pending_manual_step(Job::Rotation(id)).is_some() => {
                open(&format!("waiting for a manual step: see `revolve rotation get {id}`"))
            }
            None if works => {
                open("no rotation is replacing it: lift any hold, or run `revolve schedule trigger`")
            }
            _ if self.open_listener_of(&leak.found.subject).is_some() && !works => {
                responding("waiting for a gate to refuse it")
            }
            _ if self.is_refused_so_far(&leak.found) => responding(REFUSED_SO_FAR),
            _ if status == SecretStatus::Ending => {
                let failure = rotation.and_then(|rotation| rotation.progress.retry.last_failure.as_ref());
                let cause = failure.map(|it| format!("; the last attempt failed: {}", it.message.describe()));
                responding(&format!("waiting for the target to refuse it{}", cause.unwrap_or_default()))
            }
            _ if leak.replacement.is_none() => responding("waiting for the replacement"),
            _ => responding("waiting for its users to switch"),
        }
    }
}
