//! Leader changes while a member is being replaced, and the rules that the replacement must keep (G13 to G15).
//!
//! In one healing run of [`UNSTABLE_EVERY`], snapshots travel slowly and leaders hand over while a new member catches up.
//! Most of those runs also have one [`Disturbance`]. The rules are checked in all runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_node::codec::Frame;
use quorate_node::managed::{Actions, Assignment, GiveUpReason, State, Wanted};
use quorate_node::transfer::{Received, Stream};
use quorate_raft::{
    Envelope, Index, MemberKind, Message, NodeId, RoleKind, Status, Target, Term, Transferee,
};

use super::is_true;
use crate::liveness::ServiceRule;
use crate::rng::{Chance, Rng, Stream as RngStream};
use crate::scenario::Scenario;
use crate::schedule::Time;
use crate::world::World;
use crate::world::managed::hosts::volume::{Condition, Data};
use crate::world::managed::{Checked, Event, HealingMark, host_of, letter, machine, name_of};

/// What the checker has observed of one running node.
#[derive(Default)]
pub(in crate::world::managed) struct Observed {
    /// The highest term in which each peer has sent it a message.
    pub(in crate::world::managed) terms: BTreeMap<NodeId, Term>,
    /// The last snapshot that it has begun to receive.
    download: Option<Download>,
}

#[derive(Clone, Copy)]
struct Download {
    stream: Stream,
    term: Term,
    index: Index,
    last_frame: Time,
    is_complete: bool,
}

/// The additional fault that replacements meet in an unstable run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disturbance {
    /// The new member's directory is corrupted repeatedly.
    Corruption,
    /// The new member is down for longer than the reconciler's timeout.
    NewMemberDown,
    /// One follower misses the new member's admission, and is then the only peer that the new member can reach.
    LaggingPeer,
}

/// True for the runs in which leadership keeps moving during a replacement.
pub(in crate::world::managed) fn is_unstable(seed: u64, scenario: Scenario) -> bool {
    scenario == Scenario::Healing && seed % UNSTABLE_EVERY == UNSTABLE_REMAINDER
}

impl World {
    fn disturbs_replacements(&self) -> bool {
        is_unstable(self.seed, self.scenario) && !self.are_faults_over()
    }

    fn has_disturbance(&self, disturbance: Disturbance) -> bool {
        let of_run = match self.seed / UNSTABLE_EVERY % 8 {
            0 | 2 | 4 | 6 => Some(Disturbance::Corruption),
            3 => Some(Disturbance::LaggingPeer),
            5 => Some(Disturbance::NewMemberDown),
            _ => None,
        };
        self.disturbs_replacements() && of_run == Some(disturbance)
    }

    /// The additional time that a frame of a snapshot takes.
    pub(in crate::world) fn snapshot_delay(&self, frame: &Frame) -> Duration {
        let has_data = matches!(frame, Frame::SnapshotChunk { .. } | Frame::Fetched(_));
        if has_data && self.disturbs_replacements() {
            SLOW_FRAME
        } else {
            Duration::ZERO
        }
    }

    /// Sometimes moves the leadership or strikes the new member, if `host` leads and a new member is catching up.
    pub(in crate::world::managed) fn disturb_replacement(&mut self, host: usize, status: &Status) -> Checked {
        if !self.disturbs_replacements() || status.role != RoleKind::Leader {
            return Ok(());
        }
        let newcomers = status.configuration.newcomers();
        let Some(newcomer) = newcomers.into_iter().find(|node| self.runs(*node)) else {
            return Ok(());
        };
        let rng = &mut Rng::new(self.seed, RngStream::Strike(self.managed.rng.number()));
        if rng.chance(Chance::percent(30)) {
            self.reach(HealingMark::LeaderMoved);
            return self.transfer_leadership(machine(host), Transferee::Best);
        }
        let victim = self.managed.ledger.drawn_by[&newcomer];
        if !rng.chance(Chance::percent(40)) {
            return Ok(());
        }
        if self.has_disturbance(Disturbance::NewMemberDown) {
            self.crash(victim, LONG_OUTAGE);
        } else if self.has_disturbance(Disturbance::Corruption) && self.destroy(victim, Duration::ZERO) {
            self.damage_directory(victim, Duration::ZERO, rng);
        }
        Ok(())
    }

