//! Decides when a member uploads ("ships") its log to the backup, and which entries are eligible.
//!
//! The [`Shipper`] performs the upload. Its *head* is the end of the uploaded log in a *lineage* (one cluster history).
//! The *tracker* is the state shared with the other backup loops and the health checks. A *restore point* is a log
//! index with its revision and time.
//!
//! The *cluster time* is derived from the voters' clocks. `status` may be outdated, but a deposed leader that still
//! ships does no harm: committed entries are the same on all members, and an upload never overwrites an object.
//!
//! Invariants:
//!
//! - Only a leader that stores data ships. A follower only checks that it can access the backup.
//! - A leader, and any member without a leader, learns within seconds that a recovery has replaced its cluster.
//! - Only entries that are committed and durable on this member are shipped, because an upload cannot be retracted.
//! - Nothing is shipped until the cluster time is known and the entries of earlier terms are applied.
//! - The tracker is unlocked during I/O, so a hanging bucket cannot block the health checks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_node::codec::Incarnation;
use quorate_node::health::TICK;
use quorate_node::roster::address_of;
use quorate_node::storage::KnownPeers;
use quorate_node::storage::ancestry::Ancestry;
use quorate_node::succession::replacement;
use quorate_raft::{MemberKind, RoleKind, Status, Term};

use super::{SHIP_EVERY, Schedule};
use crate::archive::Archive;
use crate::archiver::{Archiver, Setup};
use crate::error::ArchiveError;
use crate::log_prefix;
use crate::objects::Writer;
use crate::policy::WATCH_EVERY;
use crate::shipper::{Shipment, Shipper, Source};
use crate::standing;
use crate::tracker::{Task, Tracker};

/// The loop that uploads the log.
pub struct ShipLoop {
    shipper: Shipper,
    /// The term in which this member was leading at the previous step.
    term: Option<Term>,
    /// The next upload on a leader, or the next access check on a follower.
    schedule: Schedule,
    /// The error of the last attempt to append a chunk, if that attempt failed.
    append_error: Option<ArchiveError>,
    /// The monotonic time at which a member that does not ship next looks for a takeover.
    watch_at: Duration,
    is_replaced: bool,
}

impl ShipLoop {
    /// Creates the loop without accessing the bucket.
    pub fn new(member: &Archiver) -> Self {
        Self {
            shipper: Shipper::new(member.setup.archive.clone(), member.setup.policy),
            term: None,
            schedule: Schedule::IMMEDIATE,
            append_error: None,
            watch_at: Duration::ZERO,
            is_replaced: false,
        }
    }

