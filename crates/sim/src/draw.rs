//! Draws a run's profile from its seed.
//!
//! - Every swarm leaves out about half of the faults. This finds bugs that need one fault undisturbed by others,
//!   and bugs that need two faults often (swarm testing).
//! - A fault that is left out is drawn all the same, so that leaving it out does not shift the other random
//!   numbers.
//! - Limits that make a node cramped (tiny messages, a tiny window) are each drawn in a quarter of the runs,
//!   independently of each other.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_node::application::sessions::SessionLimits;
use quorate_raft::{DriftBound, Limits};

use crate::fault::Fault::{self, *};
use crate::profile::{
    ClientProfile, DiskProfile, Kind, Load, Losses, NetworkProfile, NodeProfile, Options, Ordering, Profile,
    SessionProfile, Size,
};
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;

impl Profile {
    /// The profile that `seed` draws within `options`.
    #[must_use]
    pub fn draw(seed: u64, options: &Options) -> Self {
        Self::draw_in(Scenario::Ordinary, seed, options)
    }

    pub(crate) fn draw_in(scenario: Scenario, seed: u64, options: &Options) -> Self {
        let kind = match scenario {
            Scenario::Ordinary | Scenario::Healing | Scenario::Backup | Scenario::Recovery => options.kind,
            Scenario::Limping | Scenario::Startup => Kind::Swarm,
            Scenario::Filling => Kind::Keyspace,
        };
        let options = &Options {
            kind,
            ..options.clone()
        };
        let rng = &mut Rng::new(seed, Stream::Config);
        let nodes = draw_nodes(rng, options);
        let mut faults = match scenario {
            Scenario::Ordinary | Scenario::Healing | Scenario::Backup | Scenario::Recovery => {
                draw_faults(rng, options.kind)
            }
            Scenario::Limping => half_and(rng, &LIMPING, &BESIDE_LIMPING),
            Scenario::Filling => half_and(rng, &FILLING, &[]),
            Scenario::Startup => half_and(rng, &[LostDirectory, OldCopy], &BESIDE_STARTUP),
        };
        if nodes == 1 && !faults.contains(&Reconfigure) && scenario != Scenario::Startup {
            faults.retain(|fault| Fault::ALONE.contains(fault));
        }
        if nodes < 3 || faults.contains(&Reconfigure) {
            // The disk that rots must never hold the only copy.
            faults.remove(&Rot);
        }
        // Strikes choose among these even if a fault is left out, so that all others stay the same.
        let strikes: Vec<Fault> = faults.iter().copied().filter(|fault| fault.strikes()).collect();
        faults.retain(|fault| !options.edits.without.contains(fault));
        let mut profile = Self {
            nodes,
            strike_every: Duration::from_millis(rng.log_between(200, 5_000)),
            strike_lasts: Duration::from_millis(rng.log_between(100, 5_000)),
            losses: draw_losses(seed),
            witnesses: draw_share(seed, Stream::Witnesses, &[10, 30, 50]),
            wanted: draw_share(seed, Stream::Priorities, &[20, 50]),
            network: draw_network(rng, &faults),
            disk: DiskProfile {
                latency: Duration::from_micros(rng.log_between(20, 5_000)),
                jitter: Duration::from_micros(rng.log_between(10, 2_000)),
            },
            node: NodeProfile {
                sessions: draw_session_limits(seed),
                ..draw_node(rng, options.kind, &faults)
            },
            client: ClientProfile {
                sessions: draw_sessions(seed),
                ..draw_client(rng, options)
            },
            strikes,
            faults,
        };
        // Drawn last, so that this draw shifts none of the others.
        let has_leases = rng.chance(Chance::percent(40));
        // A little more than the clocks of a profile with this drift can differ by.
        let bound = DriftBound(profile.node.drift + profile.node.drift / 4);
        profile.node.leases = has_leases.then_some(bound);
        if options.kind == Kind::Fetch {
            profile.hurry();
        }
        if options.kind == Kind::Keyspace {
            profile.favor_storage(rng);
        }
        match scenario {
            Scenario::Ordinary => {}
            Scenario::Healing | Scenario::Backup | Scenario::Recovery => {
                crate::world::manage(&mut profile, (seed, scenario), options)
            }
            Scenario::Limping => profile.limp(rng),
            Scenario::Filling => profile.keep_long_logs(),
            Scenario::Startup => profile.favor_starts(rng),
        }
        profile
    }

