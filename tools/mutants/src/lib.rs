//! Deliberate bugs, one at a time, for the simulator to find.
//!
//! A check that has never failed may be one that cannot fail. So for each rule that matters there is a bug that
//! breaks it, and the simulator must name the invariant that no longer holds.
//!
//! - The sources have none of the bugs. The patches in `patches/` bring them into a copy of the workspace, which
//!   `cargo run -p xtask -- mutants` makes, compiles once and searches (crate `quorate-hunt`).
//! - There, [`mutant!`] is the switch of a bug, at the rule that it breaks. At most one bug is on in a thread, and
//!   only while its [`Switch`] lives.
//! - Numbers up to M70 are those of the project's list of bugs. Missing numbers are bugs of other layers, and
//!   later ones are not on that list.
//!
//! Left out: the seeds that find the bugs (`docs/internals/mutations.md`).

#![forbid(unsafe_code)]

use std::cell::Cell;
use std::fmt;
use std::marker::PhantomData;
use std::str::FromStr;

/// The part of the system that a bug is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Area {
    /// Elections: votes and terms.
    Vote,
    /// Replication and commitment.
    Append,
    /// Snapshots and the state machine.
    Snapshot,
    /// Changes of membership.
    Membership,
    /// Reads, leases and retried requests.
    Client,
    /// Data directories that have forgotten something.
    Forgetting,
    /// The keyspace, its watches and its segments.
    Keyspace,
    /// Service and health while disks hang and links crawl.
    Limping,
    /// The room on the disk.
    Space,
    /// Clusters that manage their members.
    Healing,
    /// The continuous backup.
    Backup,
    /// Disaster recovery.
    Recovery,
    /// The startup decision of unmanaged members.
    Startup,
}

macro_rules! mutants {
    ($($name:ident $area:ident $what:literal;)*) => {
        /// A deliberate bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutant {
            $(#[doc = $what] $name,)*
        }

        impl Mutant {
            /// All bugs, in order of their numbers.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The mistake that the code makes while the bug is on.
            #[must_use]
            pub fn what(self) -> &'static str {
                match self { $(Self::$name => $what,)* }
            }

            /// The part of the system that it is in.
            #[must_use]
            pub fn area(self) -> Area {
                match self { $(Self::$name => Area::$area,)* }
            }
        }
    };
}

