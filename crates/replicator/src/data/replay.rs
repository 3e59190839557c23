//! Replays the source's revisions and leases at the replica, and verifies each revision.
//!
//! Each cluster has one watch. A revision from the source's watch is queued, written to the replica, and removed from
//! the queue once the replica's watch has delivered the same changes.
//!
//! A future may be dropped at any point, because the queue keeps its revisions, and the next call reads the replica's
//! revision again. After an error, the [`Replay`] must be dropped.

use super::Progress;
use super::compare::{check_equal, common_revision};
use super::events::Events;
use super::revision::{self, Form, MAX_OPERATIONS};
use super::schedule::MAX_BACKLOG;
use crate::cluster::{Cluster, MAX_COMMANDS};
use crate::error::{Error, Limit, RESTORE, Result};
use futures::FutureExt;
use prost::Message;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::follow::Side;
use quorate_kv::{Command, LeaseId, Revision};
use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use tokio::try_join;
use tonic::Code;

pub(super) struct Replay<'a> {
    progress: Rc<RefCell<Progress>>,
    source: &'a Cluster,
    replica: &'a Cluster,
    source_events: Events<'a>,
    replica_events: Events<'a>,
    /// The last revision that both watches have delivered.
    verified: i64,
    /// The source's revisions after `verified`.
    queue: VecDeque<Vec<KeyValue>>,
    replica_leases: BTreeSet<LeaseId>,
    /// When the leases are listed next. It is `None` after an interrupted call, which may have changed them.
    next_listing: Option<Instant>,
}

