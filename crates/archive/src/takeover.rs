//! Makes an automatic restore visible in the backup before the restored cluster accepts a write.
//!
//! Members whose volumes are not mounted look empty, and restore the backup. If they later restart on those volumes,
//! only the backup can tell them that another cluster has acknowledged writes in between.
//!
//! A *lineage* is one cluster's history in the backup, and its *tip* is its last chunk. A running cluster adds a chunk
//! within the *lease* that the tip records. The members watch the tip before they restore, and accept the same
//! evidence as a leader does in `shipper::succession`:
//!
//! | The tip | Conclusion | Result |
//! |---|---|---|
//! | Stays the same for a lease | Its writer has stopped. | The lineage is closed with a chunk that names the restored cluster, whose leader then starts the next lineage immediately. |
//! | Names voters in whose place the members run | Its writer is [fenced](crate::placement). | The same, without a wait. |
//! | Advances | Its writer is running, so the restored cluster is a copy. | The backup is not changed. |

use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::managed::Backup;
use quorate_node::timeouts::CHECK_BACKUP_EVERY;

use crate::archive::{Archive, Tip, TipIdentity};
use crate::error::ArchiveError;
use crate::names::Lineage;
use crate::objects::LogChunk;
use crate::placement::Placement;
use crate::policy::Policy;

/// The observations of a member that has no data, and may restore the backup automatically.
pub struct Takeover {
    archive: Archive,
    /// The lease assumed for chunks of release 0.2.0, which record none.
    default_lease: Duration,
    clock: Box<dyn Fn() -> Duration + Send>,
    watched: Option<Watched>,
    first_seen: Option<TipIdentity>,
    has_seen_writer: bool,
}

struct Watched {
    tip: TipIdentity,
    /// The end of the first read that returned this tip.
    since: Duration,
}

/// The tip of the newest lineage, which no successor has closed.
struct OpenTip {
    tip: Tip,
    lease: Duration,
    unchanged_for: Duration,
    is_fenced: bool,
}

impl Takeover {
    /// Creates the value without accessing the bucket. `clock` returns a monotonic time.
    #[must_use]
    pub fn new(archive: Archive, policy: Policy, clock: Box<dyn Fn() -> Duration + Send>) -> Self {
        Self {
            archive,
            default_lease: policy.lease(),
            clock,
            watched: None,
            first_seen: None,
            has_seen_writer: false,
        }
    }

    /// Reports whether the backup may be restored now. Call this every [`CHECK_BACKUP_EVERY`].
    ///
    /// `members` has this member's seat and all listed addresses. A restore needs the consent of a process without data
    /// at each of them.
    pub fn look(&mut self, members: &Placement) -> Backup {
        let open = match self.observe(members) {
            Ok(Some(open)) => open,
            // There is no writer to wait for. The restore reports an unreadable tip.
            Ok(None) => return self.archive.look(true),
            Err(error) => return Backup::Unknown(error.to_string()),
        };
        // The member that restores may have seen the last chunk one poll later than this one.
        let wait = open.lease.saturating_add(CHECK_BACKUP_EVERY);
        if !open.is_fenced && !self.has_seen_writer && open.unchanged_for < wait {
            return Backup::Leased(wait);
        }
        match self.has_left(&open.tip, members) {
            Ok(false) => Backup::Restorable,
            Ok(true) => Backup::Unknown(TAKEN_OVER_ELSEWHERE.to_owned()),
            Err(error) => Backup::Unknown(error.to_string()),
        }
    }

    /// Whether the backup has passed from a cluster at the members' addresses to one elsewhere, which may be a drill.
    fn has_left(&self, newest: &Tip, members: &Placement) -> Result<bool, ArchiveError> {
        let here = &members.addresses;
        let Some(successor) = newest.object().filter(|chunk| chunk.voters.is_away_from(here)) else {
            return Ok(false);
        };
        let tips = self.archive.tips(&self.archive.lineages()?)?;
        let mut chunks = tips.iter().filter_map(Tip::object);
        Ok(chunks.any(|chunk| chunk.writer.cluster != successor.writer.cluster && chunk.voters.is_at(here)))
    }

    /// Records that `successor` was restored and starts at `revision`, unless the original cluster is running. A crash
    /// afterward leaves the lineage restorable, and the next restore takes it over without waiting.
    ///
    /// # Errors
    /// Fails if the backup location cannot be read or written.
    pub fn close_for(
        &mut self,
        successor: ClusterId,
        revision: u64,
        members: &Placement,
    ) -> Result<(), ArchiveError> {
        let Some(OpenTip {
            tip,
            lease,
            unchanged_for,
            is_fenced,
        }) = self.observe(members)?
        else {
            // The volume of the backup may have been unmounted since the restore.
            return if self.archive.is_empty()? {
                Err(ArchiveError::Vanished)
            } else {
                Ok(())
            };
        };
        // After it has seen the writer, `look` allows a restore at any time, so the result may lack the last chunks.
        let has_been_silent = !self.has_seen_writer && unchanged_for >= lease;
        if !is_fenced && !has_been_silent {
            return Ok(());
        }
        if self.archive.bucket.overwrites(&format!("probe-{successor}"))? {
            return Err(ArchiveError::Overwrites);
        }

        let last = tip.object().expect("an open tip is readable");
        let closing = LogChunk {
            closed_for: Some(Lineage(tip.lineage.0 + 1)),
            restored_as: Some(successor),
            // A later recovery must not reuse the successor's revisions, even if it never uploads anything.
            highest_before: tip.revision_limit().max(revision),
            ..last.next()
        };
        // If the name is taken, the original cluster has returned or another successor was first.
        self.archive
            .create(tip.lineage.log_object(tip.last + 1), &closing.encode())?;
        Ok(())
    }

    fn observe(&mut self, members: &Placement) -> Result<Option<OpenTip>, ArchiveError> {
        let read_at = (self.clock)();
        let Some(tip) = self.archive.newest_tip()?.filter(|tip| tip.is_open) else {
            return Ok(None);
        };
        let first_seen = *self.first_seen.get_or_insert(tip.identity());
        self.has_seen_writer |= tip.identity().shows_writer_since(first_seen);
        // Any other change restarts the wait, because a chunk that looks repaired may have been rewritten.
        self.watched.take_if(|watched| !tip.is_same_as(watched.tip));
        let watched = self.watched.get_or_insert(Watched {
            tip: tip.identity(),
            since: (self.clock)(),
        });
        Ok(Some(OpenTip {
            lease: tip
                .object()
                .and_then(|chunk| chunk.lease)
                .unwrap_or(self.default_lease),
            unchanged_for: read_at.saturating_sub(watched.since),
            is_fenced: tip
                .last_chunk()
                .is_some_and(|chunk| chunk.voters.is_fenced_by(members)),
            tip,
        }))
    }
}

const TAKEN_OVER_ELSEWHERE: &str = "a cluster at other addresses, which may be a test copy, has taken over this \
    cluster's backup; run `quorate recover` to choose between their backup lineages";
