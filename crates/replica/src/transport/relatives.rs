//! Sends the inquiries from which a node's `Relatives` finds a successor or a rival, and learns the cluster's ancestry.
//!
//! A healthy cluster sends none, unless a recovery has left the addresses of former members to watch.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_node::codec::{Inquiry, Introduction};
use quorate_node::roster::address_of;
use quorate_node::storage::ancestry::Ancestry;
use quorate_node::succession::{Claim, Discovery, Provenance, replacement};
use quorate_raft::{EntryId, Index, Term};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::connection::Connection;
use super::{LinkState, LinkStep, TransportContext, inquiry};
use crate::error::Stopped;

/// Runs until the node stops.
pub(super) async fn watch(shared: Arc<TransportContext>) {
    let mut beat = shared.beat(ROUND);
    let mut is_early = false;
    let mut former_peers_due = Instant::now();
    for round in 0..u64::MAX {
        // A rejection starts one additional round per interval at most.
        tokio::select! {
            _ = beat.tick() => {
                shared.admission().lone_bootstrap.end_round();
                is_early = false;
            }
            () = shared.rejected.notified(), if !is_early && round > 0 => is_early = true,
        }
        let members = Arc::clone(shared.roster().configuration());
        let is_delaying_election = round == 0 && shared.admission().relatives.is_checking_siblings();
        let limit = if is_delaying_election {
            SIBLING_TIMEOUT
        } else {
            ANSWER_TIMEOUT
        };
        let mut asking = JoinSet::new();
        let asks_former_peers = Instant::now() >= former_peers_due;
        if asks_former_peers {
            former_peers_due = Instant::now() + FORMER_PEERS_EVERY;
        }
        for address in addresses_to_ask(&shared, asks_former_peers) {
            asking.spawn(timeout(limit, ask(Arc::clone(&shared), address)));
        }
        let mut answers = Vec::from_iter(asking.join_all().await.into_iter().flatten().flatten());
        // The order of arrival must not change the text of a finding.
        answers.sort_by(|(one, _), (other, _)| one.cmp(other));

        let roster = shared.roster();
        // A rival that answered early in the round may have joined this cluster since.
        if *roster.configuration() != members {
            answers.retain(|(_, answer)| answer.cluster == shared.identity.cluster);
        }
        let discovery = shared.admission().relatives.end_round(&answers, &roster);
        match discovery {
            None => {}
            Some((_, Discovery::Ancestry(ancestry))) => save(&shared, ancestry).await,
            Some((address, Discovery::Replaced)) => on_replaced(&shared, format!("the member at {address}")),
        }
    }
}

fn addresses_to_ask(shared: &TransportContext, asks_former_peers: bool) -> BTreeSet<String> {
    let roster = shared.roster();
    let links = shared.links.all();
    let mut addresses = BTreeSet::from_iter(shared.requests.listed_addresses());

    let admission = shared.admission();
    let relatives = &admission.relatives;
    if asks_former_peers || relatives.is_checking_siblings() {
        addresses.extend(relatives.provenance().ancestry.peers.iter().cloned());
    }
    addresses.extend(relatives.found_rival().map(|(_, address)| address.to_owned()));
    if let Some(own) = address_of(roster.configuration(), shared.identity.node) {
        addresses.remove(&own);
    }

    // Members are dialed anyway, and another cluster at one of their addresses rejects the handshake.
    for (node, contact) in roster.contacts() {
        let state = links.get(node).map(|link| &link.state);
        let is_rejected = matches!(
            state,
            Some(LinkState::Down {
                step: LinkStep::Rejected,
                ..
            })
        );
        if is_rejected || relatives.needs_ancestry(&roster) {
            addresses.insert(contact.address.clone());
        } else {
            addresses.remove(&contact.address);
        }
    }
    addresses
}

async fn ask(shared: Arc<TransportContext>, address: String) -> Option<(String, Provenance)> {
    let mut connection = Connection::connect(&shared, &address).await.ok()?;
    let question = Inquiry {
        sender: address_of(shared.roster().configuration(), shared.identity.node).unwrap_or_default(),
        ..inquiry::about("")
    };
    let answer = inquiry::send(&mut connection, question).await.ok()?;

    let rival = shared
        .admission()
        .relatives
        .found_rival()
        .map(|(cluster, _)| cluster);
    let claimants = claimants(&shared, &address, &answer);
    if rival == Some(answer.cluster) || !claimants.is_empty() {
        let report = Inquiry {
            rival: Some(shared.identity.cluster.0),
            claimants,
            provenance: shared.admission().relatives.provenance().encode(),
            ..inquiry::about("")
        };
        // The next round repeats the report.
        let _ = inquiry::send(&mut connection, report).await;
    }
    Some((address, provenance_of(&answer)))
}

