use std::{fs, sync::Arc};

use model::{
    command::{CreateRevocation, RaiseLevel, RecordClockLead},
    feed::event::{Event, EventSubject as Of, ReasonCode, RevocationSubject},
    ledger::LedgerEntry,
    time::Span,
};
use node::{
    consensus::{ClusterOperations as _, Consensus as _},
    keys::Keyring,
    testing::{FakeCluster, declare_credentials},
};
use serde_json::json;
use workers::backup::BackupWriter;
use zeroize::Zeroizing;

use super::*;

/// A cluster with credentials, and a directory for backups and ledgers.
struct RestoreFixture {
    dir: tempfile::TempDir,
    root: RootKey,
    cluster: Arc<FakeCluster>,
    backup: PathBuf,
}

impl RestoreFixture {
    /// With a backup that holds the data key alone.
    fn without_credentials() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let key = dir.path().join("root.key");
        RootKey::generate_to(&key).unwrap();
        let (root, cluster) = (RootKey::read_from(&key).unwrap(), FakeCluster::new());
        let keys = Keyring::new(vec![RootKey::read_from(&key).unwrap()]);
        let added = keys.new_data_key(&cluster.local(), "test".to_owned()).unwrap();
        cluster.apply("node-1", added.into()).unwrap();
        let fixture = Self { backup: dir.path().join("backup"), dir, root, cluster };
        fixture.write_backup();
        fixture
    }

    /// With a backup of four credentials. The first one was revoked after it.
    fn with_credentials() -> Self {
        let mut fixture = Self::without_credentials();
        let keys = Keyring::new(vec![RootKey::read_from(&fixture.path("root.key")).unwrap()]);
        declare_credentials(&fixture.cluster, &keys, ["c-1", "c-2", "c-3", "c-4"].map(str::to_owned));
        fixture.backup = fixture.path("backup-of-four");
        fixture.write_backup();
        fixture.revoke("c-1");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn revoke(&self, credential: &str) {
        let subject = RevocationSubject::Credential(credential.parse().unwrap());
        let (code, reason) = (ReasonCode::KeyCompromise, "leaked".into());
        let ack_within = Span::minutes(1);
        self.cluster.apply("test", CreateRevocation { subject, code, reason, ack_within }.into()).unwrap();
    }

    fn write_backup(&self) {
        let state = self.cluster.local();
        let records: Vec<RowRecord> = state.records().collect();
        let info = BackupInfo {
            cluster: "test".into(),
            created_at: state.now(),
            applied: 1,
            revision: state.revision(),
            ledger: state.ledger_head(),
            data_key: state.active_data_key().map(|key| key.id),
            digest: state.digest().to_bytes(),
            records: records.len() as u64,
        };
        let (mut writer, mut file) = BackupWriter::begin(info, &self.root).unwrap();
        let plain = Zeroizing::new(postcard::to_vec(&records).unwrap());
        file.extend(writer.encrypt_chunk(plain, true).unwrap());
        fs::write(&self.backup, file).unwrap();
    }

    fn export(&self, name: &str) -> PathBuf {
        let entries: Vec<LedgerEntry> = self.cluster.history().ledger.read_range(1..=u64::MAX).unwrap();
        let lines = entries.iter().map(|entry| {
            let line = ledger_file::LedgerLine::from(document::ledger::to_wire(entry));
            serde_json::to_string(&line).unwrap() + "\n"
        });
        let path = self.path(name);
        fs::write(&path, lines.collect::<String>()).unwrap();
        path
    }

    /// A consumer's record of these revisions, altered by `change`.
    fn record(
        &self,
        name: &str,
        revisions: &[u64],
        change: impl Fn(&mut serde_json::Value),
    ) -> ConsumerRecord {
        let state = self.cluster.local();
        let lines = revisions.iter().map(|revision| {
            let mut line = line_of(state.events().get(revision).unwrap());
            change(&mut line);
            format!("{line}\n")
        });
        let path = self.path(name);
        fs::write(&path, lines.collect::<String>()).unwrap();
        ConsumerRecord { consumer: None, path }
    }

    fn restore(
        &self,
        ledgers: &[PathBuf],
        consumers: &[ConsumerRecord],
        accept_loss: Option<&str>,
    ) -> Result<RestoreReport, RestoreError> {
        self.restore_at(self.cluster.local().now(), ledgers, consumers, accept_loss)
    }

    fn restore_at(
        &self,
        at: Time,
        ledgers: &[PathBuf],
        consumers: &[ConsumerRecord],
        accept_loss: Option<&str>,
    ) -> Result<RestoreReport, RestoreError> {
        let accept_loss = accept_loss.map(str::to_owned);
        restore(&RestorePlan { consumers, accept_loss, ..self.plan(at, ledgers) })
    }

    fn plan<'a>(&self, at: Time, ledgers: &'a [PathBuf]) -> RestorePlan<'a> {
        let data = tempfile::tempdir_in(self.dir.path()).unwrap().keep();
        RestorePlan {
            file: Some(self.backup.clone()),
            access: ArchiveAccess { archive: None, roots: vec![self.root.clone().into()], node_key_count: 1 },
            cluster: None,
            until: None,
            is_rehearsal: false,
            ledgers,
            consumers: &[],
            seen_revision: 0,
            accept_loss: None,
            actor: "operator".into(),
            at,
            data,
            node: NodeId(1),
            address: "127.0.0.1:1".into(),
        }
    }
}

