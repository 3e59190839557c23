//! One simulated node: a disk that outlives its processes, and the process, if one runs.
//!
//! The process consists of the parts that run in production, but nothing happens by itself: the simulated world
//! calls it when it is time.

mod process;

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::apply::SnapshotPolicy;
use quorate_node::codec::Incarnation;
use quorate_node::codec::frame::ClusterId;
use quorate_node::contract::Machine;
use quorate_node::founding::Founders;
use quorate_node::member::{Member, Settings};
use quorate_node::startup::Hold;
use quorate_node::storage::{
    Allowance, Damage, Identity, LogHold, Opened, Options, SEGMENTS_DIR, SNAPSHOTS_DIR, Storage, WAL_DIR,
};
use quorate_raft::{
    Config, Configuration, Event, GroupId, Leases, MemberKind, NodeId, RoleKind, Session, Stored,
};
use quorate_wal::{Disk, DiskOp, MemDisk};

pub(crate) use self::process::{Covered, LogSide, Process};
use crate::campaign_deadline::CampaignDeadline;
use crate::clock::Clock;
use crate::disruption::DisruptionCheck;
use crate::invariant::{Invariant, Violation};
use crate::marks::Mark;
use crate::ports::Caller;
use crate::profile::NodeProfile;
use crate::replicated::Replicated;
use crate::rng::{Chance, Rng, Stream};
use crate::schedule::Time;
use crate::world::OperatorFiles;

/// The number of a node's process. Events meant for an earlier process are dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Life(pub(crate) u64);

/// A node's machine, with or without a running process.
pub(crate) struct Server {
    /// The ID of the simulated machine, by which faults, links and clients find it.
    pub(crate) id: NodeId,
    /// The owner of its directory. Its node has the machine's id, unless the members are managed.
    pub(crate) owner: (ClusterId, NodeId),
    /// True if a `Lifecycle` starts its nodes.
    pub(crate) is_managed: bool,
    pub(crate) life: Life,
    pub(crate) disk: MemDisk,
    pub(crate) disk_rng: Rng,
    pub(crate) rng: Rng,
    pub(crate) process: Option<Process>,
    /// Until this time the process stands still.
    pub(crate) paused_until: Time,
    /// Until this time the disk does not answer.
    pub(crate) stalled_until: Time,
    /// Until this time nothing that needs the disk ends, not even what has begun.
    pub(crate) hung_until: Time,
    /// Until this time each call to the disk takes up to [`CRAWL`].
    pub(crate) crawls_until: Option<Time>,
    /// Until this time the process does everything late.
    pub(crate) slow_until: Time,
    pub(crate) clock: Clock,
    /// True if its processes learn their timeout. The others stand for earlier releases, and for timeouts that are set.
    pub(crate) learns_timeout: bool,
    /// The size of the disk while no fault fills it.
    capacity: u64,
    /// True if the disk has no room for anything.
    pub(crate) is_full: bool,
    /// True if the disk will refuse a call that has not come yet.
    pub(crate) is_armed: bool,
    /// The way in which the process ends after that call.
    pub(crate) death_by_disk: Death,
    /// True if the directory is lost, and no node may return under its id.
    pub(crate) is_lost: bool,
    /// The kind of member: one that keeps data, or a witness. It never changes for one node.
    pub(crate) kind: MemberKind,
    /// An older copy of its disk, if one was made.
    pub(crate) copy: Option<MemDisk>,
    pub(crate) files: OperatorFiles,
    /// The members that its directory begins with.
    pub(crate) first: Configuration,
    /// The hold with which its next node starts.
    pub(crate) startup_hold: Option<Hold>,
    /// The role in which the process campaigns, if it does.
    campaign: Option<RoleKind>,
}

/// The way in which a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    /// The process stops in good order, as when an operator asks for it.
    Stopped,
    /// The process is killed. What it wrote stays in the memory of its machine.
    Killed,
    /// The machine loses power. Writes that were not synced are lost or torn.
    PowerLost,
}

/// The reason why a process did not start.
#[derive(Debug)]
pub(crate) enum NotStarted {
    /// The disk was made to fail, so the start may be tried again.
    DiskFailed(String),
    /// The process refuses the contents of its disk.
    Refused(String),
    /// A managed process asks for a new id.
    Damaged(Damage),
}

