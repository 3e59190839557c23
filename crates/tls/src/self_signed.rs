//! Self-signed certificates. They only keep data from being read on the way, and prove nothing about the other
//! end. Certificates from an [`Issuer`] also prove who the other end is.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::SystemTime;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};

use crate::certificate::is_for;
use crate::files::{KeyPairFiles, TlsError, certificates, io_error, read};

/// Creates a self-signed certificate for `hosts` (names or addresses) in `directory`, which is created if
/// necessary.
///
/// An earlier certificate for the same hosts is used again. Only the user of this process can read the key.
///
/// # Errors
/// If the certificate cannot be created or written.
pub fn self_signed(directory: &Path, name: &str, hosts: &[String]) -> Result<KeyPairFiles, TlsError> {
    let pair = self_signed_files(directory, name);
    if is_good(&pair, hosts) {
        return Ok(pair);
    }
    let (certificate, key) = generate(hosts).map_err(|error| TlsError::Generate(error.to_string()))?;
    let mut builder = fs::DirBuilder::new();
    let made = builder.recursive(true).mode(0o700).create(directory);
    made.map_err(|source| io_error(directory, source))?;
    write(&pair.key_file, &key, 0o600)?;
    write(&pair.cert_file, &certificate, 0o644)?;
    Ok(pair)
}

/// Returns the paths that [`self_signed`] uses, without creating the files.
#[must_use]
pub fn self_signed_files(directory: &Path, name: &str) -> KeyPairFiles {
    KeyPairFiles {
        cert_file: directory.join(format!("{name}-cert.pem")),
        key_file: directory.join(format!("{name}-key.pem")),
    }
}

/// True if there is a certificate for these hosts, and a key.
fn is_good(pair: &KeyPairFiles, hosts: &[String]) -> bool {
    let chain = read(&pair.cert_file).and_then(|bytes| certificates(&pair.cert_file, &bytes));
    let Ok(chain) = chain else { return false };
    pair.key_file.exists() && hosts.iter().all(|host| is_for(&chain[0], host))
}

/// A new authority, whose key is only in memory.
pub struct Issuer(rcgen::CertifiedIssuer<'static, KeyPair>);

impl Issuer {
    /// Creates an authority with this common name.
    ///
    /// # Errors
    /// If no key can be made.
    pub fn new(name: &str) -> Result<Self, rcgen::Error> {
        let mut params = describe(DnType::CommonName, name, &[])?;
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
        rcgen::CertifiedIssuer::self_signed(params, generate_key()?).map(Self)
    }

    /// The authority's own certificate, in PEM form.
    pub fn certificate(&self) -> String {
        self.0.pem()
    }

    /// Creates a certificate with this common name for these hosts, and its key, in PEM form.
    ///
    /// # Errors
    /// If a host cannot be in a certificate.
    pub fn issue(&self, name: &str, hosts: &[String]) -> Result<(String, String), rcgen::Error> {
        let mut params = describe(DnType::CommonName, name, hosts)?;
        let key = generate_key()?;
        params.use_authority_key_identifier_extension = true;
        Ok((params.signed_by(&key, &self.0)?.pem(), key.serialize_pem()))
    }
}

/// Creates a key on the P-256 curve. rcgen's default, P-384, makes handshakes slower and cannot sign ES256 tokens.
pub(crate) fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Creates a certificate and its key, in PEM form.
fn generate(hosts: &[String]) -> Result<(String, String), rcgen::Error> {
    let key = generate_key()?;
    let certificate = describe(DnType::OrganizationName, "quorate", hosts)?.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn describe(kind: DnType, name: &str, hosts: &[String]) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(kind, name);
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let year = this_year();
    params.not_before = date_time_ymd(year - 1, 1, 1);
    params.not_after = date_time_ymd(year + VALID_YEARS, 1, 1);
    Ok(params)
}

fn this_year() -> i32 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let years = since.map_or(0, |since| since.as_secs() / SECONDS_PER_YEAR);
    1970 + i32::try_from(years).unwrap_or(0)
}

/// Writes a file completely, or not at all.
fn write(file: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let draft = file.with_extension("new");
    let written = || -> io::Result<()> {
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let mut opened = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&draft)?;
        opened.write_all(text.as_bytes())?;
        opened.sync_all()?;
        fs::rename(&draft, file)
    };
    written().map_err(|source| io_error(file, source))
}

const VALID_YEARS: i32 = 10;
const SECONDS_PER_YEAR: u64 = 31_556_952;
