//! A disk on which other things happen at every call, as if another thread had its turn, and which can have faults that
//! `MemDisk` does not know.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use quorate_segments::{Background, OpenError, Options, SegmentList, Segments};
use quorate_wal::{DiskOp, MemDisk};

use super::open_with;
use crate::hooked_disk::Hooked;

/// Something to do during calls to the disk.
pub type Meanwhile = Arc<Mutex<Option<Box<dyn FnMut() + Send>>>>;

/// The lasting faults of a disk.
#[derive(Default)]
pub struct Faults {
    /// Bytes of a file that cannot be read.
    pub unreadable: Option<(PathBuf, Range<u64>)>,
    /// True if removing a file needs room that is not there, as on a file system that never overwrites.
    pub no_room_to_remove: bool,
}

/// A disk that calls `meanwhile` before each write and sync.
#[derive(Clone)]
pub struct BusyDisk {
    pub disk: MemDisk,
    pub meanwhile: Meanwhile,
    pub faults: Arc<Mutex<Faults>>,
}

impl BusyDisk {
    pub fn new(disk: &MemDisk) -> BusyDisk {
        BusyDisk {
            disk: disk.clone(),
            meanwhile: Meanwhile::default(),
            faults: Arc::default(),
        }
    }

    /// Sets what happens during each call from now on.
    pub fn meanwhile(&self, act: impl FnMut() + Send + 'static) {
        *self.meanwhile.lock().unwrap() = Some(Box::new(act));
    }

    /// Opens an engine on this disk.
    pub fn open(&self, options: Options, kept: &[SegmentList]) -> Result<(Segments, Background), OpenError> {
        let busy = self.clone();
        let hook = move |operation, path: &Path, bytes| busy.before(operation, path, bytes);
        open_with(&Hooked::new(self.disk.clone(), hook), options, kept)
    }

    fn before(&self, operation: DiskOp, path: &Path, bytes: Range<u64>) -> io::Result<()> {
        if !matches!(operation, DiskOp::Read | DiskOp::Rename)
            && let Ok(mut act) = self.meanwhile.try_lock()
            && let Some(act) = &mut *act
        {
            act();
        }
        let faults = self.faults.lock().unwrap();
        match (operation, &faults.unreadable) {
            (DiskOp::Remove, _) if faults.no_room_to_remove => Err(io::ErrorKind::StorageFull.into()),
            (DiskOp::Read, Some((file, bad)))
                if file == path && bytes.start < bad.end && bad.start < bytes.end =>
            {
                Err(io::Error::other("an unreadable sector"))
            }
            _ => Ok(()),
        }
    }
}
