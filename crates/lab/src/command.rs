//! The commands of the console. Buttons, lessons and URLs use the same ones.

use std::ops::RangeInclusive;

use quorate_raft::NodeId;

use crate::request::Request;
use crate::{Error, Millis, refuse};

/// The form and the effect of each command.
pub const HELP: &[(&str, &str)] = &[
    (
        "put KEY VALUE",
        "Write a key at the leader. `n2 put x 1` asks n2.",
    ),
    (
        "get KEY [--prefix] [--rev=N] [--consistency=s]",
        "Read. With `s` the node asks nobody.",
    ),
    ("del KEY [--prefix]", "Delete."),
    (
        "watch KEY [--prefix] [--rev=N]",
        "Show each change that the node applies.",
    ),
    (
        "txn value(KEY) = V then put KEY W else get KEY",
        "Compare value, version, create or mod. `and` joins.",
    ),
    (
        "compact REVISION",
        "Forget the history of keys before a revision.",
    ),
    (
        "stop NODE",
        "Switch the machine off. It falls silent, and loses what it has not synced.",
    ),
    (
        "kill NODE",
        "End only the process. The machine closes its connections, so the peers notice at once.",
    ),
    (
        "unplug NODE [torn]",
        "The same as `stop`. With `torn`, only random sectors of the unsynced data are lost.",
    ),
    ("wipe NODE", "Stop the node and give it an empty disk."),
    ("start NODE", "Start the node from its disk."),
    ("timeout NODE", "Let its election timer run out now."),
    ("disk NODE MILLISECONDS", "Set the time of a sync. 40 is normal."),
    ("clock NODE PERCENT", "Set the speed of its clock. 100 is normal."),
    ("snapshot NODE", "Save a snapshot and delete the log before it."),
    ("cut NODE NODE", "Cut a link. Messages on it are lost."),
    ("link NODE NODE", "Repair a link."),
    ("isolate NODE...", "Cut these nodes off from all others."),
    ("heal [NODE]", "Repair all links, or those of a node."),
    ("drop MESSAGE", "Lose the message with this number."),
    ("delay MESSAGE MILLISECONDS", "Let it arrive later."),
    ("duplicate MESSAGE", "Let it arrive twice."),
    ("add", "Add a member."),
    ("remove NODE", "Remove a member."),
    ("replace NODE", "Exchange a member for a new one."),
    ("transfer NODE", "Hand the leadership to this node."),
    (
        "load REQUESTS",
        "Send so many requests a second. 0 ends the load.",
    ),
    ("chaos on|off", "Let the seed choose faults and repairs."),
];

pub(crate) enum Command {
    /// A client's request, at a node or at the leader.
    Call(Option<NodeId>, Request),
    Stop(NodeId, Stop),
    Start(NodeId),
    Timeout(NodeId),
    Disk(NodeId, Millis),
    Clock(NodeId, u64),
    Snapshot(NodeId),
    Cut(NodeId, NodeId),
    Link(NodeId, NodeId),
    Isolate(Vec<NodeId>),
    Heal(Option<NodeId>),
    Drop(u64),
    Delay(u64, Millis),
    Duplicate(u64),
    Members(Change),
    Transfer(NodeId),
    Load(u64),
    Chaos(bool),
}

/// The ways in which a process ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stop {
    Kill,
    Unplug,
    Tear,
    Wipe,
}

/// A change of the members.
#[derive(Clone, Copy)]
pub(crate) enum Change {
    Add,
    Remove(NodeId),
    Replace(NodeId),
}

impl Command {
    pub(crate) fn parse(line: &str) -> Result<Self, Error> {
        Ok(match words(line)?.as_slice() {
            ["kill", id] => Self::Stop(node(id)?, Stop::Kill),
            ["stop" | "unplug", id] => Self::Stop(node(id)?, Stop::Unplug),
            ["unplug", id, "torn"] => Self::Stop(node(id)?, Stop::Tear),
            ["wipe", id] => Self::Stop(node(id)?, Stop::Wipe),
            ["start", id] => Self::Start(node(id)?),
            ["timeout", id] => Self::Timeout(node(id)?),
            ["disk", id, time] => Self::Disk(node(id)?, number(time, 1..=60_000)?),
            ["clock", id, speed] => Self::Clock(node(id)?, number(speed, 10..=400)?),
            ["snapshot", id] => Self::Snapshot(node(id)?),
            ["cut" | "link", a, b] if node(a)? == node(b)? => refuse!("a link joins two different nodes"),
            ["cut", a, b] => Self::Cut(node(a)?, node(b)?),
            ["link", a, b] => Self::Link(node(a)?, node(b)?),
            ["isolate", ids @ ..] if !ids.is_empty() => {
                Self::Isolate(ids.iter().map(|id| node(id)).collect::<Result<_, _>>()?)
            }
            ["heal"] => Self::Heal(None),
            ["heal", id] => Self::Heal(Some(node(id)?)),
            ["drop", id] => Self::Drop(number(id, MESSAGES)?),
            ["delay", id, time] => Self::Delay(number(id, MESSAGES)?, number(time, 1..=60_000)?),
            ["duplicate", id] => Self::Duplicate(number(id, MESSAGES)?),
            ["add"] => Self::Members(Change::Add),
            ["remove", id] => Self::Members(Change::Remove(node(id)?)),
            ["replace", id] => Self::Members(Change::Replace(node(id)?)),
            ["transfer", id] => Self::Transfer(node(id)?),
            ["load", rate] => Self::Load(number(rate, 0..=20)?),
            ["chaos", switch @ ("on" | "off")] => Self::Chaos(*switch == "on"),
            [id, request @ ..] if node(id).is_ok() => Self::Call(Some(node(id)?), Request::parse(request)?),
            request => Self::Call(None, Request::parse(request)?),
        })
    }
}

/// The error for a command that begins with `verb` and has no valid form.
pub(crate) fn usage(verb: &str) -> Error {
    match HELP.iter().find(|(form, _)| form.split(' ').next() == Some(verb)) {
        Some((form, _)) => Error::new(format!("write it as: {form}")),
        None => Error::new(format!("there is no command \"{verb}\": `help` lists all")),
    }
}

pub(crate) fn number(word: &str, range: RangeInclusive<u64>) -> Result<u64, Error> {
    match word.parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => refuse!(
            "{word:?} is not a number from {} to {}",
            range.start(),
            range.end()
        ),
    }
}

fn node(word: &str) -> Result<NodeId, Error> {
    match word.strip_prefix('n').map(str::parse) {
        Some(Ok(id)) => Ok(NodeId(id)),
        _ => refuse!("\"{word}\" is not a node: they are named like n1"),
    }
}

/// Splits a line at spaces. A word in double quotes may contain spaces.
fn words(line: &str) -> Result<Vec<&str>, Error> {
    if line.len() > MAX_LINE || line.contains(char::is_control) {
        refuse!("a command is one line of at most {MAX_LINE} bytes, without control characters");
    }
    let (mut words, mut rest) = (Vec::new(), line.trim());
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"').map(|quoted| quoted.split_once('"')) {
            Some(Some(parts)) => parts,
            Some(None) => refuse!("a closing quote is missing"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
}

const MAX_LINE: usize = 300;
const MESSAGES: RangeInclusive<u64> = 1..=999_999_999;
