//! The file `PREDECESSOR`, in which releases before 0.3.0 named the cluster from which a cluster was restored. It is
//! the only record of that in data from before 0.2.2, which has no `ANCESTRY`.
//!
//! ```text
//! quorate predecessor
//! format 1
//! cluster 88969dbf9c292978
//! end 2 1042                 (optional)
//! crc32c 1a2b3c4d            (of all lines above)
//! ```

use quorate_wal::Disk;

use super::StorageError;
use super::metadata::{Corruption, MetadataFile};
use crate::codec::frame::ClusterId;

/// The name of the file.
pub const FILE: &str = "PREDECESSOR";

/// The cluster that a restored one replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Predecessor {
    /// Its id.
    pub cluster: ClusterId,
    /// Where the predecessor's backup ended at the time of the restore. `None` after a recovery from a member's data.
    pub end: Option<(u64, u64)>,
}

impl Predecessor {
    /// The text of the file.
    fn format(&self) -> String {
        let end = self.end.map(|(lineage, last)| format!("end {lineage} {last}\n"));
        METADATA.text_of(&format!("cluster {}\n{}", self.cluster, end.unwrap_or_default()))
    }

    /// Reads the file. A corrupt one counts as missing.
    ///
    /// # Errors
    /// Fails if the disk fails, or a later release has written the file.
    pub fn read(disk: &dyn Disk) -> Result<Option<Self>, StorageError> {
        METADATA.read(disk)?.unless_corrupt()
    }

    fn parse(text: &str) -> Option<Self> {
        let words: Vec<&str> = text.lines().skip(2).flat_map(str::split_whitespace).collect();
        let cluster = ClusterId(u64::from_str_radix(words.get(1)?, 16).ok()?);
        let end = match words[2..] {
            ["end", lineage, last, ..] => Some((lineage.parse().ok()?, last.parse().ok()?)),
            _ => None,
        };
        Some(Self { cluster, end }).filter(|read| read.format() == text)
    }
}

pub(super) const METADATA: MetadataFile<Predecessor> = MetadataFile {
    name: FILE,
    title: "quorate predecessor",
    format: 1,
    max_bytes: 256,
    parse: |file| Predecessor::parse(file.text).ok_or(Corruption::MalformedLine),
};

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str =
        "quorate predecessor\nformat 1\ncluster 00000000000000ff\nend 2 1042\ncrc32c 8875b97d\n";

    #[test]
    fn a_predecessor_has_the_text_of_its_first_version_and_no_cut_or_flipped_one_counts() {
        let (cluster, end) = (ClusterId(0xff), Some((2, 1042)));
        assert_eq!(Predecessor { cluster, end }.format(), GOLDEN);
        for end in [end, None] {
            let predecessor = Predecessor { cluster, end };
            assert_eq!(Predecessor::parse(&predecessor.format()), Some(predecessor));
        }
        for at in 0..GOLDEN.len() {
            let mut flipped = GOLDEN.as_bytes().to_vec();
            flipped[at] ^= 1;
            assert_eq!(Predecessor::parse(&String::from_utf8(flipped).unwrap()), None);
            assert_eq!(Predecessor::parse(&GOLDEN[..at]), None);
        }
    }
}
