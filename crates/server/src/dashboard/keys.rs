//! Folders and search, one bounded page at a time.
//!
//! - Keys are read through `RangeStream`, which checks the caller's rights. Unlike `Range` with a limit, it does
//!   not count the keys that are left.
//! - An answer's `next` is the key at which the next page begins. It is null after the last page.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_etcd_api::etcdserverpb::RangeRequest;
use quorate_etcd_api::mvccpb::KeyValue;
use quorate_undo::{Scan, Store};
use serde_json::{Value, json};
use tonic::Status;

use super::api::Fields;
use super::local::{Local, LocalScan};
use crate::usage::base64;

/// A range of keys, read on behalf of a caller.
pub(super) struct Keys<'a> {
    local: &'a Local,
    range: RangeRequest,
}

impl<'a> Keys<'a> {
    /// The range that a request names by `key`, `range_end` and `revision`.
    pub(super) fn new(local: &'a Local, fields: &Fields) -> Result<Self, Status> {
        let range = RangeRequest {
            key: fields.bytes("key")?,
            range_end: fields.bytes("range_end")?,
            revision: fields.number("revision")?,
            keys_only: true,
            // Keys stay visible without a majority. Edits are guarded by the revision that they have seen.
            serializable: true,
            ..RangeRequest::default()
        };
        Ok(Keys { local, range })
    }

    /// Lists the keys and folders that follow a prefix of this length. The contents of a folder are jumped over.
    pub(super) async fn list(mut self, prefix_len: usize) -> Result<Value, Status> {
        let mut cursor = self.open(self.range.revision).await?;
        let mut entries = Vec::new();
        while entries.len() < MAX_ENTRIES
            && let Some(kv) = cursor.next().await?
        {
            let Some(slash) = kv.key.iter().skip(prefix_len).position(|byte| *byte == b'/') else {
                entries.push(key_value(&kv));
                continue;
            };
            let folder = &kv.key[..=prefix_len + slash];
            entries.push(json!({"key": base64(folder), "folder": true}));
            // The byte after `/` is `0`.
            self.range.key = [&folder[..folder.len() - 1], b"0"].concat().into();
            if self.range.range_end != "\0" && self.range.key >= self.range.range_end {
                return Ok(page(entries, None, 0));
            }
            while cursor.part.front().is_some_and(|kv| kv.key < self.range.key) {
                cursor.part.pop_front();
            }
            if cursor.part.is_empty() {
                cursor = self.open(self.range.revision).await?;
            }
        }
        Ok(page(entries, cursor.peek().await?, 0))
    }

    /// Finds keys that contain a text, in any ASCII case. If `within` is `"values"`, values count too.
    pub(super) async fn search(mut self, text: &[u8], within: &Value) -> Result<Value, Status> {
        let lower = |bytes: &[u8]| String::from_utf8_lossy(bytes).to_ascii_lowercase();
        let text = lower(text);
        self.range.keys_only = within != "values";
        let mut cursor = self.open(self.range.revision).await?;
        let (mut entries, mut read, mut bytes) = (Vec::new(), 0, 0);
        while entries.len() < MAX_ENTRIES
            && read < MAX_KEYS
            && bytes < MAX_BYTES
            && let Some(mut kv) = cursor.next().await?
        {
            read += 1;
            bytes += kv.key.len() + kv.value.len();
            let value = std::mem::take(&mut kv.value);
            if lower(&kv.key).contains(&text) || lower(&value).contains(&text) {
                entries.push(key_value(&kv));
            }
        }
        Ok(page(entries, cursor.peek().await?, read))
    }

    pub(super) async fn open(&self, revision: i64) -> Result<Cursor, Status> {
        let request = RangeRequest {
            revision,
            ..self.range.clone()
        };
        Ok(Cursor {
            parts: Some(self.local.scan(request).await?),
            part: VecDeque::new(),
        })
    }
}

/// A position in a stream of keys.
pub(super) struct Cursor {
    /// `None` after the last part.
    parts: Option<LocalScan>,
    part: VecDeque<KeyValue>,
}

impl Cursor {
    pub(super) async fn peek(&mut self) -> Result<Option<Bytes>, Status> {
        while self.part.is_empty()
            && let Some(parts) = &mut self.parts
        {
            match parts.next_part().await? {
                Some(part) => self.part = part.into(),
                None => self.parts = None,
            }
        }
        Ok(self.part.front().map(|kv| kv.key.clone()))
    }

    pub(super) async fn next(&mut self) -> Result<Option<KeyValue>, Status> {
        self.peek().await?;
        Ok(self.part.pop_front())
    }
}

pub(super) fn page(entries: Vec<Value>, next: Option<Bytes>, read: usize) -> Value {
    let mut page = json!({"next": next.map(|key| base64(&key)), "read": read});
    page["entries"] = entries.into();
    page
}

/// A key with the names that the gateway gives its fields.
pub(super) fn key_value(kv: &KeyValue) -> Value {
    json!({
        "key": base64(&kv.key),
        "value": base64(&kv.value),
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        "lease": kv.lease.to_string(),
    })
}

const MAX_ENTRIES: usize = 100;
/// One call stops after it has looked at this many keys, or bytes.
pub(super) const MAX_KEYS: usize = 20_000;
pub(super) const MAX_BYTES: usize = 4 << 20;
