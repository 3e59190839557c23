//! Passwords: hashed before they enter the log, and checked in constant time.
//!
//! - Hashes are computed on the pool of blocking threads, and only a few at once, so that a flood of logins
//!   slows down nothing but logins.
//! - A login as an unknown user takes as long as one with a wrong password, so that the time does not reveal
//!   which users exist.
//! - Logins that wait together on one connection need one hash for each right password, and not one each.

use std::sync::Arc;
use std::thread::available_parallelism;

use parking_lot::Mutex;
use quorate_etcd_api::EtcdError;
use quorate_kv::PasswordHash;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, Semaphore};
use tonic::Status;

use crate::config::BcryptCost;

/// Hashes and checks passwords.
pub struct Passwords {
    cost: BcryptCost,
    min_bytes: usize,
    hashing: Arc<Semaphore>,
    /// The room for new passwords that wait to be hashed. Logins are bounded by the server's limiter.
    waiting: Semaphore,
    /// A hash that matches no password. It is checked in place of that of an unknown user.
    nobody: OnceCell<String>,
}

/// Digests of the right passwords, each with its hash, that the pending logins of one connection have shown.
///
/// Other connections do not see them: a quick answer would let them try passwords without waiting for a hash.
#[derive(Default)]
pub struct ProvenPasswords(Mutex<Vec<[u8; 32]>>);

impl Passwords {
    /// Creates hashes of this cost. New passwords must have at least `min_bytes`.
    pub fn new(cost: BcryptCost, min_bytes: usize) -> Passwords {
        // Half of the cores stay free for everything else.
        let cores = available_parallelism().map_or(1, usize::from);
        Passwords {
            cost,
            min_bytes,
            hashing: Arc::new(Semaphore::new((cores / 2).max(1))),
            waiting: Semaphore::new(MAX_WAITING),
            nobody: OnceCell::new(),
        }
    }

    /// Hashes a new password. Returns `None` for an empty one, with which nobody can log in.
    pub async fn hash(&self, password: String) -> Result<Option<PasswordHash>, Status> {
        if password.is_empty() {
            return Ok(None);
        }
        if password.len() < self.min_bytes {
            return Err(Status::invalid_argument(format!(
                "quorate: password must be at least {} bytes long (--min-password-bytes)",
                self.min_bytes
            )));
        }
        if password.len() > MAX_BYTES {
            let problem = "quorate: password must be at most 72 bytes long";
            return Err(Status::invalid_argument(problem));
        }
        let too_many = |_| Status::from(EtcdError::RequestTooManyRequests);
        let _waiting = self.waiting.try_acquire().map_err(too_many)?;
        let hash = self.hash_any(password).await?;
        Ok(Some(PasswordHash::new(hash)))
    }

    async fn hash_any(&self, password: String) -> Result<String, Status> {
        let cost = self.cost.get();
        let hash = self.work(move || bcrypt::hash(password, cost)).await?;
        hash.map_err(|error| Status::internal(format!("quorate: cannot hash the password: {error}")))
    }

    /// As `check`, but at once if the connection has just proved the same password against the same hash.
    pub async fn check_once(
        &self,
        password: &str,
        hash: Option<PasswordHash>,
        proven: &ProvenPasswords,
    ) -> Result<bool, Status> {
        let stored = Sha256::digest(hash.as_ref().map_or("", PasswordHash::expose));
        let digest: [u8; 32] = Sha256::new()
            .chain_update(stored)
            .chain_update(password)
            .finalize()
            .into();
        if proven.0.lock().contains(&digest) {
            return Ok(true);
        }
        let is_right = self.check(password.to_owned(), hash).await?;
        let mut proven = proven.0.lock();
        if is_right && proven.len() < MAX_PROVEN && !proven.contains(&digest) {
            proven.push(digest);
        }
        Ok(is_right)
    }

    /// True if the password matches the hash. Always false if `hash` is `None`.
    async fn check(&self, password: String, hash: Option<PasswordHash>) -> Result<bool, Status> {
        // Computed before the first check, so that no check takes longer because of it.
        let nobody = self.nobody.get_or_try_init(|| self.make_nobody()).await?;
        // A removed password is stored as an empty hash.
        let hash = hash.filter(|hash| !hash.expose().is_empty());
        // bcrypt ignores all bytes after the 72nd, so longer passwords are refused. Empty ones are too,
        // because imported data of etcd may have the hash of an empty password.
        let is_possible = hash.is_some() && (1..=MAX_BYTES).contains(&password.len());
        let hash = hash.map_or_else(|| nobody.clone(), |hash| hash.expose().to_owned());
        // A malformed hash, perhaps from imported data, matches no password.
        let verify = move || bcrypt::verify(password, &hash).unwrap_or(false);
        // The hash is computed in any case, so that the time does not reveal why a login fails.
        Ok(self.work(verify).await? && is_possible)
    }

    async fn make_nobody(&self) -> Result<String, Status> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(no_randomness)?;
        self.hash_any(crate::token::hex(&random)).await
    }

    async fn work<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
        let stopped = |_| Status::from(EtcdError::Stopped);
        let hashing = Arc::clone(&self.hashing).acquire_owned().await.map_err(stopped)?;
        let work = move || {
            // The permit is held by the work itself, which continues after the client has disconnected.
            let _hashing = hashing;
            work()
        };
        let done = tokio::task::spawn_blocking(work).await;
        // Blocking work is cancelled only with the whole runtime, so this can only be a panic.
        Ok(done.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic())))
    }
}

