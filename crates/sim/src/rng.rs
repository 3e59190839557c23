//! Random numbers: from one seed, each part of the simulator gets a stream of its own.
//!
//! - A seed and a [`Stream`] give the same numbers on every machine: no floating point is used.
//! - A part that draws more numbers does not shift what the others draw. So runs stay comparable when a parameter
//!   is added to one part, or when a fault is left out.
//! - A stream is a single number, so each strike and each packet can have its own.

use std::time::Duration;

use quorate_raft::NodeId;

use crate::digest::Digest;

/// The purpose of a stream of random numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stream {
    /// The faults of a run, and every rate.
    Config,
    /// The faults of one packet, named by sender, receiver and the number of packets before it.
    Packet(NodeId, NodeId, u64),
    /// The faults of one transfer of a snapshot.
    Transfer(u64),
    /// The times at which faults strike.
    Faults,
    /// One strike: its fault and its victim.
    Strike(u64),
    /// The request of a second operator, after the strike with this number.
    SecondOperator(u64),
    /// One node's disk: its delays, and what a crash leaves of its data.
    Disk(u64),
    /// One node's process: its seeds and delays.
    Process(u64),
    /// The old packets that arrive again when a node starts, in one of its lives.
    Restart(NodeId, u64),
    /// The operations of one client.
    Client(u64),
    /// The clients' sessions, if the run has any.
    Sessions,
    /// The limits of the sessions.
    SessionLimits,
    /// The number of directories that may be lost.
    Losses,
    /// The share of witnesses.
    Witnesses,
    /// Whether a node learns its timeout.
    SilenceTimeout(u64),
    /// The kind of a node that joins: a full member or a witness.
    Kind(u64),
    /// The share of members with a higher priority as leader.
    Priorities,
    /// The priority of one node as leader.
    Priority(u64),
    /// The keyspace's requests, sizes and background work.
    Workload,
    /// The large commands among the probes.
    Probes,
    /// The continuous backup.
    Bucket,
    /// What other programs do in the data directories, at the strike with this number.
    Files(u64),
    /// Whether one machine can read the backup at this time, in microseconds.
    BackupRead(NodeId, u64),
    /// The rollback of volumes that is prepared or executed at this time, in microseconds.
    Rollback(u64),
    /// The delays of one launch of an unmanaged member. Number zero has the times of the first launches.
    Startup(u64),
}

/// A chance in parts per million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chance(pub u32);

impl Chance {
    /// It never happens.
    pub const NEVER: Self = Self(0);

    /// It happens in `percent` of 100 cases.
    #[must_use]
    pub const fn percent(percent: u32) -> Self {
        Self(percent * 10_000)
    }
}

/// A stream of random numbers (SplitMix64, Steele, Lea and Flood 2014).
#[derive(Clone, Debug)]
pub(crate) struct Rng(u64);

impl Rng {
    /// The stream that `seed` gives to `stream`.
    pub(crate) fn new(seed: u64, stream: Stream) -> Self {
        let (kind, number) = stream.numbers();
        let start = Digest::EMPTY.number(seed).number(kind).number(number);
        Self(start.value())
    }

