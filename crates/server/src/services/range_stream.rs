//! A range that is sent in parts, all read at the revision of the first part.
//!
//! - The first part has ten keys. The number is doubled while parts are small and halved when they are large.
//! - Only the last part has a header, the number of keys, and the flag that says whether there are more.
//! - A part is read only when the client has taken the previous one, so the server holds at most one part per
//!   stream.
//! - If the revision is compacted meanwhile, the stream ends with etcd's error for that case.

use std::sync::Arc;

use futures::{Stream, StreamExt};
use quorate_etcd_api::etcdserverpb::{self as pb, RangeStreamResponse};
use quorate_kv::{
    Caller, KeyRange, Page, PageRequest, Projection, Range, Revision, RevisionFilter, SortOrder, SortTarget,
};
use tonic::Status;

use crate::auth::Session;
use crate::budget::{Account, Charge, Share};
use crate::keyspace::machine::Query;
use crate::node::{Node, answer};
use crate::reply::{Partial, Reply};
use crate::translate;

/// Starts to read a range. Returns an error if the first part cannot be read.
pub(super) async fn begin(
    node: &Arc<Node>,
    session: Session,
    account: Arc<Account>,
    request: pb::RangeRequest,
) -> Result<impl Stream<Item = Result<RangePart, Status>> + use<>, Status> {
    let is_serializable = request.serializable;
    let range = translate::range(request)?;
    check(&range)?;
    session.note(&range);
    let mut reading = Reading {
        node: Arc::clone(node),
        session,
        account,
        rest: Some(range.keys.clone()),
        range,
        pinned: None,
        sent: 0,
        max_keys: FIRST_KEYS,
        is_serializable,
    };
    let first = reading.next().await?;
    let others = futures::stream::unfold(Some(reading), async |reading| {
        let mut reading = reading.filter(|reading| reading.rest.is_some())?;
        let piece = reading.next().await;
        let reading = piece.is_ok().then_some(reading);
        Some((piece, reading))
    });
    Ok(futures::stream::iter([Ok(first)]).chain(others))
}

