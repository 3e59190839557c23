//! Finds the member on this machine, for the commands that act on its behalf. Writes nothing.
//!
//! The settings come from the first of these that exists: `--config-file`, the data directory's `SETTINGS`, this
//! process's environment, and the environment file of the packaged service. Sources are never mixed, because they may
//! describe different members.

mod client_ports;
mod invalid_cluster_file;
pub(crate) mod service;

pub(crate) use invalid_cluster_file::InvalidClusterFile;

use crate::privileges::{self, Owner};
use crate::selection::{self, Candidate, OtherCluster};
use crate::settings_file::{self, Settings};
use crate::{args, start};
use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use quorate::config::Plaintext;
use quorate::managed::Managed;
use quorate::recovery::{self, Peer};
use quorate_operations::Invocation;
use quorate_operations::cluster_file::{ClusterFile, is_loopback_host};
use quorate_operations::terminal::output::shell_word;
use quorate_server::{ClusterState, ServerConfig, ServerProcess, StartOptions, Url};
use rustix::fs::{Access, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::geteuid;
use service::ServiceEnvironment;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The flags that select the local member.
#[derive(Args, Clone, Debug, Default)]
#[group(id = "LocalMemberFlags")]
pub(crate) struct Flags {
    /// Data directory of the member on this machine [default: detected automatically]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// The member's configuration file. Needed only if the member has not been started in its data directory yet
    #[arg(long, value_name = "FILE")]
    pub(crate) config_file: Option<PathBuf>,
}

/// The settings of the member on this machine, whether or not it is running.
#[derive(Clone)]
pub(crate) struct LocalMember {
    /// Its name, absolute data directory, URLs and TLS files. Other settings may have their defaults. For a managed
    /// member this is [`ServerProcess::config`], provided that the members file can be read.
    pub(crate) config: ServerConfig,
    /// Its backup and peer client certificate. The backup's key file has not been checked.
    pub(crate) options: StartOptions,
    /// The members file or cluster file, if the cluster is managed.
    pub(crate) members_file: Option<PathBuf>,
    /// The same file, if it is a cluster file.
    pub(crate) cluster_file: Option<PathBuf>,
    /// The settings that contain no secrets.
    pub(crate) settings: Settings,
    /// The error with which the packaged service would fail to start this member. The member cannot report that
    /// itself, because only root may read the service's environment file.
    pub(crate) service_error: Option<String>,
}

impl Flags {
    /// Finds the member. Call this before any output or input: it may restart the process, to give it the service's
    /// object store credentials. If the settings come from `SETTINGS`, root becomes the owner of that file.
    ///
    /// # Errors
    /// Fails if there is no member, if its settings are unknown or invalid, or if a variable names another cluster.
    pub(crate) fn find(&self) -> anyhow::Result<LocalMember> {
        let member = self
            .search()?
            .context("found no member on this machine; pass its data directory with --data-dir")?;
        self.check_selected(&member).map_err(|other| {
            anyhow!(
                "{other}; run this command on a member of the named cluster, or select the local member with \
                 `--data-dir {}`",
                shell_word(&member.config.data_dir.to_string_lossy())
            )
        })?;
        Ok(member)
    }

    /// Fails if no flag has selected `member`, and a variable names another cluster.
    pub(crate) fn check_selected(&self, member: &LocalMember) -> Result<(), OtherCluster> {
        if self.given().is_some() {
            return Ok(());
        }
        Candidate::of_member(member).check()
    }

    /// Returns the flag that selects the member, if there is one.
    pub(crate) fn given(&self) -> Option<&'static str> {
        if self.data_dir.is_some() {
            return Some("--data-dir");
        }
        self.config_file.as_ref().map(|_| "--config-file")
    }

    /// Returns what has selected the cluster of the member that was found.
    pub(crate) fn selected_by(&self) -> &'static str {
        self.given()
            .or_else(selection::client_variable)
            .or_else(selection::local_variable)
            .unwrap_or("default")
    }

    /// Like [`Self::find`], but returns `None` if nothing suggests that this machine has a member. The caller must use
    /// [`Self::check_selected`].
    pub(crate) fn search(&self) -> anyhow::Result<Option<LocalMember>> {
        let service = ServiceEnvironment::read();
        let of_service = service.as_ref().map(|service| {
            args::start_options([], |name| service.get(name))
                .with_context(|| format!("invalid {}", service::FILE))
        });
        let service_dir = of_service
            .as_ref()
            .and_then(|options| options.as_ref().ok()?.data_dir());
        let explicit = self.explicit_options()?;

        let named_dir = self.data_dir.clone().or_else(|| explicit.as_ref()?.data_dir());
        let data_dir = match named_dir {
            Some(directory) => Some(directory),
            None => detect_data_dir(service_dir.clone())?,
        };
        let Some(data_dir) = data_dir else { return Ok(None) };
        let data_dir = std::path::absolute(data_dir).context("invalid data directory")?;
        let is_service = service_dir.is_some_and(|directory| directory == data_dir);
        let service_error = match (&service, &of_service) {
            (Some(service), Some(Err(error))) if service.data_dir() == data_dir => {
                Some(crate::describe(error))
            }
            _ => None,
        };

        if let Some(service) = service.filter(|_| is_service) {
            service.adopt_object_store_variables()?;
        }

        let recorded = if self.config_file.is_some() {
            None
        } else {
            Settings::read(&data_dir)?
        };
        let names_member = self.config_file.is_some() || is_set("NAME") || is_set("CONFIG_FILE");
        let explicit_dir = explicit
            .as_ref()
            .and_then(|options| std::path::absolute(options.data_dir()?).ok());
        let names_this_member = names_member && explicit_dir.as_ref() == Some(&data_dir);
        let options = match (recorded, explicit, of_service) {
            // The caller's own settings are more trustworthy than a file that another user may have written.
            (Some((_, owner)), Some(options), _) if owner.is_foreign() && names_this_member => options,
            (Some((settings, owner)), _, _) => adopt_settings(&settings, owner, &data_dir)?,
            (None, Some(options), _) if names_member => options,
            (None, _, Some(options)) if is_service || options.is_err() => options?,
            (None, _, _) => return Err(UnknownSettings(data_dir).into()),
        };

        Ok(Some(LocalMember {
            service_error,
            ..LocalMember::new(options, data_dir)?
        }))
    }

    /// Returns how messages spell the commands for the same member.
    pub(crate) fn invocation(&self) -> Invocation {
        let mut invocation = Invocation::default();
        for (name, path) in [
            ("--data-dir", &self.data_dir),
            ("--config-file", &self.config_file),
        ] {
            if let Some(path) = path {
                let value = shell_word(&path.to_string_lossy());
                invocation.member_flags.push(format!("{name} {value}"));
            }
        }
        invocation
    }

    /// Returns the settings in `--config-file` or in this process's environment.
    fn explicit_options(&self) -> anyhow::Result<Option<start::Options>> {
        if let Some(file) = &self.config_file {
            return args::start_options(["--config-file".into(), file.into()], |_| None).map(Some);
        }
        if !["NAME", "DATA_DIR", "CONFIG_FILE"].into_iter().any(is_set) {
            return Ok(None);
        }
        let options = args::start_options([], |name| env::var_os(name));
        options
            .context("invalid QUORATE_ or ETCD_ environment variable")
            .map(Some)
    }
}

