//! Checks that the replacement of a member survives leader changes (G13 to G15).

use std::collections::BTreeMap;

use quorate_node::managed::{Actions, State, Wanted};
use quorate_node::transfer::{Received, Stream};
use quorate_raft::{Envelope, Index, Message, NodeId, Status, Target, Term};

use super::{ManagedChecker, is_true};
use crate::liveness::ServiceRule;
use crate::schedule::Time;
use crate::world::cluster::Cluster;
use crate::world::environment::Environment;
use crate::world::managed::disturbances::SLOW_FRAME;
use crate::world::managed::hosts::Hosts;
use crate::world::managed::hosts::volume::{Condition, Data};
use crate::world::managed::{Checked, HealingMark, host_of, letter, machine, name_of};
use crate::world::transfers::{Inbound, Transfers};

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

impl ManagedChecker {
    /// G13: a member does not take itself for removed on the word of peers that have not seen it join.
    pub(super) fn check_giving_up(
        &self,
        cluster: &Cluster,
        hosts: &Hosts,
        host: usize,
        status: &Status,
        actions: &Actions,
    ) -> Checked {
        if !actions.gives_up {
            return Ok(());
        }
        let cluster_id = cluster.server(machine(host)).owner.0;
        let admitted = self.of(cluster_id).admitted.get(&status.id);
        let mut answers = hosts.host(host).round.answers.0.values();
        let has_evidence = answers
            .any(|it| matches!(&it.state, State::Member(peer) if Some(&peer.commit_index) >= admitted));
        ServiceRule::ReplacementKeepsId.require_of(
            host,
            has_evidence,
            || "incorrectly discarded its member ID based on the outdated member list of a lagging peer",
        )
    }
}

/// G13: a leader does not drop a listed newcomer in favor of an earlier id that has shown no sign of life, unless the
/// newcomer is unreachable and blocks another change.
pub(super) fn check_dropped_newcomer(
    env: &Environment,
    hosts: &Hosts,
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
    let has_other_change = target.voters() != members.voters() || !members.learners().iter().all(is_listed);
    let is_blocking = has_other_change && !hosts.is_heard(env, host, newcomer);
    if !is_list_correct || !is_listed(&newcomer) || is_blocking {
        return Ok(());
    }
    let is_earlier_id = |node: &&NodeId| members.is_member(**node) && name_of(members, **node) == name;
    let Some(earlier) = target.voters().iter().find(is_earlier_id) else {
        return Ok(());
    };
    let term = hosts.peers(host).and_then(|it| it.observed.terms.get(earlier));
    let is_alive =
        *earlier == status.id || term == Some(&status.term) || hosts.respondents(host).contains(earlier);
    ServiceRule::ReplacementKeepsId.require_of(host, is_alive, || {
        format!(
            "proposed removing replacement member {newcomer} and keeping the original member {earlier}, \
             although the original member has not responded in this term"
        )
    })
}

/// G14: a new leader's offer does not make a new member discard a snapshot that is arriving or has just arrived.
/// `offer` is the announcement in the frame that led to `received`, if that frame was an offer.
pub(in crate::world) fn check_download(
    env: &mut Environment,
    cluster: &Cluster,
    transfers: &Transfers,
    hosts: &mut Hosts,
    inbound: Inbound,
    offer: Option<&Envelope>,
    received: &Received,
) -> Checked {
    let Inbound { node, stream, .. } = inbound;
    let host = host_of(node);
    let Some(peers) = hosts.peers(host) else {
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
            && is_worth_keeping(env, cluster, transfers, host, earlier)
        {
            env.reach_healing(HealingMark::DownloadKept);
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
                last_frame: env.now(),
                is_complete: false,
            });
        } else if is_complete {
            download = None;
        }
    } else if let Some(download) = &mut download {
        download.last_frame = env.now();
        download.is_complete = is_complete;
    }
    let has_failed = offer.is_none() && matches!(received, Received::Refuse(_));
    let may_have_lost_it = has_failed || cluster.server(node).is_full;
    if let Some(peers) = &mut hosts.host_mut(host).peers {
        peers.observed.download = download.filter(|_| !may_have_lost_it);
    }
    Ok(())
}

fn is_worth_keeping(
    env: &Environment,
    cluster: &Cluster,
    transfers: &Transfers,
    host: usize,
    download: Download,
) -> bool {
    if download.is_complete {
        return cluster
            .node(host)
            .is_some_and(|it| it.view().last.index < download.index);
    }
    transfers.is_open(download.stream) && env.now().since(download.last_frame) < 2 * SLOW_FRAME
}

/// G15: after the first round under a new id, `set-aside` ends with at most two directories of ids without a vote.
pub(in crate::world::managed) fn check_set_aside(
    hosts: &mut Hosts,
    host: usize,
    actions: &Actions,
) -> Checked {
    if actions.stop.is_some() || actions.deletion_error.is_some() {
        return Ok(());
    }
    let Some(assignment) = hosts.host_mut(host).joined.take() else {
        return Ok(());
    };
    let is_attempt = |data: &&Data| {
        data.cluster == assignment.cluster
            && data.condition != Condition::Nameless
            && !assignment.members.is_voter(data.node)
    };
    let newest_first = hosts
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
