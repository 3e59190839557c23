//! Deprecated names from earlier releases.

use std::ops::Range;

use crate::{Keys, Turn};

impl Keys {
    /// The earlier name of [`Self::own_indexes`].
    #[deprecated(since = "0.2.2", note = "renamed to `own_indexes`")]
    pub fn own_places(&self, turn: Turn, width: u64) -> Range<u64> {
        self.own_indexes(turn, width)
    }
}
