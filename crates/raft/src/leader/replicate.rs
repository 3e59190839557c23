//! Sends the leader's log to a follower (paper §5.3).
//!
//! - New entries follow what was sent before, or the logs are compared first; `progress` knows which.
//! - A witness is sent entries without the bytes of commands.
//! - Entries that are not in memory are read from the disk by the caller, which reports them later.

use crate::core::Core;
use crate::entry::{Entry, LogSlice};
use crate::io::{Purpose, ReadLog};
use crate::leader::progress::Progress;
use crate::log::EntryBatch;
use crate::members::membership::MemberKind;
use crate::message::{AppendEntries, Message};
use crate::types::{EntryId, Index, NodeId};

/// A follower, and the part of the log that it is to have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replica {
    pub(crate) peer: NodeId,
    pub(crate) kind: MemberKind,
    /// The last index to send.
    pub(crate) last: Index,
}

/// Sends the next entries, or asks for the disk read or the snapshot that must come first. Returns true if
/// more entries may follow at once.
pub(crate) fn send_append(core: &mut Core, to: Replica, progress: &mut Progress) -> bool {
    let from = progress.next_index();
    // The entry before the next one was compacted, so the follower could not check that the logs agree.
    if core.log.term_at(from.prev()).is_none() {
        progress.snapshot(core.log.snapshot().id);
        core.send_snapshot(to.peer, to.kind);
        return false;
    }
    let max_bytes = core.config.limits.max_message_bytes;
    // Probing compares the logs even if there is nothing new to send.
    if from > to.last || progress.repeats_probe() {
        send_entries(core, to, progress, EntryBatch::default());
        return false;
    }
    match core.log.window_entries(from, to.last, max_bytes) {
        Some(batch) => {
            send_entries(core, to, progress, batch);
            true
        }
        None => {
            progress.set_reading(true);
            core.read_log(ReadLog {
                purpose: Purpose::Replicate(to.peer),
                from,
                to: to.last,
                max_bytes,
            });
            false
        }
    }
}

/// Sends entries that follow those that the follower was sent before.
pub(crate) fn send_entries(core: &mut Core, to: Replica, progress: &mut Progress, batch: EntryBatch) {
    let prev_index = progress.next_index().prev();
    // The entry may have been compacted while those after it were read. `send_append` then sends a snapshot.
    let Some(prev_term) = core.log.term_at(prev_index) else {
        return;
    };
    let EntryBatch { entries, bytes } = match to.kind {
        MemberKind::Full => batch,
        MemberKind::Witness => Vec::from_iter(batch.entries.iter().map(Entry::stripped)).into(),
    };
    let slice = LogSlice::new(EntryId::new(prev_index, prev_term), entries)
        .expect("entries read from the log should be contiguous");
    let commit = core.log.commit_index();
    progress.on_sent(slice.last().index, bytes);
    progress.note_told_commit(commit.min(slice.last().index));
    core.send(to.peer, Message::AppendEntries(AppendEntries { slice, commit }));
}

/// Asks a follower to compare its log with this one at `index`. Returns false if that entry was compacted.
pub(crate) fn compare(core: &mut Core, peer: NodeId, index: Index) -> bool {
    let Some(term) = core.log.term_at(index) else {
        return false;
    };
    let slice =
        LogSlice::new(EntryId::new(index, term), Vec::new()).expect("an empty log slice should be valid");
    let commit = core.log.commit_index();
    core.send(peer, Message::AppendEntries(AppendEntries { slice, commit }));
    true
}

/// Tells a follower the commit index if that is news, so that it can apply entries without waiting for the next
/// heartbeat.
pub(crate) fn tell_commit(core: &mut Core, peer: NodeId, progress: &mut Progress) {
    if !progress.is_replicating() {
        return;
    }
    // A follower's clients should not wait for its disk if a quorum has the entries without it.
    let limit = if progress.awaits_commit() {
        progress.next_index().prev()
    } else {
        progress.match_index()
    };
    let commit = core.log.commit_index().min(limit);
    if commit <= progress.told_commit() {
        return;
    }
    progress.note_told_commit(commit);
    if commit <= progress.match_index() {
        core.send(peer, Message::Commit(commit));
    } else {
        // `Commit` also asserts that the follower has acknowledged the entries. An empty append does not: the
        // follower checks that it has them. If the entry was compacted, a later heartbeat carries the index.
        compare(core, peer, commit);
    }
}
