//! A leader's knowledge of one follower's log, and the limits on what it sends there.
//!
//! - `match_index < next_index`, and `match_index` only grows. Only accepted appends raise it.
//! - In `Probe` one append is under way, in `Replicate` as many bytes as the limit allows, in `Snapshot`
//!   none.

use std::collections::VecDeque;

use crate::status::{PeerMode, PeerStatus};
use crate::types::{EntryId, Index, Round};

/// A leader's knowledge of one follower.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    /// The highest index at which its log is known to equal the leader's (paper: matchIndex). Only grows.
    match_index: Index,
    mode: Mode,
    /// The highest commit index that the follower was told, within what it had been sent.
    told_commit: Index,
    /// The highest index that the follower must apply to respond to its clients.
    awaited: Index,
    /// The latest round of heartbeats that it answered.
    acked_round: Round,
    /// Ticks since the leader heard from it.
    silent_ticks: u32,
    /// True if its process was reported gone, and the leader has not heard from it since.
    gone: bool,
    /// True while entries for it are being read from the disk.
    reading: bool,
    /// Ticks since its last acknowledgment, while one is due.
    behind_ticks: u32,
    /// The state of catching up, if it is a new voter (thesis §4.2.1).
    catching_up: Option<CatchingUp>,
    /// True if its answers contradict earlier ones, and an event has reported that.
    contradicts_itself: bool,
    /// True if the next answer to a heartbeat is to a regular one, not to one for a read.
    retry_due: bool,
    /// The index of the snapshot that it was sent, until the leader saves one after that has arrived.
    restored_to: Option<Index>,
}

#[derive(Clone, Debug)]
enum Mode {
    /// The leader does not know where the logs agree, so one append is under way at a time.
    Probe {
        next_index: Index,
        waiting: bool,
        /// The last index and the bytes of the entries that were sent. They are not sent again: on a slow link the
        /// copies would pile up behind them.
        sent: Option<(Index, u64)>,
    },
    /// The logs agree up to `match_index`, so appends are sent without waiting for answers (thesis §10.2.2).
    Replicate { next_index: Index, inflight: Inflight },
    /// The follower needs deleted entries. Nothing is sent until this snapshot has arrived.
    Snapshot {
        sent: EntryId,
        /// True once the data has arrived there.
        is_delivered: bool,
    },
}

/// The progress of a new voter, in rounds of replication: in each it gets what was committed when the round
/// began (thesis §4.2.1). Rounds of heartbeats, numbered by [`Round`], have nothing to do with them.
#[derive(Clone, Copy, Debug)]
struct CatchingUp {
    goal: Index,
    elapsed: u32,
    done: bool,
}

/// Appends sent and not yet acknowledged.
#[derive(Clone, Debug, Default)]
struct Inflight {
    sent: VecDeque<(Index, u64)>,
    bytes: u64,
    /// True if nothing was acknowledged since the last answer to a regular heartbeat.
    idle: bool,
}

impl Progress {
    /// A follower that a new leader knows nothing about. The first attempt is after the leader's last entry
    /// (paper, figure 2).
    pub(crate) fn new(last: Index) -> Self {
        Self {
            match_index: Index::ZERO,
            mode: Mode::Probe {
                next_index: last.next(),
                waiting: false,
                sent: None,
            },
            told_commit: Index::ZERO,
            awaited: Index::ZERO,
            acked_round: Round(0),
            silent_ticks: 0,
            gone: false,
            reading: false,
            behind_ticks: 0,
            catching_up: None,
            contradicts_itself: false,
            retry_due: false,
            restored_to: None,
        }
    }

    /// A follower that has just voted for a new leader. It is reachable and usually has the same log, so the
    /// first commands follow the leader's first append without waiting a round trip for its acknowledgment.
    /// If the logs differ, the follower rejects these appends and the leader falls back to probing.
    pub(crate) fn pipelined(last: Index) -> Self {
        let mode = Mode::Replicate {
            next_index: last.next(),
            inflight: Inflight::default(),
        };
        Self {
            mode,
            ..Self::new(last)
        }
    }

    pub(crate) fn match_index(&self) -> Index {
        self.match_index
    }

    pub(crate) fn acked_round(&self) -> Round {
        self.acked_round
    }

    pub(crate) fn told_commit(&self) -> Index {
        self.told_commit
    }