/// Refuses requests that need the whole range before the first key is known, such as sorting by value.
fn check(range: &Range) -> Result<(), Status> {
    let is_in_order = match range.order {
        // Without an order the sort target has no effect.
        SortOrder::Unsorted => true,
        SortOrder::Ascend => range.target == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !is_in_order {
        return Err(Status::unimplemented("range stream: sorting is not supported"));
    }
    if range.filter != RevisionFilter::default() {
        let problem = "range stream: filtering by revision is not supported";
        return Err(Status::unimplemented(problem));
    }
    Ok(())
}

/// The state of a range that is being read.
struct Reading {
    node: Arc<Node>,
    session: Session,
    account: Arc<Account>,
    /// The complete range. The caller needs the right to all of it, also to read a part.
    range: Range,
    /// The keys not read yet; `None` after the last part.
    rest: Option<KeyRange>,
    /// `None` before the first part.
    pinned: Option<Pinned>,
    sent: usize,
    max_keys: usize,
    is_serializable: bool,
}

/// The revisions that the first part determines.
#[derive(Clone, Copy)]
struct Pinned {
    /// The latest revision at the time of the first part.
    current: Revision,
    /// The revision at which all parts are read.
    at: Revision,
}

impl Reading {
    /// Reads the next part.
    async fn next(&mut self) -> Result<RangePart, Status> {
        // Without keys there is nothing to split.
        if self.range.projection == Projection::CountOnly {
            self.rest = None;
            let response = self.read_range(&self.range).await?;
            return Ok(RangePart {
                response,
                charge: None,
            });
        }
        // A part ends with the value that makes it full, which may be of any size.
        let most = self.max_bytes() + self.node.config().limits.max_request_bytes;
        let mut charge = self.account.reserve(Share::Requests, most).await;
        let page = self.page().await?;
        let current = page.revision;
        let at = self.range.at.unwrap_or(current);
        let pinned = *self.pinned.get_or_insert(Pinned { current, at });
        self.sent += page.kvs.len();
        self.adapt(&page);
        let kvs = page.kvs.into_iter().map(translate::key_value).collect();
        let rest = page.rest.clone();
        // The limit of the request may be reached before the end of the range.
        self.rest = page.rest.filter(|_| self.wanted() > 0);
        let mut response = pb::RangeResponse {
            kvs,
            ..pb::RangeResponse::default()
        };
        if self.rest.is_none() {
            let left = self.count(rest, pinned).await?;
            response.header = Some(self.node.header(pinned.current));
            response.more = left > 0;
            response.count = translate::int64(self.sent + left);
        }
        charge.resize(prost::Message::encoded_len(&response) + size_of_val(response.kvs.as_slice()));
        Ok(RangePart {
            response,
            charge: Some(charge),
        })
    }

    async fn page(&self) -> Result<Page, Status> {
        let request = PageRequest {
            keys: self.rest.clone().unwrap_or_else(|| self.range.keys.clone()),
            at: self.pinned.map_or(self.range.at, |pinned| Some(pinned.at)),
            projection: self.range.projection,
            max_keys: self.max_keys.min(self.wanted()),
            max_bytes: self.max_bytes(),
        };
        let read = |caller| {
            let answer = self.ask(Query::Page(
                caller,
                self.range.keys.clone().into(),
                request.clone().into(),
            ));
            async { answer!(answer.await?, Page).map_err(translate::refused) }
        };
        self.act(read).await
    }

    /// Counts the keys that the limit of the request has cut off.
    async fn count(&self, rest: Option<KeyRange>, pinned: Pinned) -> Result<usize, Status> {
        let Some(keys) = rest else { return Ok(0) };
        let range = Range {
            keys,
            at: Some(pinned.at),
            projection: Projection::CountOnly,
            ..self.range.clone()
        };
        // The caller has the right to the whole range, hence also to this part.
        Ok(usize::try_from(self.read_range(&range).await?.count).unwrap_or(0))
    }

    async fn read_range(&self, range: &Range) -> Result<pb::RangeResponse, Status> {
        let read = |caller| {
            let answer = self.ask(Query::Range(caller, range.clone().into()));
            async { answer!(answer.await?, Range).map_err(translate::refused) }
        };
        let (response, unread) = self.act(read).await?;
        let message = translate::range_response(self.node.header(response.revision), response);
        let partial = Partial::new(message, unread, None);
        partial.whole(&self.node, &self.account).await
    }

    /// The first read is linearizable. After it, this member has the required revision, so later reads are
    /// local.
    async fn ask(&self, query: Query) -> Result<crate::keyspace::machine::Answer, Status> {
        match self.is_serializable || self.pinned.is_some() {
            true => self.node.read_local(query).await,
            false => self.node.read(query).await,
        }
    }

    /// Checks the caller's current rights for every later part, because they may have changed since the
    /// first.
    async fn act<T, A>(&self, action: impl Fn(Caller) -> A) -> Result<T, Status>
    where
        A: Future<Output = Result<T, Status>>,
    {
        match self.pinned {
            None => self.session.act(&self.node, action).await,
            Some(_) => self.session.act_now(&self.node, action).await,
        }
    }

    /// The number of keys that the client still wants.
    fn wanted(&self) -> usize {
        let limit = self.range.limit.map_or(usize::MAX, std::num::NonZeroUsize::get);
        limit.saturating_sub(self.sent)
    }

    fn adapt(&mut self, page: &Page) {
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        if bytes >= self.max_bytes() {
            self.max_keys = (self.max_keys / 2).max(1);
        } else if bytes < self.max_bytes() / 2 {
            self.max_keys = self.max_keys.saturating_mul(2).min(MAX_KEYS);
        }
    }

    fn max_bytes(&self) -> usize {
        self.node.config().limits.max_request_bytes
    }
}

/// One message of the stream.
pub(crate) struct RangePart {
    pub(crate) response: pb::RangeResponse,
    charge: Option<Charge>,
}

impl From<RangePart> for Reply {
    fn from(RangePart { response, charge }: RangePart) -> Reply {
        let range_response = Some(response);
        Reply::from(RangeStreamResponse { range_response }).holding(charge)
    }
}

const FIRST_KEYS: usize = 10;
/// An upper limit for one part, so that short keys make no huge message either.
const MAX_KEYS: usize = 10_240;
