//! Reads a range at one revision, a part at a time.

use crate::args::Keys;
use crate::connection::{Client, Idempotency, kv};
use crate::failure::Failure;
use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::{RangeRequest, RangeStreamResponse};
use quorate_etcd_api::mvccpb::KeyValue;
use std::collections::VecDeque;
use tonic::{Code, Response, Streaming};

/// A position in a range.
pub(super) struct Scan {
    /// A connection of its own: a stream that waits to be read would use up the window of a shared one.
    client: Client,
    source: Source,
    part: VecDeque<KeyValue>,
}

enum Source {
    Stream(Box<Streaming<RangeStreamResponse>>),
    /// The next request to a server without `RangeStream`. This is slower, because each answer counts the rest.
    Pages(RangeRequest),
    Ended,
}

impl Scan {
    pub(super) async fn open(client: &Client, keys: &Keys, revision: i64) -> Result<Scan, Failure> {
        let client = client.at(client.endpoints())?;
        let request = RangeRequest {
            key: keys.key.clone(),
            range_end: keys.range_end.clone(),
            revision,
            ..RangeRequest::default()
        };
        let open = async |service| match kv(service).range_stream(request.clone()).await {
            Err(status) if status.code() == Code::Unimplemented => {
                Ok(Response::new(Source::Pages(RangeRequest {
                    limit: PAGE_KEYS,
                    ..request.clone()
                })))
            }
            opened => Ok(opened?.map(|stream| Source::Stream(Box::new(stream)))),
        };
        let source = client.ask(Idempotency::Idempotent, open).await?;
        Ok(Scan {
            client,
            source,
            part: VecDeque::new(),
        })
    }

    /// The next key, or `None` at the end.
    pub(super) async fn peek(&mut self) -> Result<Option<Bytes>, Failure> {
        while self.part.is_empty() {
            match &mut self.source {
                Source::Ended => break,
                Source::Stream(stream) => {
                    let part = tokio::time::timeout(self.client.command_timeout(), stream.message()).await;
                    match part.map_err(|_| Failure::deadline())?? {
                        Some(part) => self.part = part.range_response.unwrap_or_default().kvs.into(),
                        None => self.source = Source::Ended,
                    }
                }
                Source::Pages(request) => {
                    let read = async |service| kv(service).range(request.clone()).await;
                    let page = self.client.ask(Idempotency::Idempotent, read).await?;
                    match page.kvs.last().filter(|_| page.more) {
                        Some(last) => request.key = after(&last.key),
                        None => self.source = Source::Ended,
                    }
                    self.part = page.kvs.into();
                }
            }
        }
        Ok(self.part.front().map(|kv| kv.key.clone()))
    }

    /// Takes `key` if it is the next one. The value is copied, so that it does not keep its whole part in memory.
    pub(super) fn take(&mut self, key: &Bytes) -> Option<KeyValue> {
        self.part.front().filter(|kv| kv.key == key)?;
        let kv = self.part.pop_front()?;
        Some(KeyValue {
            key: key.clone(),
            value: Bytes::copy_from_slice(&kv.value),
            ..kv
        })
    }
}

/// The smallest key after `key`.
pub(super) fn after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

const PAGE_KEYS: i64 = 500;
