//! Making a long message piece by piece, each in memory that was reserved for it.
//!
//! Between two pieces a message holds no thread and no reader. So a client that stops reading holds only its pieces.
//! For a client that reads quickly, the next pieces are made [ahead](super::ahead), if their memory is free.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_kv::{Error, Listing, Reader};
use tonic::Status;

use super::Outline;
use super::ahead::Ahead;
use super::body::{Encoding, prefix};
use super::gzip::Gzip;
use super::layout::{Cut, Draft, Layout, Origin, Source};
use crate::budget::{Account, Charge, Share};
use crate::node::Node;
use crate::routing::call::PREFIX;
use crate::threads::Work;
use crate::translate;

/// A long message that is being sent.
pub(super) struct LongMessage {
    node: Arc<Node>,
    account: Arc<Account>,
    /// `None` only while a thread has it.
    state: Option<State>,
    reader: Option<Reader>,
    origin: Origin,
    /// The memory of the state.
    kept: Charge,
    _history: Option<Arc<()>>,
    /// It stays the same for the whole message, so that a second pass compresses to the same bytes.
    piece_bytes: usize,
    steps: usize,
    /// The pieces that are cut from the layout, and not taken yet.
    ahead: Ahead,
}

#[derive(Clone)]
struct State {
    /// The response before its first step, which measures it.
    unmeasured: Option<Box<(Outline, Listings)>>,
    layout: Layout,
    gzip: Option<Gzip>,
}

type Listings = Vec<(usize, Listing)>;

impl LongMessage {
    pub(super) fn new(node: &Arc<Node>, account: &Arc<Account>, draft: Draft) -> LongMessage {
        let (unmeasured, layout, reader, origin) = match draft {
            Draft::Keys(outline, unread) => {
                let unmeasured = Some(Box::new((outline, unread.listings)));
                (unmeasured, Layout::default(), unread.reader, unread.origin)
            }
            Draft::Measured(layout) => (None, layout, None, Origin::Read),
        };
        LongMessage {
            node: Arc::clone(node),
            kept: account.charge(Share::Streams, layout.memory()),
            _history: unmeasured.is_some().then(|| account.keep_history()),
            piece_bytes: account.budget().piece_bytes(),
            account: Arc::clone(account),
            state: Some(State {
                unmeasured,
                layout,
                gzip: None,
            }),
            reader,
            origin,
            steps: 0,
            ahead: Ahead::default(),
        }
    }

    /// The first piece, with the prefix of the message. Most errors come here, while they can still be the status.
    pub(super) async fn first(&mut self, encoding: Encoding) -> Result<Bytes, Status> {
        self.state().gzip = (encoding == Encoding::Gzip).then(Gzip::default);
        let start = (encoding == Encoding::Gzip).then(|| self.state().clone());
        let (mut piece, mut charge) = self.step(vec![0; PREFIX]).await?;
        let length = match start {
            None => self.state().layout.bytes,
            Some(_) if self.is_done() => piece.len() - PREFIX,
            // The prefix has the compressed length, which only compressing shows. So that is done twice.
            Some(start) => {
                let mut length = piece.len() - PREFIX;
                drop((piece, charge));
                while !self.is_done() {
                    length += self.step(Vec::new()).await?.0.len();
                }
                self.state = Some(start);
                (piece, charge) = self.step(vec![0; PREFIX]).await?;
                length
            }
        };
        piece[..PREFIX].copy_from_slice(&prefix(encoding, length)?);
        Ok(sent(piece, charge))
    }

    /// The next piece, unless the message [is done](Self::is_done).
    pub(super) async fn next(&mut self) -> Result<Bytes, Status> {
        let (piece, charge) = self.next_piece().await.inspect_err(|status| {
            // In the middle of a message, clients report only that it broke off.
            if self.account.budget().may_log("broken response") {
                let (client, error) = (self.account.address(), status.message());
                tracing::warn!(%client, error, "aborted a large response after sending part of it");
            }
        })?;
        Ok(sent(piece, charge))
    }

