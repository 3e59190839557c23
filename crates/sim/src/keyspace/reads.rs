//! Reads that leave the apply thread. The seed decides when each is carried out: its reader may have outlived
//! compactions, rewritten segments and a received snapshot by then.

use quorate_kv::{
    Access, Action, CatchUp, Compacted, DeferredReads, Error, HashKv, HashProgress, HashStep, HistoryLimits,
    KeyRange, Projection, Range, Reader, Response, Revision,
};
use quorate_raft::Index;

use super::{Member, Model, Workload};
use crate::invariant::{Invariant, Violation};
use crate::marks::{Mark, Marks};

pub(super) enum Read {
    Range(Reader, Index, Range),
    History(Reader, CatchUp, HistoryLimits),
    /// A checksum of the state, and the result that it gave when it was begun.
    Hash(HashProgress, HashStep),
    /// The rest of the response to the command at `index`.
    Response {
        index: Index,
        deferred: DeferredReads,
        response: Response,
        expected: Response,
    },
}

impl Member {
    /// Checks the rights for a range, and answers it at once or later.
    pub(crate) fn begin_range(&mut self, model: &Model, workload: &mut Workload) -> Result<(), Violation> {
        let state = model.at(self.index);
        let (caller, range) = (workload.caller(state), workload.range(state));
        let permitted = self.keyspace.permit(&caller, Action::Read(&range.keys));
        let expected = state
            .rights
            .permit(&caller, &[(Access::Read, range.keys.clone())]);
        self.check_answer(&(caller, &range), &permitted, &expected)?;
        let Some(response) = self.keyspace.range_at_once(&range) else {
            self.reads
                .push(Read::Range(self.keyspace.reader(), self.index, range));
            return Ok(());
        };
        let expected = model.read(&range, state);
        self.check_answer(&range, &Ok(response), &expected)
    }

    /// Begins a checksum, which must not depend on anything that happens until it is finished.
    pub(crate) fn begin_hash(&mut self) -> Result<(), Violation> {
        let (reader, mut hashing) = (self.keyspace.reader(), self.keyspace.begin_state_hash());
        let begun = reader
            .hash_step(&mut hashing, 1_000)
            .and_then(|_| finish_hash(&reader, self.keyspace.begin_state_hash()));
        match begun {
            Ok(expected) => self.reads.push(Read::Hash(hashing, expected)),
            Err(error) => self.check_unreadable(&error)?,
        }
        Ok(())
    }

    /// Begins to read history, if watchers need any.
    pub(crate) fn begin_catch_up(&mut self, limit: usize) {
        self.hub.tick(self.now);
        if let Some(request) = self.hub.next_catch_up() {
            let limits = HistoryLimits {
                revisions: limit,
                bytes: limit * 500,
                scanned: limit * 3,
            };
            self.reads
                .push(Read::History(self.keyspace.reader(), request, limits));
        }
    }

    /// Carries out the waiting reads that `is_due` chooses.
    pub(crate) fn finish_reads(
        &mut self,
        model: &Model,
        marks: &mut Marks,
        is_due: &mut dyn FnMut() -> bool,
    ) -> Result<(), Violation> {
        for read in std::mem::take(&mut self.reads) {
            match read {
                _ if !is_due() => self.reads.push(read),
                Read::Hash(hashing, expected) => match finish_hash(&self.keyspace.reader(), hashing) {
                    Ok(HashStep::Replaced) => {}
                    found => self.check_answer(&"incremental hash", &found, &Ok(expected))?,
                },
                Read::Response {
                    index,
                    deferred,
                    response,
                    expected,
                } => {
                    let found = deferred.complete(response);
                    self.check_answer(&("command at index", index), &found, &Ok(expected))?;
                }
                Read::Range(reader, index, range) => {
                    let state = model.at(index);
                    if state.revision < self.keyspace.compacted() {
                        marks.reach(Mark::ReaderOutlivedCompaction);
                    }
                    let expected = model.read(&range, state);
                    self.check_answer(&range, &reader.range(&range), &expected)?;
                }
                Read::History(reader, request, limits) => {
                    match reader.history(request.keys(), request.from(), &limits) {
                        Ok(batch) => self.hub.catch_up(request, Ok(batch)),
                        Err(Error::Compacted { compacted }) => {
                            self.hub.catch_up(request, Err(Compacted { compacted }))
                        }
                        Err(error) => {
                            self.check_unreadable(&error)?;
                            // As in the server: watchers must not skip the revision, so their clients have to list again.
                            let compacted = request.from().next();
                            self.unreadable.push(request.from());
                            self.hub.catch_up(request, Err(Compacted { compacted }));
                        }
                    }
                }
            }
        }
        Ok(())
    }

    /// Removes all that is compacted, and checks that exactly the versions are left that can still be read.
    pub(crate) fn check_swept(&mut self, model: &Model) -> Result<(), Violation> {
        while self.keyspace.compact_step(usize::MAX) {}
        let state = model.at(self.index);
        let mut older = model.alive(&KeyRange::all(), state.compacted);
        older.retain(|kv| kv.mod_revision < state.compacted);
        let expected = older.len() + model.events(state.compacted, state.revision).len();
        let found = self.keyspace.size().versions;
        self.same(
            Invariant::Reclaimed,
            &"number of stored key versions",
            &found,
            &expected,
        )
    }

    /// Compares every stored version with the model. Returns the hash by which members compare their states.
    pub(crate) fn audit(&self, model: &Model) -> Result<HashKv, Violation> {
        self.check_keys(model, Projection::KeysAndValues)?;
        let state = model.at(self.index);
        let from = state.compacted.max(Revision::FIRST);
        let limits = HistoryLimits {
            revisions: usize::MAX,
            bytes: usize::MAX,
            scanned: usize::MAX,
        };
        let history =
            self.keyspace
                .reader()
                .history(&[KeyRange::all()].iter().collect(), from.next(), &limits);
        let events =
            history.and_then(|batch| batch.changes.iter().map(|change| change.read_event()).collect());
        let expected = Ok(model.events(from.next(), state.revision).to_vec());
        self.same(Invariant::EqualByRevision, &"event history", &events, &expected)?;
        Ok(self.keyspace.state_hash())
    }
}

fn finish_hash(reader: &Reader, mut hashing: HashProgress) -> Result<HashStep, Error> {
    loop {
        let step = reader.hash_step(&mut hashing, usize::MAX)?;
        if step != HashStep::Left {
            return Ok(step);
        }
    }
}
