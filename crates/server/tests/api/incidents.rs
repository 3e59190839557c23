//! Runs the same disk incidents against every way to start a member, with and without a continuous backup.
//!
//! In each case the cluster stores [`OLD`], its directories are copied, and it stores [`CURRENT`]. Then it is stopped,
//! the incident strikes, and the members start again.

use std::fs;
use std::path::Path;

use futures::future::join_all;

use self::Incident::{Emptied, Foreign, Restored, RolledBack};
use self::Outcome::{Continues, Excluded, Undetected, Withheld};
use crate::harness::{Deployment, EntryPoint, retry};

/// What happens to the directories of the first members.
#[derive(Clone, Copy, Debug)]
enum Incident {
    Emptied(usize),
    RolledBack(usize),
    /// The first member gets the directory of a member of another cluster.
    Foreign,
    /// An old copy is restored on the first member, as a new cluster.
    Restored,
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    /// The other members serve the current value.
    Continues,
    /// No read succeeds, and each affected member gives a reason that contains one of these texts.
    Withheld(&'static [&'static str]),
    /// The affected members behave as with `Withheld`, and the others serve the current value.
    Excluded(&'static [&'static str]),
    /// There is no evidence, so the members serve this value. The manual's guarantees list these cases.
    Undetected(u64),
}

#[derive(Clone, Copy, Debug)]
struct Case {
    incident: Incident,
    /// True if the third member cannot be reached afterward.
    is_partitioned: bool,
    with_backup: Outcome,
    without_backup: Outcome,
    /// Replaces `without_backup` in a managed cluster, which bootstraps only if all members answer.
    managed_without_backup: Option<Outcome>,
}

const OLD: u64 = 5;
const CURRENT: u64 = 10;

const REMEMBERED: &[&str] = &[
    "has already been part of the cluster",
    "the cluster has no leader",
];
const OUTDATED: &[&str] = &["older copy", "outdated", "stale"];
const HAS_BACKUP: &[&str] = &["the continuous backup contains", "a backup exists"];
const UNANSWERED: &[&str] = &["no response from"];
const NEW_CLUSTER: &[&str] = &["as a new cluster, but"];
/// A cluster file's marker makes a member wait for an existing cluster.
const HAS_JOINED: &[&str] = &["is waiting to join the cluster"];
const BEHIND: &[&str] = &["behind_backup"];

const fn case(incident: Incident, with_backup: Outcome, without_backup: Outcome) -> Case {
    Case {
        incident,
        is_partitioned: false,
        with_backup,
        without_backup,
        managed_without_backup: None,
    }
}

const CASES: [Case; 10] = [
    case(Emptied(1), Continues, Continues),
    case(Emptied(2), Withheld(REMEMBERED), Withheld(REMEMBERED)),
    case(Emptied(3), Withheld(HAS_BACKUP), Undetected(0)),
    case(RolledBack(1), Continues, Continues),
    case(RolledBack(2), Withheld(OUTDATED), Withheld(OUTDATED)),
    case(RolledBack(3), Withheld(BEHIND), Undetected(OLD)),
    case(Foreign, Continues, Continues),
    case(Restored, Excluded(NEW_CLUSTER), Excluded(NEW_CLUSTER)),
    Case {
        is_partitioned: true,
        managed_without_backup: Some(Withheld(UNANSWERED)),
        ..case(
            Emptied(2),
            Withheld(&["the continuous backup contains", "no response from"]),
            Undetected(0),
        )
    },
    Case {
        is_partitioned: true,
        ..case(RolledBack(2), Withheld(BEHIND), Undetected(OLD))
    },
];

