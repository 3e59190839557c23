//! JSON web tokens: the signed name of a user and the revision of users and roles.
//!
//! A token becomes invalid when users or roles change, because its revision is then outdated. So the server
//! need not store tokens in order to revoke them. A token expires by the clock of the member that signed it.

use std::path::Path;
use std::time::Duration;

use jsonwebtoken::{Algorithm, AlgorithmFamily as Family, DecodingKey, EncodingKey, Header, Validation};
use quorate_kv::{AuthRevision, Credentials, MemberId, UnixSeconds, UserName};
use rustls::pki_types::PrivateSec1KeyDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Number;
use tonic::Status;
use yasna::models::ObjectIdentifier;

use crate::config::{AuthTokenError, JwtConfig};
use crate::issuer_clock::{is_in_future, own_time};
use crate::ring_provider;
use crate::token::Token;

/// Signs and verifies tokens.
pub struct Jwt {
    algorithm: Algorithm,
    /// `None` if this member issues no tokens.
    signing: Option<EncodingKey>,
    checking: DecodingKey,
    validation: Validation,
    ttl: Duration,
}

/// The claims in etcd's tokens, and one that other programs ignore.
#[derive(Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: Number,
    /// The expiry time in seconds since 1970. Without it, the token is valid until its revision is outdated.
    #[serde(
        default,
        deserialize_with = "not_null",
        skip_serializing_if = "Option::is_none"
    )]
    exp: Option<Number>,
    /// The time before which the token is invalid.
    #[serde(
        default,
        deserialize_with = "not_null",
        skip_serializing_if = "Option::is_none"
    )]
    nbf: Option<Number>,
    /// Absent in tokens of etcd and of earlier releases.
    #[serde(default, rename = "quorate")]
    issue: Option<Issue>,
}

impl Claims {
    /// RFC 7519, sections 4.1.4 and 4.1.5. Both times can have a fraction.
    fn is_valid_at(&self, now: UnixSeconds) -> bool {
        let has_passed = |time: &Number| time.as_f64().is_some_and(|time| time <= now.0 as f64);
        !self.exp.as_ref().is_some_and(has_passed) && self.nbf.as_ref().is_none_or(has_passed)
    }

    /// Like etcd, this accepts a number that is not written as an integer, such as `3.0` or `1e18`.
    #[allow(clippy::cast_possible_truncation, reason = "etcd truncates it too")]
    fn revision(&self) -> Option<AuthRevision> {
        let truncated = || self.revision.as_f64().map(|number| number as u64);
        self.revision.as_u64().or_else(truncated).map(AuthRevision)
    }
}

/// A time of `null` is malformed, and must not make a token valid forever.
fn not_null<'de, D: Deserializer<'de>>(claim: D) -> Result<Option<Number>, D::Error> {
    Number::deserialize(claim).map(Some)
}

/// The origin of a token.
#[derive(Serialize, Deserialize)]
struct Issue {
    /// The id of the member that signed it, in hexadecimal digits.
    member: String,
    /// The time of signing by that member's clock, in seconds since 1970.
    at: u64,
}

impl Jwt {
    /// Loads the keys named in the configuration.
    pub fn load(config: &JwtConfig) -> Result<Jwt, AuthTokenError> {
        ring_provider::install();
        let algorithm = config.sign_method.algorithm;
        let family = algorithm.family();
        let private = config.private_key.as_deref().map(read).transpose()?;
        let public = config.public_key.as_deref().map(read).transpose()?;
        let signing = private.as_ref().map(|key| key.signing(algorithm)).transpose()?;
        let checking = match (&public, &private, &signing) {
            // A secret signs and verifies, so there is no public key.
            (_, Some(private), _) if family == Family::Hmac => private.checking(family)?,
            (Some(public), _, _) => public.checking(family)?,
            (None, Some(private), Some(signing)) => {
                private.of(ring_provider::checking(algorithm, signing))?
            }
            (None, _, _) => return Err(AuthTokenError::Missing("pub-key")),
        };
        let mut validation = Validation::new(algorithm);
        // The library would go by the clock of this member.
        validation.validate_exp = false;
        validation.required_spec_claims.clear();
        // Like etcd, a member has no audience name. Its key alone decides which tokens are meant for it.
        validation.validate_aud = false;
        let jwt = Jwt {
            algorithm,
            signing,
            checking,
            validation,
            ttl: config.ttl,
        };
        jwt.try_out(config)?;
        Ok(jwt)
    }

