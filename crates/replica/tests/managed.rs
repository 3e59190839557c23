//! Clusters that manage their members, over real TCP and real files.

use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate::managed::{Managed, Wanted};
use quorate::recovery::{
    Aborted, Coordinator, ExecuteOptions, Intent, LocalMember, PlannedRecovery, Progress, RecoveryError,
    Survey, plan,
};
use quorate::{Config, Typed};
use tokio::task::JoinHandle;

use crate::archive::{archive_in, shipped};
use crate::common::{Cluster, Journal, Node, Scratch, TIMEOUT, eventually};

/// A process, which runs as the guide shows it.
struct Process {
    managed: Managed,
    node: Arc<Mutex<Option<Node>>>,
    task: JoinHandle<()>,
}

struct Processes {
    /// Only its addresses and directories are used.
    room: Cluster,
    wanted: Wanted,
    running: BTreeMap<u64, Process>,
}

impl Processes {
    fn of(size: u64) -> Self {
        let room = Cluster::prepare(5, 5, |config| config);
        let (wanted, running) = (list(&room, size, ""), BTreeMap::new());
        Self {
            room,
            wanted,
            running,
        }
    }

    /// Starts a cluster, and writes the value 1 to it.
    async fn started(size: u64) -> Self {
        let mut processes = Self::of(size);
        (1..=size).for_each(|number| processes.start(number));
        processes.settled().await;
        processes.write(1).await;
        processes
    }

    fn start(&mut self, number: u64) {
        self.start_with(number, self.room.config(number));
    }

    fn start_with(&mut self, number: u64, mut config: Config) {
        let managed = Managed::new(format!("m{number}"), self.wanted.clone());
        // A request that fails is repeated, and must not use up the timeout of the test.
        config.request_timeout = Duration::from_secs(2);
        let node = Arc::new(Mutex::new(None));
        let (own, shown) = (managed.clone(), Arc::clone(&node));
        let task = tokio::spawn(async move {
            loop {
                let started = own.start(&config, Typed::<Journal>::default).await.unwrap();
                *shown.lock() = Some(started.clone());
                if !own.comes_back(&started.closed().await) {
                    return;
                }
            }
        });
        self.running.insert(number, Process { managed, node, task });
    }

    /// Stops a process that runs a node.
    async fn stop(&mut self, number: u64) {
        self.node(number).unwrap().shutdown().await;
        self.ended(number).await;
    }

    async fn ended(&mut self, number: u64) {
        let task = self.running.remove(&number).unwrap().task;
        tokio::time::timeout(TIMEOUT, task).await.unwrap().unwrap();
    }

    async fn lose(&mut self, number: u64) {
        self.stop(number).await;
        fs::remove_dir_all(self.room.data_dir(number)).unwrap();
    }

    fn want(&mut self, size: u64) {
        self.wanted = list(&self.room, size, "");
        self.running
            .values()
            .for_each(|process| process.managed.set_wanted(self.wanted.clone()));
    }

    fn node(&self, number: u64) -> Option<Node> {
        self.running[&number].node.lock().clone()
    }

    /// Waits until the wanted members, and no others, vote in one cluster. Returns their ids and their values.
    async fn settled(&self) -> (Vec<u64>, Vec<u64>) {
        eventually("the wanted members vote", || async {
            let size = self.wanted.members().len() as u64;
            let nodes: Vec<Node> = (1..=size)
                .map(|number| self.node(number))
                .collect::<Option<_>>()?;
            let mut values = Vec::new();
            for node in &nodes {
                let members = node.status().await.ok()?.configuration;
                let all_vote = nodes.iter().all(|other| members.is_voter(other.node()));
                (all_vote && members.members().len() == nodes.len() && members.pending().is_none())
                    .then_some(())?;
                values = node.read(()).await.ok()?;
            }
            values.dedup();
            Some((nodes.iter().map(|node| node.node().0).collect(), values))
        })
        .await
    }

