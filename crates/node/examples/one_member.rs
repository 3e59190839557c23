//! A whole member in one thread: a replicated counter whose files are in memory.
//!
//! ```text
//! cargo run -p quorate-node --example one_member
//! ```
//!
//! It is the only member of its group, so it elects itself and commits alone. With others, `Ports::send` would give
//! its messages to a network, and theirs would come back as `DriverInput::Receive`.
//!
//! Left out: snapshots, without which the log grows for ever.

#![expect(clippy::print_stdout, reason = "it reports to whoever runs it")]

use std::error::Error;
use std::sync::Arc;

use bytes::Bytes;
use quorate_node::apply::{Applier, ApplyTask, Reading, Respond};
use quorate_node::codec::{Incarnation, frame::ClusterId};
use quorate_node::driver::InputOf;
use quorate_node::member::{self, Settings};
use quorate_node::storage::{Identity, Options, Storage};
use quorate_node::{Driver, DriverInput, Failure, Machine, Ports, StateMachine, Typed};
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

/// A caller that prints its answer.
struct Caller(&'static str);

impl Respond<u64> for Caller {
    fn respond(self, value: u64) {
        println!("{}: {value}", self.0);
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
    fn observe(&mut self, event: &Event) {
        println!("  {event}");
    }
    fn proposal_failed(&mut self, proposer: Caller, failure: Failure) {
        println!("{} failed: {failure}", proposer.0);
    }
    fn read_failed(&mut self, reader: Reading<(), Caller>, failure: Failure) {
        println!("{} failed: {failure}", reader.responder.0);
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

    fn add(&mut self, amount: u64) -> Result<(), Box<dyn Error>> {
        let command: Bytes = Typed::<Counter>::encode(amount)?;
        let proposer = Caller("counter after increment");
        self.handle(DriverInput::Propose { command, proposer })
    }

    fn read(&mut self) -> Result<(), Box<dyn Error>> {
        let responder = Caller("counter read");
        let reader = Reading { query: (), responder };
        let consistency = Consistency::Linearizable;
        self.handle(DriverInput::Read { reader, consistency })
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let disk = MemDisk::new();
    let mut member = Member::start(&disk, 0x5eed)?;
    member.add(2)?;
    member.add(40)?;
    drop(member);
    println!("-- simulating a power failure and restarting the member");
    disk.lose_unsynced();
    Member::start(&disk, 0xfeed)?.read()
}
