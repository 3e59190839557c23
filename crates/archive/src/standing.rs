//! Reads from the backup whether a cluster owns the location, has been given it, or has been replaced.
//!
//! A *lineage* is one cluster's history in the backup, and its *tip* is its last chunk. A [takeover](crate::takeover)
//! closes a lineage with a chunk that names a *successor*.
//!
//! # Invariants
//!
//! - Only a readable closing chunk shows a replacement. A location that is unreachable, empty, encrypted with another
//!   key or filled with an unrelated backup therefore stops no cluster.
//! - A starting member and a running one apply the same rule.

use quorate_node::recovery::Successor;
use quorate_node::startup::{BackupAnswer, BackupCheck, Claimant};

use crate::archive::Tip;
use crate::{Archive, ArchiveError};

impl Archive {
    /// Compares the backup with the data of a member that is about to start. Downloads one chunk of each lineage.
    ///
    /// # Errors
    /// Returns an error if the backup location cannot be read, or the keys cannot decrypt its newest lineage.
    #[doc(hidden)]
    pub fn answer(&self, check: &BackupCheck) -> Result<BackupAnswer, ArchiveError> {
        let BackupCheck::Start(claimant) = check else {
            let is_empty = self.sources()?.is_empty();
            return Ok(if is_empty {
                BackupAnswer::Nothing
            } else {
                BackupAnswer::Exists
            });
        };
        let tips = self.tips(&self.lineages()?)?;
        if is_replaced(&tips, claimant) {
            return Ok(BackupAnswer::Replaced);
        }
        if let Some(Err(error)) = tips.first().map(|tip| &tip.newest_readable)
            && !matches!(error, ArchiveError::Damaged(_))
        {
            return Err(error.clone());
        }

        // If a clone has written one of the open lineages, the members may be continuing another.
        let own = tips.iter().filter(|tip| is_written_by(tip, claimant));
        let current = own.enumerate().filter(|(age, tip)| *age == 0 || tip.is_open);
        let ends = current.filter_map(|(_, tip)| Some(tip.object()?.last()));
        Ok(ends.min().map_or(BackupAnswer::Nothing, BackupAnswer::Committed))
    }
}

/// True if a takeover has given the location to another cluster. `tips` is sorted newest first.
pub(crate) fn is_replaced(tips: &[Tip], claimant: &Claimant) -> bool {
    // A leader of release 0.2.3 does not stop, and starts another lineage.
    let mut own_chunks = tips
        .iter()
        .filter(|tip| is_written_by(tip, claimant))
        .filter_map(Tip::object);
    if own_chunks.any(|chunk| matches!(chunk.successor, Some(Successor::Recovery(_)))) {
        return true;
    }

    let is_involved = |tip: &Tip| is_written_by(tip, claimant) || names(tip, claimant);
    let Some(position) = tips.iter().position(is_involved) else {
        return false;
    };
    let (newer, tip) = (&tips[..position], &tips[position]);
    let newer = || newer.iter().filter_map(Tip::object);
    // A takeover has come before this cluster could start its next lineage, or has found that one corrupt.
    if !tip.is_open && newer().any(|chunk| chunk.successor.is_some()) {
        return true;
    }
    if names(tip, claimant) {
        return false;
    }
    let chunk = tip.object().expect("the writer was read from this chunk");
    // Releases before 0.3.0 name no successor when they close another cluster's lineage.
    let has_unnamed_successor = !tip.is_open
        && !chunk.watches_for_claims
        && newer().any(|chunk| chunk.writer.cluster != claimant.cluster);
    chunk.successor.is_some() || has_unnamed_successor
}

/// True if `tip` is a closing chunk that gives the location to `claimant`.
pub(crate) fn names(tip: &Tip, claimant: &Claimant) -> bool {
    match tip.object().and_then(|chunk| chunk.successor) {
        Some(Successor::Cluster(cluster)) => cluster == claimant.cluster,
        Some(Successor::Recovery(nonce)) => Some(nonce) == claimant.recovery,
        None => false,
    }
}

fn is_written_by(tip: &Tip, claimant: &Claimant) -> bool {
    tip.object().is_some_and(|chunk| {
        let writer = &chunk.writer;
        let shares_directory = |known: &Vec<_>| writer.directories.iter().any(|id| known.contains(id));
        writer.cluster == claimant.cluster && claimant.directories.as_ref().is_none_or(shares_directory)
    })
}
