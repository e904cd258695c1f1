//! A conformance test for every kind of target. It checks what rotations, revocations and grants rely on, against a
//! real server with dedicated accounts. `revolve target test` runs it for `exec` and `http` targets.

#![expect(clippy::wildcard_enum_match_arm, reason = "every outcome but the expected one is reported")]

mod error;
mod trial_rotation;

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
    IssueSeverity, Login, Material, Origin, Password, PreflightIssue, Probe, Requirements, preflight::pass,
};
use tokio::net::TcpSocket;
use trial_rotation::TrialRotation;
use workers::steps::Tools;

/// An account that no target has.
const NOBODY: &str = "revolve_nobody_has_this_name";
/// Delays after which an install is abandoned, to imitate a node crash. Most installs finish before the last one.
const GIVEN_UP_AFTER_MS: [u64; 6] = [0, 1, 4, 12, 40, 120];

pub struct ConformanceSuite<'a> {
    /// The declared target. If it has break-glass roles, temporary users are tested too.
    pub target: Target,
    pub access: Option<Material>,
    /// The accounts to rotate. They are left without a working login.
    pub strategy: Strategy,
    pub tools: Arc<dyn Tools>,
    /// Opens sessions as an application does. Without it, the session checks are skipped.
    pub application: Option<&'a dyn Application>,
    /// Stops a server of the target for a while. Without it, the outage check is skipped.
    pub outage: Option<&'a dyn Outage>,
    /// Timeout of one attempt at a step.
    pub within: Duration,
}

/// A client that uses a login.
#[async_trait]
pub trait Application: Send + Sync {
    async fn open(&self, login: &Login) -> Result<Box<dyn Session>, BoxError>;
}

#[async_trait]
pub trait Session: Send {
    async fn is_alive(&mut self) -> bool;
}

/// A server of the target that can be stopped and restarted.
#[async_trait(?Send)]
pub trait Outage {
    /// Stops the server abruptly.
    async fn begin(&self) -> Result<(), BoxError>;

    /// Restarts the server with its previous data, and returns once it responds.
    async fn end(&self) -> Result<(), BoxError>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The property that was checked.
    pub check: &'static str,
    pub verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The property holds. Contains what was observed.
    Passed(String),
    /// The property does not hold. Contains the reason.
    Failed(String),
    /// The check could not run, for this reason.
    Skipped(String),
}

type CheckResult = Result<Verdict, CheckError>;