    pub(super) fn is_done(&self) -> bool {
        let is_cut = |state: &State| state.unmeasured.is_none() && state.layout.is_done();
        self.ahead.is_empty() && self.state.as_ref().is_some_and(is_cut)
    }

    /// The whole message, without a prefix.
    pub(super) async fn collect(mut self) -> Result<Bytes, Status> {
        let mut whole = BytesMut::new();
        while !self.is_done() {
            whole.extend_from_slice(&self.step(Vec::new()).await?.0);
        }
        Ok(whole.freeze())
    }

    async fn next_piece(&mut self) -> Result<(Vec<u8>, Charge), Status> {
        self.cut_ahead().await?;
        match self.ahead.next().await {
            Some(made) => made?.map_err(|error| self.failure(error)),
            None => self.step(Vec::new()).await,
        }
    }

    /// Begins as many pieces as are wanted ahead. It never waits for memory, which the pieces before them may hold.
    async fn cut_ahead(&mut self) -> Result<(), Status> {
        let is_quick = self.account.response_share() == Share::FastResponses;
        let (max_bytes, state) = (self.next_bytes(), self.state());
        // A response that ends with its second piece must not wait behind long lists.
        let is_long = state.layout.has_keys() && state.layout.bytes > max_bytes + FIRST_PIECE;
        if !is_quick || !is_long || state.gzip.is_some() {
            return Ok(());
        }
        let reserve = |_| self.account.try_reserve_extra(Share::FastResponses, max_bytes);
        let charges = Vec::from_iter((0..self.ahead.wanted()).map_while(reserve));
        let count = charges.len();
        if count == 0 {
            return Ok(());
        }
        let cut = move |state: &mut State, source: Option<Source<'_>>| {
            let cuts = (0..count).map(|_| state.layout.cut(max_bytes, source));
            cuts.collect::<Result<Vec<Cut>, _>>()
        };
        let cuts = self.on_thread(cut).await?;
        self.settle();
        // A cut is empty after the end, and before a value that needs a larger piece.
        for (cut, charge) in cuts.into_iter().filter(|cut| cut.bytes > 0).zip(charges) {
            self.ahead.begin(&self.node, cut, charge);
        }
        Ok(())
    }

    /// Appends a piece to `piece`. It is not short unless it is the last, so the first one has a key.
    async fn step(&mut self, mut piece: Vec<u8>) -> Result<(Vec<u8>, Charge), Status> {
        let start = piece.len();
        let mut plain_bytes = 0;
        loop {
            let max_bytes = self.next_bytes();
            let share = self.account.response_share();
            let charge = match self.account.try_reserve(share, max_bytes) {
                Some(charge) => charge,
                None => {
                    self.reader = None;
                    self.account.reserve(share, max_bytes).await
                }
            };
            let filled;
            (piece, filled) = self.fill(piece, max_bytes).await?;
            plain_bytes += filled;
            self.settle();
            if self.is_done() || (plain_bytes >= SHORT_PIECE && piece.len() > start) {
                return Ok((piece, charge));
            }
        }
    }

    /// The size of the next piece. The first is small, because most responses are, and small ones do not wait.
    fn next_bytes(&mut self) -> usize {
        let piece_bytes = self.piece_bytes;
        let state = self.state();
        match state.unmeasured {
            Some(_) => FIRST_PIECE,
            None if state.layout.has_keys() => piece_bytes.min(state.layout.bytes + KEY_SLACK),
            None => piece_bytes.min(state.layout.bytes),
        }
        .max(state.layout.next_bytes())
    }

    /// Appends up to `max_bytes` of the message to `piece`. Also returns their number before compression.
    async fn fill(&mut self, mut piece: Vec<u8>, max_bytes: usize) -> Result<(Vec<u8>, usize), Status> {
        let state = self.state();
        if !state.needs_reader() && state.gzip.is_none() {
            let filled = state.fill(&mut piece, max_bytes, None);
            return Ok((piece, filled.map_err(|error| self.failure(error))?));
        }
        let fill = move |state: &mut State, source: Option<Source<'_>>| {
            state
                .fill(&mut piece, max_bytes, source)
                .map(|filled| (piece, filled))
        };
        self.on_thread(fill).await
    }

    /// Lends the state to a thread that may block, with a reader if it has keys left.
    async fn on_thread<T: Send + 'static>(
        &mut self,
        step: impl FnOnce(&mut State, Option<Source<'_>>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Status> {
        let needs_reader = self.state().needs_reader();
        let work = match (self.steps < URGENT_STEPS && needs_reader, self.origin) {
            (true, Origin::Read) => Work::Read,
            (true, Origin::Write) => Work::ResponseToWrite,
            (false, _) => Work::Bulk,
        };
        self.steps += 1;
        // A reader is taken after the wait for a thread, because writes have to copy the index that it sees.
        let turn = self.node.turn(work).await;
        let reader = match self.reader.take() {
            None if needs_reader => Some(self.node.reader().await?),
            reader => reader,
        };
        let sort_bytes = self.account.budget().sort_bytes();
        let mut state = self.state.take().expect("no step is under way");
        let step = move || {
            let source = reader.as_ref().map(|reader| Source { reader, sort_bytes });
            let done = step(&mut state, source);
            (state, done)
        };
        let (state, done) = turn.run(step).await?;
        self.state = Some(state);
        done.map_err(|error| self.failure(error))
    }

    /// Charges the memory that the state keeps until the next step. Sorted keys are kept only if there is room.
    fn settle(&mut self) {
        let more = self.state().layout.memory().saturating_sub(self.kept.bytes());
        match self.account.try_reserve(Share::Streams, more) {
            Some(charge) => self.kept.absorb(charge),
            None => self.state().layout.shrink(),
        }
        let memory = self.state().layout.memory();
        self.kept.resize(memory);
    }

    fn state(&mut self) -> &mut State {
        self.state.as_mut().expect("no step is under way")
    }

    fn failure(&self, error: Error) -> Status {
        translate::refused(match self.origin {
            Origin::Read => error,
            Origin::Write => Error::ResponseLost(Box::new(error)),
        })
    }
}

