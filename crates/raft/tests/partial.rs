//! Clusters in which some links are cut, in both directions or one. As long as a node can talk to a quorum, a
//! leader that can commit must be elected and stay.
//!
//! The named cases are those of OmniPaxos (EuroSys 2023, §2). Ticks come to all nodes alike and messages take
//! no time, so the tests count ticks and terms.

use crate::cluster::{Cluster, Options};
use crate::numbers::Numbers;
use quorate_raft::status::RoleKind;
use quorate_raft::{Limits, MemberInfo, NodeId, Outcome, Precondition, Priority, Target, Term};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);

fn cluster(voters: u64, seed: u64, limits: Limits) -> Cluster {
    let mut cluster = Cluster::new(Options {
        voters,
        seed,
        automatic: true,
        limits,
        ..Options::default()
    });
    cluster.be_silent();
    cluster
}

fn leaders(cluster: &Cluster) -> Vec<NodeId> {
    let leads = |id: &NodeId| cluster.status(*id).role == RoleKind::Leader;
    cluster.ids().into_iter().filter(leads).collect()
}

fn term(cluster: &Cluster) -> Term {
    let terms = cluster.ids().into_iter().map(|id| cluster.status(id).term);
    terms.max().expect("there are nodes")
}

/// Makes `id` the leader, with everybody up to date.
fn elect(cluster: &mut Cluster, id: NodeId) {
    for _ in 0..50 {
        cluster.idle(5);
        let Some(leader) = leaders(cluster).first().copied() else {
            continue;
        };
        if leader == id {
            return cluster.idle(5);
        }
        cluster.transfer(leader, quorate_raft::Transferee::Node(id));
        cluster.stabilize();
    }
    panic!("{id} is never elected");
}

/// True if a leader commits a command now.
fn commits(cluster: &mut Cluster) -> bool {
    leaders(cluster).into_iter().any(|leader| {
        let ticket = cluster.propose(leader, &["command".to_string()])[0];
        cluster.stabilize();
        matches!(cluster.history.outcome(ticket), Some(Outcome::Committed(_)))
    })
}

/// Checks that a leader which commits is found within the bound, and that no election follows for a long
/// time.
fn recovers_and_stays(cluster: &mut Cluster, case: &str) {
    let timeout = cluster.election_ticks();
    let found = (0..BOUND * timeout).any(|_| {
        cluster.idle(1);
        commits(cluster)
    });
    assert!(
        found,
        "{case}: no leader commits within {BOUND} election timeouts"
    );
    cluster.idle(2 * timeout);
    let (before, leader) = (term(cluster), leaders(cluster));
    cluster.idle(KEPT * timeout);
    assert_eq!(term(cluster), before, "{case}: elections go on");
    assert_eq!(leaders(cluster), leader, "{case}: the leader is not kept");
    assert!(
        commits(cluster),
        "{case}: the leader that was kept commits nothing"
    );
    cluster.network.heal();
    cluster.idle(4 * timeout);
    assert!(commits(cluster), "{case}: it does not heal");
}

/// Leaves only links to and from `hub`.
fn only_hub(cluster: &mut Cluster, hub: NodeId) {
    for a in cluster.ids() {
        for b in cluster.ids() {
            if a != hub && b != hub && a != b {
                cluster.network.cut(a, b);
            }
        }
    }
}

fn write(cluster: &mut Cluster, at: NodeId, count: u64) {
    for number in 0..count {
        cluster.propose(at, &[format!("entry {number}")]);
        cluster.stabilize();
    }
}

#[test]
fn quorum_loss_ends_when_the_connected_node_leads() {
    for seed in 0..SEEDS {
        let mut cluster = cluster(5, seed, Limits::default());
        elect(&mut cluster, N1);
        only_hub(&mut cluster, N2);
        recovers_and_stays(&mut cluster, &format!("quorum loss, seed {seed}"));
        assert!(term(&cluster) <= Term(20));
    }
}

#[test]
fn constrained_election_is_won_with_the_log_of_another() {
    for seed in 0..SEEDS {
        let limits = Limits {
            max_message_bytes: [1, 100, 1 << 20][usize::try_from(seed % 3).unwrap_or(0)],
            window_bytes: [0, 1 << 20][usize::try_from(seed % 2).unwrap_or(0)],
            ..Limits::default()
        };
        let mut cluster = cluster(5, seed, limits);
        elect(&mut cluster, N1);
        cluster.partition(&[N2]);
        write(&mut cluster, N1, 1 + seed % 20);
        cluster.network.heal();
        cluster.partition(&[N1]);
        only_hub(&mut cluster, N2);
        recovers_and_stays(&mut cluster, &format!("constrained election, seed {seed}"));
    }
}

