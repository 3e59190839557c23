//! Relates a request to the recovery that created the current cluster.
//!
//! A recovered cluster accepts writes before all members have joined it, and the command can be interrupted at any
//! time. Repeating that command must not build a second cluster, which would lack those writes. Each cluster therefore
//! records a digest of the intent that created it.

use crate::recovery::{Intent, Slot, SourceId, Survey};

/// Identifies the state that `intent` selects, if it selects one. The digest is stored, so its input must not change.
pub(super) fn digest(survey: &Survey, intent: &Intent) -> Option<u32> {
    let text = match intent {
        Intent::Repair | Intent::Replace(_) | Intent::Switchover(_) => return None,
        Intent::PointInTime(target) => format!("target {target}"),
        Intent::Keep(SourceId::Member(name, Slot::Current)) => format!("member {name}"),
        Intent::Keep(SourceId::Backup(lineage)) => format!("lineage {}", (*lineage)?),
        // The same path may hold other data the next time.
        Intent::Keep(id) => {
            let data = survey.sources().into_iter().find(|source| source.id == *id)?.data;
            match &data.log {
                Some(log) => format!("copy {} {}", log.cluster, log.last),
                None => format!("file {} {}", data.known_revision(), data.required_bytes),
            }
        }
    };
    Some(crc32c::crc32c(text.as_bytes()))
}

/// True if a member has usable data of a cluster that `intent` has created.
pub(super) fn is_repeated(survey: &Survey, intent: &Intent) -> bool {
    let mut copies = survey.reports.values().filter_map(|report| report.current());
    digest(survey, intent)
        .is_some_and(|digest| copies.any(|data| data.is_restorable() && data.ancestry.intent == Some(digest)))
}
