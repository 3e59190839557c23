//! Makes states cheap to copy and compare in an unoptimized build, and short to print.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;

use quorate_migration::Pairing;
use quorate_migration::directive::{Directive, ForcedRollback};

/// An immutable value that is hashed only once.
#[derive(Clone)]
pub(crate) struct Shared<T> {
    value: Rc<T>,
    fingerprint: u64,
}

/// Returns a 64-bit hash that is the same in every run.
pub(crate) fn fingerprint(value: &impl Hash) -> u64 {
    let mut hasher = WordHasher(MULTIPLIER);
    value.hash(&mut hasher);
    hasher.finish()
}

impl<T: Hash> From<T> for Shared<T> {
    fn from(value: T) -> Self {
        Shared {
            fingerprint: fingerprint(&value),
            value: Rc::new(value),
        }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.fingerprint);
    }
}

impl<T> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl fmt::Debug for Shared<Pairing> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fence = if self.is_closed { "fenced" } else { "writable" };
        write!(
            f,
            "epoch {} {:?} source={} new={fence}",
            self.epoch,
            self.phase(),
            self.source()
        )
    }
}

impl fmt::Debug for Shared<Directive> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "epoch {} {:?} source={}",
            self.epoch,
            self.phase(),
            self.source()
        )?;
        if self.forced_rollback() != ForcedRollback::NotRequested {
            write!(f, " forced={:?}", self.forced_rollback())?;
        }
        if self.successor.is_some() {
            write!(f, " recovered")?;
        }
        Ok(())
    }
}

struct WordHasher(u64);

impl Hasher for WordHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u8(byte);
        }
    }

    fn write_u8(&mut self, byte: u8) {
        self.write_u64(byte.into());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_u64(&mut self, word: u64) {
        let product = (self.0 ^ word).wrapping_mul(MULTIPLIER);
        self.0 = product ^ (product >> 32);
    }
}

const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
