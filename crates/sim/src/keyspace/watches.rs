//! A client with a stream of watchers, which checks etcd's guarantees for watches (W1 to W6).
//!
//! It reads its stream late. When it changes to another member, each watcher resumes after the last revision that it
//! has seen, even if that member has not got so far.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_kv::{
    CancelCause, Event, Revision, StreamId, WatchId, WatchOutput, WatchOutputs, WatchSpec, WatchStart,
};

use super::{Member, Model, Workload};
use crate::invariant::{Invariant, Violation};
use crate::marks::{Mark, Marks};

#[derive(Default)]
pub(crate) struct WatchClient {
    stream: Option<StreamId>,
    watchers: BTreeMap<WatchId, Watcher>,
    last_id: i64,
    /// Responses whose previous values are not read yet.
    taken: WatchOutputs,
}

struct Watcher {
    /// Its start is the first revision that the client has not seen.
    spec: WatchSpec,
    /// The revision at which the current member created it; `None` until that is reported.
    created_at: Option<Revision>,
    fragments: Vec<Arc<Event>>,
}

impl WatchClient {
    /// Opens a stream, and resumes all watchers on it. The old stream is left unread, like that of a lost connection.
    pub(crate) fn connect(&mut self, member: &mut Member, marks: &mut Marks) {
        let stream = *self.stream.insert(member.hub.open_stream(Arc::new(|| {})));
        self.taken = WatchOutputs::default();
        for watcher in self.watchers.values_mut() {
            marks.reach(Mark::WatchResumed);
            watcher.created_at = None;
            watcher.fragments.clear();
            member.hub.create(stream, watcher.spec.clone());
        }
    }

    /// Makes a request, or reads the stream.
    pub(crate) fn step(
        &mut self,
        member: &mut Member,
        model: &Model,
        workload: &mut Workload,
        marks: &mut Marks,
    ) -> Result<(), Violation> {
        let stream = self.stream.expect("a client connects first");
        match (workload.rng.below(8), self.watchers.keys().next()) {
            (0, Some(oldest)) if self.watchers.len() >= MOST_WATCHERS => member.hub.cancel(stream, *oldest),
            (0 | 1, _) if self.watchers.len() < MOST_WATCHERS => {
                self.last_id += 1;
                let id = WatchId(self.last_id);
                let spec = WatchSpec {
                    id: Some(id),
                    ..workload.watch(model.at(member.index))
                };
                member.hub.create(stream, spec.clone());
                self.watchers.insert(
                    id,
                    Watcher {
                        spec,
                        created_at: None,
                        fragments: Vec::new(),
                    },
                );
            }
            (2, _) => member.hub.request_progress(stream),
            _ => return self.read(member, model, marks),
        }
        Ok(())
    }

    /// Reads until nothing more comes, and checks that no event is missing then.
    pub(crate) fn drain(
        &mut self,
        member: &mut Member,
        model: &Model,
        marks: &mut Marks,
    ) -> Result<(), Violation> {
        let revision = member.keyspace.revision();
        // The narrowest stream takes one revision of one watcher at a time.
        for _ in 0..(revision.0.unsigned_abs() + 10) * 2 * MOST_WATCHERS as u64 {
            member.begin_catch_up(8);
            member.finish_reads(model, marks, &mut || true)?;
            self.read(member, model, marks)?;
            if self.check_complete(model, revision).is_ok() {
                break;
            }
        }
        self.check_complete(model, revision)
    }

    fn check_complete(&self, model: &Model, revision: Revision) -> Result<(), Violation> {
        let mut watchers = self.watchers.values();
        watchers.try_for_each(|watcher| watcher.check_has_all(model, revision, Invariant::WatchReliable))
    }

    fn read(&mut self, member: &mut Member, model: &Model, marks: &mut Marks) -> Result<(), Violation> {
        let stream = self.stream.expect("a client connects first");
        match std::mem::replace(&mut self.taken, member.hub.take(stream)).read() {
            Ok(outputs) => outputs
                .into_iter()
                .try_for_each(|output| self.receive(output, member, model, marks)),
            Err(error) => {
                // Streams share a failed read, so it may be that of an earlier step.
                if !member.peers.has_asked() {
                    member.check_unreadable(&error)?;
                }
                member.hub.close_stream(stream);
                self.connect(member, marks);
                Ok(())
            }
        }
    }