/// Stops this node if the sender of `inquiry`, whom TLS has authenticated, runs a cluster that replaces this one.
pub(super) fn handle_rival(shared: &TransportContext, inquiry: &Inquiry) {
    let roster = shared.roster();
    if shared.admission().yields_to_sender(inquiry, &roster) {
        on_replaced(shared, "a member of the new cluster".to_owned());
    }
}

/// Records that the cluster was replaced, and then stops this node.
pub(super) fn on_replaced(shared: &TransportContext, evidence: String) {
    let cluster = shared.identity.cluster;
    let disk = Arc::clone(&shared.disk);
    let deliver = Arc::clone(&shared.deliver);
    tokio::task::spawn_blocking(move || {
        // After a failure, the next node finds the same evidence.
        let _ = replacement::record(disk.as_ref(), cluster);
        deliver.leave(Stopped::Recovered(evidence.into()));
    });
}

/// Returns this cluster's addresses if the node at `address` must be told that it has lost its data.
fn claimants(shared: &TransportContext, address: &str, answer: &Introduction) -> Vec<String> {
    let roster = shared.roster();
    if !shared.admission().is_wiped_member(address, answer, &roster) {
        return Vec::new();
    }
    let own = address_of(roster.configuration(), shared.identity.node);
    let others = roster.contacts().values().map(|contact| contact.address.clone());
    own.into_iter()
        .chain(others)
        .filter(|other| other != address)
        .take(Claim::MAX_ADDRESSES)
        .collect()
}

/// Stops this node if `inquiry` shows that it should not have bootstrapped a cluster.
pub(super) async fn handle_claim(shared: &TransportContext, inquiry: &Inquiry) {
    let Some(claim) = Claim::of(inquiry) else {
        return;
    };
    let roster = shared.roster();
    let must_stop = shared.admission().on_claim(&claim, &roster);
    // A members file overrides the claim. Without a gate, any acknowledged writes could not be recovered.
    let may_lose_writes = shared.requests.gate.is_none() && !shared.admission().lone_bootstrap.is_waiting();
    if !must_stop || shared.is_managed || may_lose_writes {
        return;
    }

    let reason = format!(
        "this member {}. If its data volume is not mounted, mount it. Otherwise, replace it with {}. \
         To create a new cluster, stop the old members and empty this directory",
        claim.problem(),
        shared.host.replace_member()
    );
    let cluster = shared.identity.cluster;
    let disk = Arc::clone(&shared.disk);
    let progress = shared.start_checks.own.clone();
    let deliver = Arc::clone(&shared.deliver);
    let stopped = shared.persist(move |_| {
        let recorded = claim.record(cluster, disk.as_ref(), &progress);
        deliver.fail(&reason);
        recorded
    });
    // If the disk is too slow to begin the write, the peer repeats its claim.
    let _ = stopped.await;
}

/// A peer that does not describe its data may have any number of writes.
fn provenance_of(answer: &Introduction) -> Provenance {
    match Provenance::of(answer) {
        Some(provenance) => provenance,
        None => Provenance {
            cluster: answer.cluster,
            last: EntryId::new(Index(u64::MAX), Term(u64::MAX)),
            is_active: true,
            ancestry: Ancestry::default(),
        },
    }
}

async fn save(shared: &TransportContext, ancestry: Ancestry) {
    let checks = Arc::clone(&shared.start_checks);
    let disk = Arc::clone(&shared.disk);
    let saved = shared.persist(move |_| {
        ancestry.write(disk.as_ref())?;
        checks.admission.lock().relatives.on_ancestry_saved(ancestry);
        Ok(())
    });
    // A failed disk stops the node. If the disk is only full or slow, the next round tries again.
    let _ = saved.await;
}

const ROUND: Duration = Duration::from_secs(1);
/// Keeps an unreachable address from delaying the reports to a rival until its finding expires.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// Enough for a TLS handshake between distant sites. A lost machine delays the end of a recovery by this much.
const SIBLING_TIMEOUT: Duration = Duration::from_secs(1);
/// Limits the time for which former members can run the replaced cluster, if they know no address of this one.
const FORMER_PEERS_EVERY: Duration = Duration::from_millis(2500);
