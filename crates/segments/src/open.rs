//! Opening the segments of a list. Records are read only if a file is damaged. No file is changed.

use std::io;
use std::path::Path;
use std::sync::Arc;

use quorate_wal::disk_error::{DiskContext, Operation};
use quorate_wal::{DiskFile, OpenMode};

use crate::directory::Directory;
use crate::error::OpenError;
use crate::layout::{
    BadHeader, HEADER, MAX_DICTIONARY, RECORD_HEADER, SegmentHeader, TRAILER, Trailer, VERSION,
};
use crate::list::{ListedSegment, SegmentList};
use crate::rebuild::{Certainty, rebuild};
use crate::state::{Seal, Segment};
use crate::table::Table;

/// How to handle a segment file that is missing, truncated, from another member, or too corrupt to rebuild locally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDamage {
    /// Fail to open the segment list.
    Refuse,
    /// Ignore the file, and treat its records as corrupt until they have been fetched from other members.
    Repair,
}

pub(crate) fn open_segments(
    directory: &Directory,
    list: &SegmentList,
    on_damage: OnDamage,
) -> Result<Vec<Segment>, OpenError> {
    let opened: Vec<_> = list
        .segments
        .iter()
        .map(|listed| open_listed(directory, listed))
        .collect();
    let segments = opened.into_iter().zip(&list.segments).map(|(opened, listed)| {
        // A later segment may have brought a sound copy of a damaged dictionary.
        let opened = match opened {
            Err(OpenError::Damaged { .. }) => open_listed(directory, listed).or_else(|error| {
                let segment = rebuilt(directory, listed);
                if segment.is_some() {
                    directory.repairer.notice(format!(
                        "{error}; rebuilt the segment file from the records it contains; check the disk \
                         for errors"
                    ));
                }
                segment.ok_or(error)
            }),
            other => other,
        };
        match opened {
            Err(error @ OpenError::Damaged { .. }) if on_damage == OnDamage::Repair => {
                directory.repairer.notice(format!(
                    "{error}; the records in this segment file will be fetched from other members"
                ));
                Ok(lost(directory, listed))
            }
            other => other,
        }
    });
    segments.collect()
}

fn open_listed(directory: &Directory, listed: &ListedSegment) -> Result<Segment, OpenError> {
    as_listed(open_file(directory, listed.number, listed.seal())?, listed)
}

fn rebuilt(directory: &Directory, listed: &ListedSegment) -> Option<Segment> {
    let (segment, certainty) = rebuild(directory, listed)?;
    (certainty == Certainty::Proven || directory.is_last_copy).then_some(())?;
    as_listed(segment, listed).ok()
}

fn as_listed(mut segment: Segment, listed: &ListedSegment) -> Result<Segment, OpenError> {
    let expected = &listed.positions;
    if (segment.first, segment.table.last(), segment.table.len())
        != (expected.first, expected.last, expected.count)
    {
        return Err(OpenError::Damaged {
            file: segment.file.path.clone(),
            offset: 0,
            what: "the records in the file do not match the snapshot's segment list",
        });
    }
    segment.positions = expected.clone();
    segment.set_dead(Arc::clone(&listed.dead));
    Ok(segment)
}

/// A segment without a file, whose living records are all damaged.
fn lost(directory: &Directory, listed: &ListedSegment) -> Segment {
    let mut table = Table::new(HEADER as u64);
    let length = u32::try_from(RECORD_HEADER).expect("it is small");
    listed
        .positions
        .iter()
        .for_each(|position| table.push(position, length));
    let file = directory.claim_file(listed.number, None, directory.empty_dictionary());
    let mut segment = Segment::finished(file, Arc::new(table), listed.seal());
    segment.positions = listed.positions.clone();
    segment.worn = true;
    segment.set_dead(Arc::clone(&listed.dead));
    for number in (0..listed.positions.count).filter(|number| !listed.dead.contains(*number)) {
        segment.damaged.insert(number);
    }
    segment.damaged_records = segment.live_records();
    segment
}

/// Opens a finished segment, unless it is open already.
pub(crate) fn open_file(directory: &Directory, number: u64, seal: Seal) -> Result<Segment, OpenError> {
    match directory.opened(number, seal) {
        Some((file, table)) => Ok(Segment::finished(file, table, seal)),
        None => read_file(directory, number, seal).inspect(|segment| directory.note(segment, seal)),
    }
}