impl<'a> Replay<'a> {
    /// Opens the watches at the last verified revision, if its history is still cheap to read.
    pub(super) async fn begin(
        source: &'a Cluster,
        replica: &'a Cluster,
        progress: Rc<RefCell<Progress>>,
    ) -> Result<Replay<'a>> {
        let revision = resumable_revision(source, replica).await?;
        let (source_oldest, replica_oldest) = try_join!(source.oldest_revision(), replica.oldest_revision())?;
        let oldest = source_oldest.max(replica_oldest);
        let equal = progress.borrow().equal_revision;
        let is_continuous = (oldest..=revision).contains(&equal) && revision - equal <= MAX_BACKLOG;
        let first = if is_continuous {
            // That revision is read again, because an etcd that was restored from an older backup keeps its ID.
            equal.max(oldest + 1)
        } else {
            progress.borrow_mut().skip_to(revision);
            revision + 1
        };
        let (source_events, replica_events) =
            try_join!(Events::watch(source, first), Events::watch(replica, first))?;
        let mut replay = Replay {
            progress,
            source,
            replica,
            source_events,
            replica_events,
            verified: first - 1,
            queue: VecDeque::new(),
            replica_leases: BTreeSet::new(),
            next_listing: None,
        };
        replay.verify_replica().await?;
        Ok(replay)
    }

    pub(super) fn is_usable(&self) -> bool {
        self.source_events.is_usable() && self.replica_events.is_usable()
    }

    /// Catches up, and then replicates new revisions for about a second.
    pub(super) async fn round(&mut self) -> Result<()> {
        let next_listing = match self.next_listing.take() {
            Some(due) if Instant::now() < due => {
                self.replicate_revisions().await?;
                due
            }
            Some(_) | None => self.replicate_with_leases().await?.next_listing,
        };
        let end = Instant::now() + ROUND;
        while Instant::now() < end
            && let Ok(received) = timeout_at(end, self.receive()).await
        {
            received?;
            self.write_batch().await?;
        }
        self.next_listing = Some(next_listing);
        Ok(())
    }

    /// Brings the replica to the source's current revision and leases.
    pub(super) async fn catch_up(&mut self) -> Result<()> {
        self.next_listing = None;
        let listing = self.replicate_with_leases().await?;
        // The last revisions may have needed leases that have ended since.
        if listing.source_leases != self.replica_leases {
            self.replicate_with_leases().await?;
        }
        Ok(())
    }

    /// Leases without keys cause no events, so both clusters list theirs.
    async fn replicate_with_leases(&mut self) -> Result<Listing> {
        let started = Instant::now();
        let (source_leases, replica_leases) = try_join!(self.source.leases(), self.replica.leases())?;
        // etcd sorts all leases to list them, so a long list is read less often.
        let pause = (started.elapsed() * LISTING_PAUSE_FACTOR).min(MAX_LISTING_PAUSE);
        self.replica_leases = replica_leases;

        // These leases have lost their keys by the revision that is read next.
        let ended = &self.replica_leases - &source_leases;
        self.replicate_revisions().await?;
        self.grant(&source_leases).await?;
        let revoked = self
            .replica
            .revoke_unused(self.epoch(), &(&ended & &self.replica_leases))
            .await?;
        self.replica_leases.retain(|id| !revoked.contains(id));
        Ok(Listing {
            source_leases,
            next_listing: started + pause,
        })
    }

    async fn replicate_revisions(&mut self) -> Result<()> {
        let goal = self.verify_replica().await?;
        while self.verified < goal {
            self.receive().await?;
            self.write_batch().await?;
        }
        Ok(())
    }

    /// Verifies the revisions that the replica already has, and returns the source's revision. If they were not the
    /// source's, continuing after them would skip some.
    async fn verify_replica(&mut self) -> Result<i64> {
        let replica_revision = self.replica.revision().await?;
        let source_revision = self.source.revision().await?;
        self.progress.borrow_mut().replica_revision = replica_revision;
        self.verify_through(replica_revision.min(source_revision)).await?;
        if replica_revision > source_revision {
            common_revision(self.source, self.replica).await?;
        }
        self.check_revision(replica_revision, self.verified)?;
        Ok(source_revision)
    }

    async fn verify_through(&mut self, last: i64) -> Result<()> {
        while self.verified < last {
            self.receive().await?;
            let found = self.replica_events.next().await?;
            let expected = self.queue.pop_front().expect("a revision was received");
            self.verified += 1;
            match self.source.side {
                Side::Old => check_equal(self.verified, &expected, &found)?,
                Side::New => check_equal(self.verified, &found, &expected)?,
            }
            self.progress.borrow_mut().equal_revision = self.verified;
        }
        Ok(())
    }

    /// Waits until the queue has a revision.
    async fn receive(&mut self) -> Result<()> {
        if self.queue.is_empty() {
            self.queue.push_back(self.source_events.next().await?);
        }
        Ok(())
    }

    /// Writes and verifies the first queued revision, together with others that have already arrived.
    async fn write_batch(&mut self) -> Result<()> {
        let started = Instant::now();
        let max_revisions = if self.replica.is_etcd().await? {
            ETCD_BATCH_REVISIONS
        } else {
            MAX_COMMANDS
        };
        let count = self.fill_batch(max_revisions)?;
        let changes = self.queue.range(..count).flatten();
        let leases = changes
            .filter_map(|change| LeaseId::from_wire(change.lease))
            .collect();
        self.grant(&leases).await?;

        let first = self.verified;
        let is_oversized = encoded_bytes(&self.queue[0]) > MAX_PLAIN_BYTES;
        if is_oversized {
            self.write_compact().await?;
        } else if let Err(error) = self.write(count, Form::Plain).await {
            if error.exceeded_limit().is_none() {
                return Err(self.explain_rejection(error));
            }
            // etcd has applied the revisions before the rejected one.
            self.verify_replica().await?;
            self.write_compact().await?;
        }

        let mut progress = self.progress.borrow_mut();
        progress.applied += self.verified.abs_diff(first);
        progress.busy += started.elapsed();
        Ok(())
    }

    /// Writes the next revision in its smallest form. If the replica rejects that too, only an operator can help.
    async fn write_compact(&mut self) -> Result<()> {
        self.receive().await?;
        let Err(error) = Box::pin(self.write(1, Form::Compact)).await else {
            return Ok(());
        };
        let (flag, sufficient) = match error.exceeded_limit() {
            None => return Err(self.explain_rejection(error)),
            Some(Limit::RequestBytes) => ("--max-request-bytes", sufficient_bytes(&self.queue[0])),
            Some(Limit::TxnOps) => ("--max-txn-ops", MAX_OPERATIONS),
        };
        Err(Error::blocked(&format!(
            "revision {} exceeds the {flag} of {}; restart that cluster's members one at a time with \
             {flag}={sufficient} or more",
            self.verified + 1,
            self.replica
        )))
    }

    /// A request that the replica considers invalid fails in every retry, so the preflight check must not pass.
    fn explain_rejection(&self, error: Error) -> Error {
        if !matches!(&error, Error::Request { status, .. } if status.code() == Code::InvalidArgument) {
            return error;
        }
        Error::blocked(&format!(
            "a revision after {} cannot be replicated ({error}); {RESTORE}",
            self.verified
        ))
    }

    /// Writes and verifies the first `count` queued revisions.
    async fn write(&mut self, count: usize, form: Form) -> Result<()> {
        let mut commands = Vec::new();
        for changes in self.queue.range(..count) {
            let command = revision::command(self.replica, changes, form).await?;
            if let Command::LeaseRevoke { id, .. } = &command {
                self.replica_leases.remove(id);
            }
            commands.push(command);
        }
        let revision = self
            .replica
            .apply(self.epoch(), Some(Revision(self.verified)), &commands)
            .await?;
        self.check_revision(revision, self.verified + count as i64)?;
        self.progress.borrow_mut().replica_revision = revision;
        self.verify_through(revision).await
    }

    /// Queues revisions that have already arrived. Returns the number of revisions to write together.
    fn fill_batch(&mut self, max_revisions: usize) -> Result<usize> {
        let mut bytes = 0;
        for count in 0..max_revisions {
            if count == self.queue.len() {
                match self.source_events.next().now_or_never() {
                    Some(changes) => self.queue.push_back(changes?),
                    None => return Ok(count),
                }
            }
            let changes = &self.queue[count];
            bytes += encoded_bytes(changes);
            // A large revision goes alone: its command depends on the replica's keys, and may revoke a lease.
            if changes.len() > MAX_OPERATIONS || bytes > BATCH_BYTES {
                return Ok(count.max(1));
            }
        }
        Ok(max_revisions)
    }

    /// Grants those of the leases that the replica lacks.
    async fn grant(&mut self, leases: &BTreeSet<LeaseId>) -> Result<()> {
        let missing = leases - &self.replica_leases;
        let grants = self.source.grants(&missing).await?;
        self.replica.apply_unordered(self.epoch(), &grants).await?;
        self.replica_leases.extend(missing);
        Ok(())
    }

    /// If the clusters have diverged, the next attempt finds and names the key.
    fn check_revision(&self, found: i64, expected: i64) -> Result<()> {
        if found == expected {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "unexpected revision after replicating changes: {} is at revision {found}, expected {expected}",
            self.replica
        )))
    }

    fn epoch(&self) -> u64 {
        self.progress.borrow().epoch
    }
}

