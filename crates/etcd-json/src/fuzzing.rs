//! The translation between JSON and protobuf, for the fuzz targets.

use bytes::Bytes;
use prost_reflect::{DescriptorPool, MessageDescriptor};
use quorate_etcd_api::DESCRIPTOR_SET;
use tonic::Status;

use crate::documents::JsonObjects;
use crate::json::MessageType;

/// All message types of the API.
pub struct Gateway(Vec<(MessageDescriptor, MessageType)>);

impl Gateway {
    /// Creates the translators for all message types.
    #[must_use]
    pub fn new() -> Gateway {
        let pool = DescriptorPool::decode(DESCRIPTOR_SET).expect("the descriptor set is checked in");
        let messages = pool
            .all_messages()
            .map(|message| (message.clone(), MessageType::of(message)));
        Gateway(messages.collect())
    }

    /// The number of message types.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The descriptor of the message type with this index.
    #[must_use]
    pub fn descriptor(&self, index: usize) -> MessageDescriptor {
        self.0[index].0.clone()
    }

    /// Parses JSON into a message of the type with this index, and encodes it as protobuf.
    ///
    /// # Errors
    /// The status that the client would get.
    pub fn read(&self, index: usize, json: &[u8]) -> Result<Bytes, Status> {
        Ok(self.0[index].1.read(json)?)
    }

    /// Converts an encoded message of the type with this index to JSON.
    ///
    /// # Errors
    /// The status that the client would get.
    pub fn write(&self, index: usize, message: Bytes) -> Result<Vec<u8>, Status> {
        let mut json = Vec::new();
        self.0[index].1.write(message, &mut json)?;
        Ok(json)
    }
}

impl Default for Gateway {
    fn default() -> Gateway {
        Gateway::new()
    }
}

/// Splits a body that arrives in these parts into objects of at most `max_bytes`. Also returns the error that
/// stopped it, if there was one.
#[must_use]
pub fn cut<'a>(pieces: impl IntoIterator<Item = &'a [u8]>, max_bytes: usize) -> (Vec<Bytes>, Option<Status>) {
    let mut documents = JsonObjects::new(max_bytes);
    let mut found = Vec::new();
    for piece in pieces {
        documents.push(piece);
        loop {
            match documents.next_object() {
                Ok(Some(document)) => found.push(document),
                Ok(None) => break,
                Err(error) => return (found, Some(error.into())),
            }
        }
    }
    let end = documents.end();
    (found, end.err().map(Status::from))
}
