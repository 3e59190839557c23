//! Repair instructions for a member whose data cannot be used, as commands that can be copied.
//!
//! - If there are other members, the damaged member is replaced by a new one at the same address. Its directory is
//!   kept, because it may have the last good copy of a record.
//! - A single member has the only copy, so whatever is still readable is saved and restored. This makes a new
//!   cluster. Beside healthy members it would take part of their clients, so it is advised only if it is certain
//!   that there are none.
//! - The names and client URLs of the members come from the damaged directory as far as it is readable, and
//!   otherwise from the flags.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate::machine::ApplyError;
use quorate::storage::Remedy;
use quorate::{EntryId, Stopped};
use quorate_backup::{Entries, Losses, OfflineState, Remains};
use quorate_kv::Member;

use crate::config::ServerConfig;
use crate::node::Node;
use crate::server::StartError;
use crate::threads::blocking;
use crate::url::Url;

/// The repair instructions for one member. `Display` prints them.
#[derive(Clone, Debug)]
pub struct RepairSteps {
    name: String,
    data_dir: String,
    peer_urls: Vec<String>,
    client_url: String,
    /// The file for what can be saved of the data.
    backup: String,
    source: DataSource,
    /// The command that moves the data away first. `None` if the directory has none.
    aside: Option<String>,
}

/// The source from which the member recovers its data.
#[derive(Clone, Debug, PartialEq, Eq)]
enum DataSource {
    /// The other members, which have these client URLs.
    Others(Vec<String>),
    /// Other members, if there are any. Nothing says where they are.
    OthersSomewhere,
    /// The damaged directory of the only member.
    Directory,
    /// A backup, because the directory of the only member has nothing readable.
    Backup,
}

impl StartError {
    /// Adds repair instructions if the error is about damaged data. Reads what is left of the data directory.
    pub(crate) async fn with_remedy(self, config: &ServerConfig) -> StartError {
        let StartError::Replica(error) = self else {
            return self;
        };
        let Some(damage) = error.damage() else {
            return StartError::Replica(error);
        };
        if let Remedy::DeleteFile { name, cost } = damage.remedy {
            return StartError::SpareFile {
                problem: damage.problem,
                file: shell_path(&config.data_dir.join(name)),
                cost,
            };
        }
        let config = config.clone();
        let way_back = blocking(move || RepairSteps::of(&config)).await;
        StartError::Damaged {
            problem: damage.problem,
            way_back: Box::new(way_back),
        }
    }
}

/// The way to replace a member of a cluster that manages its members.
pub(crate) const START_EMPTY: &str =
    "move its data directory away, and restart it with an empty data directory";

/// A committed command that could not be applied because the keyspace's storage failed.
#[derive(Debug)]
pub(crate) struct StorageFailure {
    pub(crate) entry: EntryId,
    pub(crate) error: quorate_kv::Error,
}

impl StorageFailure {
    /// The error that the state machine returns to the replica.
    pub(crate) fn with_general_advice(&self) -> ApplyError {
        let ApplyError(problem) = self.without_advice();
        ApplyError(format!(
            "{problem}; restart this member while the other members are running, or replace this member"
        ))
    }

    fn without_advice(&self) -> ApplyError {
        ApplyError(format!("entry {}: {}", self.entry, self.error))
    }

    /// Describes this failure without the general advice, if it is the `cause` for which the replica stopped.
    ///
    /// The replica may have recovered from this failure and stopped for another reason. Advice to replace the member
    /// would then hide the actual problem.
    fn problem_if_cause(&self, cause: Option<&ApplyError>, data_dir: &Path) -> Option<String> {
        if cause != Some(&self.with_general_advice()) {
            return None;
        }
        Some(format!("{}: {}", data_dir.display(), self.without_advice()))
    }
}

/// The reason why a member has stopped, with repair instructions if a command needs a value that is lost.
pub(crate) async fn with_repair_steps(stopped: Stopped, node: &Node) -> Stopped {
    let failure = node.shared().storage_failure.get();
    let cause = node.replica().apply_error();
    let Some(problem) = failure.and_then(|failure| failure.problem_if_cause(cause, &node.config().data_dir))
    else {
        return stopped;
    };
    if node.is_managed && node.raft().configuration.members().len() > 1 {
        let advice = "Restart this member while the other members are running. If this member fails again \
             although the cluster has a leader";
        return Stopped::Failed(format!("{problem}. {advice}, {START_EMPTY}").into());
    }
    let config = node.config().clone();
    match tokio::task::spawn_blocking(move || RepairSteps::of(&config)).await {
        Ok(steps) => Stopped::Failed(format!("{problem}. {steps}").into()),
        Err(_cancelled) => stopped,
    }
}

