//! The first key of a call, found in the beginning of its request without decoding it. Values are never shown.

use std::fmt::Write;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use crate::usage::Operation;

/// The form of a method's request, as far as its keys are concerned.
#[derive(Clone, Copy)]
pub(crate) enum RequestForm {
    Range,
    Put,
    Delete,
    Txn,
    /// The request begins with the name of a lock or an election.
    Named,
    Keyless,
}

impl RequestForm {
    /// The form of the method with this path.
    pub(crate) fn of(path: &str) -> RequestForm {
        match path {
            "/etcdserverpb.KV/Range" | "/etcdserverpb.KV/RangeStream" => RequestForm::Range,
            "/etcdserverpb.KV/Put" => RequestForm::Put,
            "/etcdserverpb.KV/DeleteRange" => RequestForm::Delete,
            "/etcdserverpb.KV/Txn" => RequestForm::Txn,
            "/v3lockpb.Lock/Lock" | "/v3lockpb.Lock/Unlock" | "/v3electionpb.Election/Campaign" => {
                RequestForm::Named
            }
            _ => RequestForm::Keyless,
        }
    }

    /// The effect of a request on keys, and its first key.
    #[inline]
    pub(super) fn examine(self, message: &[u8]) -> (Operation, Option<&[u8]>) {
        match self {
            RequestForm::Range => (Operation::Read, field(message, 1)),
            RequestForm::Put | RequestForm::Delete => (Operation::Write, field(message, 1)),
            RequestForm::Txn => examine_txn(message),
            RequestForm::Named => (Operation::Other, field(message, 1)),
            RequestForm::Keyless => (Operation::Other, None),
        }
    }

    /// The first key or range of a request as text.
    pub(super) fn keys(self, message: &[u8]) -> Option<String> {
        let mut text = shown(self.examine(message).1?);
        if let (RequestForm::Range | RequestForm::Delete, Some(end)) = (self, field(message, 2)) {
            let _infallible = write!(text, " to {}", shown(end));
        }
        Some(text)
    }
}

/// A transaction reads if its first operations are all ranges. Its key is that of its first write, or else its first.
fn examine_txn(mut message: &[u8]) -> (Operation, Option<&[u8]>) {
    let (mut first, mut effect) = (None, Operation::Write);
    for _ in 0..EXAMINED_FIELDS {
        match next_field(&mut message) {
            Some((1, compare)) => first = first.or_else(|| field(compare, 3)),
            Some((_, mut operation)) => match next_field(&mut operation) {
                Some((1, range)) => (first, effect) = (first.or_else(|| field(range, 1)), Operation::Read),
                Some((2 | 3, write)) => return (Operation::Write, field(write, 1).or(first)),
                Some(_) | None => return (Operation::Write, first),
            },
            None => break,
        }
    }
    (effect, first)
}

/// The bytes of the first field with this number, as far as they are there.
#[inline]
fn field(mut message: &[u8], wanted: u32) -> Option<&[u8]> {
    let mut fields = std::iter::from_fn(|| next_field(&mut message)).take(EXAMINED_FIELDS);
    fields
        .find(|(number, _)| *number == wanted)
        .map(|(_, bytes)| bytes)
}

/// Takes the next field of bytes from a message.
#[inline]
fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    for _ in 0..EXAMINED_FIELDS {
        if message.is_empty() {
            break;
        }
        let (number, wire_type) = decode_key(message).ok()?;
        if wire_type == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(message).ok()?).ok()?;
            return Some((number, message.split_off(..length.min(message.len()))?));
        }
        skip_field(wire_type, number, message, DecodeContext::default()).ok()?;
    }
    None
}

/// A key with its bytes escaped, so that nobody can forge a line of the log.
fn shown(key: &[u8]) -> String {
    match key.split_at_checked(MAX_KEY_BYTES) {
        Some((start, [_, ..])) => format!("{}...", start.escape_ascii()),
        Some(_) | None => key.escape_ascii().to_string(),
    }
}

const MAX_KEY_BYTES: usize = 256;
/// Bounds the work for any request.
const EXAMINED_FIELDS: usize = 16;

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_etcd_api::etcdserverpb::*;

    use super::*;

    #[test]
    fn a_key_is_found_in_any_beginning_of_a_request_and_no_value_is() {
        let put = PutRequest {
            key: "a\n".into(),
            value: "secret".into(),
            ..Default::default()
        };
        let request = Some(request_op::Request::RequestPut(put.clone()));
        let txn = TxnRequest {
            failure: vec![RequestOp { request }],
            ..Default::default()
        };
        let range = RangeRequest {
            key: "a".into(),
            range_end: "b".into(),
            ..Default::default()
        };
        for (method, message, expected) in [
            ("Put", put.encode_to_vec(), "a\\n"),
            ("Txn", txn.encode_to_vec(), "a\\n"),
            ("Range", range.encode_to_vec(), "a to b"),
        ] {
            let keys =
                |length| RequestForm::of(&format!("/etcdserverpb.KV/{method}")).keys(&message[..length]);
            assert_eq!(keys(message.len()).unwrap(), expected);
            assert!(
                (0..message.len())
                    .filter_map(keys)
                    .all(|keys| expected.starts_with(&keys))
            );
        }
        assert_eq!(
            RequestForm::of("/etcdserverpb.Auth/Authenticate").keys(&put.encode_to_vec()),
            None
        );
        let read = RequestOp {
            request: Some(request_op::Request::RequestRange(range)),
        };
        for (failure, expected) in [(txn.failure, Operation::Write), (Vec::new(), Operation::Read)] {
            let txn = TxnRequest {
                success: vec![read.clone()],
                failure,
                ..Default::default()
            };
            assert_eq!(RequestForm::Txn.examine(&txn.encode_to_vec()).0, expected);
        }
    }
}
