//! Checks of what only the nodes themselves know. A new one is a function and a line.

mod restored;

use std::collections::{BTreeMap, BTreeSet};

use api::document::{Diagnosis, Severity, Status};
use model::{caps, finding::Kind, time::Span};

use super::Examination;

/// A follower this many entries behind cannot take over soon.
const LAG_ENTRIES: u64 = 5_000;
/// A certificate with less left than this, and than a quarter of its lifetime, was not renewed in time; as the alert has it.
const CERTIFICATE_LEFT: Span = Span::days(3);
/// Names shown of a longer list.
const SHOWN: usize = 5;

type Check = fn(&Examination) -> Vec<Problem>;

/// Every check by its name, which is stable.
pub(super) const CHECKS: &[(&str, Check)] = &[
    ("nodes", nodes),
    ("leader", leader),
    ("quorum", quorum),
    ("learners", learners),
    ("lag", lag),
    ("readiness", readiness),
    ("disk", disk),
    ("clock", clock),
    ("digest", digest),
    ("versions", versions),
    ("certificates", certificates),
    ("root-key", root_key),
    ("ending-access", own_certificate),
    ("logins", restored::logins),
    ("status", incomplete_status),
];

/// A finding without the name of its check.
pub(super) struct Problem {
    severity: Severity,
    what: String,
    why: &'static str,
    next: String,
}

impl Problem {
    pub(super) fn of(self, check: &'static str) -> Diagnosis {
        let Self { severity, what, why, next } = self;
        Diagnosis {
            severity,
            check,
            what,
            why,
            next,
            kind: None,
            cause: None,
            since: None,
            owners: Vec::new(),
        }
    }
}

fn problem(
    severity: Severity,
    what: impl Into<String>,
    why: &'static str,
    next: impl Into<String>,
) -> Problem {
    Problem { severity, what: what.into(), why, next: next.into() }
}

fn nodes(seen: &Examination) -> Vec<Problem> {
    let silent = seen.nodes.iter().filter_map(|node| Some((&node.address, node.answer.as_ref().err()?)));
    silent
        .map(|(address, error)| {
            problem(
                Severity::Warning,
                format!("`{address}` does not answer: {error}"),
                "the cluster tolerates one failure fewer while a node is down",
                "restart the node, read its log, and run `revolve health --live` on its machine",
            )
        })
        .collect()
}

fn leader(seen: &Examination) -> Vec<Problem> {
    let leaders: BTreeSet<u64> = seen.answers().map(|answer| answer.leader).collect();
    let known = leaders.iter().filter(|leader| **leader != 0).count();
    match (seen.answers().count(), known) {
        (0, _) => vec![problem(
            Severity::Critical,
            "no node answers",
            "nothing can be rotated, revoked or read",
            "check --addr or REVOLVE_ADDR, and whether the nodes run",
        )],
        (_, 0) => vec![problem(
            Severity::Critical,
            "no node knows a leader",
            "nothing is rotated or revoked until there is one; temporary logins still expire at their targets",
            "start a majority of the voters: `revolve help do-not-panic`",
        )],
        (_, 1) if !leaders.contains(&0) => Vec::new(),
        _ => vec![problem(
            Severity::Warning,
            format!(
                "the nodes do not agree on who leads: {}",
                list(leaders.iter().map(|id| node_or_none(*id)))
            ),
            "an election is under way, or a node is cut off from the others",
            "retry in a few seconds; if it persists, check the peer ports between the nodes",
        )],
    }
}

fn quorum(seen: &Examination) -> Vec<Problem> {
    let voters: Vec<_> = seen.members().iter().filter(|member| member.voter).collect();
    let up = voters.iter().filter(|member| seen.is_up(member)).count();
    let away = voters.iter().filter(|member| !seen.is_up(member)).map(|member| node(member.id));
    let away = list(away);
    if voters.is_empty() || up == voters.len() {
        return Vec::new();
    }
    let (majority, count) = (voters.len() / 2 + 1, voters.len());
    if up < majority {
        return vec![problem(
            Severity::Critical,
            format!("{up} of {count} voters are up, and {majority} are needed; away: {away}"),
            "nothing can be committed",
            "start them or repair the network; do not remove or wipe any node: `revolve help do-not-panic`",
        )];
    }
    let severity = if up == majority { Severity::Critical } else { Severity::Warning };
    vec![problem(
        severity,
        format!("{up} of {count} voters are up; away: {away}"),
        if up == majority {
            "the next fault stops the cluster"
        } else {
            "the cluster tolerates fewer failures"
        },
        format!(
            "start {away} again, or repair its network; replace it only if its machine is permanently lost"
        ),
    )]
}

