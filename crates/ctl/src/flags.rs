//! The global flags of `quorate ctl` and their environment variables, which are etcdctl's.
//!
//! - `ETCDCTL_X` stands for `--x`. Both at once are a mistake, as they are to etcdctl; an empty variable
//!   counts as unset. `--credentials` is our own: it overrides `QUORATE_CREDENTIALS`.
//! - Endpoints without a scheme use TLS if a certificate or an authority is named, or with
//!   `--insecure-transport=false`. Without `--cacert` the system's authorities are trusted.

use super::connection::Credentials;
use super::discovery;
use super::failure::{Failure, code};
use super::print::{Format, Printer};
use crate::credentials::{self, Source};
use crate::endpoint::{Tls, TlsFlags, without_user};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, ValueEnum};
use quorate_operations::terminal::{duration, output};
use quorate_tls::Connector;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;

/// The flags that every command takes.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = crate::help::GLOBAL_HEADING)]
pub(crate) struct Global {
    /// Comma-separated list of client endpoints to connect to [default: those in --credentials, or 127.0.0.1:2379]
    #[arg(long, global = true, value_name = "LIST")]
    pub(super) endpoints: Vec<String>,
    /// True if the user did not select the endpoints.
    #[arg(skip)]
    pub(super) has_default_endpoints: bool,
    /// Credentials file that provides the endpoints, CA and client certificate; a cluster file authenticates as root
    /// [env: QUORATE_CREDENTIALS]
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) credentials: Option<Source>,
    /// Output format: simple, table, json, fields or protobuf
    #[arg(short, long, global = true, value_name = "FORMAT", default_value = "simple")]
    pub(super) write_out: String,
    /// Show keys and values in hexadecimal
    #[arg(long, global = true)]
    pub(super) hex: bool,
    /// Timeout for connecting to an endpoint; 0 disables the timeout
    #[arg(long, global = true, value_parser = limit, value_name = "TIME", default_value = "2s")]
    pub(super) dial_timeout: Duration,
    /// Request timeout for short-running commands such as get and put
    #[arg(long, global = true, value_parser = duration::parse, value_name = "TIME", default_value = "5s")]
    pub(super) command_timeout: Duration,
    /// Idle time after which the client sends a keepalive ping to the server, at least 10s; 0 disables keepalive pings
    #[arg(long, global = true, value_parser = limit, value_name = "TIME", default_value = "10s")]
    pub(super) keepalive_time: Duration,
    /// Timeout for the response to a keepalive ping; 0 disables the timeout
    #[arg(long, global = true, value_parser = limit, value_name = "TIME", default_value = "6s")]
    pub(super) keepalive_timeout: Duration,
    /// User to authenticate as, given as NAME or NAME:PASSWORD; prompts for the password if none is provided
    #[arg(
        long,
        global = true,
        value_name = "USER",
        default_value = "",
        hide_default_value = true
    )]
    user: String,
    /// Password for the user given by --user
    #[arg(
        long,
        global = true,
        value_name = "TEXT",
        allow_hyphen_values = true,
        default_value = "",
        hide_default_value = true
    )]
    password: String,
    /// CA bundle for verifying server certificates, in PEM format [default: the system CA bundle]
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) cacert: Option<PathBuf>,
    /// TLS client certificate, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) cert: Option<PathBuf>,
    /// Private key for the TLS client certificate, in PEM format
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) key: Option<PathBuf>,
    /// Skip verification of server certificates (insecure)
    #[arg(long, global = true)]
    insecure_skip_tls_verify: bool,
    /// Connect without TLS to endpoints that have no URL scheme, unless --cacert, --cert or --key is set
    #[arg(long, global = true, default_value_t = true, action = clap::ArgAction::Set)]
    insecure_transport: bool,
    /// JWT to authenticate with; takes precedence over --user
    #[arg(
        long,
        global = true,
        value_name = "TOKEN",
        default_value = "",
        hide_default_value = true
    )]
    auth_jwt_token: String,
    /// Domain to query for DNS SRV records that list the cluster's endpoints
    #[arg(
        short = 'd',
        long,
        global = true,
        value_name = "DOMAIN",
        default_value = "",
        hide_default_value = true
    )]
    pub(super) discovery_srv: String,
    /// Suffix to append to the DNS SRV service name queried by --discovery-srv
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    discovery_srv_name: String,
    /// Accept non-TLS endpoints discovered through --discovery-srv
    #[arg(long, global = true, default_value_t = true, action = clap::ArgAction::Set)]
    insecure_discovery: bool,
    /// Ignored; accepted for compatibility with etcdctl (only the server limits the request size)
    #[arg(long, global = true, value_name = "BYTES", default_value_t = 0)]
    max_request_bytes: usize,
    /// Ignored; accepted for compatibility with etcdctl (the client accepts responses of any size)
    #[arg(long, global = true, value_name = "BYTES", default_value_t = 0)]
    max_recv_bytes: usize,
    /// Print the values of the global options to standard error
    #[arg(long, global = true)]
    debug: bool,
}

