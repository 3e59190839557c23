//! `make-mirror`: copies keys to another cluster, and then every change of them.

use super::watch::Changes;
use crate::args::{self, Keys};
use crate::connection::{Client, Credentials, Idempotency, kv as kv_client};
use crate::endpoint::TlsFlags;
use crate::failure::Failure;
use crate::flags::{Global, TransportFlags};
use crate::print::text::quote;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use quorate_etcd_api::EtcdError;
use quorate_etcd_api::etcdserverpb::request_op::Request;
use quorate_etcd_api::etcdserverpb::response_op::Response;
use quorate_etcd_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use quorate_etcd_api::mvccpb::event::EventType;
use quorate_etcd_api::mvccpb::{Event, KeyValue};
use quorate_operations::terminal::output;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// The arguments of `make-mirror`.
#[derive(Args)]
pub(crate) struct MakeMirror {
    /// Client endpoint of the destination cluster
    #[arg(value_name = "DESTINATION")]
    words: Vec<OsString>,
    /// Mirror only the keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Key prefix that replaces --prefix in the destination cluster [default: same as --prefix]
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    dest_prefix: OsString,
    /// Strip --prefix from the keys written to the destination cluster
    #[arg(long)]
    no_dest_prefix: bool,
    /// How to handle keys under the destination prefix that the source does not have [default: keep if
    /// --no-dest-prefix removes a prefix, and otherwise refuse]
    #[arg(long, value_enum, value_name = "ACTION")]
    extra_keys: Option<ExtraKeys>,
    /// User for authenticating to the destination cluster, as NAME or NAME:PASSWORD
    #[arg(long, value_name = "USER", default_value = "", hide_default_value = true)]
    dest_user: String,
    /// Password for the user given by --dest-user
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    dest_password: String,
    /// CA bundle for verifying the destination cluster's server certificates, in PEM format
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// TLS client certificate for connecting to the destination cluster, in PEM format
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,
    /// Private key for the client certificate given by --dest-cert, in PEM format
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,
    /// Connect without TLS if the destination endpoint has no URL scheme and no destination certificate or CA
    /// bundle is set
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    dest_insecure_transport: bool,
}

/// The treatment of keys that only the destination has: its own data, or deletions that an earlier run has missed.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ExtraKeys {
    /// Fail before writing anything
    Refuse,
    /// Delete them
    Delete,
    /// Leave them in place
    Keep,
}

impl MakeMirror {
    pub(super) async fn run(&self, flags: &Global, client: &Client) -> Result<(), Failure> {
        let [destination] = args::exactly(&self.words, "make-mirror takes one destination argument")?;
        if self.no_dest_prefix && !self.dest_prefix.is_empty() {
            return Err(Failure::arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one.",
            ));
        }
        let transport = TransportFlags {
            tls: TlsFlags {
                credentials: None,
                cacert: self.dest_cacert.clone(),
                cert: self.dest_cert.clone(),
                key: self.dest_key.clone(),
                insecure_skip_tls_verify: false,
            },
            insecure_transport: self.dest_insecure_transport,
        };
        let tls = transport.tls_for(std::slice::from_ref(&destination))?;
        let credentials =
            Credentials::of_user(&self.dest_user, &self.dest_password, "Destination Password: ")?;
        let mut flags = flags.clone();
        flags.endpoints = vec![destination];
        // Without their prefix, the mirrored keys cannot be told from the destination's other keys.
        let loses_prefix = self.no_dest_prefix && !self.prefix.is_empty();
        let by_default = if loses_prefix {
            ExtraKeys::Keep
        } else {
            ExtraKeys::Refuse
        };
        let mirror = Mirror {
            source: client,
            target: Client::with_login(&flags, tls, credentials)?,
            prefix: args::bytes(&self.prefix),
            target_prefix: match (self.no_dest_prefix, self.dest_prefix.is_empty()) {
                (true, _) => Bytes::new(),
                (false, true) => args::bytes(&self.prefix),
                (false, false) => args::bytes(&self.dest_prefix),
            },
            extra_keys: self.extra_keys.unwrap_or(by_default),
            copied: AtomicU64::new(0),
        };
        tokio::select! {
            ended = mirror.run() => ended,
            told = mirror.tell() => told,
        }
    }
}

