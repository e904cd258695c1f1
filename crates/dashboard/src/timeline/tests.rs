use std::{
    ops::Deref,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::http::StatusCode;
use model::{
    command::{PutFreeze, PutSchedule},
    resource::schedule::ScheduleSettings,
    resource::schedule::{ForecastHorizon, MisfirePolicy, RotationPolicy, Stagger},
    time::{Span, Time},
    timing::{CronRules, DateRange, Timing},
};
use node::{testing, testing::TestNode};

use super::{
    forecast::RotationCalendar,
    query::{CalendarPeriod, CalendarQuery},
};
use crate::{
    DashboardContext, router,
    tests::{get, text, token},
};

const COMPUTING_TEXT: &str = "is being computed";
const UNLIMITED_BUDGET: usize = usize::MAX;

#[tokio::test]
async fn a_credential_that_rotates_each_minute_is_counted_for_the_whole_month() {
    let node = fleet(2_001);
    put_schedule(&node, schedule(0, every(Span::minutes(1))));
    (1..2_001).for_each(|number| put_schedule(&node, schedule(number, every(Span::days(10)))));
    let month = calendar(&node, UNLIMITED_BUDGET, &query(CalendarPeriod::Month));
    assert!(month.total[1..].iter().all(|day| day.starts % 2_000 == 1_440), "{:?}", month.total);
    assert_eq!((month.incomplete, month.starting.total, month.starting.rows.len()), (0, 2_001, 100));
    assert_eq!(
        calendar(&node, 1_000, &query(CalendarPeriod::Month)).incomplete,
        1,
        "a truncated schedule is reported"
    );
}

#[tokio::test]
async fn the_counts_match_the_full_forecast() {
    let node = fleet(7);
    let stagger = Some(Stagger { at_once: 1, gap: Span::minutes(7) });
    put_schedule(&node, PutSchedule { jitter: Span::hours(5), ..schedule(0, every(Span::minutes(50))) });
    put_schedule(&node, PutSchedule { jitter: Span::hours(1), ..schedule(1, cron("*/20 * * * *")) });
    put_schedule(
        &node,
        PutSchedule {
            settings: ScheduleSettings { window: Some(cron("* 2-4 * * *")), ..Default::default() },
            ..schedule(2, every(Span::minutes(10)))
        },
    );
    put_schedule(
        &node,
        PutSchedule {
            settings: ScheduleSettings { stagger, ..Default::default() },
            ..schedule(3, every(Span::hours(1)))
        },
    );
    put_schedule(
        &node,
        PutSchedule {
            settings: ScheduleSettings { stagger, ..Default::default() },
            ..schedule(4, every(Span::days(1)))
        },
    );
    put_schedule(&node, schedule(5, cron("0 9 * * *")));
    put_schedule(&node, schedule(6, every(Span::hours(3))));
    // The first rotations are overdue.
    node.cluster.advance(Span::hours(7));
    let (state, now) = (node.context.consensus.local(), node.context.consensus.now());
    for period in [CalendarPeriod::Day, CalendarPeriod::Week] {
        let found = calendar(&node, UNLIMITED_BUDGET, &query(period));
        let horizon = ForecastHorizon { from: now, until: found.columns.end(), max_per_schedule: usize::MAX };
        let mut expected = vec![0; found.columns.count];
        let planned = state.forecast(CronRules::default(), now, horizon, state.schedules().values());
        planned
            .iter()
            .filter_map(|rotation| found.columns.index_of(rotation.at))
            .for_each(|column| expected[column] += 1);
        assert_eq!(found.total.iter().map(|cell| cell.starts).collect::<Vec<u64>>(), expected);
        let one_column = CalendarQuery { selected_column: Some(found.columns.start(3)), ..query(period) };
        assert_eq!(calendar(&node, UNLIMITED_BUDGET, &one_column).total, [found.total[3]]);
    }
}

#[tokio::test]
async fn a_cell_opens_to_its_rotations_and_shows_freezes_and_windows() {
    let node = fleet(3);
    let columns = query(CalendarPeriod::Week).columns(node.context.consensus.now());
    let day = |column: usize| columns.start(column).to_string()[..10].to_owned();
    put_schedule(&node, schedule(0, cron("0 9 * * *")));
    put_schedule(&node, schedule(1, cron("0 9 * * *")));
    put_schedule(
        &node,
        PutSchedule {
            settings: ScheduleSettings { window: Some(cron("* 22 * * *")), ..Default::default() },
            ..schedule(2, cron("0 12 * * *"))
        },
    );
    let freeze = PutFreeze {
        name: "sale".parse().unwrap(),
        owner: "team-shop".into(),
        reason: "busy day".into(),
        dates: vec![DateRange { from: day(4), to: String::new() }],
        zone: "UTC".into(),
        selector: Default::default(),
        labels: Default::default(),
    };
    node.cluster.apply("test", freeze.into()).unwrap();
    let cell = |column: usize| format!("/ui/timeline?span=week&lane=db&at={}", columns.start(column).0);

    let week = read_when_ready(&node, "/ui/timeline?span=week").await;
    for shown in [cell(2).replace('&', "&amp;").as_str(), ">3!</a>", ">→❄</a>", "* 22 * * *", "busy day"]
    {
        assert!(week.contains(shown), "{shown} in {week}");
    }
    let (busy, frozen) = (read_when_ready(&node, &cell(2)).await, read_when_ready(&node, &cell(4)).await);
    for shown in [format!("{}T09:00:00", day(2)).as_str(), "app-1", "concurrent", "its window"] {
        assert!(busy.contains(shown), "{shown} in {busy}");
    }
    assert!(frozen.contains("Moved rotations") && !frozen.contains("Credentials that rotate"), "{frozen}");
    assert!(
        read_when_ready(&node, "/ui/timeline?span=week&owner=team-orders&by=owner").await.contains("app-0")
    );
    assert!(read_when_ready(&node, "/ui/timeline?span=week&owner=others").await.contains("No rotations"));
    for at in ["soon", "18446744073709551615"] {
        let response = get(&router(&node.dashboard), &format!("/ui/timeline?at={at}"), &cookie(&node)).await;
        assert_eq!(response.status(), StatusCode::BAD_REQUEST);
    }
}

#[tokio::test]
async fn the_page_responds_while_the_calendar_is_queued_and_caches_it_for_a_minute() {
    let node = fleet(2);
    put_schedule(&node, schedule(0, every(Span::hours(1))));
    let permit = node.dashboard.calendars.compute_permit.acquire().await.unwrap();
    assert!(read(&node, "/ui/timeline").await.contains(COMPUTING_TEXT));
    drop(permit);
    assert!(read_when_ready(&node, "/ui/timeline").await.contains("app-0"));
    put_schedule(&node, schedule(1, every(Span::hours(1))));
    assert!(!read(&node, "/ui/timeline").await.contains("/ui/credentials/app-1"));
    node.cluster.advance(Span::minutes(1));
    read_until(&node, "/ui/timeline", |page| page.contains("/ui/credentials/app-1")).await;
}

#[tokio::test]
async fn the_month_page_counts_every_one_of_many_schedules() {
    let node = fleet(500);
    (0..500).for_each(|number| put_schedule(&node, schedule(number, every(Span::days(1)))));
    let month = read_when_ready(&node, "/ui/timeline?span=month").await;
    assert!(month.contains("500 to start"), "{month}");
}

/// A node with one dashboard, whose cached calendars outlive a request.
struct Fleet {
    node: TestNode,
    dashboard: Arc<DashboardContext>,
}

impl Deref for Fleet {
    type Target = TestNode;

    fn deref(&self) -> &TestNode {
        &self.node
    }
}

fn fleet(credentials: usize) -> Fleet {
    let node = TestNode::start_upgraded();
    testing::declare_credentials(
        &node.cluster,
        &node.context.keys,
        (0..credentials).map(|number| format!("app-{number}")),
    );
    Fleet { dashboard: DashboardContext::new(&node.context), node }
}

fn schedule(number: usize, timing: Timing) -> PutSchedule {
    PutSchedule {
        name: format!("app-{number}").parse().unwrap(),
        credential: format!("app-{number}").parse().unwrap(),
        timing,
        jitter: Span(0),
        misfire: MisfirePolicy::RunOnce,
        policy: RotationPolicy::default(),
        settings: Default::default(),
        job_wait: Span(0),
    }
}

fn put_schedule(node: &TestNode, schedule: PutSchedule) {
    node.cluster.apply("test", schedule.into()).unwrap();
}

const fn every(period: Span) -> Timing {
    Timing::Every { period, phase: Span(0) }
}

fn cron(expression: &str) -> Timing {
    Timing::cron(expression, "UTC", Time(0)).unwrap()
}

const fn query(period: CalendarPeriod) -> CalendarQuery {
    CalendarQuery { period, by_owner: false, owners: None, selected_column: None, lane: String::new() }
}

fn calendar(node: &TestNode, budget: usize, query: &CalendarQuery) -> RotationCalendar {
    let consensus = &node.context.consensus;
    RotationCalendar::compute_with_budget(budget, &consensus.local(), query, consensus.now(), &node.shutdown)
}

fn cookie(node: &TestNode) -> String {
    format!("revolve={}", token(node, "admin"))
}

async fn read(node: &Fleet, path: &str) -> String {
    text(get(&router(&node.dashboard), path, &cookie(node)).await).await
}

async fn read_when_ready(node: &Fleet, path: &str) -> String {
    read_until(node, path, |page| !page.contains(COMPUTING_TEXT)).await
}

/// Polls the page until it matches. No sleep is needed, because each request waits briefly for the calendar.
async fn read_until(node: &Fleet, path: &str, is_expected: impl Fn(&str) -> bool) -> String {
    let started_at = Instant::now();
    loop {
        let page = read(node, path).await;
        if is_expected(&page) {
            return page;
        }
        assert!(started_at.elapsed() < Duration::from_secs(120), "{path} stayed {page}");
    }
}
