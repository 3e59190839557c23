//! Writes restored data as the data directory of a new cluster. Every restore, of the server or of an application, and
//! every recovery ends here.
//!
//! # Invariants
//!
//! - The data is written only to a [`Staging`] directory, so no node can start from a part of it.
//! - The data never becomes visible without its [`Ancestry`], by which the members of the old cluster are refused.

use std::io;

use quorate_node::storage::ancestry::Ancestry;
use quorate_segments::Segments;
use quorate_wal::OsDisk;

use super::Staging;
use crate::config::Config;
use crate::error::StartError;
use crate::storage::{self, Beginning, StateChunks};
use crate::threads;

/// The metadata of a restored cluster.
pub struct Restoration<'a> {
    /// The log position of its first snapshot, and the options of its segments.
    pub beginning: Beginning,
    /// The clusters that it replaces. [`Ancestry::first_entry`] is taken from `beginning`.
    pub ancestry: Ancestry,
    /// The names and contents of the program's own metadata files.
    pub files: &'a [(&'a str, &'a [u8])],
}

impl Staging {
    /// Writes the directory of the node that `config` describes. `fill` stores the records and returns the snapshot. It
    /// may set [`Ancestry::first_revision`], and is not called on a witness.
    ///
    /// # Errors
    /// Fails if the settings are invalid, or if `fill` or a write fails.
    pub fn install<'a>(
        &self,
        config: &Config,
        restoration: Restoration<'_>,
        fill: impl FnOnce(Segments, &mut Ancestry) -> io::Result<StateChunks<'a>>,
    ) -> Result<(), StartError> {
        config.refuse_joining()?;
        let config = config.clone().data_dir(self.path());
        let mut ancestry = Ancestry {
            first_entry: restoration.beginning.id,
            ..restoration.ancestry
        };
        threads::bootstrap(&config, restoration.files, restoration.beginning, |segments| {
            fill(segments, &mut ancestry)
        })?;

        let name = config.data_dir.display().to_string();
        let directory = OsDisk::open(&config.data_dir).map_err(|error| storage::failed(&name, error))?;
        Ok(ancestry.write(&directory).map_err(|error| error.within(&name))?)
    }
}
