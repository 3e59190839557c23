//! Tests of a single store, without a cluster.

mod commands;
mod contents;
mod corruption;
mod failures;
mod formats;
mod images;
mod imports;
mod member;
mod readers;
mod row_snapshots;
mod scenarios;
mod space;
mod tokenizer;
