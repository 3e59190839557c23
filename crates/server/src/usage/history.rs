//! The events of a week and the load of a day, and the lines in which they are stored
//! (docs/internals/formats/history.md).

use std::collections::{BTreeMap, VecDeque};

use quorate::NodeId;
use serde::{Deserialize, Serialize};

use super::latencies::Summary;
use super::text::shown;
use super::unix_time;

/// The past of a member. Times are seconds since 1970, on its own clock.
#[derive(Default)]
pub(super) struct History {
    events: VecDeque<Event>,
    seconds: VecDeque<Sample>,
    minutes: VecDeque<Sample>,
    /// The lines that the file lacks, unless it must be written anew.
    unsaved: String,
    is_file_outdated: bool,
    /// The reason why the last attempt to save failed.
    pub(super) not_saved: Option<String>,
}

/// Something that has happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Event {
    pub(super) time: u64,
    /// `start`, `stop`, `crash`, `pause`, `leader`, `member`, `trouble`, `recovery`, `client` or `backup`.
    pub(super) kind: String,
    /// The id of the member that it is about, in hexadecimal.
    pub(super) member: Option<String>,
    /// With the kind and the member, it tells which events of different members are the same.
    pub(super) detail: String,
    pub(super) text: String,
}

/// The load in a second or a minute that ends at `time`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Sample {
    pub(super) time: u64,
    pub(super) seconds: u32,
    pub(super) reads: Summary,
    pub(super) writes: Summary,
    pub(super) syncs: Summary,
    /// The bytes of the messages from and to clients.
    pub(super) traffic_bytes: u64,
    pub(super) size_bytes: u64,
    pub(super) memory_bytes: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Line {
    Version(u32),
    Event(Event),
    Minute(Sample),
}

/// The change that brings the file up to date.
pub(super) enum Unsaved {
    Append(String),
    Replace(String),
}

impl Event {
    /// An event of this moment.
    pub(super) fn new(kind: &str, member: impl Into<Option<NodeId>>, detail: &str, text: &str) -> Event {
        Event {
            time: unix_time(),
            kind: kind.to_owned(),
            member: member.into().map(|id| format!("{:x}", id.0)),
            detail: shown(&detail.as_bytes()[..detail.len().min(MAX_DETAIL_BYTES)]),
            text: shown(text.as_bytes()),
        }
    }

    /// True if its text may have keys and callers.
    pub(super) fn names_clients(&self) -> bool {
        self.kind == "client"
    }
}

impl History {
    pub(super) fn add_event(&mut self, event: Event) {
        self.add_line(&Line::Event(event.clone()));
        self.events.push_back(event);
        self.prune(unix_time());
    }

    pub(super) fn add_second(&mut self, sample: Sample) {
        if self.seconds.len() == MAX_SECONDS {
            self.seconds.pop_front();
        }
        self.seconds.push_back(sample);
    }

    pub(super) fn add_minute(&mut self, sample: Sample) {
        self.add_line(&Line::Minute(sample));
        self.minutes.push_back(sample);
        self.prune(sample.time);
    }

