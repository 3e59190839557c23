//! The commands of the console. Buttons, lessons and URLs use the same ones.

use std::ops::RangeInclusive;

use quorate_raft::NodeId;

use crate::counter::Update;
use crate::request::Request;
use crate::{Error, Lesson, Millis, refuse};

/// The form and the effect of each command.
pub const HELP: &[(&str, &str)] = &[
    (
        "put KEY VALUE",
        "Write a key on the leader. `n2 put x 1` sends the request to n2.",
    ),
    (
        "get KEY [--prefix] [--rev=N] [--consistency=s]",
        "Read a key. `--consistency=s` requests a local (serializable) read, which may be stale.",
    ),
    ("del KEY [--prefix]", "Delete a key, or all keys with a prefix."),
    (
        "watch KEY [--prefix] [--rev=N]",
        "Print each change to the key when the node applies it.",
    ),
    (
        "txn value(KEY) = V then put KEY W else get KEY",
        "Run a transaction that compares value, version, create or mod. Join clauses with `and`.",
    ),
    ("compact REVISION", "Discard the key history before a revision."),
    (
        "stop NODE",
        "Cut the node's power. Data that has not been synced to disk is lost.",
    ),
    (
        "kill NODE",
        "Kill the node's process. Its connections close, so peers detect the failure immediately.",
    ),
    (
        "unplug NODE [torn]",
        "Same as `stop`. With `torn`, only random sectors of the unsynced data are lost.",
    ),
    ("wipe NODE", "Stop the node and erase its disk."),
    ("start NODE", "Start the node with the data on its disk."),
    ("timeout NODE", "Expire the node's election timer immediately."),
    (
        "disk NODE MILLISECONDS",
        "Set the node's disk sync latency (default: 40).",
    ),
    ("clock NODE PERCENT", "Set the node's clock speed (default: 100)."),
    ("snapshot NODE", "Take a snapshot and compact the node's log."),
    (
        "cut NODE NODE",
        "Cut the link between two nodes and drop its messages in flight.",
    ),
    ("link NODE NODE", "Restore the link between two nodes."),
    (
        "isolate NODE...",
        "Partition these nodes from the rest of the cluster.",
    ),
    (
        "heal [NODE]",
        "Restore all links, or the links between one node and every other node.",
    ),
    ("drop MESSAGE", "Drop the message with this number."),
    (
        "delay MESSAGE MILLISECONDS",
        "Delay the message with this number.",
    ),
    ("duplicate MESSAGE", "Deliver the message with this number twice."),
    ("add", "Add a member."),
    ("remove NODE", "Remove a member."),
    ("replace NODE", "Replace a member with a new node."),
    ("transfer NODE", "Transfer leadership to this node."),
    (
        "load REQUESTS",
        "Generate this many client requests per second. 0 stops the load.",
    ),
    (
        "chaos on|off",
        "Inject and repair random faults, determined by the seed.",
    ),
    (
        "NODE apply increment|double",
        "Apply a command on one replica, bypassing the log.",
    ),
    (
        "propose increment|double|random|set N",
        "Submit a command through the replicated log. `n2 propose double` sends the command to n2.",
    ),
    (
        "roll",
        "Generate a random number N on the client and propose `set N`.",
    ),
];

/// The help for the commands that one lesson accepts.
pub struct Help {
    /// The applicable rows of [`HELP`].
    pub commands: Vec<(&'static str, &'static str)>,
    /// A sentence with examples of English phrases, each in backticks.
    pub phrases: &'static str,
}

impl Help {
    /// The help for a lesson or a level, or for a run without either.
    #[must_use]
    pub fn of(lesson: Option<&Lesson>) -> Self {
        let has_counter = lesson.is_some_and(Lesson::has_counter);
        let is_for_counter = |form: &str| matches!(verb_of(form), Some("apply" | "propose" | "roll"));
        Self {
            commands: HELP
                .iter()
                .copied()
                .filter(|(form, _)| is_for_counter(form) == has_counter)
                .collect(),
            phrases: if has_counter {
                "Simple English phrases also work, such as `apply double on n2`."
            } else {
                "Simple English phrases also work, such as `stop the leader` or `isolate n3 and write x`."
            },
        }
    }
}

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
    Counter(Delivery),
}

/// How a command reaches the replicas in the lesson on state machine replication.
#[derive(Clone, Copy)]
pub(crate) enum Delivery {
    /// One replica applies the command without the log.
    Direct(NodeId, Update),
    /// The command is proposed on a node, by default the leader.
    Log(Option<NodeId>, Update),
    /// The client generates a random value and proposes to set it.
    Roll,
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
            ["cut" | "link", a, b] if node(a)? == node(b)? => refuse!("a link requires two different nodes"),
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
            [id, "apply", update @ ("increment" | "double")] if node(id).is_ok() => {
                Self::Counter(Delivery::Direct(node(id)?, Update::parse(&[update])?))
            }
            [id, "propose", update @ ..] if node(id).is_ok() => {
                Self::Counter(Delivery::Log(Some(node(id)?), Update::parse(update)?))
            }
            ["propose", update @ ..] => Self::Counter(Delivery::Log(None, Update::parse(update)?)),
            ["roll"] => Self::Counter(Delivery::Roll),
            [id, request @ ..] if node(id).is_ok() => Self::Call(Some(node(id)?), Request::parse(request)?),
            request => Self::Call(None, Request::parse(request)?),
        })
    }
}

/// The error for a command that begins with `verb` and has no valid form.
pub(crate) fn usage(verb: &str) -> Error {
    match HELP.iter().find(|(form, _)| verb_of(form) == Some(verb)) {
        Some((form, _)) => Error::new(format!("invalid arguments; usage: {form}")),
        None => Error::new(format!(
            "unknown command \"{verb}\"; type `help` for a list of commands"
        )),
    }
}

fn verb_of(form: &str) -> Option<&str> {
    form.split(' ').find(|word| *word != "NODE")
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
        _ => refuse!("invalid node name \"{word}\"; use a name such as n1"),
    }
}

/// Splits a line at spaces. A word in double quotes may contain spaces.
fn words(line: &str) -> Result<Vec<&str>, Error> {
    if line.len() > MAX_LINE || line.contains(char::is_control) {
        refuse!("a command must be one line of at most {MAX_LINE} bytes, without control characters");
    }
    let (mut words, mut rest) = (Vec::new(), line.trim());
    while !rest.is_empty() {
        let (word, after) = match rest.strip_prefix('"').map(|quoted| quoted.split_once('"')) {
            Some(Some(parts)) => parts,
            Some(None) => refuse!("the command is missing a closing quote"),
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
}

const MAX_LINE: usize = 300;
const MESSAGES: RangeInclusive<u64> = 1..=999_999_999;
