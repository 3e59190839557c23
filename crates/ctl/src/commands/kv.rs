//! `put`, `get`, `del` and `compaction`.

use crate::args::{self, Keys};
use crate::connection::{Client, Idempotency, Service, kv};
use crate::failure::{Failure, code};
use crate::print::json::{self, Object};
use crate::print::text::Text;
use crate::print::{Format, Printer, Report};
use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use prost::Message;
use quorate_etcd_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_etcd_api::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse,
};
use quorate_operations::terminal::output;
use std::ffi::OsString;
use std::io::{self, Read};
use tonic::{Response, Status};

/// The arguments of `put`.
#[derive(Args)]
pub(crate) struct Put {
    /// Key and value to write; if the value is omitted, it is read from standard input
    #[arg(value_name = "KEY [VALUE]")]
    words: Vec<OsString>,
    /// ID of the lease to attach the key to, in hexadecimal; 0 means no lease
    #[arg(long, value_name = "ID", default_value = "0")]
    lease: String,
    /// Print the previous key-value pair
    #[arg(long)]
    prev_kv: bool,
    /// Update the key without changing its current value
    #[arg(long)]
    ignore_value: bool,
    /// Update the key without changing its current lease
    #[arg(long)]
    ignore_lease: bool,
}

impl Put {
    /// The request. A value that is not among the arguments comes from `read`.
    ///
    /// # Errors
    ///
    /// If the arguments are wrong.
    pub(super) fn request(
        &self,
        read: impl FnOnce() -> Result<Bytes, Failure>,
    ) -> Result<PutRequest, Failure> {
        let missing = "put command needs 1 argument and input from stdin or 2 arguments";
        let Some(key) = self.words.first() else {
            return Err(Failure::arguments(missing));
        };
        if self.words.len() > 2 {
            return Err(Failure::arguments(
                "put command takes at most 2 arguments; put the value in quotes if it contains spaces",
            ));
        }
        let value = match (self.words.get(1), self.ignore_value) {
            (Some(_), true) => {
                return Err(Failure::arguments(
                    "put command needs only 1 argument when 'ignore-value' is set",
                ));
            }
            (None, true) => Bytes::new(),
            (Some(value), false) => args::bytes(value),
            (None, false) => match read()? {
                nothing if nothing.is_empty() => return Err(Failure::arguments(missing)),
                value => value,
            },
        };
        Ok(PutRequest {
            key: args::bytes(key),
            value,
            lease: args::lease(&self.lease, "lease ID")?,
            prev_kv: self.prev_kv,
            ignore_value: self.ignore_value,
            ignore_lease: self.ignore_lease,
        })
    }

    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        printer.has_no_table()?;
        let request = self.request(standard_input)?;
        let put = async |service| kv(service).put(request.clone()).await;
        printer.print(&client.ask(Idempotency::NotIdempotent, put).await?)
    }
}

fn standard_input() -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    let read = io::stdin().lock().read_to_end(&mut value);
    read.context("cannot read the value from standard input")?;
    Ok(value.into())
}

/// The arguments of `get`.
#[derive(Args)]
pub(crate) struct Get {
    /// Key to read, or a key range from KEY (inclusive) to RANGE_END (exclusive)
    #[arg(value_name = "KEY [RANGE_END]")]
    words: Vec<OsString>,
    /// Get all keys that have KEY as a prefix
    #[arg(long)]
    prefix: bool,
    /// Get all keys that are greater than or equal to KEY in byte order
    #[arg(long)]
    from_key: bool,
    /// Maximum number of keys to return; 0 means no limit
    #[arg(long, value_name = "N", default_value_t = 0, allow_negative_numbers = true)]
    limit: i64,
    /// Sort order of the results: ASCEND or DESCEND
    #[arg(long, value_name = "ORDER", default_value = "", hide_default_value = true)]
    order: String,
    /// Field to sort the results by: CREATE, KEY, MODIFY, VALUE or VERSION
    #[arg(long, value_name = "BY", default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Revision at which to read the keys; 0 means the current revision
    #[arg(
        long,
        value_name = "REVISION",
        default_value_t = 0,
        allow_negative_numbers = true
    )]
    rev: i64,
    /// Read consistency: l (linearizable) or s (serializable, which may return stale data)
    #[arg(long, value_name = "KIND", default_value = "l")]
    consistency: String,
    /// Get keys without their values
    #[arg(long)]
    keys_only: bool,
    /// Get only the number of matching keys; requires --write-out=fields
    #[arg(long)]
    count_only: bool,
    /// Print only the values, without their keys; requires --write-out=simple
    #[arg(long)]
    print_value_only: bool,
    /// Get only keys created at or after this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    min_create_rev: i64,
    /// Get only keys created at or before this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    max_create_rev: i64,
    /// Get only keys last modified at or after this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    min_mod_rev: i64,
    /// Get only keys last modified at or before this revision
    #[arg(long, value_name = "REVISION", default_value_t = 0, hide_default_value = true)]
    max_mod_rev: i64,
    /// Fetch the results in chunks with the RangeStream RPC, as in etcd 3.7
    #[arg(long)]
    stream: bool,
}

