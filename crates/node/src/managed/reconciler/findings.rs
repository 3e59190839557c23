//! Explains to the operator the membership problems that a managed cluster does not fix automatically.
//!
//! The inputs are the members file ([`Wanted`]), the node's Raft status, and the [`Answers`] to its latest status
//! requests. A *listed* member is an entry of the file.
//!
//! A *recorded* name or address is the one in the Raft configuration. A *witness* votes but stores no data. A process
//! answers as `Member` if it runs a Raft node, and as `Unjoined` if it waits for a member ID. In that case,
//! `prior_data` says which cluster its unusable data belongs to, if that is known.
//!
//! # Invariants
//!
//! - Nothing here changes any state.
//! - Each cause has at most one finding.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{MemberKind, NodeId, Status, Target};

use super::Reconciler;
use crate::codec::MemberContext;
use crate::health::{Cause, DIFFERS_FROM_MEMBERSHIP, Effect, Finding, RUN_RECOVERY};
use crate::managed::site::managed_members;
use crate::managed::{Answers, Wanted, WantedMember, is_active, name_of};
use crate::roster::address_of;

impl Reconciler {
    /// Returns health warnings about the members file and the processes at its addresses.
    #[must_use]
    pub fn findings(
        &self,
        status: &Status,
        wanted: &Wanted,
        answers: &Answers,
        now: Duration,
    ) -> Vec<Finding> {
        let warning = |cause, detail| Finding::new(status.id, cause, Effect::Warning, detail);
        let mut findings = Vec::new();

        // A copied directory comes first, because it can be the reason why the membership differs from the file.
        if let Some(detail) = self.copied_directory(status, wanted, answers) {
            findings.push(warning(Cause::ListDiffers, detail));
        } else if let Some(detail) = self.differences(status, wanted, now) {
            findings.push(warning(Cause::ListDiffers, detail));
        }

        if let Some(name) = self.foreign_member(wanted, answers) {
            let detail =
                format!("has a members file that lists {name:?}, whose data belongs to a different cluster");
            findings.push(warning(Cause::OtherCluster, detail));
        }
        findings
    }

    /// Returns instructions for the operator of a cluster that [cannot elect a leader](super::Action::Halted).
    #[must_use]
    pub fn advice(&self, wanted: &Wanted, answers: &Answers) -> String {
        if let Some(name) = self.foreign_member(wanted, answers) {
            return format!(
                "Member {name:?} has data that belongs to a different cluster. To choose which cluster to keep, \
                 {RUN_RECOVERY}"
            );
        }
        format!("Start or repair the failed members. If that is not possible, {RUN_RECOVERY}")
    }

