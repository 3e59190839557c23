//! The steps of `recover` that need an application's state machine. An application's revision is its Raft log index.

use super::Member;
use crate::cluster_file::join_address;
use crate::recover::{DataKind, Program, Restorer};
use crate::terminal::watch;
use anyhow::anyhow;
use quorate::Machine;
use quorate::archive::{ArchiveConfig, Goal, Point};
use quorate::backup::BackupError;
use quorate::managed::Rebuilder;
use quorate::recovery::{Data, ExecuteOptions, LocalMember, Survey};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

impl<M: Machine> Program for Member<M> {
    fn local_member(&self) -> LocalMember {
        LocalMember::managed(&self.managed, &self.config)
    }

    fn description(&self) -> String {
        let address = join_address(&self.file.peer.host, self.file.peer.port);
        format!(
            "member {:?} at {address} ({})",
            self.name(),
            self.config.data_dir.display()
        )
    }

    fn data_kind(&self) -> DataKind {
        DataKind::Application
    }

    fn describe_file(&self, path: &Path) -> anyhow::Result<Data> {
        Ok(quorate::backup::verify(path)?.describe())
    }

    fn revision_in(&self, _: &Path, data: &Data) -> Option<u64> {
        Some(data.last()?.index.0)
    }

    fn restorer(&self, into: &Path, floor: u64) -> anyhow::Result<impl Restorer> {
        Ok(StateRestorer {
            rebuilder: self.rebuilder()?,
            into: into.to_owned(),
            floor,
        })
    }

    fn execute_options(&self, _: &Survey) -> anyhow::Result<ExecuteOptions> {
        let mut options = ExecuteOptions::default();
        options.builder = Some(self.rebuilder()?.builder());
        Ok(options)
    }
}

impl<M: Machine> Member<M> {
    fn rebuilder(&self) -> anyhow::Result<Rebuilder<M>> {
        let machine = self.machine.clone();
        Ok(self.managed.rebuilder(&self.config, move || machine.create())?)
    }
}

struct StateRestorer<M> {
    rebuilder: Rebuilder<M>,
    into: PathBuf,
    floor: u64,
}

impl<M: Machine> Restorer for StateRestorer<M> {
    fn backup(
        &self,
        archive: &ArchiveConfig,
        goal: Goal,
        stop: &AtomicBool,
    ) -> anyhow::Result<Option<Point>> {
        match self
            .rebuilder
            .restore_backup(archive, goal, &self.into, self.floor, &mut watch(stop))
        {
            Err(BackupError::Archive(error)) => Err(error.into()),
            restored => Ok(restored?),
        }
    }

    fn file(&self, path: &Path, _: &AtomicBool) -> anyhow::Result<()> {
        self.rebuilder
            .restore_file(path, &self.into, self.floor)
            .map_err(|error| anyhow!(error))
    }

    fn directory(&self, from: &Path) -> anyhow::Result<()> {
        self.rebuilder
            .restore_directory(from, &self.into, self.floor)
            .map_err(|error| anyhow!(error))
    }
}