    /// Notes that the follower is told the commit index `index`.
    pub(crate) fn note_told_commit(&mut self, index: Index) {
        self.told_commit = self.told_commit.max(index);
    }

    pub(crate) fn note_awaited(&mut self, index: Index) {
        self.awaited = self.awaited.max(index);
    }

    /// True if clients of the follower wait for an entry that it has not been told is committed.
    pub(crate) fn awaits_commit(&self) -> bool {
        self.awaited > self.told_commit
    }

    pub(crate) fn is_replicating(&self) -> bool {
        matches!(self.mode, Mode::Replicate { .. })
    }

    /// The snapshot on its way to the follower.
    pub(crate) fn snapshot_id(&self) -> Option<EntryId> {
        match &self.mode {
            Mode::Snapshot { sent, .. } => Some(*sent),
            Mode::Probe { .. } | Mode::Replicate { .. } => None,
        }
    }

    /// The index of the next entry to send. In `Snapshot`, the one after the snapshot.
    pub(crate) fn next_index(&self) -> Index {
        match &self.mode {
            Mode::Probe { next_index, .. } | Mode::Replicate { next_index, .. } => *next_index,
            Mode::Snapshot { sent, .. } => sent.index.max(self.match_index).next(),
        }
    }

    /// True if an append may be sent, for a leader whose log ends at `last`.
    pub(crate) fn wants_append(&self, last: Index, max_inflight_bytes: u64) -> bool {
        if self.reading {
            return false;
        }
        match &self.mode {
            Mode::Probe { waiting, .. } => !waiting,
            Mode::Replicate { next_index, inflight } => {
                *next_index <= last && inflight.bytes < max_inflight_bytes
            }
            Mode::Snapshot { .. } => false,
        }
    }

    /// True if the next append repeats a probe, and so only compares the logs.
    pub(crate) fn repeats_probe(&self) -> bool {
        matches!(self.mode, Mode::Probe { sent: Some(_), .. })
    }

    /// An append was sent: entries up to `last`, with `bytes` in total.
    pub(crate) fn on_sent(&mut self, last: Index, bytes: u64) {
        match &mut self.mode {
            // `next_index` stays: if this append is lost, the logs are compared at the same index again.
            Mode::Probe { waiting, sent, .. } => {
                *waiting = true;
                sent.get_or_insert((last, bytes));
            }
            Mode::Replicate { next_index, inflight } => {
                *next_index = last.next();
                inflight.push(last, bytes);
            }
            Mode::Snapshot { .. } => {}
        }
    }

    /// The follower's log equals the leader's up to `index`. The leader's log begins after `base`. Returns
    /// true if this is news.
    pub(crate) fn on_accepted(&mut self, index: Index, base: Index) -> bool {
        let news = index > self.match_index;
        self.contradicts_itself &= !news;
        self.behind_ticks = 0;
        self.match_index = self.match_index.max(index);
        let match_index = self.match_index;
        match &mut self.mode {
            Mode::Probe { .. } => self.replicate(),
            Mode::Replicate { next_index, inflight } => {
                inflight.free_to(match_index);
                *next_index = (*next_index).max(match_index.next());
            }
            // The log has everything after `base`, so the follower can go on without the snapshot.
            Mode::Snapshot { .. } if match_index >= base => self.replicate(),
            Mode::Snapshot { .. } => {}
        }
        news
    }

    /// The follower contradicts itself. One that has forgotten what it acknowledged does so at each
    /// heartbeat, so only the first time returns true.
    pub(crate) fn on_contradiction(&mut self) -> bool {
        !std::mem::replace(&mut self.contradicts_itself, true)
    }

    /// Begins to watch a new voter, which first has to get the log up to `goal`.
    pub(crate) fn begin_catching_up(&mut self, goal: Index) {
        self.catching_up = Some(CatchingUp {
            goal,
            elapsed: 0,
            done: false,
        });
    }

    /// Ends a round if the new voter has everything that the round was to bring. Returns true if it has
    /// thereby caught up.
    ///
    /// It has caught up if the round took no longer than an election timeout, since the next one would be at
    /// least as short, or if nothing was committed meanwhile.
    pub(crate) fn note_catching_up(&mut self, commit: Index, election_ticks: u32) -> bool {
        let match_index = self.match_index;
        let Some(round) = &mut self.catching_up else {
            return false;
        };
        if round.done || match_index < round.goal {
            return false;
        }
        if round.elapsed <= election_ticks || match_index >= commit {
            round.done = true;
        } else {
            (round.goal, round.elapsed) = (commit, 0);
        }
        round.done
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.catching_up.is_some_and(|round| round.done)
    }