impl Global {
    /// Replaces the endpoints by those that `--discovery-srv` finds, if it is given and finds any.
    ///
    /// # Errors
    ///
    /// If the domain has no records of such endpoints.
    pub(super) async fn discover(&mut self) -> Result<(), Failure> {
        self.has_default_endpoints = self.endpoints.is_empty() && self.discovery_srv.is_empty();
        self.endpoints = self.transport().tls.endpoints(&self.endpoints);
        if self.debug {
            self.show();
        }
        if self.discovery_srv.is_empty() {
            return Ok(());
        }
        let mut found = discovery::endpoints(&self.discovery_srv, &self.discovery_srv_name).await?;
        if !self.insecure_discovery {
            found.retain(|endpoint| {
                let is_secure = !endpoint.starts_with("http://");
                if !is_secure {
                    output::print_to_stderr(&format!("ignoring discovered insecure endpoint {endpoint:?}"));
                }
                is_secure
            });
        }
        if !found.is_empty() {
            self.endpoints = found;
        }
        Ok(())
    }

    /// Prints the values of all global flags by the names of their variables. Secrets are hidden.
    fn show(&self) {
        let file = |file: &Option<PathBuf>| file.as_deref().map_or(String::new(), show);
        let secret = |text: &str| if text.is_empty() { "" } else { "..." }.to_owned();
        let user = self.user.split(':').next().unwrap_or_default().to_owned();
        let shown = [
            ("auth-jwt-token", secret(&self.auth_jwt_token)),
            ("cacert", file(&self.cacert)),
            ("cert", file(&self.cert)),
            ("command-timeout", format!("{:?}", self.command_timeout)),
            ("debug", self.debug.to_string()),
            ("dial-timeout", format!("{:?}", self.dial_timeout)),
            ("discovery-srv", self.discovery_srv.clone()),
            ("discovery-srv-name", self.discovery_srv_name.clone()),
            ("endpoints", format!("[{}]", self.endpoints.join(","))),
            ("hex", self.hex.to_string()),
            ("insecure-discovery", self.insecure_discovery.to_string()),
            (
                "insecure-skip-tls-verify",
                self.insecure_skip_tls_verify.to_string(),
            ),
            ("insecure-transport", self.insecure_transport.to_string()),
            ("keepalive-time", format!("{:?}", self.keepalive_time)),
            ("keepalive-timeout", format!("{:?}", self.keepalive_timeout)),
            ("key", file(&self.key)),
            ("max-recv-bytes", self.max_recv_bytes.to_string()),
            ("max-request-bytes", self.max_request_bytes.to_string()),
            ("password", secret(&self.password)),
            ("user", user),
            ("write-out", self.write_out.clone()),
        ];
        for (flag, value) in shown {
            output::print_to_stderr(&format!("{}={value}", variable(flag)));
        }
    }

    /// The flags by which another command reaches the same cluster as the same user, from any directory. They hold no
    /// secret: the password is left out, and is asked for.
    pub(super) fn without_secrets(&self) -> Vec<(&'static str, String)> {
        let has_tls = self.transport().is_tls_default();
        let scheme = if has_tls { "https" } else { "http" };
        let endpoints = self.endpoints.iter().map(|text| {
            if text.contains("://") {
                without_user(text)
            } else {
                format!("{scheme}://{}", without_user(text))
            }
        });
        let mut flags = vec![("endpoints", endpoints.collect::<Vec<_>>().join(","))];
        let source = self
            .transport()
            .tls
            .source()
            .map(|source| source.path().to_owned());
        for (flag, file) in [
            ("credentials", &source),
            ("cacert", &self.cacert),
            ("cert", &self.cert),
            ("key", &self.key),
        ] {
            let absolute = |file: &PathBuf| show(&std::path::absolute(file).unwrap_or_else(|_| file.clone()));
            flags.extend(file.as_ref().map(|file| (flag, absolute(file))));
        }
        if self.insecure_skip_tls_verify {
            flags.push(("insecure-skip-tls-verify", "true".to_owned()));
        }
        if !self.auth_jwt_token.is_empty() {
            flags.push(("auth-jwt-token", String::new()));
        } else if let Some(name) = self.user.split(':').next().filter(|name| !name.is_empty()) {
            flags.push(("user", name.to_owned()));
        }
        flags
    }

    /// The printer for the format of `--write-out`.
    ///
    /// # Errors
    ///
    /// If there is no such format.
    pub(super) fn printer(&self) -> Result<Printer, Failure> {
        let ignore_case = false;
        let format = Format::from_str(&self.write_out, ignore_case);
        let format = format.map_err(|_| Failure::with(code::BAD_FEATURE, "unsupported output format"))?;
        Ok(Printer {
            format,
            hex: self.hex,
        })
    }

