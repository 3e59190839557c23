//! TLS for Quorate: certificates, keys and trust from files, and the handshakes made with them.
//!
//! - [`Acceptor`] is the listening end, [`Connector`] the dialing one. Both use TLS 1.2 and 1.3 only.
//! - Files are checked when an end is opened, and every error names its file. A [`Connector`] reads them again for each
//!   handshake, and an [`Acceptor`] in [`Acceptor::keep_fresh`]. Valid changes apply to later handshakes; invalid ones
//!   are logged, and the previous contents stay in use.
//! - Instead of reading certificates, an end can issue and renew its own from a [`ClusterSecret`].
//! - An open connection can be checked against changed files by its [`CertificateWatch`].
//! - No session is resumed: a resumed session would skip the checks of the certificate.
//! - A handshake has a deadline. The other end is identified by its own certificate ([`PeerCertificate`]), not by
//!   those of its authorities.
//! - Nothing that another end or a file contains causes a panic, and no message repeats the contents of a file.
//!
//! The crate knows nothing of consensus, etcd or HTTP. It checks revocation by lists in files only, and asks no
//! server about a certificate.

mod accept;
mod admit;
mod certificate;
mod connect;
mod files;
mod handshake;
mod mismatch;
mod pem;
mod private_file;
mod profile;
mod redact;
mod refusal;
mod reloaded;
mod secret;
mod self_signed;
mod stream;
mod terms;
#[cfg(feature = "testing")]
pub mod testing;
mod text;
mod trusted;
mod usable;
mod validity;
mod watch;

pub use accept::{Acceptor, Clients, starts_with_tls};
pub use certificate::{PeerCertificate, ShownChain};
pub use connect::{BlockingStream, Connector, Trust};
pub use files::{KeyPairFiles, TlsError};
pub use handshake::HandshakeError;
pub use pem::unreadable_pem;
pub use private_file::{create_private_file, replace_private_file, replace_shared_file};
#[doc(hidden)]
pub use profile::ServerProfile;
pub use redact::{contains_key_material, without_secrets};
pub use refusal::Refusal;
pub use secret::{
    CertificateRecord, ClusterSecret, PEER_NAME, PemCredentials, SecretError, SecretFile, SecretId,
    SecretStage,
};
pub use self_signed::{Issuer, self_signed, self_signed_files};
pub use stream::Stream;
pub use terms::{Allowed, Policy, PolicyError, Protocol, Suite, Version};
pub use text::decode_text;
pub use validity::Validity;
pub use watch::CertificateWatch;
