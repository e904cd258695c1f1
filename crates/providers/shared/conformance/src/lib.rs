//! A conformance test for every kind of target. It checks what rotations, revocations and grants rely on, against a
//! real server with dedicated accounts. `revolve target test` runs it for `exec` and `http` targets and for recipes.

#![expect(clippy::wildcard_enum_match_arm, reason = "every outcome but the expected one is reported")]

mod error;
mod trial_rotation;
mod unreachable;

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use async_trait::async_trait;
pub use error::BoxError;
use error::CheckError;
use model::{
    process::attempt::{FailureClass, Step, StepOutcome},
    resource::{
        credential::Strategy,
        target::{SecretPolicy, Target},
    },
};
use provider_sdk::{
    IssueSeverity, Login, Material, Password, PreflightIssue, Probe, Requirements, ValueOrigin,
    preflight::fail_if_blocking, target::find_target_kind,
};
use tokio::net::TcpSocket;
use trial_rotation::TrialRotation;
use workers::steps::StepTools;

/// An account that no target has.
const UNKNOWN_ACCOUNT: &str = "revolve_nobody_has_this_name";
/// Delays after which an install is abandoned, to imitate a node crash. Most installs finish before the last one.
const INTERRUPT_AFTER_MS: [u64; 6] = [0, 1, 4, 12, 40, 120];

pub struct ConformanceSuite<'a> {
    /// The declared target. If it has break-glass roles, temporary users are tested too.
    pub target: Target,
    pub access: Option<Material>,
    /// The accounts to rotate. They are left without a working login.
    pub strategy: Strategy,
    pub tools: Arc<dyn StepTools>,
    /// Opens sessions as an application does. Without it, the session checks are skipped.
    pub application: Option<&'a dyn TestApplication>,
    /// Stops a server of the target for a while. Without it, the outage check is skipped.
    pub outage: Option<&'a dyn ServerOutage>,
    /// Timeout of one attempt at a step.
    pub step_timeout: Duration,
}

/// A client that uses a login.
#[async_trait]
pub trait TestApplication: Send + Sync {
    async fn open(&self, login: &Login) -> Result<Box<dyn ApplicationSession>, BoxError>;
}

#[async_trait]
pub trait ApplicationSession: Send {
    async fn is_alive(&mut self) -> bool;
}

/// A server of the target that can be stopped and restarted.
#[async_trait(?Send)]
pub trait ServerOutage {
    /// Stops the server abruptly.
    async fn begin(&self) -> Result<(), BoxError>;

