//! Connects the replicator of a live migration to its clusters.

use crate::connection::{ADMIN_AGENT, Credentials, MIN_KEEPALIVE_TIME, set_up};
use crate::endpoint::{self, Socket, Target, Tls, TlsFlags, cause, without_user};
use crate::failure::Failure;
use crate::flags::Global;
use crate::{ClusterFlags, login};
use anyhow::ensure;
use futures::future::{BoxFuture, LocalBoxFuture};
use futures::{FutureExt, TryFutureExt};
use http::Response;
use hyper_util::rt::TokioIo;
use quorate_kv::follow::Side;
use quorate_replicator::{Address, Cluster, Connector, Token};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Error};
use tower::service_fn;

/// The settings with which a server reaches the cluster that it replicates from.
#[derive(Clone, Default)]
pub struct Settings {
    /// The client URLs.
    pub endpoints: Vec<String>,
    /// The CA bundle. The default is the system's.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
    /// The user name and password.
    pub login: Option<(String, String)>,
}

/// Returns a client for the cluster that the flags name. It connects when it is first used.
///
/// # Errors
/// If an endpoint or a certificate is invalid.
pub fn cluster(side: Side, flags: &ClusterFlags) -> anyhow::Result<Cluster> {
    let credentials = flags
        .login
        .credentials()
        .map(|(name, password)| Credentials::Password {
            name: name.to_owned(),
            password: password.to_owned(),
        });
    let dialer = Dialer {
        tls: flags.tls.settings()?,
        files: flags.tls.clone(),
        credentials,
        ..Dialer::plain()
    };
    dialer.into_cluster(side, &flags.endpoints())
}

/// Returns a server's client for the old cluster. It connects when it is first used.
///
/// # Errors
/// If an endpoint or a certificate is invalid.
pub fn old_cluster(settings: &Settings) -> anyhow::Result<Cluster> {
    let Settings {
        endpoints,
        cacert,
        cert,
        key,
        login,
    } = settings.clone();
    let files = TlsFlags {
        credentials: None,
        cacert,
        cert,
        key,
        insecure_skip_tls_verify: false,
    };
    let dialer = Dialer {
        tls: files.settings()?,
        files,
        credentials: login.map(|(name, password)| Credentials::Password { name, password }),
        is_in_server: true,
        ..Dialer::plain()
    };
    dialer.into_cluster(Side::Old, &endpoints)
}

