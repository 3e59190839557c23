//! The faults that the simulator injects, by name.

use std::str::FromStr;

use crate::name::{self, UnknownName, named_enum};

named_enum! {
    /// A kind of fault.
    pub enum Fault;

    /// The faults that Raft tolerates.
    pub const ALL = [
        /// Packets are lost.
        Drop,
        /// Packets arrive twice.
        Duplicate,
        /// Packets overtake each other.
        Reorder,
        /// A few packets take a hundred times as long.
        SlowTail,
        /// Bytes are altered on their way: the frame is refused, and its connection is lost with all that was on it.
        Corrupt,
        /// One direction of a link becomes slow and narrow.
        Clog,
        /// Packets recorded long ago arrive again.
        Replay,
        /// Two groups cannot reach each other.
        Halves,
        /// One node reaches nobody.
        Isolate,
        /// One node can be heard but hears nobody, or hears others but is not heard, or one direction of one link is
        /// cut.
        OneWay,
        /// Two groups can reach one node, and not each other.
        Bridge,
        /// Each node reaches a majority, no two the same.
        Ring,
        /// Each node reaches the one before it and the one after it, as in a chain.
        Chain,
        /// All nodes reach one node and no other: only that node can lead.
        Star,
        /// The connection between two nodes is dead, and neither of them notices.
        HalfOpen,
        /// A node is cut off until the others have compacted entries that it lacks.
        Blackhole,
        /// A process dies and starts again.
        Crash,
        /// A process dies and starts, again and again.
        RestartLoop,
        /// All processes die at once.
        PowerLoss,
        /// A process, or its whole machine, stands still for a while and then goes on as if nothing had happened.
        Pause,
        /// A process does everything much later.
        SlowNode,
        /// The clocks run at different rates.
        Drift,
        /// A clock jumps ahead: many ticks at once. Or the time of day is set, either way.
        ClockJump,
        /// A clock runs fast and slow in turn.
        Strobe,
        /// A disk stops answering for a while.
        DiskStall,
        /// A call to a disk fails: the node must stop.
        DiskError,
        /// A disk has no room for a while.
        DiskFull,
        /// A snapshot breaks off on its way.
        BrokenSnapshot,
        /// An operator moves the leadership.
        Transfer,
        /// An operator asks for other members.
        Reconfigure,
        /// A node's directory is lost, and the node with it.
        LostDirectory,
        /// A peer that runs is reported as gone.
        FalseReport,
        /// A leader is cut off, and comes back with entries that no other node has. It does so when its successor
        /// dies, or when the others have compacted entries that it lacks.
        Comeback,
    ];

    /// The faults that make a node forget its promises. Raft does not tolerate them, so the nodes must notice
    /// them.
    pub const FORGETTING = [
        /// A directory is copied, and later the copy takes its place.
        OldCopy,
        /// The newest file of a log is removed, or its end is zeros.
        LostEnd,
    ];

    /// The faults that only runs of the keyspace have.
    pub const SEGMENTS = [
        /// A segment or a snapshot gets a wrong bit, or a segment is cut, removed or replaced by another member's.
        Rot,
        /// A disk fails or fills up in the middle of a step of the storage engine.
        BrokenStep,
    ];
}

impl Fault {
    /// The faults that cut some of the links between nodes.
    pub const PARTIAL: [Self; 8] = [
        Self::OneWay,
        Self::Bridge,
        Self::Ring,
        Self::Chain,
        Self::Star,
        Self::HalfOpen,
        Self::Halves,
        Self::Isolate,
    ];

    /// The faults of disks, and of the processes that use them.
    pub const DISK: [Self; 7] = [
        Self::Crash,
        Self::RestartLoop,
        Self::PowerLoss,
        Self::DiskStall,
        Self::DiskError,
        Self::DiskFull,
        Self::BrokenSnapshot,
    ];

    /// The faults of clocks, and those that look like them to a node.
    pub const CLOCK: [Self; 5] = [
        Self::Drift,
        Self::ClockJump,
        Self::Strobe,
        Self::Pause,
        Self::SlowNode,
    ];

    /// The faults that can strike a node without peers.
    pub(crate) const ALONE: [Self; 12] = [
        Self::BrokenStep,
        Self::Crash,
        Self::RestartLoop,
        Self::PowerLoss,
        Self::Pause,
        Self::SlowNode,
        Self::Drift,
        Self::ClockJump,
        Self::Strobe,
        Self::DiskStall,
        Self::DiskError,
        Self::DiskFull,
    ];

    /// True if it strikes at random moments. The others affect packets and chunks as they pass, or hold during the
    /// whole run.
    pub(crate) fn strikes(self) -> bool {
        match self {
            Self::Drop
            | Self::Duplicate
            | Self::Reorder
            | Self::SlowTail
            | Self::Corrupt
            | Self::Replay
            | Self::Drift
            | Self::BrokenSnapshot => false,
            Self::Clog
            | Self::Halves
            | Self::Isolate
            | Self::OneWay
            | Self::Bridge
            | Self::Ring
            | Self::Chain
            | Self::Star
            | Self::HalfOpen
            | Self::Blackhole
            | Self::Crash
            | Self::RestartLoop
            | Self::PowerLoss
            | Self::Pause
            | Self::SlowNode
            | Self::ClockJump
            | Self::Strobe
            | Self::DiskStall
            | Self::DiskError
            | Self::DiskFull
            | Self::Transfer
            | Self::Reconfigure
            | Self::LostDirectory
            | Self::FalseReport
            | Self::Comeback
            | Self::OldCopy
            | Self::Rot
            | Self::BrokenStep
            | Self::LostEnd => true,
        }
    }
}

impl FromStr for Fault {
    type Err = UnknownName;

    fn from_str(text: &str) -> Result<Self, UnknownName> {
        let all = [&Self::ALL[..], &Self::FORGETTING, &Self::SEGMENTS].concat();
        name::find("fault", text, &all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_known_by_its_name() {
        for fault in [&Fault::ALL[..], &Fault::FORGETTING, &Fault::SEGMENTS].concat() {
            assert_eq!(fault.to_string().parse(), Ok(fault));
        }
        let error = "dropp".parse::<Fault>().unwrap_err().to_string();
        assert!(
            error.contains("\"dropp\"") && error.contains("slow-tail"),
            "{error}"
        );
    }
}
