//! Login usage is recorded once and summed. Suggestions drop only rights that were measured as unused.

mod gate_evidence;

use super::{
    Machine,
    findings::findings_of,
    lease::{create_login, done, end_task, issue, issue_lease, machine, template},
    machine::{begin, failed, identity},
    name,
};
use crate::{
    caps,
    command::{
        BeginAttempt, Command, PutLeaseTemplate, RaiseLevel, RecordUsage, RemoveIdentity,
        RemoveLeaseTemplate, RevealLease,
    },
    features::usage::{
        AccessAction, AccessRight, AccessSource, LoginUsage, ObservedUsage, SuggestedTemplate,
        UnusedThreshold, UsageCounters, UsageCoverage, UsageMeasurement, UsageSum,
    },
    finding::Kind,
    level::Level,
    name::GrantId,
    outcome::CommandEffect,
    process::attempt::{FailureClass, Job, Step},
    refusal::{Code, Refusal},
    resource::permissions::LeasePermissions,
    table::Row,
    time::{Span, Time},
};

const THREE: UnusedThreshold = UnusedThreshold { runs: 3, age: Span(0) };

#[test]
fn usage_is_recorded_with_the_first_removal_and_never_overwritten() {
    let mut machine = machine();
    let id = refused_lease(&mut machine);
    let (job, first) = (Job::Grant(id), fully_measured(&["s.a", "s.b"], &[("s.a", 2)]));
    let fence = begin_removal(&mut machine, id, first.clone());
    assert_eq!(machine.state.usage_of(id).unwrap().usage, first.usage);
    machine.finish(job, fence, failed(FailureClass::Unreachable, Span(0)));
    assert!(machine.state.lease_to_measure(job).is_none());
    let fence = begin_removal(&mut machine, id, fully_measured(&[], &[]));
    machine.finish(job, fence, done());
    let stored = machine.state.usage_of(id).unwrap();
    assert_eq!((&stored.granted, &stored.usage), (&first.granted, &first.usage));
    assert_eq!(sum(&machine).runs, 1);
}

#[test]
fn below_the_third_level_nothing_is_measured() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::SECOND });
    machine.ok(identity("report"));
    machine.ok(template());
    let job = Job::Grant(refused_lease(&mut machine));
    assert!(machine.state.lease_to_measure(job).is_none());
    assert_eq!(Command::from(begin(job, Step::Remove)).level(), Level::FIRST);
    let with = BeginAttempt { measured: Some(Box::default()), ..begin(job, Step::Remove) };
    assert_eq!(Command::from(with).level(), Level::THIRD);
}

#[test]
fn sums_outlive_grants_and_end_with_their_identity() {
    let mut machine = machine();
    let first = run(&mut machine, fully_measured(&["s.a"], &[("s.a", 2)]));
    let ended = machine.state.grants().get(&first).unwrap().clone();
    for _ in 0..caps::MAX_ENDED_GRANTS {
        machine.state.counters.leases += 1;
        let id = GrantId::lease(machine.state.counters.leases);
        machine.state.grant.grants.put(id, crate::process::grant::Grant { id, ..ended.clone() });
    }
    run(&mut machine, fully_measured(&["s.a"], &[("s.a", 3)]));
    assert!(machine.state.usage_of(first).is_none());
    assert_eq!(sum(&machine).rights[&read("s.a")].used, 5);
    machine.ok(RemoveLeaseTemplate { name: name("read-db") });
    machine.ok(RemoveIdentity { name: name("report") });
    assert!(machine.state.usage_sums().is_empty());
}

#[test]
fn a_right_is_unused_only_in_a_window_without_a_gap() {
    let mut machine = machine();
    run(&mut machine, fully_measured(&["s.a", "s.b"], &[("s.b", 1)]));
    run(&mut machine, unmeasured());
    machine.wait(Span::days(2));
    run(&mut machine, fully_measured(&["s.a", "s.b", "s.c"], &[("s.a", 1)]));
    let verdicts = |days| -> Vec<&str> {
        let from = Time(machine.now.0 - Span::days(days).0);
        sum(&machine).verdicts(from).map(|(.., verdict)| verdict.as_str()).collect()
    };
    assert_eq!(verdicts(1), ["used", "unused", "unused"]);
    assert_eq!(verdicts(3), ["used", "used", "unknown"]);
}

