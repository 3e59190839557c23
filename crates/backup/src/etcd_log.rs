//! Finds out whether a database from etcd's data directory lacks writes that etcd has acknowledged.
//!
//! etcd answers a write once it is in its log, `member/wal`. It writes `member/snap/db` up to 100 ms later. So after a
//! crash that file is whole, but lacks the end of the log, and nothing in it says so.
//!
//! - The log is only read here, never applied: its entries include refused requests, and only etcd can tell which.
//! - In doubt, the file counts as incomplete. The way out, a backup from a started etcd, works in every case.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use prost::Message;
use quorate_etcd_api::etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest};

use crate::file::{Backup, BackupError};
use crate::format::{CONSISTENT_INDEX, LEASE, META};
use crate::import::each;

/// Compares a database without a hash with the log beside it. Returns a warning about what cannot be known.
///
/// # Errors
/// If etcd still uses the file, or its log has writes that the file may lack.
pub(crate) fn check(backup: &Backup, file: &Path) -> Result<String, BackupError> {
    let refused = |what: String| BackupError::Incomplete {
        path: file.to_owned(),
        what,
    };
    // etcd holds an exclusive lock on its database for as long as it runs.
    if let Ok(Err(TryLockError::WouldBlock)) = File::open(file).map(|file| file.try_lock_shared()) {
        return Err(refused(format!("is in use by a running etcd process; {SAVE}")));
    }
    let Some(directory) = log_beside(file) else {
        return Ok(format!(
            "{} is a raw etcd database file, not a snapshot, and no etcd WAL was found next to it. Unless \
             etcd was shut down cleanly before the file was copied, the most recent acknowledged writes \
             are missing. To include all writes, start etcd, {SAVE}",
            file.display()
        ));
    };
    let mut rest = Rest::after(backup)?;
    let what = match rest.read(&directory).map(|()| rest.writes()) {
        Ok(0) => {
            return Ok(format!(
                "{} contains all writes in this etcd member's WAL; however, etcd members that were stopped \
                 later may have more recent writes",
                file.display()
            ));
        }
        Ok(1) => "may be missing the last write in the etcd WAL".to_owned(),
        Ok(count) => format!("may be missing the last {count} writes in the etcd WAL"),
        Err(error) => format!("cannot be checked against the etcd WAL ({error})"),
    };
    Err(refused(format!(
        "{what}; restart etcd on this data directory (if the cluster no longer exists, use a copy of the \
         directory and --force-new-cluster), {SAVE}. Alternatively, if losing recent writes is acceptable, \
         copy the database file to another directory and restore the copy"
    )))
}

/// The folder `member/wal`, if `file` is in `member/snap`.
fn log_beside(file: &Path) -> Option<PathBuf> {
    let beside = |file: PathBuf| {
        let folder = file.parent().filter(|folder| folder.ends_with("snap"))?;
        Some(folder.with_file_name("wal")).filter(|log| log.is_dir())
    };
    // Either the file or one of its folders may be a link.
    let paths = [std::path::absolute(file), fs::canonicalize(file)];
    paths.into_iter().flatten().find_map(beside)
}

/// The entries of the log after the last one that the database is known to have.
struct Rest {
    /// The index of that entry.
    applied: u64,
    /// The leases in the database.
    leases: BTreeSet<i64>,
    /// For each later entry, true if it may change keys, leases, users or roles.
    is_write: Vec<bool>,
}

impl Rest {
    fn after(backup: &Backup) -> Result<Rest, BackupError> {
        let (mut applied, mut leases) = (0, BTreeSet::new());
        each(backup, META, |key, value| {
            if key == CONSISTENT_INDEX {
                applied = u64::from_be_bytes(
                    value
                        .try_into()
                        .map_err(|_| "the consistent index is not a 64-bit integer")?,
                );
            }
            Ok(())
        })?;
        each(backup, LEASE, |key, _| {
            leases.extend(key.try_into().map(i64::from_be_bytes));
            Ok(())
        })?;
        Ok(Rest {
            applied,
            leases,
            is_write: Vec::new(),
        })
    }

    fn writes(&self) -> usize {
        self.is_write.iter().filter(|is_write| **is_write).count()
    }

