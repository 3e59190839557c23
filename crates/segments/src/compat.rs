//! Items that exist only for programs written against earlier releases.

use quorate_wal::disk_error::DiskError;
use quorate_wal::io_failure::IoFailure;

use crate::{Background, Load, OpenError, ReadError, SegmentsError};

impl Background {
    /// Runs one round of background work: [`Self::write`] and [`Self::reclaim`], followed by [`Self::scrub`] if
    /// neither had anything to do. Returns `true` if this method should be called again immediately. Cluster
    /// members schedule the three operations separately instead.
    pub fn step(&mut self, budget: usize) -> Result<bool, SegmentsError> {
        // Removed files may give the rest of the step the space that it needs.
        self.guarded(|background| background.directory.sweep(usize::MAX))?;
        let written = self.write(budget);
        let reclaimed = match written {
            Ok(true) => self.reclaim(budget / 4, Load::Busy, 0)?,
            Ok(false) | Err(SegmentsError::DiskFull { .. }) => self.reclaim(budget, Load::Idle, 0)?,
            Err(error) => return Err(error),
        };
        let has_worked = written? || reclaimed;
        if !has_worked {
            self.scrub(budget)?;
        }
        Ok(has_worked)
    }
}

macro_rules! from_io_failure {
    ($($error:ty),*) => {$(
        impl From<IoFailure> for $error {
            fn from(failure: IoFailure) -> Self {
                DiskError::from(failure).into()
            }
        }
    )*};
}
from_io_failure!(OpenError, ReadError, SegmentsError);