    /// Any number.
    pub(crate) fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A number below `bound`, which must not be 0. The bias is below 2⁻³² for the bounds used here.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        assert!(
            bound > 0,
            "cannot choose a random number below 0: the bound must be positive"
        );
        self.number() % bound
    }

    /// A position in a list of this length, which must not be 0.
    pub(crate) fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).expect("an index below a length fits")
    }

    /// A number from `low` to `high`, both included.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(
            low <= high,
            "cannot choose a random number from the empty range {low}..={high}"
        );
        low + self.below(high - low + 1)
    }

    /// A number from `low` to `high`, small ones as likely as large ones on a logarithmic scale.
    pub(crate) fn log_between(&mut self, low: u64, high: u64) -> u64 {
        let doublings = u64::from((high / low.max(1)).max(1).ilog2());
        let top = low.max(1) << self.between(0, doublings);
        self.between(low, top.saturating_mul(2).min(high).max(low))
    }

    /// True with this chance.
    pub(crate) fn chance(&mut self, chance: Chance) -> bool {
        chance.0 > 0 && self.below(1_000_000) < u64::from(chance.0)
    }

    /// True in half of the cases.
    pub(crate) fn coin(&mut self) -> bool {
        self.number() & 1 == 0
    }

    /// One of `items`, which must not be empty.
    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.index(items.len())]
    }

    /// A span from `low` to `high`, in whole microseconds.
    pub(crate) fn span(&mut self, low: Duration, high: Duration) -> Duration {
        Duration::from_micros(self.between(micros(low), micros(high)))
    }

    /// A span of at least `least`: in half of the cases up to `scale` more, in a quarter up to twice that, and so
    /// on.
    pub(crate) fn tail(&mut self, least: Duration, scale: Duration) -> Duration {
        let doublings = self.number().trailing_zeros().min(LONGEST_TAIL);
        let scale = micros(scale).max(1);
        least + Duration::from_micros(self.below(scale << doublings))
    }

    /// Brings `items` into a random order.
    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for end in (1..items.len()).rev() {
            items.swap(end, self.index(end + 1));
        }
    }
}

impl Stream {
    fn numbers(self) -> (u64, u64) {
        match self {
            Self::Config => (0, 0),
            Self::Packet(from, to, nth) => (1 + (from.0 << 32) + (to.0 << 8), nth),
            Self::Transfer(nth) => (2, nth),
            Self::Faults => (3, 0),
            Self::Strike(nth) => (4, nth),
            Self::SecondOperator(nth) => (11, nth),
            Self::Disk(node) => (5, node),
            Self::Process(node) => (6, node),
            Self::Restart(node, life) => (12 + (node.0 << 32), life),
            Self::Client(client) => (7, client),
            Self::Sessions => (9, 0),
            Self::SessionLimits => (9, 1),
            Self::Losses => (9, 2),
            Self::Witnesses => (9, 3),
            Self::Kind(node) => (10, node),
            Self::Priorities => (9, 4),
            Self::Priority(node) => (13, node),
            Self::Workload => (14, 0),
            Self::Probes => (15, 0),
            Self::SilenceTimeout(node) => (16, node),
            Self::Files(strike) => (40, strike),
            Self::Bucket => (17, 0),
            Self::BackupRead(node, time) => (41 + (node.0 << 32), time),
            Self::Rollback(time) => (42, time),
            Self::Startup(launch) => (43, launch),
        }
    }
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).expect("simulated spans are far below 2^64 microseconds")
}

/// The number of times that a delay's scale is doubled at most. The longest delays may exceed the shortest
/// election timeouts.
const LONGEST_TAIL: u32 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_of_one_seed_are_apart_and_repeat() {
        let draw = |seed, stream| {
            let mut rng = Rng::new(seed, stream);
            [rng.number(), rng.number(), rng.number()]
        };
        assert_eq!(draw(7, Stream::Disk(1)), draw(7, Stream::Disk(1)));
        assert_ne!(draw(7, Stream::Disk(1)), draw(7, Stream::Disk(2)));
        assert_ne!(draw(7, Stream::Disk(1)), draw(7, Stream::Process(1)));
        assert_ne!(draw(7, Stream::Faults), draw(8, Stream::Faults));
    }

    #[test]
    fn draws_stay_within_their_bounds() {
        let mut rng = Rng::new(1, Stream::Config);
        for _ in 0..1_000 {
            assert!((3..=9).contains(&rng.between(3, 9)));
            assert!((1..=1_000).contains(&rng.log_between(1, 1_000)));
            assert!((0..=5).contains(&rng.log_between(0, 5)));
            let span = rng.tail(Duration::from_micros(10), Duration::from_micros(5));
            assert!(span >= Duration::from_micros(10) && span < Duration::from_micros(10 + (5 << 6)));
        }
        assert!(!rng.chance(Chance::NEVER));
        assert!(rng.chance(Chance::percent(100)));
    }

    #[test]
    fn a_shuffle_keeps_every_item() {
        let mut items: Vec<u32> = (0..50).collect();
        Rng::new(3, Stream::Faults).shuffle(&mut items);
        assert_ne!(items, (0..50).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..50).collect::<Vec<_>>());
    }
}