    /// Reads the files that can have such entries. Their names are `SEQUENCE-FIRST_INDEX.wal`, in hexadecimal.
    fn read(&mut self, directory: &Path) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let numbers = path
                .to_str()
                .and_then(|name| name.strip_suffix(".wal")?.rsplit_once('-'));
            let first = numbers.and_then(|(_, first)| u64::from_str_radix(first, 16).ok());
            files.extend(first.map(|first| (path, first)));
        }
        files.sort();
        let next = self.applied.saturating_add(1);
        let start = files.iter().rposition(|(_, first)| *first <= next);
        let start = start.ok_or_else(|| io::Error::other(GAP))?;
        for (path, _) in &files[start..] {
            let read = File::open(path).and_then(|file| self.read_file(BufReader::new(file)));
            read.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
        }
        Ok(())
    }

    fn read_file(&mut self, mut file: impl Read) -> io::Result<()> {
        let mut checksum = 0;
        while let Some(record) = next_record(&mut file)? {
            // Each checksum continues the one before it. A file begins with the last one of the file before.
            checksum = match record.kind {
                CHECKSUM_RECORD => record.checksum,
                _ => crc32c::crc32c_append(checksum, &record.data),
            };
            if checksum != record.checksum {
                return Err(io::Error::other(DAMAGED));
            }
            match record.kind {
                ENTRY_RECORD => self.add(&decode(&record.data)?)?,
                // A snapshot from the leader takes the place of entries, and becomes the database only later.
                SNAPSHOT_RECORD => drop(self.position_after(decode::<SnapshotRecord>(&record.data)?.index)?),
                _ => {}
            }
        }
        Ok(())
    }

    fn add(&mut self, entry: &Entry) -> io::Result<()> {
        // An entry replaces the one that had its index, and all after it.
        let position = self.position_after(entry.index.saturating_sub(1))?;
        self.is_write.truncate(position);
        if entry.index > self.applied {
            self.is_write.push(self.may_write(entry));
        }
        Ok(())
    }

    /// The position in `is_write` of the entry after `index`, unless entries before that are missing.
    fn position_after(&self, index: u64) -> io::Result<usize> {
        let position = usize::try_from(index.saturating_sub(self.applied)).ok();
        let position = position.filter(|position| *position <= self.is_write.len());
        position.ok_or_else(|| io::Error::other(GAP))
    }

    fn may_write(&self, entry: &Entry) -> bool {
        if entry.kind != NORMAL_ENTRY {
            return false;
        }
        // What is no request of the v3 API is one of the v2 API, by which members publish their names.
        let Ok(request) = Request::decode(&entry.data[..]) else {
            return false;
        };
        // etcd 3.4 stores leases without noting the index of their entries.
        request
            .grant
            .is_some_and(|grant| !self.leases.contains(&grant.id))
            || request
                .revoke
                .is_some_and(|revoke| self.leases.contains(&revoke.id))
            || fields(&entry.data).any(|field| WRITES.contains(&field))
    }
}

/// The next record of a file, or `None` at the end of the file or of its used part.
fn next_record(file: &mut impl Read) -> io::Result<Option<Record>> {
    let mut frame = [0; 8];
    match file.read_exact(&mut frame) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    }
    // The length has seven bytes. The eighth has the number of bytes that pad the record to a multiple of eight.
    let padding = u64::from(std::mem::take(&mut frame[7]) & 7);
    let length = u64::from_le_bytes(frame);
    if length == 0 {
        return Ok(None);
    }
    let mut bytes = Vec::new();
    if length > MAX_RECORD_BYTES || file.by_ref().take(length).read_to_end(&mut bytes)? as u64 != length {
        return Err(io::Error::other(DAMAGED));
    }
    io::copy(&mut file.by_ref().take(padding), &mut io::sink())?;
    decode(&bytes).map(Some)
}

fn decode<M: Message + Default>(bytes: &[u8]) -> io::Result<M> {
    M::decode(bytes).map_err(|_| io::Error::other(DAMAGED))
}

/// The numbers of the fields of a protobuf message that hold messages.
fn fields(mut message: &[u8]) -> impl Iterator<Item = u32> {
    use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
    let all = std::iter::from_fn(move || {
        let (field, kind) = decode_key(&mut message).ok()?;
        skip_field(kind, field, &mut message, DecodeContext::default()).ok()?;
        Some((field, kind))
    });
    all.filter_map(|(field, kind)| (kind == WireType::LengthDelimited).then_some(field))
}

/// etcd's `walpb.Record`.
#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    data: Vec<u8>,
}

/// etcd's `walpb.Snapshot`.
#[derive(Message)]
struct SnapshotRecord {
    #[prost(uint64, tag = "1")]
    index: u64,
}

/// etcd's `raftpb.Entry`.
#[derive(Message)]
struct Entry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "vec", tag = "4")]
    data: Vec<u8>,
}

/// The requests about leases in etcd's `InternalRaftRequest`. A request of the v2 API always has a number in field 8,
/// so it is never taken for one of these.
#[derive(Message)]
struct Request {
    #[prost(message, optional, tag = "8")]
    grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    revoke: Option<LeaseRevokeRequest>,
}

