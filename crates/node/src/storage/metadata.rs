//! The reader of the *metadata files*, which are small text files with a common frame:
//!
//! ```text
//! quorate peers        (the title)
//! format 1
//! …                    (the file's own lines)
//! crc32c 1a2b3c4d      (of all lines above)
//! ```
//!
//! `docs/internals/design/storage.md` has a table of what each [`Reading`] means for each file.
//!
//! # Invariants
//!
//! - A file's parser sees only text whose title, format and checksum have been verified.
//! - A file in a newer format is never reported as corrupt, because corrupt data may be set aside and deleted.

use quorate_wal::Disk;
use quorate_wal::flipped::Bit;

use super::{
    StorageError, ancestry, identity, kind, origin, peers, predecessor, progress, starts, whole_file,
};

/// One kind of metadata file, which contains a `T`.
pub(crate) struct MetadataFile<T> {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    /// The newest format. All earlier ones are accepted too.
    pub(crate) format: u32,
    /// A longer file counts as corrupt.
    pub(crate) max_bytes: usize,
    pub(crate) parse: fn(&Verified<'_>) -> Result<T, Corruption>,
}

/// The text of a file whose frame is intact.
pub(crate) struct Verified<'a> {
    pub(crate) text: &'a str,
    /// The lines between the format and the checksum.
    pub(crate) lines: Vec<&'a str>,
}

/// The state in which a metadata file was found.
#[derive(Debug)]
pub(crate) enum Reading<T> {
    Missing,
    Intact(T),
    Corrupt(Corruption),
    /// Contains the error with which the directory is refused.
    Newer(StorageError),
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

impl<T> MetadataFile<T> {
    /// Reads the file. Fails only if the disk does.
    pub(crate) fn read(&self, disk: &dyn Disk) -> Result<Reading<T>, StorageError> {
        Ok(self.classify(self.read_bytes(disk)?.as_deref()))
    }

    /// Reads the file without verifying it, for correcting or salvaging a corrupt one.
    pub(crate) fn read_bytes(&self, disk: &dyn Disk) -> Result<Option<Vec<u8>>, StorageError> {
        whole_file::read(disk, self.name, self.max_bytes)
    }

    /// Classifies the result of [`Self::read_bytes`].
    pub(crate) fn classify(&self, bytes: Option<&[u8]>) -> Reading<T> {
        match bytes.map(|bytes| self.parse(bytes)) {
            None => Reading::Missing,
            Some(Ok(contents)) => Reading::Intact(contents),
            Some(Err(ParseError::Corrupt(problem))) => Reading::Corrupt(problem),
            Some(Err(newer @ ParseError::Newer { .. })) => Reading::Newer(StorageError::NewerFormat {
                directory: UNNAMED.to_owned(),
                file: self.name,
                problem: newer.to_string(),
            }),
        }
    }

    pub(crate) fn parse(&self, bytes: &[u8]) -> Result<T, ParseError> {
        Ok((self.parse)(&self.verify(bytes)?)?)
    }

    /// Returns the text of a file in the newest format. Each of `lines` ends with a newline.
    pub(crate) fn text_of(&self, lines: &str) -> String {
        sealed(format!("{}\nformat {}\n{lines}", self.title, self.format))
    }

    fn verify<'a>(&self, bytes: &'a [u8]) -> Result<Verified<'a>, ParseError> {
        if bytes.is_empty() {
            return Err(Corruption::Empty.into());
        }
        let text = std::str::from_utf8(bytes).map_err(|_| Corruption::NotUtf8)?;
        let mut lines: Vec<&str> = text.lines().collect();
        if lines.first() != Some(&self.title) {
            return Err(Corruption::Title(self.title).into());
        }
        // The format comes before the checksum, because a newer version may have another checksum.
        let found = lines
            .get(1)
            .and_then(|line| line.strip_prefix("format ")?.parse::<u32>().ok());
        match found {
            Some(found) if (1..=self.format).contains(&found) || flipped_bit(bytes).is_some() => {}
            Some(found) if found > self.format => {
                return Err(ParseError::Newer {
                    found,
                    supported: self.format,
                });
            }
            Some(_) | None => return Err(Corruption::Format.into()),
        }
        let body = text.rfind("crc32c ").map(|end| text[..end].to_owned());
        if body.map(sealed).as_deref() != Some(text) {
            return Err(Corruption::Checksum.into());
        }
        lines.pop();
        let lines = lines.split_off(2);
        Ok(Verified { text, lines })
    }

    /// A failed read is ignored, because opening the directory reports it with more context.
    fn refuse_newer(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        match self.read(disk) {
            Ok(Reading::Newer(error)) => Err(error),
            Ok(Reading::Missing | Reading::Intact(_) | Reading::Corrupt(_)) | Err(_) => Ok(()),
        }
    }
}

