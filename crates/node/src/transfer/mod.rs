//! The transfer of snapshots between members, as state machines from frame to frame.
//!
//! A [`Sender`] and a [`Receiver`] read and write their disks, and decide everything. Their owner only carries their
//! frames over a stream that keeps the order, and tells them when it breaks.
//!
//! ```text
//! a whole snapshot            one with a list of segments     on request, before either
//! SnapshotOffer    ->         ListOffer     ->                <-  Fetch::Snapshot
//! <-  SnapshotResume          <-  Fetch       } repeated
//! SnapshotChunk... ->         Fetched       ->}
//! <-  SnapshotDone            <-  SnapshotDone
//! ```
//!
//! - The sender [answers ahead](Sender::answer_ahead) of the requests that it can predict, which hides the round trips.
//! - The receiver's core hears of a snapshot once all of it is durable.
//! - A transfer that breaks is resumed, but only from the same file of the same sender.
//! - A newer offer replaces the transfer under way, so nobody waits for a sender that is gone. The
//!   exception is a member that does not vote yet: it finishes a former leader's transfer while that makes progress.
//! - A damaged file is replaced by a new snapshot. A record that no member has holds up nothing: it travels as lost.
//!
//! A node that needs a snapshot or a record because its own is damaged runs a [`Search`] for it.
//!
//! Left out: threads, connections and clocks.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "a frame that is not expected ends the stream, whichever it is"
)]

mod pipeline;
mod receiver;
mod search;
mod sender;

use std::collections::VecDeque;
use std::io;

use quorate_raft::{Configuration, Envelope, NodeId};
use quorate_segments::Position;

use crate::codec::frame::FETCH_BYTES;
use crate::codec::{Frame, Refusal};
use crate::storage::{Snapshots, StorageError};
pub use receiver::{Received, Receiver, Stream};
pub use search::{Answer, Goal, Next, Outcome, Search};
pub use sender::{Out, Sender, Sent};

/// The reason why a transfer does not go on. Its stream is closed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The other end has refused the offer or the request.
    #[error("rejected by the peer: {0}")]
    Refused(Refusal),
    /// The other end does not keep to the protocol.
    #[error("unexpected {0} frame")]
    Unexpected(&'static str),
    /// A frame could not be sent.
    #[error(transparent)]
    Broken(io::Error),
    /// The snapshot that is being sent is damaged. The owner must have a new one made.
    #[error("the snapshot must be recreated before it can be sent: {0}")]
    Damaged(io::Error),
    /// The sender has sent a wrong or oversized part.
    #[error(transparent)]
    Wrong(StorageError),
    /// The receiver's disk has failed. The node must stop.
    #[error(transparent)]
    Disk(StorageError),
}

/// Answers [`Fetch::Copies`](crate::codec::Fetch::Copies) of the peer `from`.
#[must_use]
pub fn copies(snapshots: &Snapshots, members: &Configuration, from: NodeId, positions: &[Position]) -> Frame {
    // A node that knows no members admits anybody, and a removed member may still be connected.
    Frame::Fetched(match members.is_member(from) {
        true => snapshots.copies(positions, FETCH_BYTES),
        false => Vec::new(),
    })
}

/// Carries all frames of a transfer between two members in one process. An answer has about `budget` bytes. Returns the
/// message of [`Received::Complete`].
///
/// # Errors
/// If either end gives up.
pub fn carry(
    sender: &mut Sender,
    receiver: &mut Receiver,
    stream: Stream,
    budget: usize,
) -> Result<Envelope, TransferError> {
    fn queue(frames: &mut VecDeque<Frame>) -> impl FnMut(Frame) -> io::Result<()> {
        |frame| {
            frames.push_back(frame);
            Ok(())
        }
    }
    let mut run = || {
        let mut frames = VecDeque::new();
        sender.offer(&mut queue(&mut frames))?;
        while let Some(frame) = frames.pop_front() {
            match receiver.on_frame(stream, frame)? {
                Received::Waiting => {}
                Received::Ask(frame) => _ = sender.on_frame(frame, budget, &mut queue(&mut frames))?,
                Received::Complete(announcement) => return Ok(announcement),
                Received::Refuse(refusal) => return Err(TransferError::Refused(refusal)),
            }
        }
        Err(TransferError::Broken(io::ErrorKind::UnexpectedEof.into()))
    };
    let carried = run();
    receiver.on_closed(stream);
    carried
}

fn unexpected(frame: Frame) -> TransferError {
    match frame {
        Frame::Refusal(refusal) => TransferError::Refused(refusal),
        other => TransferError::Unexpected(other.name()),
    }
}