    /// Issues a token for a user at the current revision of users and roles.
    pub fn sign(&self, credentials: &Credentials, issuer: MemberId) -> Result<Token, Status> {
        let key = self.signing.as_ref().ok_or_else(|| {
            Status::failed_precondition(
                "quorate: this member has no private key for signing JWT tokens; authenticate with \
                 another member",
            )
        })?;
        self.sign_with(key, credentials, issuer)
            .map_err(|error| Status::internal(format!("quorate: cannot sign the auth token: {error}")))
    }

    /// The user and the revision in a token; `None` if the token is invalid. `time_at` tells the time on the clock of
    /// a member. Where it does not know, the clock of this member counts.
    pub fn check(
        &self,
        token: &Token,
        time_at: impl FnOnce(MemberId) -> Option<UnixSeconds>,
    ) -> Option<Credentials> {
        let token = token.clone().expose();
        let data = jsonwebtoken::decode::<Claims>(&token, &self.checking, &self.validation).ok()?;
        let issue = data.claims.issue.as_ref();
        let issuer = issue.and_then(|issue| u64::from_str_radix(&issue.member, 16).ok());
        let now = issuer.map(MemberId).and_then(time_at).unwrap_or_else(own_time);
        let is_postdated = issue.is_some_and(|issue| is_in_future(UnixSeconds(issue.at), now));
        // RFC 7515, section 4.1.11: a token that depends on an unknown extension is invalid.
        let needs_extension = data.header.crit.is_some();
        if is_postdated || needs_extension || !data.claims.is_valid_at(now) {
            return None;
        }
        Some(Credentials {
            revision: data.claims.revision()?,
            user: UserName::parse(data.claims.username).ok()?,
        })
    }

    fn sign_with(
        &self,
        key: &EncodingKey,
        credentials: &Credentials,
        issuer: MemberId,
    ) -> Result<Token, jsonwebtoken::errors::Error> {
        let UnixSeconds(now) = own_time();
        let claims = Claims {
            username: credentials.user.to_string(),
            revision: credentials.revision.0.into(),
            // `now` is rounded down, so the extra second lets the token live for its whole TTL.
            exp: Some(now.saturating_add(self.ttl.as_secs()).saturating_add(1).into()),
            nbf: None,
            issue: Some(Issue {
                member: format!("{:x}", issuer.0),
                at: now,
            }),
        };
        let token = jsonwebtoken::encode(&Header::new(self.algorithm), &claims, key)?;
        Ok(Token::signed(token))
    }

    /// Signs and verifies a test token, so that keys which do not match are reported at the start and not to
    /// every client.
    fn try_out(&self, config: &JwtConfig) -> Result<(), AuthTokenError> {
        let (Some(key), Some(path)) = (&self.signing, &config.private_key) else {
            return Ok(());
        };
        let problem = |problem| unusable(path, problem);
        let nobody = Credentials {
            user: UserName::root(),
            revision: AuthRevision(0),
        };
        // The library's error is not passed on, because it might quote the key.
        let token = self
            .sign_with(key, &nobody, MemberId(0))
            .map_err(|_| problem("the private key cannot be used with the configured sign-method"))?;
        match self.check(&token, |_| None) {
            Some(_) => Ok(()),
            None => Err(problem("the private key does not match pub-key")),
        }
    }
}

fn unusable(path: &Path, problem: impl ToString) -> AuthTokenError {
    AuthTokenError::Key {
        path: path.display().to_string(),
        problem: problem.to_string(),
    }
}

