//! Checks of state that only the individual nodes know. To add one, write a function and list it in `CHECKS`.

mod restored;

use std::collections::{BTreeMap, BTreeSet};

use document::{Diagnosis, Severity, Status};
use model::{caps, finding::Kind, time::Span};

use super::ClusterObservation;

/// A follower this many entries behind cannot take over soon.
const MAX_LAG_ENTRIES: u64 = 5_000;
/// A certificate is overdue for renewal when less than this, and less than a quarter of its lifetime, remains.
/// The alert uses the same thresholds.
const MIN_CERTIFICATE_VALIDITY: Span = Span::days(3);
/// How many items of a long list are shown.
const MAX_LISTED_ITEMS: usize = 5;

type CheckFn = fn(&ClusterObservation) -> Vec<CheckProblem>;

/// All checks with their names. The names are stable.
pub(super) const CHECKS: &[(&str, CheckFn)] = &[
    ("nodes", check_nodes),
    ("leader", check_leader),
    ("quorum", check_quorum),
    ("learners", check_learners),
    ("lag", check_lag),
    ("readiness", check_readiness),
    ("disk", check_disk),
    ("clock", check_clock),
    ("digest", check_digest),
    ("versions", check_versions),
    ("certificates", check_certificates),
    ("root-key", check_root_key),
    ("root-key", check_root_key_files),
    ("ending-access", check_own_certificate),
    ("backup", check_backup_setting),
    ("logins", restored::check_logins),
    ("status", check_status_complete),
];

/// A finding without the name of its check.
pub(super) struct CheckProblem {
    severity: Severity,
    message: String,
    impact: &'static str,
    next: String,
}

impl CheckProblem {
    pub(super) fn into_diagnosis(self, check: &'static str) -> Diagnosis {
        let Self { severity, message, impact, next } = self;
        Diagnosis {
            severity,
            check,
            what: message,
            why: impact,
            next,
            kind: None,
            cause: None,
            since: None,
            owners: Vec::new(),
            cause_count: None,
        }
    }
}

fn problem(
    severity: Severity,
    message: impl Into<String>,
    impact: &'static str,
    next: impl Into<String>,
) -> CheckProblem {
    CheckProblem { severity, message: message.into(), impact, next: next.into() }
}

fn check_nodes(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let unreachable_nodes =
        observation.nodes.iter().filter_map(|node| Some((&node.address, node.response.as_ref().err()?)));
    unreachable_nodes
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

fn check_leader(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let leaders: BTreeSet<u64> = observation.responses().map(|view| view.leader).collect();
    let leader_count = leaders.iter().filter(|leader| **leader != 0).count();
    match (observation.responses().count(), leader_count) {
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
                join_truncated(leaders.iter().map(|id| node_name_or_none(*id)))
            ),
            "an election is under way, or a node is cut off from the others",
            "retry in a few seconds; if it persists, check the peer ports between the nodes",
        )],
    }
}

fn check_quorum(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let voters: Vec<_> = observation.members().iter().filter(|member| member.voter).collect();
    let up = voters.iter().filter(|member| observation.is_up(member)).count();
    let down = voters.iter().filter(|member| !observation.is_up(member)).map(|member| node_name(member.id));
    let down = join_truncated(down);
    if voters.is_empty() || up == voters.len() {
        return Vec::new();
    }
    let (majority, count) = (voters.len() / 2 + 1, voters.len());
    if up < majority {
        return vec![problem(
            Severity::Critical,
            format!("{up} of {count} voters are up, and {majority} are needed; away: {down}"),
            "nothing can be committed",
            "start them or repair the network; do not remove or wipe any node: `revolve help do-not-panic`",
        )];
    }
    let severity = if up == majority { Severity::Critical } else { Severity::Warning };
    vec![problem(
        severity,
        format!("{up} of {count} voters are up; away: {down}"),
        if up == majority {
            "the next fault stops the cluster"
        } else {
            "the cluster tolerates fewer failures"
        },
        format!(
            "start {down} again, or repair its network; replace it only if its machine is permanently lost"
        ),
    )]
}

fn check_learners(observation: &ClusterObservation) -> Vec<CheckProblem> {
    const IMPACT: &str = "it does not count for the quorum";
    let learners = observation.members().iter().filter(|member| !member.voter);
    learners
        .map(|member| {
            let name = node_name(member.id);
            if member.awaited {
                let next = format!("start it, or run `revolve cluster remove {name}`");
                return problem(
                    Severity::Warning,
                    format!("{name} has joined but never connected"),
                    IMPACT,
                    next,
                );
            }
            if !observation.is_up(member) {
                let message = format!("{name} is a learner and does not answer");
                return problem(Severity::Warning, message, IMPACT, "start it, or repair its network");
            }
            let next = if member.stays_learner {
                format!("if it should vote, run `revolve cluster promote {name}`")
            } else {
                "wait for it to catch up; it then becomes a voter, or logs why not".to_owned()
            };
            problem(
                Severity::Notice,
                format!("{name} is a learner: it follows the log and does not vote"),
                IMPACT,
                next,
            )
        })
        .collect()
}