mutants! {
    M1 Vote "A term and vote is reported durable without a sync.";
    M2 Vote "A vote is sent before it is durable.";
    M3 Vote "A node that starts has forgotten its vote, not its term.";
    M4 Vote "A vote is given whatever the candidate's log holds.";
    M5 Vote "Of two logs the longer one counts as more up to date, whatever its last term.";
    M6 Vote "A node that is asked for a pre-vote moves to the term it is asked about.";
    M7 Vote "A pre-vote is granted while a leader is heard of.";
    M8 Vote "A vote is kept when the term grows.";
    M9 Vote "A leader goes on leading when it learns of a higher term.";
    M10 Vote "Votes of an earlier term are counted.";
    M11 Vote "Whoever grants a vote is counted, learners too.";
    M12 Vote "All election timeouts are equal.";
    M13 Vote "Neither hearing from the leader nor granting a vote puts a campaign off.";
    M14 Vote "A node campaigns without asking first, and is heard while there is a leader.";
    M15 Append "Entries are acknowledged before they are durable.";
    M16 Append "A leader counts itself for entries that its own disk does not have.";
    M17 Append "A leader commits entries of earlier terms by counting.";
    M18 Append "Entries are accepted after an entry of another term than the leader's.";
    M19 Append "Entries replace all that follows them, even where they agree with the log.";
    M20 Append "Entries replace all that follows them, even what is committed.";
    M21 Append "An acknowledgment counts for all that was sent, not for what it says.";
    M22 Append "A late acknowledgment takes back a newer one.";
    M23 Append "A follower commits up to its leader's commit index, past what was compared.";
    M24 Append "Half of the voters, rounded down, are a quorum.";
    M25 Append "Half of an even number of voters is a quorum.";
    M26 Append "A heartbeat commits what the follower has not been compared for.";
    M27 Append "A new leader appends no entry of its own.";
    M28 Append "An append that overtook others is acknowledged, though what they bring is missing.";
    M29 Snapshot "A snapshot older than the log replaces it.";
    M30 Snapshot "A snapshot leaves the log after it as it is, though the two disagree.";
    M31 Snapshot "A snapshot leaves the clients' sessions out.";
    M32 Snapshot "A snapshot is visible, and the log before it let go, before its data is durable.";
    M33 Snapshot "A snapshot holds later entries than it says: they are applied twice.";
    M34 Snapshot "What is applied depends on the order of a hash map.";
    M35 Snapshot "What is applied depends on the node's clock.";
    M36 Snapshot "Chunks of a snapshot are taken as they come, in whatever order.";
    M37 Membership "Members are in effect once they are committed, not once they are appended.";
    M38 Membership "A change of the members begins before the one before it is committed.";
    M39 Membership "Where two sets of voters decide, a majority of them all is enough.";
    M40 Membership "Newcomers vote before they have caught up.";
    M41 Membership "A leader that is left out goes on counting itself.";
    M42 Membership "Members stay in effect when the entry that names them is truncated.";
    M55 Client "A leader serves reads without asking whether it still leads.";
    M56 Client "A leader serves reads before it has committed an entry of its own term.";
    M57 Client "A read joins a round of heartbeats that is under way.";
    M58 Client "A lease runs from when heartbeats are answered, not from when they were sent.";
    M59 Client "A leader keeps its lease while it hands over.";
    M60 Client "A node that starts helps elect a leader at once, though leaders hold leases.";
    M61 Client "Leases go by a clock that is set.";
    M62 Client "A command that comes twice is applied twice.";
    M63 Client "A node that restores a snapshot forgets which commands of sessions were applied.";
    M64 Client "The leader ends sessions by its own clock.";
    M71 Membership "A joint configuration is decided by the incoming voters alone.";
    M72 Client "Who promised a leader to elect nobody else votes for others all the same.";
    M73 Vote "A follower that is told that its leader is gone campaigns without a pre-vote.";
    M74 Append "Entries that the disk has stay in memory, however many they are.";
    M75 Forgetting "A node that starts has forgotten what was committed.";
    M76 Forgetting "A node follows any leader, whatever that has in place of committed entries.";
    M77 Forgetting "A log that has lost its end is opened as if it were whole.";
    M78 Forgetting "A node forgets the starts of its peers.";
    M81 Client "A follower takes any equal committed command for the one that it forwarded.";
    M82 Client "A forwarded command counts as lost once another node leads, not once that one has committed.";
    M83 Vote "Acknowledgments of a log that was replaced by a fetched one are still sent.";
    M84 Vote "A node that replaces entries which it told its leader of stays in that leader's term.";
    M85 Keyspace "After a crash, the first command behind the snapshot counts as applied (etcd 13766).";
    M86 Keyspace "A single member answers a write before its disk has it (etcd 14370).";
    M87 Keyspace "A member that restores a snapshot does not rebuild the rights of users (etcd 14571).";
    M88 Keyspace "Reclaiming room removes files that a start after a crash needs (etcd 14685).";
    M89 Keyspace "Progress is reported ahead of events that are still to be sent (etcd 15220).";
    M90 Keyspace "After a snapshot, a watcher that was ahead of its member goes back (etcd 15271).";
    M91 Keyspace "A transaction publishes one of its events twice (etcd 17247).";
    M92 Keyspace "Events for a stream that is full are dropped (etcd 17529).";
    M93 Keyspace "After a crash, the revision is that of the last version that a compaction has left (etcd 17780).";
    M94 Keyspace "A compaction removes a deletion at its own revision (etcd 18089).";
    M95 Keyspace "A transaction reads a compacted revision, and writes (etcd 18667).";
    M96 Keyspace "A watch from the compacted revision misses a deletion there (etcd 19179).";
    M97 Keyspace "A watch from a future revision gets earlier events (etcd 20221).";
    M98 Keyspace "A watch from a future revision is told earlier progress (etcd 20221).";
    M99 Keyspace "A segment is finished without a sync.";
    M100 Keyspace "A list names segments whose names are not durable.";
    M101 Keyspace "The checksum of a record is not verified.";
    M102 Keyspace "A compaction removes versions that an earlier reader still sees.";
    M103 Keyspace "The fragments of a revision are sent as whole responses.";
    M104 Keyspace "A watcher is canceled because another one needs compacted history.";
    M105 Keyspace "Segments that nobody needs stay on the disk.";
    M106 Keyspace "A member that restores a snapshot gives all leases the newest epoch.";
    M107 Limping "Heartbeats and votes wait behind the entries that were sent before them.";
    M108 Limping "A member whose disk hangs applies nothing, and so answers no client.";
    M109 Limping "A leader waits for a follower to acknowledge a snapshot, though the follower has restarted.";
    M110 Space "The log keeps its entries by their number, however large they are and however full the disk is.";
    M111 Keyspace "A member stops if a command needs a damaged value that the others have compacted.";
    M112 Snapshot "A transfer that broke off is resumed with another snapshot of the same sender.";
    M113 Limping "The verdict of health ignores how long work has been waiting.";
    M114 Healing "A cluster begins without the members that do not answer.";
    M115 Healing "A cluster begins before all its members have agreed on their ids.";
    M116 Healing "A member with damaged data counts as empty.";
    M117 Healing "An empty member takes the id that its name has in the cluster.";
    M118 Healing "A member offers a place that is not committed.";
    M119 Healing "Old data is deleted as soon as the new id knows a leader.";
    M120 Healing "A leader gives a place to whichever process answers, though it hears the voter.";
    M121 Healing "A leader removes a listed member that has been silent for long.";
    M122 Healing "A joiner keeps to a cluster that cannot begin any more.";
    M123 Healing "A member whose majority is lost deletes its directory, whatever its log holds.";
    M124 Healing "A removal counts on members that were heard a moment ago.";
    M125 Healing "Working voters are removed while the listed ones are missing.";
    M126 Healing "A backup that cannot be read counts as empty.";
    M127 Healing "The first member restores the backup before the others have agreed to that process.";
    M128 Healing "A leader follows its own list, whatever the other voters have.";
    M129 Healing "A leader commits its own listed address without an answer from there.";
    M130 Healing "A caller is believed although another process answers at its address.";
    M131 Healing "A caller is believed although nobody answers at its address.";
    M132 Healing "An agreement to the first ids counts for another list too.";
    M133 Healing "A process begins a cluster although a member of another one dials it.";
    M134 Healing "Old data is deleted without a look at the records of the new.";
    M135 Healing "Old data is deleted while its repairs are only in memory.";
    M136 Healing "Old data makes room on a small disk, whether or not two other voters have it.";
    M137 Healing "The old data of another cluster is deleted too.";
    M139 Healing "A caller with a new start is admitted without a call back.";
    M140 Membership "A member that has refused a leader takes a snapshot after a restart.";
    M141 Keyspace "A start removes segments before the name of the newest snapshot is durable.";
    M142 Healing "A member moves to whichever listed address a copy of its directory answers at.";
    M143 Recovery "A replaced cluster keeps serving after it has met its successor.";
    M144 Healing "A directory is retired although its log has the last entry that it has acknowledged.";
    M146 Client "The clock that is furthest ahead is the cluster's time.";
    M147 Backup "A write is safe once it is shipped, whether or not a full copy leads to it.";
    M148 Backup "The bucket is checked only once after each full copy.";
    M149 Backup "A takeover gives the owner a fiftieth of the time to object.";
    M150 Recovery "An idle leader does not answer a claim.";
    M152 Backup "A writer does not look whether the end of its lineage is still there.";
    M153 Backup "The times of unshipped writes end with the process.";
    M154 Backup "A restore takes the newest of two histories without asking.";
    M155 Backup "A restore by time applies the whole object that has the time.";
    M156 Backup "Each full copy but the newest expires.";
    M157 Backup "The backup goes by the member's own clock.";
    M158 Limping "A member with a full disk raises the space alarm although the others are a quorum with space.";
    M159 Limping "The space alarm is not raised when no quorum has space.";
    M160 Limping "The leader does not clear the space alarm of a member that stores no entries.";
    M161 Limping "A leader with a full disk does not hand over.";
    M162 Limping "Health does not report a full disk until entries wait for it.";
    M163 Keyspace "Lease time runs on while the log does not commit.";
    M164 Keyspace "A lease expires although nothing was committed after its deadline.";
    M165 Keyspace "Several new revisions share one watch response.";
    M167 Snapshot "A node that stops cleanly does not rewrite its deleted files.";
    M168 Snapshot "Deleted snapshot files go unnoticed.";
    M169 Snapshot "A file that another program has replaced counts as present.";
    M170 Snapshot "After rewriting a deleted file, a node keeps writing to the deleted one.";
    M171 Snapshot "A rewritten file is not synced.";
    M172 Snapshot "A mixture of two data directories is opened.";
    M173 Snapshot "An older copy that was restored over newer data goes unnoticed.";
    M174 Snapshot "A cleanly stopped copy is accepted although newer data remains beside it.";
    M175 Snapshot "A directory with only its identity starts empty.";
    M176 Snapshot "A foreign file among the snapshots is taken for the node's own.";
    M177 Healing "A new leader gives a place back to a replaced id that has not responded to it.";
    M178 Healing "A leader drops an unreachable new member although it blocks no other change.";
    M179 Healing "A new member gives up its id because a lagging peer does not know it.";
    M180 Healing "A new leader's offer displaces the snapshot that a new member is receiving.";
    M181 Healing "A new member does not use the snapshot that a former leader has delivered.";
    M182 Healing "The directories of all unfinished replacements stay in `set-aside`.";
    M183 Healing "The data of the replaced voter is deleted with the unfinished replacements.";
    M184 Healing "A manual membership change is accepted although it contradicts the list.";
    M185 Healing "A leader never records the new name of a member.";
    M186 Healing "A leader records a listed name under which the member has not answered.";
    M187 Backup "A log object that was verified is not read again after it is replaced.";
    M188 Backup "A log object with a valid checksum is accepted even if it does not continue the previous one.";
    M189 Space "Health does not warn of a disk that is running out of space.";
    M190 Limping "A higher priority makes a member the leader although its disk is full.";
    M191 Snapshot "Any unrelated file prevents the first start.";
    M192 Snapshot "A node starts in the directory of another data store.";
    M193 Snapshot "A node starts on a restore that was interrupted before it wrote the identity.";
    M194 Space "An idle log keeps its compacted files.";
    M195 Limping "Each short term restarts the time that a member has been without a leader.";
    M196 Recovery "A recovery prefers a member's data to a newer backup.";
    M197 Recovery "A recovery treats all copies of a history as equally new.";
    M198 Recovery "A recovery passes over readable data whose member ID is retired.";
    M199 Recovery "A returning member rejoins although it has writes that the recovery missed.";
    M200 Recovery "A recovery does not plan again after the members have stopped.";
    M201 Recovery "A rebuild leaves the members that have a leader running.";
    M202 Recovery "A recovery ranks sources only by their commit index.";
    M203 Recovery "A recovery is canceled after its build has started.";
    M204 Client "A follower's request confirms its read even if it and the leader are not a quorum.";
    M205 Client "The answer to a round of heartbeats also confirms the rounds that began later.";
    M206 Client "A follower's read is confirmed before the leader has committed an entry of its own term.";
    M207 Vote "A node that has granted a pre-vote defers its own campaign forever.";
    M208 Append "A new leader assumes that the nodes which voted for it have its whole log.";
    M209 Append "A follower whose clients wait is sent `Commit` for entries that it has not acknowledged.";
    M210 Limping "A leader with a stalled disk hands over without evidence that the other disks work.";
    M211 Keyspace "The recorded time left of a lease omits its renewal window.";
    M212 Keyspace "A lease is renewed in memory outside a renewal window.";
    M213 Keyspace "A renewal window leads to another one without a keep-alive.";
    M214 Keyspace "A snapshot sender answers in advance beyond the range that the receiver lacks.";
    M215 Keyspace "A snapshot sender answers a request again after answering it in advance.";
    M216 Limping "Health reports are sent less often than the health timeout.";
    M217 Snapshot "A metadata file that is overwritten in place is not synced.";
    M218 Append "A witness is sent entries that the leader has not synced, although its disk works.";
    M219 Limping "A leader with a stalled disk counts on the vote of an unreachable member.";
    M220 Startup "An empty member with chosen IDs bootstraps without asking its peers.";
    M221 Startup "An empty member with derived IDs bootstraps although a peer remembers its address.";
    M222 Startup "An empty member bootstraps although only its backup has the cluster's data.";
    M223 Startup "An unmanaged member serves a log that ends before its backup.";
    M224 Startup "A member that is behind its backup votes for a candidate that is behind it too.";
    M225 Backup "A managed member serves a log that ends before its backup.";
    M226 Recovery "A member starts although a successor has taken over its backup.";
    M227 Recovery "A rebuild raises the revision only above that of its own source.";
    M228 Recovery "The chosen side continues although the other side's clients have seen higher revisions.";
    M229 Recovery "A replaced cluster keeps serving after it has found the takeover in the backup.";
    M230 Backup "A member that is low on disk space deletes the entries that it is about to upload.";
}

