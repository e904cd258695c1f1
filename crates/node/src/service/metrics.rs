//! A node's metrics in OpenMetrics format. They are computed on each request, so they are never stale.

mod consumers;

use std::{collections::BTreeSet, fs, sync::atomic::AtomicU64, time::Duration};

use cluster::{AdmissionStatus, ClusterNodeStatus};
use model::{
    State,
    finding::{Finding, FindingFilter, Kind},
    process::{attempt::Job, grant::GrantStage, rotation::RotationStage},
    resource::{credential::ManagedSystem, health::HealthStatus},
    time::{Span, Time},
};
use prometheus_client::{
    encoding::text::{encode_eof, encode_registry},
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};

use crate::{
    consensus::readiness,
    cooperative::run_blocking,
    service::{
        admin::{finding, status},
        call::ApiCall,
        limits::ServiceLoad,
    },
};

type FloatGauge = Gauge<f64, AtomicU64>;

pub fn render_node_metrics(call: &ApiCall, status: &ClusterNodeStatus) -> String {
    let context = &call.context;
    let (state, now, load) = (call.local_state(), call.now(), context.current_load());
    let tls = (context.tls.certificate_expiry(), context.tls.certificate_lifetime());
    let findings = finding::matching_findings(call, &state, &FindingFilter::default());
    let refuses_calls = context.shutdown.is_cancelled() || context.consensus.awaits_archive();
    run_blocking(|| render_metrics(status, refuses_calls, &state, now, &load, &findings, tls))
}

fn render_metrics(
    status: &ClusterNodeStatus,
    refuses_calls: bool,
    state: &State,
    now: Time,
    load: &ServiceLoad,
    findings: &[Finding],
    (client_certificate_expires, certificate_lifetime): (Option<Time>, Span),
) -> String {
    let mut registry = Registry::default();
    let resident = resident_bytes().unwrap_or_default();
    // Generic process dashboards expect this name without a prefix. It is exported with our prefix too.
    GaugeRegistry(&mut registry).set(
        "process_resident_memory_bytes",
        "Resident memory of this process",
        resident,
    );
    let mut metrics = GaugeRegistry(registry.sub_registry_with_prefix("revolve"));
    metrics.set("process_resident_memory_bytes", "Resident memory of this process", resident);
    let version = [(crate::version::current_version().to_owned(), 1)];
    metrics.set_labelled("build_info", "The version of this binary", "version", version);
    let ready = !refuses_calls && readiness::unready_reasons(status, false).is_empty();
    metrics.set("ready", "Whether this node is ready, as reported by /readyz", ready.into());
    register_raft(&mut metrics, status);
    register_storage(&mut metrics, status);
    register_service_load(&mut metrics, load);
    register_certificates(&mut metrics, now, status.certificate_expires, client_certificate_expires);
    let help = "Lifetime of the certificates that this node issues to itself";
    metrics.set("certificate_lifetime_seconds", help, certificate_lifetime.0 / 1_000);
    register_resources(&mut metrics, state, now);
    register_jobs(&mut metrics, state, now);
    register_findings(&mut metrics, findings);
    register_health(&mut metrics, state);
    register_keys(&mut metrics, state);
    let mut text = String::new();
    encode_registry(&mut text, &registry)
        .and_then(|()| consumers::encode(&mut text, state, now))
        .and_then(|()| encode_eof(&mut text))
        .expect("writing to a string cannot fail");
    text
}

struct GaugeRegistry<'a>(&'a mut Registry);

impl GaugeRegistry<'_> {
    #[expect(clippy::cast_precision_loss, reason = "OpenMetrics counts in floating point")]
    fn set(&mut self, name: &str, help: &str, value: u64) {
        self.set_float(name, help, value as f64);
    }

    fn set_float(&mut self, name: &str, help: &str, value: f64) {
        let gauge = FloatGauge::default();
        gauge.set(value);
        self.0.register(name, help, gauge);
    }

    #[expect(clippy::cast_precision_loss, reason = "OpenMetrics counts in floating point")]
    fn set_labelled(
        &mut self,
        name: &str,
        help: &str,
        label: &'static str,
        values: impl IntoIterator<Item = (String, u64)>,
    ) {
        let family = Family::<[(&str, String); 1], FloatGauge>::default();
        for (label_value, value) in values {
            family.get_or_create(&[(label, label_value)]).set(value as f64);
        }
        self.0.register(name, help, family);
    }
}

