//! The order of records.

/// The position of a record among all others. For a keyspace, it is a revision and the number of a change within it.
///
/// [`Position::START`] is before every record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{main}.{sub}")]
pub struct Position {
    /// The number that counts most: a revision.
    pub main: u64,
    /// The number that decides between records with the same `main`: a change within the revision.
    pub sub: u32,
}

impl Position {
    /// The position before all records. No record can have it.
    pub const START: Position = Position::new(0, 0);

    /// The highest position.
    pub(crate) const LAST: Position = Position::new(u64::MAX, u32::MAX);

    /// Builds a position from its two numbers.
    pub const fn new(main: u64, sub: u32) -> Position {
        Position { main, sub }
    }

    /// The position right after this one, if there is any.
    pub(crate) fn next(self) -> Option<Position> {
        let within = self.sub.checked_add(1).map(|sub| Position { sub, ..self });
        within.or_else(|| Some(Position::new(self.main.checked_add(1)?, 0)))
    }
}