#[test]
fn full_coverage_reported_by_release_0_3_leads_to_no_suggestion() {
    let mut machine = Machine::with_target();
    machine.ok(RaiseLevel { to: Level::THIRD });
    machine.ok(identity("report"));
    machine.ok(template());
    let mut measured = fully_measured(&["s.a", "s.b"], &[("s.a", 1)]);
    for _ in 0..3 {
        run(&mut machine, measured.clone());
    }
    machine.ok(RaiseLevel { to: Level::FOURTH });
    assert!(suggest(&machine, THREE).unwrap_err().message.contains("measured by Revolve 0.3"));
    let verdicts: Vec<_> = sum(&machine).verdicts(Time(0)).map(|(.., verdict)| verdict.as_str()).collect();
    assert_eq!(verdicts, ["used", "unknown"]);

    assert_eq!(measured.usage.clone().downgrade_legacy_coverage().coverage, UsageCoverage::Whole);
    measured.usage.source = "pg_stat_statements".into();
    assert_eq!(measured.usage.downgrade_legacy_coverage().coverage, UsageCoverage::Partial);
}

#[test]
fn a_suggestion_needs_enough_fully_measured_tasks_in_a_row() {
    let mut machine = machine();
    let usual = || fully_measured(&["s.*", "t.a"], &[("s.orders", 1)]);
    for measured in [usual(), usual(), unmeasured(), usual(), usual()] {
        run(&mut machine, measured);
        assert_eq!(suggest(&machine, THREE).unwrap_err().code, Code::NoSuggestion);
    }
    assert!(suggest(&machine, THREE).unwrap_err().message.contains("since the last gap (no answer)"));
    run(&mut machine, usual());
    assert!(suggest(&machine, UnusedThreshold { age: Span::days(1), ..THREE }).is_err());
    let suggestion = suggest(&machine, THREE).unwrap();
    assert_eq!(suggestion.template.may, Some(read_permissions(&["s.orders"])));
    assert_eq!(suggestion.dropped, [read("s.*"), read("t.a")].into());
    assert!(suggestion.notes[0].ends_with("not wholly measured: no answer"), "{:?}", suggestion.notes);
    machine.ok(suggestion.template);
}

#[test]
fn a_suggestion_keeps_young_rights_limits_and_what_other_identities_may_need() {
    let mut machine = machine();
    let columns =
        |tables: &[&str]| tables.iter().map(|it| ((*it).to_owned(), ["id".to_owned()].into())).collect();
    let with = |tables: &[&str]| PutLeaseTemplate {
        may: Some(LeasePermissions { columns: columns(tables), ..read_permissions(tables) }),
        ..template()
    };
    machine.ok(with(&["s.a", "s.b"]));
    for _ in 0..3 {
        run(&mut machine, fully_measured(&[], &[("s.a", 1)]));
    }
    machine.ok(with(&["s.a", "s.b", "s.young"]));
    run(&mut machine, fully_measured(&[], &[("s.a", 1)]));
    assert_eq!(suggest(&machine, THREE).unwrap().template, with(&["s.a", "s.young"]));
    machine.ok(PutLeaseTemplate {
        identities: [name("report"), name("orders")].into(),
        ..with(&["s.a", "s.b"])
    });
    assert!(suggest(&machine, THREE).unwrap_err().message.starts_with("`orders` has 0 wholly"));
}

#[test]
fn partial_measurements_detect_bursts_but_not_new_use() {
    let mut machine = machine();
    for used in [("s.a", 3); 5].into_iter().chain([("s.b", 30)]) {
        let mut measured = fully_measured(&[], &[used]);
        measured.usage.record_gap("not by table");
        run(&mut machine, measured);
    }
    assert_eq!([Kind::UseBurst, Kind::UseNew].map(|kind| texts(&machine, kind).len()), [1, 0]);
}

#[test]
fn unused_rights_are_found_after_ten_tasks_and_thirty_days() {
    let mut machine = machine();
    for _ in 0..10 {
        run(&mut machine, fully_measured(&["s.a", "s.b"], &[("s.a", 1)]));
    }
    assert_eq!(texts(&machine, Kind::RightsUnused), [""; 0]);
    machine.wait(Span::days(30));
    assert_eq!(
        texts(&machine, Kind::RightsUnused),
        ["Identity `report` has rights from template `read-db` that it did not use in 10 measured tasks. \
          Remove these unless it needs them: read s.b."]
    );
    run(&mut machine, fully_measured(&["s.a"], &[("s.a", 1)]));
    assert_eq!(texts(&machine, Kind::RightsUnused), [""; 0]);
}

