//! Counts upcoming rotations by lane (a target or an owner) and column (an hour or a day). It processes one target at
//! a time and keeps only counts and short lists.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    iter::successors,
    ops::Range,
};

use model::{
    State,
    name::{CredentialName, ScheduleName, TargetName},
    resource::schedule::{DeferredBy, Horizon, PlannedRotation, Schedule},
    time::{Span, Time},
    timing::{Clock, Timing, jitter},
};
use node::time_zones::ClusterTimeZones;
use tokio_util::sync::CancellationToken;

use super::query::{Columns, Query};

/// Only this many of the busiest lanes are kept.
const LANES: usize = 20;
/// Each list keeps only this many schedules, the earliest ones.
const ROWS: usize = 100;
/// This many rotations of each schedule are counted regardless of the budget: enough for a month of a daily schedule.
/// A schedule with more rotations is called busy.
const FEW: usize = 33;
/// Maximum number of rotations of busy schedules held in memory at once.
const AT_ONCE: usize = 2_000_000;
/// The number of busy schedules that are simulated together.
const TOGETHER: usize = 4;
/// The total work allowed for busy schedules, which amounts to a few seconds of CPU time.
const BUDGET: usize = 500_000_000;
/// The approximate cost of a simulated rotation. A rotation of a plain interval schedule costs 1.
const SIMULATED: usize = 100;
const MINUTE_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) starts: u64,
    /// The number of rotations that are due in this column but start in a later one.
    pub(super) moved: u64,
    pub(super) collides: bool,
    pub(super) is_frozen: bool,
}

/// The rotations of one schedule in the displayed period.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) credential: CredentialName,
    pub(super) target: TargetName,
    pub(super) owner: String,
    pub(super) first: Time,
    pub(super) starts: u64,
    pub(super) collides: bool,
    pub(super) moved: Option<Move>,
}

#[derive(Clone)]
pub(super) struct Move {
    pub(super) due: Time,
    pub(super) at: Time,
    pub(super) by: DeferredBy,
    pub(super) is_late: bool,
}

/// The first rows of a list, and the list's full length.
#[derive(Default)]
pub(super) struct Listed {
    pub(super) rows: Vec<Entry>,
    pub(super) all: usize,
}

pub(super) struct Calendar {
    pub(super) at: Time,
    pub(super) columns: Columns,
    pub(super) total: Vec<Cell>,
    pub(super) lanes: Vec<(String, Vec<Cell>)>,
    pub(super) hidden_lanes: usize,
    pub(super) starting: Listed,
    pub(super) colliding: Listed,
    pub(super) moved: Listed,
    /// The number of schedules that use each window, keyed by cron expression and time zone.
    pub(super) windows: BTreeMap<(String, String), usize>,
    /// The number of schedules for which only the first rotations were counted.
    pub(super) incomplete: usize,
}

impl Calendar {
    /// Computes the calendar, which can take seconds. If `shutdown` is cancelled, returns early with a partial result.
    pub(super) fn of(state: &State, query: &Query, now: Time, shutdown: &CancellationToken) -> Self {
        Self::within(BUDGET, state, query, now, shutdown)
    }

    pub(super) fn within(
        mut budget: usize,
        state: &State,
        query: &Query,
        now: Time,
        shutdown: &CancellationToken,
    ) -> Self {
        let columns = query.columns(now);
        let zones = ClusterTimeZones(state);
        let clock = Clock { zones: &zones, ..Clock::default() };
        let simulation = Simulation { state, clock, now, until: columns.end(), shutdown };
        let mut calendar = Self {
            at: now,
            columns,
            total: vec![Cell::default(); columns.count],
            lanes: Vec::new(),
            hidden_lanes: 0,
            starting: Listed::default(),
            colliding: Listed::default(),
            moved: Listed::default(),
            windows: BTreeMap::new(),
            incomplete: 0,
        };
        let mut lanes: HashMap<&str, Vec<Cell>> = HashMap::new();
        let minutes = usize::try_from(columns.end().since(columns.from).0 / MINUTE_MS).unwrap_or_default();
        let mut minutes = vec![None; minutes];
        let targets = by_target(state, query, columns);
        for (number, mut rows) in targets.into_values().enumerate().take_while(|_| !shutdown.is_cancelled()) {
            if !rows.iter().any(|row| row.is_wanted) {
                continue;
            }
            rows.iter_mut().for_each(|row| row.cells = vec![Cell::default(); columns.count]);
            let mut tally = Tally { target: number, rows, minutes: &mut minutes, columns, now };
            simulation.run(&mut tally, &mut budget);
            for mut row in tally.rows.into_iter().filter(|row| row.is_wanted) {
                row.mark_freezes(state, columns, now);
                add(
                    lanes.entry(row.lane).or_insert_with(|| vec![Cell::default(); columns.count]),
                    &row.cells,
                );
                calendar.add(&row);
            }
        }
        calendar.finish(lanes);
        calendar
    }

