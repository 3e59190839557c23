//! Sends and receives a *listed* snapshot: one that lists segment files instead of containing their records.
//!
//! The receiver asks, and the sender answers without keeping any state: first come the machine's chunks and the
//! sender's list, then the records that the receiver lacks. The receiver stores the chunks with a list of its own.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{EntryId, Index, SnapshotMeta};
use quorate_segments::{OnDamage, Packed, Position, Receiver, SegmentList, Segments, SegmentsError};

use super::listed::{machine_chunks, read_list};
use super::{Outgoing, Pin, SnapshotWriter, Snapshots};
use crate::codec::Fetch;
use crate::storage::{RecordStore, StorageError};

impl Snapshots {
    /// Sets the means by which a running node gets a snapshot when its machine cannot go on without one. `fetcher` asks
    /// the other members once for a snapshot that reaches an index, and may block meanwhile. It returns false if no
    /// such snapshot can ever come.
    pub fn set_fetcher(&self, fetcher: Box<dyn Fn(Index) -> bool + Send + Sync>) {
        *self.shared.fetcher.lock() = Some(fetcher.into());
    }

    /// Calls the fetcher of [`Self::set_fetcher`].
    pub(crate) fn fetch(&self, least: Index) -> bool {
        let fetcher = self.shared.fetcher.lock().clone();
        fetcher.is_some_and(|fetcher| fetcher(least))
    }

    /// Begins to receive a listed snapshot that has `chunks` chunks of the machine.
    ///
    /// # Errors
    /// As [`Self::create`], and if this node's machine has no segments.
    pub fn receive(&self, meta: &SnapshotMeta, chunks: u32) -> Result<Incoming, StorageError> {
        let records = self
            .records()
            .ok_or(StorageError::NeedsSegments { id: meta.id })?;
        let writer = self.create_with(meta, Some(Arc::clone(&records)), Vec::new())?;
        Ok(Incoming {
            writer,
            records,
            chunks,
            stage: Stage::Chunks {
                next: 0,
                list: Vec::new(),
            },
        })
    }

    /// The answer to [`Fetch::Copies`], of about `budget` bytes.
    #[must_use]
    pub fn copies(&self, positions: &[Position], budget: usize) -> Vec<Bytes> {
        self.records()
            .map_or_else(Vec::new, |records| records.segments().copies(positions, budget))
    }

    pub(super) fn open_outgoing(&self, id: EntryId, pin: Pin) -> Result<Outgoing, StorageError> {
        let records = self.records();
        // A new snapshot of the same id may replace this one before its segments are open.
        let _hold = records
            .as_ref()
            .and_then(|records| records.holds.lock().get(&id).cloned());
        let reader = self.file(id)?;
        let segments = match (read_list(id, &reader)?, records) {
            (None, _) => None,
            (Some(list), Some(records)) => Some(records.store().view(Some(&list), OnDamage::Repair)?),
            (Some(_), None) => return Err(StorageError::NeedsSegments { id }),
        };
        Ok(Outgoing {
            chunks: machine_chunks(id, &reader)?,
            reader,
            segments,
            pin,
        })
    }
}

impl Outgoing {
    /// True if the chunks alone are not the state. The receiver needs [`Self::answer`].
    #[must_use]
    pub fn is_listed(&self) -> bool {
        self.segments.is_some()
    }

    /// The records of the snapshot, if its chunks alone are not the state.
    #[must_use]
    pub fn segments(&self) -> Option<&Segments> {
        self.segments.as_ref()
    }

    /// The checksum of the file. Two snapshots of the same id may differ, and their chunks must not be combined.
    #[must_use]
    pub fn checksum(&self) -> u32 {
        self.reader.checksum()
    }

    /// Answers [`Incoming::wanted`] with about `budget` bytes. A record that no member has is sent as lost, and `lost`
    /// counts such records over the whole transfer.
    ///
    /// # Errors
    /// If the snapshot is damaged in a way that a new one is not.
    pub fn answer(&self, fetch: &Fetch, budget: usize, lost: &mut usize) -> io::Result<Vec<Bytes>> {
        let segments = self.listed()?;
        match fetch {
            Fetch::Chunks { first } => {
                let (mut parts, mut bytes) = (Vec::new(), 0);
                // Skip the last chunk: it only holds the machine's chunk count, which the offer has too.
                for number in *first..self.reader.chunks() - 1 {
                    let chunk = self.chunk(number)?;
                    bytes += chunk.len();
                    parts.push(chunk);
                    if bytes >= budget || parts.len() == Fetch::MAX_PARTS {
                        break;
                    }
                }
                if let Some(records) = self.pin.snapshots.records().filter(|_| parts.is_empty()) {
                    records.widen_spacing();
                }
                Ok(parts)
            }
            Fetch::Records(gap) => {
                let packed = segments
                    .packed_despite_losses(*gap, budget, lost)
                    .map_err(io::Error::other)?;
                Ok(vec![packed.dictionary, packed.records])
            }
            Fetch::Copies(positions) => Ok(segments.copies(positions, budget)),
            // It comes before a transfer, and means nothing within one.
            Fetch::Snapshot { .. } => Ok(Vec::new()),
        }
    }

    /// Predicts [`Incoming::wanted`] after the receiver has taken `parts` as the answer to `fetch`. Returns `None` after
    /// the list and at the end of a gap, where the next request depends on the segments that the receiver has.
    pub(crate) fn next_request(&self, fetch: &Fetch, parts: &[Bytes]) -> Option<Fetch> {
        match (fetch, parts) {
            (Fetch::Chunks { first }, [_, ..]) => {
                let sent = u32::try_from(parts.len()).ok()?;
                Some(Fetch::Chunks { first: first + sent })
            }
            (Fetch::Records(gap), [_dictionary, records]) => {
                self.segments()?.rest_of_gap(*gap, records).map(Fetch::Records)
            }
            _ => None,
        }
    }

