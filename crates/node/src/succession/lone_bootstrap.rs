//! Stops a member that has lost its data, and has then bootstrapped a cluster because its settings list no peer.
//!
//! kubeadm configures its first member like that. Such a member has no peer to ask before it starts. But its former
//! peers find it at the address of their member, and send it a [`Claim`]. The caller considers claims only if the node
//! has never had a peer and was not restored.
//!
//! # Invariants
//!
//! - The node does not elect itself before a reachable former peer has had the time to dial it, and to send its claim.
//! - A claim cannot be verified, so it stops only a cluster that this process has created in the last few minutes. An
//!   established cluster merely reports it.
//! - If the claim is late, the node may have acknowledged writes, so its data is kept, and only an operator can discard
//!   it.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_raft::{EntryId, Index, NodeId};
use quorate_wal::Disk;

use super::relatives::RIVAL_ROUNDS;
use crate::codec::frame::ClusterId;
use crate::codec::{Inquiry, StartRecord};
use crate::health::{Cause, Effect, Finding};
use crate::storage::ancestry::Ancestry;
use crate::storage::{ProgressFile, StorageError};

/// A cluster's report that it has, or had before a recovery, a member at the receiver's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The cluster of the sender. It may have the receiver's ID, because IDs are derived from the settings.
    pub cluster: ClusterId,
    /// The peer addresses of some of its members.
    pub addresses: BTreeSet<String>,
}

/// The age of a node's cluster, and the claim against it. A *round* takes about a second.
#[derive(Debug)]
pub struct LoneBootstrap {
    /// The remaining rounds in which a claim stops the node.
    young_rounds: u32,
    /// The latest claim, and the remaining rounds for which it is reported.
    claim: Option<(Claim, u32)>,
    /// `None` if the node may elect itself.
    wait: Option<Wait>,
}

/// What a node with an empty log is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Call,
    /// Another node has dialed this one as a member. That may also be a new member, which sends no claim.
    Claim,
}

impl Claim {
    /// Enough to find the cluster if some members are down, and few enough to fit into a handshake frame.
    pub const MAX_ADDRESSES: usize = 5;

    /// Returns the claim in `inquiry`, unless it is missing or malformed.
    #[must_use]
    pub fn of(inquiry: &Inquiry) -> Option<Self> {
        // The addresses become words in a file and in log messages.
        let is_word = |text: &String| {
            (1..=MAX_ADDRESS_BYTES).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
        };
        let addresses = &inquiry.claimants;
        let is_valid = (1..=Self::MAX_ADDRESSES).contains(&addresses.len()) && addresses.iter().all(is_word);
        let cluster = ClusterId(inquiry.rival?);
        is_valid.then(|| Self {
            cluster,
            addresses: addresses.iter().cloned().collect(),
        })
    }

    /// Keeps the node of cluster `own` from starting again, and stores what a recovery needs to find the other side.
    ///
    /// # Errors
    /// Fails if the disk fails or is full.
    pub fn record(
        &self,
        own: ClusterId,
        disk: &dyn Disk,
        progress: &ProgressFile,
    ) -> Result<(), StorageError> {
        // Equal IDs, indexes and terms would make the two logs look like one history. No later commit ends this dispute.
        progress.note_dispute(Index(u64::MAX));
        progress.retire(&format!("this member {}", self.problem()))?;

        let mut ancestry = Ancestry {
            peers: self.addresses.clone(),
            ..Ancestry::default()
        };
        if self.cluster != own {
            ancestry.ancestors.insert(self.cluster, EntryId::ZERO);
        }
        ancestry.write(disk)
    }

    /// True if the data directory at the root of `disk` has a claim. Only a recovery also records peer addresses.
    #[must_use]
    pub fn is_recorded_in(disk: &dyn Disk) -> bool {
        Ancestry::read(disk).is_ok_and(|ancestry| ancestry.recovery.is_none() && !ancestry.peers.is_empty())
    }

    /// Describes the problem, as the rest of a sentence about the receiver.
    #[must_use]
    pub fn problem(&self) -> String {
        format!(
            "has bootstrapped a separate cluster in an empty data directory, but the peer at {} knows it as a \
             member of an existing cluster",
            self.addresses.first().map_or("another address", String::as_str)
        )
    }
}

impl LoneBootstrap {
    pub(crate) fn new(start: Option<StartRecord>) -> Self {
        let has_started_empty = start.is_some_and(|start| start.last == EntryId::ZERO);
        Self {
            young_rounds: if has_started_empty { YOUNG_ROUNDS } else { 0 },
            claim: None,
            wait: None,
        }
    }

    pub(crate) fn begin_wait(&mut self) {
        self.wait = Some(Wait::Call);
    }

    /// Records that another node has dialed this one as a member of its cluster.
    pub(crate) fn on_call(&mut self) {
        self.wait = self.wait.and(Some(Wait::Claim));
    }

    /// True if the node has not been allowed to elect itself yet, and so has acknowledged no write.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.wait.is_some()
    }

    /// Returns true once, when the node may elect itself. Former peers are assumed to have the same `election_timeout`,
    /// which limits the pause between their attempts to connect.
    pub fn end_wait(&mut self, uptime: Duration, election_timeout: Duration) -> bool {
        let for_call = (election_timeout.saturating_mul(3) / 2).clamp(MIN_CALL_WAIT, MAX_CALL_WAIT);
        let limit = match self.wait {
            Some(Wait::Call) => for_call,
            Some(Wait::Claim) => for_call + CLAIM_WAIT,
            None => return false,
        };
        self.wait
            .take_if(|_| uptime >= limit && self.claim.is_none())
            .is_some()
    }

    /// Advances the time by one round.
    pub fn end_round(&mut self) {
        self.young_rounds = self.young_rounds.saturating_sub(1);
        self.claim = self
            .claim
            .take()
            .and_then(|(claim, rounds)| Some((claim, rounds.checked_sub(1)?)));
    }

    /// Returns the health finding of `node`, if it was claimed recently.
    #[must_use]
    pub fn finding(&self, node: NodeId) -> Option<Finding> {
        let (claim, _) = self.claim.as_ref()?;
        let detail = format!(
            "{} (to return to that cluster, first restart this member with its data directory moved away)",
            claim.problem()
        );
        Some(Finding::new(node, Cause::SplitBrain, Effect::Warning, detail))
    }

    /// True if the node must stop.
    pub(crate) fn on_claim(&mut self, claim: &Claim) -> bool {
        self.claim = Some((claim.clone(), RIVAL_ROUNDS));
        self.young_rounds > 0
    }
}

/// Longer than the interval at which a recovered cluster asks its former members.
const YOUNG_ROUNDS: u32 = 600;
/// Longer than the pause between two attempts to connect, which grows to half a second even with short timeouts.
const MIN_CALL_WAIT: Duration = Duration::from_millis(750);
/// Keeps the whole wait below the default request timeout of 5 seconds.
const MAX_CALL_WAIT: Duration = Duration::from_secs(2);
/// A peer sends its claim in the next round after its handshake was rejected.
const CLAIM_WAIT: Duration = Duration::from_secs(2);
/// The longest host name, with a port.
const MAX_ADDRESS_BYTES: usize = 260;