    /// The credentials, or `None` without a user or token. Asks for a password that is not given.
    ///
    /// # Errors
    ///
    /// If no password can be read, or the token is not text.
    pub(super) fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        if !self.auth_jwt_token.is_empty() {
            let token = AsciiMetadataValue::try_from(&self.auth_jwt_token);
            let token =
                token.map_err(|_| Failure::arguments("--auth-jwt-token contains invalid characters"))?;
            return Ok(Some(Credentials::Token(token)));
        }
        Credentials::of_user(&self.user, &self.password, "Password: ")
    }

    /// The TLS settings for gRPC.
    ///
    /// # Errors
    ///
    /// If the certificates cannot be used.
    pub(super) fn tls(&self) -> Result<Tls, Failure> {
        // Forged DNS records can name any host. So the certificate must be for the domain that was asked for.
        let is_of_domain = !self.discovery_srv.is_empty() && !self.insecure_discovery;
        Ok(Tls {
            name: is_of_domain.then(|| self.discovery_srv.clone()),
            ..self.transport().tls_for(&self.endpoints)?
        })
    }

    /// The TLS connector for HTTP/1.1 to an endpoint, or `None` if that is reached without TLS.
    ///
    /// # Errors
    ///
    /// If the certificates cannot be used.
    pub(super) fn web_connector(&self, endpoint: &str) -> Result<Option<Arc<Connector>>, Failure> {
        let is_secure = match endpoint.split_once("://") {
            Some((scheme, _)) => scheme == "https",
            None => self.transport().is_tls_default(),
        };
        if is_secure {
            self.transport().connector(b"http/1.1")
        } else {
            Ok(None)
        }
    }

    pub(super) fn transport(&self) -> TransportFlags {
        TransportFlags {
            tls: TlsFlags {
                credentials: self.credentials.clone(),
                cacert: self.cacert.clone(),
                cert: self.cert.clone(),
                key: self.key.clone(),
                insecure_skip_tls_verify: self.insecure_skip_tls_verify,
            },
            insecure_transport: self.insecure_transport,
        }
    }
}

/// The flags of etcdctl that decide whether and how a cluster is reached with TLS.
pub(super) struct TransportFlags {
    pub(super) tls: TlsFlags,
    pub(super) insecure_transport: bool,
}

impl TransportFlags {
    /// The TLS settings for gRPC to `endpoints`. It fails if a file cannot be used.
    pub(super) fn tls_for(&self, endpoints: &[String]) -> Result<Tls, Failure> {
        let is_default = self.is_tls_default();
        let is_needed = is_default || endpoints.iter().any(|text| text.starts_with("https://"));
        Ok(Tls {
            connector: if is_needed { self.connector(b"h2")? } else { None },
            is_default,
            name: None,
        })
    }

    /// True if endpoints without a scheme use TLS.
    fn is_tls_default(&self) -> bool {
        self.tls.has_files() || !self.insecure_transport
    }

    /// Like [`TlsFlags::connector`], with etcdctl's words and exit code.
    fn connector(&self, protocol: &[u8]) -> Result<Option<Arc<Connector>>, Failure> {
        if self.tls.cert.is_some() != self.tls.key.is_some() {
            let shown = |file: &Option<PathBuf>| file.as_deref().map_or(String::new(), show);
            let key = shown(&self.tls.key);
            let cert = shown(&self.tls.cert);
            let message = format!("KeyFile and CertFile must both be present[key: {key}, cert: {cert}]");
            return Err(Failure::arguments(message));
        }
        let connector = self.tls.connector(protocol);
        connector.map_err(|error| Failure::arguments(error.to_string()))
    }
}

/// Parses a time limit. One that is turned off is longer than any command runs.
fn limit(text: &str) -> Result<Duration, String> {
    let limit = duration::parse_or_off(text)?;
    Ok(if limit.is_zero() { NEVER } else { limit })
}

const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

fn show(path: &Path) -> String {
    path.display().to_string()
}

/// The environment variable of a flag, such as `ETCDCTL_USER`.
pub fn variable(long: &str) -> String {
    if long == "credentials" {
        return credentials::VARIABLE.to_owned();
    }
    format!("ETCDCTL_{}", long.to_uppercase().replace('-', "_"))
}

/// The variable of a flag that is given on the command line too, if there is one.
pub fn conflict(
    command: &clap::Command,
    matches: &ArgMatches,
    lookup: &impl Fn(&str) -> Option<OsString>,
) -> Option<String> {
    let given = command.get_arguments().filter(|arg| {
        let id = arg.get_id().as_str();
        let is_from_etcdctl = arg.is_global_set() && id != "credentials";
        is_from_etcdctl && matches.value_source(id) == Some(ValueSource::CommandLine)
    });
    let variables = given.filter_map(|arg| arg.get_long().map(variable));
    let mut set = variables.filter(|name| lookup(name).is_some_and(|value| !value.is_empty()));
    set.next()
}
