//! Updates a metadata file that changes every few seconds, with less disk wear than replacing it.
//!
//! Replacing a file takes two journal commits, which write about 60 KB on ext4. Overwriting takes one block. It is just
//! as atomic if the length stays the same and the text fits into one sector, because a disk writes a sector completely
//! or not at all. The WAL relies on the same property.

use std::path::Path;

use quorate_wal::{Disk, OpenMode};

use super::{StorageError, whole_file};

/// The only writer of a file.
#[derive(Debug)]
pub(super) struct UpdatedFile {
    name: &'static str,
    /// The text of the latest write, if that succeeded. The file's name is then durable too.
    durable: Option<String>,
}

impl UpdatedFile {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, durable: None }
    }

    /// True if the latest write succeeded. Otherwise the file's contents may exist only in the page cache, also if an
    /// earlier process wrote them.
    pub(super) fn is_durable(&self) -> bool {
        self.durable.is_some()
    }

    /// Writes the file durably. A crash leaves either the old or the new contents.
    pub(super) fn write(&mut self, disk: &dyn Disk, text: String) -> Result<(), StorageError> {
        let old = self.durable.take();
        let can_overwrite = old.is_some_and(|old| {
            old.len() == text.len() && text.len() <= SECTOR_BYTES && self.contains(disk, &old)
        });
        // A file that another program has deleted or made read-only can still be replaced.
        match can_overwrite.then(|| disk.open(Path::new(self.name), OpenMode::ReadWrite)) {
            Some(Ok(file)) => {
                let failed = |error| StorageError::io(self.name, error);
                file.write_at(0, text.as_bytes()).map_err(failed)?;
                file.sync_data().map_err(failed)?;
            }
            Some(Err(_)) | None => whole_file::replace(disk, self.name, &text)?,
        }
        self.durable = Some(text);
        Ok(())
    }

    fn contains(&self, disk: &dyn Disk, text: &str) -> bool {
        let found = whole_file::read(disk, self.name, text.len() + 1);
        found.is_ok_and(|found| found.as_deref() == Some(text.as_bytes()))
    }
}

const SECTOR_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use quorate_wal::{DiskOp, MemDisk};

    use super::*;

    const NAME: &str = "FILE";

    fn file_with(text: &str) -> (MemDisk, UpdatedFile) {
        let disk = MemDisk::new();
        let mut file = UpdatedFile::new(NAME);
        file.write(&disk, text.to_owned()).unwrap();
        (disk, file)
    }

    /// Writes `text`, checks that it survives a power failure, and returns true if no file was renamed.
    fn writes_in_place(disk: &MemDisk, file: &mut UpdatedFile, text: &str) -> bool {
        let renames = disk.count(DiskOp::Rename);
        file.write(disk, text.to_owned()).unwrap();
        let is_in_place = disk.count(DiskOp::Rename) == renames;
        disk.lose_unsynced();
        assert_eq!(disk.contents(Path::new(NAME)).unwrap(), text.as_bytes());
        is_in_place
    }

    #[test]
    fn only_one_sector_of_unchanged_length_is_overwritten() {
        for (old, new, expected) in [
            (9, 9, true),
            (512, 512, true),
            (9, 8, false),
            (9, 10, false),
            (513, 513, false),
        ] {
            let (disk, mut file) = file_with(&"a".repeat(old));
            assert_eq!(
                writes_in_place(&disk, &mut file, &"b".repeat(new)),
                expected,
                "{old} to {new} bytes"
            );
        }
    }

    #[test]
    fn file_that_another_process_wrote_or_deleted_is_replaced() {
        let (disk, _) = file_with("one");
        let mut file = UpdatedFile::new(NAME);
        assert!(!writes_in_place(&disk, &mut file, "two"));
        whole_file::replace(&disk, NAME, "two and more").unwrap();
        assert!(!writes_in_place(&disk, &mut file, "six"));
        disk.remove(Path::new(NAME)).unwrap();
        assert!(!writes_in_place(&disk, &mut file, "ten"));
    }
}