    /// Spends the time of a run on storage: few heartbeats and register operations, many faults and short logs.
    fn favor_storage(&mut self, rng: &mut Rng) {
        self.strike_every = Duration::from_millis(rng.log_between(300, 1_500));
        self.strike_lasts = Duration::from_millis(rng.log_between(50, 2_000));
        if self.strikes.contains(&Rot) {
            self.witnesses = Chance::NEVER;
        }
        self.node.tick = Duration::from_millis(100);
        (self.node.heartbeat_ticks, self.node.election_ticks) = (1, 4);
        self.node.turn = Duration::from_micros(500);
        self.node.limits = Limits {
            retained_entries: *rng.pick(&[0, 0, 10]),
            ..Limits::default()
        };
        self.node.snapshot_every = *rng.pick(&[3, 20, 100]);
        self.node.segment_bytes = 32 << 10;
        self.node.chunk_bytes = *rng.pick(&[300, 64 << 10]);
        self.disk.jitter *= *rng.pick(&[1, 20]);
        self.client.clients = self.client.clients.min(1);
        self.client.readers = 0;
        self.client.keys = 1;
        self.client.think = Duration::from_millis(600);
        // A node that was away then replays commands whose values the others have long compacted.
        if self.strikes.contains(&Rot) && rng.below(3) == 0 {
            self.node.limits.retained_entries = Limits::default().retained_entries;
        }
    }

    /// Gives the nodes the timeouts of production and few clients, and the faults time to hurt. No node is a
    /// witness, so that it is plain which of them must serve.
    fn limp(&mut self, rng: &mut Rng) {
        self.strike_every = Duration::from_secs(5);
        self.strike_lasts = Duration::from_secs(12);
        if self.strikes.contains(&DiskFull) {
            // A space alarm needs a full disk and a second fault at the same time.
            self.strikes.extend([DiskFull; 2]);
        }
        self.witnesses = Chance::NEVER;
        let keeps_priorities = self.strikes.contains(&DiskFull) && self.wanted == Chance::percent(50);
        if keeps_priorities {
            // These few runs test that disk space outranks priority.
            self.strikes = vec![DiskFull];
        } else {
            self.wanted = Chance::NEVER;
        }
        self.node.tick = Duration::from_millis(50);
        (self.node.heartbeat_ticks, self.node.election_ticks) = (2, 10);
        self.node.apply = self.node.apply.min(Duration::from_millis(2));
        self.node.limits = Limits {
            retained_entries: *rng.pick(&[5, 20, 5_000]),
            ..Limits::default()
        };
        self.node.snapshot_every = *rng.pick(&[20, 50]);
        self.node.segment_bytes = 1 << 20;
        self.node.chunk_bytes = self.node.chunk_bytes.max(60);
        self.client.clients = self.client.clients.min(2);
        self.client.readers = 0;
        self.client.think = Duration::from_secs(1);
    }

    /// Spends the time of a run on starts: few heartbeats and operations, and short outages.
    fn favor_starts(&mut self, rng: &mut Rng) {
        self.strike_every = Duration::from_millis(rng.log_between(1_000, 6_000));
        self.strike_lasts = Duration::from_millis(rng.log_between(300, 4_000));
        self.node.tick = Duration::from_millis(100);
        (self.node.heartbeat_ticks, self.node.election_ticks) = (1, 4);
        // G21 reads a candidate's log at the end of its turn, so a turn must have only one input.
        self.node.turn = Duration::ZERO;
        self.node.segment_bytes = 16 << 10;
        self.node.chunk_bytes = 64 << 10;
        self.client.clients = self.client.clients.min(2);
        self.client.readers = 0;
        self.client.think = Duration::from_millis(600);
    }

