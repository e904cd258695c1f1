//! Converts between the messages of the peer port and the types of this crate and openraft.

use std::{io, time::Duration};

use api::v1;
use bytes::Bytes;
use history::ChainEntry;
use model::{level::Level, name::NodeId, outcome::CommandOutcome, time::Time};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use uuid::Uuid;

use super::{
    MemberView, MembershipRequest, MembershipView, NodeRequest, OperationError, PeerInfo, PeerStatus,
    ProposalResult, RejoinResult,
};
use crate::{
    disk::invalid_data,
    machine::SnapshotFrame,
    raft::{
        AckedPosition, EncodedPayload, Entry, LogId, TypeConfig, Vote, log_id, new_entry, term_and_index,
    },
};

fn missing_field(field: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("peer message is missing `{field}`"))
}

pub(crate) fn write_log_id(id: LogId) -> v1::PeerLogId {
    let (term, index) = term_and_index(id);
    v1::PeerLogId { term, index }
}

pub(crate) fn read_log_id(id: v1::PeerLogId) -> LogId {
    log_id(id.term, id.index)
}

pub(crate) fn write_vote(vote: &Vote) -> v1::PeerBallot {
    v1::PeerBallot { term: vote.leader_id.term, node: vote.leader_id.voted_for, committed: vote.committed }
}

