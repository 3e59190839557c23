//! `quorate start`: one node of a real cluster, with etcd's flags and variables.
//!
//! Names and defaults are etcd's where they mean the same. Two differ: the data directory defaults
//! to `NAME.quorate`, since it does not hold etcd's files, and what a node advertises defaults to
//! where it listens.

mod backup;
mod cluster_file;
mod config_blocks;
pub(crate) mod config_file;
mod config_value;
mod corruption;
pub(crate) mod etcd_flags;
mod flags;
mod recording;
mod replication;
mod replicator;
mod restart_check;
mod security;
mod settle;
mod suites;
#[cfg(test)]
mod table;
mod unserved;
mod values;

pub(crate) use cluster_file::{
    DEFAULT_RETENTION, awaits_bootstrap, check_contents, check_same_secret, local_name, with_local_routes,
};

use crate::local_member::LocalMember;
use crate::logging;
use crate::process;
use crate::settings_file::Settings;
use crate::system;
use crate::systemd::SystemdNotifier;
use anyhow::{Context, anyhow, ensure};
use clap::{Arg, Args, ValueEnum};
use etcd_flags::unserved;
use quorate_operations::cluster_file::member_file::Phase;
use quorate_server::{
    AuthConfig, BcryptCost, ClientTls, Clients, ClusterState, InitialCluster, LearnerPromotion, MemberTls,
    Scheme, Server, ServerConfig, ServerProcess, StartError, StartOptions, Url,
};
use std::env;
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const EXAMPLES: &str = "\
Examples:
  quorate start --cluster-file cluster.conf
  quorate start --name a --data-dir a.data
  quorate start --name a --listen-client-urls http://10.0.0.1:2379 \\
    --listen-peer-urls http://10.0.0.1:2380 \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380
  quorate start --name a --listen-client-urls https://10.0.0.1:2379 \\
    --cert-file server.pem --key-file server-key.pem --trusted-ca-file client-ca.pem

  quorate start --config-file /etc/quorate.yml

Every flag can also be set with an environment variable. For example,
--data-dir corresponds to QUORATE_DATA_DIR and ETCD_DATA_DIR. Flags take
precedence over QUORATE_ variables, which take precedence over ETCD_ variables.
With --config-file, settings are read only from the file.

etcd flags that do not apply to Quorate are ignored with a warning, or rejected
if ignoring them would be unsafe. For the complete list, see
`quorate docs configuration`.";

const DEFAULT_TOKEN: &str = "etcd-cluster";

/// The arguments of `quorate start`.
#[derive(Args)]
#[command(after_help = EXAMPLES, args_override_self = true)]
pub(crate) struct Options {
    #[command(flatten)]
    member: flags::Member,
    #[command(flatten)]
    cluster: flags::Cluster,
    #[command(flatten)]
    pace: flags::RaftFlags,
    #[command(flatten)]
    history: flags::History,
    #[command(flatten)]
    backup: backup::Flags,
    #[command(flatten)]
    replication: replication::Flags,
    #[command(flatten)]
    limits: flags::Limits,
    #[command(flatten)]
    connections: flags::Connections,
    #[command(flatten)]
    security: security::Flags,
    #[command(flatten)]
    auth: flags::Auth,
    #[command(flatten)]
    corruption: corruption::Corruption,
    #[command(flatten)]
    log: flags::Log,
    /// Notes for the log about settings without effect.
    #[arg(skip)]
    pub(crate) notes: Vec<String>,
    /// The settings to record in the data directory.
    #[arg(skip)]
    pub(crate) settings: Settings,
    /// The cluster file from which the other fields were filled in.
    #[arg(skip)]
    applied: Option<cluster_file::Applied>,
}

/// The settings of a member that have passed the checks of a start.
struct Checked {
    config: ServerConfig,
    options: StartOptions,
    applied: Option<cluster_file::Applied>,
}

/// The value of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum State {
    /// Bootstrap a new cluster in which all members start with empty data directories
    New,
    /// Restart with existing data, or join a running cluster as a newly added member
    Existing,
}

/// Runs the node until a signal or a fatal error stops it.
///
/// # Errors
///
/// If the configuration is wrong, the node cannot start, or it had to stop by itself. Its removal from the
/// cluster is not an error.
pub(crate) async fn run(options: Options) -> anyhow::Result<()> {
    let stop = stop_signal()?;
    run_until(options, stop, || ()).await
}

