//! The names of a backup's objects. They are enough to choose a base and to notice a missing object.
//!
//! A lineage is one history without a gap. A base is a full copy of the state at a [`Point`]: an index with its
//! revision and time.
//!
//! ```text
//! lineage-000001/log/000000012/000000012345
//! lineage-000001/bases/INDEX-REVISION-MILLISECONDS-LOG_OBJECT-LOG_BYTES-ID.part-3
//! lineage-000001/bases/INDEX-REVISION-MILLISECONDS-LOG_OBJECT-LOG_BYTES-ID.end-4
//! ```
//!
//! A name counts only if it is exactly what this module would write. All other objects are left alone.

use quorate_raft::Index;

use crate::objects::Point;

/// The number of a lineage, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lineage(pub(crate) u64);

/// A place in the log of a lineage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cursor {
    /// The number of the next object.
    pub(crate) object: u64,
    /// The bytes of the entries in all objects before it.
    pub(crate) bytes: u64,
}

/// The common part of the names of a base's objects. Bases are ordered by their points.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BaseName {
    pub(crate) lineage: Lineage,
    pub(crate) point: Point,
    /// The objects from here on have all entries after the point, and possibly some before it.
    pub(crate) log: Cursor,
    /// A random number, because the snapshots of two members differ even at the same point.
    pub(crate) id: u64,
}

/// One object of a base.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Piece {
    /// The part with this number, from 0.
    Part(u64),
    /// The metadata of a base with this many parts. It is written last, and marks the base as finished.
    End(u64),
}

impl Lineage {
    pub(crate) fn parse(folder: &str) -> Option<Self> {
        let lineage = Self(number(folder.strip_prefix("lineage-")?)?);
        (lineage.folder() == folder).then_some(lineage)
    }

    pub(crate) fn folder(self) -> String {
        format!("lineage-{:06}", self.0)
    }

    pub(crate) fn bases(self) -> String {
        format!("{}/bases", self.folder())
    }

    pub(crate) fn log(self) -> String {
        format!("{}/log", self.folder())
    }

    /// The folder of a log object. With folders, two short listings find the end of the log.
    pub(crate) fn log_folder(self, object: u64) -> String {
        format!("{}/{:09}", self.log(), object / OBJECTS_IN_A_FOLDER)
    }

    /// The lowest number of an object in this folder.
    pub(crate) fn parse_log_folder(self, folder: &str) -> Option<u64> {
        let first = number(folder.rsplit_once('/')?.1)?.checked_mul(OBJECTS_IN_A_FOLDER)?;
        (first < NUMBER_LIMIT && self.log_folder(first) == folder).then_some(first)
    }

    pub(crate) fn log_object(self, object: u64) -> String {
        format!("{}/{object:012}", self.log_folder(object))
    }

    pub(crate) fn parse_log_object(self, name: &str) -> Option<u64> {
        number(name.rsplit_once('/')?.1).filter(|object| self.log_object(*object) == name)
    }
}

impl BaseName {
    pub(crate) fn of(&self, piece: Piece) -> String {
        let (folder, id) = (self.lineage.bases(), self.id);
        let (index, revision, millis) = (self.point.index.0, self.point.revision, self.point.millis());
        let Cursor { object, bytes } = self.log;
        let (word, number) = match piece {
            Piece::Part(number) => ("part", number),
            Piece::End(parts) => ("end", parts),
        };
        format!("{folder}/{index:020}-{revision}-{millis}-{object}-{bytes}-{id:016x}.{word}-{number}")
    }

    pub(crate) fn parse(lineage: Lineage, name: &str) -> Option<(Self, Piece)> {
        let fields: Vec<&str> = name.rsplit_once('/')?.1.split(['-', '.']).collect();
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
            _ => Piece::End(number(count)?),
        };
        (base.of(piece) == name).then_some((base, piece))
    }
}

fn number(digits: &str) -> Option<u64> {
    digits.parse().ok().filter(|number| *number < NUMBER_LIMIT)
}

/// Numbers from a bucket are below this, so that counting on from them cannot overflow.
pub(crate) const NUMBER_LIMIT: u64 = 1 << 63;
/// The number of objects that cloud storage services list in one response.
pub(crate) const OBJECTS_IN_A_FOLDER: u64 = 1000;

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
            lineage.parse_log_folder("lineage-000002/log/000000012"),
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