#[test]
fn a_new_object_a_burst_and_refusals_are_found_with_the_baseline() {
    let mut machine = machine();
    for count in [1, 4, 2, 3, 2] {
        run(&mut machine, fully_measured(&["s.a", "s.b"], &[("s.a", count)]));
    }
    assert!(machine.state.findings().is_empty());
    let mut odd = fully_measured(&["s.a", "s.b"], &[("s.a", 39), ("s.b", 1)]);
    odd.usage.refused.push((read("hr.pay"), 2));
    run(&mut machine, odd);
    let expected_text = |suffix: &str| {
        [format!(
            "Identity `report`, using template `read-db`, {suffix}. Ask its owner why, and lock the \
             identity with `revolve identity lock report --reason REASON` if nobody expected it."
        )]
    };
    assert_eq!(
        texts(&machine, Kind::UseNew),
        expected_text(
            "used rights that it had not used before (read s.b). In the previous 5 tasks, it used only \
             these: read s.a"
        )
    );
    assert_eq!(
        texts(&machine, Kind::UseBurst),
        expected_text("used its rights 40 times in one task. In the previous 5 tasks, the maximum was 4")
    );
    assert_eq!(
        texts(&machine, Kind::UseRefused),
        expected_text("was denied access at `db`. It tried to: read hr.pay (2×)")
    );
    assert_eq!(machine.audit_count("identity.usage"), 3);
}

#[test]
fn a_standing_login_counts_counter_increases_and_treats_a_reset_as_a_gap() {
    let mut machine = Machine::alternating();
    machine.ok(RaiseLevel { to: Level::NEWEST });
    let mut record_count = |count| {
        machine.now = machine.now.plus(Span::days(1));
        machine.ok(RecordUsage {
            credential: name("orders-db"),
            measured: fully_measured(&["s.a"], &[("s.a", count)]),
        });
        let sum =
            machine.state.usage_sum(&name("orders"), &AccessSource::Credential(name("orders-db"))).unwrap();
        let right = &sum.rights[&read("s.a")];
        (right.used, right.last_used == Some(machine.now), sum.streak.map(|(runs, _)| runs))
    };
    assert_eq!(record_count(5), (5, true, Some(1)));
    assert_eq!(record_count(5), (5, false, Some(2)));
    assert_eq!(record_count(7), (7, true, Some(3)));
    assert_eq!(record_count(1), (7, false, None));
    assert_eq!(record_count(2), (8, true, Some(1)));
}

#[test]
fn truncated_rights_are_never_reported_as_unused() {
    let tables: Vec<String> = (0..2_000).map(|number| format!("s.t{number:04}")).collect();
    let granted: Vec<&str> = tables.iter().map(String::as_str).collect();
    let wide = fully_measured(&granted, &[("s.t1999", 1)]).truncated();
    assert!(wide.granted.contains(&read("s.t1999")));
    assert_eq!((wide.granted.len(), wide.unlisted), (256, 1_744));
    assert_eq!(wide.usage.coverage, UsageCoverage::Whole);
    assert_eq!(wide.clone().truncated(), wide);

    let used: Vec<(&str, u64)> = granted.iter().map(|it| (*it, 1)).collect();
    assert_eq!(fully_measured(&[], &used).truncated().usage.coverage, UsageCoverage::Partial);
    let mut machine = machine();
    for part in used.chunks(200).take(3) {
        run(&mut machine, fully_measured(&[], part));
    }
    assert_eq!((sum(&machine).rights.len(), sum(&machine).streak), (caps::MAX_ACCUMULATED_RIGHTS, None));
}

