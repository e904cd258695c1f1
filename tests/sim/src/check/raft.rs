//! Invariants of logs, terms and applied entries.

use cluster::sim::{AppendedEntry, CommittedEntry, RaftStatus, StateChange};
use model::{command::Command, name::NodeId, outcome};

use super::{CheckerHistory, Invariant, InvariantResult, ensure, members, step, violated};
use crate::trace::Trace;

/// The prefix of clients' actor names. Each name is used for a single write.
pub(crate) const CLIENT_ACTOR_PREFIX: &str = "client-";

pub(super) fn check_appended(
    history: &mut CheckerHistory,
    node: NodeId,
    entry: AppendedEntry,
) -> InvariantResult {
    let AppendedEntry { index, term, previous_term, checksum, voters } = entry;
    match &voters {
        Some(voters) => drop(history.appended_voters.insert(node, (index, voters.clone()))),
        // An entry replaces those at its index and after it.
        None => history.appended_voters.retain(|holder, (at, _)| *holder != node || *at < index),
    }
    let Some((known_checksum, known_previous_term)) = history.entries.get_mut(&(index, term)) else {
        history.entries.insert((index, term), (checksum, previous_term));
        // The entry appears in the leader's log first.
        if voters.is_some_and(|voters| voters != history.membership.voters) {
            history.voter_changes += 1;
            history.voter_change_leader = Some(node);
        }
        return Ok(());
    };
    let is_same_entry = *known_checksum == checksum
        && (previous_term.is_none()
            || known_previous_term.is_none()
            || *known_previous_term == previous_term);
    *known_previous_term = known_previous_term.or(previous_term);
    ensure(is_same_entry, Invariant::LogsMatch, || {
        format!("{node} has a different entry {index} of term {term}")
    })
}

pub(super) fn check_applied(
    history: &mut CheckerHistory,
    trace: &Trace,
    node: NodeId,
    applied: &StateChange,
    entries: &dyn Fn(u64, u64) -> Vec<CommittedEntry>,
) -> InvariantResult {
    let index = applied.index;
    let observed = history.nodes.entry(node).or_default();
    let before = observed.applied;
    observed.applied = Some(index);
    ensure(before.is_none_or(|before| before <= index), Invariant::AppliedNeverBack, || {
        format!("{node} had applied {before:?} and went back to {index}")
    })?;
    if history.next_index <= index {
        for entry in entries(history.next_index, index) {
            advance(history, trace, &entry)?;
        }
        if history.next_index <= index {
            return violated(
                Invariant::SameEntries,
                format!("{node} applied {index}, but {} is in no log any more", history.next_index),
            );
        }
    }
    let Some((term, digest)) = history.applied_entries.get(&index) else { return Ok(()) };
    ensure(*term == applied.term, Invariant::SameEntries, || {
        format!("{node} applied entry {index} of term {}, others that of term {term}", applied.term)
    })?;
    ensure(*digest == applied.digest, Invariant::SameDigests, || {
        format!("{node} has a different digest at {index}")
    })
}

/// Applies one more entry to the reference state.
fn advance(history: &mut CheckerHistory, trace: &Trace, entry: &CommittedEntry) -> InvariantResult {
    ensure(entry.index == history.next_index, Invariant::SameEntries, || {
        format!("entry {} came after {}", entry.index, history.next_index)
    })?;
    // The digests show that a batch has the same effect on the nodes as its parts have here.
    let mut commands = Vec::new();
    for stamped in &entry.commands {
        if let Command::RecordAttempts(batch) = &stamped.command {
            history.count_situation("endings-in-a-batch");
            commands.extend(batch.parts(stamped));
        } else {
            commands.push(stamped.clone());
        }
    }
    for stamped in &commands {
        let before = history.reference.clone();
        let outcome = history.reference.apply(stamped);
        // Only the nodes need the record of touched rows.
        history.reference.drain_changes();
        history.commands += 1;
        let (action, actor) = (stamped.command.action(), &stamped.actor.principal);
        match &outcome {
            Ok(applied) => {
                trace.line(format_args!("{} {} {action} {actor} {applied:?}", entry.term, entry.index))
            }
            Err(refusal) => {
                let code = refusal.code.as_str();
                trace.line(format_args!("{} {} {action} {actor} refused {code}", entry.term, entry.index));
            }
        }
        record_write(history, &stamped.actor.principal, &stamped.command, &outcome)?;
        let after = history.reference.clone();
        step::check(history, &before, &after, stamped, &outcome)?;
    }
    if let Some(membership) = &entry.membership {
        trace.line(format_args!("{} {} {membership:?}", entry.term, entry.index));
        members::on_membership_committed(history, membership)?;
    }
    history.applied_entries.insert(entry.index, (entry.term, history.reference.digest()));
    history.next_index += 1;
    Ok(())
}

fn record_write(
    history: &mut CheckerHistory,
    actor: &str,
    command: &Command,
    outcome: &outcome::CommandOutcome,
) -> InvariantResult {
    members::on_command_applied(history, command, outcome)?;
    if actor.starts_with(CLIENT_ACTOR_PREFIX) {
        ensure(!history.unproposed.contains(actor), Invariant::RefusedStayOut, || {
            format!("{actor} was reported as not proposed, but was committed")
        })?;
        let sequence = history.reference.audit_head().sequence;
        history.committed_writes.insert(actor.to_owned(), (sequence, outcome.is_err()));
    }
    Ok(())
}

pub(super) fn check_status(
    history: &mut CheckerHistory,
    node: NodeId,
    status: RaftStatus,
) -> InvariantResult {
    let observed = history.nodes.entry(node).or_default();
    let before = observed.term;
    observed.term = before.max(status.term);
    ensure(before <= status.term, Invariant::TermsNeverBack, || {
        format!("{node} was in term {before} and is in {}", status.term)
    })?;
    if !status.is_leader {
        return Ok(());
    }
    if !history.leaders.contains_key(&status.term) {
        members::check_election(history, node, status.term)?;
    }
    let leader = *history.leaders.entry(status.term).or_insert(node);
    ensure(leader == node, Invariant::OneLeaderPerTerm, || {
        format!("{node} and {leader} both lead in term {}", status.term)
    })
}