    /// Returns the name of a process at a listed address that has the data of another cluster.
    fn foreign_member<'a>(&self, wanted: &Wanted, answers: &'a Answers) -> Option<&'a str> {
        wanted
            .members()
            .iter()
            .filter_map(|listed| answers.0.get(&listed.address))
            .find(|answer| answer.state.has_data_of_other_cluster(self.cluster))
            .map(|answer| answer.name.as_str())
    }

    /// Describes a listed process that answers with the member ID of another voter.
    fn copied_directory(&self, status: &Status, wanted: &Wanted, answers: &Answers) -> Option<String> {
        let members = &status.configuration;
        for listed in wanted.members() {
            // There is no ID to compare if nothing answered, or if a node of another cluster did.
            let Some(node) = answers.node_at(&listed.address, self.cluster) else {
                continue;
            };
            // Unless the voter is known to be running, this process may be its only instance.
            // `is_active` holds for this node and, on a leader, for peers heard from within an election timeout.
            if !members.is_voter(node) || !is_active(status, node) {
                continue;
            }

            // A new address alone is a move, and a new name alone is a rename.
            let recorded = MemberContext::of(&members.info(node));
            let is_other_member =
                !recorded.addresses.contains(&listed.address) && recorded.name != listed.name;
            if is_other_member {
                let name = &listed.name;
                let owner = recorded.name;
                return Some(format!(
                    "detected that member {name:?} is using the data directory of member \
                     {owner:?}, or a copy of it; give each member its own data directory, \
                     and do not delete either directory"
                ));
            }
        }
        None
    }

    /// Describes how the members file differs from the voters and standbys, counting a pending change as done.
    fn differences(&self, status: &Status, wanted: &Wanted, now: Duration) -> Option<String> {
        let members = &status.configuration;
        // A node that is still joining has no configuration (it is unknown), or one from before it was added. Comparing
        // with that would report false differences.
        if members.is_unknown() || !members.is_member(status.id) {
            return None;
        }
        // The leader waits one timeout before a removal. Allow a second one, or ordinary edits would cause warnings.
        // `changed_after` is when the previous file was last seen, and `has_lasted` adds the second timeout.
        // `self.timeout` is five election timeouts, and at least 5 seconds.
        let change_due_at = self.file_version.map(|file| file.changed_after + self.timeout);
        if !self.has_lasted(change_due_at, now) {
            return None;
        }

        let Some(active_site) = wanted.active_site(members) else {
            return Some(SITES_DIFFER.to_owned());
        };
        let by_address: BTreeMap<_, _> = managed_members(&Target::of(members))
            .filter_map(|node| Some((address_of(members, node)?, node)))
            .collect();

        let mut differences = Vec::new();
        for listed in wanted.members() {
            let problem = match by_address.get(&listed.address) {
                Some(node) => self.mismatch(status, listed, *node),
                None if listed.site == active_site => Some(Mismatch::NotVoter),
                None => Some(Mismatch::NotStandby),
            };
            if let Some(problem) = problem {
                differences.push(format!("{}={} {problem}", listed.name, listed.address));
            }
        }
        for (address, node) in &by_address {
            if wanted.at_address(address).is_none() {
                differences.push(format!(
                    "{}={address} is missing from the file",
                    name_of(members, *node)
                ));
            }
        }
        if differences.is_empty() {
            return None;
        }

        let differences = differences.join(", ");
        Some(format!("{DIFFERS_FROM_MEMBERSHIP}{differences}"))
    }

    /// Compares a listed member with the voter or standby at its address.
    fn mismatch(&self, status: &Status, listed: &WantedMember, node: NodeId) -> Option<Mismatch> {
        // Members that were added before the cluster had a members file may have no name.
        let recorded_name = name_of(&status.configuration, node);
        if !recorded_name.is_empty() && recorded_name != listed.name {
            return Some(Mismatch::RecordedName(recorded_name));
        }
        // `self.name` is the name with which this process was started. It can be wrong although the file and the
        // configuration agree. Each member checks only its own.
        if node == status.id && listed.name != self.name {
            return Some(Mismatch::ProcessName);
        }

        // The kind of a member ID never changes, so the operator has to replace the member.
        if status.configuration.kind(node) == listed.kind {
            return None;
        }
        Some(match listed.kind {
            MemberKind::Witness => Mismatch::StillFullMember,
            MemberKind::Full => Mismatch::StillWitness,
        })
    }
}

/// How a listed member differs from the member at its address.
#[derive(derive_more::Display)]
enum Mismatch {
    #[display("is not a voting member")]
    NotVoter,
    #[display("has not joined as a standby")]
    NotStandby,
    #[display(
        "is still named {_0:?} (restart it with the listed name and the same data directory, or correct the file)"
    )]
    RecordedName(String),
    #[display("owns this data directory, but the process was started with a different name")]
    ProcessName,
    #[display("is listed as a witness but stores data until it is restarted with an empty data directory")]
    StillFullMember,
    #[display("remains a witness until it is restarted with an empty data directory")]
    StillWitness,
}

const SITES_DIFFER: &str = "has a members file that is not applied, because it does not list the voters in one \
    site and the standbys in the other; undo the edit. To move the votes, run `quorate recover --switchover NAME` \
    (in a library application, use `quorate::recovery`). To move one member to the other site, remove it from the \
    file, and add it again once it has left the cluster";