    /// The events, the oldest first.
    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.iter()
    }

    pub(super) fn last_backup(&self) -> Option<&Event> {
        self.events.iter().rfind(|event| event.kind == "backup")
    }

    /// The samples from a time on: those of minutes if `step` is 60 seconds or more, else those of seconds.
    pub(super) fn samples(&self, step: u64, since: u64) -> Vec<Sample> {
        let samples = if step >= 60 { &self.minutes } else { &self.seconds };
        samples
            .iter()
            .filter(|sample| sample.time >= since)
            .copied()
            .collect()
    }

    /// The calls and the bytes in a second of the median minute. The last minutes are left out, because they may be
    /// those of a flood.
    pub(super) fn usual_load(&self) -> (u64, u64) {
        let median = |count: fn(&Sample) -> u64| {
            let older = self.minutes.iter().rev().skip(RECENT_MINUTES);
            let mut rates =
                Vec::from_iter(older.map(|sample| count(sample) / u64::from(sample.seconds.max(1))));
            rates.sort_unstable();
            rates.get(rates.len() / 2).copied().unwrap_or(0)
        };
        (
            median(|sample| u64::from(sample.reads[0]) + u64::from(sample.writes[0])),
            median(|sample| sample.traffic_bytes),
        )
    }

    /// Reads the content of a file. Lines that cannot be read are passed over. `None` if a later release wrote it.
    pub(super) fn parse(content: &[u8], now: u64) -> Option<History> {
        let mut history = History::default();
        let lines = content.split(|byte| *byte == b'\n');
        let mut has_version = false;
        for line in lines.filter(|line| !line.is_empty()) {
            match serde_json::from_slice(line) {
                Ok(Line::Version(VERSION)) => has_version = true,
                Ok(Line::Version(_)) => return None,
                Ok(Line::Event(event)) => history.events.push_back(event),
                Ok(Line::Minute(sample)) => history.minutes.push_back(sample),
                Err(_) => history.is_file_outdated = true,
            }
        }
        let is_whole = content.is_empty() || (has_version && content.ends_with(b"\n"));
        history.is_file_outdated |= !is_whole;
        history.prune(now);
        Some(history)
    }

    /// Puts the history of earlier runs before that of this one.
    pub(super) fn prepend(&mut self, mut earlier: History) {
        let crash = earlier.crash();
        earlier.events.extend(crash.clone());
        earlier.events.append(&mut self.events);
        earlier.minutes.append(&mut self.minutes);
        (self.events, self.minutes) = (earlier.events, earlier.minutes);
        self.is_file_outdated |= earlier.is_file_outdated;
        if let Some(crash) = crash {
            self.unsaved.insert_str(0, &line(&Line::Event(crash)));
        }
    }

    /// Takes what must be written to a file of this length. If writing fails, call [`Self::outdate_file`].
    pub(super) fn take_unsaved(&mut self, file_bytes: u64) -> Option<Unsaved> {
        let lines = std::mem::take(&mut self.unsaved);
        let version = line(&Line::Version(VERSION));
        if std::mem::take(&mut self.is_file_outdated) || file_bytes > REWRITE_BYTES {
            let events = self.events.iter().cloned().map(Line::Event);
            let all = events.chain(self.minutes.iter().copied().map(Line::Minute));
            return Some(Unsaved::Replace(
                all.fold(version, |text, next| text + &line(&next)),
            ));
        }
        let lines = Some(lines).filter(|lines| !lines.is_empty())?;
        Some(Unsaved::Append(if file_bytes == 0 {
            version + &lines
        } else {
            lines
        }))
    }

    pub(super) fn outdate_file(&mut self) {
        self.is_file_outdated = true;
    }

    fn add_line(&mut self, next: &Line) {
        if self.unsaved.len() > MAX_UNSAVED_BYTES {
            // The disk hangs. The whole file is written when it is back.
            (self.unsaved, self.is_file_outdated) = (String::new(), true);
        }
        self.unsaved += &line(next);
    }

    /// The event that the last run lacks if it did not stop in order.
    fn crash(&self) -> Option<Event> {
        let is_own =
            |event: &&Event| event.kind == "stop" || (event.kind == "start" && event.detail == OWN_START);
        let start = self
            .events
            .iter()
            .rfind(is_own)
            .filter(|event| event.kind == "start")?;
        let last_signs = self.events.back().map(|event| event.time);
        let name = start.text.rsplit_once(STARTED).map_or("", |(name, _)| name);
        Some(Event {
            time: last_signs.max(self.minutes.back().map(|sample| sample.time))?,
            kind: "crash".to_owned(),
            text: format!(
                "{name} exited without a clean shutdown; the exit occurred up to about a minute after the \
                 time of this event"
            ),
            ..start.clone()
        })
    }

    fn prune(&mut self, now: u64) {
        self.minutes
            .retain(|sample| now.saturating_sub(sample.time) <= DAY);
        self.minutes
            .drain(..self.minutes.len().saturating_sub(MAX_MINUTES));
        let backup = self.last_backup().cloned();
        self.events
            .retain(|event| now.saturating_sub(event.time) <= 7 * DAY || Some(event) == backup.as_ref());
        let excess = self.events.len().saturating_sub(MAX_EVENTS);
        if excess > 0 {
            self.drop_commonest(excess);
        }
    }

    /// Drops the oldest events of the kinds that have most, so that one trouble that comes and goes does not push out
    /// the rest of the week.
    fn drop_commonest(&mut self, excess: usize) {
        let mut kinds: BTreeMap<String, (usize, usize)> = BTreeMap::new();
        for event in &self.events {
            kinds.entry(event.kind.clone()).or_default().0 += 1;
        }
        for _ in 0..excess {
            if let Some((kept, dropped)) = kinds.values_mut().max_by_key(|(kept, _)| *kept) {
                (*kept, *dropped) = (*kept - 1, *dropped + 1);
            }
        }
        self.events.retain(|event| match kinds.get_mut(&event.kind) {
            Some((_, dropped @ 1..)) => {
                *dropped -= 1;
                false
            }
            Some(_) | None => true,
        });
    }
}