impl LocalMember {
    /// Returns the client that contacts the peers on this member's behalf.
    pub(crate) fn recovery_client(&self) -> recovery::LocalMember {
        let config = &self.config;
        let mut client = recovery::LocalMember::new(&config.name, &config.data_dir);
        // If the members file is invalid, a running member still reports the last valid list.
        client.peers = self.listed_peers().unwrap_or_else(|| config.initial_peers());
        // A member that is being removed is no longer listed.
        if let Some((name, own)) = config.initial_peers().remove_entry(&config.name) {
            client.peers.entry(name).or_insert(own);
        }
        client.is_managed = self.members_file.is_some();
        client.credentials.tls = config.peer_tls_files();
        client
            .credentials
            .client_pair
            .clone_from(&self.options.peer_client_pair);
        client.listen = config.listen_peer_urls.first().map(Url::authority);
        client.backup.clone_from(&self.options.backup);
        client.loopback = self.loopback_listener().map(Url::authority);
        if self.options.allow_plaintext {
            client.plaintext_peers = Plaintext::Allowed;
        }
        client
    }

    /// Returns `None` for a stopped member, because another process may be using that address.
    fn loopback_listener(&self) -> Option<&Url> {
        let mut additional = self.config.listen_peer_urls.iter().skip(1);
        let loopback = additional.find(|url| is_loopback_host(url.host()))?;
        quorate::storage::is_locked(&self.config.data_dir).then_some(loopback)
    }

    fn listed_peers(&self) -> Option<BTreeMap<String, Peer>> {
        if let Some(file) = &self.cluster_file {
            return Some(Peer::listed_in(ClusterFile::read(file).ok()?.wanted()));
        }
        let managed = Managed::from_file(&self.config.name, self.members_file.as_ref()?).ok()?;
        Some(Peer::listed_in(&managed.wanted()))
    }