pub(crate) fn read_vote(vote: Option<v1::PeerBallot>) -> io::Result<Vote> {
    let v1::PeerBallot { term, node, committed } = vote.ok_or_else(|| missing_field("ballot"))?;
    Ok(if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

fn write_entry(entry: &Entry) -> v1::PeerEntry {
    let (tag, body) = EncodedPayload::new(&entry.payload).into_parts();
    v1::PeerEntry { id: Some(write_log_id(entry.log_id)), tag: tag.into(), body }
}

fn read_entry(message: v1::PeerEntry) -> io::Result<Entry> {
    let id = read_log_id(message.id.ok_or_else(|| missing_field("id"))?);
    let tag = u8::try_from(message.tag).map_err(invalid_data)?;
    Ok(new_entry(id, EncodedPayload::from_parts(tag, message.body).into_payload()?))
}

pub(crate) fn write_append_request(request: &AppendEntriesRequest<TypeConfig>) -> v1::PeerAppendRequest {
    v1::PeerAppendRequest {
        ballot: Some(write_vote(&request.vote)),
        previous: request.prev_log_id.map(write_log_id),
        entries: request.entries.iter().map(write_entry).collect(),
        committed: request.leader_commit.map(write_log_id),
    }
}

pub(crate) fn read_append_request(
    message: v1::PeerAppendRequest,
) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    Ok(AppendEntriesRequest {
        vote: read_vote(message.ballot)?,
        prev_log_id: message.previous.map(read_log_id),
        entries: message.entries.into_iter().map(read_entry).collect::<io::Result<_>>()?,
        leader_commit: message.committed.map(read_log_id),
    })
}

pub(crate) fn write_append_response(result: AppendResult<TypeConfig>) -> v1::PeerAppendResponse {
    use v1::peer_append_response::Result as Message;
    let result = match result {
        Ok(last) => Message::Matched(v1::PeerAppendMatched { last: last.map(write_log_id) }),
        Err(AppendError::Conflict { log_id, .. }) => Message::Conflict(write_log_id(log_id)),
        Err(AppendError::HigherVote(vote)) => Message::Higher(write_vote(&vote)),
    };
    v1::PeerAppendResponse { result: Some(result) }
}

pub(crate) fn read_append_response(message: v1::PeerAppendResponse) -> io::Result<AppendResult<TypeConfig>> {
    use v1::peer_append_response::Result as Message;
    Ok(match message.result.ok_or_else(|| missing_field("result"))? {
        Message::Matched(matched) => Ok(matched.last.map(read_log_id)),
        Message::Conflict(id) => Err(AppendError::Conflict { log_id: read_log_id(id), hint: None }),
        Message::Higher(vote) => Err(AppendError::HigherVote(read_vote(Some(vote))?)),
    })
}

pub(crate) fn write_vote_request(request: &VoteRequest<TypeConfig>, pre_vote: bool) -> v1::PeerVoteRequest {
    v1::PeerVoteRequest {
        ballot: Some(write_vote(&request.vote)),
        last: request.last_log_id.map(write_log_id),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        pre_vote,
    }
}

/// For a transfer of leadership, openraft needs the vote of the leader that handed over, but the message has only a
/// flag. That leader led the term before the candidate's, and a term has only one leader. So if `own_vote` belongs to
/// that term, it stands in for the missing vote.
pub(crate) fn read_vote_request(
    message: v1::PeerVoteRequest,
    own_vote: Vote,
) -> io::Result<VoteRequest<TypeConfig>> {
    let mut request =
        VoteRequest::<TypeConfig>::new(read_vote(message.ballot)?, message.last.map(read_log_id));
    let is_next_term = request.vote.leader_id.term.checked_sub(1) == Some(own_vote.leader_id.term);
    request.leadership_transfer_from = (message.leadership_transfer && is_next_term).then_some(own_vote);
    Ok(request)
}

pub(crate) fn write_vote_response(response: &VoteResponse<TypeConfig>) -> v1::PeerVoteResponse {
    v1::PeerVoteResponse {
        ballot: Some(write_vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.map(write_log_id),
    }
}

pub(crate) fn read_vote_response(message: v1::PeerVoteResponse) -> io::Result<VoteResponse<TypeConfig>> {
    Ok(VoteResponse::new(read_vote(message.ballot)?, message.last.map(read_log_id), message.granted))
}

pub(crate) fn write_transfer_request(
    request: &TransferLeaderRequest<TypeConfig>,
) -> v1::PeerTransferLeaderRequest {
    v1::PeerTransferLeaderRequest {
        from: Some(write_vote(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().copied().map(write_log_id),
    }
}

pub(crate) fn read_transfer_request(
    message: v1::PeerTransferLeaderRequest,
) -> io::Result<TransferLeaderRequest<TypeConfig>> {
    Ok(TransferLeaderRequest::new(read_vote(message.from)?, message.to, message.last.map(read_log_id)))
}

pub(crate) fn write_transfer_response(
    response: TransferLeaderResponse<TypeConfig>,
) -> v1::PeerTransferLeaderResponse {
    use v1::peer_transfer_leader_response::Result as Message;
    let result = match response {
        Ok(()) => Message::Accepted(v1::PeerTransferAccepted {}),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            Message::VoteChanged(v1::PeerTransferVoteChanged {
                expected: Some(write_vote(&expected)),
                actual: Some(write_vote(&actual)),
            })
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            Message::LogNotFlushed(v1::PeerTransferLogNotFlushed {
                expected: expected.map(write_log_id),
                actual: actual.map(write_log_id),
            })
        }
    };
    v1::PeerTransferLeaderResponse { result: Some(result) }
}

pub(crate) fn read_transfer_response(
    message: v1::PeerTransferLeaderResponse,
) -> io::Result<TransferLeaderResponse<TypeConfig>> {
    use v1::peer_transfer_leader_response::Result as Message;
    Ok(match message.result.ok_or_else(|| missing_field("result"))? {
        Message::Accepted(_) => Ok(()),
        Message::VoteChanged(votes) => Err(TransferLeaderError::VoteChanged {
            expected: read_vote(votes.expected)?,
            actual: read_vote(votes.actual)?,
        }),
        Message::LogNotFlushed(ids) => Err(TransferLeaderError::LogNotFlushed {
            expected: ids.expected.map(read_log_id),
            actual: ids.actual.map(read_log_id),
        }),
    })
}

pub(crate) fn write_frame(frame: &SnapshotFrame) -> v1::PeerSnapshotPart {
    let frame = v1::PeerSnapshotFrame { body: frame.body.clone(), checksum: frame.checksum.to_vec().into() };
    v1::PeerSnapshotPart { part: Some(v1::peer_snapshot_part::Part::Frame(frame)) }
}

pub(crate) fn write_snapshot_header(vote: Option<&Vote>, head: Bytes, skip: u64) -> v1::PeerSnapshotPart {
    let head = v1::PeerSnapshotHead { ballot: vote.map(write_vote), head, skip };
    v1::PeerSnapshotPart { part: Some(v1::peer_snapshot_part::Part::Head(head)) }
}

pub(crate) fn read_snapshot_header(message: v1::PeerSnapshotPart) -> io::Result<v1::PeerSnapshotHead> {
    match message.part {
        Some(v1::peer_snapshot_part::Part::Head(head)) => Ok(head),
        Some(v1::peer_snapshot_part::Part::Frame(_)) | None => Err(missing_field("head")),
    }
}

pub(crate) fn read_frame(message: v1::PeerSnapshotPart) -> io::Result<SnapshotFrame> {
    match message.part {
        Some(v1::peer_snapshot_part::Part::Frame(frame)) => {
            SnapshotFrame::verify(frame.body, &frame.checksum)
        }
        Some(v1::peer_snapshot_part::Part::Head(_)) | None => Err(missing_field("frame")),
    }
}

pub(crate) fn write_storage_id(storage: Uuid) -> Vec<u8> {
    storage.as_bytes().to_vec()
}

pub(crate) fn read_storage_id(bytes: &[u8]) -> io::Result<Uuid> {
    Uuid::from_slice(bytes).map_err(invalid_data)
}

pub(crate) fn write_peer_info(info: PeerInfo) -> v1::PeerDescribeResponse {
    let PeerInfo {
        node,
        initialised,
        storage,
        membership,
        acked,
        digests,
        disk_full,
        time,
        follows_wall_clock,
        removal_reason,
        peers,
        level,
    } = info;
    let acked = acked.into_iter().map(|(storage, acked)| v1::PeerPromise {
        node: acked.node,
        storage: write_storage_id(storage),
        term: acked.term,
        last: acked.last.map(|(term, index)| v1::PeerLogId { term, index }),
    });
    let digests =
        digests.into_iter().map(|(index, digest)| v1::PeerDigest { index, digest: digest.to_vec() });
    v1::PeerDescribeResponse {
        node: node.0,
        initialised,
        storage: write_storage_id(storage),
        membership: membership.log_id.map(|(term, index)| v1::PeerLogId { term, index }),
        members: membership.members.into_iter().map(write_member).collect(),
        promises: acked.collect(),
        digests: digests.collect(),
        full: disk_full,
        time_ms: time.0,
        clock_off: !follows_wall_clock,
        removed: removal_reason,
        hears: peers.into_iter().map(write_peer_status).collect(),
        feature_level: level.0,
    }
}

fn write_peer_status((node, peer): (NodeId, PeerStatus)) -> v1::PeerHeard {
    let silent_ms = peer.silent_for.map(|silence| u64::try_from(silence.as_millis()).unwrap_or(u64::MAX));
    v1::PeerHeard { node: node.0, reachable: peer.reachable, matched: peer.matched, silent_ms }
}

fn read_peer_status(message: v1::PeerHeard) -> (NodeId, PeerStatus) {
    let silent_for = message.silent_ms.map(Duration::from_millis);
    let status = PeerStatus { reachable: message.reachable, matched: message.matched, silent_for };
    (NodeId(message.node), status)
}

fn write_member((node, member): (NodeId, MemberView)) -> v1::PeerMember {
    v1::PeerMember { node: node.0, storage: write_storage_id(member.storage), voter: member.voter }
}

pub(crate) fn read_peer_info(message: v1::PeerDescribeResponse) -> io::Result<PeerInfo> {
    let members = message.members.into_iter().map(|member| {
        let view = MemberView { storage: read_storage_id(&member.storage)?, voter: member.voter };
        Ok((NodeId(member.node), view))
    });
    let acked = message.promises.into_iter().map(|promise| {
        let last = promise.last.map(|last| (last.term, last.index));
        let acked = AckedPosition { node: promise.node, term: promise.term, last };
        Ok((read_storage_id(&promise.storage)?, acked))
    });
    let digests = message.digests.into_iter().map(|sample| {
        let digest = <[u8; 32]>::try_from(sample.digest).map_err(|_| missing_field("digest"))?;
        Ok((sample.index, digest))
    });
    Ok(PeerInfo {
        node: NodeId(message.node),
        initialised: message.initialised,
        storage: read_storage_id(&message.storage)?,
        membership: MembershipView {
            log_id: message.membership.map(|id| (id.term, id.index)),
            members: members.collect::<io::Result<_>>()?,
        },
        acked: acked.collect::<io::Result<_>>()?,
        digests: digests.collect::<io::Result<_>>()?,
        disk_full: message.full,
        time: Time(message.time_ms),
        follows_wall_clock: !message.clock_off,
        removal_reason: message.removed,
        peers: message.hears.into_iter().map(read_peer_status).collect(),
        // Versions that predate feature levels send 0.
        level: Level(message.feature_level).max(Level::FIRST),
    })
}

pub(crate) fn write_node_request(request: NodeRequest) -> v1::PeerSteerRequest {
    use v1::peer_steer_request::Order as Message;
    let order = match request {
        NodeRequest::TransferLeadership(to) => Message::TransferLeaderTo(to.0),
        NodeRequest::PermitRejoin => Message::PermitRejoin(v1::PeerPermitRejoin {}),
        NodeRequest::Membership(MembershipRequest::Promote(node)) => Message::Promote(node.0),
        NodeRequest::Membership(MembershipRequest::CheckRemoval(node)) => Message::MayRemove(node.0),
        NodeRequest::Membership(MembershipRequest::Remove(node)) => Message::Remove(node.0),
    };
    v1::PeerSteerRequest { order: Some(order) }
}

pub(crate) fn read_node_request(message: &v1::PeerSteerRequest) -> io::Result<NodeRequest> {
    use v1::peer_steer_request::Order as Message;
    let membership = |request| Ok(NodeRequest::Membership(request));
    match message.order.ok_or_else(|| missing_field("order"))? {
        Message::TransferLeaderTo(to) => Ok(NodeRequest::TransferLeadership(NodeId(to))),
        Message::PermitRejoin(v1::PeerPermitRejoin {}) => Ok(NodeRequest::PermitRejoin),
        Message::Promote(node) => membership(MembershipRequest::Promote(NodeId(node))),
        Message::MayRemove(node) => membership(MembershipRequest::CheckRemoval(NodeId(node))),
        Message::Remove(node) => membership(MembershipRequest::Remove(NodeId(node))),
    }
}

pub(crate) fn write_operation_result(result: Result<(), OperationError>) -> v1::PeerSteerResponse {
    match result {
        Ok(()) => v1::PeerSteerResponse::default(),
        Err(OperationError::NotLeader(leader)) => {
            v1::PeerSteerResponse { refused: None, not_leader: Some(write_not_leader(leader)) }
        }
        Err(OperationError::Refused(reason)) => {
            v1::PeerSteerResponse { refused: Some(reason), not_leader: None }
        }
    }
}

pub(crate) fn read_operation_result(message: v1::PeerSteerResponse) -> Result<(), OperationError> {
    match (message.not_leader, message.refused) {
        (Some(leader), _) => Err(OperationError::NotLeader(read_not_leader(&leader))),
        (None, Some(reason)) => Err(OperationError::Refused(reason)),
        (None, None) => Ok(()),
    }
}

pub(crate) fn write_rejoin_result(result: RejoinResult) -> v1::PeerRejoinResponse {
    use v1::peer_rejoin_response::Result as Message;
    let result = match result {
        RejoinResult::Voter => Message::Voter(v1::PeerRejoinVoter {}),
        RejoinResult::Learner { lag, stays } => Message::Learner(v1::PeerRejoinLearner { lag, stays }),
        RejoinResult::NotLeader(leader) => Message::NotLeader(write_not_leader(leader)),
        RejoinResult::Refused(reason) => Message::Refused(reason),
    };
    v1::PeerRejoinResponse { result: Some(result) }
}

pub(crate) fn read_rejoin_result(message: v1::PeerRejoinResponse) -> io::Result<RejoinResult> {
    use v1::peer_rejoin_response::Result as Message;
    Ok(match message.result.ok_or_else(|| missing_field("result"))? {
        Message::Voter(_) => RejoinResult::Voter,
        Message::Learner(learner) => RejoinResult::Learner { lag: learner.lag, stays: learner.stays },
        Message::NotLeader(leader) => RejoinResult::NotLeader(read_not_leader(&leader)),
        Message::Refused(reason) => RejoinResult::Refused(reason),
    })
}

pub(crate) fn write_not_leader(leader: Option<NodeId>) -> v1::PeerNotLeader {
    v1::PeerNotLeader { leader: leader.map(|leader| leader.0) }
}

pub(crate) fn read_not_leader(message: &v1::PeerNotLeader) -> Option<NodeId> {
    message.leader.map(NodeId)
}

pub(crate) fn write_proposal_result(result: ProposalResult) -> v1::PeerProposeResult {
    use v1::peer_propose_result::Result as Message;
    let mut index = 0;
    let result = match result {
        ProposalResult::Committed(outcome, committed_index) => {
            index = committed_index;
            Message::Outcome(postcard::to_vec(&outcome).expect("plain data always encodes into memory"))
        }
        ProposalResult::NotLeader(leader) => Message::NotLeader(write_not_leader(leader)),
        ProposalResult::Unknown => Message::Unknown(v1::PeerOutcomeUnknown {}),
        ProposalResult::Unsupported(reason) => Message::Unsupported(reason),
        ProposalResult::DiskFull => Message::DiskFull(v1::PeerDiskFull {}),
    };
    v1::PeerProposeResult { result: Some(result), index }
}

/// Returns [`ProposalResult::Unknown`] for a malformed message, because the command may have been committed.
pub(crate) fn read_proposal_result(message: v1::PeerProposeResult) -> ProposalResult {
    use v1::peer_propose_result::Result as Message;
    match message.result {
        Some(Message::Outcome(bytes)) => read_outcome(&bytes.into())
            .map_or(ProposalResult::Unknown, |outcome| ProposalResult::Committed(outcome, message.index)),
        Some(Message::NotLeader(leader)) => ProposalResult::NotLeader(read_not_leader(&leader)),
        Some(Message::Unsupported(reason)) => ProposalResult::Unsupported(reason),
        Some(Message::DiskFull(_)) => ProposalResult::DiskFull,
        Some(Message::Unknown(_)) | None => ProposalResult::Unknown,
    }
}

fn read_outcome(bytes: &Bytes) -> io::Result<CommandOutcome> {
    postcard::from_bytes(bytes).map_err(invalid_data)
}

pub(crate) fn read_history<E: ChainEntry>(entries: &[Vec<u8>]) -> io::Result<Vec<E>> {
    let malformed = || io::Error::new(io::ErrorKind::InvalidData, "an entry cannot be decoded");
    entries.iter().map(|bytes| E::decode(bytes).ok_or_else(malformed)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_leader_of_the_term_before_authorizes_a_transfer() {
        let leader = Vote::new_committed(4, 1);
        let ordinary = VoteRequest::new(Vote::new(5, 2), None);
        let transfer = VoteRequest { leadership_transfer_from: Some(leader), ..ordinary.clone() };
        let received =
            |request, own_vote| read_vote_request(write_vote_request(request, false), own_vote).unwrap();
        assert_eq!(received(&transfer, leader), transfer);
        assert_eq!(received(&ordinary, leader), ordinary);
        assert_eq!(received(&transfer, Vote::new_committed(5, 3)), ordinary);
    }
}
