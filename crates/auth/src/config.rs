//! Settings for passwords and tokens.
//!
//! `--auth-token` has etcd's format: `simple`, or `jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use jsonwebtoken::Algorithm;
use thiserror::Error;

/// Settings for passwords and tokens. All members of a cluster should have the same.
#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// The kind of token that a user receives at login.
    pub tokens: TokenKind,
    /// The time after its last use at which a token of [`TokenKind::Simple`] expires.
    pub simple_ttl: Duration,
    /// The work required for one password hash.
    pub bcrypt_cost: BcryptCost,
    /// The minimum length of a new password in bytes. etcd accepts every password that is not empty.
    pub min_password_bytes: usize,
    /// The number of failed logins as one user from one address before further logins are delayed.
    pub max_failed_logins: u32,
}

impl Default for AuthConfig {
    fn default() -> AuthConfig {
        AuthConfig {
            tokens: TokenKind::Simple,
            simple_ttl: DEFAULT_TOKEN_TTL,
            bcrypt_cost: BcryptCost::default(),
            min_password_bytes: 1,
            max_failed_logins: 10,
        }
    }
}

/// The kind of token that a user receives at login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// A random number. Its digest is replicated to all members.
    Simple,
    /// A signed token (JWT). Every member with the key can verify it.
    Jwt(JwtConfig),
}

/// Settings for JSON web tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtConfig {
    /// The signature algorithm.
    pub sign_method: SignMethod,
    /// The path of the public key in PEM format. If `None`, it is derived from the private key.
    pub public_key: Option<PathBuf>,
    /// The path of the private key in PEM format, or of the secret itself for HS256, HS384 and HS512. If
    /// `None`, this member verifies tokens and issues none.
    pub private_key: Option<PathBuf>,
    /// The time for which a token is valid.
    pub ttl: Duration,
}

/// A signature algorithm, parsed from its JOSE name: `RS256`, `ES384`, `EdDSA`, `HS512`, …
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SignMethod {
    pub(crate) algorithm: Algorithm,
}

impl FromStr for SignMethod {
    type Err = AuthTokenError;

    fn from_str(text: &str) -> Result<SignMethod, AuthTokenError> {
        let unknown = |_| AuthTokenError::UnknownSignMethod(text.to_owned());
        let algorithm = text.parse().map_err(unknown)?;
        Ok(SignMethod { algorithm })
    }
}

/// The cost parameter of bcrypt, from 4 to 31. Each step doubles the work for a password hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BcryptCost(u32);

impl BcryptCost {
    /// Returns `None` if the cost is outside of bcrypt's range.
    pub fn new(cost: u32) -> Option<BcryptCost> {
        (4..=31).contains(&cost).then_some(BcryptCost(cost))
    }

    pub(crate) fn get(self) -> u32 {
        self.0
    }
}

impl Default for BcryptCost {
    fn default() -> BcryptCost {
        BcryptCost(10)
    }
}

/// An error in `--auth-token`, in one line that says how to correct it. The text never repeats a secret from
/// the setting.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum AuthTokenError {
    /// The kind is neither `simple` nor `jwt`.
    #[error("--auth-token must be \"simple\" or begin with \"jwt,\"")]
    UnknownKind(String),
    /// An unknown option of `jwt`.
    #[error("--auth-token jwt: {}; the supported options are sign-method=, pub-key=, priv-key= and ttl=", unknown(.0))]
    UnknownOption(String),
    /// An option is missing.
    #[error("--auth-token jwt requires the {0} option")]
    Missing(&'static str),
    /// The algorithm is unknown.
    #[error(
        "--auth-token jwt: sign-method must be one of HS256, HS384, HS512, RS256, RS384, RS512, PS256, \
         PS384, PS512, ES256, ES384 or EdDSA"
    )]
    UnknownSignMethod(String),
    /// The time to live is malformed or zero.
    #[error("--auth-token jwt: invalid ttl {0:?}: expected a positive duration such as 300s, 5m or 1h30m")]
    Ttl(String),
    /// A key cannot be read or is unsuitable.
    #[error("--auth-token jwt: {}: {problem}", quorate_tls::without_secrets(path))]
    Key {
        /// The path of the key.
        path: String,
        /// The reason.
        problem: String,
    },
}