    /// Counts entries as production does, so that only the bounds in bytes keep the log short.
    fn keep_long_logs(&mut self) {
        self.strike_every *= 3;
        self.witnesses = Chance::NEVER;
        self.node.limits = Limits::default();
        self.node.snapshot_every = 10_000;
        // Production's limit is one log file. Unscaled, it would let a whole disk of writes queue up during a stall.
        self.node.limits.max_uncommitted_bytes = 4 * self.node.segment_bytes;
    }

    /// Makes links fail and heal about as often as election timeouts end, and sends each entry in a message of its
    /// own.
    fn hurry(&mut self) {
        let timeout = self.node.election_timeout();
        self.strike_every = timeout;
        self.strike_lasts = 4 * timeout;
        self.node.limits.max_message_bytes = 1;
        self.node.snapshot_every = 10_000;
    }
}

fn draw_nodes(rng: &mut Rng, options: &Options) -> u64 {
    // Drawn in any case, so that a fixed size does not shift what follows.
    let drawn = *rng.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
    match (options.size, options.kind) {
        (Size::Exactly(nodes), _) => nodes,
        (Size::Drawn, Kind::Lite) => 3,
        (Size::Drawn, Kind::Keyspace) => drawn.min(3),
        (Size::Drawn, Kind::Partial | Kind::Forgetting | Kind::Fetch) => drawn.max(3),
        (
            Size::Drawn,
            Kind::Swarm
            | Kind::Membership
            | Kind::Calm
            | Kind::OneFault
            | Kind::Disk
            | Kind::Clock
            | Kind::Performance,
        ) => drawn,
    }
}

fn draw_faults(rng: &mut Rng, kind: Kind) -> BTreeSet<Fault> {
    match kind {
        Kind::Swarm => Fault::ALL.into_iter().filter(|_| rng.coin()).collect(),
        Kind::Calm => BTreeSet::new(),
        Kind::Lite => [*rng.pick(&Fault::ALL), *rng.pick(&Fault::ALL)].into(),
        Kind::OneFault => [*rng.pick(&Fault::ALL)].into(),
        Kind::Partial => half_and(rng, &Fault::PARTIAL, &[Crash, Drop, Transfer, Comeback]),
        Kind::Fetch => half_and(rng, &Fault::PARTIAL, &[Crash]),
        Kind::Keyspace => draw_storage_faults(rng),
        Kind::Membership => {
            let more = [Crash, Isolate, Drop, Transfer, Halves, OneWay];
            let mut faults = half_and(rng, &[LostDirectory, FalseReport], &more);
            faults.insert(Reconfigure);
            faults
        }
        Kind::Disk => half_and(rng, &Fault::DISK, &[Isolate]),
        Kind::Forgetting => half_and(
            rng,
            &Fault::FORGETTING,
            &[Crash, RestartLoop, Isolate, Halves, Transfer],
        ),
        Kind::Clock => half_and(rng, &Fault::CLOCK, &[Transfer, Isolate]),
        // Many clients leave long tails in the log of a leader that is cut off.
        Kind::Performance => half_and(rng, &SLOWING, &[SlowTail, Pause, Crash]),
    }
}

fn draw_storage_faults(rng: &mut Rng) -> BTreeSet<Fault> {
    let often = [Rot, BrokenStep, Crash, PowerLoss, Blackhole, BrokenSnapshot];
    let more = [
        DiskFull,
        DiskStall,
        RestartLoop,
        Isolate,
        SlowNode,
        Duplicate,
        Transfer,
        Reconfigure,
    ];
    half_and(rng, &often, &more)
}

