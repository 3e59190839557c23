//! Restores the server's keyspace for a recovery.

use anyhow::anyhow;
use quorate::archive::{ArchiveConfig, Goal, Point};
use quorate_operations::recover::Restorer;
use quorate_operations::terminal::watch;
use quorate_server::{
    AccessRule, ArchiveRestore, Bump, HashCheck, REVISION_BUMP, Restore, RestoreError, ServerConfig,
};
use std::path::Path;
use std::sync::atomic::AtomicBool;

/// Writes the data directory of `member`, with a revision far above `floor`.
pub(super) struct KeyspaceRestorer {
    pub(super) member: ServerConfig,
    pub(super) floor: u64,
    pub(super) access: AccessRule,
}

impl Restorer for KeyspaceRestorer {
    fn backup(
        &self,
        archive: &ArchiveConfig,
        goal: Goal,
        stop: &AtomicBool,
    ) -> anyhow::Result<Option<Point>> {
        let restore = ArchiveRestore::new(archive.clone(), goal, Bump::BeyondClients, self.member.clone())
            .revision_floor(self.floor)
            .access(Some(self.access.clone()));
        match restore.run(&mut watch(stop), stop) {
            Ok((_, origin)) => Ok(origin.point),
            Err(RestoreError::Archive(error)) => Err(error.into()),
            Err(error) => Err(error.into()),
        }
    }

    fn file(&self, path: &Path, stop: &AtomicBool) -> anyhow::Result<()> {
        let restore = Restore {
            file: path.to_owned(),
            check: HashCheck::Required,
            bump_revision: REVISION_BUMP,
            mark_compacted: true,
            member: self.member.clone(),
        };
        let mut checked = restore.check()?;
        checked.set_revision_floor(self.floor);
        checked.set_access(self.access.clone());
        checked.write(stop)?;
        Ok(())
    }

    fn directory(&self, from: &Path) -> anyhow::Result<()> {
        quorate_server::rebuild(from, &self.member, self.floor, &self.access).map_err(|error| anyhow!(error))
    }
}