fn learners(seen: &Examination) -> Vec<Problem> {
    const WHY: &str = "it does not count for the quorum";
    let learners = seen.members().iter().filter(|member| !member.voter);
    learners
        .map(|member| {
            let name = node(member.id);
            if member.awaited {
                let next = format!("start it, or run `revolve cluster remove {name}`");
                return problem(
                    Severity::Warning,
                    format!("{name} has joined but never connected"),
                    WHY,
                    next,
                );
            }
            if !seen.is_up(member) {
                let what = format!("{name} is a learner and does not answer");
                return problem(Severity::Warning, what, WHY, "start it, or repair its network");
            }
            let next = if member.stays_learner {
                format!("if it should vote, run `revolve cluster promote {name}`")
            } else {
                "wait for it to catch up; it then becomes a voter, or logs why not".to_owned()
            };
            problem(
                Severity::Notice,
                format!("{name} is a learner: it follows the log and does not vote"),
                WHY,
                next,
            )
        })
        .collect()
}

fn lag(seen: &Examination) -> Vec<Problem> {
    let lagging = seen.members().iter().filter(|member| member.lag.is_some_and(|lag| lag > LAG_ENTRIES));
    lagging
        .map(|member| {
            problem(
                Severity::Warning,
                format!("{} lacks {} entries", node(member.id), member.lag.unwrap_or_default()),
                "it cannot become leader, and its data is stale",
                "check again: if the lag grows, that node's disk or network is too slow",
            )
        })
        .collect()
}

fn readiness(seen: &Examination) -> Vec<Problem> {
    let unready =
        seen.answers().flat_map(|answer| answer.unready.iter().map(move |reason| (answer.node, reason)));
    unready
        .map(|(id, reason)| {
            let next = if seen.leader().is_some() {
                format!(
                    "read its log; if it waits for an operator: `revolve cluster rejoin {} --reason …`",
                    node(id)
                )
            } else {
                "leave it running, and restore the quorum first".to_owned()
            };
            problem(
                Severity::Warning,
                format!("{} is not ready: {reason}", node(id)),
                "load balancers should send it no calls, and it may not count for the quorum",
                next,
            )
        })
        .collect()
}

fn disk(seen: &Examination) -> Vec<Problem> {
    let full = seen.answers().filter(|answer| answer.disk_full);
    full.map(|answer| {
        problem(
            Severity::Critical,
            format!("the disk of {} is full", node(answer.node)),
            "the node refuses writes and gives up leadership; if most disks are full, the cluster refuses everything",
            "free space on that disk: the node resumes automatically",
        )
    })
    .collect()
}

fn clock(seen: &Examination) -> Vec<Problem> {
    let off = seen.answers().filter_map(|answer| Some((answer.node, answer.clock_off_ms?)));
    off.map(|(id, off)| {
        let direction = if off > 0 { "ahead" } else { "behind" };
        problem(
            Severity::Warning,
            format!(
                "the wall clock of {} is {} {direction}, and is not followed",
                node(id),
                Span(off.unsigned_abs())
            ),
            "the node gives up leadership; if most clocks are wrong, schedules follow the last agreed time",
            "correct that machine's clock; if it is already right, restart the nodes one by one",
        )
    })
    .collect()
}

/// Only states at the same entry can be compared. The nodes do so themselves all the time.
fn digest(seen: &Examination) -> Vec<Problem> {
    let mut by_entry: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for answer in seen.answers() {
        by_entry.entry(answer.applied).or_default().insert(&answer.digest);
    }
    let differing = by_entry.into_iter().filter(|(_, digests)| digests.len() > 1);
    differing
        .map(|(entry, _)| {
            let nodes =
                seen.answers().filter(|answer| answer.applied == entry).map(|answer| node(answer.node));
            problem(
                Severity::Critical,
                format!("the states of {} differ at entry {entry}", list(nodes)),
                "a damaged state must not spread, so the minority stops and rebuilds from the other nodes",
                "run `revolve debug bundle --out FILE` before any restart, and report the bug",
            )
        })
        .collect()
}

