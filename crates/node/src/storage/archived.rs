//! The file `ARCHIVED`: what a member remembers of its cluster's continuous backup.
//!
//! ```text
//! quorate archived
//! format 1
//! backup 3735928559 90 1800000000000 1800000002500
//! point 95 41 1800000002250 1800000002250      (any number)
//! crc32c 1a2b3c4d                              (of all lines above)
//! ```
//!
//! Format 2 has the additional line `seen LINEAGE CHUNK` before `backup`. It is written only if that line is needed,
//! because releases before 0.2.3 ignore such a file.

use quorate_wal::Disk;

use super::{StorageError, whole_file};

/// The name of the file.
pub const FILE: &str = "ARCHIVED";

/// The contents of the file. Times are milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Archived {
    /// The checksum of the backup's URL. A member that starts with another URL ignores the file.
    pub url_checksum: u32,
    /// The highest index that has been in that backup.
    pub safe: u64,
    /// The time at which this member learned that it has held a write, or 0. If it is set, a member that starts without
    /// a backup in its settings reports that in its health.
    pub began: u64,
    /// The last time at which the member had all committed entries. Entries that it applies while catching up may have
    /// been written as early as this.
    pub current: u64,
    /// The later states, each with its index, its revision, its time, and about the earliest time of its writes.
    pub points: Vec<[u64; 4]>,
    /// The previous writer's lineage and last chunk number when this cluster first saw them. If the backup has grown
    /// since, this cluster is a copy and must not take it over.
    pub first_seen_end: Option<(u64, u64)>,
}

impl Archived {
    /// Reads the file. One that cannot be used counts as missing: the other members and the backup know most of it.
    #[must_use]
    pub fn read(disk: &dyn Disk) -> Option<Self> {
        let text = whole_file::read(disk, FILE, MAX_BYTES).ok()??;
        let (first_seen_end, lines) = match whole_file::unsealed(&text, TITLE, 2) {
            Ok(lines) => (Some(numbers::<2>(lines.first()?)?.into()), lines[1..].to_vec()),
            Err(_) => (None, whole_file::unsealed(&text, TITLE, 1).ok()?),
        };
        let [url_checksum, safe, began, current] = numbers(lines.first()?)?;
        let points = lines[1..]
            .iter()
            .map(|line| numbers(line))
            .collect::<Option<_>>()?;
        Some(Self {
            url_checksum: url_checksum.try_into().ok()?,
            safe,
            began,
            current,
            points,
            first_seen_end,
        })
    }

    /// Replaces the file durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        let head = match self.first_seen_end {
            Some((lineage, last)) => format!("format 2\nseen {lineage} {last}"),
            None => "format 1".to_owned(),
        };
        let mut text = format!(
            "{TITLE}\n{head}\nbackup {} {} {} {}\n",
            self.url_checksum, self.safe, self.began, self.current
        );
        let line =
            |[index, revision, time, since]: &[u64; 4]| format!("point {index} {revision} {time} {since}\n");
        text.extend(self.points.iter().map(line));
        whole_file::replace(disk, FILE, &whole_file::sealed(text))
    }
}

/// The numbers after the first word of a line.
fn numbers<const N: usize>(line: &str) -> Option<[u64; N]> {
    let numbers = line.split(' ').skip(1).map(|word| word.parse().ok());
    numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
}

const TITLE: &str = "quorate archived";
const MAX_BYTES: usize = 2 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str =
        "quorate archived\nformat 1\nbackup 7 90 1800 1803\npoint 95 41 1802 1\ncrc32c b00c819c\n";

    #[test]
    fn first_seen_end_is_stored_in_format_2() {
        let disk = quorate_wal::MemDisk::new();
        let archived = Archived {
            points: vec![[95, 41, 1802, 1]],
            first_seen_end: Some((2, 1042)),
            ..Archived::default()
        };
        archived.write(&disk).unwrap();
        let text = whole_file::read(&disk, FILE, 999).unwrap().unwrap();
        assert_eq!(text, include_bytes!("../../tests/golden/archived-v2.txt"));
        assert_eq!(Archived::read(&disk), Some(archived));
    }

    #[test]
    fn the_file_has_the_text_of_its_first_version_and_no_cut_one_counts() {
        let disk = quorate_wal::MemDisk::new();
        let points = vec![[95, 41, 1802, 1]];
        let archived = Archived {
            url_checksum: 7,
            safe: 90,
            began: 1800,
            current: 1803,
            points,
            first_seen_end: None,
        };
        archived.write(&disk).unwrap();
        assert_eq!(
            whole_file::read(&disk, FILE, 999).unwrap().unwrap(),
            GOLDEN.as_bytes()
        );
        for end in 0..=GOLDEN.len() {
            whole_file::replace(&disk, FILE, &GOLDEN[..end]).unwrap();
            assert_eq!(
                Archived::read(&disk).as_ref(),
                (end == GOLDEN.len()).then_some(&archived)
            );
        }
    }
}