#[tokio::test(flavor = "multi_thread")]
async fn etcd_flags_serve_no_contradicted_data() {
    run_cases(EntryPoint::EtcdFlags).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_file_serves_no_contradicted_data() {
    run_cases(EntryPoint::MembersFile).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn library_serves_no_contradicted_data() {
    run_cases(EntryPoint::Library).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn managed_library_serves_no_contradicted_data() {
    run_cases(EntryPoint::ManagedLibrary).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_file_serves_no_contradicted_data() {
    run_cases(EntryPoint::ClusterFile).await;
}

async fn run_cases(entry_point: EntryPoint) {
    let (mut with_backup, mut without_backup) = tokio::join!(
        history(Deployment::new(entry_point).with_backup()),
        history(Deployment::new(entry_point))
    );
    // Each cluster provides the foreign directory for the other.
    let foreign = [without_backup.path("old-0"), with_backup.path("old-0")];
    let pairs = foreign.into_iter().zip([&mut with_backup, &mut without_backup]);
    join_all(pairs.map(async |(foreign, deployment)| {
        for case in CASES {
            let outcome = expected_outcome(case, entry_point, deployment);
            strike(deployment, case.incident, &foreign);
            check(deployment, case, outcome).await;
            deployment.stop_all().await;
        }
    }))
    .await;
}

fn expected_outcome(case: Case, entry_point: EntryPoint, deployment: &Deployment) -> Outcome {
    if deployment.backup.is_some() {
        return case.with_backup;
    }
    let managed = case.managed_without_backup.unwrap_or(case.without_backup);
    match (entry_point, managed) {
        (EntryPoint::EtcdFlags | EntryPoint::Library, _) => case.without_backup,
        (EntryPoint::ClusterFile, Undetected(0)) => Withheld(HAS_JOINED),
        (EntryPoint::MembersFile | EntryPoint::ManagedLibrary | EntryPoint::ClusterFile, _) => managed,
    }
}

/// Writes both values, and keeps copies of the stopped members and of the backup for all cases.
async fn history(mut deployment: Deployment) -> Deployment {
    for (value, copies) in [(OLD, "old"), (CURRENT, "current")] {
        (0..3).for_each(|member| deployment.start(member));
        deployment.write(value).await;
        deployment.stop_all().await;
        for member in 0..3 {
            let copy = deployment.path(&format!("{copies}-{member}"));
            replace(&copy, Some(&deployment.data_dir(member)));
        }
    }
    deployment.restore(&deployment.path("old-0"), &deployment.path("restored"));
    if deployment.backup.is_some() {
        replace(
            &deployment.path("current-backup"),
            Some(&deployment.path("backup")),
        );
    }
    deployment
}

fn strike(deployment: &Deployment, incident: Incident, foreign: &Path) {
    for member in 0..3 {
        let source = match incident {
            Emptied(count) if member < count => None,
            RolledBack(count) if member < count => Some(deployment.path(&format!("old-{member}"))),
            Foreign if member == 0 => Some(foreign.to_owned()),
            Restored if member == 0 => Some(deployment.path("restored")),
            Emptied(_) | RolledBack(_) | Foreign | Restored => {
                Some(deployment.path(&format!("current-{member}")))
            }
        };
        replace(&deployment.data_dir(member), source.as_deref());
    }
    if deployment.backup.is_some() {
        replace(
            &deployment.path("backup"),
            Some(&deployment.path("current-backup")),
        );
    }
}

async fn check(deployment: &mut Deployment, case: Case, outcome: Outcome) {
    let affected = match case.incident {
        Emptied(count) | RolledBack(count) => count,
        Foreign | Restored => 1,
    };
    // The intact members start first, because only a running peer is evidence.
    let running = if case.is_partitioned { 2 } else { 3 };
    for member in affected..running {
        deployment.start(member);
        deployment.wait_for_peer_port(member).await;
    }
    (0..affected).for_each(|member| deployment.start(member));

    let has_backup = deployment.backup.is_some();
    let name = format!(
        "{:?}, partitioned: {}, backup: {has_backup}",
        case.incident, case.is_partitioned
    );
    let deployment = &*deployment;
    let expected = match outcome {
        Continues => Some(CURRENT),
        Undetected(value) => Some(value),
        Withheld(_) | Excluded(_) => None,
    };
    let read_until_success = |member| async move {
        loop {
            match deployment.read(member).await {
                Some(value) => return value,
                None => tokio::time::sleep(std::time::Duration::from_millis(20)).await,
            }
        }
    };
    let is_excluded = matches!(outcome, Excluded(_));
    let readers = if is_excluded { affected } else { running };
    let first_read =
        futures::future::select_all((0..readers).map(|member| Box::pin(read_until_success(member))));
    let objections = retry(async || {
        let (Withheld(reasons) | Excluded(reasons)) = outcome else {
            return Err(format!("{name}: no read has succeeded"));
        };
        for member in 0..affected {
            let objection = deployment.objection(member).await.unwrap_or_default();
            if !reasons.iter().any(|reason| objection.contains(reason)) {
                return Err(format!("{name}: member {member} says {objection:?}"));
            }
        }
        Ok(())
    });
    tokio::select! {
        (value, member, _) = first_read => assert_eq!(Some(value), expected, "{name}: read from member {member}"),
        () = objections => {}
    }
    if is_excluded {
        assert_eq!(
            retry(async || deployment.read(2).await.ok_or("no read")).await,
            CURRENT,
            "{name}"
        );
    }
}

/// Replaces the directory at `path` with a copy of `source`, or deletes it.
fn replace(path: &Path, source: Option<&Path>) {
    if path.exists() {
        fs::remove_dir_all(path).unwrap();
    }
    if let Some(source) = source {
        quorate_wal::copy_folder(source, path).unwrap();
    }
}
