//! The part of etcd's API that an undo uses.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_etcd_api::mvccpb::KeyValue;
use tonic::Status;

/// A cluster, as one user sees it. The methods return the server's errors with their messages unchanged.
pub trait Store {
    /// A read of many keys that is under way.
    type Scan: Scan;

    /// Begins to read a range in parts.
    fn scan(&self, request: RangeRequest) -> impl Future<Output = Result<Self::Scan, Status>>;

    /// Reads one key.
    fn range(&self, request: RangeRequest) -> impl Future<Output = Result<RangeResponse, Status>>;

    /// Sends a transaction, at most once.
    fn txn(&self, request: TxnRequest) -> impl Future<Output = Result<TxnResponse, Status>>;

    /// True if the lease has not ended.
    fn is_lease_alive(&self, id: i64) -> impl Future<Output = Result<bool, Status>>;
}

/// A read of many keys, in their order.
pub trait Scan {
    /// The next keys, or `None` at the end.
    fn next_part(&mut self) -> impl Future<Output = Result<Option<Vec<KeyValue>>, Status>>;
}

/// A position in a scan.
pub(crate) struct Cursor<S> {
    /// `None` after the last part.
    scan: Option<S>,
    part: VecDeque<KeyValue>,
}

impl<S: Scan> Cursor<S> {
    pub(crate) fn new(scan: S) -> Self {
        let (scan, part) = (Some(scan), VecDeque::new());
        Cursor { scan, part }
    }

    pub(crate) fn over(keys: &[KeyValue]) -> Self {
        Cursor {
            scan: None,
            part: keys.iter().cloned().collect(),
        }
    }

    /// The next key, or `None` at the end.
    pub(crate) async fn peek(&mut self) -> Result<Option<Bytes>, Status> {
        while self.part.is_empty()
            && let Some(scan) = &mut self.scan
        {
            match scan.next_part().await? {
                Some(part) => self.part = part.into(),
                None => self.scan = None,
            }
        }
        Ok(self.part.front().map(|kv| kv.key.clone()))
    }

    /// Skips the keys before `key`, and takes `key` if the scan has it.
    pub(crate) async fn seek(&mut self, key: &Bytes) -> Result<Option<KeyValue>, Status> {
        while self.peek().await?.is_some_and(|next| next < *key) {
            self.part.pop_front();
        }
        Ok(self.take(key))
    }

    /// Takes `key` if it is the next one.
    pub(crate) fn take(&mut self, key: &Bytes) -> Option<KeyValue> {
        self.part.pop_front_if(|kv| kv.key == key)
    }
}

/// A key as it was at a revision.
pub(crate) async fn get(store: &impl Store, key: &Bytes, revision: i64) -> Result<Option<KeyValue>, Status> {
    let request = RangeRequest {
        key: key.clone(),
        revision,
        ..RangeRequest::default()
    };
    Ok(store.range(request).await?.kvs.pop())
}

/// The same error with another message.
pub(crate) fn reword(status: &Status, message: String) -> Status {
    Status::new(status.code(), message)
}
