//! Small files of the data directory. They are replaced as a whole, so that a crash leaves either the old or the
//! new contents.

use std::io;
use std::path::Path;

use quorate_wal::flipped::Bit;
use quorate_wal::{Disk, OpenMode, is_unreadable};

use super::StorageError;

/// Reads the first `most` bytes of a file. `None` if it does not exist. One that the disk cannot read is empty, and
/// so counts as damaged.
pub(crate) fn read(disk: &dyn Disk, name: &str, most: usize) -> Result<Option<Vec<u8>>, StorageError> {
    let text = disk.open(Path::new(name), OpenMode::Read).and_then(|file| {
        // A longer file loses its last line, the checksum, and is then refused.
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        let mut text = vec![0; length.min(most)];
        let length = file.read_at(0, &mut text)?;
        text.truncate(length);
        Ok(text)
    });
    match text {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if is_unreadable(&error) => Ok(Some(Vec::new())),
        Err(error) => Err(StorageError::io(name, error)),
    }
}

/// Replaces a file durably.
pub(crate) fn replace(disk: &dyn Disk, name: &str, text: &str) -> Result<(), StorageError> {
    let at = |error| StorageError::io(name, error);
    let unfinished = format!("{name}.tmp");
    let unfinished = Path::new(&unfinished);
    // A crash may have left this file behind.
    match disk.remove(unfinished) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(at(error)),
        Ok(()) | Err(_) => {}
    }
    let file = disk.open(unfinished, OpenMode::CreateNew).map_err(at)?;
    file.write_at(0, text.as_bytes()).map_err(at)?;
    // Synced before the rename: after a crash the name must not lead to an empty file.
    file.sync_data().map_err(at)?;
    disk.rename(unfinished, Path::new(name)).map_err(at)?;
    disk.sync_dir(Path::new("")).map_err(at)
}

/// Checks that [`replace`] can write its temporary file. The file `name` is not changed.
pub(crate) fn check_writable(disk: &dyn Disk, name: &str) -> Result<(), StorageError> {
    let unfinished = format!("{name}.tmp");
    remove(disk, &unfinished)?;
    let written = disk
        .open(Path::new(&unfinished), OpenMode::CreateNew)
        .and_then(|file| {
            file.write_at(0, b"\n")?;
            file.sync_data()
        });
    remove(disk, &unfinished)?;
    written.map_err(|error| StorageError::io(name, error))
}

/// Removes a file durably, if it exists.
pub(crate) fn remove(disk: &dyn Disk, name: &str) -> Result<(), StorageError> {
    let at = |error| StorageError::io(name, error);
    match disk.remove(Path::new(name)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(at(error)),
        Ok(()) | Err(_) => disk.sync_dir(Path::new("")).map_err(at),
    }
}

/// Appends the checksum to the lines.
pub(crate) fn sealed(lines: String) -> String {
    let checksum = crc32c::crc32c(lines.as_bytes());
    format!("{lines}crc32c {checksum:08x}\n")
}

/// The one bit that keeps a file from agreeing with its checksum, if there is one.
pub(crate) fn flipped_bit(text: &[u8]) -> Option<Bit> {
    const LAST_LINE: usize = "crc32c 1a2b3c4d\n".len();
    let (lines, last) = text.split_at(text.len().checked_sub(LAST_LINE)?);
    let right = format!("crc32c {:08x}\n", crc32c::crc32c(lines));
    let in_lines = || {
        let digits = std::str::from_utf8(last)
            .ok()?
            .strip_prefix("crc32c ")?
            .strip_suffix('\n')?;
        Bit::of(lines, u32::from_str_radix(digits, 16).ok()?)
    };
    let in_last = Bit::by_trial(last, |last| last == right.as_bytes());
    in_last.map(|bit| bit.after(lines.len())).or_else(in_lines)
}

/// The reason why a file cannot be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// A newer release wrote the file. This is not corruption, so the file must not be deleted or set aside.
    #[error(
        "the file has format version {found}, but this release supports version {supported}; use the \
         release that wrote the file"
    )]
    Newer {
        /// The format version of the file.
        found: u32,
        /// The format version of this release.
        supported: u32,
    },
    /// The file is corrupt.
    #[error(transparent)]
    Corrupt(#[from] Corruption),
}

/// The check that a corrupt file fails.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Corruption {
    /// No bytes could be read.
    #[error("the file is empty or unreadable")]
    Empty,
    /// The contents are not text.
    #[error("the file is not valid UTF-8")]
    NotUtf8,
    /// The first line is not this title.
    #[error("the file does not start with the line {0:?}")]
    Title(&'static str),
    /// The second line names neither the supported format nor a newer one.
    #[error("the format version on line 2 is missing or invalid")]
    Format,
    /// The contents do not match the last line.
    #[error("checksum mismatch")]
    Checksum,
    /// The field with this name is missing.
    #[error("the {0:?} line is missing")]
    MissingField(&'static str),
    /// The field with this name cannot be parsed.
    #[error("the {0:?} line is malformed")]
    MalformedField(&'static str),
    /// A line in a list of peers cannot be parsed.
    #[error("the file contains a malformed line")]
    MalformedLine,
}

impl ParseError {
    /// Converts to the error for `file` in `directory`. `corrupt` builds that file's corruption error from the directory
    /// and the problem.
    pub(super) fn in_file(
        self,
        directory: &str,
        file: &'static str,
        corrupt: fn(String, String) -> StorageError,
    ) -> StorageError {
        let directory = directory.to_owned();
        match self {
            Self::Newer { .. } => StorageError::NewerFormat {
                directory,
                file,
                problem: self.to_string(),
            },
            Self::Corrupt(problem) => corrupt(directory, problem.to_string()),
        }
    }
}

/// Verifies a file, and returns the lines between the first two, which name its kind and format, and the checksum.
pub(crate) fn unsealed<'a>(
    text: &'a [u8],
    title: &'static str,
    format: u32,
) -> Result<Vec<&'a str>, ParseError> {
    if text.is_empty() {
        return Err(Corruption::Empty.into());
    }
    let is_flipped = flipped_bit(text).is_some();
    let text = std::str::from_utf8(text).map_err(|_| Corruption::NotUtf8)?;
    let mut lines: Vec<&str> = text.lines().collect();
    if lines.first() != Some(&title) {
        return Err(Corruption::Title(title).into());
    }
    // The format comes before the checksum, because a newer version may have another checksum.
    let found = lines
        .get(1)
        .and_then(|line| line.strip_prefix("format ")?.parse::<u32>().ok());
    match found {
        Some(found) if found == format || is_flipped => {}
        Some(found) if found > format => {
            return Err(ParseError::Newer {
                found,
                supported: format,
            });
        }
        Some(_) | None => return Err(Corruption::Format.into()),
    }
    let body = text.rfind("crc32c ").map(|end| text[..end].to_owned());
    if body.map(sealed).as_deref() != Some(text) {
        return Err(Corruption::Checksum.into());
    }
    lines.pop();
    Ok(lines.split_off(2))
}

/// The rest of the line that begins with `name` and a space.
pub(crate) fn field<'a>(lines: &[&'a str], name: &str) -> Option<&'a str> {
    lines
        .iter()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
}
