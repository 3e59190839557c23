//! The invariants of a model's states, and of the past that led to them.
//!
//! The core checks the invariants of a single node (I2, I6: nothing goes back in one life) itself, at each step.

use quorate_raft::{EntryId, Index, NodeId, ReadReady, RoleKind, Term, Ticket};

use super::machine::Facts;
use super::memory::{Label, Promise};
use crate::invariant::{Invariant, Violation};

/// The facts that no later state may contradict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CommittedHistory {
    /// The leader of each term, in the order of terms.
    pub(super) leaders: Vec<(Term, NodeId)>,
    /// The entry committed at each index, from 1 on, and the term in which it was committed.
    pub(super) committed: Vec<(EntryId, Term)>,
    /// The reads that have not been served, each with the highest index that was committed when it began.
    pub(super) reads: Vec<(Ticket, Index)>,
}

/// H1: a read is served at most once, and sees every entry that was committed before it began.
pub(super) fn check_read(read: &ReadReady, past: &mut CommittedHistory) -> Result<(), Violation> {
    let position = past.reads.iter().position(|(ticket, _)| *ticket == read.ticket);
    let required = position.map(|position| past.reads.remove(position).1);
    Invariant::Linearizable.require(required.is_some_and(|index| index <= read.index), || {
        format!(
            "read {} was served at index {}, but required {required:?}",
            read.ticket, read.index
        )
    })
}

/// Checks a state that differs from the one before it in node `changed`.
pub(super) fn check(all: &[&Facts], changed: usize, past: &mut CommittedHistory) -> Result<(), Violation> {
    let node = all[changed];
    check_leader(node, past)?;
    check_logs(all, node)?;
    check_commit(all, node, past)?;
    all.iter().try_for_each(|leader| check_matches(all, leader))?;
    all.iter().try_for_each(|leader| check_completeness(leader, past))
}

/// I6 and I12: a message promises only what the sender's disk has, and contradicts no other promise.
pub(super) fn check_promise(
    sender: &Facts,
    label: Label,
    others: impl Iterator<Item = Label>,
) -> Result<(), Violation> {
    let Label { from, to, term, .. } = label;
    match label.promise {
        Promise::Nothing => Ok(()),
        Promise::Match(index) => {
            let durable = sender.durable.len() as u64;
            Invariant::DurablePromise.require(index.0 <= durable, || {
                format!("{from} acknowledged index {index}, but its durable log ends at index {durable}")
            })?;
            // An acknowledgment from an earlier term refers to the log as it was then.
            let up_to = usize::try_from(index.0).expect("a handful of entries");
            let written = sender.log.iter().map(|(id, _)| id).take(up_to);
            let is_current = term == sender.term;
            let is_kept = !is_current || written.eq(sender.durable.iter().take(up_to));
            Invariant::DurablePromise.require(is_kept, || {
                let (log, durable) = (&sender.log, &sender.durable);
                format!(
                    "{from} acknowledged index {index} before persisting the entries up to that index \
                     (in-memory log: {log:?}; durable log: {durable:?})"
                )
            })
        }
        Promise::Vote => {
            let state = sender.durable_state;
            let keeps = state.term > term || (state.term == term && state.vote == Some(to));
            Invariant::DurablePromise.require(keeps, || {
                format!(
                    "{from} sent a vote for {to} in term {term} before persisting it; durable state: \
                     {state:?}"
                )
            })?;
            let mut others = others
                .filter(|other| other.promise == Promise::Vote && other.from == from && other.term == term);
            let contrary = others.find(|other| other.to != to);
            Invariant::Monotone.require(contrary.is_none(), || {
                format!(
                    "{from} voted for {to} in term {term} after voting for another candidate: {contrary:?}"
                )
            })
        }
    }
}

/// I1: at most one node leads in a term.
fn check_leader(node: &Facts, past: &mut CommittedHistory) -> Result<(), Violation> {
    if node.role != RoleKind::Leader {
        return Ok(());
    }
    let known = past.leaders.iter().find(|(term, _)| *term == node.term);
    let Some((_, leader)) = known else {
        past.leaders.push((node.term, node.id));
        past.leaders.sort_unstable();
        return Ok(());
    };
    Invariant::ElectionSafety.require(*leader == node.id, || {
        format!(
            "{leader} and {} were both elected leader in term {}",
            node.id, node.term
        )
    })
}

