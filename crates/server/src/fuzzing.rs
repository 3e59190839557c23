//! Decoders of untrusted bytes, for the fuzz targets. Not part of this crate's API.

pub use crate::connection::authority::fuzzing::mended;
pub use crate::translate::fuzzing::{delete_range, permission, put, range, txn, watch};
pub use quorate_auth::fuzzing::{JwtReader, simple_token};
pub use quorate_backup::import::in_memory as import;
pub use quorate_etcd_json::fuzzing::{Gateway, cut};