    /// True once the backup has shown that a recovery has replaced the cluster. The caller must then stop the node.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.is_replaced
    }

    /// The number of the lineage that this member is writing.
    #[must_use]
    pub fn lineage(&self) -> Option<u64> {
        self.shipper.head().map(|head| head.lineage.0)
    }

    /// Finds the end of the uploaded log or appends one chunk, if due. Returns the delay before the next step.
    pub fn step(&mut self, member: &Archiver, status: &Status) -> Duration {
        answer_peers(member);

        // A witness stores neither commands nor state, so it has nothing to upload even while it leads.
        let stores_data = status.configuration.kind(status.id) != MemberKind::Witness;
        let may_ship = status.role == RoleKind::Leader && stores_data;
        let now = member.uptime();
        let mut tracker = member.tracker.lock();
        self.set_term(&mut tracker, may_ship.then_some(status.term));

        // The restore point of the applied state.
        let present = member.present();
        let Some(term) = self.term else {
            // An empty directory must not raise a warning before the first backup, or on a witness, which never writes.
            // `had_backup` is true once any write has been restorable.
            let expects_backup = stores_data && tracker.timeline.had_backup();
            let is_lagging = stores_data && tracker.timeline.lag(member.now()) > 2 * SHIP_EVERY;
            drop(tracker);
            if expects_backup && self.schedule.is_due(now) {
                self.check_access(member);
            }
            // A leader that uploads its log watches for all of its followers.
            let is_unwatched = is_lagging || status.leader.is_none_or(|leader| leader == status.id);
            if is_unwatched && now >= self.watch_at {
                self.watch(member, status);
            }
            return TICK;
        };
        // The cluster time is unknown, and the local clock alone could give restore points wrong timestamps.
        let Some(present) = present else {
            drop(tracker);
            if now >= self.watch_at {
                self.watch(member, status);
            }
            return TICK;
        };
        // The tracker drops its head when a check finds that the bucket contradicts it. The shipper must then find the
        // end of the log again, or it could append after a gap.
        if tracker.head().is_none() {
            self.shipper.forget();
        }

        // `is_urgent` is set before this member stops or steps down, when a delay would leave its last writes behind.
        // It also overrides the backoff after a failure.
        let is_due = self.schedule.is_due(now) || member.is_urgent.load(Ordering::Relaxed);
        // A new leader's state may lack committed writes. If it were recorded as current, a restore to this time would
        // silently omit them. `term_start_index` is the index of an entry of this term, so it follows all earlier
        // committed entries.
        let has_caught_up = tracker
            .term_start_index(status)
            .is_some_and(|index| present.index >= index);
        // `is_idle` means that everything is uploaded and no heartbeat (an empty chunk) is due. Testing it here is only
        // an optimization, because the shipper tests it too.
        let is_idle = self.shipper.is_idle(present.index, now) && !self.shipper.is_watch_due(now);
        if !is_due || !has_caught_up || is_idle {
            return TICK;
        }

        let last_shipped_point = tracker.head().map(|head| head.reached.index);
        let points = tracker.timeline.points(last_shipped_point, present);
        let has_pending_takeover = tracker.has_pending_takeover();
        let shared_directory = tracker.shared_directory;
        let prefix = tracker.log_prefix.known;
        let had_backup = tracker.timeline.had_backup();
        self.shipper.note_diverged(tracker.diverged);
        drop(tracker);

        let ancestry = match self.shipper.head() {
            Some(_) => Ancestry::default(),
            None => ancestry_of(member),
        };
        let source = Source {
            writer: &writer_identity(&member.setup, status, shared_directory),
            addresses: &voter_addresses(status),
            ancestry: &ancestry,
            has_pending_takeover,
            log: &member.log,
            prefix,
            // Beyond the durable index, this member's disk may still hold entries other than the committed ones.
            stored: status.commit_index.min(status.durable_index),
            points: &points,
            had_backup,
            now,
        };
        self.ship(member, term, &source)
    }

    /// Publishes the term in which this member leads, and discards the state of its previous term or role.
    fn set_term(&mut self, tracker: &mut Tracker, term: Option<Term>) {
        tracker.lead(term);
        // Other leaders may have extended the log since. Within a term, a reset would discard the head at every step.
        if self.term != term {
            self.term = term;
            self.shipper.lead();
            self.schedule = Schedule::IMMEDIATE;
            self.append_error = None;
            tracker.access_error = None;
        }
    }

    fn ship(&mut self, member: &Archiver, term: Term, source: &Source<'_>) -> Duration {
        let had_head = self.shipper.head().is_some();
        let outcome = self.shipper.step(source);
        let head = self.shipper.head();
        if outcome == Err(ArchiveError::Replaced) {
            self.on_replaced(member);
        }
        let mut tracker = member.tracker.lock();
        if outcome == Err(ArchiveError::Diverged) {
            tracker.diverged = tracker.diverged.max(self.shipper.diverged());
        }
        drop(tracker);

        // Finding the head only reads, so it succeeds even on a full or read-only volume. That must not clear the
        // error, unless the failed request turns out to have stored everything.
        let is_complete = source
            .points
            .last()
            .is_some_and(|present| self.shipper.is_idle(present.index, source.now));
        if had_head || is_complete {
            self.append_error = outcome.clone().err();
        }

        let mut delay = TICK;
        match outcome {
            Err(_) => self.schedule.back_off(member.uptime()),
            // The backup is up to date, so collect further entries into one request.
            Ok(Shipment::All) => self.schedule = Schedule::at(source.now + SHIP_EVERY),
            // Drain a backlog at full speed. A step that lost its head made no progress, and retrying it could spin.
            Ok(Shipment::Partial) if head.is_some() => delay = Duration::ZERO,
            // The head must be found again, or nothing was eligible. The next tick tries again.
            Ok(Shipment::Partial | Shipment::Nothing) => {}
        }
        let error = outcome.err().or_else(|| self.append_error.clone());
        member.record(term, Task::Ship(head), error);
        delay
    }

    fn watch(&mut self, member: &Archiver, status: &Status) {
        let archive = &member.setup.archive;
        let shared_directory = member.tracker.lock().shared_directory;
        let claimant =
            writer_identity(&member.setup, status, shared_directory).claimant(&ancestry_of(member));
        // An unreadable backup shows no replacement.
        let tips = archive.lineages().and_then(|lineages| archive.tips(&lineages));
        if tips.is_ok_and(|tips| standing::is_replaced(&tips, &claimant)) {
            self.on_replaced(member);
        }
        self.watch_at = member.uptime() + WATCH_EVERY;
    }

    fn on_replaced(&mut self, member: &Archiver) {
        // After a failure, the next start reads the backup again.
        let _ = replacement::record(member.setup.disk.as_ref(), member.setup.identity.cluster);
        self.is_replaced = true;
    }

    fn check_access(&mut self, member: &Archiver) {
        let error = follower_access_error(&member.setup.archive);
        match error {
            Some(_) => self.schedule.back_off(member.uptime()),
            None => self.schedule = Schedule::at(member.uptime() + ACCESS_CHECK_EVERY),
        }
        member.tracker.lock().access_error = error;
    }
}

