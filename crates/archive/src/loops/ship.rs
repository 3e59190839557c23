//! The loop that uploads the log.

use super::*;

/// The loop that ships the log.
pub struct ShipLoop {
    shipper: Shipper,
    schedule: Schedule,
}

impl ShipLoop {
    /// The loop of a member that has not led yet.
    pub fn new(member: &Archiver) -> Self {
        let shipper = Shipper::new(member.setup.archive.clone(), member.setup.policy);
        let schedule = Schedule::of(None);
        Self { shipper, schedule }
    }

    /// The number of the lineage that it writes.
    #[must_use]
    pub fn lineage(&self) -> Option<u64> {
        self.shipper.head().map(|head| head.lineage.0)
    }

    /// Finds the end of the lineage, or writes one object, if that is due.
    pub fn step(&mut self, member: &Archiver, status: &Status) -> Duration {
        let is_witness = status.configuration.kind(status.id) == MemberKind::Witness;
        let (now, mut tracker) = (member.uptime(), member.tracker.lock());
        tracker.lead((status.role == RoleKind::Leader && !is_witness).then_some(status.term));
        if self.schedule.term != tracker.term() {
            self.shipper.lead();
            (self.schedule, tracker.access_error) = (Schedule::of(tracker.term()), None);
        }
        let (Some(term), Some(present)) = (tracker.term(), member.present()) else {
            if self.schedule.term.is_none()
                && !is_witness
                && tracker.timeline.had_backup()
                && now >= self.schedule.due
            {
                drop(tracker);
                self.check_access(member);
            }
            return TICK;
        };
        if tracker.head().is_none() {
            self.shipper.forget();
        }
        let is_due = now >= self.schedule.due || member.is_urgent.load(Ordering::Relaxed);
        let is_current = tracker
            .term_start_index(status)
            .is_some_and(|it| present.index >= it);
        if !is_due || !is_current || self.shipper.is_idle(present.index, now) {
            return TICK;
        }
        let dated = tracker.head().map(|head| head.reached.index);
        let points = tracker.timeline.points(dated, present);
        let (predecessor, had_backup) = (tracker.predecessor, tracker.timeline.had_backup());
        drop(tracker);
        let outcome = self.shipper.step(&Source {
            writer: &member.writer(status),
            predecessor,
            log: &member.log,
            // Beyond the durable index, this member's disk may still hold entries other than the committed ones.
            stored: status.commit_index.min(status.durable_index),
            points: &points,
            had_backup,
            now,
        });
        let (head, mut pause) = (self.shipper.head(), TICK);
        match outcome {
            Err(_) => self.schedule.fail(member.uptime()),
            Ok(Shipment::All) => self.schedule.succeed(now + SHIP_EVERY),
            Ok(Shipment::Partial) if head.is_some() => pause = Duration::ZERO,
            Ok(Shipment::Partial | Shipment::Nothing) => {}
        }
        member.record(term, Task::Ship(head), outcome.err());
        pause
    }

    /// Looks for the backup as a follower. Unlike a bucket's URL, a path can lead to another folder on each machine.
    fn check_access(&mut self, member: &Archiver) {
        let archive = &member.setup.archive;
        let error = match archive.bucket.is_file_system().then(|| archive.lineages()) {
            Some(Ok(lineages)) => lineages
                .is_empty()
                .then(|| ArchiveError::Setting(EMPTY_DIRECTORY.to_owned())),
            Some(Err(error)) => error.is_lasting().then_some(error),
            None => None,
        };
        match error {
            Some(_) => self.schedule.fail(member.uptime()),
            None => self.schedule.succeed(member.uptime() + ACCESS_CHECK_EVERY),
        }
        member.tracker.lock().access_error = error;
    }
}