/// The contents of a key file.
struct KeyFile<'a> {
    path: &'a Path,
    bytes: Vec<u8>,
}

fn read(path: &Path) -> Result<KeyFile<'_>, AuthTokenError> {
    let bytes = std::fs::read(path).map_err(|error| {
        // An HMAC secret can be any text, so only the file system shows that the value is a path.
        let exists = |part: &Path| part.file_name().is_some() && part.exists();
        if path.ancestors().any(exists) {
            return unusable(path, error);
        }
        AuthTokenError::Key {
            path: "pub-key or priv-key".to_owned(),
            problem: format!("{error}; {NOT_SHOWN}"),
        }
    })?;
    Ok(KeyFile { path, bytes })
}

impl KeyFile<'_> {
    fn signing(&self, algorithm: Algorithm) -> Result<EncodingKey, AuthTokenError> {
        let family = algorithm.family();
        self.check_length(family)?;
        let pem = quorate_tls::decode_text(&self.bytes);
        self.of(match family {
            Family::Hmac => EncodingKey::from_secret(&self.bytes),
            Family::Rsa => EncodingKey::from_rsa_pem(pem.as_bytes()),
            Family::Ec => match PrivateSec1KeyDer::from_pem_slice(pem.as_bytes()) {
                Ok(key) => Ok(EncodingKey::from_ec_der(&to_pkcs8(&key, algorithm))),
                Err(_) => EncodingKey::from_ec_pem(pem.as_bytes()),
            },
            Family::Ed => EncodingKey::from_ed_pem(pem.as_bytes()),
        })
    }

    /// Refuses a short secret: whoever guesses it can issue tokens.
    fn check_length(&self, family: Family) -> Result<(), AuthTokenError> {
        match family {
            Family::Hmac if self.bytes.len() < MIN_SECRET => Err(unusable(
                self.path,
                format!("the HMAC secret must be at least {MIN_SECRET} bytes long"),
            )),
            Family::Hmac | Family::Rsa | Family::Ec | Family::Ed => Ok(()),
        }
    }

    fn checking(&self, family: Family) -> Result<DecodingKey, AuthTokenError> {
        self.check_length(family)?;
        let pem = quorate_tls::decode_text(&self.bytes);
        self.of(match family {
            Family::Hmac => DecodingKey::from_secret(&self.bytes),
            Family::Rsa => DecodingKey::from_rsa_pem(pem.as_bytes()),
            Family::Ec => DecodingKey::from_ec_pem(pem.as_bytes()),
            Family::Ed => DecodingKey::from_ed_pem(pem.as_bytes()),
        })
    }

    fn of<T>(&self, key: Result<T, jsonwebtoken::errors::Error>) -> Result<T, AuthTokenError> {
        let damaged = "the file contains no valid key for the configured sign-method";
        let problem = || quorate_tls::unreadable_pem(&self.bytes).unwrap_or(damaged);
        key.map_err(|_| unusable(self.path, problem()))
    }
}

/// Wraps a key from `openssl ecparam` in PKCS #8 (RFC 5958), which is the only form that the library reads.
fn to_pkcs8(key: &PrivateSec1KeyDer<'_>, algorithm: Algorithm) -> Vec<u8> {
    let curve = if algorithm == Algorithm::ES256 { P256 } else { P384 };
    yasna::construct_der(|writer| {
        writer.write_sequence(|info| {
            info.next().write_u8(0);
            info.next().write_sequence(|identifier| {
                identifier
                    .next()
                    .write_oid(&ObjectIdentifier::from_slice(EC_PUBLIC_KEY));
                identifier.next().write_oid(&ObjectIdentifier::from_slice(curve));
            });
            info.next().write_bytes(key.secret_sec1_der());
        });
    })
}

