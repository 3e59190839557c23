//! Compares the keys and leases of both clusters.
//!
//! etcd's hash depends on the progress of its compaction and names no key, so the data itself is read.

use super::events::Events;
use super::revision::successor;
use crate::cluster::Cluster;
use crate::error::{Error, RESTORE, Result};
use crate::pair::Pair;
use bytes::Bytes;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::LeaseId;
use quorate_kv::follow::{Pairing, Side};
use quorate_kv::load::PLACEHOLDER_TTL_SECS;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio::try_join;

/// A range of keys that are equal in both clusters.
struct Page {
    keys: usize,
    next_start: Option<Bytes>,
    /// The time that the old cluster took to respond.
    old_latency: Duration,
}

/// A lease with a different TTL in each cluster. Its ID was reused, or etcd raised the TTL to its own minimum.
pub(super) struct TtlMismatch {
    pub(super) id: LeaseId,
    pub(super) old_ttl: i64,
    new_ttl: i64,
}

impl Pair {
    /// Compares all keys at the replica's revision. Returns that revision, and the number of keys.
    ///
    /// If the revision is compacted meanwhile, the remaining keys are compared at a later one. The replay verifies the
    /// changes in between.
    pub(crate) async fn compare_keys(&self, source: Side) -> Result<(i64, usize)> {
        let (source, replica) = self.source_and_replica(source);
        let mut revision = common_revision(source, replica).await?;
        let mut start = Bytes::from_static(b"\0");
        let mut count = 0;
        loop {
            let page = match self.compare_page(revision, start.clone()).await {
                Err(error) if error.is(EtcdError::Compacted) => {
                    revision = later_revision(source, replica, revision).await?;
                    continue;
                }
                page => page?,
            };
            count += page.keys;
            source.note_progress();
            match page.next_start {
                Some(next) => start = next,
                None => return Ok((revision, count)),
            }
            // While the old cluster serves clients, the comparison slows down when that cluster does.
            if source.side == Side::Old {
                sleep(page.old_latency * PAUSE_FACTOR).await;
            }
        }
    }

    /// Looks for a deletion that the watch has missed. Some releases of etcd omit the deletions of the compacted
    /// revision if a slow watcher is at exactly that revision, and the replay cannot notice that.
    pub(crate) async fn compare_key_counts(&self) -> Result<()> {
        let request = RangeRequest {
            count_only: true,
            ..keys_from("\0".into(), self.new.revision().await?)
        };
        let (old, new) = try_join!(self.old.range(request.clone()), self.new.range(request))?;
        if old.count != new.count {
            self.compare_keys(Side::Old).await?;
        }
        Ok(())
    }

    /// Estimates how many of the new cluster's keys the old cluster has deleted, and stops at `limit`. It looks up a
    /// sample, because etcd blocks writes while it counts keys.
    pub(super) async fn estimate_deleted_keys(&self, limit: i64) -> Result<i64> {
        let mut start = Bytes::from_static(b"\0");
        let mut deleted = 0;
        while deleted < limit {
            let request = RangeRequest {
                limit: KEYS_PER_SAMPLE,
                keys_only: true,
                ..keys_from(start, 0)
            };
            let page = self.new.range(request).await?;
            let Some(sample) = page.kvs.last().filter(|_| page.more) else {
                break;
            };
            let lookup = RangeRequest {
                key: sample.key.clone(),
                count_only: true,
                ..RangeRequest::default()
            };
            if self.old.range(lookup).await?.count == 0 {
                deleted += KEYS_PER_SAMPLE;
            }
            start = successor(&sample.key);
        }
        Ok(deleted)
    }

    async fn compare_page(&self, revision: i64, start: Bytes) -> Result<Page> {
        let mut request = RangeRequest {
            limit: PAGE_KEYS,
            ..keys_from(start, revision)
        };
        let new = self.new.range(request.clone()).await?;
        let next_start = new
            .kvs
            .last()
            .filter(|_| new.more)
            .map(|last| successor(&last.key));
        // etcd counts all keys up to the end of a range, whatever the limit.
        if let Some(end) = &next_start {
            request.range_end = end.clone();
        }
        request.limit += 1;
        let started = Instant::now();
        let old = self.old.range(request).await?;
        let old_latency = started.elapsed();
        check_equal(revision, &old.kvs, &new.kvs)?;
        Ok(Page {
            keys: new.kvs.len(),
            next_start,
            old_latency,
        })
    }

    /// Compares the TTLs of the leases that both clusters have. The replay ensures that they have the same IDs.
    pub(crate) async fn compare_leases(&self) -> Result<()> {
        let mismatches = self.ttl_mismatches().await?;
        if mismatches.is_empty() {
            return Ok(());
        }
        let pairing = self.new.pairing().await?;
        mismatches
            .iter()
            .try_for_each(|mismatch| mismatch.check(&pairing))
    }

    pub(super) async fn ttl_mismatches(&self) -> Result<Vec<TtlMismatch>> {
        let ids = self.new.leases().await?;
        let mut mismatches = Vec::new();
        for page in Vec::from_iter(ids).chunks(PAGE_LEASES) {
            mismatches.extend(self.compare_ttls(&page.iter().copied().collect()).await?);
            self.old.note_progress();
        }
        Ok(mismatches)
    }

