//! Compares watching with the plain list of all events. Whatever the streams do, no event is lost, repeated, out
//! of order or split, and the revision in every header is right.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::support::*;
use proptest::prelude::*;
use quorate_kv::*;

const STREAMS: usize = 2;

#[derive(Clone, Debug)]
enum HubOp {
    /// Applies commands and publishes their changes together.
    Apply(Vec<Command>),
    Create(usize, WatchSpec),
    Cancel(usize, i64),
    Progress(usize),
    Tick,
    /// A client reads the output of its stream.
    Poll(usize),
    /// The owner reads history once, and hands over the result after this many further steps.
    Read,
    HandOver,
    Sweep,
    /// A snapshot that includes these commands replaces the keyspace.
    Restore(Vec<Command>),
}

fn arb_write() -> impl Strategy<Value = Command> {
    prop_oneof![
        12 => arb_put().prop_map(Command::Put),
        4 => arb_range().prop_map(delete_command),
        6 => arb_txn().prop_map(Command::Txn),
        1 => arb_revision().prop_map(|revision| Command::Compact { revision }),
    ]
}

fn arb_spec() -> impl Strategy<Value = WatchSpec> {
    let start = prop_oneof![
        2 => Just(WatchStart::Now),
        3 => arb_revision().prop_map(WatchStart::At),
    ];
    let id = prop::option::weighted(0.2, (1i64..4).prop_map(WatchId));
    (arb_range(), start, id, any::<[bool; 3]>(), 0u8..6).prop_map(
        |(keys, start, id, [prev_kv, fragment, progress_notify], filter)| WatchSpec {
            id,
            keys,
            start,
            skip_puts: filter == 0,
            skip_deletes: filter == 1,
            prev_kv,
            fragment,
            progress_notify,
        },
    )
}

fn arb_step() -> impl Strategy<Value = HubOp> {
    let writes = || prop::collection::vec(arb_write(), 1..6);
    let stream = || 0..STREAMS;
    prop_oneof![
        8 => writes().prop_map(HubOp::Apply),
        4 => (stream(), arb_spec()).prop_map(|(stream, spec)| HubOp::Create(stream, spec)),
        1 => (stream(), 0i64..5).prop_map(|(stream, id)| HubOp::Cancel(stream, id)),
        2 => stream().prop_map(HubOp::Progress),
        1 => Just(HubOp::Tick),
        4 => stream().prop_map(HubOp::Poll),
        4 => Just(HubOp::Read),
        4 => Just(HubOp::HandOver),
        1 => Just(HubOp::Sweep),
        1 => writes().prop_map(HubOp::Restore),
    ]
}

/// The record of what a client has received for one watcher.
#[derive(Debug)]
struct Seen {
    spec: WatchSpec,
    /// The first revision that the watcher must get.
    start: Revision,
    events: Vec<Event>,
    /// The revision of the last response, if it was a fragment.
    open: Option<Revision>,
    last_revision: Revision,
    /// The highest revision in a header, up to which everything must have been received.
    promised: Revision,
}

/// A client that checks each output as it arrives.
#[derive(Default)]
struct Client {
    /// The watchers that were requested, but not yet created or refused.
    asked: std::collections::VecDeque<(WatchSpec, Revision)>,
    watchers: BTreeMap<WatchId, Seen>,
    finished: Vec<Seen>,
}

struct Run {
    keyspace: Keyspace,
    /// A keyspace that is never compacted, and so has the list of all events.
    plain: Keyspace,
    hub: WatchHub,
    streams: Vec<StreamId>,
    clients: Vec<Client>,
    reading: Option<(CatchUp, Result<HistoryBatch, Compacted>)>,
    now: Duration,
}

impl Run {
    fn new() -> Self {
        let config = WatchConfig {
            stream_bytes: 700,
            response_bytes: 300,
            progress_interval: Duration::from_secs(1),
        };
        let mut hub = WatchHub::new(config, Revision::FIRST, Arc::new(|| {}));
        let streams = (0..STREAMS).map(|_| hub.open_stream(Arc::new(|| {}))).collect();
        Self {
            keyspace: Keyspace::new(),
            plain: Keyspace::new(),
            hub,
            streams,
            clients: (0..STREAMS).map(|_| Client::default()).collect(),
            reading: None,
            now: Duration::ZERO,
        }
    }

