//! Issues certificates for members, clients and operators from a cluster secret.
//!
//! The newest generation signs every certificate. Each certificate is backdated, so that hosts with slow clocks
//! accept it.

use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DnType, IsCa, KeyUsagePurpose, SanType, SerialNumber, date_time_ymd};

use super::authority::{Port, common_parameters, generate_key};
use super::{CertificateRecord, ClusterSecret, SecretError, random};
use crate::certificate::PeerCertificate;

/// The only name in a peer certificate. Whoever has the secret can act as any member, so an address would prove
/// nothing.
pub const PEER_NAME: &str = "peer.quorate.invalid";

/// The PEM texts that one end of a mutual TLS connection needs.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("PemCredentials(..)")]
pub struct PemCredentials {
    /// The CA bundle for verifying the other end.
    pub authority: String,
    /// The certificate, followed by any intermediate certificates.
    pub certificate: String,
    /// The certificate's private key.
    pub key: String,
}

/// The purpose of a member's certificate.
#[derive(Debug)]
pub(crate) enum MemberRole {
    /// Accepting and dialing peer connections.
    Peer,
    /// Serving clients on loopback and on these hosts.
    Server(Vec<String>),
}

impl ClusterSecret {
    /// Issues a client certificate with `user` as its common name.
    ///
    /// The credentials trust only the newest generation. They outlive a rotation in progress, and a retired secret
    /// must not be able to impersonate a member to the client.
    ///
    /// # Errors
    /// If the name does not have 1 to 64 characters, or the lifetime is not between 1 second and 100 years.
    pub fn issue_client(
        &self,
        user: &str,
        valid_for: Duration,
    ) -> Result<(PemCredentials, CertificateRecord), SecretError> {
        let has_valid_length = (1..=MAX_COMMON_NAME).contains(&user.chars().count());
        if !has_valid_length || user.contains(char::is_control) {
            return Err(SecretError::UserName);
        }
        if !(Duration::from_secs(1)..=MAX_LIFETIME).contains(&valid_for) {
            return Err(SecretError::Lifetime);
        }
        let mut leaf = self.leaf(user, SystemTime::now(), valid_for)?;
        leaf.extended_key_usages = vec![ClientAuth];
        let credentials = self.sign(Port::Client, &leaf)?;
        let record = PeerCertificate::from_pem(&credentials.certificate).and_then(|it| it.record());
        let record = record.ok_or_else(|| SecretError::generate("the new certificate cannot be parsed"))?;
        Ok((credentials, record))
    }

    /// Issues a 30-day client certificate of `root` that proves possession of the secret. It works with members at
    /// the same or an adjacent stage. Only a rotation revokes it, so keep it in memory.
    ///
    /// # Errors
    /// If the key cannot be generated.
    pub fn issue_operator(&self) -> Result<PemCredentials, SecretError> {
        let mut leaf = self.leaf("root", SystemTime::now(), OPERATOR_LIFETIME)?;
        leaf.distinguished_name
            .push(DnType::OrganizationName, OPERATOR_ORGANIZATION);
        leaf.extended_key_usages = vec![ClientAuth];
        self.sign_for_adjacent_stages(Port::Client, &leaf)
    }

    pub(super) fn issue_member(
        &self,
        role: &MemberRole,
        now: SystemTime,
    ) -> Result<PemCredentials, SecretError> {
        match role {
            MemberRole::Peer => {
                let mut leaf = self.leaf(PEER_NAME, now, MEMBER_LIFETIME)?;
                leaf.subject_alt_names = vec![alternative_name(PEER_NAME)?];
                leaf.extended_key_usages = vec![ServerAuth, ClientAuth];
                self.sign_for_adjacent_stages(Port::Peer, &leaf)
            }
            MemberRole::Server(hosts) => {
                let mut leaf = self.leaf("Quorate member", now, MEMBER_LIFETIME)?;
                for host in hosts.iter().map(String::as_str).chain(LOOPBACK) {
                    let name = alternative_name(host)?;
                    if !leaf.subject_alt_names.contains(&name) {
                        leaf.subject_alt_names.push(name);
                    }
                }
                leaf.extended_key_usages = vec![ServerAuth];
                self.sign_for_adjacent_stages(Port::Client, &leaf)
            }
        }
    }

    fn leaf(
        &self,
        name: &str,
        now: SystemTime,
        lifetime: Duration,
    ) -> Result<CertificateParams, SecretError> {
        let mut serial: [u8; 12] = random()?;
        // Fixing the top two bits gives every serial number the same length in DER and in hexadecimal.
        serial[0] = (serial[0] & 0x3f) | 0x40;

        let epoch = date_time_ymd(1970, 1, 1);
        let now = since_epoch(now).min(MAX_CLOCK);
        let mut leaf = common_parameters(self.stage(), name);
        leaf.serial_number = Some(SerialNumber::from_slice(&serial));
        leaf.is_ca = IsCa::ExplicitNoCa;
        leaf.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        leaf.not_before = epoch + now.saturating_sub(BACKDATING);
        leaf.not_after = epoch + now + lifetime;
        Ok(leaf)
    }

    fn sign(&self, port: Port, leaf: &CertificateParams) -> Result<PemCredentials, SecretError> {
        let authority = self.current.authority(port);
        let key = generate_key()?;
        Ok(PemCredentials {
            authority: authority.pem(),
            certificate: authority.sign(leaf, &key)?,
            key: key.serialize_pem(),
        })
    }

    /// During a rotation, the credentials trust both CAs and have a chain that leads to either.
    fn sign_for_adjacent_stages(
        &self,
        port: Port,
        leaf: &CertificateParams,
    ) -> Result<PemCredentials, SecretError> {
        let mut credentials = self.sign(port, leaf)?;
        if let Some(previous) = &self.previous {
            let previous = previous.authority(port);
            credentials.authority += &previous.pem();
            credentials.certificate += &previous.cross_sign(self.current.authority(port))?;
        }
        Ok(credentials)
    }
}

fn alternative_name(host: &str) -> Result<SanType, SecretError> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse() {
        return Ok(SanType::IpAddress(address));
    }
    let name = host.trim_end_matches('.').try_into();
    name.map(SanType::DnsName).map_err(|_| {
        SecretError::generate(format!(
            "the host name {host:?} is not ASCII: use its Punycode form"
        ))
    })
}

pub(super) fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

pub(super) const fn days(count: u64) -> Duration {
    Duration::from_secs(count * 24 * 60 * 60)
}

/// Marks an operator certificate. The caller of `issue_client` controls only the common name.
pub(crate) const OPERATOR_ORGANIZATION: &str = "Quorate operator";
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// The limit of RFC 5280.
const MAX_COMMON_NAME: usize = 64;
const BACKDATING: Duration = days(7);
const MEMBER_LIFETIME: Duration = days(90);
const OPERATOR_LIFETIME: Duration = days(30);
const MAX_LIFETIME: Duration = days(36_525);
/// Keeps dates within the four-digit years of X.509, beyond which date arithmetic panics.
const MAX_CLOCK: Duration = days(7000 * 365);
