//! A run as the fragment of a URL: `#seed=7&nodes=5&do=2000:put+x+1,2500:kill+n1&t=4000`.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::command::{Command, number};
use crate::{Error, Lesson, MAX_TIME, Millis, refuse};

/// Everything that decides a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    /// The lesson or level that sets the scene.
    pub lesson: Option<&'static Lesson>,
    /// The seed of timeouts, latencies, load and chaos.
    pub seed: u64,
    /// The number of first members.
    pub nodes: u64,
    /// The name of the deliberate bug that switches a rule off, or `raft` for nodes that keep their keys alone.
    pub bug: Option<String>,
    /// The commands, in order of their times.
    pub commands: Vec<(Millis, String)>,
    /// The moment to show. Without it, that of the last command, or the beginning of the lesson.
    pub time: Option<Millis>,
}

impl Script {
    /// The beginning of a lesson, or of a run without one.
    #[must_use]
    pub fn new(lesson: Option<&'static Lesson>) -> Self {
        let (seed, nodes) = lesson.map_or((1, 5), |lesson| (lesson.seed, lesson.nodes));
        Self {
            lesson,
            seed,
            nodes,
            bug: None,
            commands: Vec::new(),
            time: None,
        }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), Error> {
        match name {
            "lesson" => {}
            "seed" => self.seed = number(value, 0..=u64::MAX)?,
            "nodes" if self.lesson.is_some() => refuse!("the number of nodes cannot be changed in a lesson"),
            "nodes" => self.nodes = number(value, 1..=5)?,
            "t" => self.time = Some(number(value, 0..=MAX_TIME)?),
            "off" if value == RAFT || Lesson::all().iter().any(|level| level.bug == Some(value)) => {
                self.bug = Some(value.into())
            }
            "off" => refuse!("no level uses the injected bug {value:?}"),
            "do" => value.split(',').try_for_each(|item| self.push(item))?,
            _ => refuse!("expected lesson, seed, nodes, off, do or t"),
        }
        Ok(())
    }

    fn push(&mut self, item: &str) -> Result<(), Error> {
        let ordinal = self.commands.len() + 1;
        let with_ordinal = |error: Error| Error::new(format!("command {ordinal}: {error}"));
        let item = item.replace('+', " ");
        let item = percent_decode_str(&item).decode_utf8_lossy();
        let Some((time, line)) = item.split_once(':') else {
            refuse!("command {ordinal} must have the form TIME:COMMAND");
        };
        let earliest = self.commands.last().map_or(0, |(time, _)| *time);
        let time = number(time, earliest..=MAX_TIME).map_err(with_ordinal)?;
        Command::parse(line).map_err(with_ordinal)?;
        self.commands.push((time, line.to_owned()));
        Ok(())
    }
}

impl FromStr for Script {
    type Err = Error;

    /// Reads a whole URL, or its fragment.
    fn from_str(url: &str) -> Result<Self, Error> {
        let fragment = url.split_once('#').map_or(url, |(_, fragment)| fragment);
        let parts = || fragment.split('&').filter(|part| !part.is_empty());
        let lesson = parts().find_map(|part| part.strip_prefix("lesson="));
        let mut script = Self::new(lesson.map(Lesson::named).transpose()?);
        for part in parts() {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            if let Err(error) = script.set(name, value) {
                refuse!("invalid parameter {name:?} in the URL: {error}");
            }
        }
        Ok(script)
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.lesson {
            Some(lesson) => write!(f, "#lesson={}&seed={}", lesson.name, self.seed)?,
            None => write!(f, "#seed={}&nodes={}", self.seed, self.nodes)?,
        }
        if let Some(bug) = &self.bug {
            write!(f, "&off={bug}")?;
        }
        for (index, (time, line)) in self.commands.iter().enumerate() {
            let line = utf8_percent_encode(line, ESCAPED).to_string().replace("%20", "+");
            write!(f, "{}{time}:{line}", if index == 0 { "&do=" } else { "," })?;
        }
        self.time.map_or(Ok(()), |time| write!(f, "&t={time}"))
    }
}

/// The value of `off` that makes each node a cluster of its own. It needs no deliberate bug.
pub(crate) const RAFT: &str = "raft";

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
