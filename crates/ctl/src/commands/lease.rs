//! `lease`: creates, renews, shows and ends leases.

use crate::args;
use crate::connection::{Client, Idempotency, lease};
use crate::failure::{Failure, code};
use crate::print::json::{self, Object};
use crate::print::text::Text;
use crate::print::{Done, Printer, Report};
use clap::Subcommand;
use prost::Message;
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use quorate_operations::terminal::output;
use std::ffi::OsString;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

/// The commands of `lease`.
#[derive(Subcommand)]
pub(crate) enum Lease {
    /// Create a lease
    #[command(after_help = "Example:\n  quorate ctl lease grant 60")]
    Grant {
        /// Lease time to live (TTL), in seconds
        #[arg(value_name = "TTL")]
        words: Vec<OsString>,
    },
    /// Revoke a lease and delete the keys attached to it
    #[command(after_help = "Example:\n  quorate ctl lease revoke 67a2a20a3e783a01")]
    Revoke {
        /// Lease ID, in hexadecimal
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
    },
    /// Show a lease's granted and remaining TTL
    #[command(after_help = "Example:\n  quorate ctl lease timetolive 67a2a20a3e783a01 --keys")]
    Timetolive {
        /// Lease ID, in hexadecimal
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
        /// Show the keys that are attached to the lease
        #[arg(long)]
        keys: bool,
    },
    /// List all active leases
    #[command(after_help = "Example:\n  quorate ctl lease list")]
    List(args::Ignored),
    /// Keep a lease alive by renewing it until interrupted
    #[command(after_help = "Example:\n  quorate ctl lease keep-alive 67a2a20a3e783a01")]
    KeepAlive {
        /// Lease ID, in hexadecimal
        #[arg(value_name = "ID")]
        words: Vec<OsString>,
        /// Renew the lease once and exit
        #[arg(long)]
        once: bool,
    },
}

impl Lease {
    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        printer.has_no_table()?;
        match self {
            Self::Grant { words } => {
                let [ttl] = args::exactly(words, "lease grant command needs TTL argument")?;
                let ttl = args::signed(&ttl, 10);
                let ttl = ttl.map_err(|error| Failure::arguments(format!("bad TTL ({error})")))?;
                printer.print(&grant(client, ttl).await?)
            }
            Self::Revoke { words } => {
                let id = lease_id(words, "lease revoke command needs 1 argument")?;
                let revoke = async |service| lease(service).lease_revoke(LeaseRevokeRequest { id }).await;
                let response = client.ask(Idempotency::NotIdempotent, revoke).await;
                let wrap = |text: &str| format!("failed to revoke lease ({text})");
                let response = response.map_err(|failure| failure.within(wrap))?;
                let line = format!("lease {id:016x} revoked");
                printer.print(&Done::new(&response, response.header, line))
            }
            Self::Timetolive { words, keys } => {
                let id = lease_id(words, "lease timetolive command needs lease ID as argument")?;
                let request = LeaseTimeToLiveRequest { id, keys: *keys };
                let ask = async |service| lease(service).lease_time_to_live(request).await;
                let response = client.ask(Idempotency::Idempotent, ask).await?;
                printer.print(&TimeToLive {
                    response: &response,
                    with_keys: *keys,
                })
            }
            Self::List(_) => {
                let list = async |service| lease(service).lease_leases(LeaseLeasesRequest {}).await;
                printer.print(&client.ask(Idempotency::Idempotent, list).await?)
            }
            Self::KeepAlive { words, once } => {
                let id = lease_id(words, "lease keep-alive command needs lease ID as argument")?;
                match once {
                    true => keep_alive_once(client, id, printer).await,
                    false => {
                        let deadline = Instant::now() + client.command_timeout();
                        match keep_alive(client, id, deadline, |response, _| printer.stream(response)).await?
                        {
                            Ending::Gone => {
                                Ok(output::print(&format!("lease {id:016x} expired or revoked.\n"))?)
                            }
                            Ending::NoAnswer => Err(Failure::with(
                                code::BAD_CONNECTION,
                                format!(
                                    "no endpoint renewed lease {id:016x} in time, so it may have expired"
                                ),
                            )),
                        }
                    }
                }
            }
        }
    }
}

/// The lease that the only argument names. `message` is the error for another number of arguments.
fn lease_id(words: &[OsString], message: &str) -> Result<i64, Failure> {
    let [id] = args::exactly(words, message)?;
    args::lease(&id, "lease ID arg")
}

/// Creates a lease.
///
/// # Errors
///
/// If the server refuses it.
pub(super) async fn grant(client: &Client, ttl: i64) -> Result<LeaseGrantResponse, Failure> {
    let request = LeaseGrantRequest { ttl, id: 0 };
    let grant = async |service| lease(service).lease_grant(request).await;
    let response = client.ask(Idempotency::NotIdempotent, grant).await;
    response.map_err(|failure| failure.within(|text| format!("failed to grant lease ({text})")))
}

/// Ends a lease.
///
/// # Errors
///
/// If the server refuses it.
pub(super) async fn revoke(client: &Client, id: i64) -> Result<(), Failure> {
    let revoke = async |service| lease(service).lease_revoke(LeaseRevokeRequest { id }).await;
    // Ending it twice does no harm, so it may be sent again like a read.
    client.ask(Idempotency::Idempotent, revoke).await.map(|_| ())
}

async fn keep_alive_once(client: &Client, id: i64, printer: Printer) -> Result<(), Failure> {
    let renewed = renew(client, id, client.command_timeout(), Duration::MAX).await;
    let renewed = renewed.map_err(|failure| failure.exits_with(code::BAD_CONNECTION))?;
    match renewed.ttl {
        ..=0 => Err(Failure::with(
            code::BAD_CONNECTION,
            EtcdError::LeaseNotFound.message(),
        )),
        _ => printer.print(&renewed),
    }
}