    /// Everything that a receiver without any data asks for, as answers of about `budget` bytes in the order of its
    /// questions. Of a snapshot without a list, each answer is one chunk.
    pub fn into_answers(self, budget: usize) -> impl Iterator<Item = io::Result<Vec<Bytes>>> {
        // The last chunk of a listed snapshot only counts those of the machine.
        let mut chunks = 0..self.reader.chunks().saturating_sub(self.is_listed().into());
        let records = self.segments.clone().map(|segments| {
            let (list, end_of_list) = match read_list(self.pin.id, &self.reader) {
                Ok(list) => (list, Ok(Vec::new())),
                Err(error) => (None, Err(io::Error::other(error))),
            };
            let packed = list
                .into_iter()
                .flat_map(move |list| segments.all_packed(&list, budget));
            let answers = packed.map(|packed| match packed {
                Ok(packed) => Ok(vec![packed.dictionary, packed.records]),
                Err(error) => Err(io::Error::other(error)),
            });
            std::iter::once(end_of_list).chain(answers)
        });
        // A chain would drop its first part early, and with it the pin on the files.
        let mut records = records.into_iter().flatten();
        std::iter::from_fn(move || match chunks.next() {
            Some(number) => Some(self.chunk(number).map(|chunk| vec![chunk])),
            None => records.next(),
        })
    }

    fn listed(&self) -> io::Result<&Segments> {
        self.segments
            .as_ref()
            .ok_or_else(|| io::Error::other("the snapshot has no segment list"))
    }
}

/// A listed snapshot that is being received. After an error, call [`Self::abandon`].
#[derive(derive_more::Debug)]
#[debug("Incoming {{ writer: {writer:?}, .. }}")]
pub struct Incoming {
    writer: SnapshotWriter,
    records: Arc<RecordStore>,
    /// The number of the machine's chunks.
    chunks: u32,
    stage: Stage,
}

enum Stage {
    Chunks { next: u32, list: Vec<u8> },
    Records(Box<Receiver>),
}

impl Incoming {
    /// The next request to the sender, or `None` if it is time for [`Self::finish`].
    pub fn wanted(&mut self) -> Option<Fetch> {
        // Senders predict these requests (`Outgoing::next_request`), so their sequence is part of the peer protocol.
        match &mut self.stage {
            Stage::Chunks { next, .. } => Some(Fetch::Chunks { first: *next }),
            Stage::Records(receiver) => receiver.gap().map(Fetch::Records),
        }
    }

    /// Takes the answer to `fetch`. One to an earlier request is ignored.
    ///
    /// # Errors
    /// If the disk is full or fails, or the answer [is wrong](StorageError::is_senders_fault).
    pub fn take(&mut self, fetch: &Fetch, parts: &[Bytes]) -> Result<(), StorageError> {
        if self.wanted().as_ref() != Some(fetch) {
            return Ok(());
        }
        match (&mut self.stage, parts) {
            (Stage::Chunks { list, .. }, []) => {
                let list = SegmentList::decode(list)
                    .map_err(|_| wrong("the segment list is corrupt or was written by a newer release"))?;
                self.stage = Stage::Records(Box::new(self.records.store().receive(&list)?));
            }
            (Stage::Chunks { next, list }, _) => {
                for chunk in parts {
                    if *next < self.chunks {
                        self.writer.write_chunk(chunk)?;
                    } else if !chunk.is_empty() && list.len() + chunk.len() <= MAX_LIST {
                        list.extend_from_slice(chunk);
                    } else {
                        return Err(wrong("the segment list is too large or contains an empty chunk"));
                    }
                    *next += 1;
                }
            }
            (Stage::Records(receiver), [dictionary, records]) => {
                receiver.take(&Packed {
                    dictionary: dictionary.clone(),
                    records: records.clone(),
                })?;
            }
            (Stage::Records(_), _) => {
                return Err(wrong("expected a compression dictionary followed by records"));
            }
        }
        Ok(())
    }

    /// Makes the snapshot durable and visible.
    ///
    /// # Errors
    /// If something is still wanted, or it is not certain that the snapshot is durable.
    pub fn finish(self) -> Result<(), StorageError> {
        let listed = match self.stage {
            Stage::Records(receiver) => receiver.finish().map_err(StorageError::from),
            Stage::Chunks { .. } => Err(wrong("snapshot chunks are missing")),
        };
        match listed {
            Ok((list, hold)) => self.writer.finish_with(&self.records, &list, hold).map(drop),
            Err(error) => Err(self.writer.give_up(error)),
        }
    }

    /// Removes the unfinished snapshot. The records that have arrived stay for the next transfer.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn abandon(self) -> Result<(), StorageError> {
        self.writer.abandon()?;
        let Stage::Records(mut receiver) = self.stage else {
            return Ok(());
        };
        match receiver.save() {
            Err(SegmentsError::DiskFull { .. }) => Ok(()),
            saved => Ok(saved?),
        }
    }
}

impl StorageError {
    /// True if a transfer has failed because of what was sent. This node's disk is sound.
    #[must_use]
    pub fn is_senders_fault(&self) -> bool {
        matches!(
            self,
            Self::Segments(SegmentsError::BadTransfer(_))
                | Self::NeedsSegments { .. }
                | Self::Snapshot {
                    source: quorate_wal::CheckpointError::TooLarge { .. },
                    ..
                }
        )
    }
}

fn wrong(what: &'static str) -> StorageError {
    SegmentsError::BadTransfer(what).into()
}

/// The most bytes of a received list: enough for a hundred million scattered records.
const MAX_LIST: usize = 256 << 20;
