//! The flags by which clients on a command line reach a cluster.

use crate::endpoint::{Target, TlsFlags, targets};
use crate::list;
use crate::login::LoginFlags;
use clap::Args;
use tonic::transport::Endpoint;

/// The endpoints of a cluster, with the login and the TLS settings for them.
#[derive(Args, Clone)]
pub struct ClusterFlags {
    /// Comma-separated list of client endpoints to connect to
    #[arg(
        long,
        value_name = "LIST",
        env = "ETCDCTL_ENDPOINTS",
        default_value = "127.0.0.1:2379"
    )]
    endpoints: Vec<String>,
    /// The login.
    #[command(flatten)]
    pub login: LoginFlags,
    /// The TLS settings.
    #[command(flatten)]
    pub tls: TlsFlags,
}

impl ClusterFlags {
    /// The same login and TLS settings for other endpoints.
    #[must_use]
    pub fn at(&self, endpoints: &[String]) -> Self {
        Self {
            endpoints: endpoints.to_vec(),
            ..self.clone()
        }
    }

    /// The endpoints, as they were given.
    pub fn endpoints(&self) -> Vec<String> {
        list::urls(&self.endpoints)
    }

    /// The endpoints, each set up by `change`.
    ///
    /// # Errors
    ///
    /// If one of them is not an endpoint, or the certificates cannot be used.
    pub fn targets(&self, change: impl Fn(Endpoint) -> Endpoint) -> anyhow::Result<Vec<Target>> {
        targets(&self.endpoints(), &self.tls, change)
    }
}