    fn receive(
        &mut self,
        output: WatchOutput,
        member: &Member,
        model: &Model,
        marks: &mut Marks,
    ) -> Result<(), Violation> {
        match output {
            WatchOutput::Created { id, revision } => {
                let watcher = self.watcher(id)?;
                watcher.created_at = Some(revision);
                if watcher.spec.start == WatchStart::Now {
                    watcher.spec.start = WatchStart::At(revision.next());
                }
            }
            WatchOutput::Events {
                id,
                revision,
                events,
                fragment,
                ..
            } => {
                let watcher = self.watcher(id)?;
                watcher.check_grouping(&events, revision)?;
                watcher.fragments.extend(events);
                if !(fragment && watcher.spec.fragment) {
                    marks.reach(Mark::WatchEvents);
                    watcher.check_events(member, model)?;
                }
            }
            WatchOutput::Progress { id, revision } => {
                marks.reach(Mark::WatchProgress);
                for watcher in self.watchers.values_mut() {
                    let is_recipient = id.is_none() || id == watcher.spec.id;
                    if watcher.created_at.is_some() && is_recipient {
                        watcher.check_progress(model, revision)?;
                    }
                }
            }
            WatchOutput::Canceled { id, cause, .. } => {
                let next = self.watcher(id)?.next();
                self.watchers.remove(&id);
                if let CancelCause::Compacted { compacted } = cause {
                    marks.reach(Mark::WatchCompacted);
                    let is_gone = compacted <= model.at(member.index).compacted
                        || member.unreadable.contains(&compacted.prev());
                    let is_true = next < compacted && is_gone;
                    Invariant::WatchResumable.require(is_true, || {
                        format!(
                            "watcher {id} was incorrectly canceled as compacted (next revision {next}, \
                             reported compaction revision {compacted})"
                        )
                    })?;
                }
            }
            WatchOutput::Refused { reason, .. } => {
                return Err(Invariant::WatchResumable
                    .violation(format!("a valid watch request was rejected: {reason}")));
            }
        }
        Ok(())
    }

    fn watcher(&mut self, id: WatchId) -> Result<&mut Watcher, Violation> {
        self.watchers.get_mut(&id).ok_or_else(|| {
            Invariant::WatchOrdered
                .violation(format!("watcher {id} received a response after it was canceled"))
        })
    }
}

impl Watcher {
    fn next(&self) -> Revision {
        match self.spec.start {
            WatchStart::At(next) => next,
            // Nothing is owed before the member has said where the watcher begins.
            WatchStart::Now => Revision(i64::MAX),
        }
    }

    /// The events up to a revision that the client is still to get.
    fn owed<'a>(&'a self, model: &'a Model, through: Revision) -> impl Iterator<Item = &'a Event> {
        model.events(self.next(), through).iter().filter(|event| {
            let is_skipped = match event {
                Event::Put { .. } => self.spec.skip_puts,
                Event::Delete { .. } => self.spec.skip_deletes,
            };
            !is_skipped && self.spec.keys.contains(event.key())
        })
    }

    /// Checks that a revision after the watcher's creation comes alone, and is the one in the header.
    fn check_grouping(&self, events: &[Arc<Event>], header: Revision) -> Result<(), Violation> {
        let revisions = || events.iter().map(|event| event.revision());
        let is_live = revisions().max() > self.created_at;
        let is_alone = revisions().all(|revision| revision == header);
        Invariant::WatchAtomic.require(!is_live || is_alone, || {
            let revisions = Vec::from_iter(revisions());
            format!(
                "a watch response for new revision {header} must contain only that revision, but contains \
                 events from revisions {revisions:?}"
            )
        })
    }

    fn check_events(&mut self, member: &Member, model: &Model) -> Result<(), Violation> {
        let events = std::mem::take(&mut self.fragments);
        let found: Vec<_> = events
            .iter()
            .map(|event| (event.revision(), event.key()))
            .collect();
        let last = found.last().map_or(self.next().prev(), |last| last.0);
        let owed: Vec<_> = self
            .owed(model, last)
            .map(|event| (event.revision(), event.key()))
            .collect();
        if found != owed {
            let count = |all: &[_], event| all.iter().filter(|other| *other == event).count();
            let invariant = if found
                .iter()
                .any(|event| count(&found, event) > count(&owed, event).max(1))
            {
                Invariant::WatchUnique
            } else if !found.is_sorted_by_key(|event| event.0) || found[0].0 < self.next() {
                Invariant::WatchOrdered
            } else if owed.starts_with(&found) {
                Invariant::WatchAtomic
            } else {
                Invariant::WatchReliable
            };
            return member.same(invariant, &self.spec, &found, &owed);
        }
        let compacted = model.at(member.index).compacted;
        for (found, owed) in events.iter().zip(self.owed(model, last)) {
            let mut owed = owed.clone();
            // The previous version may be left out if it is not wanted, or compacted.
            if found.prev().is_none() && (!self.spec.prev_kv || owed.revision() <= compacted) {
                let (Event::Put { prev, .. } | Event::Delete { prev, .. }) = &mut owed;
                *prev = None;
            }
            member.same(Invariant::EqualByRevision, &self.spec, &**found, &owed)?;
        }
        self.spec.start = WatchStart::At(last.next());
        Ok(())
    }

    fn check_progress(&mut self, model: &Model, revision: Revision) -> Result<(), Violation> {
        Invariant::WatchOrdered.require(revision.next() >= self.next(), || {
            format!(
                "a progress notification moved backward to revision {revision} for watch {:?}",
                self.spec
            )
        })?;
        self.check_has_all(model, revision, Invariant::WatchBookmarkable)?;
        self.spec.start = WatchStart::At(revision.next());
        Ok(())
    }

    fn check_has_all(&self, model: &Model, through: Revision, invariant: Invariant) -> Result<(), Violation> {
        self.owed(model, through).next().map_or(Ok(()), |event| {
            let (key, revision) = (event.key(), event.revision());
            let detail = format!(
                "a watch reached revision {through} without receiving the event for key {key:?} at revision \
                 {revision} (watch request: {:?})",
                self.spec
            );
            Err(Violation { invariant, detail })
        })
    }
}

const MOST_WATCHERS: usize = 3;
