//! Formats and parses the names of backup objects, and so decides which objects belong to the backup.
//!
//! A *lineage* is one uninterrupted history of a cluster. It has numbered *log chunks* with committed entries, and
//! *bases*: full backups at a [`Point`], which is a log index with its revision and time. The names carry enough
//! information to choose a base and to notice a missing object without downloading anything.
//!
//! ```text
//! lineage-000001/log/000000012/000000012345
//! lineage-000001/bases/INDEX-REVISION-MILLISECONDS-LOG_OBJECT-LOG_BYTES-ID.part-3
//! lineage-000001/bases/INDEX-REVISION-MILLISECONDS-LOG_OBJECT-LOG_BYTES-ID.end-4
//! ```
//!
//! Invariants:
//!
//! - A name is accepted only if formatting the parsed value reproduces it exactly. Otherwise `lineage-2`, or a chunk in
//!   the wrong directory, would be an alias of a real name, and unrelated files could be restored or deleted.
//! - A chunk's name depends only on its lineage and number. Competing writers therefore try to create the same name,
//!   and the bucket lets only one succeed.
//! - Parsed decimal numbers are below [`NUMBER_LIMIT`].

use quorate_raft::Index;

use crate::objects::Point;

/// The number of a lineage, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lineage(pub(crate) u64);

/// A position in the log of a lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cursor {
    /// The number of the next chunk.
    pub(crate) object: u64,
    /// The total size of the entries in all earlier chunks.
    pub(crate) bytes: u64,
}

/// The common part of the names of a base's objects. Restore and retention depend on the field order, which sorts
/// bases by lineage and then by log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseName {
    pub(crate) lineage: Lineage,
    pub(crate) point: Point,
    /// The chunks from here on have all entries after the point, and possibly some before it.
    pub(crate) log: Cursor,
    /// A random number. The snapshots of two members differ even at the same point, so their parts must not be mixed.
    pub(crate) id: u64,
}

/// One object of a base. `End` must sort last, because readers check the last piece to see if a base is finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(crate) enum Piece {
    /// The part with this number, from 0.
    #[display("part-{_0}")]
    Part(u64),
    /// The metadata of a base with this many parts. It is written last, and marks the base as finished.
    #[display("end-{_0}")]
    End(u64),
}

impl Lineage {
    pub(crate) fn parse(directory: &str) -> Option<Self> {
        let lineage = Self(number(directory.strip_prefix("lineage-")?)?);
        (lineage.directory() == directory).then_some(lineage)
    }

    pub(crate) fn directory(self) -> String {
        format!("lineage-{:06}", self.0)
    }

    pub(crate) fn bases(self) -> String {
        format!("{}/bases", self.directory())
    }

    pub(crate) fn log(self) -> String {
        format!("{}/log", self.directory())
    }

    /// The directory of a chunk. With directories, two short listings find the end of a long log.
    pub(crate) fn log_directory(self, object: u64) -> String {
        format!("{}/{:09}", self.log(), object / CHUNKS_PER_DIRECTORY)
    }

    /// Returns the lowest chunk number that this directory can hold.
    pub(crate) fn parse_log_directory(self, directory: &str) -> Option<u64> {
        let first = number(last_component(directory)?)?.checked_mul(CHUNKS_PER_DIRECTORY)?;
        // The multiplication can exceed the limit, and callers add the directory's size to the result.
        if first >= NUMBER_LIMIT {
            return None;
        }
        (self.log_directory(first) == directory).then_some(first)
    }

    pub(crate) fn log_object(self, object: u64) -> String {
        format!("{}/{object:012}", self.log_directory(object))
    }

    pub(crate) fn parse_log_object(self, name: &str) -> Option<u64> {
        let object = number(last_component(name)?)?;
        (self.log_object(object) == name).then_some(object)
    }
}

impl BaseName {
    /// The name of one of this base's objects.
    pub(crate) fn of(&self, piece: Piece) -> String {
        let directory = self.lineage.bases();
        let index = self.point.index.0;
        let revision = self.point.revision;
        let millis = self.point.millis();
        let Cursor { object, bytes } = self.log;
        let id = self.id;
        format!("{directory}/{index:020}-{revision}-{millis}-{object}-{bytes}-{id:016x}.{piece}")
    }

    pub(crate) fn parse(lineage: Lineage, name: &str) -> Option<(Self, Piece)> {
        let fields: Vec<&str> = last_component(name)?.split(['-', '.']).collect();
        // A name of another shape, such as a copy with the suffix `.bak`, is not part of the backup.
        let [index, revision, millis, object, bytes, id, word, count] = fields[..] else {
            return None;
        };

        let base = Self {
            lineage,
            point: Point::at(Index(number(index)?), number(revision)?, number(millis)?),
            log: Cursor {
                object: number(object)?,
                bytes: number(bytes)?,
            },
            id: u64::from_str_radix(id, 16).ok()?,
        };
        let piece = match word {
            "part" => Piece::Part(number(count)?),
            "end" => Piece::End(number(count)?),
            _ => return None,
        };
        (base.of(piece) == name).then_some((base, piece))
    }
}

fn last_component(path: &str) -> Option<&str> {
    path.rsplit_once('/').map(|(_, last)| last)
}

fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|number| *number < NUMBER_LIMIT)
}

/// The exclusive limit for numbers read from a bucket. It leaves half the range free, so that a forged name cannot
/// cause an overflow when the next number is computed.
pub(crate) const NUMBER_LIMIT: u64 = 1 << 63;
/// The number of objects that cloud storage services list in one response. It is part of the format.
pub(crate) const CHUNKS_PER_DIRECTORY: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    const END: &str =
        "lineage-000002/bases/00000000000000000090-41-1800000000123-7-5000-00000000000000ff.end-3";

    #[test]
    fn version_1_names_are_parsed() {
        let lineage = Lineage::parse("lineage-000002").unwrap();
        let object = "lineage-000002/log/000000012/000000012345";
        assert_eq!(lineage.parse_log_object(object), Some(12_345));
        assert_eq!(
            lineage.parse_log_directory("lineage-000002/log/000000012"),
            Some(12_000)
        );
        let (base, piece) = BaseName::parse(lineage, END).unwrap();
        assert_eq!(base.point, Point::at(Index(90), 41, 1_800_000_000_123));
        assert_eq!(
            (base.log.object, base.log.bytes, base.id, piece),
            (7, 5000, 255, Piece::End(3))
        );
    }

    #[test]
    fn non_canonical_names_are_rejected() {
        let lineage = Lineage(2);
        assert_eq!(Lineage::parse("lineage-2"), None);
        assert_eq!(
            lineage.parse_log_object("lineage-000002/log/000000011/000000012345"),
            None
        );
        for name in [
            format!("{END}.bak"),
            END.replace("end", "ends"),
            END.replace("-41-", "-+41-"),
        ] {
            assert_eq!(BaseName::parse(lineage, &name), None, "{name}");
        }
    }
}