impl Server {
    /// A machine with an empty disk.
    pub(crate) fn new(
        seed: u64,
        (id, kind): (NodeId, MemberKind),
        profile: &NodeProfile,
        first: Configuration,
    ) -> Self {
        let mut rng = Rng::new(seed, Stream::Process(id.0));
        Self {
            id,
            owner: (ClusterId(1), id),
            is_managed: false,
            life: Life::default(),
            disk: MemDisk::new(),
            disk_rng: Rng::new(seed, Stream::Disk(id.0)),
            clock: Clock::new(profile, &mut rng),
            learns_timeout: Rng::new(seed, Stream::SilenceTimeout(id.0)).chance(Chance::percent(85)),
            rng,
            process: None,
            paused_until: Time::START,
            stalled_until: Time::START,
            hung_until: Time::START,
            crawls_until: None,
            slow_until: Time::START,
            capacity: u64::MAX,
            is_full: false,
            is_armed: false,
            death_by_disk: Death::PowerLost,
            is_lost: false,
            kind,
            copy: None,
            files: OperatorFiles::default(),
            first,
            startup_hold: None,
            campaign: None,
        }
    }

    /// Begins an attempt to start. Events for earlier processes are dropped from now on.
    pub(crate) fn begin_life(&mut self) {
        self.life = Life(self.life.0 + 1);
        self.campaign = None;
    }

    /// Starts a process on the opened directory.
    pub(crate) fn start(
        &mut self,
        profile: &NodeProfile,
        machine: Replicated,
        storage: Storage,
        hold: Option<LogHold>,
        opened: &Opened,
    ) -> Result<(), NotStarted> {
        let policy = SnapshotPolicy {
            every_entries: profile.snapshot_every,
            every_bytes: match self.capacity {
                // A snapshot of more than a quarter of this has layers, so some members of a keyspace get them.
                u64::MAX if machine.change_mark().is_some() && self.id.0 % 2 == 1 => 4 << 10,
                u64::MAX => SnapshotPolicy::default().every_bytes,
                // As in production, this is one file of the log.
                _ => profile.segment_bytes,
            },
        };
        let mut allowance = Allowance::of(profile.segment_bytes);
        // As in production, the log retains the bytes of one of its files. Beside a keyspace that would be a second
        // or two, so there it does only on small disks.
        if machine.keyspace.is_none() || self.capacity < u64::MAX {
            allowance.retained_bytes = profile.segment_bytes;
        }
        if profile.is_space_scarce {
            allowance.scarce_below = u64::MAX;
        }
        let settings = Settings {
            directory: format!("the disk of {}", self.id),
            core: self.config(profile),
            is_managed: self.is_managed,
            reconciles: false,
            skipped_commands: Vec::new(),
            founders: Founders::All,
            learns_timeout: self.learns_timeout,
            snapshots: policy,
            allowance: Some(allowance),
            hold,
            startup_hold: self.startup_hold,
            may_have_former_peers: false,
            asks_relatives: true,
        };
        let member = Member::start(&self.shared_disk(), (storage, opened.clone()), machine, settings);
        let member: Member<Replicated, Caller> = member.map_err(|error| match error.damage() {
            Some(damage) if self.is_managed => NotStarted::Damaged(damage),
            Some(_) | None => self.not_started(error),
        })?;
        if let Some(keyspace) = &member.applier.machine().keyspace
            && let Some(records) = member.storage.snapshots().records()
        {
            keyspace.peers.own(&records);
        }
        let mut disruption = DisruptionCheck::new(profile.election_ticks);
        if self.learns_timeout {
            disruption.allow_suspicion(profile.heartbeat_ticks);
        }
        let campaign_deadline = CampaignDeadline::new(self.kind, profile.election_ticks);
        self.process = Some(Process::new(
            member,
            disruption,
            campaign_deadline,
            profile.election_ticks,
        ));
        Ok(())
    }

