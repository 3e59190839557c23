//! Queues for locks and elections: the key that was created first is at the head.
//!
//! Each client has a key below the queue's name, attached to a lease of its own, so that one that dies leaves
//! the queue. This is the recipe of etcd's clients: they can wait in the same queue.
//!
//! A client is at the head only while its own key exists. It cannot see that during a partition, so it also gives up
//! before its lease can expire, as measured from the last renewal that the cluster confirmed.

use super::lease;
use super::watch::Changes;
use crate::args::Keys;
use crate::connection::{Client, Idempotency, kv};
use crate::failure::Failure;
use bytes::Bytes;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::response_op::Response;
use quorate_etcd_api::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use quorate_etcd_api::mvccpb::event::EventType;
use rustix::time::{ClockId, clock_gettime};
use std::future::Future;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;

/// A lease that keeps a client's positions in queues. It is renewed while the client waits or works.
pub(super) struct Session<'a> {
    client: &'a Client,
    pub(super) lease: i64,
    /// The time before which the lease cannot expire.
    valid_until: watch::Sender<Instant>,
    /// How long before that time the head of a queue gives up.
    pub(super) margin: Duration,
}

/// The signals that ask a process to end.
pub(super) struct Interrupts(Signal, Signal);

impl Interrupts {
    /// Catches the signals. From now on they do not end the process by themselves.
    ///
    /// # Errors
    ///
    /// If the system does not allow it.
    pub(super) fn catch() -> Result<Self, Failure> {
        let caught = |kind| {
            signal(kind).map_err(|error| Failure::error(format!("cannot install signal handlers: {error}")))
        };
        Ok(Self(
            caught(SignalKind::interrupt())?,
            caught(SignalKind::terminate())?,
        ))
    }

    /// Waits for one of the signals.
    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}

impl<'a> Session<'a> {
    /// Begins a session whose lease lives for `ttl` seconds without renewal.
    ///
    /// # Errors
    ///
    /// If the server refuses it.
    pub(super) async fn begin(client: &'a Client, ttl: i64) -> Result<Self, Failure> {
        let requested = Instant::now();
        let granted = lease::grant(client, ttl).await?;
        let ttl = Duration::from_secs(granted.ttl.unsigned_abs());
        Ok(Self {
            client,
            lease: granted.id,
            valid_until: watch::Sender::new(requested + ttl),
            margin: (ttl / 5).min(MAX_MARGIN),
        })
    }