impl State {
    fn needs_reader(&self) -> bool {
        self.unmeasured.is_some() || self.layout.has_keys()
    }

    fn fill(
        &mut self,
        piece: &mut Vec<u8>,
        max_bytes: usize,
        source: Option<Source<'_>>,
    ) -> Result<usize, Error> {
        if let Some((source, unmeasured)) = source.zip(self.unmeasured.take()) {
            let (outline, listings) = *unmeasured;
            self.layout = Layout::measure(outline, listings, source)?;
        }
        let cut = self.layout.cut(max_bytes, source)?;
        let Some(gzip) = &mut self.gzip else {
            let before = piece.len();
            cut.encode(piece)?;
            return Ok(piece.len() - before);
        };
        let mut plain = Vec::new();
        cut.encode(&mut plain)?;
        gzip.compress(&plain, piece);
        if self.layout.is_done() {
            gzip.finish(piece);
        }
        Ok(plain.len())
    }
}

fn sent(piece: Vec<u8>, charge: Charge) -> Bytes {
    let memory = piece.capacity();
    charge.until_sent(piece, memory)
}

const FIRST_PIECE: usize = 32 << 10;
/// A piece of fewer bytes is continued: it may hold only the header before a large value.
const SHORT_PIECE: usize = 4 << 10;
/// The steps that do not wait behind long lists. One large value takes two.
const URGENT_STEPS: usize = 2;
/// A listing counts each key for a little more than its encoding.
const KEY_SLACK: usize = 48 << 10;