fn register_findings(metrics: &mut GaugeRegistry, findings: &[Finding]) {
    let count = |kind: Kind| findings.iter().filter(|finding| finding.kind == kind).count();
    let help = "Findings about machine identities and break-glass";
    metrics.set_labelled(
        "findings",
        help,
        "kind",
        Kind::IDENTITY_KINDS.map(|kind| (kind.to_string(), to_u64(count(kind)))),
    );
    let family = Family::<[(&str, &str); 2], Gauge>::default();
    // Every kind gets a series, even if it has no finding.
    let zero_counts = Kind::ALL.map(|kind| (kind, kind.severity(), 0));
    for (kind, severity, count) in
        zero_counts.into_iter().chain(findings.iter().map(|it| (it.kind, it.severity, 1)))
    {
        family.get_or_create(&[("kind", kind.as_str()), ("severity", severity.as_str())]).inc_by(count);
    }
    metrics.0.register("findings_open", "All findings", family);
}

fn register_health(metrics: &mut GaugeRegistry, state: &State) {
    let family = Family::<[(&str, &str); 2], Gauge>::default();
    for kind in ["target", "store"] {
        for status in HealthStatus::ALL {
            family.get_or_create(&[("kind", kind), ("health", status.as_str())]).set(0);
        }
    }
    for system in state.managed_systems() {
        let kind = if matches!(system, ManagedSystem::Target(_)) { "target" } else { "store" };
        family.get_or_create(&[("kind", kind), ("health", state.health_of(&system).status.as_str())]).inc();
    }
    metrics.0.register("systems", "Targets and stores, by health", family);
}

fn register_raft(metrics: &mut GaugeRegistry, status: &ClusterNodeStatus) {
    metrics.set("raft_term", "The current Raft term", status.term);
    metrics.set("raft_is_leader", "Whether this node is the leader", status.is_leader.into());
    metrics.set("raft_has_leader", "Whether this node knows a leader", status.leader.is_some().into());
    metrics.set("raft_voters", "Number of voters", to_u64(status.voters.len()));
    metrics.set(
        "raft_voters_changing",
        "Whether a change of voters is in progress",
        status.voters_changing.into(),
    );
    metrics.set("raft_log_last_index", "The last entry in the log", status.last_log.unwrap_or_default());
    let committed = status.committed.unwrap_or_default();
    metrics.set("raft_log_committed_index", "The last entry known to be committed", committed);
    metrics.set("raft_log_applied_index", "The last entry applied", status.applied.unwrap_or_default());
    metrics.set("raft_log_purged_index", "The last entry purged", status.purged.unwrap_or_default());
    metrics.set(
        "raft_snapshot_index",
        "The last entry in the newest snapshot",
        status.snapshot.unwrap_or_default(),
    );
    metrics.set(
        "raft_snapshot_frames_received",
        "Snapshot frames received from other nodes since startup",
        status.snapshot_frames,
    );
    let peers = || status.peers.iter();
    let reachable = peers().map(|(node, peer)| (node.to_string(), peer.reachable.into()));
    metrics.set_labelled("raft_peer_reachable", "Whether the leader can reach the node", "node", reachable);
    let last = status.last_log.unwrap_or_default();
    let lag = peers().map(|(node, peer)| {
        (node.to_string(), peer.matched.map_or(last, |matched| last.saturating_sub(matched)))
    });
    metrics.set_labelled(
        "raft_peer_lag_entries",
        "Entries that the leader has and the node lacks",
        "node",
        lag,
    );
}

fn register_storage(metrics: &mut GaugeRegistry, status: &ClusterNodeStatus) {
    let admitted = status.admission == AdmissionStatus::Admitted;
    metrics.set(
        "storage_admitted",
        "Whether this node's storage is admitted to the cluster",
        admitted.into(),
    );
    metrics.set(
        "storage_full",
        "Whether the disk is full and new writes are refused",
        status.disk_full.into(),
    );
    metrics.set("storage_free_bytes", "Free space on this node's disk", status.free_bytes);
    let help = "Whether this node could find its cluster again if its disk were replaced";
    metrics.set("members_kept", help, status.members_file_writable.into());
    let offset_ms = status.clock_offset_ms.map(i64::unsigned_abs).or(status.state_lead.map(|lead| lead.0));
    let clock_offset = Duration::from_millis(offset_ms.unwrap_or_default()).as_secs_f64();
    metrics.set_float(
        "clock_off_seconds",
        "Offset of the wall clock while this node does not follow it",
        clock_offset,
    );
    let open = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    metrics.set("process_open_fds", "Open file descriptors of this process", to_u64(open));
}

