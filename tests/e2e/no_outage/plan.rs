//! The steps of one run, generated from a seed.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::traffic::Service;

const ROTATIONS: usize = 3;
/// The number of aborts in addition to the one in `drain`, which every run has.
const EARLY_ABORTS: usize = 3;
const EARLY_STAGES: [AbortStage; 6] = [
    AbortStage::Prepare,
    AbortStage::Install,
    AbortStage::Uncertain,
    AbortStage::Verify,
    AbortStage::Publish,
    AbortStage::Quarantined,
];
const CRASHING_STEPS: [&str; 8] =
    ["prepare", "install", "verify", "publish", "watch", "retire", "sever", "prove-refused"];

/// The names by which steps can be left out.
pub const KINDS: [&str; 7] =
    ["early-abort", "drain-abort", "node-crash", "agent-crash", "replica-crash", "scaling", "switchover"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    StartRotation,
    AwaitPublication,
    AwaitSettled,
    /// Starts a rotation, keeps it in a stage, and aborts it there. A node may crash at a point of the rollback.
    Abort(AbortStage, Option<String>),
    /// The next node that reaches this crash point exits there.
    ArmCrashPoint(String),
    KillLeader,
    KillAgent(Service),
    /// `kill -9` of a replica's `revolve exec`, as when its container is lost. The number chooses the replica.
    KillExec(usize),
    /// `kill -9` of a replica's server, which its `revolve exec` notices.
    KillServer(usize),
    ScaleUp,
    ScaleDown(usize),
    Switchover,
    /// Delays the next step to a later point in the rollout.
    DelayMs(u64),
}

/// The stages in which a rotation can be aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortStage {
    Prepare,
    Install,
    Uncertain,
    Verify,
    Publish,
    Drain,
    Quarantined,
}

/// Generates the steps of a seed, without those of the `skipped` kinds. Skipping a kind does not change the other steps.
pub fn draw(seed: u64, skipped: &[&str]) -> Vec<Step> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut episodes: Vec<Vec<Step>> = (0..ROTATIONS).map(|_| rotation(&mut random)).collect();
    let mut stages = EARLY_STAGES;
    stages.shuffle(&mut random);
    for stage in stages.into_iter().take(EARLY_ABORTS).chain([AbortStage::Drain]) {
        episodes.push(vec![abort(stage, &mut random)]);
    }
    episodes.shuffle(&mut random);
    let mut steps = episodes.concat();
    for disturbance in disturbances(&mut random) {
        insert(&mut steps, disturbance, &mut random);
    }
    // With fewer than three replicas, a crash during a rolling restart would leave none.
    let up = steps.iter().position(|step| *step == Step::ScaleUp).unwrap();
    let down = steps.iter().position(|step| matches!(step, Step::ScaleDown(_))).unwrap();
    if down < up {
        steps.swap(down, up);
    }
    for step in &mut steps {
        if let Step::Abort(_, crash_point) = step
            && skipped.contains(&"node-crash")
        {
            *crash_point = None;
        }
    }
    steps.retain(|step| step.kind().is_none_or(|kind| !skipped.contains(&kind)));
    steps
}

fn rotation(random: &mut StdRng) -> Vec<Step> {
    let mut steps = vec![Step::StartRotation, Step::AwaitPublication, Step::AwaitSettled];
    if random.random_bool(0.5) {
        let step = CRASHING_STEPS.choose(random).unwrap();
        steps.insert(0, Step::ArmCrashPoint(crash_point(step, random)));
    }
    steps
}

fn abort(stage: AbortStage, random: &mut StdRng) -> Step {
    // There is nothing to roll back in `prepare`.
    let crashes = stage != AbortStage::Prepare && random.random_bool(0.25);
    Step::Abort(stage, crashes.then(|| crash_point("rollback", random)))
}

fn crash_point(step: &str, random: &mut StdRng) -> String {
    format!("{step}.{}", ["before", "after"].choose(random).unwrap())
}

fn disturbances(random: &mut StdRng) -> [Step; 7] {
    [
        Step::KillLeader,
        Step::KillAgent(*[Service::Psycopg, Service::Jdbc].choose(random).unwrap()),
        Step::KillExec(random.random_range(0..4)),
        Step::KillServer(random.random_range(0..4)),
        Step::ScaleUp,
        Step::ScaleDown(random.random_range(0..4)),
        Step::Switchover,
    ]
}

/// Inserts a step anywhere, but mostly while the services are switching to a new login.
fn insert(steps: &mut Vec<Step>, step: Step, random: &mut StdRng) {
    if random.random_bool(0.4) {
        return steps.insert(random.random_range(0..steps.len()), step);
    }
    let rollouts: Vec<usize> = (0..steps.len()).filter(|at| steps[*at] == Step::AwaitSettled).collect();
    let at = *rollouts.choose(random).unwrap();
    steps.splice(at..at, [Step::DelayMs(random.random_range(0..2_500)), step]);
}

impl Step {
    /// One of [`KINDS`], or `None` for the steps of an undisturbed rotation.
    fn kind(&self) -> Option<&'static str> {
        match self {
            Self::StartRotation | Self::AwaitPublication | Self::AwaitSettled | Self::DelayMs(_) => None,
            Self::Abort(AbortStage::Drain, _) => Some("drain-abort"),
            Self::Abort(..) => Some("early-abort"),
            Self::ArmCrashPoint(_) | Self::KillLeader => Some("node-crash"),
            Self::KillAgent(_) => Some("agent-crash"),
            Self::KillExec(_) | Self::KillServer(_) => Some("replica-crash"),
            Self::ScaleUp | Self::ScaleDown(_) => Some("scaling"),
            Self::Switchover => Some("switchover"),
        }
    }
}

impl AbortStage {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Prepare => "prepare",
            Self::Install => "install",
            Self::Uncertain => "uncertain",
            Self::Verify => "verify",
            Self::Publish => "publish",
            Self::Drain => "drain",
            Self::Quarantined => "quarantined",
        }
    }
}
