//! Tokens, which clients receive at login and present with each request.

use std::fmt;

use http::HeaderMap;
use quorate_kv::{MemberId, TokenDigest};
use sha2::{Digest, Sha256};
use tonic::Status;

use crate::config::{AuthConfig, AuthTokenError, TokenKind};
use crate::jwt::Jwt;
use crate::password::no_randomness;

/// A token as the client presents it. Its `Debug` output hides the text.
#[derive(Clone)]
pub struct Token(String);

impl Token {
    /// A simple token: the id of the member that issues it, and 192 random bits.
    pub fn random(issuer: MemberId) -> Result<Token, Status> {
        let mut random = [0; 24];
        getrandom::fill(&mut random).map_err(no_randomness)?;
        Ok(Token(format!("{:016x}{}", issuer.0, hex(&random))))
    }

    /// The member that has issued a simple token. Tokens of earlier releases are all random, and name no member.
    pub fn issuer(&self) -> Option<MemberId> {
        u64::from_str_radix(self.0.get(..16)?, 16).ok().map(MemberId)
    }

    /// A signed token that contains the name of its user.
    pub(crate) fn signed(token: String) -> Token {
        Token(token)
    }

    /// The token in the headers of a request. gRPC clients send it as `token`, HTTP clients as
    /// `authorization`.
    #[inline]
    pub fn of(headers: &HeaderMap) -> Option<Token> {
        let text = |name: &str| {
            // A call has few headers, so comparing all names is quicker than parsing one.
            let value = headers.get(headers.keys().find(|key| key.as_str() == name)?)?;
            value.to_str().ok().filter(|text| !text.is_empty())
        };
        let bearer = |text| str::strip_prefix(text, "Bearer ").unwrap_or(text);
        let token = text("token").or_else(|| text("authorization").map(bearer))?;
        Some(Token(token.to_owned()))
    }

    /// The text of the token, to be sent to its owner.
    pub fn expose(self) -> String {
        self.0
    }

    /// The digest by which members recognize the token without storing it.
    pub fn digest(&self) -> TokenDigest {
        TokenDigest(Sha256::digest(self.0.as_bytes()).into())
    }

    /// True if the text has the form of a [`Token::random`].
    pub fn is_well_formed(&self) -> bool {
        self.0.len() == 64 && self.0.bytes().all(|byte| byte.is_ascii_hexdigit())
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The way in which this member issues and verifies tokens.
pub enum Tokens {
    /// Random tokens, whose digests [`quorate_kv::TokenTable`] maps to users.
    Simple,
    /// Signed tokens.
    Jwt(Box<Jwt>),
}

impl Tokens {
    /// Loads the keys for the configured kind of token.
    pub fn load(config: &AuthConfig) -> Result<Tokens, AuthTokenError> {
        Ok(match &config.tokens {
            TokenKind::Simple => Tokens::Simple,
            TokenKind::Jwt(jwt) => Tokens::Jwt(Box::new(Jwt::load(jwt)?)),
        })
    }
}

/// Formats bytes as hexadecimal digits, two for each byte.
pub(crate) fn hex(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits
        .map(|digit| char::from(DIGITS[usize::from(digit)]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(name: &'static str, value: &str) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        Token::of(&headers).map(Token::expose)
    }

    #[test]
    fn a_token_is_taken_from_either_header() {
        assert_eq!(shown("token", "abc").as_deref(), Some("abc"));
        assert_eq!(shown("authorization", "abc").as_deref(), Some("abc"));
        assert_eq!(shown("authorization", "Bearer abc").as_deref(), Some("abc"));
        assert_eq!(shown("token", ""), None);
        assert_eq!(shown("cookie", "abc"), None);
    }

    #[test]
    fn tokens_differ_and_are_not_printed() {
        let (a, b) = (
            Token::random(MemberId(7)).unwrap(),
            Token::random(MemberId(7)).unwrap(),
        );
        assert_eq!(a.issuer(), Some(MemberId(7)));
        assert!(a.is_well_formed() && b.is_well_formed());
        assert_ne!(a.digest(), b.digest());
        assert_eq!(format!("{a:?}"), "Token(..)");
        assert_ne!(a.clone().expose(), b.expose());
    }
}
