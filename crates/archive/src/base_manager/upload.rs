//! Uploads a snapshot as a *base* (a full backup), one object per step.
//!
//! A base belongs to a *lineage*: one cluster history, whose entries are stored in numbered *log chunks*. The *head* is
//! the last chunk that this leader knows. A base consists of *parts* and an *end object*, and its name records the
//! chunk at which a restore starts to replay the log.
//!
//! 1. Note the head, and wait for a snapshot that includes its last entry. An older snapshot would leave a gap between
//!    the base and the first replayed chunk.
//! 2. Write the parts.
//! 3. Read the parts back, and wait until the uploaded log has reached the snapshot.
//! 4. Write the end object.
//!
//! Step 4 is the commit point. A crash before it leaves an unfinished base, which restores ignore and a later upload
//! or expiry deletes. After it, the base is usable, and the next leader finds it in a listing.
//!
//! Invariants:
//!
//! - A finished base contains a state from its lineage's history, and is never ahead of the uploaded log.
//! - After a bucket error, the step can be retried and writes the same contents under the same name. After any other
//!   error, the caller must drop the upload.
//!
//! See `docs/internals/design/backup.md`.

use std::collections::BTreeMap;
use std::io;
use std::iter::Peekable;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use prost::Message as _;
use quorate_node::codec::frame::ClusterId;
use quorate_node::storage::Outgoing;
use quorate_node::storage::ancestry::Ancestry;
use quorate_raft::{Index, SnapshotMeta};

use crate::archive::{Archive, Base};
use crate::check::CurrentBase;
use crate::error::ArchiveError;
use crate::head::Head;
use crate::names::{BaseName, Piece};
use crate::objects::{Answer, BaseEnd, LogChunk, Part, Point, distance};
use crate::read_back::{ReadBack, ReadStep};
use crate::verifier::Verifier;

/// Returns a snapshot that includes the given index. If none exists, requests one and returns `None`.
pub(crate) type Snapshots<'a> = dyn FnMut(Index) -> Result<Option<Snapshot>, ArchiveError> + 'a;

/// An open snapshot that is to become a base.
#[derive(Debug)]
pub(crate) struct Snapshot {
    pub(crate) cluster: ClusterId,
    pub(crate) ancestry: Ancestry,
    /// The type of the state machine. A restore into another type is refused.
    pub(crate) kind: Option<String>,
    pub(crate) meta: SnapshotMeta,
    /// The index, revision and time of the state.
    pub(crate) point: Point,
    /// The snapshot's files, which stay on the member's disk while this value exists.
    pub(crate) files: Outgoing,
    /// A random number for the base's name, so that two uploads of the same state do not mix their parts.
    pub(crate) id: u64,
}

/// An upload in progress. Dropping it has the same effect on the bucket as a crash.
pub(super) struct Upload {
    started_at: SystemTime,
    part_bytes: u64,
    stage: Stage,
}

enum Stage {
    AwaitingSnapshot { initial_head: Head },
    Writing(PartWriter),
    Finishing { parts: ReadBack, end: BaseEnd },
}

/// The outcome of a step.
pub(super) enum UploadStep {
    More,
    /// The upload is waiting for a snapshot or for the log.
    Waiting,
    /// The base is finished. `verifier` records the parts that were read back, to avoid another download.
    Done {
        base: CurrentBase,
        verifier: Box<Verifier>,
    },
}

struct PartWriter {
    /// The parts written so far.
    base: Base,
    end: BaseEnd,
    remaining: Peekable<SnapshotBatches>,
    /// A part whose upload has not succeeded yet. `remaining` cannot be rewound, so a retry would otherwise skip it.
    pending: Option<Vec<u8>>,
}

/// A snapshot's contents, in the batches ("answers") of the snapshot transfer protocol.
type SnapshotBatches = Box<dyn Iterator<Item = io::Result<Vec<Bytes>>>>;

impl Upload {
    pub(super) fn new(initial_head: Head, part_bytes: u64, now: SystemTime) -> Self {
        Self {
            started_at: now,
            part_bytes,
            stage: Stage::AwaitingSnapshot { initial_head },
        }
    }

    /// Whether the upload is overdue and still pins a snapshot, so that aborting it could free disk space.
    pub(super) fn pins_snapshot_too_long(&self, now: SystemTime) -> bool {
        matches!(self.stage, Stage::Writing(_)) && self.is_overdue(now)
    }