#[test]
fn constrained_election_replaces_entries_that_were_never_committed() {
    for seed in 0..SEEDS {
        let mut cluster = cluster(5, seed, Limits::default());
        elect(&mut cluster, N2);
        cluster.partition(&[N2]);
        write(&mut cluster, N2, 1 + seed % 5);
        cluster.idle(50);
        let leader = leaders(&cluster)[0];
        write(&mut cluster, leader, 3);
        cluster.network.heal();
        cluster.partition(&[leader]);
        only_hub(&mut cluster, N2);
        recovers_and_stays(&mut cluster, &format!("diverged hub, seed {seed}"));
    }
}

#[test]
fn chained_nodes_keep_their_leader() {
    for seed in 0..SEEDS {
        for (leader, stale) in [(N1, false), (N1, true), (N2, false)] {
            let mut cluster = cluster(3, seed, Limits::default());
            elect(&mut cluster, leader);
            if stale {
                cluster.partition(&[N2]);
                write(&mut cluster, leader, 3);
                cluster.network.heal();
            }
            cluster.network.cut(N1, NodeId(3));
            cluster.network.cut(NodeId(3), N1);
            recovers_and_stays(&mut cluster, &format!("chain led by {leader}, seed {seed}"));
        }
    }
}

#[test]
fn links_that_work_one_way_depose_nobody_for_ever() {
    for seed in 0..SEEDS {
        for to_leader in [true, false] {
            for both in [true, false] {
                let mut cluster = cluster(3, seed, Limits::default());
                elect(&mut cluster, N1);
                for other in [N2, NodeId(3)].into_iter().take(if both { 2 } else { 1 }) {
                    match to_leader {
                        true => cluster.network.cut(other, N1),
                        false => cluster.network.cut(N1, other),
                    }
                }
                let case = format!("one way, to the leader: {to_leader}, both: {both}, seed {seed}");
                recovers_and_stays(&mut cluster, &case);
            }
        }
    }
}

#[test]
fn any_cut_that_leaves_some_node_a_quorum_leaves_a_leader() {
    let mut played = 0;
    for seed in 0..10 * SEEDS {
        let mut dice = Numbers(seed);
        let voters = 3 + 2 * dice.below(2);
        let mut cluster = cluster(voters, seed, Limits::default());
        let first = NodeId(1 + dice.below(voters));
        elect(&mut cluster, first);
        if dice.below(2) == 0 {
            let behind = NodeId(1 + dice.below(voters));
            cluster.partition(&[behind]);
            write(&mut cluster, first, 1 + dice.below(4));
            cluster.network.heal();
        }
        let links = dice.below(1_000);
        for a in cluster.ids() {
            for b in cluster.ids() {
                if a != b && dice.below(1_000) < links {
                    cluster.network.cut(a, b);
                }
            }
        }
        if somebody_reaches_a_quorum(&cluster) {
            played += 1;
            recovers_and_stays(&mut cluster, &format!("random cuts, seed {seed}"));
        }
    }
    assert!(
        played > SEEDS,
        "too few of the random cuts leave a quorum: {played}"
    );
}

fn somebody_reaches_a_quorum(cluster: &Cluster) -> bool {
    let ids = cluster.ids();
    let both = |a: NodeId, b: NodeId| !cluster.network.is_cut(a, b) && !cluster.network.is_cut(b, a);
    let reached = |a: NodeId| ids.iter().filter(|b| both(a, **b)).count();
    ids.iter().any(|a| 2 * reached(*a) > ids.len())
}

/// Election timeouts within which a leader must be found.
const BOUND: u32 = 20;
/// Election timeouts for which it must stay.
const KEPT: u32 = 40;
const SEEDS: u64 = if option_env!("QUORATE_LONG_TESTS").is_some() {
    30
} else {
    4
};

/// Each attempt to hand over ends the leadership of the only node that can win. If the wait between attempts
/// began anew with each leadership, elections would never end.
#[test]
fn a_more_wanted_voter_that_cannot_win_is_asked_ever_less_often() {
    let (hub, wanted) = (N1, NodeId(5));
    let mut cluster = cluster(5, 1, Limits::default());
    elect(&mut cluster, hub);
    only_hub(&mut cluster, hub);
    cluster.reconfigure(hub, wanting(&cluster, wanted), Precondition::Any);
    let (timeout, before) = (cluster.election_ticks(), term(&cluster));
    cluster.idle(250 * timeout);
    let terms = term(&cluster).0 - before.0;
    assert!(
        (2..=24).contains(&terms),
        "{terms} terms in 250 election timeouts"
    );
    assert_eq!(leaders(&cluster), [hub]);
    assert!(commits(&mut cluster));

    cluster.network.heal();
    cluster.idle(520 * timeout);
    assert_eq!(leaders(&cluster), [wanted]);
}

/// The present members, with a higher priority for one of them.
fn wanting(cluster: &Cluster, wanted: NodeId) -> Target {
    let info = |node: NodeId| {
        let priority = Priority(u32::from(node == wanted));
        let info = MemberInfo {
            priority,
            ..MemberInfo::default()
        };
        (node, info)
    };
    Target::new(cluster.ids().into_iter().map(info), []).expect("voters alone")
}