    async fn write(&self, value: u64) {
        eventually("a write", || async { self.node(1)?.propose(value).await.ok() }).await;
    }

    async fn waits(&self, number: u64, words: &str) {
        let reason = || self.running[&number].managed.waiting();
        eventually(words, || async {
            reason().filter(|reason| reason.contains(words))
        })
        .await;
    }

    async fn stop_all(&mut self) {
        while let Some(number) = self.running.keys().next().copied() {
            self.stop(number).await;
        }
    }
}

fn list(room: &Cluster, size: u64, more: &str) -> Wanted {
    let lines = (1..=size).map(|number| format!("m{number}={}\n", room.address(number)));
    (lines.collect::<String>() + more).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_begins_only_with_all_its_members_and_then_follows_the_list() {
    let mut processes = Processes::of(3);
    processes.start(1);
    processes.start(2);
    processes.waits(1, "no response from \"m3\";").await;
    processes.start(3);
    let (first, _) = processes.settled().await;
    processes.write(1).await;
    processes.want(5);
    processes.start(4);
    processes.start(5);
    assert_eq!(processes.settled().await.1, [1]);
    processes.want(3);
    assert_eq!(processes.settled().await, (first, vec![1]));
    for number in [4, 5] {
        processes.ended(number).await;
    }
    processes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_a_damaged_and_an_old_directory_come_back_under_new_ids() {
    let mut processes = Processes::started(3).await;
    let (first, _) = processes.settled().await;
    processes.stop(3).await;
    let (directory, copy) = (processes.room.data_dir(3), processes.room.data_dir(5));
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([&directory, &copy])
        .status();
    assert!(copied.unwrap().success());
    processes.start(3);
    assert_eq!(processes.settled().await.0, first, "a restart changes no id");

    processes.lose(1).await;
    processes.start(1);
    processes.settled().await;

    processes.stop(2).await;
    fs::write(processes.room.data_dir(2).join("PROGRESS"), "damaged").unwrap();
    let notes = processes.room.data_dir(2).join("notes.txt");
    fs::write(&notes, "a file of the user's").unwrap();
    processes.start(2);
    processes.settled().await;
    processes.write(2).await;

    // The copy knows none of the present members.
    processes.lose(3).await;
    fs::rename(&copy, &directory).unwrap();
    processes.start(3);
    eventually("a new id", || async {
        processes.node(3).filter(|node| node.node().0 != first[2])
    })
    .await;
    let (last, values) = processes.settled().await;
    assert!(last.iter().all(|id| !first.contains(id)));
    assert_eq!(values, [1, 2]);
    let is_kept = |number| processes.room.data_dir(number).join("set-aside").exists();
    eventually("the old data is deleted", || async {
        (!is_kept(2) && !is_kept(3)).then_some(())
    })
    .await;
    assert!(notes.exists());
    processes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_lost_of_three_wait_until_an_operator_recovers_the_cluster() {
    let mut processes = Processes::started(3).await;
    let survivor = processes.room.data_dir(1);
    processes.lose(2).await;
    processes.lose(3).await;
    processes.start(2);
    processes.start(3);
    processes.waits(2, "(running: \"m1\")").await;
    let member = processes.local_member(1);
    let (survey, coordinator) = planned(&member, &Intent::Repair).await;
    let executed = member.execute(&survey, coordinator, ExecuteOptions::default(), keep_going);
    executed.await.unwrap();
    let (ids, values) = processes.settled().await;
    assert_eq!(values, [1]);
    assert!(
        survivor.join("set-aside/1/IDENTITY").exists(),
        "the last copy is kept"
    );

    processes.write(2).await;
    processes.stop(1).await;
    processes.start(1);
    assert_eq!(processes.settled().await, (ids, vec![1, 2]));
    processes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_restore_is_reported_before_the_member_asks_to_join() {
    let processes = Processes::of(3);
    fs::create_dir_all(processes.room.data_dir(1).with_added_extension("restoring")).unwrap();
    let managed = Managed::new("m1", processes.wanted.clone());
    let config = processes.room.config(1);
    let started = tokio::time::timeout(TIMEOUT, managed.start(&config, Typed::<Journal>::default)).await;
    let error = started.expect("it waits for the other members").unwrap_err();
    assert!(error.to_string().contains("was interrupted"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_directory_of_another_program_is_refused_and_not_touched() {
    let processes = Processes::of(3);
    let foreign = processes.room.data_dir(1).join("wal");
    fs::create_dir_all(&foreign).unwrap();
    fs::write(foreign.join("00000001.wal"), "another log").unwrap();
    let (managed, config) = (
        Managed::new("m1", processes.wanted.clone()),
        processes.room.config(1),
    );
    let started = tokio::time::timeout(TIMEOUT, managed.start(&config, Typed::<Journal>::default)).await;
    let error = started.expect("it waits for an assignment").unwrap_err();
    assert!(
        error.to_string().contains("IDENTITY") && foreign.exists(),
        "{error}"
    );
}

#[cfg(feature = "archive")]
#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_data_waits_beside_its_backup_and_restores_it_if_it_may() {
    use crate::archive::{archive_in, shipped};

    let (mut processes, folder) = (Processes::of(3), crate::common::Scratch::new());
    let archive = archive_in(folder.path());
    let start = |processes: &mut Processes, may_restore| {
        for number in 1..=3 {
            let config = processes.room.config(number);
            processes.start_with(number, config.archive(archive.clone().auto_restore(may_restore)));
        }
    };
    start(&mut processes, false);
    processes.settled().await;
    processes.write(1).await;
    shipped(&processes.node(1).unwrap(), &archive, 1).await;
    processes.stop_all().await;
    (1..=3).for_each(|number| fs::remove_dir_all(processes.room.data_dir(number)).unwrap());

    start(&mut processes, false);
    for number in 1..=3 {
        processes.waits(number, "because a backup exists").await;
    }
    for process in std::mem::take(&mut processes.running).into_values() {
        process.task.abort();
        assert!(process.task.await.unwrap_err().is_cancelled());
    }
    start(&mut processes, true);
    assert_eq!(processes.settled().await.1, [1]);
    shipped(&processes.node(1).unwrap(), &archive, 2).await;
    processes.stop_all().await;
}

/// A rename has the same effect on a path as a mount.
#[tokio::test(flavor = "multi_thread")]
async fn member_outlasts_an_unmount_and_keeps_both_clusters_after_a_late_mount() {
    let mut processes = Processes::started(1).await;
    let first = processes.settled().await;
    processes.stop(1).await;
    let [path, volume, beneath] = [1, 4, 5].map(|number| processes.room.data_dir(number));
    fs::rename(&path, &volume).unwrap();
    processes.start(1);
    assert!(processes.settled().await.1.is_empty());

    fs::rename(&path, &beneath).unwrap();
    let node = processes.node(1).unwrap();
    let is_reported = |finding: &quorate::health::Finding| finding.cause.name() == "directory_moved";
    eventually("a warning", || async {
        node.health().findings.iter().any(is_reported).then_some(())
    })
    .await;
    processes.write(2).await;

    fs::rename(&volume, &path).unwrap();
    let stopped = tokio::time::timeout(TIMEOUT, node.closed()).await.unwrap();
    assert!(stopped.to_string().contains("beneath the mount"), "{stopped}");
    processes.waits(1, "would hide acknowledged writes").await;
    let cluster_in = |path: &std::path::Path| quorate::storage::owner(path).unwrap().unwrap().cluster;
    assert_ne!(cluster_in(&path.join("set-aside/1")), cluster_in(&path));
    fs::remove_dir(path.join(format!("set-aside/undecided-{}", cluster_in(&path)))).unwrap();
    assert_eq!(processes.settled().await, first);
    processes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_process_that_waits_starts_from_a_volume_that_is_mounted_late() {
    let mut processes = Processes::started(3).await;
    let first = processes.settled().await;
    processes.stop_all().await;
    let path = processes.room.data_dir(1);
    let volume = processes.room.data_dir(5);
    fs::rename(&path, &volume).unwrap();
    processes.start(1);
    processes.waits(1, "no response from \"").await;
    fs::rename(&volume, &path).unwrap();
    eventually("a start from the volume", || async { processes.node(1) }).await;
    processes.start(2);
    processes.start(3);
    assert_eq!(processes.settled().await, first);
    processes.stop_all().await;
}

impl Processes {
    fn local_member(&self, number: u64) -> LocalMember {
        LocalMember::managed(&self.running[&number].managed, &self.room.config(number))
    }
}

/// Waits until all three members answer, and a plan for `intent` exists.
async fn planned(member: &LocalMember, intent: &Intent) -> (Survey, Coordinator) {
    eventually("a plan", || async {
        let survey = member
            .survey_for_plan()
            .await
            .ok()
            .filter(|survey| survey.reports.len() == 3)?;
        let coordinator = Coordinator::new(&survey, plan(&survey, intent).ok()?, 7);
        Some((survey, coordinator))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn application_recovers_from_quorum_loss_on_a_machine_without_data() {
    let mut processes = Processes::started(3).await;
    processes.lose(2).await;
    processes.lose(3).await;
    processes.start(2);
    processes.start(3);

    let member = processes.local_member(2);
    let (survey, coordinator) = planned(&member, &Intent::Repair).await;
    let executed = member.execute(&survey, coordinator, ExecuteOptions::default(), |_| {
        ControlFlow::Continue(())
    });
    let outcome = executed.await.unwrap();
    assert_eq!(outcome.plan.rebuild().unwrap().builder, "m1");
    assert_ne!(Some(outcome.cluster), survey.reports["m1"].cluster());
    processes.write(2).await;
    assert_eq!(processes.settled().await.1, [1, 2]);
    processes.stop_all().await;
}

impl Processes {
    fn config_with_backup(&self, number: u64, backup: &Scratch) -> Config {
        self.room.config(number).archive(archive_in(backup.path()))
    }

    /// Writes a value through member 1, and waits until the backup has it.
    async fn write_backed_up(&self, value: u64, backup: &Scratch) {
        self.write(value).await;
        shipped(&self.node(1).unwrap(), &archive_in(backup.path()), 1).await;
    }

    async fn planned_recovery(&self, number: u64, config: &Config) -> PlannedRecovery {
        let managed = Managed::new(format!("m{number}"), self.wanted.clone());
        let machine = Typed::<Journal>::default;
        managed
            .plan_recovery(config, machine, &Intent::Repair)
            .await
            .unwrap()
    }
}

fn keep_going(_: Progress<'_>) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_keeps_writes_that_only_the_backup_has() {
    let backup = Scratch::new();
    let mut processes = Processes::of(3);
    for number in 1..=3 {
        processes.start_with(number, processes.config_with_backup(number, &backup));
    }
    processes.settled().await;
    processes.write_backed_up(1, &backup).await;
    processes.stop(3).await;
    processes.write_backed_up(2, &backup).await;
    for number in [1, 2] {
        processes.lose(number).await;
    }
    for number in 1..=3 {
        processes.start_with(number, processes.config_with_backup(number, &backup));
    }

    // The step-by-step functions cannot restore the backup, so they must refuse. A program may add the backup itself.
    let config = processes.config_with_backup(3, &backup);
    let member = LocalMember::managed(&processes.running[&3].managed, &config);
    let (mut survey, _) = planned(&member, &Intent::Repair).await;
    let expected = plan(&survey, &Intent::Repair).unwrap();
    survey
        .external
        .extend(archive_in(backup.path()).sources(TIMEOUT).unwrap());
    assert_eq!(plan(&survey, &Intent::Repair).unwrap(), expected);
    let coordinator = Coordinator::new(&survey, expected, 7);
    let refused = member.execute(&survey, coordinator, ExecuteOptions::default(), keep_going);
    let refusal = refused.await.unwrap_err();
    assert!(matches!(refusal, RecoveryError::NotRestored(_)), "{refusal}");

    let recovery = processes.planned_recovery(3, &config).await;
    assert_eq!(recovery.plan().losses, []);
    recovery
        .execute(ExecuteOptions::default(), keep_going)
        .await
        .unwrap();
    processes.write(3).await;
    assert_eq!(processes.settled().await.1, [1, 2, 3]);
    processes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_is_refused_while_unreachable_members_extend_the_backup() {
    let backup = Scratch::new();
    let mut processes = Processes::of(1);
    // Nothing listens on ports 1 and 2, so member 1 is unreachable from member 2.
    processes.wanted = "m1=127.0.0.1:1".parse().unwrap();
    processes.start_with(1, processes.config_with_backup(1, &backup));
    processes.settled().await;
    processes.write_backed_up(1, &backup).await;

    let partitioned = format!("m1=127.0.0.1:1\nm2={}\nm3=127.0.0.1:2", processes.room.address(2));
    processes.wanted = partitioned.parse().unwrap();
    let config = processes.config_with_backup(2, &backup);
    processes.start_with(2, config.clone());
    processes.waits(2, "no response from").await;
    let recovery = processes.planned_recovery(2, &config).await;
    let survey = recovery.survey().clone();
    let coordinator = Coordinator::new(&survey, recovery.plan().clone(), 7);
    processes.write_backed_up(2, &backup).await;

    let member = LocalMember::managed(&processes.running[&2].managed, &config);
    let planned = recovery.execute(ExecuteOptions::default(), keep_going).await;
    let refusal = planned.unwrap_err();
    // A recovery that examines the backup again finds the later write before it claims the location.
    let has_noticed = matches!(
        refusal,
        RecoveryError::Aborted(Aborted::Changed | Aborted::Objection(_))
    );
    assert!(has_noticed, "{refusal}");
    let direct = member
        .execute(&survey, coordinator, ExecuteOptions::default(), keep_going)
        .await;
    let refusal = direct.unwrap_err();
    assert!(matches!(refusal, RecoveryError::NotRestored(_)), "{refusal}");
    assert!(processes.node(2).is_none());
    assert!(!config.data_dir.join("set-aside").exists());
    processes.running.remove(&2).unwrap().task.abort();
    processes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn instruction_is_refused_without_access_to_a_data_directory() {
    let mut processes = Processes::started(3).await;
    let before = processes.settled().await;
    let elsewhere = tempfile::tempdir().unwrap();
    // The receiver checks its own directory in one case, and asks another member in the other.
    for sender in [3, 1] {
        let mut member = processes.local_member(sender);
        let (survey, coordinator) = planned(&member, &Intent::Replace("m3".into())).await;
        member.data_dir = elsewhere.path().to_owned();
        let mut options = ExecuteOptions::default();
        options.timeout = Duration::ZERO;
        let result = member
            .execute(&survey, coordinator, options, |_| ControlFlow::Continue(()))
            .await;
        let error = result.unwrap_err().to_string();
        assert!(
            error.contains("\"m3\"") && error.contains("not authorized"),
            "{error}"
        );
    }
    assert!(!processes.room.data_dir(3).join("FENCE").exists());
    assert_eq!(processes.settled().await, before);
    processes.stop_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_recovery_support_refuses_a_fenced_directory() {
    let room = Cluster::prepare(1, 1, |config| config);
    room.config(1).start::<Journal>().unwrap().shutdown().await;
    fs::write(room.data_dir(1).join("FENCE"), "").unwrap();
    let error = room.config(1).start::<Journal>().unwrap_err().to_string();
    assert!(error.contains("unfinished recovery"), "{error}");
}