    fn is_overdue(&self, now: SystemTime) -> bool {
        distance(now, self.started_at) > SNAPSHOT_TIMEOUT
    }

    /// Performs the next step. `head` is the current head, which advances during the upload. `head.last` is the index
    /// of the last uploaded entry. The caller drops the upload if the lineage or term changes.
    pub(super) fn step(
        &mut self,
        archive: &Archive,
        head: &Head,
        now: SystemTime,
        snapshots: &mut Snapshots<'_>,
    ) -> Result<UploadStep, ArchiveError> {
        let is_overdue = self.is_overdue(now);
        match &mut self.stage {
            Stage::AwaitingSnapshot { initial_head } => {
                let Some(snapshot) = snapshots(initial_head.last)? else {
                    // A member that cannot save snapshots would otherwise wait forever without reporting the cause.
                    if is_overdue {
                        return Err(ArchiveError::local(NO_SNAPSHOT));
                    }
                    return Ok(UploadStep::Waiting);
                };
                self.stage = Stage::Writing(PartWriter::new(initial_head, snapshot, self.part_bytes));
            }
            Stage::Writing(writer) => {
                if writer.has_more() {
                    writer.write_part(archive, self.part_bytes)?;
                } else {
                    // List before reading, so that a part replaced later has a different version from the one
                    // recorded as verified. Dropping the writer releases the snapshot.
                    self.stage = Stage::Finishing {
                        parts: ReadBack::new(list_uploaded_parts(archive, &writer.base)?),
                        end: writer.end.clone(),
                    };
                }
            }
            Stage::Finishing { parts, end } => {
                // Each call reads one part, and fails if it is corrupt. `AllIntact` means that none is left to read.
                // Finishing earlier could commit a base that cannot be restored.
                if parts.step(archive)? == ReadStep::AllIntact {
                    return finish_base(archive, parts.base(), end, head);
                }
            }
        }
        Ok(UploadStep::More)
    }
}

impl PartWriter {
    fn new(head: &Head, snapshot: Snapshot, part_bytes: u64) -> Self {
        assert!(
            snapshot.point.index >= head.last,
            "a base at index {} leaves a gap before the log that follows index {}",
            snapshot.point.index,
            head.last
        );
        let name = BaseName {
            lineage: head.lineage,
            point: snapshot.point,
            log: head.next,
            id: snapshot.id,
        };
        let end = BaseEnd {
            cluster: snapshot.cluster,
            ancestry: snapshot.ancestry,
            kind: snapshot.kind,
            meta: snapshot.meta,
            // A listed snapshot sends the records of segment files after its own chunks (unrelated to log chunks). A
            // restore needs the count to tell where those records start.
            listed_chunks: snapshot.files.is_listed().then(|| snapshot.files.chunks()),
        };

        // A part can exceed its target size by one batch, so batches are a fraction of that size.
        let batch_bytes = usize::try_from(part_bytes / 4).unwrap_or(usize::MAX);
        let batches: SnapshotBatches = Box::new(snapshot.files.into_answers(batch_bytes));
        Self {
            base: Base {
                name,
                pieces: BTreeMap::new(),
            },
            end,
            remaining: batches.peekable(),
            pending: None,
        }
    }

    fn has_more(&mut self) -> bool {
        self.pending.is_some() || self.remaining.peek().is_some()
    }

    fn write_part(&mut self, archive: &Archive, part_bytes: u64) -> Result<(), ArchiveError> {
        let part = match self.pending.take() {
            Some(part) => part,
            None => self.next_part(part_bytes)?,
        };
        let part = self.pending.insert(part);

        let piece = Piece::Part(self.base.pieces.len() as u64);
        write_piece(archive, &mut self.base, piece, part)?;
        self.pending = None;
        Ok(())
    }

    fn next_part(&mut self, part_bytes: u64) -> Result<Vec<u8>, ArchiveError> {
        let mut part = Part::default();
        let mut bytes = 0;
        // A part is built in memory, so without the limit the whole snapshot would be.
        while bytes < part_bytes
            && let Some(batch) = self.remaining.next()
        {
            let pieces = batch.map_err(ArchiveError::local)?;
            bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            part.answers.push(Answer { pieces });
        }
        Ok(part.encode_to_vec())
    }
}