impl RepairSteps {
    /// The instructions for a member whose data directory is damaged, or has become empty.
    pub(crate) fn of(config: &ServerConfig) -> RepairSteps {
        let clients = config
            .advertise_client_urls
            .iter()
            .chain(&config.listen_client_urls);
        let is_empty = quorate::storage::inspect(&config.data_dir).is_ok()
            && matches!(quorate::storage::owner(&config.data_dir), Ok(None));
        RepairSteps {
            name: quoted(&config.name),
            data_dir: shell_path(&config.data_dir),
            peer_urls: own_urls(config),
            client_url: clients.map(Url::to_string).next().unwrap_or_default(),
            backup: shell_path(&unused_name(&config.data_dir, "partial.db")),
            source: DataSource::of(config),
            aside: (!is_empty).then(|| aside(&config.data_dir)),
        }
    }

    /// The command that replaces the member by a new one at the same address.
    fn replace(&self, endpoints: &str) -> String {
        let name = &self.name;
        let data_dir = &self.data_dir;
        let client_url = &self.client_url;
        // A check of the configuration has made sure that there is at least one URL.
        let peer_url = self.peer_urls.first().map_or("", String::as_str);
        format!(
            "{}quorate member replace --dead {name} --name {name} --peer-url {peer_url} --client-url {client_url} \
             --data-dir {data_dir} --endpoints {endpoints}",
            self.aside()
        )
    }

    /// The command that makes the member the only one of a new cluster with the data in `backup`. Clients may have
    /// seen later revisions than that has, so the revision jumps, and their watches start over.
    fn restore(&self, backup: &str) -> String {
        let name = &self.name;
        let data_dir = &self.data_dir;
        let peer_urls = &self.peer_urls;
        let cluster: Vec<String> = peer_urls.iter().map(|url| format!("{name}={url}")).collect();
        format!(
            "{}quorate snapshot restore {backup} --name {name} --data-dir {data_dir} --initial-advertise-peer-urls {} \
             --initial-cluster {} --bump-revision {REVISION_BUMP} --mark-compacted",
            self.aside(),
            peer_urls.join(","),
            cluster.join(",")
        )
    }

    /// The command that moves the data directory away, if there is anything in it.
    fn aside(&self) -> String {
        self.aside
            .as_ref()
            .map_or_else(String::new, |aside| format!("{aside} && "))
    }
}

impl DataSource {
    fn of(config: &ServerConfig) -> DataSource {
        let left = OfflineState::load(&config.data_dir, Entries::All, Losses::Accepted).ok();
        let remains = Remains::read(&config.data_dir);
        let own = quorate::storage::owner(&config.data_dir).ok().flatten();
        let own_urls = own_urls(config);
        // A damaged directory may not reveal the member's own id, so the name and the URLs are compared as
        // well.
        let is_other = |member: &&Member| {
            own.is_none_or(|own| own.node.0 != member.id.0)
                && member.name != config.name
                && member.peer_urls.iter().all(|url| !own_urls.contains(url))
        };
        let client_url = |member: &Member| {
            let published = left.iter().flat_map(OfflineState::published);
            let mut same = published.filter(|published| published.id == member.id);
            let known = member.client_urls.first().cloned();
            known
                .or_else(|| same.find_map(|member| member.client_urls.first().cloned()))
                .or_else(|| guessed(member.peer_urls.first()?))
        };
        let logged = remains.members.iter().filter(is_other);
        let mut others: Vec<String> = logged.filter_map(client_url).collect();
        if others.is_empty() {
            let named = config.initial_cluster.iter();
            let named = named.filter(|(name, _)| *name != config.name);
            let urls = named.filter_map(|(_, urls)| urls.iter().next());
            others = urls.filter_map(|url| guessed(&url.to_string())).collect();
        }
        let is_alone = remains.is_complete && remains.members.len() == 1;
        let has_data = left.is_some_and(|left| left.revision() > EMPTY_REVISION);

        if !others.is_empty() {
            DataSource::Others(others)
        } else if !is_alone {
            DataSource::OthersSomewhere
        } else if has_data {
            DataSource::Directory
        } else {
            DataSource::Backup
        }
    }
}

impl fmt::Display for RepairSteps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        let data_dir = &self.data_dir;
        let backup = &self.backup;
        let otherwise = if self.aside.is_none() {
            "first start the members that are down"
        } else {
            "keep the data directory, start the other members, and restart this member so that it can \
             fetch a snapshot from another member. To save the data that is still readable, run \
             `quorate snapshot save --data-dir DIR --partial`"
        };
        match &self.source {
            DataSource::Others(endpoints) => write!(
                f,
                "If the other members have a leader, replace member \"{name}\" with a new, empty member by \
                 running `{}`, which prints the command to start the new member. Keep any old data until \
                 all members are healthy. If the other members have no leader, {otherwise}",
                self.replace(&endpoints.join(","))
            ),
            DataSource::OthersSomewhere => write!(
                f,
                "The cluster membership cannot be read from the data directory. If another member is \
                 running, replace member \"{name}\" with a new, empty member by running `{}`, where URL is \
                 the client URL of the running member. The output shows how to start the new member. If no \
                 other member is running, {otherwise}",
                self.replace("URL")
            ),
            DataSource::Directory => write!(
                f,
                "To recover the data that is still readable, run \
                 `quorate snapshot save {backup} --partial --data-dir {data_dir} && {}`, then start the \
                 member with its usual flags",
                self.restore(backup)
            ),
            DataSource::Backup => write!(
                f,
                "No keys can be recovered from the data directory. To restore from a backup, run `{}`, \
                 where FILE is the path of the backup, then start the member with its usual flags",
                self.restore("FILE")
            ),
        }
    }
}

