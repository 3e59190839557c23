//! What one connection holds, and how quickly its client reads and sends.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicIsize, AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use http::Extensions;
use quorate_etcd_api::EtcdError;
use tokio::sync::oneshot;
use tonic::Status;

use super::connections::Admission;
use super::pool::{SizeClass, Waiter};
use super::{Budget, Share};

/// The memory of one connection. Each of its requests carries it as an extension.
pub(crate) struct Account {
    budget: Arc<Budget>,
    address: SocketAddr,
    admission: Admission,
    held: [AtomicUsize; Share::ALL.len()],
    /// The bytes for which the member waits: responses that are not read, and requests that are not complete.
    owed: AtomicUsize,
    /// The bytes that have passed the socket in either direction.
    transferred: AtomicU64,
    /// The bytes that were sent since the client was last slow.
    sent_quickly: AtomicUsize,
    /// The bytes that were received and that no call has read. Headers count too, so it is reset often.
    unread: AtomicIsize,
    /// Cloned for each long response that keeps compacted history from being removed.
    listings: Arc<()>,
    /// The review before the last call began, or before the connection did.
    last_call: AtomicU64,
}

/// Memory on an account. It is given back when this is dropped.
pub(crate) struct Charge {
    account: Arc<Account>,
    share: Share,
    bytes: usize,
    /// The part of the account's owed bytes that ends with this charge.
    owed: usize,
}

/// The account of the connection on which a request came.
pub(crate) fn account(extensions: &Extensions) -> &Arc<Account> {
    extensions
        .get()
        .expect("the listener gives each request its account")
}

impl Account {
    pub(super) fn new(budget: &Arc<Budget>, address: SocketAddr, admission: Admission) -> Arc<Account> {
        Arc::new(Account {
            budget: Arc::clone(budget),
            address,
            admission,
            held: Default::default(),
            owed: AtomicUsize::new(0),
            transferred: AtomicU64::new(0),
            sent_quickly: AtomicUsize::new(0),
            unread: AtomicIsize::new(0),
            listings: Arc::default(),
            last_call: AtomicU64::new(budget.now()),
        })
    }

    /// The budget that the account belongs to.
    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// The client's address. It is always that of the connection, because a header could be forged (CVE-2024-51504).
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Admits a call of the API, which holds `bytes` until it ends.
    pub(crate) fn admit_call(self: &Arc<Self>, share: Share, bytes: usize) -> Result<Charge, Status> {
        if self.admission == Admission::Surplus {
            return Err(Status::resource_exhausted(NO_CONNECTIONS));
        }
        self.last_call.store(self.budget.now(), Relaxed);
        self.reserve_or_refuse(share, bytes)
    }

    /// Admits a request for a page. The first of a connection is never refused, because it may be a probe's.
    pub(crate) fn admit_page(self: &Arc<Self>, bytes: usize) -> Result<Charge, Status> {
        self.last_call.store(self.budget.now(), Relaxed);
        match self.held(Share::Streams) {
            0 => Ok(self.charge(Share::Streams, bytes)),
            _ => self.reserve_or_refuse(Share::Streams, bytes),
        }
    }

    /// Takes memory if it is free now.
    pub(crate) fn try_reserve(self: &Arc<Self>, share: Share, bytes: usize) -> Option<Charge> {
        let is_taken = self.budget.pool(share).try_take(bytes, self.class(share, bytes));
        is_taken.then(|| Charge::taken(Arc::clone(self), share, bytes))
    }

    /// Takes memory that only saves time, if half of the share stays free for those who need it.
    pub(crate) fn try_reserve_extra(self: &Arc<Self>, share: Share, bytes: usize) -> Option<Charge> {
        let pool = self.budget.pool(share);
        (pool.used() + bytes <= pool.limit() / 2).then(|| self.try_reserve(share, bytes))?
    }

    /// As [`Self::try_reserve`], with the error for the client. Refusals are counted and logged.
    pub(crate) fn reserve_or_refuse(self: &Arc<Self>, share: Share, bytes: usize) -> Result<Charge, Status> {
        self.try_reserve(share, bytes).ok_or_else(|| self.refusal(share))
    }