/// The error for a failed random number generator.
pub(crate) fn no_randomness(error: getrandom::Error) -> Status {
    Status::internal(format!(
        "quorate: the system random number generator failed: {error}"
    ))
}

/// The number of bytes that bcrypt uses.
const MAX_BYTES: usize = 72;
const MAX_WAITING: usize = 1024;
const MAX_PROVEN: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    fn passwords() -> Passwords {
        Passwords::new(BcryptCost::new(4).unwrap(), 1)
    }

    #[tokio::test]
    async fn a_password_is_known_by_its_hash() {
        let passwords = passwords();
        let hash = passwords.hash("secret".to_owned()).await.unwrap().unwrap();
        assert!(!hash.expose().contains("secret"));
        let check = |password: &str, hash| passwords.check(password.to_owned(), hash);
        assert!(check("secret", Some(hash.clone())).await.unwrap());
        assert!(!check("Secret", Some(hash.clone())).await.unwrap());
        assert!(!check(&"secret".repeat(20), Some(hash)).await.unwrap());
        assert!(!check("secret", None).await.unwrap(), "nobody's");
        assert!(!check("secret", Some(PasswordHash::new("no hash"))).await.unwrap());
    }

    #[tokio::test]
    async fn only_a_proven_password_with_the_same_hash_needs_no_hashing() {
        let (passwords, proven) = (passwords(), ProvenPasswords::default());
        let hash = passwords.hash("secret".to_owned()).await.unwrap();
        let changed = passwords.hash("new".to_owned()).await.unwrap();
        let check =
            |password, hash: &Option<PasswordHash>| passwords.check_once(password, hash.clone(), &proven);
        assert!(check("secret", &hash).await.unwrap());
        for _ in 0..2 {
            assert!(!check("wrong", &hash).await.unwrap());
            assert!(!check("secret", &changed).await.unwrap());
            assert!(!check("secret", &None).await.unwrap());
        }
        passwords.hashing.close();
        assert!(check("secret", &hash).await.unwrap());
    }

    #[tokio::test]
    async fn nobody_has_a_password_however_long_those_of_others_must_be() {
        let passwords = Passwords::new(BcryptCost::new(4).unwrap(), 64);
        let checked = passwords.check("x".repeat(64), None).await;
        assert!(!checked.unwrap());
    }

    #[tokio::test]
    async fn an_empty_password_is_none_and_lets_nobody_in() {
        let passwords = Passwords::new(BcryptCost::new(4).unwrap(), 12);
        assert_eq!(passwords.hash(String::new()).await.unwrap(), None);
        // The hash of an empty password as stored by etcd, and the value stored for a removed one.
        let of_nothing = bcrypt::hash("", 4).unwrap();
        for hash in [
            Some(PasswordHash::new(of_nothing)),
            Some(PasswordHash::new("")),
            None,
        ] {
            assert!(!passwords.check(String::new(), hash).await.unwrap());
        }
    }

    #[tokio::test]
    async fn a_password_that_would_be_cut_is_refused() {
        let passwords = passwords();
        let status = passwords.hash("x".repeat(73)).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
        let longest = "x".repeat(72);
        let hash = passwords.hash(longest.clone()).await.unwrap().unwrap();
        assert!(
            passwords
                .check(longest.clone(), Some(hash.clone()))
                .await
                .unwrap()
        );
        assert!(!passwords.check(longest + "x", Some(hash)).await.unwrap());
    }

    #[tokio::test]
    async fn a_password_shorter_than_the_minimum_is_refused() {
        let passwords = Passwords::new(BcryptCost::new(4).unwrap(), 12);
        let status = passwords.hash("x".repeat(11)).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
        assert!(status.message().contains("--min-password-bytes"), "{status}");
        let hash = passwords.hash("x".repeat(12)).await.unwrap().unwrap();
        assert!(passwords.check("x".repeat(12), Some(hash)).await.unwrap());
    }

    #[tokio::test]
    async fn work_whose_client_has_gone_away_is_still_counted() {
        let passwords = passwords();
        let many = passwords.hashing.available_permits();
        let (go_on, wait) = std::sync::mpsc::channel::<()>();
        let work = passwords.work(move || wait.recv());
        let mut work = Box::pin(work);
        while passwords.hashing.available_permits() == many {
            assert!(futures::poll!(work.as_mut()).is_pending());
        }
        drop(work);
        assert_eq!(passwords.hashing.available_permits(), many - 1);
        drop(go_on);
        let all = u32::try_from(many).unwrap();
        assert!(passwords.hashing.acquire_many(all).await.is_ok());
    }

    /// etcd's hashes have another prefix, which is that of Go's library.
    #[tokio::test]
    async fn a_hash_of_gos_is_read() {
        let hash = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW";
        let hash = Some(PasswordHash::new(hash));
        assert!(passwords().check("U*U".to_owned(), hash).await.unwrap());
    }
}
