//! The order of records.

/// The sort key of a record. In the key-value store, a position consists of a revision and a sub-revision.
///
/// [`Position::START`] sorts before every record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{main}.{sub}")]
pub struct Position {
    /// The primary sort component, such as a revision.
    pub main: u64,
    /// The secondary sort component, which orders records with the same `main`, such as changes within one
    /// revision.
    pub sub: u32,
}

impl Position {
    /// A reserved position that sorts before all records. It cannot be assigned to a record.
    pub const START: Position = Position::new(0, 0);

    /// The highest position.
    pub(crate) const LAST: Position = Position::new(u64::MAX, u32::MAX);

    /// Creates a position from its primary and secondary components.
    pub const fn new(main: u64, sub: u32) -> Position {
        Position { main, sub }
    }

    /// The position right after this one, if there is any.
    pub(crate) fn next(self) -> Option<Position> {
        let within = self.sub.checked_add(1).map(|sub| Position { sub, ..self });
        within.or_else(|| Some(Position::new(self.main.checked_add(1)?, 0)))
    }
}
