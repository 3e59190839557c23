//! Metrics of the work on the keyspace, and log lines about slow work.
//!
//! Log lines never contain keys or values of clients: only the kind of operation, its size and its duration.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_connections::LogThrottle;
use quorate_kv::{AuthCommand, Change, Command, Error, Response};

use crate::keyspace::machine::Answer;
use crate::metrics::{LastCommand, Metrics, RemovalStep};

/// Measures the work on the keyspace.
#[derive(Clone)]
pub(crate) struct Meter {
    metrics: Arc<Metrics>,
    /// The duration from which an operation is logged as slow.
    warn_after: Duration,
    warned: Arc<LogThrottle>,
    /// The start of the current batch.
    batch: Option<Instant>,
    /// The start of the current removal of compacted history.
    removal: Option<Instant>,
    last: LastCommand,
}

/// A command that is being applied.
pub(crate) struct Work {
    op: &'static str,
    bytes: usize,
    begun: Instant,
}

impl Work {
    /// Starts the clock for a command of this size in bytes.
    pub(crate) fn begin(command: &Command, bytes: usize) -> Work {
        Work {
            op: op(command),
            bytes,
            begun: Instant::now(),
        }
    }
}

impl Meter {
    /// Creates a meter that logs operations slower than `warn_after`.
    pub(crate) fn new(metrics: &Arc<Metrics>, warn_after: Duration) -> Meter {
        Meter {
            metrics: Arc::clone(metrics),
            warn_after,
            warned: Arc::new(LogThrottle::once_a_second()),
            batch: None,
            removal: None,
            last: LastCommand::default(),
        }
    }

    /// Records that a command was applied.
    pub(crate) fn applied(&mut self, work: &Work, result: &Result<Response, Error>, changes: &[Change]) {
        self.batch.get_or_insert(work.begun);
        let (took, applied) = (work.begun.elapsed(), &self.metrics.applied);
        applied.count_command(&mut self.last, work.op, took, result.as_ref().ok());
        applied.count_changes(changes);
        self.warn_if_slow(work.op, took, Some(work.bytes));
    }

    /// Records the end of a batch: all its commands are applied and their effects published.
    pub(crate) fn batch_applied(&mut self) {
        if let Some(begun) = self.batch.take() {
            self.metrics.applied.time_batch(begun.elapsed());
        }
    }

    /// Records the answer to a query that began at `begun`.
    pub(crate) fn answered(&self, begun: Instant, answer: &Answer) {
        let (took, applied) = (begun.elapsed(), &self.metrics.applied);
        let op = match answer {
            Answer::Range(range) => {
                applied.count_range(took, range.is_ok());
                "read-only range"
            }
            Answer::Page(page) => {
                applied.count_range(took, page.is_ok());
                "read-only range"
            }
            Answer::Txn(txn) => {
                applied.count_read_txn(took, txn.as_ref().ok().map(|(txn, _)| txn));
                "read-only txn"
            }
            Answer::Later(_)
            | Answer::Reader(_)
            | Answer::CatchUp(_)
            | Answer::ReadAhead(_)
            | Answer::DeletionCost(_)
            | Answer::ExpiredLeases(_) => {
                return;
            }
            Answer::RenewInMemory(renewed) => {
                return self
                    .metrics
                    .applied
                    .count_renewals(renewed.as_ref().map_or(0, |(_, ttls)| ttls.len()));
            }
            Answer::Nothing | Answer::Leases(_) | Answer::Lease(_) | Answer::GuaranteedTtl(_) => return,
            Answer::Password(_) | Answer::May(_) | Answer::Unwatchable(_) => return,
            Answer::User(_) | Answer::Users(_) | Answer::Role(_) | Answer::Roles(_) | Answer::Access(_) => {
                return;
            }
            Answer::Members(_)
            | Answer::Alarms(_)
            | Answer::Pairing(_)
            | Answer::Shortage(_)
            | Answer::LostVersions(_)
            | Answer::KeyspaceStats(_)
            | Answer::DeferredWork(_) => {
                return;
            }
            Answer::Backup(_) | Answer::BackupBatch(_) | Answer::BeginHash(_) | Answer::HashSome(_) => return,
        };
        self.warn_if_slow(op, took, None);
    }

    /// Records one step of the removal of compacted history.
    pub(crate) fn removed(&mut self, step: &RemovalStep) {
        let begun = *self.removal.get_or_insert(step.begun);
        self.metrics.applied.count_removal(step);
        if !step.is_more_left {
            self.removal = None;
            self.metrics.applied.time_removal(begun.elapsed());
        }
    }

    /// Shows in the metrics that a snapshot is being restored, until the returned value is dropped.
    pub(crate) fn restoring(&self) -> Restoring {
        self.metrics.applied.restoring.set(1);
        Restoring(Arc::clone(&self.metrics))
    }

    fn warn_if_slow(&self, op: &'static str, took: Duration, request_bytes: Option<usize>) {
        if took <= self.warn_after {
            return;
        }
        self.metrics.applied.count_slow();
        if self.warned.is_due((), Instant::now()) {
            let expected = self.warn_after;
            tracing::warn!(op, ?took, ?expected, request_bytes, "apply request took too long");
        }
    }
}

/// Marks a snapshot as being restored until it is dropped.
pub(crate) struct Restoring(Arc<Metrics>);

impl Drop for Restoring {
    fn drop(&mut self) {
        self.0.applied.restoring.set(0);
    }
}

/// The name of a command in etcd's metrics. Commands that etcd does not have are named in the same style.
fn op(command: &Command) -> &'static str {
    match command {
        Command::Put(_) => "Put",
        Command::DeleteRange(_) => "DeleteRange",
        Command::Txn(_) => "Txn",
        Command::Compact { .. } => "Compaction",
        Command::LeaseGrant { .. } => "LeaseGrant",
        Command::LeaseRevoke { .. } => "LeaseRevoke",
        Command::LeaseRenew { .. } => "LeaseRenew",
        Command::PublishMember(_) | Command::Announce(_) => "ClusterMemberAttrSet",
        Command::Alarm { .. } | Command::ReportShortage { .. } => "Alarm",
        Command::Auth(command) => auth_op(command),
    }
}

fn auth_op(command: &AuthCommand) -> &'static str {
    match command {
        AuthCommand::Enable => "AuthEnable",
        AuthCommand::Disable => "AuthDisable",
        AuthCommand::Login(_) => "Authenticate",
        AuthCommand::UserAdd { .. } => "AuthUserAdd",
        AuthCommand::UserDelete { .. } => "AuthUserDelete",
        AuthCommand::UserChangePassword { .. } => "AuthUserChangePassword",
        AuthCommand::UserGrantRole { .. } => "AuthUserGrantRole",
        AuthCommand::UserRevokeRole { .. } => "AuthUserRevokeRole",
        AuthCommand::RoleAdd { .. } => "AuthRoleAdd",
        AuthCommand::RoleDelete { .. } => "AuthRoleDelete",
        AuthCommand::RoleGrantPermission { .. } => "AuthRoleGrantPermission",
        AuthCommand::RoleRevokePermission { .. } => "AuthRoleRevokePermission",
    }
}
