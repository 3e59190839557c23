//! The task that looks at a member once a second.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use quorate::health::{Cause, Verdict};
use tokio::time::MissedTickBehavior;

use super::events::Observer;
use super::history::{Event, OWN_START, STARTED, Sample};
use super::text::{shown, span};
use super::{Latencies, notices, sizes, unix_time};
use crate::background::beat::next_beat;
use crate::bool_channel::raised;
use crate::metrics::resident_bytes;
use crate::node::Node;
use crate::server::health::is_space_alarm;

/// Takes samples and notes events until the server stops.
pub(crate) async fn run(node: Arc<Node>) {
    let usage = &node.usage;
    let id = node.replica().node();
    let mut stop = node.stop();
    let text = format!(
        "member \"{}\"{STARTED} (version {})",
        node.config().name,
        env!("CARGO_PKG_VERSION")
    );
    usage.note(Event::new("start", id, OWN_START, &text));
    let mut sampler = Sampler::new(&node);
    tokio::select! {
        () = sampler.run() => {}
        () = follow_space(&node) => {}
        () = raised(&mut stop) => {}
    }
    sampler.end_minute();
    usage.note(Event::new(
        "stop",
        id,
        "",
        &format!("{} stopped", node.label_of(id)),
    ));
    usage.files.close().await;
}

struct Sampler<'a> {
    node: &'a Node,
    observer: Observer,
    last: Instant,
    /// The bytes from and to clients at the last sample.
    transferred: u64,
    /// The current minute so far, without its summaries.
    minute: Sample,
    /// The reads, writes and syncs of that minute.
    latencies: Box<[Latencies; 3]>,
    /// The calls and bytes in a usual second. `None` until they are needed in this minute.
    usual: Option<(u64, u64)>,
}

impl<'a> Sampler<'a> {
    fn new(node: &'a Node) -> Self {
        Sampler {
            node,
            observer: Observer::default(),
            last: Instant::now(),
            transferred: 0,
            minute: Sample::default(),
            latencies: Box::default(),
            usual: None,
        }
    }

    async fn run(&mut self) {
        // In the middle of the clock's seconds, so that each of them gets one sample.
        let passed = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .subsec_millis();
        let first = Instant::now() + Duration::from_millis(u64::from(1500 - passed) % 1000);
        let mut ticks = tokio::time::interval_at(first.into(), SECOND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            self.sample();
        }
    }

    fn sample(&mut self) {
        let node = self.node;
        let usage = &self.node.usage;
        let now = Instant::now();
        let id = node.replica().node();
        let gap = now - std::mem::replace(&mut self.last, now);
        let name = shown(node.name_of(id).as_bytes());
        if gap >= LONGEST_GAP {
            let gap = span(gap.as_secs());
            let text = format!(
                "member \"{name}\" was paused for about {gap}: the process or its machine was suspended or \
                 starved of resources"
            );
            usage.note(Event::new("pause", id, "", &text));
        }
        self.sample_load();
        usage.traffic.rotate();
        usage.watchers.sample(&node.shared().watches, now);
        let usual = *self
            .usual
            .get_or_insert_with(|| usage.history.lock().usual_load());
        let flood = notices::flood(&name, &usage.traffic.busiest(FLOOD_SPAN), usual);
        let watcher = notices::watcher(&name, &usage.watchers.report(node));
        let mut notices = Vec::from_iter(flood.into_iter().chain(watcher));
        usage.notices.lock().clone_from(&notices);
        notices.extend(usage.space_notice.lock().clone());
        let events = self.observer.look(node, &notices);
        events.into_iter().for_each(|event| usage.note(event));
    }

    fn sample_load(&mut self) {
        let node = self.node;
        let traffic = &self.node.usage.traffic;
        let time = unix_time();
        if time / 60 != self.minute.time / 60 {
            self.end_minute();
        }
        let transferred = traffic.transferred();
        let [reads, writes, syncs] = &*self.latencies;
        let sample = Sample {
            time,
            seconds: 1,
            reads: traffic.reads.take_into(Some(reads)),
            writes: traffic.writes.take_into(Some(writes)),
            syncs: node.metrics().recent_syncs.take_into(Some(syncs)),
            traffic_bytes: transferred - std::mem::replace(&mut self.transferred, transferred),
            size_bytes: node.shared().bytes(),
            memory_bytes: resident_bytes().unwrap_or(0),
        };
        node.usage.history.lock().add_second(sample);
        self.minute = Sample {
            seconds: self.minute.seconds + 1,
            traffic_bytes: self.minute.traffic_bytes + sample.traffic_bytes,
            size_bytes: self.minute.size_bytes.max(sample.size_bytes),
            memory_bytes: self.minute.memory_bytes.max(sample.memory_bytes),
            ..sample
        };
    }

    fn end_minute(&mut self) {
        let usage = &self.node.usage;
        let minute = std::mem::take(&mut self.minute);
        if minute.seconds > 0 {
            let [reads, writes, syncs] = self
                .latencies
                .each_ref()
                .map(|latencies| latencies.take_into(None));
            usage.history.lock().add_minute(Sample {
                reads,
                writes,
                syncs,
                ..minute
            });
            usage.files.save();
            self.usual = None;
        }
    }
}

/// Keeps the notice about the largest prefix up to date while a member is short of space. Never returns.
async fn follow_space(node: &Node) {
    let notice = &node.usage.space_notice;
    let mut due = Instant::now();
    loop {
        next_beat(SECOND).await;
        if node.is_witness() || !would_fewer_keys_help(&node.replica().health()) {
            *notice.lock() = None;
        } else if Instant::now() >= due {
            let began = Instant::now();
            let found = sizes::notice(node).await;
            *notice.lock() = found;
            due = Instant::now() + (began.elapsed() * REST_FACTOR).max(3 * SECOND);
        }
    }
}

/// True if a member is short of space, and not just because other files have filled its disk.
fn would_fewer_keys_help(verdict: &Verdict) -> bool {
    let is_filled_by_others = |member| {
        let mut findings = verdict.findings.iter();
        let is_full =
            findings.any(|finding| finding.member == Some(member) && finding.cause == Cause::DiskFull);
        let disk = verdict.members.get(&member).and_then(|health| health.disk_space);
        is_full && disk.is_some_and(|disk| disk.is_data_negligible())
    };
    verdict.findings.iter().any(|finding| {
        let is_alarm = is_space_alarm(finding);
        finding.cause == Cause::SpaceLow || (is_alarm && !finding.member.is_some_and(is_filled_by_others))
    })
}

const SECOND: Duration = Duration::from_secs(1);
/// A longer time between two samples means that the process did not run.
const LONGEST_GAP: Duration = Duration::from_secs(4);
const FLOOD_SPAN: Duration = Duration::from_secs(5);
/// The search for the largest prefix rests this many times as long as it took.
const REST_FACTOR: u32 = 50;
