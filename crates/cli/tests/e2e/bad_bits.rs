//! Flipped bits and worse damage in the directory of a member that is alone. It serves again, by itself or by the
//! commands that it prints, and lacks no more than the records that were hit.
//!
//! `QUORATE_BAD_BITS=10` flips that many bits in each kind of region, and not one in every fifth kind.
//! `QUORATE_BAD_BITS_WRITER` names another program, such as an earlier release, to write the directory.

use crate::harness::client::{Client, Consistency};
use crate::harness::cluster::Cluster;
use crate::harness::noise::Noise;
use crate::harness::{block_on, eventually, run};
use crate::support::{TIMING, binary, launch, position};
use crate::way_back::{between, newest, shell};
use anyhow::{Context, bail, ensure};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A stopped member, and a sound copy of its directory.
struct Subject {
    cluster: Cluster,
    sound: PathBuf,
    keys: BTreeMap<String, String>,
    revision: i64,
    writer: Cluster,
}

impl Subject {
    async fn new() -> anyhow::Result<Self> {
        // Each snapshot seals a segment. With four segments of similar size, the member could merge them, and
        // `FIRST_SEGMENT` would be gone.
        let flags = format!("{TIMING} --snapshot-count 200 --snapshot-catchup-entries 10");
        let program = std::env::var_os("QUORATE_BAD_BITS_WRITER").map_or(binary().to_owned(), PathBuf::from);
        let mut writer = launch(&program, 1, &flags)?;
        writer.leader().await?;
        let keys = write(&writer.client(0)).await?;
        let revision = writer.client(0).revision(Consistency::Linearizable).await?;
        writer.terminate(0)?;
        let mut cluster = launch(binary(), 1, &flags)?;
        cluster.kill(0)?;
        let sound = writer.data_dir(0);
        Ok(Self {
            cluster,
            sound,
            keys,
            revision,
            writer,
        })
    }

    /// Starts the member on a copy after `harm`. Returns the number of keys that it lacks, and whether it needed help.
    async fn after(
        &mut self,
        harm: impl FnOnce(&Path) -> anyhow::Result<()>,
    ) -> anyhow::Result<(usize, bool)> {
        let directory = self.cluster.data_dir(0);
        run(&mut shell(&format!(
            "rm -rf {0} {0}.*damaged {0}.*db",
            directory.display()
        )))?;
        run(Command::new("cp")
            .args(["-a", "--sparse=always"])
            .arg(&self.sound)
            .arg(&directory))?;
        harm(&directory)?;
        let needed_help = start_as_told(&mut self.cluster).await?;
        let (client, mut lacking) = (self.cluster.client(0), 0);
        ensure!(
            client.put("again", "1").await? > self.revision,
            "the revision went back"
        );
        for (key, value) in &self.keys {
            match client.get(key, Consistency::Serializable).await {
                Ok(Some(found)) if found == *value => {}
                Ok(None) | Err(_) => lacking += 1,
                Ok(Some(_)) => bail!("{key} has a wrong value"),
            }
        }
        self.cluster.kill(0)?;
        Ok((lacking, needed_help))
    }
}

/// Writes enough for two snapshots and a dictionary, and leaves some entries after the last snapshot.
async fn write(client: &Client) -> anyhow::Result<BTreeMap<String, String>> {
    let (mut keys, shared) = (BTreeMap::new(), Noise(0).text(5000));
    for number in 0..450 {
        let (key, value) = (
            format!("key{number:03}"),
            format!("{}{shared}", Noise(number).text(100)),
        );
        client.put_if_missing(&key, &value).await?;
        keys.insert(key, value);
        if number == 0 {
            client.put_if_missing("guard", COMPARED).await?;
        }
        // Each start applies this again, and needs the value from a segment for it.
        if number == 430 {
            client
                .put_both_if_greater("guard", "other", "a smaller value")
                .await?;
        }
    }
    Ok(keys)
}

const COMPARED: &str = "the value to compare";

/// Starts the only member of a cluster. If it refuses, runs the commands that it has printed, and returns true.
pub(crate) async fn start_as_told(cluster: &mut Cluster) -> anyhow::Result<bool> {
    let Some(said) = start(cluster).await? else {
        return Ok(false);
    };
    let line = between(&said, "is still readable, run `", "`, then start")
        .map(|line| format!("{line} --yes"))
        .or_else(|_| {
            between(&said, "To start without this file, run `", "`; the member").map(str::to_owned)
        })?;
    run(&mut shell(&line)).context(said.clone())?;
    match start(cluster).await? {
        Some(again) => bail!("after {line} it says: {again}"),
        None => Ok(true),
    }
}

