//! Findings about embedded stores: a member that waits for an import, and database engines that differ.

use std::collections::BTreeMap;

use quorate_raft::{Index, MemberKind, NodeId, Status};

use super::finding::{Cause, Effect, Finding};
use super::links::Reports;
use crate::founding::{Founding, FoundingWait};

/// Returns a finding if the member cannot serve because it is waiting for an import.
#[must_use]
pub fn import_finding(founding: &Founding, status: &Status) -> Option<Finding> {
    if status.last.index > Index::ZERO {
        return None;
    }
    let detail = match founding.wait()? {
        FoundingWait::Members(members) => {
            let members = Vec::from_iter(members.iter().map(NodeId::to_string)).join(", ");
            format!("is waiting for {members}, which may have imported a database")
        }
        FoundingWait::Data => "is waiting to receive the database from another member".to_owned(),
    };
    Some(Finding::new(
        status.id,
        Cause::AwaitingImport,
        Effect::NotServing,
        detail,
    ))
}

impl Reports<'_> {
    /// Returns a finding for each member whose database engine is not the most common one.
    pub(super) fn differing_engines(&self) -> Vec<Finding> {
        let engines: BTreeMap<NodeId, &str> = self
            .all
            .iter()
            // A witness executes no commands.
            .filter(|(node, _)| self.status.configuration.kind(**node) == MemberKind::Full)
            .filter_map(|(node, report)| Some((*node, report.engine_version.as_deref()?)))
            .collect();
        let count = |engine: &str| engines.values().filter(|other| **other == engine).count();
        // In a tie the highest ID wins, so all members report the same findings.
        let Some((reference, common)) = engines.iter().max_by_key(|(_, engine)| count(engine)) else {
            return Vec::new();
        };
        let differing = engines.iter().filter(|(_, engine)| *engine != common);
        differing
            .map(|(node, engine)| {
                let detail = format!("runs {engine}, which differs from {common} on");
                Finding {
                    peer: Some(*reference),
                    ..Finding::new(*node, Cause::EngineDiffers, Effect::Warning, detail)
                }
            })
            .collect()
    }
}