/// The fields of `InternalRaftRequest` that change keys (put, delete, transaction), turn authentication on or off, and
/// change users and roles.
const WRITES: [u32; 14] = [
    4, 5, 6, 1000, 1011, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204,
];
const NORMAL_ENTRY: i32 = 0;
const ENTRY_RECORD: i64 = 2;
const CHECKSUM_RECORD: i64 = 4;
const SNAPSHOT_RECORD: i64 = 5;
/// Far more than any request that etcd takes. It bounds the memory that a damaged length can ask for.
const MAX_RECORD_BYTES: u64 = 256 << 20;

const SAVE: &str = "stop client writes, run `etcdctl snapshot save backup.db`, and restore backup.db";
const GAP: &str = "WAL entries are missing after the last entry applied to the database";
const DAMAGED: &str = "a WAL record is corrupt or incomplete";

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: &[u8] = b"\x22\x03\x0a\x01k";
    const LOGIN: &[u8] = b"\xa2\x3f\x00";
    const PUBLISH_V2: &[u8] = b"\x08\x01\x12\x03PUT\x22\x02{}\x28\x00\x40\x00";
    const GRANT_7: &[u8] = b"\x42\x02\x10\x07";
    const GRANT_8: &[u8] = b"\x42\x02\x10\x08";
    const REVOKE_7: &[u8] = b"\x4a\x02\x08\x07";
    const REVOKE_8: &[u8] = b"\x4a\x02\x08\x08";

    fn entry(index: u64, data: &[u8]) -> (i64, Vec<u8>) {
        let (kind, data) = (NORMAL_ENTRY, data.to_vec());
        (ENTRY_RECORD, Entry { kind, index, data }.encode_to_vec())
    }

    fn file(records: &[(i64, Vec<u8>)]) -> Vec<u8> {
        let (mut file, mut checksum) = (Vec::new(), 77);
        for (kind, data) in [(CHECKSUM_RECORD, Vec::new())].iter().chain(records).cloned() {
            checksum = crc32c::crc32c_append(checksum, &data);
            let record = Record { kind, checksum, data }.encode_to_vec();
            let padding = record.len().next_multiple_of(8) - record.len();
            let mark = if padding == 0 { 0 } else { 0x80 | padding as u64 };
            file.extend((record.len() as u64 | mark << 56).to_le_bytes());
            file.extend(record.into_iter().chain(vec![0; padding]));
        }
        file
    }

    /// The writes in a file that a database with entry 10 and lease 7 lacks.
    fn lacking(file: &[u8]) -> Result<usize, String> {
        let mut rest = Rest {
            applied: 10,
            leases: BTreeSet::from([7]),
            is_write: Vec::new(),
        };
        rest.read_file(file).map_err(|error| error.to_string())?;
        Ok(rest.writes())
    }

    #[test]
    fn only_writes_after_the_database_count() {
        for data in [&b""[..], LOGIN, PUBLISH_V2, GRANT_7, REVOKE_8] {
            assert_eq!(
                lacking(&file(&[entry(10, PUT), entry(11, data)])),
                Ok(0),
                "{data:?}"
            );
        }
        for data in [PUT, GRANT_8, REVOKE_7] {
            assert_eq!(
                lacking(&file(&[entry(10, PUT), entry(11, data)])),
                Ok(1),
                "{data:?}"
            );
        }
        let replaced = [entry(11, PUT), entry(12, PUT), entry(13, PUT), entry(12, b"")];
        assert_eq!(lacking(&[file(&replaced), vec![0; 100]].concat()), Ok(1));
    }

    #[test]
    fn a_log_with_a_gap_or_damage_proves_nothing() {
        assert_eq!(lacking(&file(&[entry(12, b"")])), Err(GAP.to_owned()));
        let snapshot = |index| (SNAPSHOT_RECORD, SnapshotRecord { index }.encode_to_vec());
        assert_eq!(lacking(&file(&[entry(11, b""), snapshot(11)])), Ok(0));
        assert_eq!(lacking(&file(&[snapshot(11)])), Err(GAP.to_owned()));
        let whole = file(&[entry(11, PUT), entry(12, PUT)]);
        assert_eq!(lacking(&whole[..whole.len() - 8]), Err(DAMAGED.to_owned()));
        for bit in 0..whole.len() * 8 {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            // A length of zero ends the file, for etcd too.
            let is_ended = damaged
                .as_chunks::<8>()
                .0
                .iter()
                .any(|frame| frame[..7] == [0; 7]);
            assert!(is_ended || lacking(&damaged) != Ok(0), "bit {bit}");
        }
    }
}
