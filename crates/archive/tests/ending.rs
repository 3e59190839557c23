//! The time after the faults: the backup catches up, rests, and forgets what has expired.

use std::time::Duration;

use quorate_archive::{ArchiveError, Goal};

use crate::bucket::{lineage_of, log_number};
use crate::member::Member;
use crate::world::{Trouble, World};

impl World {
    pub(crate) fn end(&self) {
        self.say("the faults end".to_owned());
        self.judge_bucket();
        if self.profile.trouble == Trouble::Overwrites {
            let contents = self.store.lock();
            let is_claim = |name: &String| log_number(name) == Some(0);
            return assert!(contents.objects.keys().all(is_claim), "it trusts the bucket");
        }
        let Some(cluster) = self.keep_owner() else {
            return self.mark("the owner is lost");
        };
        self.members().iter().for_each(|member| member.skew.set(0));
        self.elect(cluster);
        let old = self.store.lock().objects.clone();
        self.pass_time();
        let leader = &self.leaders()[0];
        // Damage that came after the check of an object lasts until the next base.
        for round in 0..9 {
            self.write(cluster, 1);
            self.catch_up(leader);
            if let Some(ArchiveError::Damaged(_)) = self.ledger.borrow().last_refusal {
                return;
            }
            assert_eq!(
                leader.node.borrow().tracker.timeline.lag(leader.time(self)),
                Duration::ZERO
            );
            if round == 0 && self.profile.trouble != Trouble::Harm || round == 3 {
                self.judge_latest(leader);
            }
            self.pass_time();
        }
        self.catch_up(leader);
        let contents = self.store.lock().clone();
        // Without its log, nothing shows whose a lineage is.
        let is_own = |lineage| contents.owners[&lineage] == cluster && !contents.is_harmed(lineage);
        let left = contents
            .objects
            .keys()
            .filter(|name| old.contains_key(*name) && is_own(lineage_of(name)));
        // One log object before the oldest base stays. Nothing expires while a copy has a history here too, or seems to
        // have one because the object that closed a lineage is lost.
        let is_shared = match self.profile.trouble {
            Trouble::Harm => contents.harmed.iter().any(|name| contents.closing.contains(name)),
            Trouble::Copies => contents.open().len() > 1,
            Trouble::None | Trouble::Strangers | Trouble::Clocks | Trouble::Overwrites => false,
        };
        assert!(
            is_shared || left.clone().count() <= 1,
            "these have expired: {:?}",
            Vec::from_iter(left)
        );
        self.judge_rest(leader);
        self.judge_latest(leader);
        self.judge_bucket();
        self.mark("caught up");
    }

    /// Stops all clusters but the one that may write the backup, if that one runs.
    fn keep_owner(&self) -> Option<usize> {
        self.settle();
        let contents = self.store.lock().clone();
        let heir = self.living().into_iter().find(|cluster| {
            let predecessor = self.cluster(*cluster).predecessor;
            predecessor.is_some_and(|it| it.end == contents.tip())
        });
        let owner = heir.unwrap_or(contents.tip().map_or(0, |(lineage, _)| contents.owners[&lineage]));
        let others = self.living().into_iter().filter(|cluster| *cluster != owner);
        others.for_each(|cluster| self.lose(cluster));
        self.living().pop()
    }

    fn catch_up(&self, leader: &Member) {
        self.follow(leader, 0);
        let last = leader.node.borrow().applied();
        let is_shipped = || leader.head().is_some_and(|head| head.last() == last);
        for _ in 0..4 {
            self.ledger.borrow_mut().last_refusal = None;
            self.ship(leader);
            for _ in 0..1000 {
                if is_shipped() || self.ledger.borrow().last_refusal.is_some() {
                    break;
                }
                self.now
                    .set(self.now.get() + Duration::from_secs(leader.head().is_none().into()));
                self.ship(leader);
            }
            self.keep_up(leader);
        }
    }

    fn judge_latest(&self, leader: &Member) {
        let mut goal = Goal::default();
        let contents = self.store.lock().clone();
        if contents
            .owners
            .keys()
            .filter(|it| !contents.closed.contains(it))
            .count()
            > 1
            || !contents.harmed.is_disjoint(&contents.closing)
        {
            goal.lineage = leader.head().map(|head| head.lineage());
        }
        let latest = self.restore(&self.store, goal).unwrap();
        assert_eq!(latest.last, self.cluster(leader.cluster).last().entry.id);
    }

    /// An idle cluster writes its last base, and then only heartbeats.
    fn judge_rest(&self, leader: &Member) {
        self.store.lock().folders.clear();
        for round in 0..9 {
            let before = self.store.lock().clone();
            self.pass_time();
            (0..3).for_each(|_| self.catch_up(leader));
            let after = self.store.lock().clone();
            if round == 8 {
                assert!(before.objects.keys().all(|name| after.objects.contains_key(name)));
                let beats = after.objects.len() - before.objects.len();
                assert!(beats <= 7 && after.finished == before.finished);
                // It looks at the end of each lineage, to know which are its own, and whether a second history is still there.
                assert!(after.requests - before.requests <= (beats + 16 + 8 * after.owners.len()) as u64);
            }
        }
    }
}