fn versions(seen: &Examination) -> Vec<Problem> {
    let versions: BTreeSet<&str> =
        seen.members().iter().map(|member| member.version.as_str()).filter(|it| !it.is_empty()).collect();
    if versions.len() < 2 {
        return Vec::new();
    }
    vec![problem(
        Severity::Warning,
        format!("the nodes run different versions: {}", list(versions.iter())),
        "new features are refused until every node supports them",
        "finish the upgrade, one node after the other",
    )]
}

/// A node renews its certificates by itself; 0 is that of a port that shows none.
fn certificates(seen: &Examination) -> Vec<Problem> {
    let Some(status) = &seen.status else { return Vec::new() };
    let ends = seen.answers().flat_map(|answer| {
        let ends =
            [("peer", answer.peer_certificate_expires_ms), ("client", answer.client_certificate_expires_ms)];
        let quarter = Some(answer.certificate_lifetime_ms / 4).filter(|quarter| *quarter > 0);
        let least = quarter.map_or(CERTIFICATE_LEFT.0, |quarter| quarter.min(CERTIFICATE_LEFT.0));
        ends.map(|(port, end)| (answer.node, port, end, status.now_ms.saturating_add(least)))
    });
    let near = ends.filter(|(_, _, end, least)| *end > 0 && end < least);
    near.map(|(id, port, end, _)| {
        let left = Span(end.saturating_sub(status.now_ms));
        problem(
            Severity::Warning,
            format!("the certificate of the {port} port of {} ends in {left}", node(id)),
            "connections to that port fail once it expires",
            "the node's log says why renewal fails; you must renew files under `[tls]` yourself",
        )
    })
    .collect()
}

/// While there are two root keys that count, each node must get hold of the newer one.
fn root_key(seen: &Examination) -> Vec<Problem> {
    let Some(keys) = &seen.keys else { return Vec::new() };
    let live: Vec<_> = keys.root_keys.iter().filter(|key| key.state != "retired").collect();
    if live.len() < 2 {
        return Vec::new();
    }
    let newer = live.into_iter().filter(|key| key.state == "held" || key.state == "active");
    newer
        .filter_map(|key| {
            let lacking = keys.nodes.iter().filter(|id| !key.holders.contains(id)).map(|id| node(*id));
            let lacking = list(lacking);
            (!lacking.is_empty()).then(|| {
                problem(
                    Severity::Warning,
                    format!("the root key is being replaced, and {lacking} lacks {}", key.id),
                    "the rotation cannot continue, and a node with only the old key stops when that key is retired",
                    "copy the key to each node's `next_root_key_file`; `revolve key status` shows which have it",
                )
            })
        })
        .collect()
}

/// The cluster does not know certificates that were made from the root key, such as the first admin's.
fn own_certificate(seen: &Examination) -> Vec<Problem> {
    let left = seen.own_certificate_left.filter(|left| *left <= caps::ACCESS_ENDS_SOON);
    let expiring = |left| {
        problem(
            Severity::Warning,
            format!("your own certificate expires in {left}"),
            Kind::AccessEnding.impact(),
            "revolve certificate renew",
        )
    };
    left.map(expiring).into_iter().collect()
}

fn incomplete_status(seen: &Examination) -> Vec<Problem> {
    if seen.status.is_none() && seen.leader().is_some() {
        let why = "rotations, revocations and the other findings were not checked";
        return vec![problem(
            Severity::Warning,
            "no node reported the cluster's status",
            why,
            "revolve status",
        )];
    }
    let older = seen.status.iter().filter(|it| !it.has_all_findings && Status::from(*it).needs_attention());
    let why = "Nodes of older versions do not list every finding.";
    older.map(|_| problem(Severity::Warning, "the status needs attention", why, "revolve status")).collect()
}

fn node(id: u64) -> String {
    format!("node-{id}")
}

fn node_or_none(id: u64) -> String {
    if id == 0 { "none".to_owned() } else { node(id) }
}

/// The first few, and how many more there are.
fn list<T: ToString>(items: impl Iterator<Item = T>) -> String {
    let all: Vec<String> = items.map(|item| item.to_string()).collect();
    let mut text = all.iter().take(SHOWN).cloned().collect::<Vec<_>>().join(", ");
    if all.len() > SHOWN {
        text.push_str(&format!(" and {} more", all.len() - SHOWN));
    }
    text
}