    /// Lets one follower miss the change to `target`, if that admits a new member.
    pub(in crate::world::managed) fn disturb_admission(
        &mut self,
        leader: usize,
        status: &Status,
        target: &Target,
    ) {
        let admits = target
            .voters()
            .iter()
            .any(|node| !status.configuration.is_member(*node));
        if !admits || !self.has_disturbance(Disturbance::LaggingPeer) {
            return;
        }
        let follower = self
            .hosts()
            .find(|host| *host != leader && self.node(*host).is_some());
        if let Some(follower) = follower {
            self.crash(follower, LONG_OUTAGE / 3);
        }
    }

    /// Stops all members that run when a new one joins. The follower that missed its admission returns first.
    pub(super) fn disturb_join(&mut self) {
        if !self.has_disturbance(Disturbance::LaggingPeer) {
            return;
        }
        let running: Vec<usize> = self.hosts().filter(|host| self.node(*host).is_some()).collect();
        for host in running {
            self.later(Duration::ZERO, Event::Silence(host, LONG_OUTAGE));
        }
    }

    /// G13: a leader does not drop a listed newcomer in favor of an earlier id that has shown no sign of life, unless the
    /// newcomer is unreachable and blocks another change.
    pub(super) fn judge_dropped_newcomer(
        &self,
        host: usize,
        status: &Status,
        list: &Wanted,
        target: &Target,
        newcomer: NodeId,
    ) -> Checked {
        let members = &status.configuration;
        let name = name_of(members, newcomer);
        let is_list_correct = list.members().iter().all(|it| is_true(&it.name, &it.address));
        let is_listed = |node: &NodeId| list.named(letter(name_of(members, *node))).is_some();
        let has_other_change =
            target.voters() != members.voters() || !members.learners().iter().all(is_listed);
        let is_blocking = has_other_change && !self.is_heard(host, newcomer);
        if !is_list_correct || !is_listed(&newcomer) || is_blocking {
            return Ok(());
        }
        let is_earlier_id = |node: &&NodeId| members.is_member(**node) && name_of(members, **node) == name;
        let Some(earlier) = target.voters().iter().find(is_earlier_id) else {
            return Ok(());
        };
        let term = self.peers(host).and_then(|it| it.observed.terms.get(earlier));
        let is_alive =
            *earlier == status.id || term == Some(&status.term) || self.respondents(host).contains(earlier);
        ServiceRule::ReplacementKeepsId.require_of(host, is_alive, || {
            format!(
                "proposed removing replacement member {newcomer} and keeping the original member {earlier}, \
                 although the original member has not responded in this term"
            )
        })
    }

    /// G13: a member does not take itself for removed on the word of peers that have not seen it join.
    pub(super) fn judge_giving_up(&self, host: usize, status: &Status, actions: &Actions) -> Checked {
        if actions.give_up != Some(GiveUpReason::Removed) {
            return Ok(());
        }
        let cluster = self.servers[&machine(host)].owner.0;
        let admitted = self.managed.ledger.of(cluster).admitted.get(&status.id);
        let mut answers = self.host(host).round.answers.0.values();
        let has_evidence = answers
            .any(|it| matches!(&it.state, State::Member(peer) if Some(&peer.commit_index) >= admitted));
        ServiceRule::ReplacementKeepsId.require_of(
            host,
            has_evidence,
            || "incorrectly discarded its member ID based on the outdated member list of a lagging peer",
        )
    }

    /// The ids of the processes that have answered the last round of a host.
    fn respondents(&self, host: usize) -> BTreeSet<NodeId> {
        let answers = self.host(host).round.answers.0.values();
        answers
            .map(|answer| match &answer.state {
                State::Member(member) => member.node,
                State::Unjoined(unjoined) => unjoined.candidate,
            })
            .collect()
    }

