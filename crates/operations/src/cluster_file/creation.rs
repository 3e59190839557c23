//! Turns the arguments of an `init` command into a cluster file. Contacts no machine and resolves no name.

use super::{ClusterFile, ListedMember, Settings, is_loopback_host, parse_members};
use anyhow::{Context, anyhow, bail, ensure};
use quorate::archive::ArchiveConfig;
use quorate::managed::Wanted;
use quorate_tls::ClusterSecret;

// The arguments that the `init` commands of the server and of an application share.
#[derive(Clone, Debug, clap::Args)]
pub struct NewCluster {
    /// Members as NAME=HOST or NAME=HOST:PEER_PORT, each optionally followed by `witness`, `standby` or both. The peer
    /// port defaults to 2380, and the client port is the peer port minus one
    #[arg(value_name = "MEMBER", required = true)]
    members: Vec<String>,
    /// Location of the encrypted continuous backup: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or a
    /// directory that all members share
    #[arg(long, value_name = "URL")]
    backup_url: Option<String>,
}

impl NewCluster {
    /// Validates the arguments, and combines them with the program's own `settings`.
    pub fn to_file(&self, mut settings: Settings, secret: ClusterSecret) -> anyhow::Result<ClusterFile> {
        let wanted = members(&self.members)?;
        let backup_url = self.backup_url.as_deref().map(backup_location).transpose();
        settings.backup_url = backup_url.context("--backup-url")?;

        let file = ClusterFile::new(settings, wanted, secret);
        check_reachable(&file.members())?;
        ensure!(
            ClusterFile::parse(file.to_text().as_bytes())
                .is_ok_and(|parsed| parsed.settings == file.settings),
            "a setting cannot be stored in a cluster file; remove line breaks, quotes, `#`, `;` and surrounding spaces \
             from the values of the flags"
        );
        Ok(file)
    }
}

/// Checks the backup location, which the file's parser treats as text.
pub fn check_backup_url(settings: &Settings) -> anyhow::Result<()> {
    if let Some(url) = &settings.backup_url {
        let location = ArchiveConfig::new(url).context("backup-url")?.url();
        ensure!(
            location.contains("://") || location.starts_with('/'),
            "backup-url is a relative path, which depends on the working directory; use an absolute path"
        );
    }
    Ok(())
}

/// Tells the operator what the backup location needs.
pub fn backup_note(url: Option<&str>) -> String {
    match url {
        None => "No backup is configured. To add one, set backup-url in the cluster file.".to_owned(),
        Some(url) if url.contains("://") => format!(
            "The encrypted backup is written to {url}.\n\
             Each member needs credentials for that location; see `quorate docs backups`."
        ),
        Some(path) => format!(
            "The encrypted backup is written to {path}.\n\
             That directory must exist, be shared by all machines, and be writable by the members."
        ),
    }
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