fn line(line: &Line) -> String {
    serde_json::to_string(line).expect("it has only texts and numbers") + "\n"
}

/// The detail of a member's event about its own start.
pub(super) const OWN_START: &str = "own";
/// Follows the member name in the text of that event. It is part of the file format and must not be reworded: after a
/// crash, this release and earlier ones read the name back from the text before it.
pub(super) const STARTED: &str = " started";
const VERSION: u32 = 1;
const DAY: u64 = 86_400;
const MAX_EVENTS: usize = 1000;
const MAX_DETAIL_BYTES: usize = 64;
const MAX_SECONDS: usize = 15 * 60;
const MAX_MINUTES: usize = 24 * 60;
const RECENT_MINUTES: usize = 10;
const MAX_UNSAVED_BYTES: usize = 64 << 10;
/// A longer file is written anew. It is about twice what a full history takes.
const REWRITE_BYTES: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("../../tests/golden/history-v1.jsonl");
    const THEN: u64 = 1_800_000_100;

    fn event(kind: &str, time: u64) -> Event {
        Event {
            time,
            ..Event::new(kind, NodeId(1), "", kind)
        }
    }

    fn kinds(history: &History) -> Vec<&str> {
        history.events().map(|event| event.kind.as_str()).collect()
    }

    #[test]
    fn version_1_is_read_and_written_back() {
        let mut history = History::parse(GOLDEN.as_bytes(), THEN).unwrap();
        assert_eq!(kinds(&history), ["start", "leader", "backup"]);
        assert_eq!(history.samples(60, 0)[0].writes, [120, 900, 4000]);
        assert!(history.take_unsaved(1).is_none());
        assert!(matches!(history.take_unsaved(u64::MAX), Some(Unsaved::Replace(text)) if text == GOLDEN));
        assert!(History::parse(GOLDEN.replace("n\":1", "n\":2").as_bytes(), THEN).is_none());
    }

    #[test]
    fn a_torn_or_damaged_file_costs_only_its_bad_lines() {
        for offset in 1..GOLDEN.len() {
            let mut torn = History::parse(&GOLDEN.as_bytes()[..offset], THEN).unwrap();
            let is_whole = GOLDEN[..offset].ends_with('\n');
            assert_eq!(torn.take_unsaved(1).is_none(), is_whole, "{offset}");
            let mut damaged = GOLDEN.as_bytes().to_vec();
            damaged[offset] ^= 0x80;
            let history = History::parse(&damaged, THEN).unwrap();
            assert!(history.events.len() + history.minutes.len() >= 2, "{offset}");
        }
    }

    #[test]
    fn a_run_without_a_stop_has_crashed() {
        let mut history = History::default();
        history.prepend(History::parse(GOLDEN.as_bytes(), THEN).unwrap());
        let crash = history.events.back().unwrap();
        assert!(
            crash.text.starts_with("n1 exited") && crash.time == 1_800_000_060,
            "{crash:?}"
        );
        let mut stopped = History::parse(GOLDEN.as_bytes(), THEN).unwrap();
        stopped.events.push_back(event("stop", THEN));
        assert_eq!(stopped.crash(), None);
    }

    #[test]
    fn the_last_backup_outlives_the_week_and_a_storm_pushes_out_only_its_own_kind() {
        let mut history = History::parse(GOLDEN.as_bytes(), THEN + 8 * DAY).unwrap();
        assert_eq!((kinds(&history), history.minutes.len()), (vec!["backup"], 0));
        history.events.push_back(event("leader", THEN));
        history
            .events
            .extend(vec![event("trouble", THEN); 2 * MAX_EVENTS]);
        history.prune(THEN);
        assert_eq!(history.events.len(), MAX_EVENTS);
        assert_eq!(kinds(&history)[..3], ["backup", "leader", "trouble"]);
    }

    #[test]
    fn unsaved_lines_are_bounded_while_the_disk_hangs() {
        let mut history = History::default();
        (0..2000).for_each(|_| history.add_line(&Line::Minute(Sample::default())));
        assert!(history.unsaved.len() < 2 * MAX_UNSAVED_BYTES);
        assert!(matches!(history.take_unsaved(1), Some(Unsaved::Replace(_))));
    }
}