impl fmt::Display for Mutant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A name that no bug has.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no mutation {0}; they are named like M17")]
pub struct UnknownMutant(String);

impl FromStr for Mutant {
    type Err = UnknownMutant;

    /// Reads a name such as `M17` or `m17`.
    fn from_str(name: &str) -> Result<Self, UnknownMutant> {
        let wanted = name.to_ascii_uppercase();
        let found = Self::ALL.iter().find(|mutant| mutant.to_string() == wanted);
        found.copied().ok_or_else(|| UnknownMutant(name.to_owned()))
    }
}

thread_local! {
    static ACTIVE: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// True if `mutant` is on in this thread.
#[must_use]
pub fn is_on(mutant: Mutant) -> bool {
    ACTIVE.get() == Some(mutant)
}

/// `mutant!(M17)` is true if that bug is on, and `mutant!(M17, wrong, right)` chooses between two values by it.
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::is_on($crate::Mutant::$name)
    };
    ($name:ident, $wrong:expr, $right:expr) => {
        if $crate::mutant!($name) { $wrong } else { $right }
    };
}

/// Keeps a bug on until it is dropped, in the thread that created it.
#[derive(Debug)]
pub struct Switch {
    before: Option<Mutant>,
    /// Keeps the switch in its thread, since the bug is on in that one only.
    _thread: PhantomData<*const ()>,
}

