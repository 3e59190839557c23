//! Finds the revision of data that no node has loaded. A report omits it, because it takes a replay of the log.

use super::Program;
use quorate::recovery::{Activity, Data, Survey};
use std::path::Path;

/// Returns the survey with the revisions that this machine can determine.
///
/// The result is only for display. A plan is computed again from the members' own reports, and must not differ then.
pub(super) fn for_display(survey: &Survey, data_dir: &Path, program: &impl Program) -> Survey {
    let mut shown = survey.clone();
    for (name, report) in &mut shown.reports {
        let is_readable = *name == survey.local && report.activity == Activity::Stopped;
        for (slot, data) in &mut report.data {
            if is_unused_restore(data) {
                data.revision = Some(data.ancestry.first_revision);
            } else if is_readable {
                replay(&data_dir.join(slot.path()), data, program);
            }
        }
    }
    shown
}

/// Adds the revision to the description of `directory`. Corruption is reported only if a plan uses that directory.
pub(super) fn replay(directory: &Path, data: &mut Data, program: &impl Program) {
    if data.revision.is_none() && data.is_restorable() {
        data.revision = program.revision_in(directory, data);
    }
}

/// True if the data was restored, and has received no log entry since.
pub(super) fn is_unused_restore(data: &Data) -> bool {
    data.is_restorable() && data.last() == Some(data.ancestry.first_entry)
}