    /// Does some work while the lease is renewed.
    ///
    /// # Errors
    ///
    /// The failure of the work, or [`EXPIRED`] if the lease is lost before the work is done.
    pub(super) async fn run_while_renewing<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let valid_until = *self.valid_until.borrow();
        let renewing = lease::keep_alive(self.client, self.lease, valid_until, |_, valid_until| {
            self.valid_until.send_replace(valid_until);
            Ok(())
        });
        tokio::select! {
            done = work => done,
            renewed = renewing => renewed.and(Err(Failure::error(EXPIRED))),
        }
    }

    /// Does some work while the session is at the head of a queue, and abandons it as soon as that is in doubt.
    ///
    /// # Errors
    ///
    /// The failure of the work, or the reason why it was abandoned.
    pub(super) async fn run_at_head<T>(
        &self,
        head: &Head,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let guarded = async {
            tokio::select! {
                // First, so that no work starts after this process was paused for longer than the TTL.
                biased;
                () = self.unconfirmed() => Err(Failure::error(UNCONFIRMED)),
                failure = self.deleted(head) => Err(failure),
                done = work => done,
            }
        };
        self.run_while_renewing(guarded).await
    }

    /// Waits until the lease could expire within the margin.
    async fn unconfirmed(&self) {
        let mut renewals = self.valid_until.subscribe();
        loop {
            let remaining = renewals
                .borrow_and_update()
                .saturating_duration_since(Instant::now());
            tokio::select! {
                biased;
                _ = renewals.changed() => {}
                () = sleep_across_suspend(remaining.saturating_sub(self.margin)) => return,
            }
        }
    }

    /// Waits until the session's key is deleted, for example because its lease was revoked.
    async fn deleted(&self, head: &Head) -> Failure {
        let mut revision = head.revision;
        loop {
            let watched = gone(self.client, head.key.clone(), revision).await;
            match self.read_own(&head.key, head.created).await {
                Ok(Some(own)) => revision = revision_of(&own),
                Ok(None) => return Failure::error(EXPIRED),
                // The renewals decide whether the cluster has been unreachable for too long.
                Err(_) => sleep(RETRY_PAUSE).await,
            }
            if watched.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Fails unless the session's key still exists. It has then been at the head without interruption.
    ///
    /// # Errors
    ///
    /// Also if the server does not answer.
    pub(super) async fn confirm(&self, head: &Head) -> Result<(), Failure> {
        let own = self.read_own(&head.key, head.created).await?;
        own.map(drop).ok_or_else(|| Failure::error(EXPIRED))
    }

    /// Returns `None` unless the key exists and has this create revision.
    async fn read_own(&self, key: &Bytes, created: i64) -> Result<Option<RangeResponse>, Failure> {
        let own = self.client.range(Keys::one(key.clone()).request()).await?;
        let exists = own.kvs.first().is_some_and(|kv| kv.create_revision == created);
        Ok(exists.then_some(own))
    }

    /// Ends the session: its keys are deleted.
    ///
    /// # Errors
    ///
    /// If the server refuses it. The lease then ends by itself in time.
    pub(super) async fn end(self) -> Result<(), Failure> {
        match lease::revoke(self.client, self.lease).await {
            // An earlier attempt has ended it, and its answer was lost.
            Err(failure) if failure.message() == EtcdError::LeaseNotFound.message() => Ok(()),
            ended => ended,
        }
    }

    /// Writes the session's key into a queue, and waits until it is at the head.
    ///
    /// # Errors
    ///
    /// If the server refuses it, or the key is deleted meanwhile.
    pub(super) async fn enter_queue(&self, queue: &[u8], value: Bytes) -> Result<Head, Failure> {
        let prefix = prefix(queue);
        let key: Bytes = [&prefix, format!("{:x}", self.lease).as_bytes()].concat().into();
        let request = enter(key.clone(), value, self.lease);
        // Entering again with the same key changes nothing, so it may be sent again like a read.
        let txn = async |service| kv(service).txn(request.clone()).await;
        let entered = self.client.ask(Idempotency::Idempotent, txn).await?;
        let own = created(&entered).ok_or_else(|| {
            Failure::error(
                "the server's response does not include the create revision of the lock or election key",
            )
        })?;
        // Each client waits only for the key just before its own, so that the end of one lock does not wake all.
        while let earlier = self.latest_before(&prefix, own).await?
            && let Some(other) = earlier.kvs.first()
        {
            gone(self.client, other.key.clone(), revision_of(&earlier)).await?;
        }

        // A renewal that was delayed during the wait is no reason to give up yet.
        let mut renewals = self.valid_until.subscribe();
        let has_time = |valid_until: &Instant| Instant::now() + 2 * self.margin < *valid_until;
        renewals
            .wait_for(has_time)
            .await
            .map(drop)
            .expect("the session owns the sender");

        // The queue before this key is also empty if the key itself has expired.
        let response = self
            .read_own(&key, own)
            .await?
            .ok_or_else(|| Failure::error(EXPIRED))?;
        Ok(Head {
            key,
            created: own,
            revision: revision_of(&response),
            response,
        })
    }

    async fn latest_before(&self, prefix: &[u8], own: i64) -> Result<RangeResponse, Failure> {
        let request = RangeRequest {
            limit: 1,
            sort_order: SortOrder::Descend.into(),
            sort_target: SortTarget::Create.into(),
            max_create_revision: own - 1,
            keys_only: true,
            ..Keys::prefixed(prefix.to_vec()).request()
        };
        self.client.range(request).await
    }
}

/// Our key, at the head of its queue.
pub(super) struct Head {
    pub(super) key: Bytes,
    created: i64,
    /// The revision at which it was seen at the head.
    pub(super) revision: i64,
    /// The key as it was read at that revision.
    pub(super) response: RangeResponse,
}

/// The revision at which a read was served.
pub(super) fn revision_of(response: &RangeResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

/// The prefix of the keys of a queue.
pub(super) fn prefix(queue: &[u8]) -> Vec<u8> {
    [queue, b"/"].concat()
}

/// The transaction that creates a key, or reads it if it exists.
fn enter(key: Bytes, value: Bytes, lease: i64) -> TxnRequest {
    let operation = |request| {
        vec![RequestOp {
            request: Some(request),
        }]
    };
    TxnRequest {
        compare: vec![Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Create.into(),
            key: key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::CreateRevision(0)),
        }],
        success: operation(Request::RequestPut(PutRequest {
            key: key.clone(),
            value,
            lease,
            ..PutRequest::default()
        })),
        failure: operation(Request::RequestRange(Keys::one(key).request())),
    }
}

/// The revision at which the key of [`enter`] was created.
fn created(entered: &TxnResponse) -> Option<i64> {
    match entered.responses.first()?.response.as_ref()? {
        Response::ResponsePut(_) => entered.header.as_ref().map(|header| header.revision),
        Response::ResponseRange(range) => range.kvs.first().map(|kv| kv.create_revision),
        Response::ResponseDeleteRange(_) | Response::ResponseTxn(_) => None,
    }
}

/// Waits until a key that existed at `revision` is deleted, or the watch is lost: the caller must look again.
async fn gone(client: &Client, key: Bytes, revision: i64) -> Result<(), Failure> {
    let Some(mut changes) = Changes::of(client, Keys::one(key), revision + 1).await? else {
        return Ok(());
    };
    while let Some(response) = changes.next().await? {
        let is_delete = |event: &quorate_etcd_api::mvccpb::Event| event.r#type() == EventType::Delete;
        if response.events.iter().any(is_delete) {
            return Ok(());
        }
    }
    Ok(())
}

/// Unlike `sleep`, this counts the time for which the machine is suspended, as the lease does.
async fn sleep_across_suspend(time: Duration) {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    let now = || Duration::try_from(clock_gettime(clock)).unwrap_or_default();
    let deadline = now() + time;
    while now() < deadline {
        sleep(deadline.saturating_sub(now()).min(SUSPEND_POLL)).await;
    }
}

const SUSPEND_POLL: Duration = Duration::from_millis(100);
/// etcdctl has the same words.
const EXPIRED: &str = "session is expired";
const UNCONFIRMED: &str = "session is expired: the cluster has not confirmed a renewal of its lease in time";
const MAX_MARGIN: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
