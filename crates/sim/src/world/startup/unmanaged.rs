//! The scenario `startup`: unmanaged members run production's `Startup` before each node.
//!
//! The peers answer inquiries with production's `Admission`. The backup is the commit index of a leader, without an
//! object store. Even seeds have IDs that the application has chosen, and odd seeds derive them as etcd's flags do.
//!
//! Left out: members that join, restored directories, and a cluster that a wiped member bootstraps alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::backup_link::BackupSummary;
use quorate_node::codec::{Inquiry, Introduction};
use quorate_node::roster::Roster;
use quorate_node::startup::{
    BackupQuestion, Configured, Conflict, Decision, Ids, PeerAnswer, Round, Start, StartPlan, Startup,
};
use quorate_node::storage::{StorageError, identity};
use quorate_raft::NodeId;

use super::backup_link::{BackupLink, BackupView, can_reach_backup};
use super::facts::Facts;
use crate::rng::{Chance, Rng, Stream};
use crate::world::amnesia::Amnesia;
use crate::world::cluster::Cluster;
use crate::world::cluster::startup::address_of;
use crate::world::environment::Environment;
use crate::world::events::ScheduledEvent;
use crate::world::managed::HealingMark;

/// The processes that are deciding whether to start, and their backup.
#[derive(Default)]
pub(in crate::world) struct UnmanagedStarts {
    attempts: BTreeMap<NodeId, Attempt>,
    /// The number of attempts so far.
    count: u64,
    /// The only lineage, once a leader has written it.
    backup: Option<BackupSummary>,
}

/// One process, from its launch until its decision.
struct Attempt {
    number: u64,
    rng: Rng,
    startup: Startup,
    /// `None` if no read of the backup is outstanding.
    question: Option<BackupQuestion>,
    can_read_backup: bool,
    /// The answers of the current round, with the address of each peer.
    answers: BTreeMap<NodeId, (String, Option<Introduction>)>,
    /// The peers whose inquiries have neither been answered nor failed.
    pending: BTreeSet<NodeId>,
    facts: Facts,
}

/// A scheduled step of the scenario.
#[derive(Debug)]
pub(in crate::world) enum StartupEvent {
    /// Evidence arrives for this node's attempt with this number.
    Evidence(NodeId, u64, Evidence),
    /// The leader extends the backup.
    BackUp,
    /// Directories are replaced with their copies.
    RollBack,
}

/// The source of one piece of evidence.
#[derive(Debug)]
pub(in crate::world) enum Evidence {
    Peer(NodeId),
    Backup,
}

/// The end of an attempt.
pub(in crate::world) struct Decided {
    pub(in crate::world) result: Result<StartPlan, Conflict>,
    pub(in crate::world) facts: Facts,
}

impl UnmanagedStarts {
    pub(in crate::world) fn is_deciding(&self, node: NodeId) -> bool {
        self.attempts.contains_key(&node)
    }

    /// Ends the attempt of a process that has died.
    pub(in crate::world) fn cancel(&mut self, node: NodeId) {
        self.attempts.remove(&node);
    }

    /// Launches a process. Returns its decision if that needs no evidence.
    pub(in crate::world) fn begin(
        &mut self,
        env: &mut Environment,
        cluster: &Cluster,
        amnesia: &Amnesia,
        node: NodeId,
    ) -> Result<Option<Decided>, StorageError> {
        let disk = cluster.server(node).shared_disk();
        let mut startup = Startup::inspect(ids_of(env, cluster, node), Some(&disk))?
            .expect("an unmanaged member has IDs in its settings");
        let question = has_backup(env).then(|| startup.begin_backup_check()).flatten();
        let can_read_backup = can_reach_backup(env, node);

        self.count += 1;
        let mut attempt = Attempt {
            number: self.count,
            rng: Rng::new(env.seed(), Stream::Startup(self.count)),
            startup,
            question,
            can_read_backup,
            answers: BTreeMap::new(),
            pending: BTreeSet::new(),
            facts: Facts::at_launch(env, cluster, node, self.backup.as_ref()),
        };
        if attempt.question.is_some() {
            attempt.await_evidence(env, node, Evidence::Backup);
        }
        let mut decision = attempt.startup.decide(&Round::default());
        if decision == Ok(None) {
            attempt.begin_round(env, node);
            decision = attempt.decide(env, node);
        }
        Ok(self.conclude(env, cluster, amnesia, (node, attempt), decision))
    }

    /// Passes evidence to the attempt with this number, unless it has ended.
    pub(in crate::world) fn on_evidence(
        &mut self,
        env: &mut Environment,
        cluster: &mut Cluster,
        amnesia: &Amnesia,
        (node, number): (NodeId, u64),
        evidence: &Evidence,
    ) -> Option<Decided> {
        self.attempts.get(&node).filter(|it| it.number == number)?;
        let mut attempt = self.attempts.remove(&node)?;
        match *evidence {
            Evidence::Backup => attempt.read_backup(self.backup.as_ref()),
            Evidence::Peer(peer) => {
                attempt.pending.remove(&peer);
                if cluster.can_ask(env, node, peer) {
                    attempt.facts.note_peer(cluster, amnesia, peer);
                    let answer = introduce(cluster, peer, attempt.startup.address_to_ask_about());
                    attempt.answers.insert(peer, (address_of(peer), Some(answer)));
                }
            }
        }
        let decision = attempt.decide(env, node);
        self.conclude(env, cluster, amnesia, (node, attempt), decision)
    }

