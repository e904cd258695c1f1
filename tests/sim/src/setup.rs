//! What every world begins with: one target, a few credentials of each strategy with short schedules, two consumers.

use std::collections::BTreeMap;

use model::{
    command::{
        AdoptedSecret, Command, PutConsumer, PutCredential, PutIdentity, PutSchedule, PutStore, PutTarget,
        RaiseLevel,
    },
    level::Level,
    name::{CredentialName, TargetName},
    resource::{
        consumer::{Channel, Subscription},
        credential::{SecretPlacement, Strategy},
        schedule::{MisfirePolicy, OverlapEndAction, RotationPolicy},
        target::SecretPolicy,
    },
    sealed::associated,
    time::{Span, Time},
    timing::Timing,
};

use crate::rng::SeededRng;
use crate::secrets::Secret;
use crate::secrets::seal;
use crate::target_state::MULTI_SECRET_PREFIX;
use crate::world::World;

/// The role that grants are for.
pub(crate) const ROLE: &str = "reader";
/// The user that Revolve logs in as, and its secret.
pub(crate) const ADMIN: &str = "revolve";
pub(crate) const ADMIN_SECRET: Secret = 1;
const STORE: &str = "shelf";
/// The names of the consumers; rotations wait for the first.
pub(crate) const CONSUMERS: [&str; 2] = ["edge", "archive"];
/// The windows of schedules: the even minutes, and the odd ones.
pub(crate) const WINDOWS: [&str; 2] = ["*/2 * * * *", "1-59/2 * * * *"];
/// The number of credentials that are declared at the start.
const INITIAL_CREDENTIALS: u64 = 3;
/// Secrets of adopted versions begin here, far above any fence.
const FIRST_ADOPTED_SECRET: Secret = 1_000_000;

/// Returns the commands that declare the initial resources, in order.
pub(crate) fn commands(rng: &mut SeededRng, world: &World) -> Vec<Command> {
    let mut commands: Vec<Command> = vec![
        identity().into(),
        target().into(),
        PutStore { name: parsed(STORE), kind: "simulated".into(), params: BTreeMap::new(), access: None }
            .into(),
    ];
    if world.has_mishaps {
        commands.push(RaiseLevel { to: Level::NEWEST }.into());
        commands.extend(crate::mishaps::commands());
        return commands;
    }
    if world.has_key_rings {
        // Without other credentials, the clients' aborts, revocations and waivers affect keys.
        commands.push(RaiseLevel { to: Level::NEWEST }.into());
        commands.extend(crate::key_rings::commands(rng));
        return commands;
    }
    for number in 0..INITIAL_CREDENTIALS {
        commands.push(credential(number, adopted(number)).into());
        commands.push(schedule(number, rng).into());
    }
    for (index, name) in CONSUMERS.iter().enumerate() {
        let subscription = Subscription { all: true, ..Subscription::default() };
        let (name, owner, required) = (parsed(name), "edge team".into(), index == 0);
        commands.push(
            PutConsumer {
                name,
                owner,
                subscription,
                required,
                instances: 0,
                channel: Channel::Feed,
                labels: Default::default(),
                silence: Default::default(),
                settings: Default::default(),
            }
            .into(),
        );
    }
    commands
}

/// Returns the users and secrets of the logins that will be adopted.
pub(crate) fn adopted_logins() -> impl Iterator<Item = (String, Secret)> {
    (0..INITIAL_CREDENTIALS)
        .filter_map(|number| Some((adopted(number)?.username, FIRST_ADOPTED_SECRET + number)))
}

pub(crate) fn identity() -> PutIdentity {
    PutIdentity {
        name: parsed("orders"),
        owner: "payments".into(),
        purpose: "takes orders".into(),
        workload: "api".into(),
        environment: "test".into(),
        review_by: Time::MAX,
        authentication: None,
        autonomy: model::resource::identity::Autonomy::default(),
        hours: None,
        keys_from: None,
        declared_tasks: None,
        api_access: None,
    }
}

pub(crate) fn target() -> PutTarget {
    PutTarget {
        name: target_name(),
        provider: "postgres".into(),
        params: [("host", "db"), ("admin_user", ADMIN)]
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        admin: Some(seal(ADMIN_SECRET, &associated::target(&target_name()))),
        secrets: SecretPolicy::default(),
        break_glass_roles: vec![ROLE.into()],
        network: None,
        profile: None,
        without_approver: None,
        requires_review: None,
    }
}

pub(crate) fn target_name() -> TargetName {
    parsed("db")
}

pub(crate) fn credential_name(number: u64) -> CredentialName {
    parsed(&format!("credential-{number}"))
}

pub(crate) fn credential(number: u64, adopt: Option<AdoptedSecret>) -> PutCredential {
    PutCredential {
        name: credential_name(number),
        identity: parsed("orders"),
        target: target_name(),
        strategy: strategy(number),
        stores: vec![SecretPlacement {
            store: parsed(STORE),
            path: format!("credential/{number}"),
            keys: Default::default(),
        }],
        workloads: Vec::new(),
        shared: None,
        adopt,
        unrotated: None,
        settings: Default::default(),
    }
}

pub(crate) fn schedule(number: u64, rng: &mut SeededRng) -> PutSchedule {
    let period = Span::seconds(rng.number(10..=40));
    let end_actions = [OverlapEndAction::Retire, OverlapEndAction::Hold, OverlapEndAction::Abort];
    PutSchedule {
        name: parsed(&format!("schedule-{number}")),
        credential: credential_name(number),
        timing: Timing::Every { period, phase: Span(rng.number(0..=5_000)) },
        jitter: Span(rng.number(0..=1_000)),
        misfire: if rng.permille(300) { MisfirePolicy::Skip } else { MisfirePolicy::RunOnce },
        policy: RotationPolicy {
            overlap_max: Span::seconds(rng.number(2..=20)),
            on_overlap_end: rng.one_of(&end_actions).copied().unwrap_or(OverlapEndAction::Retire),
            ack_within: Span::seconds(10),
            max_attempts: u32::try_from(rng.number(2..=8)).unwrap_or(8),
            step_timeout: Span::seconds(rng.number(2..=6)),
        },
        settings: Default::default(),
        job_wait: Span(0),
    }
}

fn strategy(number: u64) -> Strategy {
    let user = |suffix: &str| format!("user_{number}{suffix}");
    match number % 3 {
        0 => Strategy::AlternatingUsers { usernames: [user("_a"), user("_b")] },
        1 => Strategy::SingleUser { username: user("") },
        _ => Strategy::Overlapping { username: format!("{MULTI_SECRET_PREFIX}{number}") },
    }
}

/// The first credentials have a secret in use; the last of them has none yet.
fn adopted(number: u64) -> Option<AdoptedSecret> {
    let username = strategy(number).next_username(None).to_owned();
    let associated_data = associated::version(&credential_name(number), 1);
    let sealed = seal(FIRST_ADOPTED_SECRET + number, &associated_data);
    (number + 1 < INITIAL_CREDENTIALS).then_some(AdoptedSecret {
        username,
        version: 1,
        sealed,
        rights: None,
        unclaimed_user: None,
        times: Default::default(),
    })
}

/// Formats a time for a freeze: in UTC, to the second.
pub(crate) fn format_freeze_time(at: Time) -> String {
    at.to_string()[.."2027-01-15T08:00:00".len()].to_owned()
}

pub(crate) fn parsed<N: std::str::FromStr>(text: &str) -> N
where
    N::Err: std::fmt::Debug,
{
    text.parse().expect("the names of a world are valid")
}
