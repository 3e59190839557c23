//! The flags by which clients on a command line reach a cluster.

use crate::credentials::Source;
use crate::endpoint::{Target, TlsFlags, targets};
use crate::login::LoginFlags;
use clap::Args;
use tonic::transport::Endpoint;

/// The endpoints of a cluster, with the login and the TLS settings for them.
#[derive(Args, Clone)]
pub struct ClusterFlags {
    /// Comma-separated list of client endpoints to connect to [default: those in --credentials, or 127.0.0.1:2379]
    #[arg(long, value_name = "LIST", env = "ETCDCTL_ENDPOINTS")]
    endpoints: Vec<String>,
    /// The login.
    #[command(flatten)]
    pub login: LoginFlags,
    /// The TLS settings.
    #[command(flatten)]
    pub tls: TlsFlags,
}

impl ClusterFlags {
    /// The flags that consist of `--credentials` alone.
    pub(crate) fn with_credentials(source: Source) -> Self {
        Self {
            endpoints: Vec::new(),
            login: LoginFlags::default(),
            tls: TlsFlags {
                credentials: Some(source),
                ..TlsFlags::default()
            },
        }
    }

    /// True if `--credentials` is set, which implies that the cluster has a cluster file.
    pub fn has_credentials_file(&self) -> bool {
        self.tls.source().is_some()
    }

    /// The same login and TLS settings for other endpoints.
    #[must_use]
    pub fn at(&self, endpoints: &[String]) -> Self {
        Self {
            endpoints: endpoints.to_vec(),
            ..self.clone()
        }
    }

    /// The endpoints, as they were given or as the credentials file lists them.
    pub fn endpoints(&self) -> Vec<String> {
        self.tls.endpoints(&self.endpoints)
    }

    /// The endpoints, each set up by `change`.
    ///
    /// # Errors
    ///
    /// If one of them is not an endpoint, or the certificates cannot be used.
    pub fn targets(&self, change: impl Fn(Endpoint) -> Endpoint) -> anyhow::Result<Vec<Target>> {
        let mut targets = targets(&self.endpoints(), &self.tls, change)?;
        for target in &mut targets {
            target.logs_in = self.login.has_user();
        }
        Ok(targets)
    }
}
