//! The initial members of a cluster, and settings about membership.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use super::error::ConfigError;
use crate::url::{Scheme, Url};

/// The state of the cluster that the member starts in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// A new cluster. All members start with empty directories.
    New,
    /// An existing cluster. The member either finds its data, or was added and has an empty directory.
    Existing,
}

/// The rule by which a learner becomes a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LearnerPromotion {
    /// The learner is promoted as soon as it has caught up.
    Automatic,
    /// An operator promotes the learner.
    ByHand,
}

impl FromStr for ClusterState {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<ClusterState, ConfigError> {
        match text {
            "new" => Ok(ClusterState::New),
            "existing" => Ok(ClusterState::Existing),
            _ => Err(ConfigError::ClusterState(text.to_owned())),
        }
    }
}

/// The members of a cluster by name, each with its peer URLs.
///
/// It has the format of etcd's flag: `a=http://10.0.0.1:2380,b=http://10.0.0.2:2380`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialCluster(BTreeMap<String, BTreeSet<Url>>);

impl InitialCluster {
    /// Adds a peer URL of a member.
    pub fn insert(&mut self, name: impl Into<String>, url: Url) {
        self.0.entry(name.into()).or_default().insert(url);
    }

    /// The peer URLs of a member.
    pub fn urls(&self, name: &str) -> Option<&BTreeSet<Url>> {
        self.0.get(name)
    }

    /// The listed peer URLs of a member, if they resolve to the same addresses as `urls`. This accepts a host
    /// name in one list and its address in the other.
    pub fn listed_as(&self, name: &str, urls: &[Url]) -> Option<Vec<Url>> {
        let listed = self.urls(name)?;
        let resolve_all = |urls: &mut dyn Iterator<Item = &Url>| -> Option<BTreeSet<(Scheme, SocketAddr)>> {
            urls.map(|url| Some((url.scheme(), url.resolve().ok()?)))
                .collect()
        };
        // Resolving host names can take long or fail, so the texts are compared first.
        let is_same = urls.iter().all(|url| listed.contains(url)) && urls.len() == listed.len()
            || resolve_all(&mut listed.iter())? == resolve_all(&mut urls.iter())?;
        is_same.then(|| listed.iter().cloned().collect())
    }

    /// The number of members.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The members and their URLs, in the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &BTreeSet<Url>)> {
        self.0.iter().map(|(name, urls)| (name.as_str(), urls))
    }
}

impl FromStr for InitialCluster {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<InitialCluster, ConfigError> {
        let mut cluster = InitialCluster::default();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, url) = part
                .split_once('=')
                .map(|(name, url)| (name.trim(), url.trim()))
                .filter(|(name, _)| !name.is_empty())
                .ok_or_else(|| ConfigError::ClusterForm(part.to_owned()))?;
            cluster.insert(name, url.parse()?);
        }
        Ok(cluster)
    }
}

impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts: Vec<String> = self
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
            .collect();
        f.write_str(&parts.join(","))
    }
}
