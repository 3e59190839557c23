//! The flags by which clients on a command line reach a cluster.

use crate::credentials::{Credentials, Source};
use crate::endpoint::{Target, TlsFlags, targets};
use crate::login::LoginFlags;
use clap::Args;
use quorate_tls::KeyPairFiles;
use std::path::Path;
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

    /// The flags with which the holder of a cluster file connects.
    ///
    /// # Errors
    ///
    /// If the file is unreadable or invalid.
    #[doc(hidden)]
    pub fn with_cluster_file(path: &Path) -> anyhow::Result<Self> {
        Ok(Self::with_credentials(Source::loaded(
            path,
            Credentials::read(path)?,
        )))
    }

    /// The flags that accept any server certificate. Use them only for requests that contain no secret.
    #[doc(hidden)]
    pub fn unverified(client: Option<&KeyPairFiles>) -> Self {
        Self {
            endpoints: Vec::new(),
            login: LoginFlags::default(),
            tls: TlsFlags {
                cert: client.map(|pair| pair.cert_file.clone()),
                key: client.map(|pair| pair.key_file.clone()),
                insecure_skip_tls_verify: true,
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
