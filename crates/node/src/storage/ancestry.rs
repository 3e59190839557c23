//! The file `ANCESTRY`, which relates a recovered or restored cluster to the clusters that it replaces.
//!
//! Every recovery creates a new cluster ID. Without this file, the two sides of a split brain would look like unrelated
//! clusters, and a returning member could not tell whether it has writes that the recovery missed.
//!
//! ```text
//! quorate ancestry
//! format 1
//! start 1@1 1000000042               (the first entry and its revision)
//! recovery 2 5f0c1d2e3a4b5c6d        (optional)
//! intent 9c41d07e                    (optional)
//! import                             (optional)
//! ancestor 88969dbf9c292978 1042@3   (any number)
//! peer 10.0.0.2:2380                 (any number)
//! crc32c 1a2b3c4d                    (of all lines above)
//! ```

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{EntryId, Index, Term};
use quorate_wal::Disk;

use super::metadata::{Corruption, MetadataFile};
use super::{StorageError, whole_file};
use crate::codec::frame::ClusterId;

/// The name of the file.
pub const FILE: &str = "ANCESTRY";

/// How a cluster was created. A cluster that was bootstrapped without data has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ancestry {
    /// The entry with which the cluster's log starts. A log that still ends there has accepted no write.
    pub first_entry: EntryId,
    /// The revision at that entry.
    pub first_revision: u64,
    /// The recovery that created the cluster. `None` after a restore, which does not stop the original cluster.
    pub recovery: Option<Attempt>,
    /// A digest of the state that the operator selected for that recovery. It identifies a repeated command.
    pub intent: Option<u32>,
    /// True if a managed cluster was created from an application's database, whose age is unknown.
    pub is_import: bool,
    /// The replaced clusters and their own ancestors, each with the last entry that is *accounted for*: this cluster
    /// contains it, or an operator agreed to discard it.
    pub ancestors: BTreeMap<ClusterId, EntryId>,
    /// The peer addresses of the replaced cluster, at which its members may return.
    pub peers: BTreeSet<String>,
}

/// Identifies one run of a recovery. A member follows the greatest attempt that has fenced it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{number} {nonce:016x}")]
pub struct Attempt {
    /// One more than that of any unfinished attempt that was visible at the start.
    pub number: u64,
    /// A random value, which orders concurrent attempts.
    pub nonce: u64,
}

impl Attempt {
    pub(crate) fn parse(number: &str, nonce: &str) -> Option<Self> {
        Some(Self {
            number: number.parse().ok()?,
            nonce: u64::from_str_radix(nonce, 16).ok()?,
        })
    }
}

impl Ancestry {
    /// Returns the ancestry of a cluster that starts with the data of `cluster` up to `last`. `self` is the ancestry of
    /// that data. The caller fills in where the new log starts.
    #[must_use]
    pub fn of_successor(&self, cluster: ClusterId, last: EntryId) -> Self {
        let mut successor = Self::default();
        successor.add(cluster, last, self);
        successor
    }

    /// False for the default value.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        *self != Self::default()
    }

    /// True if a recovery has created this cluster from `cluster`. It is a mere copy unless it also
    /// [covers](Self::covers) the members of that cluster.
    #[must_use]
    pub fn replaces(&self, cluster: ClusterId) -> bool {
        self.recovery.is_some() && self.ancestors.contains_key(&cluster)
    }

    /// True if the recovery has covered a majority of `voters`. A backup of release 0.2.2 records none.
    #[must_use]
    pub fn covers_addresses(&self, voters: &BTreeSet<String>) -> bool {
        voters.is_empty() || 2 * voters.intersection(&self.peers).count() > voters.len()
    }

    /// True if a log of `cluster` that ends at `last` has nothing that is unaccounted for.
    #[must_use]
    pub fn accounts_for(&self, cluster: ClusterId, last: EntryId) -> bool {
        self.ancestors
            .get(&cluster)
            .is_some_and(|accounted| last <= *accounted)
    }

    /// Records that `cluster`, which has the given ancestry, is accounted for up to `last`.
    pub fn add(&mut self, cluster: ClusterId, last: EntryId, ancestry: &Self) {
        for (cluster, last) in ancestry.ancestors.iter().chain([(&cluster, &last)]) {
            let accounted = self.ancestors.entry(*cluster).or_default();
            *accounted = (*accounted).max(*last);
        }
    }

    /// True if the cluster `own`, which has this ancestry, has a common origin with the cluster `other`.
    #[must_use]
    pub fn is_related(&self, own: ClusterId, other: ClusterId, other_ancestry: &Self) -> bool {
        let mut family = self.ancestors.keys().chain([&own]);
        family.any(|cluster| *cluster == other || other_ancestry.ancestors.contains_key(cluster))
    }

    /// The text of the file, which is also the encoding in peer messages and backups.
    #[must_use]
    pub fn format(&self) -> String {
        let mut lines = vec![format!("start {} {}\n", self.first_entry, self.first_revision)];
        lines.extend(self.recovery.map(|attempt| format!("recovery {attempt}\n")));
        lines.extend(self.intent.map(|digest| format!("intent {digest:08x}\n")));
        if self.is_import {
            lines.push("import\n".to_owned());
        }
        for (cluster, last) in &self.ancestors {
            lines.push(format!("ancestor {cluster} {last}\n"));
        }
        lines.extend(self.peers.iter().map(|address| format!("peer {address}\n")));
        METADATA.text_of(&lines.concat())
    }

    /// Parses the result of [`Self::format`]. Returns `None` for any other text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut ancestry = Self::default();
        for line in text.lines() {
            match Vec::from_iter(line.split(' '))[..] {
                ["start", entry, revision] => {
                    ancestry.first_entry = parse_entry(entry)?;
                    ancestry.first_revision = revision.parse().ok()?;
                }
                ["recovery", number, nonce] => ancestry.recovery = Some(Attempt::parse(number, nonce)?),
                ["intent", digest] => ancestry.intent = Some(u32::from_str_radix(digest, 16).ok()?),
                ["import"] => ancestry.is_import = true,
                ["ancestor", cluster, last] => {
                    let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
                    ancestry.ancestors.insert(cluster, parse_entry(last)?);
                }
                ["peer", address] => {
                    ancestry.peers.insert(address.to_owned());
                }
                _ => {}
            }
        }
        // This verifies the frame, and rejects unknown lines.
        (ancestry.format() == text).then_some(ancestry)
    }

    /// Reads the file. A missing or corrupt one gives the default, which accounts for nothing and so discards nothing.
    ///
    /// # Errors
    /// Fails if the disk fails, or a later release has written the file.
    pub fn read(disk: &dyn Disk) -> Result<Self, StorageError> {
        Ok(METADATA.read(disk)?.unless_corrupt()?.unwrap_or_default())
    }

    /// Durably replaces the file.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn write(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        whole_file::replace(disk, FILE, &self.format())
    }
}

fn parse_entry(text: &str) -> Option<EntryId> {
    let (index, term) = text.split_once('@')?;
    Some(EntryId::new(Index(index.parse().ok()?), Term(term.parse().ok()?)))
}

pub(crate) const METADATA: MetadataFile<Ancestry> = MetadataFile {
    name: FILE,
    title: "quorate ancestry",
    format: 1,
    max_bytes: MAX_BYTES,
    parse: |file| Ancestry::parse(file.text).ok_or(Corruption::MalformedLine),
};
/// Enough for more than 10,000 recoveries.
const MAX_BYTES: usize = 1 << 20;