    /// True if the follower is alive and acknowledges what it is sent within an election timeout.
    pub(crate) fn keeps_up(&self, election_ticks: u32) -> bool {
        self.is_there(election_ticks) && self.behind_ticks < election_ticks
    }

    /// The follower refused an append after `prev`. The logs agree up to `agree` at best.
    pub(crate) fn on_rejected(&mut self, prev: Index, agree: Index) {
        // A late answer to an earlier append must not send the leader back.
        let acts = match &self.mode {
            Mode::Probe { next_index, .. } => prev == next_index.prev(),
            Mode::Replicate { next_index, .. } => prev > self.match_index && prev < *next_index,
            Mode::Snapshot { .. } => false,
        };
        if acts {
            // At least one entry back, whatever the follower says: otherwise probing could go on for ever.
            self.probe(agree.next().min(prev));
        }
    }

    /// Looks for the point where the logs agree, starting before `next_index`.
    pub(crate) fn probe(&mut self, next_index: Index) {
        let next_index = next_index.max(self.match_index.next());
        self.mode = Mode::Probe {
            next_index,
            waiting: false,
            sent: None,
        };
    }

    /// Goes back to probing, but sends nothing before the follower's next sign of life.
    pub(crate) fn pause_probe(&mut self) {
        self.mode = Mode::Probe {
            next_index: self.match_index.next(),
            waiting: true,
            sent: None,
        };
    }

    /// The index after which the follower needs the log, if it was sent a snapshot and has yet to get those entries.
    pub(crate) fn needs_log_after(&self, election_ticks: u32) -> Option<Index> {
        let is_waited_for = self.snapshot_id().is_some() || self.is_active(election_ticks);
        let restored_to = self.restored_to.filter(|_| is_waited_for)?;
        Some(restored_to.max(self.match_index))
    }

    /// The leader has saved a snapshot. A follower that has not caught up by now must not keep the log for ever.
    pub(crate) fn on_snapshot_saved(&mut self) {
        self.restored_to = self.snapshot_id().map(|id| id.index);
    }

    pub(crate) fn snapshot(&mut self, sent: EntryId) {
        self.restored_to = Some(sent.index);
        self.mode = Mode::Snapshot {
            sent,
            is_delivered: false,
        };
    }

    /// The data of the snapshot has arrived. The follower has yet to install it.
    pub(crate) fn on_snapshot_delivered(&mut self) {
        if let Mode::Snapshot { is_delivered, .. } = &mut self.mode {
            *is_delivered = true;
        }
    }

    /// The leader has heard from it as a follower, whatever the message said (docs/internals/scenarios.md V8).
    pub(crate) fn on_heard(&mut self) {
        self.silent_ticks = 0;
        self.gone = false;
    }

    /// Its process was reported gone. The report may be wrong, so the leader only stops waiting for it and
    /// does not hand over to it.
    pub(crate) fn on_gone(&mut self) {
        self.gone = true;
    }

    /// True if the leader heard from it recently and its process was not reported gone since.
    pub(crate) fn is_there(&self, election_ticks: u32) -> bool {
        !self.gone && self.is_active(election_ticks)
    }

    /// True if the follower needs older data from this leader's disk before it can be sent new entries.
    pub(crate) fn waits_for_leader_disk(&self) -> bool {
        self.reading || self.snapshot_id().is_some()
    }

    /// A regular heartbeat is sent. Its answer will show whether an append was lost.
    pub(crate) fn expect_answer(&mut self) {
        self.retry_due = true;
    }

    /// The follower answered a heartbeat, so a probe may be sent again. Its log agrees up to `verified`, whatever its
    /// disk has. Returns true if an append seems lost.
    ///
    /// Only regular heartbeats count. Those for reads come far more often than a slow disk acknowledges, so
    /// their answers say nothing about loss.
    pub(crate) fn on_heartbeat_response(&mut self, round: Round, verified: Index) -> bool {
        self.acked_round = self.acked_round.max(round);
        if !std::mem::take(&mut self.retry_due) {
            return false;
        }
        match &mut self.mode {
            // The logs agree, though the acknowledgment waits for the link or the disk.
            Mode::Probe {
                next_index,
                sent: Some((last, bytes)),
                ..
            } if verified >= next_index.prev() => {
                let (next_index, mut inflight) = (last.next(), Inflight::default());
                inflight.push(*last, *bytes);
                self.mode = Mode::Replicate { next_index, inflight };
                true
            }
            Mode::Probe { waiting, .. } => {
                *waiting = false;
                false
            }
            Mode::Replicate { inflight, .. } => {
                std::mem::replace(&mut inflight.idle, true) && !inflight.sent.is_empty()
            }
            // The follower may have restarted since the snapshot arrived, and then owes no acknowledgment.
            Mode::Snapshot { sent, is_delivered } => {
                if *is_delivered {
                    let next_index = sent.index.next();
                    self.probe(next_index);
                }
                false
            }
        }
    }