    fn add(&mut self, row: &Row<'_>) {
        add(&mut self.total, &row.cells);
        self.incomplete += usize::from(row.is_incomplete);
        if let Some(Timing::Cron { expression, zone }) = &row.schedule.settings.window {
            *self.windows.entry((expression.clone(), zone.clone())).or_default() += 1;
        }
        let entry = Entry {
            credential: row.schedule.credential.clone(),
            target: row.target.clone(),
            owner: row.owner.to_owned(),
            first: row.first,
            starts: row.cells.iter().map(|cell| cell.starts).sum(),
            collides: row.cells.iter().any(|cell| cell.collides),
            moved: row.moved.clone(),
        };
        let is_listed = [entry.starts > 0, entry.collides, entry.moved.is_some()];
        for (list, _) in [&mut self.starting, &mut self.colliding, &mut self.moved]
            .into_iter()
            .zip(is_listed)
            .filter(|it| it.1)
        {
            list.all += 1;
            list.rows.push(entry.clone());
        }
        if self.starting.rows.len() + self.moved.rows.len() > 16 * ROWS {
            self.shorten();
        }
    }

    fn shorten(&mut self) {
        for list in [&mut self.starting, &mut self.colliding] {
            list.rows.sort_by_key(|it| it.first);
            list.rows.truncate(ROWS);
        }
        self.moved.rows.sort_by_key(|it| it.moved.as_ref().map(|moved| (!moved.is_late, moved.due)));
        self.moved.rows.truncate(ROWS);
    }

    fn finish(&mut self, lanes: HashMap<&str, Vec<Cell>>) {
        self.shorten();
        let load = |cells: &[Cell]| cells.iter().map(|cell| cell.starts + cell.moved).sum::<u64>();
        let mut lanes: Vec<_> = lanes.into_iter().filter(|(_, cells)| load(cells) > 0).collect();
        lanes.sort_by_cached_key(|(name, cells)| (std::cmp::Reverse(load(cells)), *name));
        self.hidden_lanes = lanes.len().saturating_sub(LANES);
        self.lanes = lanes.into_iter().take(LANES).map(|(name, cells)| (name.to_owned(), cells)).collect();
    }
}

fn add(sum: &mut [Cell], cells: &[Cell]) {
    for (sum, cell) in sum.iter_mut().zip(cells) {
        sum.starts += cell.starts;
        sum.moved += cell.moved;
        sum.collides |= cell.collides;
        sum.is_frozen |= cell.is_frozen;
    }
}

/// The running counts of one schedule. Schedules that the query excludes are counted too, because the included ones
/// can collide with them.
struct Row<'a> {
    schedule: &'a Schedule,
    target: &'a TargetName,
    owner: &'a str,
    lane: &'a str,
    is_wanted: bool,
    cells: Vec<Cell>,
    first: Time,
    moved: Option<Move>,
    is_incomplete: bool,
}

impl Row<'_> {
    fn mark_freezes(&mut self, state: &State, columns: Columns, now: Time) {
        for freeze in state.freezes().values() {
            let mut periods = freeze.periods_from(now).filter(|it| it.start < columns.end()).peekable();
            if periods.peek().is_some() && state.is_selected_by(freeze, &self.schedule.credential) {
                for period in periods {
                    for (column, cell) in self.cells.iter_mut().enumerate() {
                        cell.is_frozen |=
                            period.start < columns.start(column + 1) && columns.start(column) < period.end;
                    }
                }
            }
        }
    }
}

fn by_target<'a>(
    state: &'a State,
    query: &Query,
    columns: Columns,
) -> BTreeMap<&'a TargetName, Vec<Row<'a>>> {
    let mut targets: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for schedule in state.schedules().values().filter(|row| row.next.is_some_and(|next| next < columns.end()))
    {
        let Some(credential) = state.credentials().get(&schedule.credential) else { continue };
        let owner = state.identities().get(&credential.identity).map_or("", |it| it.owner.as_str());
        let target = &credential.target;
        let lane = if query.by_owner { owner } else { target.as_str() };
        targets.entry(target).or_default().push(Row {
            schedule,
            target,
            owner,
            lane,
            is_wanted: query.takes(owner, lane),
            cells: Vec::new(),
            first: Time::MAX,
            moved: None,
            is_incomplete: false,
        });
    }
    targets
}

/// The running counts of one target.
struct Tally<'a, 'm> {
    target: usize,
    rows: Vec<Row<'a>>,
    /// For each minute, the indexes of the target and row that most recently started a rotation in it.
    minutes: &'m mut [Option<(usize, usize)>],
    columns: Columns,
    now: Time,
}

impl Tally<'_, '_> {
    fn start(&mut self, index: usize, at: Time) {
        let Some(column) = self.columns.of(at) else { return };
        let row = &mut self.rows[index];
        row.cells[column].starts += 1;
        row.first = row.first.min(at);
        let minute = usize::try_from(at.since(self.columns.from).0 / MINUTE_MS).unwrap_or(usize::MAX);
        if row.schedule.settings.stagger.is_none()
            && let Some(last) = self.minutes.get_mut(minute)
            && let Some((target, other)) = last.replace((self.target, index))
            && target == self.target
            && other != index
        {
            self.rows[index].cells[column].collides = true;
            self.rows[other].cells[column].collides = true;
        }
    }

