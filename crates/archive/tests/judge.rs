//! The rules for each step, restore and survey. They go by the histories of the clusters and the names in the bucket.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::{Duration, SystemTime};

use quorate_archive::{ArchiveError, Goal, Loss, Moment, Point, Shipment, Span, Survey, Work};
use quorate_node::storage::predecessor::Predecessor;
use quorate_raft::{EntryId, Index};

use crate::bucket::{Contents, Store, finished_base, lineage_of, log_number, stem};
use crate::member::Member;
use crate::model::State;
use crate::world::{Profile, RETENTION, Trouble, World};

/// What the leaders have reported.
#[derive(Default)]
pub(crate) struct Ledger {
    claims: Vec<Claim>,
    /// The index before the entries of some log objects, and that of their last entry.
    ranges: BTreeMap<String, (Index, Index)>,
    pub(crate) last_refusal: Option<ArchiveError>,
    /// The last time at which a leader has set out to add to each lineage, and has succeeded.
    heard: BTreeMap<u64, Duration>,
    pub(crate) harmed_at: Duration,
}

/// A leader has called the entries up to an index safe.
#[derive(Clone, Copy, Debug)]
struct Claim {
    cluster: usize,
    lineage: u64,
    index: Index,
    time: Duration,
    /// True if the backup has a point at that index.
    is_dated: bool,
}

#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) last: EntryId,
    pub(crate) state: State,
    pub(crate) predecessor: Option<Predecessor>,
    point: Point,
    lineage: u64,
}

impl World {
    pub(crate) fn ship(&self, member: &Member) {
        let (is_foreign, changes) = (self.is_foreign(member), member.shipping.changes());
        let newest = self.store.lock().newest();
        let (stored, safe, begun) = (member.node.borrow().stored, member.safe(), self.now.get());
        let (closed, events) = (self.store.lock().closed.clone(), self.trace.borrow().len());
        let Some((before, outcome)) = member.ship(self) else {
            return;
        };
        let head = member.head();
        let place = head.map(|head| (head.lineage(), head.last().0));
        self.tell(member, &format!("ships: {outcome:?}, at {place:?}"));
        let has_changed = member.shipping.changes() > changes;
        assert!(
            !(has_changed && is_foreign && before.is_none()),
            "it writes to another's folder"
        );
        if let Some((lineage, owner)) = newest.filter(|(_, owner)| *owner != member.cluster) {
            let is_next = head.is_some_and(|head| head.lineage() == lineage + 1) && has_changed;
            // A cluster whose lineage a copy has taken begins another beside it.
            assert!(
                !is_next
                    || member.diverged.get() != Some(lineage)
                    || !self.store.lock().closed.contains(&lineage),
                "a refused copy takes the folder"
            );
            let is_ahead = stored >= self.cluster(owner).last().entry.id.index;
            if outcome == Err(ArchiveError::Diverged) && is_ahead && self.store.lock().newest() == newest {
                member.diverged.set(Some(lineage));
            }
        }
        let closed = &self.store.lock().closed - &closed;
        for lineage in closed {
            let (owner, heard) = (
                self.store.lock().owners[&lineage],
                self.ledger.borrow().heard.get(&lineage).copied(),
            );
            let is_silent = heard.is_none_or(|heard| self.now.get() >= heard + Duration::from_secs(50));
            let is_excused = owner == member.cluster || self.trace.borrow().len() > events + 1;
            assert!(is_silent || is_excused, "it replaces a cluster that lives");
        }
        let mut is_dated = false;
        match (outcome, before, head) {
            (Err(ArchiveError::Bucket(_)), ..) => {}
            (Err(ArchiveError::Waiting(_)), ..) => self.mark("a wait for silence"),
            (Err(error), ..) => self.judge_refusal(error, has_changed),
            (Ok(shipment), Some(before), Some(head)) if has_changed => {
                let name = self.store.lock().last_created.clone();
                let mut ledger = self.ledger.borrow_mut();
                ledger.ranges.insert(name, (before.last(), head.last()));
                ledger.heard.insert(head.lineage(), begun);
                is_dated = shipment == Shipment::All;
            }
            (Ok(_), None, Some(head)) => match newest.filter(|(newest, _)| *newest < head.lineage()) {
                Some((_, owner)) if owner == member.cluster => {
                    let Profile {
                        has_gaps,
                        interleaving,
                        trouble,
                        ..
                    } = self.profile;
                    let is_needless = !has_gaps && interleaving == 0 && trouble == Trouble::None;
                    assert!(!is_needless, "a lineage ends without a reason");
                    self.mark("a later lineage of the same cluster");
                }
                Some(_) if self.profile.trouble == Trouble::Strangers => {
                    self.mark("a lineage of a successor")
                }
                Some(_) | None => {}
            },
            (Ok(_), ..) => {}
        }
        self.note_safe(member, safe, is_dated && self.now.get() == begun);
    }

