//! Passes a backup location from its owner to a successor. Every recovery and automatic restore uses this procedure.
//!
//! A *lineage* is one cluster's history in the backup, and its *tip* is its last chunk. A *claim* is a chunk without
//! entries that asks the lineage's writer to object, which it does by appending any chunk.
//!
//! ```text
//! Archive::claim ──> wait for Takeover::objection_window ──> Takeover::complete
//! ```
//!
//! # Invariants
//!
//! - The takeover creates the name that the owner would create next, so exactly one of them succeeds.
//! - Nothing is deleted. A closed lineage stays restorable.
//! - A takeover that is abandoned before [`Takeover::complete`] leaves only claims, which act as heartbeats.
//!
//! See `docs/internals/design/backup.md`.

use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Successor, TakeoverFailure, TakeoverTerms};

use crate::archive::{NumberedChunk, Tip};
use crate::bucket::Creation;
use crate::names::Lineage;
use crate::objects::LogChunk;
use crate::policy::{OBJECTION_WINDOW, UNATTENDED_OBJECTION_WINDOW};
use crate::{Archive, ArchiveError};

/// A takeover whose claims are in the backup.
#[derive(Debug)]
pub struct Takeover {
    archive: Archive,
    terms: TakeoverTerms,
    /// The lineage and number of each claim.
    claims: Vec<(Lineage, u64)>,
    objection_window: Duration,
}

impl Archive {
    /// Begins a takeover, by adding a claim to each open lineage that `terms` cover. `nonce` must be random.
    ///
    /// # Errors
    /// Returns [`ArchiveError::Empty`] if there is nothing to take over, and [`ArchiveError::OtherCluster`] if `terms`
    /// do not cover the owner. Also fails if the location cannot be read or written.
    pub fn claim(&self, terms: &TakeoverTerms, nonce: u64) -> Result<Takeover, ArchiveError> {
        let tips = self.covered_tips(terms)?;
        self.require_conditional_writes(nonce)?;

        let mut takeover = Takeover {
            archive: self.clone(),
            terms: terms.clone(),
            claims: Vec::new(),
            objection_window: Duration::ZERO,
        };
        for tip in tips.iter().filter(|tip| !terms.overrules(owner_of(tip))) {
            // The operator has not seen these entries, and so has not agreed to lose them. Those of a closed lineage
            // were the decision of the recovery that closed it, and a later plan may not list them.
            let planned_end = terms.planned_ends.get(&owner_of(tip)).filter(|_| tip.is_open);
            if planned_end.is_some_and(|end| chunk_of(tip).last() > *end) {
                return Err(objection_by(tip));
            }
            takeover.objection_window = takeover.objection_window.max(objection_window(tip, terms));
            // The successor of a closed lineage objects by starting its own.
            if tip.is_open {
                let claim = LogChunk {
                    claim: Some(nonce),
                    ..chunk_of(tip).next()
                };
                if !self.create_own(tip.lineage, tip.last + 1, &claim)? {
                    return Err(objection_by(tip));
                }
            }
            let last = tip.last + u64::from(tip.is_open);
            takeover.claims.push((tip.lineage, last));
        }
        Ok(takeover)
    }

    /// Returns the tips after which another cluster could write: those of the open lineages that `terms` cover, and
    /// the newest one. They are readable, and sorted newest first.
    fn covered_tips(&self, terms: &TakeoverTerms) -> Result<Vec<Tip>, ArchiveError> {
        let mut tips = self.tips(&self.lineages()?)?;
        let is_corrupt = |tip: &Tip| matches!(tip.newest_readable, Err(ArchiveError::Damaged(_)));
        // No leader can continue such a lineage, and it must not prevent a recovery. It counts as closed.
        if terms.covers_any_owner && tips.first().is_some_and(is_corrupt) {
            let chunk = LogChunk::of_unknown_writer(self.highest_revision(&tips)?);
            tips[0].newest_readable = Ok(NumberedChunk {
                number: tips[0].last,
                chunk,
            });
        }
        let newest = tips.first().ok_or(ArchiveError::Empty)?;
        // An unreadable lineage, such as one encrypted with another key, may belong to a running cluster.
        newest.newest_readable.as_ref().map_err(Clone::clone)?;
        let is_covered = |tip: &Tip| terms.covers(owner_of(tip));
        if !is_covered(newest) && terms.continuing != Some(owner_of(newest)) {
            return Err(ArchiveError::OtherCluster(owner_of(newest).0));
        }
        let newest = newest.lineage;
        tips.retain(|tip| (tip.is_open || tip.lineage == newest) && is_covered(tip));
        Ok(tips)
    }

    /// Creates a chunk, and returns `false` if another writer has its name. A request that was repeated after a timeout
    /// finds its own chunk.
    fn create_own(&self, lineage: Lineage, number: u64, chunk: &LogChunk) -> Result<bool, ArchiveError> {
        let (creation, _) = self.create(lineage.log_object(number), &chunk.encode())?;
        Ok(creation == Creation::Created || self.chunk(lineage, number)?.as_ref() == Some(chunk))
    }