    /// Restarts the server with its previous data, and returns once it responds.
    async fn end(&self) -> Result<(), BoxError>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckReport {
    /// The property that was checked.
    pub check: &'static str,
    pub verdict: CheckVerdict,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckVerdict {
    /// The property holds. Contains what was observed.
    Passed(String),
    /// The property does not hold. Contains the reason.
    Failed(String),
    /// The check could not run, for this reason.
    Skipped(String),
}

type CheckResult = Result<CheckVerdict, CheckError>;

impl ConformanceSuite<'_> {
    /// Runs the checks in order and reports each. Stops after a failure that later checks depend on.
    pub async fn run(&self, report: &mut (dyn FnMut(&CheckReport) + Send)) -> Vec<CheckReport> {
        self.run_from(&[], report).await
    }

    /// Like [`Self::run`], but is given the accounts' working values in their order, and adopts the first. A token that
    /// rotates itself needs one, and a recipe whose accounts always have a value needs one for each account.
    pub async fn run_from(
        &self,
        values: &[Material],
        report: &mut (dyn FnMut(&CheckReport) + Send),
    ) -> Vec<CheckReport> {
        let mut trial = TrialRotation::new(self);
        let initial_values = trial.values_at_target().await.ok();
        let first_value = values.first();
        let lacks_value = trial.would_replace_existing_value(initial_values.as_deref())
            && !trial.covers_every_account(values).await;
        let (mut checks, mut reports) = (CHECKS, Vec::new());
        if first_value.is_some() || lacks_value || trial.rules().rotates_itself {
            // No candidate can be prepared before the value is adopted.
            checks.sort_by_key(|check| {
                !matches!(check, ConformanceCheck::MissingAccount | ConformanceCheck::FirstLogin)
            });
        }
        for check in checks {
            let (name, result) = if lacks_value && matches!(check, ConformanceCheck::FirstLogin) {
                let accounts = self.strategy.usernames().join("` and `");
                ("the account is a spare one", Err(CheckError::ExistingValueNotGiven { accounts }))
            } else {
                self.run_check(check, first_value, &mut trial).await
            };
            let verdict = result.unwrap_or_else(|error| CheckVerdict::Failed(error.to_string()));
            let must_stop = check.is_prerequisite() && matches!(verdict, CheckVerdict::Failed(_));
            let check_report = CheckReport { check: name, verdict };
            report(&check_report);
            reports.push(check_report);
            if must_stop {
                // Leftover values would make the next run fail.
                if let Err(error) = trial.clean_up(initial_values.as_deref()).await {
                    let cleanup = CheckReport {
                        check: "a failed test run leaves nothing behind",
                        verdict: CheckVerdict::Failed(error.to_string()),
                    };
                    report(&cleanup);
                    reports.push(cleanup);
                }
                break;
            }
        }
        reports
    }

    async fn run_check(
        &self,
        check: ConformanceCheck,
        first_value: Option<&Material>,
        trial: &mut TrialRotation<'_>,
    ) -> (&'static str, CheckResult) {
        match check {
            ConformanceCheck::MissingAccount => (
                "a missing account is reported before anything changes",
                self.check_missing_account(trial, first_value).await,
            ),
            ConformanceCheck::FailureClasses => (
                "wrong admin credentials are distinguished from an unreachable target",
                self.check_failure_classes(trial).await,
            ),
            ConformanceCheck::FirstLogin => (
                "a first login works, and a wrong one is refused",
                check_first_login(trial, first_value).await,
            ),
            ConformanceCheck::Overlap => {
                ("the old login works until it is retired", self.check_overlap(trial).await)
            }
            ConformanceCheck::Retire => {
                ("a retired login is refused, and its sessions are closed", self.check_retire(trial).await)
            }
            ConformanceCheck::RefusesEverything => {
                ("a target that refuses everything proves nothing", trial.check_refusal_of_everything().await)
            }
            ConformanceCheck::Disagreement => {
                ("results count only once the servers agree", trial.check_disagreement().await)
            }
            ConformanceCheck::Revival => {
                ("an old value that comes back is ended again", trial.check_revival().await)
            }
            ConformanceCheck::Rights => {
                ("a value's rights survive two rotations", trial.check_rights().await)
            }
            ConformanceCheck::InterruptedInstall => (
                "an install that is interrupted at any point can be completed",
                check_interrupted_install(trial).await,
            ),
            ConformanceCheck::LostResponse => (
                "a lost response leaves one value, and it is recorded",
                self.check_lost_response(trial).await,
            ),
            ConformanceCheck::Rollback => {
                ("a rollback restores the previous login", check_rollback(trial, &self.strategy).await)
            }
            ConformanceCheck::UnrecordedValue => {
                ("an unrecorded value is detected", self.check_unrecorded_value(trial).await)
            }
            ConformanceCheck::TemporaryUser => {
                ("a temporary user is created, revoked and removed", self.check_temporary_user(trial).await)
            }
            ConformanceCheck::Outage => {
                ("an unreachable server does not block the others", self.check_outage(trial).await)
            }
            ConformanceCheck::Revocation => {
                ("a revoked login is refused everywhere", check_revocation(trial).await)
            }
            ConformanceCheck::NoLeakedSecrets => ("no message contains a secret", Ok(trial.check_no_leaks())),
        }
    }

    async fn check_missing_account(
        &self,
        trial: &mut TrialRotation<'_>,
        first_value: Option<&Material>,
    ) -> CheckResult {
        let is_described =
            find_target_kind(&self.target.provider).is_ok_and(|kind| kind.rights_comparison().is_described());
        if is_described && let Some(value) = first_value {
            trial.identify(value.clone()).await?;
        }
        let provider = self.provider(self.access.as_ref())?;
        let unknown_account = match &self.strategy {
            Strategy::SingleUser { .. } => Strategy::SingleUser { username: UNKNOWN_ACCOUNT.into() },
            Strategy::Overlapping { .. } => Strategy::Overlapping { username: UNKNOWN_ACCOUNT.into() },
            Strategy::AlternatingUsers { .. } => Strategy::AlternatingUsers {
                usernames: [UNKNOWN_ACCOUNT.into(), format!("{UNKNOWN_ACCOUNT}_2")],
            },
        };
        let requirements = |strategy| Requirements {
            break_glass_roles: &self.target.break_glass_roles,
            inherited: trial.rights.as_ref(),
            ..Requirements::rotation(strategy)
        };
        let issues = provider.check(requirements(&self.strategy)).await?;
        fail_if_blocking(&issues)?;
        let is_missing = |issue: &PreflightIssue| issue.severity > IssueSeverity::Notice;
        let message = match provider.check(requirements(&unknown_account)).await {
            Ok(unknown_account_issues) => {
                unknown_account_issues.into_iter().find(is_missing).map(|issue| issue.message)
            }
            Err(fault) => Some(fault.message),
        };
        let skipped =
            || CheckVerdict::Skipped("the target accepts any account, even one that does not exist".into());
        Ok(message.map_or_else(skipped, CheckVerdict::Passed))
    }

    async fn check_failure_classes(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let Some(access) = &self.access else {
            return Ok(CheckVerdict::Skipped("this target needs no access".into()));
        };
        let candidate = trial.prepare().await?;
        let wrong_access = with_wrong_secrets(access);
        let result = trial.install_with(&self.target, Some(wrong_access), &candidate).await;
        match &result {
            StepOutcome::Failed { failure, .. } if failure.class == FailureClass::WrongCredential => {}
            other => {
                let outcome = Box::new(other.clone());
                return Err(CheckError::Misclassified { condition: "a wrong admin password", outcome });
            }
        }
        // A port that is bound but not listening refuses every connection, and no other server can take it.
        let bound = TcpSocket::new_v4().and_then(|socket| {
            socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
            socket.local_addr().map(|address| (socket, address.port()))
        });
        let (_socket, closed_port) = bound.map_err(CheckError::setup)?;
        let Some(unreachable) = unreachable::with_closed_port(&self.target, closed_port) else {
            return Ok(CheckVerdict::Passed(
                "wrong credentials were refused; the target has no `port` or `url` to make unreachable"
                    .into(),
            ));
        };
        match trial.install_with(&unreachable, Some(access.clone()), &candidate).await {
            StepOutcome::Failed { failure, .. } if failure.class == FailureClass::Unreachable => {
                Ok(CheckVerdict::Passed(failure.message.describe()))
            }
            other => Err(CheckError::Misclassified {
                condition: "an unreachable target",
                outcome: Box::new(other),
            }),
        }
    }

    async fn check_overlap(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        if let Some(application) = self.application {
            trial.open_session(application).await?;
        }
        trial.add_version().await?;
        let old = trial.previous_version()?;
        match (&self.strategy, trial.probe(&old.login).await) {
            (Strategy::SingleUser { .. }, _) => {
                Ok(CheckVerdict::Skipped("one user with one value has no overlap".into()))
            }
            (_, Probe::Live) => Ok(CheckVerdict::Passed("both logged in".into())),
            (_, Probe::Refused(reason) | Probe::Admitted(reason)) => Err(CheckError::NoOverlap { reason }),
            (_, Probe::Unknown(fault)) => Err(fault.into()),
            (_, Probe::Untestable(reason)) => Err(CheckError::setup(reason)),
        }
    }

    async fn check_retire(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let note = trial.retire_previous().await?;
        let Some(session) = trial.session() else {
            return Ok(CheckVerdict::Passed(format!("refused; sessions were not checked ({note})")));
        };
        if session.is_alive().await {
            return Err(CheckError::OldSessionOpen { note });
        }
        Ok(CheckVerdict::Passed(note))
    }

    async fn check_lost_response(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let candidate = trial.prepare().await?;
        if trial.can_lose_token() {
            let message = trial.lose_token(candidate).await?;
            return Ok(CheckVerdict::Skipped(format!(
                "the token is lost, and the rotation reports it: {message}"
            )));
        }
        if trial.rules().replaces_in_place {
            trial.overwrite_lost_value(candidate).await?;
            return Ok(CheckVerdict::Passed("the lost value was replaced, and is refused".into()));
        }
        // Discard the outcome, as if the response had been lost.
        let lost = trial.try_install(&candidate).await;
        if let StepOutcome::Issued { principal, .. } = lost
            && trial.lacks_marks().await?
        {
            Box::pin(trial.stop_at_lost_key(candidate, principal)).await?;
            return Ok(CheckVerdict::Passed(
                "the key has no mark, so the rotation names it and continues once it is deleted".into(),
            ));
        }
        trial.complete(candidate).await?;
        trial.retire_previous().await?;
        let ValueOrigin::Issued = trial.origin()? else {
            return Ok(CheckVerdict::Passed("the same value twice".into()));
        };
        trial.check_one_value().await?;
        Ok(CheckVerdict::Passed("the target has one value".into()))
    }

    async fn check_unrecorded_value(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let ValueOrigin::Issued = trial.origin()? else {
            return Ok(CheckVerdict::Skipped("Revolve generates the values, and records each first".into()));
        };
        if trial.rules().replaces_in_place {
            return Ok(CheckVerdict::Skipped("an account has only one value".into()));
        }
        let provider = self.provider(self.access.as_ref())?;
        let unrecorded_key = provider.issuer().issue_key(&trial.issue_request()).await?.login;
        trial.awaits_delays = false;
        let prepared = trial.prepare().await;
        trial.awaits_delays = true;
        let request = provider_sdk::RetireRequest { login: &unrecorded_key, survivor: None };
        provider.retire(&request).await?;
        let principal = unrecorded_key.principal;
        match prepared {
            Err(error) if error.to_string().contains(&principal) => {
                Ok(CheckVerdict::Passed(error.to_string()))
            }
            Err(error) => Err(CheckError::UnrecordedNotNamed { principal, error: Box::new(error) }),
            Ok(_) => Err(CheckError::UnrecordedIgnored { principal }),
        }
    }

    async fn check_temporary_user(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let Some(role) = self.target.break_glass_roles.first() else {
            return Ok(CheckVerdict::Skipped("no `breakGlassRoles` are declared".into()));
        };
        trial.test_temporary_user(role, self.application).await.map(CheckVerdict::Passed)
    }

    /// While one server is down, a rotation must either succeed or wait with the old login untouched. A revocation must
    /// retire the login at every server that responds, and issue a new one. The stopped server must get both changes
    /// when it is back.
    async fn check_outage(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let Some(outage) = self.outage else {
            return Ok(CheckVerdict::Skipped("no server can be stopped".into()));
        };
        outage.begin().await.map_err(CheckError::Setup)?;
        let candidate = trial.prepare().await?;
        let rotated = trial.complete(candidate.clone()).await;
        let rotation = if rotated.is_ok() { "a rotation succeeded" } else { "a rotation waited" };
        if let Err(failure) = rotated {
            let locked_out =
                |error| CheckError::LockedOut { error: Box::new(error), rotation: Box::new(failure) };
            trial.check_not_refused().await.map_err(locked_out)?;
        } else if self.strategy.has_overlap() {
            trial.check_no_lost_rights().await?;
        }
        let leaked = trial.revoke_newest().await?;
        let summary = trial_rotation::summarize_probes(&trial.retire_where_reachable(&leaked).await?);
        trial.add_version().await.map_err(|error| CheckError::NoReplacement(Box::new(error)))?;
        outage.end().await.map_err(CheckError::Setup)?;
        trial.retire_everywhere(&leaked).await?;
        trial.wait_until_accepted().await?;
        Ok(CheckVerdict::Passed(format!("{rotation}; meanwhile: {summary}")))
    }

    fn provider(&self, access: Option<&Material>) -> Result<Box<dyn provider_sdk::Provider>, CheckError> {
        Ok(self.tools.provider(&self.target, access)?)
    }
}

#[derive(Clone, Copy)]
enum ConformanceCheck {
    MissingAccount,
    FailureClasses,
    FirstLogin,
    Overlap,
    Retire,
    RefusesEverything,
    Disagreement,
    Revival,
    Rights,
    InterruptedInstall,
    LostResponse,
    Rollback,
    UnrecordedValue,
    TemporaryUser,
    Outage,
    Revocation,
    NoLeakedSecrets,
}

const CHECKS: [ConformanceCheck; 17] = [
    ConformanceCheck::MissingAccount,
    ConformanceCheck::FailureClasses,
    ConformanceCheck::FirstLogin,
    ConformanceCheck::Overlap,
    ConformanceCheck::Retire,
    ConformanceCheck::RefusesEverything,
    ConformanceCheck::Disagreement,
    ConformanceCheck::Revival,
    ConformanceCheck::Rights,
    ConformanceCheck::InterruptedInstall,
    ConformanceCheck::LostResponse,
    ConformanceCheck::Rollback,
    ConformanceCheck::UnrecordedValue,
    ConformanceCheck::TemporaryUser,
    ConformanceCheck::Outage,
    ConformanceCheck::Revocation,
    ConformanceCheck::NoLeakedSecrets,
];

impl ConformanceCheck {
    /// Whether later checks depend on this one.
    const fn is_prerequisite(self) -> bool {
        matches!(
            self,
            Self::MissingAccount
                | Self::FirstLogin
                | Self::Overlap
                | Self::Retire
                | Self::InterruptedInstall
                | Self::LostResponse
        )
    }
}

/// Keeps the client certificate, without which the wrong secrets would never reach the target.
fn with_wrong_secrets(access: &Material) -> Material {
    let wrong = access.with_all_replaced(&Password::generate(&SecretPolicy::default()));
    let certificate = access.iter().filter(|(name, _)| ["client_certificate", "client_key"].contains(name));
    Material::new(wrong.iter().chain(certificate).map(|(name, secret)| (name.to_owned(), secret.clone())))
}

async fn check_first_login(trial: &mut TrialRotation<'_>, first_value: Option<&Material>) -> CheckResult {
    let note = match first_value {
        Some(value) => trial.adopt(value.clone()).await,
        None => trial.add_version().await,
    };
    note.map(CheckVerdict::Passed)
}

async fn check_interrupted_install(trial: &mut TrialRotation<'_>) -> CheckResult {
    if trial.can_lose_token() {
        return Ok(CheckVerdict::Skipped("an interruption can lose a token that rotates itself".into()));
    }
    if trial.lacks_marks().await? {
        return Ok(CheckVerdict::Skipped("keys have no mark, so a person has to delete a lost one".into()));
    }
    for delay_ms in INTERRUPT_AFTER_MS {
        let candidate = trial.prepare().await?;
        trial.interrupt_after(Duration::from_millis(delay_ms), Step::Install, &candidate).await;
        trial.complete(candidate).await?;
        trial.retire_previous().await?;
    }
    Ok(CheckVerdict::Passed(format!("{} times", INTERRUPT_AFTER_MS.len())))
}

async fn check_rollback(trial: &mut TrialRotation<'_>, strategy: &Strategy) -> CheckResult {
    let candidate = trial.prepare().await?;
    let candidate = trial.install(candidate).await?;
    if trial.rules().replaces_in_place && !strategy.has_overlap() {
        return trial.roll_forward(candidate).await.map(CheckVerdict::Skipped);
    }
    trial.roll_back(candidate).await.map(CheckVerdict::Passed)
}

async fn check_revocation(trial: &mut TrialRotation<'_>) -> CheckResult {
    if trial.rules().keeps_last {
        // The placeholder must neither block the replacement nor outlive it.
        trial.retire_all().await?;
        trial.add_version().await.map_err(|error| CheckError::NoReplacement(Box::new(error)))?;
        trial.check_one_value().await?;
    }
    trial.retire_all().await.map(CheckVerdict::Passed)
}