/// The reason why a lease is no longer renewed.
pub(super) enum Ending {
    /// It has expired or been revoked.
    Gone,
    /// No server has answered in time.
    NoAnswer,
}

/// Renews a lease until it is gone, or no server has answered for its whole time to live. The first answer must
/// arrive before `lives_until`. Each answer goes to `each`, with the time before which the lease cannot expire.
///
/// # Errors
///
/// If a renewal is refused, or `each` fails.
pub(super) async fn keep_alive(
    client: &Client,
    id: i64,
    mut lives_until: Instant,
    each: impl Fn(&LeaseKeepAliveResponse, Instant) -> Result<(), Failure>,
) -> Result<Ending, Failure> {
    let mut attempt_limit = Duration::MAX;
    loop {
        let left = lives_until.saturating_duration_since(Instant::now());
        let started = Instant::now();
        let renewed = match renew(client, id, left, attempt_limit).await {
            Ok(renewed) => renewed,
            Err(_) if Instant::now() >= lives_until => return Ok(Ending::NoAnswer),
            Err(failure) => return Err(failure),
        };
        let Ok(ttl @ 1..) = u64::try_from(renewed.ttl) else {
            return Ok(Ending::Gone);
        };
        lives_until = started + Duration::from_secs(ttl);
        each(&renewed, lives_until)?;
        // Three times as often as needed, so that one late renewal does not end the lease.
        let interval = Duration::from_millis(ttl.saturating_mul(1000) / 3);
        // A short lease would expire before a ping reveals a frozen member.
        if client.endpoints().len() > 1 {
            attempt_limit = interval.max(MIN_ATTEMPT_LIMIT);
        }
        sleep(interval).await;
    }
}

/// Renews a lease once, within `limit`. After `attempt_limit`, the request is sent again to the next endpoint, since a
/// second renewal does no harm.
async fn renew(
    client: &Client,
    id: i64,
    limit: Duration,
    attempt_limit: Duration,
) -> Result<LeaseKeepAliveResponse, Failure> {
    let renew = async |service| {
        let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
        let mut stream = lease(service).lease_keep_alive(requests).await?.into_inner();
        let answer = stream.message().await?;
        let answer = answer.ok_or_else(|| Status::unavailable("the lease keep-alive stream was closed"))?;
        Ok(Response::new(answer))
    };
    let attempt = async |service| {
        let answer = timeout(attempt_limit, renew(service)).await;
        answer.unwrap_or_else(|_| Err(Status::unavailable("timed out renewing the lease")))
    };
    client.ask_within(limit, Idempotency::Idempotent, attempt).await
}

/// A member that is only busy must not be abandoned, because reconnecting takes time too.
const MIN_ATTEMPT_LIMIT: Duration = Duration::from_secs(2);

impl Report for LeaseGrantResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!(
            "lease {:016x} granted with TTL({}s)",
            self.id, self.ttl
        ));
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        text.field("ID", self.id);
        text.field("TTL", self.ttl);
    }

    fn json(&self, _: bool) -> String {
        Object::with_header_fields(self.header)
            .always("ID", self.id)
            .always("TTL", self.ttl)
            .always("Error", json::text(&self.error))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

impl Report for LeaseKeepAliveResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!(
            "lease {:016x} keepalived with TTL({})",
            self.id, self.ttl
        ));
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        text.field("ID", self.id);
        text.field("TTL", self.ttl);
    }

    fn json(&self, _: bool) -> String {
        Object::with_header_fields(self.header)
            .always("ID", self.id)
            .always("TTL", self.ttl)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

struct TimeToLive<'a> {
    response: &'a LeaseTimeToLiveResponse,
    with_keys: bool,
}

impl Report for TimeToLive<'_> {
    fn simple(&self, text: &mut Text) {
        let LeaseTimeToLiveResponse {
            id,
            ttl,
            granted_ttl,
            keys,
            ..
        } = self.response;
        if *granted_ttl == 0 && *ttl == -1 {
            text.line(format_args!("lease {id:016x} already expired"));
            return;
        }
        let line = format!("lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        text.raw(line.as_bytes());
        if self.with_keys {
            text.raw(b", attached keys([");
            text.raw(&keys.join(&b' '));
            text.raw(b"])");
        }
        text.line("");
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.response.header);
        text.field("ID", self.response.id);
        text.field("TTL", self.response.ttl);
        text.field("GrantedTTL", self.response.granted_ttl);
        for key in &self.response.keys {
            text.quoted("Key", key);
        }
    }

    fn json(&self, _: bool) -> String {
        let keys = match self.response.keys.as_slice() {
            [] => "null".to_string(),
            keys => json::list(keys.iter().map(|key| json::base64(key))),
        };
        Object::with_header_fields(self.response.header)
            .always("id", self.response.id)
            .always("ttl", self.response.ttl)
            .always("granted-ttl", self.response.granted_ttl)
            .always("keys", keys)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Report for LeaseLeasesResponse {
    fn simple(&self, text: &mut Text) {
        text.line(format_args!("found {} leases", self.leases.len()));
        for lease in &self.leases {
            text.line(format_args!("{:016x}", lease.id));
        }
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        for lease in &self.leases {
            text.field("ID", lease.id);
        }
    }

    fn json(&self, _: bool) -> String {
        let lease = |id: i64| Object::new().always("id", id).end();
        Object::with_header_fields(self.header)
            .always(
                "leases",
                json::list(self.leases.iter().map(|status| lease(status.id))),
            )
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
