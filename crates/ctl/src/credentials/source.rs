//! The value of `--credentials`.

use super::renewal::Renewal;
use super::{Credentials, format_expiry, unix_now};
use anyhow::{anyhow, bail};
use quorate_operations::terminal::output::shell_word;
use quorate_tls::Connector;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// A credentials file that is read on first use. It can be a pipe, because only a regular file is read again.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    path: PathBuf,
    contents: Arc<OnceLock<Result<Credentials, String>>>,
    renewal: Arc<OnceLock<Arc<Renewal>>>,
}

impl From<OsString> for Source {
    fn from(path: OsString) -> Self {
        Self {
            path: path.into(),
            contents: Arc::default(),
            renewal: Arc::default(),
        }
    }
}

impl Source {
    /// Wraps credentials that were already read from `path`.
    pub(crate) fn loaded(path: &Path, credentials: Credentials) -> Self {
        Self {
            path: path.to_owned(),
            contents: Arc::new(OnceLock::from(Ok(credentials))),
            renewal: Arc::default(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn read(&self) -> anyhow::Result<&Credentials> {
        let read = || Credentials::read(&self.path).map_err(|error| format!("{error:#}"));
        self.contents
            .get_or_init(read)
            .as_ref()
            .map_err(|error| anyhow!("{error}"))
    }

    /// Returns a connector that offers `protocol`.
    pub(crate) fn connector(&self, protocol: &[u8]) -> anyhow::Result<Arc<Connector>> {
        // An expired certificate may have been renewed since the first connector was created.
        if self.renewal.get().is_none() {
            self.check_expiry(unix_now())?;
        }
        let renewal = self.renewal()?;
        let connector = Connector::from_supplier(&self.path, move || renewal.current(), &[protocol])?;
        Ok(Arc::new(connector))
    }

    /// All connectors share it, so one that is created later also sees an earlier change of the file.
    fn renewal(&self) -> anyhow::Result<Arc<Renewal>> {
        let credentials = self.read()?;
        let begin = || Arc::new(Renewal::new(&self.path, credentials.clone()));
        Ok(Arc::clone(self.renewal.get_or_init(begin)))
    }

    /// The server would report an expired certificate only as a TLS alert.
    pub(super) fn check_expiry(&self, now: i64) -> anyhow::Result<()> {
        if let Some(certificate) = self.read()?.certificate()
            && let Some(validity) = certificate.validity()
            && *validity.end() < now
        {
            bail!(
                "the credentials in {} expired at {}; renew them with `quorate credentials issue {} \
                 --output-dir DIR`",
                self.path.display(),
                format_expiry(*validity.end()),
                shell_word(&certificate.common_name().unwrap_or_default())
            );
        }
        Ok(())
    }
}