    /// True if all lineages are of unrelated clusters, whose places this one must not take.
    fn is_foreign(&self, member: &Member) -> bool {
        let (contents, own) = (self.store.lock(), self.cluster(member.cluster));
        let is_unrelated = |owner: &usize| self.cluster(*owner).family != own.family;
        contents.tip().is_some()
            && contents.owners.values().all(is_unrelated)
            && !self.is_heir(&contents, member.cluster)
    }

    /// True if a cluster was restored from a lineage that its writer has not added to since.
    pub(crate) fn is_heir(&self, contents: &Contents, cluster: usize) -> bool {
        let end = self.cluster(cluster).predecessor.and_then(|it| it.end);
        end.is_some_and(|(lineage, last)| {
            let is_closed = contents.closed.contains(&lineage);
            let mut names = contents.objects.keys().filter(|name| lineage_of(name) == lineage);
            let has_grown = names.any(|name| log_number(name) > Some(last + u64::from(is_closed)));
            !has_grown
        })
    }

    fn judge_refusal(&self, error: ArchiveError, has_changed: bool) {
        use ArchiveError::{Damaged, Diverged, NeedsKey, NotEncrypted, OtherCluster, Overwrites, WrongKey};
        assert!(
            !has_changed || error == Overwrites,
            "a refused cluster has changed something"
        );
        self.mark(match (&error, self.profile.trouble) {
            (OtherCluster(_), Trouble::Strangers) => "refused: another cluster",
            (WrongKey | NeedsKey | NotEncrypted, Trouble::Strangers) => "refused: the key",
            (Diverged, Trouble::Copies) => "refused: diverged",
            (Diverged, _) => "refused: a leader that is behind",
            (Overwrites, Trouble::Overwrites) => "refused: the bucket overwrites",
            // Another member has found that out, and has deleted the first object after it was listed.
            (Damaged(_), Trouble::Overwrites) => "refused: the first object is gone",
            (Damaged(_), Trouble::Harm) => "refused: no object names its writer",
            _ => panic!("nothing justifies this: {error}"),
        });
        self.ledger.borrow_mut().last_refusal = Some(error);
    }

    /// Runs some steps of the upkeep: all that are due, unless other events may come between.
    pub(crate) fn keep_up(&self, member: &Member) {
        let steps = if self.may_interleave.get() {
            self.rng.between(1, 30)
        } else {
            10_000
        };
        for _ in 0..steps {
            let safe = member.safe();
            let Some(outcome) = member.keep_up(self) else {
                break;
            };
            let created = self.store.lock().last_created.clone();
            self.tell(
                member,
                &format!(
                    "keeps up: {outcome:?}, safe is {}, after {created}",
                    member.safe()
                ),
            );
            self.note_safe(member, safe, false);
            if outcome.0 == Work::Pause {
                break;
            }
        }
        let contents = self.store.lock();
        for (cluster, lineage) in contents.deleted.iter().filter(|_| !contents.overwrites) {
            let families = [*cluster, contents.owners[lineage]].map(|it| self.cluster(it).family);
            assert_eq!(
                families[0], families[1],
                "c{cluster} has deleted from lineage {lineage}"
            );
        }
    }

