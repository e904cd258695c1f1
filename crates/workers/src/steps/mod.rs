//! The steps of rotations and grants. Each calls the target and the stores, and turns the responses into an outcome.
//! The simulation runs the same code with simulated tools.
//!
//! A *place* is a server, account or consumer address where a login works. To *sever* a login is to close its sessions.

mod bulk_ending;
mod certificate;
mod check;
mod former_server;
mod grant;
mod grant_comparison;
mod grant_proof;
mod health;
mod inherited;
mod internal;
mod key_lookup;
pub(crate) mod key_ring;
mod keys;
pub mod lost_users;
mod lost_value;
mod open_sessions;
mod own_keys;
mod placeholder;
mod places;
mod proof;
mod proxy;
mod publish;
mod readers;
mod reissued;
mod revived;
mod rights;
mod rollback;
mod rotation;
mod steady;
mod stores;
mod survivor;
mod usage;
mod watch;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
pub use bulk_ending::end_together;
pub use check::{
    TargetCheckReport, check, check_with_report, list_logins, list_user_databases, list_user_rights,
    probe_login, read_access_expiry, read_store_access_expiry, survey_target, try_login,
};
pub use former_server::{ControlledPlaces, FormerLogin, FormerRefusal, end_at_former_server};
pub use grant_proof::TestedLeases;
pub use health::{test_store_access, test_target_access};
pub use internal::is_internal;
pub use key_lookup::{AdoptedKey, KeyMatchError, find_adopted_key, read_key_times};
use model::{
    process::attempt::{FailureClass, Step, StepFailure, StepOutcome, UnfinishedStep},
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
    time::Span,
};
pub use places::list_places;
use provider_sdk::{
    Capabilities, ClosedSessions, Effect, Fault, FaultCause, KeyRules, Login, Material, NodeSettings,
    Password, Provider, ValueOrigin, store::Store, target,
};
use rand::{
    RngExt as _,
    distr::{Alphanumeric, SampleString},
};
pub use revived::find_revived;
pub use rights::{declared_change, read_rights};
pub use rotation::describe_foreign_user;
pub use stores::{RepairMode, StoreCheckReport, check_stores};
pub use usage::measure_usage;

use crate::{
    crash::crash_point,
    deadline::timeout,
    placement,
    placement::StorePlacement,
    retry,
    task::{RotationContext, StepSubject, StepTask},
    thread_pool,
};

/// The length of the last part of a temporary user's name, which has the cluster's mark and random characters. With a
/// number of ten digits, the name still fits MySQL's limit of 32 characters.
const NAME_SUFFIX_LENGTH: usize = 10;
/// The bounds of the pause between checks for a delayed change.
const POLL_INTERVALS: (Span, Span) = (Span(100), Span::seconds(15));

/// The side effects that steps need. The simulation replaces them.
#[async_trait]
pub trait StepTools: Send + Sync {
    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault>;

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault>;

    /// An unknown kind has no rules. [`StepTools::capabilities`] reports it.
    fn key_rules(&self, target: &Target) -> KeyRules {
        target::find_target_kind(&target.provider).map(|kind| kind.key_rules(target)).unwrap_or_default()
    }

    fn lists_sessions(&self, target: &Target) -> bool {
        target::find_target_kind(&target.provider).is_ok_and(target::TargetKind::can_list_sessions)
    }

    /// See [`target::TargetKind::key_name`].
    fn key_name(&self, target: &Target, login: &Login) -> Option<String> {
        target::find_target_kind(&target.provider).ok()?.key_name(login)
    }

    async fn store(&self, placement: &StorePlacement) -> Result<Box<dyn Store>, Fault>;

    /// Generates a value that is not a password, if the target's kind has such values.
    fn generate_value(&self, target: &Target) -> Result<Option<Material>, Fault> {
        target::find_target_kind(&target.provider).map_or(Ok(None), |kind| kind.generate_value(target))
    }

    /// The tests that new leases may rely on. With `None`, every lease is tested.
    fn tested_leases(&self) -> Option<&'static TestedLeases> {
        None
    }

    /// Generates a fresh password.
    fn generate_password(&self, policy: &SecretPolicy) -> Password;

    /// Returns random letters and digits for a user name.
    fn random_suffix(&self) -> String;

    /// Returns a random number between 0 and 1.
    fn random_fraction(&self) -> f64;
}