/// Like [`run`], but stops when `stop` completes, and calls `notify_ready` whenever a node has become ready.
pub(crate) async fn run_until(
    options: Options,
    stop: impl Future<Output = ()>,
    notify_ready: impl Fn(),
) -> anyhow::Result<()> {
    start_logging(&options.log)?;
    process::settle();
    review_options(&options)?;
    let members_file = options.cluster.members_file.clone();
    let files = restart_check::files(&options);
    let settings = options.settings.clone();
    let replication = options.replication.clone();
    let may_restore = options.backup.backup_auto_restore;
    let Checked {
        config,
        options,
        applied,
    } = options.check()?;
    let old_cluster = replication.old_cluster(&config)?;
    if let Some(Err(error)) = old_cluster.as_ref().map(|old| old.check(&config)) {
        tolerate_old_cluster(error, !may_restore && is_new_member(&config))?;
    }
    let restart_problems = restart_check::spawn(files, config.clone())?;
    let name = config.name.clone();
    let member = match &applied {
        Some(applied) => {
            let local = LocalMember::with_cluster_file(config.clone(), options.clone(), &applied.member.path);
            cluster_file::check_first_start(applied, &local).await?;
            cluster_file::open_process(applied, config.clone(), options)?
        }
        None => ServerProcess::new(config.clone(), options, members_file.clone())?,
    };
    recording::check_config(&settings, &member.config())?;
    log_settings(&member.config());
    let supervisor = SystemdNotifier::from_environment();
    let mut stop = pin!(stop);
    loop {
        // This may wait indefinitely.
        let started = tokio::select! {
            started = member.start() => started,
            () = &mut stop => return Ok(()),
            never = supervisor.keep_alive(|| member.waiting()) => never,
            never = recording::while_waiting(&settings, &config.data_dir, &member) => never,
            never = cluster_file::follow(applied.as_ref(), Phase::Starting) => never,
        };
        recording::after_start(&settings, &config.data_dir, &started);
        let server = started.map_err(with_flag)?;
        let on_ready = || {
            cluster_file::record_join(applied.as_ref(), &member);
            notify_ready();
        };
        let reason = tokio::select! {
            never = announce(&server, &name, &supervisor, on_ready) => never,
            never = replicator::supervise(&server, old_cluster.as_ref()) => never,
            never = cluster_file::follow_server(applied.as_ref(), &server) => never,
            never = restart_check::report(restart_problems.clone(), &server) => never,
            () = &mut stop => None,
            reason = server.failed() => Some(reason),
        };
        if let Some(reason) = &reason
            && member.comes_back(reason)
        {
            log_restart(&name, reason);
            server.shutdown().await;
            continue;
        }
        let list_flag = applied.as_ref().map_or("--members-file", |_| "--cluster-file");
        let outcome = exit_outcome(&name, reason, members_file.map(|_| list_flag));
        tracing::info!(%name, "stopping member");
        supervisor.tell("STOPPING=1\nSTATUS=Stopping").await;
        server.shutdown().await;
        return outcome;
    }
}

/// Returns the result of a process whose member has stopped. `list_flag` names the member list of a managed cluster.
fn exit_outcome(name: &str, reason: Option<quorate::Stopped>, list_flag: Option<&str>) -> anyhow::Result<()> {
    let Some(reason) = reason else { return Ok(()) };
    // A removal is intended. With exit code 0, systemd and others that restart failed processes leave the node stopped.
    ensure!(reason.is_removal(), "member {name:?}: {reason}");
    if let Some(flag) = list_flag {
        tracing::warn!("member {name:?} left the cluster: it is not in {flag}");
    } else {
        tracing::warn!("member {name:?}: {reason}");
    }
    Ok(())
}

/// A cluster with data may be serving clients, and must start even if etcd and its credentials are gone.
fn tolerate_old_cluster(error: anyhow::Error, is_new: bool) -> anyhow::Result<()> {
    if is_new {
        return Err(error);
    }
    tracing::warn!("{error:#}");
    Ok(())
}

fn is_new_member(config: &ServerConfig) -> bool {
    config.initial_cluster_state == ClusterState::New
        && !config.data_dir.join(quorate::storage::identity::FILE).exists()
}

