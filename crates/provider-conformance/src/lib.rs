//! A conformance test for every kind of target. It checks what rotations, revocations and grants rely on, against a real
//! server with dedicated accounts. `revolve target test` runs it for `exec` and `http` targets.

#![expect(clippy::wildcard_enum_match_arm, reason = "every outcome but the wanted one is reported")]

mod trial_rotation;

use std::{net::Ipv4Addr, sync::Arc, time::Duration};

use async_trait::async_trait;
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
/// When to abandon an install, to imitate a node crash. Most installs finish before the last value.
const GIVEN_UP_AFTER_MS: [u64; 6] = [0, 1, 4, 12, 40, 120];

pub struct ConformanceSuite<'a> {
    /// The target as it is declared. Its break-glass roles are lent.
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
    async fn open(&self, login: &Login) -> Result<Box<dyn Session>, String>;
}

#[async_trait]
pub trait Session: Send {
    async fn is_alive(&mut self) -> bool;
}

/// A server of the target that can be stopped and restarted.
#[async_trait(?Send)]
pub trait Outage {
    /// Stops the server abruptly.
    async fn begin(&self) -> Result<(), String>;

    /// Starts it again with what it had, and returns once it answers.
    async fn end(&self) -> Result<(), String>;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// What is promised.
    pub check: &'static str,
    pub verdict: Verdict,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It holds, and what was seen.
    Passed(String),
    /// It does not, and why.
    Failed(String),
    /// The check could not run, for this reason.
    Skipped(String),
}

type CheckResult = Result<Verdict, String>;

