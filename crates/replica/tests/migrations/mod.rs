//! Migrations that fail: on real nodes, in the simulator, and in a rehearsal.

mod app;
mod seeded;
mod stores;

use std::io;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use quorate::backup::RehearsalError;
use quorate::machine::{ApplyError, EncodeError, Large, RestoreError, SnapshotError};
use quorate::raft::{EntryId, Rejection};
use quorate::{
    Config, Context, LargeStateMachine, Machine, MigrationError, ProposeError, Replica, ReplicaOf,
    SessionLimits, StateMachine, Stopped, Stored, Values,
};
use quorate_sim::{Random, Simulation};
use serde::{Deserialize, Serialize};

use self::app::{App, CORRECTED, Command, DISK_FULL, MIGRATED, PANICS, STRICT, TYPO};
use crate::common::{Cluster, assert_says, eventually, until};

fn prepare(size: u64) -> Cluster {
    Cluster::prepare(size, size, |config| config)
}

fn start_three<S: StateMachine>(cluster: &Cluster) -> [ReplicaOf<S>; 3] {
    [1, 2, 3].map(|node| cluster.config(node).start().unwrap())
}

async fn stop<M: Machine>(nodes: &[Replica<M>]) {
    for node in nodes {
        node.shutdown().await;
    }
}