/// Describes an unknown option by its name. Text without a name is not repeated, because it may be a secret.
fn unknown(option: &str) -> String {
    match option.split_once('=') {
        Some((name, _)) => format!("unknown option {name:?}"),
        None => "options must have the form name=value".to_owned(),
    }
}

impl FromStr for TokenKind {
    type Err = AuthTokenError;

    fn from_str(text: &str) -> Result<TokenKind, AuthTokenError> {
        let mut parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        match parts.next() {
            Some("simple") if parts.next().is_none() => return Ok(TokenKind::Simple),
            Some("jwt") => {}
            _ => return Err(AuthTokenError::UnknownKind(text.to_owned())),
        }
        let (mut sign_method, mut public_key, mut private_key) = (None, None, None);
        let mut ttl = DEFAULT_TOKEN_TTL;
        for part in parts {
            match part.split_once('=') {
                Some(("sign-method", method)) => sign_method = Some(method.parse()?),
                Some(("pub-key" | "priv-key", "")) => {}
                Some(("pub-key", path)) => public_key = Some(PathBuf::from(path)),
                Some(("priv-key", path)) => private_key = Some(PathBuf::from(path)),
                Some(("ttl", text)) => {
                    ttl = duration(text).ok_or_else(|| AuthTokenError::Ttl(text.to_owned()))?;
                }
                Some(_) | None => return Err(AuthTokenError::UnknownOption(part.to_owned())),
            }
        }
        if public_key.is_none() && private_key.is_none() {
            return Err(AuthTokenError::Missing("pub-key or priv-key"));
        }
        Ok(TokenKind::Jwt(JwtConfig {
            sign_method: sign_method.ok_or(AuthTokenError::Missing("sign-method"))?,
            public_key,
            private_key,
            ttl,
        }))
    }
}

impl fmt::Display for TokenKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenKind::Simple => f.write_str("simple"),
            TokenKind::Jwt(jwt) => write!(f, "jwt,sign-method={:?}", jwt.sign_method.algorithm),
        }
    }
}

/// Parses a duration such as `1h30m`. Returns `None` if it is malformed or zero.
fn duration(text: &str) -> Option<Duration> {
    humantime::parse_duration(text).ok().filter(|ttl| !ttl.is_zero())
}

const DEFAULT_TOKEN_TTL: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_writes_them() {
        let read = |text| duration(text).map(|duration| duration.as_millis());
        assert_eq!(read("1h30m"), Some(5_400_000));
        assert_eq!(read("1.5h"), Some(5_400_000));
        assert_eq!(read("300s"), Some(300_000));
        assert_eq!(read("1500ms"), Some(1500));
        for wrong in [
            "",
            "5",
            "m",
            "0s",
            "5x",
            "-5s",
            "99999999999999999999s",
            "18446744073709551615h",
        ] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn etcds_option_is_read() {
        let kind: TokenKind = "jwt, pub-key=a.pub,priv-key=a.key ,sign-method=RS512,ttl=10m,"
            .parse()
            .unwrap();
        let TokenKind::Jwt(jwt) = kind else {
            panic!("it says jwt")
        };
        assert_eq!(jwt.sign_method.algorithm, Algorithm::RS512);
        assert_eq!(jwt.ttl, Duration::from_secs(600));
        assert_eq!(jwt.private_key, Some(PathBuf::from("a.key")));
        assert_eq!("simple".parse(), Ok(TokenKind::Simple));
    }

    #[test]
    fn what_is_wrong_with_the_option_is_named() {
        let error = |text: &str| text.parse::<TokenKind>().unwrap_err();
        for text in ["", "none", "simple,ttl=5m", "jw"] {
            assert_eq!(error(text), AuthTokenError::UnknownKind(text.to_owned()));
        }
        assert_eq!(
            error("jwt,sign-method=none,pub-key=a"),
            AuthTokenError::UnknownSignMethod("none".to_owned())
        );
        assert_eq!(error("jwt,pub-key=a"), AuthTokenError::Missing("sign-method"));
        assert_eq!(
            error("jwt,sign-method=RS256"),
            AuthTokenError::Missing("pub-key or priv-key")
        );
        assert_eq!(
            error("jwt,sign-method=RS256,pubkey=a"),
            AuthTokenError::UnknownOption("pubkey=a".to_owned())
        );
        assert_eq!(
            error("jwt,sign-method=RS256,pub-key=a,ttl=0s"),
            AuthTokenError::Ttl("0s".to_owned())
        );
    }
}