/// As `revolve feed watch -o json` writes it.
fn line_of(event: &Event) -> serde_json::Value {
    let (credential, version, grant) = match &event.about {
        Of::Version { credential, version } => (Some(credential.to_string()), Some(*version), None),
        Of::Grant(id) => (None, None, Some(id.to_string())),
    };
    json!({
        "type": "event", "revision": event.revision, "previousRevision": event.revision - 1,
        "at": event.at.to_string(), "kind": event.kind.as_str(),
        "credential": credential, "version": version, "grant": grant, "target": event.target.to_string(),
        "reasonCode": event.reason.as_str(), "revocation": event.revocation.map(|id| id.to_string()),
        "deadline": event.deadline.to_string(),
    })
}

fn unchanged(_: &mut serde_json::Value) {}

#[test]
fn a_restore_claims_no_completeness_for_a_moment_in_the_future() {
    let fixture = RestoreFixture::with_credentials();
    let (ledgers, now) = ([fixture.export("ledger")], fixture.cluster.local().now());
    for (behind_ms, is_known) in [(0, true), (1_000, true), (3_600_000, false)] {
        let report = fixture.restore_at(Time(now.0 - behind_ms), &ledgers, &[], None).unwrap();
        assert_eq!(report.complete_until.is_some(), is_known, "{behind_ms}");
    }
}

#[test]
fn a_backup_whose_timestamps_were_ahead_is_complete_until_the_time_of_the_clock() {
    let mut fixture = RestoreFixture::with_credentials();
    fixture.cluster.apply("node-1", RaiseLevel { to: Level::SIXTH }.into()).unwrap();
    fixture.cluster.apply("system", RecordClockLead { lead: Span::hours(1) }.into()).unwrap();
    let stamped = fixture.cluster.local().now();
    fixture.backup = fixture.path("backup-while-ahead");
    fixture.write_backup();
    fixture.revoke("c-2");
    let (ledgers, clock) = ([fixture.export("ledger")], Time(stamped.0 - Span::hours(1).0));
    for restored_at in [clock.plus(Span::minutes(1)), stamped.plus(Span::days(1))] {
        let report = fixture.restore_at(restored_at, &ledgers, &[], None).unwrap();
        assert_eq!((report.complete_until, report.summary.last_entry_at), (Some(clock), Some(clock)));
    }
    let caught_up = stamped.plus(Span::hours(1));
    assert_eq!(fixture.cluster.local().clock_time(caught_up), caught_up);
}

