//! Turns a snapshot into the entries that bring a replica to its revision.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Grants, LiveKeys, LoadEntry, LoadPosition, LoadStep, PLACEHOLDER_TTL_SECS, Versions};
use crate::import::record_of;
use crate::record::Position;
use crate::{BackupHead, Error, LeaseId, Revision, Version, VersionContent};

/// The bounds on the size of entries, and on the memory for making them.
#[derive(Clone, Copy, Debug)]
pub struct LoadLimits {
    /// The bytes in one entry. A single version or key may exceed them.
    pub entry_bytes: usize,
    /// The bytes of keys that are sorted at once to close a gap. More keys take more passes over the snapshot.
    pub sort_bytes: usize,
}

impl Default for LoadLimits {
    fn default() -> Self {
        // A member accepts 512 KiB in addition to its request size limit, however low that is.
        Self {
            entry_bytes: 256 << 10,
            sort_bytes: 32 << 20,
        }
    }
}

/// Passes to `send` the entries for a replica at the position `from`. Each call of `versions` reads the snapshot's
/// versions from the beginning, in order of revision.
///
/// # Errors
/// If the snapshot is older than the replica or has an invalid version, and the errors of `versions` and `send`.
pub fn plan<E: From<Error>, I: Iterator<Item = Result<Version, E>>>(
    head: &BackupHead,
    versions: impl Fn() -> Result<I, E>,
    from: LoadPosition,
    limits: LoadLimits,
    send: &mut dyn FnMut(LoadEntry) -> Result<(), E>,
) -> Result<(), E> {
    if LoadPosition::after(head.revision) < from {
        return Err(Error::InvalidLoad("it is older than the replica").into());
    }
    let mut planner = Planner {
        position: from,
        compacted: head.compacted,
        limits,
        send,
    };
    planner.grant(&head.leases)?;

    if head.compacted.0 >= from.revision {
        // The compacted revision stays open for the deletions.
        planner.append(
            versions()?,
            head.compacted,
            Position::start_of(head.compacted).into(),
        )?;
        // An empty replica has received only this snapshot's keys.
        if from > LoadPosition::after(Revision::FIRST) {
            planner.retain(&versions)?;
        }
        planner.send(LoadStep::CloseGap(()))?;
        planner.position = LoadPosition::after(head.compacted);
    }
    planner.append(versions()?, head.revision, LoadPosition::after(head.revision))?;

    // The replica may have taken these leases for placeholders, and revoked them.
    let mut ambiguous = head.leases.clone();
    ambiguous.retain(|(_, ttl_secs)| *ttl_secs == PLACEHOLDER_TTL_SECS);
    planner.grant(&ambiguous)?;
    planner.send(LoadStep::Finish(()))
}

struct Planner<'a, E> {
    position: LoadPosition,
    compacted: Revision,
    limits: LoadLimits,
    send: &'a mut dyn FnMut(LoadEntry) -> Result<(), E>,
}

impl<E: From<Error>> Planner<'_, E> {
    fn grant(&mut self, leases: &[(LeaseId, i64)]) -> Result<(), E> {
        for chunk in leases.chunks((self.limits.entry_bytes / ITEM_BYTES).max(1)) {
            let (ids, ttl_secs) = chunk.iter().map(|(id, ttl_secs)| (id.0, *ttl_secs)).unzip();
            self.send(LoadStep::Grant(Grants { ids, ttl_secs }))?;
        }
        Ok(())
    }

    /// Sends the missing versions up to the revision `last`, and advances at least to the position `end`.
    fn append(
        &mut self,
        versions: impl Iterator<Item = Result<Version, E>>,
        last: Revision,
        end: LoadPosition,
    ) -> Result<(), E> {
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut next = self.position;
        for version in versions {
            let version = version?;
            let position = Position {
                main: version.revision,
                sub: version.sub,
            };
            if version.revision > last {
                break;
            }
            if LoadPosition::from(position) < self.position {
                continue;
            }
            let record = record_of(&version).map_err(|error| Error::InvalidLoad(error.0))?;
            // Entries end early between revisions, so that only a large revision makes the replica incomplete.
            let limit = if version.sub == 0 {
                self.limits.entry_bytes / 2
            } else {
                self.limits.entry_bytes
            };
            if bytes > 0 && bytes + record.size() > limit {
                self.send_records(std::mem::take(&mut records), position.into())?;
                bytes = 0;
            }
            bytes += record.size();
            records.push(record.block().clone());
            next = position.next().into();
        }
        self.send_records(records, end.max(next))
    }

    fn send_records(&mut self, records: Vec<Bytes>, until: LoadPosition) -> Result<(), E> {
        self.send(LoadStep::Append(Versions { records, until }))?;
        self.position = until;
        Ok(())
    }

    /// Sends the keys that exist at the compacted revision, in ranges that cover all possible keys.
    fn retain<I: Iterator<Item = Result<Version, E>>>(
        &mut self,
        versions: impl Fn() -> Result<I, E>,
    ) -> Result<(), E> {
        let mut live = LiveKeys::default();
        let mut bytes = 0;
        let mut next_start = Some(Bytes::new());
        while let Some(start) = next_start {
            let (keys, end) = self.sort_keys(versions()?, &start)?;
            for key in keys {
                if bytes + key.len() > self.limits.entry_bytes
                    && let Some(after) = live.keys.last().cloned()
                {
                    self.send(LoadStep::Retain(live))?;
                    live = LiveKeys {
                        after,
                        ..LiveKeys::default()
                    };
                    bytes = 0;
                }
                bytes += key.len() + ITEM_BYTES;
                live.keys.push(key);
            }
            next_start = end;
        }
        live.is_last = true;
        self.send(LoadStep::Retain(live))
    }

    /// Returns the lowest keys from `start` on that exist at the compacted revision, and the start of the next pass.
    fn sort_keys(
        &self,
        versions: impl Iterator<Item = Result<Version, E>>,
        start: &Bytes,
    ) -> Result<(BTreeSet<Bytes>, Option<Bytes>), E> {
        let mut keys = BTreeSet::new();
        let mut bytes = 0;
        // The end only moves down, so each key before the final end has had all its versions counted.
        let mut end: Option<Bytes> = None;
        for version in versions {
            let version = version?;
            if version.revision > self.compacted {
                break;
            }
            match version.content {
                VersionContent::Put(kv) => {
                    let is_in_range = kv.key >= *start && end.as_ref().is_none_or(|end| kv.key < *end);
                    // A copy, because the key may share its memory with the value.
                    if is_in_range && keys.insert(Bytes::copy_from_slice(&kv.key)) {
                        bytes += kv.key.len() + ITEM_BYTES;
                    }
                }
                // etcd compacts in the background, so a snapshot can still have a key that was deleted by then.
                VersionContent::Deleted(key) => {
                    if keys.remove(&key) {
                        bytes -= key.len() + ITEM_BYTES;
                    }
                }
            }
            while bytes > self.limits.sort_bytes
                && keys.len() > 1
                && let Some(highest) = keys.pop_last()
            {
                bytes -= highest.len() + ITEM_BYTES;
                end = Some(highest);
            }
        }
        Ok((keys, end))
    }

    fn send(&mut self, step: LoadStep) -> Result<(), E> {
        (self.send)(LoadEntry {
            from: self.position,
            compacted: self.compacted.0,
            step: Some(step),
        })
    }
}

/// The bytes that are counted for a lease, and for a key in addition to its length.
const ITEM_BYTES: usize = 64;
