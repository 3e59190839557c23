//! The cluster secret, from which members issue their own certificates.
//!
//! - Peers and clients have separate CAs, so a client certificate can never authenticate as a peer.
//! - A rotation has two steps, `rotate` and `retire`. Members at adjacent stages accept each other and can read each
//!   other's backups, so the file can be replaced on one machine at a time.
//! - Backup keys are never discarded, because earlier backups need them.
//! - No error or `Debug` output contains key material.

mod authority;
mod encoding;
mod error;
mod file;
mod issue;
mod record;
mod renewal;
mod stage;

use std::fmt;
use std::path::Path;

use authority::{Authority, Port};
pub(crate) use encoding::LINE_PREFIX;
pub use error::SecretError;
pub use file::SecretFile;
pub(crate) use issue::{MemberRole, OPERATOR_ORGANIZATION};
pub use issue::{PEER_NAME, PemCredentials};
pub use record::CertificateRecord;
pub(crate) use renewal::Renewal;
pub use stage::{SecretId, SecretStage};

use crate::files::{self, TlsError};
use crate::private_file::{create_private_file, replace_private_file};
use crate::terms::ring_provider;
use crate::text::decode_text;

/// The CA keys and backup keys of a cluster. Whoever has the secret can act as any member or client.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret {
    current: Generation,
    /// The generation that a rotation in progress is replacing.
    previous: Option<Generation>,
    /// The backup keys of retired generations, oldest first.
    retired_backup_keys: Vec<[u8; 32]>,
}

/// The keys that a rotation replaces together.
#[derive(Clone, PartialEq, Eq)]
struct Generation {
    /// The stage at which only this generation is trusted.
    stage: SecretStage,
    peer_authority: Authority,
    client_authority: Authority,
    backup_key: [u8; 32],
}

impl ClusterSecret {
    /// Generates the secret of a new cluster.
    ///
    /// # Errors
    /// If the operating system provides no randomness.
    pub fn generate() -> Result<Self, SecretError> {
        let id = SecretId(u64::from_be_bytes(random()?));
        Ok(Self {
            current: Generation::generate(id, 1)?,
            previous: None,
            retired_backup_keys: Vec::new(),
        })
    }

    /// Generates a secret and writes it to a new file with mode 0600.
    ///
    /// # Errors
    /// If the file exists or cannot be written.
    pub fn create(file: &Path) -> Result<Self, TlsError> {
        let secret = Self::generate().map_err(|problem| problem.in_file(file))?;
        create_private_file(file, &secret.to_text())?;
        Ok(secret)
    }

    /// Reads the secret from a file, which may also contain other text.
    ///
    /// # Errors
    /// If the file cannot be read, or does not contain exactly one intact secret.
    pub fn read(file: &Path) -> Result<Self, TlsError> {
        Self::parse(&files::read(file)?).map_err(|problem| problem.in_file(file))
    }

    /// Atomically replaces the secret in a file with this one, and keeps the file's other text.
    ///
    /// # Errors
    /// If the file cannot be read or written, or this secret does not [follow](Self::check_follows) the one in it.
    pub fn replace_in(&self, file: &Path) -> Result<(), TlsError> {
        let replaced = self.substitute(&files::read(file)?);
        replace_private_file(file, replaced.map_err(|problem| problem.in_file(file))?)
    }

    /// The secret's identity and its progress through rotations.
    #[must_use]
    pub fn stage(&self) -> SecretStage {
        SecretStage {
            rotating: self.previous.is_some(),
            ..self.current.stage
        }
    }

    /// Starts a rotation. The result has new keys and still trusts the old ones. A secret whose rotation is already
    /// in progress is returned unchanged.
    ///
    /// # Errors
    /// If the keys cannot be generated.
    pub fn rotate(&self) -> Result<Self, SecretError> {
        let stage = self.stage();
        if stage.rotating {
            return Ok(self.clone());
        }
        let next = stage.generation.checked_add(1).ok_or(SecretError::Corrupt)?;
        Ok(Self {
            current: Generation::generate(stage.id, next)?,
            previous: Some(self.current.clone()),
            retired_backup_keys: self.retired_backup_keys.clone(),
        })
    }

