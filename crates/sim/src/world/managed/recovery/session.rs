//! One run of `quorate recover`: its surveys and its instructions, which the network loses, delays and repeats.

use std::time::Duration;

use quorate_node::codec::frame::ClusterId;
use quorate_node::recovery::{Condition, Coordinator, Data, Instruction, Intent, SourceId, Stage, Survey};
use quorate_node::storage::ancestry::Attempt;

use super::ledger::{Ledger, Sources};
use super::reports::{BackedUp, Image, peers_of, report_of, report_of_stopped};
use super::revisions::Revisions;
use super::{ProcessId, RecoveryEvent};
use crate::rng::Chance;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::keyspace::KeyspaceWorkload;
use crate::world::managed::backup::takeovers::Claimed;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::hosts::rounds::latency;
use crate::world::managed::{Checked, letter, name_in};

/// The state of a running command.
pub(in crate::world::managed) struct Session {
    /// The command ends if this process does, because its machine has then failed.
    pub(in crate::world::managed) local: ProcessId,
    /// True if the local member is stopped. The command then reads its directory, and later takes its place.
    pub(in crate::world::managed) is_local_stopped: bool,
    pub(in crate::world::managed) intent: Intent,
    pub(in crate::world::managed) survey: Survey,
    /// `None` until there is a plan.
    pub(in crate::world::managed) coordinator: Option<Coordinator>,
    /// The takeover of the backup location, while it waits for an objection.
    pub(in crate::world::managed) claimed: Option<Claimed>,
    /// The latest state of each restorable lineage when the command started.
    pub(in crate::world::managed) backup: Vec<BackedUp>,
    /// True if the backup could not be read when the command started.
    pub(in crate::world::managed) has_missed_backup: bool,
    /// The time at which the current stage began.
    pub(in crate::world::managed) since: Time,
    /// The disks as they were when they were surveyed. They are kept only while the plan can become final.
    images: Vec<Image>,
}

impl Session {
    pub(in crate::world::managed) fn new(
        env: &Environment,
        hosts: &Hosts,
        host: usize,
        intent: Intent,
    ) -> Self {
        let mut survey = Survey::default();
        letter(host).clone_into(&mut survey.local);
        survey.peers = peers_of(&hosts.host(host).list);
        survey.was_backup_read_first = true;
        Self {
            local: hosts.process_id(host),
            is_local_stopped: hosts.host(host).is_stopped,
            intent,
            survey,
            coordinator: None,
            claimed: None,
            backup: Vec::new(),
            has_missed_backup: false,
            since: env.now(),
            images: Vec::new(),
        }
    }

    /// False once the machine on which the command runs has failed.
    pub(in crate::world::managed) fn is_alive(&self, hosts: &Hosts) -> bool {
        hosts.process_id(self.local.host) == self.local
    }

    /// Schedules a survey. The members answer at different times, so it is not a consistent snapshot.
    pub(in crate::world::managed) fn begin_survey(&mut self, env: &mut Environment, nonce: u64) {
        self.survey.reports.clear();
        self.images.clear();
        let mut longest = Duration::ZERO;
        for name in self.survey.peers.keys() {
            if let Some(delay) = latency(env) {
                RecoveryEvent::Report(nonce, name_in(name)).after(env, PAUSE + delay);
                longest = longest.max(delay);
            }
        }
        RecoveryEvent::Surveyed(nonce).after(env, PAUSE + longest + Duration::from_millis(1));
    }

    pub(in crate::world::managed) fn collect_report(
        &mut self,
        cluster: &Cluster,
        hosts: &Hosts,
        revisions: &Revisions,
        host: usize,
    ) -> Checked {
        let reads_directory = self.is_local_stopped && host == self.local.host && self.coordinator.is_none();
        let report = if reads_directory {
            report_of_stopped(cluster, hosts, revisions, host)?
        } else if cluster.connects(self.local.host, host) {
            report_of(cluster, hosts, revisions, host)?
        } else {
            None
        };
        if let Some(report) = report {
            self.survey.reports.insert(report.name.clone(), report);
            if self.coordinator.as_ref().map(Coordinator::stage) == Some(Stage::Fencing) {
                self.images.push(Image::of(cluster, hosts, host));
            }
        }
        Ok(())
    }

    pub(in crate::world::managed) fn send(
        &self,
        env: &mut Environment,
        cluster: &Cluster,
        hosts: &Hosts,
        instructions: Vec<(String, Instruction)>,
    ) {
        for (name, instruction) in instructions {
            let host = name_in(&name);
            if !cluster.connects(self.local.host, host) {
                continue;
            }
            let mut delays = Vec::from_iter(latency(env));
            if !env.are_faults_over() && env.managed_rng().chance(REPEATED) {
                delays.push(env.managed_rng().span(Duration::ZERO, LATEST_REPEAT));
            }
            for delay in delays {
                RecoveryEvent::Deliver(hosts.process_id(host), instruction.clone()).after(env, delay);
            }
        }
    }

    /// Returns the real contents of everything that the latest survey has reached.
    pub(in crate::world::managed) fn sources(
        &self,
        env: &Environment,
        cluster: &mut Cluster,
        keyspace: &mut KeyspaceWorkload,
        ledger: &mut Ledger,
    ) -> Sources {
        let mut sources = Sources::new();
        sources.extend(
            self.backup
                .iter()
                .map(|latest| (latest.source.id.clone(), latest.contents)),
        );
        for image in &self.images {
            for (slot, (contents, _)) in image.replay(env, cluster, keyspace, ledger) {
                sources.insert(SourceId::Member(letter(image.host).to_owned(), slot), contents);
            }
        }
        sources
    }

    pub(in crate::world::managed) fn clusters_of_closed_lineages(&self) -> impl Iterator<Item = ClusterId> {
        let is_closed = |data: &Data| data.is_replaced || data.condition == Condition::Retired;
        let closed = self
            .backup
            .iter()
            .filter(move |latest| is_closed(&latest.source.data));
        closed.map(|latest| latest.contents.cluster)
    }

    /// Returns the host on which the latest survey has found the cluster that `attempt` has built.
    pub(in crate::world::managed) fn finished_builder(&self, attempt: Attempt) -> Option<usize> {
        self.survey.reports.iter().find_map(|(name, report)| {
            let is_built = report.current()?.ancestry.recovery == Some(attempt);
            is_built.then(|| name_in(name))
        })
    }

    pub(in crate::world::managed) fn has_reached_all(&self) -> bool {
        self.survey.reports.len() == self.survey.peers.len()
    }
}

/// The time between the end of one survey and the next.
const PAUSE: Duration = Duration::from_millis(300);
const REPEATED: Chance = Chance::percent(15);
const LATEST_REPEAT: Duration = Duration::from_secs(5);