    /// Fails if the bucket allows the same name to be created twice. Two writers could then overwrite each other.
    /// `caller` must be unique, so that concurrent probes do not interfere.
    pub(crate) fn require_conditional_writes(
        &self,
        caller: impl std::fmt::Display,
    ) -> Result<(), ArchiveError> {
        if self.bucket.overwrites(&format!("probe-{caller}"))? {
            return Err(ArchiveError::Overwrites);
        }
        Ok(())
    }
}

impl Takeover {
    /// How long the caller must wait between [`Archive::claim`] and [`Self::complete`].
    #[must_use]
    pub fn objection_window(&self) -> Duration {
        self.objection_window
    }

    /// Checks that no owner has objected so far.
    ///
    /// # Errors
    /// Returns [`ArchiveError::OwnerRunning`] after an objection. Also fails if the location cannot be read.
    pub fn check(&self) -> Result<(), ArchiveError> {
        self.unopposed_tips().map(drop)
    }

    /// Closes the claimed lineages for `successor`, which replaces their clusters. The successor's revisions start
    /// at or above `revision`.
    ///
    /// # Errors
    /// Returns [`ArchiveError::OwnerRunning`] after an objection. After any other error, a lineage may be closed.
    pub fn complete(&self, successor: Successor, revision: u64) -> Result<(), ArchiveError> {
        let mut attempts = 1;
        loop {
            let tips = self.unopposed_tips()?;
            let Some(winner) = self.close(&tips, successor, revision)? else {
                return Ok(());
            };
            if !self.terms.overrules(owner_of(winner)) || attempts == MAX_ATTEMPTS {
                return Err(objection_by(winner));
            }
            attempts += 1;
        }
    }

    fn unopposed_tips(&self) -> Result<Vec<Tip>, ArchiveError> {
        let tips = self.archive.covered_tips(&self.terms)?;
        let has_objected = |tip: &&Tip| {
            !self.claims.contains(&(tip.lineage, tip.last)) && !self.terms.overrules(owner_of(tip))
        };
        match tips.iter().find(has_objected) {
            Some(tip) => Err(objection_by(tip)),
            None => Ok(tips),
        }
    }

    /// Creates the closing chunks, newest lineage first. Returns the tip whose next name another writer has won.
    fn close<'a>(
        &self,
        tips: &'a [Tip],
        successor: Successor,
        revision: u64,
    ) -> Result<Option<&'a Tip>, ArchiveError> {
        let archive = &self.archive;
        let mut next = archive.next_lineage(tips)?;
        for tip in tips {
            let mut closing = LogChunk {
                successor: Some(successor),
                // A later recovery must not reuse the successor's revisions, even if it never uploads anything.
                highest_before: tip.revision_limit().max(revision),
                ..chunk_of(tip).next()
            };
            let mut name = (tip.lineage, tip.last + 1);
            if !tip.is_open {
                if chunk_of(tip).successor == Some(successor) {
                    continue;
                }
                // An earlier successor is about to create chunk 0 of the next lineage, so this takeover takes that
                // name.
                archive.bucket.create_folder(&next.directory())?;
                name = (next, 0);
                next = Lineage(next.0 + 1);
            }
            closing.closed_for = Some(next);
            if !archive.create_own(name.0, name.1, &closing)? {
                return Ok(Some(tip));
            }
        }
        Ok(None)
    }
}

impl From<ArchiveError> for TakeoverFailure {
    fn from(error: ArchiveError) -> Self {
        if let ArchiveError::OwnerRunning(owner) = error {
            return Self::Objection(ClusterId(owner));
        }
        if let ArchiveError::OtherCluster(_) = error {
            return Self::OtherOwner;
        }
        if error == ArchiveError::Empty {
            return Self::Empty;
        }
        Self::Unavailable(error.to_string())
    }
}

/// The time within which the writer of `tip` reacts to a claim if it is running.
fn objection_window(tip: &Tip, terms: &TakeoverTerms) -> Duration {
    let chunk = chunk_of(tip);
    // An idle leader of a release before 0.3.0 only shows itself with its next heartbeat. If the members have its data,
    // the operator has confirmed that the rest of them are down, and a longer outage is not justified.
    let needs_heartbeat = !chunk.watches_for_claims && !terms.held.contains(&owner_of(tip));
    let lease = chunk.lease.filter(|_| needs_heartbeat);
    let window = if terms.is_unattended {
        UNATTENDED_OBJECTION_WINDOW
    } else {
        OBJECTION_WINDOW
    };
    window.max(lease.unwrap_or_default())
}

fn chunk_of(tip: &Tip) -> &LogChunk {
    tip.object().expect("only readable tips are covered")
}

/// The cluster of a lineage that a takeover would close, or whose successor it would supersede.
fn owner_of(tip: &Tip) -> ClusterId {
    chunk_of(tip).writer.cluster
}

fn objection_by(tip: &Tip) -> ArchiveError {
    ArchiveError::OwnerRunning(owner_of(tip).0)
}

/// A busy owner creates a chunk every two seconds, so a takeover that overrules it rarely needs a second attempt.
const MAX_ATTEMPTS: u32 = 10;
