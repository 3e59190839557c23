//! The parts of `recover` that differ between the server and an application.

use super::Sources;
use quorate::archive::{ArchiveConfig, Goal, Point};
use quorate::recovery::{Data, ExecuteOptions, LocalMember, Plan, Probe, Survey};
use std::future::ready;
use std::path::Path;
use std::sync::atomic::AtomicBool;

/// The program that runs the members. Only the server has client ports and users, so those methods have defaults.
pub trait Program: Sync {
    /// The member on whose behalf the cluster is recovered, with its own continuous backup.
    fn local_member(&self) -> LocalMember;

    /// Names that member for the operator, and says what has selected it.
    fn description(&self) -> String;

    fn data_kind(&self) -> DataKind;

    /// Reads a snapshot file. Blocks.
    fn describe_file(&self, path: &Path) -> anyhow::Result<Data>;

    /// Returns the revision of the stopped data directory that `data` describes. Blocks.
    fn revision_in(&self, directory: &Path, data: &Data) -> Option<u64>;

    /// Prepares to write the data directory `into`, for a new cluster with a revision far above `floor`.
    fn restorer(&self, into: &Path, floor: u64) -> anyhow::Result<impl Restorer>;

    /// Returns the options of the execution, which begins immediately afterward.
    fn execute_options(&self, survey: &Survey) -> anyhow::Result<ExecuteOptions>;

    /// Returns a source of further evidence about unreachable members.
    fn probe(&self) -> Option<Probe> {
        None
    }

    /// Reads the credentials that must stay in force after the plan.
    fn read_credentials(&mut self, _: &Plan, _: &Survey, _: &Sources) -> impl Future<Output = ()> {
        ready(())
    }

    /// Reads them again. Returns true if the new cluster needs other credentials than before.
    fn refresh_credentials(&mut self, _: &Survey, _: &Sources) -> impl Future<Output = bool> {
        ready(false)
    }

    /// Describes the effect of the plan on the credentials, as far as it is known yet.
    fn credential_notes(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Writes the data directory of a new single-member cluster. The methods block, and may fail once `stop` is set.
pub trait Restorer: Send + Sync + 'static {
    /// Restores a state in a continuous backup. Returns its point, if its time is known.
    ///
    /// An `ArchiveError` must be returned unwrapped, so that the caller can restore the state before a corrupt object.
    fn backup(&self, archive: &ArchiveConfig, goal: Goal, stop: &AtomicBool)
    -> anyhow::Result<Option<Point>>;

    /// Restores a snapshot file.
    fn file(&self, path: &Path, stop: &AtomicBool) -> anyhow::Result<()>;

    /// Restores the data directory of a stopped member.
    fn directory(&self, from: &Path) -> anyhow::Result<()>;
}

/// What the cluster stores, which determines the side effects of a recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum DataKind {
    Application,
    Keyspace,
    /// The keyspace of a member that takes part in a live migration.
    MigratingKeyspace,
}
