//! The salt from which the ids of a restored cluster are computed.
//!
//! Members compute their ids from names, URLs and the token. A restored cluster may have the same settings as
//! the original and must nevertheless have other ids. So a salt is added, which is a hash of the backup, or of
//! the position of a replayed state in its history, and of the options of the restore. Members restored from different
//! backups or with different options have different salts and refuse to work together.
//!
//! The ids themselves are stored in the data directory, as for any member. The file with the salt is only
//! needed by the first release, which computes the ids at every start:
//!
//! ```text
//! quorate restored
//! format 1
//! salt 5d0b13e4754f2445…       (64 hexadecimal digits)
//! crc32c 1a2b3c4d              (of all lines above)
//! ```

use quorate_backup::OfflineState;
use quorate_kv::{AccessList, RevisionBump};
use sha2::{Digest, Sha256};

/// A salt as hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Salt(String);

impl Salt {
    /// The salt for a backup with this SHA-256, restored with these options.
    pub(super) fn of(digest: &[u8; 32], bump: RevisionBump) -> Salt {
        let mut sha = Sha256::new();
        sha.update(b"quorate restored ");
        sha.update(digest);
        sha.update(bump.by.to_be_bytes());
        sha.update([u8::from(bump.compact)]);
        let digits = sha.finalize();
        Salt(digits.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// The salt for a replayed state. `source` identifies the history that the state belongs to.
    pub(super) fn of_state(source: [u64; 2], state: &OfflineState, bump: RevisionBump) -> Salt {
        let (index, term) = state.last_entry();
        let revision = state.revision().unsigned_abs();
        let position = [source[0], source[1], index, term, revision].map(u64::to_be_bytes);
        Salt::of(&Sha256::digest(position.as_flattened()).into(), bump)
    }

    /// The salt for the same state with other users and roles.
    pub(super) fn with_access(&self, list: &AccessList) -> Salt {
        let digest = Sha256::new()
            .chain_update(&self.0)
            .chain_update(list.encode())
            .finalize();
        Salt::of(&digest.into(), RevisionBump::default())
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn to_file(&self) -> Vec<u8> {
        let lines = format!("{TITLE}\nformat {FORMAT}\nsalt {}\n", self.0);
        let checksum = crc32c::crc32c(lines.as_bytes());
        format!("{lines}crc32c {checksum:08x}\n").into_bytes()
    }
}

pub(super) const FILE: &str = "RESTORED";
const TITLE: &str = "quorate restored";
const FORMAT: &str = "1";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn salts_tell_backups_and_bumps_apart() {
        let bump = RevisionBump {
            by: 7,
            compact: false,
        };
        let salt = Salt::of(&[1; 32], bump);
        assert_eq!(salt, Salt::of(&[1; 32], bump));
        assert_ne!(salt, Salt::of(&[2; 32], bump));
        assert_ne!(salt, Salt::of(&[1; 32], RevisionBump::default()));
        let compacted = RevisionBump {
            compact: true,
            ..bump
        };
        assert_ne!(salt, Salt::of(&[1; 32], compacted));
    }

    #[test]
    fn the_first_release_finds_the_file_as_it_wrote_it() {
        let salt = Salt("5d".repeat(32));
        let expected = format!("quorate restored\nformat 1\nsalt {}\ncrc32c b73b2ec1\n", salt.0);
        assert_eq!(String::from_utf8(salt.to_file()).unwrap(), expected);
    }
}
