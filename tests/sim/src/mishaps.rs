//! Worlds in which one party is broken for a long time: a consumer, an instance, a host or the issuer. The cluster itself
//! is mostly healthy, so that deadlines can be checked.

mod hosts;
mod instances;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use cluster::sim::{CrashLoss, time};
use model::{
    State,
    command::{
        AbortRotation, Command, CreateRevocation, LoginCheckResult, PutConsumer, PutCredential, PutSchedule,
        PutTarget, RecordLoginChecks, TriggerSchedule,
    },
    feed::event::{ReasonCode, RevocationSubject},
    name::CredentialName,
    process::attempt::Liveness,
    resource::{
        consumer::{Channel, Subscription},
        credential::{KeyTimes, Strategy, Version},
        schedule::{MisfirePolicy, OverlapEndAction, RotationPolicy},
    },
    time::Span,
    timing::Timing,
};

use self::hosts::HostCondition;
pub(crate) use self::hosts::{HostsProvider, SecondHost};
use crate::{
    check::Invariant,
    client::SimClient,
    clock::true_time,
    consumer::take_offline,
    member::any_node,
    rng::SeededRng,
    secrets::login,
    setup::{self, CONSUMERS, parsed},
    target::TargetCondition,
    target_state::MULTI_SECRET_PREFIX,
    world::{POLL_INTERVAL, World, start_later},
};

/// A key that expires. Its consumer is often dead.
const EXPIRING: &str = "expiring";
/// A key at two hosts, and their target.
pub(crate) const HOSTS: &str = "hosts";
/// Two users, for a service with two instances.
const LOGIN: &str = "login";

const LIFETIME: Span = Span::seconds(90);
/// How long the healthy host may be without a replacement. The other one stays broken for longer.
const REPLACEMENT_WITHIN: Duration = Duration::from_secs(50);
const MISHAP_MS: std::ops::RangeInclusive<u64> = 70_000..=130_000;

pub(crate) fn commands() -> Vec<Command> {
    let hosts = PutTarget { name: parsed(HOSTS), ..setup::target() };
    let admin = crate::secrets::seal(setup::ADMIN_SECRET, &model::sealed::associated::target(&hosts.name));
    let params = [("host".into(), HOSTS.into()), ("admin_user".into(), setup::ADMIN.into())].into();
    let mut commands = vec![PutTarget { admin: Some(admin), params, ..hosts }.into()];
    for name in [EXPIRING, HOSTS, LOGIN] {
        commands.extend([credential(name).into(), schedule(name).into()]);
    }
    commands
        .extend([consumer(CONSUMERS[0], EXPIRING, 0).into(), consumer(instances::CONSUMER, LOGIN, 2).into()]);
    commands.extend([EXPIRING, HOSTS, LOGIN].map(|name| TriggerSchedule { name: parsed(name) }.into()));
    commands
}

fn credential(name: &str) -> PutCredential {
    let strategy = match name {
        LOGIN => Strategy::AlternatingUsers { usernames: ["login_a".into(), "login_b".into()] },
        _ => Strategy::Overlapping { username: format!("{MULTI_SECRET_PREFIX}{name}") },
    };
    let target = if name == HOSTS { parsed(HOSTS) } else { setup::target_name() };
    PutCredential { name: parsed(name), target, strategy, stores: Vec::new(), ..setup::credential(0, None) }
}

/// It runs only when it is triggered, or before an expiry. Two failures in a row quarantine an ordinary rotation.
fn schedule(name: &str) -> PutSchedule {
    PutSchedule {
        name: parsed(name),
        credential: parsed(name),
        timing: Timing::Every { period: Span::days(1), phase: Span(0) },
        jitter: Span(0),
        misfire: MisfirePolicy::RunOnce,
        policy: RotationPolicy {
            overlap_max: Span::seconds(if name == HOSTS { 3 } else { 30 }),
            on_overlap_end: if name == HOSTS { OverlapEndAction::Retire } else { OverlapEndAction::Hold },
            ack_within: Span::seconds(10),
            max_attempts: if name == EXPIRING { 2 } else { 8 },
            step_timeout: Span::seconds(3),
        },
        settings: Default::default(),
        job_wait: Span(0),
    }
}

fn consumer(name: &str, credential: &str, instances: u32) -> PutConsumer {
    PutConsumer {
        name: parsed(name),
        owner: "edge team".into(),
        subscription: Subscription { credentials: [parsed(credential)].into(), ..Subscription::default() },
        required: true,
        instances,
        channel: Channel::Feed,
        labels: Default::default(),
        silence: Default::default(),
        settings: Default::default(),
    }
}

pub(crate) fn spawn(world: &Arc<World>, seed: u64, operator: SimClient, sampler: SimClient) {
    let service = instances::spawn(world, seed);
    time::spawn(cause_mishaps(Arc::clone(world), service, operator));
    time::spawn(watch_deadlines(Arc::clone(world), sampler));
}

