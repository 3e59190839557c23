//! Keeps a plain repair from canceling an interrupted recovery.
//!
//! A repair continues with the newest data, which is what the operator of a rollback has decided against. Until the
//! rollback has built its cluster, that decision exists only in the fences, so each fence records the request.

use super::{Activity, Intent, MemberReport, Plan, PlanError, Survey, planner};
use crate::storage::ancestry::Attempt;

/// A confirmed recovery that has stopped members, but has not changed any data yet.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Interrupted {
    /// Its [`Survey::request`].
    pub request: Vec<String>,
    /// The member that was to build the new cluster, if there was to be one.
    pub builder: Option<String>,
}

/// Plans the recovery that fulfills `intent`. This is a pure function, so calling it changes nothing.
///
/// If the same request has already created the cluster, the plan only completes that recovery.
///
/// # Errors
/// Fails if no recovery is needed or possible, if the operator has to choose between sources, or if the plan would
/// cancel an interrupted recovery.
pub fn plan(survey: &Survey, intent: &Intent) -> Result<Plan, PlanError> {
    let planned = planner::plan(survey, intent);
    let is_plain_repair = match &planned {
        Err(PlanError::Busy(_)) => false,
        // An earlier recovery with the same request has reduced this one to a repair.
        Ok(plan) if plan.intent != *intent => true,
        Ok(_) | Err(_) => *intent == Intent::Repair && survey.request.is_empty(),
    };
    match survey.interrupted() {
        Some(interrupted) if is_plain_repair => Err(PlanError::Interrupted(interrupted)),
        Some(_) | None => planned,
    }
}

impl Survey {
    /// Returns the latest recovery, if a plain repair would not complete it.
    #[must_use]
    pub fn interrupted(&self) -> Option<Interrupted> {
        let waiting = self
            .reports
            .values()
            .filter(|report| !self.is_left_behind(report));
        let fences = waiting.filter_map(|report| report.fence.as_ref());
        let (attempt, request) = fences.clone().flat_map(|fence| &fence.requests).max()?;
        if request.is_empty() || self.has_taken_effect(*attempt) {
            return None;
        }
        let builder = fences
            .flat_map(|fence| &fence.builders)
            .find(|(other, _)| other == attempt);
        Some(Interrupted {
            request: request.clone(),
            builder: builder.map(|(_, name)| name.clone()),
        })
    }

    fn has_taken_effect(&self, attempt: Attempt) -> bool {
        self.reports.values().any(|report| {
            let has_built = report
                .current()
                .is_some_and(|data| data.ancestry.recovery == Some(attempt));
            let is_rejoining = report
                .fence
                .as_ref()
                .is_some_and(|fence| fence.attempt >= attempt && fence.rejoin.is_some());
            has_built || is_rejoining
        })
    }

    /// True if the other members have moved on without this one. Repeating its request would discard their writes.
    fn is_left_behind(&self, report: &MemberReport) -> bool {
        let mut released = self.reports.values().filter(|other| other.fence.is_none());
        released.any(|other| match report.cluster() {
            Some(cluster) => other
                .current()
                .is_some_and(|data| data.ancestry.replaces(cluster)),
            None => other.activity == Activity::Serving,
        })
    }
}
