//! The public identity of a cluster secret, which is safe to log and appears in certificates.

use std::fmt;
use std::str::FromStr;

use super::SecretError;

/// The random ID of a cluster secret. Rotation does not change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{_0:016x}")]
pub struct SecretId(pub(super) u64);

/// One version of a cluster secret. Its text form is `ID-GENERATION-FINGERPRINT-rotating` or `...-stable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SecretStage {
    /// The secret's ID.
    pub id: SecretId,
    /// The number of the newest keys. It starts at 1, and each rotation increments it.
    pub generation: u32,
    /// A random tag of the newest keys, which distinguishes copies that were rotated separately.
    pub fingerprint: u32,
    /// Whether the previous generation is still trusted.
    pub rotating: bool,
}

impl SecretStage {
    /// Describes the stage for an operator, such as "generation 2 (rotation in progress)".
    #[must_use]
    pub fn describe(&self) -> String {
        let suffix = if self.rotating {
            " (rotation in progress)"
        } else {
            ""
        };
        format!("generation {}{suffix}", self.generation)
    }

    /// Checks that a member that last used `recorded` may start at this stage. It may have missed any number of
    /// stages while it was stopped.
    ///
    /// # Errors
    /// If this stage belongs to another cluster, is older, or comes from a separate rotation.
    pub fn check_not_before(&self, recorded: &SecretStage) -> Result<(), SecretError> {
        let found = *self;
        let expected = *recorded;
        if found.id != expected.id {
            return Err(SecretError::Foreign { found, expected });
        }
        if found.generation == expected.generation && found.fingerprint != expected.fingerprint {
            return Err(SecretError::Diverged { found, expected });
        }
        if found.position() < expected.position() {
            return Err(SecretError::Outdated { found, expected });
        }
        Ok(())
    }

    /// A number that both `rotate` and `retire` increment.
    pub(super) fn position(&self) -> u64 {
        2 * u64::from(self.generation) + u64::from(!self.rotating)
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-');
        let stage = Self {
            id: parts.next()?.parse().ok()?,
            generation: parts.next()?.parse().ok()?,
            fingerprint: u32::from_str_radix(parts.next()?, 16).ok()?,
            rotating: parts.next()? == "rotating",
        };
        (stage.to_string() == text).then_some(stage)
    }
}

impl fmt::Display for SecretStage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = if self.rotating { "rotating" } else { "stable" };
        write!(
            formatter,
            "{}-{}-{:08x}-{state}",
            self.id, self.generation, self.fingerprint
        )
    }
}

impl FromStr for SecretStage {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        Self::parse(text).ok_or(SecretError::Syntax("ID-GENERATION-FINGERPRINT-STATE"))
    }
}

impl FromStr for SecretId {
    type Err = SecretError;

    fn from_str(text: &str) -> Result<Self, SecretError> {
        let id = u64::from_str_radix(text, 16).ok().map(Self);
        id.filter(|id| id.to_string() == text)
            .ok_or(SecretError::Syntax("16 lowercase hexadecimal digits"))
    }
}