    pub(crate) fn shared_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    /// The state that a process would find if the power failed now and no unsynced write survived.
    ///
    /// On a disk that refuses calls a start may fail, but it must do no harm: once the disk works again,
    /// everything is found.
    pub(crate) fn found_if_power_failed(&mut self, profile: &NodeProfile) -> Result<Stored, String> {
        self.rewrite_deleted();
        let disk = self.disk.fork();
        disk.lose_unsynced();
        let options = self.storage_options(profile);
        if self.is_armed || self.is_full {
            // This start may fail. Only what it leaves on the disk matters here.
            drop(Storage::open(Arc::new(disk.clone()), options.clone()));
            disk.lose_unsynced();
            disk.clear_faults();
        }
        let opened = Storage::open(Arc::new(disk), options);
        let opened = opened.map(|(_, opened)| opened.stored);
        opened.map_err(|error| format!("{} would fail to start after a power failure: {error}", self.id))
    }

    /// Follows the node's campaigns by its events. Returns a mark if a campaign was lost.
    pub(crate) fn campaigns(&mut self, event: &Event) -> Option<Mark> {
        let before = self.campaign;
        if matches!(event, Event::BecameLeader { .. }) {
            self.campaign = None;
        } else if matches!(event, Event::BecamePreCandidate { .. }) {
            self.campaign = Some(RoleKind::PreCandidate);
        } else if matches!(event, Event::BecameCandidate { .. }) {
            self.campaign = Some(RoleKind::Candidate);
        } else if matches!(event, Event::BecameFollower { .. }) {
            self.campaign = None;
            return Some(match before? {
                RoleKind::Candidate => Mark::ElectionLost,
                RoleKind::PreCandidate | RoleKind::Follower | RoleKind::Leader => Mark::PreVoteLost,
            });
        }
        None
    }

    /// True if its log says for certain that it is no longer a member.
    pub(crate) fn knows_its_removal(&self) -> bool {
        let status = self.process.as_ref().map(|process| process.driver.status());
        status.is_some_and(|status| status.removed)
    }

    /// True if a call to the disk that began while it crawled may still be under way.
    pub(crate) fn is_crawling(&self, now: Time) -> bool {
        self.crawls_until.is_some_and(|until| until + CRAWL > now)
    }

    /// Makes the disk refuse the next call of `op`.
    pub(crate) fn fail_next(&mut self, op: DiskOp) {
        self.fail_nth(op, 1, Death::PowerLost);
    }

    /// Makes the disk refuse a later call of `op`, which ends the process by `death`.
    pub(crate) fn fail_nth(&mut self, op: DiskOp, nth: u64, death: Death) {
        self.rewrite_deleted();
        self.disk.fail_nth(op, nth);
        self.death_by_disk = if self.is_armed { Death::PowerLost } else { death };
        self.is_armed = true;
    }

    /// Gives the disk this size for the whole run.
    pub(crate) fn limit_disk(&mut self, capacity: u64) {
        self.capacity = capacity;
        self.make_room();
    }

