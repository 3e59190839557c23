//! Starts from a snapshot that is damaged or missing.

use super::*;

impl Member {
    fn snapshot_files(&self) -> Vec<PathBuf> {
        let mut files = self.files_in("snapshots");
        files.retain(|file| file.extension().is_some_and(|kind| kind == "ckpt"));
        files
    }

    /// Flips two bits of the newest snapshot, at `percent` of its length. No checksum can correct that.
    fn damage_snapshot(&self, percent: u64) -> PathBuf {
        let file = self.snapshot_files().pop().unwrap();
        let length = self.disk.contents(&file).unwrap().len() as u64;
        self.disk.flip(&file, length * percent / 100, 3).unwrap();
        file
    }

    async fn stop(&mut self) {
        self.node.take().unwrap().shutdown().await;
    }

    /// Starts on another thread, because the relays need this one.
    async fn try_start(&mut self) -> Result<(), String> {
        let (config, disk) = (self.config.clone(), Arc::new(self.disk.clone()));
        let started = tokio::task::spawn_blocking(|| Replica::start_on_disk(config, shelf(), disk));
        self.node = Some(started.await.unwrap().map_err(|error| error.to_string())?);
        Ok(())
    }
}

/// Of two members the other cannot lead alone. It has no recent snapshot either.
#[tokio::test]
async fn it_is_fetched_from_a_member_without_a_quorum() {
    let [mut member, other] = cluster(2).await;
    for (round, damage) in (1..).zip([Some(0), Some(60), Some(99), None]) {
        write(other.node(), (round * 300, 1)).await;
        snapshot(&[member.node()]).await;
        write(member.node(), (round * 300 + 1, 1)).await;
        member.stop().await;
        match damage {
            Some(percent) => drop(member.damage_snapshot(percent)),
            None => member.remove(&member.snapshot_files()),
        }
        member.try_start().await.unwrap();
        assert_eq!(count(member.node()).await as u64, round * 300 + 1);
    }
}

#[tokio::test]
async fn the_only_member_goes_by_its_older_one_or_corrects_a_bit() {
    for (has_older, mask) in [(true, 3), (false, 1), (false, 3)] {
        let [mut member] = cluster(0).await;
        member.start();
        for last in [100, 200] {
            write(member.node(), (last, 1)).await;
            snapshot(&[member.node()]).await;
        }
        write(member.node(), (300, 1)).await;
        member.stop().await;
        let mut older = member.snapshot_files();
        let file = older.pop().unwrap();
        member.disk.flip(&file, 60, mask).unwrap();
        if !has_older {
            member.remove(&older);
        }
        let started = member.try_start().await;
        assert_eq!(started.is_ok(), has_older || mask == 1, "{started:?}");
        match started {
            Ok(()) => assert_eq!(count(member.node()).await, 300),
            Err(error) => assert!(error.contains(file.to_str().unwrap()), "{error}"),
        }
    }
}

#[tokio::test]
async fn a_repair_does_not_hide_that_the_log_has_lost_its_end() {
    let [mut member, other, _third] = cluster(3).await;
    write(member.node(), (100, 1)).await;
    snapshot(&[member.node()]).await;
    write(member.node(), (200, 1)).await;
    let earlier = member.disk.fork();
    write(member.node(), (300, 1)).await;
    snapshot(&[other.node()]).await;
    member.stop().await;
    for name in earlier.list(Path::new("wal")).unwrap() {
        let path = Path::new("wal").join(name);
        if let Ok(file) = member.disk.open(&path, quorate_wal::OpenMode::ReadWrite) {
            file.write_at(0, &earlier.contents(&path).unwrap()).unwrap();
        }
    }
    member.damage_snapshot(60);
    let error = member.try_start().await.unwrap_err();
    assert!(
        error.contains("this node previously stored entries up to"),
        "{error}"
    );
}

/// Only the leader remembers the acknowledged entries, and the follower is asked for a snapshot before it.
#[tokio::test]
async fn a_repair_does_not_hide_an_old_copy_from_the_leader() {
    let [mut member, follower, leader] = cluster(3).await;
    write(member.node(), (100, 1)).await;
    snapshot(&[member.node()]).await;
    let (own, wanted) = (member.node().node(), leader.node().node());
    let take_the_lead = || async {
        while leader.node().status().await.unwrap().leader != Some(wanted) {
            for node in [member.node(), follower.node()] {
                let _ = node.transfer_leadership(wanted).await;
            }
        }
    };
    take_the_lead().await;
    let earlier = member.disk.fork();
    write(follower.node(), (300, 1)).await;
    snapshot(&[follower.node()]).await;
    let committed = follower.node().status().await.unwrap().commit_index;
    until("the leader has noted what the member has", async || {
        // A stall may have caused an election.
        take_the_lead().await;
        let status = Arc::clone(&leader.node().watch_status().borrow());
        let has_all = |has: &quorate_raft::PeerStatus| has.match_index >= committed;
        status.commit_index >= committed && status.progress.get(&own).is_some_and(has_all)
    })
    .await;
    member.stop().await;
    member.disk = earlier;
    member.damage_snapshot(60);
    assert!(member.try_start().await.is_err());
}
