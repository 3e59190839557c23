//! The release of Quorate that a peer runs, and the rule for which releases can be in one cluster.
//!
//! - A release runs beside the one before it, so a rolling upgrade starts from there.
//! - The newer of two members decides, because only it knows whether it can work with the other.

/// The version number of a release, such as 0.3.0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, prost::Message, derive_more::Display)]
#[display("{major}.{minor}.{patch}")]
pub struct Release {
    #[prost(uint32, tag = "1")]
    major: u32,
    #[prost(uint32, tag = "2")]
    minor: u32,
    #[prost(uint32, tag = "3")]
    patch: u32,
}

/// The error for a peer whose release cannot run beside this one. The logs of both members show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Quorate {own} and Quorate {theirs} or older cannot be members of one cluster, because a rolling upgrade must \
     start from {oldest}. Stop all members and start {own} on their data directories, or go back to the older release \
     and upgrade one release at a time (see `quorate docs upgrading`)",
    own = Release::OWN,
    oldest = Release::OLDEST_PEER
)]
pub struct TooOld {
    theirs: Release,
}

impl Release {
    /// The release of this code.
    pub const OWN: Self = Self::new(
        number(env!("CARGO_PKG_VERSION_MAJOR")),
        number(env!("CARGO_PKG_VERSION_MINOR")),
        number(env!("CARGO_PKG_VERSION_PATCH")),
    );

    /// The oldest release that can run in a cluster with this one.
    pub const OLDEST_PEER: Self = Self::new(0, 2, 3);

    /// The release `major.minor.patch`.
    #[must_use]
    pub const fn new(major: u32, minor: u32, patch: u32) -> Self {
        Self { major, minor, patch }
    }

    /// Parses a text such as `0.2.3`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (major, rest) = text.split_once('.')?;
        let (minor, patch) = rest.split_once('.')?;
        Some(Self::new(
            major.parse().ok()?,
            minor.parse().ok()?,
            patch.parse().ok()?,
        ))
    }

    /// Checks that a peer with this release can run beside this code.
    ///
    /// # Errors
    /// If the release is older than [`Self::OLDEST_PEER`].
    pub fn check_peer(self) -> Result<(), TooOld> {
        if self < Self::OLDEST_PEER {
            return Err(TooOld { theirs: self });
        }
        Ok(())
    }
}

const fn number(text: &str) -> u32 {
    match u32::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("Cargo only accepts numbers in a version"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previous_and_later_releases_are_accepted() {
        let is_accepted = |text| Release::parse(text).unwrap().check_peer().is_ok();
        assert!(is_accepted("0.2.3") && is_accepted(env!("CARGO_PKG_VERSION")));
        assert!(is_accepted("0.10.0") && is_accepted("1.0.0"));
        assert!(!is_accepted("0.2.2") && !is_accepted("0.1.9"));
    }

    #[test]
    fn only_three_numbers_are_a_release() {
        for text in ["", "0.2", "0.2.x", "0.2.3.4", "v0.2.3"] {
            assert_eq!(Release::parse(text), None, "{text}");
        }
    }
}