/// The command that moves a member's data to a new folder beside its directory.
fn aside(data_dir: &Path) -> String {
    let from = without_ending(data_dir);
    let to = shell_path(&unused_name(data_dir, "damaged"));
    let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
    if !from.is_symlink() && from.parent().and_then(device) == device(&from) && !is_mount_point(&from) {
        return format!("mv {} {to}", shell_path(&from));
    }
    // A mount point cannot be moved, and the new data belong where a link points.
    let entries = fs::read_dir(&from).into_iter().flatten().flatten();
    let ours = entries.filter(|entry| entry.file_name() != "lost+found");
    let files: Vec<String> = ours.map(|entry| shell_path(&entry.path())).collect();
    format!("mkdir -m 700 {to} && mv {} {to}", files.join(" "))
}

/// True if Linux lists the path among its mounts. A folder that is mounted from the same device looks like any other.
fn is_mount_point(path: &Path) -> bool {
    let (Ok(mounts), Ok(path)) = (fs::read_to_string("/proc/self/mounts"), fs::canonicalize(path)) else {
        return false;
    };
    let path = path.display().to_string().replace(' ', r"\040");
    mounts.lines().any(|mount| mount.split(' ').nth(1) == Some(&path))
}

/// A path beside the data directory that ends as given, and that an earlier repair has not taken.
fn unused_name(data_dir: &Path, ending: &str) -> PathBuf {
    let named = |number: u32| {
        let mut name = without_ending(data_dir).into_os_string();
        name.push(match number {
            1 => format!(".{ending}"),
            _ => format!(".{number}.{ending}"),
        });
        PathBuf::from(name)
    };
    (1..1000)
        .map(named)
        .find(|path| !path.exists())
        .unwrap_or_else(|| named(1))
}

/// The absolute path without a slash or a dot at its end.
fn without_ending(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    path.components().collect()
}

/// The URLs at which the other members reach this one.
fn own_urls(config: &ServerConfig) -> Vec<String> {
    let urls = config.initial_advertise_peer_urls.iter();
    urls.map(Url::to_string).collect()
}

/// The default client URL of the member with this peer URL. Used if the real one is unknown.
fn guessed(peer_url: &str) -> Option<String> {
    let url: Url = peer_url.parse().ok()?;
    let clients = Url::new(url.host(), 2379).with_scheme(url.scheme());
    Some(clients.to_string())
}

/// An absolute path, quoted for a shell if necessary.
pub(crate) fn shell_path(path: &Path) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    quoted(&path.display().to_string())
}

/// The text as one word of a shell.
fn quoted(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+:@%,".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// More revisions than a member makes between a backup and an accident; etcd's manual advises as many.
pub const REVISION_BUMP: u64 = 1_000_000_000;
/// The revision of a keyspace that was never written.
const EMPTY_REVISION: i64 = 1;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_whatever_is_in_it() {
        assert_eq!(shell_path(Path::new("/var/lib/quorate")), "/var/lib/quorate");
        assert_eq!(shell_path(Path::new("/my data")), "'/my data'");
        assert_eq!(shell_path(Path::new("/it's; rm")), r"'/it'\''s; rm'");
    }

    #[test]
    fn the_other_members_are_asked_where_they_serve_clients() {
        let mut config = ServerConfig::new("b", "missing");
        config.initial_cluster = "a=https://h:1,b=http://localhost:2380".parse().unwrap();
        let text = RepairSteps::of(&config).to_string();
        assert!(text.contains("--endpoints https://h:2379`"), "{text}");
        assert!(text.contains("member replace --dead b --name b"), "{text}");
        config.initial_cluster = "b=http://localhost:2380".parse().unwrap();
        let text = RepairSteps::of(&config).to_string();
        assert!(
            text.contains("--endpoints URL`") && !text.contains("snapshot restore"),
            "nothing proves that there are no others: {text}"
        );
    }

    #[test]
    fn advice_is_replaced_only_if_the_storage_failure_stopped_the_replica() {
        let failure = StorageFailure {
            entry: EntryId::ZERO,
            error: quorate_kv::Error::StorageFailed("a; b".to_owned()),
        };
        let data_dir = Path::new("/data");
        let own = failure.with_general_advice();
        let expected = format!("/data: {}", failure.without_advice());
        assert_eq!(failure.problem_if_cause(Some(&own), data_dir), Some(expected));

        let other = ApplyError("unknown command; upgrade".to_owned());
        assert_eq!(failure.problem_if_cause(Some(&other), data_dir), None);
        assert_eq!(failure.problem_if_cause(None, data_dir), None);
    }
}