/// Writes the end object once the log has reached the base. Fails with [`ArchiveError::Stopped`] if objects that the
/// base depends on have changed during the upload.
fn finish_base(
    archive: &Archive,
    parts: &Base,
    end: &BaseEnd,
    head: &Head,
) -> Result<UploadStep, ArchiveError> {
    assert_eq!(
        parts.name.lineage, head.lineage,
        "a change of lineage must cancel the upload"
    );

    // Until the log includes the snapshot's entries, a clone of the cluster could continue the lineage with different
    // ones. A restore would then combine this base with the clone's log.
    if parts.name.point.index > head.last {
        return Ok(UploadStep::Waiting);
    }

    // Another leader may have deleted the parts as an abandoned upload.
    list_uploaded_parts(archive, parts)?;
    confirm_replay_start(archive, parts.name)?;
    // The bucket's contents may have been replaced with another cluster's backup. `has_head` reads the head's chunk,
    // and is false if it is missing, corrupt or different.
    if !archive.has_head(head)? {
        return Err(ArchiveError::Stopped);
    }

    let mut base = parts.clone();
    write_piece(
        archive,
        &mut base,
        Piece::End(parts.pieces.len() as u64),
        &end.encode(),
    )?;
    assert!(base.end().is_ok(), "a finished base must have consecutive parts");
    // Read the end object back, like the parts.
    archive.base_end(&base)?;

    Ok(UploadStep::Done {
        base: CurrentBase::of(&base),
        verifier: Box::new(Verifier::of_uploaded(parts)),
    })
}

/// Fails if the chunk that was the head in step 1 is gone or ends elsewhere. If the end of the log was deleted and
/// written again, the chunk number in the base's name refers to other entries.
fn confirm_replay_start(archive: &Archive, base: BaseName) -> Result<(), ArchiveError> {
    // `base.log.object` is the number of the first chunk to replay. It follows a head, so it is at least 1.
    let number = base.log.object - 1;
    let listing = archive.log(base.lineage, number..base.log.object)?;
    let listed = listing.get(&number).ok_or(ArchiveError::Stopped)?;

    // Corruption of this chunk is tolerated, because a restore from the base starts with the next one. If it is still
    // the head's chunk, `finish_base` rejects it through `has_head`.
    if let Ok(chunk) = archive.log_object(listed)?
        && !ends_at_replay_start(&chunk, base)
    {
        return Err(ArchiveError::Stopped);
    }
    Ok(())
}

fn ends_at_replay_start(chunk: &LogChunk, base: BaseName) -> bool {
    // Both are the total size of the lineage's entries before the replay starts. If they differ, the log was rewritten,
    // and verification would reject the finished base.
    let has_same_boundary = chunk.bytes_through() == base.log.bytes;
    // A restore skips this chunk, so it would miss any entry that the base does not include.
    let is_included_in_base = chunk.last() <= base.point.index;
    has_same_boundary && is_included_in_base
}

/// Returns the parts of `base` with the versions that the bucket lists for them. Fails if any is missing.
fn list_uploaded_parts(archive: &Archive, base: &Base) -> Result<Base, ArchiveError> {
    let bases = archive.bases(base.name.lineage)?;
    let Some(mut listed) = bases.into_iter().find(|listed| listed.name == base.name) else {
        return Err(ArchiveError::Stopped);
    };

    // A request that appeared to fail may have created the end object, which must not make up for a missing part.
    listed.pieces.retain(|piece, _| base.pieces.contains_key(piece));
    if listed.pieces.len() < base.pieces.len() {
        return Err(ArchiveError::Stopped);
    }
    Ok(listed)
}

/// Writes one object and adds it to `base`. The name is unique to this upload, so an existing object can only come
/// from an earlier attempt at the same step, and counts as success.
fn write_piece(
    archive: &Archive,
    base: &mut Base,
    piece: Piece,
    contents: &[u8],
) -> Result<(), ArchiveError> {
    let (_, object) = archive.create(base.name.of(piece), contents)?;
    base.pieces.insert(piece, object);
    Ok(())
}

/// How long an upload may wait for a snapshot, or pin one while disk space is low. Both count from its start.
/// The limit is generous because exceeding it restarts the upload.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
const NO_SNAPSHOT: &str =
    "timed out waiting for the member to save a snapshot for a full backup: check the member's disk";