impl Get {
    /// The request.
    ///
    /// # Errors
    ///
    /// If the arguments are wrong.
    pub(super) fn request(&self) -> Result<RangeRequest, Failure> {
        if self.words.is_empty() {
            let missing = "get command needs one argument as key and an optional argument as range_end";
            return Err(Failure::arguments(missing));
        }
        if self.keys_only && self.count_only {
            return Err(Failure::arguments(
                "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
            ));
        }
        let serializable = match self.consistency.as_str() {
            "l" => false,
            "s" => true,
            other => {
                let message = format!("unknown consistency flag {other:?}");
                return Err(Failure::with(code::BAD_FEATURE, message));
            }
        };
        let Keys { key, range_end } = range(&self.words, self.prefix, self.from_key)?;
        let (sort_order, sort_target) = sorting(&self.order, &self.sort_by)?;
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev,
            sort_order: sort_order.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_create_revision: self.min_create_rev,
            max_create_revision: self.max_create_rev,
            min_mod_revision: self.min_mod_rev,
            max_mod_revision: self.max_mod_rev,
        })
    }

    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        let request = self.request()?;
        if self.count_only && printer.format != Format::Fields {
            return Err(Failure::arguments(
                "--count-only is only for `--write-out=fields`",
            ));
        }
        if self.print_value_only && !printer.is_simple() {
            return Err(Failure::arguments(
                "print-value-only is only for `--write-out=simple`",
            ));
        }
        printer.has_no_table()?;
        let response = if self.stream {
            let get = async |service| in_parts(service, request.clone()).await;
            client.ask(Idempotency::Idempotent, get).await?
        } else {
            client.range(request).await?
        };
        printer.print(&Range {
            response: &response,
            values_only: self.print_value_only,
        })
    }
}

/// Joins an answer that comes in parts. The header and the number of keys are in the last of them.
async fn in_parts(service: Service, request: RangeRequest) -> Result<Response<RangeResponse>, Status> {
    let mut parts = kv(service).range_stream(request).await?.into_inner();
    let mut whole = RangeResponse::default();
    while let Some(part) = parts.message().await? {
        let part = part.range_response.unwrap_or_default();
        whole.kvs.extend(part.kvs);
        whole.header = part.header.or(whole.header);
        whole.count = whole.count.max(part.count);
        whole.more |= part.more;
    }
    Ok(Response::new(whole))
}

/// The range of keys that arguments and flags name.
fn range(words: &[OsString], prefix: bool, from_key: bool) -> Result<Keys, Failure> {
    if prefix && from_key {
        return Err(Failure::arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        ));
    }
    let key = words.first().map(args::bytes).unwrap_or_default();
    match words.get(1) {
        Some(_) if prefix || from_key => Err(Failure::arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
        Some(end) => Ok(Keys {
            key,
            range_end: args::bytes(end),
        }),
        None if prefix => Ok(Keys::prefixed(key)),
        None if from_key => Ok(Keys::from(key)),
        None => Ok(Keys::one(key)),
    }
}

fn sorting(order: &str, by: &str) -> Result<(SortOrder, SortTarget), Failure> {
    let bad = |message: String| Failure::with(code::BAD_FEATURE, message);
    let order = match (order.to_uppercase().as_str(), by) {
        ("", "") => SortOrder::None,
        ("" | "ASCEND", _) => SortOrder::Ascend,
        ("DESCEND", _) => SortOrder::Descend,
        _ => return Err(bad(format!("bad sort order {order}"))),
    };
    let target = match by.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(bad(format!("bad sort target {by}"))),
    };
    Ok((order, target))
}

/// The arguments of `del`.
#[derive(Args)]
pub(crate) struct Del {
    /// Key to delete, or a key range from KEY (inclusive) to RANGE_END (exclusive)
    #[arg(value_name = "KEY [RANGE_END]")]
    words: Vec<OsString>,
    /// Delete all keys that have KEY as a prefix
    #[arg(long)]
    prefix: bool,
    /// Delete all keys that are greater than or equal to KEY in byte order
    #[arg(long)]
    from_key: bool,
    /// Print the deleted key-value pairs
    #[arg(long)]
    prev_kv: bool,
}

