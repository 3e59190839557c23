//! The members that a data directory names, however damaged it is.
//!
//! - Each header of a snapshot and each entry of the log is read by itself, and what cannot be read is skipped. So
//!   the members are known even if no state is: they have published themselves through the log.
//! - `PEERS` has the ids of all nodes with which the member has been in contact. An id that nothing else names
//!   belongs to a member whose address is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use quorate::Payload;
use quorate::members::Configuration;
use quorate::raft::{EntryId, Index};
use quorate::storage::OfflineDirectory;
use quorate_kv::{Command, Member, Proposal};

use crate::offline::members;

/// The members that a directory names.
#[derive(Debug, Default)]
pub struct Remains {
    /// The members according to the newest configuration that can be read.
    pub members: Vec<Member>,
    /// True if nothing hints at members beyond those.
    pub is_complete: bool,
}

impl Remains {
    /// Reads the data directory of a stopped member.
    pub fn read(data_dir: &Path) -> Remains {
        let Ok(directory) = OfflineDirectory::salvage(data_dir) else {
            return Remains::default();
        };
        let (mut newest, mut named) = (None, BTreeSet::new());
        let mut note = |index: Index, configuration: Arc<Configuration>| {
            // Former members too, because `PEERS` also names them.
            named.extend(configuration.members());
            if newest.as_ref().is_none_or(|(known, _)| *known <= index) {
                newest = Some((index, configuration));
            }
        };
        let snapshots = directory.beginnings().unwrap_or_default().into_iter();
        let headers = snapshots.filter_map(|id: EntryId| Some((id, directory.snapshot(id).ok()?.0)));
        headers.for_each(|(id, header)| note(id.index, header.configuration));
        let mut published = BTreeMap::new();
        for entry in directory.remaining_entries() {
            match entry.payload {
                Payload::Configuration(configuration) => note(entry.id.index, configuration),
                Payload::Command(command) => {
                    if let Some(member) = Proposal::decode(command).ok().and_then(published_by) {
                        published.insert(member.id, member);
                    }
                }
                Payload::Noop | Payload::Stripped => {}
            }
        }
        match newest {
            Some((_, configuration)) if !configuration.is_unknown() => Remains {
                members: members(&configuration, published.values(), None),
                is_complete: directory
                    .peers()
                    .is_ok_and(|peers| peers.iter().all(|peer| named.contains(peer))),
            },
            Some(_) | None => Remains {
                // A member publishes itself through a quorum, and records each peer before it believes a word of it.
                is_complete: directory.peers().is_ok_and(|peers| peers.is_empty()),
                members: published.into_values().collect(),
            },
        }
    }
}

/// The member that publishes itself by this proposal, if it is one of that kind.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "members publish themselves by these two commands only"
)]
fn published_by(proposal: Proposal) -> Option<Member> {
    match proposal.command {
        Command::PublishMember(member) => Some(member),
        Command::Announce(announcement) => Some(announcement.member),
        _ => None,
    }
}