fn log_restart(name: &str, reason: &quorate::Stopped) {
    if reason.is_directory_replaced() {
        tracing::warn!("restarting member {name:?}: its data directory was replaced");
    } else if *reason != quorate::Stopped::Fenced {
        tracing::warn!(
            "restarting member {name:?} to either recover from quorum loss or rejoin the cluster, \
             with a new member ID if needed"
        );
    }
}

fn start_logging(log: &flags::Log) -> anyhow::Result<()> {
    let rotation = log.rotation()?;
    logging::start_to(log.log_level, log.log_format, &log.log_outputs, rotation)?;
    if let Some(note) = rotation.and_then(|rotation| rotation.note()) {
        tracing::warn!("{note}");
    }
    Ok(())
}

/// Logs the settings that have no effect, and fails if one is a misspelled variable.
fn review_options(options: &Options) -> anyhow::Result<()> {
    for note in &options.notes {
        tracing::warn!("{note}");
    }
    for note in options.corruption.notes() {
        tracing::warn!("{note}");
    }
    check_variables()
}

/// Tells the log and systemd that a node has started, that it is ready, and that it still works.
async fn announce(server: &Server, name: &str, supervisor: &SystemdNotifier, on_ready: impl FnOnce()) -> ! {
    let identity = server.identity();
    tracing::info!(
        %name,
        cluster_id = format_args!("{:016x}", identity.cluster_id),
        member_id = format_args!("{:016x}", identity.member_id),
        "opened data directory"
    );
    supervisor.tell("STATUS=Waiting for a quorum").await;
    tokio::select! {
        () = server.ready() => on_ready(),
        never = supervisor.keep_alive(|| None) => never,
    }
    let clients = join(server.client_urls());
    tracing::info!(%name, %clients, "ready to serve client requests");
    let status = || format!("STATUS={}", service_status(server.has_leader(), &clients));
    let first = status();
    supervisor.tell(&format!("READY=1\n{first}")).await;
    tokio::select! {
        never = supervisor.follow(first, status) => never,
        never = supervisor.send_watchdog_pings(server) => never,
    }
}

/// The error of a start. If it is about the data directory as a whole, it names the flag.
fn with_flag(error: StartError) -> anyhow::Error {
    if matches!(&error, StartError::Replica(cause) if cause.names_directory()) {
        anyhow!("--data-dir {error}")
    } else {
        error.into()
    }
}

/// What a node that has become ready does for clients, as `systemctl status` shows it.
fn service_status(has_leader: bool, clients: &str) -> String {
    if has_leader {
        format!("{SERVING} at {clients}")
    } else {
        format!("Waiting for a leader; serving only serializable reads at {clients}")
    }
}

/// The beginning of the service status of a member that has a leader.
pub(crate) const SERVING: &str = "Serving clients";

/// Logs the main settings before the node starts.
fn log_settings(config: &ServerConfig) {
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        name = %config.name,
        data_dir = %config.data_dir.display(),
        listen_peer_urls = %join(&config.listen_peer_urls),
        listen_client_urls = %join(&config.listen_client_urls),
        "starting Quorate"
    );
}

/// The URLs, separated by commas.
pub(crate) fn join(urls: &[Url]) -> String {
    let urls: Vec<String> = urls.iter().map(Url::to_string).collect();
    urls.join(",")
}

fn check_variables() -> anyhow::Result<()> {
    let flags = flag_names();
    let unread = etcd_flags::unread_variables(variables(), flags.iter().map(String::as_str));
    for name in &unread {
        if let Some(meant) = etcd_flags::misspelled_variable(name, flags.iter().map(String::as_str)) {
            anyhow::bail!("unknown environment variable {name}; rename it to {meant}, or unset it");
        }
    }
    if !unread.is_empty() {
        let names = unread.join(", ");
        tracing::warn!("ignoring unrecognized environment variables: {names}");
    }
    Ok(())
}

/// The environment of this process.
pub(crate) fn variables() -> impl Iterator<Item = (String, String)> {
    env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        Some((name, value.to_string_lossy().into_owned()))
    })
}

/// The long names of all flags, also of those that have no effect.
pub(crate) fn flag_names() -> Vec<String> {
    let command = Options::augment_args(clap::Command::new("start"));
    let served = command.get_arguments().flat_map(names);
    let unserved = unserved();
    let unserved = unserved.iter().map(|flag| flag.name);
    served.chain(unserved).map(str::to_owned).collect()
}

