//! The file of a snapshot together with its layers, read as if they were one file.
//!
//! The chunks of the layers come first, the newest layer first. A layer that cannot be opened is an error only when it is
//! read, so that the header, the list and the other layers can still be used.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorate_wal::{CheckpointError, CheckpointReader, Disk};

use super::DIR;
use super::layers::{self, Layer};
use super::listed::MARK;

/// An open snapshot.
pub(super) struct SnapshotFile {
    own: CheckpointReader,
    /// The header without the marks and the layers.
    meta: Bytes,
    /// The newest first. There is no reader if the file is missing, damaged or another one.
    layers: Vec<(Layer, Option<CheckpointReader>)>,
}

impl SnapshotFile {
    pub(super) fn open(disk: &dyn Disk, name: &str) -> Result<Self, CheckpointError> {
        let own = CheckpointReader::open(disk, Path::new(DIR), name)?;
        let (mut header, mut named) = (&own.meta()[..], Vec::new());
        if let Some(rest) = header.strip_prefix(MARK) {
            header = rest;
            named = layers::decode(&mut header).ok_or_else(|| damaged(name, "the header is truncated"))?;
        }
        let chunks = named
            .iter()
            .try_fold(own.chunks(), |sum, layer| sum.checked_add(layer.chunks));
        chunks.ok_or_else(|| damaged(name, "the header contains invalid values"))?;
        let open =
            |layer: Layer| match CheckpointReader::open(disk, Path::new(DIR), &layers::name_of(layer.number))
            {
                Ok(file)
                    if (file.bytes(), file.chunks(), file.checksum())
                        == (layer.bytes, layer.chunks, layer.checksum) =>
                {
                    Ok((layer, Some(file)))
                }
                Ok(_) | Err(CheckpointError::NotFound { .. } | CheckpointError::Damaged { .. }) => {
                    Ok((layer, None))
                }
                Err(error) => Err(error),
            };
        Ok(Self {
            meta: own.meta().slice_ref(header),
            layers: named.into_iter().rev().map(open).collect::<Result<_, _>>()?,
            own,
        })
    }

    /// The encoded [`SnapshotMeta`](quorate_raft::SnapshotMeta).
    pub(super) fn meta(&self) -> &[u8] {
        &self.meta
    }

    pub(super) fn is_listed(&self) -> bool {
        self.own.meta().starts_with(MARK)
    }

    /// The layers, the oldest first.
    pub(super) fn layers(&self) -> Vec<Layer> {
        self.layers.iter().rev().map(|(layer, _)| *layer).collect()
    }

    pub(super) fn chunks(&self) -> u32 {
        self.layers.iter().map(|(layer, _)| layer.chunks).sum::<u32>() + self.own.chunks()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.readers().map(CheckpointReader::bytes).sum()
    }

    pub(super) fn checksum(&self) -> u32 {
        let add = |sum, (layer, _): &(Layer, _)| crc32c::crc32c_append(sum, &layer.checksum.to_le_bytes());
        self.layers.iter().fold(self.own.checksum(), add)
    }

    pub(super) fn chunk(&self, number: u32) -> Result<Bytes, CheckpointError> {
        self.locate(number).and_then(|(file, number)| file.chunk(number))
    }

    pub(super) fn unchecked_chunk(&self, number: u32) -> Option<Bytes> {
        self.locate(number)
            .ok()
            .and_then(|(file, number)| file.unchecked_chunk(number))
    }

    /// Checks that all layers exist, and verifies the chunk `number` modulo the number of chunks.
    pub(super) fn check(&self, number: u32) -> Result<(), CheckpointError> {
        if let Some((layer, _)) = self.layers.iter().find(|(_, file)| file.is_none()) {
            return Err(lost(layer));
        }
        self.chunk(number % self.chunks().max(1)).map(drop)
    }

    /// Reads and checks every chunk.
    pub(super) fn verify(&self) -> Result<(), CheckpointError> {
        for (layer, file) in &self.layers {
            file.as_ref().ok_or_else(|| lost(layer))?.verify()?;
        }
        self.own.verify()
    }

    fn readers(&self) -> impl Iterator<Item = &CheckpointReader> {
        self.layers.iter().flat_map(|(_, file)| file).chain([&self.own])
    }

    /// The file that has a chunk, and the chunk's number in it.
    fn locate(&self, mut number: u32) -> Result<(&CheckpointReader, u32), CheckpointError> {
        for (layer, file) in &self.layers {
            match number.checked_sub(layer.chunks) {
                Some(later) => number = later,
                None => return Ok((file.as_ref().ok_or_else(|| lost(layer))?, number)),
            }
        }
        Ok((&self.own, number))
    }
}

fn lost(layer: &Layer) -> CheckpointError {
    let what = "the file is missing or does not match the snapshot that references it";
    damaged(&layers::name_of(layer.number), what)
}

fn damaged(name: &str, what: &'static str) -> CheckpointError {
    let file: PathBuf = quorate_wal::checkpoint::file_of(Path::new(DIR), name);
    CheckpointError::Damaged {
        file,
        offset: 0,
        what,
    }
}