impl Switch {
    /// Switches `mutant` on, and any other off, until the value is dropped.
    #[must_use]
    pub fn on(mutant: Mutant) -> Self {
        Self::set(Some(mutant))
    }

    /// Switches all off until the value is dropped.
    #[must_use]
    pub fn off() -> Self {
        Self::set(None)
    }

    fn set(mutant: Option<Mutant>) -> Self {
        Self {
            before: ACTIVE.replace(mutant),
            _thread: PhantomData,
        }
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        ACTIVE.set(self.before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_bug_at_a_time_in_one_thread_only() {
        let outer = Switch::on(Mutant::M1);
        {
            let _inner = Switch::on(Mutant::M17);
            assert!(is_on(Mutant::M17) && !is_on(Mutant::M1));
            let elsewhere = std::thread::spawn(|| is_on(Mutant::M17));
            assert!(!elsewhere.join().unwrap());
        }
        assert!(is_on(Mutant::M1) && !is_on(Mutant::M17));
        drop(outer);
        assert!(Mutant::ALL.iter().all(|mutant| !is_on(*mutant)));
    }

    #[test]
    fn names_are_read_back() {
        for mutant in Mutant::ALL {
            assert_eq!(mutant.to_string().parse(), Ok(*mutant));
        }
        assert_eq!("m17".parse(), Ok(Mutant::M17));
        assert!("M43".parse::<Mutant>().is_err());
    }
}
