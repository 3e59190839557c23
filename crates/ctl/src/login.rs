//! The login of our own clients, for clusters with authentication.
//!
//! - The flags are etcdctl's, and its variables.
//! - If authentication is off, the flags have no effect.

use crate::endpoint::reason;
use anyhow::{Context, anyhow};
use clap::Args;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::AuthenticateRequest;
use quorate_etcd_api::etcdserverpb::auth_client::AuthClient;
use std::io::IsTerminal;
use std::sync::OnceLock;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// Reads a new password for `user`: prompts twice on a terminal, and otherwise reads one line of standard input.
///
/// # Errors
/// Fails if there is no input, or if the two entries differ.
pub fn read_new_password(user: &str) -> anyhow::Result<String> {
    crate::terminal::new_password(user, std::io::stdin().is_terminal())
        .map_err(|failure| anyhow!("{failure}"))
}

/// The login flags of commands that are clients.
#[derive(Args, Clone, Default)]
pub struct LoginFlags {
    /// User to authenticate as, if authentication is enabled
    #[arg(
        long,
        value_name = "NAME[:PASSWORD]",
        env = "ETCDCTL_USER",
        hide_env_values = true
    )]
    user: Option<String>,
    /// Password for the user given by --user, unless included in that option [default: read from standard input]
    #[arg(
        long,
        value_name = "PASSWORD",
        allow_hyphen_values = true,
        env = "ETCDCTL_PASSWORD",
        hide_env_values = true
    )]
    password: Option<String>,
}

/// The token of a login, or nothing without a login.
#[derive(Clone, Default)]
pub struct Token(Option<AsciiMetadataValue>);

/// A channel that adds the token of the login to each call.
pub type AuthenticatedChannel = InterceptedService<Channel, Token>;

impl Token {
    /// The value for the metadata `token` of each call, or `None` without a login.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        self.0.as_ref().map(AsciiMetadataValue::as_bytes)
    }

    /// The channel, with this token added to each call.
    pub fn on(&self, channel: Channel) -> AuthenticatedChannel {
        InterceptedService::new(channel, self.clone())
    }
}

impl From<AsciiMetadataValue> for Token {
    fn from(token: AsciiMetadataValue) -> Self {
        Self(Some(token))
    }
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// Creates a login request. A Quorate member that has lost quorum rejects it with the reason, instead of timing out.
pub(crate) fn login_request(name: String, password: String) -> Request<AuthenticateRequest> {
    let mut request = Request::new(AuthenticateRequest { name, password });
    request
        .metadata_mut()
        .insert(EXPLAIN_OUTAGE, AsciiMetadataValue::from_static("1"));
    request
}

/// True if a login was rejected because the member has lost quorum.
pub(crate) fn is_outage(status: &Status) -> bool {
    status.metadata().contains_key(EXPLAIN_OUTAGE)
}

impl LoginFlags {
    pub(crate) fn has_user(&self) -> bool {
        self.user.is_some()
    }

    /// Returns the user name and password, if `--user` is given. The first call may prompt for the password.
    pub(crate) fn credentials(&self) -> Option<(&str, &str)> {
        let user = self.user.as_deref()?;
        Some(match &self.password {
            Some(password) => (user, password),
            None => user.split_once(':').unwrap_or_else(|| (user, asked_password())),
        })
    }

    /// Logs in if `--user` is given.
    ///
    /// # Errors
    ///
    /// The server's status: the password is wrong, or the server cannot be reached.
    pub async fn log_in(&self, channel: Channel) -> Result<Token, Status> {
        let Some((name, password)) = self.credentials() else {
            return Ok(Token::default());
        };
        authenticate(channel, name, password).await.map(Token)
    }

    /// Like [`Self::log_in`], with an error to show to the user.
    ///
    /// # Errors
    ///
    /// As in [`Self::log_in`].
    pub async fn log_in_or_say(&self, channel: Channel) -> anyhow::Result<Token> {
        let outcome = self.log_in(channel).await;
        outcome
            .map_err(|status| anyhow!("{}", reason(&status)))
            .context("cannot authenticate")
    }
}

/// Exchanges a password for a token. Returns `None` if authentication is disabled.
pub(crate) async fn authenticate(
    channel: Channel,
    name: &str,
    password: &str,
) -> Result<Option<AsciiMetadataValue>, Status> {
    let request = login_request(name.to_owned(), password.to_owned());
    match AuthClient::new(channel).authenticate(request).await {
        Ok(answer) => {
            let token = answer.into_inner().token.parse();
            let token = token.map_err(|_| {
                Status::internal(
                    "the server returned an authentication token that contains invalid characters",
                )
            })?;
            Ok(Some(token))
        }
        Err(status) if status.message() == EtcdError::AuthNotEnabled.message() => Ok(None),
        Err(status) => Err(status),
    }
}

/// The password that the user types, or the first line of a pipe. It is read once.
fn asked_password() -> &'static str {
    static PASSWORD: OnceLock<String> = OnceLock::new();
    PASSWORD.get_or_init(|| {
        if std::io::stdin().is_terminal() {
            crate::terminal::secret("Password: ").unwrap_or_default()
        } else {
            crate::terminal::line().unwrap_or_default()
        }
    })
}

const EXPLAIN_OUTAGE: &str = "quorate-explain-outage";

/// The message for a user who has to log in.
pub const HINT: &str =
    "authentication is enabled; provide credentials with --user NAME:PASSWORD or ETCDCTL_USER";
