//! Replaces `archive` in builds without that feature. Its type has no values, so no method is ever called.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::health::{BackupReport, Finding, Verdict};
use quorate_node::managed::{Backup, Wanted};
use quorate_node::recovery::{FirstBackup, Successor, TakeoverFailure, TakeoverOrder, TakeoverTerms};
use quorate_node::startup::BackupReader;
use quorate_raft::{EntryId, Index, Status};
use quorate_wal::Disk;
use tokio::sync::watch;

use crate::backup::BackupError;
use crate::config::{ClusterId, Config};
use crate::error::StartError;
use crate::queue::Queue;
use crate::recovery::{Lineages, Rebuild, RecoveryError, Source, Survey};
use crate::storage::{Identity, LogHold, Storage};

/// A placeholder for the continuous backup configuration when the `archive` feature is disabled. This type
/// cannot be constructed.
#[derive(Clone, Debug)]
pub enum ArchiveConfig {}

pub(crate) type Archiving = ArchiveConfig;
pub(crate) type Claimed = ArchiveConfig;

impl ArchiveConfig {
    pub(crate) fn open(
        _: &Config,
        _: Identity,
        _: Option<String>,
        _: &Arc<dyn Disk>,
        _: &Storage,
    ) -> Result<Option<Arc<Self>>, StartError> {
        Ok(None)
    }

    pub(crate) fn url(&self) -> String {
        match *self {}
    }

    pub(crate) fn lookup(&self) -> Result<Self, !> {
        match *self {}
    }

    pub(crate) fn look(&self) -> Backup {
        match *self {}
    }

    pub(crate) async fn take_over(self, _: TakeoverOrder, _: u64) -> Result<(), TakeoverFailure> {
        match self {}
    }

    pub(crate) async fn claim(&self, _: TakeoverTerms, _: u64) -> Result<Claimed, TakeoverFailure> {
        match *self {}
    }

    pub(crate) async fn complete(self, _: Successor, _: u64) -> Result<(), TakeoverFailure> {
        match self {}
    }

    pub(crate) async fn first_backup_of(&self, _: ClusterId) -> Option<FirstBackup> {
        match *self {}
    }

    pub(crate) fn into_reader(self) -> BackupReader {
        match self {}
    }

    pub(crate) fn restore_latest<M>(
        &self,
        _: &Config,
        _: impl Fn() -> M,
        _: &dyn Fn(u64, u64) -> ControlFlow<()>,
    ) -> Result<(), BackupError> {
        match *self {}
    }

    pub(crate) fn read_lineages(&self, _: Option<u64>, _: Duration) -> Result<Lineages, RecoveryError> {
        match *self {}
    }

    pub(crate) fn restore_for<M>(
        &self,
        _: &Rebuild,
        _: Option<u64>,
        _: &Config,
        _: impl Fn() -> M,
    ) -> Result<(), BackupError> {
        match *self {}
    }

    pub(crate) fn hold(&self) -> LogHold {
        match *self {}
    }

    pub(crate) fn close(&self) {}

    pub(crate) fn note_applied(&self, _: Index, _: u64) {}

    pub(crate) fn note_snapshot(&self, _: EntryId, _: u64) {}

    pub(crate) fn report(&self) -> (Index, BackupReport) {
        match *self {}
    }

    pub(crate) fn tick(&self, _: &mut Verdict, _: &Status, _: Option<Duration>) {}

    pub(crate) fn findings(&self) -> Vec<Finding> {
        match *self {}
    }

    pub(crate) fn save_timeline(&self, _: &Queue<()>) {}

    pub(crate) async fn flush(&self) {}

    pub(crate) fn ship(&self, _: &watch::Receiver<Arc<Status>>, _: &dyn Fn(), _: &Queue<()>) {}

    pub(crate) fn maintain_full_backups(&self, _: &dyn Fn(), _: &Queue<()>) {}
}
