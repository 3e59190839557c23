//! Creates the data directory of a member of a new cluster from a continuous backup.

use std::sync::atomic::AtomicBool;

use quorate::archive::{ArchiveConfig, Goal, Scratch, Watch};
use quorate_backup::{Archived, Origin};
use quorate_kv::RevisionBump;

use super::{
    AccessRule, RestoreError, Restored, Salt, Staging, StoredKeyspace, ancestry_after, begin_cluster, bump,
    conclude, stage,
};
use crate::config::ServerConfig;
use crate::remedy::REVISION_BUMP;

/// The options of a restore from a continuous backup. An earlier state gets the newest users and roles in the backup.
#[derive(Clone, Debug)]
pub struct ArchiveRestore {
    archive: ArchiveConfig,
    goal: Goal,
    bump: Bump,
    revision_floor: u64,
    access: Option<AccessRule>,
    member: ServerConfig,
}

/// The change of the revision in a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bump {
    /// The revision is raised as by [`Restore`](super::Restore), and again by the same
    /// number until it is at least half of that above all that the backup has ever held.
    By {
        /// The number to add.
        revisions: u64,
        /// True if all earlier revisions are marked as compacted.
        mark_compacted: bool,
    },
    /// It is raised above all that clients can have seen, and their watches start over. Several members
    /// cannot pass the revisions of an earlier restore that has never written to the backup.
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
            revision_floor: 0,
            access: None,
            member,
        }
    }

    /// Makes the bump also pass `revision`, which clients may have seen although it is not in the backup.
    #[must_use]
    pub fn revision_floor(mut self, revision: u64) -> ArchiveRestore {
        self.revision_floor = revision;
        self
    }

    /// Selects the users and roles of the new cluster. With `None`, they are the newest ones in the backup.
    #[doc(hidden)]
    #[must_use]
    pub fn access(mut self, rule: Option<AccessRule>) -> ArchiveRestore {
        self.access = rule;
        self
    }

    /// Creates the data directory. It blocks, and gives up
    /// if `watch` says so while it reads, or if `stop` is set while it writes.
    ///
    /// # Errors
    /// See [`RestoreError`]. If it fails, no restored data is left in the data directory.
    #[inline(never)]
    pub fn run(&self, watch: &mut Watch<'_>, stop: &AtomicBool) -> Result<(Restored, Origin), RestoreError> {
        let archive = self.archive.open()?;
        let staging = stage(&self.member)?;
        let written = self.write(&archive, &staging, watch, stop);
        conclude(staging, written, stop)
    }

    fn write(
        &self,
        archive: &quorate::archive::Archive,
        staging: &Staging,
        watch: &mut Watch<'_>,
        stop: &AtomicBool,
    ) -> Result<(Restored, Origin), RestoreError> {
        let path = staging.path();
        let scratch = Scratch::within(&path).map_err(|source| RestoreError::Io { path, source })?;
        let mut archived = Archived::read(archive, self.goal, &scratch, watch)?;
        let restored_access = archived.state.access();
        if let Some(rule) = &self.access {
            archived.state.set_access(rule.apply(restored_access.clone()));
        } else if let Some(warning) = archived.keep_latest_access(archive, self.goal, &scratch, watch) {
            tracing::warn!("{warning}");
        }

        let bump = self.revision_bump(&archived);
        let mut salt = Salt::of_state(archived.source, &archived.state, bump);
        // The users can change between two members' restores. Those members must then refuse each other.
        let access = archived.state.access();
        if access != restored_access {
            salt = salt.with_access(&access);
        }
        let ancestry = ancestry_after(archived.state.position());
        let restored = begin_cluster(staging, &self.member, &salt, ancestry, |segments| {
            let keyspace = archived.state.store(bump, &segments, stop)?;
            Ok(StoredKeyspace { keyspace, orphans: 0 })
        })?;
        Ok((restored, archived.origin))
    }

    /// Computes how far the revision of the restored state is raised.
    fn revision_bump(&self, archived: &Archived) -> RevisionBump {
        let ahead = archived
            .highest_revision
            .max(self.revision_floor)
            .saturating_sub(archived.state.revision().unsigned_abs());
        let step = match self.bump {
            Bump::By {
                revisions,
                mark_compacted,
            } => RevisionBump {
                by: revisions,
                compact: mark_compacted,
            },
            // Each later lineage may have begun with such a jump, and its end may be damaged.
            Bump::BeyondClients => RevisionBump {
                by: REVISION_BUMP.saturating_mul(archived.later_lineages + 1),
                compact: true,
            },
        };

        let mut by = bump::multiple_beyond(ahead, step.by);

        let is_single_member = self.member.initial_cluster.iter().count() < 2;
        if self.bump == Bump::BeyondClients && is_single_member {
            // An earlier restore may have served clients, and been lost before it wrote to the backup. It has made
            // fewer than one write a microsecond. Several members cannot go by their clocks, because they must agree.
            let since = archived.time.elapsed().unwrap_or_default();
            by = by.saturating_add(since.as_micros().try_into().unwrap_or(u64::MAX));
        }
        RevisionBump { by, ..step }
    }
}
