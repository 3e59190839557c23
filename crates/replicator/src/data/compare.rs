//! Compares the clusters: all keys at one revision, or the changes of each revision in a span.
//!
//! etcd's hash depends on how far it has compacted and names no key, so the data itself is read.

use super::events::Events;
use super::revision::successor;
use crate::cluster::Cluster;
use crate::error::{Error, RESTORE, Result};
use crate::pair::Pair;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_kv::follow::Side;
use tokio::try_join;

impl Pair {
    /// Compares all keys at the replica's revision. Returns that revision, and the number of keys.
    pub(crate) async fn compare_keys(&self, source: Side) -> Result<(i64, usize)> {
        let (source, replica) = self.source_and_replica(source);
        let revision = common_revision(source, replica).await?;
        let mut request = RangeRequest {
            revision,
            limit: PAGE_KEYS,
            key: "\0".into(),
            range_end: "\0".into(),
            ..RangeRequest::default()
        };
        if revision < source.oldest_revision().await? {
            return Err(Error::Failed(format!(
                "cannot compare keys: {source} has already compacted the latest revision replicated to \
                 {replica}; reduce the write rate or configure compaction to retain more history"
            )));
        }
        let mut count = 0;
        loop {
            let new = self.new.range(request.clone()).await?;
            let next = new
                .kvs
                .last()
                .filter(|_| new.more)
                .map(|last| successor(&last.key));
            // etcd counts all keys up to the end of a range, whatever the limit.
            let range_end = next.clone().unwrap_or(request.range_end.clone());
            let old = self.old.range(RangeRequest {
                range_end,
                limit: PAGE_KEYS + 1,
                ..request.clone()
            });
            check_equal(revision, &old.await?.kvs, &new.kvs)?;
            count += new.kvs.len();
            match next {
                Some(next) => request.key = next,
                None => return Ok((revision, count)),
            }
        }
    }

    /// Compares the changes since a revision at which the clusters were equal. Returns the last revision that it has
    /// compared, or `None` if that history is gone or the replica is ahead. `kept` has the watches of the last call.
    pub(crate) async fn compare_history<'a>(
        &'a self,
        source: Side,
        equal: i64,
        kept: &mut Option<(Events<'a>, Events<'a>)>,
    ) -> Result<Option<i64>> {
        let (source, replica) = self.source_and_replica(source);
        let (copied, newest) = (replica.revision().await?, source.revision().await?);
        let last = copied.min(newest);
        let (mut old, mut new) = match kept.take() {
            _ if last < equal => return Ok(None),
            Some(watches) => watches,
            None => {
                let oldest = source
                    .oldest_revision()
                    .await?
                    .max(replica.oldest_revision().await?);
                if equal < oldest {
                    return Ok(None);
                }
                // The equal revision is read again, because an etcd that was restored from an older backup keeps its id.
                let first = equal.max(oldest + 1);
                try_join!(Events::from(&self.old, first), Events::from(&self.new, first))?
            }
        };
        for revision in old.next..=last {
            check_equal(revision, &old.next().await?, &new.next().await?)?;
        }
        *kept = Some((old, new));
        Ok((copied <= newest).then_some(last))
    }

    /// Compares the times to live of the leases that both have. The replay sees to it that they have the same ones.
    pub(crate) async fn compare_leases(&self) -> Result<()> {
        let ids = self.new.leases().await?;
        let (old, new) = try_join!(self.old.times_to_live(&ids), self.new.times_to_live(&ids))?;
        match old
            .iter()
            .find(|(id, ttl)| new.get(id).is_some_and(|other| other != *ttl))
        {
            Some((id, ttl)) => Err(Error::Failed(format!(
                "lease {:x} has a TTL of {ttl}s in the old cluster but {}s in the new cluster; revoke the \
                 lease or wait for it to expire",
                id.0, new[id]
            ))),
            None => Ok(()),
        }
    }
}

/// The replica's revision, which the source must have reached.
async fn common_revision(source: &Cluster, replica: &Cluster) -> Result<i64> {
    let (revision, newest) = (replica.revision().await?, source.revision().await?);
    if revision <= newest {
        return Ok(revision);
    }
    let first = async { Events::from(replica, newest + 1).await?.next().await };
    let key = first
        .await
        .map_or("a key".to_owned(), |changes| quote(&changes[0].key));
    Err(Error::Diverged(format!(
        "the clusters have diverged at revision {}: {key} was modified only in {replica}; {RESTORE}",
        newest + 1
    )))
}

/// Names the first key that differs. Values can be secrets, and are never shown.
fn check_equal(revision: i64, old: &[KeyValue], new: &[KeyValue]) -> Result<()> {
    let place = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let describe = |kv: &KeyValue| match (quote(&kv.key), kv.version) {
        (key, 0) => format!("a delete event for {key}"),
        (key, version) => {
            let (created, changed, lease) = (kv.create_revision, kv.mod_revision, kv.lease);
            format!(
                "{key} (version {version}, create revision {created}, mod revision {changed}, lease \
                 {lease:x})"
            )
        }
    };
    let difference = match [old, new].map(|kvs| kvs.get(place).map(describe)) {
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

fn quote(key: &[u8]) -> String {
    format!("\"{}\"", key.escape_ascii())
}

/// A page has at most 100 MB with values of the largest default size.
const PAGE_KEYS: i64 = 64;