    async fn compare_ttls(&self, ids: &BTreeSet<LeaseId>) -> Result<Vec<TtlMismatch>> {
        let (old, new) = try_join!(self.old.times_to_live(ids), self.new.times_to_live(ids))?;
        let mut mismatches = Vec::new();
        for (id, new_ttl) in new {
            match old.get(&id) {
                Some(&old_ttl) if old_ttl != new_ttl => mismatches.push(TtlMismatch { id, old_ttl, new_ttl }),
                None if new_ttl == PLACEHOLDER_TTL_SECS => self.check_no_orphan(id).await?,
                Some(_) | None => {}
            }
        }
        Ok(mismatches)
    }

    /// In etcd, a key can outlive its lease. After a cutover, it would be deleted when the placeholder expires.
    async fn check_no_orphan(&self, id: LeaseId) -> Result<()> {
        let Some(key) = self.new.lease_keys(id).await?.pop() else {
            return Ok(());
        };
        if self.old.lease_of(key.clone()).await? != Some(id) || self.old.leases().await?.contains(&id) {
            return Ok(());
        }
        Err(Error::Failed(format!(
            "in the old cluster, {} is attached to lease {:x}, which does not exist; delete the key, or \
             write it again without that lease",
            quote(&key),
            id.0
        )))
    }
}

impl TtlMismatch {
    /// Fails if the difference rules out the next cutover or rollback.
    fn check(&self, pairing: &Pairing) -> Result<()> {
        let TtlMismatch { id, old_ttl, new_ttl } = *self;
        // A lease that expires later is safe for its holder, and etcd cannot change the TTL of an existing lease.
        let is_extended = old_ttl > new_ttl && old_ttl != PLACEHOLDER_TTL_SECS;
        let remedy = match (&pairing.takeover, pairing.source()) {
            (Some(_), Side::New) if is_extended => return Ok(()),
            (Some(_), Side::Old) => {
                "revoke the lease, or wait up to ten minutes until the replicator has corrected it"
            }
            (Some(_), Side::New) | (None, _) => "revoke the lease or wait for it to expire",
        };
        Err(Error::Failed(format!(
            "lease {:x} has a TTL of {old_ttl}s in the old cluster but {new_ttl}s in the new cluster; {remedy}",
            id.0
        )))
    }
}

/// Returns the replica's revision, which the source must have reached.
pub(super) async fn common_revision(source: &Cluster, replica: &Cluster) -> Result<i64> {
    let revision = replica.revision().await?;
    let first_extra = source.revision().await? + 1;
    if revision < first_extra {
        return Ok(revision);
    }
    let changes = async { Events::watch(replica, first_extra).await?.next().await };
    let key = changes
        .await
        .map_or("a key".to_owned(), |changes| quote(&changes[0].key));
    Err(Error::Diverged(format!(
        "the clusters have diverged at revision {first_extra}: {key} was modified only in {replica}; {RESTORE}"
    )))
}

async fn later_revision(source: &Cluster, replica: &Cluster, compacted: i64) -> Result<i64> {
    let revision = common_revision(source, replica).await?;
    if revision > compacted && revision >= source.oldest_revision().await? {
        return Ok(revision);
    }
    Err(Error::Failed(format!(
        "cannot compare keys: {source} has already compacted the latest revision replicated to {replica}; \
         reduce the write rate or configure compaction to retain more history"
    )))
}

/// Names the first key that differs. Values can be secrets, and are never shown.
pub(super) fn check_equal(revision: i64, old: &[KeyValue], new: &[KeyValue]) -> Result<()> {
    let index = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let difference = match [old, new].map(|kvs| kvs.get(index).map(describe)) {
        [None, None] => return Ok(()),
        [Some(old), None] => format!("only the old cluster has {old}"),
        [None, Some(new)] => format!("only the new cluster has {new}"),
        [Some(old), Some(new)] if old == new => format!("{old} has a different value in each cluster"),
        [Some(old), Some(new)] => format!("the old cluster has {old}, but the new cluster has {new}"),
    };
    Err(Error::Diverged(format!(
        "the clusters have diverged at revision {revision}: {difference}; {RESTORE}"
    )))
}

fn keys_from(key: Bytes, revision: i64) -> RangeRequest {
    RangeRequest {
        key,
        range_end: "\0".into(),
        revision,
        ..RangeRequest::default()
    }
}

fn describe(kv: &KeyValue) -> String {
    let key = quote(&kv.key);
    if kv.version == 0 {
        return format!("a delete event for {key}");
    }
    format!(
        "{key} (version {}, create revision {}, mod revision {}, lease {:x})",
        kv.version, kv.create_revision, kv.mod_revision, kv.lease
    )
}

fn quote(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
}

/// A page has at most 100 MB with values of the largest default size.
const PAGE_KEYS: i64 = 64;
const KEYS_PER_SAMPLE: i64 = 2000;
const PAGE_LEASES: usize = 1000;
/// The old cluster works on a comparison for at most a quarter of the time.
const PAUSE_FACTOR: u32 = 3;