/// Returns a server's client for its own cluster. The streams carry plain HTTP/2, and must be authorized as root.
pub fn in_process<S, F>(open: impl Fn() -> F + Send + Sync + 'static) -> Cluster
where
    S: Socket + Send + 'static,
    F: Future<Output = io::Result<S>> + Send + 'static,
{
    let open = move || {
        open()
            .map_ok(|stream| Box::new(stream) as Box<dyn Socket + Send>)
            .boxed()
    };
    let dialer = Dialer {
        open_local: Some(Arc::new(open)),
        ..Dialer::plain()
    };
    Cluster::new(Side::New, Rc::new(dialer), vec![Address::direct(LOCAL_URL)])
}

/// Returns a client for the cluster that the flags of `quorate ctl` name.
pub(crate) fn of_global(
    side: Side,
    flags: &Global,
    credentials: Option<Credentials>,
) -> Result<Cluster, Failure> {
    let dialer = Dialer {
        tls: flags.tls()?,
        files: flags.transport().tls,
        credentials,
        dial_timeout: flags.dial_timeout,
        request_timeout: flags.command_timeout,
        keepalive_time: flags.keepalive_time,
        keepalive_timeout: flags.keepalive_timeout,
        ..Dialer::plain()
    };
    let cluster = dialer.into_cluster(side, &flags.endpoints);
    cluster.map_err(|error| Failure::arguments(format!("{error:#}")))
}

struct Dialer {
    tls: Tls,
    files: TlsFlags,
    credentials: Option<Credentials>,
    /// Replaces the network.
    open_local: Option<OpenLocal>,
    /// True if the settings come from the `--replicate-*` flags, which error messages must name.
    is_in_server: bool,
    dial_timeout: Duration,
    request_timeout: Duration,
    keepalive_time: Duration,
    keepalive_timeout: Duration,
}

type OpenLocal = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Box<dyn Socket + Send>>> + Send + Sync>;

impl Dialer {
    fn plain() -> Dialer {
        Dialer {
            tls: Tls::default(),
            files: TlsFlags::default(),
            credentials: None,
            open_local: None,
            is_in_server: false,
            dial_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(5),
            keepalive_time: MIN_KEEPALIVE_TIME,
            keepalive_timeout: Duration::from_secs(6),
        }
    }

    fn into_cluster(self, side: Side, endpoints: &[String]) -> anyhow::Result<Cluster> {
        ensure!(!endpoints.is_empty(), "no endpoints specified; set --endpoints");
        let addresses: Vec<Address> = endpoints
            .iter()
            .map(|url| Address::direct(&without_user(url)))
            .collect();
        for address in &addresses {
            self.target(address, &self.tls)?;
        }
        Ok(Cluster::new(side, Rc::new(self), addresses))
    }

    fn target(&self, address: &Address, tls: &Tls) -> anyhow::Result<Target> {
        let mut target = endpoint::target(&address.url, tls, |endpoint| self.set_up(endpoint))?;
        target.logs_in = self.credentials.is_some();
        Ok(target)
    }

    fn set_up(&self, endpoint: Endpoint) -> Endpoint {
        set_up(
            endpoint,
            ADMIN_AGENT,
            self.dial_timeout,
            self.keepalive_time,
            self.keepalive_timeout,
        )
    }

    async fn open_channel(&self, target: &Target, address: &Address) -> Result<Channel, Error> {
        let Some(open) = self.open_local.clone() else {
            return target.connect_through(address.dial.clone()).await;
        };
        let endpoint = self.set_up(Endpoint::from_static(LOCAL_URL));
        endpoint
            .connect_with_connector(service_fn(move |_| open().map_ok(TokioIo::new)))
            .await
    }

    async fn diagnose(&self, target: &Target, address: &Address) -> Option<String> {
        if self.open_local.is_some() || address.dial.is_some() {
            return None;
        }
        let mut advice = target.diagnose().await?;
        if self.is_in_server {
            // A server has no counterpart of `--credentials`, which is always the last suggestion.
            if advice.ends_with("--credentials")
                && let Some(suggestion) = advice.rfind(", or ")
            {
                advice.truncate(suggestion);
            }
            for flag in ["cacert", "cert", "key"] {
                advice = advice.replace(&format!("--{flag}"), &format!("--replicate-{flag}"));
            }
        }
        Some(advice)
    }
}

impl Connector for Dialer {
    fn connect<'a>(&'a self, address: &'a Address) -> LocalBoxFuture<'a, Result<Channel, String>> {
        Box::pin(async move {
            let target = self
                .target(address, &self.tls)
                .map_err(|error| format!("{error:#}"))?;
            let served = async {
                let channel = self
                    .open_channel(&target, address)
                    .await
                    .map_err(|error| cause(&error))?;
                target
                    .wait_until_served(&channel)
                    .await
                    .map_err(|status| cause(&status))?;
                Ok(channel)
            };
            match timeout(self.dial_timeout, served).await {
                Ok(Ok(channel)) => Ok(channel),
                Ok(Err(reason)) => Err(self.diagnose(&target, address).await.unwrap_or(reason)),
                Err(_) => Err("timed out waiting for a response".to_owned()),
            }
        })
    }

    fn log_in(&self, channel: Channel) -> LocalBoxFuture<'_, Result<Token, Status>> {
        Box::pin(async move {
            let (name, password) = match &self.credentials {
                Some(Credentials::Password { name, password }) => (name, password),
                Some(Credentials::Token(token)) => return Ok(Token(Some(token.clone()))),
                None => return Ok(Token::default()),
            };
            login::authenticate(channel, name, password).await.map(Token)
        })
    }

    fn page<'a>(
        &'a self,
        address: &'a Address,
        path: &'a str,
    ) -> LocalBoxFuture<'a, Result<Response<String>, String>> {
        let page = async move {
            ensure!(
                self.open_local.is_none(),
                "an in-process connection serves only gRPC"
            );
            let mut tls = self.tls.clone();
            // Loading the system's CA bundle blocks the thread, so a plaintext request must not cause it.
            if self.target(address, &tls)?.address().starts_with("https://") {
                tls.connector = self.files.connector(b"http/1.1")?;
            }
            let target = self.target(address, &tls)?;
            timeout(
                self.request_timeout,
                target.page_through(address.dial.clone(), path),
            )
            .await?
        };
        Box::pin(page.map_err(|error| format!("{error:#}")))
    }

    fn open_tcp(&self, url: &str) -> BoxFuture<'static, io::Result<TcpStream>> {
        let target = self
            .target(&Address::direct(url), &self.tls)
            .map_err(io::Error::other);
        let limit = self.dial_timeout;
        Box::pin(async move { timeout(limit, target?.open_tcp()).await? })
    }

    fn tls(&self) -> Option<&quorate_tls::Connector> {
        self.tls.connector.as_deref()
    }

    fn request_timeout(&self) -> Duration {
        self.request_timeout
    }

    fn login_flags(&self) -> (&'static str, &'static str) {
        if self.is_in_server {
            (
                "--replicate-user and --replicate-password-file",
                "--replicate-cert",
            )
        } else {
            ("--user", "--cert")
        }
    }
}

const LOCAL_URL: &str = "http://in-process";
