//! Reads certificates, private keys and authorities from files.
//!
//! No error repeats the contents of a file, or a library's message about a key.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::VerifierBuilderError;
use rustls::sign::CertifiedKey;

use crate::certificate;
use crate::pem::{self, DER_SEQUENCE};
use crate::redact::without_secrets;
use crate::secret::{MemberRole, PemCredentials, Renewal, SecretError, SecretFile};
use crate::terms::Policy;
use crate::trusted::Trusted;
use crate::usable::{self, KEYS};

/// The paths of a PEM-encoded certificate chain and its PEM-encoded private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPairFiles {
    /// The file containing the leaf certificate, followed by any intermediate CA certificates.
    pub cert_file: PathBuf,
    /// The file containing the leaf certificate's private key. The key must not be encrypted.
    pub key_file: PathBuf,
}

impl KeyPairFiles {
    /// Returns `true` if the leaf certificate is valid for `host`, which is a DNS name or an IP address.
    ///
    /// # Errors
    /// Returns an error if the certificate file cannot be read or contains no certificate.
    pub fn is_for(&self, host: &str) -> Result<bool, TlsError> {
        let chain = certificates(&self.cert_file, &read(&self.cert_file)?)?;
        Ok(certificate::is_for(&chain[0], host))
    }

    /// Returns `true` if the leaf certificate may be used for client authentication.
    ///
    /// # Errors
    /// Returns an error if the certificate file cannot be read or contains no certificate.
    pub fn is_for_clients(&self) -> Result<bool, TlsError> {
        let chain = certificates(&self.cert_file, &read(&self.cert_file)?)?;
        Ok(certificate::is_for_clients(&chain[0]))
    }

    /// Returns `true` if the leaf certificate may be used for server authentication.
    ///
    /// # Errors
    /// Returns an error if the certificate file cannot be read or contains no certificate.
    pub fn is_for_servers(&self) -> Result<bool, TlsError> {
        let chain = certificates(&self.cert_file, &read(&self.cert_file)?)?;
        Ok(certificate::is_for_servers(&chain[0]))
    }
}

/// An error loading or generating a certificate, private key, CA bundle or certificate revocation list.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file cannot be read or written.
    #[error("{}: {source}", shown(file))]
    Read {
        /// The path of the file.
        file: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file exceeds the size limit for TLS files.
    #[error("{}: the file exceeds the size limit of {MAX_FILE_BYTES} bytes for TLS files", shown(.0))]
    TooLarge(PathBuf),
    /// A file contains no certificate.
    #[error("{}: no PEM-encoded certificate found", shown(.0))]
    NoCertificate(PathBuf),
    /// A file contains no certificate revocation list (CRL).
    #[error("{}: no certificate revocation list (CRL) found", shown(.0))]
    NoList(PathBuf),
    /// A file contains no private key.
    #[error("{}: no PEM-encoded private key found", shown(.0))]
    NoKey(PathBuf),
    /// The contents of a file are invalid.
    #[error("{}: {problem}", shown(file))]
    Malformed {
        /// The path of the file.
        file: PathBuf,
        /// A description of the problem.
        problem: String,
    },
    /// The private key does not match the certificate.
    #[error(
        "the private key in {} does not match the certificate in {}",
        shown(key_file),
        shown(cert_file)
    )]
    Mismatch {
        /// The path of the certificate file.
        cert_file: PathBuf,
        /// The path of the private key file.
        key_file: PathBuf,
    },
    /// A self-signed certificate could not be generated.
    #[error("cannot generate a self-signed certificate: {0}")]
    Generate(String),
    /// The cluster secret in a file cannot be used.
    #[error("{}: {problem}", shown(file))]
    Secret {
        /// The path of the file.
        file: PathBuf,
        /// The reason.
        problem: SecretError,
    },
    /// A file that must not be overwritten already exists.
    #[error("{}: the file already exists and will not be overwritten; choose another path", shown(.0))]
    Exists(PathBuf),
}

/// The files with the settings of one end.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) source: Source,
    pub(crate) pair: Option<KeyPairFiles>,
    pub(crate) authorities: Option<PathBuf>,
    /// Further demands on connections. They can name one more file, the list of revoked certificates.
    pub(crate) terms: Policy,
}

/// The origin of the certificate, key and CA bundle. Except with `Disk`, their paths appear only in messages.
#[derive(derive_more::Debug)]
pub(crate) enum Source {
    Disk,
    #[debug("Supplied")]
    Supplied(Box<dyn Fn() -> Result<PemCredentials, TlsError> + Send + Sync>),
    Secret(Renewal),
}