    fn step(&mut self, step: HubOp) {
        match step {
            HubOp::Apply(commands) => {
                let changes = self.apply(commands);
                self.hub.publish(&changes, self.keyspace.revision());
            }
            HubOp::Create(stream, spec) => {
                self.clients[stream]
                    .asked
                    .push_back((spec.clone(), self.hub.revision()));
                self.hub.create(self.streams[stream], spec);
            }
            HubOp::Cancel(stream, id) => self.hub.cancel(self.streams[stream], WatchId(id)),
            HubOp::Progress(stream) => self.hub.request_progress(self.streams[stream]),
            HubOp::Tick => {
                self.now += Duration::from_secs(1);
                self.hub.tick(self.now);
            }
            HubOp::Poll(stream) => self.poll(stream),
            HubOp::Read => self.read(),
            HubOp::HandOver => self.hand_over(),
            HubOp::Sweep => drop(self.keyspace.compact_step(3)),
            HubOp::Restore(commands) => {
                self.apply(commands);
                self.keyspace = restore(snapshot(&mut self.keyspace, 1000)).unwrap();
                self.hub.restored(self.keyspace.revision());
            }
        }
    }

    fn apply(&mut self, commands: Vec<Command>) -> Vec<Change> {
        let mut changes = Vec::new();
        for command in commands {
            if !matches!(command, Command::Compact { .. }) {
                // A read at a compacted revision fails in this keyspace but not in the plain one, so such
                // transactions are left out.
                let mut trial = restore(snapshot(&mut self.keyspace, 1 << 20)).unwrap();
                if trial.apply(command.clone()).result.is_err() {
                    continue;
                }
                self.plain.apply(command.clone());
            }
            changes.extend(self.keyspace.apply(command).changes);
        }
        assert_eq!(self.keyspace.revision(), self.plain.revision());
        changes
    }

    fn read(&mut self) {
        if self.reading.is_none()
            && let Some(request) = self.hub.next_catch_up()
        {
            let limits = HistoryLimits {
                revisions: 3,
                bytes: 400,
                scanned: 8,
            };
            let history = self.keyspace.history(request.keys(), request.from(), &limits);
            self.reading = Some((request, history));
        }
    }

    fn hand_over(&mut self) {
        if let Some((request, history)) = self.reading.take() {
            self.hub.catch_up(request, history);
        }
    }

    fn poll(&mut self, stream: usize) {
        for output in self.hub.poll(self.streams[stream]) {
            self.clients[stream].take(output, &self.plain);
        }
    }

    /// Runs everything to its end, then checks that all watchers have received all their events.
    fn finish(&mut self) {
        self.hand_over();
        for _ in 0..1000 {
            (0..STREAMS).for_each(|stream| self.poll(stream));
            self.read();
            self.hand_over();
        }
        (0..STREAMS).for_each(|stream| self.hub.request_progress(self.streams[stream]));
        (0..STREAMS).for_each(|stream| self.poll(stream));
        assert_eq!(
            (self.hub.stats().slow_watchers, self.hub.stats().pending_bytes),
            (0, 0)
        );
        let all = all_events(&self.plain);
        for client in &self.clients {
            assert!(client.asked.is_empty(), "every creation is answered");
            for seen in client.watchers.values() {
                assert_same(&seen.events, &seen.expected(&all, self.plain.revision()));
            }
            for seen in &client.finished {
                let expected = seen.expected(&all, self.plain.revision());
                assert!(seen.events.len() <= expected.len());
                assert_same(&seen.events, &expected[..seen.events.len()]);
            }
        }
    }
}