    fn planned(&mut self, index: usize, rotation: &PlannedRotation<'_>) {
        self.start(index, rotation.at);
        let Some(by) = &rotation.deferred_by else { return };
        let (due, starts) = (self.columns.of(rotation.due.max(self.now)), self.columns.of(rotation.at));
        let row = &mut self.rows[index];
        if let Some(due) = due.filter(|_| due != starts) {
            row.cells[due].moved += 1;
        }
        let is_late = rotation.is_late();
        if due.or(starts).is_some() && row.moved.as_ref().is_none_or(|recorded| is_late && !recorded.is_late)
        {
            row.moved = Some(Move { due: rotation.due, at: rotation.at, by: by.clone(), is_late });
        }
    }
}

struct Simulation<'a> {
    state: &'a State,
    clock: Clock<'a>,
    now: Time,
    until: Time,
    shutdown: &'a CancellationToken,
}

impl Simulation<'_> {
    fn run(&self, tally: &mut Tally<'_, '_>, budget: &mut usize) {
        let (mut staggered, mut others) = (Vec::new(), Vec::new());
        for index in 0..tally.rows.len() {
            let schedule = tally.rows[index].schedule;
            if schedule.settings.stagger.is_some() {
                staggered.push(index);
            } else if !self.count_interval(tally, index, budget) {
                others.push(index);
            }
        }
        // Staggered schedules wait for each other, so they must be simulated together.
        let busy = self.simulate(tally, &staggered, FEW, 0..0).0.len();
        self.finish(tally, &staggered, busy, budget);

        let (busy, _) = self.simulate(tally, &others, FEW, 0..FEW);
        for indexes in busy.chunks(TOGETHER).take_while(|_| !self.shutdown.is_cancelled()) {
            self.finish(tally, indexes, indexes.len(), budget);
        }
    }

    /// Counts the rotations of an interval schedule that nothing defers, which needs no simulation.
    /// Returns `false`, without counting, for any other schedule.
    fn count_interval(&self, tally: &mut Tally<'_, '_>, index: usize, budget: &mut usize) -> bool {
        let row = tally.rows[index].schedule;
        let (Timing::Every { period, .. }, Some(first)) = (&row.timing, row.fires_at()) else { return false };
        if *period == Span(0) || row.deferred().is_some() || self.state.may_defer(row, self.now) {
            return false;
        }
        let (first, offset) = (first.max(self.now), jitter(row.name.as_str(), row.jitter));
        let second = row.timing.next_by(self.clock, Time(first.0.saturating_sub(offset.0)));
        let later = successors(second.map(|it| it.plus(offset)), |at| Some(at.plus(*period)));
        let mut starts = [first].into_iter().chain(later).take_while(|at| *at < self.until);
        for at in starts.by_ref().take(FEW.max(*budget)) {
            tally.start(index, at);
            *budget = budget.saturating_sub(1);
        }
        tally.rows[index].is_incomplete = starts.next().is_some();
        true
    }

    /// Counts the rotations of the schedules at `indexes` as far as the budget allows. `busy` of them are busy.
    fn finish(&self, tally: &mut Tally<'_, '_>, indexes: &[usize], busy: usize, budget: &mut usize) {
        let each = (AT_ONCE.min(*budget / SIMULATED) / busy.max(1)).max(FEW);
        let (truncated, simulated) = self.simulate(tally, indexes, each, 0..each + 1);
        truncated.into_iter().for_each(|index| tally.rows[index].is_incomplete = true);
        *budget = budget.saturating_sub(simulated * SIMULATED);
    }

    /// Simulates at most `each` rotations per schedule, and tallies the schedules whose rotation count is in `counted`.
    /// Returns the indexes of the schedules that reached the limit, and the number of simulated rotations.
    fn simulate(
        &self,
        tally: &mut Tally<'_, '_>,
        indexes: &[usize],
        each: usize,
        counted: Range<usize>,
    ) -> (Vec<usize>, usize) {
        let rows: Vec<&Schedule> = indexes.iter().map(|index| tally.rows[*index].schedule).collect();
        let horizon = Horizon { from: self.now, until: self.until, each };
        let planned = self.state.forecast(self.clock, self.now, horizon, rows.iter().copied());
        let mut found: HashMap<&ScheduleName, (usize, usize)> =
            rows.into_iter().zip(indexes).map(|(row, index)| (&row.name, (*index, 0))).collect();
        for it in &planned {
            found.entry(&it.schedule.name).and_modify(|(_, count)| *count += 1);
        }
        for it in &planned {
            if let Some((index, _)) =
                found.get(&it.schedule.name).filter(|(_, count)| counted.contains(count))
            {
                tally.planned(*index, it);
            }
        }
        let truncated: BTreeSet<usize> =
            found.into_values().filter(|(_, count)| *count == each).map(|(index, _)| index).collect();
        (truncated.into_iter().collect(), planned.len())
    }
}