    /// Notes that a leader calls more entries safe than `before`, if it does.
    fn note_safe(&self, member: &Member, before: Index, is_dated: bool) {
        let Some(head) = member.head().filter(|_| member.safe() > before) else {
            return;
        };
        let contents = self.store.lock().clone();
        let is_noticed = self.now.get() > self.ledger.borrow().harmed_at + Duration::from_secs(20);
        // Only `verify` finds damage in old objects.
        if is_noticed
            && contents.is_harmed(head.lineage())
            && !contents.harmed.iter().any(|it| contents.objects.contains_key(it))
        {
            self.mark("a safe write after a deletion");
            let mut goal = Goal::default();
            goal.lineage = Some(head.lineage());
            let restored = self
                .calmly(|| self.restore(&self.store, goal))
                .expect("it is called safe");
            assert!(
                restored.last.index >= member.safe(),
                "a restore lacks what is called safe"
            );
        }
        self.ledger.borrow_mut().claims.push(Claim {
            cluster: member.cluster,
            lineage: head.lineage(),
            index: head.last(),
            time: self.now.get(),
            is_dated,
        });
        for other in self.members().iter().filter(|it| it.cluster == member.cluster) {
            if self.rng.percent(50) {
                other
                    .node
                    .borrow_mut()
                    .tracker
                    .timeline
                    .note_safe(head.last(), other.time(self));
            }
        }
    }

    /// Restores a goal. A state must be that of the goal, in the one history of its lineage.
    pub(crate) fn restore(&self, store: &Store, goal: Goal) -> Result<Restored, ArchiveError> {
        let (archive, mut kind) = (store.connect(0, &self.keys()).0, self.profile.kind);
        let replayed = archive.replay(goal, &mut kind, &mut |_| ControlFlow::Continue(()));
        let place = replayed.as_ref().map(|it| (it.lineage, it.last().index.0));
        self.say(format!("a restore of {goal} gives {place:?}"));
        self.mark("a restore");
        let mut replayed = replayed?;
        self.mark("a restore that gives a state");
        let (last, point, lineage) = (replayed.last(), replayed.point, replayed.lineage);
        let (cluster, state) = (
            self.cluster(store.lock().owners[&lineage]),
            replayed.machine().state(),
        );
        let model = cluster.at(last.index).expect("the entry was committed");
        assert_eq!(
            (last, state),
            (model.entry.id, model.state),
            "the state is not of its lineage"
        );
        assert_eq!(
            (&replayed.members, replayed.cluster),
            (&model.members, cluster.id.0)
        );
        assert!(goal.lineage.is_none_or(|wanted| wanted == lineage) && point.index <= last.index);
        if goal == Goal::default() && !self.may_interleave.get() {
            let has_later = store.lock().tip().is_some_and(|(newest, _)| newest > lineage);
            assert_eq!(replayed.skips_writes, has_later);
            assert!(
                store.lock().open().len() < 2,
                "it does not ask which history is meant"
            );
        }
        if let Moment::Revision(revision) = goal.moment {
            assert_eq!(kind.revision(&state, last.index), revision);
        } else if let Moment::Time(time) = goal.moment {
            self.mark("a restore by time");
            assert!(point.index == last.index && point.time <= time);
            assert!(self.profile.trouble == Trouble::Clocks || SystemTime::UNIX_EPOCH + model.time <= time);
        }
        let predecessor = replayed.predecessor;
        Ok(Restored {
            last,
            state,
            predecessor,
            point,
            lineage,
        })
    }

