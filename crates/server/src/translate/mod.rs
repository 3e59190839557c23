//! Translation between etcd's messages and the types of the keyspace.
//!
//! - A request that contradicts itself cannot be expressed in the keyspace's types, and is refused here with
//!   etcd's error.
//! - Keys and values are shared, never copied.

mod auth;
mod error;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzzing;
mod request;
mod response;
mod version;

pub(crate) use auth::{permission, permission_response};
pub(crate) use error::{
    go_error, is_etcd_error, propose_failed, read_failed, reconfigure_failed, refused, transfer_failed,
};
pub(crate) use request::{delete_range, put, range, txn, watch};
pub(crate) use response::{
    alarm_name, alarms, delete_range_response, int64, key_value, put_response, range_response, txn_response,
    watch_denied, watch_response,
};
pub(crate) use version::is_version;