/// The long names of a flag: its own, then its aliases.
pub(crate) fn names(flag: &Arg) -> Vec<&str> {
    let aliases = flag.get_all_aliases().unwrap_or_default();
    flag.get_long().into_iter().chain(aliases).collect()
}

impl Options {
    /// Notes that these settings were read from a configuration file.
    pub(crate) fn set_config_file(&mut self, file: &Path) {
        self.member.config_file = Some(file.to_owned());
    }

    #[cfg(test)]
    pub(crate) fn name(&self) -> &str {
        &self.member.name
    }

    #[cfg(test)]
    pub(crate) fn log_outputs(&self) -> &[logging::Output] {
        &self.log.log_outputs
    }

    /// Checks that the TLS flags do not contradict each other.
    pub(crate) fn check_tls_flags(&self) -> anyhow::Result<()> {
        self.security.client_tls()?;
        self.security.peer_tls().map(drop)
    }

    /// Checks the settings and the files that they name. Changes nothing, so a running member can repeat it.
    fn check(self) -> anyhow::Result<Checked> {
        let applied = self.applied.clone();
        if let Some(cluster_file::Applied { member, .. }) = &applied {
            let validated = member.validate(&member.file);
            validated.with_context(|| format!("cannot use cluster file {}", member.path.display()))?;
        }
        let options = self.start_options()?;
        let config = self.into_config()?;
        Ok(Checked {
            config,
            options,
            applied,
        })
    }

    fn effective_data_dir(&self) -> PathBuf {
        self.data_dir()
            .unwrap_or_else(|| named_data_dir(&self.member.name))
    }

    fn start_options(&self) -> anyhow::Result<StartOptions> {
        let (mut options, is_managed) = (StartOptions::default(), self.cluster.members_file.is_some());
        options.learn_patience = Some(
            self.pace
                .heartbeat_interval
                .or(self.pace.election_timeout)
                .is_none(),
        );
        options.peer_client_pair = self.security.peer_client_pair()?;
        options.allow_plaintext = self.cluster.allow_plaintext;
        options.leader_priority = self.pace.leader_priority;
        options.hosts_replicator = self.replication.is_set();
        options.dashboard = self.connections.dashboard();
        options.backup = self.backup.archive(is_managed, &self.effective_data_dir())?;
        Ok(options)
    }

    /// The server's configuration, with defaults for what was left out.
    pub(crate) fn into_config(self) -> anyhow::Result<ServerConfig> {
        let issuer = self
            .applied
            .as_ref()
            .filter(|applied| applied.issues_certificates());
        let Some(path) = issuer.map(|applied| applied.member.path.clone()) else {
            return self.config_from_flags();
        };
        let protocol = self.security.protocol()?;
        let mut config = self.config_from_flags()?;
        config.use_cluster_secret(path, protocol);
        Ok(config)
    }

    /// A port that is listed with both schemes serves both. An `https://` URL never gains plaintext here.
    fn listen_client_urls(&self) -> anyhow::Result<Vec<Url>> {
        let mut urls = [
            &self.member.listen_client_urls[..],
            &self.member.listen_client_http_urls,
        ]
        .concat();
        if self.cluster.allow_plaintext && self.security.client_tls()?.is_some() {
            for url in urls.clone() {
                let can_share_port = url.socket().is_none() && url.port() != 0;
                let secured = url.with_scheme(Scheme::Https);
                if can_share_port && !urls.contains(&secured) {
                    urls.push(secured);
                }
            }
        }
        Ok(urls)
    }

