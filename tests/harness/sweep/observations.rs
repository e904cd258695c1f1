//! Sweeps the operations that only read. With a failed call, each must give its true answer or say that it is unknown.

use std::{collections::BTreeSet, fmt::Debug, sync::Arc};

use model::{
    process::attempt::Liveness,
    time::{Span, Time},
};
use provider_sdk::{Login, LoginActivity, Probe, Provider};
use workers::{RealTools, task::TargetCheck};

use super::{FaultSweep, calls::CallFault};
use crate::stage::WITHIN;

impl FaultSweep<'_> {
    pub(super) async fn sweep_observations(&self, current: &Login, retired: &Login) {
        self.sweep_check(current).await;
        self.sweep_tests("retired", retired).await;
        let users: BTreeSet<String> = self.strategy.usernames().into_iter().map(str::to_owned).collect();
        self.observe("places", async |it| {
            let places = it.places().await.ok()?;
            places
                .into_iter()
                .map(|it| it.unavailable_reason.is_none().then_some(it.name))
                .collect::<Option<BTreeSet<_>>>()
        })
        .await;
        self.observe("logins", async |it| it.inspector().list_logins().await.ok().map(BTreeSet::from_iter))
            .await;
        self.observe("rights", async |it| it.inspector().list_rights(&users).await.ok()).await;
        self.observe("key rights", async |it| it.inspector().describe_rights(current).await.ok()).await;
        self.observe("enabled users", async |it| it.inspector().enabled_users(&users).await.ok()).await;
        self.observe("expiry", async |it| it.inspector().access_expiry().await.ok().map(|it| it.is_some()))
            .await;
        self.observe("keys", async |it| self.list_keys(it).await).await;
        // One session at a time, so that no server's answer can stand in for another's.
        for (index, application) in self.applications.iter().enumerate() {
            let _session = application.open(current).await.unwrap();
            self.observe(&format!("sessions at server {index}"), async |it| {
                Some(
                    it.inspector().list_sessions().await.ok()??.iter().any(|it| it.user == current.principal),
                )
            })
            .await;
            self.observe(&format!("use at server {index}"), async |it| {
                let activity = it.inspector().find_first_use(current, Time(0)).await.ok()?;
                Some(matches!(activity, LoginActivity::Active(_)))
            })
            .await;
        }
    }

    pub(super) async fn sweep_tests(&self, name: &str, login: &Login) {
        let known = |probe: Probe| Some(probe.liveness()).filter(|it| *it != Liveness::Unknown);
        self.observe(&format!("test of the {name} login"), async |it| known(it.probe(login).await)).await;
        let truth = self.provider().probe_everywhere(login).await;
        let is_true = |(place, probe): &(String, Probe)| {
            !matches!(probe, Probe::Refused(_))
                || truth.iter().any(|it| it.0 == *place && !it.1.is_accepted())
        };
        self.observe(&format!("test of the {name} login everywhere"), async |it| {
            let mut probes = it.probe_everywhere(login).await;
            // Only "refused everywhere" needs every place.
            if probes.iter().any(|it| it.1.is_accepted()) && probes.iter().all(is_true) {
                return None;
            }
            probes.sort_by(|one, other| one.0.cmp(&other.0));
            probes.into_iter().map(|(place, probe)| Some((place, known(probe)?))).collect::<Option<Vec<_>>>()
        })
        .await;
    }

    pub(super) async fn list_keys(&self, provider: &dyn Provider) -> Option<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for account in self.strategy.usernames() {
            ids.extend(provider.issuer().list_keys(account).await.ok()?.into_iter().map(|key| key.id));
        }
        Some(ids)
    }

    /// `read` returns `None` for "unknown".
    async fn observe<T: PartialEq + Debug>(
        &self,
        name: &str,
        read: impl AsyncFn(&dyn Provider) -> Option<T>,
    ) {
        let truth = read(&*self.provider()).await;
        self.repeat(name, async || {
            let (answer, failed) = self.calls.fail_next(name, read(&*self.provider())).await;
            // For many web services, a 403 in a test login is the documented refusal.
            let is_excused = failed.as_ref().filter(|it| it.fault == CallFault::Deny).is_some_and(|it| {
                name.starts_with("test of")
                    && (it.text.contains(" HTTP/1.1")
                        || name.ends_with("login") && self.is_optional(&it.text))
            });
            if answer != truth && (answer.is_some() || failed.is_none()) && !is_excused {
                self.report(name, failed.as_ref(), format!("{answer:?} instead of {truth:?}"));
            }
        })
        .await;
    }

    fn is_optional(&self, request: &str) -> bool {
        self.optional_calls.iter().any(|start| request.starts_with(start))
    }

    async fn sweep_check(&self, current: &Login) {
        let request = TargetCheck {
            target: self.target.clone(),
            access: self.access.clone(),
            strategy: Some(self.strategy.clone()),
            login: Some(current.clone()),
            candidate: None,
            is_own_login: false,
            lifetime: Some(Span::hours(1)),
            recorded: None,
            recorded_rights: None,
            template: None,
        };
        let check =
            || workers::check(request.clone(), Arc::new(RealTools { node: self.node.clone() }), WITHIN);
        let clean = check().await.unwrap();
        self.repeat("check", async || {
            let (result, Some(failed)) = self.calls.fail_next("check", check()).await else { return };
            let is_excused = failed.was_repeated || self.is_optional(&failed.text);
            if !is_excused && result.is_ok_and(|issues| issues.iter().all(|issue| clean.contains(issue))) {
                self.report("check", Some(&failed), "the result does not mention the failure");
            }
        })
        .await;
    }
}
