//! The procedure for a committed command that no member can apply.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::archive::Moment;
use quorate::health::Cause;
use quorate::{CommandId, Config, Replica, StateMachine, Stopped, Typed};
use serde::{Deserialize, Serialize};

use crate::archive::{archive_in, shipped};
use crate::common::{Cluster, Scratch, assert_says, eventually, until_status};

#[derive(Default, Serialize, Deserialize)]
struct Fragile(Vec<u64>);

impl StateMachine for Fragile {
    type Command = u64;
    type Response = ();
    type Query = ();
    type Answer = Vec<u64>;

    fn apply(&mut self, value: u64) {
        while value == HANGS && !IS_RELEASED.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert!(value != HANGS && value != PANICS, "cannot apply {value}");
        if !self.0.contains(&value) {
            self.0.push(value);
        }
    }

    fn query(&self, (): ()) -> Vec<u64> {
        self.0.clone()
    }
}

const HANGS: u64 = 1000;
const PANICS: u64 = 1001;
/// Turns the hang into a panic, so that its threads end.
static IS_RELEASED: AtomicBool = AtomicBool::new(false);

type Node = Replica<Typed<Fragile>>;

fn cluster(size: u64) -> Cluster<Typed<Fragile>> {
    Cluster::prepare_for(
        size,
        size,
        |config| config,
        |config| config.start::<Fragile>().unwrap(),
    )
}

/// The command is idempotent, so it can be retried after a leader change.
async fn write(node: &Node, value: u64) {
    eventually("a write is acknowledged", || async {
        node.propose(value).await.ok()
    })
    .await;
}

/// Proposes `value` until the returned task is aborted, as a client that gets no response does.
fn keep_proposing(node: &Node, value: u64) -> tokio::task::JoinHandle<()> {
    let node = node.clone();
    tokio::spawn(async move {
        while node.failure().is_none() {
            let _ = tokio::time::timeout(Duration::from_millis(200), node.propose(value)).await;
        }
    })
}

fn command_in(text: &str) -> Option<CommandId> {
    text.split(' ').find_map(|word| word.parse().ok())
}

fn skipping(config: Config, commands: &[CommandId]) -> Config {
    commands.iter().copied().fold(config, Config::skip_command)
}

/// Takes an offline backup. After a leader change, a retry has its own ID, which the error names and this adds.
fn back_up(config: &Config, commands: &mut Vec<CommandId>, file: &std::path::Path) {
    let attempt = |commands: &[CommandId]| {
        let setup = skipping(config.clone(), commands).machine(Fragile::default());
        setup.backup_with(quorate::backup::Entries::All, file)
    };
    while let Err(error) = attempt(commands) {
        let command = command_in(&error.to_string()).unwrap_or_else(|| panic!("{error}"));
        assert!(!commands.contains(&command), "{error}");
        commands.push(command);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hanging_command_is_named_survives_a_shutdown_and_is_skipped() {
    let mut cluster = cluster(3);
    (1..=3).for_each(|id| cluster.start_node(id));
    write(cluster.node(1), 1).await;
    let client = keep_proposing(cluster.node(1), HANGS);

    let nodes = [1, 2, 3].map(|id| cluster.node(id).clone());
    let mut named = Vec::new();
    for node in &nodes {
        let command = eventually("health names the command", || async {
            let health = node.health();
            let mut own = health.findings.iter().filter(|it| it.member == Some(node.node()));
            command_in(&own.find(|it| it.cause == Cause::ApplyStuck)?.detail)
        });
        named.push(command.await);
    }
    assert_eq!(named, [named[0]; 3]);
    assert_says(Cause::ApplyStuck.advice(), &["Config::skip_command"]);
    client.abort();

    let [first, second, third] = &nodes;
    let stopped = tokio::join!(
        first.shutdown_for_exit(),
        second.shutdown_for_exit(),
        third.shutdown_for_exit()
    );
    for reason in <[Stopped; 3]>::from(stopped) {
        assert_says(reason, &["still applying entry", &named[0].to_string()]);
    }
    IS_RELEASED.store(true, Ordering::SeqCst);
    let files = Scratch::new();
    let mut commands = vec![named[0]];
    for (id, node) in (1..).zip(&nodes) {
        node.closed().await;
        back_up(
            &cluster.config(id),
            &mut commands,
            &files.path().join(id.to_string()),
        );
    }

    (1..=3).for_each(|id| cluster.start_from(skipping(cluster.config(id), &commands)));
    write(cluster.node(2), 2).await;
    for id in 1..=3 {
        assert_eq!(cluster.node(id).read(()).await.unwrap(), [1, 2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panicking_command_is_skipped_by_the_member_and_by_a_restore() {
    let (mut cluster, files) = (cluster(1), Scratch::new());
    let archive = archive_in(files.path());
    let config = cluster.config(1).archive(archive.clone());
    cluster.start_from(config.clone());
    write(cluster.node(1), 1).await;
    shipped(cluster.node(1), &archive, 1).await;
    keep_proposing(cluster.node(1), PANICS).await.unwrap();
    let reason = cluster.node(1).closed().await.to_string();
    assert_says(&reason, &["panicked at entry", "Config::skip_command"]);
    let command = command_in(&reason).unwrap();

    // An ID with another checksum skips nothing.
    let text = command.to_string();
    let mistyped = format!("{}-00000000", text.split_once('-').unwrap().0);
    cluster.start_from(config.clone().skip_command(mistyped.parse().unwrap()));
    assert_says(cluster.node(1).closed().await, &[&text]);

    cluster.start_from(config.clone().skip_command(command));
    write(cluster.node(1), 2).await;
    let skipped: u64 = text.split_once('@').unwrap().0.parse().unwrap();
    until_status(cluster.node(1), "a snapshot covers the command", |status| {
        status.snapshot.index.0 >= skipped
    })
    .await;
    shipped(cluster.node(1), &archive, 1).await;
    cluster.stop_node(1).await;
    cluster.start_from(config.clone());
    assert_eq!(cluster.node(1).read(()).await.unwrap(), [1, 2]);
    cluster.stop_node(1).await;

    // The ID may stay in the settings, but one of an entry that was applied is refused.
    cluster.start_from(config.clone().skip_command(command));
    cluster.stop_node(1).await;
    let applied = format!("{}@1-00000000", skipped - 1).parse().unwrap();
    let refused = config.clone().skip_command(applied).start::<Fragile>();
    assert_says(refused.unwrap_err(), &["must not be skipped", "already applied"]);

    let elsewhere = Scratch::new();
    let restored = cluster.config(1).data_dir(elsewhere.path()).skip_command(command);
    restored
        .restore_archive(&archive, Moment::Latest, Typed::<Fragile>::default)
        .unwrap();
    cluster.start_from(restored);
    assert_eq!(cluster.node(1).read(()).await.unwrap(), [1, 2]);
    cluster.stop_node(1).await;
}
