//! Backups that are streamed by a member, and clusters restored from them.

use std::path::{Path, PathBuf};

use quorate_etcd_api::EtcdError::Compacted;
use quorate_etcd_api::etcdserverpb::*;
use quorate_server::{Backup, BackupStatus, HashCheck, Restore, RestoreError, Restored, ServerConfig};
use sha2::{Digest, Sha256};
use tonic::Code;

use crate::harness::{
    Client, Cluster, Scratch, check_error, check_says, leased_put, name_only_itself, put, range, range_at,
    refusal_of,
};
use crate::users::guarded_cluster;

/// Reads all parts of a backup, with the same checks as etcd's client.
async fn saved(mut client: Client) -> Vec<u8> {
    let mut stream = client.backup().await.unwrap();
    let (mut file, mut remaining) = (Vec::new(), None);
    while let Some(piece) = stream.message().await.unwrap() {
        assert!(piece.blob.len() <= 32 << 10);
        if let Some(remaining) = remaining
            && remaining > 0
        {
            assert_eq!(piece.remaining_bytes, remaining - piece.blob.len() as u64);
        }
        remaining = Some(piece.remaining_bytes);
        file.extend_from_slice(&piece.blob);
    }
    assert_eq!(remaining, Some(0));
    assert_eq!(file.len() % 512, 32);
    let (database, digest) = file.split_at(file.len() - 32);
    assert_eq!(Sha256::digest(database)[..], *digest);
    file
}

/// A stopped cluster in which the key `a` was put, the revision of that, and its backup.
async fn stopped_with_backup(size: usize) -> (Cluster, i64, Vec<u8>) {
    let (mut old, mut client) = Cluster::start_with_client(size).await;
    let revision = client.put("a", "1").await;
    let bytes = saved(client).await;
    old.stop_all().await;
    (old, revision, bytes)
}

fn written(dir: &Scratch, name: &str, bytes: &[u8]) -> PathBuf {
    let file = dir.path().join(name);
    std::fs::write(&file, bytes).unwrap();
    file
}

fn status_of(bytes: &[u8]) -> BackupStatus {
    let dir = Scratch::new();
    let backup = Backup::open(&written(&dir, "backup.db", bytes), HashCheck::Required);
    backup.unwrap().status().unwrap()
}

fn restore(file: &Path, member: &ServerConfig, dir: &Scratch) -> Restore {
    Restore {
        file: file.to_owned(),
        check: HashCheck::Required,
        bump_revision: 0,
        mark_compacted: false,
        member: ServerConfig {
            data_dir: dir.path().join(&member.name),
            ..member.clone()
        },
    }
}

/// Restores the first `size` members of a stopped cluster from one file, and starts them.
pub(crate) async fn again(old: &Cluster, bytes: &[u8], size: usize) -> Cluster {
    again_with(old, bytes, size, |_| {}).await.0
}

/// Like [`again`], with restores changed by `change`. Also returns the result of the first.
async fn again_with(
    old: &Cluster,
    bytes: &[u8],
    size: usize,
    change: fn(&mut Restore),
) -> (Cluster, Restored) {
    let dir = Scratch::new();
    let file = written(&dir, "backup.db", bytes);
    let mut configs = Vec::new();
    let mut restored = Vec::new();
    for member in 0..size {
        let mut restore = restore(&file, old.config(member), &dir);
        change(&mut restore);
        restored.push(restore.run().unwrap());
        configs.push(restore.member);
    }
    (Cluster::launch(configs, dir).await, restored.remove(0))
}

