//! Two hosts that do not replicate, as with SSH keys. The first is the simulated target, and the second may be broken.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use cluster::sim::time;
use provider_sdk::{
    ClosedSessions, Fault, InstallRequest, Login, PlaceKind, PreflightIssue, Probe, Provider, Requirements,
    RetireRequest, TargetPlace, Topology, Verification,
};

use crate::{
    provider::SimTools,
    secrets::{Secret, secret_of},
    trace::lock,
};

const PLACES: [&str; 2] = ["host-1", "host-2"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HostCondition {
    Down,
    ReadOnly,
}

#[derive(Clone, Default)]
pub(crate) struct SecondHost(Arc<Mutex<HostState>>);

#[derive(Default)]
struct HostState {
    keys: BTreeSet<Secret>,
    /// The mishap and its end.
    broken: Option<(HostCondition, Duration)>,
}

impl SecondHost {
    pub(super) fn break_for(&self, condition: HostCondition, duration: Duration) {
        if self.condition().is_none() {
            lock(&self.0).broken = Some((condition, time::elapsed() + duration));
        }
    }

    pub(crate) fn heal(&self) {
        lock(&self.0).broken = None;
    }

    pub(super) fn keys(&self) -> Vec<Secret> {
        lock(&self.0).keys.iter().copied().collect()
    }

    pub(super) fn accepts(&self, secret: Secret) -> bool {
        lock(&self.0).keys.contains(&secret)
    }

    fn condition(&self) -> Option<HostCondition> {
        lock(&self.0).broken.filter(|(_, end)| time::elapsed() < *end).map(|(condition, _)| condition)
    }

    fn edit(&self, change: impl FnOnce(&mut BTreeSet<Secret>)) -> Result<(), Fault> {
        if self.condition().is_some() {
            return Err(Fault::unreachable("the second host cannot be changed"));
        }
        change(&mut lock(&self.0).keys);
        Ok(())
    }

    fn add(&self, login: &Login) -> Result<(), Fault> {
        self.edit(|keys| keys.extend([secret_of(login)]))
    }

    /// A host that has missed the replacement gets it in the same edit.
    fn remove(&self, request: &RetireRequest<'_>) -> Result<(), Fault> {
        self.edit(|keys| {
            if keys.remove(&secret_of(request.login)) {
                keys.extend(request.survivor.map(secret_of));
            }
        })
    }

    fn probe(&self, login: &Login) -> Probe {
        match (self.condition(), self.accepts(secret_of(login))) {
            (Some(HostCondition::Down), _) => Probe::Unknown(Fault::unreachable("the second host is down")),
            (_, true) => Probe::Live,
            (_, false) => Probe::Refused("wrong key".to_owned()),
        }
    }
}

pub(crate) struct HostsProvider {
    pub(crate) first: SimTools,
    pub(crate) second: SecondHost,
}

#[async_trait]
impl Provider for HostsProvider {
    async fn check(&self, _: Requirements<'_>) -> Result<Vec<PreflightIssue>, Fault> {
        Ok(Vec::new())
    }

    async fn probe(&self, login: &Login) -> Probe {
        let first = self.first.probe(login).await;
        if matches!(first, Probe::Live) { self.second.probe(login) } else { first }
    }

    async fn install(&self, request: &InstallRequest<'_>) -> Result<String, Fault> {
        let may_skip =
            |result: Result<(), Fault>| result.or_else(|fault| request.is_urgent.then_some(()).ok_or(fault));
        may_skip(self.second.edit(|_| {}))?;
        self.first.install(request).await?;
        may_skip(self.second.add(request.login)).map_err(Fault::response_lost)?;
        Ok(String::new())
    }

    async fn verify(&self, login: &Login) -> Result<Verification, Fault> {
        let note = self.first.verify(login).await?.note;
        let mut second = self.second.probe(login);
        if matches!(second, Probe::Refused(_)) {
            second = self.second.add(login).map_or_else(Probe::Unknown, |()| Probe::Live);
        }
        Ok(Verification { note, places: with_names([Probe::Live, second]) })
    }

    async fn retire(&self, request: &RetireRequest<'_>) -> Result<String, Fault> {
        self.first.retire(request).await?;
        Ok(self.second.remove(request).map_or_else(|fault| fault.message, |()| String::new()))
    }

    async fn sever(&self, request: &RetireRequest<'_>) -> Result<ClosedSessions, Fault> {
        let mut closed = self.first.sever(request).await?;
        closed
            .missed
            .extend(self.second.remove(request).err().map(|fault| (PLACES[1].to_owned(), fault.message)));
        Ok(closed)
    }

    fn topology(&self) -> Option<&dyn Topology> {
        Some(self)
    }
}

#[async_trait]
impl Topology for HostsProvider {
    async fn places(&self) -> Result<Vec<TargetPlace>, Fault> {
        let place = |name: &str| TargetPlace {
            name: name.to_owned(),
            kind: PlaceKind::Server,
            unavailable_reason: None,
        };
        Ok(PLACES.map(place).into())
    }

    async fn probe_everywhere(&self, login: &Login) -> Vec<(String, Probe)> {
        with_names([self.first.probe(login).await, self.second.probe(login)])
    }
}

fn with_names(probes: [Probe; 2]) -> Vec<(String, Probe)> {
    PLACES.map(str::to_owned).into_iter().zip(probes).collect()
}
