//! One member's hashes at a check, and what those of two members say about each other.
//!
//! - States of the same layout are compared as a whole, and also field by field, which names the difference.
//! - Otherwise only the fields that both have are compared.
//! - Two members that both await a migration are not compared: each has filled its new fields from another entry on.

use std::io;

use crate::application::encoding::fields::{self, Field, Fields};
use crate::application::encoding::{Digest, hash_bytes, in_field, mix};
use crate::contract::Checkpoint;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StateDigest {
    /// A hash of the names and types in the state.
    #[prost(fixed64, tag = "1")]
    pub(super) layout: u64,
    #[prost(message, required, tag = "2")]
    pub(super) digest: Digest,
    /// True if the member runs a later version than the one in effect, and the digest may cover its new fields.
    #[prost(bool, tag = "3")]
    pub(super) awaits_migration: bool,
    #[prost(message, repeated, tag = "4")]
    pub(super) fields: Vec<Field>,
    /// Hashes of the responses, timers and changes since the previous check. Empty if a snapshot was restored since.
    #[prost(message, repeated, tag = "5")]
    pub(super) outputs: Vec<Field>,
    /// The work of hashing the rows of a store, for which no member pauses.
    #[prost(uint64, tag = "6")]
    pub(super) rows_work: u64,
    /// The store's row format. Members with different formats cannot compare their rows.
    #[prost(uint64, tag = "7")]
    pub(super) row_format: u64,
}

/// The hash of each table of a store. The order of the rows does not count.
#[derive(Debug)]
pub(super) struct RowsDigest {
    /// The store's row format. It is part of the layout and of each table's ID, so different formats are not compared.
    format: u64,
    tables: Fields,
    sum: u64,
    work: u64,
}

impl RowsDigest {
    /// A comparison commits the in-memory state to the store twice, as a mark of `mark_bytes`. That counts as work, so
    /// that large marks make comparisons rare.
    pub(super) fn new(mark_bytes: u64, format: u32) -> Self {
        Self {
            format: format.into(),
            tables: Fields::default(),
            sum: 0,
            work: mark_bytes / 5,
        }
    }

    /// Adds as many rows as one tick has time for. Returns true if none is left.
    pub(super) fn add_some(&mut self, rows: &mut Checkpoint) -> io::Result<bool> {
        let most = self.work + ROWS_WORK_A_TICK;
        while self.work < most {
            let Some(row) = rows.next().transpose()? else {
                return Ok(true);
            };
            let hash = mix(hash_bytes(row.table.as_bytes()), hash_bytes(&row.bytes));
            self.tables.add_hash(&row.table, 2 * self.format, 0, hash);
            self.sum = self.sum.wrapping_add(hash);
            self.work += WORK_OF_A_ROW + row.bytes.len() as u64 / 32;
        }
        Ok(false)
    }
}

impl StateDigest {
    pub(super) fn with_rows(mut self, mut rows: RowsDigest) -> Self {
        // It also covers a table that is empty on one member.
        rows.tables.add_hash(
            "(the rows of all tables together)",
            2 * rows.format + 1,
            0,
            rows.sum,
        );
        let tables = rows.tables.finish().into_iter();
        self.fields.extend(tables.filter(|it| !it.name.is_empty()));
        self.fields.sort_by_key(|field| field.id);
        self.digest.content = mix(self.digest.content, rows.sum);
        self.layout ^= rows.format;
        self.row_format = rows.format;
        self.rows_work = rows.work;
        self
    }

    /// True if the two can be compared, and do not differ.
    pub(super) fn supports(&self, other: &Self) -> bool {
        let is_comparable = self.row_format == other.row_format && self.has_fields_like(other);
        self.equals(other) || (is_comparable && self.difference(other).is_none())
    }

    /// The words that name the field in which the two differ, if they do. They are empty if no field is known.
    pub(super) fn difference(&self, other: &Self) -> Option<String> {
        if self.equals(other) {
            return None;
        }
        if self.has_fields_like(other)
            && let Some(field) = fields::differing(&self.fields, &other.fields)
        {
            return Some(in_field(field));
        }
        self.is_whole_like(other).then(String::new)
    }

    /// The words that name a part of this state for which `other` has nothing to compare, if there is one.
    pub(super) fn gap(&self, other: &Self) -> Option<String> {
        let both_await_migration = self.awaits_migration && other.awaits_migration;
        if self.equals(other) || self.is_whole_like(other) || both_await_migration {
            return None;
        }
        if self.row_format != other.row_format {
            Some("because that member uses a different implementation of the embedded store".to_owned())
        } else {
            fields::unmatched(&self.fields, &other.fields).map(|name| {
                format!("for the field `{name}`, which is missing or has a different type on that member")
            })
        }
    }

    /// This digest with only the fields that `in_effect` has too. Members that await a migration can compare those.
    pub(super) fn within(&self, in_effect: &Self) -> Self {
        let is_known = |field: &&Field| in_effect.fields.iter().any(|known| known.id == field.id);
        Self {
            digest: self.digest,
            row_format: self.row_format,
            fields: self.fields.iter().filter(is_known).cloned().collect(),
            ..Self::default()
        }
    }

    /// This digest as the log keeps it.
    pub(super) fn without_names(mut self) -> Self {
        for field in self.fields.iter_mut().chain(&mut self.outputs) {
            field.name.clear();
        }
        self
    }

    fn equals(&self, other: &Self) -> bool {
        self.layout == other.layout && self.digest.agrees_with(&other.digest)
    }

    fn is_whole_like(&self, other: &Self) -> bool {
        // The layout does not show a new field of a flattened type, so a member that awaits a migration prefers fields.
        self.layout == other.layout
            && match (self.awaits_migration, other.awaits_migration) {
                (false, false) => true,
                (true, true) => false,
                _ => !self.has_fields_like(other),
            }
    }

    fn has_fields_like(&self, other: &Self) -> bool {
        let both_await_migration = self.awaits_migration && other.awaits_migration;
        !self.fields.is_empty() && !other.fields.is_empty() && !both_await_migration
    }
}

/// About 3 MB, or 3,000 small rows.
pub(super) const ROWS_WORK_A_TICK: u64 = 100_000;
const WORK_OF_A_ROW: u64 = 30;
