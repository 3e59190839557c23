//! Finds the newest users and roles in a continuous backup, so that an earlier state does not bring back old access.

use quorate::archive::{Archive, ArchiveError, Goal, Moment, Scratch, Watch};
use quorate_kv::AccessList;

use crate::{Archived, Position};

/// The newest users and roles in a backup.
pub struct LatestAccess {
    /// The users and roles.
    pub list: AccessList,
    /// The position of the state that has them.
    pub position: Option<Position>,
    /// The highest revision that the backup has ever held.
    pub highest_revision: u64,
    /// The break in the lineage that hides any later changes.
    pub corruption: Option<ArchiveError>,
}

impl Archived {
    /// Replays a lineage, or else the newest one, and returns its users and roles. If the lineage is broken, they are
    /// those before the break.
    ///
    /// # Errors
    /// As [`Self::read`].
    #[doc(hidden)]
    pub fn latest_access(
        archive: &Archive,
        lineage: Option<u64>,
        scratch: &Scratch,
        watch: &mut Watch<'_>,
    ) -> Result<LatestAccess, ArchiveError> {
        // The caller may be using `scratch` for the values of another state.
        let scratch = Scratch::at(scratch.path().join("latest"))
            .map_err(|error| ArchiveError::Local(error.to_string()))?;
        let mut goal = Goal::default();
        goal.lineage = lineage;
        let error = match Self::read(archive, goal, &scratch, watch) {
            Ok(latest) => return Ok(latest.into_access(None)),
            Err(error) => error,
        };
        let ArchiveError::Broken { reached, .. } = &error else {
            return Err(error);
        };
        goal.moment = Moment::Revision(reached.revision);
        Ok(Self::read(archive, goal, &scratch, watch)?.into_access(Some(error)))
    }

    fn into_access(self, corruption: Option<ArchiveError>) -> LatestAccess {
        LatestAccess {
            list: self.state.access(),
            position: self.state.position,
            highest_revision: self.highest_revision,
            corruption,
        }
    }

    /// Gives this state, which was read for `goal`, the newest users and roles in the backup.
    ///
    /// Corruption at the end of a backup is a reason to restore an earlier state, so it results only in a warning.
    #[doc(hidden)]
    #[must_use]
    pub fn keep_latest_access(
        &mut self,
        archive: &Archive,
        goal: Goal,
        scratch: &Scratch,
        watch: &mut Watch<'_>,
    ) -> Option<String> {
        if goal.moment == Moment::Latest && goal.lineage.is_none() {
            return None;
        }
        let mut latest = Self::latest_access(archive, None, scratch, watch);
        // If two clusters write to the location, the operator has chosen one of them.
        if goal.lineage.is_some() && matches!(latest, Err(ArchiveError::Ambiguous(_))) {
            latest = Self::latest_access(archive, goal.lineage, scratch, watch);
        }
        let may_be_other_lineage = goal.lineage.is_some() || self.later_lineages > 0;
        let error = match latest.map(|latest| (latest.list, latest.corruption)) {
            Ok((latest, None)) if may_be_other_lineage && latest != self.state.access() => {
                self.state.set_access(latest);
                return Some(
                    "using the latest users and certificates in the backup, which may be from a later lineage; if a \
                     test cluster wrote that lineage, restore again with --restore-credentials"
                        .to_owned(),
                );
            }
            Ok((latest, error)) => {
                // A break can precede this state, if that was read from another full backup.
                if error.is_none() || latest.status.revision > self.state.access().status.revision {
                    self.state.set_access(latest);
                }
                error?
            }
            Err(error) => error,
        };
        let users = Vec::from_iter(self.state.access().users.keys().map(ToString::to_string));
        (!users.is_empty()).then(|| {
            format!(
                "users {users:?} may have outdated credentials, so repeat any recent revocations and password \
                 changes; cannot read the end of the backup: {error}"
            )
        })
    }
}
