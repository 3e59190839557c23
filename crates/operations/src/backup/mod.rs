//! The `backup list` and `backup verify` commands of the server and of applications. They change nothing in the backup.

mod show;

use crate::terminal::moment::with_days;
use crate::terminal::{Output, output, watch};
use anyhow::{Context, ensure};
use quorate::archive::{Archive, ArchiveConfig, ArchiveError, Damage, Survey, rfc3339};
use std::sync::atomic::AtomicBool;
use std::time::{Duration, SystemTime};

// The flags of `backup verify`. A doc comment would replace the command's description.
#[derive(clap::Args, Clone, Debug)]
pub struct Limits {
    /// Fail if the backup was last confirmed up to date more than this duration ago. An idle cluster confirms
    /// its backup every 40s
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_age)]
    max_age: Duration,
}

/// Prints the ranges that can be restored.
pub async fn list(archive: &ArchiveConfig, format: Output) -> anyhow::Result<()> {
    show(archive, Archive::list, format).await.map(drop)
}

/// Reads every object, and prints the ranges that can be restored. Fails if the backup is corrupt or too old.
pub async fn verify(archive: &ArchiveConfig, limits: &Limits, format: Output) -> anyhow::Result<()> {
    let verify = |archive: &Archive| archive.verify(&mut watch(&AtomicBool::new(false)));
    // Reading a large backup takes longer than its permitted age.
    let started = SystemTime::now();
    let survey = show(archive, verify, format).await?;
    ensure!(
        survey.damage.is_empty() || !survey.damage.iter().all(Damage::is_key_mismatch),
        "part of the backup is encrypted with a different key, so only the revisions listed above \
                 were verified; add that key to the key file. Alternatively, if you no longer need that \
                 part, delete its lineage (backup timeline) directory from the backup location"
    );
    ensure!(
        survey.damage.is_empty() && survey.losses.is_empty(),
        "the backup is corrupt, and only the revisions listed above can be restored; if they do not \
                 include the cluster's latest revision, repair the backup (see \
                 `quorate docs backups repairing-a-backup`)"
    );
    let until = survey.spans.last().ok_or(ArchiveError::Empty)?.until;
    ensure!(
        survey.open.len() < 2,
        "multiple clusters are writing to this backup location, so a restore requires --lineage; \
                 stop the clusters that should not use this location and delete their backup lineage \
                 (timeline) directories"
    );
    ensure!(
        started.duration_since(until).unwrap_or_default() <= limits.max_age,
        "the backup is older than --max-age (last confirmed up to date at {}); check that the cluster is \
         running and healthy, or raise --max-age if the cluster is meant to be stopped",
        rfc3339(until)
    );
    ensure!(
        until.duration_since(SystemTime::now()).unwrap_or_default() <= limits.max_age,
        "the age of the backup is unknown, because it is dated {}; correct the clock of this machine or of the members",
        rfc3339(until)
    );
    if format == Output::Text {
        output::print("Verification succeeded: no corruption was found.\n")?;
    }
    Ok(())
}

async fn show(
    archive: &ArchiveConfig,
    survey: fn(&Archive) -> Result<Survey, ArchiveError>,
    format: Output,
) -> anyhow::Result<Survey> {
    let archive = archive.open()?;
    let surveying = tokio::task::spawn_blocking(move || survey(&archive));
    let survey = surveying
        .await
        .context("the backup scan terminated unexpectedly")??;
    output::print(&show::survey(&survey, format))?;
    Ok(survey)
}

fn parse_age(text: &str) -> Result<Duration, &'static str> {
    with_days(text).ok_or("must be a duration such as 5m or 1d")
}
