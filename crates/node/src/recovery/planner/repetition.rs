//! Relates a request to the recovery that created the current cluster.
//!
//! A recovered cluster accepts writes before all members have joined it, and the command can be interrupted at any
//! time. Repeating that command must not build a second cluster, which would lack those writes. Each cluster therefore
//! records a digest of the intent that created it.

use crate::recovery::{Data, Intent, Slot, SourceId, Survey};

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
    let copies = survey.reports.values().filter_map(|report| report.current());
    copies.filter(|data| data.is_restorable()).any(|data| {
        if let Intent::Keep(SourceId::Backup(Some(lineage))) = intent {
            repeats_restore(survey, data, *lineage)
        } else {
            was_created_by(survey, data, intent)
        }
    })
}

fn was_created_by(survey: &Survey, data: &Data, intent: &Intent) -> bool {
    digest(survey, intent).is_some_and(|digest| data.ancestry.intent == Some(digest))
}

/// A lineage number does not identify a state: the lineage can grow, and every location uses the same numbers.
fn repeats_restore(survey: &Survey, data: &Data, lineage: u64) -> bool {
    let id = |lineage| SourceId::Backup(Some(lineage));
    let was_restored_from = |lineage| was_created_by(survey, data, &Intent::Keep(id(lineage)));
    let source = survey.external.iter().find(|source| source.id == id(lineage));
    let Some(log) = source.and_then(|source| source.data.log.as_ref()) else {
        return was_restored_from(lineage);
    };

    // The restored cluster has started the next lineage, which the same command now selects.
    if data.cluster() == Some(log.cluster) {
        let has_all_writes = survey.is_serving(log.cluster) && survey.proof_of_rollback().is_none();
        return was_restored_from(lineage.saturating_sub(1)) && has_all_writes;
    }
    // An interrupted command is completed first, even if the original cluster has written more in the meantime.
    let has_nothing_new = data.ancestry.accounts_for(log.cluster, log.last);
    was_restored_from(lineage) && (has_nothing_new || survey.has_unfinished_rebuild())
}