/// Proposes a command until it is acknowledged. It may be applied twice.
async fn write<M: Machine<Command = Command>>(node: &Replica<M>, command: Command) {
    eventually("a write", || async { node.propose(command).await.ok() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_migration_can_be_rolled_back_and_retried() {
    let cluster = prepare(3);
    let old = start_three::<App<1, STRICT>>(&cluster);
    write(&old[0], Command::Add(7)).await;
    write(&old[0], Command::Add(7)).await;
    let before = old[0].read(()).await.unwrap();
    stop(&old).await;

    let new = start_three::<App<2, STRICT>>(&cluster);
    for node in &new {
        let error = node.wait_for_version(2).await.unwrap_err();
        assert!(matches!(error, Stopped::MigrationFailed(_)), "{error}");
        let is_shown = async || format!("{:?}", node.health().findings).contains("duplicate number");
        until("health shows the error", is_shown).await;
        assert_eq!(node.version(), Some(1));
        assert_eq!(node.read(()).await.unwrap(), before);
    }
    stop(&new).await;

    let old = start_three::<App<1, STRICT>>(&cluster);
    assert_eq!(old[1].read(()).await.unwrap(), before);
    stop(&old).await;

    let new = start_three::<App<2, STRICT>>(&cluster);
    assert_says(new[1].retry_migration().await.unwrap_err(), &["duplicate number"]);
    write(&new[1], Command::Clear).await;
    new[1].retry_migration().await.unwrap();
    for node in &new {
        assert_eq!(node.read(()).await.unwrap(), [MIGRATED]);
    }
    stop(&new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_first_migration_is_reported_to_requests_and_can_be_corrected() {
    let cluster = prepare(3);
    let broken = start_three::<App<2, TYPO>>(&cluster);
    assert_says(
        broken[0].propose(Command::Add(1)).await.unwrap_err(),
        &["syntax error"],
    );
    assert_says(broken[1].read(()).await.unwrap_err(), &["syntax error"]);
    assert_says(broken[2].read_local(()).await.unwrap_err(), &["syntax error"]);
    stop(&broken).await;

    let corrected = start_three::<App<2, CORRECTED>>(&cluster);
    assert_eq!(corrected[0].read(()).await.unwrap(), [MIGRATED]);
    stop(&corrected).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_panic_fails_the_migration_but_a_storage_failure_stops_the_member() {
    let cluster = prepare(1);
    let node = cluster.config(1).start::<App<1, STRICT>>().unwrap();
    node.propose(Command::Add(1)).await.unwrap();
    node.shutdown().await;

    let node = cluster.config(1).start::<App<2, DISK_FULL>>().unwrap();
    assert_says(
        node.wait_for_version(2).await.unwrap_err(),
        &["the embedded store failed: disk full"],
    );
    node.shutdown().await;

    let node = cluster.config(1).start::<App<2, PANICS>>().unwrap();
    assert_says(
        node.wait_for_version(2).await.unwrap_err(),
        &["panicked: index out of range"],
    );
    assert_eq!(node.read(()).await.unwrap(), [1]);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rehearsal_reports_the_versions_or_the_error() {
    let cluster = prepare(1);
    let limits = SessionLimits::default();
    let setup = cluster.config(1).machine(App::<1, STRICT>::default());
    let node = setup.with_sessions(limits).start().unwrap();
    let session = node.open_session().await.unwrap();
    session.propose(Command::Add(7)).await.unwrap();
    session.propose(Command::Add(7)).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    node.backup(&file).await.unwrap();
    node.shutdown().await;

    let config = Config::new(1).data_dir(directory.path().join("unused"));
    let strict = config.machine(App::<2, STRICT>::default()).with_sessions(limits);
    assert_says(
        strict.rehearse_migration(&file).unwrap_err(),
        &["version 2 failed: duplicate number"],
    );
    let corrected = || config.machine(App::<3, CORRECTED>::default());
    let rehearsal = corrected()
        .with_sessions(limits)
        .rehearse_migration(&file)
        .unwrap();
    assert_eq!((rehearsal.from, rehearsal.to), (Some(1), 3));
    let without_sessions = corrected().rehearse_migration(&file);
    assert!(matches!(without_sessions, Err(RehearsalError::Backup(_))));
    assert_eq!(directory.path().read_dir().unwrap().count(), 1);
}

/// Each migration doubles a value on disk, and fails if the result exceeds 100.
#[derive(Default, Serialize, Deserialize)]
struct Doubled<const VERSION: u32> {
    value: Option<Stored<u32>>,
}

impl<const VERSION: u32> LargeStateMachine for Doubled<VERSION> {
    type Command = u32;
    type Response = ();
    type Query = ();
    type Answer = u32;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, value: u32, values: &mut Values) -> io::Result<()> {
        let old = self.value.replace(values.insert(&value)?);
        old.map_or(Ok(()), |old| values.remove(old))
    }

    fn query(&self, (): (), values: &Values) -> u32 {
        values.get(self.value.as_ref().unwrap()).unwrap()
    }

    fn try_migrate(
        &mut self,
        values: &mut Values,
        _: &mut Context<'_, Large<Self>>,
    ) -> Result<(), MigrationError> {
        self.apply(2 * self.query((), values), values)?;
        if self.query((), values) > 100 {
            return Err("too large".into());
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_migration_leaves_the_values_of_a_large_machine_unchanged() {
    let cluster = prepare(1);
    let node = cluster
        .config(1)
        .machine(Doubled::<1>::default())
        .start()
        .unwrap();
    node.propose(30).await.unwrap();
    node.shutdown().await;

    let setup = || cluster.config(1).machine(Doubled::<3>::default());
    let node = setup().start().unwrap();
    assert_says(node.wait_for_version(3).await.unwrap_err(), &["too large"]);
    assert_eq!(node.read(()).await, Ok(30));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    node.backup(&file).await.unwrap();
    assert_says(setup().rehearse_migration(&file).unwrap_err(), &["too large"]);

    node.propose(20).await.unwrap();
    node.retry_migration().await.unwrap();
    assert_eq!(node.read(()).await, Ok(80));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_infallible_migration_runs_once() {
    static RUNS: AtomicU32 = AtomicU32::new(0);

    #[derive(Default, Serialize, Deserialize)]
    struct Counted<const VERSION: u32>(u8);

    impl<const VERSION: u32> StateMachine for Counted<VERSION> {
        type Command = ();
        type Response = ();
        type Query = ();
        type Answer = ();

        const VERSION: u32 = VERSION;

        fn apply(&mut self, (): ()) {}

        fn query(&self, (): ()) {}

        fn migrate(&mut self, _: &mut Context<'_, Self>) {
            RUNS.fetch_add(1, Ordering::Relaxed);
        }
    }

    let cluster = prepare(1);
    let node = cluster.config(1).start::<Counted<1>>().unwrap();
    node.wait_for_version(1).await.unwrap();
    node.shutdown().await;
    let node = cluster.config(1).start::<Counted<2>>().unwrap();
    node.wait_for_version(2).await.unwrap();
    node.shutdown().await;
    assert_eq!(RUNS.load(Ordering::Relaxed), 1);
}

/// The commands of a low-level machine reach the driver as they are, so they can imitate a pinned upgrade.
#[tokio::test(flavor = "multi_thread")]
async fn a_pinned_entry_is_appended_only_at_its_index() {
    struct Indexes;

    impl Machine for Indexes {
        type Command = Option<u64>;
        type Response = u64;
        type Query = ();
        type Answer = ();
        type Snapshot = ();

        fn encode(pin: Option<u64>) -> Result<Bytes, EncodeError> {
            let pinned = |index: u64| [&b"\xc1\x01\x7a\x10\xc1QUORPN\x01"[..], &index.to_le_bytes()].concat();
            Ok(pin.map_or(vec![0], pinned).into())
        }

        fn apply(&mut self, id: EntryId, _: Bytes) -> Result<u64, ApplyError> {
            Ok(id.index.0)
        }

        fn query(&mut self, (): ()) {}

        fn begin_snapshot(&mut self) {}

        fn snapshot_chunk(&mut self, (): &mut (), _: usize) -> Result<Option<Bytes>, SnapshotError> {
            Ok(None)
        }

        fn end_snapshot(&mut self, (): ()) {}

        fn restore(&mut self, _: &mut dyn Iterator<Item = io::Result<Bytes>>) -> Result<(), RestoreError> {
            Ok(())
        }
    }

    let cluster = prepare(1);
    let node = cluster.config(1).machine(Indexes).start().unwrap();
    node.propose(None).await.unwrap();
    let last = node.propose(None).await.unwrap();
    for wrong in [last, last + 2] {
        let rejection = ProposeError::Rejected(Rejection::PreconditionFailed);
        assert_eq!(node.propose(Some(wrong)).await, Err(rejection));
    }
    assert_eq!(node.propose(Some(last + 1)).await, Ok(last + 1));
    node.shutdown().await;
}

fn commands<S>(random: &mut Random, _: &S) -> Command {
    random.pick(&[Command::Add(1), Command::Add(2), Command::AddSoon(3)])
}

#[test]
fn trials_survive_the_faults_of_the_simulator() {
    let in_memory =
        Simulation::<App<2, CORRECTED, false>>::new(commands).upgrade_from::<App<1, STRICT, false>>(commands);
    in_memory.queries(|_| ()).run();
    let in_store = Simulation::<App<2, CORRECTED>>::new(commands).upgrade_from::<App<1, STRICT>>(commands);
    in_store.seeds(0..12).run_with_sessions();
}

#[test]
fn the_simulator_reports_a_failing_migration() {
    let simulation =
        Simulation::<App<2, STRICT, false>>::new(commands).upgrade_from::<App<1, STRICT, false>>(commands);
    assert_says(
        simulation.try_run().unwrap_err(),
        &["`try_migrate` failed on the state", "duplicate number"],
    );
}