impl ConformanceSuite<'_> {
    /// Runs the checks in order and reports each. Stops after a failure that later checks depend on.
    pub async fn run(&self, report: &mut (dyn FnMut(&Finding) + Send)) -> Vec<Finding> {
        let mut trial = TrialRotation::new(self);
        let before = trial.values_at_target().await.ok();
        let mut findings = Vec::new();
        for check in CHECKS {
            let (name, result) = self.one(check, &mut trial).await;
            let verdict = result.unwrap_or_else(|error| Verdict::Failed(error.to_string()));
            let must_stop = check.is_needed() && matches!(verdict, Verdict::Failed(_));
            let finding = Finding { check: name, verdict };
            report(&finding);
            findings.push(finding);
            if must_stop {
                // Leftover values would make the next run fail.
                if let Err(error) = trial.clean_up(before.as_deref()).await {
                    let cleanup = Finding {
                        check: "a failed test run leaves nothing behind",
                        verdict: Verdict::Failed(error.to_string()),
                    };
                    report(&cleanup);
                    findings.push(cleanup);
                }
                break;
            }
        }
        findings
    }

    async fn one(&self, check: Check, trial: &mut TrialRotation<'_>) -> (&'static str, CheckResult) {
        match check {
            Check::Missing => ("a missing account is reported before anything changes", self.missing().await),
            Check::Access => (
                "wrong admin credentials are distinguished from an unreachable target",
                self.access(trial).await,
            ),
            Check::First => ("a first login works, and a wrong one is refused", first(trial).await),
            Check::Overlap => ("the old login works until it is retired", self.overlap(trial).await),
            Check::End => ("a retired login is refused, and its sessions are closed", self.end(trial).await),
            Check::GivenUp => {
                ("an install that is interrupted at any point can be completed", given_up(trial).await)
            }
            Check::Lost => ("a lost response leaves one value, and it is recorded", self.lost(trial).await),
            Check::Back => ("a rollback restores the previous login", back(trial).await),
            Check::Unrecorded => ("an unrecorded value is detected", self.unrecorded(trial).await),
            Check::Lent => ("a temporary user is created, revoked and removed", self.lent(trial).await),
            Check::Away => ("an unreachable server does not block the others", self.away(trial).await),
            Check::Revoked => ("a revoked login is refused everywhere", revoked(trial).await),
            Check::Silent => ("no message contains a secret", Ok(trial.told_secrets())),
        }
    }

    async fn missing(&self) -> CheckResult {
        let provider = self.provider(self.access.as_ref())?;
        let unknown_account = match &self.strategy {
            Strategy::SingleUser { .. } => Strategy::SingleUser { username: NOBODY.into() },
            Strategy::Overlapping { .. } => Strategy::Overlapping { username: NOBODY.into() },
            Strategy::AlternatingUsers { .. } => {
                Strategy::AlternatingUsers { usernames: [NOBODY.into(), format!("{NOBODY}_2")] }
            }
        };
        let requirements = |strategy| Requirements {
            break_glass_roles: &self.target.break_glass_roles,
            ..Requirements::rotation(strategy)
        };
        let declared = provider.check(requirements(&self.strategy)).await?;
        pass(&declared)?;
        let is_missing = |issue: &PreflightIssue| issue.severity > IssueSeverity::Notice;
        let message = match provider.check(requirements(&unknown_account)).await {
            Ok(found) => found.into_iter().find(is_missing).map(|issue| issue.message),
            Err(fault) => Some(fault.message),
        };
        let skipped =
            || Verdict::Skipped("the target accepts any account, even one that does not exist".into());
        Ok(message.map_or_else(skipped, Verdict::Passed))
    }

    async fn access(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let Some(access) = &self.access else {
            return Ok(Verdict::Skipped("this target needs no access".into()));
        };
        let candidate = trial.prepared().await?;
        let wrong = access.altered(&Password::generate(&SecretPolicy::default()));
        let refused = trial.install_with(&self.target, Some(wrong), &candidate).await;
        match &refused {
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
        let mut unreachable = self.target.clone();
        let Some(port) = unreachable.params.get_mut("port") else {
            return Ok(Verdict::Passed(
                "wrong credentials were refused; the target has no `port` to make unreachable".into(),
            ));
        };
        *port = closed_port.to_string();
        // These parameters would let the provider reach the target's other servers.
        for name in ["endpoints", "sentinels", "standbys"] {
            unreachable.params.remove(name);
        }
        if let Some(host) = unreachable.params.get_mut("host") {
            Ipv4Addr::LOCALHOST.to_string().clone_into(host);
        }
        match trial.install_with(&unreachable, Some(access.clone()), &candidate).await {
            StepOutcome::Failed { failure, .. } if failure.class == FailureClass::Unreachable => {
                Ok(Verdict::Passed(failure.message))
            }
            other => Err(CheckError::Misclassified {
                condition: "an unreachable target",
                outcome: Box::new(other),
            }),
        }
    }

    async fn overlap(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        if let Some(application) = self.application {
            trial.open_session(application).await?;
        }
        trial.introduce().await?;
        let old = trial.before_last()?;
        match (&self.strategy, trial.probe(&old.login).await) {
            (Strategy::SingleUser { .. }, _) => {
                Ok(Verdict::Skipped("one user with one value has no overlap".into()))
            }
            (_, Probe::Live) => Ok(Verdict::Passed("both logged in".into())),
            (_, Probe::Refused(reason) | Probe::Admitted(reason)) => Err(CheckError::NoOverlap { reason }),
            (_, Probe::Unknown(fault)) => Err(fault.into()),
            (_, Probe::Unasked(reason)) => Err(CheckError::setup(reason)),
        }
    }

    async fn end(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let note = trial.end_before_last().await?;
        let Some(session) = trial.session() else {
            return Ok(Verdict::Passed(format!("refused; sessions were not checked ({note})")));
        };
        if session.is_alive().await {
            return Err(CheckError::OldSessionOpen { note });
        }
        Ok(Verdict::Passed(note))
    }

    async fn lost(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let candidate = trial.prepared().await?;
        // Discard the outcome, as if the response had been lost.
        drop(trial.try_install(&candidate).await);
        trial.complete(candidate).await?;
        trial.end_before_last().await?;
        let Origin::Issued = trial.origin()? else {
            return Ok(Verdict::Passed("the same value twice".into()));
        };
        match trial.values_at_target().await?.len() {
            1 => Ok(Verdict::Passed("the target has one value".into())),
            count => Err(CheckError::WrongValueCount { count }),
        }
    }

    async fn unrecorded(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let Origin::Issued = trial.origin()? else {
            return Ok(Verdict::Skipped("Revolve generates the values, and records each first".into()));
        };
        let provider = self.provider(self.access.as_ref())?;
        let account = self.strategy.usernames()[0];
        let foreign = provider.issuer().issue_key(account, "exam").await?;
        let prepared = trial.prepared().await;
        let request = provider_sdk::RetireRequest { login: &foreign, survivor: None };
        provider.retire(&request).await?;
        let principal = foreign.principal;
        match prepared {
            Err(error) if error.to_string().contains(&principal) => Ok(Verdict::Passed(error.to_string())),
            Err(error) => Err(CheckError::UnrecordedNotNamed { principal, error: Box::new(error) }),
            Ok(_) => Err(CheckError::UnrecordedIgnored { principal }),
        }
    }

    async fn lent(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let Some(role) = self.target.break_glass_roles.first() else {
            return Ok(Verdict::Skipped("no `breakGlassRoles` are declared".into()));
        };
        trial.lend(role, self.application).await.map(Verdict::Passed)
    }

    /// While one server is down, a rotation must either succeed or wait with the old login untouched. A revocation must
    /// retire the login at every server that responds, and issue a new one. The stopped server must get both changes
    /// when it is back.
    async fn away(&self, trial: &mut TrialRotation<'_>) -> CheckResult {
        let Some(outage) = self.outage else {
            return Ok(Verdict::Skipped("no server can be stopped".into()));
        };
        outage.begin().await.map_err(CheckError::Setup)?;
        let candidate = trial.prepared().await?;
        let rotated = trial.complete(candidate.clone()).await;
        let rotation = if rotated.is_ok() { "a rotation succeeded" } else { "a rotation waited" };
        if let Err(failure) = rotated {
            let locked_out =
                |error| CheckError::LockedOut { error: Box::new(error), rotation: Box::new(failure) };
            trial.still_works().await.map_err(locked_out)?;
        }
        let leaked = trial.revoke_newest().await?;
        let summary = trial.end_once(&leaked).await?;
        trial.introduce().await.map_err(|error| CheckError::NoReplacement(Box::new(error)))?;
        outage.end().await.map_err(CheckError::Setup)?;
        trial.end_until_everywhere(&leaked).await?;
        trial.works_everywhere().await?;
        Ok(Verdict::Passed(format!("{rotation}; meanwhile: {summary}")))
    }

    fn provider(&self, access: Option<&Material>) -> Result<Box<dyn provider_sdk::Provider>, CheckError> {
        Ok(self.tools.provider(&self.target, access)?)
    }
}