/// At least one of `faults` and about half of the rest, and each of `more` with a chance of one in four.
fn half_and(rng: &mut Rng, faults: &[Fault], more: &[Fault]) -> BTreeSet<Fault> {
    let mut drawn: BTreeSet<Fault> = faults.iter().copied().filter(|_| rng.coin()).collect();
    drawn.insert(*rng.pick(faults));
    drawn.extend(more.iter().copied().filter(|_| rng.chance(Chance::percent(25))));
    drawn
}

fn draw_network(rng: &mut Rng, faults: &BTreeSet<Fault>) -> NetworkProfile {
    let mut chance = |fault, most| {
        let drawn = u32::try_from(rng.log_between(1_000, most)).expect("below a million");
        if faults.contains(&fault) {
            Chance(drawn)
        } else {
            Chance::NEVER
        }
    };
    NetworkProfile {
        drop: chance(Drop, 300_000),
        duplicate: chance(Duplicate, 500_000),
        slow: chance(SlowTail, 50_000),
        corrupt: chance(Corrupt, 20_000),
        replay: chance(Replay, 50_000),
        break_transfer: chance(BrokenSnapshot, 500_000),
        latency: Duration::from_micros(rng.log_between(50, 3_000)),
        jitter: Duration::from_micros(rng.log_between(10, 3_000)),
        ordering: if faults.contains(&Reorder) {
            Ordering::Free
        } else {
            Ordering::Kept
        },
    }
}

fn draw_node(rng: &mut Rng, kind: Kind, faults: &BTreeSet<Fault>) -> NodeProfile {
    let heartbeat_ticks = rng.between(1, 3);
    let election_ticks = heartbeat_ticks * rng.between(4, 10);
    let ticks = |ticks| u32::try_from(ticks).expect("at most thirty");
    let drift = u32::try_from(rng.log_between(1_000, 200_000)).expect("below a million");
    let drawn = NodeProfile {
        tick: Duration::from_millis(*rng.pick(&[10, 20, 50, 50])),
        drift: if faults.contains(&Drift) { drift } else { 0 },
        election_ticks: ticks(election_ticks),
        heartbeat_ticks: ticks(heartbeat_ticks),
        leases: None,
        limits: draw_limits(rng),
        snapshot_every: *rng.pick(&[3, 20, 100, 500, 10_000]),
        segment_bytes: *rng.pick(&[16 << 10, 64 << 10, 1 << 20]),
        is_space_scarce: false,
        chunk_bytes: *rng.pick(&[7, 60, 64 << 10]),
        apply: Duration::from_micros(rng.log_between(10, 20_000)),
        turn: Duration::from_micros(*rng.pick(&[0, 0, 20, 500, 5_000])),
        sessions: SessionLimits::default(),
    };
    if kind != Kind::Calm {
        return drawn;
    }
    // As in production.
    NodeProfile {
        tick: Duration::from_millis(50),
        election_ticks: 10,
        heartbeat_ticks: 2,
        limits: Limits::default(),
        snapshot_every: 10_000,
        ..drawn
    }
}

fn draw_limits(rng: &mut Rng) -> Limits {
    let mut limits = Limits {
        retained_entries: *rng.pick(&[0, 2, 10, 100, 5_000]),
        ..Limits::default()
    };
    let mut cramped = |limit: &mut u64, values: &[u64]| {
        let drawn = *rng.pick(values);
        if rng.chance(Chance::percent(25)) {
            *limit = drawn;
        }
    };
    cramped(&mut limits.max_message_bytes, &[1, 60, 200, 2_000]);
    cramped(&mut limits.max_inflight_bytes, &[1, 200, 2_000]);
    cramped(&mut limits.max_uncommitted_bytes, &[500, 2_000, 20_000]);
    cramped(&mut limits.max_applying_bytes, &[1, 200, 2_000]);
    cramped(&mut limits.window_bytes, &[0, 100, 1_000]);
    if rng.chance(Chance::percent(25)) {
        limits.max_pending_reads = usize::from(*rng.pick(&[1_u8, 2, 100]));
    }
    limits
}

