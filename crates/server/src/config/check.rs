//! Checks of a configuration before anything is opened or bound.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ServerConfig;
use super::cluster::{ClusterState, InitialCluster};
use super::error::ConfigError;
use super::identity::Identity;
use super::text::{check_printable, check_verbatim};
use crate::background::compaction::AutoCompaction;
use crate::connection::security;
use crate::url::{Url, UrlError};

impl ServerConfig {
    /// Checks the configuration and computes the ids of the member and its peers. If the data directory
    /// already has an identity, the settings about the initial cluster are ignored and not checked.
    pub fn check(&self) -> Result<Identity, ConfigError> {
        check_printable("--name", &self.name)?;
        self.check_urls()?;
        self.check_numbers()?;
        if self.is_first_start() {
            self.check_cluster()?;
            self.check_existing()?;
            self.check_witnesses()?;
            security::check(self)?;
        } else {
            // The initial cluster counts at the first start only, so its old URLs may contradict the others.
            security::check(&ServerConfig {
                initial_cluster: InitialCluster::default(),
                ..self.clone()
            })?;
        }
        Ok(self.identity(None))
    }

    /// True if the data directory has no identity yet.
    fn is_first_start(&self) -> bool {
        // A directory that cannot be read is reported when it is opened.
        matches!(quorate::storage::owner(&self.data_dir), Ok(None))
    }

    /// Checks that the members of the cluster are consistent and include this one.
    pub(crate) fn check_members(&self) -> Result<(), ConfigError> {
        self.check_cluster()?;
        self.check_witnesses()
    }

    /// The peer URLs in all settings, this member's first.
    pub(crate) fn all_peer_urls(&self) -> impl Iterator<Item = &Url> {
        let cluster = self.initial_cluster.iter().flat_map(|(_, urls)| urls);
        let listening = self.listen_peer_urls.iter();
        listening.chain(&self.initial_advertise_peer_urls).chain(cluster)
    }

    fn check_urls(&self) -> Result<(), ConfigError> {
        if self.listen_peer_urls.is_empty() {
            return Err(ConfigError::ListenUrls("--listen-peer-urls", "a URL"));
        }
        if let Some(url) = self.all_peer_urls().find(|url| url.socket().is_some()) {
            return Err(UrlError::NotForPeers(url.clone()).into());
        }
        if self.listen_client_urls.is_empty() {
            return Err(ConfigError::ListenUrls("--listen-client-urls", "a URL"));
        }
        // Port 0 stands for another free port each time.
        let is_shared = |url: &&Url| url.port() != 0 && self.listen_client_urls.contains(url);
        if let Some(url) = self.listen_peer_urls.iter().find(is_shared) {
            return Err(ConfigError::SharedListenUrl(url.clone()));
        }
        Ok(())
    }

    fn check_numbers(&self) -> Result<(), ConfigError> {
        self.limits.check()?;
        if let Some(AutoCompaction::Periodic(Duration::ZERO) | AutoCompaction::Revisions(0)) =
            self.auto_compaction
        {
            return Err(ConfigError::NotPositive("--auto-compaction-retention"));
        }
        if self.keep_alive.interval.is_zero() || self.keep_alive.timeout.is_zero() {
            return Err(ConfigError::NotPositive(
                "--grpc-keepalive-interval and --grpc-keepalive-timeout",
            ));
        }
        if self.heartbeat_interval.is_zero() {
            return Err(ConfigError::NotPositive("--heartbeat-interval"));
        }
        if self.auth.simple_ttl.is_zero() {
            return Err(ConfigError::NotPositive("--auth-token-ttl"));
        }
        if self.snapshot_count == 0 {
            return Err(ConfigError::NotPositive("--snapshot-count"));
        }
        let (election, heartbeat) = (self.election_timeout, self.heartbeat_interval);
        // Both limits are etcd's.
        if election < heartbeat * 5 || election > MAX_ELECTION_TIMEOUT {
            return Err(ConfigError::Timing { election, heartbeat });
        }
        Ok(())
    }

    fn check_cluster(&self) -> Result<(), ConfigError> {
        if self.name.is_empty() {
            return Err(ConfigError::NoName);
        }
        // Data that an earlier release has stored under such a name or path still opens, without this check.
        check_verbatim("--name", &self.name)?;
        check_verbatim("--data-dir", &self.data_dir.to_string_lossy())?;
        check_verbatim("--initial-cluster-token", &self.initial_cluster_token)?;
        for (name, _) in self.initial_cluster.iter() {
            check_printable("--initial-cluster", name)?;
        }
        let listed = self
            .initial_cluster
            .urls(&self.name)
            .ok_or_else(|| ConfigError::NotAMember(self.name.clone()))?;
        let advertised: BTreeSet<Url> = self.initial_advertise_peer_urls.iter().cloned().collect();
        if advertised != *listed {
            return Err(ConfigError::PeerUrlsDiffer {
                name: self.name.clone(),
                advertised: join(&advertised),
                listed: join(listed),
            });
        }
        self.check_shared_urls()
    }

    fn check_shared_urls(&self) -> Result<(), ConfigError> {
        let mut owners: BTreeMap<&Url, &str> = BTreeMap::new();
        for (name, urls) in self.initial_cluster.iter() {
            for url in urls {
                if let Some(other) = owners.insert(url, name) {
                    let (other, name) = (other.to_owned(), name.to_owned());
                    return Err(ConfigError::SharedPeerUrl(other, name, url.clone()));
                }
            }
        }
        Ok(())
    }

    fn check_existing(&self) -> Result<(), ConfigError> {
        // A directory with the remains of a member or a restore gets a more specific error when it is opened.
        let is_empty = || quorate::storage::inspect(&self.data_dir).is_ok();
        let is_alone = self.initial_cluster.len() < 2;
        match self.initial_cluster_state {
            ClusterState::Existing if is_alone && is_empty() => {
                Err(ConfigError::NobodyToJoin(self.data_dir.display().to_string()))
            }
            ClusterState::Existing | ClusterState::New => Ok(()),
        }
    }

    fn check_witnesses(&self) -> Result<(), ConfigError> {
        let is_unknown = |name: &&String| self.initial_cluster.urls(name).is_none();
        if let Some(name) = self.initial_witnesses.iter().find(is_unknown) {
            return Err(ConfigError::UnknownWitness(name.clone()));
        }
        match self.initial_witnesses.len() < self.initial_cluster.len() {
            true => Ok(()),
            false => Err(ConfigError::OnlyWitnesses),
        }
    }
}

pub(super) fn join(urls: &BTreeSet<Url>) -> String {
    let texts: Vec<String> = urls.iter().map(Url::to_string).collect();
    texts.join(",")
}

const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(50);
