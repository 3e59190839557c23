//! A whole member in one thread: a replicated counter whose files are in memory.
//!
//! It is the only member of its group, so it elects itself and commits alone. With others, `Ports::send` would give
//! its messages to a network, and theirs would come back as `DriverInput::Receive`.
//!
//! Left out: snapshots, without which the log grows for ever.

use std::error::Error;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use bytes::Bytes;
use quorate_node::application::{StateMachine, Typed};
use quorate_node::apply::{Applier, ApplyTask, Reading, Respond};
use quorate_node::codec::{Incarnation, frame::ClusterId};
use quorate_node::contract::Machine;
use quorate_node::driver::{Driver, DriverInput, Failure, InputOf, Ports};
use quorate_node::member::{self, Settings};
use quorate_node::storage::{Identity, Options, Storage};
use quorate_raft::{
    Config, Configuration, Consistency, EntryId, Envelope, Event, GroupId, Limits, MemberKind, NodeId,
    ReadLog, SendSnapshot, Session, Write,
};
use quorate_wal::{Disk, MemDisk};

const ID: NodeId = NodeId(1);
const GROUP: GroupId = GroupId(1);
const ELECTION_TICKS: u32 = 10;

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Response = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

/// A caller that passes its answer on to the test.
struct Caller(Sender<u64>);

impl Respond<u64> for Caller {
    fn respond(self, value: u64) {
        self.0.send(value).unwrap();
    }
}

/// The work that the driver handed over and that is not done yet.
#[derive(Default)]
struct Work {
    writes: Vec<Write>,
    log_reads: Vec<ReadLog>,
    tasks: Vec<ApplyTask<Caller, Reading<(), Caller>>>,
}

impl Ports for Work {
    type Proposer = Caller;
    type Reader = Reading<(), Caller>;
    type Operator = Caller;

    fn write(&mut self, write: Write) {
        self.writes.push(write);
    }
    fn read_log(&mut self, request: ReadLog) {
        self.log_reads.push(request);
    }
    fn apply(&mut self, task: ApplyTask<Caller, Reading<(), Caller>>) {
        self.tasks.push(task);
    }
    fn observe(&mut self, _event: &Event) {}
    fn proposal_failed(&mut self, _proposer: Caller, failure: Failure) {
        panic!("a proposal failed: {failure}");
    }
    fn read_failed(&mut self, _reader: Reading<(), Caller>, failure: Failure) {
        panic!("a read failed: {failure}");
    }
    fn operation_ended(&mut self, _operator: Caller, _result: Result<(), Failure>) {}
    fn send(&mut self, _envelope: Envelope) {}
    fn send_snapshot(&mut self, _request: SendSnapshot) {}
    fn compact(&mut self, _upto: EntryId) {}
}

struct Member {
    driver: Driver<Work>,
    storage: Storage,
    applier: Applier<Typed<Counter>, Caller>,
}

impl Member {
    /// Starts from what is on the disk. `start` must be another random number at each start.
    fn start(disk: &MemDisk, start: u64) -> Result<Self, Box<dyn Error>> {
        let options = Options {
            directory: "memory".to_owned(),
            identity: Identity {
                cluster: ClusterId(1),
                node: ID,
                incarnation: Incarnation(u128::from(start)),
            },
            group: GROUP,
            configuration: Configuration::new([ID], [])?,
            wal: quorate_wal::Options::new(u128::from(start)),
        };
        let config = Config {
            id: ID,
            group: GROUP,
            kind: MemberKind::Full,
            session: Session(start),
            seed: start,
            election_ticks: ELECTION_TICKS,
            heartbeat_ticks: 2,
            leases: None,
            limits: Limits::default(),
        };
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let settings = Settings::new(options.directory.clone(), config);
        let opened = Storage::open(Arc::clone(&disk), options)?;
        let parts = member::Member::start(&disk, opened, Typed::default(), settings)?;
        let mut member = Self {
            driver: Driver::new(parts.node, Work::default()),
            storage: parts.storage,
            applier: parts.applier,
        };
        for _ in 0..2 * ELECTION_TICKS {
            member.handle(DriverInput::Tick)?;
        }
        Ok(member)
    }

    /// Takes an input, and does all the work that follows from it.
    fn handle(&mut self, input: InputOf<Work>) -> Result<(), Box<dyn Error>> {
        let mut inputs = vec![input];
        while !inputs.is_empty() {
            inputs.drain(..).for_each(|input| self.driver.handle(input));
            self.driver.flush();
            let work = std::mem::take(self.driver.ports_mut());
            if !work.writes.is_empty() {
                self.storage.append(&work.writes)?;
                inputs.push(DriverInput::Persisted(self.storage.sync()?));
            }
            for request in work.log_reads {
                let entries = self.storage.reader().read(&request)?;
                inputs.push(DriverInput::LogRead { request, entries });
            }
            for task in work.tasks {
                inputs.push(DriverInput::Applied(self.applier.process(task)?.applied));
            }
        }
        Ok(())
    }

    fn add(&mut self, amount: u64) -> Result<u64, Box<dyn Error>> {
        let command: Bytes = Typed::<Counter>::encode(amount)?;
        let (sender, answer) = channel();
        let proposer = Caller(sender);
        self.handle(DriverInput::Propose { command, proposer })?;
        Ok(answer.try_recv()?)
    }

    fn read(&mut self) -> Result<u64, Box<dyn Error>> {
        let (sender, answer) = channel();
        let responder = Caller(sender);
        let reader = Reading { query: (), responder };
        let consistency = Consistency::Linearizable;
        self.handle(DriverInput::Read { reader, consistency })?;
        Ok(answer.try_recv()?)
    }
}

#[test]
fn acknowledged_writes_survive_a_power_failure() -> Result<(), Box<dyn Error>> {
    let disk = MemDisk::new();
    let mut member = Member::start(&disk, 0x5eed)?;
    assert_eq!((member.add(2)?, member.add(40)?), (2, 42));

    drop(member);
    disk.lose_unsynced();

    assert_eq!(Member::start(&disk, 0xfeed)?.read()?, 42);
    Ok(())
}
