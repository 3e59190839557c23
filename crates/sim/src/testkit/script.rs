//! The steps of a run, drawn from its seed.
//!
//! - A step has a number, a time and random numbers of its own. Leaving one out changes no other.
//! - Each seed leaves out about half of the kinds of faults, so that the others occur undisturbed.

use std::time::Duration;

use quorate_raft::NodeId;

use super::cluster::FIRST_DAY;
use super::program::Release;
use crate::cut::Cut;
use crate::rng::{Chance, Rng, Stream};
use crate::server::Death;

/// One step of a run.
#[derive(Clone, Debug)]
pub(super) struct ScriptStep {
    pub(super) number: u64,
    /// The time since the start of the run.
    pub(super) at: Duration,
    /// The member that it concerns, if it concerns a single one.
    pub(super) member: NodeId,
    /// The time for which a member is down, or a link is cut.
    pub(super) lasts: Duration,
    pub(super) action: Action,
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    /// For the whole run, messages are lost, doubled and late.
    LossyNetwork,
    Propose,
    Query,
    Restart(Death),
    PowerCut,
    Partition(Cut),
    Snapshot,
    /// The time of day jumps ahead on all members, so that long timers fire.
    SkipTime(Duration),
    /// One clock, the same in each such step of a run, shows this time since 1970 for a while.
    WrongClock(Duration),
    /// The member ends, and starts as this release.
    Deploy(Release, Death),
    /// All members stop in good order, and start as the new release.
    UpgradeAll,
}

/// The parameters of a script.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    pub(super) members: u64,
    pub(super) steps: u64,
    pub(super) has_queries: bool,
    pub(super) has_upgrade: bool,
}

/// Draws the steps of a seed, in the order of their times.
pub(super) fn draw(seed: u64, shape: Shape) -> Vec<ScriptStep> {
    let rng = &mut Rng::new(seed, Stream::Faults);
    let members: Vec<NodeId> = (1..=shape.members).map(NodeId).collect();
    let faults: Vec<u64> = (0..FAULTS).filter(|_| rng.coin()).collect();
    let mut deployments = match shape.has_upgrade {
        true => deployments(seed, &members, shape.steps, rng),
        false => Vec::new(),
    };
    let (is_lossy, mut at) = (rng.chance(Chance::percent(30)), FIRST_STEP);
    let step = |number| {
        let rng = &mut Rng::new(seed, Stream::Strike(number));
        at += rng.tail(Duration::ZERO, PAUSE).min(PAUSE * 16);
        let mut member = *rng.pick(&members);
        let lasts = Duration::from_millis(rng.log_between(30, 1_500));
        let action = if number == 0 && is_lossy {
            Action::LossyNetwork
        } else if let Some((_, whom, action)) = deployments.pop_if(|(due, ..)| *due <= number) {
            member = whom;
            action
        } else if !faults.is_empty() && rng.chance(Chance::percent(12)) {
            fault(*rng.pick(&faults), &members, rng)
        } else if shape.has_queries && rng.chance(Chance::percent(25)) {
            Action::Query
        } else {
            Action::Propose
        };
        ScriptStep {
            number,
            at,
            member,
            lasts,
            action,
        }
    };
    (0..shape.steps).map(step).collect()
}

fn fault(kind: u64, members: &[NodeId], rng: &mut Rng) -> Action {
    match kind {
        0 => Action::Restart(Death::Stopped),
        1 => Action::Restart(*rng.pick(&[Death::Killed, Death::PowerLost])),
        2 if rng.coin() => Action::PowerCut,
        3 if members.len() > 1 => {
            let cuts = [Cut::halves, Cut::isolate, Cut::one_way];
            Action::Partition(rng.pick(&cuts)(members, rng))
        }
        4 => Action::SkipTime(Duration::from_secs(*rng.pick(&[1, 10, 60, 3_600, 86_400]))),
        5 if members.len() > 2 && rng.coin() => {
            Action::WrongClock(*rng.pick(&[FIRST_DAY / 2, FIRST_DAY * 2]))
        }
        _ => Action::Snapshot,
    }
}

/// The steps of an upgrade, the last one first. Each has the number of the step at which it is due. Seeds take turns: a
/// rolling upgrade, one after a rollback halfway, and a stop of all members.
fn deployments(seed: u64, members: &[NodeId], steps: u64, rng: &mut Rng) -> Vec<(u64, NodeId, Action)> {
    let mut order = members.to_vec();
    rng.shuffle(&mut order);
    let all_but_one = &order[1..];
    let rounds: &[(&[NodeId], Release)] = match seed % 3 {
        0 => &[(&order, Release::New)],
        1 => &[
            (all_but_one, Release::New),
            (all_but_one, Release::Old),
            (&order, Release::New),
        ],
        _ => return vec![(steps / 3, order[0], Action::UpgradeAll)],
    };
    let deployed = rounds
        .iter()
        .flat_map(|(members, release)| members.iter().map(|member| (*member, *release)));
    let count = deployed.clone().count() as u64;
    let first = rng.between(steps / 10, steps / 4);
    let deploy = |(nth, (member, release))| {
        let death = *rng.pick(&[Death::Stopped, Death::Stopped, Death::Killed]);
        (
            first + nth * steps * 2 / 5 / count,
            member,
            Action::Deploy(release, death),
        )
    };
    let mut deployments: Vec<_> = (0_u64..).zip(deployed).map(deploy).collect();
    deployments.reverse();
    deployments
}

/// The number of kinds of faults.
const FAULTS: u64 = 6;
/// Most clusters have a leader by then.
const FIRST_STEP: Duration = Duration::from_millis(500);
/// Half of the pauses between two steps are shorter.
const PAUSE: Duration = Duration::from_millis(30);