struct Mirror<'a> {
    source: &'a Client,
    target: Client,
    prefix: Bytes,
    target_prefix: Bytes,
    extra_keys: ExtraKeys,
    /// The number of puts and deletes that were made at the target.
    copied: AtomicU64,
}

impl Mirror<'_> {
    /// Prints the number of copied changes from time to time.
    async fn tell(&self) -> Result<(), Failure> {
        loop {
            sleep(TELL).await;
            output::print(&format!("{}\n", self.copied.load(Ordering::Relaxed)))?;
        }
    }

    async fn run(&self) -> Result<(), Failure> {
        let revision = self.current_revision().await?;
        if self.extra_keys != ExtraKeys::Keep {
            self.handle_extra_keys(revision).await?;
        }
        self.copy_all(revision).await?;
        let mut next = revision + 1;
        loop {
            let keys = Keys::prefixed(self.prefix.clone());
            let Some(mut changes) = Changes::of(self.source, keys, next).await? else {
                continue;
            };
            while let Some(response) = changes.next().await? {
                let last = response.events.last().and_then(|event| event.kv.as_ref());
                let last = last.map_or(next, |kv| kv.mod_revision);
                self.repeat(response.events).await?;
                next = last + 1;
            }
            if changes.is_compacted {
                output::print_error(&format!(
                    "cannot resume mirroring at revision {next}, so the destination may be out of date; run \
                     make-mirror again"
                ));
                return Err(Failure::error(EtcdError::Compacted.message()));
            }
        }
    }

    /// Returns the revision of the source, unless the mirror would copy its own writes forever.
    async fn current_revision(&self) -> Result<i64, Failure> {
        // Cluster IDs would not do, because independent clusters with default settings have the same one.
        let address = |url: &String| {
            url.rsplit("://")
                .next()
                .map(|rest| rest.replace("localhost", "127.0.0.1"))
        };
        let sources = Vec::from_iter(self.source.endpoints().iter().map(address));
        let is_own_target = self
            .target
            .endpoints()
            .iter()
            .any(|url| sources.contains(&address(url)));
        if is_own_target && self.target_prefix.starts_with(&self.prefix) {
            return Err(Failure::arguments(
                "the destination is the source cluster, so --dest-prefix must be outside --prefix",
            ));
        }
        let request = Keys::one(Keys::prefixed(self.prefix.clone()).key).request();
        Ok(self
            .source
            .range(request)
            .await?
            .header
            .unwrap_or_default()
            .revision)
    }

    /// Finds the keys at the target that the source lacks at `revision`. No watch event would ever delete them.
    async fn handle_extra_keys(&self, revision: i64) -> Result<(), Failure> {
        let mut request = RangeRequest {
            limit: MAX_OPERATIONS as i64,
            keys_only: true,
            ..Keys::prefixed(self.target_prefix.clone()).request()
        };
        loop {
            let page = self.target.range(request.clone()).await?;
            let extra = self.missing_at_source(&page.kvs, revision).await?;
            if let (Some(key), ExtraKeys::Refuse) = (extra.first(), self.extra_keys) {
                return Err(Failure::error(format!(
                    "the destination has keys that the source does not have, such as {}; check the destination, \
                     and pass --extra-keys delete or --extra-keys keep",
                    quote(key)
                )));
            }
            let delete = |key| {
                Request::RequestDeleteRange(DeleteRangeRequest {
                    key,
                    ..Default::default()
                })
            };
            let requests = extra
                .into_iter()
                .map(|key| RequestOp {
                    request: Some(delete(key)),
                })
                .collect();
            self.send(Batch {
                requests,
                ..Batch::default()
            })
            .await?;
            match page.kvs.last() {
                Some(last) if page.more => request.key = [last.key.as_ref(), b"\0"].concat().into(),
                Some(_) | None => return Ok(()),
            }
        }
    }

    async fn missing_at_source(&self, copies: &[KeyValue], revision: i64) -> Result<Vec<Bytes>, Failure> {
        let count_original = |copy: &KeyValue| {
            let key = [&self.prefix, &copy.key[self.target_prefix.len()..]].concat();
            let range = RangeRequest {
                revision,
                count_only: true,
                ..Keys::one(key).request()
            };
            RequestOp {
                request: Some(Request::RequestRange(range)),
            }
        };
        let request = TxnRequest {
            success: copies.iter().map(count_original).collect(),
            ..TxnRequest::default()
        };
        let txn = async |service| kv_client(service).txn(request.clone()).await;
        let counts = self.source.ask(Idempotency::Idempotent, txn).await?.responses;
        let missing = copies.iter().zip(counts).filter(
            |(_, count)| matches!(&count.response, Some(Response::ResponseRange(range)) if range.count == 0),
        );
        Ok(missing.map(|(copy, _)| copy.key.clone()).collect())
    }

    /// Copies all keys as of one revision.
    async fn copy_all(&self, revision: i64) -> Result<(), Failure> {
        let mut request = RangeRequest {
            limit: PAGE,
            revision,
            ..Keys::prefixed(self.prefix.clone()).request()
        };
        loop {
            let page = self.source.range(request.clone()).await?;
            for kv in &page.kvs {
                let key = self.renamed(&kv.key);
                let value = kv.value.clone();
                // Writing it twice does no harm, so it may be sent again like a read.
                self.target.put(Idempotency::Idempotent, key, value).await?;
                self.copied.fetch_add(1, Ordering::Relaxed);
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [last.key.as_ref(), b"\0"].concat().into(),
                Some(_) | None => return Ok(()),
            }
        }
    }

    /// Repeats events at the target: those of one revision in one transaction.
    async fn repeat(&self, events: Vec<Event>) -> Result<(), Failure> {
        let mut batch = Batch::default();
        for event in events {
            let Some(kv) = event.kv.clone() else { continue };
            if batch.revision != kv.mod_revision || batch.requests.len() >= MAX_OPERATIONS {
                self.send(std::mem::take(&mut batch)).await?;
            }
            batch.revision = kv.mod_revision;
            let key = self.renamed(&kv.key);
            if !batch.keys.insert(key.clone()) {
                continue;
            }
            batch.requests.push(RequestOp {
                request: Some(match event.r#type() {
                    EventType::Put => Request::RequestPut(PutRequest {
                        key,
                        value: kv.value,
                        ..PutRequest::default()
                    }),
                    EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                        key,
                        ..DeleteRangeRequest::default()
                    }),
                }),
            });
        }
        self.send(batch).await
    }

    async fn send(&self, batch: Batch) -> Result<(), Failure> {
        let count = batch.requests.len() as u64;
        if count == 0 {
            return Ok(());
        }
        let request = TxnRequest {
            success: batch.requests,
            ..TxnRequest::default()
        };
        // Doing it twice in a row does no harm either.
        let txn = async |service| kv_client(service).txn(request.clone()).await;
        self.target.ask(Idempotency::Idempotent, txn).await?;
        self.copied.fetch_add(count, Ordering::Relaxed);
        Ok(())
    }

    /// The key at the target for a key of the source: only the prefix differs.
    fn renamed(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.prefix.as_ref()).unwrap_or(key);
        [self.target_prefix.as_ref(), rest].concat().into()
    }
}

/// The changes of one revision, for one transaction at the target.
#[derive(Default)]
struct Batch {
    revision: i64,
    keys: BTreeSet<Bytes>,
    requests: Vec<RequestOp>,
}

const PAGE: i64 = 1000;
/// The number of operations that servers accept in one transaction by default.
const MAX_OPERATIONS: usize = 128;
const TELL: Duration = Duration::from_secs(30);
