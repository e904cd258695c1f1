//! Turns queued calls into the lines of segments, and decides when to seal.

use std::{
    borrow::Cow,
    collections::{HashMap, VecDeque},
    io, mem,
    path::Path,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use api::v1;
use gate_policy::Caller;
use sha2::{Digest as _, Sha256};

use crate::{
    Outcome, chain,
    chain::Chain,
    clip, millis, now_ms,
    queue::{Finished, Queue},
    segment::{CallOutcome, End, Header, Line, RecordedCall, RecordedCaller, Segment},
    summary::SegmentSums,
};

const SEALED_AFTER: Duration = Duration::from_secs(30);
/// A segment is sealed this soon after a task begins or ends, so that the cluster is notified promptly.
const SEALED_SOON: Duration = Duration::from_millis(700);
const SEGMENT_BYTES: u64 = 16 << 20;
/// The size budget for a segment's callers in its commit, and the overhead of each caller beyond its task name.
const CALLERS_BYTES: usize = 256 << 10;
const CALLER_BYTES: usize = 256;
/// Maximum length of a request's text, and of its literals.
const TEXT_BYTES: usize = 1 << 20;
const REASON_BYTES: usize = 4 << 10;
/// How long a session that was cut may take to record its in-flight calls.
const LAST_CALLS_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct Writer {
    chain: Chain,
    /// The segments that are not yet closed on disk, oldest first. All but the last have their seal.
    drafts: VecDeque<Draft>,
    /// The sessions whose end is not recorded yet, keyed by the memory address of their `Caller`.
    sessions: HashMap<usize, Session>,
    /// The number of those sessions per identity and task.
    tasks: HashMap<(String, String), usize>,
    /// The hash and summaries of the last sealed segment, kept to avoid parsing it again for its commit.
    last_summaries: Option<(String, Vec<v1::CallSummary>)>,
}

struct Session {
    /// Prevents reuse of the memory address, and shows when no more calls can arrive.
    alive: Weak<Caller>,
    caller: RecordedCaller,
    ends_by: Option<Instant>,
    /// The caller's number in the current draft.
    number: Option<usize>,
}

struct Draft {
    header: Header,
    written: u64,
    unwritten: Vec<u8>,
    /// The running hash of the bytes written so far.
    content: Sha256,
    /// Known once the seal is added.
    hash: Option<String>,
    due: Instant,
    callers: Vec<RecordedCaller>,
    callers_bytes: usize,
    sums: SegmentSums,
}

impl Writer {
    pub(super) fn new(chain: Chain) -> Self {
        Self {
            chain,
            drafts: VecDeque::new(),
            sessions: HashMap::new(),
            tasks: HashMap::new(),
            last_summaries: None,
        }
    }

    pub(super) const fn chain(&self) -> &Chain {
        &self.chain
    }

    /// The summaries of the last segment on the disk, if this process wrote it.
    pub(super) fn take_summaries(&mut self) -> Option<Vec<v1::CallSummary>> {
        self.last_summaries.take_if(|(hash, _)| hash == self.chain.hash()).map(|(_, summaries)| summaries)
    }

    /// Writes the queued calls. Leaves the queue untouched while earlier lines cannot be written.
    pub(super) fn write(&mut self, queue: &Queue, now: Instant, is_last: bool) -> io::Result<()> {
        self.flush()?;
        let batch = queue.take();
        let clock = (Instant::now(), now_ms());
        for finished in batch.calls {
            self.add_call(&finished, now, clock);
        }
        for caller in batch.ended {
            self.session_of(&caller, now).ends_by.get_or_insert(now + LAST_CALLS_WITHIN);
        }
        let is_over =
            |it: &Session| is_last || it.alive.strong_count() == 0 || it.ends_by.is_some_and(|at| at <= now);
        let over: Vec<usize> =
            self.sessions.iter().filter(|(_, it)| is_over(it)).map(|(key, _)| *key).collect();
        for key in over {
            self.add_end(key, now, clock.1);
        }
        if self.filling().is_some_and(|draft| is_last || draft.due <= now) {
            self.seal();
        }
        self.flush()
    }

    /// Starts a new chain when ours has diverged from the cluster's, and copies the segments after `committed` into it.
    pub(super) fn begin_anew(&mut self, records: &Path, committed: u64) -> io::Result<()> {
        self.seal();
        self.flush()?;
        let mut new = Chain::begin(records)?;
        let old = &self.chain;
        let copied = (committed + 1..=old.last()).try_for_each(|number| {
            let bytes = chain::found(chain::read(old.folder(), number))?.unwrap_or_default();
            match Segment::verify(&bytes, old.id(), number) {
                Ok(segment) => new.append(segment.body),
                Err(damage) => {
                    tracing::error!(
                        "failed to copy `{}` to the new chain: {damage}",
                        chain::path_of(old.folder(), number).display()
                    );
                    Ok(())
                }
            }
        });
        // Exactly one of the two chains may be committed.
        if let Err(error) = copied.and_then(|()| old.retire()) {
            new.retire()?;
            chain::expire(new.folder(), u64::MAX, Duration::ZERO)?;
            return Err(error);
        }
        self.chain = new;
        Ok(())
    }

    fn add_call(&mut self, finished: &Finished, now: Instant, clock: (Instant, u64)) {
        let Finished { caller, database, call, at, count } = finished;
        let existing = self.session_of(caller, now).number;
        let number = existing.unwrap_or_else(|| self.introduce(Arc::as_ptr(caller).addr(), now));
        let (outcome, reason) = match &call.outcome {
            Outcome::Done | Outcome::Summed(_) => (CallOutcome::Done, ""),
            Outcome::Failed(code) => (CallOutcome::Failed, code.as_str()),
            Outcome::Refused(reason) => (CallOutcome::Refused, reason.as_str()),
            Outcome::Cut(reason) => (CallOutcome::Cut, reason.as_str()),
            Outcome::Passed(_) => (CallOutcome::Passed, ""),
        };
        let line = Line::Call(RecordedCall {
            caller: number,
            at_ms: clock.1.saturating_sub(millis(clock.0.saturating_duration_since(call.began))),
            took_us: u64::try_from(at.saturating_duration_since(call.began).as_micros()).unwrap_or(u64::MAX),
            protocol: call.protocol.into(),
            database: shortened(database.as_deref().unwrap_or_default(), REASON_BYTES),
            what: shortened(&call.what, TEXT_BYTES),
            literals: call.literals.as_deref().map(|text| shortened(text, TEXT_BYTES)),
            outcome,
            reason: shortened(reason, REASON_BYTES),
            approved_by: shortened(call.approved_by.as_deref().unwrap_or_default(), REASON_BYTES),
            count: *count,
            rows: call.rows,
            bytes: call.bytes,
        });
        self.add(&line, now);
    }

    fn add_end(&mut self, key: usize, now: Instant, at_ms: u64) {
        let existing = self.sessions.get(&key).and_then(|session| session.number);
        let number = existing.unwrap_or_else(|| self.introduce(key, now));
        let Some(Session { caller, .. }) = self.sessions.remove(&key) else { return };
        if !caller.has_fixed_password() {
            self.hasten(now);
        }
        let task = (caller.identity, caller.task);
        let others = self.tasks.remove(&task).unwrap_or(1) - 1;
        if others > 0 {
            self.tasks.insert(task, others);
        }
        self.add(&Line::End(End { caller: number, at_ms, others: others > 0 }), now);
    }

    fn session_of(&mut self, caller: &Arc<Caller>, now: Instant) -> &mut Session {
        let key = Arc::as_ptr(caller).addr();
        if !self.sessions.contains_key(&key) {
            let session = Session {
                alive: Arc::downgrade(caller),
                caller: (&**caller).into(),
                ends_by: None,
                number: None,
            };
            let count = self.tasks.entry((caller.identity.clone(), caller.task.clone())).or_default();
            *count += 1;
            if *count == 1 && !session.caller.has_fixed_password() {
                self.hasten(now);
            }
            self.sessions.insert(key, session);
        }
        self.sessions.get_mut(&key).expect("it was just inserted")
    }

    /// Adds the session's caller to the current draft, and returns its number.
    fn introduce(&mut self, key: usize, now: Instant) -> usize {
        let caller = self.sessions[&key].caller.clone();
        let draft = self.draft(now);
        let existing = draft.callers.iter().position(|it| caller.has_fixed_password() && *it == caller);
        let number = existing.unwrap_or_else(|| {
            draft.callers_bytes += CALLER_BYTES + caller.task.len();
            Line::Caller(Box::new(caller.clone())).append_to(&mut draft.unwritten);
            draft.callers.push(caller);
            draft.callers.len() - 1
        });
        self.sessions.entry(key).and_modify(|session| session.number = Some(number));
        number
    }

    fn add(&mut self, line: &Line<'_>, now: Instant) {
        let draft = self.draft(now);
        line.append_to(&mut draft.unwritten);
        match line {
            Line::Call(call) => draft.sums.add_call(&draft.callers, call),
            Line::End(end) => draft.sums.add_end(&draft.callers, end),
            Line::Segment(_) | Line::Caller(_) | Line::Seal(_) => {}
        }
        if draft.written + draft.unwritten.len() as u64 >= SEGMENT_BYTES
            || draft.callers_bytes >= CALLERS_BYTES
        {
            self.seal();
        }
    }

    pub(super) fn seal_soon(&mut self, now: Instant) {
        if self.filling().is_some() {
            self.hasten(now);
        }
    }

    fn hasten(&mut self, now: Instant) {
        let draft = self.draft(now);
        draft.due = draft.due.min(now + SEALED_SOON);
    }

    fn filling(&self) -> Option<&Draft> {
        self.drafts.back().filter(|draft| draft.hash.is_none())
    }

    fn draft(&mut self, now: Instant) -> &mut Draft {
        if self.filling().is_none() {
            let mut header = self.chain.next_header();
            if let Some(Draft { header: before, hash: Some(hash), .. }) = self.drafts.back() {
                (header.number, header.previous) = (before.number + 1, hash.clone());
            }
            let mut unwritten = Vec::new();
            Line::Segment(header.clone()).append_to(&mut unwritten);
            self.drafts.push_back(Draft {
                header,
                written: 0,
                unwritten,
                content: Sha256::new(),
                hash: None,
                due: now + SEALED_AFTER,
                callers: Vec::new(),
                callers_bytes: 0,
                sums: SegmentSums::default(),
            });
        }
        self.drafts.back_mut().expect("there is one now")
    }

    fn seal(&mut self) {
        let Some(draft) = self.drafts.back_mut().filter(|draft| draft.hash.is_none()) else { return };
        let seal =
            self.chain.seal_of(&draft.header, mem::take(&mut draft.content).chain_update(&draft.unwritten));
        draft.unwritten.extend(seal.line());
        self.last_summaries = Some((seal.hash.clone(), mem::take(&mut draft.sums).finish()));
        draft.hash = Some(seal.hash);
        self.sessions.values_mut().for_each(|session| session.number = None);
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(draft) = self.drafts.front_mut() {
            if !draft.unwritten.is_empty() {
                self.chain.write(draft.header.number, draft.written, &draft.unwritten)?;
                draft.written += draft.unwritten.len() as u64;
                draft.content.update(&draft.unwritten);
                draft.unwritten.clear();
            }
            let Some(hash) = draft.hash.clone() else { break };
            self.chain.close(draft.header.number, hash)?;
            self.drafts.pop_front();
        }
        Ok(())
    }
}

fn shortened(text: &str, bytes: usize) -> Cow<'_, str> {
    let kept = clip(text, bytes);
    if kept.len() == text.len() {
        text.into()
    } else {
        format!("{kept}… ({} more bytes)", text.len() - kept.len()).into()
    }
}