    /// Waits for memory. The wait ends when other clients have read their responses, or have been disconnected.
    pub(crate) async fn reserve(self: &Arc<Self>, share: Share, bytes: usize) -> Charge {
        if let Some(charge) = self.try_reserve(share, bytes) {
            return charge;
        }
        let (granted, charge) = oneshot::channel();
        let waiter = Waiter {
            account: Arc::clone(self),
            share,
            bytes,
            granted,
        };
        self.budget.pool(share).enqueue(waiter, self.class(share, bytes));
        charge.await.expect("a waiter is dropped only after its receiver")
    }

    /// Waits for the memory of a request, of which the client can send `early_bytes` meanwhile.
    pub(crate) async fn reserve_request(
        self: Arc<Self>,
        bytes: usize,
        early_bytes: usize,
    ) -> Result<Charge, Status> {
        if let Some(charge) = self.try_reserve(Share::Requests, bytes) {
            return Ok(charge);
        }
        let refusal = || self.refusal(Share::Requests);
        let _waiting = self
            .try_reserve(Share::Streams, early_bytes)
            .ok_or_else(refusal)?;
        // Slow senders may hold the share for long, and a client without a deadline must not wait for ever.
        let reserved = tokio::time::timeout(REQUEST_TIMEOUT, self.reserve(Share::Requests, bytes));
        Box::pin(reserved).await.map_err(|_elapsed| refusal())
    }

    /// Counts memory that exists already, even beyond the limit.
    pub(crate) fn charge(self: &Arc<Self>, share: Share, bytes: usize) -> Charge {
        self.budget.pool(share).force(bytes);
        Charge::taken(Arc::clone(self), share, bytes)
    }

    /// The share for the next response.
    pub(crate) fn response_share(&self) -> Share {
        match self.sent_quickly.load(Relaxed) >= PROOF_OF_SPEED {
            true => Share::FastResponses,
            false => Share::Responses,
        }
    }

    /// Counts a piece of a response that exists already, until it is sent.
    pub(crate) fn charge_response(self: &Arc<Self>, piece: Bytes) -> Bytes {
        let bytes = piece.len();
        self.charge(self.response_share(), bytes).until_sent(piece, bytes)
    }

    /// Marks the account as one that keeps history, until the returned value is dropped.
    pub(crate) fn keep_history(&self) -> Arc<()> {
        Arc::clone(&self.listings)
    }

    /// Notes bytes that were written to the socket.
    pub(crate) fn note_sent(&self, bytes: usize) {
        self.transferred.fetch_add(bytes as u64, Relaxed);
        if self.sent_quickly.load(Relaxed) < PROOF_OF_SPEED {
            self.sent_quickly.fetch_add(bytes, Relaxed);
        }
    }

    /// Notes bytes that were read from the socket.
    pub(crate) fn note_received(&self, bytes: usize) {
        self.transferred.fetch_add(bytes as u64, Relaxed);
        self.unread.fetch_add(bytes.cast_signed(), Relaxed);
    }

    /// Notes bytes that a call has taken from the buffers of the HTTP library.
    pub(crate) fn note_read(&self, bytes: usize) {
        self.unread.fetch_sub(bytes.cast_signed(), Relaxed);
    }

    /// True if a call or a request for a page is open, or its response is not sent yet.
    pub(crate) fn is_busy(&self) -> bool {
        self.held(Share::Calls) + self.held(Share::Streams) + self.owed() > 0
    }

    pub(super) fn keeps_history(&self) -> bool {
        Arc::strong_count(&self.listings) > 1
    }

    pub(super) fn unread(&self) -> usize {
        self.unread.load(Relaxed).max(0).cast_unsigned()
    }

    pub(super) fn reset_unread(&self) {
        self.unread.store(0, Relaxed);
    }

    pub(super) fn note_slow(&self) {
        self.sent_quickly.store(0, Relaxed);
    }

    pub(super) fn admission(&self) -> Admission {
        self.admission
    }

    pub(super) fn held(&self, share: Share) -> usize {
        self.held[share as usize].load(Relaxed)
    }

    pub(super) fn owed(&self) -> usize {
        self.owed.load(Relaxed)
    }

