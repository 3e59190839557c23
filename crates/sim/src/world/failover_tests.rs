//! Measures failover, and counts needless elections, in clusters of three with the server's timeouts (ADR 0061).

use std::time::Duration;

use quorate_raft::{NodeId, RoleKind, Term};

use super::environment::Environment;
use super::events::ScheduledEvent;
use super::{Wiring, World};
use crate::cut::Cut;
use crate::profile::{Kind, Load, Options, Profile, Size};
use crate::rng::{Chance, Rng, Stream};
use crate::scenario::Scenario;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timeouts {
    Learned,
    Set,
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    Freezes,
    IsCutOff,
}

/// A condition under which all members work, but late.
#[derive(Clone, Copy, Debug)]
enum Strain {
    /// Each process stalls five times a second: mostly for milliseconds, now and then for up to 0.64 s.
    Overload,
    /// Each process runs for only 5 to 30 ms in every 100 ms.
    Throttling,
    /// Everything that reaches a process is up to 100 ms late.
    Jitter,
    /// One packet in sixteen is more than 100 ms late, and up to 0.8 s.
    LongTail,
}

#[test]
fn a_silent_leader_is_replaced_within_400_ms_with_or_without_a_witness() {
    for witnesses in [Chance::NEVER, Chance::percent(100)] {
        for failure in [Failure::Freezes, Failure::IsCutOff] {
            let outages = outages(Timeouts::Learned, failure, |profile| {
                profile.witnesses = witnesses
            });
            assert!(outages.iter().all(|outage| *outage < millis(400)), "{outages:?}");
        }
    }
}

#[test]
fn a_timeout_that_is_set_is_waited_for_once_even_with_a_witness() {
    let outages = outages(Timeouts::Set, Failure::Freezes, |profile| {
        profile.witnesses = Chance::percent(100);
    });
    let expected = millis(850)..millis(1_600);
    assert!(
        outages.iter().all(|outage| expected.contains(outage)),
        "{outages:?}"
    );
}

#[test]
fn learning_shortens_the_failover_between_distant_members_too() {
    let total = |timeouts| {
        let outages = outages(timeouts, Failure::Freezes, |profile| {
            profile.network.latency = millis(75);
        });
        outages.into_iter().sum::<Duration>()
    };
    assert!(total(Timeouts::Learned) < total(Timeouts::Set));
}

#[test]
fn distant_members_replace_a_leader_without_a_split_vote() {
    for seed in 0..if IS_LONG { 200 } else { 6 } {
        let timeouts = [Timeouts::Learned, Timeouts::Set][usize::from(seed % 2 == 1)];
        let mut world = World::quiet(seed, timeouts, |profile| profile.network.latency = millis(150));
        let old = world.cluster.leader().expect("the cluster is at rest");
        world.pause(old.id, Duration::from_secs(60));
        world.run_for(Duration::from_secs(3));
        assert!(world.has_committed_after(old.term), "seed {seed}");
        assert_eq!(world.term(), old.term.next(), "seed {seed}");
    }
}

#[test]
fn a_pause_that_was_taken_for_a_failure_is_waited_for_the_next_time() {
    let mut world = World::quiet(1, Timeouts::Learned, |_| {});
    let first = world.term();
    for _ in 0..4 {
        let leader = world.cluster.leader().expect("the cluster is at rest").id;
        world.pause(leader, millis(600));
        world.run_for(Duration::from_secs(5));
    }
    assert_eq!(world.term(), first.next());
}

#[test]
fn throttling_and_jitter_cause_no_more_elections_than_with_a_timeout_that_is_set() {
    check_elections(Strain::Throttling, 0);
    check_elections(Strain::Jitter, 0);
}

/// The first delay of all may be a long one, and nothing distinguishes that from a failure.
#[test]
fn delays_with_a_long_tail_cause_one_more_election_at_most() {
    check_elections(Strain::Overload, 1);
    check_elections(Strain::LongTail, 1);
}

/// Checks that learning adds at most `more` elections to a run. The long tests run an hour, and thirty single minutes.
fn check_elections(strain: Strain, more: u64) {
    let groups: &[(u64, u64)] = if IS_LONG {
        &[(1, 3_600), (30, 60)]
    } else {
        &[(1, 10)]
    };
    for &(seeds, seconds) in groups {
        let lasts = Duration::from_secs(seconds);
        let count =
            |timeouts| Vec::from_iter((0..seeds).map(|seed| elections(seed, timeouts, strain, lasts)));
        let (learned, set) = (count(Timeouts::Learned), count(Timeouts::Set));
        let [all_learned, all_set] = [&learned, &set].map(|counts| counts.iter().sum::<u64>());
        println!(
            "{strain:?}, {seeds} times {lasts:?}: {all_learned} elections, {all_set} with a timeout that is set"
        );
        let is_within = learned
            .iter()
            .zip(&set)
            .all(|(learned, set)| *learned <= set + more);
        assert!(is_within, "{strain:?}: {learned:?} instead of {set:?}");
    }
}