    /// Restores while calls fail and the clusters go on.
    pub(crate) fn judge_disturbed_restore(&self) {
        let restored = self.restore(&self.store, self.any_moment().into());
        assert!(!matches!(restored, Err(ArchiveError::Local(_))), "{restored:?}");
    }

    fn any_moment(&self) -> Moment {
        let cluster = self.cluster(self.rng.place(self.clusters.borrow().len()));
        let any = self.rng.pick(&cluster.history);
        let revision = self.profile.kind.revision(&any.state, any.entry.id.index);
        let time = SystemTime::UNIX_EPOCH + any.time + Duration::from_secs(self.rng.below(9));
        *self
            .rng
            .pick(&[Moment::Latest, Moment::Revision(revision), Moment::Time(time)])
    }

    /// Judges the bucket as it is, and a copy of it in which one object is harmed.
    pub(crate) fn judge_bucket(&self) {
        let survey = self.judge_survey(&self.store);
        let claims = self.ledger.borrow().claims.clone();
        if let Some(last) = claims.last() {
            self.judge_claim(last, &claims);
            self.judge_claim(self.rng.pick(&claims), &claims);
        }
        if !survey.spans.is_empty() && self.store.lock().harmed.is_empty() {
            self.judge_harm(self.rng.pick(&survey.spans));
        }
    }

    /// Spans must restore, losses must not, and only what was harmed is damage.
    fn judge_survey(&self, store: &Store) -> Survey {
        let archive = store.connect(0, &self.keys()).0;
        if store.lock().excuse_crowding() {
            self.mark("a base that was deleted as its end was written");
        }
        let (listed, survey) = (
            archive.list().unwrap(),
            archive.verify(&mut |_| ControlFlow::Continue(())),
        );
        let (survey, contents) = (survey.unwrap(), store.lock().clone());
        self.say(format!(
            "verify finds {:?}",
            (&survey.spans, &survey.losses, &survey.damage)
        ));
        if !contents
            .harmed
            .iter()
            .any(|name| contents.objects.contains_key(name))
        {
            assert_eq!(listed, survey);
        }
        for damage in &survey.damage {
            assert!(
                contents.harmed.contains(&damage.object),
                "{damage}, and nothing has harmed it"
            );
        }
        for span in &survey.spans {
            let (first, last) = (span.first.revision, span.last.revision);
            let revision = *self.rng.pick(&[first, last, self.rng.between(first, last)]);
            self.restore(store, at(span.lineage, revision))
                .expect("a span can be restored");
        }
        for loss in &survey.losses {
            let is_explained = survey
                .damage
                .iter()
                .any(|it| lineage_of(&it.object) == loss.lineage);
            assert!(is_explained || (loss.after, loss.before) == (None, None));
            self.judge_loss(store, loss);
        }
        for name in contents.objects.keys().filter(|name| log_number(name) == Some(1)) {
            let (lineage, spans) = (lineage_of(name), || survey.spans.iter().map(|span| span.lineage));
            let is_between = spans().any(|it| it < lineage) && spans().any(|it| it > lineage);
            let mut told = spans().chain(survey.losses.iter().map(|loss| loss.lineage));
            assert!(
                !is_between || told.any(|it| it == lineage),
                "lineage {lineage} is left out"
            );
        }
        self.judge_goal(store, &survey, Moment::Latest);
        (0..3).for_each(|_| self.judge_goal(store, &survey, self.any_moment()));
        survey
    }

    fn judge_loss(&self, store: &Store, loss: &Loss) {
        self.mark("a loss");
        let first = loss.after.map_or(0, |after| after.revision + 1);
        let end = loss.before.map_or(first + 9, |before| before.revision);
        let revision = self.rng.between(first, end.saturating_sub(1).max(first));
        if let (true, Ok(restored)) = (revision < end, self.restore(store, at(loss.lineage, revision))) {
            // An object can end between two points, and no survey knows the revisions of its last entries.
            assert!(
                loss.after
                    .is_some_and(|after| restored.point.index <= after.index),
                "it is not lost"
            );
        }
    }