impl Del {
    /// The request.
    ///
    /// # Errors
    ///
    /// If the arguments are wrong.
    pub(super) fn request(&self) -> Result<DeleteRangeRequest, Failure> {
        if !(1..=2).contains(&self.words.len()) {
            let message = "del command needs one argument as key and an optional argument as range_end";
            return Err(Failure::arguments(message));
        }
        let Keys { key, range_end } = range(&self.words, self.prefix, self.from_key)?;
        Ok(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.prev_kv,
        })
    }

    pub(super) async fn run(&self, client: &Client, printer: Printer) -> Result<(), Failure> {
        printer.has_no_table()?;
        let request = self.request()?;
        let delete = async |service| kv(service).delete_range(request.clone()).await;
        printer.print(&client.ask(Idempotency::NotIdempotent, delete).await?)
    }
}

/// The arguments of `compaction`.
#[derive(Args)]
pub(crate) struct Compaction {
    /// Revision to compact to; earlier revisions can no longer be read
    #[arg(value_name = "REVISION")]
    words: Vec<OsString>,
    /// Wait until the compacted revisions have been removed from the store; disk space is reclaimed later
    #[arg(long)]
    physical: bool,
}

impl Compaction {
    pub(super) async fn run(&self, client: &Client) -> Result<(), Failure> {
        let [revision] = args::exactly(&self.words, "compaction command needs 1 argument")?;
        let revision = args::signed(&revision, 10).map_err(Failure::error)?;
        compact(client, revision, self.physical).await?;
        Ok(output::print(&format!("compacted revision {revision}\n"))?)
    }
}

/// Compacts the history before a revision.
///
/// # Errors
///
/// If the server refuses it.
pub(super) async fn compact(client: &Client, revision: i64, physical: bool) -> Result<(), Failure> {
    let request = CompactionRequest { revision, physical };
    let compact = async |service| kv(service).compact(request).await;
    // A physical compaction ends when the disk is done, which takes far longer than other commands.
    let limit = if physical {
        PHYSICAL
    } else {
        client.command_timeout()
    };
    let compacted = client.ask_within(limit, Idempotency::NotIdempotent, compact);
    compacted.await.map(drop)
}

const PHYSICAL: std::time::Duration = std::time::Duration::from_secs(3600);

impl Report for PutResponse {
    fn simple(&self, text: &mut Text) {
        text.line("OK");
        if let Some(kv) = &self.prev_kv {
            text.key_value(kv);
        }
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        if let Some(kv) = &self.prev_kv {
            text.key_value_fields("Prev", kv);
        }
    }

    fn json(&self, _: bool) -> String {
        Object::with_header(self.header)
            .maybe("prev_kv", self.prev_kv.as_ref().map(json::key_value))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}

/// The answer to a range request, as it is printed.
pub(super) struct Range<'a> {
    pub(super) response: &'a RangeResponse,
    /// True to print values without their keys.
    pub(super) values_only: bool,
}

impl<'a> From<&'a RangeResponse> for Range<'a> {
    fn from(response: &'a RangeResponse) -> Self {
        Self {
            response,
            values_only: false,
        }
    }
}

impl Report for Range<'_> {
    fn simple(&self, text: &mut Text) {
        for kv in &self.response.kvs {
            match self.values_only {
                true => text.data(&kv.value),
                false => text.key_value(kv),
            }
        }
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.response.header);
        for kv in &self.response.kvs {
            text.key_value_fields("", kv);
        }
        text.field("More", self.response.more);
        text.field("Count", self.response.count);
    }

    fn json(&self, _: bool) -> String {
        Object::with_header(self.response.header)
            .list("kvs", self.response.kvs.iter().map(json::key_value))
            .flag("more", self.response.more)
            .number("count", self.response.count)
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

impl Report for DeleteRangeResponse {
    fn simple(&self, text: &mut Text) {
        text.line(self.deleted);
        self.prev_kvs.iter().for_each(|kv| text.key_value(kv));
    }

    fn fields(&self, text: &mut Text) {
        text.header(self.header);
        text.field("Deleted", self.deleted);
        for kv in &self.prev_kvs {
            text.key_value_fields("Prev", kv);
        }
    }

    fn json(&self, _: bool) -> String {
        Object::with_header(self.header)
            .number("deleted", self.deleted)
            .list("prev_kvs", self.prev_kvs.iter().map(json::key_value))
            .end()
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.encode_to_vec())
    }
}
