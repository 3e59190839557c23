//! Compares the members' backup settings, and decides whether the leader may delete expired history (*expiry*).
//!
//! Each member is configured separately, and deletion cannot be undone. Without this comparison, a mistyped retention
//! period on one member would delete history as soon as that member became leader. Members exchange their settings in
//! health reports, which the [`Verdict`] collects. Pausing expiry loses no data: the backup only grows.
//!
//! Invariants:
//!
//! - Nothing expires while a member is known to have different settings, even if that member is unreachable.
//! - Nothing expires for a day after a member's settings become unknown, unless it agrees or is removed sooner. An
//!   unreachable member keeps its last reported settings, and witnesses are ignored.
//! - Nothing expires unless a majority of the members that store data is known to agree.
//!
//! This state is kept in memory. After a restart, all peers are unknown and the day starts again.

use std::collections::BTreeMap;
use std::time::Duration;

use humantime::format_duration;
use quorate_node::health::{Cause, Effect, Finding, MemberHealth, Verdict};
use quorate_raft::{MemberKind, NodeId, Status};

/// What one member knows about the backup settings of the others.
#[derive(Debug)]
pub(crate) struct Agreement {
    /// The checksum of this member's backup URL.
    url_checksum: u32,
    pub(crate) own: BackupSettings,
    /// `None` until the membership is known.
    peers: Option<BTreeMap<NodeId, Peer>>,
}

/// The settings that all members must share, apart from the URL.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BackupSettings {
    pub(crate) retention_seconds: u64,
    /// The fingerprint of the encryption key.
    pub(crate) key: Option<u32>,
    pub(crate) auto_restore: bool,
}

/// Whether history that is older than the retention may be deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    Allowed,
    Paused,
}

/// How a peer's settings compare with this member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    /// Unknown since this monotonic time: the peer has not reported, or runs a release that omits its settings.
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

impl Peer {
    /// Returns the state after a health tick. `reported` is `None` if the peer has no current report.
    fn updated(self, reported: Option<Self>) -> Self {
        match reported {
            // A member with a longer retention period must not lose its veto by becoming unreachable.
            None => self,
            // Keep the original time, or a member that never finishes starting would block expiry forever.
            Some(Self::Unknown(_)) if matches!(self, Self::Unknown(_)) => self,
            Some(reported) => reported,
        }
    }

    fn blocks_expiry(self, now: Duration) -> bool {
        match self {
            // The peer may have a longer retention period. But a permanently failed peer must not fill the bucket.
            Self::Unknown(since) => now.saturating_sub(since) < UNKNOWN_BLOCKS_FOR,
            Self::Agrees => false,
            // Any difference shows a mistake or an unfinished rollout, and either member could be the wrong one.
            Self::Differs(_) => true,
        }
    }
}

impl Agreement {
    pub(crate) fn new(url_checksum: u32, own: BackupSettings) -> Self {
        Self {
            url_checksum,
            own,
            peers: None,
        }
    }

    /// Records the members' latest reports. `now` is a monotonic time.
    pub(crate) fn observe(&mut self, verdict: &Verdict, status: &Status, now: Duration) {
        let previous_peers = self.peers.take().unwrap_or_default();
        // If this member is not in the verdict, the membership counts as unknown, which pauses expiry.
        if !verdict.members.contains_key(&status.id) {
            return;
        }

        // The map is rebuilt, so that a removed member neither blocks expiry nor counts toward the majority.
        let mut peers = BTreeMap::new();
        for node in status.configuration.members() {
            // A witness never writes the backup, and need not have any backup settings. This member is skipped because
            // `expiry` counts it separately, and would otherwise count it twice.
            if node == status.id || status.configuration.kind(node) == MemberKind::Witness {
                continue;
            }
            let previous = previous_peers.get(&node).copied().unwrap_or(Peer::Unknown(now));
            // Without a recent report, all fields are empty. Comparing them would turn `Differs` into `Unknown`.
            let report = verdict.members.get(&node).filter(|member| member.has_report);
            let reported = report.map(|member| self.compare(member, now));
            peers.insert(node, previous.updated(reported));
        }
        self.peers = Some(peers);
    }

    /// Returns `Agrees` only if every setting is known and equal. A different URL, key or auto-restore setting does not
    /// change what has expired, but shows that one of the two configurations is wrong or outdated.
    fn compare(&self, peer: &MemberHealth, now: Duration) -> Peer {
        match peer.backup.url_checksum {
            None if peer.uptime >= STARTUP_GRACE => return Peer::Differs(Difference::NoBackup),
            Some(url_checksum) if url_checksum != self.url_checksum => return Peer::Differs(Difference::Url),
            None | Some(_) => {}
        }
        // A peer that is starting has not reported its settings yet.
        let Some(retention_seconds) = peer.backup.retention_seconds else {
            return Peer::Unknown(now);
        };

        if retention_seconds != self.own.retention_seconds {
            Peer::Differs(Difference::Retention(Duration::from_secs(retention_seconds)))
        } else if peer.backup.key != self.own.key {
            Peer::Differs(Difference::Key)
        } else if peer.backup.auto_restore != self.own.auto_restore {
            Peer::Differs(Difference::AutoRestore)
        } else {
            Peer::Agrees
        }
    }

    /// Decides whether expired history may be deleted. `now` is a monotonic time. The caller asks again before every
    /// step of expiry, so a new difference also stops a run that has started.
    pub(crate) fn expiry(&self, now: Duration) -> Expiry {
        // An unknown membership must not be mistaken for a single-member cluster.
        let Some(peers) = &self.peers else {
            return Expiry::Paused;
        };
        let is_blocked = peers.values().any(|peer| peer.blocks_expiry(now));

        // Once unknown peers stop blocking, only this keeps one misconfigured member from deciding alone.
        // Both counts include this member.
        let members = 1 + peers.len();
        let agreeing = 1 + peers.values().filter(|peer| **peer == Peer::Agrees).count();
        let has_majority = 2 * agreeing > members;

        if has_majority && !is_blocked {
            Expiry::Allowed
        } else {
            Expiry::Paused
        }
    }

    /// The health warning that member `own` reports about the first peer whose settings differ.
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

/// Long enough for a repair or a rolling upgrade, at the cost of one additional day of history in the bucket.
const UNKNOWN_BLOCKS_FOR: Duration = Duration::from_secs(86_400);
/// Ample time for a starting member to report its backup settings.
const STARTUP_GRACE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreachable_peer_keeps_its_veto_until_it_agrees() {
        let peer = Peer::Differs(Difference::Url);
        assert!(peer.updated(None).blocks_expiry(Duration::MAX));
        assert!(!peer.updated(Some(Peer::Agrees)).blocks_expiry(Duration::ZERO));
    }

    #[test]
    fn only_the_first_report_without_settings_starts_the_wait() {
        let now = UNKNOWN_BLOCKS_FOR;
        let report = Some(Peer::Unknown(now));
        assert!(Peer::Agrees.updated(report).blocks_expiry(now));
        assert!(!Peer::Unknown(Duration::ZERO).updated(report).blocks_expiry(now));
    }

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