/// The bytes of the files.
#[derive(PartialEq, Eq)]
pub(crate) struct Contents {
    chain: Vec<u8>,
    key: Vec<u8>,
    authorities: Vec<u8>,
    revoked: Vec<u8>,
}

/// The certificates that an end shows, and their key.
pub(crate) struct Shown {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

impl Files {
    /// Settings whose certificate, key and CA bundle all derive from one file.
    pub(crate) fn derived_from(file: &Path, source: Source, terms: Policy) -> Files {
        let pair = KeyPairFiles {
            cert_file: file.to_owned(),
            key_file: file.to_owned(),
        };
        Files {
            source,
            pair: Some(pair),
            authorities: Some(file.to_owned()),
            terms,
        }
    }

    pub(crate) fn from_secret(file: &Path, role: MemberRole, terms: Policy) -> Result<Files, TlsError> {
        let source = Source::Secret(Renewal::open(file, role)?);
        Ok(Files::derived_from(file, source, terms))
    }

    pub(crate) fn secret(&self) -> Option<&SecretFile> {
        match &self.source {
            Source::Secret(renewal) => Some(&renewal.file),
            Source::Disk | Source::Supplied(_) => None,
        }
    }

    pub(crate) fn read(&self) -> Result<Contents, TlsError> {
        let credentials = match &self.source {
            Source::Disk => return self.read_from_disk(),
            Source::Supplied(supply) => supply()?,
            Source::Secret(renewal) => renewal.credentials(SystemTime::now())?,
        };
        Ok(Contents {
            chain: credentials.certificate.into_bytes(),
            key: credentials.key.into_bytes(),
            authorities: credentials.authority.into_bytes(),
            revoked: read_or_nothing(self.terms.revoked_file.as_ref())?,
        })
    }

    fn read_from_disk(&self) -> Result<Contents, TlsError> {
        let pair = self.pair.as_ref();
        Ok(Contents {
            chain: read_or_nothing(pair.map(|pair| &pair.cert_file))?,
            key: read_or_nothing(pair.map(|pair| &pair.key_file))?,
            authorities: read_or_nothing(self.authorities.as_ref())?,
            revoked: read_or_nothing(self.terms.revoked_file.as_ref())?,
        })
    }

    /// True if one of the paths leads to a pipe or a device, which can be read only once.
    pub(crate) fn has_pipe(&self) -> bool {
        let is_pipe = |path: &PathBuf| path.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir());
        self.paths().any(is_pipe)
    }

    /// The names of the files, for log lines.
    pub(crate) fn names(&self) -> String {
        let mut names: Vec<String> = self.paths().map(|file| file.display().to_string()).collect();
        names.dedup();
        names.join(", ")
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        let pair = self
            .pair
            .iter()
            .flat_map(|pair| [&pair.cert_file, &pair.key_file]);
        pair.chain(&self.authorities).chain(&self.terms.revoked_file)
    }

    /// The certificates that this end shows, if there are any.
    pub(crate) fn shown(&self, contents: &Contents) -> Result<Option<Shown>, TlsError> {
        let Some(KeyPairFiles { cert_file, key_file }) = &self.pair else {
            return Ok(None);
        };
        let provider = self.terms.protocol.provider();
        let chain = certificates(cert_file, &contents.chain)?;
        certificate::check_readable(cert_file, &chain[0])?;
        let known = &provider.signature_verification_algorithms;
        usable::check_leaf(&chain[0], known).map_err(|unusable| malformed(cert_file, unusable))?;
        let keys: Vec<PrivateKeyDer<'static>> = pem::items(key_file, &contents.key)?;
        let key = keys.into_iter().next();
        let key = key.ok_or_else(|| TlsError::NoKey(key_file.clone()))?;
        match provider.key_provider.load_private_key(key.clone_key()) {
            Ok(_) => Ok(Some(Shown { chain, key })),
            Err(_) => Err(malformed(
                key_file,
                format!("the private key is malformed or unsupported; the supported key types are {KEYS}"),
            )),
        }
    }

