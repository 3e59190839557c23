//! The stream of the changes that a state machine publishes.
//!
//! - Changes are numbered from 1, alike on all members, so a subscriber can resume on any of them.
//! - All subscribers read one bounded list. A slow one holds no memory, and is told when it has fallen too far behind.

use quorate_node::encoding::decode_whole;
use quorate_node::supervisor::Forgotten;

use crate::error::Stopped;
use crate::machine::{Machine, Publishes};
use crate::replica::Replica;

/// A subscription to the changes that a machine [publishes](crate::Context::publish). Like every handle, it keeps its
/// node running.
#[derive(derive_more::Debug)]
#[debug("Changes {{ position: {position:?}, .. }}")]
pub struct Changes<M: Machine> {
    replica: Replica<M>,
    position: u64,
}

/// The reason why a subscription has no next change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangesError {
    /// The subscriber is too far behind, or has seen changes that a restore from a backup has undone.
    #[error(
        "the changes after this position are not kept: note `last_change`, read the state, and subscribe from there"
    )]
    Forgotten,
    /// Another version of the program has published a change that this one cannot read. The next call goes on after it.
    #[error("change {number} cannot be read: {problem}")]
    Unreadable {
        /// The number of the change.
        number: u64,
        /// The cause.
        problem: String,
    },
    /// The node stopped. Subscribe on another one, after [`Changes::position`].
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl<M: Machine + Publishes> Replica<M> {
    /// Subscribes to the changes after the one numbered `after`. Zero means all since the first, and [`Self::last_change`] only
    /// new ones.
    #[must_use]
    pub fn changes(&self, after: u64) -> Changes<M> {
        Changes {
            replica: self.clone(),
            position: after,
        }
    }

    /// The number of the last change that this node has applied. Zero if there was none.
    #[must_use]
    pub fn last_change(&self) -> u64 {
        let supervision = self.shared.supervision.as_ref();
        supervision.map_or(0, |supervision| supervision.notices.last_change())
    }
}

impl<M: Machine + Publishes> Changes<M> {
    /// Waits for the next change, and returns it with its number. Dropping the future loses none.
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
        let change = decode_whole(&bytes).map_err(|problem| ChangesError::Unreadable { number, problem })?;
        Ok((number, change))
    }

    /// The number of the last change that was returned.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }
}