// The object identifiers of RFC 5480.
const EC_PUBLIC_KEY: &[u64] = &[1, 2, 840, 10045, 2, 1];
const P256: &[u64] = &[1, 2, 840, 10045, 3, 1, 7];
const P384: &[u64] = &[1, 3, 132, 0, 34];
const MIN_SECRET: usize = 32;
const NOT_SHOWN: &str = "the value must be the path of a file, and is not shown because it may be a secret";

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    /// A pair of key files, one pair for each family of algorithms.
    const RSA: (&str, &str) = (include_str!("testdata/rsa.key"), include_str!("testdata/rsa.pub"));
    const EC: (&str, &str) = (include_str!("testdata/ec.key"), include_str!("testdata/ec.pub"));
    const ED: (&str, &str) = (include_str!("testdata/ed.key"), include_str!("testdata/ed.pub"));

    const ISSUER: MemberId = MemberId(0xa1);

    struct Keys(tempfile::TempDir);

    impl Keys {
        fn new((private, public): (&str, &str)) -> Keys {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join("private"), private).unwrap();
            std::fs::write(dir.path().join("public"), public).unwrap();
            Keys(dir)
        }

        fn path(&self, name: &str) -> Option<PathBuf> {
            Some(self.0.path().join(name))
        }

        fn config(&self, method: &str) -> JwtConfig {
            JwtConfig {
                sign_method: method.parse().unwrap(),
                public_key: self.path("public"),
                private_key: self.path("private"),
                ttl: Duration::from_secs(60),
            }
        }

        fn load(&self, method: &str) -> Jwt {
            Jwt::load(&self.config(method)).unwrap()
        }
    }

    fn alice() -> Credentials {
        Credentials {
            user: UserName::parse("alice").unwrap(),
            revision: AuthRevision(7),
        }
    }

    #[test]
    fn each_method_knows_its_own_tokens_and_no_others() {
        let secret = "s".repeat(32);
        let families = [
            (vec!["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"], RSA),
            (vec!["ES256"], EC),
            (vec!["EdDSA"], ED),
            (
                vec!["HS256", "HS384", "HS512"],
                (secret.as_str(), secret.as_str()),
            ),
        ];
        let mut all = Vec::new();
        for (methods, keys) in families {
            let keys = Keys::new(keys);
            for method in methods {
                let jwt = keys.load(method);
                all.push((method, jwt.sign(&alice(), ISSUER).unwrap(), jwt));
            }
        }
        for (made_by, token, _) in &all {
            for (checked_by, _, jwt) in &all {
                let expected = (made_by == checked_by).then(alice);
                assert_eq!(jwt.check(token, |_| None), expected, "{made_by} by {checked_by}");
            }
        }
    }

    #[test]
    fn a_token_runs_out_by_the_clock_of_its_issuer() {
        let secret = "s".repeat(32);
        let keys = Keys::new((&secret, &secret));
        let jwt = keys.load("HS256");
        let signed = |at: u64, member: Option<&str>| {
            let claims = Claims {
                username: "alice".to_owned(),
                revision: 7.into(),
                exp: Some((at + 61).into()),
                nbf: None,
                issue: member.map(|member| Issue {
                    member: member.to_owned(),
                    at,
                }),
            };
            let key = jwt.signing.as_ref().unwrap();
            Token::signed(jsonwebtoken::encode(&Header::new(jwt.algorithm), &claims, key).unwrap())
        };
        let own = own_time().0;
        for at in [own - 86_400, own + 86_400] {
            let check = |now| {
                jwt.check(&signed(at, Some("a1")), |issuer| {
                    (issuer == ISSUER).then_some(now)
                })
            };
            assert_eq!(check(UnixSeconds(at + 60)), Some(alice()));
            assert_eq!(check(UnixSeconds(at + 61)), None);
            assert_eq!(
                jwt.check(&signed(at, Some("a1")), |_| None),
                None,
                "its clock is not known"
            );
        }
        // Tokens of etcd name no member.
        assert_eq!(jwt.check(&signed(own, None), |_| None), Some(alice()));
        assert_eq!(jwt.check(&signed(own - 61, None), |_| None), None);
    }

    #[test]
    fn claims_of_other_issuers_are_judged_like_etcd() {
        let secret = "s".repeat(32);
        let jwt = Keys::new((&secret, &secret)).load("HS256");
        let now = own_time().0;
        for (extra, is_valid) in [
            (serde_json::json!({}), true),
            (serde_json::json!({"aud": "store", "iss": "tokens.test"}), true),
            (serde_json::json!({"aud": ["a", "b"], "revision": 7.0}), true),
            (
                serde_json::json!({"exp": now as f64 + 3600.5, "nbf": now as f64 - 1.5}),
                true,
            ),
            (serde_json::json!({"nbf": now + 3600}), false),
            (serde_json::json!({"nbf": "soon"}), false),
            (serde_json::json!({"exp": now}), false),
            (serde_json::json!({"exp": -1}), false),
            (serde_json::json!({"exp": null}), false),
            (serde_json::json!({"exp": "4102444800"}), false),
        ] {
            let mut claims = serde_json::json!({"username": "alice", "revision": 7});
            claims
                .as_object_mut()
                .unwrap()
                .extend(extra.as_object().unwrap().clone());
            let token = jsonwebtoken::encode(
                &Header::new(jwt.algorithm),
                &claims,
                jwt.signing.as_ref().unwrap(),
            );
            let checked = jwt.check(&Token::signed(token.unwrap()), |_| None);
            assert_eq!(checked, is_valid.then(alice), "{claims}");
        }
    }

    #[test]
    fn key_from_openssl_ecparam_signs_tokens() {
        let files = (
            include_str!("testdata/ecparam.key"),
            include_str!("testdata/ecparam.pub"),
        );
        let jwt = Keys::new(files).load("ES256");
        assert_eq!(
            jwt.check(&jwt.sign(&alice(), ISSUER).unwrap(), |_| None),
            Some(alice())
        );
    }

    #[test]
    fn keys_that_cannot_work_are_named_at_the_start() {
        let problem = |config: &JwtConfig| Jwt::load(config).err().map(|error| error.to_string());
        let keys = Keys::new((RSA.0, EC.1));
        assert!(
            problem(&keys.config("RS256")).is_some(),
            "the halves are of two keys"
        );
        assert!(problem(&keys.config("HS256")).is_none(), "any file is a secret");
        let short = Keys::new(("short", "short"));
        let text = problem(&short.config("HS256")).unwrap();
        assert!(text.contains("32 bytes"), "{text}");
        let mut only_checks = short.config("HS256");
        only_checks.private_key = None;
        assert!(problem(&only_checks).is_some_and(|text| text.contains("32 bytes")));
        let mut missing = keys.config("RS256");
        missing.private_key = keys.path("nowhere");
        let text = problem(&missing).unwrap();
        assert!(text.contains("nowhere"), "{text}");
    }

    #[test]
    fn the_private_key_alone_is_enough() {
        for (method, files) in [("RS256", RSA), ("PS512", RSA), ("ES256", EC), ("EdDSA", ED)] {
            let keys = Keys::new(files);
            let both = keys.config(method);
            let alone = JwtConfig {
                public_key: None,
                ..both.clone()
            };
            let (both, alone) = (Jwt::load(&both).unwrap(), Jwt::load(&alone).unwrap());
            for (signer, checker) in [(&both, &alone), (&alone, &both)] {
                let token = signer.sign(&alice(), ISSUER).unwrap();
                assert_eq!(checker.check(&token, |_| None), Some(alice()), "{method}");
            }
        }
    }

    #[test]
    fn a_member_without_a_private_key_checks_only() {
        let keys = Keys::new(RSA);
        let token = keys.load("RS256").sign(&alice(), ISSUER).unwrap();
        let mut config = keys.config("RS256");
        config.private_key = None;
        let jwt = Jwt::load(&config).unwrap();
        assert_eq!(jwt.check(&token, |_| None), Some(alice()));
        assert!(jwt.sign(&alice(), ISSUER).is_err());
    }
}
