//! Finds the end of each lineage's log.

use quorate_node::storage::predecessor::Predecessor;

use super::{Archive, LogListing};
use crate::error::ArchiveError;
use crate::names::Lineage;
use crate::objects::{LogObject, Writer};

/// The end of the log of a lineage (one history without a gap).
pub(crate) struct Tip {
    pub(crate) lineage: Lineage,
    /// The number of the last object.
    pub(crate) last: u64,
    /// The newest object that can be read, with its number.
    pub(crate) sound: Result<(u64, LogObject), ArchiveError>,
    /// True if no other lineage has taken its place. Two open lineages are two histories.
    pub(crate) is_open: bool,
}

impl Archive {
    /// The ends of those lineages that have a log, the newest first.
    pub(crate) fn tips(&self, lineages: &[Lineage]) -> Result<Vec<Tip>, ArchiveError> {
        let mut tips = Vec::<Tip>::new();
        for lineage in lineages.iter().rev() {
            tips.extend(self.tip(*lineage)?.map(|mut tip| {
                // Release 0.2.0 closes no lineage, and writes only to the newest.
                let has_lease = tip.object().is_some_and(|it| it.lease.is_some());
                let is_followed = tips
                    .iter()
                    .filter_map(Tip::object)
                    .any(|later| later.closes_earlier);
                tip.is_open &= tips.is_empty() || has_lease && !is_followed;
                tip
            }));
        }
        Ok(tips)
    }

    fn tip(&self, lineage: Lineage) -> Result<Option<Tip>, ArchiveError> {
        let (listing, mut tip) = (self.newest_log(lineage)?, None);
        for (number, object) in listing.iter().rev() {
            let sound = match self.reading([object]).next_as(LogObject::decode) {
                Err(error @ ArchiveError::Bucket(_)) => return Err(error),
                read => read.map(|object| (*number, object)),
            };
            let last = tip.as_ref().map_or(*number, |tip: &Tip| tip.last);
            let is_open = sound.as_ref().is_ok_and(|(_, it)| it.closed_for.is_none());
            let is_damaged = matches!(sound, Err(ArchiveError::Damaged(_)));
            tip = Some(Tip {
                lineage,
                last,
                sound,
                is_open,
            });
            if !is_damaged {
                break;
            }
        }
        Ok(tip)
    }

    /// The last objects of a log.
    pub(super) fn newest_log(&self, lineage: Lineage) -> Result<LogListing, ArchiveError> {
        let mut objects = LogListing::new();
        for first in self.log_folders(lineage)?.into_iter().rev() {
            objects.extend(self.log_folder(lineage, first)?);
            if objects.len() >= TIP_SEARCH_DEPTH {
                break;
            }
        }
        Ok(objects.into_iter().rev().take(TIP_SEARCH_DEPTH).collect())
    }
}

impl Tip {
    /// Its newest object that can be read.
    pub(crate) fn object(&self) -> Option<&LogObject> {
        self.sound.as_ref().ok().map(|(_, object)| object)
    }

    /// True if the lineage was written by the cluster of `writer`, or by a copy of that cluster.
    pub(crate) fn is_of(&self, writer: &Writer) -> bool {
        self.object().is_some_and(|it| it.writer.is_related_to(writer))
    }

    /// The cluster that has written it, for a cluster that is to take its place.
    pub(crate) fn predecessor(&self) -> Option<Predecessor> {
        Some(Predecessor {
            cluster: self.object()?.writer.cluster,
            end: Some((self.lineage.0, self.last)),
        })
    }

    /// The highest revision that these lineages have held, or the deleted ones before them.
    pub(crate) fn highest_revision(tips: &[Self]) -> u64 {
        let objects = tips.iter().filter_map(Self::object);
        objects.fold(0, |most, it| {
            most.max(it.highest_before).max(it.reached().revision)
        })
    }
}

/// The number of objects at the end of a log among which a sound one is looked for.
const TIP_SEARCH_DEPTH: usize = 8;