    /// Finishes a rotation, if one is in progress. The result does not trust the old keys, so distribute it only
    /// after every member has loaded the result of [`Self::rotate`].
    #[must_use]
    pub fn retire(&self) -> Self {
        let mut retired = self.clone();
        if let Some(previous) = retired.previous.take() {
            retired.retired_backup_keys.push(previous.backup_key);
        }
        retired
    }

    /// Checks that this secret equals `earlier` or is its next stage.
    ///
    /// # Errors
    /// If it belongs to another cluster, is older, skips a stage, or comes from a separate rotation.
    pub fn check_follows(&self, earlier: &Self) -> Result<(), SecretError> {
        let found = self.stage();
        let expected = earlier.stage();
        found.check_not_before(&expected)?;
        if found.position() > expected.position() + 1 {
            return Err(SecretError::SkipsStage { found, expected });
        }
        if !self.generations().any(|it| *it == earlier.current) {
            return Err(SecretError::Diverged { found, expected });
        }
        Ok(())
    }

    /// The key with which to encrypt backups. During a rotation it is the old key, which every member has.
    #[must_use]
    pub fn backup_key(&self) -> [u8; 32] {
        self.previous.as_ref().unwrap_or(&self.current).backup_key
    }

    /// The keys of all generations, for decrypting backups. The first is [`Self::backup_key`].
    #[must_use]
    pub fn backup_keys(&self) -> Vec<[u8; 32]> {
        let active = self.generations().map(|it| it.backup_key);
        let retired = self.retired_backup_keys.iter().rev().copied();
        active.chain(retired).collect()
    }

    /// The trusted generations, oldest first.
    fn generations(&self) -> impl Iterator<Item = &Generation> {
        self.previous.iter().chain([&self.current])
    }

    /// Returns the contents of a file with this secret in place of its predecessor.
    fn substitute(&self, bytes: &[u8]) -> Result<Vec<u8>, SecretError> {
        let text = decode_text(bytes);
        let (before, earlier, after) = Self::split(&text)?;
        self.check_follows(&earlier)?;
        let mut block = self.to_text();
        if text.contains("\r\n") {
            block = block.replace('\n', "\r\n");
        }

        // This encoding maps each byte to a character and back, so comments in any encoding keep their bytes. A file
        // with a byte order mark is rewritten as UTF-8.
        let (original, encoding, _) = encoding_rs::WINDOWS_1252.decode(bytes);
        let mut lines = Vec::from_iter(original.split_inclusive('\n'));
        let old_block = before.lines().count()..lines.len() - after.lines().count();
        lines.splice(old_block, [block.as_str()]);
        Ok(encoding.encode(&lines.concat()).0.into_owned())
    }
}

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ClusterSecret({})", self.stage())
    }
}

impl Generation {
    fn generate(id: SecretId, generation: u32) -> Result<Self, SecretError> {
        let stage = SecretStage {
            id,
            generation,
            fingerprint: u32::from_be_bytes(random()?),
            rotating: false,
        };
        Ok(Self {
            stage,
            peer_authority: Authority::generate(stage, Port::Peer)?,
            client_authority: Authority::generate(stage, Port::Client)?,
            backup_key: random()?,
        })
    }

    fn authority(&self, port: Port) -> &Authority {
        match port {
            Port::Peer => &self.peer_authority,
            Port::Client => &self.client_authority,
        }
    }
}

fn random<const N: usize>() -> Result<[u8; N], SecretError> {
    let mut bytes = [0; N];
    let source = ring_provider().secure_random;
    source
        .fill(&mut bytes)
        .map_err(|_| SecretError::generate("the system's random number generator failed"))?;
    Ok(bytes)
}
