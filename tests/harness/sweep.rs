//! Runs a check, a rotation and a revocation at a real target, and fails each of their calls in turn: once by cutting
//! the connection, and once by refusing the permission. No claim may be false, no working login may be lost, and each
//! operation must finish once the fault is gone.

#![allow(clippy::print_stdout, reason = "the progress is shown when a test fails")]

mod calls;
mod observations;
mod protocol;
mod relay;
mod steps;

use std::{cell::RefCell, collections::BTreeMap, fmt::Display, fs::File, io::Write as _};

use model::resource::{
    credential::Strategy,
    target::{SecretPolicy, Target},
};
use provider_conformance::TestApplication;
use provider_sdk::{Login, Material, NodeSettings, Provider, target::find_target_kind};

use self::calls::FailedCall;
pub use self::{calls::SweptCalls, protocol::WireProtocol};

/// More runs of one operation mean that its calls are not recognized.
const MAX_RUNS: usize = 400;

pub struct FaultSweep<'a> {
    calls: SweptCalls,
    /// Its addresses are those of the relays.
    target: Target,
    access: Option<Material>,
    strategy: Strategy,
    pub node: NodeSettings,
    /// A client at each server. Its session must be seen while it is open, and closed when Revolve says so.
    pub applications: Vec<&'a dyn TestApplication>,
    /// Asks the target whether a value is valid, where a test login cannot show that.
    pub is_valid: Option<&'a dyn Fn(&Login) -> bool>,
    /// A working value to start from.
    pub first_value: Option<Material>,
    /// How the requests start that a check or a single test login can do without. The failure of any other must show in its result.
    pub optional_calls: &'a [&'a str],
    violations: RefCell<Vec<String>>,
}

impl FaultSweep<'_> {
    pub fn new(
        calls: &SweptCalls,
        kind: &str,
        params: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
        access: &[(&str, &str)],
        strategy: Strategy,
    ) -> Self {
        let params: BTreeMap<_, _> =
            params.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let target = Target {
            name: "swept".parse().unwrap(),
            provider: kind.into(),
            params,
            admin: None,
            secrets: SecretPolicy::default(),
            break_glass_roles: Vec::new(),
            network: None,
            profile: Some(find_target_kind(kind).unwrap().profile()),
            without_approver: None,
            requires_review: None,
        };
        let secrets = access.iter().map(|(name, secret)| ((*name).to_owned(), (*secret).into()));
        Self {
            calls: calls.clone(),
            target,
            access: (!access.is_empty()).then(|| Material::new(secrets)),
            strategy,
            node: NodeSettings::default(),
            applications: Vec::new(),
            is_valid: None,
            first_value: None,
            optional_calls: &[],
            violations: RefCell::default(),
        }
    }

    /// Chooses the strategy that the target supports for one or two accounts.
    pub fn for_accounts(
        calls: &SweptCalls,
        kind: &str,
        params: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>,
        access: &[(&str, &str)],
        accounts: &[impl AsRef<str>],
    ) -> Self {
        let username = accounts[0].as_ref().to_owned();
        let mut sweep =
            Self::new(calls, kind, params, access, Strategy::Overlapping { username: username.clone() });
        if let [_, second] = accounts {
            sweep.strategy = Strategy::AlternatingUsers { usernames: [username, second.as_ref().to_owned()] };
        } else if find_target_kind(kind).unwrap().check_strategy(&sweep.target, &sweep.strategy).is_err() {
            sweep.strategy = Strategy::SingleUser { username };
        }
        sweep
    }

    /// # Panics
    ///
    /// With a list of all violations.
    pub async fn run(&self) {
        self.run_with(async |_| {}).await;
    }

    /// Also sweeps the tests of a login after `disturb` has changed it at the target, for example by locking it.
    pub async fn run_with(&self, disturb: impl AsyncFnOnce(&Login)) {
        let mut credential = steps::SweptCredential::start(self).await;
        credential.revoke().await;
        // With alternating users, its many failed tests cannot lock the current account.
        let retired = credential.rotate().await;
        self.sweep_observations(credential.current(), &retired).await;
        credential.has_faults = true;
        self.repeat("rotation", async || drop(credential.rotate().await)).await;
        self.repeat("revocation", async || credential.revoke().await).await;
        disturb(credential.current()).await;
        self.sweep_tests("current", credential.current()).await;
        credential.finish().await;
        let ([cut, denied], kind) = (self.calls.totals(), &self.target.provider);
        if let Some(path) = std::env::var_os("REVOLVE_TEST_SWEEP_REPORT") {
            let mut report = File::options().create(true).append(true).open(path).unwrap();
            report.write_all(format!("{kind}: {cut} calls cut, {denied} denied\n").as_bytes()).unwrap();
        }
        assert!(cut > 0 && denied > 0, "the target's calls do not pass a relay");
        let violations = self.violations.take();
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }

    /// Runs an operation until it has no call left to fail.
    async fn repeat(&self, name: &str, mut operation: impl AsyncFnMut()) {
        let started = std::time::Instant::now();
        for run in 0..MAX_RUNS {
            let before = self.calls.totals();
            operation().await;
            if self.calls.totals() == before {
                println!("{name}: {run} runs in {:.1?}", started.elapsed());
                return;
            }
        }
        panic!("`{name}` still makes new calls after {MAX_RUNS} runs");
    }

    fn provider(&self) -> Box<dyn Provider> {
        provider_sdk::target::connect(&self.target, self.access.as_ref(), &self.node).unwrap()
    }

    fn report(&self, operation: &str, failed: Option<&FailedCall>, violation: impl Display) {
        let cause = failed.map(|it| format!(" ({:?} at {}: {:.120})", it.fault, it.port, it.text));
        self.violations.borrow_mut().push(format!("{operation}{}: {violation}", cause.unwrap_or_default()));
    }
}
