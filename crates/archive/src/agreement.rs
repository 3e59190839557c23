//! Compares the members' backup settings, and decides whether the leader may delete expired history.
//!
//! Deletion cannot be undone, so one member's retention is not enough evidence for it.
//!
//! - Nothing expires while a member is known to have other settings. Its last report counts while it is unreachable.
//! - Nothing expires while a member's settings are unknown, because it has not reported since this process started or
//!   runs an earlier release. After a day a majority suffices, so that a dead member cannot make the bucket fill up.
//! - Witnesses never write the backup, so their settings do not matter.

use std::collections::BTreeMap;
use std::time::Duration;

use humantime::format_duration;
use quorate_node::health::{Cause, Effect, Finding, MemberHealth, Verdict};
use quorate_raft::{Index, MemberKind, NodeId, Status};

/// What one member knows about the backup settings of the others.
#[derive(Debug)]
pub(crate) struct Agreement {
    /// The checksum of this member's URL.
    place: u32,
    pub(crate) own: BackupSettings,
    /// `None` until the membership is known.
    peers: Option<BTreeMap<NodeId, Peer>>,
}

/// The settings that all members must share, apart from the URL.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupSettings {
    pub(crate) retention_seconds: u64,
    /// The fingerprint of the key that encrypts.
    pub(crate) key: Option<u32>,
    pub(crate) auto_restore: bool,
}

/// Whether history that is older than the retention may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Allowed,
    Paused,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    /// Its settings have been unknown since this monotonic time.
    Unknown(Duration),
    Agrees,
    Differs(Difference),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Difference {
    NoBackup,
    Url,
    Retention(Duration),
    Key,
    AutoRestore,
}

impl Agreement {
    pub(crate) fn new(place: u32, own: BackupSettings) -> Self {
        Self {
            place,
            own,
            peers: None,
        }
    }

    /// Takes the members' latest reports. `now` is a monotonic time.
    pub(crate) fn observe(&mut self, verdict: &Verdict, status: &Status, now: Duration) {
        let earlier = self.peers.take().unwrap_or_default();
        let Some(own) = verdict.members.get(&status.id) else {
            return;
        };
        let mut peers = BTreeMap::new();
        for node in status.configuration.members() {
            if node == status.id || status.configuration.kind(node) == MemberKind::Witness {
                continue;
            }
            let last = earlier.get(&node).copied().unwrap_or(Peer::Unknown(now));
            let report = verdict.members.get(&node).filter(|member| member.has_report);
            let peer = match (report.map(|member| self.compare(own, member, now)), last) {
                (None, _) | (Some(Peer::Unknown(_)), Peer::Unknown(_)) => last,
                (Some(reported), _) => reported,
            };
            peers.insert(node, peer);
        }
        self.peers = Some(peers);
    }

    fn compare(&self, own: &MemberHealth, peer: &MemberHealth, now: Duration) -> Peer {
        // Release 0.2.0 reports no URL even if it has one, but then it soon repeats the leader's archived index.
        let ignores_backup = own.archived_index > Index::ZERO
            && peer.archived_index == Index::ZERO
            && peer.uptime >= STARTUP_GRACE;
        let difference = match (peer.backup.place, peer.backup.retention_seconds) {
            (None, _) if ignores_backup => Difference::NoBackup,
            (Some(place), _) if place != self.place => Difference::Url,
            (_, None) => return Peer::Unknown(now),
            (_, Some(other)) if other != self.own.retention_seconds => {
                Difference::Retention(Duration::from_secs(other))
            }
            _ if peer.backup.key != self.own.key => Difference::Key,
            _ if peer.backup.auto_restore != self.own.auto_restore => Difference::AutoRestore,
            (_, Some(_)) => return Peer::Agrees,
        };
        Peer::Differs(difference)
    }

    /// Applies the rules at the top of this module.
    pub(crate) fn expiry(&self, now: Duration) -> Expiry {
        let Some(peers) = &self.peers else {
            return Expiry::Paused;
        };
        let is_blocked = peers.values().any(|peer| match peer {
            Peer::Unknown(since) => now.saturating_sub(*since) < UNKNOWN_BLOCKS_FOR,
            Peer::Agrees => false,
            Peer::Differs(_) => true,
        });
        let agreeing = 1 + peers.values().filter(|peer| **peer == Peer::Agrees).count();
        let has_majority = 2 * agreeing > 1 + peers.len();
        if has_majority && !is_blocked {
            Expiry::Allowed
        } else {
            Expiry::Paused
        }
    }

    /// The warning of the member `own` about the first member whose settings differ.
    pub(crate) fn finding(&self, own: NodeId) -> Option<Finding> {
        let (node, difference) = self.peers.iter().flatten().find_map(|(node, peer)| match peer {
            Peer::Differs(difference) => Some((*node, *difference)),
            Peer::Unknown(_) | Peer::Agrees => None,
        })?;
        // The name of the other member follows the text.
        let reason = match difference {
            Difference::NoBackup => "no backup URL is set on".to_owned(),
            Difference::Url => "its backup URL differs from the URL on".to_owned(),
            Difference::Retention(other) => format!(
                "its backup retention is {}, but is {} on",
                format_duration(Duration::from_secs(self.own.retention_seconds)),
                format_duration(other)
            ),
            Difference::Key => "its encryption key differs from the key on".to_owned(),
            Difference::AutoRestore => "its auto-restore setting differs from the setting on".to_owned(),
        };
        let detail = format!(
            "will not delete expired backups until all members have the same backup settings: {reason}"
        );
        let mut finding = Finding::new(own, Cause::BackupBehind, Effect::Warning, detail);
        finding.peer = Some(node);
        Some(finding)
    }
}

const UNKNOWN_BLOCKS_FOR: Duration = Duration::from_secs(86_400);
/// The time within which a member that has started hears from the leader.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_needs_all_members_at_first_and_an_unopposed_majority_after_a_day() {
        use Expiry::{Allowed, Paused};
        let unknown = Peer::Unknown(Duration::ZERO);
        let mut agreement = Agreement::new(0, BackupSettings::default());
        assert_eq!(agreement.expiry(UNKNOWN_BLOCKS_FOR), Paused);
        for (peers, at_first, after_a_day) in [
            (&[][..], Allowed, Allowed),
            (&[Peer::Agrees, Peer::Agrees], Allowed, Allowed),
            (&[Peer::Agrees, unknown], Paused, Allowed),
            (&[unknown], Paused, Paused),
            (&[unknown, unknown], Paused, Paused),
            (&[Peer::Agrees, Peer::Differs(Difference::Key)], Paused, Paused),
        ] {
            agreement.peers = Some((1..).map(NodeId).zip(peers.iter().copied()).collect());
            assert_eq!(agreement.expiry(Duration::ZERO), at_first, "{peers:?}");
            assert_eq!(agreement.expiry(UNKNOWN_BLOCKS_FOR), after_a_day, "{peers:?}");
        }
    }
}