    /// Describes a member that is starting from the cluster file at `path`.
    pub(crate) fn with_cluster_file(config: ServerConfig, options: StartOptions, path: &Path) -> Self {
        Self {
            config,
            options,
            members_file: Some(path.to_owned()),
            cluster_file: Some(path.to_owned()),
            settings: Settings::default(),
            service_error: None,
        }
    }

    /// Describes the member that has these settings and uses `data_dir`.
    pub(crate) fn new(start: start::Options, data_dir: PathBuf) -> anyhow::Result<Self> {
        let mut member = start.into_local_member(data_dir)?;
        if member.cluster_file.is_some() {
            // As in `ServerProcess::config`. The cluster file has already supplied the addresses.
            member.config.initial_cluster_state = ClusterState::New;
            return Ok(member);
        }
        // A member keeps running with an invalid members file, so that must not prevent a diagnosis.
        if let Some(file) = &member.members_file
            && let Ok(managed) =
                ServerProcess::new(member.config.clone(), member.options.clone(), Some(file.clone()))
        {
            member.config = managed.config();
        }
        Ok(member)
    }
}

impl std::fmt::Display for LocalMember {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "member {:?}", self.config.name)?;
        if let Some(url) = self.config.initial_advertise_peer_urls.first() {
            write!(f, " at {}", url.authority())?;
        }
        write!(f, " ({})", self.config.data_dir.display())
    }
}

/// Nothing describes the member that uses this data directory.
#[derive(Debug)]
pub(crate) struct UnknownSettings(pub(crate) PathBuf);

impl std::fmt::Display for UnknownSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "no member has recorded its settings in {}; check --data-dir, start the member once with its usual \
             flags, or pass --config-file",
            self.0.display()
        )
    }
}

impl std::error::Error for UnknownSettings {}

fn adopt_settings(settings: &Settings, owner: Owner, data_dir: &Path) -> anyhow::Result<start::Options> {
    let file = data_dir.join(settings_file::FILE);
    let shown = file.display();
    ensure!(
        !owner.is_foreign() || rustix::fs::access(data_dir, Access::WRITE_OK).is_ok(),
        "cannot use {shown}: it belongs to user ID {}; run this command as root or as that user",
        owner.user
    );
    privileges::act_as(owner).with_context(|| format!("cannot use {shown}"))?;

    // A later "permission denied" would make no sense to an operator who is root.
    for path in settings.peer_files().chain([file.as_path()]) {
        let opened = rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK, Mode::empty());
        ensure!(
            opened.err() != Some(Errno::ACCESS),
            "{shown} is used with the permissions of user ID {}, who cannot read {}; correct the permissions, or \
             pass --config-file",
            geteuid().as_raw(),
            path.display()
        );
    }
    // An invalid cluster file must not be reported as a problem with `SETTINGS`.
    if let Some(Err(error)) = settings.cluster_file().map(ClusterFile::read) {
        bail!(InvalidClusterFile {
            message: crate::describe(&error),
            settings: settings.clone(),
            data_dir: data_dir.to_owned(),
        });
    }
    args::start_options(settings.arguments().map(OsString::from), |_| None)
        .with_context(|| format!("invalid {shown}"))
}

fn is_set(suffix: &str) -> bool {
    let value = |prefix| env::var_os(format!("{prefix}_{suffix}"));
    start::etcd_flags::VARIABLES
        .into_iter()
        .filter_map(value)
        .any(|value| !value.is_empty())
}

/// Looks in the usual places. The service's directory is also the last resort, because its disk may have been replaced.
fn detect_data_dir(service_dir: Option<PathBuf>) -> anyhow::Result<Option<PathBuf>> {
    let mut usual = service_dir
        .iter()
        .cloned()
        .chain([PACKAGE_DATA_DIR, CHART_DATA_DIR].map(PathBuf::from));
    if let Some(directory) = usual.find(|directory| has_member(directory)) {
        return Ok(Some(directory));
    }

    let entries = fs::read_dir(".").into_iter().flatten().flatten();
    let has_default_name = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "quorate");
    let mut here = Vec::from_iter(entries.map(|entry| entry.path()).filter(has_default_name));
    here.retain(|directory| has_member(directory));
    here.sort();
    if let [first, second, ..] = &here[..] {
        bail!("found several data directories, such as {first:?} and {second:?}; select one with --data-dir");
    }
    Ok(here.pop().or(service_dir))
}

fn has_member(directory: &Path) -> bool {
    [settings_file::FILE, quorate::storage::identity::FILE]
        .iter()
        .any(|name| directory.join(name).exists())
}

const PACKAGE_DATA_DIR: &str = "/var/lib/quorate";
const CHART_DATA_DIR: &str = "/var/lib/quorate/data";