fn check_lag(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let lagging =
        observation.members().iter().filter(|member| member.lag.is_some_and(|lag| lag > MAX_LAG_ENTRIES));
    lagging
        .map(|member| {
            problem(
                Severity::Warning,
                format!("{} lacks {} entries", node_name(member.id), member.lag.unwrap_or_default()),
                "it cannot become leader, and its data is stale",
                "check again: if the lag grows, that node's disk or network is too slow",
            )
        })
        .collect()
}

fn check_readiness(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let unready =
        observation.responses().flat_map(|view| view.unready.iter().map(move |reason| (view.node, reason)));
    unready
        .map(|(id, reason)| {
            let next = if observation.leader().is_some() {
                format!(
                    "read its log; if it waits for an operator: `revolve cluster rejoin {} --reason …`",
                    node_name(id)
                )
            } else {
                "leave it running, and restore the quorum first".to_owned()
            };
            problem(
                Severity::Warning,
                format!("{} is not ready: {reason}", node_name(id)),
                "load balancers should send it no calls, and it may not count for the quorum",
                next,
            )
        })
        .collect()
}

fn check_disk(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let full = observation.responses().filter(|view| view.disk_full);
    full.map(|view| {
        problem(
            Severity::Critical,
            format!("the disk of {} is full", node_name(view.node)),
            "the node refuses writes and gives up leadership; if most disks are full, the cluster refuses everything",
            "free space on that disk: the node resumes automatically",
        )
    })
    .collect()
}

fn check_backup_setting(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let lacking = observation
        .responses()
        .filter(|view| view.continuous_backup.is_some() && view.has_backup_setting == Some(false));
    lacking
        .map(|view| {
            problem(
                Severity::Warning,
                format!(
                    "the configuration of {} does not turn the continuous backup on",
                    node_name(view.node)
                ),
                "nothing is backed up while that node is the leader",
                "give it the `[history]` section of the other nodes, and restart it",
            )
        })
        .collect()
}

fn check_clock(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let offsets = observation.responses().filter_map(|view| Some((view.node, view.clock_off_ms?)));
    offsets.map(|(id, offset)| {
        let direction = if offset > 0 { "ahead" } else { "behind" };
        problem(
            Severity::Warning,
            format!(
                "the wall clock of {} is {} {direction}, and is not followed",
                node_name(id),
                Span(offset.unsigned_abs())
            ),
            "the node gives up leadership; if most clocks are wrong, schedules follow the last agreed time",
            "correct that machine's clock; if it is already right, restart the nodes one by one",
        )
    })
    .collect()
}

/// Compares digests, which is only possible at the same log entry. The nodes also do this continuously.
fn check_digest(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let mut by_entry: BTreeMap<u64, BTreeSet<&str>> = BTreeMap::new();
    for view in observation.responses() {
        by_entry.entry(view.applied).or_default().insert(&view.digest);
    }
    let differing = by_entry.into_iter().filter(|(_, digests)| digests.len() > 1);
    differing
        .map(|(entry, _)| {
            let nodes =
                observation.responses().filter(|view| view.applied == entry).map(|view| node_name(view.node));
            problem(
                Severity::Critical,
                format!("the states of {} differ at entry {entry}", join_truncated(nodes)),
                "a damaged state must not spread, so the minority stops and rebuilds from the other nodes",
                "run `revolve debug bundle --out FILE` before any restart, and report the bug",
            )
        })
        .collect()
}

fn check_versions(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let versions: BTreeSet<&str> = observation
        .members()
        .iter()
        .map(|member| member.version.as_str())
        .filter(|version| !version.is_empty())
        .collect();
    if versions.len() < 2 {
        return Vec::new();
    }
    vec![problem(
        Severity::Warning,
        format!("the nodes run different versions: {}", join_truncated(versions.iter())),
        "new features are refused until every node supports them",
        "finish the upgrade, one node after the other",
    )]
}