#[test]
fn rows_keep_their_numbers_and_fields() {
    assert_eq!([LoginUsage::TAG, UsageSum::TAG, UsageCounters::TAG], [135, 136, 137]);
    let UsageMeasurement { granted, unlisted, usage } = golden();
    let login = LoginUsage { granted, usage, at: Time(9), unlisted };
    assert_eq!(
        postcard::to_vec(&login).unwrap(),
        b"\x01\0\x01a\x01\x01s\x01g\x01\x01\x01b\x03\x01\x02\x01c\x04\x09\x02"
    );
    let counters = UsageCounters { used: [(read("a"), 1)].into(), refused: [].into() };
    assert_eq!(postcard::to_vec(&counters).unwrap(), b"\x01\0\x01a\x01\0");
    let right = crate::features::usage::RightUsage {
        granted: Some(Time(1)),
        used: 2,
        last_used: Some(Time(3)),
        refused: 4,
        last_refused: Some(Time(5)),
        idle_runs: 6,
    };
    let sum = UsageSum {
        target: name("t"),
        role: "r".into(),
        since: Time(1),
        at: Time(2),
        runs: 3,
        whole_runs: 4,
        streak: Some((5, Time(6))),
        source: "s".into(),
        gap: Some(("g".into(), Time(7))),
        peak: (8, Time(9)),
        unlisted: 10,
        rights: [(read("a"), right)].into(),
    };
    let bytes = b"\x01t\x01r\x01\x02\x03\x04\x01\x05\x06\x01s\x01\x01g\x07\x08\x09\x0a\x01\0\x01a\x01\x01\x02\x01\x03\x04\x01\x05\x06";
    assert_eq!(postcard::to_vec(&sum).unwrap(), bytes);
    let keys = [AccessSource::Template(name("t")), AccessSource::Credential(name("c"))];
    assert_eq!(postcard::to_vec(&keys).unwrap(), b"\0\x01t\x01\x01c");
}

pub(super) fn golden() -> UsageMeasurement {
    let (used, refused) = (
        vec![(AccessRight::new(AccessAction::Write, "b"), 3)],
        vec![(AccessRight::new(AccessAction::Other, "c"), 4)],
    );
    let usage = ObservedUsage {
        coverage: UsageCoverage::Partial,
        source: "s".into(),
        gap: "g".into(),
        used,
        refused,
    };
    UsageMeasurement { granted: [read("a")].into(), unlisted: 2, usage }
}

/// For the generator of the property tests.
pub(super) fn arbitrary(choice: u8, count: u8) -> UsageMeasurement {
    match choice % 4 {
        0 => unmeasured(),
        1 => golden(),
        _ => fully_measured(&["s.*", "t.a"], &[(["s.a", "t.a"][usize::from(count % 2)], count.into())]),
    }
}

fn read(object: &str) -> AccessRight {
    AccessRight::new(AccessAction::Read, object)
}

fn read_permissions(tables: &[&str]) -> LeasePermissions {
    LeasePermissions { read: tables.iter().map(ToString::to_string).collect(), ..LeasePermissions::default() }
}

fn fully_measured(granted: &[&str], used: &[(&str, u64)]) -> UsageMeasurement {
    let used = used.iter().map(|(object, count)| (read(object), *count)).collect();
    let usage = ObservedUsage {
        coverage: UsageCoverage::Whole,
        source: "counters".into(),
        used,
        ..ObservedUsage::default()
    };
    UsageMeasurement { granted: granted.iter().map(|it| read(it)).collect(), unlisted: 0, usage }
}

fn unmeasured() -> UsageMeasurement {
    UsageMeasurement { usage: ObservedUsage::unmeasured("no answer"), ..UsageMeasurement::default() }
}

/// A lease that is proven to be refused, and not yet removed.
fn refused_lease(machine: &mut Machine) -> GrantId {
    let id = issue_lease(machine, issue("t"));
    create_login(machine, id);
    machine.ok(RevealLease { id });
    machine.ok(end_task("t"));
    for step in [Step::Retire, Step::Sever, Step::ProveRefused] {
        machine.attempt(Job::Grant(id), step, done());
    }
    id
}

fn begin_removal(machine: &mut Machine, id: GrantId, measured: UsageMeasurement) -> u64 {
    let begun = machine
        .ok(BeginAttempt { measured: Some(Box::new(measured)), ..begin(Job::Grant(id), Step::Remove) });
    let CommandEffect::Begun { fence } = begun else { panic!("{begun:?}") };
    fence
}

fn run(machine: &mut Machine, measured: UsageMeasurement) -> GrantId {
    let id = refused_lease(machine);
    let fence = begin_removal(machine, id, measured);
    machine.finish(Job::Grant(id), fence, done());
    id
}

fn sum(machine: &Machine) -> &UsageSum {
    machine.state.usage_sum(&name("report"), &AccessSource::Template(name("read-db"))).unwrap()
}

fn suggest(machine: &Machine, threshold: UnusedThreshold) -> Result<SuggestedTemplate, Refusal> {
    machine.state.suggest_template(&name("read-db"), threshold, machine.now)
}

fn texts(machine: &Machine, kind: Kind) -> Vec<String> {
    findings_of(machine, kind).into_iter().map(|finding| finding.text).collect()
}
