//! The decoders of tokens, for the fuzz targets.

use http::HeaderMap;
use quorate_kv::{Credentials, TokenDigest};

use crate::jwt::Jwt;
use crate::{AuthTokenError, JwtConfig, Token};

/// Verifies signed tokens.
pub struct JwtReader(Jwt);

impl JwtReader {
    /// Loads the keys named in the configuration.
    ///
    /// # Errors
    /// If a key cannot be read or is unsuitable.
    pub fn load(config: &JwtConfig) -> Result<JwtReader, AuthTokenError> {
        Jwt::load(config).map(JwtReader)
    }

    /// The user in the token of these headers; `None` if there is no valid token.
    #[must_use]
    pub fn caller(&self, headers: &HeaderMap) -> Option<Credentials> {
        self.0.check(&Token::of(headers)?, |_| None)
    }
}

/// The digest by which the token in these headers is looked up; `None` if it cannot be a random token.
#[must_use]
pub fn simple_token(headers: &HeaderMap) -> Option<TokenDigest> {
    let token = Token::of(headers)?;
    token.is_well_formed().then(|| token.digest())
}