#[test]
fn restores_from_one_file_get_different_timelines_although_the_clock_is_behind() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _context = runtime.enter();
    let fixture = RestoreFixture::with_credentials();
    let (ledgers, state) = ([fixture.export("ledger")], fixture.cluster.local());
    let writers = fixture.path("archive").join(state.cluster_name()).join("writers");
    fs::create_dir_all(&writers).unwrap();
    let record_writer = |timeline: u64| fs::write(writers.join(format!("{timeline}.head")), "").unwrap();
    let far_ahead = state.now().plus(Span::hours(1)).0;
    record_writer(far_ahead);
    let location = Some(fixture.path("archive").display().to_string());
    let config = archive::HistoryConfig { archive: location, ..archive::HistoryConfig::default() };

    let mut previous = 0;
    for _ in 0..3 {
        let mut plan = fixture.plan(Time(state.now().0 - Span::hours(1).0), &ledgers);
        plan.access.archive = archive::Archive::from_config(&config).unwrap().map(Arc::new);
        restore(&plan).unwrap();
        // The node creates these when it first starts.
        for dir in ["log", "state"] {
            fs::create_dir_all(plan.data.join(dir)).unwrap();
        }
        let timeline = cluster::read_surviving_node(&plan.data).unwrap().unwrap().state.timeline_id();
        assert!(previous < timeline && timeline < far_ahead, "{timeline} after {previous}");
        record_writer(timeline);
        previous = timeline;
    }
}

#[test]
fn a_restore_from_a_file_reports_an_archive_that_is_missing_or_damaged() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _context = runtime.enter();
    let fixture = RestoreFixture::without_credentials();
    let (ledgers, state) = ([fixture.export("empty.ledger")], fixture.cluster.local());
    let location = Some(fixture.path("archive").display().to_string());
    let config = archive::HistoryConfig { archive: location, ..archive::HistoryConfig::default() };
    let archive = Arc::new(archive::Archive::from_config(&config).unwrap().unwrap());
    let unused_sources = || {
        let mut plan = fixture.plan(state.now(), &ledgers);
        plan.access.archive = Some(Arc::clone(&archive));
        restore(&plan).unwrap().unused_sources.join("; ")
    };
    assert!(unused_sources().contains("cannot be used"));

    fs::create_dir(fixture.path("archive")).unwrap();
    let (root, history) = (Arc::new(fixture.root.clone()), history::History::default());
    runtime.block_on(archive.store_full(Arc::clone(&state), 1, &history, Arc::clone(&root))).unwrap();
    assert_eq!(unused_sources(), "");
    runtime.block_on(archive.store_log(&state, (5, 6), Vec::new(), root)).unwrap();
    assert_eq!(unused_sources(), "the archive lacks the log after entry 1");
}

#[test]
fn unconfirmed_restores_get_different_timelines_although_the_clock_is_behind() {
    let fixture = RestoreFixture::with_credentials();
    let (ledgers, now) = ([fixture.export("ledger")], fixture.cluster.local().now());
    let timelines = [3_600_000, 3_540_123].map(|behind_ms| {
        let plan = fixture.plan(Time(now.0 - behind_ms), &ledgers);
        restore(&plan).unwrap();
        for dir in ["log", "state"] {
            fs::create_dir_all(plan.data.join(dir)).unwrap();
        }
        cluster::read_surviving_node(&plan.data).unwrap().unwrap().state.timeline_id()
    });
    assert_ne!(timelines[0], timelines[1]);
}