    fn config_from_flags(mut self) -> anyhow::Result<ServerConfig> {
        if self.applied.is_some() {
            self.corruption.check_by_default();
        }
        let listen_client_urls = self.listen_client_urls()?;
        let (member, cluster) = (self.member, self.cluster);
        let peer_urls = match self.applied {
            Some(applied) => vec![applied.peer_url()],
            None => cluster.peer_urls(&member.listen_peer_urls)?,
        };
        let client_urls = advertised(
            member.advertise_client_urls,
            &member.listen_client_urls,
            "--advertise-client-urls",
            system::address(),
        )?;
        let data_dir = member
            .data_dir
            .map_or_else(|| default_data_dir(&member.name), Ok)?;
        let state = cluster.state(&data_dir);
        let alone = || alone(&member.name, &peer_urls);
        let initial_cluster = cluster.initial_cluster.unwrap_or_else(alone);
        let peer_urls = initial_cluster
            .listed_as(&member.name, &peer_urls)
            .unwrap_or(peer_urls);
        let defaults = ServerConfig::new(member.name, data_dir);
        let millis = |millis: NonZeroU64| Duration::from_millis(millis.get());
        Ok(without_unused_tls(ServerConfig {
            listen_peer_urls: member.listen_peer_urls,
            listen_client_urls,
            listen_metrics_urls: member.listen_metrics_urls,
            reuse_port: self.connections.socket_reuse_port,
            initial_advertise_peer_urls: peer_urls,
            advertise_client_urls: client_urls,
            client_tls: self.security.client_tls()?,
            peer_tls: self.security.peer_tls()?,
            initial_cluster,
            initial_cluster_token: cluster.initial_cluster_token,
            initial_cluster_state: state,
            initial_witnesses: cluster.initial_witnesses.into_iter().collect(),
            learner_promotion: match cluster.auto_promote_learners {
                true => LearnerPromotion::Automatic,
                false => LearnerPromotion::ByHand,
            },
            strict_reconfig_check: cluster.strict_reconfig_check,
            heartbeat_interval: self
                .pace
                .heartbeat_interval
                .map_or(defaults.heartbeat_interval, millis),
            election_timeout: self
                .pace
                .election_timeout
                .map_or(defaults.election_timeout, millis),
            leader_patience: self.pace.leader_patience,
            snapshot_count: self.pace.snapshot_count.get(),
            snapshot_catchup_entries: self.pace.snapshot_catchup_entries.get(),
            auto_compaction: self.history.auto_compaction()?,
            watch_progress_interval: self.history.watch_progress_notify_interval,
            keep_alive: self.connections.keep_alive(),
            web: self.connections.web(),
            limits: quorate_server::Limits {
                max_learners: usize::try_from(cluster.max_learners).unwrap_or(usize::MAX),
                ..self.limits.into()
            },
            auth: self.auth.into(),
            warn_after: self.log.warn_after(),
            corruption_checks: self.corruption.checks(),
            ..defaults
        }))
    }
}

impl flags::Cluster {
    /// The effective `--initial-cluster-state`.
    fn state(&self, data_dir: &Path) -> ClusterState {
        let has_members = self.members_file.is_some() || self.initial_cluster.is_some();
        let is_told = has_members || self.initial_cluster_token != DEFAULT_TOKEN;
        match self.initial_cluster_state {
            // A node that has data knows its cluster, so it can be started again without flags about the
            // cluster.
            State::New if !is_told && data_dir.join("IDENTITY").exists() => ClusterState::Existing,
            State::New => ClusterState::New,
            State::Existing => ClusterState::Existing,
        }
    }

    /// The URLs to advertise to peers. A list of members overrides them.
    fn peer_urls(&self, listen: &[Url]) -> anyhow::Result<Vec<Url>> {
        if self.members_file.is_none() {
            let given = self.initial_advertise_peer_urls.clone();
            return advertised(given, listen, "--initial-advertise-peer-urls", system::address());
        }
        ensure!(
            self.initial_cluster.is_none()
                && self.initial_witnesses.is_empty()
                && self.initial_advertise_peer_urls.is_empty(),
            "--members-file cannot be combined with --initial-cluster, --initial-advertise-peer-urls or \
             --initial-witnesses; remove these flags, because the members file defines the membership"
        );
        Ok(listen.to_vec())
    }
}

fn named_data_dir(name: &str) -> PathBuf {
    format!("{name}.quorate").into()
}

/// `NAME.quorate`, unless that would be a new and empty store beside the data in etcd's default, `NAME.etcd`.
fn default_data_dir(name: &str) -> anyhow::Result<PathBuf> {
    let (ours, etcds) = (named_data_dir(name), format!("{name}.etcd"));
    ensure!(
        ours.exists() || !Path::new(&etcds).join("member").exists(),
        "found data in {etcds}, but Quorate's default data directory {} does not exist; set --data-dir \
         explicitly (to import etcd data, see `quorate docs migration`)",
        ours.display()
    );
    Ok(ours)
}