/// Reads the checksums that another member asks for. The health checks, which receive the question, must not read.
fn answer_peers(member: &Archiver) {
    let questions = member.tracker.lock().log_prefix.questions.clone();
    // A failed read is repeated in the next step.
    let answer = log_prefix::answer(&member.log, &questions).unwrap_or(None);
    member.tracker.lock().log_prefix.answer = answer;
}

/// Detects a missing or unshared backup volume, which would otherwise go unnoticed until this follower becomes leader.
fn follower_access_error(archive: &Archive) -> Option<ArchiveError> {
    // Unlike a path, an object storage URL refers to the same location on every machine.
    if !archive.bucket.is_file_system() {
        return None;
    }
    match archive.lineages() {
        // The caller knows that a backup has existed, so this is probably an empty mount point.
        Ok(lineages) if lineages.is_empty() => Some(ArchiveError::Setting(EMPTY_DIRECTORY.to_owned())),
        // A lasting error needs an operator, so it would also stop this member's uploads after a failover.
        Err(error) if error.is_lasting() => Some(error),
        // A transient error on a follower does not affect the backup.
        Ok(_) | Err(_) => None,
    }
}

/// If the file cannot be read, the cluster can still continue its own lineage.
fn ancestry_of(member: &Archiver) -> Ancestry {
    Ancestry::read(member.setup.disk.as_ref()).unwrap_or_default()
}

fn voter_addresses(status: &Status) -> BTreeSet<String> {
    let members = &status.configuration;
    members
        .voters()
        .iter()
        .filter_map(|node| address_of(members, *node))
        .collect()
}

/// The identity recorded in each chunk. Clusters with the same settings have the same cluster ID, so a leader
/// recognizes its cluster's chunks by a data directory ID that both identities contain.
fn writer_identity(setup: &Setup, status: &Status, shared_directory: Option<Incarnation>) -> Writer {
    let mut directories = vec![setup.identity.incarnation];
    // If the peers cannot be read, fewer chunks are recognized, but never those of an unrelated cluster.
    if let Ok(peers) = KnownPeers::open(Arc::clone(&setup.disk), "") {
        // A former member may have written the last chunk. Former members sort last, so the limit drops them first.
        let mut nodes = peers.nodes();
        nodes.sort_by_key(|node| !status.configuration.is_member(*node));
        let others = nodes.iter().filter_map(|node| peers.incarnation_of(*node));
        directories.extend(others.take(MAX_DIRECTORIES - 1));
    }
    // If all members were replaced during a backup outage, this one knows no other ID in the last chunk.
    if let Some(shared_directory) = shared_directory.filter(|id| !directories.contains(id)) {
        directories.truncate(MAX_DIRECTORIES - 1);
        directories.push(shared_directory);
    }
    Writer {
        cluster: setup.identity.cluster,
        directories,
    }
}

/// The same interval at which a leader checks a backup directory.
const ACCESS_CHECK_EVERY: Duration = Duration::from_secs(15);
/// Limits the directory IDs in each chunk to 2 KiB, however many members have been replaced.
const MAX_DIRECTORIES: usize = 128;
const EMPTY_DIRECTORY: &str = "the backup directory is empty: mount the same backup volume on all members";