fn register_service_load(metrics: &mut GaugeRegistry, load: &ServiceLoad) {
    metrics.set("calls_looking", "Read-only calls in progress", to_u64(load.reads));
    metrics.set("calls_changing", "All other calls in progress", to_u64(load.writes));
    metrics.set("calls_waiting", "Calls waiting for a concurrency slot", to_u64(load.waiting));
    let help = "Repeated reads of secrets that are counted and not yet in the audit log";
    metrics.set("secret_reads_pending", help, load.counted_secret_reads);
    metrics.set("streams_open", "Open streams", to_u64(load.streams));
}

fn register_certificates(metrics: &mut GaugeRegistry, now: Time, peer: Time, client: Option<Time>) {
    let expiries = [("peer", Some(peer)), ("client", client)];
    let left =
        expiries.into_iter().filter_map(|(kind, end)| Some((kind.to_owned(), end?.since(now).0 / 1_000)));
    let help = "Time until the certificate that this node presents expires";
    metrics.set_labelled("certificate_expiry_seconds", help, "kind", left);
}

fn register_resources(metrics: &mut GaugeRegistry, state: &State, now: Time) {
    metrics.set("identities", "Identities declared", to_u64(state.identities().len()));
    metrics.set("credentials", "Credentials declared", to_u64(state.credentials().len()));
    metrics.set("schedules", "Schedules declared", to_u64(state.schedules().len()));
    let overdue = state.overdue_schedules(now).count();
    let help = "Whether the state was restored from a backup and awaits confirmation";
    metrics.set("restore_observing", help, state.is_observing().into());
    metrics.set(
        "schedules_overdue",
        "Schedules whose fire time has passed without a rotation",
        to_u64(overdue),
    );
    metrics.set("feed_revision", "The last revision of the feed", state.revision());
    metrics.set("audit_records", "Records in the audit log", state.audit_head().sequence);
    let backup = state.last_backup().map_or(0, |backup| backup.at.0 / 1_000);
    metrics.set(
        "last_backup_timestamp_seconds",
        "When the last backup was taken; 0 before the first",
        backup,
    );
    if let Some(backup) = document::continuous_backup(state) {
        let help = "The time of the last command that the continuous backup can restore";
        metrics.set("backup_complete_until_timestamp_seconds", help, backup.complete_until_ms / 1_000);
        metrics.set(
            "backup_records_behind",
            "Audit records that the continuous backup lacks",
            backup.records_behind,
        );
        let help = "When a replay of the continuous backup last reproduced the state; 0 before the first";
        metrics.set("backup_verified_timestamp_seconds", help, backup.verified_ms / 1_000);
    }
    let help = "Active versions whose last test login failed";
    metrics.set("logins_refused", help, to_u64(state.refused_logins().count()));
    let help = "Active versions that a store lacks or rejects";
    metrics.set("stores_outdated", help, to_u64(state.failed_store_checks().count()));
    let reviews = state.reviews_due(now).count();
    metrics.set("reviews_overdue", "Identities and exceptions that are overdue for review", to_u64(reviews));
}