impl ConformanceSuite<'_> {
    /// Runs the checks in order and reports each. Stops after a failure that later checks depend on.
    pub async fn run(&self, tell: &mut (dyn FnMut(&Finding) + Send)) -> Vec<Finding> {
        let mut road = TrialRotation::new(self);
        let before = road.values_at_target().await.ok();
        let mut found = Vec::new();
        for check in CHECKS {
            let (name, seen) = self.one(check, &mut road).await;
            let verdict = seen.unwrap_or_else(Verdict::Failed);
            let ends = check.is_needed() && matches!(verdict, Verdict::Failed(_));
            let finding = Finding { check: name, verdict };
            tell(&finding);
            found.push(finding);
            if ends {
                // The next examination would find it in its way.
                if let Err(why) = road.clean_up(before.as_deref()).await {
                    let left = Finding {
                        check: "a failed examination leaves nothing behind",
                        verdict: Verdict::Failed(why),
                    };
                    tell(&left);
                    found.push(left);
                }
                break;
            }
        }
        found
    }

    async fn one(&self, check: Check, road: &mut TrialRotation<'_>) -> (&'static str, CheckResult) {
        match check {
            Check::Missing => ("what is missing is named before anything changes", self.missing().await),
            Check::Access => {
                ("a refused administrator is told from a target that is away", self.access(road).await)
            }
            Check::First => ("a first login works, and a wrong one is refused", first(road).await),
            Check::Overlap => ("the old login works until it is ended", self.overlap(road).await),
            Check::End => ("an ended login is refused, and its sessions are cut", self.end(road).await),
            Check::GivenUp => {
                ("an install that is given up on at any point is completed", given_up(road).await)
            }
            Check::Lost => ("a lost answer leaves one value, and it is recorded", self.lost(road).await),
            Check::Back => ("a rotation that is taken back leaves the login before", back(road).await),
            Check::Unrecorded => ("a value that nobody recorded is found", self.unrecorded(road).await),
            Check::Lent => ("a temporary user comes, ends and leaves nothing", self.lent(road).await),
            Check::Away => ("a server that is away holds up no other", self.away(road).await),
            Check::Revoked => ("a revoked login is refused everywhere", revoked(road).await),
            Check::Silent => ("no secret is told", Ok(road.told_secrets())),
        }
    }

    async fn missing(&self) -> CheckResult {
        let provider = self.provider(self.access.as_ref())?;
        let nobody = match &self.strategy {
            Strategy::SingleUser { .. } => Strategy::SingleUser { username: NOBODY.into() },
            Strategy::Overlapping { .. } => Strategy::Overlapping { username: NOBODY.into() },
            Strategy::AlternatingUsers { .. } => {
                Strategy::AlternatingUsers { usernames: [NOBODY.into(), format!("{NOBODY}_2")] }
            }
        };
        let wanted = |strategy| Requirements {
            break_glass_roles: &self.target.break_glass_roles,
            ..Requirements::rotation(strategy)
        };
        let declared = provider.check(wanted(&self.strategy)).await.map_err(|fault| fault.message)?;
        pass(&declared).map_err(|fault| fault.message)?;
        let is_missing = |one: &PreflightIssue| one.severity > IssueSeverity::Notice;
        let said = match provider.check(wanted(&nobody)).await {
            Ok(found) => found.into_iter().find(is_missing).map(|one| one.message),
            Err(fault) => Some(fault.message),
        };
        let nothing =
            || Verdict::Skipped("the target takes any account, also one that does not exist".into());
        Ok(said.map_or_else(nothing, Verdict::Passed))
    }

    async fn access(&self, road: &mut TrialRotation<'_>) -> CheckResult {
        let Some(access) = &self.access else {
            return Ok(Verdict::Skipped("this target needs no access".into()));
        };
        let candidate = road.prepared().await?;
        let wrong = access.altered(&Password::generate(&SecretPolicy::default()));
        let refused = road.install_with(&self.target, Some(wrong), &candidate).await;
        match &refused {
            StepOutcome::Failed { failure, .. } if failure.class == FailureClass::WrongCredential => {}
            other => return Err(format!("with a wrong password of the administrator: {other}")),
        }
        // Held and not listened on: it refuses every connection, and no other server can be there.
        let held = TcpSocket::new_v4().and_then(|socket| {
            socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
            socket.local_addr().map(|address| (socket, address.port()))
        });
        let (_held, nobodys) = held.map_err(|error| error.to_string())?;
        let mut away = self.target.clone();
        let Some(port) = away.params.get_mut("port") else {
            return Ok(Verdict::Passed("refused; it has no port that could be away".into()));
        };
        *port = nobodys.to_string();
        // Those that know the others would still lead to them.
        for further in ["endpoints", "sentinels", "standbys"] {
            away.params.remove(further);
        }
        if let Some(host) = away.params.get_mut("host") {
            Ipv4Addr::LOCALHOST.to_string().clone_into(host);
        }
        match road.install_with(&away, Some(access.clone()), &candidate).await {
            StepOutcome::Failed { failure, .. } if failure.class == FailureClass::Unreachable => {
                Ok(Verdict::Passed(failure.message))
            }
            other => Err(format!("with a target that is away: {other}")),
        }
    }

    async fn overlap(&self, road: &mut TrialRotation<'_>) -> CheckResult {
        if let Some(application) = self.application {
            road.open_session(application).await?;
        }
        road.introduce().await?;
        let old = road.before_last()?;
        match (&self.strategy, road.probe(&old.login).await) {
            (Strategy::SingleUser { .. }, _) => {
                Ok(Verdict::Skipped("one user with one value has no overlap".into()))
            }
            (_, Probe::Live) => Ok(Verdict::Passed("both logged in".into())),
            (_, Probe::Refused(why) | Probe::Admitted(why)) => {
                Err(format!("the old login is refused: {why}"))
            }
            (_, Probe::Unknown(fault)) => Err(fault.message),
            (_, Probe::Unasked(why)) => Err(why),
        }
    }

    async fn end(&self, road: &mut TrialRotation<'_>) -> CheckResult {
        let cut = road.end_before_last().await?;
        let Some(session) = road.session() else {
            return Ok(Verdict::Passed(format!("refused; sessions were not looked at ({cut})")));
        };
        if session.is_alive().await {
            return Err(format!("a session of the old login goes on ({cut})"));
        }
        Ok(Verdict::Passed(cut))
    }

    async fn lost(&self, road: &mut TrialRotation<'_>) -> CheckResult {
        let candidate = road.prepared().await?;
        // Its outcome is not recorded.
        drop(road.try_install(&candidate).await);
        road.complete(candidate).await?;
        road.end_before_last().await?;
        let Origin::Issued = road.origin()? else {
            return Ok(Verdict::Passed("the same value twice".into()));
        };
        let there = road.values_at_target().await?;
        match there.len() {
            1 => Ok(Verdict::Passed("one value is there".into())),
            many => Err(format!("there are {many} values at the target")),
        }
    }

    async fn unrecorded(&self, road: &mut TrialRotation<'_>) -> CheckResult {
        let Origin::Issued = road.origin()? else {
            return Ok(Verdict::Skipped("Revolve makes the values, and records each first".into()));
        };
        let provider = self.provider(self.access.as_ref())?;
        let account = self.strategy.usernames()[0];
        let foreign = provider.issuer().issue_key(account, "exam").await.map_err(|fault| fault.message)?;
        let said = road.prepared().await;
        let ending = provider_sdk::RetireRequest { login: &foreign, survivor: None };
        provider.retire(&ending).await.map_err(|fault| fault.message)?;
        match said {
            Err(why) if why.contains(&foreign.principal) => Ok(Verdict::Passed(why)),
            Err(why) => Err(format!("`{}` is not named: {why}", foreign.principal)),
            Ok(_) => Err(format!("a rotation begins beside `{}`, which nobody recorded", foreign.principal)),
        }
    }

    async fn lent(&self, road: &mut TrialRotation<'_>) -> CheckResult {
        let Some(role) = self.target.break_glass_roles.first() else {
            return Ok(Verdict::Skipped("no `breakGlassRoles` are declared".into()));
        };
        road.lend(role, self.application).await.map(Verdict::Passed)
    }

    /// While one server is down, a rotation goes through or waits with the old login untouched. A revocation ends the login
    /// wherever a server answers and gives a new one; the server that was down learns of both when it is back.
    async fn away(&self, road: &mut TrialRotation<'_>) -> CheckResult {
        let Some(outage) = self.outage else {
            return Ok(Verdict::Skipped("no server was taken away".into()));
        };
        outage.begin().await?;
        let candidate = road.prepared().await?;
        let rotated = road.complete(candidate.clone()).await;
        if let Err(why) = &rotated {
            road.still_works()
                .await
                .map_err(|lost| format!("{lost}, though no rotation took place: {why}"))?;
        }
        let leaked = road.revoke_newest().await?;
        let said = road.end_once(&leaked).await?;
        road.introduce().await.map_err(|why| format!("no new login after a revocation: {why}"))?;
        outage.end().await?;
        road.end_until_everywhere(&leaked).await?;
        road.works_everywhere().await?;
        let rotation = if rotated.is_ok() { "a rotation went through" } else { "a rotation waited" };
        Ok(Verdict::Passed(format!("{rotation}; meanwhile: {said}")))
    }

    fn provider(&self, access: Option<&Material>) -> Result<Box<dyn provider_sdk::Provider>, String> {
        self.tools.provider(&self.target, access).map_err(|fault| fault.message)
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

async fn first(road: &mut TrialRotation<'_>) -> CheckResult {
    road.introduce().await.map(Verdict::Passed)
}

async fn given_up(road: &mut TrialRotation<'_>) -> CheckResult {
    for after in GIVEN_UP_AFTER_MS {
        let candidate = road.prepared().await?;
        road.give_up_after(Duration::from_millis(after), Step::Install, &candidate).await;
        road.complete(candidate).await?;
        road.end_before_last().await?;
    }
    Ok(Verdict::Passed(format!("{} times", GIVEN_UP_AFTER_MS.len())))
}

async fn back(road: &mut TrialRotation<'_>) -> CheckResult {
    let candidate = road.prepared().await?;
    let candidate = road.installed(candidate).await?;
    road.take_back(candidate).await.map(Verdict::Passed)
}

async fn revoked(road: &mut TrialRotation<'_>) -> CheckResult {
    road.end_all().await.map(Verdict::Passed)
}