    /// The certificates in the file of authorities, if it can be read.
    pub(crate) fn listed_authorities(&self, contents: &Contents) -> Option<Vec<CertificateDer<'static>>> {
        certificates(self.authorities.as_ref()?, &contents.authorities).ok()
    }

    /// The trusted authorities, if there are any, and the same certificates as trusted ones themselves.
    pub(crate) fn authorities(
        &self,
        contents: &Contents,
    ) -> Result<Option<(RootCertStore, Trusted)>, TlsError> {
        let Some(file) = &self.authorities else {
            return Ok(None);
        };
        let trusted = Trusted {
            certificates: certificates(file, &contents.authorities)?,
            revoked: self.revoked(contents)?,
            known: self.terms.protocol.provider().signature_verification_algorithms,
        };
        let mut store = RootCertStore::empty();
        let mut unusable = Vec::new();
        for certificate in &trusted.certificates {
            certificate::check_readable(file, certificate)?;
            match usable::check_authority(certificate, &trusted.known) {
                Ok(()) => store
                    .add(certificate.clone())
                    .map_err(|error| malformed(file, error))?,
                Err(reason) => unusable.push(reason),
            }
        }
        match unusable.pop() {
            Some(reason) if store.is_empty() => Err(malformed(file, reason)),
            Some(reason) => {
                let file = file.display();
                tracing::warn!(
                    %file,
                    %reason,
                    "ignoring unusable CA certificate; certificates issued by this CA will be rejected"
                );
                Ok(Some((store, trusted)))
            }
            None => Ok(Some((store, trusted))),
        }
    }

    /// The lists of revoked certificates. At least one if a file is named.
    pub(crate) fn revoked(
        &self,
        contents: &Contents,
    ) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
        let Some(file) = &self.terms.revoked_file else {
            return Ok(Vec::new());
        };
        let bytes = contents.revoked.as_slice();
        let lists = match bytes.first() {
            Some(&DER_SEQUENCE) => vec![CertificateRevocationListDer::from(bytes.to_vec())],
            _ => pem::items(file, bytes)?,
        };
        match lists.is_empty() {
            true => Err(TlsError::NoList(file.clone())),
            false => Ok(lists),
        }
    }

    /// Adds the name of the invalid file to an error about the authorities or the revoked certificates.
    pub(crate) fn distrusted(&self, authorities: &Path, error: &VerifierBuilderError) -> TlsError {
        match (error, &self.terms.revoked_file) {
            (VerifierBuilderError::InvalidCrl(problem), Some(file)) => malformed(
                file,
                format!(
                    "invalid certificate revocation list: {problem:?} (an RFC 5280 version 2 CRL is \
                     required)"
                ),
            ),
            (other, _) => malformed(authorities, other),
        }
    }

    /// True if the key belongs to a later certificate in the file than the first.
    fn is_misplaced(&self, contents: &Contents) -> bool {
        let Ok(Some(Shown { chain, key })) = self.shown(contents) else {
            return false;
        };
        let key = self.terms.protocol.provider().key_provider.load_private_key(key);
        let others = chain.into_iter().skip(1).map(|certificate| vec![certificate]);
        key.is_ok_and(|key| {
            let mut pairs = others.map(|certificate| CertifiedKey::new(certificate, Arc::clone(&key)));
            pairs.any(|pair| pair.keys_match().is_ok())
        })
    }

    /// Adds the names of the files to an error about a chain and its key.
    pub(crate) fn explain(&self, contents: &Contents, error: &rustls::Error) -> TlsError {
        let pair = self.pair.clone();
        match (error, pair) {
            (rustls::Error::InconsistentKeys(_), Some(KeyPairFiles { cert_file, key_file })) => {
                match self.is_misplaced(contents) {
                    true => malformed(
                        &cert_file,
                        "the certificate that matches the private key must be first in the file: reorder \
                         the certificate chain",
                    ),
                    false => TlsError::Mismatch { cert_file, key_file },
                }
            }
            (other, Some(KeyPairFiles { cert_file, .. })) => malformed(&cert_file, other),
            (other, None) => TlsError::Generate(other.to_string()),
        }
    }
}

/// The certificates in a file, at least one.
pub(crate) fn certificates(file: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Vec<CertificateDer<'static>> = pem::items(file, bytes)?;
    match found.is_empty() {
        true => Err(TlsError::NoCertificate(file.to_owned())),
        false => Ok(found),
    }
}

pub(crate) fn malformed(file: &Path, problem: impl ToString) -> TlsError {
    let (file, problem) = (file.to_owned(), problem.to_string());
    TlsError::Malformed { file, problem }
}

pub(crate) fn io_error(file: &Path, source: io::Error) -> TlsError {
    let file = file.to_owned();
    TlsError::Read { file, source }
}

/// The name of a file in messages. Secrets are hidden: somebody may have given the text of a key instead of a
/// file's name.
fn shown(file: &Path) -> String {
    without_secrets(&file.display().to_string()).into_owned()
}

fn read_or_nothing(file: Option<&PathBuf>) -> Result<Vec<u8>, TlsError> {
    file.map_or_else(|| Ok(Vec::new()), |file| read(file))
}

pub(crate) fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|opened| opened.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    match read {
        Ok(length) if length as u64 > MAX_FILE_BYTES => Err(TlsError::TooLarge(file.to_owned())),
        Ok(_) => Ok(bytes),
        Err(source) => Err(io_error(file, source)),
    }
}

const MAX_FILE_BYTES: u64 = 8 << 20;
