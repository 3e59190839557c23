//! Checking stored records, so that damage is found while other members can still repair it.

use std::sync::Arc;

use quorate_wal::disk_error::DiskError;

use crate::background::Background;
use crate::layout::decode_record;
use crate::open::read_file;
use crate::place::SegmentFile;
use crate::position::Position;
use crate::state::Seal;
use crate::table::Entry;

impl Background {
    /// Checks the next stored records of about `budget` bytes. After the last ones it begins again.
    pub(crate) fn check_next(&mut self, budget: usize) -> Result<(), DiskError> {
        let Some(Piece {
            file,
            entries,
            end_of,
        }) = self.next_piece(budget)
        else {
            self.scrub_from = Position::START;
            return Ok(());
        };
        if let Some(last) = entries.last() {
            let stretch = self.read_stretch(&file, &entries)?;
            let is_sound = |entry: &Entry| decode_record(entry.position, stretch.record(entry)).is_some();
            let sound: Vec<bool> = entries.iter().map(is_sound).collect();
            let mut state = self.state.lock();
            for (entry, sound) in entries.iter().zip(sound) {
                if sound {
                    // The disk may read a record that it could not read before.
                    state.forget_damage(entry.position);
                } else {
                    state.note_damage(entry.position);
                }
            }
            drop(state);
            self.scrub_from = last.position.next().unwrap_or(Position::START);
        }
        let Some(seal) = end_of else { return Ok(()) };
        // By its name, so that a file that was removed or replaced is noticed while it is still open.
        match read_file(&self.directory, file.number, seal) {
            Ok(segment) if !segment.worn => {}
            Ok(_) => self.set_worn(file.number),
            Err(error) => {
                self.directory
                    .repairer
                    .notice(format!("{error}; the segment file will be rewritten"));
                self.set_worn(file.number);
            }
        }
        Ok(())
    }

    /// The next records of a finished segment, removed ones too.
    fn next_piece(&self, budget: usize) -> Option<Piece> {
        let state = self.state.lock();
        let mut finished = state
            .segments
            .iter()
            .filter(|segment| segment.seal.is_some() && !segment.file.is_lost());
        let segment = finished.find(|segment| segment.table.last() >= self.scrub_from)?;
        let mut bytes = 0;
        let entries = segment.table.from(self.scrub_from).take_while(|entry| {
            let more = bytes < budget.max(1);
            bytes += entry.length as usize;
            more
        });
        let entries: Vec<Entry> = entries.collect();
        let last = entries.last().map(|entry| entry.position);
        Some(Piece {
            file: Arc::clone(&segment.file),
            entries,
            end_of: segment.seal.filter(|_| last == Some(segment.table.last())),
        })
    }

    /// Has a segment rewritten whose table could not be read after a restart.
    fn set_worn(&self, number: u64) {
        let mut state = self.state.lock();
        if let Some(segment) = state
            .segments
            .iter_mut()
            .find(|segment| segment.file.number == number)
        {
            segment.worn = true;
            state.changes += 1;
        }
    }
}

/// Records to check.
struct Piece {
    file: Arc<SegmentFile>,
    entries: Vec<Entry>,
    /// The seal of the segment, if these are its last records. Its table is checked then.
    end_of: Option<Seal>,
}