/// Registers the metrics of rotations, grants and their steps.
fn register_jobs(metrics: &mut GaugeRegistry, state: &State, now: Time) {
    let mut rotations = Vec::new();
    let mut grants = Vec::new();
    for job in state.open_jobs() {
        match job {
            Job::Rotation(id) => rotations.extend(state.rotations().get(&id).map(|rotation| rotation.stage)),
            Job::Grant(id) => grants.extend(state.grants().get(&id).filter(|grant| !grant.is_sealed())),
        }
    }
    let quarantined = rotations.iter().filter(|stage| **stage == RotationStage::Quarantined).count();
    metrics.set("rotations_open", "Rotations that have not ended", to_u64(rotations.len()));
    metrics.set("rotations_quarantined", "Rotations that wait for a person", to_u64(quarantined));
    let stages: BTreeSet<&str> = rotations.iter().map(|stage| stage.as_str()).collect();
    let by_stage = stages.into_iter().map(|name| {
        (name.to_owned(), to_u64(rotations.iter().filter(|stage| stage.as_str() == name).count()))
    });
    metrics.set_labelled("rotations_in_stage", "Rotations that have not ended, by stage", "stage", by_stage);
    let count_in_stage =
        |expected: GrantStage| to_u64(grants.iter().filter(|grant| grant.stage == expected).count());
    metrics.set("grants_active", "Active break-glass grants", count_in_stage(GrantStage::Active));
    let past_end = grants
        .iter()
        .filter(|grant| status::may_have_user(grant) && grant.expires.is_some_and(|end| end < now));
    metrics.set(
        "grants_past_end",
        "Expired break-glass grants whose user may still exist at the target",
        to_u64(past_end.count()),
    );
    metrics.set(
        "grants_awaiting_review",
        "Break-glass grants that have ended and await review",
        count_in_stage(GrantStage::AwaitingReview),
    );
    let nodes = || state.nodes().values().map(|node| node.id);
    let waiting = nodes().map(|node| (node.to_string(), to_u64(state.collect_ready_work(node, now).len())));
    metrics.set_labelled("steps_waiting", "Steps that the node's workers could begin now", "node", waiting);
    let begun = nodes().map(|node| (node.to_string(), to_u64(state.attempts_of(node).len())));
    metrics.set_labelled("steps_under_way", "Steps that the node's workers have begun", "node", begun);
}

fn register_keys(metrics: &mut GaugeRegistry, state: &State) {
    let keys = state.data_keys().values();
    let sealed = keys.map(|key| (key.id.to_string(), state.count_sealed_under(key.id)));
    metrics.set_labelled("sealed_values", "Secrets sealed under the data key", "data_key", sealed);
}

/// Reads `/proc/self/status`, which reports KiB. Other files report pages, whose size differs between hosts.
fn resident_bytes() -> Option<u64> {
    parse_resident_bytes(&fs::read_to_string("/proc/self/status").ok()?)
}

fn parse_resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1_024)
}

fn to_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_has_a_help_text_and_a_value() {
        let (state, load) = (State::default(), ServiceLoad::default());
        let text = render_metrics(
            &ClusterNodeStatus::default(),
            false,
            &state,
            Time(0),
            &load,
            &[],
            (Some(Time(7_000)), Span::days(30)),
        );
        for name in [
            "revolve_raft_term",
            "revolve_credentials",
            "revolve_storage_full",
            "revolve_calls_waiting",
            "revolve_restore_observing",
            "revolve_last_backup_timestamp_seconds",
        ] {
            assert!(text.contains(&format!("# HELP {name} ")), "{text}");
            assert!(text.contains(&format!("\n{name} 0.0\n")), "{text}");
        }
        assert!(text.contains("\nrevolve_certificate_expiry_seconds{kind=\"client\"} 7.0\n"), "{text}");
        assert!(text.contains("revolve_build_info{version="), "{text}");
        // `promtool check metrics` wants base units, and only types that Prometheus' own text format has.
        let with_offset = render_metrics(
            &ClusterNodeStatus { clock_offset_ms: Some(-1_500), ..ClusterNodeStatus::default() },
            false,
            &state,
            Time(0),
            &load,
            &[],
            (None, Span::days(30)),
        );
        assert!(
            with_offset.contains("\nrevolve_clock_off_seconds 1.5\n")
                && with_offset.contains("\nrevolve_ready 0.0\n"),
            "{with_offset}"
        );
        assert!(text.ends_with("# EOF\n"));
    }

    #[test]
    fn memory_is_reported_in_bytes_under_the_standard_name() {
        let status = "VmHWM:\t   99 kB\nVmRSS:\t   12 kB\nRssAnon:\t 7 kB\n";
        assert_eq!(parse_resident_bytes(status), Some(12 * 1_024));
        let (state, load) = (State::default(), ServiceLoad::default());
        let text = render_metrics(
            &ClusterNodeStatus::default(),
            false,
            &state,
            Time(0),
            &load,
            &[],
            (None, Span::days(30)),
        );
        let value_of = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            line.trim().parse::<f64>().unwrap()
        };
        let resident = value_of("process_resident_memory_bytes ");
        assert!(resident > 1e6 && resident == value_of("revolve_process_resident_memory_bytes "), "{text}");
    }
}