/// Nodes renew their certificates automatically. An expiry of 0 means that the port has no certificate.
fn check_certificates(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let Some(status) = &observation.status else { return Vec::new() };
    let expiries = observation.responses().flat_map(|view| {
        let expiries =
            [("peer", view.peer_certificate_expires_ms), ("client", view.client_certificate_expires_ms)];
        let quarter = Some(view.certificate_lifetime_ms / 4).filter(|quarter| *quarter > 0);
        let margin =
            quarter.map_or(MIN_CERTIFICATE_VALIDITY.0, |quarter| quarter.min(MIN_CERTIFICATE_VALIDITY.0));
        expiries.map(|(port, expiry)| (view.node, port, expiry, status.now_ms.saturating_add(margin)))
    });
    let overdue = expiries.filter(|(_, _, expiry, threshold)| *expiry > 0 && expiry < threshold);
    overdue
        .map(|(id, port, expiry, _)| {
            let remaining = Span(expiry.saturating_sub(status.now_ms));
            problem(
                Severity::Warning,
                format!("the certificate of the {port} port of {} ends in {remaining}", node_name(id)),
                "connections to that port fail once it expires",
                "the node's log says why renewal fails; you must renew files under `[tls]` yourself",
            )
        })
        .collect()
}

/// While two root keys are live, every node must obtain the newer one.
fn check_root_key(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let Some(keys) = &observation.keys else { return Vec::new() };
    let live: Vec<_> = keys.root_keys.iter().filter(|key| key.state != "retired").collect();
    if live.len() < 2 {
        return Vec::new();
    }
    let newer = live.into_iter().filter(|key| key.state == "held" || key.state == "active");
    newer
        .filter_map(|key| {
            let nodes_without_key = keys.nodes.iter().filter(|id| !key.holders.contains(id)).map(|id| node_name(*id));
            let nodes_without_key = join_truncated(nodes_without_key);
            (!nodes_without_key.is_empty()).then(|| {
                problem(
                    Severity::Warning,
                    format!("the root key is being replaced, and {nodes_without_key} lacks {}", key.id),
                    "the rotation cannot continue, and a node with only the old key stops when that key is retired",
                    "copy the key to each node's `next_root_key_file`; `revolve key status` shows which have it",
                )
            })
        })
        .collect()
}

/// Every node must be able to load its root keys again, and wrapping protects a key only if every node uses it.
fn check_root_key_files(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let failing = observation.responses().filter(|view| !view.root_key_problem.is_empty());
    let mut problems: Vec<CheckProblem> = failing
        .map(|view| {
            problem(
                Severity::Warning,
                format!("{} cannot load its root key: {}", node_name(view.node), view.root_key_problem),
                "the node keeps running with the keys that it has, but it would not start again",
                "fix that before the node restarts; `revolve key check root --from FILE` tests it on the node's host",
            )
        })
        .collect();
    let wrappers = || {
        let views = observation.responses();
        views.flat_map(|view| view.root_key_wrappers.iter().map(|wrapper| (view.node, wrapper != "none")))
    };
    let plain: BTreeSet<u64> =
        wrappers().filter(|(_, is_wrapped)| !is_wrapped).map(|(node, _)| node).collect();
    if !plain.is_empty() && wrappers().any(|(_, is_wrapped)| is_wrapped) {
        problems.push(problem(
            Severity::Warning,
            format!(
                "a root key is stored in plain text on {}",
                join_truncated(plain.into_iter().map(node_name))
            ),
            "other root key files are wrapped, but this disk still opens the cluster's data",
            "replace the file with the output of `revolve key wrap root`",
        ));
    }
    problems
}

/// The cluster's own finding misses a certificate from another CA, and one that has a namesake which expires later.
fn check_own_certificate(observation: &ClusterObservation) -> Vec<CheckProblem> {
    let remaining =
        observation.own_certificate_remaining.filter(|remaining| *remaining <= caps::EXPIRY_WARNING);
    let expiring = |remaining| {
        problem(
            Severity::Warning,
            format!("your own certificate expires in {remaining}"),
            Kind::AccessEnding.impact(),
            "revolve certificate renew",
        )
    };
    remaining.map(expiring).into_iter().collect()
}

fn check_status_complete(observation: &ClusterObservation) -> Vec<CheckProblem> {
    if observation.status.is_none() && observation.leader().is_some() {
        let impact = "rotations, revocations and the other findings were not checked";
        return vec![problem(
            Severity::Warning,
            "no node reported the cluster's status",
            impact,
            "revolve status",
        )];
    }
    let incomplete = observation
        .status
        .iter()
        .filter(|status| !status.has_all_findings && Status::from(*status).needs_attention());
    let impact = "Nodes of older versions do not list every finding.";
    incomplete
        .map(|_| problem(Severity::Warning, "the status needs attention", impact, "revolve status"))
        .collect()
}

fn node_name(id: u64) -> String {
    format!("node-{id}")
}

fn node_name_or_none(id: u64) -> String {
    if id == 0 { "none".to_owned() } else { node_name(id) }
}

fn join_truncated<T: ToString>(items: impl Iterator<Item = T>) -> String {
    text::truncate::join_truncated(items, MAX_LISTED_ITEMS)
}
