//! Deprecated items that `quorate-server` exports for programs written against earlier releases.

#![allow(deprecated)]

use std::path::Path;

use crate::{Losses, OfflineState, OfflineStateError};

/// Selects the log entries that [`OfflineState::read`] applies.
// This cannot be an alias of `quorate::backup::Entries`, whose default is `Committed`. A program that passes the
// default would still compile, but its backups could omit acknowledged writes.
#[deprecated(
    since = "0.2.2",
    note = "use `quorate_server::offline::Entries`, whose default is `Committed` instead of `All`"
)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Entries {
    /// All entries, including those that are not known to be committed.
    #[default]
    All,
    /// Only entries that are known to be committed.
    Committed,
}

impl OfflineState {
    /// Reads the data directory of a stopped member.
    ///
    /// # Errors
    /// See [`OfflineStateError`].
    #[deprecated(
        since = "0.2.2",
        note = "use `load`, and replace a default `Entries` with `Entries::All`"
    )]
    pub fn read(
        data_dir: &Path,
        entries: Entries,
        losses: Losses,
    ) -> Result<OfflineState, OfflineStateError> {
        let entries = match entries {
            Entries::All => quorate::backup::Entries::All,
            Entries::Committed => quorate::backup::Entries::Committed,
        };
        OfflineState::load(data_dir, entries, losses)
    }
}
