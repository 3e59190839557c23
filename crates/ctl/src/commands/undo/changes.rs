//! The changes that turn the keys of one revision into those of an earlier one, in key order.

use super::scan::Scan;
use super::transaction::Limits;
use crate::args::Keys;
use crate::connection::{Client, Idempotency, lease};
use crate::failure::Failure;
use crate::print::text::quote;
use bytes::Bytes;
use clap::ValueEnum;
use quorate_etcd_api::etcdserverpb::LeaseTimeToLiveRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use std::collections::BTreeMap;
use std::fmt;

/// The keys and the two revisions of an undo.
pub(super) struct Scope {
    pub(super) keys: Keys,
    pub(super) target: i64,
    pub(super) current: i64,
    pub(super) ended_leases: EndedLeases,
}

/// The treatment of a key whose lease has ended. Such a key is often a lock, which nobody would release again.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum EndedLeases {
    /// Leave them as they are now
    Skip,
    /// Bring them back without a lease, so that they never expire
    Detach,
}

/// One key to write or delete.
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The revision of the key's last write. As in a comparison, 0 says that the key does not exist.
    pub(super) mod_revision: i64,
    /// The key as it is to be; `None` deletes it.
    pub(super) then: Option<KeyValue>,
    /// The present value, shortened for the preview.
    now: Option<String>,
}

/// The numbers of keys by their change.
#[derive(Default)]
pub(super) struct Counts {
    restored: usize,
    reverted: usize,
    deleted: usize,
    lease_ended: usize,
}

/// A comparison of two revisions that is under way.
pub(super) struct Changes<'a> {
    client: &'a Client,
    ended_leases: EndedLeases,
    new: Scan,
    old: Scan,
    is_alive: BTreeMap<i64, bool>,
    /// The change that did not fit into the last batch.
    left_over: Option<Change>,
    counts: Counts,
}

impl<'a> Changes<'a> {
    pub(super) async fn open(client: &'a Client, scope: &Scope) -> Result<Self, Failure> {
        Ok(Changes {
            client,
            ended_leases: scope.ended_leases,
            new: Scan::open(client, &scope.keys, scope.current).await?,
            old: Scan::open(client, &scope.keys, scope.target).await?,
            is_alive: BTreeMap::new(),
            left_over: None,
            counts: Counts::default(),
        })
    }

    /// The next changes that fit into one transaction, or `None` at the end.
    pub(super) async fn next_batch(&mut self, limits: Limits) -> Result<Option<Vec<Change>>, Failure> {
        let (mut batch, mut room) = (Vec::new(), limits.room());
        while let Some(change) = self.next().await? {
            if !room.take(&change) && !batch.is_empty() {
                self.left_over = Some(change);
                break;
            }
            batch.push(change);
        }
        Ok(Some(batch).filter(|batch| !batch.is_empty()))
    }

    pub(super) fn counts(&self) -> &Counts {
        &self.counts
    }

    async fn next(&mut self) -> Result<Option<Change>, Failure> {
        if self.left_over.is_some() {
            return Ok(self.left_over.take());
        }
        while let Some(key) = [self.new.peek().await?, self.old.peek().await?]
            .into_iter()
            .flatten()
            .min()
        {
            let key = Bytes::copy_from_slice(&key);
            let (now, mut then) = (self.new.take(&key), self.old.take(&key));
            let is_now = |then: &KeyValue| {
                now.as_ref()
                    .is_some_and(|now| now.value == then.value && now.lease == then.lease)
            };
            if let Some(then) = &mut then {
                if is_now(then) {
                    continue;
                }
                if then.lease != 0 && !self.is_alive(then.lease).await? {
                    then.lease = 0;
                    if is_now(then) {
                        continue;
                    }
                    self.counts.lease_ended += 1;
                    if self.ended_leases == EndedLeases::Skip {
                        continue;
                    }
                }
            }
            match (&now, &then) {
                (None, _) => self.counts.restored += 1,
                (_, None) => self.counts.deleted += 1,
                _ => self.counts.reverted += 1,
            }
            let mod_revision = now.as_ref().map_or(0, |now| now.mod_revision);
            return Ok(Some(Change {
                key,
                mod_revision,
                then,
                now: now.as_ref().map(shorten),
            }));
        }
        Ok(None)
    }

    async fn is_alive(&mut self, id: i64) -> Result<bool, Failure> {
        if let Some(is_alive) = self.is_alive.get(&id) {
            return Ok(*is_alive);
        }
        let ask = async |service| {
            lease(service)
                .lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false })
                .await
        };
        let is_alive = self.client.ask(Idempotency::Idempotent, ask).await?.ttl >= 0;
        self.is_alive.insert(id, is_alive);
        Ok(is_alive)
    }
}

impl Counts {
    /// A line about the keys whose leases have ended, if there are any.
    pub(super) fn lease_note(&self, treatment: EndedLeases) -> Option<String> {
        let fate = match treatment {
            EndedLeases::Skip => {
                "They stay as they are; --ended-leases detach brings them back without a lease."
            }
            EndedLeases::Detach => "They come back without a lease, and never expire.",
        };
        (self.lease_ended > 0).then(|| format!("Keys whose lease has ended: {}. {fate}", self.lease_ended))
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} to restore, {} to revert, {} to delete",
            self.restored, self.reverted, self.deleted
        )
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = quote(&self.key);
        match (&self.now, self.then.as_ref().map(shorten)) {
            (None, Some(then)) => write!(f, "restore {key}: {then}"),
            (Some(now), Some(then)) => write!(f, "revert  {key}: {now} -> {then}"),
            (_, None) => write!(f, "delete  {key}"),
        }
    }
}

/// The beginning of a value, quoted so that it cannot control the terminal.
fn shorten(kv: &KeyValue) -> String {
    let value = match kv.value.len() {
        ..=SHOWN_BYTES => quote(&kv.value),
        length => format!("{}... ({length} bytes)", quote(&kv.value[..SHOWN_BYTES])),
    };
    match kv.lease {
        0 => value,
        lease => format!("{value} (lease {lease:x})"),
    }
}

const SHOWN_BYTES: usize = 40;
