//! Fetching a log: a pre-candidate gets the entries without which it cannot be elected.
//!
//! If some links are cut, the only node that reaches a quorum may have a shorter log than a voter that it
//! needs. That voter always denies its vote, and the nodes with longer logs reach too few others. So a
//! pre-candidate that is denied only for its log asks the voter with the most up-to-date log for the missing
//! entries. `docs/internals/adr/0008-partial-connectivity.md` explains why that is safe.
//!
//! - Entries are taken over only by a pre-candidate, and only if they make its log more up to date. Until
//!   enough have arrived for that, they wait here.
//! - Committed entries are never replaced.
//! - Acknowledgments that still wait for the disk are dropped, since they are about a log that has changed.
//!   If this node has told the leader of its term about entries that are replaced, it first moves to the next
//!   term.
//! - Asking for entries changes nothing at the node that is asked.
//!
//! Left out: a log that was compacted beyond the end of this node's log. It is not fetched (see the same
//! document).

use crate::candidate::PreCandidate;
use crate::core::Core;
use crate::entry::{Entry, LogSlice, weight_of};
use crate::event::Event;
use crate::io::{LogReadError, Purpose, ReadLog};
use crate::log::{EntryBatch, Splice};
use crate::members::membership::MemberKind;
use crate::message::{LogSuffix, Message, PreVerdict};
use crate::node::{Next, Node, Role};
use crate::types::{EntryId, NodeId};

/// A log on its way to a pre-candidate.
#[derive(Clone, Debug)]
pub(crate) struct Fetch {
    from: NodeId,
    /// The last entry of the other log when the pre-vote was denied.
    goal: EntryId,
    /// The entry after which entries were asked for last.
    asked: EntryId,
    /// The last entry that both logs are known to have.
    agreed: EntryId,
    /// The entries of the other log after `agreed` that have arrived and are not taken over yet.
    entries: Vec<Entry>,
}

impl PreCandidate {
    /// Asks for a log if only that keeps this node from being elected. It waits for the second attempt,
    /// because a voter with a longer log usually campaigns itself.
    pub(crate) fn fetch_if_behind(&mut self, core: &mut Core) {
        let denied_for_log_alone = self.attempt.is_repeated()
            && self.fetch.is_none()
            && !self
                .answers
                .values()
                .any(|answer| *answer == PreVerdict::HasLeader)
            && core.configuration().has_quorum(|node| {
                let answer = self.answers.get(&node);
                answer
                    .is_some_and(|answer| matches!(answer, PreVerdict::Granted | PreVerdict::MoreUpToDate(_)))
            });
        if denied_for_log_alone && let Some((goal, from)) = self.best_denier(core) {
            let last = core.log.last();
            self.ask_after(core, from, goal, last);
        }
    }

    /// A part of the requested log has arrived, or the other log does not contain the entry that was named.
    pub(crate) fn on_log_suffix(&mut self, core: &mut Core, from: NodeId, suffix: LogSuffix) -> Next {
        let Some(fetch) = self.fetch.as_ref().filter(|fetch| fetch.from == from) else {
            return Next::Stay;
        };
        match suffix {
            LogSuffix::Unknown { prev, hint } if prev == fetch.asked => self.go_back(core, prev, hint),
            LogSuffix::Entries(slice) if slice.prev() == fetch.asked && !slice.is_stripped() => {
                self.take(core, slice)
            }
            // A late answer to an earlier question, or entries without their commands.
            LogSuffix::Unknown { .. } | LogSuffix::Entries(_) => Next::Stay,
        }
    }

    fn best_denier(&self, core: &Core) -> Option<(EntryId, NodeId)> {
        let configuration = core.configuration();
        let longer = |(node, answer): (&NodeId, &PreVerdict)| match answer {
            PreVerdict::MoreUpToDate(last) if configuration.kind(*node) == MemberKind::Full => {
                Some((*last, *node))
            }
            PreVerdict::MoreUpToDate(_)
            | PreVerdict::Granted
            | PreVerdict::HasLeader
            | PreVerdict::TermPassed => None,
        };
        // A held voter denies in the same way, although it may have nothing to offer. An empty answer would start the
        // next attempt at once, and the two nodes would exchange messages without a pause.
        let best = self.answers.iter().filter_map(longer).max();
        best.filter(|(last, _)| *last > core.log.last())
    }

    fn ask_after(&mut self, core: &mut Core, from: NodeId, goal: EntryId, agreed: EntryId) {
        core.send(from, Message::FetchLog(agreed));
        self.fetch = Some(Fetch {
            from,
            goal,
            asked: agreed,
            agreed,
            entries: Vec::new(),
        });
    }

    /// The logs do not agree at `prev`. Tries an earlier entry, but none before the last committed one.
    fn go_back(&mut self, core: &mut Core, prev: EntryId, hint: EntryId) -> Next {
        let commit = core.log.commit_index();
        // The log always knows the term of its last committed entry, if only as `base`.
        let term = core.log.term_at(commit).unwrap_or_default();
        let agreed = core.log.last_id_not_after(hint).max(EntryId::new(commit, term));
        match self.fetch.take() {
            Some(fetch) if agreed.index < prev.index && fetch.entries.is_empty() => {
                self.ask_after(core, fetch.from, fetch.goal, agreed);
            }
            // There is no earlier entry to try, or the other log has changed meanwhile. The next attempt
            // begins anew.
            Some(_) | None => {}
        }
        Next::Stay
    }

