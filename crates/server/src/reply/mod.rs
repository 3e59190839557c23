//! Responses on their way from a service to a connection (ADR 0040).
//!
//! - Memory is reserved before a response is encoded, and stays charged until its bytes have been written.
//! - A long response is one gRPC message like any other. Its length is computed from the index, and its keys are
//!   read in pieces as the client takes them: see `layout` and `pieces`.
//! - Reading files and compressing are left to other threads. Several of them work `ahead` of a quick client.

mod ahead;
mod body;
mod events;
mod gzip;
mod layout;
mod pieces;

use std::sync::Arc;

use prost::Message;
use quorate_etcd_api::etcdserverpb as pb;
use quorate_etcd_api::etcdserverpb::response_op::Response as Outline;
use quorate_kv::{Event, Listing, Reader};
use tonic::Status;

use crate::budget::{Account, Charge};
use crate::node::Node;
pub(crate) use body::{Encoding, Replier, charged, prefix};
pub(crate) use events::EventBatch;
use layout::Draft;
pub(crate) use layout::Origin;
use pieces::LongMessage;

/// A message of any type that waits to be encoded.
pub(crate) struct Reply {
    content: Content,
    /// The memory of the message before it is encoded.
    charge: Option<Charge>,
}

enum Content {
    Whole(Box<dyn AnyMessage>),
    Long(Box<Draft>),
    /// Several messages of a stream.
    Batch(Box<EventBatch>),
}

/// The keys that a response to a range, a put, a deletion or a transaction lacks.
pub(crate) struct Unread {
    /// Each with the number of its operation in the response.
    pub(crate) listings: Vec<(usize, Listing)>,
    /// A reader that is at least as new as the listings, if one is at hand.
    pub(crate) reader: Option<Reader>,
    pub(crate) origin: Origin,
}

/// A response of the service for keys that may lack some of them.
pub(crate) struct Partial<M> {
    pub(crate) message: M,
    pub(crate) unread: Option<Box<Unread>>,
    pub(crate) charge: Option<Charge>,
}

impl Reply {
    /// A response of a watch, whose `events` are not in `head` yet.
    pub(crate) fn events(head: &pb::WatchResponse, events: Vec<Arc<Event>>, prev_kv: bool) -> Reply {
        Reply {
            content: Content::Long(Box::new(Draft::events(head, events, prev_kv))),
            charge: None,
        }
    }

    /// Several small responses of a watch.
    pub(crate) fn batch(batch: EventBatch) -> Reply {
        Reply {
            content: Content::Batch(Box::new(batch)),
            charge: None,
        }
    }

    /// Keeps a charge until the message is encoded.
    pub(crate) fn holding(self, charge: Option<Charge>) -> Reply {
        Reply { charge, ..self }
    }
}

impl<M: Message + 'static> From<M> for Reply {
    fn from(message: M) -> Reply {
        Reply {
            content: Content::Whole(Box::new(message)),
            charge: None,
        }
    }
}

impl<M: Operation> From<Partial<M>> for Reply {
    fn from(partial: Partial<M>) -> Reply {
        let message = partial.message;
        let charge = partial.charge;
        let content = match partial.unread {
            None => Content::Whole(Box::new(message)),
            Some(unread) => Content::Long(Box::new(Draft::Keys(message.into_outline(), *unread))),
        };
        Reply { content, charge }
    }
}

impl<M: Operation> Partial<M> {
    pub(crate) fn new(message: M, unread: Option<Box<Unread>>, charge: Option<Charge>) -> Self {
        Self {
            message,
            unread,
            charge,
        }
    }

    /// Reads the missing keys. Only for responses that are known to have few of them.
    pub(crate) async fn whole(self, node: &Arc<Node>, account: &Arc<Account>) -> Result<M, Status> {
        let Some(unread) = self.unread else {
            return Ok(self.message);
        };
        let draft = Draft::Keys(self.message.into_outline(), *unread);
        let bytes = Box::pin(LongMessage::new(node, account, draft).collect()).await?;
        M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The response to an operation of a transaction, or to the same request alone.
pub(crate) trait Operation: Message + Default + 'static {
    fn into_outline(self) -> Outline;
}

macro_rules! operations {
    ($($message:ident => $variant:ident),*) => {$(
        impl Operation for pb::$message {
            fn into_outline(self) -> Outline {
                Outline::$variant(self)
            }
        }
    )*};
}

operations!(RangeResponse => ResponseRange, PutResponse => ResponsePut, DeleteRangeResponse => ResponseDeleteRange, TxnResponse => ResponseTxn);

/// The encoding of a message, which [`Message`] does not offer on a trait object.
trait AnyMessage: Message {
    fn append_to(&self, bytes: &mut Vec<u8>);
}

impl<M: Message> AnyMessage for M {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.encode_raw(bytes);
    }
}