    /// Counts a tick.
    pub(crate) fn on_tick(&mut self) {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        let owes = match &self.mode {
            Mode::Replicate { inflight, .. } => !inflight.sent.is_empty(),
            Mode::Probe { .. } | Mode::Snapshot { .. } => true,
        };
        self.behind_ticks = if owes {
            self.behind_ticks.saturating_add(1)
        } else {
            0
        };
        if let Some(round) = &mut self.catching_up {
            round.elapsed = round.elapsed.saturating_add(1);
        }
    }

    pub(crate) fn is_active(&self, election_ticks: u32) -> bool {
        self.silent_ticks < election_ticks
    }

    pub(crate) fn set_reading(&mut self, reading: bool) {
        self.reading = reading;
    }

    pub(crate) fn is_reading(&self) -> bool {
        self.reading
    }

    pub(crate) fn status(&self, election_ticks: u32) -> PeerStatus {
        PeerStatus {
            match_index: self.match_index,
            next_index: self.next_index(),
            mode: match &self.mode {
                Mode::Probe { .. } => PeerMode::Probe,
                Mode::Replicate { .. } => PeerMode::Replicate,
                Mode::Snapshot { .. } => PeerMode::Snapshot,
            },
            active: self.is_active(election_ticks),
        }
    }

    /// Bytes sent and not yet acknowledged.
    pub(crate) fn inflight_bytes(&self) -> u64 {
        match &self.mode {
            Mode::Replicate { inflight, .. } => inflight.bytes,
            Mode::Probe { .. } | Mode::Snapshot { .. } => 0,
        }
    }

    pub(crate) fn check(&self, last: Index) {
        assert!(
            self.match_index < self.next_index(),
            "progress: match index {} is not less than next index {}",
            self.match_index,
            self.next_index()
        );
        assert!(
            self.match_index <= last,
            "progress: match index {} is beyond the last log index {last}",
            self.match_index
        );
        if let Mode::Replicate { inflight, .. } = &self.mode {
            assert_eq!(
                inflight.bytes,
                inflight.sent.iter().map(|(_, bytes)| bytes).sum::<u64>(),
                "progress: in-flight byte counter does not match the total size of the in-flight entries"
            );
        }
    }

    fn replicate(&mut self) {
        let next_index = self.match_index.next();
        self.mode = Mode::Replicate {
            next_index,
            inflight: Inflight::default(),
        };
    }
}

impl Inflight {
    fn push(&mut self, last: Index, bytes: u64) {
        // An append that was sent a moment ago must not seem lost at the next answer to a heartbeat.
        self.idle &= !self.sent.is_empty();
        self.sent.push_back((last, bytes));
        self.bytes += bytes;
    }

    fn free_to(&mut self, index: Index) {
        while let Some((_, bytes)) = self.sent.pop_front_if(|(last, _)| *last <= index) {
            self.bytes -= bytes;
            self.idle = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Term;

    #[test]
    fn the_log_after_a_delivered_snapshot_is_kept_until_the_next_one_is_saved_or_the_follower_is_silent() {
        let (mut progress, index) = (Progress::new(Index(9)), Index(5));
        progress.snapshot(EntryId { index, term: Term(1) });
        progress.on_snapshot_saved();
        progress.on_snapshot_delivered();
        progress.probe(index.next());
        assert_eq!(progress.needs_log_after(2), Some(index));
        (0..3).for_each(|_| progress.on_tick());
        assert_eq!(progress.needs_log_after(2), None);
        progress.on_heard();
        progress.on_accepted(Index(7), index);
        assert_eq!(progress.needs_log_after(2), Some(Index(7)));
        progress.on_snapshot_saved();
        assert_eq!(progress.needs_log_after(2), None);
    }
}