impl From<flags::Auth> for AuthConfig {
    fn from(flags: flags::Auth) -> Self {
        Self {
            tokens: flags.auth_token,
            simple_ttl: Duration::from_secs(flags.auth_token_ttl.get()),
            bcrypt_cost: BcryptCost::new(flags.bcrypt_cost).unwrap_or_default(),
            min_password_bytes: flags.min_password_bytes.into(),
            max_failed_logins: flags.max_failed_logins,
        }
    }
}

/// The configuration without a certificate for clients if no client URL uses it. As in etcd, that is a warning and no
/// error. If clients were to show certificates too, it stays, and the check of the configuration refuses it: the port
/// would be open to everybody. The same holds between members, where only a self-signed certificate checks nobody.
fn without_unused_tls(mut config: ServerConfig) -> ServerConfig {
    let mut urls = config
        .listen_client_urls
        .iter()
        .chain(&config.listen_metrics_urls);
    let is_spare = match &config.client_tls {
        Some(ClientTls::Certificate { clients, .. }) => *clients == Clients::Anyone,
        Some(ClientTls::Automatic(_)) => true,
        None => false,
    };
    if is_spare && urls.all(|url| url.scheme() == Scheme::Http) {
        tracing::warn!(
            "serving clients without TLS: the server certificate is ignored because --listen-client-urls \
             has no https:// URL"
        );
        config.client_tls = None;
    }
    let mut urls = config
        .listen_peer_urls
        .iter()
        .chain(&config.initial_advertise_peer_urls);
    if matches!(config.peer_tls, Some(MemberTls::Automatic(_)))
        && urls.all(|url| url.scheme() == Scheme::Http)
    {
        tracing::warn!(
            "peer traffic is not encrypted: --peer-auto-tls has no effect because --listen-peer-urls has \
             no https:// URL"
        );
        config.peer_tls = None;
    }
    config
}

/// The URLs to advertise: those that were given, else those that the node listens at. If it listens on all
/// interfaces, it advertises the machine's address in the network of its default route, as etcd does.
fn advertised(
    given: Vec<Url>,
    listen: &[Url],
    flag: &str,
    address: Option<Ipv4Addr>,
) -> anyhow::Result<Vec<Url>> {
    if !given.is_empty() {
        return Ok(given);
    }
    let reachable = |url: &Url| {
        if !is_unspecified(url) {
            return Ok(url.clone());
        }
        let address = address.with_context(|| {
            format!(
                "cannot advertise the wildcard address {url}; set {flag} to a reachable address of this \
                 machine"
            )
        })?;
        let found = Url::new(address.to_string(), url.port()).with_scheme(url.scheme());
        tracing::info!("{flag} is not set; advertising {found}, detected from the default route");
        Ok(found)
    };
    listen.iter().map(reachable).collect()
}

/// True if the URL stands for all addresses of the machine.
fn is_unspecified(url: &Url) -> bool {
    let authority = url.authority();
    authority.starts_with("0.0.0.0:") || authority.starts_with("[::]:")
}

/// A cluster of this one member.
pub(crate) fn alone(name: &str, peer_urls: &[Url]) -> InitialCluster {
    let mut cluster = InitialCluster::default();
    for url in peer_urls {
        cluster.insert(name, url.clone());
    }
    cluster
}

