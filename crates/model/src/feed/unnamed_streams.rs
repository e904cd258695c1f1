//! Notices that a consumer has several replicas that send no instance name. The first of them acknowledges for all, so it
//! is unknown whether the others have switched. This applies from feature level 6 on.
//!
//! - Each node reports whether it has no, one or several unnamed streams of a consumer. A single stream is reported only
//!   when it opens and closes. Otherwise, the report is repeated once a minute.
//! - Streams at two nodes count as several only if each node has reported since the other's stream opened. A node that has
//!   failed does not, so a replica that moves to another node is not counted twice.
//! - Several streams keep an overlap going while they are open. Once they have been open together for a minute, they also
//!   count after they have closed, because the replicas may still run. A stream that a reconnecting replica has left behind
//!   is closed sooner than that.
//! - Nodes also report the addresses of unnamed polls and streams. There are several replicas if two polls wait at once,
//!   if an address returns after another one was seen, or if many addresses appear in a short time. A replica that moves
//!   or is replaced does none of that. This counts only once a rotation has been acknowledged without a name, because the
//!   revocation sets of libraries before 0.6 poll without a name beside a named handler or pool. Later ones mark their
//!   polls, which nodes do not report.
//! - A named replica does not acknowledge for an unnamed one, so the overlap goes on until an unnamed reader acknowledges too.
//!   The exception is a reader that has followed the feed since before the old version was created and has acknowledged
//!   nothing since: it only reads. A reader that is busy switching does not poll, and one whose node restarts loses its
//!   stream, so it counts if it was seen at any time during the rotation.
//! - That exception does not apply to a stream that lists the credential as one that it uses, as `revolve exec` does even
//!   without `--consumer`. Such a reader is also awaited beside declared instances.
//! - If all readers have such a list, rotations of the other credentials wait for none of them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    State, caps,
    name::{ConsumerName, CredentialName, NodeId},
    process::rotation::Rotation,
    time::{Span, Time},
};

const REPORT_INTERVAL: Span = Span::minutes(1);
/// Longer than a node needs to notice that a connection is dead.
const CERTAIN_AFTER: Span = Span::minutes(1);
/// A reader that has not been reported for this long has stopped.
const READER_GONE_AFTER: Span = Span::seconds(90);
const MAX_ADDRESSES: usize = 16;
/// An address that returns later than this after the last change may have been given to a replacement.
const ADDRESS_RETURNS_WITHIN: Span = Span::hours(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnnamedStreams {
    nodes: Vec<NodeStreams>,
    /// When streams last made it certain that there were several replicas.
    certain_at: Option<Time>,
    /// When polls or addresses last showed several readers.
    several_readers_at: Option<Time>,
    /// The addresses of its unnamed readers, each with the time at which it followed the one before. Bounded.
    addresses: Vec<(String, Time)>,
    /// The highest revision that was enforced without an instance name.
    pub(super) enforced_up_to: u64,
    /// When an event was last enforced without an instance name.
    pub(super) enforced_at: Option<Time>,
    /// When an unnamed reader was last reported, or the last unnamed stream closed.
    read_at: Option<Time>,
    /// Whether that stream has closed. Its program may still run, as after a restart of its node.
    is_closed: bool,
    /// When an unnamed reader that lists no credentials last appeared while there was none.
    reading_since: Option<Time>,
    /// When an unnamed stream that uses each credential was last reported.
    #[serde(default)]
    used_at: BTreeMap<CredentialName, Time>,
    /// When a reader of each kind was last reported.
    #[serde(default)]
    stated_at: BTreeMap<StatedUse, Time>,
}

/// Which of its consumer's credentials an unnamed reader says that it uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StatedUse {
    /// It has no list, so it may use any of them or only read the feed.
    #[default]
    Unknown,
    /// Only those that are reported as an [`UnnamedUse`].
    Listed,
    /// Its list is invalid or too long to record.
    All,
}

/// A node has seen a poll or an open stream without an instance name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnnamedReader {
    pub consumer: ConsumerName,
    pub address: String,
    /// Whether two polls from this address were waiting at once.
    pub has_concurrent_polls: bool,
    #[serde(default)]
    pub stated_use: StatedUse,
}

/// A node has an open stream without an instance name that lists a credential as one that it uses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UnnamedUse {
    pub consumer: ConsumerName,
    pub credential: CredentialName,
}

/// The number of unnamed streams that one consumer has open at one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnnamedStreamReport {
    pub consumer: ConsumerName,
    pub node: NodeId,
    /// 2 stands for any larger number too.
    pub count: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NodeStreams {
    node: NodeId,
    count: usize,
    /// When this count was first and last reported.
    since: Time,
    seen: Time,
}

impl NodeStreams {
    fn is_recent(&self, now: Time) -> bool {
        now.since(self.seen) < caps::INSTANCE_TTL
    }
}

impl UnnamedStreams {
    pub(crate) fn has_reader(&self, now: Time) -> bool {
        !self.is_closed && self.read_at.is_some_and(|at| now.since(at) < READER_GONE_AFTER)
    }

