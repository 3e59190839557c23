//! The credentials directory: the credentials file, and the same data as PEM files for etcd's clients.

use super::{Credentials, FILE_NAME, read_bounded};
use anyhow::{Context, ensure};
use quorate_tls::{PeerCertificate, SecretId, decode_text, replace_shared_file};
use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

impl Credentials {
    /// Checks that [`Self::write_directory`] would replace only earlier credentials of the same user and cluster.
    ///
    /// # Errors
    /// If it would replace any other file, or if the directory is unreadable.
    pub fn check_directory(&self, directory: &Path) -> anyhow::Result<()> {
        let read = |name| existing_text(&directory.join(name));
        let own = owner(&self.pem.certificate).context("the client certificate is malformed")?;
        let is_own = |certificate: &str| owner(certificate).as_ref() == Some(&own);
        let certificate = read(CERTIFICATE)?.filter(|text| is_own(text));
        let earlier = read(FILE_NAME)?.and_then(|text| Self::parse(text.as_bytes()).ok());
        let earlier = earlier
            .map(|earlier| earlier.pem)
            .filter(|pem| is_own(&pem.certificate));

        // The certificate is written first and the credentials file last. If they differ, a write was interrupted,
        // and the other two files may be from either version.
        let was_interrupted = certificate
            .as_ref()
            .is_some_and(|text| earlier.as_ref().is_none_or(|pem| pem.certificate != *text));
        for name in [FILE_NAME, CERTIFICATE, KEY, AUTHORITY] {
            let Some(text) = read(name)? else { continue };
            let is_replaceable = match name {
                FILE_NAME => earlier.is_some(),
                CERTIFICATE => certificate.is_some(),
                _ => {
                    was_interrupted
                        || earlier
                            .as_ref()
                            .is_some_and(|pem| pem.key == text || pem.authority == text)
                }
            };
            ensure!(
                is_replaceable,
                "{} already exists, and was not issued to user {:?} of this cluster; move it away, or choose \
                 another --output-dir",
                directory.join(name).display(),
                own.0
            );
        }
        Ok(())
    }

    /// Writes the four files, each atomically. New files and directories are accessible only to their owner.
    /// Existing files keep their readers, because a client that lost access would fail at its next restart.
    ///
    /// # Errors
    /// If [`Self::check_directory`] fails, or a file cannot be written.
    pub fn write_directory(&self, directory: &Path) -> anyhow::Result<()> {
        self.check_directory(directory)?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.with_context(|| format!("cannot create {}", directory.display()))?;
        for (name, text) in [
            (CERTIFICATE, &self.pem.certificate),
            (KEY, &self.pem.key),
            (AUTHORITY, &self.pem.authority),
            (FILE_NAME, &self.to_text()),
        ] {
            replace(&directory.join(name), text)?;
        }
        Ok(())
    }
}

/// Replaces a file, and keeps its access control list and its security label.
#[cfg(target_os = "linux")]
fn replace(file: &Path, text: &str) -> anyhow::Result<()> {
    use rustix::fs::{XattrFlags, getxattr, setxattr};

    let read = |name: &str| {
        // This is the kernel's limit for an attribute.
        let mut value = vec![0; 64 << 10];
        let length = getxattr(file, name, &mut value[..]).ok()?;
        value.truncate(length);
        Some(value)
    };
    let attributes = ["system.posix_acl_access", "security.selinux"].map(|name| (name, read(name)));
    replace_shared_file(file, text)?;
    for (name, earlier) in attributes {
        if let Some(value) = earlier.filter(|value| read(name).as_ref() != Some(value)) {
            setxattr(file, name, &value, XattrFlags::empty())
                .with_context(|| format!("cannot restore the attribute {name} of {}", file.display()))?;
        }
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn replace(file: &Path, text: &str) -> anyhow::Result<()> {
    Ok(replace_shared_file(file, text)?)
}

/// Returns the user and cluster of a certificate. Neither depends on its expiry or on the secret's generation.
fn owner(certificate: &str) -> Option<(String, SecretId)> {
    let certificate = PeerCertificate::from_pem(certificate)?;
    Some((certificate.common_name()?, certificate.secret_stage()?.id))
}

/// Returns a file's text with Unix line endings, or `None` if nothing exists at the path.
fn existing_text(file: &Path) -> anyhow::Result<Option<String>> {
    let unreadable = || format!("cannot read {}", file.display());
    match fs::symlink_metadata(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        found => found.with_context(unreadable)?,
    };
    ensure!(
        file.is_file(),
        "{} is not a regular file; choose another --output-dir",
        file.display()
    );
    let bytes = read_bounded(file).with_context(unreadable)?;
    Ok(Some(decode_text(&bytes).replace('\r', "")))
}

const AUTHORITY: &str = "ca.pem";
const CERTIFICATE: &str = "client.pem";
const KEY: &str = "client-key.pem";