impl<T> Reading<T> {
    /// Returns the contents of a file whose loss endangers the cluster. `corrupt` builds that file's error from the
    /// directory and the problem.
    pub(crate) fn require_intact(
        self,
        directory: &str,
        corrupt: fn(String, String) -> StorageError,
    ) -> Result<Option<T>, StorageError> {
        match self {
            Self::Missing => Ok(None),
            Self::Intact(contents) => Ok(Some(contents)),
            Self::Corrupt(problem) => Err(corrupt(directory.to_owned(), problem.to_string())),
            Self::Newer(error) => Err(error.within(directory)),
        }
    }

    /// Returns the contents of a file without which a member can run. A corrupt one counts as missing.
    pub(crate) fn unless_corrupt(self) -> Result<Option<T>, StorageError> {
        match self {
            Self::Missing | Self::Corrupt(_) => Ok(None),
            Self::Intact(contents) => Ok(Some(contents)),
            Self::Newer(error) => Err(error),
        }
    }

    /// Returns the contents if they are usable.
    pub(crate) fn intact(self) -> Option<T> {
        self.unless_corrupt().ok().flatten()
    }
}

/// Refuses a directory in which a later release has written something that this one must understand to start a node.
pub(crate) fn refuse_newer(disk: &dyn Disk) -> Result<(), StorageError> {
    identity::METADATA.refuse_newer(disk)?;
    progress::METADATA.refuse_newer(disk)?;
    peers::METADATA.refuse_newer(disk)?;
    starts::METADATA.refuse_newer(disk)?;
    ancestry::METADATA.refuse_newer(disk)?;
    predecessor::METADATA.refuse_newer(disk)?;
    origin::METADATA.refuse_newer(disk)?;
    kind::METADATA.refuse_newer(disk)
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

/// Corrects a single flipped bit, if that is all that is wrong with a file.
pub(crate) fn corrected(mut text: Vec<u8>) -> Vec<u8> {
    if let Some(bit) = flipped_bit(&text) {
        bit.flip(&mut text);
    }
    text
}

/// The rest of the line that begins with `name` and a space.
pub(crate) fn field<'a>(lines: &[&'a str], name: &str) -> Option<&'a str> {
    lines
        .iter()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
}

/// Stands for the data directory in an error, until [`StorageError::within`] names it.
pub(super) const UNNAMED: &str = ".";

#[cfg(test)]
mod tests {
    use quorate_wal::MemDisk;

    use super::*;
    use crate::storage::archived;

    fn check<T>(file: &MetadataFile<T>, is_refused_if_newer: bool) {
        let disk = MemDisk::new();
        let read = |text: &str| {
            whole_file::replace(&disk, file.name, text).unwrap();
            file.read(&disk).unwrap()
        };
        assert!(matches!(file.read(&disk), Ok(Reading::Missing)), "{}", file.name);

        let current = file.text_of("");
        let flipped_format = current
            .replace("format 1", "format 9")
            .replace("format 2", "format 3");
        for corrupt in ["", "text", &current[..current.len() - 3], &flipped_format] {
            assert!(matches!(read(corrupt), Reading::Corrupt(_)), "{corrupt:?}");
            refuse_newer(&disk).unwrap();
        }

        let newer = format!("{}\nformat {}\nanother checksum\n", file.title, file.format + 1);
        let Reading::Newer(error) = read(&newer) else {
            panic!("{newer:?} is not reported as newer");
        };
        let message = error.within("data").to_string();
        assert!(message.starts_with(&format!("data/{} ", file.name)), "{message}");
        assert_eq!(refuse_newer(&disk).is_err(), is_refused_if_newer, "{}", file.name);
    }

    #[test]
    fn missing_corrupt_and_newer_files_are_distinguished() {
        check(&identity::METADATA, true);
        check(&progress::METADATA, true);
        check(&peers::METADATA, true);
        check(&starts::METADATA, true);
        check(&ancestry::METADATA, true);
        check(&predecessor::METADATA, true);
        check(&origin::METADATA, true);
        check(&kind::METADATA, true);
        check(&archived::METADATA, false);
    }
}
