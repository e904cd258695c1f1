//! A service with two credentials, at the moment when a new version of the first is published.

use agent::decision::{HeldValue, InstallDecision, ValueProgress, state_of};
use model::{
    feed::budget::{
        FleetRole, InstanceConnection, InstanceFleet, InstanceState, InstanceStatus, StateReport,
        ValueCondition,
    },
    time::Time,
};
use revolve_client::proto;

const WEB: u32 = 1;
const WORKER: u32 = 2;
const STREAM: InstanceConnection = InstanceConnection::Stream(1);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    credentials: [Versions; 2],
    replicas: Vec<Replica>,
    /// How many web replicas the service should have.
    size: usize,
    declared: usize,
    /// It advances only when an instance is added, or after the failure in [`World::halted`]. No other order matters.
    now: Time,
    faults_left: u8,
    pub has_broken_budget: bool,
    pub has_ended_held_value: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Versions {
    current: u8,
    is_current_on_hold: bool,
    /// The version that is waiting to be retired.
    old: Option<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Replica {
    program: u32,
    application: Application,
    check: HealthCheck,
    held: [Option<u8>; 2],
    is_connected: bool,
    /// What it has read from the feed.
    view: [Versions; 2],
    /// A copy of a report that is still in the network, with the versions that it names.
    late_report: Option<(StateReport, [Option<u8>; 2])>,
    /// What the cluster has recorded.
    status: Option<InstanceStatus>,
    has_acknowledged: [bool; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Application {
    Starting,
    Serving,
    /// It does not run, but its agent does.
    Stopped,
    /// Neither runs.
    Dead,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum HealthCheck {
    Passes,
    /// It fails for a reason that passes by itself, and that no restart would fix.
    Fails,
    /// The application cannot use version 2 of the first credential, even after a restart.
    FailsOnNewVersion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    NoticeDisconnect(usize),
    Connect(usize),
    ReadFeed(usize),
    RunAgent(usize),
    FinishStart(usize),
    PassCheck(usize),
    DeliverLateReport(usize),
    Expire(usize),
    Retire(usize),
    LiftHold,
    Fault(Fault),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Crash(usize),
    /// A deployment if the replica connects again, and scaling down until then.
    ShutDown(usize),
    Disconnect(usize),
    FailToStart(usize),
    FailCheck(usize),
    /// The report is lost, late or repeated, and its response is lost.
    DelayReport(usize),
    Add(u32),
    Abort,
    Hold,
    RevokeNew,
    RevokeOld,
    RotateSecond,
}

impl Versions {
    fn readable(self) -> Option<u8> {
        (!self.is_current_on_hold).then_some(self.current)
    }

    fn accepts(self, version: Option<u8>) -> bool {
        version.is_some() && (version == self.old || version == self.readable())
    }
}

impl Replica {
    fn absent(program: u32) -> Self {
        Self {
            program,
            application: Application::Dead,
            check: HealthCheck::Passes,
            held: [None; 2],
            is_connected: false,
            view: Default::default(),
            late_report: None,
            status: None,
            has_acknowledged: [false; 2],
        }
    }

    fn values(&self) -> [HeldValue; 2] {
        [0, 1].map(|index| HeldValue {
            progress: match self.application {
                _ if !self.view[index].accepts(self.held[index]) => ValueProgress::Unusable,
                Application::Stopped | Application::Dead => ValueProgress::Unusable,
                Application::Starting => ValueProgress::InGracePeriod,
                Application::Serving => ValueProgress::InUse,
            },
            is_outdated: self.view[index].readable().is_some_and(|it| Some(it) != self.held[index]),
            needs_restart: true,
        })
    }

    fn report(&self) -> StateReport {
        let values = self.values();
        let fails_check = self.check == HealthCheck::Fails || self.rejects_its_value();
        let state = match state_of(&values) {
            proto::InstanceState::Serving if fails_check => InstanceState::Down,
            proto::InstanceState::Starting => InstanceState::Starting,
            proto::InstanceState::Serving => InstanceState::Serving,
            proto::InstanceState::Down => InstanceState::Down,
            other @ (proto::InstanceState::Unspecified
            | proto::InstanceState::Crashed
            | proto::InstanceState::Finished) => {
                panic!("{other:?}")
            }
        };
        StateReport {
            sequence: 0,
            state,
            wants_restart: values.iter().any(|it| it.decide() == InstallDecision::AskFirst),
        }
    }

    fn rejects_its_value(&self) -> bool {
        self.check == HealthCheck::FailsOnNewVersion && self.held[0] == Some(2)
    }

    fn serves_with(&self, credentials: [Versions; 2]) -> bool {
        self.application == Application::Serving
            && !self.rejects_its_value()
            && credentials[0].accepts(self.held[0])
            && credentials[1].accepts(self.held[1])
    }

    fn has_unnoticed_disconnect(&self) -> bool {
        !self.is_connected && self.status.is_some_and(|it| it.connection == STREAM && !it.has_exited())
    }

    /// Sequence numbers are reduced to 0 for the current one and 9 for any earlier one, so that equal worlds are equal.
    fn record(&mut self, status: InstanceStatus) {
        if status.sequence != 0
            && let Some((late, _)) = &mut self.late_report
        {
            late.sequence = 9;
        }
        let is_removed = status.role == FleetRole::Dismissed && status.has_exited();
        self.status = (!is_removed).then_some(InstanceStatus { sequence: 0, ..status });
    }
}

impl World {
    /// Web replicas of a consumer that does not declare their number.
    pub fn new(size: usize, faults: u8) -> Self {
        Self::serving(&vec![WEB; size], 0, faults).rotated()
    }

    /// The first replica has restarted and failed on the new version, and the others wait.
    pub fn halted(size: usize, faults: u8) -> Self {
        let mut world = Self::new(size, faults);
        world.replicas[0].check = HealthCheck::FailsOnNewVersion;
        for index in (0..size).rev() {
            world.perform(Action::ReadFeed(index));
            world.perform(Action::RunAgent(index));
        }
        world.perform(Action::FinishStart(0));
        world.perform(Action::RunAgent(0));
        let first = world.replicas[0];
        assert_eq!((first.held[0], first.status.map(|it| it.state)), (Some(2), Some(InstanceState::Down)));
        world.now = Time(1);
        world
    }

    /// Two declared web replicas and a worker. One replica has crashed or shut down, just now or long ago.
    pub fn with_vacancy(faults: u8) -> Vec<Self> {
        let (crash, shut_down) = (Action::Fault(Fault::Crash(0)), Action::Fault(Fault::ShutDown(0)));
        let (notice, expire) = (Action::NoticeDisconnect(0), Action::Expire(0));
        let histories: [&[Action]; 4] =
            [&[crash, notice], &[crash, notice, expire], &[shut_down], &[shut_down, expire]];
        Vec::from(histories.map(|history| {
            let mut world = Self::serving(&[WEB, WEB, WORKER], 2, faults + 1);
            history.iter().for_each(|action| world.perform(*action));
            world.rotated()
        }))
    }

    fn serving(programs: &[u32], declared: usize, faults: u8) -> Self {
        let mut world = Self {
            credentials: [Versions { current: 1, ..Versions::default() }; 2],
            replicas: programs.iter().copied().map(Replica::absent).collect(),
            size: programs.iter().filter(|it| **it == WEB).count(),
            declared,
            now: Time(0),
            faults_left: faults,
            has_broken_budget: false,
            has_ended_held_value: false,
        };
        assert!(world.run_without_faults());
        world
    }

    fn rotated(mut self) -> Self {
        self.publish(0, Versions { current: 2, is_current_on_hold: false, old: Some(1) });
        self
    }

    pub fn ordinary_actions(&self) -> Vec<Action> {
        let mut actions = Vec::with_capacity(16);
        let mut add = |is_possible: bool, action| {
            if is_possible {
                actions.push(action);
            }
        };
        for (index, it) in self.replicas.iter().enumerate() {
            add(it.has_unnoticed_disconnect(), Action::NoticeDisconnect(index));
            add(
                self.is_rolling_out() && it.status.is_some_and(|it| it.is_gone(self.now)),
                Action::Expire(index),
            );
            add(!it.is_connected, Action::Connect(index));
            add(it.is_connected && it.view != self.credentials, Action::ReadFeed(index));
            add(it.application == Application::Starting, Action::FinishStart(index));
            add(it.check != HealthCheck::Passes, Action::PassCheck(index));
            add(it.late_report.is_some(), Action::DeliverLateReport(index));
            add(it.is_connected, Action::RunAgent(index));
        }
        for (index, versions) in self.credentials.iter().enumerate() {
            add(versions.old.is_some(), Action::Retire(index));
        }
        add(self.credentials[0].is_current_on_hold, Action::LiftHold);
        actions
    }

    pub fn faults(&self) -> Vec<Action> {
        let mut faults = Vec::new();
        if self.faults_left == 0 || !self.is_rolling_out() {
            return faults;
        }
        let mut add = |is_possible: bool, fault| faults.extend(is_possible.then_some(Action::Fault(fault)));
        for (index, it) in self.replicas.iter().enumerate() {
            add(it.application != Application::Dead, Fault::Crash(index));
            add(it.is_connected, Fault::ShutDown(index));
            add(it.is_connected, Fault::Disconnect(index));
            add(it.application == Application::Starting, Fault::FailToStart(index));
            let is_healthy = it.application == Application::Serving && it.check == HealthCheck::Passes;
            add(is_healthy, Fault::FailCheck(index));
            add(it.is_connected && it.late_report.is_none(), Fault::DelayReport(index));
        }
        for program in [WEB, WORKER] {
            add(self.now == Time(0), Fault::Add(program));
        }
        for fault in [Fault::Abort, Fault::Hold, Fault::RevokeNew, Fault::RevokeOld] {
            add(self.credentials[0].old == Some(1), fault);
        }
        add(self.credentials[1].current == 1, Fault::RotateSecond);
        faults
    }

    pub fn after(&self, action: Action) -> Self {
        let mut next = self.clone();
        next.perform(action);
        // Worlds that differ only in the order of their replicas behave alike.
        next.replicas.sort_by_key(|it| {
            let recorded = it.status.map(|status| (status.state as u8, status.is_waiting));
            (
                it.application as u8,
                it.check as u8,
                it.held,
                it.is_connected,
                it.view,
                it.has_acknowledged,
                recorded,
                it.late_report.is_some(),
            )
        });
        next
    }

    pub fn finishes_without_faults(&self) -> bool {
        self.clone().run_without_faults()
    }

    /// Lets every party act in turn, until all replicas serve with the current values and the old ones have ended.
    fn run_without_faults(&mut self) -> bool {
        (0..30).any(|_| {
            self.ordinary_actions().into_iter().for_each(|action| self.perform(action));
            !self.is_rolling_out() && self.replicas.iter().all(|it| it.serves_with(self.credentials))
        })
    }

    fn is_rolling_out(&self) -> bool {
        self.credentials[0].old.is_some() || self.credentials[1].old.is_some()
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::NoticeDisconnect(index) => {
                self.update(index, |fleet, row| fleet.confirm(row, STREAM, false))
            }
            Action::Connect(index) => self.connect(index),
            Action::ReadFeed(index) => self.replicas[index].view = self.credentials,
            Action::RunAgent(index) => self.run_agent(index),
            Action::FinishStart(index) => self.replicas[index].application = Application::Serving,
            Action::PassCheck(index) => self.replicas[index].check = HealthCheck::Passes,
            Action::DeliverLateReport(index) => {
                let (report, held) = self.replicas[index].late_report.take().unwrap();
                self.deliver(index, report, held);
            }
            Action::Expire(index) => {
                let mut may_expire = false;
                self.update(index, |fleet, row| may_expire = fleet.expire(row));
                let replica = &mut self.replicas[index];
                // An instance that was replaced, and has then stayed away for five minutes, is taken for dead.
                if may_expire && replica.status.take().is_some_and(|it| it.role == FleetRole::Dismissed) {
                    (replica.application, replica.held) = (Application::Dead, [None; 2]);
                }
            }
            Action::Retire(index) => {
                let versions = self.credentials[index];
                let mut known =
                    self.replicas.iter().filter(|it| it.status.is_some_and(|it| !it.has_exited()));
                if !versions.is_current_on_hold && known.all(|it| it.has_acknowledged[index]) {
                    self.has_ended_held_value |=
                        self.replicas.iter().any(|it| it.held[index] == versions.old);
                    self.publish(index, Versions { old: None, ..versions });
                }
            }
            Action::LiftHold => {
                self.publish(0, Versions { is_current_on_hold: false, ..self.credentials[0] })
            }
            Action::Fault(fault) => self.suffer(fault),
        }
    }

    fn suffer(&mut self, fault: Fault) {
        self.faults_left -= 1;
        let first = self.credentials[0];
        let rotated = |current, old| Versions { current, is_current_on_hold: false, old: Some(old) };
        match fault {
            Fault::Crash(index) | Fault::ShutDown(index) => {
                let Replica { program, check, status, late_report, has_acknowledged, .. } =
                    self.replicas[index];
                self.replicas[index] =
                    Replica { check, status, late_report, has_acknowledged, ..Replica::absent(program) };
                if fault == Fault::ShutDown(index) {
                    self.size = 2.max(self.size - 1);
                    self.update(index, InstanceFleet::leave);
                }
            }
            Fault::Disconnect(index) => self.replicas[index].is_connected = false,
            Fault::FailToStart(index) => self.replicas[index].application = Application::Stopped,
            Fault::FailCheck(index) => self.replicas[index].check = HealthCheck::Fails,
            Fault::DelayReport(index) => {
                self.replicas[index].late_report =
                    Some((self.replicas[index].report(), self.replicas[index].held))
            }
            Fault::Add(program) => {
                self.now = Time(1);
                self.replicas.push(Replica::absent(program));
                self.connect(self.replicas.len() - 1);
            }
            Fault::Abort if first.is_current_on_hold => {
                self.publish(0, Versions { current: 1, ..Versions::default() })
            }
            Fault::Abort => self.publish(0, rotated(1, first.current)),
            Fault::Hold => self.publish(0, Versions { is_current_on_hold: true, ..first }),
            Fault::RevokeNew => self.publish(0, rotated(first.current + 1, 1)),
            Fault::RevokeOld => self.publish(0, Versions { old: None, ..first }),
            Fault::RotateSecond => self.publish(1, rotated(2, 1)),
        }
    }

    fn publish(&mut self, credential: usize, versions: Versions) {
        self.credentials[credential] = versions;
        for index in 0..self.replicas.len() {
            self.replicas[index].has_acknowledged[credential] = false;
            let is_connected = self.replicas[index].is_connected;
            self.update(index, |fleet, row| {
                fleet.instances[row].require_new_report(fleet.now);
                if is_connected {
                    fleet.confirm(row, STREAM, true);
                }
            });
        }
    }

    fn connect(&mut self, index: usize) {
        let new = InstanceStatus::new(self.now, self.is_rolling_out());
        let replica = &mut self.replicas[index];
        if replica.application == Application::Dead {
            replica.application = Application::Stopped;
        }
        (replica.is_connected, replica.view) = (true, self.credentials);
        replica.status.get_or_insert(new);
        let program = replica.program;
        self.update(index, |fleet, row| fleet.connect(row, STREAM, program));
    }

    fn run_agent(&mut self, index: usize) {
        let (before, report) = (self.replicas[index], self.replicas[index].report());
        let values = before.values();
        let mut installs = values.map(|it| it.decide() == InstallDecision::Install);
        if installs == [false; 2] {
            self.deliver(index, report, before.held);
            let is_allowed =
                report.wants_restart && self.replicas[index].status.is_some_and(|it| it.may_restart());
            installs = values.map(|it| is_allowed && it.decide() == InstallDecision::AskFirst);
        }
        let replica = &mut self.replicas[index];
        for (credential, versions) in self.credentials.into_iter().enumerate() {
            let (held, progress) = (&mut replica.held[credential], values[credential].progress);
            let is_current = *held == versions.readable() && replica.view[credential] == versions;
            replica.has_acknowledged[credential] |= versions.old.is_some()
                && is_current
                && progress == ValueProgress::InUse
                && !before.rejects_its_value();
            if installs[credential] && (versions.readable().is_some() || progress == ValueProgress::Unusable)
            {
                *held = versions.readable();
            }
        }
        if replica.held != before.held || before.application == Application::Stopped {
            replica.application =
                if replica.held.contains(&None) { Application::Stopped } else { Application::Starting };
            self.check_restart(&before);
        }
    }

    fn check_restart(&mut self, restarted: &Replica) {
        let was_serving = restarted.serves_with(self.credentials) && restarted.serves_with(restarted.view);
        // A replica that fails its check may restart out of turn, but not onto a version that has failed elsewhere.
        if restarted.check == HealthCheck::Fails {
            let gets_new_version = restarted.held[0] == Some(1) && self.credentials[0].readable() == Some(2);
            let has_failed = self.replicas.iter().any(|it| it.check == HealthCheck::FailsOnNewVersion);
            self.has_broken_budget |= was_serving && gets_new_version && has_failed;
            return;
        }
        // No rule can allow for a crash that the cluster has not noticed yet.
        let counts = |it: &&Replica| {
            it.serves_with(self.credentials)
                || it.application == Application::Dead && it.has_unnoticed_disconnect()
        };
        let others = self.replicas.iter().filter(|it| it.program == WEB).filter(counts).count();
        self.has_broken_budget |= restarted.program == WEB && was_serving && others < self.size - 1;
    }

    fn deliver(&mut self, index: usize, report: StateReport, held: [Option<u8>; 2]) {
        let has_ended = (0..2).any(|it| held[it].is_some() && !self.credentials[it].accepts(held[it]));
        let values = if has_ended {
            ValueCondition::Ended
        } else if held[0] > Some(self.credentials[0].current) {
            ValueCondition::Aborted
        } else {
            ValueCondition::Working
        };
        self.update(index, |fleet, row| fleet.report(row, report, values));
    }

    /// Applies a function of the real rule to the cluster's record of a replica.
    fn update(&mut self, index: usize, change: impl FnOnce(&mut InstanceFleet, usize)) {
        if self.replicas[index].status.is_none() {
            return;
        }
        let instances = self.replicas.iter().filter_map(|it| it.status).collect();
        let mut fleet = InstanceFleet {
            instances,
            minimum: self.declared.max(1),
            declared: self.declared,
            is_rolling_out: self.is_rolling_out(),
            now: self.now,
        };
        change(&mut fleet, self.replicas[..index].iter().filter(|it| it.status.is_some()).count());
        fleet.dismiss_replaced();
        for (replica, status) in
            self.replicas.iter_mut().filter(|it| it.status.is_some()).zip(fleet.instances)
        {
            replica.record(status);
        }
    }
}
