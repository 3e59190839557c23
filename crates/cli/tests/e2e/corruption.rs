//! Members whose data differ, though every checksum is right: one value is edited as a broken machine might.

use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::{block_on, eventually};
use crate::storage::segments;
use crate::support::{TIMING, assert_refused, assert_says, position, started, write_until_snapshots};
use anyhow::{Context, ensure};
use quorate_wal::{Options, OsDisk, Record, Wal};
use std::path::Path;
use std::sync::Arc;

const RIGHT: &[u8] = b"the right value";
const WRONG: &[u8] = b"the wrong value";

/// A cluster whose follower `wrong` has stopped, and has another value on its disk than the others.
struct Divergent {
    cluster: Cluster,
    wrong: usize,
    member: u64,
}

/// Starts a cluster, and writes the right value.
async fn with_value(flags: &str) -> anyhow::Result<(Cluster, usize)> {
    let mut cluster = started(3, &format!("{TIMING} {flags}")).await?;
    let leader = cluster.leader().await?;
    let right = std::str::from_utf8(RIGHT)?;
    cluster.client(leader).put_until_answered("key", right).await?;
    Ok((cluster, leader))
}

/// Changes the value in a segment, long after it was applied.
async fn diverge(flags: &str) -> anyhow::Result<Divergent> {
    let (mut cluster, leader) = with_value(&format!("--snapshot-count 20 {flags}")).await?;
    let (wrong, client) = (cluster.others(leader)[0], cluster.client(leader));
    for number in 0..100 {
        client.put_until_answered("other", &number.to_string()).await?;
    }

    write_until_snapshots(&cluster, &client, "more", wrong, 0).await?;
    let status = cluster.client(wrong).status().await?;
    let member = status.header.context("the status has no header")?.member_id;
    cluster.terminate(wrong)?;
    let mut edited = false;
    for file in segments(&cluster, wrong) {
        edited |= edit(&file)?;
    }
    ensure!(edited, "no segment has the value");
    Ok(Divergent {
        cluster,
        wrong,
        member,
    })
}

#[test]
fn a_member_whose_data_differ_raises_an_alarm_that_names_it() {
    block_on(async {
        let mut divergent = diverge("--corrupt-check-time 1s").await?;
        let (wrong, member) = (divergent.wrong, divergent.member);
        let cluster = &mut divergent.cluster;
        let other = cluster.client(cluster.others(wrong)[0]);
        has_no_alarm(&other).await.context("before it is there")?;
        cluster.restart(wrong)?;
        let expected = format!("memberID:{member} alarm:CORRUPT ");
        eventually("the alarm", async || {
            let errors = other.status().await?.errors;
            ensure!(errors == [expected.as_str()], "{errors:?}");
            Ok(())
        })
        .await?;
        assert_refused(
            other.put_until_answered("key", "more").await,
            &["corrupt cluster"],
        );
        // The leader may have raised the alarm before the member itself knows.
        let name = cluster.name(wrong);
        let told = format!("the data on member {name:?} ({member:016x}) differs from the majority");
        cluster.until_logged(wrong, &told).await?;
        cluster.until_logged(wrong, "quorate recover --replace").await
    });
}

#[test]
fn a_member_that_compares_at_its_start_does_not_serve_wrong_data() {
    block_on(async {
        let (mut cluster, leader) = with_value("--feature-gates=InitialCorruptCheck=true").await?;
        let wrong = cluster.others(leader)[0];
        cluster.caught_up(wrong).await?;
        cluster.terminate(wrong)?;
        edit_log(&cluster.data_dir(wrong))?;
        cluster.restart(wrong)?;
        assert_says(
            cluster.until_ended(wrong).await?.1,
            &["initial corruption check failed", "cannot serve clients"],
        );
        let others = cluster.others(wrong);
        let other = cluster.client(others[0]);
        other.put_until_answered("key", "more").await?;
        has_no_alarm(&other).await?;
        // Those whose data are right serve after a start too.
        cluster.terminate(others[1])?;
        cluster.restart(others[1])?;
        cluster.leader_among(&others).await?;
        cluster
            .client(others[1])
            .put_until_answered("key", "still more")
            .await
            .map(drop)
    });
}

/// The status has an error during an election too, which is no alarm.
async fn has_no_alarm(client: &Client) -> anyhow::Result<()> {
    let errors = client.status().await?.errors;
    ensure!(
        errors.iter().all(|error| error == "etcdserver: no leader"),
        "{errors:?}"
    );
    Ok(())
}

/// Writes the log of a stopped member again with the wrong value, which the member then applies at its start.
fn edit_log(data_dir: &Path) -> anyhow::Result<()> {
    let (group, disk) = (1, Arc::new(OsDisk::open(data_dir)?));
    let (mut wal, _) = Wal::open(disk, Path::new("wal"), Options::new(0))?;
    let last = wal.reader().bounds(group).1.index;
    let entries = wal.reader().read(group, 1, last, u64::MAX)?;
    ensure!(entries.len() as u64 == last, "the log is not read at once");
    ensure!(
        entries.iter().any(|entry| position(&entry.body, RIGHT).is_some()),
        "no entry has the value"
    );
    let records = entries.into_iter().map(|entry| {
        let mut body = entry.body.to_vec();
        if let Some(at) = position(&body, RIGHT) {
            body[at..at + WRONG.len()].copy_from_slice(WRONG);
        }
        let (index, term, body) = (entry.index, entry.term, body.into());
        Record::Entry {
            group,
            index,
            term,
            body,
        }
    });
    wal.append(&Vec::from_iter(records))?;
    Ok(wal.sync()?)
}

/// Replaces the right value by the wrong one, and corrects the checksum of its record: see
/// docs/internals/formats/segments.md. Packing leaves so short a text as it is. Returns false if it is not there.
fn edit(file: &Path) -> anyhow::Result<bool> {
    let mut bytes = std::fs::read(file)?;
    let Some(at) = position(&bytes, RIGHT) else {
        return Ok(false);
    };
    bytes[at..at + WRONG.len()].copy_from_slice(WRONG);
    let mut record = 0..64;
    while !record.contains(&at) {
        let length = u32::from_le_bytes(bytes[record.end + 4..][..4].try_into()?);
        record = record.end..record.end + length as usize;
    }
    let checksum = crc32c::crc32c(&bytes[record.start + 4..record.end]);
    bytes[record.start..][..4].copy_from_slice(&checksum.to_le_bytes());
    std::fs::write(file, bytes)?;
    Ok(true)
}
