//! The remains of unfinished frames after the last whole frame of a log.

use std::io;

use crate::layout::{FOOTER, FilePosition, Footer, FrameHeader, SECTOR};
use crate::tail::Window;

/// The result of searching for such remains.
pub(crate) struct TailScan {
    /// The end of the last sector that has a header or footer of this segment.
    pub(crate) end: u64,
    /// The highest frame number that any of them reports as durable.
    pub(crate) synced: u64,
    /// True if there are only zeros.
    pub(crate) blank: bool,
}

impl TailScan {
    /// Searches for headers and footers of this segment from `from` on. Frames begin and end at the borders of
    /// sectors, so no other positions are possible.
    pub(crate) fn find(from: FilePosition, window: &mut Window) -> io::Result<TailScan> {
        let mut traces = TailScan {
            end: from.offset,
            synced: 0,
            blank: true,
        };
        let mut position = from;
        while let Some(sector) = window.get(position.offset, SECTOR)? {
            traces.look_at(position, sector);
            position = position.plus(SECTOR);
        }
        Ok(traces)
    }

    fn look_at(&mut self, position: FilePosition, sector: &[u8]) {
        if sector == BLANK {
            return;
        }
        // Old frames of a recycled file are not blank either, although their headers are invalid here.
        self.blank = false;
        let header = FrameHeader::decode(position, sector).map(|header| header.synced);
        let footer = footer_of(position, sector).map(|footer| footer.synced);
        // `None` is less than any number, so one of the two is enough.
        if let Some(synced) = header.max(footer) {
            self.end = position.plus(SECTOR).offset;
            self.synced = self.synced.max(synced);
        }
    }
}

const BLANK: &[u8] = &[0; SECTOR];

/// Returns the footer at the end of the sector at `position`, if there is one.
pub(crate) fn footer_of(position: FilePosition, sector: &[u8]) -> Option<Footer> {
    let at = SECTOR - FOOTER;
    Footer::decode(position.plus(at), &sector[at..])
}
