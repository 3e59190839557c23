//! A member of a cluster that manages its members (`--members-file`).

use std::path::PathBuf;
use std::sync::Arc;

use quorate::Stopped;

use crate::{Server, ServerConfig, ServerProcess, StartError, StartOptions};

/// A [`ServerProcess`] with a members file.
pub struct ManagedServer(ServerProcess);

impl ManagedServer {
    /// The member `config.name` of the list in a file. The list replaces `initial_cluster`,
    /// `initial_advertise_peer_urls` and `initial_witnesses`. With [`Existing`](crate::ClusterState::Existing), the member
    /// never bootstraps an empty cluster.
    ///
    /// # Errors
    /// If the file cannot be read or parsed.
    pub fn new(
        config: ServerConfig,
        options: StartOptions,
        members_file: impl Into<PathBuf>,
    ) -> Result<ManagedServer, StartError> {
        ServerProcess::new(config, options, Some(members_file.into())).map(Self)
    }

    /// See [`ServerProcess::config`].
    pub fn config(&self) -> ServerConfig {
        self.0.config()
    }

    /// See [`ServerProcess::start`].
    pub async fn start(&self) -> Result<Server, StartError> {
        self.0.start().await
    }

    /// See [`ServerProcess::comes_back`].
    pub fn comes_back(&self, stopped: &Stopped) -> bool {
        self.0.comes_back(stopped)
    }

    /// See [`ServerProcess::waiting`].
    pub fn waiting(&self) -> Option<Arc<str>> {
        self.0.waiting()
    }
}