#[test]
fn an_empty_ledger_continues_a_backup_from_before_the_first_entry() {
    let fixture = RestoreFixture::without_credentials();
    assert_eq!(fixture.cluster.local().ledger_head().sequence, 0);
    let exported = fixture.export("empty.ledger");
    let report = fixture.restore(std::slice::from_ref(&exported), &[], None).unwrap();
    assert_eq!((report.ledger, report.summary.entries, report.loss_accepted), (Some(exported), 0, false));

    let node = fixture.path("node-1");
    fs::create_dir_all(node.join("ledger")).unwrap();
    assert!(fixture.restore(&[node], &[], None).is_ok(), "a node's data directory is accepted");
    let (dir, garbage) = (fixture.path("nothing"), fixture.path("garbage"));
    fs::create_dir(&dir).unwrap();
    fs::write(&garbage, "no ledger\n").unwrap();
    for no_ledger in [dir, garbage] {
        let error = fixture.restore(&[no_ledger], &[], None).unwrap_err();
        assert!(matches!(error, RestoreError::EmptySource { nested: None, .. }), "{error}");
    }
}

#[test]
fn a_line_that_differs_from_its_chained_body_is_detected() {
    let fixture = RestoreFixture::with_credentials();
    let exported = fixture.export("exported.ledger");
    let read = |path: &Path| ledger_file::read(path).unwrap().collect::<Result<Vec<_>, _>>();
    let entries = read(&exported).unwrap();
    let text = fs::read_to_string(&exported).unwrap();
    for (original, changed) in [
        ("\"why\":\"key-compromise: leaked", "\"why\":\"a drill"),
        ("\"actor\":\"test", "\"actor\":\"mallory"),
    ] {
        assert!(text.contains(original), "{text}");
        fs::write(&exported, text.replacen(original, changed, 1)).unwrap();
        let error = read(&exported).unwrap_err().to_string();
        assert!(error.contains("the line was changed"), "{error}");
    }
    fs::write(
        &exported,
        text.replace("\"why\":\"key-compromise: leaked", "\"note\":\"key-compromise: leaked"),
    )
    .unwrap();
    assert_eq!(read(&exported).unwrap(), entries, "missing fields are ignored");
}

#[test]
fn an_empty_ledger_does_not_continue_a_backup_from_after_the_first_entry() {
    let fixture = RestoreFixture::with_credentials();
    let empty = fixture.path("empty");
    fs::write(&empty, "").unwrap();
    let error = fixture.restore(&[empty], &[], None).unwrap_err();
    assert!(matches!(error, RestoreError::EmptySource { .. }), "{error}");
}

#[test]
fn a_damaged_end_requires_another_source_or_accepting_the_loss() {
    let fixture = RestoreFixture::with_credentials();
    fixture.revoke("c-2");
    let (whole, torn, node) = (fixture.export("whole"), fixture.export("torn"), fixture.path("node-1"));
    let text = fs::read(&whole).unwrap();
    fs::write(&torn, &text[..text.len() - 20]).unwrap();
    let segment =
        history::segment::encode(&fixture.cluster.history().ledger.read_range(1..=u64::MAX).unwrap());
    fs::create_dir_all(node.join("ledger")).unwrap();
    fs::write(node.join("ledger/00000000000000000001.ledger"), &segment[..segment.len() - 20]).unwrap();
    for damaged in [torn, node] {
        let error = fixture.restore(std::slice::from_ref(&damaged), &[], None).unwrap_err();
        assert!(matches!(&error, RestoreError::DamagedLedgerEnd { path, .. } if *path == damaged), "{error}");
        assert!(
            fixture
                .restore(std::slice::from_ref(&damaged), &[], Some("no other copy"))
                .unwrap()
                .loss_accepted
        );
        let report = fixture.restore(&[damaged, whole.clone()], &[], None).unwrap();
        assert_eq!((report.revision, report.loss_accepted), (2, false));
    }
}

