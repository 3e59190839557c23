//! The contents of an entry of the log: a proposal, or a leader's work on leases.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    Command, DecodeError, Error, Keyspace, LeaseCheckpoint, LeaseEpoch, LeaseId, Proposal, RevokeCause, wire,
};

/// The contents of one entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogEntry {
    /// One command.
    Proposal(Proposal),
    /// Leases that have expired, each with the epoch that expired. They end one after the other, each in a revision
    /// of its own, as by [`Command::expiry`].
    Expiries(Vec<(LeaseId, LeaseEpoch)>),
    /// A checkpoint, for [`Keyspace::apply_checkpoint`]. Earlier releases read it as a renewal of no leases.
    Checkpoint(LeaseCheckpoint),
}

impl LogEntry {
    /// Encodes the entry.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Self::Proposal(proposal) => proposal.encode(),
            Self::Expiries(expired) => wire::encode_expiries(expired),
            Self::Checkpoint(checkpoint) => wire::encode_checkpoint(*checkpoint),
        }
    }

    /// Decodes the output of [`Self::encode`] or of [`Proposal::encode_with_nonce`]. Keys and values share the memory
    /// of `bytes`.
    ///
    /// # Errors
    /// Any bytes that are not an entry of a known format.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        wire::decode_entry(bytes)
    }
}

impl Command {
    /// The command that ends an expired lease, unless it was renewed after this epoch.
    #[must_use]
    pub fn expiry((id, epoch): (LeaseId, LeaseEpoch)) -> Self {
        let cause = RevokeCause::Expired { epoch };
        Self::LeaseRevoke { id, cause }
    }
}

impl Keyspace {
    /// Applies the checkpoint at this index of the log. Call [`crate::LeaseClock::observe_checkpoint`] next.
    pub fn apply_checkpoint(&mut self, index: u64, checkpoint: LeaseCheckpoint) {
        self.leases.apply_checkpoint(index, checkpoint);
    }

    /// Applies the entry at this index of the log, where no client, watcher or clock waits for its effects.
    ///
    /// # Errors
    /// [`Error::StorageFailed`]. A command that is refused is no error here.
    pub fn replay(&mut self, index: u64, entry: LogEntry) -> Result<(), Error> {
        let mut apply = |proposal: Proposal| match self.apply_deferring(proposal).0.result {
            Err(error @ Error::StorageFailed(_)) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        };
        match entry {
            LogEntry::Proposal(proposal) => apply(proposal),
            LogEntry::Expiries(expired) => {
                let mut commands = expired.into_iter().map(Command::expiry);
                commands.try_for_each(|command| apply(command.into()))
            }
            LogEntry::Checkpoint(checkpoint) => {
                self.apply_checkpoint(index, checkpoint);
                Ok(())
            }
        }
    }
}

/// A duration in whole milliseconds, rounded down.
pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