async fn cause_mishaps(world: Arc<World>, service: instances::SharedService, mut operator: SimClient) {
    loop {
        time::sleep(operator.rng.millis(2_000..=8_000)).await;
        if world.have_faults_ended() {
            return;
        }
        let (state, rng) = (world.checker.reference(), &mut operator.rng);
        match rng.number(0..=9) {
            0 if !world.consumers_offline[0].load(Ordering::Relaxed) => {
                world.record_fault("consumer-dead");
                take_offline(&world.consumers_offline[0], rng.millis(MISHAP_MS));
            }
            1 if current_version(&state, HOSTS).is_some() => {
                let condition = if rng.permille(500) { HostCondition::Down } else { HostCondition::ReadOnly };
                world.record_fault("host-broken");
                world.target.second_host().break_for(condition, rng.millis(MISHAP_MS));
            }
            2 => service.break_second_instance(&world, rng.millis(MISHAP_MS)),
            3 => {
                world.record_fault("issuer-fails");
                world.target.set_condition(TargetCondition { fails: 1_000, ..TargetCondition::default() });
                time::sleep(rng.millis(1_000..=4_000)).await;
                world.target.set_condition(TargetCondition::default());
            }
            4 if rng.permille(300) => {
                let host_index = usize::from(rng.permille(500));
                world.record_fault("crash");
                world.members[host_index].crash(CrashLoss::Unflushed);
                start_later(&world, host_index, rng.millis(100..=1_500));
            }
            _ => {
                let command = operate(&state, rng);
                if let Some((command, node)) = command.zip(any_node(&world.members, rng)) {
                    operator.propose(&node, command).await;
                }
            }
        }
    }
}

/// Nobody attends to the key that expires.
fn operate(state: &State, rng: &mut SeededRng) -> Option<Command> {
    let name: CredentialName = parsed(if rng.permille(400) { HOSTS } else { LOGIN });
    let credential = state.credentials().get(&name)?;
    Some(match credential.rotation {
        None if rng.permille(750) => TriggerSchedule { name: parsed(name.as_str()) }.into(),
        Some(id) if rng.permille(400) => AbortRotation { id, reason: "not now".into() }.into(),
        None | Some(_) => CreateRevocation {
            subject: RevocationSubject::Version(name, credential.current?),
            code: ReasonCode::KeyCompromise,
            reason: "found in a public place".into(),
            ack_within: Span::seconds(20),
        }
        .into(),
    })
}

/// Reports each key's expiry as a node's login check does, and checks the invariants that have a deadline.
async fn watch_deadlines(world: Arc<World>, mut sampler: SimClient) {
    let mut last_served = time::elapsed();
    while !world.have_faults_ended() {
        let state = world.checker.reference();
        if let Some(version) = current_version(&state, EXPIRING) {
            let expires = version.created.plus(LIFETIME);
            if expires <= true_time() {
                let detail = format!("version {} has expired, and is still the current one", version.number);
                return world.checker.fail(Invariant::ValuesAreRenewed, detail);
            }
            if version.times.expires.is_none() {
                let is_unattended = version.number > 2 && world.consumers_offline[0].load(Ordering::Relaxed);
                if is_unattended {
                    world.checker.count_situation("renewal-without-consumer");
                }
                if let Some(node) = any_node(&world.members, &mut sampler.rng) {
                    sampler.propose(&node, report_expiry(version)).await;
                }
            }
        }
        if let Some((_, secret)) = current_version(&state, HOSTS).and_then(login) {
            last_served = time::elapsed();
            if !world.target.second_host().accepts(secret) {
                world.checker.count_situation("replacement-beside-a-broken-host");
            }
        } else if time::elapsed().saturating_sub(last_served) > REPLACEMENT_WITHIN {
            return world.checker.fail(Invariant::HealthyPlacesAreServed, "the first host has no key".into());
        }
        time::sleep(POLL_INTERVAL).await;
    }
}

/// Once all work is done, the host that was broken has caught up.
pub(crate) fn check_second_host(world: &World, state: &State) {
    let expected = Vec::from_iter(current_version(state, HOSTS).and_then(login).map(|(_, secret)| secret));
    let found = world.target.second_host().keys();
    if found != expected {
        world
            .checker
            .fail(Invariant::TargetAgrees, format!("the second host has {found:?} instead of {expected:?}"));
    }
}

fn report_expiry(version: &Version) -> Command {
    let result = LoginCheckResult {
        credential: version.credential.clone(),
        version: version.number,
        found: Liveness::Live,
        note: String::new(),
        times: KeyTimes { expires: Some(version.created.plus(LIFETIME)), ..KeyTimes::default() },
        rights: None,
    };
    RecordLoginChecks { login_checks: vec![result], stores: Vec::new() }.into()
}

fn current_version<'a>(state: &'a State, name: &str) -> Option<&'a Version> {
    let name: CredentialName = parsed(name);
    let number = state.credentials().get(&name)?.current?;
    state.versions().get(&(name, number))
}
