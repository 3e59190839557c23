//! The flags that select the cluster for `quorate credentials` and `quorate secret`.

use super::survey::Survey;
use crate::selection::{self, Candidate};
use anyhow::{Context, ensure};
use clap::Args;
use quorate_ctl::admin::Admin;
use quorate_ctl::credentials::{self, Credentials};
use quorate_ctl::list;
use quorate_operations::cluster_file::{self, ClusterFile};
use quorate_operations::terminal::output::shell_word;
use std::path::{Path, PathBuf};

/// The flags of commands that need the cluster secret. They do not connect with the administrator's credentials, so
/// they still work after those have expired, or were retired or revoked.
#[derive(Args)]
pub(crate) struct SecretFlags {
    /// Cluster file written by `quorate init` [default: ./cluster.conf, or else the installed cluster file]
    #[arg(long, value_name = "FILE", env = "QUORATE_CLUSTER_FILE")]
    cluster_file: Option<PathBuf>,
    /// Comma-separated list of client endpoints to use instead of those in the file
    #[arg(long, value_name = "LIST")]
    endpoints: Vec<String>,
}

/// The flags of commands that only need the root role.
#[derive(Args)]
pub(super) struct AdminFlags {
    #[command(flatten)]
    secret: SecretFlags,
    /// Credentials file of an administrator, to use if there is no cluster file
    #[arg(long, value_name = "FILE", env = credentials::VARIABLE)]
    credentials: Option<PathBuf>,
}

/// A client for a cluster.
pub(crate) struct Session {
    /// The file that the credentials came from.
    pub(crate) file: PathBuf,
    pub(super) credentials: Credentials,
    pub(super) admin: Admin,
}

impl SecretFlags {
    pub(crate) fn open(&self) -> anyhow::Result<(Session, ClusterFile)> {
        let path = selection::cluster_file_path(self.cluster_file.as_deref())
            .context("found no cluster.conf in this directory; pass the cluster file with --cluster-file")?;
        let file = ClusterFile::read(&path)?;
        if !self.names_cluster() {
            selection::check_cluster_file(&path, &file)?;
        }
        let session = self.session(&path, Credentials::for_operator(&file)?)?;
        Ok((session, file))
    }

    /// Returns the flags that a suggested command needs to select the same cluster, each with a leading space.
    pub(crate) fn to_arguments(&self) -> String {
        let mut text = String::new();
        if let Some(path) = &self.cluster_file {
            text += &format!(" --cluster-file {}", shell_word(&path.to_string_lossy()));
        }
        if !self.endpoints.is_empty() {
            text += &format!(" --endpoints {}", shell_word(&self.endpoints.join(",")));
        }
        text
    }

    pub(super) fn has_endpoints(&self) -> bool {
        !self.endpoints.is_empty()
    }

    fn names_cluster(&self) -> bool {
        let file = self.cluster_file.as_deref();
        file.is_some_and(|path| !selection::is_cluster_file_variable(path)) || !self.endpoints.is_empty()
    }

    fn session(&self, file: &Path, mut credentials: Credentials) -> anyhow::Result<Session> {
        if !self.endpoints.is_empty() {
            let urls = list::urls(&self.endpoints);
            credentials.endpoints = urls.iter().map(|url| https_url(url)).collect::<Result<_, _>>()?;
        }
        Ok(Session {
            file: file.to_owned(),
            admin: Admin::new(file, crate::start::with_local_routes(file, credentials.clone()))?,
            credentials,
        })
    }
}

impl AdminFlags {
    pub(super) fn open(&self) -> anyhow::Result<Session> {
        let Some(path) = &self.credentials else {
            return Ok(self.secret.open()?.0);
        };
        let mut credentials = Credentials::read(path)?;
        if self.secret.cluster_file.is_none() && !Path::new(cluster_file::FILE_NAME).exists() {
            if self.secret.endpoints.is_empty()
                && let Some(urls) = selection::named_endpoints()
            {
                credentials.endpoints = urls.iter().map(|url| https_url(url)).collect::<Result<_, _>>()?;
            }
            return self.secret.session(path, credentials);
        }

        // A forgotten variable must not select another cluster than `issue` would. The credentials only identify
        // the cluster here, so they may have expired.
        let (session, file) = self.secret.open()?;
        let issuer = credentials
            .certificate()
            .and_then(|certificate| certificate.secret_stage());
        // A restored copy has the same secret.
        let has_endpoints = self.secret.names_cluster()
            || Candidate::of_file(&session.file, &file).serves_any(&credentials.endpoints);
        ensure!(
            has_endpoints && issuer.is_some_and(|stage| stage.id == file.secret.stage().id),
            "{} and {} belong to different clusters; unset --credentials (QUORATE_CREDENTIALS) to use the cluster \
             file, or run the command in another directory and without --cluster-file (QUORATE_CLUSTER_FILE)",
            path.display(),
            session.file.display()
        );
        Ok(session)
    }
}

impl Session {
    pub(crate) async fn survey(&self) -> anyhow::Result<Survey> {
        let answers = self.admin.views().await.with_context(|| {
            format!(
                "the cluster does not accept {}, which may be outdated or from another cluster",
                self.file.display()
            )
        })?;
        Survey::from_answers(&answers)
    }
}

fn https_url(endpoint: &str) -> anyhow::Result<String> {
    let address = endpoint.strip_prefix("https://").unwrap_or(endpoint);
    ensure!(
        !address.contains("://") && !address.contains('@'),
        "each endpoint in --endpoints must be HOST:PORT or https://HOST:PORT"
    );
    Ok(format!("https://{address}"))
}
