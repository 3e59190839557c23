//! Creates the data directory of a member of a new cluster from a continuous backup, by way of a file in etcd's format.

use std::fs::File;
use std::io::BufWriter;
use std::sync::atomic::AtomicBool;

use quorate::archive::{ArchiveConfig, Goal, Scratch, Watch};
use quorate_backup::{Archived, HashCheck, Origin};

use super::staging::{Staging, at};
use super::{Restore, RestoreError, Restored};
use crate::config::ServerConfig;
use crate::remedy::REVISION_BUMP;

/// The options of a restore from a continuous backup.
#[derive(Clone, Debug)]
pub struct ArchiveRestore {
    archive: ArchiveConfig,
    goal: Goal,
    bump: Bump,
    member: ServerConfig,
}

/// The change of the revision in a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bump {
    /// The revision is raised as by [`Restore::bump_revision`] and [`Restore::mark_compacted`], and again by the same
    /// number until it is at least half of that above all that the backup has ever held.
    By {
        /// The number to add.
        revisions: u64,
        /// True if all earlier revisions are marked as compacted.
        mark_compacted: bool,
    },
    /// It is raised above all that clients can have seen, and their watches start over.
    BeyondClients,
}

impl ArchiveRestore {
    /// The restore of one member. Of its configuration only the name, the data directory and the initial cluster are used.
    #[must_use]
    pub fn new(archive: ArchiveConfig, goal: Goal, bump: Bump, member: ServerConfig) -> ArchiveRestore {
        ArchiveRestore {
            archive,
            goal,
            bump,
            member,
        }
    }

    /// Creates the data directory. It blocks, and gives up
    /// if `watch` says so while it reads, or if `stop` is set while it writes.
    ///
    /// # Errors
    /// See [`RestoreError`]. If it fails, the data directory is missing or empty, as it was.
    #[inline(never)]
    pub fn run(&self, watch: &mut Watch<'_>, stop: &AtomicBool) -> Result<(Restored, Origin), RestoreError> {
        self.member.check_members()?;
        let archive = self.archive.open()?;
        let staging = Staging::begin(&self.member.data_dir)?;
        let scratch = Scratch::within(&staging.path()).map_err(at(&staging.path()))?;
        let values = Scratch::at(scratch.path().join("values")).map_err(at(scratch.path()))?;
        let archived = Archived::read(&archive, self.goal, &values, watch)?;
        let file = scratch.path().join("backup.db");
        let written = File::create(&file).and_then(|out| archived.state.write(BufWriter::new(out)));
        written.map_err(at(&file))?;
        let ahead = archived
            .highest_revision
            .saturating_sub(archived.state.revision().unsigned_abs());
        // The index and the disk are needed for the next copy.
        drop((archived.state, values));
        let (step, mark_compacted) = match self.bump {
            Bump::By {
                revisions,
                mark_compacted,
            } => (revisions, mark_compacted),
            // Each later lineage may have begun with such a jump, and its end may be damaged.
            Bump::BeyondClients => (REVISION_BUMP.saturating_mul(archived.later_lineages + 1), true),
        };
        // Whole multiples give all members the same result, even if the old cluster writes between their restores.
        let needed = ahead.saturating_add(step / 2).max(1);
        let bump_revision = needed.checked_next_multiple_of(step).unwrap_or(step);
        let restore = Restore {
            file,
            check: HashCheck::Required,
            bump_revision,
            mark_compacted,
            member: self.member.clone(),
        };
        let restored = restore
            .read()?
            .after(archived.predecessor)
            .write_to(&staging, stop)?;
        drop(scratch);
        staging.finish()?;
        Ok((restored, archived.origin))
    }
}
