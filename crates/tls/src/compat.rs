//! Names of earlier releases.

/// The old name of [`crate::Policy`].
#[deprecated(since = "0.2.0", note = "renamed to `Policy`")]
pub type Terms = crate::Policy;

/// The old name of [`crate::PolicyError`].
#[deprecated(since = "0.2.0", note = "renamed to `PolicyError`")]
pub type TermsError = crate::PolicyError;