    fn take(&mut self, core: &mut Core, slice: LogSlice) -> Next {
        let Some(mut fetch) = self.fetch.take() else {
            return Next::Stay;
        };
        self.rest();
        let (from, last) = (fetch.from, slice.last());
        let ends = slice.is_empty() || last.index >= fetch.goal.index;
        fetch.entries.extend(slice.into_entries());
        if last > core.log.last() {
            let entries = std::mem::take(&mut fetch.entries);
            let slice =
                LogSlice::new(fetch.agreed, entries).expect("fetched log slices should be contiguous");
            fetch.agreed = last;
            if !self.splice(core, from, slice) {
                return Next::Stay;
            }
        }
        if ends {
            return Next::PreCampaign(self.attempt.next());
        }
        // Beyond the limit the entries are dropped, and the next attempt asks for them again (ADR 0008).
        if weight_of(&fetch.entries) <= core.config.limits.max_uncommitted_bytes {
            core.send(from, Message::FetchLog(last));
            fetch.asked = last;
            self.fetch = Some(fetch);
        }
        Next::Stay
    }

    /// Takes over entries that make this log more up to date. Returns false if they contradict committed
    /// ones.
    fn splice(&mut self, core: &mut Core, from: NodeId, slice: LogSlice) -> bool {
        let last = slice.last();
        let replaces_what_was_told = slice
            .entries()
            .iter()
            .any(|entry| entry.id.index <= core.told() && core.log.conflicts(entry.id));
        if replaces_what_was_told {
            // The leader of this term would never send again what it was told is stored here. If it came back
            // and needed this node for a quorum, nothing could be committed any more.
            core.adopt_term(core.term().next());
        }
        match core.log.splice(slice) {
            Splice::ContradictsCommitted => {
                let what = "the entries conflict with committed entries";
                core.event(Event::Ignored { from, what });
                false
            }
            Splice::Done { truncated, .. } => {
                core.drop_held_acknowledgments();
                if let Some(from) = truncated {
                    core.event(Event::LogTruncated { from });
                }
                core.event(Event::LogFetched { from, last });
                true
            }
        }
    }
}

impl Node {
    /// A pre-candidate asks for the entries after `prev`, since it cannot be elected without them. Leaders and
    /// witnesses do not answer, nor does anybody answer a node that is no member.
    pub(crate) fn on_fetch_log(&mut self, from: NodeId, prev: EntryId) -> Next {
        let core = &mut self.core;
        let leads = matches!(&self.role, Role::Leader(_));
        if leads || core.config.kind == MemberKind::Witness || !core.configuration().is_member(from) {
            return Next::Stay;
        }
        if !core.log.contains(prev) {
            let hint = core.log.last_id_not_after(prev);
            core.send(from, Message::LogSuffix(LogSuffix::Unknown { prev, hint }));
            return Next::Stay;
        }
        let (first, last) = (prev.index.next(), core.log.last().index);
        let max_bytes = core.config.limits.max_message_bytes;
        if first > last {
            send_suffix(core, from, prev, Vec::new());
        } else if let Some(EntryBatch { entries, .. }) = core.log.window_entries(first, last, max_bytes) {
            send_suffix(core, from, prev, entries);
        } else if !std::mem::replace(&mut core.reading_for_fetch, true) {
            // One read at a time: if a question is dropped, the pre-candidate asks again.
            core.read_log(ReadLog {
                purpose: Purpose::Supply(from),
                from: first,
                to: last,
                max_bytes,
            });
        }
        Next::Stay
    }

    /// The caller has read the entries for a pre-candidate. If they are gone, the pre-candidate asks again or
    /// does without them.
    pub(crate) fn on_supply_read(
        &mut self,
        to: NodeId,
        request: ReadLog,
        entries: Result<Vec<Entry>, LogReadError>,
    ) {
        let core = &mut self.core;
        core.reading_for_fetch = false;
        let prev = request.from.prev();
        if let (Some(term), Ok(entries)) = (core.log.term_at(prev), entries)
            && entries.iter().all(|entry| core.log.contains(entry.id))
        {
            send_suffix(core, to, EntryId::new(prev, term), entries);
        }
    }

    pub(crate) fn on_log_suffix(&mut self, from: NodeId, suffix: LogSuffix) -> Next {
        match &mut self.role {
            Role::PreCandidate(candidate) => candidate.on_log_suffix(&mut self.core, from, suffix),
            Role::Follower(_) | Role::Candidate(_) | Role::Leader(_) => Next::Stay,
        }
    }
}

fn send_suffix(core: &mut Core, to: NodeId, prev: EntryId, entries: Vec<Entry>) {
    let slice = LogSlice::new(prev, entries).expect("entries read from the log should be contiguous");
    core.send(to, Message::LogSuffix(LogSuffix::Entries(slice)));
}