/// Completes when the process is asked to stop: by Ctrl-C or by SIGTERM.
///
/// # Errors
///
/// If the signals cannot be listened for.
pub(crate) fn stop_signal() -> anyhow::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;
    use quorate_server::AutoCompaction;

    /// Parses flags of `start`, which are separated by blanks.
    pub(super) fn parse(line: &str) -> Result<Options, clap::Error> {
        let command = Options::augment_args(clap::Command::new("start")).no_binary_name(true);
        Options::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
    }

    fn config(line: &str) -> anyhow::Result<ServerConfig> {
        parse(line)?.into_config()
    }

    #[test]
    fn without_flags_it_is_a_cluster_of_one() {
        let config = config("").unwrap();
        assert_eq!(config.data_dir, PathBuf::from("default.quorate"));
        assert_eq!(
            config.initial_cluster.to_string(),
            "default=http://localhost:2380"
        );
        assert_eq!(config.advertise_client_urls, config.listen_client_urls);
        assert!(config.check().is_ok());
    }

    #[test]
    fn a_certificate_beside_urls_without_tls_is_ignored_as_in_etcd() {
        let files = "--cert-file c --key-file k";
        let ignored = config(files).unwrap();
        assert!(ignored.client_tls.is_none() && ignored.check().is_ok());
        for urls in [
            "--listen-client-urls",
            "--listen-client-http-urls",
            "--listen-metrics-urls",
        ] {
            let used = config(&format!("{files} {urls} https://localhost:9")).unwrap();
            assert!(used.client_tls.is_some(), "{urls}");
        }
        assert!(config("--peer-auto-tls").unwrap().check().is_ok());
        let open = config(&format!("{files} --trusted-ca-file ca")).unwrap();
        assert!(
            open.check().is_err(),
            "clients without certificates would be served"
        );
    }

    #[test]
    fn allow_plaintext_adds_tls_to_plaintext_client_urls() {
        let flags = "--allow-plaintext --auto-tls --listen-client-urls http://a:1,https://a:2";
        let config = config(flags).unwrap();
        assert_eq!(
            join(&config.listen_client_urls),
            "http://a:1,https://a:2,https://a:1"
        );
        assert_eq!(join(&config.advertise_client_urls), "http://a:1,https://a:2");
    }

    #[test]
    fn every_flag_arrives() {
        let config = config(
            "--name b --data-dir /d --listen-peer-urls http://0.0.0.0:1 --listen-client-urls http://0.0.0.0:2 \
             --initial-advertise-peer-urls http://b:1 --advertise-client-urls http://b:2 \
             --initial-cluster a=http://a:1,b=http://b:1 --initial-cluster-state existing \
             --initial-cluster-token t --heartbeat-interval 20 --election-timeout 200 --snapshot-count 7 \
             --auth-token jwt,sign-method=ES256,pub-key=p --auth-token-ttl 9 --bcrypt-cost 12 \
             --snapshot-catchup-entries 5 --auto-compaction-mode revision --auto-compaction-retention 9 \
             --watch-progress-notify-interval 3s --listen-metrics-urls http://b:3,http://b:4 \
             --strict-reconfig-check=false --max-learners 3 --listen-client-http-urls http://b:5 \
             --experimental-warning-unary-request-duration 2s --warning-apply-duration 1s \
             --experimental-wait-cluster-ready-timeout 8s",
        )
        .unwrap();
        assert_eq!(
            (config.name.as_str(), config.data_dir),
            ("b", PathBuf::from("/d"))
        );
        assert_eq!(config.listen_peer_urls[0].to_string(), "http://0.0.0.0:1");
        assert_eq!(join(&config.listen_client_urls), "http://0.0.0.0:2,http://b:5");
        assert_eq!(config.initial_advertise_peer_urls[0].to_string(), "http://b:1");
        assert_eq!(config.advertise_client_urls[0].to_string(), "http://b:2");
        assert_eq!(config.initial_cluster.to_string(), "a=http://a:1,b=http://b:1");
        assert_eq!(config.initial_cluster_state, ClusterState::Existing);
        assert_eq!(config.initial_cluster_token, "t");
        assert_eq!(config.heartbeat_interval, Duration::from_millis(20));
        assert_eq!(config.election_timeout, Duration::from_millis(200));
        assert_eq!(config.leader_patience, Duration::from_secs(8));
        assert_eq!((config.snapshot_count, config.snapshot_catchup_entries), (7, 5));
        assert_eq!(config.auto_compaction, Some(AutoCompaction::Revisions(9)));
        assert_eq!(config.watch_progress_interval, Duration::from_secs(3));
        assert_eq!(config.listen_metrics_urls.len(), 2);
        assert!(!config.strict_reconfig_check);
        assert_eq!(config.limits.max_learners, 3);
        assert_eq!(config.warn_after.unary, Duration::from_secs(2));
        assert_eq!(config.warn_after.apply, Duration::from_secs(1));
        assert_eq!(config.auth.tokens.to_string(), "jwt,sign-method=ES256");
        assert_eq!(config.auth.simple_ttl, Duration::from_secs(9));
        assert_eq!(config.auth.bcrypt_cost, BcryptCost::new(12).unwrap());
    }

    #[test]
    fn every_limit_and_what_is_said_of_connections_arrive() {
        let config = config(
            "--max-request-bytes 1 --max-txn-ops 2 --max-concurrent-streams 3 --max-connections-per-address 4 \
             --max-handshakes 5 --max-watchers-per-stream 6 --max-watchers 7 --max-leases 8 \
             --max-peer-connections-per-address 9 --max-pending-peer-connections 10 \
             --grpc-keepalive-interval 9s --grpc-keepalive-timeout 10s --socket-reuse-port \
             --enable-grpc-gateway=false --cors http://a,http://b --host-whitelist c",
        )
        .unwrap();
        let limits = config.limits;
        assert_eq!((limits.max_request_bytes, limits.max_txn_ops), (1, 2));
        assert_eq!(
            (limits.max_concurrent_streams, limits.max_connections_per_address),
            (3, 4)
        );
        assert_eq!((limits.max_handshakes, limits.max_watchers_per_stream), (5, 6));
        assert_eq!((limits.max_watchers, limits.max_leases), (7, 8));
        let peers = (
            limits.max_peer_connections_per_address,
            limits.max_pending_peer_connections,
        );
        assert_eq!(peers, (9, 10));
        assert_eq!(config.keep_alive.interval, Duration::from_secs(9));
        assert_eq!(config.keep_alive.timeout, Duration::from_secs(10));
        assert!(config.reuse_port && !config.web.gateway);
        assert_eq!(config.web.origins.len(), 2);
        assert!(config.web.hosts.contains("c"));
    }

    #[test]
    fn defaults_of_flags_are_those_of_the_server() {
        let (flags, server) = (config("").unwrap(), ServerConfig::new("a", "a"));
        assert_eq!(format!("{:?}", flags.limits), format!("{:?}", server.limits));
        assert_eq!(flags.keep_alive, server.keep_alive);
        assert_eq!(flags.auto_compaction, None);
        assert_eq!(flags.snapshot_catchup_entries, server.snapshot_catchup_entries);
        assert_eq!(flags.watch_progress_interval, server.watch_progress_interval);
        assert_eq!(flags.warn_after, server.warn_after);
    }

    #[test]
    fn a_client_is_never_asked_if_the_interval_is_zero() {
        let config = config("--grpc-keepalive-interval 0 --grpc-keepalive-timeout 0s").unwrap();
        assert!(config.keep_alive.interval > Duration::from_secs(1_000_000));
        assert_eq!(config.keep_alive.timeout, Duration::from_secs(20));
    }

    #[test]
    fn a_log_is_rotated_only_if_there_is_a_file() {
        let rotation = |line: &str| parse(line).unwrap().log.rotation();
        let on = "--enable-log-rotation --log-rotation-config-json {\"maxsize\":3}";
        assert!(
            rotation(&format!("{on} --log-outputs stderr,a.log"))
                .unwrap()
                .is_some()
        );
        assert_eq!(rotation("--log-outputs a.log").unwrap(), None);
        let error = rotation(on).unwrap_err().to_string();
        assert!(error.contains("--log-outputs"), "{error}");
    }

    #[test]
    fn a_member_learns_its_timeout_unless_a_timeout_is_given() {
        for (line, learns) in [
            ("", true),
            ("--election-timeout 1000", false),
            ("--heartbeat-interval 100", false),
        ] {
            let options = parse(line).unwrap().start_options().unwrap();
            assert_eq!(options.learn_patience, Some(learns), "{line}");
        }
    }

    #[test]
    fn a_flag_given_twice_counts_the_second_time() {
        assert_eq!(config("--name a --name b").unwrap().name, "b");
    }

    #[test]
    fn an_address_nobody_can_reach_is_not_advertised() {
        let listen =
            ["http://0.0.0.0:1", "https://[::]:2", "http://10.0.0.1:3"].map(|url| url.parse().unwrap());
        let flag = "--advertise-client-urls";
        let error = advertised(Vec::new(), &listen, flag, None)
            .unwrap_err()
            .to_string();
        assert!(error.contains(flag), "{error}");
        let address = Some(Ipv4Addr::new(192, 0, 2, 2));
        let urls = advertised(Vec::new(), &listen, flag, address).unwrap();
        assert_eq!(
            join(&urls),
            "http://192.0.2.2:1,https://192.0.2.2:2,http://10.0.0.1:3"
        );
        let given = vec![listen[2].clone()];
        assert_eq!(advertised(given.clone(), &listen, flag, address).unwrap(), given);
    }
}