    /// A goal without a lineage is taken from the newest one that has it, or there is a reason for the error.
    fn judge_goal(&self, store: &Store, survey: &Survey, moment: Moment) {
        let are_dates_right = self.profile.trouble != Trouble::Clocks;
        let has_it = |span: &&Span| match moment {
            Moment::Revision(revision) => (span.first.revision..=span.last.revision).contains(&revision),
            Moment::Time(time) => are_dates_right && (span.first.time..=span.until).contains(&time),
            Moment::Latest | _ => true,
        };
        let newest = survey.spans.iter().rfind(has_it);
        match self.restore(store, moment.into()) {
            Ok(restored) => {
                assert!(newest.is_none_or(|span| span.lineage <= restored.lineage));
                if let (Moment::Time(time), true) = (moment, are_dates_right) {
                    let mut spans = survey
                        .spans
                        .iter()
                        .filter(|span| span.lineage == restored.lineage);
                    assert!(
                        spans.any(|span| time <= span.until + Duration::from_secs(1)),
                        "the time is in a gap"
                    );
                }
                assert!(moment != Moment::Latest || newest.unwrap().last.index <= restored.last.index);
                let lacks_end = |loss: &Loss| loss.lineage == restored.lineage && loss.before.is_none();
                assert!(
                    moment != Moment::Latest || !survey.losses.iter().any(lacks_end),
                    "it hides a loss"
                );
            }
            Err(ArchiveError::Empty | ArchiveError::NotKept(_)) => assert_eq!(newest, None),
            Err(ArchiveError::Ambiguous(_)) => {
                self.mark("a restore that asks");
                let contents = store.lock();
                let holders = survey
                    .spans
                    .iter()
                    .filter(has_it)
                    .filter(|_| moment != Moment::Latest);
                // A successor that has closed a lineage may not have begun its own yet.
                let mut meant = contents.open();
                meant.extend(
                    holders
                        .map(|span| span.lineage)
                        .chain(contents.tip().map(|tip| tip.0)),
                );
                assert!(meant.len() > 1 || !contents.harmed.is_empty() || !are_dates_right);
            }
            Err(ArchiveError::Undated { before, after }) => {
                self.mark("a time that is not known");
                assert!(matches!(moment, Moment::Time(time) if before.time < time && time < after.time));
            }
            Err(ArchiveError::Damaged(damage) | ArchiveError::Broken { damage, .. }) => {
                assert!(store.lock().harmed.contains(&damage.object), "{damage}");
                let is_lost = |loss: &Loss| loss.lineage == lineage_of(&damage.object);
                assert!(matches!(moment, Moment::Time(_)) || survey.losses.iter().any(is_lost));
            }
            Err(error) => panic!("nothing justifies this: {error}"),
        }
    }