    /// G14: a new leader's offer does not make a new member discard a snapshot that is arriving or has just arrived.
    /// `offer` is the announcement in the frame that led to `received`, if that frame was an offer.
    pub(in crate::world) fn judge_download(
        &mut self,
        node: NodeId,
        stream: Stream,
        offer: Option<&Envelope>,
        received: &Received,
    ) -> Checked {
        let host = host_of(node);
        let Some(peers) = self.managed.hosts.get(host).and_then(|it| it.peers.as_ref()) else {
            return Ok(());
        };
        let mut download = peers.observed.download;
        let is_complete = matches!(received, Received::Complete(_));
        if let Some(offer) = offer
            && let Message::InstallSnapshot(meta) = &offer.message
        {
            let begins = matches!(received, Received::Ask(_));
            let is_new_member = !meta.configuration.is_voter(offer.to);
            if let Some(earlier) = download
                && is_new_member
                && earlier.term < offer.term
                && self.is_worth_keeping(host, earlier)
            {
                self.reach(HealingMark::DownloadKept);
                ServiceRule::ReplacementKeepsProgress.require_of(host, !begins, || {
                    format!(
                        "discarded a snapshot download from term {} and started over with a snapshot from \
                         term {}, although the first download should have been kept",
                        earlier.term, offer.term
                    )
                })?;
            }
            if begins {
                download = Some(Download {
                    stream,
                    term: offer.term,
                    index: meta.id.index,
                    last_frame: self.now(),
                    is_complete: false,
                });
            } else if is_complete {
                download = None;
            }
        } else if let Some(download) = &mut download {
            download.last_frame = self.now();
            download.is_complete = is_complete;
        }
        let has_failed = offer.is_none() && matches!(received, Received::Refuse(_));
        let may_have_lost_it = has_failed || self.servers[&node].is_full;
        if let Some(peers) = &mut self.host_mut(host).peers {
            peers.observed.download = download.filter(|_| !may_have_lost_it);
        }
        Ok(())
    }

    fn is_worth_keeping(&self, host: usize, download: Download) -> bool {
        if download.is_complete {
            return self
                .node(host)
                .is_some_and(|it| it.view().last.index < download.index);
        }
        self.transfers.is_open(download.stream) && self.now().since(download.last_frame) < 2 * SLOW_FRAME
    }

    /// Records a join if a voter with data has answered it. Only then may earlier attempts be deleted.
    pub(super) fn note_join(&mut self, host: usize, place: &Assignment) {
        let has_data =
            |node: &NodeId| place.members.is_voter(*node) && place.members.kind(*node) == MemberKind::Full;
        if self.respondents(host).iter().any(has_data) {
            self.host_mut(host).joined = Some(place.clone());
        }
    }

    /// True if `data` is of an id that did not vote when the host joined, and both an older and a newer directory of
    /// the same cluster remain in `set-aside`.
    pub(super) fn is_superseded(&self, host: usize, data: &Data) -> bool {
        let own = self.host(host);
        let had_no_vote = own
            .joined
            .as_ref()
            .is_some_and(|it| !it.members.is_voter(data.node));
        let is_kept = |it: &Data| it.cluster == data.cluster && it.path.is_some() && !it.is_in_use();
        let mut older_and_newer = own.volume.0.split(|it| it.node == data.node);
        had_no_vote && older_and_newer.all(|side| side.iter().any(is_kept))
    }

    /// G15: after the first round under a new id, `set-aside` ends with at most two directories of ids without a vote.
    pub(in crate::world::managed) fn judge_set_aside(&mut self, host: usize, actions: &Actions) -> Checked {
        if actions.stop.is_some() || actions.not_deleted.is_some() {
            return Ok(());
        }
        let Some(place) = self.host_mut(host).joined.take() else {
            return Ok(());
        };
        let is_attempt = |data: &&Data| {
            data.cluster == place.cluster
                && data.condition != Condition::Nameless
                && !place.members.is_voter(data.node)
        };
        let newest_first = self
            .host(host)
            .volume
            .all()
            .rev()
            .filter(|data| !data.is_in_use());
        let attempts = newest_first.take_while(is_attempt).count();
        ServiceRule::SetAsideIsBounded.require_of(host, attempts <= 2, || {
            format!(
                "kept old data from {attempts} unfinished member replacements in its `set-aside` \
                 subdirectory; the limit is 2"
            )
        })
    }
}

const UNSTABLE_EVERY: u64 = 16;
const UNSTABLE_REMAINDER: u64 = 9;
/// Long enough for several rounds of the leader, and so for a handover.
const SLOW_FRAME: Duration = Duration::from_millis(1_500);
/// More than twice the reconciler's timeout.
const LONG_OUTAGE: Duration = Duration::from_secs(12);