    /// Whether an overlap may be waiting for a reader, which has stopped since.
    pub(super) fn has_lost_reader(&self, now: Time) -> bool {
        self.read_at.is_some() && !self.has_reader(now)
    }

    /// Whether the readers have been silent for so long that a slow or reconnecting one would have been seen.
    pub(super) fn may_forget_readers(&self, now: Time) -> bool {
        self.read_at.is_some_and(|at| now.since(at) >= caps::INSTANCE_TTL)
    }

    /// Forgets the readers, but not what they have acknowledged.
    pub(super) fn forget_readers(&mut self) {
        *self =
            Self { enforced_up_to: self.enforced_up_to, enforced_at: self.enforced_at, ..Self::default() };
    }

    /// How long two of the open streams are known to have been open together.
    fn time_together(&self, now: Time) -> Option<Span> {
        let recent = || self.nodes.iter().filter(move |it| it.is_recent(now));
        recent()
            .flat_map(|a| recent().map(move |b| (a, b)))
            .filter(|(a, b)| a.node != b.node || a.count > 1)
            .filter_map(|(a, b)| a.seen.min(b.seen).0.checked_sub(a.since.max(b.since).0))
            .max()
            .map(Span)
    }

    fn needs_report(&self, node: NodeId, count: usize, now: Time) -> bool {
        let Some(own) = self.nodes.iter().find(|it| it.node == node) else { return count > 0 };
        own.count != count
            || self.nodes.iter().any(|other| other.since > own.seen)
            || (is_report_due(own.seen, now) && (count > 1 || self.nodes.len() > 1))
    }

    fn record(&mut self, node: NodeId, count: usize, now: Time) {
        let unchanged = self.nodes.iter().find(|it| it.node == node && it.count == count);
        let since = unchanged.map_or(now, |it| it.since);
        // A node whose report is dropped here reports again if its stream is still open.
        self.nodes.retain(|it| it.node != node && it.is_recent(now));
        if count > 0 {
            self.nodes.push(NodeStreams { node, count, since, seen: now });
        } else if self.nodes.is_empty() {
            (self.read_at, self.is_closed) = (Some(now), true);
        }
        if self.time_together(now).is_some_and(|span| span >= CERTAIN_AFTER) {
            self.certain_at = Some(now);
        }
    }

    fn record_reader(&mut self, reader: &UnnamedReader, now: Time) {
        let previous = self.stated_at.insert(reader.stated_use, now);
        let is_new = self.is_closed || previous.is_none_or(|at| now.since(at) >= READER_GONE_AFTER);
        if is_new && reader.stated_use == StatedUse::Unknown {
            self.reading_since = Some(now);
        }
        (self.read_at, self.is_closed) = (Some(now), false);
        let mut are_several = reader.has_concurrent_polls;
        let last = self.addresses.last();
        if last.is_none_or(|(address, _)| *address != reader.address) {
            let is_change_recent = last.is_some_and(|(_, at)| now.since(*at) < ADDRESS_RETURNS_WITHIN);
            if let Some(index) = self.addresses.iter().position(|(address, _)| *address == reader.address) {
                self.addresses.remove(index);
                are_several |= is_change_recent;
            } else if self.addresses.len() >= MAX_ADDRESSES {
                let (_, oldest) = self.addresses.remove(0);
                are_several |= now.since(oldest) < caps::INSTANCE_TTL;
            }
            self.addresses.push((reader.address.clone(), now));
        }
        if are_several {
            self.several_readers_at = Some(now);
        }
    }
}

impl UnnamedReader {
    /// Whether a node has to report it. What is known is confirmed on the full minute, and after an event.
    #[must_use]
    pub fn is_news(&self, state: &State, now: Time) -> bool {
        let Some(consumer) = state.consumers().get(&self.consumer) else { return false };
        let known = &consumer.unnamed_streams;
        let has_moved = known.addresses.last().is_none_or(|(address, _)| *address != self.address);
        let may_show_several = (has_moved || self.has_concurrent_polls)
            && known.several_readers_at.is_none_or(|at| now.since(at) >= REPORT_INTERVAL);
        let newest_event = state.events().get(&state.revision());
        let is_due = known.stated_at.get(&self.stated_use).is_none_or(|&at| {
            known.is_closed || is_report_due(at, now) || newest_event.is_some_and(|event| event.at > at)
        });
        state.has_restart_budget() && (may_show_several || is_due)
    }
}

impl UnnamedUse {
    /// Whether a node has to report it.
    #[must_use]
    pub fn is_news(&self, state: &State, now: Time) -> bool {
        let Some(consumer) = state.consumers().get(&self.consumer) else { return false };
        state.has_restart_budget()
            && state.credentials().get(&self.credential).is_some_and(|it| consumer.may_read(it))
            && consumer.unnamed_streams.used_at.get(&self.credential).is_none_or(|at| is_report_due(*at, now))
    }
}

/// Repeated reports fall due on the full minute, so that those of all consumers share a log entry.
const fn is_report_due(last: Time, now: Time) -> bool {
    last.0 / REPORT_INTERVAL.0 < now.0 / REPORT_INTERVAL.0
}