#[derive(Clone, Copy)]
enum Check {
    Missing,
    Access,
    First,
    Overlap,
    End,
    GivenUp,
    Lost,
    Back,
    Unrecorded,
    Lent,
    Away,
    Revoked,
    Silent,
}

const CHECKS: [Check; 13] = [
    Check::Missing,
    Check::Access,
    Check::First,
    Check::Overlap,
    Check::End,
    Check::GivenUp,
    Check::Lost,
    Check::Back,
    Check::Unrecorded,
    Check::Lent,
    Check::Away,
    Check::Revoked,
    Check::Silent,
];

impl Check {
    /// Whether later checks depend on this one.
    const fn is_needed(self) -> bool {
        matches!(self, Self::Missing | Self::First | Self::Overlap | Self::End | Self::GivenUp | Self::Lost)
    }
}

async fn first(trial: &mut TrialRotation<'_>) -> CheckResult {
    trial.introduce().await.map(Verdict::Passed)
}

async fn given_up(trial: &mut TrialRotation<'_>) -> CheckResult {
    for after in GIVEN_UP_AFTER_MS {
        let candidate = trial.prepared().await?;
        trial.give_up_after(Duration::from_millis(after), Step::Install, &candidate).await;
        trial.complete(candidate).await?;
        trial.end_before_last().await?;
    }
    Ok(Verdict::Passed(format!("{} times", GIVEN_UP_AFTER_MS.len())))
}

async fn back(trial: &mut TrialRotation<'_>) -> CheckResult {
    let candidate = trial.prepared().await?;
    let candidate = trial.installed(candidate).await?;
    trial.take_back(candidate).await.map(Verdict::Passed)
}

async fn revoked(trial: &mut TrialRotation<'_>) -> CheckResult {
    trial.end_all().await.map(Verdict::Passed)
}