fn draw_client(rng: &mut Rng, options: &Options) -> ClientProfile {
    let drawn = ClientProfile {
        clients: rng.between(1, 5),
        reads: Chance::percent(*rng.pick(&[10, 40, 40, 80])),
        readers: *rng.pick(&[0, 0, 0, 1, 1, 2]),
        reader_think: Duration::from_millis(rng.log_between(1, 50)),
        keys: rng.between(1, 4),
        think: Duration::from_millis(rng.log_between(2, 500)),
        patience: Duration::from_millis(rng.log_between(200, 5_000)),
        sessions: None,
    };
    let ClientProfile { clients, think, .. } = drawn;
    let (clients, think) = match (options.load, options.kind) {
        (Load::Idle, _) => (clients, Duration::from_secs(2)),
        (Load::Moderate, _) => (5, Duration::from_secs(1)),
        (Load::Drawn, Kind::Performance) => (clients * 4, think.min(Duration::from_millis(50))),
        (Load::Drawn, _) => (clients, think),
    };
    let most = options.edits.clients.unwrap_or(u64::MAX);
    ClientProfile {
        // With fewer keys than clients, histories would have too much concurrency to be judged.
        keys: if options.kind == Kind::Performance {
            clients.max(4)
        } else {
            drawn.keys
        },
        clients: clients.min(most),
        readers: if options.load == Load::Drawn {
            drawn.readers.min(most)
        } else {
            0
        },
        think,
        ..drawn
    }
}

/// In some runs so many directories may be lost that the remaining nodes must halt.
fn draw_losses(seed: u64) -> Losses {
    if Rng::new(seed, Stream::Losses).chance(Chance::percent(15)) {
        Losses::Any
    } else {
        Losses::Tolerable
    }
}

/// The chance that a node is a witness, or has a higher priority as leader. In three quarters of the runs it is zero.
fn draw_share(seed: u64, stream: Stream, percentages: &[u32]) -> Chance {
    let rng = &mut Rng::new(seed, stream);
    let each = Chance::percent(*rng.pick(percentages));
    if rng.chance(Chance::percent(25)) {
        each
    } else {
        Chance::NEVER
    }
}

/// The clients' sessions, in half of the runs.
fn draw_sessions(seed: u64) -> Option<SessionProfile> {
    let rng = &mut Rng::new(seed, Stream::Sessions);
    let drawn = SessionProfile {
        ttl: Duration::from_millis(rng.log_between(100, 10_000)),
        naps: Chance::percent(*rng.pick(&[0, 2, 10])),
    };
    rng.coin().then_some(drawn)
}

fn draw_session_limits(seed: u64) -> SessionLimits {
    let rng = &mut Rng::new(seed, Stream::SessionLimits);
    let mut limits = SessionLimits::default();
    let mut cramped = |limit: &mut u64, values: &[u64]| {
        let drawn = *rng.pick(values);
        if rng.chance(Chance::percent(15)) {
            *limit = drawn;
        }
    };
    cramped(&mut limits.max_sessions, &[1, 2, 4]);
    cramped(&mut limits.max_unacknowledged, &[1, 2]);
    cramped(&mut limits.max_session_bytes, &[0, 30]);
    cramped(&mut limits.max_bytes, &[0, 60]);
    limits
}