struct Listing {
    source_leases: BTreeSet<LeaseId>,
    next_listing: Instant,
}

/// Estimates the size of a revision's plain command. The guard contains the first key twice.
fn encoded_bytes(changes: &[KeyValue]) -> usize {
    changes.iter().map(Message::encoded_len).sum::<usize>() + 2 * changes[0].key.len()
}

/// A request limit that admits the revision, with room for the framing of each operation and for the request's header.
fn sufficient_bytes(changes: &[KeyValue]) -> usize {
    (encoded_bytes(changes) + 16 * changes.len() + 4096).next_multiple_of(1 << 16)
}

/// Returns the replica's revision, if the source still has all later ones.
pub(crate) async fn resumable_revision(source: &Cluster, replica: &Cluster) -> Result<i64> {
    // The source is read first, because both can advance meanwhile.
    let oldest = source.oldest_revision().await?;
    let revision = replica.revision().await?;
    // etcd can drop the deletions of the compacted revision itself, so a watch must begin after it.
    if revision < oldest {
        return Err(Error::HistoryCompacted(format!(
            "cannot resume replication: {source} is compacted up to revision {oldest}, but {replica} is \
             only at revision {revision}; {RESTORE}"
        )));
    }
    Ok(revision)
}

const ROUND: Duration = Duration::from_secs(1);
const BATCH_BYTES: usize = 1 << 20;
/// By default, servers reject a larger request without reading it, so sending one would be wasted.
const MAX_PLAIN_BYTES: usize = 2 << 20;
/// etcd takes one request per revision, so a larger batch would only delay the progress report.
const ETCD_BATCH_REVISIONS: usize = 64;
const LISTING_PAUSE_FACTOR: u32 = 100;
const MAX_LISTING_PAUSE: Duration = Duration::from_secs(5);
