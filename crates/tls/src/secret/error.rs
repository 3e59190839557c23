//! The reasons why a cluster secret cannot be read or used.

use std::path::Path;

use super::SecretStage;
use crate::files::TlsError;

/// An error reading or using a cluster secret. It never contains key material.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SecretError {
    /// The text contains no secret.
    #[error("no cluster secret found: the file is truncated or is the wrong file; copy the entire original")]
    Missing,
    /// The BEGIN or END line is missing.
    #[error("the cluster secret is truncated: copy the entire file, including the BEGIN and END lines")]
    Truncated,
    /// The data between the BEGIN and END lines has changed.
    #[error("the cluster secret is corrupt: lines are missing or were changed; copy the original file again")]
    Corrupt,
    /// The text contains all or part of a second secret.
    #[error("the file contains more than one cluster secret: keep only the latest")]
    Duplicate,
    /// The secret has an unknown format version.
    #[error("the cluster secret has format version {0}, which this release cannot read: upgrade Quorate")]
    Version(u8),
    /// The secret belongs to another cluster.
    #[error(
        "the cluster secret belongs to another cluster (its ID is {}, expected {}): copy the file from a \
         member of this cluster",
        found.id,
        expected.id
    )]
    Foreign {
        /// The stage of the rejected secret.
        found: SecretStage,
        /// The stage in use.
        expected: SecretStage,
    },
    /// The secret is older than the one in use.
    #[error(
        "the cluster secret is outdated: it is at {}, but {} is already in use; copy the latest file",
        found.describe(),
        expected.describe()
    )]
    Outdated {
        /// The stage of the rejected secret.
        found: SecretStage,
        /// The stage in use.
        expected: SecretStage,
    },
    /// Two copies of one secret were rotated independently.
    #[error(
        "the cluster secret ({found}) was rotated separately from the one in use ({expected}): rotate only \
         one copy, and distribute it to every member"
    )]
    Diverged {
        /// The stage of the rejected secret.
        found: SecretStage,
        /// The stage in use.
        expected: SecretStage,
    },
    /// The secret is more than one stage ahead of the one in use.
    #[error(
        "the cluster secret skips a stage of the rotation: it is at {}, but {} is in use; if the other \
         members already have this file, restart this member",
        found.describe(),
        expected.describe()
    )]
    SkipsStage {
        /// The stage of the rejected secret.
        found: SecretStage,
        /// The stage in use.
        expected: SecretStage,
    },
    /// A user name cannot be a certificate's common name.
    #[error("the user name in a certificate must have 1 to 64 characters, and no control characters")]
    UserName,
    /// A certificate's lifetime is out of range.
    #[error("a certificate must be valid for at least 1 second and at most 100 years")]
    Lifetime,
    /// The text of an ID, a stage or a certificate record is malformed.
    #[error("expected {0}")]
    Syntax(&'static str),
    /// A key or certificate could not be generated.
    #[error("cannot generate a key or certificate: {0}")]
    Generate(String),
}

impl SecretError {
    pub(super) fn generate(cause: impl ToString) -> Self {
        Self::Generate(cause.to_string())
    }

    pub(super) fn in_file(self, file: &Path) -> TlsError {
        TlsError::Secret {
            file: file.to_owned(),
            problem: self,
        }
    }
}
