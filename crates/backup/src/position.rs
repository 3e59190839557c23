//! The record in a snapshot file that says which cluster wrote it, and at which log entry.
//!
//! A recovery uses it to compare the file with other copies of the data. It is stored as the database's annotation
//! ([`quorate_bbolt::Writer::annotated`]), and not in a bucket. etcd would keep a bucket, so its own later snapshots
//! would carry a position that no longer describes their contents.

use prost::Message;
use quorate::config::ClusterId;
use quorate::raft::{EntryId, Index, Term};
use quorate::storage::ancestry::Ancestry;
use quorate_bbolt::MAX_ANNOTATION_BYTES;

/// The position of a state in the history of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The cluster that had the state.
    pub cluster: ClusterId,
    /// The last log entry that the state is known to include.
    pub last: EntryId,
    /// The highest index up to `last` that is known to be committed.
    pub committed: Index,
    /// How the cluster was created.
    pub ancestry: Ancestry,
}

impl Position {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut record = Record {
            cluster: self.cluster.0,
            index: self.last.index.0,
            term: self.last.term.0,
            committed: self.committed.0,
            ancestry: self.ancestry.format(),
        };
        // This takes about 100 recoveries. Without the ancestry, a recovery asks the operator in more cases.
        if record.encoded_len() > MAX_ANNOTATION_BYTES {
            record.ancestry.clear();
        }
        record.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let record = Record::decode(bytes).ok().filter(|record| record.index > 0)?;
        Some(Self {
            cluster: ClusterId(record.cluster),
            last: EntryId::new(Index(record.index), Term(record.term)),
            committed: Index(record.committed.min(record.index)),
            ancestry: Ancestry::parse(&record.ancestry).unwrap_or_default(),
        })
    }
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(fixed64, tag = "1")]
    cluster: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
    #[prost(uint64, tag = "4")]
    committed: u64,
    #[prost(string, tag = "5")]
    ancestry: String,
}