    /// What was called safe can be restored, and so can what came before it, until a later base is old enough.
    fn judge_claim(&self, claim: &Claim, claims: &[Claim]) {
        let mut earlier = claims.iter().filter(|it| it.lineage == claim.lineage);
        let first = earlier.next().unwrap().index.min(claim.index);
        let index = *self
            .rng
            .pick(&[claim.index.0, self.rng.between(first.0, claim.index.0)]);
        let (cluster, contents) = (self.cluster(claim.cluster), self.store.lock().clone());
        let revision = self
            .profile
            .kind
            .revision(&cluster.at(Index(index)).unwrap().state, Index(index));
        // A clock that is far ahead expires everything but the newest base.
        let is_old = |millis| {
            self.profile.trouble == Trouble::Clocks
                || Duration::from_millis(millis) + RETENTION <= self.now.get()
        };
        let mut old = contents.finished.iter().filter(|base| is_old(base.millis));
        let has_expired = old
            .clone()
            .any(|base| (base.lineage, base.index) > (claim.lineage, index));
        match self.restore(&self.store, at(claim.lineage, revision)) {
            Ok(restored) if restored.last.index <= claim.index => {
                assert_eq!(restored.state, cluster.at(restored.last.index).unwrap().state);
            }
            Ok(_) => {}
            Err(_) if contents.is_harmed(claim.lineage) => {}
            Err(error) => {
                assert!(has_expired, "{claim:?} does not hold: {error}");
                self.mark("an expired revision");
            }
        }
        let time = claim.time + Duration::from_secs(self.rng.below(3));
        let is_kept = !old.any(|it| it.lineage > claim.lineage || Duration::from_millis(it.millis) > time);
        if is_kept && self.profile.trouble != Trouble::Clocks && !contents.is_harmed(claim.lineage) {
            let mut goal = Goal::from(Moment::Time(SystemTime::UNIX_EPOCH + time));
            goal.lineage = Some(claim.lineage);
            match self.restore(&self.store, goal) {
                Ok(restored) => assert!(
                    !claim.is_dated || restored.last.index >= claim.index,
                    "it lacks {claim:?}"
                ),
                // The backup does not vouch for the time after its last object.
                Err(ArchiveError::NotKept(_)) => {
                    let spans = self.store.connect(0, &self.keys()).0.list().unwrap().spans;
                    let span = spans.iter().rfind(|span| span.lineage == claim.lineage).unwrap();
                    assert!(
                        span.until < SystemTime::UNIX_EPOCH + time
                            && (!claim.is_dated || span.last.index >= claim.index)
                    );
                }
                Err(ArchiveError::Undated { before, .. })
                    if !claim.is_dated || before.index >= claim.index => {}
                Err(error) => panic!("the time of {claim:?} is not kept: {error}"),
            }
        }
    }

    /// One harmed object is named, and costs only the revisions that no other objects lead to.
    fn judge_harm(&self, span: &Span) {
        let store = self.store.copy();
        let mut names = Vec::from_iter(store.lock().objects.keys().cloned());
        names.retain(|name| lineage_of(name) == span.lineage);
        let name = self.rng.pick(&names);
        store.lock().harm(name);
        let is_missing = !store.lock().objects.contains_key(name);
        self.say(format!(
            "in a copy, {name} is harmed, and is missing: {is_missing}"
        ));
        let survey = self.judge_survey(&store);
        let is_named = survey.damage.iter().any(|damage| damage.object == *name);
        // Nothing shows that an end is missing, be it that of a base or that of the log.
        let is_end = finished_base(name).is_some() || names.last() == Some(name);
        let is_of_base = |end: &String| stem(end) == stem(name) && finished_base(end).is_some();
        assert!(is_named || is_missing && is_end || !names.iter().any(is_of_base));
        let range = self.ledger.borrow().ranges.get(name).copied();
        let cluster = self.cluster(store.lock().owners[&span.lineage]);
        for _ in 0..2 {
            let index = Index(self.rng.between(span.first.index.0, span.last.index.0));
            let revision = self
                .profile
                .kind
                .revision(&cluster.at(index).unwrap().state, index);
            let others = names.iter().filter(|other| stem(other) != stem(name));
            let bases = others.filter_map(|other| finished_base(other));
            let base = bases.map(|base| Index(base.index)).rfind(|base| *base <= index);
            let is_spared = base.is_some_and(|base| match range {
                Some((after, last)) => index <= after || last <= base,
                None => log_number(name).is_none(),
            });
            if let Err(error) = self.restore(&store, at(span.lineage, revision)) {
                assert!(!is_spared, "revision {revision} does not need {name}: {error}");
                assert!(is_named || is_missing && is_end, "verify does not name {name}");
            }
        }
    }
}

fn at(lineage: u64, revision: u64) -> Goal {
    let mut goal = Goal::from(Moment::Revision(revision));
    goal.lineage = Some(lineage);
    goal
}