const SLOWING: [Fault; 6] = [SlowNode, Clog, Isolate, Halves, Blackhole, Comeback];
const LIMPING: [Fault; 5] = [DiskStall, SlowNode, Clog, Blackhole, Pause];
const BESIDE_LIMPING: [Fault; 7] = [DiskFull, Crash, Isolate, Halves, OneWay, Bridge, Transfer];
/// The faults that restart processes, or keep a starting one from reaching its peers.
const BESIDE_STARTUP: [Fault; 8] = [
    Crash,
    RestartLoop,
    PowerLoss,
    Pause,
    Isolate,
    Halves,
    OneWay,
    Drop,
];
const FILLING: [Fault; 5] = [Crash, PowerLoss, Isolate, DiskStall, DiskFull];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incident::Edits;

    fn of_kind(kind: Kind) -> Options {
        Options {
            kind,
            ..Options::default()
        }
    }

    #[test]
    fn seeds_differ_and_each_leaves_half_of_the_faults_out() {
        let faults = |seed| Profile::draw(seed, &Options::default()).faults;
        assert_ne!(faults(1), faults(2));
        let total: usize = (0..400).map(|seed| faults(seed).len()).sum();
        let average = total / 400;
        let half = Fault::ALL.len() / 2;
        assert!((half - 4..=half).contains(&average), "{average} of {half}");
    }

    #[test]
    fn a_calm_run_has_no_faults_and_no_losses() {
        let profile = Profile::draw(3, &of_kind(Kind::Calm));
        assert!(profile.faults.is_empty());
        assert_eq!(profile.network.drop, Chance::NEVER);
        assert_eq!(profile.network.ordering, Ordering::Kept);
    }

    #[test]
    fn each_kind_has_its_faults() {
        for seed in 0..50 {
            let faults = |kind| Profile::draw(seed, &of_kind(kind)).faults;
            let has_one_of = |kind, some: &[Fault], none: &[Fault]| {
                // A node that is alone has no faults of the network.
                let mut options = of_kind(kind);
                options.size = Size::Exactly(3);
                let drawn = Profile::draw(seed, &options).faults;
                assert!(some.iter().any(|fault| drawn.contains(fault)), "{kind:?} {seed}");
                assert!(none.iter().all(|fault| !drawn.contains(fault)), "{kind:?} {seed}");
            };
            assert!(faults(Kind::Calm).is_empty());
            assert!(faults(Kind::OneFault).len() <= 1);
            assert!(faults(Kind::Lite).len() <= 2);
            has_one_of(Kind::Partial, &Fault::PARTIAL, &[DiskError, DiskStall]);
            has_one_of(Kind::Membership, &[Reconfigure], &Fault::CLOCK);
            has_one_of(Kind::Disk, &Fault::DISK, &[Reconfigure]);
            has_one_of(Kind::Clock, &Fault::CLOCK, &[Reconfigure]);
            let slow = [SlowNode, Clog, Isolate, Halves, Blackhole, Comeback];
            has_one_of(Kind::Performance, &slow, &[Reconfigure]);
        }
        let mut swarmed = BTreeSet::new();
        for seed in 0..50 {
            let drawn = Profile::draw(seed, &of_kind(Kind::Swarm)).faults;
            assert!(drawn.len() < Fault::ALL.len(), "a swarm leaves some out: {seed}");
            swarmed.extend(drawn);
        }
        assert_eq!(
            swarmed.len(),
            Fault::ALL.len(),
            "every fault is drawn by some seed"
        );
    }

    #[test]
    fn clients_and_steady_readers_are_limited_alike() {
        let limited = |most| {
            let mut options = Options::default();
            options.edits.clients = Some(most);
            (0..50).map(move |seed| Profile::draw(seed, &options).client)
        };
        assert!(limited(1).any(|client| client.readers == 1));
        assert!(limited(1).all(|client| client.clients <= 1 && client.readers <= 1));
    }

    #[test]
    fn a_fixed_size_and_a_fault_left_out_shift_nothing_else() {
        let drawn = Profile::draw(9, &Options::default());
        let left_out = *drawn.faults.first().expect("seed 9 has faults");
        let same = Options {
            size: Size::Exactly(drawn.nodes),
            edits: Edits {
                without: [left_out].into(),
                ..Edits::default()
            },
            ..Options::default()
        };
        let edited = Profile::draw(9, &same);
        assert!(!edited.faults.contains(&left_out));
        assert_eq!(edited.strikes, drawn.strikes);
        assert_eq!(format!("{:?}", edited.client), format!("{:?}", drawn.client));
    }
}
