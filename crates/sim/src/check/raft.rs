//! Invariants of logs, terms and applied entries.

use cluster::sim::{AppendedEntry, CommittedEntry, RaftStatus, StateChange};
use model::{command::Command, name::NodeId, outcome};

use super::{CheckerHistory, Invariant, InvariantResult, ensure, members, step, violated};
use crate::trace::Trace;

/// The prefix of clients' actor names. Each name is used for a single write.
pub(crate) const CLIENT: &str = "client-";

pub(super) fn appended(book: &mut CheckerHistory, node: NodeId, entry: AppendedEntry) -> InvariantResult {
    let AppendedEntry { index, term, previous_term: before, checksum, begins_change } = entry;
    let Some((known, known_before)) = book.entries.get_mut(&(index, term)) else {
        book.entries.insert((index, term), (checksum, before));
        // The entry appears in the leader's log first.
        if begins_change {
            book.changes += 1;
            book.changing = Some(node);
        }
        return Ok(());
    };
    let same = *known == checksum && (before.is_none() || known_before.is_none() || *known_before == before);
    *known_before = known_before.or(before);
    ensure(same, Invariant::LogsMatch, || format!("{node} has another entry {index} of term {term}"))
}

pub(super) fn applied(
    book: &mut CheckerHistory,
    trace: &Trace,
    node: NodeId,
    applied: &StateChange,
    entries: &dyn Fn(u64, u64) -> Vec<CommittedEntry>,
) -> InvariantResult {
    let index = applied.index;
    let seen = book.nodes.entry(node).or_default();
    let before = seen.applied;
    seen.applied = Some(index);
    ensure(before.is_none_or(|before| before <= index), Invariant::AppliedNeverBack, || {
        format!("{node} had applied {before:?} and went back to {index}")
    })?;
    if book.next <= index {
        for entry in entries(book.next, index) {
            advance(book, trace, &entry)?;
        }
        if book.next <= index {
            return violated(
                Invariant::SameEntries,
                format!("{node} applied {index}, but {} is in no log any more", book.next),
            );
        }
    }
    let Some((term, digest)) = book.passed.get(&index) else { return Ok(()) };
    ensure(*term == applied.term, Invariant::SameEntries, || {
        format!("{node} applied entry {index} of term {}, others that of term {term}", applied.term)
    })?;
    ensure(*digest == applied.digest, Invariant::SameDigests, || {
        format!("{node} has another digest at {index}")
    })
}

/// Applies one more entry to the reference state.
fn advance(book: &mut CheckerHistory, trace: &Trace, entry: &CommittedEntry) -> InvariantResult {
    ensure(entry.index == book.next, Invariant::SameEntries, || {
        format!("entry {} came after {}", entry.index, book.next)
    })?;
    for stamped in &entry.commands {
        let before = book.reference.clone();
        let outcome = book.reference.apply(stamped);
        // Only the nodes need the record of touched rows.
        book.reference.drain_changes();
        book.commands += 1;
        let (action, actor) = (stamped.command.action(), &stamped.actor);
        match &outcome {
            Ok(applied) => {
                trace.line(format_args!("{} {} {action} {actor} {applied:?}", entry.term, entry.index))
            }
            Err(refusal) => {
                let code = refusal.code.as_str();
                trace.line(format_args!("{} {} {action} {actor} refused {code}", entry.term, entry.index));
            }
        }
        record_write(book, &stamped.actor, &stamped.command, &outcome)?;
        let after = book.reference.clone();
        step::check(book, &before, &after, stamped, &outcome)?;
    }
    if let Some(membership) = &entry.membership {
        trace.line(format_args!("{} {} {membership:?}", entry.term, entry.index));
        members::changed(book, membership)?;
    }
    book.passed.insert(entry.index, (entry.term, book.reference.digest()));
    book.next += 1;
    Ok(())
}

fn record_write(
    book: &mut CheckerHistory,
    actor: &str,
    command: &Command,
    outcome: &outcome::CommandOutcome,
) -> InvariantResult {
    if let (Command::BeginAttempt(begin), Ok(outcome::CommandEffect::Begun { fence })) = (command, outcome) {
        let last = book.begun.last_key_value().map_or(0, |(last, _)| *last);
        ensure(*fence > last, Invariant::FencesGrow, || format!("{fence} after {last}"))?;
        book.begun.insert(*fence, (begin.job, begin.step));
    }
    members::decided(book, command, outcome)?;
    if actor.starts_with(CLIENT) {
        ensure(!book.unproposed.contains(actor), Invariant::RefusedStayOut, || {
            format!("{actor} was said not to be proposed, and was committed")
        })?;
        let sequence = book.reference.audit_head().sequence;
        book.written.insert(actor.to_owned(), (sequence, outcome.is_err()));
    }
    Ok(())
}

pub(super) fn check_status(book: &mut CheckerHistory, node: NodeId, standing: RaftStatus) -> InvariantResult {
    let seen = book.nodes.entry(node).or_default();
    let before = seen.term;
    seen.term = before.max(standing.term);
    ensure(before <= standing.term, Invariant::TermsNeverBack, || {
        format!("{node} was in term {before} and is in {}", standing.term)
    })?;
    if !standing.is_leader {
        return Ok(());
    }
    if !book.leaders.contains_key(&standing.term) {
        members::elected(book, node, standing.term)?;
    }
    let leader = *book.leaders.entry(standing.term).or_insert(node);
    ensure(leader == node, Invariant::OneLeaderPerTerm, || {
        format!("{node} and {leader} both lead in term {}", standing.term)
    })
}