#[test]
fn a_ledger_without_an_intact_entry_requires_accepting_the_loss() {
    let fixture = RestoreFixture::with_credentials();
    let node = fixture.path("node-1");
    fs::create_dir_all(node.join("ledger")).unwrap();
    fs::write(node.join("ledger/00000000000000000001.ledger"), [0; 512]).unwrap();
    let ledgers = [fixture.export("early.ledger"), node.clone()];
    let error = fixture.restore(&ledgers, &[], None).unwrap_err();
    assert!(matches!(&error, RestoreError::DamagedLedgerEnd { path, .. } if *path == node), "{error}");
    assert!(fixture.restore(&ledgers, &[], Some("no other copy")).unwrap().loss_accepted);
}

#[test]
fn a_segment_that_cannot_be_read_fails_the_restore() {
    let fixture = RestoreFixture::with_credentials();
    let node = fixture.path("node-1");
    fs::create_dir_all(node.join("ledger/00000000000000000001.ledger")).unwrap();
    let error = fixture.restore(&[fixture.export("whole"), node], &[], None).unwrap_err();
    assert!(matches!(&error, RestoreError::Io(cause) if cause.to_string().contains("node-1")), "{error}");
}

#[test]
fn events_that_a_consumer_saw_after_the_ledgers_end_are_applied() {
    let fixture = RestoreFixture::with_credentials();
    let ledger = [fixture.export("early.ledger")];
    fixture.revoke("c-2");
    fixture.revoke("c-3");
    let ledger_only = fixture.restore(&ledger, &[], None).unwrap();
    assert_eq!(
        (ledger_only.revision, ledger_only.summary.from_consumers),
        (1, 0),
        "no record shows later events"
    );

    let record = fixture.record("edge.jsonl", &[2, 3], unchanged);
    let report = fixture.restore(&ledger, &[record], None).unwrap();
    assert_eq!((report.revision, report.summary.from_consumers, report.loss_accepted), (3, 2, false));
    let to_retire: Vec<String> = report.summary.to_retire.iter().map(|(name, _)| name.to_string()).collect();
    assert_eq!(to_retire, ["c-1", "c-2", "c-3"], "`c-4` was not revoked");
}

#[test]
fn a_missing_revision_requires_accepting_the_loss() {
    let fixture = RestoreFixture::with_credentials();
    let ledger = [fixture.export("early.ledger")];
    for credential in ["c-2", "c-3", "c-4"] {
        fixture.revoke(credential);
    }
    let (one, other) = (fixture.record("one", &[2], unchanged), fixture.record("other", &[4], unchanged));
    let records = [one.clone(), other.clone()];
    let error = fixture.restore(&ledger, &records, None).unwrap_err();
    assert!(matches!(error, RestoreError::MissingEvents { found: 1, seen: 4, missing: 3 }), "{error}");
    let report = fixture.restore(&ledger, &records, Some("the disks are gone")).unwrap();
    assert!(report.loss_accepted && report.revision > 4 && report.summary.from_consumers == 2, "{report:?}");
    let to_retire: Vec<String> = report.summary.to_retire.iter().map(|(name, _)| name.to_string()).collect();
    assert_eq!(to_retire, ["c-1", "c-2", "c-4"]);

    let third = fixture.record("third", &[3], unchanged);
    let report = fixture.restore(&ledger, &[one, other, third], Some("not needed")).unwrap();
    assert!(!report.loss_accepted && report.revision == 4, "together they are complete: {report:?}");

    // A heartbeat shows that there were more events, but no record has them.
    let heartbeat = fixture.path("beat");
    fs::write(&heartbeat, "{\"type\":\"heartbeat\",\"revision\":2}\n").unwrap();
    let error =
        fixture.restore(&ledger, &[ConsumerRecord { consumer: None, path: heartbeat }], None).unwrap_err();
    assert!(matches!(error, RestoreError::MissingEvents { found: 1, seen: 2, missing: 2 }), "{error}");
}