/// Real targets and stores, and the thread's cryptographic generator.
#[derive(Clone, Debug, Default)]
pub struct RealTools {
    pub node: NodeSettings,
}

#[async_trait]
impl StepTools for RealTools {
    fn provider(&self, target: &Target, access: Option<&Material>) -> Result<Box<dyn Provider>, Fault> {
        target::connect(target, access, &self.node)
    }

    fn capabilities(&self, target: &Target) -> Result<Capabilities, Fault> {
        Ok(target::kind_of(target)?.capabilities(target))
    }

    async fn store(&self, placement: &StorePlacement) -> Result<Box<dyn Store>, Fault> {
        placement::open(placement, &self.node).await
    }

    fn tested_leases(&self) -> Option<&'static TestedLeases> {
        Some(&grant_proof::TESTED_LEASES)
    }

    fn generate_password(&self, policy: &SecretPolicy) -> Password {
        Password::generate(policy)
    }

    fn random_suffix(&self) -> String {
        Alphanumeric.sample_string(&mut rand::rng(), NAME_SUFFIX_LENGTH).to_lowercase()
    }

    fn random_fraction(&self) -> f64 {
        rand::rng().random()
    }
}

/// Runs one step on the thread pool, with `within` as the timeout.
pub async fn perform_step(task: StepTask, tools: Arc<dyn StepTools>, within: Duration) -> StepOutcome {
    let (task, pool_tools) = (Arc::new(task), Arc::clone(&tools));
    let pool_task = Arc::clone(&task);
    let result = thread_pool::run(task.secrets(), async move {
        let outcome = timeout(within, step(&pool_task, &*pool_tools)).await;
        outcome.unwrap_or_else(|_| timeout_outcome(&pool_task, &*pool_tools, within))
    });
    result.await.unwrap_or_else(|fault| failure_outcome(&task, &*tools, fault))
}

/// Runs one step without a timeout.
pub async fn step(task: &StepTask, tools: &dyn StepTools) -> StepOutcome {
    let outcome = match &task.subject {
        StepSubject::Rotation(rotation) => {
            crash_point!("{}.before", task.step.as_str());
            #[cfg(debug_assertions)]
            crate::crash::pause_before(task.step.as_str()).await;
            let direct = proxy::bypass(task, rotation);
            let outcome = match &rotation.ring {
                Some(ring) => Box::pin(key_ring::step(task, rotation, ring, tools)).await,
                None => rotation::step(direct.as_ref().unwrap_or(task), rotation, tools).await,
            };
            crash_point!("{}.after", task.step.as_str());
            outcome
        }
        StepSubject::Grant(grant) => {
            crash_point!("grant.{}.before", task.step.as_str());
            let outcome = grant::step(task, grant, tools).await;
            crash_point!("grant.{}.after", task.step.as_str());
            outcome
        }
    };
    outcome.unwrap_or_else(|fault| failure_outcome(task, tools, fault))
}

/// The outcome of a step that timed out, whose effect is unknown.
#[must_use]
pub fn timeout_outcome(task: &StepTask, tools: &dyn StepTools, within: Duration) -> StepOutcome {
    let message = format!("timed out after {} ms", within.as_millis());
    failure_outcome(task, tools, Fault { effect: Effect::Unknown, ..Fault::retryable(message) })
}

/// Caps the retry delay once the target has changed: a consumer may be locked out, or a revoked login still work. The cap is
/// highest for a refused admin login, since frequent retries could lock the account.
const fn max_retry_delay(class: FailureClass) -> Span {
    match class {
        FailureClass::Retryable | FailureClass::Unreachable => Span::seconds(15),
        FailureClass::RejectedByTarget | FailureClass::Permanent => Span::minutes(1),
        FailureClass::WrongCredential => Span::minutes(5),
    }
}

