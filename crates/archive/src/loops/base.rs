//! The loop that manages full backups.

use super::*;

/// The loop that checks the bucket, and writes and expires bases.
pub struct BaseLoop {
    bases: BaseManager,
    checking: Schedule,
    /// The number for the name of the next base.
    next_id: u64,
    /// True if the member has damaged records, of which no base can be made. It only serves to retry soon after their
    /// repair.
    has_corrupt_records: bool,
}

impl BaseLoop {
    /// The loop of a member that has not led yet.
    pub fn new(member: &Archiver) -> Self {
        Self {
            bases: BaseManager::new(member.setup.archive.clone(), member.setup.policy),
            checking: Schedule::of(None),
            next_id: member.setup.random,
            has_corrupt_records: false,
        }
    }

    /// Makes a check and a step of work, if they are due. `save` asks the machine for a snapshot.
    pub fn step(&mut self, member: &Archiver, save: &dyn Fn()) -> Duration {
        let (bases, tracker) = (&mut self.bases, member.tracker.lock());
        let (term, head) = (tracker.term(), tracker.head());
        let inherited = tracker.verified;
        bases.set_expiry(tracker.agreement.expiry(member.uptime()));
        drop(tracker);
        if self.checking.term != term {
            bases.forget();
            self.checking = Schedule::of(term);
        }
        let records = member.snapshots.records();
        if records.as_ref().is_some_and(|it| it.is_scarce()) {
            bases.abort_slow_upload(member.now());
        }
        let has_corrupt_records = records.is_some_and(|it| it.segments().usage().damaged_records > 0);
        if std::mem::replace(&mut self.has_corrupt_records, has_corrupt_records) && !has_corrupt_records {
            bases.reset_backoff();
        }
        let (Some(term), Some(head), Some(_)) = (term, head, member.present()) else {
            return TICK;
        };
        if member.uptime() >= self.checking.due {
            let error = bases.check(&head, member.now(), inherited).err();
            match error {
                Some(_) => self.checking.fail(member.uptime()),
                None => self.checking.succeed(Duration::ZERO),
            }
            member.record(term, Task::Check(bases.last_check()), error);
        }
        let work = bases.work(&head, member.now(), &mut |index| {
            self.next_id = self.next_id.wrapping_add(1);
            member.snapshot(EntryId::new(index, term), self.next_id, save)
        });
        member.record(term, Task::Work(bases.last_check()), bases.error());
        match work {
            Work::More => Duration::ZERO,
            Work::Pause => TICK,
        }
    }
}
