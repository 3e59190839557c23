//! The stream of the changes that a state machine publishes.
//!
//! - Changes are numbered from 1, alike on all members, so a subscriber can resume on any of them.
//! - All subscribers read one bounded list. A slow one holds no memory, and is told when it has fallen too far behind.

use quorate_node::application::encoding::decode_whole;
use quorate_node::application::supervisor::Forgotten;

use crate::error::Stopped;
use crate::machine::{Machine, Publishes};
use crate::replica::Replica;

/// A subscription to the change events that a state machine [publishes](crate::Context::publish).
///
/// A subscription holds a handle to its node, so the node keeps running even if all other handles are
/// dropped.
#[derive(derive_more::Debug)]
#[debug("Changes {{ position: {position:?}, .. }}")]
pub struct Changes<M: Machine> {
    replica: Replica<M>,
    position: u64,
}

/// An error returned by [`Changes::next`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangesError {
    /// The requested changes are not available. Either the subscriber fell behind the retained history, or
    /// the cluster was restored from a backup that predates the subscriber's position.
    #[error(
        "the requested changes are no longer available; call `last_change`, read the current state, then \
         subscribe again from the position that `last_change` returned"
    )]
    Forgotten,
    /// The change was published by another version of the application and cannot be decoded. The next call
    /// skips this change.
    #[error("failed to decode change {number}: {problem}")]
    Unreadable {
        /// The sequence number of the change.
        number: u64,
        /// The decoding error.
        problem: String,
    },
    /// The node has stopped. To resume, subscribe on another node and pass [`Changes::position`] as the
    /// starting point.
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl<M: Machine + Publishes> Replica<M> {
    /// Subscribes to changes with a sequence number greater than `after`.
    ///
    /// Pass 0 to start from the first change, or [`Self::last_change`] to receive only new changes.
    #[must_use]
    pub fn changes(&self, after: u64) -> Changes<M> {
        Changes {
            replica: self.clone(),
            position: after,
        }
    }

    /// Returns the sequence number of the last change applied on this node, or 0 if no change has been
    /// published.
    #[must_use]
    pub fn last_change(&self) -> u64 {
        let supervision = self.shared.supervision.as_ref();
        supervision.map_or(0, |supervision| supervision.notices.last_change())
    }
}

impl<M: Machine + Publishes> Changes<M> {
    /// Waits for the next change and returns its sequence number and value.
    ///
    /// This method is cancel safe: dropping the future does not lose a change.
    ///
    /// # Errors
    /// See [`ChangesError`].
    pub async fn next(&mut self) -> Result<(u64, M::Change), ChangesError> {
        let position = self.position;
        let (number, bytes) = loop {
            let supervision = self.replica.shared.supervision.as_ref();
            match supervision.map_or(Ok(None), |supervision| supervision.notices.change_after(position)) {
                Ok(Some(change)) => break change,
                Ok(None) => {
                    self.replica
                        .wait_for_progress(|(_, last)| *last > position)
                        .await?
                }
                Err(Forgotten) => return Err(ChangesError::Forgotten),
            }
        };
        self.position = number;
        let change = decode_whole(&bytes).map_err(|error| ChangesError::Unreadable {
            number,
            problem: error.to_string(),
        })?;
        Ok((number, change))
    }

    /// Returns the sequence number of the last change that this subscription delivered.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }
}
