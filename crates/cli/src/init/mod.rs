//! `quorate init`: creates the cluster file and the administrator's credentials for a new cluster.
//!
//! - All input is validated before anything is written, and no existing file is overwritten.
//! - The cluster file appears atomically. If the command is interrupted before that, it can simply be repeated.
//! - It contacts no machine and resolves no name, so it can run anywhere.

mod next_steps;
#[cfg(test)]
mod tests;

use crate::start::{DEFAULT_RETENTION, check_contents, is_loopback_host};
use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use quorate::managed::Wanted;
use quorate_ctl::cluster_file::{
    self, ClusterFile, ListedMember, Settings, parse_client_host, parse_members,
};
use quorate_ctl::credentials::Credentials;
use quorate_ctl::output;
use quorate_server::archive::ArchiveConfig;
use quorate_tls::ClusterSecret;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  quorate init a=10.0.0.1 b=10.0.0.2 c=10.0.0.3 --backup-url s3://bucket/prefix
  quorate init a=db1.example.com b=db2.example.com c=db3.example.com witness
  quorate init a=127.0.0.1:2380 b=127.0.0.1:2382 c=127.0.0.1:2384";

/// The arguments of `quorate init`.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// Members as NAME=HOST or NAME=HOST:PEER_PORT, each optionally followed by `witness`, `standby` or both. The peer
    /// port defaults to 2380, and the client port is the peer port minus one
    #[arg(value_name = "MEMBER", required = true)]
    members: Vec<String>,
    /// Location of the encrypted continuous backup: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or a
    /// directory that all members share
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,
    /// Amount of key history that automatic compaction retains, as a number of hours or a duration such as 30m. 0
    /// disables automatic compaction
    #[arg(long, value_name = "RETENTION", default_value = DEFAULT_RETENTION)]
    auto_compaction_retention: String,
    /// Additional host name or IP address that clients connect to, such as that of a load balancer. Can be repeated
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_client_host)]
    client_host: Vec<String>,
    /// Directory in which to create cluster.conf and admin/
    #[arg(long, value_name = "DIR", default_value = ".")]
    output_dir: PathBuf,
}

/// Creates the files, and prints the next steps.
///
/// # Errors
/// Fails if the arguments are invalid, or if the files exist or cannot be written.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let file = create(options)?;
    output::print(&next_steps::text(&file, &options.output_dir))
}

fn create(options: &Options) -> anyhow::Result<ClusterFile> {
    let wanted = members(&options.members)?;
    let backup_url = options.backup_url.as_deref().map(backup_location).transpose();
    let secret = ClusterSecret::generate()?;
    let (pem, record) = secret.issue_client("root", Duration::from_secs(ADMIN_VALID_DAYS * 24 * 3600))?;
    let settings = Settings {
        backup_url: backup_url.context("--backup-url")?,
        auto_compaction_retention: Some(options.auto_compaction_retention.clone())
            .filter(|text| !text.is_empty()),
        client_hosts: options.client_host.clone(),
        admin_certificate: Some(record),
    };

    let file = ClusterFile::new(settings, wanted, secret);
    check_contents(&file)?;
    check_reachable(&file.members())?;
    let text = file.to_text();
    ensure!(
        ClusterFile::parse(text.as_bytes()).is_ok_and(|parsed| parsed.settings == file.settings),
        "a setting cannot be stored in a cluster file; remove line breaks, quotes, `#`, `;` and surrounding spaces \
         from --backup-url and --auto-compaction-retention"
    );

    let admin = Credentials {
        endpoints: file.client_urls(),
        pem,
    };
    let directory = &options.output_dir;
    check_vacant(directory)?;
    write(directory, &text, &admin)
        .with_context(|| format!("cannot create the cluster's files in {directory:?}"))?;
    Ok(file)
}

/// Parses the members. A keyword belongs to the member before it, whether or not the two are quoted together.
fn members(arguments: &[String]) -> anyhow::Result<Wanted> {
    let text = arguments.join(" ").replace(',', " ");
    ensure!(
        !text.contains('#'),
        "member names and addresses must not contain `#`"
    );
    let mut entries: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match entries.last_mut() {
            Some(entry) if matches!(word, "witness" | "standby") => *entry += &format!(" {word}"),
            _ => entries.push(word.to_owned()),
        }
    }
    parse_members(&entries.join("\n")).map_err(|error| anyhow!(naming_entry(&error.to_string(), &entries)))
}

/// Replaces the line number in a syntax error with the entry, unless the entry may contain a password.
fn naming_entry(message: &str, entries: &[String]) -> String {
    for (number, entry) in (1..).zip(entries) {
        match message.strip_prefix(&format!("line {number}: ")) {
            Some(problem) if entry.contains(['@', '?']) => return format!("member {number}: {problem}"),
            Some(problem) => return format!("invalid member {entry:?}: {problem}"),
            None => {}
        }
    }
    message.to_owned()
}

fn check_reachable(members: &[ListedMember]) -> anyhow::Result<()> {
    let local = members.iter().find(|member| is_loopback_host(&member.host));
    let remote = members.iter().find(|member| !is_loopback_host(&member.host));
    if let Some((local, remote)) = local.zip(remote) {
        bail!(
            "member {:?} has the loopback address {}, which member {:?} cannot reach from another machine; use \
             loopback addresses for all members or for none",
            local.name,
            local.host,
            remote.name
        );
    }
    Ok(())
}

/// Returns the location in a form that does not depend on a member's working directory.
fn backup_location(url: &str) -> anyhow::Result<String> {
    let location = ArchiveConfig::new(url)?.url();
    if location.contains("://") {
        return Ok(location);
    }
    Ok(std::path::absolute(location)?.display().to_string())
}

fn check_vacant(directory: &Path) -> anyhow::Result<()> {
    let file = directory.join(cluster_file::FILE_NAME);
    let admin = directory.join(ADMIN_DIRECTORY);
    let exists = |path: &Path| path.symlink_metadata().is_ok();
    if exists(&file) {
        let hint = if exists(&admin) { "" } else { MISSING_CREDENTIALS };
        bail!(
            "{} already exists, and a cluster secret is never overwritten; edit the file to change the members, \
             or pass another --output-dir to create a different cluster{hint}",
            file.display()
        );
    }
    ensure!(
        !exists(&admin),
        "{} already exists; move it away, or pass another --output-dir",
        admin.display()
    );
    Ok(())
}

/// The credentials get their name last, so `admin/` never belongs to a secret that was not saved. Of two concurrent
/// commands, only one can create the cluster file.
fn write(directory: &Path, text: &str, admin: &Credentials) -> anyhow::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let staging = tempfile::tempdir_in(directory)?;
    let staged = staging.path().join(ADMIN_DIRECTORY);
    admin.write_directory(&staged)?;

    quorate_tls::create_private_file(&directory.join(cluster_file::FILE_NAME), text)?;
    fs::rename(staged, directory.join(ADMIN_DIRECTORY))?;
    Ok(File::open(directory)?.sync_all()?)
}

const ADMIN_DIRECTORY: &str = "admin";
const ADMIN_VALID_DAYS: u64 = 365;
const MISSING_CREDENTIALS: &str = ". If `quorate init` was interrupted, start the members with this file, and then \
    run `quorate credentials issue root --output-dir admin`";
