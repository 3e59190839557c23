//! Limits the lists in a request before it is decoded.
//!
//! An empty element takes two bytes on the wire, and more than a hundred once it is decoded. These checks allocate
//! nothing. They stop at a malformed field, where the decoder also stops, and leave that error to the decoder.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use quorate_etcd_api::EtcdError;
use tonic::Status;

/// Checks a request whose lists are all at the top level, such as the URLs of a new member.
pub(super) fn check_flat(request: &[u8]) -> Result<(), Status> {
    check_length(fields(request).count())
}

/// Checks the filters of a watch request.
pub(crate) fn check_watch(request: &[u8]) -> Result<(), Status> {
    let filters = occurrences(request, CREATE_REQUEST).flat_map(|create| occurrences(create, FILTERS));
    // A packed list has at most one filter per byte.
    check_length(filters.map(|packed| packed.len().max(1)).sum())
}

/// Checks the number of comparisons and operations in a transaction. The keyspace applies etcd's exact rule afterward.
pub(super) fn check_txn(request: &[u8], max_txn_ops: usize) -> Result<(), Status> {
    // etcd's rule lets the total grow exponentially with the nesting. This is enough for any two levels, and for the
    // three that `ctl undo` builds.
    let longest = max_txn_ops.max(DEFAULT_MAX_TXN_OPS);
    let (square, undo) = (longest.saturating_pow(2), (longest / 3).saturating_pow(3));
    let mut remaining = square.saturating_add(square.max(undo));
    count_txn(request, longest, &mut remaining, MAX_DEPTH).ok_or_else(|| EtcdError::TooManyOps.into())
}

/// Returns `None` if a list has more than `longest` elements, or all lists have more than `remaining`.
fn count_txn(txn: &[u8], longest: usize, remaining: &mut usize, depth: usize) -> Option<()> {
    let mut lengths = [0; 3];
    for (tag, element) in fields(txn) {
        let length = match tag {
            COMPARE => &mut lengths[0],
            SUCCESS => &mut lengths[1],
            FAILURE => &mut lengths[2],
            _ => continue,
        };
        *length += 1;
        *remaining = remaining.checked_sub(1).filter(|_| *length <= longest)?;
        if tag != COMPARE && depth > 0 {
            for nested in occurrences(element, REQUEST_TXN) {
                count_txn(nested, longest, remaining, depth - 1)?;
            }
        }
    }
    Some(())
}

fn check_length(elements: usize) -> Result<(), Status> {
    if elements > MAX_ELEMENTS {
        return Err(Status::invalid_argument(format!(
            "quorate: a list in the request has more than {MAX_ELEMENTS} elements"
        )));
    }
    Ok(())
}

fn occurrences(message: &[u8], tag: u32) -> impl Iterator<Item = &[u8]> {
    fields(message).filter_map(move |(found, contents)| (found == tag).then_some(contents))
}

/// Iterates over the fields of a message. A field that is not length-delimited has no contents.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        if message.is_empty() {
            return None;
        }
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        if wire_type != WireType::LengthDelimited {
            skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
            return Some((tag, &[][..]));
        }
        let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        Some((tag, message.split_off(..length)?))
    })
}

const CREATE_REQUEST: u32 = 1;
const FILTERS: u32 = 5;
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;
const REQUEST_TXN: u32 = 4;

const MAX_ELEMENTS: usize = 1024;
/// With a lower setting, the keyspace's check decides, which reports errors in etcd's order.
const DEFAULT_MAX_TXN_OPS: usize = 128;
/// The decoder refuses more than 100 levels of messages, and a nested transaction takes two.
const MAX_DEPTH: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use prost::Message;
    use quorate_etcd_api::etcdserverpb::request_op::Request;
    use quorate_etcd_api::etcdserverpb::watch_request::RequestUnion;
    use quorate_etcd_api::etcdserverpb::*;

    /// Each level has three lists of this length.
    fn txn(lengths: &[usize]) -> Option<TxnRequest> {
        let (&length, inner) = lengths.split_first()?;
        let operation = RequestOp {
            request: txn(inner).map(Request::RequestTxn),
        };
        Some(TxnRequest {
            compare: vec![Compare::default(); length],
            success: vec![operation.clone(); length],
            failure: vec![operation; length],
        })
    }

    #[test]
    fn transactions_are_limited_per_list_and_in_total() {
        for (lengths, is_accepted) in [
            (&[128][..], true),
            (&[64, 64], true),
            (&[129], false),
            (&[1, 129], false),
            (&[16, 16, 16], true),
            (&[24, 24, 24], false),
        ] {
            let request = txn(lengths).unwrap().encode_to_vec();
            assert_eq!(check_txn(&request, 128).is_ok(), is_accepted, "{lengths:?}");
        }
    }

    #[test]
    fn other_lists_are_limited() {
        for (length, is_accepted) in [(MAX_ELEMENTS, true), (MAX_ELEMENTS + 1, false)] {
            let create = WatchCreateRequest {
                filters: vec![0; length],
                ..WatchCreateRequest::default()
            };
            let watch = WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            };
            assert_eq!(check_watch(&watch.encode_to_vec()).is_ok(), is_accepted);
            let add = MemberAddRequest {
                peer_ur_ls: vec![String::new(); length],
                is_learner: false,
            };
            assert_eq!(check_flat(&add.encode_to_vec()).is_ok(), is_accepted);
        }
    }

    proptest! {
        #[test]
        fn short_input_of_any_kind_is_left_to_the_decoder(bytes in prop::collection::vec(0..40_u8, 0..200)) {
            prop_assert!(check_txn(&bytes, 128).and(check_watch(&bytes)).and(check_flat(&bytes)).is_ok());
        }
    }
}