/// Returns the last words of a member that ends instead of serving.
async fn start(cluster: &mut Cluster) -> anyhow::Result<Option<String>> {
    cluster.restart(0)?;
    let (client, cluster) = (cluster.client(0), std::cell::RefCell::new(cluster));
    eventually("the member serves or ends", async || {
        if let Ok(said) = cluster.borrow_mut().last_words_of_ended(0) {
            return Ok(said.lines().last().map(str::to_owned));
        }
        client.revision(Consistency::Linearizable).await.map(|_| None)
    })
    .await
}

/// Each kind of byte of a file, by the formats in `docs/internals/formats`.
fn kinds(file: &Path) -> anyhow::Result<Vec<(&'static str, Range<usize>)>> {
    let bytes = fs::read(file)?;
    let (end, number) = (bytes.len(), |at: usize| {
        u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]) as usize
    });
    let mut kinds = match file.extension().and_then(|kind| kind.to_str()) {
        Some("wal") if bytes.starts_with(b"QUORWAL") => {
            let next =
                |at: &usize| Some(at + number(at + 4)).filter(|next| bytes[*next..].starts_with(b"QFRM"));
            let frames: Vec<usize> = std::iter::successors(Some(4096), next).collect();
            let [.., frame, after, _, _, _, _, last] = frames[..] else {
                bail!("the log is short")
            };
            let written = last + number(last + 4);
            vec![
                ("header", 0..128),
                ("any frame", 4096..written),
                ("frame header", frame..frame + 64),
                ("record header", frame + 64..frame + 104),
                ("record", frame + 104..frame + 104 + number(frame + 68)),
                ("runs", after - 80..after - 48),
                ("footer", after - 48..after),
                ("last frame", last..written),
                ("unwritten", written..end),
            ]
        }
        Some("ckpt") => {
            let (chunks, index) = (32 + number(12), end - 32 - 16 * number(end - 24));
            vec![
                ("header", 0..32),
                ("members", 32..chunks),
                ("chunks", chunks..index),
                ("list", index.saturating_sub(100).max(chunks)..index),
                ("index", index..end - 32),
                ("trailer", end - 32..end),
            ]
        }
        Some("segment") if bytes[end - 64..].starts_with(b"QUORSGE") => {
            let (table, dictionary) = (number(end - 48), end - 64 - number(end - 32));
            vec![
                ("header", 0..64),
                ("record header", 64..89),
                ("records", 64..table),
                ("table", table..dictionary),
                ("dictionary", dictionary..end - 64),
                ("trailer", end - 64..end),
            ]
        }
        Some(_) | None => vec![("any byte", 0..end)],
    };
    kinds.retain(|(_, bytes)| !bytes.is_empty());
    Ok(kinds)
}

pub(crate) fn change(file: &Path, bytes: Range<usize>, change: impl Fn(u8) -> u8) -> anyhow::Result<()> {
    let (file, mut found) = (
        File::options().read(true).write(true).open(file)?,
        vec![0; bytes.len()],
    );
    file.read_exact_at(&mut found, bytes.start as u64)?;
    let changed: Vec<u8> = found.into_iter().map(change).collect();
    Ok(file.write_all_at(&changed, bytes.start as u64)?)
}

