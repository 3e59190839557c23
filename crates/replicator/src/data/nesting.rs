//! Nests the operations of a transaction, so that it stays within etcd's `--max-txn-ops`.
//!
//! etcd adds up the lengths of the lists on each path through the nested transactions. Their product is the number of
//! operations that fit, so the default limit of 128 allows 64 × 64 operations on two levels.

use super::revision::nested;
use quorate_kv::Op;

/// From this limit on, more operations fit than the largest request can contain.
pub(crate) const AMPLE_LIMIT: u64 = 42;

/// Returns the same operations in the same order, on as few levels as possible, or `None` if they cannot fit.
pub(super) fn fit(mut ops: Vec<Op>, limit: usize) -> Option<Vec<Op>> {
    // An operation may already be wrapped in a transaction of its own.
    let is_any_wrapped = ops.iter().any(|op| matches!(op, Op::Txn(_)));
    let limit = limit.checked_sub(usize::from(is_any_wrapped))?;
    let widths = (1..=limit / 2)
        .map(|levels| widths(limit, levels))
        .find(|widths| capacity(widths) >= ops.len())?;
    for &width in &widths[1..] {
        ops = ops.chunks(width).map(|chunk| nested(chunk.to_vec())).collect();
    }
    Some(ops)
}

/// Divides the limit evenly among the levels.
fn widths(limit: usize, levels: usize) -> Vec<usize> {
    (0..levels).map(|level| (limit + level) / levels).collect()
}

fn capacity(widths: &[usize]) -> usize {
    widths
        .iter()
        .fold(1, |product, width| product.saturating_mul(*width))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_kv::{Command, Limits, Put};

    fn flatten(ops: Vec<Op>) -> Vec<Op> {
        let leaves = |op| match op {
            Op::Txn(txn) => flatten(txn.success),
            Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => vec![op],
        };
        ops.into_iter().flat_map(leaves).collect()
    }

    fn puts(count: usize) -> Vec<Op> {
        (0..count)
            .map(|key| Op::Put(Put::new(key.to_string(), "")))
            .collect()
    }

    #[test]
    fn nested_operations_keep_their_order_and_pass_the_limit() {
        for (max_txn_ops, count) in [(128, 129), (128, 4096), (128, 4097), (6, 6), (9, 18), (16, 243)] {
            let wrapped = puts(count).into_iter().map(|op| nested(vec![op])).collect();
            for ops in [puts(count), wrapped] {
                let fitted = fit(ops, max_txn_ops).unwrap();
                assert_eq!(flatten(fitted.clone()), puts(count));
                let Op::Txn(txn) = nested(fitted) else {
                    unreachable!()
                };
                assert_eq!(Command::Txn(txn).check(&Limits { max_txn_ops }), Ok(()));
            }
        }
    }

    #[test]
    fn a_low_limit_bounds_the_operations() {
        assert!(fit(puts(18), 8).is_some());
        assert!(fit(puts(19), 8).is_none());
    }

    #[test]
    fn the_ample_limit_fits_the_largest_request() {
        let smallest_operation_bytes = 7;
        let limit = usize::try_from(AMPLE_LIMIT).unwrap() - 1;
        assert!(capacity(&widths(limit, limit / 3)) > (10 << 20) / smallest_operation_bytes);
    }
}
