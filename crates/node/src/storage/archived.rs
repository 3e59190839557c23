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
//! Format 2 can have the additional line `diverged LINEAGE` before `backup`, and format 3 the line `takeover` before
//! that. The lowest sufficient format is written, because earlier releases ignore a file that they cannot read. Release
//! 0.2.3 also wrote `seen LINEAGE CHUNK`, which is ignored.

use quorate_wal::Disk;

use super::metadata::{Corruption, MetadataFile, sealed};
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
    /// True if a recovery has decided to take over the backup location, but could not reach it.
    pub has_pending_takeover: bool,
    /// A lineage with committed entries that differ from this cluster's. Log compaction would erase that evidence.
    pub diverged_lineage: Option<u64>,
}

impl Archived {
    /// Reads the file. One that cannot be used counts as missing: the other members and the backup know most of it.
    #[must_use]
    pub fn read(disk: &dyn Disk) -> Option<Self> {
        METADATA.read(disk).ok()?.intact()
    }

    fn from_lines(lines: &[&str]) -> Option<Self> {
        let mut lines = lines.iter().copied().peekable();
        lines.next_if(|line| line.starts_with("seen "));
        let has_pending_takeover = lines.next_if_eq(&"takeover").is_some();
        let diverged_lineage = match lines.next_if(|line| line.starts_with("diverged ")) {
            Some(line) => Some(numbers::<1>(line)?[0]),
            None => None,
        };
        let [url_checksum, safe, began, current] = numbers(lines.next()?)?;
        let points = lines.map(numbers).collect::<Option<_>>()?;
        Some(Self {
            url_checksum: url_checksum.try_into().ok()?,
            safe,
            began,
            current,
            points,
            has_pending_takeover,
            diverged_lineage,
        })
    }

    /// Replaces the file durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn write(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        let mut optional = String::new();
        optional.extend(self.has_pending_takeover.then_some("takeover\n"));
        optional.extend(
            self.diverged_lineage
                .map(|lineage| format!("diverged {lineage}\n")),
        );
        let format = match (self.has_pending_takeover, self.diverged_lineage) {
            (true, _) => 3,
            (false, Some(_)) => 2,
            (false, None) => 1,
        };
        let mut text = format!(
            "{}\nformat {format}\n{optional}backup {} {} {} {}\n",
            METADATA.title, self.url_checksum, self.safe, self.began, self.current
        );
        let line =
            |[index, revision, time, since]: &[u64; 4]| format!("point {index} {revision} {time} {since}\n");
        text.extend(self.points.iter().map(line));
        whole_file::replace(disk, FILE, &sealed(text))
    }
}

/// Identifies a backup location in this file and in health reports. It must not change between releases.
#[must_use]
pub fn url_checksum(url: &str) -> u32 {
    crc32c::crc32c(url.trim_end_matches('/').as_bytes())
}

/// The numbers after the first word of a line.
fn numbers<const N: usize>(line: &str) -> Option<[u64; N]> {
    let numbers = line.split(' ').skip(1).map(|word| word.parse().ok());
    numbers.collect::<Option<Vec<_>>>()?.try_into().ok()
}

pub(super) const METADATA: MetadataFile<Archived> = MetadataFile {
    name: FILE,
    title: "quorate archived",
    format: 3,
    max_bytes: 2 << 20,
    parse: |file| Archived::from_lines(&file.lines).ok_or(Corruption::MalformedLine),
};

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str =
        "quorate archived\nformat 1\nbackup 7 90 1800 1803\npoint 95 41 1802 1\ncrc32c b00c819c\n";

    #[test]
    fn format_2_is_read_without_its_seen_line() {
        let disk = quorate_wal::MemDisk::new();
        whole_file::replace(&disk, FILE, include_str!("../../tests/golden/archived-v2.txt")).unwrap();
        let archived = Archived {
            points: vec![[95, 41, 1802, 1]],
            ..Archived::default()
        };
        assert_eq!(Archived::read(&disk), Some(archived));
    }

    #[test]
    fn pending_takeover_is_stored_in_format_3() {
        let disk = quorate_wal::MemDisk::new();
        let archived = Archived {
            url_checksum: 7,
            has_pending_takeover: true,
            ..Archived::default()
        };
        archived.write(&disk).unwrap();
        let text = whole_file::read(&disk, FILE, 999).unwrap().unwrap();
        assert_eq!(text, include_bytes!("../../tests/golden/archived-v3.txt"));
        assert_eq!(Archived::read(&disk), Some(archived));
    }

    #[test]
    fn diverged_lineage_is_stored_in_format_2() {
        let disk = quorate_wal::MemDisk::new();
        let archived = Archived {
            diverged_lineage: Some(3),
            ..Archived::default()
        };
        archived.write(&disk).unwrap();
        let text = whole_file::read(&disk, FILE, 999).unwrap().unwrap();
        assert_eq!(
            text,
            include_bytes!("../../tests/golden/archived-v2-diverged.txt")
        );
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
            ..Archived::default()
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