#[test]
fn a_flipped_bit_costs_its_record_at_most() {
    block_on(async {
        let each = std::env::var("QUORATE_BAD_BITS")
            .ok()
            .map(|each| each.parse())
            .transpose()?;
        let mut subject = Subject::new().await?;
        let mut files = subject.writer.files(0);
        files.sort();
        let mut regions = Vec::new();
        for file in files {
            let name = file.strip_prefix(&subject.sound)?.to_owned();
            regions.extend(
                kinds(&file)?
                    .into_iter()
                    .map(|(kind, bytes)| (name.clone(), kind, bytes)),
            );
        }
        ensure!(
            regions.iter().any(|(_, kind, _)| *kind == "dictionary"),
            "{regions:?}"
        );
        let (mut noise, mut outcomes) = (Noise(1), BTreeMap::new());
        for (name, kind, bytes) in regions.into_iter().step_by(each.map_or(5, |_| 1)) {
            for _ in 0..each.unwrap_or(1) {
                let at = bytes.start + (noise.number() >> 32) as usize % bytes.len();
                let mask = 1 << (noise.number() % 8);
                let case = format!("{mask:#x} at byte {at} of {}: {kind}", name.display());
                let flip = |dir: &Path| change(&dir.join(&name), at..at + 1, |byte| byte ^ mask);
                let (lacking, needed_help) = subject.after(flip).await.context(case.clone())?;
                let is_record = kind.starts_with("record") && name.starts_with("segments");
                ensure!(lacking <= usize::from(is_record), "{case}: {lacking} keys lack");
                *outcomes.entry((lacking, needed_help)).or_insert(0) += 1;
            }
        }
        eprintln!("regions by (lacking keys, needed help): {outcomes:?}");
        Ok(())
    });
}

/// Zeroes the bytes of one kind in the newest file of a folder, or the first sector of them.
fn blank(folder: &Path, kind: &str) -> anyhow::Result<()> {
    let file = newest(folder)?;
    let (_, bytes) = kinds(&file)?
        .into_iter()
        .find(|(found, _)| *found == kind)
        .context("no such kind")?;
    change(&file, bytes.start..bytes.end.min(bytes.start + 512), |_| 0)
}

/// Zeroes a sector in the middle of the newest snapshot, and removes the older one.
fn blank_only_snapshot(dir: &Path) -> anyhow::Result<()> {
    let file = newest(&dir.join("snapshots"))?;
    let bytes = fs::read(&file)?;
    fs::remove_dir_all(dir.join("snapshots"))?;
    fs::create_dir(dir.join("snapshots"))?;
    fs::write(&file, &bytes)?;
    change(&file, bytes.len() / 2..bytes.len() / 2 + 512, |_| 0)
}

const FIRST_SEGMENT: &str = "segments/0000000000000001.segment";

fn flip_compared(dir: &Path, mask: u8) -> anyhow::Result<()> {
    let file = dir.join(FIRST_SEGMENT);
    let at = position(&fs::read(&file)?, COMPARED.as_bytes());
    let at = at.context("the value is not there")?;
    change(&file, at..at + 1, |byte| byte ^ mask)
}

#[test]
#[ignore = "too slow for every change; `.ci/run long-tests` and `.ci/run full` run it"]
fn worse_damage_costs_the_records_that_it_has_hit() {
    type Harm = fn(&Path) -> anyhow::Result<()>;
    let harms: [(&str, Harm, Range<usize>, bool); 9] = [
        (
            "a bit in a compared value",
            |dir| flip_compared(dir, 1),
            0..1,
            true,
        ),
        (
            "a byte in a compared value",
            |dir| flip_compared(dir, 0xff),
            0..1,
            true,
        ),
        (
            "no newest snapshot",
            |dir| Ok(fs::remove_file(newest(&dir.join("snapshots"))?)?),
            0..1,
            false,
        ),
        (
            "a blank snapshot",
            |dir| blank(&dir.join("snapshots"), "chunks"),
            0..1,
            false,
        ),
        (
            "a blank sector in the only snapshot",
            blank_only_snapshot,
            0..1,
            true,
        ),
        (
            "a blank header of the log",
            |dir| blank(&dir.join("wal"), "header"),
            0..1,
            true,
        ),
        (
            "a blank entry",
            |dir| blank(&dir.join("wal"), "record"),
            0..2,
            true,
        ),
        (
            "no first segment",
            |dir| Ok(fs::remove_file(dir.join(FIRST_SEGMENT))?),
            // It holds the keys before the first snapshot, which are about 200.
            1..250,
            true,
        ),
        (
            "an empty PROGRESS",
            |dir| Ok(fs::write(dir.join("PROGRESS"), "")?),
            0..1,
            true,
        ),
    ];
    block_on(async {
        let mut subject = Subject::new().await?;
        for (case, harm, may_lack, needs_help) in harms {
            let (lacking, needed_help) = subject.after(harm).await.context(case)?;
            ensure!(
                may_lack.contains(&lacking) && needed_help == needs_help,
                "{case}: {lacking} keys lack; needed help: {needed_help}"
            );
        }
        Ok(())
    });
}