impl State {
    /// The required consumers for which one replica may acknowledge the rotation although an unnamed one has not switched.
    #[must_use]
    pub fn consumers_with_unnamed_replicas(&self, rotation: &Rotation) -> Vec<String> {
        let is_recent =
            |at: Option<Time>| at.is_some_and(|at| at.plus(caps::INSTANCE_TTL) >= rotation.started);
        let has_several = |streams: &UnnamedStreams, revision: u64| {
            streams.time_together(self.now()).is_some()
                || is_recent(streams.certain_at)
                || (streams.enforced_up_to >= revision && is_recent(streams.several_readers_at))
        };
        let old_version =
            rotation.from.and_then(|number| self.versions().get(&(rotation.credential.clone(), number)));
        let may_acknowledge = |streams: &UnnamedStreams| {
            let last_sign = streams.enforced_at.max(streams.reading_since);
            last_sign.is_some_and(|at| old_version.is_some_and(|old| at >= old.created))
        };
        let is_behind = |streams: &UnnamedStreams, revision: u64| {
            let still_reads =
                streams.has_reader(self.now()) || streams.read_at.is_some_and(|at| at > rotation.started);
            still_reads && streams.enforced_up_to < revision
        };
        self.required_receipts(rotation)
            .filter(|(consumer, revision)| {
                let streams = &consumer.unnamed_streams;
                // A consumer that declares several instances cannot acknowledge without a name.
                let accepts_no_name = consumer.instances <= 1;
                let was_stated = |stated: StatedUse| is_recent(streams.stated_at.get(&stated).copied());
                let is_used = was_stated(StatedUse::All)
                    || is_recent(streams.used_at.get(&rotation.credential).copied());
                if !is_used && was_stated(StatedUse::Listed) && !was_stated(StatedUse::Unknown) {
                    return false;
                }
                let is_replica = is_used || (accepts_no_name && may_acknowledge(streams));
                let is_left_behind =
                    is_replica && consumer.enforced.contains(*revision) && is_behind(streams, *revision);
                !consumer.waived.contains(revision)
                    && (is_left_behind || (accepts_no_name && has_several(streams, *revision)))
            })
            .map(|(consumer, _)| consumer.name.to_string())
            .collect()
    }

    /// The required consumers for which an acknowledgement without a name has stood for all replicas.
    pub(crate) fn consumers_acknowledged_without_name(&self, rotation: &Rotation) -> Vec<String> {
        self.required_receipts(rotation)
            .filter(|(consumer, revision)| {
                consumer.unnamed_streams.enforced_up_to >= *revision
                    && consumer.binding_report(&rotation.credential).is_none()
            })
            .map(|(consumer, _)| consumer.name.to_string())
            .collect()
    }

    /// What a node has to report, given the number of unnamed streams that each consumer has `open` there.
    #[must_use]
    pub fn due_unnamed_stream_reports(
        &self,
        node: NodeId,
        open: &BTreeMap<ConsumerName, usize>,
        now: Time,
    ) -> Vec<UnnamedStreamReport> {
        if !self.has_restart_budget() {
            return Vec::new();
        }
        let mut reports = Vec::new();
        for consumer in self.consumers().values() {
            let count = open.get(&consumer.name).copied().unwrap_or(0).min(2);
            if consumer.unnamed_streams.needs_report(node, count, now) {
                reports.push(UnnamedStreamReport { consumer: consumer.name.clone(), node, count });
            }
        }
        reports
    }

    /// Earlier feature levels do not record whether an acknowledgement had a name. Without a running instance, it probably
    /// had none.
    pub(crate) fn assume_unnamed_acknowledgements(&mut self) {
        let unnamed = self.consumers().values().filter(|consumer| {
            !consumer.channel.has_server_cursor() && self.running_instances(&consumer.name).next().is_none()
        });
        let answers: Vec<_> = unnamed.filter_map(|it| Some((it.name.clone(), it.last_answer?))).collect();
        for (name, at) in answers {
            self.update_consumer_progress(&name, |it| it.unnamed_streams.enforced_at = Some(at));
        }
    }

    pub(super) fn record_unnamed_reader(&mut self, reader: &UnnamedReader) {
        let now = self.now();
        self.update_consumer_progress(&reader.consumer, |it| it.unnamed_streams.record_reader(reader, now));
    }

    pub(super) fn record_unnamed_use(&mut self, used: &UnnamedUse) {
        let Some(consumer) = self.consumers().get(&used.consumer) else { return };
        let mut used_at = consumer.unnamed_streams.used_at.clone();
        used_at.insert(used.credential.clone(), self.now());
        used_at.retain(|credential, _| self.credentials().contains(credential));
        self.update_consumer_progress(&used.consumer, |it| it.unnamed_streams.used_at = used_at);
    }

    pub(super) fn record_unnamed_streams(&mut self, report: &UnnamedStreamReport) {
        let now = self.now();
        self.update_consumer_progress(&report.consumer, |consumer| {
            consumer.unnamed_streams.record(report.node, report.count, now);
        });
    }
}