/// For some seeds, the time from the failure of the leader until another has committed an entry.
fn outages(timeouts: Timeouts, failure: Failure, change: impl Fn(&mut Profile)) -> Vec<Duration> {
    let outage = |seed| {
        let mut world = World::quiet(seed, timeouts, &change);
        let old = world.cluster.leader().expect("the cluster is at rest");
        match failure {
            Failure::Freezes => world.pause(old.id, Duration::from_secs(60)),
            Failure::IsCutOff => {
                let cut = Cut::around(old.id, &world.cluster.remaining_nodes());
                world.cluster.network_mut().cut(cut);
            }
        }
        let began = world.env.now();
        while !world.has_committed_after(old.term) {
            assert!(
                world.env.now().since(began) < Duration::from_secs(10),
                "seed {seed}"
            );
            world.run_for(millis(5));
        }
        world.env.now().since(began)
    };
    let mut outages = Vec::from_iter((0..if IS_LONG { 200 } else { 3 }).map(outage));
    outages.sort_unstable();
    let (median, longest) = (outages[outages.len() / 2], outages[outages.len() - 1]);
    println!("{timeouts:?}, the leader {failure:?}: median {median:?}, longest {longest:?}");
    outages
}

/// The terms that begin under a strain. It sets in without warning, when the timeout is shortest.
fn elections(seed: u64, timeouts: Timeouts, strain: Strain, lasts: Duration) -> u64 {
    let mut world = World::quiet(seed, timeouts, |_| {});
    let first = world.term();
    let end = world.env.now() + lasts;
    let rng = &mut Rng::new(seed, Stream::Faults);
    match strain {
        Strain::Jitter => world.env.profile_mut().node.turn = millis(100),
        Strain::LongTail => world
            .cluster
            .network_mut()
            .set_jitter(Duration::from_micros(12_500)),
        Strain::Overload | Strain::Throttling => {}
    }
    while world.env.now() < end {
        for node in world.cluster.remaining_nodes() {
            match strain {
                Strain::Overload if rng.coin() => world.pause(node, rng.tail(Duration::ZERO, millis(10))),
                Strain::Throttling => world.pause(node, rng.span(millis(70), millis(95))),
                Strain::Overload | Strain::Jitter | Strain::LongTail => {}
            }
        }
        world.run_for(millis(100));
    }
    world.term().0 - first.0
}

impl World {
    /// A cluster on a quiet network, whose first leader has led for some seconds.
    fn quiet(seed: u64, timeouts: Timeouts, change: impl Fn(&mut Profile)) -> Self {
        let options = Options {
            size: Size::Exactly(3),
            kind: Kind::Calm,
            load: Load::Moderate,
            ..Options::default()
        };
        let mut env = Environment::new(seed, &options, Scenario::Ordinary, Wiring::Sound);
        let profile = env.profile_mut();
        (profile.node.election_ticks, profile.node.leases) = (20, None);
        (profile.witnesses, profile.wanted) = (Chance::NEVER, Chance::NEVER);
        (profile.network.latency, profile.network.jitter) = (millis(1) / 4, millis(1) / 20);
        (profile.disk.latency, profile.disk.jitter) = (millis(2), millis(1) / 10);
        profile.node.turn = millis(1) / 2;
        change(profile);
        let mut world = Self::in_environment(env, &options);
        for node in world.cluster.remaining_nodes() {
            world.cluster.server_mut(node).learns_timeout = timeouts == Timeouts::Learned;
        }
        world.begin(Duration::from_secs(86_400)).unwrap();
        while !world.has_committed_after(Term::ZERO) {
            world.run_for(millis(100));
        }
        world.run_for(Rng::new(seed, Stream::Faults).span(millis(3_500), millis(3_600)));
        world
    }

    fn run_for(&mut self, span: Duration) {
        let end = self.env.now() + span;
        // An event without effect, so that the time stops exactly there.
        self.env.schedule(span, ScheduledEvent::Room(NodeId(1)));
        while self.env.now() < end {
            let event = self.env.next_event();
            self.dispatch(event).unwrap();
        }
    }

    fn pause(&mut self, node: NodeId, span: Duration) {
        let until = self.env.now() + span;
        let server = self.cluster.server_mut(node);
        server.paused_until = server.paused_until.max(until);
    }

    fn term(&self) -> Term {
        self.cluster
            .processes()
            .map(|process| process.view().term)
            .max()
            .unwrap()
    }

    /// True if the leader of a term after `term` has committed an entry of its own.
    fn has_committed_after(&self, term: Term) -> bool {
        self.cluster.processes().any(|process| {
            let view = process.view();
            let committed = process.driver.node().term_at(view.commit_index);
            view.role == RoleKind::Leader && view.term > term && committed == Some(view.term)
        })
    }
}

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const IS_LONG: bool = option_env!("QUORATE_LONG_TESTS").is_some();
