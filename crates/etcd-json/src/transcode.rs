//! Turns the body of a gRPC response into JSON as it arrives, so that no long message is ever whole in memory.
//!
//! The fields that are complete are translated together, as a message that has only them, and the texts are joined.
//! A field that is a message and not complete yet is entered. This relies on the order in which this server encodes
//! fields: those with the same number follow each other.

use bytes::{Buf, Bytes, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use crate::json::{JsonError, MessageType};

/// The translation of the messages of one response.
pub struct Transcoder {
    message: MessageDescriptor,
    /// The text before and after each message.
    wrapping: (&'static str, &'static str),
    unread: BytesMut,
    /// The messages that have begun, the outermost first.
    open: Vec<Object>,
}

struct Object {
    message: MessageDescriptor,
    /// The bytes of the message that have not been translated.
    left: usize,
    /// The field that was written last. If it is a list, its bracket is open.
    last: Option<FieldDescriptor>,
}

/// The beginning of a field.
struct Head {
    number: u32,
    bytes: usize,
    /// The bytes of the whole field.
    field_bytes: usize,
}

impl Transcoder {
    /// Begins a response of such messages. `wrapping` is the text before and after each.
    pub fn new(message: &MessageType, wrapping: (&'static str, &'static str)) -> Transcoder {
        Transcoder {
            message: message.descriptor().clone(),
            wrapping,
            unread: BytesMut::new(),
            open: Vec::new(),
        }
    }

    /// Takes the next bytes of the body.
    pub fn push(&mut self, piece: &[u8]) {
        self.unread.extend_from_slice(piece);
    }

    /// The number of bytes that wait to be translated.
    pub fn unread(&self) -> usize {
        self.unread.len()
    }

    /// True if a message has begun and not ended.
    pub fn is_within_message(&self) -> bool {
        !self.open.is_empty()
    }

    /// Translates as much as has arrived, up to the end of one message.
    pub fn translate(&mut self) -> Result<Vec<u8>, JsonError> {
        let mut json = Vec::new();
        while self.step(&mut json)? && self.is_within_message() {}
        if self.is_within_message() || self.unread.is_empty() {
            // The buffer may have held a large piece.
            self.unread = BytesMut::from(&self.unread[..]);
        }
        Ok(json)
    }

    /// Returns false if more bytes are needed.
    fn step(&mut self, json: &mut Vec<u8>) -> Result<bool, JsonError> {
        let Some(object) = self.open.last_mut() else {
            if self.unread.len() < PREFIX {
                return Ok(false);
            }
            self.unread.advance(1);
            let length = self.unread.get_u32() as usize;
            json.extend_from_slice(self.wrapping.0.as_bytes());
            self.open.push(Object::begin(self.message.clone(), length, json));
            return Ok(true);
        };
        if object.left == 0 {
            object.end(json);
            self.open.pop();
            if self.open.is_empty() {
                json.extend_from_slice(self.wrapping.1.as_bytes());
            }
            return Ok(true);
        }
        let arrived = &self.unread[..object.left.min(self.unread.len())];
        let Some(head) = Head::of(arrived) else {
            return Ok(false);
        };
        let field = object.message.get_field(head.number);
        let field = field
            .ok_or_else(|| JsonError::Unwritable(format!("unknown protobuf field number {}", head.number)))?;
        let complete = run_bytes(arrived, head.number);
        if complete > 0 {
            object.left -= complete;
            object.write(field, self.unread.split_to(complete).freeze(), json)?;
        } else if let (Kind::Message(inner), Some(left)) =
            (field.kind(), object.left.checked_sub(head.field_bytes))
        {
            object.left = left;
            object.begin_value(field, json);
            self.unread.advance(head.bytes);
            self.open
                .push(Object::begin(inner, head.field_bytes - head.bytes, json));
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

impl Object {
    fn begin(message: MessageDescriptor, left: usize, json: &mut Vec<u8>) -> Object {
        json.push(b'{');
        Object {
            message,
            left,
            last: None,
        }
    }

    /// Writes complete values of one field.
    fn write(&mut self, field: FieldDescriptor, encoded: Bytes, json: &mut Vec<u8>) -> Result<(), JsonError> {
        let mut alone = Vec::new();
        MessageType::of(self.message.clone()).write(encoded, &mut alone)?;
        // It is `{"name":value}` or `{"name":[values]}`, or `{}` for a default.
        let brackets = usize::from(field.is_list());
        let start = r#"{"":"#.len() + field.name().len() + brackets;
        if let Some(values) = alone.get(start..alone.len() - 1 - brackets) {
            self.begin_value(field, json);
            json.extend_from_slice(values);
        }
        Ok(())
    }

    /// Writes what comes before a value of this field.
    fn begin_value(&mut self, field: FieldDescriptor, json: &mut Vec<u8>) {
        match &self.last {
            Some(last) if last.number() == field.number() => return json.push(b','),
            Some(last) if last.is_list() => json.extend_from_slice(b"],"),
            Some(_) => json.push(b','),
            None => {}
        }
        let bracket = if field.is_list() { "[" } else { "" };
        json.extend_from_slice(format!("\"{}\":{bracket}", field.name()).as_bytes());
        self.last = Some(field);
    }

    fn end(&self, json: &mut Vec<u8>) {
        json.extend(self.last.as_ref().filter(|last| last.is_list()).map(|_| b']'));
        json.push(b'}');
    }
}

impl Head {
    /// `None` if the beginning is not complete.
    fn of(bytes: &[u8]) -> Option<Head> {
        let mut rest = bytes;
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let content = match wire_type {
            WireType::Varint => decode_varint(&mut rest).map(|_| 0).ok()?,
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let bytes = bytes.len() - rest.len();
        let field_bytes = bytes.checked_add(content)?;
        Some(Head {
            number,
            bytes,
            field_bytes,
        })
    }
}

/// The length of the complete fields with this number at the beginning of `bytes`.
fn run_bytes(bytes: &[u8], number: u32) -> usize {
    let mut length = 0;
    while let Some(head) = Head::of(&bytes[length..])
        && head.number == number
        && head.field_bytes <= bytes.len() - length
    {
        length += head.field_bytes;
    }
    length
}

/// The bytes before each message of gRPC: a flag and the length.
const PREFIX: usize = 5;

#[cfg(test)]
mod tests {
    use prost::Message;
    use prost_reflect::DescriptorPool;
    use quorate_etcd_api::etcdserverpb::response_op::Response;
    use quorate_etcd_api::etcdserverpb::*;
    use quorate_etcd_api::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn the_text_is_that_of_the_whole_message_wherever_the_pieces_end() {
        let kv = |bytes| KeyValue {
            key: "key".into(),
            value: vec![7; bytes].into(),
            lease: -1,
            ..Default::default()
        };
        let range = RangeResponse {
            header: Some(ResponseHeader::default()),
            kvs: vec![kv(0), kv(200), KeyValue::default()],
            more: true,
            count: 300,
        };
        let txn = |responses: Vec<Response>| TxnResponse {
            responses: Vec::from_iter(
                responses
                    .into_iter()
                    .map(|one| ResponseOp { response: Some(one) }),
            ),
            succeeded: true,
            header: None,
        };
        let inner = txn(vec![
            Response::ResponsePut(PutResponse::default()),
            Response::ResponseRange(range.clone()),
        ]);
        let message = txn(vec![Response::ResponseRange(range), Response::ResponseTxn(inner)]).encode_to_vec();
        let pool = DescriptorPool::decode(quorate_etcd_api::DESCRIPTOR_SET).unwrap();
        let shape = MessageType::of(pool.get_message_by_name("etcdserverpb.TxnResponse").unwrap());
        let mut whole = Vec::new();
        shape.write(message.clone().into(), &mut whole).unwrap();
        let expected = format!("<{0}><{{}}><{0}>", String::from_utf8(whole).unwrap());
        let framed = [
            &[0][..],
            &u32::try_from(message.len()).unwrap().to_be_bytes(),
            &message,
        ]
        .concat();
        let body = [&framed[..], &[0; PREFIX], &framed].concat();
        for size in (1..40).chain([250, body.len()]) {
            let (mut transcoder, mut json) = (Transcoder::new(&shape, ("<", ">")), Vec::new());
            for piece in body.chunks(size) {
                transcoder.push(piece);
                while let text @ [_, ..] = &transcoder.translate().unwrap()[..] {
                    json.extend(text);
                }
                assert!(transcoder.unread() < 210, "no more than one value waits");
            }
            assert_eq!(String::from_utf8(json).unwrap(), expected, "in pieces of {size}");
        }
    }
}
