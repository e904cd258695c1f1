use std::{collections::BTreeMap, fs, os::unix::fs::PermissionsExt as _, process::Command};

use api::v1;
use tempfile::TempDir;

use super::*;
use crate::commit::{CommitClient, SegmentCommitter};

const KEEP: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn calls_are_written_at_once_sealed_in_time_and_summed_up_without_literals() {
    let (state, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (recorder, app) = (open(&state), with_password());
    recorder.record(&app, GateCall { literals: Some("4711".into()), ..call("select ?") });
    recorder.record(&with_password(), call("select ?"));
    recorder.record(&app, GateCall { outcome: RequestOutcome::Passed(5), ..call("") });
    let began = Instant::now();
    recorder.0.write_queued(began, false);
    let [open] = &files(&state, "open")[..] else { panic!("one is open") };
    assert!(fs::read_to_string(open).unwrap().contains("4711"));
    for path in [open, &open.with_file_name("key")] {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    }
    recorder.0.write_queued(began + Duration::from_secs(29), false);
    assert!(files(&state, "jsonl").is_empty());
    recorder.0.write_queued(began + Duration::from_secs(30), false);
    recorder.0.write_queued(began + Duration::from_secs(90), false);

    commit(&recorder, &cluster).await;
    let [segment] = &cluster.segments()[..] else { panic!("one is sealed") };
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
    let (state, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (recorder, first, silent) = (open(&state), agent("t"), agent("t"));
    let mut now = Instant::now();
    let mut a_second_later = async || {
        recorder.0.write_queued(now, false);
        now += Duration::from_secs(1);
        recorder.0.write_queued(now, false);
        commit(&recorder, &cluster).await;
        let last = cluster.segments().pop().unwrap();
        last.summaries.iter().map(|it| (it.requests.len(), it.ended, it.open)).collect::<Vec<_>>()
    };
    recorder.record(&first, call("a"));
    recorder.record_session_end(&first);
    recorder.record_session_end(&silent);
    drop(silent);
    assert_eq!(a_second_later().await, [(1, false, true), (0, true, true)]);
    recorder.record(&first, GateCall { outcome: RequestOutcome::Cut("locked".into()), ..call("b") });
    drop(first);
    assert_eq!(a_second_later().await, [(1, true, false)]);
}

#[tokio::test]
async fn the_complete_calls_of_a_truncated_segment_are_committed_once() {
    let state = TempDir::new().unwrap();
    let recorder = open(&state);
    record_and_seal(&recorder, &["a", "b"]);
    drop(recorder);
    let path = files(&state, "jsonl").remove(0);
    let whole = fs::read(&path).unwrap();
    let ends = memchr::memchr_iter(b'\n', &whole).flat_map(|at| [at - 9, at, at + 1]);
    for length in ends.chain([0]) {
        chain::ignore_not_found(fs::remove_file(&path)).unwrap();
        fs::write(path.with_extension("open"), &whole[..length]).unwrap();
        let lines = whole[..length].split_inclusive(|byte| *byte == b'\n');
        let calls = lines.filter(|line| line.starts_with(b"{\"call\"") && line.ends_with(b"\n")).count();
        let last = SegmentChain::claim(path.parent().unwrap()).unwrap().unwrap().last_number();
        assert!(files(&state, "open").is_empty());
        if last > 0 {
            let (recorder, cluster) = (open(&state), FakeCommitClient::default());
            commit(&recorder, &cluster).await;
            commit(&recorder, &cluster).await;
            assert_eq!(cluster.request_texts().len(), calls, "at {length}");
        } else {
            assert!(!whole[..length].contains(&b'\n'));
        }
    }
}

#[tokio::test]
async fn a_lost_response_and_a_restored_cluster_leave_each_segment_committed_once() {
    let (state, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let recorder = open(&state);
    ["a", "b", "c"].into_iter().for_each(|what| record_and_seal(&recorder, &[what]));
    cluster.loses_response.store(true, Ordering::Relaxed);
    assert!(SegmentCommitter::new(&recorder.0).commit_own_chain(&cluster).await.is_err());
    commit(&recorder, &cluster).await;
    assert_eq!(cluster.request_texts(), ["a", "b", "c"]);
    lock(&cluster.segments).truncate(1);
    commit(&recorder, &cluster).await;
    assert_eq!(cluster.request_texts(), ["a", "b", "c"]);

    lock(&cluster.segments).clear();
    fs::remove_file(&files(&state, "jsonl")[0]).unwrap();
    commit(&recorder, &cluster).await;
    assert_eq!(cluster.segments().iter().map(|it| it.after_loss).collect::<Vec<_>>(), [true, false]);
}

#[tokio::test]
async fn a_copied_state_directory_continues_in_a_new_chain() {
    for (by_original, by_copy) in [(1, 1), (2, 1), (1, 2)] {
        let (state, copy, cluster) =
            (TempDir::new().unwrap(), TempDir::new().unwrap(), FakeCommitClient::default());
        let original = open(&state);
        record_and_seal(&original, &["shared"]);
        assert!(
            Command::new("cp")
                .arg("-r")
                .arg(state.path().join(RECORDS_DIR))
                .arg(copy.path())
                .status()
                .unwrap()
                .success()
        );
        let copied = open(&copy);
        (0..by_original).for_each(|_| record_and_seal(&original, &["original"]));
        (0..by_copy).for_each(|_| record_and_seal(&copied, &["copy"]));
        commit(&original, &cluster).await;
        commit(&copied, &cluster).await;
        assert_eq!(
            cluster.request_texts(),
            [vec!["shared"], vec!["original"; by_original], vec!["copy"; by_copy]].concat()
        );
    }
}

#[tokio::test]
async fn processes_share_a_directory_and_only_committed_segments_expire() {
    let (state, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (gone, busy) = (open(&state), open(&state));
    let hasty = CallRecorder::without_thread(state.path(), Duration::ZERO).unwrap();
    record_and_seal(&busy, &["busy"]);
    record_and_seal(&hasty, &["own"]);
    gone.record(&agent("t"), call("left"));
    gone.0.write_queued(Instant::now(), false);
    drop(gone);
    SegmentCommitter::new(&busy.0).sweep(&cluster, 0).await.unwrap();
    assert_eq!((cluster.request_texts(), files(&state, "jsonl").len()), (vec!["left".to_owned()], 3));
    SegmentCommitter::new(&hasty.0).sweep(&cluster, 0).await.unwrap();
    assert_eq!((files(&state, "key").len(), files(&state, "jsonl").len()), (2, 2));
    let mut committer = SegmentCommitter::new(&hasty.0);
    let committed = committer.commit_own_chain(&cluster).await.unwrap();
    committer.sweep(&cluster, committed).await.unwrap();
    assert_eq!((cluster.request_texts().len(), files(&state, "jsonl").len()), (2, 1));
}

#[tokio::test]
async fn while_the_disk_is_full_requests_are_refused_and_no_call_is_lost() {
    let (state, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let recorder = open(&state);
    let full = files(&state, "key")[0].with_file_name("0000000001.open");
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
    let state = TempDir::new().unwrap();
    let (recorder, caller, large) = (open(&state), agent("t"), Arc::<str>::from("x".repeat(1 << 20)));
    for _ in 0..1_000 {
        recorder.record(&caller, GateCall { text: Arc::clone(&large), ..call("") });
    }
    assert!(recorder.check_ready().unwrap_err().message.contains("does not keep up"));
    let calls = recorder.0.queue.take_batch().calls;
    assert_eq!((calls.len(), calls.iter().map(|it| it.count).sum::<u64>()), (65, 1_000));
    assert_eq!(recorder.check_ready(), Ok(()));
}

#[tokio::test]
async fn floods_hide_no_refusal_and_commits_stay_small() {
    let (state, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let (recorder, noisy) = (open(&state), agent("noisy"));
    let refused =
        |what: &str, rule: &str| GateCall { outcome: RequestOutcome::Refused(rule.into()), ..call(what) };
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
    assert!(segments.iter().all(|it| api::wire_size(it) < 700 << 10));
    assert!(segments[0].summaries[0].requests.iter().any(|it| it.what == "select pay"));
    let totals = segments.iter().flat_map(|it| &it.summaries).filter_map(|it| it.totals.as_ref());
    assert_eq!(totals.map(|it| it.refused).sum::<u64>(), 2_701);
}

#[tokio::test]
async fn a_changed_missing_or_newly_signed_segment_is_reported() {
    let (state, cluster) = (TempDir::new().unwrap(), FakeCommitClient::default());
    let recorder = open(&state);
    recorder.record(&agent("other"), call("not its own"));
    ["a", "b", "c"].into_iter().for_each(|what| record_and_seal(&recorder, &[what]));
    commit(&recorder, &cluster).await;
    let head = cluster.segments().pop().unwrap();
    let listed = || {
        let (chain, hash, mut whats) = (head.chain.as_str(), head.hash.as_str(), String::new());
        let query =
            CallQuery { identity: "agent", task: "t", chain, segments: 1..=3, hash, began_ms: 0..=u64::MAX };
        let outcome = list_calls::<ListingError>(&[state.path().to_owned()], &query, |it| {
            whats.push_str(&it.call.what);
            Ok(())
        });
        (whats, outcome.err().map(|error| error.to_string()).unwrap_or_default())
    };
    assert_eq!(listed(), ("abc".to_owned(), String::new()));
    let path = files(&state, "jsonl").remove(1);
    let (whole, changed) = (fs::read(&path).unwrap(), format!("segment `{}` was changed: ", path.display()));
    for at in 0..whole.len() {
        let mut altered = whole.clone();
        altered[at] ^= 0x20;
        assert!(segment::VerifiedSegment::verify(&altered, &head.chain, 2).is_err(), "byte {at}");
    }
    let forged = String::from_utf8(whole).unwrap().replace("\"b\"", "\"x\"");
    fs::write(&path, &forged).unwrap();
    assert_eq!(listed(), ("c".to_owned(), format!("{changed}{}", SegmentError::Hash)));

    // Anyone with access to the directory has the signing key.
    let (header, valid_len) = segment::parse_unsealed(forged.as_bytes()).unwrap();
    let content = &forged.as_bytes()[..valid_len];
    let seal = lock(&recorder.0.writer).chain().compute_seal(&header, sha2::Digest::new_with_prefix(content));
    fs::write(&path, [content, &seal.to_line()].concat()).unwrap();
    assert_eq!(listed().1, format!("{changed}{}", SegmentError::NotCommitted));
    fs::remove_file(&path).unwrap();
    assert_eq!(listed().1, format!("segment `{}` is missing", path.display()));
}

#[test]
fn the_reader_survives_any_segment() {
    let state = TempDir::new().unwrap();
    let recorder = open(&state);
    recorder.record(&with_password(), GateCall { outcome: RequestOutcome::Passed(u64::MAX), ..call("é\n") });
    record_and_seal(&recorder, &["a"]);
    fuzzing::survives(fuzzing::INPUTS, vec![fs::read(&files(&state, "jsonl")[0]).unwrap()], fuzz::segment);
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
            .flat_map(|it| it.summaries)
            .flat_map(|it| it.requests)
            .map(|it| it.what)
            .collect()
    }
}

impl CommitClient for FakeCommitClient {
    async fn chain_head(&self, chain: &str) -> Result<v1::GetChainResponse, client::Error> {
        let mut heads: BTreeMap<_, _> =
            self.segments().into_iter().map(|it| (it.chain, (it.number, it.hash))).collect();
        let (number, hash) = heads.remove(chain).unwrap_or_default();
        Ok(v1::GetChainResponse { number, hash })
    }

    async fn commit(
        &self,
        segment: v1::CommitSegmentRequest,
    ) -> Result<v1::CommitSegmentResponse, client::Error> {
        let head = self.chain_head(&segment.chain).await?;
        let follows =
            segment.number == head.number + 1 && (head.number == 0 || segment.previous == head.hash);
        assert!(follows || segment.after_loss && segment.number > head.number + 1, "{head:?} {segment:?}");
        lock(&self.segments).push(segment);
        if self.loses_response.swap(false, Ordering::Relaxed) {
            return Err(client::Error::Unknown { message: "lost".into() });
        }
        Ok(v1::CommitSegmentResponse::default())
    }
}

fn open(state: &TempDir) -> CallRecorder {
    CallRecorder::without_thread(state.path(), KEEP).unwrap()
}

fn record_and_seal(recorder: &CallRecorder, whats: &[&str]) {
    let caller = agent("t");
    whats.iter().for_each(|what| recorder.record(&caller, call(what)));
    recorder.0.write_queued(Instant::now(), true);
}

async fn commit(recorder: &CallRecorder, cluster: &FakeCommitClient) {
    SegmentCommitter::new(&recorder.0).commit_own_chain(cluster).await.unwrap();
}

fn files(state: &TempDir, ending: &str) -> Vec<PathBuf> {
    let folders = chain::list_chain_dirs(&state.path().join(RECORDS_DIR)).unwrap();
    let all =
        folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap()).map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = all.filter(|path| path.to_str().unwrap().ends_with(ending)).collect();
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

fn with_password() -> Arc<Caller> {
    Arc::new(Caller { proof: "password".into(), ..(*agent("orders")).clone() })
}

fn call(what: &str) -> GateCall {
    GateCall {
        started_at: Instant::now(),
        protocol: "postgres",
        text: what.into(),
        literals: None,
        outcome: RequestOutcome::Done,
        rows: 2,
        bytes: 30,
        approved_by: None,
    }
}
