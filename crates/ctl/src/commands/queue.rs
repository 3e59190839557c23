//! Queues for locks and elections: the key that was created first is at the head.
//!
//! Each client has a key below the queue's name, attached to a lease of its own, so that one that dies leaves
//! the queue. This is the recipe of etcd's clients: they can wait in the same queue.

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
use std::future::Future;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// A lease that keeps a client's positions in queues. It is renewed while the client waits or works.
pub(super) struct Session<'a> {
    client: &'a Client,
    pub(super) lease: i64,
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
        let lease = lease::grant(client, ttl).await?.id;
        Ok(Self { client, lease })
    }

    /// Does some work while the lease is renewed.
    ///
    /// # Errors
    ///
    /// The failure of the work, or the message `lost` if the lease is lost before the work is done.
    pub(super) async fn run_while_renewing<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
        lost: &str,
    ) -> Result<T, Failure> {
        tokio::select! {
            done = work => done,
            renewed = self.lost() => {
                renewed?;
                Err(Failure::error(lost))
            }
        }
    }

    /// Renews the lease until it is lost.
    ///
    /// # Errors
    ///
    /// If a renewal is refused.
    pub(super) async fn lost(&self) -> Result<(), Failure> {
        lease::keep_alive(self.client, self.lease, |_| Ok(())).await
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
    /// If the server refuses it.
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
        let mut revision = entered.header.map_or(0, |header| header.revision);
        loop {
            // Each client waits only for the key just before its own, so that the end of one lock does not
            // wake all.
            let earlier = self.latest_before(&prefix, own).await?;
            let at = earlier.header.map_or(0, |header| header.revision);
            revision = revision.max(at);
            match earlier.kvs.first() {
                None => return Ok(Head { key, revision }),
                Some(other) => gone(self.client, other.key.clone(), at).await?,
            }
        }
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
    /// The revision at which it was seen at the head.
    pub(super) revision: i64,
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
