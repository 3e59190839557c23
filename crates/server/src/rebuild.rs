//! Builds a new single-member cluster from a stopped member's data, for a recovery.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use quorate::members::MemberKind;
use quorate::recovery::{Builder, CorruptSource, Peer, Site};
use quorate::storage::OfflineError;
use quorate_backup::{Entries, Losses, OfflineState, OfflineStateError};

use crate::config::{ClusterState, InitialCluster, ServerConfig};
use crate::restore::AccessRule;

/// Returns the function with which a recovery builds a new cluster on behalf of this stopped member.
pub fn cluster_builder(member: ServerConfig) -> Builder {
    Arc::new(move |job| {
        let member = member.clone().new_cluster_in(&job.into)?;
        let access = AccessRule::of_context(&job.context)?;
        rebuild(&job.from, &member, job.highest_revision, &access)
    })
}

/// Writes the data directory of `member`, with the state in `from` and a revision far above `revision_floor`.
///
/// # Errors
/// If `from` is in use or cannot be read completely, or the new directory cannot be written.
pub fn rebuild(
    from: &Path,
    member: &ServerConfig,
    revision_floor: u64,
    access: &AccessRule,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut state = match OfflineState::load(from, Entries::All, Losses::Refused) {
        Err(error) if is_corruption(&error) => return Err(CorruptSource(error.to_string()).into()),
        loaded => loaded?,
    };
    state.set_access(access.apply(state.access()));
    Ok(crate::restore::recover(state, member, revision_floor)?)
}

fn is_corruption(error: &OfflineStateError) -> bool {
    if let OfflineStateError::Directory(OfflineError::Storage(cause)) = error {
        return cause.damage().is_some();
    }
    matches!(error, OfflineStateError::Incomplete { .. })
}

impl ServerConfig {
    /// Returns the members in `initial_cluster`, and this member at the address that it advertises.
    pub fn initial_peers(&self) -> BTreeMap<String, Peer> {
        let listed = self
            .initial_cluster
            .iter()
            .map(|(name, urls)| (name.to_owned(), urls.first()));
        let own = (self.name.clone(), self.initial_advertise_peer_urls.first());
        let peers = listed.chain([own]).filter_map(|(name, url)| {
            let kind = if self.initial_witnesses.contains(&name) {
                MemberKind::Witness
            } else {
                MemberKind::Full
            };
            Some((
                name,
                Peer {
                    address: url?.authority(),
                    kind,
                    site: Site::Primary,
                },
            ))
        });
        peers.collect()
    }

    /// Returns the settings of a new cluster in `data_dir`, whose only member is this one. The token is random, so that
    /// no two recoveries produce the same IDs.
    ///
    /// # Errors
    /// If the operating system provides no random numbers.
    pub fn new_cluster_in(self, data_dir: &Path) -> Result<Self, quorate::StartError> {
        let token =
            getrandom::u64().map_err(|error| quorate::StartError::System(std::io::Error::other(error)))?;
        Ok(Self {
            data_dir: data_dir.to_owned(),
            initial_cluster_token: token.to_string(),
            ..self.alone()
        })
    }

    /// Removes all other members from the initial cluster.
    pub(crate) fn alone(mut self) -> Self {
        self.initial_cluster = InitialCluster::default();
        for url in &self.initial_advertise_peer_urls {
            self.initial_cluster.insert(&self.name, url.clone());
        }
        self.initial_cluster_state = ClusterState::New;
        self.initial_witnesses.clear();
        self
    }
}