    pub(super) fn transferred(&self) -> u64 {
        self.transferred.load(Relaxed)
    }

    pub(super) fn last_call(&self) -> u64 {
        self.last_call.load(Relaxed)
    }

    fn class(&self, share: Share, bytes: usize) -> SizeClass {
        match self.held(share) + bytes <= SMALL_HOLDING {
            true => SizeClass::Small,
            false => SizeClass::Large,
        }
    }

    fn refusal(&self, share: Share) -> Status {
        let pool = self.budget.pool(share);
        pool.refusals.inc();
        if self.budget.may_log(share.name()) {
            tracing::warn!(
                client = %self.address,
                client_bytes = self.held(share),
                used_bytes = pool.used(),
                limit_bytes = pool.limit(),
                "rejected client request because the \"{}\" memory pool is full; stop the client that uses \
                 the most memory (see the quorate_client_address_memory_bytes metric), or give this member \
                 more memory",
                share.name()
            );
        }
        match share {
            Share::Streams => Status::resource_exhausted(NO_STREAMS),
            // Clients know this text, and try again later.
            Share::Calls | Share::Requests | Share::Responses | Share::FastResponses => {
                EtcdError::RequestTooManyRequests.into()
            }
        }
    }
}

impl Charge {
    /// The charge for bytes that were taken from the pool.
    pub(super) fn taken(account: Arc<Account>, share: Share, bytes: usize) -> Charge {
        account.held[share as usize].fetch_add(bytes, Relaxed);
        Charge {
            account,
            share,
            bytes,
            owed: 0,
        }
    }

    /// The account that is charged.
    pub(crate) fn account(&self) -> &Arc<Account> {
        &self.account
    }

    /// The charged bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Corrects the charge to the memory that exists, even beyond the limit.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        let pool = self.account.budget.pool(self.share);
        let held = &self.account.held[self.share as usize];
        if bytes > before {
            pool.force(bytes - before);
            held.fetch_add(bytes - before, Relaxed);
        } else if bytes < before {
            held.fetch_sub(before - bytes, Relaxed);
            pool.give_back(before - bytes);
        }
    }

    /// Adds another charge of the same account and share to this one.
    pub(crate) fn absorb(&mut self, mut other: Charge) {
        assert_eq!(self.share, other.share, "each charge is given back to one share");
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Adds bytes to the charge if its share has room for them. See [`Account::reserve_or_refuse`].
    pub(crate) fn grow_or_refuse(&mut self, bytes: usize) -> Result<(), Status> {
        self.absorb(self.account.reserve_or_refuse(self.share, bytes)?);
        Ok(())
    }

    /// Sets the bytes that the client has to read or send before this memory can be let go.
    pub(crate) fn set_owed(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.owed, bytes);
        if bytes != before {
            // The difference wraps around, and so does the sum.
            self.account.owed.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }

    /// Makes the charge last as long as a piece of a response, which takes `memory` bytes.
    pub(crate) fn until_sent(mut self, piece: impl AsRef<[u8]> + Send + 'static, memory: usize) -> Bytes {
        self.resize(memory + PIECE_OVERHEAD);
        self.set_owed(piece.as_ref().len());
        Bytes::from_owner(Unsent { piece, _charge: self })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set_owed(0);
        self.resize(0);
    }
}

struct Unsent<T> {
    piece: T,
    _charge: Charge,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Unsent<T> {
    fn as_ref(&self) -> &[u8] {
        self.piece.as_ref()
    }
}

/// The most bytes of a share with which an account may use its last quarter.
pub(super) const SMALL_HOLDING: usize = 48 << 10;
/// More than the buffers on the way hold, so that the client itself has read some of it.
const PROOF_OF_SPEED: usize = 4 << 20;
/// The memory of a frame in the queues of the HTTP library.
const PIECE_OVERHEAD: usize = 384;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const NO_STREAMS: &str = "quorate: this member has reached its memory limit for streams, watchers and \
     waiting requests; close unused streams or watchers, use another member, or give this member more \
     memory";
const NO_CONNECTIONS: &str = "quorate: too many client connections; close unused connections, use another \
     member, or increase this member's memory or open file limit (ulimit -n)";
