//! A segment file while a log is being opened. Its header has been checked, and nothing is changed.

use std::path::PathBuf;
use std::sync::Arc;

use crate::disk::{DiskFile, OpenMode, read_exact_at};
use crate::disk_error::{DiskContext, Operation};
use crate::error::{OpenError, damaged};
use crate::layout::{BadHeader, DATA_START, SEGMENT_HEADER, SegmentHeader, SegmentId, VERSION};
use crate::segment::SegmentDir;
use crate::tail::Window;

/// A segment whose header has been checked.
pub(crate) struct OpenSegment {
    pub(crate) id: SegmentId,
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) path: PathBuf,
    /// The present length of the file.
    pub(crate) length: u64,
}

impl OpenSegment {
    pub(crate) fn open(dir: &SegmentDir, id: SegmentId) -> Result<OpenSegment, OpenError> {
        let path = dir.file_of(id);
        // Also for writing, because the log may continue in this file.
        let file = dir
            .disk
            .open(&path, OpenMode::ReadWrite)
            .while_trying(Operation::Open, &path)?;
        let length = file.len().while_trying(Operation::Read, &path)?;
        let mut bytes = [0; SEGMENT_HEADER];
        if length < DATA_START {
            return Err(damaged(
                path,
                length,
                "the file is truncated within its header block",
            ));
        }
        read_exact_at(&*file, 0, &mut bytes).while_trying(Operation::Read, &path)?;
        let header = match SegmentHeader::decode(&bytes) {
            Ok(header) => header,
            Err(BadHeader::Newer(found)) => {
                return Err(OpenError::NewerVersion {
                    file: path,
                    found,
                    supported: VERSION,
                });
            }
            Err(BadHeader::NotASegment) => return Err(damaged(path, 0, "the file is not a WAL segment")),
            Err(BadHeader::Checksum) => return Err(damaged(path, 0, "header checksum mismatch")),
            Err(BadHeader::Nonsense) => {
                return Err(damaged(path, 0, "the WAL segment header contains invalid values"));
            }
        };
        if header.segment != id {
            let what = format!(
                "the segment number in the header ({:08x}) does not match the file name",
                header.segment.0
            );
            return Err(damaged(path, 0, what));
        }
        Ok(OpenSegment {
            id,
            header,
            file,
            path,
            length,
        })
    }

    pub(crate) fn window(&self) -> Window {
        Window::new(self.file.clone(), self.length.min(self.header.length))
    }
}