#[test]
fn a_consumer_record_does_not_replace_the_ledger() {
    let fixture = RestoreFixture::with_credentials();
    let record = fixture.record("edge.jsonl", &[1], unchanged);
    let error = fixture.restore(&[], std::slice::from_ref(&record), None).unwrap_err();
    assert!(matches!(error, RestoreError::NoLedger { .. }), "{error}");
    let report = fixture.restore(&[], &[record], Some("the disks are gone")).unwrap();
    assert!(
        report.loss_accepted && report.summary.from_consumers == 1 && report.revision > 1_000_000,
        "{report:?}"
    );
}

#[test]
fn records_that_contradict_the_ledger_or_each_other_are_refused_with_both_names() {
    let fixture = RestoreFixture::with_credentials();
    let ledger = [fixture.export("the.ledger")];
    fixture.revoke("c-2");
    let other = |line: &mut serde_json::Value| line["credential"] = json!("c-4");
    let forged = fixture.record("forged", &[1], other);
    let error = fixture.restore(&ledger, std::slice::from_ref(&forged), None).unwrap_err().to_string();
    for part in ["forged` and `", "the.ledger` contradict each other", "revision 1"] {
        assert!(error.contains(part), "{part}: {error}");
    }
    let (one, two) = (fixture.record("one", &[2], unchanged), fixture.record("two", &[2], other));
    let error = fixture.restore(&ledger, &[one, two], Some("whatever")).unwrap_err().to_string();
    assert!(error.contains("two` and `") && error.contains("one` contradict"), "{error}");

    let mut later = RestoreFixture::with_credentials();
    later.backup = later.path("later");
    later.write_backup();
    let forged = later.record("forged", &[1], other);
    let error = later.restore(&[], &[forged], Some("no ledger")).unwrap_err().to_string();
    assert!(error.contains("the backup contradict"), "{error}");
}

#[test]
fn a_record_that_cannot_be_read_is_refused_with_its_line() {
    let fixture = RestoreFixture::with_credentials();
    let ledger = [fixture.export("the.ledger")];
    let path = fixture.path("notes.txt");
    fs::write(&path, "my notes\n").unwrap();
    let error = fixture.restore(&ledger, &[ConsumerRecord { consumer: None, path }], None).unwrap_err();
    let source = std::error::Error::source(&error).unwrap().to_string();
    assert!(error.to_string().contains("notes.txt") && source.contains("line 1"), "{error}: {source}");
}

#[test]
fn a_rebuilt_chain_lacks_the_signature_of_the_cluster() {
    let fixture = RestoreFixture::with_credentials();
    let signer = |root| Keyring::new(vec![root]).ledger_signer(&model::State::default()).unwrap();
    let (cluster_signer, forger) = (signer(RootKey::generate()), signer(RootKey::generate()));
    let entries = fixture.cluster.history().ledger.read_range(1..=u64::MAX).unwrap();
    let export = |sign: &dyn Fn(&[u8; 32]) -> Vec<u8>| {
        let wire = |entry: &LedgerEntry| api::v1::LedgerEntry {
            signature: sign(&entry.hash),
            ..document::ledger::to_wire(entry)
        };
        let lines = entries.iter().map(|entry| json!(ledger_file::LedgerLine::from(wire(entry))).to_string());
        lines.collect::<Vec<_>>().join("\r\n")
    };
    let check = |text: &str| {
        ledger_file::check_signed(text.as_bytes(), &cluster_signer.public_key().parse().unwrap())
    };
    let good = export(&|hash| cluster_signer.sign(hash));
    check(&good).unwrap();
    for (text, expected) in [
        (export(&|hash| forger.sign(hash)), "has not signed"),
        (export(&|_| cluster_signer.sign(&entries[0].hash)), "has not signed"),
        (export(&|_| Vec::new()), "no signature"),
        (good.replacen("\"actor\":\"test\"", "\"actor\":\"\"", 1), "omits fields"),
        (String::new(), "no entry"),
    ] {
        assert!(check(&text).unwrap_err().to_string().contains(expected), "{expected}");
    }
}