impl Client {
    fn take(&mut self, output: WatchOutput, plain: &Keyspace) {
        match output {
            WatchOutput::Created { id, revision } => {
                let (spec, published) = self.asked.pop_front().unwrap();
                assert_eq!(revision, published);
                assert!(spec.id.is_none_or(|chosen| chosen == id));
                let start = match spec.start {
                    WatchStart::Now => revision.next(),
                    WatchStart::At(start) => start,
                };
                let seen = Seen {
                    spec,
                    start,
                    events: vec![],
                    open: None,
                    last_revision: Revision(0),
                    promised: Revision(0),
                };
                assert!(self.watchers.insert(id, seen).is_none(), "the id was in use");
            }
            WatchOutput::Refused { reason, .. } => {
                let (spec, _) = self.asked.pop_front().unwrap();
                match reason {
                    WatchRefusal::DuplicateId => assert!(self.watchers.contains_key(&spec.id.unwrap())),
                    WatchRefusal::EmptyRange => assert!(spec.keys.is_empty()),
                    WatchRefusal::Compacted => assert_eq!(spec.start, WatchStart::At(Revision(-1))),
                    other => panic!("{other:?}"),
                }
            }
            WatchOutput::Events {
                id,
                revision,
                events,
                fragment,
                prev_kv,
            } => {
                let seen = self.watchers.get_mut(&id).expect("created before, not canceled");
                assert_eq!(prev_kv, seen.spec.prev_kv);
                seen.take_events(&events, revision, fragment);
                if !fragment {
                    seen.promise(revision, plain);
                }
            }
            WatchOutput::Progress {
                id: Some(id),
                revision,
            } => {
                let seen = self.watchers.get_mut(&id).expect("created before, not canceled");
                assert!(seen.spec.progress_notify);
                seen.promise_progress(revision, plain);
            }
            WatchOutput::Progress { id: None, revision } => {
                assert!(!self.watchers.is_empty());
                self.watchers
                    .values_mut()
                    .for_each(|seen| seen.promise_progress(revision, plain));
            }
            WatchOutput::Canceled { id, .. } => {
                let seen = self.watchers.remove(&id).expect("created before, not canceled");
                self.finished.push(seen);
            }
        }
    }
}

impl Seen {
    fn take_events(&mut self, events: &[Arc<Event>], revision: Revision, fragment: bool) {
        let first = events.first().expect("a response has events").revision();
        let last = events.last().unwrap().revision();
        match self.open {
            Some(open) => assert_eq!(first, open, "fragments belong together"),
            None => assert!(first > self.last_revision, "a revision was split"),
        }
        assert!(!fragment || self.spec.fragment);
        assert!(last <= revision);
        self.open = fragment.then_some(last);
        self.last_revision = last;
        self.events.extend(events.iter().map(|event| Event::clone(event)));
    }

    /// Checks that everything up to the revision has been received.
    fn promise(&mut self, revision: Revision, plain: &Keyspace) {
        assert!(revision >= self.promised, "a promise was taken back");
        self.promised = revision;
        let expected = self.expected(&all_events(plain), revision).len();
        let told = self
            .events
            .iter()
            .filter(|event| event.revision() <= revision)
            .count();
        assert_eq!(told, expected, "promised {revision}");
    }

    fn promise_progress(&mut self, revision: Revision, plain: &Keyspace) {
        assert!(
            self.spec.start == WatchStart::Now || self.start <= revision,
            "progress before the start"
        );
        assert_eq!(self.open, None);
        self.promise(revision, plain);
    }

    fn expected(&self, all: &[Event], until: Revision) -> Vec<Event> {
        let wanted = all.iter().filter(|event| {
            let kind = match event {
                Event::Put { .. } => !self.spec.skip_puts,
                Event::Delete { .. } => !self.spec.skip_deletes,
            };
            kind && self.spec.keys.contains(event.key()) && (self.start..=until).contains(&event.revision())
        });
        wanted.cloned().collect()
    }
}

/// Compares events. Previous values may be missing, because they may be compacted.
fn assert_same(told: &[Event], expected: &[Event]) {
    let bare = |events: &[Event]| Vec::from_iter(events.iter().cloned().map(without_prev));
    assert_eq!(bare(told), bare(expected));
    for (told, expected) in told.iter().zip(expected) {
        assert!(
            told.prev().is_none() || told.prev() == expected.prev(),
            "{told:?} {expected:?}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn everybody_is_told_everything_once(steps in prop::collection::vec(arb_step(), 1..50)) {
        let mut run = Run::new();
        for step in steps {
            run.step(step);
        }
        run.finish();
    }
}
