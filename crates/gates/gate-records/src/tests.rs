use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _, process::Command};

use api::v1;
use tempfile::TempDir;

use super::*;
use crate::commit::{CommitClient, SegmentCommitter};

const RETENTION: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn calls_are_written_immediately_sealed_later_and_summarized_without_literals() {
    let (state_dir, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (recorder, app) = (open(&state_dir), password_caller());
    recorder.record(&app, GateCall { literals: Some("4711".into()), ..call("select ?") });
    recorder.record(&password_caller(), call("select ?"));
    recorder.record(&app, GateCall { outcome: RequestOutcome::Unchecked(5), ..call("") });
    let started_at = Instant::now();
    recorder.0.write_queued(started_at, false);
    let [open] = &files(&state_dir, "open")[..] else { panic!("expected one open segment") };
    assert!(fs::read_to_string(open).unwrap().contains("4711"));
    for path in [open, &open.with_file_name("key")] {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    recorder.0.write_queued(started_at + Duration::from_secs(29), false);
    assert!(files(&state_dir, "jsonl").is_empty());
    recorder.0.write_queued(started_at + Duration::from_secs(30), false);
    recorder.0.write_queued(started_at + Duration::from_secs(90), false);

    commit(&recorder, &cluster).await;
    let [segment] = &cluster.segments()[..] else { panic!("expected one sealed segment") };
    let [summary] = &segment.summaries[..] else { panic!("{segment:?}") };
    assert_eq!(
        summary.totals,
        Some(v1::CallTotals { done: 2, passed: 5, rows: 6, bytes: 90, ..Default::default() })
    );
    assert_eq!((summary.daily, summary.open, summary.requests[0].count), (true, true, 2));
    assert!(!format!("{:?}", summary.requests).contains("4711"));

    // The second time, the summaries are computed from the file.
    let restored = FakeCommitClient::default();
    commit(&recorder, &restored).await;
    assert_eq!(restored.segments()[0].summaries, segment.summaries);
}

#[tokio::test]
async fn the_end_of_a_session_is_sealed_soon_and_after_its_last_call() {
    let (state_dir, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (recorder, first, silent) = (open(&state_dir), agent("t"), agent("t"));
    let mut now = Instant::now();
    let mut a_second_later = async || {
        recorder.0.write_queued(now, false);
        now += Duration::from_secs(1);
        recorder.0.write_queued(now, false);
        commit(&recorder, &cluster).await;
        let last = cluster.segments().pop().unwrap();
        last.summaries
            .iter()
            .map(|summary| (summary.requests.len(), summary.ended, summary.open))
            .collect::<Vec<_>>()
    };
    recorder.record(&first, call("a"));
    recorder.record_session_end(&first);
    recorder.record_session_end(&silent);
    drop(silent);
    assert_eq!(a_second_later().await, [(1, false, true), (0, true, true)]);
    recorder.record(&first, GateCall { outcome: RequestOutcome::Aborted("locked".into()), ..call("b") });
    drop(first);
    assert_eq!(a_second_later().await, [(1, true, false)]);
}

#[tokio::test]
async fn the_complete_calls_of_a_truncated_segment_are_committed_once() {
    let state_dir = TempDir::new().unwrap();
    let recorder = open(&state_dir);
    record_and_seal(&recorder, &["a", "b"]);
    drop(recorder);
    let path = files(&state_dir, "jsonl").remove(0);
    let original_bytes = fs::read(&path).unwrap();
    let ends =
        memchr::memchr_iter(b'\n', &original_bytes).flat_map(|offset| [offset - 9, offset, offset + 1]);
    for length in ends.chain([0]) {
        chain::ignore_not_found(fs::remove_file(&path)).unwrap();
        fs::write(path.with_extension("open"), &original_bytes[..length]).unwrap();
        let lines = original_bytes[..length].split_inclusive(|byte| *byte == b'\n');
        let calls = lines.filter(|line| line.starts_with(b"{\"call\"") && line.ends_with(b"\n")).count();
        let last = SegmentChain::claim(path.parent().unwrap()).unwrap().unwrap().last_number();
        assert!(files(&state_dir, "open").is_empty());
        if last > 0 {
            let (recorder, cluster) = (open(&state_dir), FakeCommitClient::default());
            commit(&recorder, &cluster).await;
            commit(&recorder, &cluster).await;
            assert_eq!(cluster.request_texts().len(), calls, "at {length}");
        } else {
            assert!(!original_bytes[..length].contains(&b'\n'));
        }
    }
}

#[tokio::test]
async fn a_lost_response_and_a_restored_cluster_leave_each_segment_committed_once() {
    let (state_dir, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let recorder = open(&state_dir);
    ["a", "b", "c"].into_iter().for_each(|text| record_and_seal(&recorder, &[text]));
    cluster.loses_response.store(true, Ordering::Relaxed);
    assert!(SegmentCommitter::new(&recorder.0).commit_own_chain(&cluster).await.is_err());
    commit(&recorder, &cluster).await;
    assert_eq!(cluster.request_texts(), ["a", "b", "c"]);
    lock(&cluster.segments).truncate(1);
    commit(&recorder, &cluster).await;
    assert_eq!(cluster.request_texts(), ["a", "b", "c"]);

    lock(&cluster.segments).clear();
    fs::remove_file(&files(&state_dir, "jsonl")[0]).unwrap();
    commit(&recorder, &cluster).await;
    assert_eq!(
        cluster.segments().iter().map(|segment| segment.after_loss).collect::<Vec<_>>(),
        [true, false]
    );
}

#[tokio::test]
async fn a_copied_state_directory_continues_in_a_new_chain() {
    for (original_segments, copy_segments) in [(1, 1), (2, 1), (1, 2)] {
        let (state_dir, copy, cluster) =
            (TempDir::new().unwrap(), TempDir::new().unwrap(), FakeCommitClient::default());
        let original = open(&state_dir);
        record_and_seal(&original, &["shared"]);
        assert!(
            Command::new("cp")
                .arg("-r")
                .arg(state_dir.path().join(RECORDS_DIR))
                .arg(copy.path())
                .status()
                .unwrap()
                .success()
        );
        let copied = open(&copy);
        (0..original_segments).for_each(|_| record_and_seal(&original, &["original"]));
        (0..copy_segments).for_each(|_| record_and_seal(&copied, &["copy"]));
        commit(&original, &cluster).await;
        commit(&copied, &cluster).await;
        assert_eq!(
            cluster.request_texts(),
            [vec!["shared"], vec!["original"; original_segments], vec!["copy"; copy_segments]].concat()
        );
    }
}

#[tokio::test]
async fn processes_share_a_directory_and_only_committed_segments_expire() {
    let (state_dir, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (exited, busy) = (open(&state_dir), open(&state_dir));
    let no_retention = CallRecorder::without_thread(state_dir.path(), Duration::ZERO).unwrap();
    record_and_seal(&busy, &["busy"]);
    record_and_seal(&no_retention, &["own"]);
    exited.record(&agent("t"), call("left"));
    exited.0.write_queued(Instant::now(), false);
    drop(exited);
    SegmentCommitter::new(&busy.0).sweep(&cluster, 0).await.unwrap();
    assert_eq!((cluster.request_texts(), files(&state_dir, "jsonl").len()), (vec!["left".to_owned()], 3));
    SegmentCommitter::new(&no_retention.0).sweep(&cluster, 0).await.unwrap();
    assert_eq!((files(&state_dir, "key").len(), files(&state_dir, "jsonl").len()), (2, 2));
    let mut committer = SegmentCommitter::new(&no_retention.0);
    let committed = committer.commit_own_chain(&cluster).await.unwrap();
    committer.sweep(&cluster, committed).await.unwrap();
    assert_eq!((cluster.request_texts().len(), files(&state_dir, "jsonl").len()), (2, 1));
}

#[tokio::test]
async fn while_the_disk_is_full_requests_are_refused_and_no_call_is_lost() {
    let (state_dir, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let recorder = open(&state_dir);
    let full = files(&state_dir, "key")[0].with_file_name("0000000001.open");
    std::os::unix::fs::symlink("/dev/full", &full).unwrap();
    record_and_seal(&recorder, &["a"]);
    assert_eq!(recorder.check_ready().unwrap_err().message, "the gate cannot write its records");
    record_and_seal(&recorder, &["b"]);
    fs::remove_file(full).unwrap();
    record_and_seal(&recorder, &[]);
    assert_eq!(recorder.check_ready(), Ok(()));
    commit(&recorder, &cluster).await;
    assert_eq!(cluster.request_texts(), ["a", "b"]);
}

#[test]
fn a_disk_that_stalls_refuses_requests_and_bounds_the_queue() {
    let state_dir = TempDir::new().unwrap();
    let (recorder, caller, large) = (open(&state_dir), agent("t"), Arc::<str>::from("x".repeat(1 << 20)));
    for _ in 0..1_000 {
        recorder.record(&caller, GateCall { text: Arc::clone(&large), ..call("") });
    }
    assert!(recorder.check_ready().unwrap_err().message.contains("does not keep up"));
    let calls = recorder.0.queue.take_batch().calls;
    assert_eq!((calls.len(), calls.iter().map(|call| call.count).sum::<u64>()), (65, 1_000));
    assert_eq!(recorder.check_ready(), Ok(()));
}

#[tokio::test]
async fn a_flood_of_calls_does_not_hide_refusals_or_exceed_the_commit_size() {
    let (state_dir, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (recorder, noisy) = (open(&state_dir), agent("noisy"));
    let refused =
        |text: &str, rule: &str| GateCall { outcome: RequestOutcome::Refused(rule.into()), ..call(text) };
    for number in 0..300 {
        recorder.record(&noisy, call(&format!("select {number}")));
        recorder.record(&noisy, refused(&format!("select {number}"), "noise"));
    }
    recorder.record(&noisy, refused("select pay", "no-salaries"));
    let many: Vec<_> = (0..1_200).map(|number| agent(&format!("task-{number}"))).collect();
    for caller in &many {
        (0..2)
            .for_each(|number| recorder.record(caller, refused(&format!("{number:<300}"), &"r".repeat(300))));
    }
    recorder.0.write_queued(Instant::now(), true);
    commit(&recorder, &cluster).await;
    let segments = cluster.segments();
    assert!(segments.iter().all(|segment| api::wire_size(segment) < 700 << 10));
    assert!(segments[0].summaries[0].requests.iter().any(|group| group.what == "select pay"));
    let totals =
        segments.iter().flat_map(|segment| &segment.summaries).filter_map(|summary| summary.totals.as_ref());
    assert_eq!(totals.map(|totals| totals.refused).sum::<u64>(), 2_701);
}

#[tokio::test]
async fn a_changed_missing_or_newly_signed_segment_is_reported() {
    let (state_dir, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let recorder = open(&state_dir);
    recorder.record(&agent("other"), call("not its own"));
    ["a", "b", "c"].into_iter().for_each(|text| record_and_seal(&recorder, &[text]));
    commit(&recorder, &cluster).await;
    let head = cluster.segments().pop().unwrap();
    let list_texts = || {
        let (chain, hash, mut texts) = (head.chain.as_str(), head.hash.as_str(), String::new());
        let query =
            CallQuery { identity: "agent", task: "t", chain, segments: 1..=3, hash, began_ms: 0..=u64::MAX };
        let outcome = list_calls::<ListingError>(&[state_dir.path().to_owned()], &query, |entry| {
            texts.push_str(&entry.call.what);
            Ok(())
        });
        (texts, outcome.err().map(|error| error.to_string()).unwrap_or_default())
    };
    assert_eq!(list_texts(), ("abc".to_owned(), String::new()));
    let path = files(&state_dir, "jsonl").remove(1);
    let (original_bytes, changed) =
        (fs::read(&path).unwrap(), format!("segment `{}` was changed: ", path.display()));
    for offset in 0..original_bytes.len() {
        let mut altered = original_bytes.clone();
        altered[offset] ^= 0x20;
        assert!(segment::VerifiedSegment::verify(&altered, &head.chain, 2).is_err(), "byte {offset}");
    }
    let forged = String::from_utf8(original_bytes).unwrap().replace("\"b\"", "\"x\"");
    fs::write(&path, &forged).unwrap();
    assert_eq!(list_texts(), ("c".to_owned(), format!("{changed}{}", SegmentError::Hash)));

    // Anyone with access to the directory has the signing key.
    let (header, valid_len) = segment::parse_unsealed(forged.as_bytes()).unwrap();
    let content = &forged.as_bytes()[..valid_len];
    let seal = lock(&recorder.0.writer).chain().compute_seal(&header, sha2::Digest::new_with_prefix(content));
    fs::write(&path, [content, &seal.to_line()].concat()).unwrap();
    assert_eq!(list_texts().1, format!("{changed}{}", SegmentError::NotCommitted));
    fs::remove_file(&path).unwrap();
    assert_eq!(list_texts().1, format!("segment `{}` is missing", path.display()));
}

#[test]
fn arbitrary_segments_do_not_panic_the_reader() {
    let state_dir = TempDir::new().unwrap();
    let recorder = open(&state_dir);
    recorder
        .record(&password_caller(), GateCall { outcome: RequestOutcome::Unchecked(u64::MAX), ..call("é\n") });
    record_and_seal(&recorder, &["a"]);
    fuzzing::survives(
        fuzzing::INPUTS,
        vec![fs::read(&files(&state_dir, "jsonl")[0]).unwrap()],
        fuzz::segment,
    );
}

/// A fake cluster that accepts segments by the same rules as the model.
#[derive(Default)]
struct FakeCommitClient {
    segments: Mutex<Vec<v1::CommitSegmentRequest>>,
    loses_response: AtomicBool,
}

impl FakeCommitClient {
    fn segments(&self) -> Vec<v1::CommitSegmentRequest> {
        lock(&self.segments).clone()
    }

    fn request_texts(&self) -> Vec<String> {
        self.segments()
            .into_iter()
            .flat_map(|segment| segment.summaries)
            .flat_map(|summary| summary.requests)
            .map(|group| group.what)
            .collect()
    }
}

impl CommitClient for FakeCommitClient {
    async fn chain_head(&self, chain: &str) -> Result<v1::GetChainResponse, revolve_client::Error> {
        let mut heads: BTreeMap<_, _> = self
            .segments()
            .into_iter()
            .map(|segment| (segment.chain, (segment.number, segment.hash)))
            .collect();
        let (number, hash) = heads.remove(chain).unwrap_or_default();
        Ok(v1::GetChainResponse { number, hash })
    }

    async fn commit(
        &self,
        segment: v1::CommitSegmentRequest,
    ) -> Result<v1::CommitSegmentResponse, revolve_client::Error> {
        let head = self.chain_head(&segment.chain).await?;
        let follows =
            segment.number == head.number + 1 && (head.number == 0 || segment.previous == head.hash);
        assert!(follows || segment.after_loss && segment.number > head.number + 1, "{head:?} {segment:?}");
        lock(&self.segments).push(segment);
        if self.loses_response.swap(false, Ordering::Relaxed) {
            return Err(revolve_client::Error::Unknown { message: "lost".into() });
        }
        Ok(v1::CommitSegmentResponse::default())
    }
}

fn open(state_dir: &TempDir) -> CallRecorder {
    CallRecorder::without_thread(state_dir.path(), RETENTION).unwrap()
}

fn record_and_seal(recorder: &CallRecorder, texts: &[&str]) {
    let caller = agent("t");
    texts.iter().for_each(|text| recorder.record(&caller, call(text)));
    recorder.0.write_queued(Instant::now(), true);
}

async fn commit(recorder: &CallRecorder, cluster: &FakeCommitClient) {
    SegmentCommitter::new(&recorder.0).commit_own_chain(cluster).await.unwrap();
}

fn files(state_dir: &TempDir, suffix: &str) -> Vec<PathBuf> {
    let dirs = chain::list_chain_dirs(&state_dir.path().join(RECORDS_DIR)).unwrap();
    let paths = dirs.iter().flat_map(|dir| fs::read_dir(dir).unwrap()).map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = paths.filter(|path| path.to_str().unwrap().ends_with(suffix)).collect();
    found.sort();
    found
}

fn agent(task: &str) -> Arc<Caller> {
    Arc::new(Caller {
        identity: "agent".into(),
        task: task.into(),
        root_task: None,
        step: String::new(),
        on_behalf_of: String::new(),
        proof: "token".into(),
        address: [127, 0, 0, 1].into(),
        gate: "gate".into(),
        listener: "orders".into(),
        target: "db".into(),
        provider: "postgres".into(),
        role: String::new(),
        lease: String::new(),
    })
}

fn password_caller() -> Arc<Caller> {
    Arc::new(Caller { proof: "password".into(), ..(*agent("orders")).clone() })
}

fn call(text: &str) -> GateCall {
    GateCall {
        started_at: Instant::now(),
        protocol: "postgres",
        text: text.into(),
        literals: None,
        outcome: RequestOutcome::Done,
        rows: 2,
        bytes: 30,
        approved_by: None,
    }
}