    /// Ends the attempt if it has decided, and otherwise keeps it.
    fn conclude(
        &mut self,
        env: &Environment,
        cluster: &Cluster,
        amnesia: &Amnesia,
        (node, attempt): (NodeId, Attempt),
        decision: Result<Option<Decision>, Conflict>,
    ) -> Option<Decided> {
        let result = match decision {
            Ok(None) => {
                self.attempts.insert(node, attempt);
                return None;
            }
            Ok(Some(Decision::Start(plan))) => Ok(plan),
            Ok(Some(Decision::Invited(_))) => unreachable!("no cluster of this scenario is recovered"),
            Err(conflict) => Err(conflict),
        };
        // A peer that the process has not waited for is reachable all the same.
        let mut facts = attempt.facts;
        let has_failed =
            |peer: &NodeId| attempt.answers.contains_key(peer) && !attempt.pending.contains(peer);
        for peer in cluster.ids().filter(|peer| !has_failed(peer)) {
            if cluster.can_ask(env, node, peer) {
                facts.note_unheard_peer(amnesia, peer);
            }
        }
        Some(Decided { result, facts })
    }

    /// Extends the backup to the commit index of the leader.
    pub(in crate::world) fn back_up(&mut self, cluster: &Cluster) {
        let Some(status) = cluster.leader() else { return };
        let server = cluster.server(status.id);
        let saved = self.backup.as_ref();
        let process = server.process.as_ref().expect("it leads");
        let last = process.apply.applier.applied();
        if last.index <= saved.map(|summary| summary.last.index).unwrap_or_default() {
            return;
        }

        let known = &process.admission.known;
        let peers = known.nodes().into_iter();
        let mut directories = Vec::from_iter(peers.filter_map(|peer| known.incarnation_of(peer)));
        directories.extend(identity::owner(&server.disk).map(|owner| owner.incarnation));
        self.backup = Some(BackupSummary {
            cluster: server.owner.0,
            last,
            directories,
        });
    }

    pub(in crate::world) fn is_backed_up(&self) -> bool {
        self.backup.is_some()
    }
}

impl Attempt {
    /// Evaluates the evidence, and begins another round if none is outstanding, as the library does.
    fn decide(&mut self, env: &mut Environment, node: NodeId) -> Result<Option<Decision>, Conflict> {
        loop {
            let answers = self.answers.values();
            let peers = answers.map(|(address, answer)| PeerAnswer::of_inquiry(address, answer.as_ref()));
            let round = Round {
                peers: peers.collect(),
                is_complete: self.pending.is_empty(),
            };
            let decision = self.startup.decide(&round)?;
            if decision.is_some() || !round.is_complete || self.question.is_some() {
                return Ok(decision);
            }
            env.reach_healing(HealingMark::AskedAgain);
            self.begin_round(env, node);
        }
    }

    fn begin_round(&mut self, env: &mut Environment, node: NodeId) {
        for peer in (1..=env.profile().nodes).map(NodeId).filter(|peer| *peer != node) {
            self.answers.insert(peer, (address_of(peer), None));
            self.pending.insert(peer);
            self.await_evidence(env, node, Evidence::Peer(peer));
        }
    }

    fn await_evidence(&mut self, env: &mut Environment, node: NodeId, evidence: Evidence) {
        let longest = if self.rng.chance(SLOW_ANSWERS) {
            SLOWEST
        } else {
            USUAL
        };
        let delay = self.rng.span(Duration::ZERO, longest);
        StartupEvent::Evidence(node, self.number, evidence).after(env, delay);
    }

    fn read_backup(&mut self, backup: Option<&BackupSummary>) {
        let link = BackupLink::default();
        if self.can_read_backup {
            link.set(BackupView::Summary(backup.cloned()));
        }
        let question = self.question.take().expect("a read was scheduled");
        self.startup.on_backup(question.ask(&link.reader()));
    }
}

impl StartupEvent {
    pub(in crate::world) fn after(self, env: &mut Environment, delay: Duration) {
        env.schedule(delay, ScheduledEvent::Startup(self));
    }
}

/// True for the two of three runs that have a backup.
pub(in crate::world) fn has_backup(env: &Environment) -> bool {
    !env.seed().is_multiple_of(3)
}

/// True if the members derive their IDs from their settings.
pub(in crate::world) fn has_derived_ids(env: &Environment) -> bool {
    !env.seed().is_multiple_of(2)
}

fn ids_of(env: &Environment, cluster: &Cluster, node: NodeId) -> Ids {
    let configured = Configured {
        cluster: cluster.server(node).owner.0,
        node,
        initial_members: (1..=env.profile().nodes).map(NodeId).collect(),
        address: address_of(node),
        start: Start::Bootstrap,
    };
    if has_derived_ids(env) {
        Ids::Derived(configured)
    } else {
        Ids::Chosen(configured)
    }
}

/// Returns the answer of the node on `peer` to an inquiry about `address`.
fn introduce(cluster: &mut Cluster, peer: NodeId, address: &str) -> Introduction {
    let process = cluster.running(peer);
    let status = process.driver.status();
    process.admission.note_status(&status);
    let inquiry = Inquiry {
        address: address.to_owned(),
        ..Inquiry::default()
    };
    let roster = Roster::new(peer, status.configuration, &BTreeMap::new());
    process.admission.introduce(&inquiry, &roster)
}

const SLOW_ANSWERS: Chance = Chance::percent(15);
/// The longest time that an answer usually takes.
const USUAL: Duration = Duration::from_millis(20);
/// Long enough for the other members to elect a leader and write the backup.
const SLOWEST: Duration = Duration::from_secs(2);