/// Whether a retirement or a rollback with an unknown effect could end a later value if the target carried it out late.
/// Neither a request that was finally rejected can do that, nor one that names a single issued key.
fn may_end_later_value(task: &StepTask, tools: &dyn StepTools, fault: &Fault) -> bool {
    let StepSubject::Rotation(rotation) = &task.subject else { return false };
    let is_by_id = matches!(rotation.strategy, Strategy::Overlapping { .. })
        && tools.capabilities(&task.target).is_ok_and(|it| it.origin == ValueOrigin::Issued);
    rotation.proof.repeats_lost_ending
        && rotation.ring.is_none()
        && fault.class.is_transient()
        && !fault.is_at_store
        && !is_by_id
}

/// Converts a fault to an outcome. Only a step that changes a login can have an unknown outcome.
fn failure_outcome(task: &StepTask, tools: &dyn StepTools, fault: Fault) -> StepOutcome {
    match (task.step, fault.effect) {
        (Step::Install, Effect::Unknown) => StepOutcome::Unknown { message: fault.message.into() },
        (Step::Retire | Step::Rollback, Effect::Unknown) if may_end_later_value(task, tools, &fault) => {
            StepOutcome::Unknown { message: fault.message.into() }
        }
        _ => StepOutcome::Failed {
            retry_after: retry_delay(task, tools, fault.class),
            failure: StepFailure {
                class: fault.class,
                message: fault.message.into(),
                is_at_store: fault.is_at_store,
                kept: None,
                has_partial_login: fault.cause == Some(FaultCause::PartialLogin),
            },
        },
    }
}

fn retry_delay(task: &StepTask, tools: &dyn StepTools, class: FailureClass) -> Span {
    let wait = retry::delay(task.failures, class, tools.random_fraction());
    if runs_after_install(task.step) { wait.min(max_retry_delay(class)) } else { wait }
}

const fn runs_after_install(step: Step) -> bool {
    match step {
        Step::Verify
        | Step::Publish
        | Step::Retire
        | Step::Sever
        | Step::ProveRefused
        | Step::Rollback
        | Step::Remove => true,
        Step::Prepare | Step::Install | Step::Probe | Step::Watch => false,
    }
}

/// Returns an outcome that repeats the step, unless the target's declared `delay` has passed. The pause is a quarter of
/// the time waited so far. `change` completes "the target can take 5m to …".
fn wait_for_delay(rotation: &RotationContext, delay: Span, change: &str) -> Option<StepOutcome> {
    (rotation.waited < delay).then(|| {
        StepOutcome::Unfinished(UnfinishedStep::Waiting {
            note: format!("the target can take {delay} to {change}"),
            retry_after: Span(rotation.waited.0 / 4).clamp(POLL_INTERVALS.0, POLL_INTERVALS.1),
        })
    })
}

fn done(note: impl Into<String>) -> StepOutcome {
    StepOutcome::Done { note: note.into() }
}

fn describe_closed_sessions(closed: &ClosedSessions) -> String {
    let mut text = match closed.count {
        0 if closed.is_uncounted => {
            "connections cannot be counted, and are logged out at their next command".to_owned()
        }
        1 => "1 session closed".to_owned(),
        count => format!("{count} sessions closed"),
    };
    if closed.is_spared {
        text.push_str("; open connections are not closed, because the same user has the new password");
    }
    for (place, reason) in &closed.missed {
        text.push_str(&format!("; not at {place}: {reason}"));
    }
    text
}

/// Joins the notes in order, without duplicates.
fn join_notes(notes: Vec<String>) -> String {
    let mut seen = BTreeSet::new();
    let notes: Vec<_> = notes.into_iter().filter(|note| seen.insert(note.clone())).collect();
    notes.join("; ")
}

fn no_such_step(step: Step, subject: &str) -> Fault {
    Fault::permanent(format!("a {subject} has no step `{}`", step.as_str()))
}

#[cfg(test)]
mod tests {
    use super::{ClosedSessions, describe_closed_sessions};

    #[test]
    fn a_note_names_the_sessions_that_were_spared_or_not_counted() {
        for (is_uncounted, is_spared) in [(false, false), (false, true), (true, false), (true, true)] {
            let note =
                describe_closed_sessions(&ClosedSessions { is_uncounted, is_spared, ..Default::default() });
            assert_eq!(note.contains("cannot be counted"), is_uncounted, "{note}");
            assert_eq!(note.contains("are not closed"), is_spared, "{note}");
        }
    }
}