/// I3: up to the last index at which two logs agree on the term, they are equal.
fn check_logs(all: &[&Facts], node: &Facts) -> Result<(), Violation> {
    for other in all.iter().filter(|other| other.id != node.id) {
        let mut pairs = node.log.iter().zip(&other.log);
        let agree = pairs.rposition(|((mine, _), (theirs, _))| mine == theirs);
        let up_to = agree.map_or(0, |position| position + 1);
        Invariant::LogMatching.require(node.log[..up_to] == other.log[..up_to], || {
            format!(
                "two logs differ at or before an entry with the same index and term: {} has {:?}, {} has \
                 {:?}",
                node.id, node.log, other.id, other.log
            )
        })?;
    }
    Ok(())
}

/// I12: while a follower is in its leader's term, it has the entries that it acknowledged to that leader.
fn check_matches(all: &[&Facts], leader: &Facts) -> Result<(), Violation> {
    for (peer, index) in &leader.matches {
        let Some(follower) = all
            .iter()
            .find(|node| node.id == *peer && node.term == leader.term)
        else {
            continue;
        };
        let (ours, theirs) = (held(&leader.log, *index), held(&follower.log, *index));
        Invariant::MatchIsDurable.require(ours == theirs, || {
            format!(
                "leader {} counts entry {ours:?} as replicated on {peer}, but {peer} has {theirs:?} at that \
                 index",
                leader.id
            )
        })?;
    }
    Ok(())
}

/// I5, I7 and I8: committed entries are equal everywhere, on the disks of a quorum, and first committed by the
/// leader of their own term.
fn check_commit(all: &[&Facts], node: &Facts, past: &mut CommittedHistory) -> Result<(), Violation> {
    let known = past.committed.len() as u64;
    if node.commit.0 > known {
        check_first_commit(all, node)?;
        let position = usize::try_from(known).expect("a handful of entries");
        let news = node
            .log
            .iter()
            .skip(position)
            .take_while(|(id, _)| id.index <= node.commit);
        past.committed.extend(news.map(|(id, _)| (*id, node.term)));
    }
    for (committed, _) in past.committed.iter().filter(|(id, _)| id.index <= node.commit) {
        let held = held(&node.log, committed.index);
        Invariant::StateMachineSafety.require(held == Some(*committed), || {
            format!(
                "{} committed entry {held:?} at index {}, but entry {committed} was already committed there",
                node.id, committed.index
            )
        })?;
    }
    Ok(())
}

fn check_first_commit(all: &[&Facts], node: &Facts) -> Result<(), Violation> {
    let id = held(&node.log, node.commit);
    let is_own = node.role == RoleKind::Leader && id.is_some_and(|id| id.term == node.term);
    Invariant::OwnTermCommit.require(is_own, || {
        format!(
            "{} was the first node to commit entry {id:?}, but is not the leader of that entry's term (role \
             {:?}, term {})",
            node.id, node.role, node.term
        )
    })?;
    let holders = all
        .iter()
        .filter(|other| id.is_some_and(|id| other.durable.contains(&id)));
    let count = holders.count();
    Invariant::DurableOnQuorum.require(2 * count > all.len(), || {
        format!(
            "{} committed entry {id:?}, which is durable on only {count} of {} nodes",
            node.id,
            all.len()
        )
    })
}

/// I4: a leader has all entries that were committed in earlier terms.
fn check_completeness(leader: &Facts, past: &CommittedHistory) -> Result<(), Violation> {
    if leader.role != RoleKind::Leader {
        return Ok(());
    }
    let before = past.committed.iter().filter(|(_, by)| *by < leader.term);
    for (committed, _) in before {
        let held = held(&leader.log, committed.index);
        Invariant::LeaderCompleteness.require(held == Some(*committed), || {
            format!(
                "{} is leader in term {} but is missing committed entry {committed}; its log has {held:?} \
                 at that index",
                leader.id, leader.term
            )
        })?;
    }
    Ok(())
}

fn held(log: &[(EntryId, crate::digest::Digest)], index: Index) -> Option<EntryId> {
    let position = usize::try_from(index.0.checked_sub(1)?).ok()?;
    log.get(position).map(|(id, _)| *id)
}
