//! Repeats the source's revisions and leases at the replica, which counts the same revisions by itself.
//!
//! The replica's revision is the only record of progress. After any error a new [`Replay`] reads it again.

use super::Progress;
use super::events::Events;
use super::revision::{self, MAX_OPERATIONS};
use crate::cluster::{Cluster, MAX_COMMANDS};
use crate::error::{Error, RESTORE, Result};
use futures::FutureExt;
use prost::Message;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::{Command, LeaseId, Revision, RevokeCause};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

pub(crate) struct Replay<'a> {
    progress: Rc<RefCell<Progress>>,
    source: &'a Cluster,
    replica: &'a Cluster,
    events: Events<'a>,
    /// The replica's revision and leases.
    revision: i64,
    leases: BTreeSet<LeaseId>,
    batch: Batch,
}

/// Revisions that wait to be sent together, one command for each.
#[derive(Default)]
struct Batch {
    commands: Vec<Command>,
    leases: BTreeSet<LeaseId>,
    bytes: usize,
}

impl<'a> Replay<'a> {
    pub(crate) async fn begin(
        source: &'a Cluster,
        replica: &'a Cluster,
        progress: Rc<RefCell<Progress>>,
    ) -> Result<Replay<'a>> {
        let revision = resumable_revision(source, replica).await?;
        Ok(Replay {
            progress,
            source,
            replica,
            events: Events::from(source, revision + 1).await?,
            revision,
            leases: BTreeSet::new(),
            batch: Batch::default(),
        })
    }

    /// Follows the source for a moment, after catching up with it.
    pub(crate) async fn round(&mut self) -> Result<()> {
        self.catch_up().await?;
        let end = Instant::now() + ROUND;
        while Instant::now() < end
            && let Ok(changes) = timeout_at(end, self.events.next()).await
        {
            self.send_from(changes?).await?;
        }
        Ok(())
    }

    /// Brings the replica to the revision and the leases that the source has now.
    pub(crate) async fn catch_up(&mut self) -> Result<()> {
        // Leases without keys make no events. Those that are gone have lost their keys by the revision that is read next.
        self.leases = self.replica.leases().await?;
        let living = self.source.leases().await?;
        let gone = &self.leases - &living;
        let goal = self.source.revision().await?;
        self.report_progress();
        while self.revision < goal {
            let changes = self.events.next().await?;
            self.send_from(changes).await?;
        }
        self.grant(&living).await?;
        let mut revocations = Vec::new();
        for id in &gone & &self.leases {
            // A client may have used the id again.
            if self.replica.lease_keys(id).await?.is_empty() {
                let cause = RevokeCause::Requested;
                revocations.push(Command::LeaseRevoke { id, cause });
                self.leases.remove(&id);
            }
        }
        self.apply(&revocations).await
    }

    /// Sends this revision, and with it those that have arrived already.
    async fn send_from(&mut self, first: Vec<KeyValue>) -> Result<()> {
        self.add(&first).await?;
        for _ in 1..MAX_COMMANDS {
            let Some(changes) = self.events.next().now_or_never() else {
                break;
            };
            self.add(&changes?).await?;
        }
        self.flush().await
    }

    async fn add(&mut self, changes: &[KeyValue]) -> Result<()> {
        // The guard has the first key twice.
        let bytes = changes.iter().map(Message::encoded_len).sum::<usize>() + 2 * changes[0].key.len();
        if changes.len() > MAX_OPERATIONS || self.batch.bytes + bytes > BATCH_BYTES {
            self.flush().await?;
        }
        let command = revision::command(self.replica, changes).await?;
        if let Command::LeaseRevoke { id, .. } = command {
            // It goes alone, because a later revision may need a new lease with this id.
            self.leases.remove(&id);
            self.batch.commands.push(command);
            return self.flush().await;
        }
        self.batch.commands.push(command);
        self.batch.bytes += bytes;
        self.batch.leases.extend(
            changes
                .iter()
                .filter_map(|change| LeaseId::from_wire(change.lease)),
        );
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let Batch { commands, leases, .. } = std::mem::take(&mut self.batch);
        if commands.is_empty() {
            return Ok(());
        }
        self.grant(&leases).await?;
        let (replica, expected) = (self.replica, self.revision + commands.len() as i64);
        let after = Some(Revision(self.revision));
        let found = replica.apply(self.epoch(), after, &commands).await?;
        if found != expected {
            // The comparison before the next attempt names the key.
            return Err(Error::Failed(format!(
                "unexpected revision after replicating changes: {replica} is at revision {found}, expected \
                 {expected}"
            )));
        }
        self.revision = found;
        self.report_progress();
        Ok(())
    }

    /// Grants those of the leases that the replica lacks.
    async fn grant(&mut self, leases: &BTreeSet<LeaseId>) -> Result<()> {
        let lacking = leases - &self.leases;
        let grants = self.source.grants(&lacking).await?;
        self.leases.extend(lacking);
        self.apply(&grants).await
    }

    async fn apply(&self, commands: &[Command]) -> Result<()> {
        self.replica.apply(self.epoch(), None, commands).await.map(drop)
    }

    fn epoch(&self) -> u64 {
        self.progress.borrow().epoch
    }

    fn report_progress(&self) {
        self.progress.borrow_mut().replica_revision = self.revision;
    }
}

/// The replica's revision, if the source still has all that came after it.
pub(crate) async fn resumable_revision(source: &Cluster, replica: &Cluster) -> Result<i64> {
    // The source is read first, because both can advance meanwhile.
    let (oldest, revision) = (source.oldest_revision().await?, replica.revision().await?);
    // etcd can drop the deletions of the compacted revision itself, so a watch must begin after it.
    match revision < oldest {
        true => Err(Error::HistoryCompacted(format!(
            "cannot resume replication: {source} is compacted up to revision {oldest}, but {replica} is \
             only at revision {revision}; {RESTORE}"
        ))),
        false => Ok(revision),
    }
}

const ROUND: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 1 << 20;
