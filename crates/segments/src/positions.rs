//! The positions of a segment's records, as a list stores them.
//!
//! With them a list alone says which records exist. So the records of a lost file can be fetched from other members,
//! and the receiver of a list knows which ones it lacks. Equal steps are one run: a segment without gaps takes a few
//! bytes.

use bytes::Bytes;

use crate::position::Position;
use crate::table::{Table, get_number, put_number, usual_sub};

/// Positions in strictly ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Positions {
    pub(crate) bytes: Bytes,
    pub(crate) count: usize,
    pub(crate) first: Position,
    pub(crate) last: Position,
}

/// A position, and those that follow it by the same step of `main` with the usual `sub`.
#[derive(Clone, Copy, Default)]
struct Run {
    first: Position,
    step: u64,
    more: u32,
}

impl Positions {
    pub(crate) fn of(table: &Table) -> Positions {
        let mut bytes = Vec::new();
        let mut before = Position::START;
        let mut rest = table.from(Position::START).map(|entry| entry.position).peekable();
        while let Some(first) = rest.next() {
            let mut run = Run {
                first,
                step: first.main - before.main,
                more: 0,
            };
            let has_sub = first.sub != usual_sub(before, first.main);
            before = first;
            while let Some(next) = rest.next_if(|next| run.nth(run.more + 1) == Some(*next)) {
                run.more += 1;
                before = next;
            }
            put_number(
                &mut bytes,
                u128::from(run.step) << 2 | u128::from(has_sub) << 1 | u128::from(run.more > 0),
            );
            if has_sub {
                put_number(&mut bytes, first.sub.into());
            }
            if run.more > 0 {
                put_number(&mut bytes, run.more.into());
            }
        }
        Positions {
            bytes: bytes.into_boxed_slice().into(),
            count: table.len(),
            first: table.first().unwrap_or_default(),
            last: table.last(),
        }
    }

    /// Returns `None` unless the bytes are at least one position, in order.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Positions> {
        let (mut at, mut count, mut first, mut last) = (0, 0usize, None, Position::START);
        while at < bytes.len() {
            let run = Run::decode(bytes, &mut at, last)?;
            first.get_or_insert(run.first);
            last = run.nth(run.more)?;
            count = count.checked_add(run.more as usize)?.checked_add(1)?;
        }
        Some(Positions {
            bytes: Bytes::copy_from_slice(bytes),
            count,
            first: first?,
            last,
        })
    }

    pub(crate) fn iter(&self) -> Iter {
        Iter {
            bytes: self.bytes.clone(),
            ..Iter::default()
        }
    }
}

impl Run {
    fn decode(bytes: &[u8], at: &mut usize, before: Position) -> Option<Run> {
        let head = get_number(bytes, at)?;
        let step = u64::try_from(head >> 2).ok()?;
        let main = before.main.checked_add(step)?;
        let mut field = |bit: u128, usual: u32| match head & bit {
            0 => Some(usual),
            _ => u32::try_from(get_number(bytes, at)?).ok(),
        };
        let first = Position::new(main, field(2, usual_sub(before, main))?);
        let more = field(1, 0)?;
        (first > before).then_some(Run { first, step, more })
    }

    fn nth(self, number: u32) -> Option<Position> {
        let Position { main, sub } = self.first;
        Some(match self.step.checked_mul(number.into())? {
            0 => Position::new(main, sub.checked_add(number)?),
            steps => Position::new(main.checked_add(steps)?, 0),
        })
    }
}

/// The positions, one by one.
#[derive(Clone, Default)]
pub(crate) struct Iter {
    bytes: Bytes,
    at: usize,
    /// The position that was returned last, and the rest of its run.
    run: Run,
}

impl Iterator for Iter {
    type Item = Position;

    fn next(&mut self) -> Option<Position> {
        self.run = match self.run.more.checked_sub(1) {
            Some(more) => Run {
                first: self.run.nth(1)?,
                more,
                ..self.run
            },
            None => Run::decode(&self.bytes, &mut self.at, self.run.first)?,
        };
        Some(self.run.first)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn positions_come_back(
            set in proptest::collection::btree_set(
                (prop_oneof![9 => 1u64..60, 1 => Just(u64::MAX)], prop_oneof![4 => Just(0), 2 => 0u32..4, 1 => Just(u32::MAX)]),
                1..100,
            ),
        ) {
            let expected: Vec<_> = set.into_iter().map(|(main, sub)| Position::new(main, sub)).collect();
            let mut table = Table::new(0);
            expected.iter().for_each(|position| table.push(*position, 25));
            let positions = Positions::of(&table);
            prop_assert_eq!(positions.iter().collect::<Vec<_>>(), expected);
            prop_assert_eq!(Positions::decode(&positions.bytes), Some(positions));
        }

        #[test]
        fn any_bytes_are_positions_in_order_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..12)) {
            if let Some(positions) = Positions::decode(&bytes) {
                let some: Vec<_> = positions.iter().take(1000).collect();
                prop_assert_eq!(some.len(), positions.count.min(1000));
                prop_assert!(some.is_sorted_by(|a, b| a < b));
            }
        }
    }
}
