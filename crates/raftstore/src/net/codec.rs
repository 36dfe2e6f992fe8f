//! Converts openraft's messages to and from their wire format.

use crate::consensus::batch::Batch;
use crate::consensus::types::{CommittedLeader, Entry, LogId, TypeConfig, Vote, log_id};
use crate::disk::column_families::{decode, encode};
use kybern_wire::raft as wire;
use openraft::EntryPayload;
use openraft::alias::LeaderIdOf;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest, VoteResponse};
use openraft::vote::RaftLeaderId;

/// A message that lacks a required field or has an invalid one.
#[derive(Debug, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct MalformedMessage(&'static str);

impl From<MalformedMessage> for tonic::Status {
    fn from(malformed: MalformedMessage) -> Self {
        tonic::Status::invalid_argument(malformed.to_string())
    }
}

pub(crate) fn vote_to_wire(vote: &Vote) -> wire::Ballot {
    wire::Ballot { term: vote.leader_id.term, candidate: vote.leader_id.voted_for, committed: vote.committed }
}

pub(crate) fn vote_from_wire(ballot: Option<wire::Ballot>) -> Result<Vote, MalformedMessage> {
    let ballot = ballot.ok_or(MalformedMessage("no vote"))?;
    let leader_id = LeaderIdOf::<TypeConfig>::new(ballot.term, ballot.candidate);
    Ok(Vote { leader_id, committed: ballot.committed })
}

pub(crate) fn log_id_to_wire(id: &LogId) -> wire::LogId {
    wire::LogId { term: id.leader_id.term, index: id.index }
}

pub(crate) fn log_id_from_wire(id: &wire::LogId) -> LogId {
    log_id(id.term, id.index)
}

fn entry_to_wire(entry: Entry) -> wire::Entry {
    let payload = match entry.payload {
        EntryPayload::Blank => wire::entry::Payload::Blank(wire::Blank {}),
        EntryPayload::Normal(batch) => wire::entry::Payload::Batch(batch.0),
        EntryPayload::Membership(membership) => wire::entry::Payload::Membership(encode(&membership).into()),
    };
    wire::Entry { id: Some(log_id_to_wire(&entry.log_id)), payload: Some(payload) }
}

fn entry_from_wire(entry: wire::Entry) -> Result<Entry, MalformedMessage> {
    let id = entry.id.as_ref().map(log_id_from_wire).ok_or(MalformedMessage("entry without id"))?;
    let payload = match entry.payload.ok_or(MalformedMessage("entry without payload"))? {
        wire::entry::Payload::Blank(_) => EntryPayload::Blank,
        wire::entry::Payload::Batch(bytes) => EntryPayload::Normal(Batch(bytes)),
        wire::entry::Payload::Membership(bytes) => {
            EntryPayload::Membership(decode(&bytes, "membership").map_err(|_| MalformedMessage("membership"))?)
        }
    };
    Ok(Entry { log_id: id, payload })
}

pub(crate) fn append_to_wire(request: AppendEntriesRequest<TypeConfig>) -> wire::AppendRequest {
    wire::AppendRequest {
        vote: Some(vote_to_wire(&request.vote)),
        previous: request.prev_log_id.as_ref().map(log_id_to_wire),
        entries: request.entries.into_iter().map(entry_to_wire).collect(),
        committed: request.leader_commit.as_ref().map(log_id_to_wire),
        replicated_index: 0,
    }
}

pub(crate) fn append_from_wire(
    request: wire::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, MalformedMessage> {
    Ok(AppendEntriesRequest {
        vote: vote_from_wire(request.vote)?,
        prev_log_id: request.previous.as_ref().map(log_id_from_wire),
        entries: request.entries.into_iter().map(entry_from_wire).collect::<Result<_, _>>()?,
        leader_commit: request.committed.as_ref().map(log_id_from_wire),
    })
}

/// Converts the result of an append to a response. `disk_full` is true if this member's disk is full.
pub(crate) fn append_response_to_wire(result: AppendResult<TypeConfig>, disk_full: bool) -> wire::AppendResponse {
    use wire::append_response::Result as Wire;
    let result = match result {
        Ok(id) => Wire::Matched(wire::Matched { id: id.as_ref().map(log_id_to_wire) }),
        Err(AppendError::Conflict { log_id, hint: _ }) => Wire::Conflict(log_id_to_wire(&log_id)),
        Err(AppendError::HigherVote(vote)) => Wire::HigherVote(vote_to_wire(&vote)),
    };
    wire::AppendResponse { result: Some(result), disk_full, ..Default::default() }
}

pub(crate) fn append_response_from_wire(
    response: wire::AppendResponse,
) -> Result<AppendResult<TypeConfig>, MalformedMessage> {
    use wire::append_response::Result as Wire;
    Ok(match response.result.ok_or(MalformedMessage("append without result"))? {
        Wire::Matched(matched) => Ok(matched.id.as_ref().map(log_id_from_wire)),
        Wire::Conflict(id) => Err(AppendError::Conflict { log_id: log_id_from_wire(&id), hint: None }),
        Wire::HigherVote(vote) => Err(AppendError::HigherVote(vote_from_wire(Some(vote))?)),
    })
}

pub(crate) fn vote_request_to_wire(request: &VoteRequest<TypeConfig>, is_pre_vote: bool) -> wire::VoteRequest {
    wire::VoteRequest {
        vote: Some(vote_to_wire(&request.vote)),
        last_log: request.last_log_id.as_ref().map(log_id_to_wire),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        pre_vote: is_pre_vote,
    }
}

/// Decodes a vote request for a member whose current vote is `own_vote`.
///
/// Only the leader that this member follows may end its lease with a leadership transfer. The message does not name the
/// leader that asked for the election, but it can only be the leader of the term before the candidate's.
pub(crate) fn vote_request_from_wire(
    request: &wire::VoteRequest,
    own_vote: Vote,
) -> Result<VoteRequest<TypeConfig>, MalformedMessage> {
    let vote = vote_from_wire(request.vote)?;
    let follows_previous_leader =
        own_vote.committed && vote.leader_id.term.checked_sub(1) == Some(own_vote.leader_id.term);
    Ok(VoteRequest {
        vote,
        last_log_id: request.last_log.as_ref().map(log_id_from_wire),
        leadership_transfer_from: (request.leadership_transfer && follows_previous_leader).then_some(own_vote),
    })
}

pub(crate) fn vote_response_to_wire(response: &VoteResponse<TypeConfig>) -> wire::VoteResponse {
    wire::VoteResponse {
        vote: Some(vote_to_wire(&response.vote)),
        last_log: response.last_log_id.as_ref().map(log_id_to_wire),
        granted: response.vote_granted,
    }
}

pub(crate) fn vote_response_from_wire(
    response: &wire::VoteResponse,
) -> Result<VoteResponse<TypeConfig>, MalformedMessage> {
    Ok(VoteResponse {
        vote: vote_from_wire(response.vote)?,
        last_log_id: response.last_log.as_ref().map(log_id_from_wire),
        vote_granted: response.granted,
    })
}

/// Returns openraft's ID for the leader of `term`. A write that carries this ID succeeds only under that leader.
pub(crate) fn committed_leader(term: u64) -> CommittedLeader {
    CommittedLeader::new(term)
}
