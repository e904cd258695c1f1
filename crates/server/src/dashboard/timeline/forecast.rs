//! Counts the coming rotations by lane and column. It goes target by target and keeps only counts and short lists.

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
use tokio_util::sync::CancellationToken;

use super::query::{Columns, Query};
use crate::time_zones::ClusterTimeZones;

/// Lanes that are kept: the busiest.
const LANES: usize = 20;
/// Schedules in a list: the next.
const ROWS: usize = 100;
/// So many rotations of each schedule are always counted: a month of daily ones.
const FEW: usize = 33;
/// Most rotations of busy schedules that are in memory at once.
const AT_ONCE: usize = 2_000_000;
/// Busy schedules that are simulated together.
const TOGETHER: usize = 4;
/// The work that busy schedules may take together: some seconds of a core.
const BUDGET: usize = 500_000_000;
/// A simulated rotation costs about this much; one of a plain interval costs 1.
const SIMULATED: usize = 100;
const MINUTE_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) starts: u64,
    /// Those that are due here and start in a later column.
    pub(super) moved: u64,
    pub(super) collides: bool,
    pub(super) is_frozen: bool,
}

/// What one schedule does in the time that is shown.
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

/// The first rows of a list, and the length of all of it.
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
    /// How many schedules have each window, by expression and zone.
    pub(super) windows: BTreeMap<(String, String), usize>,
    /// Schedules of which only the first rotations were counted.
    pub(super) incomplete: usize,
}

impl Calendar {
    /// It can take seconds. After `shutdown` it ends early, with a part.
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
        if let Some(Timing::Cron { expression, zone }) = &row.schedule.window {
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
        let wanted = [entry.starts > 0, entry.collides, entry.moved.is_some()];
        for (list, _) in [&mut self.starting, &mut self.colliding, &mut self.moved]
            .into_iter()
            .zip(wanted)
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

/// A schedule while it is counted. Those that are not wanted are counted too, because the wanted ones can collide with them.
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

/// The counts of one target.
struct Tally<'a, 'm> {
    target: usize,
    rows: Vec<Row<'a>>,
    /// For each minute the target and the row that last started in it.
    minutes: &'m mut [Option<(usize, usize)>],
    columns: Columns,
    now: Time,
}

impl Tally<'_, '_> {
    fn start(&mut self, place: usize, at: Time) {
        let Some(column) = self.columns.of(at) else { return };
        let row = &mut self.rows[place];
        row.cells[column].starts += 1;
        row.first = row.first.min(at);
        let minute = usize::try_from(at.since(self.columns.from).0 / MINUTE_MS).unwrap_or(usize::MAX);
        if row.schedule.stagger.is_none()
            && let Some(last) = self.minutes.get_mut(minute)
            && let Some((target, other)) = last.replace((self.target, place))
            && target == self.target
            && other != place
        {
            self.rows[place].cells[column].collides = true;
            self.rows[other].cells[column].collides = true;
        }
    }

    fn planned(&mut self, place: usize, it: &PlannedRotation<'_>) {
        self.start(place, it.at);
        let Some(by) = &it.deferred_by else { return };
        let (due, starts) = (self.columns.of(it.due.max(self.now)), self.columns.of(it.at));
        let row = &mut self.rows[place];
        if let Some(due) = due.filter(|_| due != starts) {
            row.cells[due].moved += 1;
        }
        let is_late = it.is_late();
        if due.or(starts).is_some() && row.moved.as_ref().is_none_or(|known| is_late && !known.is_late) {
            row.moved = Some(Move { due: it.due, at: it.at, by: by.clone(), is_late });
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
        for place in 0..tally.rows.len() {
            let schedule = tally.rows[place].schedule;
            if schedule.stagger.is_some() {
                staggered.push(place);
            } else if !self.count_interval(tally, place, budget) {
                others.push(place);
            }
        }
        // Staggered schedules wait for each other, so they are simulated in one go.
        let busy = self.simulate(tally, &staggered, FEW, 0..0).0.len();
        self.finish(tally, &staggered, busy, budget);

        let (busy, _) = self.simulate(tally, &others, FEW, 0..FEW);
        for places in busy.chunks(TOGETHER).take_while(|_| !self.shutdown.is_cancelled()) {
            self.finish(tally, places, places.len(), budget);
        }
    }

    /// Counts an interval that nothing defers, which needs no simulation. Says whether it is one.
    fn count_interval(&self, tally: &mut Tally<'_, '_>, place: usize, budget: &mut usize) -> bool {
        let row = tally.rows[place].schedule;
        let (Timing::Every { period, .. }, Some(first)) = (&row.timing, row.fires_at()) else { return false };
        if *period == Span(0) || row.deferred().is_some() || self.state.may_defer(row, self.now) {
            return false;
        }
        let (first, moved) = (first.max(self.now), jitter(row.name.as_str(), row.jitter));
        let second = row.timing.next_by(self.clock, Time(first.0.saturating_sub(moved.0)));
        let later = successors(second.map(|it| it.plus(moved)), |at| Some(at.plus(*period)));
        let mut starts = [first].into_iter().chain(later).take_while(|at| *at < self.until);
        for at in starts.by_ref().take(FEW.max(*budget)) {
            tally.start(place, at);
            *budget = budget.saturating_sub(1);
        }
        tally.rows[place].is_incomplete = starts.next().is_some();
        true
    }

    /// Counts them as far as the budget allows. `busy` of them have more than a few rotations.
    fn finish(&self, tally: &mut Tally<'_, '_>, places: &[usize], busy: usize, budget: &mut usize) {
        let each = (AT_ONCE.min(*budget / SIMULATED) / busy.max(1)).max(FEW);
        let (full, simulated) = self.simulate(tally, places, each, 0..each + 1);
        full.into_iter().for_each(|place| tally.rows[place].is_incomplete = true);
        *budget = budget.saturating_sub(simulated * SIMULATED);
    }

    /// Simulates at most `each` rotations of each schedule, and counts the schedules whose number of rotations is in `counted`.
    /// Returns those that reached the limit, and how many rotations were simulated.
    fn simulate(
        &self,
        tally: &mut Tally<'_, '_>,
        places: &[usize],
        each: usize,
        counted: Range<usize>,
    ) -> (Vec<usize>, usize) {
        let rows: Vec<&Schedule> = places.iter().map(|place| tally.rows[*place].schedule).collect();
        let horizon = Horizon { from: self.now, until: self.until, each };
        let planned = self.state.forecast(self.clock, self.now, horizon, rows.iter().copied());
        let mut found: HashMap<&ScheduleName, (usize, usize)> =
            rows.into_iter().zip(places).map(|(row, place)| (&row.name, (*place, 0))).collect();
        for it in &planned {
            found.entry(&it.schedule.name).and_modify(|(_, count)| *count += 1);
        }
        for it in &planned {
            if let Some((place, _)) =
                found.get(&it.schedule.name).filter(|(_, count)| counted.contains(count))
            {
                tally.planned(*place, it);
            }
        }
        let full: BTreeSet<usize> =
            found.into_values().filter(|(_, count)| *count == each).map(|(place, _)| place).collect();
        (full.into_iter().collect(), planned.len())
    }
}