    /// The number of files in each directory, and their bytes.
    pub(crate) fn files(&self) -> [(&'static str, usize, usize); 3] {
        [WAL_DIR, SNAPSHOTS_DIR, SEGMENTS_DIR].map(|dir| {
            let names = self.disk.list(Path::new(dir)).unwrap_or_default();
            let contents = names
                .iter()
                .filter_map(|name| self.disk.contents(&Path::new(dir).join(name)).ok());
            (dir, names.len(), contents.map(|bytes| bytes.len()).sum())
        })
    }

    /// Leaves the disk room for so many more bytes.
    pub(crate) fn leave_room(&mut self, bytes: u64) {
        self.rewrite_deleted();
        self.make_room();
        let used = self.capacity - self.disk.free().expect("a disk in memory knows its room");
        self.disk.set_capacity(used + bytes);
        self.is_full = true;
    }

    /// Leaves the disk without room for anything more.
    pub(crate) fn fill_disk(&mut self) {
        self.rewrite_deleted();
        self.disk.set_capacity(0);
        self.is_full = true;
    }

    /// Gives the disk room again. A call that [`Self::fail_next`] is to refuse may still come.
    pub(crate) fn make_room(&mut self) {
        self.disk.set_capacity(self.capacity);
        self.is_full = false;
    }

    /// Ends the process, and with it the effect of [`Self::fail_next`]. A full disk stays full.
    pub(crate) fn die(&mut self, death: Death) {
        if death != Death::Stopped {
            self.rewrite_deleted();
        }
        self.files.has_deleted = false;
        let run = self.run_number();
        if let Some(process) = self.process.take().filter(|_| death == Death::Stopped) {
            process.end();
            self.files.stopped = Some((self.disk.fork(), run));
        }
        self.paused_until = Time::START;
        self.is_armed = false;
        let rng = &mut self.disk_rng;
        match death {
            Death::Killed | Death::Stopped => self.disk.kill_process(),
            Death::PowerLost => self.disk.crash(&mut || rng.number()),
        }
    }

    /// Checks that a process that stops because of its disk has reason to: the disk was made to refuse a call, and
    /// is not merely full.
    pub(crate) fn noticed_failure(&self, error: &dyn Display) -> Result<(), Violation> {
        Invariant::Recovery.require(self.may_stop(), || {
            format!(
                "{} stopped with a storage error although no I/O error was injected (a full disk must not \
                 stop a node): {error}",
                self.id
            )
        })
    }

    /// True if the state of the disk excuses a stop. A full disk does so only while the directory is being set up.
    fn may_stop(&self) -> bool {
        // A directory without a snapshot is still being set up.
        let has_snapshot = || {
            let snapshots = self.disk.list(Path::new("snapshots")).unwrap_or_default();
            snapshots.iter().any(|name| name.ends_with(".ckpt"))
        };
        self.is_armed || (self.is_full && !has_snapshot())
    }

    pub(crate) fn not_started(&self, error: impl Display) -> NotStarted {
        if self.may_stop() {
            NotStarted::DiskFailed(error.to_string())
        } else {
            NotStarted::Refused(format!("{} failed to start: {error}", self.id))
        }
    }

    /// The process, if it runs and is that of `life`.
    pub(crate) fn process_of(&mut self, life: Life) -> Option<&mut Process> {
        if self.life == life {
            self.process.as_mut()
        } else {
            None
        }
    }

    pub(crate) fn storage_options(&mut self, profile: &NodeProfile) -> Options {
        let identity = Identity {
            cluster: self.owner.0,
            node: self.owner.1,
            incarnation: Incarnation(u128::from(self.rng.number())),
        };
        Options {
            directory: format!("the disk of {}", self.id),
            identity,
            group: GROUP,
            configuration: self.first.clone(),
            wal: quorate_wal::Options {
                segment_bytes: profile.segment_bytes,
                ..quorate_wal::Options::new(u128::from(self.rng.number()))
            },
        }
    }

    pub(crate) fn config(&mut self, profile: &NodeProfile) -> Config {
        Config {
            id: self.owner.1,
            group: GROUP,
            kind: self.kind,
            session: Session(self.rng.number()),
            seed: self.rng.number(),
            election_ticks: profile.election_ticks,
            heartbeat_ticks: profile.heartbeat_ticks,
            leases: profile.leases.map(|drift| Leases {
                promise: profile.election_timeout(),
                drift,
            }),
            limits: profile.limits.clone(),
        }
    }
}

/// The longest time that a crawling disk takes for a call.
pub(crate) const CRAWL: Duration = Duration::from_millis(1_500);
pub(crate) const GROUP: GroupId = GroupId(1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profile::Profile;

    #[test]
    fn only_a_disk_that_was_made_to_refuse_something_excuses_a_stop() {
        let profile = Profile::draw(1, &crate::profile::Options::default()).node;
        let first = Configuration::new([NodeId(1)], []).unwrap();
        let mut server = Server::new(1, (NodeId(1), MemberKind::Full), &profile, first);
        let may_stop = |server: &mut Server| server.noticed_failure(&"no reason").is_ok();
        assert!(!may_stop(&mut server));
        server.fail_next(DiskOp::Sync);
        assert!(may_stop(&mut server));
        server.fill_disk();
        server.make_room();
        assert!(may_stop(&mut server), "the sync may fail yet");
        server.die(Death::Killed);
        assert!(
            !may_stop(&mut server),
            "what was to fail has ended with the process"
        );
        server.fill_disk();
        server.die(Death::PowerLost);
        assert!(may_stop(&mut server), "it is full still");
        server.make_room();
        assert!(!may_stop(&mut server));
    }
}