async fn fill(client: &mut Client) {
    for n in 0..300 {
        client
            .put(&format!("k{:03}", n % 70), &format!("value {n}"))
            .await;
    }
    client.delete("k001", "").await;
    client.compact(150).await;
    client.put("large", &"x".repeat(300_000)).await;
    client.grant(1000, 77).await;
    client.kv.put(leased_put("leased", "1", 77)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_from_one_file_are_the_same_cluster_and_another_one() {
    let mut old = Cluster::start(3).await;
    fill(&mut old.client(0)).await;
    let all = old.client(1).range(range("\0", "\0")).await;
    let revision = all.header.unwrap().revision;
    let hash = old.client(1).hash(revision).await.hash;
    let bytes = saved(old.client(1)).await;
    let old_ids = old.server(0).identity().clone();
    old.stop_all().await;

    let (again, restored) = again_with(&old, &bytes, 3, |_| {}).await;
    let ids = &restored.identity;
    assert_ne!(ids.cluster_id, old_ids.cluster_id);
    let kept = ids.members.keys().filter(|id| old_ids.members.contains_key(id));
    assert_eq!(kept.count(), 0);
    for member in 0..3 {
        let mut client = again.client(member);
        assert_eq!(again.server(member).identity().cluster_id, ids.cluster_id);
        let now = client.range(range("\0", "\0")).await;
        assert_eq!((now.kvs, now.count), (all.kvs.clone(), all.count));
        assert_eq!(now.header.unwrap().revision, revision);
        assert_eq!(client.hash(revision).await.hash, hash);
        check_error(client.kv.range(range_at("k000", 149)).await, Compacted);
    }
    let mut client = again.client(0);
    let lease = client.time_to_live(77).await;
    assert_eq!((lease.granted_ttl, lease.keys), (1000, vec!["leased".into()]));
    assert!((0..=1000).contains(&lease.ttl), "{}", lease.ttl);
    client.revoke(77).await;
    assert!(client.get("leased").await.is_none());
    assert_eq!(client.put("k001", "again").await, revision + 2);
}

/// A restored member is started without the others in its settings. The others have all its data, so it must not
/// become a cluster of its own.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_member_with_a_damaged_snapshot_is_sent_to_the_others() {
    let (old, _, bytes) = stopped_with_backup(3).await;
    let mut again = again(&old, &bytes, 3).await;
    again.client(2).put("b", "2").await;
    again.stop(2).await;
    again.change(2, name_only_itself);
    let member = again.config(2).clone();
    let snapshots = std::fs::read_dir(member.data_dir.join("snapshots")).unwrap();
    let snapshot = snapshots.last().unwrap().unwrap().path();
    let mut damaged = std::fs::read(&snapshot).unwrap();
    let chunk = damaged.windows(7).position(|bytes| bytes == b"QUORKVS").unwrap();
    damaged[chunk] ^= 1;
    std::fs::remove_file(&snapshot).unwrap();
    let refused = refusal_of(member).await.to_string();
    check_says(&refused, &["quorate recover --data-dir"]);
    assert!(!refused.contains("--partial"), "{refused}");

    // The header of a damaged file still names the members that can send another.
    std::fs::write(&snapshot, damaged).unwrap();
    again.restart(2).await;
    let revision = again.client(0).put("c", "3").await;
    assert_eq!(again.client(2).put("d", "4").await, revision + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_the_old_cluster_stays_outside() {
    let mut old = Cluster::start(3).await;
    let revision = old.client(0).put("a", "1").await;
    let bytes = saved(old.client(0)).await;
    old.client(0).put("a", "after the backup").await;
    old.stop_all().await;
    let again = again(&old, &bytes, 2).await;
    // The old member has the same settings as the restored ones, and a longer log.
    old.restart(2).await;
    let mut client = again.client(0);
    for n in 0..50 {
        assert_eq!(client.put("a", "2").await, revision + 1 + n);
    }
    assert!(!old.server(2).has_leader());
    let listed = client.known_members().await;
    assert_eq!(listed.len(), 3);
    let stranger = old.id(2);
    assert!(listed.iter().all(|member| member.id != stranger));
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_roles_come_back_and_only_root_takes_backups() {
    let (mut old, root) = guarded_cluster(1).await;
    let mut alice = old.user(0, "alice").await;
    let refused = old.client(0).backup().await;
    assert_eq!(refused.map(|_| ()).unwrap_err().code(), Code::InvalidArgument);
    let refused = alice.backup().await;
    assert_eq!(refused.map(|_| ()).unwrap_err().code(), Code::PermissionDenied);
    let bytes = saved(root).await;
    old.stop(0).await;

    let again = again(&old, &bytes, 1).await;
    assert!(again.client(0).auth_status().await.enabled);
    assert!(again.client(0).log_in("alice", "not hers").await.is_err());
    let denied = again.client(0).kv.put(put("anything", "1")).await;
    assert!(denied.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bumped_revision_is_gone_on_from_and_survives_the_next_backup() {
    let (old, revision, bytes) = stopped_with_backup(1).await;
    let (mut bumped, first_restore) =
        again_with(&old, &bytes, 1, |restore| restore.bump_revision = 1000).await;
    let mut first = bumped.client(0);
    let mut kv = first.get("a").await.unwrap();
    assert_eq!(kv.mod_revision, revision);
    let header = first.range(range("a", "")).await.header.unwrap();
    assert_eq!(header.revision, revision + 1000);
    let bytes = saved(first).await;
    bumped.stop_all().await;
    let (compacted, second_restore) = again_with(&old, &bytes, 1, |restore| {
        restore.bump_revision = 5;
        restore.mark_compacted = true;
    })
    .await;
    let mut second = compacted.client(0);
    kv = second.get("a").await.unwrap();
    assert_eq!((kv.mod_revision, &kv.value[..]), (revision, &b"1"[..]));
    check_error(second.kv.range(range_at("a", revision + 1004)).await, Compacted);
    assert_eq!(second.put("b", "1").await, revision + 1006);
    assert_ne!(
        first_restore.identity.cluster_id,
        second_restore.identity.cluster_id
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_member_starts_again_whatever_its_settings_say() {
    let (old, _, bytes) = stopped_with_backup(1).await;
    let (mut again, restored) = again_with(&old, &bytes, 1, |_| {}).await;
    again.client(0).put("b", "2").await;
    let changes: [fn(&mut ServerConfig); 4] = [
        |_| {},
        |member| member.initial_cluster_token = "another".to_owned(),
        // This file is needed only by the first release.
        |member| std::fs::write(member.data_dir.join("RESTORED"), "damaged").unwrap(),
        |member| std::fs::remove_file(member.data_dir.join("RESTORED")).unwrap(),
    ];
    for change in changes {
        again.stop(0).await;
        again.change(0, change);
        again.restart_ready(0).await;
        assert_eq!(
            again.server(0).identity().cluster_id,
            restored.identity.cluster_id
        );
        assert!(again.client(0).get("b").await.is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_while_a_backup_waits_for_its_client() {
    let (cluster, mut client) = Cluster::start_with_client(1).await;
    client.put_many("k", 40, &"x".repeat(50_000)).await;
    let before = client.range(range("\0", "\0")).await;
    let mut stream = cluster.client(0).backup().await.unwrap();
    let mut file = stream.message().await.unwrap().unwrap().blob.to_vec();
    // The rest of the backup waits. Its contents do not change, although the keys are overwritten and
    // compacted.
    let revision = client.put_many("k", 40, "overwritten").await;
    client.compact(revision).await;
    while let Some(piece) = stream.message().await.unwrap() {
        file.extend_from_slice(&piece.blob);
    }
    assert_eq!(status_of(&file).revision, before.header.unwrap().revision);
    // A backup whose client disconnects ends, and compacted history is removed again.
    let abandoned = cluster.client(0).backup().await;
    drop(abandoned);
    let revision = client.put("k0", "once more").await;
    client.compact(revision).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_restored_says_why_and_leaves_nothing() {
    let cluster = Cluster::start(1).await;
    cluster.client(0).put("a", "1").await;
    let bytes = saved(cluster.client(0)).await;
    let dir = Scratch::new();
    let refused = |bytes: &[u8], check: HashCheck| {
        let file = written(&dir, "backup.db", bytes);
        let mut restore = restore(&file, cluster.config(0), &dir);
        restore.check = check;
        let error = restore.run().unwrap_err().to_string();
        assert!(!restore.member.data_dir.exists(), "{error}");
        error
    };
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 1;
    assert!(refused(&flipped, HashCheck::Required).contains("SHA-256"));
    let database = &bytes[..bytes.len() - 32];
    assert!(refused(database, HashCheck::Required).contains("--skip-hash-check"));
    let cut = &database[..database.len() - 4096];
    assert!(refused(cut, HashCheck::Skipped).contains("the database file is truncated"));
    assert!(refused(b"no database", HashCheck::Skipped).contains("not a bbolt database"));
    assert!(refused(b"", HashCheck::Skipped).contains("not a bbolt database"));

    let file = written(&dir, "backup.db", &bytes);
    let mut taken = restore(&file, cluster.config(0), &dir);
    taken.member.data_dir = dir.path().to_owned();
    written(&dir, "IDENTITY", b"of another member");
    assert!(matches!(taken.run(), Err(RestoreError::NotEmpty(_))));
    taken.member.data_dir = dir.path().join("new");
    taken.member.name = "nobody".to_owned();
    assert!(taken.run().unwrap_err().to_string().contains("--initial-cluster"));
    std::fs::create_dir(dir.path().join("new")).unwrap();
    taken.member.name = cluster.config(0).name.clone();
    taken.run().unwrap();
}

/// Files written by etcd and one by Quorate, each with the summary that etcdctl prints.
const GOLDEN: [(&str, u32, u64); 3] = [
    ("etcd-3.4.23", 0xb438_1c1a, 32),
    ("etcd-3.5.1", 0xeee4_d508, 34),
    ("quorate-v1", 0x0b91_a9fc, 33),
];

#[tokio::test(flavor = "multi_thread")]
async fn files_of_every_release_are_summed_up_and_restored() {
    let mut cluster = Cluster::start(1).await;
    cluster.stop(0).await;
    for (name, hash, total_key) in GOLDEN {
        let bytes = &std::fs::read(format!("{}/tests/golden/{name}.db", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let status = status_of(bytes);
        assert_eq!(
            (status.hash, status.revision, status.total_key),
            (hash, 34, total_key),
            "{name}"
        );
        assert_eq!(status.total_size + 32, bytes.len() as u64, "{name}");

        let mut again = again(&cluster, bytes, 1).await;
        let mut client = again.client(0);
        client.log_in("root", "pw").await.unwrap();
        let found = client.range(range("\0", "\0")).await;
        let keys = crate::harness::keys(&found);
        assert_eq!(
            keys,
            ["k/0", "k/1", "k/2", "k/4", "k/5", "k/6", "leased"],
            "{name}"
        );
        assert_eq!(found.header.unwrap().revision, 34, "{name}");
        assert_eq!(
            (&found.kvs[2].value[..], found.kvs[2].version),
            (&b"v30"[..], 5),
            "{name}"
        );
        let lease = client.time_to_live(found.kvs[6].lease).await;
        assert_eq!(
            (lease.granted_ttl, lease.keys),
            (5000, vec!["leased".into()]),
            "{name}"
        );
        let error = client.kv.range(range_at("k/0", 19)).await.unwrap_err();
        assert!(error.message().contains("compacted"), "{name}: {error}");
        again.stop_all().await;
    }
}

#[test]
fn position_is_read_only_from_files_that_record_one() {
    let position_in = |name: &str| {
        let file = format!("{}/tests/golden/{name}.db", env!("CARGO_MANIFEST_DIR"));
        Backup::open(Path::new(&file), HashCheck::Required)
            .unwrap()
            .position()
    };
    for (name, ..) in GOLDEN {
        assert_eq!(position_in(name), None, "{name}");
    }

    let position = position_in("position-v1").unwrap();
    assert_eq!(position.cluster.to_string(), "2eb0d005bd743c18");
    assert_eq!(position.last.to_string(), "5@3");
    assert!(
        position
            .ancestry
            .format()
            .contains("ancestor f9e46e64b3817351 4@1\n")
    );
}

/// The alarm is about the disk of an old member. None of the new ones could lift it.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_full_member_gives_a_cluster_that_takes_writes() {
    let mut old = Cluster::start(1).await;
    let mut full = old.client(0);
    full.put("a", "1").await;
    full.raise_alarm(7, AlarmType::Nospace).await;
    let bytes = saved(full).await;
    old.stop(0).await;
    let again = again(&old, &bytes, 1).await;
    again.client(0).put("a", "2").await;
}