/// Reads a finished segment by its name, and checks everything but its records.
pub(crate) fn read_file(directory: &Directory, number: u64, seal: Seal) -> Result<Segment, OpenError> {
    let path = directory.path_of(number);
    let damaged = |offset, what| OpenError::Damaged {
        file: path.clone(),
        offset,
        what,
    };
    let file = match directory.disk.open(&path, OpenMode::Read) {
        // The file was durable before the list was, so its absence is damage.
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(damaged(0, "the file is missing"));
        }
        opened => opened.while_trying(Operation::Open, &path)?,
    };
    let (mut table, trailer) = read_table(&*file, &path, number, seal)?;
    table.shrink();
    let offset = trailer.table_offset + u64::from(trailer.table_length);
    let mut content = vec![0; trailer.dictionary_length as usize];
    file.read_at(offset, &mut content)
        .while_trying(Operation::Read, &path)?;
    let worn = crc32c::crc32c(&content) != trailer.dictionary_crc;
    let dictionary = match worn {
        true => directory.find_dictionary(|known| {
            (known.crc, known.content.len()) == (trailer.dictionary_crc, content.len())
        }),
        false => directory.dictionary(&content),
    };
    let damage = damaged(offset, "invalid compression dictionary");
    let Some(dictionary) = dictionary else {
        return Err(damage);
    };
    if worn {
        directory.repairer.notice(format!(
            "{damage}; the segment file will be rewritten with an intact copy of the compression \
             dictionary"
        ));
    }
    let file = directory.claim_file(number, Some(file), dictionary);
    Ok(Segment {
        worn,
        ..Segment::finished(file, Arc::new(table), seal)
    })
}

fn read_table(
    file: &dyn DiskFile,
    path: &Path,
    number: u64,
    seal: Seal,
) -> Result<(Table, Trailer), OpenError> {
    let damaged = |offset: u64, what| OpenError::Damaged {
        file: path.to_owned(),
        offset,
        what,
    };
    let length = file.len().while_trying(Operation::Read, path)?;
    // A made-up list can ask for a length that has no room for header and trailer.
    if length != seal.length || length < (HEADER + TRAILER) as u64 {
        return Err(damaged(
            length,
            "the file size does not match the size recorded in the snapshot's segment list",
        ));
    }
    let mut header = [0; HEADER];
    file.read_at(0, &mut header).while_trying(Operation::Read, path)?;
    let (header, header_crc) = SegmentHeader::decode(&header).map_err(|error| match error {
        BadHeader::Damaged(what) => damaged(0, what),
        BadHeader::Newer(found) => OpenError::NewerVersion {
            file: path.to_owned(),
            found,
            supported: VERSION,
        },
    })?;
    let end = length - TRAILER as u64;
    let mut trailer = [0; TRAILER];
    file.read_at(end, &mut trailer)
        .while_trying(Operation::Read, path)?;
    let trailer = Trailer::decode(header_crc, &trailer);
    let (trailer, crc) = trailer.ok_or_else(|| damaged(end, "invalid file trailer"))?;
    if crc != seal.crc || header.number != number {
        return Err(damaged(
            end,
            "the file does not match the snapshot's segment list and may have been copied from another \
             member",
        ));
    }
    // This also bounds the memory for the table by the length of the file.
    let rest = u64::from(trailer.table_length) + u64::from(trailer.dictionary_length);
    if trailer.table_offset.checked_add(rest) != Some(end)
        || trailer.dictionary_length as usize > MAX_DICTIONARY
    {
        return Err(damaged(end, "the file trailer contains invalid values"));
    }
    let mut packed = vec![0; trailer.table_length as usize];
    file.read_at(trailer.table_offset, &mut packed)
        .while_trying(Operation::Read, path)?;
    if crc32c::crc32c(&packed) != trailer.table_crc {
        return Err(damaged(trailer.table_offset, "record table checksum mismatch"));
    }
    Table::decode(HEADER as u64, &packed, trailer.records as usize)
        .filter(|table| table.len() > 0 && table.end() == trailer.table_offset)
        .map(|table| (table, trailer))
        .ok_or_else(|| damaged(trailer.table_offset, "the record table contains invalid values"))
}
